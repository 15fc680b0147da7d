//! Three nodes of the counter, each with its own runtime and data directory.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use jraft_core::option::RuntimeOptions;
use jraft_core::status::{NodeStatus, Role};
use jraft_core::{AppHandle, Node, NodeOptions, PeerId, RaftGroupService, RuntimeBuilder};
use jraft_example::counter::Counter;
use jraft_example::real_time;
use slog::{Discard, Logger, o};
use tempfile::TempDir;

use crate::network::Network;
use crate::timeline::{PORT, Timeline};

pub(crate) type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Returns the builder of one node's runtime. The tests use it to run the nodes on virtual time.
pub(crate) type NewRuntime<'a> = &'a dyn Fn() -> RuntimeBuilder;

const NAMES: [&str; 3] = ["a", "b", "c"];
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Limits each wait to two minutes, not counting the time for which the process is suspended.
const MAX_POLLS: u32 = 6000;

pub(crate) struct Group {
    pub(crate) network: Arc<Network>,
    services: Vec<RaftGroupService<AppHandle<Counter>>>,
    _data: TempDir,
}

impl Group {
    /// Starts the nodes, which log to `timeline`.
    pub(crate) async fn start(
        timeline: &Arc<Timeline>,
        new_runtime: NewRuntime<'_>,
        options: &NodeOptions,
    ) -> Result<Self> {
        // By default, each node would preallocate 64 MiB.
        let mut runtime_options = RuntimeOptions::default();
        runtime_options.wal_segment_bytes = 64 << 10;

        let network = Network::new(timeline);
        let data = tempfile::tempdir()?;
        let members = NAMES.map(|name| format!("{name}:{PORT}")).join(",");
        let mut starts = Vec::new();
        for name in NAMES {
            let me: PeerId = format!("{name}:{PORT}").parse()?;
            let runtime = new_runtime()
                .options(runtime_options.clone())
                .transport(network.interface(&me))
                // The runtime logs connections and files, which are not the subject here.
                .logger(Logger::root(Discard, o!()))
                .build()?;
            let builder = RaftGroupService::builder("election", me)
                .initial_conf(members.as_str())
                .data_dir(data.path().join(name))
                .options(options.clone())
                .runtime(&runtime)
                .logger(timeline.logger(name));
            starts.push(builder.start_app(Counter::default()));
        }
        // Await every start, so that none is still creating files after an error.
        let services = join_all(starts).await.into_iter().collect::<std::result::Result<_, _>>()?;
        Ok(Self { network, services, _data: data })
    }

    pub(crate) async fn shutdown(self) -> Result<()> {
        for service in self.services {
            service.shutdown().await?;
        }
        Ok(())
    }

    pub(crate) fn nodes_except(&self, excluded: &PeerId) -> Vec<Node> {
        self.nodes().filter(|node| node.id() != excluded).cloned().collect()
    }

    pub(crate) fn status(&self, id: &PeerId) -> NodeStatus {
        self.nodes().find(|node| node.id() == id).expect("the node must be a member").status()
    }

    /// Waits until all connected nodes follow one of them and have committed its log. Returns the
    /// status of that leader.
    pub(crate) async fn wait_for_leader(&self) -> Result<NodeStatus> {
        wait_for("a leader", || {
            let connected = self.nodes().filter(|node| !self.network.is_isolated(node.id()));
            let statuses: Vec<NodeStatus> = connected.map(Node::status).collect();
            let leader = statuses.iter().find(|status| status.role == Role::Leader)?;
            let is_in_sync = |status: &NodeStatus| {
                status.term == leader.term && status.committed == leader.last_log.index
            };
            statuses.iter().all(is_in_sync).then(|| leader.clone())
        })
        .await
    }

    pub(crate) async fn wait_until_not_leader(&self, id: &PeerId) -> Result<()> {
        wait_for("the leader to step down", || (self.status(id).role != Role::Leader).then_some(()))
            .await
    }

    /// Returns the status that the candidate had when the network isolated it.
    pub(crate) async fn wait_for_isolated_candidate(&self) -> Result<NodeStatus> {
        wait_for("a candidate", || self.network.isolated_candidate()).await
    }

    fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.services.iter().map(RaftGroupService::node)
    }
}

async fn wait_for<T>(description: &str, mut find: impl FnMut() -> Option<T>) -> Result<T> {
    for _ in 0..MAX_POLLS {
        let found = find();
        // Nodes log on their own threads. This pause lets them print what led to the result.
        real_time::sleep(POLL_INTERVAL).await;
        if let Some(found) = found {
            return Ok(found);
        }
    }
    let advice = "on a busy machine, raise --election-timeout-ms";
    Err(format!("timed out waiting for {description}; {advice}").into())
}
