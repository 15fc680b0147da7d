//! The state that a member's FSM worker (which calls the state machine) shares with the
//! application's handles and with the processors of incoming requests.
//!
//! *Group time* is the time that the leader writes into log entries, so every member sees the same
//! time when it applies an entry. In a *hash check*, all members hash their state at the same log
//! index, and the leader compares the hashes.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jraft_spi::message::SupportedVersions;

use super::dedup::request_id::{RandomIds, RequestId};
use super::forward::queue::CommandQueue;
use super::forward::tracker::Tracker;
use super::hash_check::local_hashes::LocalHashes;
use super::requirements::Requirements;
use super::time::LeaderClock;
use crate::node::{AppStatus, Node};
use crate::service::VersionLimit;
use crate::state_machine::GroupTime;
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicBool, Ordering};

/// Returns what an encoded command requires, or an error if it cannot be decoded.
type RequirementsFn = Box<dyn Fn(&[u8]) -> Result<Requirements, String> + Send + Sync>;

/// Describes the application to the forwarding layer.
pub(crate) struct AppInfo {
    pub(crate) requirements: RequirementsFn,
    /// The application version of this binary.
    pub(crate) version: u32,
    /// Whether it is a `StoredApp`, whose commands only the leader evaluates.
    pub(super) has_store: bool,
    /// Its active version and its failures, for the node's report.
    pub(crate) status: Arc<AppStatus>,
}

impl AppInfo {
    pub(crate) fn new(requirements: RequirementsFn, version: u32) -> Self {
        Self { requirements, version, has_store: false, status: Arc::default() }
    }
}

/// State shared between the FSM worker, the handles and the request processors.
pub(crate) struct ForwardingState {
    pub(super) queue: CommandQueue,
    pub(super) tracker: Tracker,
    pub(super) clock: Arc<LeaderClock>,
    pub(super) app_info: AppInfo,
    /// See `RaftGroupBuilder::version_limit`.
    version_limit: Option<VersionLimit>,
    /// See `RaftGroupBuilder::pause_timers`.
    pub(super) are_timers_paused: bool,
    /// See [`Self::awaits_first_migration`].
    awaits_first_migration: AtomicBool,
    pub(super) hashes: Arc<LocalHashes>,
    /// The local node. Set just before the listener opens.
    node: Mutex<Option<Node>>,
    /// Set when the first request ID is generated.
    request_ids: OnceLock<RandomIds>,
    /// Whether some member may have another database library. Only a leader knows that.
    has_mixed_engines: AtomicBool,
}

impl ForwardingState {
    pub(super) fn new(
        app_info: AppInfo,
        version_limit: Option<VersionLimit>,
        are_timers_paused: bool,
    ) -> Arc<Self> {
        let initial_version = if app_info.has_store { 0 } else { 1 };
        app_info.status.set_active_version(initial_version);
        app_info.status.set_has_version_limit(version_limit.is_some());
        Arc::new(Self {
            queue: CommandQueue::default(),
            tracker: Tracker::default(),
            clock: Arc::new(LeaderClock::new()),
            awaits_first_migration: AtomicBool::new(app_info.has_store),
            app_info,
            version_limit,
            are_timers_paused,
            hashes: Arc::default(),
            node: Mutex::new(None),
            request_ids: OnceLock::new(),
            has_mixed_engines: AtomicBool::new(false),
        })
    }

    /// Attaches the node and generates the *origin*: a random ID that identifies the commands that
    /// this member forwards. It changes with every restart.
    pub(super) fn attach(&self, node: &Node) {
        let env = &node.inner().env;
        let purpose = format!("origin of {} at {}", node.inner().id, env.clock.now().as_nanos());
        self.tracker.set_origin(env.rng.stream(&purpose)());
        node.inner().app_status.get_or_init(|| Arc::clone(&self.app_info.status));
        self.hashes.on_start(env.clock.now());
        *self.node.lock() = Some(node.clone());
    }

    /// Returns the highest versions that this member may record as the leader.
    pub(super) fn version_limit(&self) -> SupportedVersions {
        let unlimited = SupportedVersions::from_numbers(u32::MAX, u32::MAX);
        self.version_limit.as_ref().map_or(unlimited, |limit| limit())
    }

    /// Returns the timestamp of an entry that this member appends at the group time `now`.
    pub(super) const fn entry_time(&self, now: GroupTime) -> GroupTime {
        // All members run the timers of an `App`, so only the log can pause them. A state machine
        // ignores a timestamp that is lower than its time, and an evaluation replaces it.
        if self.are_timers_paused { GroupTime(0) } else { now }
    }

    /// Returns the application version that all members run, according to the applied log.
    pub(super) fn recorded_app_version(&self) -> u32 {
        self.app_info.status.active_version()
    }

    /// Returns the versions that all members run, according to the applied log.
    pub(super) fn recorded_versions(&self) -> SupportedVersions {
        let protocol_version = self.app_info.status.protocol_version();
        SupportedVersions { protocol_version, app_version: self.recorded_app_version() }
    }

    /// Returns whether this is a new group of a `StoredApp` that has not run its migrations yet.
    /// Its database is empty, or was imported from a file.
    pub(super) fn awaits_first_migration(&self) -> bool {
        self.awaits_first_migration.load(Ordering::Acquire)
    }

    /// Publishes the versions that the applied log records. The protocol version never decreases.
    pub(super) fn record_versions(&self, versions: SupportedVersions) {
        self.app_info.status.set_active_version(versions.app_version);
        self.app_info.status.raise_protocol_version(versions.protocol_version);
        let recorded = self.recorded_versions();
        if recorded.app_version > 0 && recorded.protocol_version > 0 {
            self.awaits_first_migration.store(false, Ordering::Release);
        }
    }

    pub(super) fn has_mixed_engines(&self) -> bool {
        self.has_mixed_engines.load(Ordering::Relaxed)
    }

    pub(super) fn set_mixed_engines(&self, are_mixed: bool) {
        self.has_mixed_engines.store(are_mixed, Ordering::Relaxed);
    }

    /// Returns this state together with its node, or `None` before the node is attached.
    pub(super) fn member(self: &Arc<Self>) -> Option<Member> {
        let node = self.node.lock().clone();
        node.map(|node| Member { node, forwarding: Arc::clone(self) })
    }

    /// Sets the group time at which the state machine is woken, even if no command arrives, and
    /// the time at which the next request ID expires.
    pub(super) fn set_alarm(&self, wake_at: Option<GroupTime>, id_expiry: Option<GroupTime>) {
        if self.are_timers_paused {
            return;
        }
        let needs_alarm_task = self.clock.set_alarm(wake_at, id_expiry);
        if needs_alarm_task {
            let node = self.node.lock().clone();
            let Some(node) = node else { return };
            self.clock.spawn_alarm_task(&node);
        }
    }
}

/// The node and the shared state of one member of a group that forwards proposals to its leader.
#[derive(Clone)]
pub(super) struct Member {
    pub(super) node: Node,
    pub(super) forwarding: Arc<ForwardingState>,
}

impl Member {
    /// Returns the age at which a command is no longer sent or evaluated.
    ///
    /// In the last tenth of its timeout, a command would probably time out, and its caller would
    /// get an unknown outcome instead of a definite rejection.
    pub(super) fn start_timeout(&self) -> Duration {
        self.node.inner().request_timeout() / 10 * 9
    }

    /// Returns this member's estimate of the current group time, or its wall clock time if it has
    /// no estimate yet.
    pub(super) fn estimated_time(&self) -> GroupTime {
        let node = self.node.inner();
        node.group_time().unwrap_or_else(|| node.env.clock.wall().into())
    }

    /// Generates a request ID from this member's estimate of the group time.
    pub(super) fn new_request_id(&self) -> RequestId {
        let ids = self.forwarding.request_ids.get_or_init(|| {
            let purpose = format!("request IDs of {}", self.forwarding.tracker.origin());
            RandomIds::new(self.node.inner().env.rng.stream(&purpose))
        });
        ids.next_in_order(self.estimated_time())
    }
}
