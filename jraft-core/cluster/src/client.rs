//! Routes calls to shards, on machines and in other programs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::client::{Api, Client, GroupClient};
use jraft_core::env::MonoTime;
use jraft_core::internal::GroupClientExt;
use jraft_core::members::Endpoint;
use jraft_core::{Error, RaftError, Rejection, RequestId, Runtime, Status};
use parking_lot::Mutex;

use crate::directory::{Directory, FAULT_TIME, RoundListener, parse_addresses};
use crate::error::{ErrorDetails, ensure};
use crate::placement::{Assignment, Change, Group, Placement, PlacementApp, Version, slot_of};
use crate::protocol::ReplicaState;
use crate::sync::{TaskGuard, guarded, timeout};

pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new client waits for the other machines, once one has responded.
const FIRST_ROUND_TIME: Duration = Duration::from_millis(100);
/// How long the calls to a shard that is down may remain pending. A member that has no leader
/// rejects a command in this time, so that its outcome is known.
const LAST_RESPONSE_TIME: Duration = Duration::from_millis(200);

/// Calls the shards of a cluster. Cloning is cheap.
///
/// It follows the placement by probing each machine once a second, so it keeps working after the
/// machines of its initial addresses are gone.
pub struct ClusterClient<P> {
    router: Arc<Router<P>>,
    _probes: Option<Arc<TaskGuard>>,
}

/// The cluster as a client has last seen it, typically within a second.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Topology {
    /// The machines and their replicas.
    pub placement: Arc<Placement>,
    /// The leader of each group that has one.
    pub leaders: BTreeMap<Group, Endpoint>,
    /// The machines that do not respond.
    pub down: BTreeSet<Endpoint>,
}

impl<P: Api> ClusterClient<P> {
    /// Connects without TLS to the cluster at `seeds`, a comma-separated list of Raft addresses.
    /// One machine that is up is enough.
    ///
    /// # Errors
    /// Returns [`InvalidInput`](crate::Error::InvalidInput) if an address is invalid. If no machine
    /// of a cluster has responded after 10 s, returns [`AccessDenied`](crate::Error::AccessDenied)
    /// if one has denied access, and otherwise [`Unavailable`](crate::Error::Unavailable).
    pub async fn connect(seeds: &str) -> crate::Result<Self> {
        Self::connect_with(&Runtime::new()?, seeds).await
    }

    /// Like [`connect`](Self::connect), with the transport and TLS settings of `runtime`.
    ///
    /// # Errors
    /// As for `connect`.
    pub async fn connect_with(runtime: &Runtime, seeds: &str) -> crate::Result<Self> {
        let directory = Directory::new(runtime, parse_addresses(seeds)?, None);
        ensure!(
            !directory.addresses().is_empty(),
            InvalidInput,
            "no address of a machine was given"
        );

        let followed = Arc::clone(&directory);
        let (guard, probes) = guarded(async move { followed.follow(PROBE_INTERVAL).await });
        directory.env.spawn_on_loop("cluster probes", probes);

        let first_placement = directory.placement.wait_for(|placement| placement);
        timeout(&directory.env, DEFAULT_TIMEOUT, first_placement).await;
        directory.current()?;
        // The first calls should already know which machines and shards are down.
        timeout(&directory.env, FIRST_ROUND_TIME, directory.refresh()).await;
        Ok(Self { _probes: Some(guard.into()), ..Self::new(&directory) })
    }

    /// The directory must have a placement before the client is used.
    pub(crate) fn new(directory: &Arc<Directory>) -> Self {
        Self { router: Router::new(directory, /* timeout */ None), _probes: None }
    }

    /// Returns a client whose calls may take this long, including all retries. The default is that
    /// of [`Client::timeout`].
    ///
    /// Once a shard has had no leader for that time, and for at least 3 s and three election
    /// timeouts, its calls fail at once. Those that are pending then time out.
    #[must_use = "this returns the modified client"]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { router: Router::new(&self.router.directory, Some(timeout)), ..self.clone() }
    }

    /// Returns the timeout from [`with_timeout`](Self::with_timeout). Without one, returns 10 s, or
    /// ten election timeouts of the machines if that is longer.
    pub fn timeout(&self) -> Duration {
        self.router.timeout()
    }

    /// Returns the shard that stores `key`, according to its [hash slot](slot_of).
    pub fn shard_for(&self, key: impl AsRef<[u8]>) -> Shard<P> {
        self.shard(self.placement().shard_of(slot_of(key)))
    }

    /// Returns a shard by its number. If there is no such shard, its calls fail.
    pub fn shard(&self, number: usize) -> Shard<P> {
        Shard { cluster: self.clone(), number }
    }

    /// Returns all shards in order.
    pub fn shards(&self) -> Vec<Shard<P>> {
        (0..self.placement().shards.len()).map(|number| self.shard(number)).collect()
    }

    /// Returns the machines, their replicas and the leaders, without an RPC.
    pub fn topology(&self) -> Topology {
        let directory = &self.router.directory;
        Topology {
            placement: self.placement(),
            leaders: directory.leaders(),
            down: directory.down(),
        }
    }

    fn placement(&self) -> Arc<Placement> {
        self.router.directory.placement.get().expect("a client starts with a placement")
    }
}

impl<P> Clone for ClusterClient<P> {
    fn clone(&self) -> Self {
        Self { router: Arc::clone(&self.router), _probes: self._probes.clone() }
    }
}

impl<P> fmt::Debug for ClusterClient<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterClient({:?})", self.router.directory.version())
    }
}

/// Calls one shard, wherever its replicas are. A replica in this process is called without an RPC.
///
/// The methods have the guarantees and errors of those of [`GroupClient`]. In addition, they fail
/// at once with [`Rejection::Failed`] (`EHOSTDOWN`) if the shard is known to have no quorum or no
/// data, or to have halted.
#[derive(Debug)]
pub struct Shard<P> {
    cluster: ClusterClient<P>,
    number: usize,
}

#[allow(clippy::missing_errors_doc, reason = "the type documents them")]
impl<P: Api> Shard<P> {
    /// Returns the number of the shard, from 0.
    pub const fn number(&self) -> usize {
        self.number
    }

    /// Proposes a command, and returns its reply. Retries never apply it twice, and an
    /// [`Error::Command`] is not retried.
    pub async fn propose(&self, command: P::Command) -> Result<P::Reply, Error> {
        self.observe(self.client().await?.propose(command).await)
    }

    /// Proposes a command with an idempotency key, for retries that outlive this call.
    pub async fn propose_once(
        &self,
        id: RequestId,
        command: P::Command,
    ) -> Result<P::Reply, Error> {
        self.observe(self.client().await?.propose_once(id, command).await)
    }

    /// Fetches a new idempotency key from this shard.
    pub async fn new_request_id(&self) -> Result<RequestId, Rejection> {
        self.observe(self.client().await?.new_request_id().await)
    }

    /// Runs a linearizable query.
    pub async fn query(&self, query: P::Query) -> Result<P::Answer, Rejection> {
        self.observe(self.client().await?.query(query).await)
    }

    /// Returns the client of this shard, unless a call is certain to fail.
    async fn client(&self) -> Result<GroupClient<P>, Rejection> {
        let router = &self.cluster.router;
        let directory = &router.directory;
        let group = self.group();
        if self.is_new(&self.cluster.placement()) && !self.is_down() {
            let created = directory
                .placement
                .wait_for(|placement| placement.filter(|placement| !self.is_new(placement)));
            timeout(&directory.env, router.timeout(), created).await;
        }
        if let Some(reason) = directory.closed.get() {
            let status = Status::new(RaftError::ESHUTDOWN, reason.to_string());
            return Err(Rejection::ShuttingDown(status));
        }

        let placement = self.cluster.placement();
        let problem = match placement.assignment(group) {
            None => {
                let message = format!("{group} does not exist");
                return Err(Rejection::Invalid(Status::new(RaftError::EINVAL, message)));
            }
            Some(assignment) if assignment.is_missing() => "has no data until it is restored",
            Some(assignment) if assignment.is_new() => "is being created",
            Some(assignment) if self.is_down() => &self.describe_outage(assignment),
            Some(assignment) => return router.client(&placement, group, assignment),
        };
        Err(Rejection::Failed(Status::new(RaftError::EHOSTDOWN, format!("{group} {problem}"))))
    }

    fn describe_outage(&self, assignment: &Assignment) -> String {
        let directory = &self.cluster.router.directory;
        let reports: Vec<_> = assignment.hosts().map(|machine| directory.report(machine)).collect();
        let mut states =
            reports.iter().flatten().flat_map(|report| report.replicas.get(&self.group()));
        if states.any(|state| *state == ReplicaState::Halted) {
            return "has halted at a command that it cannot apply".to_owned();
        }
        match reports.into_iter().find_map(Result::err) {
            Some(error) => format!("has no quorum: {error}"),
            None => "has no quorum".to_owned(),
        }
    }

    const fn group(&self) -> Group {
        Group::Shard(self.number)
    }

    fn is_new(&self, placement: &Placement) -> bool {
        placement.assignment(self.group()).is_some_and(Assignment::is_new)
    }

    fn is_down(&self) -> bool {
        self.cluster.router.is_down(self.group())
    }

    /// Records a successful call as a sign that the shard has a leader, and a timeout as a sign
    /// that its client may have the wrong members.
    fn observe<T, E: CallError>(&self, result: Result<T, E>) -> Result<T, E> {
        let router = &self.cluster.router;
        match &result {
            Ok(_) => router.directory.on_success(self.group()),
            Err(error) => router.on_error(self.group(), error),
        }
        result
    }
}

trait CallError {
    /// Returns whether no member has accepted the call in time.
    fn is_timeout(&self) -> bool;
}

impl CallError for Rejection {
    fn is_timeout(&self) -> bool {
        matches!(self, Self::Timeout(_))
    }
}

impl CallError for Error {
    fn is_timeout(&self) -> bool {
        matches!(self, Self::Rejected(rejection) if rejection.is_timeout())
    }
}

/// The clients of the groups that have been called.
pub(crate) struct Router<P> {
    directory: Arc<Directory>,
    /// `None` leaves each client its default.
    timeout: Option<Duration>,
    routes: Mutex<BTreeMap<Group, Route<P>>>,
}

struct Route<P> {
    client: GroupClient<P>,
    /// The version of the replicas from which the client has started.
    version: ReplicasVersion,
    created_at: MonoTime,
}

/// Identifies the replicas that a group has had.
#[derive(Clone, Copy)]
struct ReplicasVersion {
    generation: u64,
    epoch: u64,
}

impl<P: Api> Router<P> {
    pub(crate) fn new(directory: &Arc<Directory>, timeout: Option<Duration>) -> Arc<Self> {
        let router = Self { directory: Arc::clone(directory), timeout, routes: Mutex::default() };
        let router = Arc::new(router);
        directory.add_listener(Arc::<Self>::downgrade(&router));
        router
    }

    fn timeout(&self) -> Duration {
        self.timeout.unwrap_or_else(|| self.directory.scale_wait(DEFAULT_TIMEOUT))
    }

    /// Returns whether a group has had no leader for longer than a call would wait for one.
    fn is_down(&self, group: Group) -> bool {
        let time = self.directory.leaderless_for(group);
        time > FAULT_TIME && time > self.timeout().max(self.directory.scale_wait(FAULT_TIME))
    }

    /// Returns the client of a group. It follows a move by itself, but is replaced after one, in
    /// case it was cut off while all replicas moved.
    fn client(
        &self,
        placement: &Placement,
        group: Group,
        assignment: &Assignment,
    ) -> Result<GroupClient<P>, Rejection> {
        let version =
            ReplicasVersion { generation: placement.version.generation, epoch: assignment.epoch };
        let mut routes = self.routes.lock();
        if let Some(route) = routes.get(&group)
            && route.version.generation == version.generation
            && route.version.epoch >= version.epoch
        {
            return Ok(route.client.clone());
        }

        let addresses = self.addresses(placement, assignment);
        let name = placement.group_name(group);
        let client = Client::new(&self.directory.runtime, &addresses)
            .map(|client| match self.timeout {
                Some(timeout) => client.timeout(timeout),
                None => client,
            })
            .and_then(|client| client.group(name.as_str()))
            .map_err(|error| {
                Rejection::Invalid(Status::new(RaftError::EINVAL, error.to_string()))
            })?;
        let created_at = self.directory.env.clock.now();
        routes.insert(group, Route { client: client.clone(), version, created_at });
        Ok(client)
    }

    /// Discards the client of a group after a timeout. It follows any recovery that it reaches,
    /// even an outdated one, and the real members reject it from then on.
    fn on_error(&self, group: Group, error: &dyn CallError) {
        let now = self.directory.env.clock.now();
        // A younger client has not caused the timeout.
        let is_old = |route: &Route<P>| now.since(route.created_at) >= self.timeout();
        let mut routes = self.routes.lock();
        if error.is_timeout() && routes.get(&group).is_some_and(is_old) {
            routes.remove(&group);
        }
    }

    /// Lists all machines, separated by commas, in the order in which a client should try them.
    fn addresses(&self, placement: &Placement, assignment: &Assignment) -> String {
        let mut machines: Vec<_> = placement.machines.keys().collect();
        machines.sort_by_cached_key(|machine| {
            // The placement may be outdated, so the other machines follow as a last resort.
            let has_no_replica = !assignment.is_hosted_on(machine);
            let is_down = self.directory.report(machine).is_err();
            let is_moving = !assignment.relies_on(machine);
            let is_remote = Some(*machine) != self.directory.me();
            (has_no_replica, is_down, is_moving, is_remote)
        });
        machines.into_iter().map(Endpoint::to_string).collect::<Vec<_>>().join(",")
    }
}

impl<P: Api> RoundListener for Router<P> {
    /// Ends the calls to the shards that are down. A caller may have queued others behind them.
    fn on_round(&self) {
        for (group, route) in self.routes.lock().range(Group::Shard(0)..) {
            if self.is_down(*group) {
                route.client.time_out_calls(LAST_RESPONSE_TIME);
            }
        }
    }
}

impl Router<PlacementApp> {
    /// Returns a client of the placement group in the generation of `placement`.
    pub(crate) fn group(&self, placement: &Placement) -> crate::Result<GroupClient<PlacementApp>> {
        ensure!(
            placement.pending_mapping.is_none(),
            Unavailable,
            "an address change is incomplete: see `status`"
        );
        Ok(self.client(placement, Group::Placement, &placement.placement_group)?)
    }

    /// Applies a change that is based on `placement`, and returns the resulting version.
    pub(crate) async fn change(
        &self,
        placement: &Placement,
        change: Change,
    ) -> crate::Result<Version> {
        let client = self.group(placement)?;
        let generation = self.directory.current()?.version.generation;
        ensure!(
            generation == placement.version.generation,
            Unavailable,
            "the cluster was recovered meanwhile"
        );
        let result = client.propose(change).await;
        result.inspect_err(|error| self.on_error(Group::Placement, error))?.map_err(|status| {
            crate::Error::from_code(
                status.error(),
                ErrorDetails::new(status.message(), status.clone()),
            )
        })
    }
}
