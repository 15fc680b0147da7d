//! `StateMachine`: what an application is to the library.

use jraft_spi::{Configuration, LogId, Status, Term};

use super::entries::Entries;
use super::error::ApplyError;
use super::snapshot::{SaveSnapshot, SnapshotReader};
use super::time::{ApplyContext, GroupTime};
use crate::node_status::LeaderChange;

/// A deterministic machine: replicas that apply the same entries are in the same state.
///
/// All methods run on one lane, a plain thread of its own, in order and never concurrently; they may block. What they
/// must not do is wait for a proposal of their own group. A call that lasts 5 s is logged, and after 10 s a leader hands over.
pub trait StateMachine: Send + 'static {
    /// Applies committed entries, in log order, each once per start of the node.
    ///
    /// `Ok` means that all of them are applied. An error says that the entry handed out last is *not*. It halts this state machine, and so
    /// does a panic: see [`NodeStatus::halted`](crate::status::NodeStatus::halted). An error of the business is a reply, not an `Err`, since all
    /// replicas must take the same path.
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError>;

    /// This node leads, and everything committed before is applied.
    fn on_leader_start(&mut self, _term: Term) {}

    /// This node leads no longer. Called once after each [`Self::on_leader_start`], and never without one: a leader that
    /// falls before its first entry is committed is not told of either.
    fn on_leader_stop(&mut self, _reason: &Status) {}

    /// A leader was found.
    fn on_start_following(&mut self, _change: &LeaderChange) {}

    /// The leader was lost.
    fn on_stop_following(&mut self, _change: &LeaderChange) {}

    /// A stable configuration was committed at `at`.
    fn on_configuration_committed(&mut self, _conf: &Configuration, _at: LogId) {}

    /// Captures the state as it is now, for a snapshot up to the last applied entry. The next entries wait until this returns. Writing
    /// the state down happens later, on another thread: see [`SaveSnapshot`].
    ///
    /// `None`, the default, says that this state machine has no snapshots. Then the log is never compacted, and a restarted node applies
    /// it from its first entry.
    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        None
    }

    /// Replaces the whole state by that of a snapshot: at the start of the node, or when it lacks entries that its leader has compacted.
    ///
    /// # Errors
    /// The state is not the snapshot's. At its start the node fails. Later the state machine halts.
    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        let last = snapshot.last();
        Err(ApplyError::new(format!(
            "there is a snapshot up to {last}, and this state machine has no `on_snapshot_load`"
        )))
    }

    /// The node failed, or this state machine halts. Nothing more is applied. After a halt, only
    /// [`Self::on_shutdown`] is called.
    fn on_error(&mut self, _reason: &Status) {}

    /// The node shuts down; the last call.
    fn on_shutdown(&mut self) {}
}

/// Forwards every method by hand: a forgotten one would silently be the default.
impl<S: StateMachine + ?Sized> StateMachine for Box<S> {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        (**self).on_apply(entries)
    }

    fn on_leader_start(&mut self, term: Term) {
        (**self).on_leader_start(term);
    }

    fn on_leader_stop(&mut self, reason: &Status) {
        (**self).on_leader_stop(reason);
    }

    fn on_start_following(&mut self, change: &LeaderChange) {
        (**self).on_start_following(change);
    }

    fn on_stop_following(&mut self, change: &LeaderChange) {
        (**self).on_stop_following(change);
    }

    fn on_configuration_committed(&mut self, conf: &Configuration, at: LogId) {
        (**self).on_configuration_committed(conf, at);
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        (**self).on_snapshot_save()
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        (**self).on_snapshot_load(snapshot)
    }

    fn on_error(&mut self, reason: &Status) {
        (**self).on_error(reason);
    }

    fn on_shutdown(&mut self) {
        (**self).on_shutdown();
    }
}

/// A state machine for [`start_forwarding`](crate::RaftGroupBuilder::start_forwarding), with hooks
/// for the [group time](GroupTime).
///
/// Only forwarding groups record the time in their log, so [`start`](crate::RaftGroupBuilder::start)
/// never calls these hooks. If the state does not depend on time, an empty `impl` is enough.
///
/// The state machine must [reply](crate::Entry::reply) with [`Bytes`](bytes::Bytes), or not at all.
///
/// # Examples
/// A lock that expires 30 seconds after the last command:
///
/// ```
/// use std::time::Duration;
/// use jraft_core::{ApplyContext, ApplyError, Entries, ForwardingStateMachine, GroupTime, StateMachine};
///
/// struct Lock {
///     expires: Option<GroupTime>,
/// }
///
/// impl StateMachine for Lock {
///     fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
///         for entry in entries {
///             self.expires = Some(entry.time() + Duration::from_secs(30));
///         }
///         Ok(())
///     }
/// }
///
/// impl ForwardingStateMachine for Lock {
///     fn on_time(&mut self, now: &ApplyContext) {
///         self.expires = self.expires.filter(|expires| *expires > now.time);
///     }
///
///     fn wake_at(&self) -> Option<GroupTime> {
///         self.expires
///     }
/// }
/// ```
pub trait ForwardingStateMachine: StateMachine {
    /// Called whenever the group time advances, before the command of that entry (if any) is applied.
    ///
    /// Every member calls it at the same entry, so it may change the state. A panic halts the state
    /// machine.
    fn on_time(&mut self, _now: &ApplyContext) {}

    /// Returns the next time at which the state changes without a command, such as a lock expiry.
    ///
    /// Called after each batch. If no command advances the group time by then, the leader appends
    /// an entry that does, which triggers [`on_time`](Self::on_time). The default is `None`.
    fn wake_at(&self) -> Option<GroupTime> {
        None
    }
}

impl<S: ForwardingStateMachine + ?Sized> ForwardingStateMachine for Box<S> {
    fn on_time(&mut self, now: &ApplyContext) {
        (**self).on_time(now);
    }

    fn wake_at(&self) -> Option<GroupTime> {
        (**self).wake_at()
    }
}
