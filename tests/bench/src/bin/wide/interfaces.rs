//! The interfaces through which users call a group.

use std::marker::PhantomData;
use std::path::PathBuf;
use std::process::Stdio;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use jraft_cluster::{BoxError, Replica, Shard};
use jraft_core::client::GroupClient;

use crate::calls::{Call, Records};
use crate::states::{Found, State};

pub(crate) trait Interface: Send + Sync {
    fn call(&self, call: Call) -> BoxFuture<'_, Found>;
}

/// The handle of a member.
pub(crate) struct Member<S: State>(pub(crate) Replica<S>, pub(crate) PhantomData<fn() -> S>);

impl<S: State> Interface for Member<S> {
    fn call(&self, call: Call) -> BoxFuture<'_, Found> {
        let app = &self.0;
        match call {
            Call::Propose(command) => async { Ok(app.propose(command).await?) }.boxed(),
            Call::ProposeOnce(command) => {
                async { Ok(app.propose_once(app.new_request_id(), command).await?) }.boxed()
            }
            Call::Read(query) => async { app.read(|view| S::answer(view, query)).await? }.boxed(),
            Call::ReadLocal(query) => {
                async { app.read_local(|view| S::answer(view, query)).await? }.boxed()
            }
        }
    }
}

/// Both remote clients have the same methods, but no trait.
macro_rules! call_remote {
    ($client:expr, $call:expr) => {{
        let client = $client;
        let result = async move {
            Ok(match $call {
                Call::Propose(command) => client.propose(command).await?,
                Call::ProposeOnce(command) => {
                    client.propose_once(client.new_request_id().await?, command).await?
                }
                Call::Read(query) => client.query(query).await?,
                Call::ReadLocal(_) => return Err("a client has no local reads".into()),
            })
        };
        result.boxed()
    }};
}

impl Interface for GroupClient<Records> {
    fn call(&self, call: Call) -> BoxFuture<'_, Found> {
        call_remote!(self, call)
    }
}

/// Sends each call to a random shard. All shards have the same keys.
impl Interface for Vec<Shard<Records>> {
    fn call(&self, call: Call) -> BoxFuture<'_, Found> {
        call_remote!(&self[fastrand::usize(..self.len())], call)
    }
}

/// `jraft-admin`, with the arguments that select a group.
pub(crate) struct Admin {
    pub(crate) program: PathBuf,
    pub(crate) group_arguments: Vec<String>,
}

impl Admin {
    pub(crate) async fn run(&self, arguments: &[&str]) -> Result<(), BoxError> {
        let mut command = tokio::process::Command::new(&self.program);
        command.args(&self.group_arguments).args(arguments).stdin(Stdio::null());
        let cannot_run = |error| format!("cannot run {}: {error}", self.program.display());
        let output = command.output().await.map_err(cannot_run)?;
        if output.status.success() {
            return Ok(());
        }
        let text = String::from_utf8_lossy_owned([output.stdout, output.stderr].concat());
        Err(format!("`jraft-admin {}` has failed: {text}", arguments.join(" ")).into())
    }
}
