//! What an application implements to run as a cluster.

use std::fmt;
use std::time::Duration;

use jraft_core::client::{Api, Request};
use jraft_core::env::Env;
use jraft_core::rpc::Identity;
use jraft_core::task::Application;
use jraft_core::{AppHandle, RaftGroupBuilder, RaftGroupService, Rejection, StartError};

use crate::client::ClusterClient;
use crate::protocol::is_trusted;

/// Any error of an application's task.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// An application of which each shard runs one instance. The [guide](crate) has an example.
pub trait Sharded: Sized + 'static {
    /// The state machine: an [`App`](jraft_core::App), or [`Stored`](jraft_core::store::Stored) of
    /// a [`StoredApp`](jraft_core::StoredApp).
    type App: Application;
    /// The commands and queries of a shard. A client needs only this type.
    type Api: Api<
            Command = <Self::App as Application>::Command,
            Reply = <Self::App as Application>::Reply,
        >;

    /// Starts a replica with `builder.start_app(..)` or `builder.start_stored()`. The builder has
    /// all its settings. Must not block.
    fn start(
        builder: RaftGroupBuilder,
    ) -> impl Future<Output = Result<RaftGroupService<AppHandle<Self::App>>, StartError>> + Send;

    /// Answers a query. `replica.read_local` is linearizable here. The future must not block, but
    /// the closure of a `StoredApp`'s read may.
    fn query(
        replica: AppHandle<Self::App>,
        query: <Self::Api as Api>::Query,
    ) -> impl Future<Output = Result<<Self::Api as Api>::Answer, Rejection>> + Send + 'static;

    /// Checks the access of a client, as in [`RaftGroupService::serve`]. Machines call shards with
    /// their own certificate. Default: machines and administrators may, and without TLS, anyone.
    fn allow(sender: Option<&Identity>, _request: Request<'_, Self::Api>) -> bool {
        is_trusted(sender)
    }

    /// Runs on the leader of each shard, and is dropped when the leadership ends. Default: nothing.
    ///
    /// An error or a panic is logged, and the task starts again after a second. A deposed leader
    /// may still run for a moment, so effects must be safe to repeat. The task runs on the Tokio
    /// runtime that has started the machine, or else on a worker thread.
    fn lead(_leader: &Leader<Self>) -> impl Future<Output = Result<(), BoxError>> + Send {
        async { Ok(()) }
    }
}

/// What the task on the leader of a shard works with. See [`Sharded::lead`].
pub struct Leader<S: Sharded> {
    /// The number of the shard.
    pub shard: usize,
    /// The local replica of the shard.
    pub replica: AppHandle<S::App>,
    /// Calls any shard.
    pub cluster: ClusterClient<S::Api>,
    pub(crate) env: Env,
}

impl<S: Sharded> Leader<S> {
    /// Waits for `duration`. Unlike Tokio's timers, this also works in the simulator.
    pub async fn sleep(&self, duration: Duration) {
        self.env.sleep(duration).await;
    }
}

impl<S: Sharded> fmt::Debug for Leader<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Leader(shard {})", self.shard)
    }
}
