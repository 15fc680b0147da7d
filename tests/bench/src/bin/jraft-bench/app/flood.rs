//! A group that receives as many commands of 1 MiB as it accepts, beside the measured groups.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use jraft_core::{App, AppHandle, RaftGroupBuilder, RaftGroupService, Runtime};
use jraft_example::logging::print_error;
use jraft_example::real_time;
use serde::{Deserialize, Serialize};

use super::Result;

/// More than fit into a member's queue of commands.
const CALLERS: usize = 80;

#[derive(Default, Serialize, Deserialize)]
struct Sink;

impl App for Sink {
    type Command = Bytes;
    type Reply = ();

    fn apply(&mut self, _: Bytes) {}
}

pub(super) struct Flood(RaftGroupService<AppHandle<Sink>>);

impl Flood {
    pub(super) async fn start(builder: RaftGroupBuilder) -> Result<Self> {
        Ok(Self(builder.start_app(Sink).await?))
    }

    /// Floods the group until `load` ends. Fails if another group has an election meanwhile.
    pub(super) async fn during<T>(
        &self,
        runtime: &Runtime,
        load: impl Future<Output = T>,
    ) -> Result<T> {
        let others = runtime.nodes().into_iter().filter(|it| it.group() != self.0.node().group());
        let terms: Vec<_> = others.map(|node| (node.status().term, node)).collect();
        let (command, applied) = (Bytes::from(vec![0; 1 << 20]), AtomicU64::new(0));
        let call = async |_| loop {
            match self.0.handle().propose(command.clone()).await {
                Ok(()) => drop(applied.fetch_add(1, Relaxed)),
                Err(_) => real_time::sleep(Duration::from_millis(10)).await,
            }
        };
        let result = tokio::select! {
            biased;
            result = load => result,
            _ = join_all((0..CALLERS).map(call)) => unreachable!("the callers never stop"),
        };
        match terms.iter().filter(|(term, node)| node.status().term != *term).count() {
            0 => {
                let (me, applied) = (self.0.node().id(), applied.load(Relaxed));
                print_error(format_args!("{me}: no election while it wrote {applied} MiB"));
                Ok(result)
            }
            count => Err(format!("{count} groups had an election during the flood").into()),
        }
    }
}
