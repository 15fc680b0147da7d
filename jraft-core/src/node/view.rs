//! The view: a copy of a node's status that other threads read without the state lock.
//!
//! Watchers are woken in FIFO order. `tokio::sync::watch` wakes them in random order, which would
//! make simulations nondeterministic. A watch may skip intermediate values, but never the latest
//! one, as the test `watch_sees_last_change_of_both_publishers` checks.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use jraft_consensus::node_state::NodeState;
use jraft_consensus::peer_reports::group_clock::GroupClock;
use jraft_consensus::peer_reports::versions::CommonVersion;
use jraft_consensus::{NodeStatus, Rejection, Role};
use jraft_spi::env::MonoTime;
use jraft_spi::{ConfigurationEntry, LogIndex, PeerId, Status};

use crate::rejection;
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

/// The value of `group_clock_offset` while the node has no group time.
const NO_GROUP_CLOCK: u64 = i64::MIN.cast_unsigned();

/// The latest published view.
#[derive(Debug)]
pub(crate) struct ViewCell {
    data: Mutex<ViewData>,
    applied: AtomicU64,
    /// The group's protocol and application versions. They are atomics because every proposal
    /// reads them.
    common_protocol_version: AtomicU32,
    common_app_version: AtomicU32,
    /// The offset of the group time from the monotonic clock: an `i64` of microseconds.
    group_clock_offset: AtomicU64,
    /// See [`NodeState::commit_latency_ms`].
    commit_latency_ms: AtomicU32,
    /// The number of voters and learners.
    member_count: AtomicU32,
    /// Bytes written for the snapshot in progress.
    snapshot_bytes: Arc<AtomicU64>,
    /// Whether a watch on `ViewData::all_changes` was ever created. Until then, `set_applied` has
    /// no watch to wake and skips the lock.
    is_watched: AtomicBool,
}

#[derive(Debug)]
struct ViewData {
    status: NodeStatus,
    /// The configuration last copied into `status`.
    conf: Arc<ConfigurationEntry>,
    /// The protocol and application versions that the group uses.
    common_version: Arc<CommonVersion>,
    /// The most recent known leader, which is retained while the group has no leader.
    last_leader: Option<PeerId>,
    /// The number of times that `last_leader` has changed.
    leader_changes: u64,
    /// When `status.leader` last changed.
    leader_since: MonoTime,
    all_changes: Changes,
    /// Counts only role and leader changes, so that a watch on them is not woken by every batch of
    /// entries.
    leadership_changes: Changes,
    next_watch_id: u64,
}

/// A change counter and the watches that wait for it to advance.
#[derive(Debug, Default)]
struct Changes {
    version: u64,
    /// The wakers of the waiting watches, in the order of registration.
    wakers: Vec<WatchWaker>,
}

#[derive(Debug)]
struct WatchWaker {
    watch_id: u64,
    waker: Waker,
}

/// The wakers to notify of a change. Wake them outside any lock, since they can run arbitrary code.
#[must_use]
#[derive(Debug)]
pub(crate) struct Wakers(Vec<WatchWaker>);

impl Wakers {
    pub(crate) fn wake(self) {
        for WatchWaker { waker, .. } in self.0 {
            waker.wake();
        }
    }
}

impl ViewCell {
    /// Creates a view. `snapshot_bytes` counts the bytes written for the snapshot in progress.
    pub(crate) fn new(status: NodeStatus, snapshot_bytes: Arc<AtomicU64>) -> Self {
        let data = ViewData {
            status,
            conf: Arc::default(),
            common_version: Arc::default(),
            last_leader: None,
            leader_changes: 0,
            leader_since: MonoTime::ZERO,
            all_changes: Changes::default(),
            leadership_changes: Changes::default(),
            next_watch_id: 0,
        };
        Self {
            common_protocol_version: AtomicU32::new(data.common_version.protocol_version),
            common_app_version: AtomicU32::new(data.common_version.app_version),
            group_clock_offset: AtomicU64::new(NO_GROUP_CLOCK),
            commit_latency_ms: AtomicU32::new(0),
            member_count: AtomicU32::new(0),
            data: Mutex::new(data),
            applied: AtomicU64::new(0),
            snapshot_bytes,
            is_watched: AtomicBool::new(false),
        }
    }

    /// Copies the changed fields from `state`. Called after every state update.
    pub(crate) fn publish(&self, state: &NodeState, now: MonoTime) -> Wakers {
        let mut data = self.data.lock();
        let view = &mut data.status;
        let leader_changed = clone_if_changed(&mut view.leader, state.leader());
        let leadership_changed = set_if_changed(&mut view.role, state.role()) | leader_changed;
        let mut changed = leadership_changed
            | set_if_changed(&mut view.term, state.term())
            | set_if_changed(&mut view.last_log, state.last_log())
            | set_if_changed(&mut view.committed, state.committed())
            | set_if_changed(&mut view.snapshot, state.last_snapshot_id())
            | set_if_changed(&mut view.target_priority, state.target_priority())
            | set_if_changed(&mut view.snapshot_progress, state.snapshot_progress())
            | clone_if_changed(&mut view.error, state.error())
            | clone_if_changed(&mut view.halted, state.halted())
            | clone_if_changed(&mut view.disk_full, state.disk_full_status())
            | clone_if_changed(&mut view.no_leader, state.no_leader_diagnosis());
        if view.awaiting_readmission != state.awaiting_readmission() {
            view.awaiting_readmission = state.awaiting_readmission().to_vec();
            changed = true;
        }
        if leader_changed {
            data.leader_since = now;
            if state.leader().is_some() && clone_if_changed(&mut data.last_leader, state.leader()) {
                data.leader_changes += 1;
            }
        }

        if !Arc::ptr_eq(&data.conf, state.conf()) {
            data.conf = Arc::clone(state.conf());
            data.status.conf = data.conf.conf.clone();
            data.status.old_conf = data.conf.old_conf.clone();
            data.status.history_id = data.conf.history_id;
            let members = data.conf.conf.peers().len() + data.conf.conf.learners().len();
            self.member_count.store(members as u32, Ordering::Relaxed);
            changed = true;
        }
        if !Arc::ptr_eq(&data.common_version, state.common_version()) {
            data.common_version = Arc::clone(state.common_version());
            let versions = &data.common_version;
            self.common_protocol_version.store(versions.protocol_version, Ordering::Relaxed);
            self.common_app_version.store(versions.app_version, Ordering::Relaxed);
        }

        let offset = state.group_clock().map(GroupClock::offset);
        // Every proposal reads this atomic, so an unnecessary store would cause cache misses.
        if offset != self.group_clock_offset() {
            let offset = offset.map_or(NO_GROUP_CLOCK, i64::cast_unsigned);
            self.group_clock_offset.store(offset, Ordering::Relaxed);
        }

        if state.commit_latency_ms() != self.commit_latency_ms.load(Ordering::Relaxed) {
            self.commit_latency_ms.store(state.commit_latency_ms(), Ordering::Relaxed);
        }

        if leadership_changed {
            data.notify_leadership_change()
        } else if changed {
            data.all_changes.notify()
        } else {
            Wakers(Vec::new())
        }
    }

    /// Publishes that the node has stopped because of `error`, unless it has already shut down.
    pub(crate) fn publish_abort(&self, error: Status) -> Wakers {
        let mut data = self.data.lock();
        if data.status.role == Role::Shutdown {
            return Wakers(Vec::new());
        }
        data.status.role = Role::Shutdown;
        data.status.leader = None;
        data.status.error.get_or_insert(error);
        data.notify_leadership_change()
    }

    /// Publishes the applied index.
    pub(crate) fn set_applied(&self, index: LogIndex) {
        // This method stores `applied` and then loads `is_watched`. A new watch stores `is_watched`
        // and then loads `applied`. With SeqCst, at least one side sees the other's store, so no
        // wake-up is lost.
        self.applied.store(index.0, Ordering::SeqCst);
        if self.is_watched.load(Ordering::SeqCst) {
            let wakers = self.data.lock().all_changes.notify();
            wakers.wake();
        }
    }

    pub(crate) fn applied(&self) -> LogIndex {
        LogIndex(self.applied.load(Ordering::SeqCst))
    }

    pub(crate) fn common_version(&self) -> Arc<CommonVersion> {
        Arc::clone(&self.data.lock().common_version)
    }

    pub(crate) fn group_clock_offset(&self) -> Option<i64> {
        let offset = self.group_clock_offset.load(Ordering::Relaxed);
        (offset != NO_GROUP_CLOCK).then_some(offset.cast_signed())
    }

    /// Returns how long the links and disks take to commit an entry and to persist it here.
    pub(crate) fn commit_latency(&self) -> Duration {
        Duration::from_millis(self.commit_latency_ms.load(Ordering::Relaxed).into())
    }

    /// Returns the number of voters and learners.
    pub(crate) fn member_count(&self) -> usize {
        self.member_count.load(Ordering::Relaxed) as usize
    }

    pub(crate) fn common_protocol_version(&self) -> u32 {
        self.common_protocol_version.load(Ordering::Relaxed)
    }

    pub(crate) fn common_app_version(&self) -> u32 {
        self.common_app_version.load(Ordering::Relaxed)
    }

    pub(crate) fn status(&self) -> NodeStatus {
        self.complete_status(&self.data.lock())
    }

    /// Reads a part of the status without copying the rest. It lacks the applied index.
    pub(crate) fn with_status<T>(&self, read: impl FnOnce(&NodeStatus) -> T) -> T {
        read(&self.data.lock().status)
    }

    /// Returns the status in `data`, with the fields that are published through atomics filled in.
    fn complete_status(&self, data: &ViewData) -> NodeStatus {
        let mut status = data.status.clone();
        status.applied = self.applied();
        if let Some(progress) = &mut status.snapshot_progress {
            progress.bytes = self.snapshot_bytes.load(Ordering::Relaxed);
        }
        status
    }

    /// Returns when the known leader last changed.
    pub(crate) fn leader_since(&self) -> MonoTime {
        self.data.lock().leader_since
    }

    /// Returns how many leader changes this node has seen.
    pub(crate) fn leader_changes(&self) -> u64 {
        self.data.lock().leader_changes
    }

    pub(crate) fn role(&self) -> Role {
        self.data.lock().status.role
    }

    /// Returns why the state machine halted, if it did.
    pub(crate) fn halt_reason(&self) -> Option<Status> {
        self.data.lock().status.halted.as_ref().map(|halted| halted.reason.clone())
    }

    pub(crate) fn leader(&self) -> Option<PeerId> {
        self.data.lock().status.leader.clone()
    }
}

impl ViewData {
    /// Records a change of the role or the leader, which concerns both kinds of watch.
    fn notify_leadership_change(&mut self) -> Wakers {
        let Wakers(mut wakers) = self.all_changes.notify();
        let Wakers(leadership_wakers) = self.leadership_changes.notify();
        wakers.extend(leadership_wakers);
        Wakers(wakers)
    }
}

impl Changes {
    fn notify(&mut self) -> Wakers {
        self.version += 1;
        Wakers(std::mem::take(&mut self.wakers))
    }

    /// Registers or replaces the waker of a watch.
    fn register(&mut self, watch_id: u64, context: &Context<'_>) {
        match self.wakers.iter_mut().find(|watch| watch.watch_id == watch_id) {
            Some(watch) => watch.waker.clone_from(context.waker()),
            None => self.wakers.push(WatchWaker { watch_id, waker: context.waker().clone() }),
        }
    }

    /// Removes and returns the waker of a watch. Drop the waker outside the lock, since dropping it
    /// can run arbitrary code.
    fn deregister(&mut self, watch_id: u64) -> Option<WatchWaker> {
        let position = self.wakers.iter().position(|watch| watch.watch_id == watch_id)?;
        Some(self.wakers.remove(position))
    }
}

/// A subscription to changes of a node's [`NodeStatus`].
///
/// Changes between two calls are coalesced: intermediate values may be skipped, but the latest one
/// is never missed. Created by [`Node::watch`](super::Node::watch).
#[derive(Debug)]
pub struct StatusWatch {
    cell: Arc<ViewCell>,
    watch_id: u64,
    seen_version: u64,
    /// Selects the kind of change to watch.
    select: fn(&mut ViewData) -> &mut Changes,
}

impl StatusWatch {
    /// Creates a watch for all changes.
    pub(crate) fn new(cell: Arc<ViewCell>) -> Self {
        cell.is_watched.store(true, Ordering::SeqCst);
        Self::subscribe(cell, |data| &mut data.all_changes)
    }

    /// Creates a watch for role and leader changes.
    pub(crate) fn for_leadership(cell: Arc<ViewCell>) -> Self {
        Self::subscribe(cell, |data| &mut data.leadership_changes)
    }

    fn subscribe(cell: Arc<ViewCell>, select: fn(&mut ViewData) -> &mut Changes) -> Self {
        let mut data = cell.data.lock();
        data.next_watch_id += 1;
        let watch_id = data.next_watch_id;
        let seen_version = select(&mut data).version;
        drop(data);
        Self { cell, watch_id, seen_version, select }
    }

    /// Returns the current status without marking it as seen.
    pub fn status(&self) -> NodeStatus {
        self.cell.status()
    }

    /// Waits for a change that this watch has not seen yet, and returns the current status.
    ///
    /// Returns immediately if the status has changed since the previous call or, on the first call,
    /// since the watch was created.
    ///
    /// # Errors
    ///
    /// Returns [`Rejection::ShuttingDown`] if the node has shut down and this watch has seen its
    /// final status.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. No change is marked as seen unless it is returned.
    pub async fn changed(&mut self) -> Result<NodeStatus, Rejection> {
        Changed(self).await
    }

    /// Waits until the status satisfies `predicate`, and returns that status.
    ///
    /// The current status is checked first. The wait continues while the node has no leader, or has
    /// halted or failed, because the status reports these conditions: include them in `predicate`.
    ///
    /// # Errors
    ///
    /// Returns [`Rejection::ShuttingDown`] if the node has shut down and its final status does not
    /// satisfy `predicate`.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. A new call checks the current status again.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(node: jraft_core::Node) -> Result<(), jraft_core::Rejection> {
    /// let status = node.watch().until(|status| status.leader.is_some()).await?;
    /// println!("leader: {:?}", status.leader);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn until(
        &mut self,
        mut predicate: impl FnMut(&NodeStatus) -> bool,
    ) -> Result<NodeStatus, Rejection> {
        let mut status = self.status();
        while !predicate(&status) {
            status = self.changed().await?;
        }
        Ok(status)
    }

    /// Like [`until`](Self::until), but returns the final status if the node shuts down.
    pub(crate) async fn until_or_shutdown(
        &mut self,
        predicate: impl FnMut(&NodeStatus) -> bool,
    ) -> NodeStatus {
        self.until(predicate).await.unwrap_or_else(|_| self.status())
    }
}

struct Changed<'a>(&'a mut StatusWatch);

impl Future for Changed<'_> {
    type Output = Result<NodeStatus, Rejection>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let watch = &mut self.0;
        let mut data = watch.cell.data.lock();
        let has_shut_down = data.status.role == Role::Shutdown;
        let changes = (watch.select)(&mut data);
        if changes.version != watch.seen_version {
            watch.seen_version = changes.version;
            return Poll::Ready(Ok(watch.cell.complete_status(&data)));
        }
        if has_shut_down {
            return Poll::Ready(Err(rejection::shutting_down()));
        }
        changes.register(watch.watch_id, context);
        Poll::Pending
    }
}

impl Drop for Changed<'_> {
    /// Removes the waker, so that cancelled waits do not accumulate.
    fn drop(&mut self) {
        let watch = &self.0;
        let waker = (watch.select)(&mut watch.cell.data.lock()).deregister(watch.watch_id);
        drop(waker);
    }
}

/// Sets `field` to `new`, and returns whether the value changed.
fn set_if_changed<T: PartialEq>(field: &mut T, new: T) -> bool {
    let changed = *field != new;
    *field = new;
    changed
}

fn clone_if_changed<T: Clone + PartialEq>(field: &mut Option<T>, new: Option<&T>) -> bool {
    let changed = field.as_ref() != new;
    if changed {
        *field = new.cloned();
    }
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cancelled_wait_removes_its_waker() {
        let id = "g".parse().unwrap();
        let cell =
            Arc::new(ViewCell::new(NodeStatus::new(id, "a:1".parse().unwrap()), Arc::default()));
        let (mut first, mut second) =
            (StatusWatch::new(Arc::clone(&cell)), StatusWatch::new(Arc::clone(&cell)));
        let mut context = Context::from_waker(Waker::noop());
        let waiting = || cell.data.lock().all_changes.wakers.len();
        for _ in 0..3 {
            let mut change = Box::pin(first.changed());
            assert!(change.as_mut().poll(&mut context).is_pending());
            assert!(change.as_mut().poll(&mut context).is_pending());
            let mut other = Box::pin(second.changed());
            assert!(other.as_mut().poll(&mut context).is_pending());
            assert_eq!(waiting(), 2);
            drop(change);
            assert_eq!(waiting(), 1, "the other watch must stay registered");
        }
        assert_eq!(waiting(), 0);
        let mut change = Box::pin(first.changed());
        assert!(change.as_mut().poll(&mut context).is_pending());
        cell.set_applied(LogIndex(1));
        assert!(change.as_mut().poll(&mut context).is_ready());
    }
}
