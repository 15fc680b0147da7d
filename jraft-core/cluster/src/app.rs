//! What an application implements to run as a cluster.

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use jraft_core::client::{Api, Request};
use jraft_core::env::Env;
use jraft_core::rpc::Identity;
use jraft_core::store::Stored;
use jraft_core::task::Application;
use jraft_core::{App, AppHandle, RaftGroupBuilder, RaftGroupService, StartError, StoredApp};

use crate::client::ClusterClient;
use crate::protocol::is_trusted;

/// Any error of an application's query or task.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The handle of one replica of `S`: an [`AppHandle`] for an [`App`], and a
/// [`StoredHandle`](jraft_core::StoredHandle) for a [`StoredApp`].
pub type Replica<S> = AppHandle<<<S as Sharded>::State as ShardState<S>>::App>;

/// An application of which each shard runs one instance. The [crate] has an example.
///
/// Implement it on the type that implements [`App`] or [`StoredApp`].
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not implement `Sharded`",
    note = "a cluster runs an `App` or a `StoredApp` that also implements `jraft_cluster::Sharded`"
)]
pub trait Sharded: Sized + 'static {
    /// Where a shard keeps its state: [`InMemory`] for an [`App`], and [`InDatabase`] for a
    /// [`StoredApp`].
    type State: ShardState<Self>;
    /// The commands and queries of a shard. A client needs only this type.
    type Api: Api<
            Command = <<Self::State as ShardState<Self>>::App as Application>::Command,
            Reply = <<Self::State as ShardState<Self>>::App as Application>::Reply,
        >;

    /// Answers a query. `replica.read_local` is linearizable here. The future must not block, but
    /// the closure of a `StoredApp`'s read may. It is dropped if its caller stops waiting, as in
    /// [`RaftGroupService::serve_async`].
    ///
    /// # Errors
    /// The caller receives the message of the error. Its type decides whether the query is retried:
    ///
    /// - The errors of `replica`, such as a [`Rejection`](jraft_core::Rejection), keep their code.
    ///   The client retries those that may pass.
    /// - An [`io::Error`](std::io::Error) is a fault of this machine, so the client tries the other
    ///   replicas until its timeout.
    /// - Any other error, such as one of SQL, fails the call at once with
    ///   [`Rejection::Invalid`](jraft_core::Rejection::Invalid).
    fn query(
        replica: Replica<Self>,
        query: <Self::Api as Api>::Query,
    ) -> impl Future<Output = Result<<Self::Api as Api>::Answer, BoxError>> + Send + 'static;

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

    /// Returns the next command that deletes data outside the hash slots `keep`, or `None` if all
    /// such data is deleted. Implement this to allow a restore with more shards.
    ///
    /// In such a restore, each shard starts as a copy of a larger one. Its leader calls this
    /// function without a `previous` reply, proposes the command, and calls the function again with
    /// the reply, until it returns `None`. The reply can hold a cursor, or the number of deleted
    /// rows. Until then, the shard serves no calls, does not run [`lead`](Self::lead), and has its
    /// timers paused.
    ///
    /// Each command should do a bounded amount of work, such as 1,000 rows. After a restart or a
    /// failed command, pruning starts again without a reply. `status` shows a failure that
    /// persists. This function must not block.
    ///
    /// Without a `previous` reply, it must return a command. The default does not, so a restore
    /// with more shards is rejected.
    fn prune(
        _keep: RangeInclusive<usize>,
        _previous: Option<<Self::Api as Api>::Reply>,
    ) -> Option<<Self::Api as Api>::Command> {
        None
    }
}

/// Starts the replicas of `S`. See [`Sharded::State`].
///
/// Implement this only if neither [`InMemory`] nor [`InDatabase`] fits, for example for an
/// application without a [`Default`].
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot hold the state of `{S}`",
    note = "for a `StoredApp`, write `type State = InDatabase;` and implement `Default`",
    note = "for an `App`, write `type State = InMemory;` and implement `Default`"
)]
pub trait ShardState<S>: 'static {
    /// The state machine of a replica.
    type App: Application;

    /// Starts a replica. The builder has all its settings. Must not block.
    ///
    /// # Errors
    /// The machine retries after an error, and reports it in `status`.
    fn start(
        builder: RaftGroupBuilder,
    ) -> impl Future<Output = Result<RaftGroupService<AppHandle<Self::App>>, StartError>> + Send;
}

/// The [`Sharded::State`] of an [`App`]. Each shard starts with its [`Default`].
#[derive(Debug)]
pub enum InMemory {}

#[diagnostic::do_not_recommend]
impl<A: App + Default> ShardState<A> for InMemory {
    type App = A;

    async fn start(
        builder: RaftGroupBuilder,
    ) -> Result<RaftGroupService<AppHandle<A>>, StartError> {
        builder.start_app(A::default()).await
    }
}

/// The [`Sharded::State`] of a [`StoredApp`]. Each replica has its own database, and the
/// application's [`Default`].
#[derive(Debug)]
pub enum InDatabase {}

#[diagnostic::do_not_recommend]
impl<A: StoredApp + Default> ShardState<A> for InDatabase {
    type App = Stored<A>;

    async fn start(
        builder: RaftGroupBuilder,
    ) -> Result<RaftGroupService<AppHandle<Stored<A>>>, StartError> {
        builder.start_stored(A::default()).await
    }
}

/// What the task on the leader of a shard works with. See [`Sharded::lead`].
pub struct Leader<S: Sharded> {
    /// The number of the shard.
    pub shard: usize,
    /// The local replica of the shard.
    pub replica: Replica<S>,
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
