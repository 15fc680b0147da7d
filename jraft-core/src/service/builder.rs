//! The builder that configures and starts a node.

use std::collections::BTreeSet;
use std::sync::Arc;

use jraft_consensus::membership::join::Seeds;
use jraft_spi::env::BoxFuture;
use jraft_spi::message::SupportedVersions;
use jraft_spi::rpc::UserProcessor;
use jraft_spi::snapshot::SnapshotStorage;
use jraft_spi::{
    Configuration, Endpoint, GroupId, NodeId, NodeOptions, OptionError, ParseError, PeerId,
    RuntimeOptions,
};
use tokio::sync::oneshot;

use super::engine::SharedLogEngine;
use super::error::StartError;
use super::group_service::RaftGroupService;
use super::plan::{Hooks, MakeProcessor, StartPlan, UnclaimedMember};
use super::runtime::{Runtime, RuntimeBuilder};
use super::storages::Storages;
use crate::node::{ExtractCommand, Node};
use crate::state_machine::{HostedMachine, PlainHost, StateMachine};

type ChangeOptions = Box<dyn FnOnce(&mut NodeOptions) + Send>;
/// See [`RaftGroupBuilder::version_limit`].
pub(crate) type VersionLimit = Box<dyn Fn() -> SupportedVersions + Send + Sync>;

impl RaftGroupService {
    /// Returns a builder for the node `me` in `group`.
    ///
    /// `me` is the `host:port` at which the other members reach this node. If an argument cannot be
    /// parsed, the error is returned when the node is started.
    ///
    /// ```
    /// # use jraft_core::RaftGroupService;
    /// let builder = RaftGroupService::builder("counter", "node1.example:8081")
    ///     .seeds("node1.example:8081,node2.example:8081,node3.example:8081")
    ///     .listen("0.0.0.0:8081")
    ///     .secret("jraft.secret")
    ///     .configure(|options| options.election_timeout_ms = 500);
    /// # drop(builder);
    /// ```
    pub fn builder<G, P>(group: G, me: P) -> RaftGroupBuilder
    where
        G: TryInto<GroupId>,
        G::Error: Into<ParseError>,
        P: TryInto<PeerId>,
        P::Error: Into<ParseError>,
    {
        let group = group.try_into().map_err(Into::into);
        let me = me.try_into().map_err(Into::into);
        RaftGroupBuilder::new(group, me.and_then(PeerId::validate_port))
    }
}

/// Configures and starts a [`RaftGroupService`]. Nothing happens until a start method is called.
///
/// # Choosing a start method
///
/// | | [`start_app`](Self::start_app) | [`start_stored`](Self::start_stored) | [`start`](Self::start) |
/// | - | - | - | - |
/// | you implement | [`App`](crate::App) | [`StoredApp`](crate::StoredApp) | [`StateMachine`] |
/// | state | in memory | in a database | up to you |
/// | handle | [`AppHandle`](crate::AppHandle) | [`StoredHandle`](crate::StoredHandle) | [`Node`] |
/// | commands and replies | serde types | serde types | bytes; replies of any type |
/// | snapshots | automatic | automatic | written by you |
/// | proposals are accepted by | any member | any member | the leader |
/// | retry after a leader change | automatic | automatic | up to you |
/// | idempotent requests (`propose_once`) | yes | yes | no |
/// | [group time](crate::GroupTime), versions, state hash check | yes | yes | no |
/// | log entry | command in an envelope | command in an envelope | your bytes |
/// | SOFAJRaft nodes can be members | no | no | yes |
///
/// Use `start_app` if the state fits in memory, `start_stored` if it does not or if you want SQL,
/// and `start` to share a group with SOFAJRaft or to port code from it. If one member uses `start`,
/// all must, because it has another log format.
///
/// An *envelope* is a header that this library adds to each command. A *state hash check* verifies
/// that all members have the same state.
#[must_use = "a builder does nothing until it is started"]
pub struct RaftGroupBuilder {
    group: Result<GroupId, ParseError>,
    me: Result<PeerId, ParseError>,
    initial_conf: Result<Configuration, ParseError>,
    seeds: Option<Result<Configuration, ParseError>>,
    joins_as_learner: bool,
    is_bootstrap_requested: bool,
    listen: Option<Result<Endpoint, ParseError>>,
    options: NodeOptions,
    app_version: u32,
    pub(crate) version_limit: Option<VersionLimit>,
    pub(crate) are_timers_paused: bool,
    extract_command: Option<ExtractCommand>,
    option_changes: Vec<ChangeOptions>,
    runtime: Option<Runtime>,
    /// The settings for a runtime of its own, if any were made.
    own_runtime: Option<RuntimeBuilder>,
    logger: Option<slog::Logger>,
    #[cfg(feature = "wal")]
    data_dir: Option<std::path::PathBuf>,
    #[cfg(feature = "wal")]
    is_data_dir_shared: bool,
    #[cfg(feature = "wal")]
    recover_from: Option<std::path::PathBuf>,
    #[cfg(feature = "wal")]
    database_dir: Option<std::path::PathBuf>,
    hooks: Hooks,
    is_in_memory: bool,
    storages: Storages,
    processors: Vec<MakeProcessor>,
}

impl RaftGroupBuilder {
    fn new(group: Result<GroupId, ParseError>, me: Result<PeerId, ParseError>) -> Self {
        Self {
            group,
            me,
            initial_conf: Ok(Configuration::default()),
            seeds: None,
            joins_as_learner: false,
            is_bootstrap_requested: false,
            listen: None,
            options: NodeOptions::default(),
            app_version: 1,
            version_limit: None,
            are_timers_paused: false,
            extract_command: None,
            option_changes: Vec::new(),
            runtime: None,
            own_runtime: None,
            logger: None,
            #[cfg(feature = "wal")]
            data_dir: None,
            #[cfg(feature = "wal")]
            is_data_dir_shared: false,
            #[cfg(feature = "wal")]
            recover_from: None,
            #[cfg(feature = "wal")]
            database_dir: None,
            hooks: Hooks::default(),
            is_in_memory: false,
            storages: Storages::default(),
            processors: Vec::new(),
        }
    }

    /// Sets the addresses at which this member looks for its group, separated by commas. One that
    /// is up is enough, and the list may include this member. A DNS name stands for all its
    /// addresses, so one name of all members is enough. A load balancer is no seed.
    ///
    /// Every member can then run the same command for its whole life:
    ///
    /// - **Without data**, it never creates a group. It joins the group of its seeds, or is
    ///   repaired if its address is a member already. If there is no group, it waits for
    ///   `jraft-admin init` or [`RaftGroupService::init`]. Once it has seen two groups with its
    ///   name, it enters neither. A new member is a learner for its first minute, unless its
    ///   address is a seed of the leader or the group has fewer than three voters.
    /// - **With data**, it starts even if no seed is up.
    /// - **With data at a new address**, it replaces its old address, provided that the other
    ///   members have a quorum. It [stops](RaftGroupService::stopped) with an error if the old
    ///   address still runs on a copy of that data, and from then on waits for an operator.
    /// - **After its removal**, it stays outside the group until its directory is emptied.
    ///
    /// The start does not wait for any of this. Until the node has joined, it is not ready, and its
    /// [report](Node::report) and its log say why. A voter whose data never returns stays a voter
    /// until an operator removes it.
    ///
    /// The leader needs seeds too. With TLS, only a member's certificate can join. Seeds exclude
    /// [`initial_conf`](Self::initial_conf), the option `disable_cli`, and SOFAJRaft members.
    pub fn seeds<C>(mut self, addresses: C) -> Self
    where
        C: TryInto<Configuration>,
        C::Error: Into<ParseError>,
    {
        self.seeds = Some(parse_members(addresses));
        self
    }

    /// Makes a member with [seeds](Self::seeds) join as a learner, which receives the log but does
    /// not vote. Default: a voter. This does not change the role of an existing member.
    pub const fn join_as_learner(mut self) -> Self {
        self.joins_as_learner = true;
        self
    }

    /// Sets the members of a new group, as in SOFAJRaft. Used only while the log is empty. Prefer
    /// [`seeds`](Self::seeds), unless the group has SOFAJRaft members or no durable storage.
    ///
    /// All members need the same list, in any order. A member without data does not vote for a
    /// candidate with another list, and
    /// [`NodeStatus::no_leader`](crate::status::NodeStatus::no_leader) names both.
    ///
    /// Keep this list up to date after membership changes. If all members in an outdated list lose
    /// their disks, they can bootstrap a second, empty group, even though a member that was added
    /// later still has the data. A node that is the only voter in the list therefore listens for a
    /// leader for up to 1.5 s before it bootstraps. If the leader of another group with this name
    /// later counts it as a voter, it stops serving. If it is an `App` or a `StoredApp` with a data
    /// directory, it also adds no voter: first restart it with [`seeds`](Self::seeds) instead.
    ///
    /// If the list is unset, `""` or `"-"`, the node waits until a leader adds it with
    /// [`Node::add_peer`].
    pub fn initial_conf<C>(mut self, conf: C) -> Self
    where
        C: TryInto<Configuration>,
        C::Error: Into<ParseError>,
    {
        self.initial_conf = parse_members(conf);
        self
    }

    /// Declares that an operator has asked this data directory to bootstrap the group, so that it
    /// need not listen for a leader first.
    pub(crate) const fn bootstrap_on_request(mut self) -> Self {
        self.is_bootstrap_requested = true;
        self
    }

    /// Sets the local address to bind, such as `0.0.0.0:8081`. Default: the member's own address.
    ///
    /// Needed behind NAT and in containers, where the advertised address is not a local one.
    /// In-memory networks ignore it.
    pub fn listen<E>(mut self, address: E) -> Self
    where
        E: TryInto<Endpoint>,
        E::Error: Into<ParseError>,
    {
        self.listen =
            Some(address.try_into().map_err(Into::into).and_then(Endpoint::validate_port));
        self
    }

    /// Enables mutual TLS with the secret in the file `path`, from `jraft-admin new-secret`.
    ///
    /// On any but a loopback address, the start fails without this, [`insecure`](Self::insecure)
    /// or a [runtime](Self::runtime) that has TLS. With a runtime, call
    /// [`RuntimeBuilder::secret`] instead.
    #[cfg(feature = "tls")]
    pub fn secret(mut self, path: impl Into<std::path::PathBuf>) -> Self {
        self.own_runtime = Some(self.own_runtime.unwrap_or_default().secret(path));
        self
    }

    /// Lets the node listen on other than loopback addresses without TLS.
    ///
    /// **Anyone who can reach the port can then read and change all data.** With a
    /// [runtime](Self::runtime), call [`RuntimeBuilder::insecure`] instead.
    pub fn insecure(mut self) -> Self {
        self.own_runtime = Some(self.own_runtime.unwrap_or_default().insecure());
        self
    }

    /// Runs the node on `runtime`. By default, the service creates its own runtime, which uses
    /// TCP and the options in [`NodeOptions::runtime`].
    pub fn runtime(mut self, runtime: &Runtime) -> Self {
        self.runtime = Some(runtime.clone());
        self
    }

    /// Stores the log, Raft metadata and snapshots in this directory, creating it if necessary.
    ///
    /// The directory belongs to this group. The start fails if it holds only other groups, because
    /// a mistyped name would otherwise look like a loss of all data. See
    /// [`shared_data_dir`](Self::shared_data_dir) for a directory of several groups.
    ///
    /// With a custom [log engine](Self::log_engine), the snapshots are stored in
    /// `groups/<group>/snapshot`.
    #[cfg(feature = "wal")]
    pub fn data_dir(mut self, path: impl Into<std::path::PathBuf>) -> Self {
        self.data_dir = Some(path.into());
        self
    }

    /// Like [`data_dir`](Self::data_dir), for a directory that may hold other groups too.
    ///
    /// These groups need the same [runtime](Self::runtime) and address. They share one write-ahead
    /// log and its fsyncs, and all stop if it fails. The option `log_dir_bytes` limits their total
    /// log size. Two members of one group cannot share a directory, and neither can two runtimes.
    #[cfg(feature = "wal")]
    pub fn shared_data_dir(mut self, path: impl Into<std::path::PathBuf>) -> Self {
        self.is_data_dir_shared = true;
        self.data_dir(path)
    }

    /// Bootstraps a new group from a backup, after the old group was lost.
    ///
    /// `snapshot` is the directory that `jraft-admin backup` has written, or a copy of a
    /// `snapshot_N`. A [`StoredApp`](crate::StoredApp) imports its database directly from it. The
    /// members are those in [`Self::seeds`] or [`Self::initial_conf`]. Each needs the same list,
    /// the same copy, and a data directory without entries of this group; custom storage is not
    /// supported. The group starts once all members are up. Other groups in the directory are not
    /// affected. To discard entries of this group, call [`Runtime::destroy_stored_group`] first.
    ///
    /// The start fails, and stores no group, if the copy is invalid or was saved by a group with
    /// another name. After a crash during the restore, start with `recover_from` again; without it,
    /// the member waits for a leader and does not bootstrap an empty group.
    ///
    /// Members reject each other if their snapshots are from different groups, or from before and
    /// after an earlier recovery. [`NodeStatus::no_leader`](crate::status::NodeStatus::no_leader)
    /// then gives the reason and the remedy.
    ///
    /// A member that has continued since it was restored from this backup starts with its data, and
    /// logs that nothing was restored. So does any restored member whose backup has been deleted.
    /// The start fails if the directory holds other data of this group.
    ///
    /// Remove this call once the new group has started. If all restored members lost their disks,
    /// they would otherwise create a second group from the backup. An `App` or a `StoredApp` that
    /// is restored alone therefore adds no voter until then.
    #[cfg(feature = "wal")]
    pub fn recover_from(mut self, snapshot: impl Into<std::path::PathBuf>) -> Self {
        self.recover_from = Some(snapshot.into());
        self
    }

    /// Supplies the [database file](crate::internal::DATABASE_FILE) for
    /// [`recover_from`](Self::recover_from), whose directory then needs only the small files.
    ///
    /// Use this to restore a [`StoredApp`](crate::StoredApp) from the network, if the disk has no
    /// room for both the backup and the database. `open` is awaited on a worker thread during the
    /// start, and only if the database is not restored yet. Its reader may block. The start fails
    /// if a read does, or if the checksum is wrong, and can then be repeated.
    #[cfg(feature = "wal")]
    pub(crate) fn recover_database_from<R: std::io::Read + Send + 'static>(
        mut self,
        open: impl Future<Output = std::io::Result<R>> + Send + 'static,
    ) -> Self {
        self.storages.restored_export = Some(Box::pin(async { Ok(Box::new(open.await?) as _) }));
        self
    }

    /// Keeps the log and the snapshots in memory, so they are lost when the node stops. For tests
    /// and examples. [`RuntimeBuilder::in_memory`](crate::RuntimeBuilder::in_memory) also replaces
    /// the network.
    pub const fn in_memory(mut self) -> Self {
        self.is_in_memory = true;
        self
    }

    /// Replaces all options.
    pub fn options(mut self, options: NodeOptions) -> Self {
        self.options = options;
        self
    }

    /// Modifies the options with a closure.
    ///
    /// The closures run when the service starts, in the order they were added, and always after
    /// [`Self::options`].
    ///
    /// ```
    /// # let builder = jraft_core::RaftGroupService::builder("counter", "a:1");
    /// let builder = builder.configure(|options| {
    ///     options.election_timeout_ms = 500;
    ///     options.raft.snapshot_log_bytes = 1 << 30;
    /// });
    /// # drop(builder);
    /// ```
    pub fn configure(mut self, change: impl FnOnce(&mut NodeOptions) + Send + 'static) -> Self {
        self.option_changes.push(Box::new(change));
        self
    }

    /// Sets the application version that this member announces to the others.
    pub(crate) fn app_version(mut self, version: u32) -> Self {
        self.app_version = version;
        self
    }

    /// Keeps the group from raising its application version above the result of `limit`. Default:
    /// no limit, so the version rises as soon as all members run it.
    ///
    /// Use this to upgrade several groups together, or to keep a rollback possible after all
    /// members have been upgraded. The leader calls `limit` about ten times a second while an
    /// upgrade is pending, so it must not block, and should return the same value on all members.
    /// The version of a group never decreases. A new group of a `StoredApp` serves nothing while
    /// the limit is 0.
    ///
    /// While the limit is below the `VERSION` of the members, the group also starts to use no new
    /// format of this library, so the binary to roll back to may have an older jraft.
    ///
    /// Has no effect with [`start`](Self::start).
    pub fn version_limit(self, limit: impl Fn() -> u32 + Send + Sync + 'static) -> Self {
        self.limit_versions(move || SupportedVersions {
            protocol_version: u32::MAX,
            app_version: limit(),
        })
    }

    /// Like [`version_limit`](Self::version_limit), but also limits the protocol version.
    pub(crate) fn limit_versions(
        mut self,
        limit: impl Fn() -> SupportedVersions + Send + Sync + 'static,
    ) -> Self {
        self.version_limit = Some(Box::new(limit));
        self
    }

    /// Keeps the application's timers from firing while this member is the leader.
    ///
    /// Use this to change restored data with commands before anything in it expires, and then
    /// restart the member without this call. The leader ignores `wake_at`, and does not call
    /// [`StoredApp::on_time`](crate::StoredApp::on_time). [`App::on_time`](crate::App::on_time)
    /// still runs before each command, but the time that it receives does not advance.
    ///
    /// Has no effect with [`start`](Self::start).
    pub(crate) const fn pause_timers(mut self) -> Self {
        self.are_timers_paused = true;
        self
    }

    /// Declares that every command in the log is wrapped in an envelope (the header that forwarding
    /// adds), which `extract_command` removes. The node then rejects tasks that are proposed
    /// directly, because they have no envelope.
    pub(crate) const fn with_envelope(mut self, extract_command: ExtractCommand) -> Self {
        self.extract_command = Some(extract_command);
        self
    }

    /// Sets the logger for this node. Default: the runtime's logger. `logger` is called on the
    /// runtime's logging thread, so it may block.
    pub fn logger(mut self, logger: slog::Logger) -> Self {
        self.logger = Some(logger);
        self
    }

    /// Stores the log and the Raft metadata in `engine` instead of the data directory.
    pub fn log_engine(mut self, engine: &SharedLogEngine) -> Self {
        self.storages.engine = Some(engine.clone());
        self
    }

    /// Stores snapshots in `storage` instead of the data directory.
    pub fn snapshot_storage(mut self, storage: impl SnapshotStorage) -> Self {
        self.storages.snapshots = Some(Box::new(storage));
        self
    }

    /// Registers a processor for application requests. `factory` runs before the listener opens, so
    /// no request is missed. [`RaftGroupService::on_request`] is simpler for most handlers.
    pub fn user_processor<P: UserProcessor>(
        mut self,
        factory: impl FnOnce(&Node) -> P + Send + 'static,
    ) -> Self {
        self.processors.push(Box::new(move |node| Arc::new(factory(node))));
        self
    }

    /// Opens the storage and the listener and starts the node. Does not wait for a leader.
    ///
    /// ```
    /// # use jraft_core::{ApplyError, Entries, RaftGroupService, StateMachine, block_on};
    /// # use jraft_core::memory::Network;
    /// # block_on(async {
    /// struct Counter(i64);
    ///
    /// impl StateMachine for Counter {
    ///     fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
    ///         for entry in entries {
    ///             self.0 += i64::from_be_bytes(entry.data()[..].try_into()?);
    ///         }
    ///         Ok(())
    ///     }
    /// }
    ///
    /// let builder = RaftGroupService::builder("counter", "a:1").initial_conf("a:1");
    /// let runtime = jraft_core::Runtime::builder().in_memory(&Network::new()).build()?;
    /// let service = builder.runtime(&runtime).in_memory().start(Counter(0)).await?;
    /// # service.shutdown().await.unwrap();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// - [`StartError::Parse`], [`StartError::Options`], [`StartError::Missing`] or
    ///   [`StartError::Identity`] if the settings are invalid.
    /// - [`StartError::Storage`] or [`StartError::Listen`] if the storage or the listener cannot be
    ///   opened, if the port would be [open to anyone](Self::secret), or if the stored data was
    ///   written after a start with another method.
    /// - [`StartError::Tls`] if the secret is invalid.
    /// - [`StartError::Duplicate`] if the node or a request name is already registered.
    /// - [`StartError::NotStopped`] if an earlier instance of the node does not stop within 10 s.
    /// - [`StartError::Threads`] if a thread cannot be spawned.
    ///
    /// A failed start releases everything that it acquired, and drops `machine`, before it returns.
    ///
    /// # Cancel safety
    /// If the future is dropped, the start completes in the background and the node is then shut
    /// down.
    pub async fn start(self, machine: impl StateMachine) -> Result<RaftGroupService, StartError> {
        self.start_boxed(PlainHost::boxed(machine)).await
    }

    /// Starts the node in a task on the event loop, so cancellation cannot leave it half started.
    #[inline(never)]
    pub(crate) fn start_boxed(
        self,
        machine: Box<dyn HostedMachine>,
    ) -> BoxFuture<'static, Result<RaftGroupService, StartError>> {
        Box::pin(async move {
            let plan = self.plan()?;
            let runtime = plan.runtime.clone();
            let (sender, receiver) = oneshot::channel();
            let env = plan.env.clone();
            env.spawn_on_loop("start", async move {
                let started =
                    plan.execute(machine).await.map(|member| UnclaimedMember(Some(member)));
                // If the caller has dropped its future, the send fails and the `UnclaimedMember` is
                // dropped, which stops the node.
                drop(sender.send(started));
            });
            let stopped_error =
                || StartError::Threads(std::io::Error::other("the event loop has stopped"));
            let started = receiver.await.map_err(|_| stopped_error())?;
            if started.is_err() {
                // Flush the logger, because its messages have more detail than the error, and the
                // process may exit next.
                runtime.flush_logger().await;
            }
            started?.claim().map(RaftGroupService::new).ok_or_else(stopped_error)
        })
    }

    /// Applies the changes to the options, and creates the runtime unless there is one.
    fn resolve_runtime(&mut self) -> Result<Runtime, StartError> {
        for change in self.option_changes.drain(..) {
            change(&mut self.options);
        }
        let runtime = match (self.runtime.take(), self.own_runtime.take()) {
            (Some(runtime), None) => runtime,
            (Some(_), Some(_)) => {
                let message = "`secret` and `insecure` apply to all groups of a runtime: call them \
                               on `Runtime::builder()`";
                return Err(StartError::Tls(message.to_owned()));
            }
            (None, own) => {
                let own = own.unwrap_or_default().options(self.options.runtime.clone());
                self.logger.clone().into_iter().fold(own, RuntimeBuilder::logger).build()?
            }
        };
        Ok(self.runtime.insert(runtime).clone())
    }

    const fn is_restoring(&self) -> bool {
        #[cfg(feature = "wal")]
        return self.recover_from.is_some();
        #[cfg(not(feature = "wal"))]
        false
    }

    /// Returns the initial configuration and the seeds of the node `id`.
    fn resolve_members(&self, id: &NodeId) -> Result<(Configuration, Option<Seeds>), StartError> {
        let invalid =
            |reason: &str| StartError::Identity { node: id.clone(), reason: reason.into() };
        let mut initial_conf = self.initial_conf.clone()?;
        let listed = self.seeds.clone().transpose()?;
        match &listed {
            None if self.joins_as_learner => return Err(invalid("a learner needs seeds to join")),
            None => {}
            Some(listed) if listed.is_empty() => return Err(invalid("its list of seeds is empty")),
            Some(listed) if listed.peers().iter().any(is_wildcard) => {
                return Err(invalid("a seed is a wildcard address, which names no other host"));
            }
            Some(_) if !initial_conf.is_empty() => {
                return Err(invalid("it has both seeds and an initial configuration: choose one"));
            }
            Some(_) if self.options.disable_cli => {
                return Err(invalid(
                    "members with seeds need the requests that `disable_cli` denies",
                ));
            }
            // Any other member is not restored, but may have moved since it was.
            Some(listed) if self.is_restoring() && listed.contains(&id.peer) => {
                initial_conf = listed.clone();
            }
            Some(_) => {}
        }
        check_identity(&id.peer, &initial_conf).map_err(|reason| invalid(&reason))?;

        let seeds = listed.map(|listed| {
            let peers = listed.peers().iter().chain(listed.learners()).chain([&id.peer]);
            let addresses: BTreeSet<Endpoint> = peers.map(PeerId::endpoint).cloned().collect();
            Seeds { addresses: Vec::from_iter(addresses), joins_as_learner: self.joins_as_learner }
        });
        Ok((initial_conf, seeds))
    }

    /// Validates everything that needs no I/O, and resolves the defaults.
    fn plan(mut self) -> Result<StartPlan, StartError> {
        let runtime = self.resolve_runtime()?;
        let id = NodeId::new(self.group.clone()?, self.me.clone()?);
        let (initial_conf, seeds) = self.resolve_members(&id)?;
        let waits_for_init = seeds.is_some() && !self.is_restoring();
        let listen = self.listen.transpose()?;
        let options = with_runtime_options(self.options, &runtime.inner().options)?;

        let event_loop = Arc::clone(&runtime.next_loop().shared);
        let mut env = event_loop.env.clone();
        env.log = match self.logger {
            Some(logger) => runtime.wrap_user_logger(logger),
            None => runtime.inner().repeats.group_logger(&id.group),
        };
        let net = &runtime.inner().net;
        net.register_member_host(id.peer.endpoint().host(), &env.log);
        #[cfg(feature = "wal")]
        if self.data_dir.as_ref().is_some_and(|path| path.as_os_str().is_empty()) {
            return Err(StartError::Missing {
                missing: "the data directory path",
                call: "data_dir",
            });
        }
        Ok(StartPlan {
            storages: if self.is_in_memory { self.storages.or_in_memory() } else { self.storages },
            listen: if net.is_in_memory() { None } else { listen },
            id,
            initial_conf,
            is_bootstrap_requested: self.is_bootstrap_requested || waits_for_init,
            seeds,
            options,
            app_version: self.app_version,
            extract_command: self.extract_command,
            runtime,
            env,
            event_loop,
            processors: self.processors,
            #[cfg(feature = "wal")]
            data_dir: self.data_dir.map(|path| super::storages::DataDirPlan {
                path: super::runtime::directories::DirPath::new(path),
                is_shared: self.is_data_dir_shared,
                recover_from: self.recover_from,
                has_store: self.hooks.on_open.is_some(),
            }),
            hooks: self.hooks,
        })
    }
}

#[cfg(feature = "wal")]
impl RaftGroupBuilder {
    /// Keeps the database of a [`StoredApp`](crate::StoredApp) in this directory, for example on
    /// another disk. Default: `database` in the [data directory](Self::data_dir).
    ///
    /// Groups that share a data directory can share this one too. To wipe a member, remove both.
    /// [`RaftGroupService::destroy`] deletes the group from both, but
    /// [`Runtime::destroy_stored_group`] only from the data directory.
    pub fn database_dir(mut self, path: impl Into<std::path::PathBuf>) -> Self {
        self.database_dir = Some(path.into());
        self
    }

    pub(crate) fn database_location(&mut self) -> Result<super::Location, StartError> {
        let group = self.group.clone()?;
        let runtime = self.resolve_runtime()?;
        let missing =
            StartError::Missing { missing: "a directory for the database", call: "data_dir" };
        let data_dir = self.data_dir.as_deref();
        runtime.database_location(self.database_dir.take(), data_dir, group).ok_or(missing)
    }

    /// Sets a function that receives the node before it applies any entry.
    pub(crate) fn on_open(mut self, hook: impl FnOnce(&Node) + Send + 'static) -> Self {
        self.hooks.on_open = Some(Box::new(hook));
        self
    }

    /// Sets a blocking function that deletes the database when the node is destroyed.
    pub(crate) fn on_destroy(
        mut self,
        hook: impl Fn() -> std::io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        self.hooks.on_destroy = Some(Arc::new(hook));
        self
    }
}

/// Parses a list of members, which may be empty.
fn parse_members<C>(members: C) -> Result<Configuration, ParseError>
where
    C: TryInto<Configuration>,
    C::Error: Into<ParseError>,
{
    match members.try_into().map_err(Into::into) {
        Err(error) if error.is_empty_configuration() => Ok(Configuration::default()),
        members => members.and_then(Configuration::validate_ports),
    }
}

/// Replaces the `runtime` section of a group's options with `shared`. Fails if that would override
/// a value that is not the default.
fn with_runtime_options(
    options: NodeOptions,
    shared: &RuntimeOptions,
) -> Result<NodeOptions, OptionError> {
    let mut merged = options.clone();
    merged.runtime = shared.clone();
    if options.runtime != *shared && options.runtime != RuntimeOptions::default() {
        for (own, row) in options.rows().into_iter().zip(merged.rows()) {
            if own.value != own.default && own.value != row.value {
                let reason = format!(
                    "it is {} for all groups of this runtime; set it with `RuntimeBuilder::options`",
                    row.value
                );
                return Err(OptionError::Unsupported { name: own.name.to_owned(), reason });
            }
        }
    }
    merged.validate()?;
    Ok(merged)
}

const WILDCARD_HOSTS: [&str; 3] = ["", "0.0.0.0", "[::]"];

fn is_wildcard(peer: &PeerId) -> bool {
    let address = peer.endpoint();
    WILDCARD_HOSTS
        .into_iter()
        .any(|host| Endpoint::new(host, address.port()).is_same_address(address))
}

/// Checks that `me` is a usable address and is consistent with the initial configuration.
fn check_identity(me: &PeerId, initial_conf: &Configuration) -> Result<(), String> {
    if is_wildcard(me) {
        let text = "its address is a wildcard. Use an address that the other members can reach, and \
         `.listen(..)` (`--listen`) to bind to all interfaces";
        return Err(text.to_owned());
    }
    if initial_conf.peers().is_empty() {
        return Ok(());
    }
    let invalid_conf = |reason| format!("its initial configuration is {initial_conf}: {reason}");
    initial_conf.check().map_err(invalid_conf)?;
    if initial_conf.contains(me) || initial_conf.is_learner(me) {
        return Ok(());
    }
    Err(format!(
        "it is not in its initial configuration {initial_conf}. Addresses are compared \
         literally: localhost is not 127.0.0.1. To join an existing group, start without an \
         initial configuration"
    ))
}

impl std::fmt::Debug for RaftGroupBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RaftGroupBuilder({:?}, {:?})", self.group, self.me)
    }
}

#[cfg(test)]
#[cfg(not(feature = "shuttle"))]
mod tests {
    use super::*;

    #[test]
    fn configure_runs_after_options_in_any_call_order() {
        let mut base_options = NodeOptions::default();
        base_options.snapshot_interval_secs = 5;
        let builder = RaftGroupService::builder("g", "a:1")
            .configure(|options| options.election_timeout_ms = 700)
            .configure(|options| options.election_timeout_ms += 1)
            .options(base_options)
            .in_memory();
        let plan = builder.plan().unwrap();
        let timeout = plan.options.election_timeout_ms;
        let interval = plan.options.snapshot_interval_secs;
        assert_eq!((timeout, interval), (701, 5));
    }

    #[test]
    fn group_takes_options_of_its_runtime_and_cannot_override_them() {
        let mut shared = RuntimeOptions::default();
        shared.wal_segment_bytes = 8192;
        let runtime = Runtime::builder().options(shared.clone()).build().unwrap();
        let builder = || RaftGroupService::builder("g", "a:1");
        assert_eq!(builder().runtime(&runtime).plan().unwrap().options.runtime, shared);
        let other = || builder().configure(|options| options.runtime.wal_segment_bytes = 9000);
        let error = other().runtime(&runtime).plan().err().unwrap().to_string();
        assert!(error.contains("`wal_segment_bytes`") && error.contains("it is 8192"), "{error}");
        assert_eq!(other().plan().unwrap().runtime.inner().options.wal_segment_bytes, 9000);
    }
}
