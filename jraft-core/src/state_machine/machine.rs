//! The traits that an application implements so that its state can be replicated.

use jraft_consensus::LeaderChange;
use jraft_spi::{Configuration, LogId, Status, Term};

use super::digest::Shapes;
use super::entries::Entries;
use super::error::ApplyError;
use super::hash::CheckDepth;
use super::snapshot::{SaveSnapshot, SnapshotReader};
use super::time::{ApplyContext, GroupTime};

/// A replicated state machine that works on raw bytes.
///
/// It must be deterministic: replicas that apply the same entries must reach the same state. For a
/// typed interface with automatic snapshots, see [`App`](crate::App). Corresponds to SOFAJRaft's
/// `StateMachine`.
///
/// **The state must be empty when the node starts.** The node loads its latest snapshot, if it has
/// one, and applies all later entries again. A state machine that uses a database therefore saves
/// it as snapshot files, as in Java. To resume from a database instead, implement
/// [`StoredApp`](crate::StoredApp); see `docs/develop/database.md`.
///
/// The leadership callbacks run at different points on each member, so they must not change the
/// replicated state.
///
/// By default, the methods run one at a time in a pool of worker threads, and may block. Two calls
/// need not use the same thread. They must not wait for a proposal to their own group, which would
/// deadlock. If a call has run for 5 s, the node logs it. If it has run for 10 s and the node is
/// the leader, the node transfers its leadership.
///
/// # Examples
/// A counter with snapshots:
///
/// ```
/// use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
/// use jraft_core::{ApplyError, Entries, StateMachine};
///
/// struct Counter(i64);
///
/// impl StateMachine for Counter {
///     fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
///         for entry in entries {
///             self.0 += i64::from_be_bytes(entry.data()[..].try_into()?);
///             entry.reply(self.0);
///         }
///         Ok(())
///     }
///
///     fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
///         let bytes = self.0.to_be_bytes();
///         Some(SaveSnapshot::new(move |writer| Ok(writer.write("count", &bytes)?)))
///     }
///
///     fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
///         self.0 = i64::from_be_bytes(snapshot.read("count")?[..].try_into()?);
///         Ok(())
///     }
/// }
/// ```
#[doc(alias = "StateMachineAdapter")]
pub trait StateMachine: Send + 'static {
    /// Applies a batch of committed entries, in log order.
    ///
    /// While the node runs, each entry is passed to this method only once. After a restart, the
    /// entries after the latest snapshot are passed again. The method must take all entries from
    /// `entries`. If it returns `Ok` earlier, the state machine halts.
    ///
    /// # Examples
    /// If a command fails for an ordinary reason, which is the same on all replicas, report the
    /// failure in the reply instead of returning an error:
    ///
    /// ```
    /// # use jraft_core::{ApplyError, Entries, StateMachine};
    /// # struct Account { balance: u64 }
    /// # impl StateMachine for Account {
    /// fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
    ///     for entry in entries {
    ///         let amount = u64::from_be_bytes(entry.data()[..].try_into()?);
    ///         let remaining = self.balance.checked_sub(amount);
    ///         self.balance = remaining.unwrap_or(self.balance);
    ///         entry.reply(remaining.ok_or("insufficient funds"));
    ///     }
    ///     Ok(())
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// Return an [`ApplyError`] only if this replica cannot continue. The last entry taken from
    /// `entries` then counts as not applied (see [`ApplyError::roll_back`]), and the state machine
    /// [halts](crate::status::NodeStatus::halted) until the node restarts. A panic also halts it.
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError>;

    /// Called when this node has become the leader and has applied all entries of earlier terms.
    fn on_leader_start(&mut self, _term: Term) {}

    /// Called when this node stops serving as the leader, once after each
    /// [`Self::on_leader_start`].
    ///
    /// If a leader steps down before its first entry is committed, neither method is called.
    fn on_leader_stop(&mut self, _reason: &Status) {}

    /// Called when this node starts to follow a leader.
    fn on_start_following(&mut self, _change: &LeaderChange) {}

    /// Called when this node stops following a leader.
    fn on_stop_following(&mut self, _change: &LeaderChange) {}

    /// Called when a configuration is committed, except for the joint configuration in the middle
    /// of a membership change. Receives the configuration and the ID of its log entry.
    fn on_configuration_committed(&mut self, _conf: &Configuration, _id: LogId) {}

    /// Captures the current state for a snapshot up to the last applied entry.
    ///
    /// No entries are applied until this returns, so only copy or encode the state here. The
    /// returned [`SaveSnapshot`] writes the files on another thread. The library protects the files
    /// with checksums, but cannot verify that [`Self::on_snapshot_load`] accepts them.
    ///
    /// The default returns `None`, which disables snapshots: the log is never compacted, and a
    /// restarted node replays all of it.
    ///
    /// # Examples
    /// ```
    /// # use jraft_core::{ApplyError, Entries, StateMachine, snapshot::SaveSnapshot};
    /// # use std::io::Write;
    /// # struct Journal { lines: Vec<String> }
    /// # impl StateMachine for Journal {
    /// # fn on_apply(&mut self, _: &mut Entries<'_>) -> Result<(), ApplyError> { Ok(()) }
    /// fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
    ///     let lines = self.lines.clone();
    ///     Some(SaveSnapshot::new(move |writer| {
    ///         let mut file = writer.create("journal")?;
    ///         for line in lines {
    ///             writeln!(file, "{line}")?;
    ///         }
    ///         Ok(())
    ///     }))
    /// }
    /// # }
    /// ```
    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        None
    }

    /// Replaces the entire state with that of a snapshot.
    ///
    /// Called at startup, and when this node needs entries that the leader has already compacted.
    ///
    /// # Examples
    /// ```
    /// # use jraft_core::{ApplyError, Entries, StateMachine, snapshot::SnapshotReader};
    /// # use std::io::BufRead;
    /// # struct Journal { lines: Vec<String> }
    /// # impl StateMachine for Journal {
    /// # fn on_apply(&mut self, _: &mut Entries<'_>) -> Result<(), ApplyError> { Ok(()) }
    /// fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
    ///     self.lines = snapshot.open("journal")?.lines().collect::<Result<_, _>>()?;
    ///     Ok(())
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// Return an [`ApplyError`] if the snapshot cannot be loaded. The default implementation always
    /// returns an error. During startup, an error makes the node fail. In a running node, it only
    /// halts the state machine.
    fn on_snapshot_load(&mut self, _snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        Err(ApplyError::new("the state machine does not implement `on_snapshot_load`"))
    }

    /// Called when the node fails or this state machine halts. In both cases, no more entries are
    /// applied. After a halt, the only remaining call is [`Self::on_shutdown`].
    fn on_error(&mut self, _reason: &Status) {}

    /// Called when the node shuts down. This is the last call.
    fn on_shutdown(&mut self) {}
}

// Forward every method: a missing one would silently use the default.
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

    fn on_configuration_committed(&mut self, conf: &Configuration, id: LogId) {
        (**self).on_configuration_committed(conf, id);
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

/// The state machine of a forwarding group, with hooks for the [group time](GroupTime). It must
/// [reply](crate::Entry::reply) with `Bytes`, or not at all.
#[cfg_attr(not(feature = "sim"), allow(unreachable_pub, reason = "the simulator exports it"))]
pub trait ForwardingStateMachine: StateMachine {
    /// Called for each log entry that advances the group time, before the entry's command is
    /// applied.
    ///
    /// Every member calls this method at the same log position, so it may change the replicated
    /// state. A panic halts the state machine.
    fn on_time(&mut self, _now: &ApplyContext) {}

    /// Returns the next time at which the state changes without a command, such as a lock expiry.
    ///
    /// Called after each batch. If no command advances the group time to the returned value, the
    /// leader appends an entry for that purpose, which triggers [`on_time`](Self::on_time). The
    /// default is `None`.
    fn wake_at(&self) -> Option<GroupTime> {
        None
    }

    /// Captures what a hash check compares. The default is the files of a snapshot.
    fn capture_for_hash(&mut self, _depth: CheckDepth) -> Option<SaveSnapshot> {
        self.on_snapshot_save()
    }

    /// Returns the structs in the replies that this state machine has digested. The default is
    /// `None`.
    fn reply_shapes(&self) -> Option<&Shapes> {
        None
    }
}

/// Lets the simulator run a classic state machine in a forwarding group.
#[cfg(feature = "sim")]
impl<S: StateMachine> ForwardingStateMachine for Box<S> {}
