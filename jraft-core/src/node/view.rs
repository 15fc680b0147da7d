//! The published view: what other threads read of a node, without its lock.
//!
//! A cell of ours with FIFO wakers: `tokio::sync::watch` wakes in an order that depends on a random seed.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use jraft_spi::env::MonoTime;
use jraft_spi::{ConfigurationEntry, LogIndex, PeerId, Status, Term};

use crate::node_status::{NodeStatus, Role};
use crate::raft::state::membership::cluster_version::GroupInfo;
use crate::raft::state::node_state::NodeState;
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

/// The newest view.
#[derive(Debug)]
pub(crate) struct ViewCell {
    cell: Mutex<Cell>,
    applied: AtomicU64,
    /// What all members can read, for each command that is proposed.
    common_level: AtomicU32,
    common_app_version: AtomicU32,
    /// Bytes of the snapshot that is under way.
    written: Arc<AtomicU64>,
    /// Whether somebody waits for a change.
    watched: AtomicBool,
}

#[derive(Debug)]
struct Cell {
    status: NodeStatus,
    /// The configuration that `status` was told last.
    conf: Arc<ConfigurationEntry>,
    facts: Arc<GroupInfo>,
    /// The last leader that this node knew, how often that was another one than before, and since when it knows the present one, or none.
    last_leader: Option<PeerId>,
    leader_changes: u64,
    leader_since: MonoTime,
    all: Changes,
    /// Of the role and the leader. Who waits for these is not woken for anything else, which changes with every batch.
    of_leader: Changes,
    /// Numbers watches.
    watches: u64,
}

/// Changes of one kind, and who waits for the next one.
#[derive(Debug, Default)]
struct Changes {
    version: u64,
    /// The watches that wait, each once, in the order in which they came.
    waiting: Vec<(u64, Waker)>,
}

/// Tasks that waited for a change that has come. Wake them without holding a lock: a waker may run any code.
#[must_use]
#[derive(Debug)]
pub(crate) struct Woken(Vec<(u64, Waker)>);

impl Woken {
    pub(crate) fn wake(self) {
        self.0.into_iter().for_each(|(_, waker)| waker.wake());
    }
}

impl ViewCell {
    /// `written` counts the bytes of the snapshot that is under way.
    pub(crate) fn new(status: NodeStatus, written: Arc<AtomicU64>) -> Self {
        let cell = Cell {
            status,
            conf: Arc::default(),
            facts: Arc::default(),
            last_leader: None,
            leader_changes: 0,
            leader_since: MonoTime::ZERO,
            all: Changes::default(),
            of_leader: Changes::default(),
            watches: 0,
        };
        Self {
            common_level: AtomicU32::new(cell.facts.common.level),
            common_app_version: AtomicU32::new(cell.facts.common.app_version),
            cell: Mutex::new(cell),
            applied: AtomicU64::new(0),
            written,
            watched: AtomicBool::new(false),
        }
    }

    /// Copies what changed. Called at the end of every step.
    pub(crate) fn publish(&self, state: &NodeState, now: MonoTime) -> Woken {
        let mut cell = self.cell.lock();
        let view = &mut cell.status;
        let other_leader = copy(&mut view.leader, state.leader());
        let new_leader = set(&mut view.role, state.role()) | other_leader;
        let mut changed = new_leader
            | set(&mut view.term, state.term())
            | set(&mut view.last_log, state.last_log())
            | set(&mut view.committed, state.committed())
            | set(&mut view.snapshot, state.snapshot())
            | set(&mut view.target_priority, state.target_priority())
            | set(&mut view.snapshot_progress, state.snapshot_progress())
            | copy(&mut view.error, state.error())
            | copy(&mut view.halted, state.halted())
            | copy(&mut view.disk_full, state.disk_full_status())
            | copy(&mut view.no_leader, state.no_leader());
        if view.awaiting_readmission != state.restoring() {
            view.awaiting_readmission = state.restoring().to_vec();
            changed = true;
        }
        if other_leader {
            cell.leader_since = now;
            if state.leader().is_some() && copy(&mut cell.last_leader, state.leader()) {
                cell.leader_changes += 1;
            }
        }
        if !Arc::ptr_eq(&cell.conf, state.conf()) {
            cell.conf = Arc::clone(state.conf());
            cell.status.conf = cell.conf.conf.clone();
            cell.status.cluster_id = cell.conf.cluster_id;
            changed = true;
        }
        if !Arc::ptr_eq(&cell.facts, state.group_info()) {
            cell.facts = Arc::clone(state.group_info());
            let common = &cell.facts.common;
            self.common_level.store(common.level, Ordering::Relaxed);
            self.common_app_version.store(common.app_version, Ordering::Relaxed);
        }
        if !changed {
            return Woken(Vec::new());
        }
        let mut woken = cell.all.happened();
        if new_leader {
            woken.0.extend(cell.of_leader.happened().0);
        }
        woken
    }

    /// The state machine has applied everything up to `index`.
    pub(crate) fn set_applied(&self, index: LogIndex) {
        // Stores `applied`, then loads `watched`; a new watch does the reverse. With SeqCst at least one of them sees the other,
        // so no wake-up is lost.
        self.applied.store(index.0, Ordering::SeqCst);
        if self.watched.load(Ordering::SeqCst) {
            let woken = self.cell.lock().all.happened();
            woken.wake();
        }
    }

    pub(crate) fn applied(&self) -> LogIndex {
        LogIndex(self.applied.load(Ordering::SeqCst))
    }

    pub(crate) fn facts(&self) -> Arc<GroupInfo> {
        Arc::clone(&self.cell.lock().facts)
    }

    pub(crate) fn common_level(&self) -> u32 {
        self.common_level.load(Ordering::Relaxed)
    }

    pub(crate) fn common_app_version(&self) -> u32 {
        self.common_app_version.load(Ordering::Relaxed)
    }

    pub(crate) fn status(&self) -> NodeStatus {
        self.fill(&self.cell.lock())
    }

    fn fill(&self, cell: &Cell) -> NodeStatus {
        let mut status = cell.status.clone();
        status.applied = self.applied();
        if let Some(work) = &mut status.snapshot_progress {
            work.bytes = self.written.load(Ordering::Relaxed);
        }
        status
    }

    /// Since when this node has known its leader, or none, and how often it has learnt of another one.
    pub(crate) fn leader_changes(&self) -> (MonoTime, u64) {
        let cell = self.cell.lock();
        (cell.leader_since, cell.leader_changes)
    }

    pub(crate) fn role(&self) -> Role {
        self.cell.lock().status.role
    }

    pub(crate) fn term(&self) -> Term {
        self.cell.lock().status.term
    }

    /// Why the state machine has halted.
    pub(crate) fn why_halted(&self) -> Option<Status> {
        self.cell.lock().status.halted.as_ref().map(|halted| halted.reason.clone())
    }

    pub(crate) fn leader(&self) -> Option<PeerId> {
        self.cell.lock().status.leader.clone()
    }
}

impl Changes {
    fn happened(&mut self) -> Woken {
        self.version += 1;
        Woken(std::mem::take(&mut self.waiting))
    }

    /// One waker for each number, however often it is polled.
    fn wait(&mut self, number: u64, context: &Context<'_>) {
        match self.waiting.iter_mut().find(|(known, _)| *known == number) {
            Some((_, waker)) => waker.clone_from(context.waker()),
            None => self.waiting.push((number, context.waker().clone())),
        }
    }

    /// Removes a waker. Drop it without holding the lock: that may run any code.
    fn give_up(&mut self, number: u64) -> Option<(u64, Waker)> {
        let place = self.waiting.iter().position(|(known, _)| *known == number)?;
        Some(self.waiting.remove(place))
    }
}

/// Follows the view of a node. Skips what happened between two looks, never the last change.
#[derive(Debug)]
pub struct StatusWatch {
    cell: Arc<ViewCell>,
    number: u64,
    seen: u64,
    /// Which changes it follows.
    which: fn(&mut Cell) -> &mut Changes,
}

impl StatusWatch {
    /// Follows all changes.
    pub(crate) fn new(cell: Arc<ViewCell>) -> Self {
        cell.watched.store(true, Ordering::SeqCst);
        Self::following(cell, |cell| &mut cell.all)
    }

    /// Follows changes of the role and the leader.
    pub(crate) fn of_leader(cell: Arc<ViewCell>) -> Self {
        Self::following(cell, |cell| &mut cell.of_leader)
    }

    fn following(cell: Arc<ViewCell>, which: fn(&mut Cell) -> &mut Changes) -> Self {
        let mut inner = cell.cell.lock();
        inner.watches += 1;
        let number = inner.watches;
        let seen = which(&mut inner).version;
        drop(inner);
        Self { cell, number, seen, which }
    }

    /// The view now.
    pub fn status(&self) -> NodeStatus {
        self.cell.status()
    }

    /// Resolves with the view when it has changed since this was asked last, or since the watch was made.
    pub async fn changed(&mut self) -> NodeStatus {
        Changed(self).await
    }

    /// Resolves with the first view that satisfies `wanted`; at once if the present one does.
    pub async fn until(&mut self, mut wanted: impl FnMut(&NodeStatus) -> bool) -> NodeStatus {
        let mut status = self.status();
        while !wanted(&status) {
            status = self.changed().await;
        }
        status
    }
}

struct Changed<'a>(&'a mut StatusWatch);

impl Future for Changed<'_> {
    type Output = NodeStatus;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<NodeStatus> {
        let watch = &mut self.0;
        let mut cell = watch.cell.cell.lock();
        let changes = (watch.which)(&mut cell);
        if changes.version != watch.seen {
            watch.seen = changes.version;
            return Poll::Ready(watch.cell.fill(&cell));
        }
        changes.wait(watch.number, context);
        Poll::Pending
    }
}

impl Drop for Changed<'_> {
    /// Who asks for a change and gives up, again and again, must not leave a waker each time.
    fn drop(&mut self) {
        let watch = &self.0;
        let waker = (watch.which)(&mut watch.cell.cell.lock()).give_up(watch.number);
        drop(waker);
    }
}

fn set<T: PartialEq>(known: &mut T, new: T) -> bool {
    let changed = *known != new;
    *known = new;
    changed
}

fn copy<T: Clone + PartialEq>(known: &mut Option<T>, new: Option<&T>) -> bool {
    let changed = known.as_ref() != new;
    if changed {
        *known = new.cloned();
    }
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_gives_up_waits_no_longer() {
        let id = "g".parse().unwrap();
        let cell =
            Arc::new(ViewCell::new(NodeStatus::new(id, "a:1".parse().unwrap()), Arc::default()));
        let (mut first, mut second) =
            (StatusWatch::new(Arc::clone(&cell)), StatusWatch::new(Arc::clone(&cell)));
        let mut context = Context::from_waker(Waker::noop());
        let waiting = || cell.cell.lock().all.waiting.len();
        for _ in 0..3 {
            let mut change = Box::pin(first.changed());
            assert!(change.as_mut().poll(&mut context).is_pending());
            assert!(change.as_mut().poll(&mut context).is_pending());
            let mut other = Box::pin(second.changed());
            assert!(other.as_mut().poll(&mut context).is_pending());
            assert_eq!(waiting(), 2);
            drop(change);
            assert_eq!(waiting(), 1, "the other one still waits");
        }
        assert_eq!(waiting(), 0);
        let mut change = Box::pin(first.changed());
        assert!(change.as_mut().poll(&mut context).is_pending());
        cell.set_applied(LogIndex(1));
        assert!(change.as_mut().poll(&mut context).is_ready());
    }
}
