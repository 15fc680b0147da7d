//! `Member`: a node of a routed group, with what its lane shares with those who send it commands.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::LogIndex;
use jraft_spi::env::MonoTime;

use super::clock::LeaderClock;
use super::hash_check::digests::{LocalHashes, digest};
use super::request_id::RequestId;
use super::tracker::ForwardTracker;
use crate::cli::StateHash;
use crate::fsm::{GroupTime, SaveSnapshot};
use crate::node::Node;
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

/// The version of the application that a command needs, or why this program cannot read it.
pub(crate) type CommandCheck = fn(&[u8]) -> Result<u32, String>;

/// What the library knows of the application.
#[derive(Clone, Copy)]
pub(crate) struct AppInfo {
    pub(crate) check: CommandCheck,
    /// The version of the application that this program is.
    pub(crate) version: u32,
    /// Whether the leader compares the states of all members without being asked. Only those of an `App` are encoded alike, and need no disk.
    pub(crate) periodic_hash_check: bool,
}

/// What the lane of a routed group shares with those who send it commands.
pub(crate) struct ForwardingState {
    pub(super) tracker: ForwardTracker,
    pub(super) clock: Arc<LeaderClock>,
    pub(super) app_info: AppInfo,
    /// The version that all members run, as the log says.
    version: AtomicU32,
    /// Whether this member has applied the log that it had at its start, as far as it ever will.
    has_replayed: AtomicBool,
    pub(super) digests: Arc<LocalHashes>,
    /// Known as soon as the port opens.
    node: Mutex<Option<Node>>,
    /// Numbers the ids of requests that this member makes.
    requests: AtomicU64,
    /// How long commands have waited for the last snapshot, in nanoseconds.
    encoding: AtomicU64,
    /// The newest entry whose reply a caller of this member has.
    last_replied: AtomicU64,
}

impl ForwardingState {
    pub(super) fn new(app_info: AppInfo) -> Arc<Self> {
        Arc::new(Self {
            tracker: ForwardTracker::new(),
            clock: Arc::new(LeaderClock::new()),
            app_info,
            version: AtomicU32::new(1),
            has_replayed: AtomicBool::new(false),
            digests: Arc::default(),
            node: Mutex::new(None),
            requests: AtomicU64::new(0),
            encoding: AtomicU64::new(0),
            last_replied: AtomicU64::new(0),
        })
    }

    /// The member begins a life.
    pub(super) fn begin(&self, node: &Node) {
        let env = &node.inner().env;
        let purpose = format!("origin of {} at {}", node.inner().id, env.clock.now().as_nanos());
        self.tracker.begin(env.rng.stream(&purpose)());
        *self.node.lock() = Some(node.clone());
    }

    /// The version of the application that all members run, as far as this member has applied the log.
    pub(super) fn version(&self) -> u32 {
        self.version.load(Ordering::Relaxed)
    }

    pub(super) fn set_version(&self, version: u32) {
        self.version.store(version, Ordering::Relaxed);
    }

    pub(super) fn has_replayed(&self) -> bool {
        self.has_replayed.load(Ordering::Acquire)
    }

    pub(super) fn end_replay(&self) {
        self.has_replayed.store(true, Ordering::Release);
    }

    pub(super) fn record_reply(&self, at: LogIndex) {
        self.last_replied.fetch_max(at.0, Ordering::Relaxed);
    }

    #[cfg(feature = "app")]
    pub(super) fn last_replied(&self) -> LogIndex {
        LogIndex(self.last_replied.load(Ordering::Relaxed))
    }

    pub(super) fn encoding_time(&self) -> Duration {
        Duration::from_nanos(self.encoding.load(Ordering::Relaxed))
    }

    /// Calls the state machine for a snapshot, and measures how long commands wait for that.
    pub(super) fn time_encoding<T>(&self, call: impl FnOnce() -> T) -> T {
        let node = self.node.lock().clone();
        let now = || node.as_ref().map_or(MonoTime::ZERO, |node| node.inner().env.clock.now());
        let started = now();
        let result = call();
        let nanos = u64::try_from(now().since(started).as_nanos()).unwrap_or(u64::MAX);
        self.encoding.store(nanos, Ordering::Relaxed);
        result
    }

    /// The member that this is shared by, once its port is open.
    pub(super) fn member(self: &Arc<Self>) -> Option<Member> {
        let node = self.node.lock().clone();
        node.map(|node| Member { node, forwarding: Arc::clone(self) })
    }

    /// Whether the group has this time now. If not, this member applies its log again after a restart.
    pub(super) fn is_recent(&self, time: GroupTime) -> bool {
        let node = self.node.lock().clone();
        node.is_some_and(|node| {
            let now = GroupTime::from(node.inner().env.clock.wall());
            (now - time).max(time - now) < MAX_HASH_CHECK_AGE
        })
    }

    /// The group is compared again, and its leader will report what that finds. What this member found when it led counts no longer.
    pub(super) fn clear_divergence(&self) {
        let node = self.node.lock().clone();
        if let Some(node) = node.filter(|node| !node.status().role.is_leader_like()) {
            node.inner().record_hash_check(None);
        }
    }

    /// Finds out, on a thread of its own, what tells this state from those of other members. `known` is what the library knows beside it.
    pub(super) fn hash_check(&self, at: LogIndex, save: SaveSnapshot, metadata: Vec<u8>) {
        let node = self.node.lock().clone();
        let Some(node) = node else { return };
        let digests = Arc::clone(&self.digests);
        digests.put(at, StateHash::Pending);
        let own_version = self.app_info.version;
        let thread_name = format!("compare {}", node.id());
        node.inner().env.spawn_on_thread("comparison", thread_name, async move {
            digests.put(at, digest(save, own_version, &metadata));
        });
    }

    /// The state machine wants to hear this time.
    pub(super) fn set_alarm(&self, at: Option<GroupTime>) {
        if self.clock.set_alarm(at) {
            let node = self.node.lock().clone();
            node.inspect(|node| self.clock.watch(node));
        }
    }
}

/// A comparison that is older is over.
const MAX_HASH_CHECK_AGE: Duration = Duration::from_secs(600);

/// See the [module](self).
#[derive(Clone)]
pub(super) struct Member {
    pub(super) node: Node,
    pub(super) forwarding: Arc<ForwardingState>,
}

impl Member {
    pub(super) fn wall(&self) -> GroupTime {
        self.node.inner().env.clock.wall().into()
    }

    /// An id for a request, from the clock of this member.
    pub(super) fn new_request_id(&self) -> RequestId {
        let number = self.forwarding.requests.fetch_add(1, Ordering::Relaxed);
        RequestId::new(self.wall(), self.forwarding.tracker.origin(), number as u16)
    }
}
