//! Starts the application of a replica: that of the user, or the placement.

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};
use jraft_core::env::{BoxFuture, SpawnTarget};
use jraft_core::internal::RaftGroupBuilderExt;
use jraft_core::task::Application;
use jraft_core::{
    AppHandle, ApplyError, Node, RaftError, RaftGroupBuilder, RaftGroupService, Rejection, Status,
};
use tokio::runtime::Handle;

use super::host::Host;
use super::{controller, pruning};
use crate::app::{BoxError, Leader, ShardState, Sharded};
use crate::client::ClusterClient;
use crate::error::Result;
use crate::placement::{Group, Placement, PlacementApp};
use crate::protocol::is_trusted;
use crate::sync::guarded;

const RESTART_DELAY: Duration = Duration::from_secs(1);

/// A running replica, without the type of its application.
pub(super) struct Service {
    pub(super) node: Node,
    /// What runs beside the node.
    pub(super) tasks: BoxFuture<'static, Infallible>,
    /// Deletes the replica if it is awaited, and only stops it if it is dropped.
    pub(super) destroy: BoxFuture<'static, Result<()>>,
}

impl Service {
    fn new<A: Application>(
        service: RaftGroupService<AppHandle<A>>,
        tasks: impl Future + Send + 'static,
    ) -> Self {
        Self {
            node: service.node().clone(),
            tasks: tasks.then(|_| pending()).boxed(),
            destroy: async move { Ok(service.destroy().await?) }.boxed(),
        }
    }
}

/// What a replica is started for. It restarts when the placement requires the other mode.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Serving,
    Pruning,
}

impl Mode {
    pub(super) fn of(placement: &Placement, group: Group) -> Self {
        if placement.needs_pruning(group) { Self::Pruning } else { Self::Serving }
    }
}

pub(super) type StartShard =
    Box<dyn Fn(RaftGroupBuilder, usize, Mode) -> BoxFuture<'static, Result<Service>> + Send + Sync>;

pub(super) fn shards<S: Sharded>(host: &Arc<Host>, cluster: &ClusterClient<S::Api>) -> StartShard {
    let host = Arc::clone(host);
    let cluster = cluster.clone();
    let tokio = Handle::try_current().ok();
    Box::new(move |builder, shard, mode| {
        let host = Arc::clone(&host);
        let cluster = cluster.clone();
        let tokio = tokio.clone();
        Box::pin(async move {
            let builder = if mode == Mode::Pruning { builder.pause_timers() } else { builder };
            let service = <S::State as ShardState<S>>::start(builder).await?;
            let replica = service.handle().clone();
            if mode == Mode::Pruning {
                return Ok(Service::new(service, pruning::run::<S>(host, shard, replica)));
            }

            let leader =
                Leader::<S> { shard, replica: replica.clone(), cluster, env: host.env.clone() };
            service.serve_async::<S::Api, _>(S::allow, move |query| {
                S::query(replica.clone(), query).map_err(query_rejection)
            })?;
            Ok(Service::new(service, run_leader_task(host, leader, tokio)))
        })
    })
}

/// Converts the error of [`Sharded::query`]. Its code decides whether the client retries.
fn query_rejection(error: BoxError) -> Rejection {
    if let Some(rejection) = error.downcast_ref::<Rejection>() {
        return rejection.clone();
    }
    match error.downcast_ref::<jraft_core::Error>() {
        Some(jraft_core::Error::Rejected(rejection)) => return rejection.clone(),
        Some(error) => return Rejection::Failed(error.status().clone()),
        None => {}
    }

    let is_io_error = error.is::<io::Error>();
    // `ApplyError` adds the causes to the message.
    let message = format!("the query failed: {}", ApplyError::from(error));
    if is_io_error {
        Rejection::Failed(Status::new(RaftError::EIO, message))
    } else {
        Rejection::Invalid(Status::new(RaftError::EINVAL, message))
    }
}

async fn run_leader_task<S: Sharded>(host: Arc<Host>, leader: Leader<S>, tokio: Option<Handle>) {
    // While the shard is being created, a write would be acknowledged by one replica alone.
    host.wait_until(|placement| {
        placement.shards.get(leader.shard).is_some_and(|assignment| !assignment.is_new())
    })
    .await;

    let (mut guard, task) =
        guarded(async move { leader.replica.while_leading(|_| lead(&leader)).await });
    // On the event loop, a task that blocks would stall all groups.
    match tokio {
        Some(tokio) => drop(tokio.spawn(task)),
        None => host.env.spawn.spawn("leader task", &SpawnTarget::Pool, task.boxed()),
    }
    guard.closed().await;
}

async fn lead<S: Sharded>(leader: &Leader<S>) {
    for failures in 1_u64.. {
        let result = AssertUnwindSafe(async { S::lead(leader).await }).catch_unwind().await;
        let Err(error) = result.unwrap_or_else(|_| Err("it has panicked".into())) else { return };
        if failures.is_power_of_two() {
            slog::warn!(leader.env.log, "restarting the task of a leader";
                "shard" => leader.shard, "failures" => failures, "error" => %error);
        }
        leader.sleep(RESTART_DELAY).await;
    }
}

pub(super) async fn start_placement(
    host: &Arc<Host>,
    builder: RaftGroupBuilder,
) -> Result<Service> {
    let service = builder.start_app(PlacementApp::default()).await?;
    service.serve::<PlacementApp>(
        |sender, _| is_trusted(sender),
        |state, group| state.placement()?.assignment(group).cloned(),
    )?;
    let tasks = controller::run(Arc::clone(host), service.handle().clone());
    Ok(Service::new(service, tasks))
}
