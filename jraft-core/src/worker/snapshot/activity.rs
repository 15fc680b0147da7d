//! Tracks the saves and exports of a node: whether one is stalled, or must release its space.

use std::sync::{Arc, Weak};
use std::time::Duration;

use jraft_consensus::event::Event;
use jraft_consensus::reason::Reason;
use jraft_consensus::snapshot::activity::SaveActivity;
use jraft_spi::env::{Clock, MonoTime};
use jraft_spi::{RaftError, Status};

use super::export::{Export, Recipient};
use crate::sync::Mutex;
use crate::worker::Inbox;

/// How long a save may write nothing before it counts as stalled.
const MIN_STALL_TIME: Duration = Duration::from_secs(30);
#[cfg(feature = "wal")]
const BACKUP_NEEDS_SPACE: &str = "the backup was ended, because the clients need the disk space that it holds (option \
    `min_free_disk_bytes`): write it to a faster volume, take it while there are fewer writes, or \
    enlarge the disk";

/// The running saves and exports of a node.
pub(crate) struct Saves {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    running: Vec<Weak<RunningSave>>,
    /// An export outlives its save while its reader catches up.
    exports: Vec<Weak<Export>>,
    reported: SaveActivity,
    /// The last stall that has ended by itself. A state machine that writes into the snapshot's
    /// directory shows no progress, so twice this time is tolerated from then on.
    tolerated_stall: Duration,
}

/// One save or export, for as long as it holds the captured state.
pub(super) struct RunningSave {
    clock: Arc<dyn Clock>,
    export: Option<Weak<Export>>,
    /// `None` while the save waits for its reader.
    written_at: Mutex<Option<MonoTime>>,
}

impl RunningSave {
    pub(super) fn record_write(&self) {
        *self.written_at.lock() = Some(self.clock.now());
    }

    pub(super) fn record_wait(&self) {
        *self.written_at.lock() = None;
    }

    /// Frees the reader. A peer receives no entries during its install, and holds a slot.
    fn fail_stalled_export(&self, idle_time: Duration) {
        if let Some(export) = self.export.as_ref().and_then(Weak::upgrade) {
            let reason = Reason::SaveStalled(idle_time).to_string();
            export.fail(Status::new(RaftError::ESTATEMACHINE, reason));
        }
    }
}

impl Saves {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, state: Mutex::default() }
    }

    pub(super) fn begin(&self, export: Option<&Arc<Export>>) -> Arc<RunningSave> {
        let save = Arc::new(RunningSave {
            clock: Arc::clone(&self.clock),
            export: export.map(Arc::downgrade),
            written_at: Mutex::default(),
        });
        let mut state = self.state.lock();
        state.running.push(Arc::downgrade(&save));
        state.exports.extend(export.map(Arc::downgrade));
        save
    }

    /// Sends the activity to the node if it has changed. Called at least once a second.
    pub(crate) fn report(&self, inbox: &Inbox) {
        let mut state = self.state.lock();
        state.running.retain(|save| save.strong_count() > 0);
        state.exports.retain(|export| export.strong_count() > 0);
        let stall_time = MIN_STALL_TIME.max(2 * state.tolerated_stall);
        let mut activity = SaveActivity::default();
        for save in state.running.iter().filter_map(Weak::upgrade) {
            let idle_time = save.written_at.lock().map(|time| self.clock.now().since(time));
            if let Some(idle_time) = idle_time.filter(|time| *time >= stall_time) {
                activity.stalled_for = activity.stalled_for.max(Some(idle_time));
                save.fail_stalled_export(idle_time);
            }
        }
        for export in state.exports.iter().filter_map(Weak::upgrade) {
            activity.exports_to_peer |= export.recipient == Recipient::Peer && export.is_open();
            let written_bytes = export.progress.lock().written_bytes;
            activity.exported_bytes = activity.exported_bytes.max(written_bytes);
        }

        let previous = std::mem::replace(&mut state.reported, activity);
        if let (Some(ended_stall), None) = (previous.stalled_for, activity.stalled_for) {
            state.tolerated_stall = ended_stall;
        }
        if activity != previous {
            inbox.send(Event::SaveActivity(activity));
        }
    }

    /// Returns the space that the spill files of the backups take.
    #[cfg(feature = "wal")]
    pub(crate) fn spilled_backup_bytes(&self) -> u64 {
        let mut exports = self.exports();
        exports.retain(|export| export.recipient == Recipient::Backup && export.is_open());
        exports.iter().map(|export| export.progress.lock().spilled_bytes).sum()
    }

    /// Ends the backups, because the clients need the space that they hold.
    #[cfg(feature = "wal")]
    pub(crate) fn end_backups(&self) {
        for export in self.exports().iter().filter(|export| export.recipient == Recipient::Backup) {
            export.fail(Status::new(RaftError::ENOSPC, BACKUP_NEEDS_SPACE));
        }
    }

    /// Aborts each export during which a disk that was already low on space has lost three quarters
    /// of the rest. The limit is relative, so that a full disk can still be backed up.
    #[cfg(feature = "wal")]
    pub(crate) fn on_low_space(&self, free_bytes: u64) {
        for export in self.exports() {
            let limit = *export.progress.lock().abort_at_free_bytes.get_or_insert(free_bytes / 4);
            match export.recipient {
                _ if free_bytes >= limit => {}
                Recipient::Backup => {
                    export.fail(Status::new(RaftError::ENOSPC, BACKUP_NEEDS_SPACE))
                }
                Recipient::Peer => export.close(
                    "the sender's disk has filled up with the writes during the transfer: lower \
                     their rate, or enlarge the disk",
                ),
            }
        }
    }

    pub(super) fn close_exports(&self, reason: &str) {
        for export in self.exports() {
            export.close(reason);
        }
    }

    fn exports(&self) -> Vec<Arc<Export>> {
        self.state.lock().exports.iter().filter_map(Weak::upgrade).collect()
    }
}
