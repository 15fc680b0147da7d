//! Tracks the saves and exports of a node: whether one is stalled, and how much space it holds.

use std::sync::{Arc, Weak};
use std::time::Duration;

use jraft_consensus::event::Event;
use jraft_consensus::reason::Reason;
use jraft_consensus::snapshot::activity::SaveActivity;
use jraft_spi::env::{Clock, MonoTime};
use jraft_spi::{RaftError, Status};

use super::export::Export;
use crate::sync::Mutex;
use crate::worker::Inbox;

/// How long a save may write nothing before it counts as stalled.
const MIN_STALL_TIME: Duration = Duration::from_secs(30);

/// The running saves and exports of a node.
pub(crate) struct Saves {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    running: Vec<Weak<RunningSave>>,
    reported: SaveActivity,
    /// The last stall that has ended by itself. A state machine that writes into the snapshot's
    /// directory shows no progress, so twice this time is tolerated from then on.
    tolerated_stall: Duration,
}

/// One save or export, for as long as it holds the captured state.
pub(super) struct RunningSave {
    clock: Arc<dyn Clock>,
    export: Option<Weak<Export>>,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    bytes: u64,
    /// `None` while the save waits for its reader.
    written_at: Option<MonoTime>,
    /// The free space at which an export is aborted. Set once the disk is low on space.
    #[cfg(feature = "wal")]
    abort_at_free_bytes: Option<u64>,
}

impl RunningSave {
    pub(super) fn record_write(&self, bytes: usize) {
        let mut progress = self.progress.lock();
        progress.bytes += bytes as u64;
        progress.written_at = Some(self.clock.now());
    }

    pub(super) fn record_wait(&self) {
        self.progress.lock().written_at = None;
    }

    /// Frees the reader. A peer receives no entries during its install, and holds a slot.
    fn fail_stalled_export(&self, idle_time: Duration) {
        if let Some(export) = self.export.as_ref().and_then(Weak::upgrade) {
            let reason = Reason::SaveStalled(idle_time).to_string();
            export.fail(Status::new(RaftError::ESTATEMACHINE, reason));
        }
    }

    fn close_export(&self, reason: &str) {
        if let Some(export) = self.export.as_ref().and_then(Weak::upgrade) {
            export.close(reason);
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
            progress: Mutex::default(),
        });
        self.state.lock().running.push(Arc::downgrade(&save));
        save
    }

    /// Sends the activity to the node if it has changed. Called at least once a second.
    pub(crate) fn report(&self, inbox: &Inbox) {
        let mut state = self.state.lock();
        state.running.retain(|save| save.strong_count() > 0);
        let stall_time = MIN_STALL_TIME.max(2 * state.tolerated_stall);
        let mut activity = SaveActivity::default();
        for save in state.running.iter().filter_map(Weak::upgrade) {
            let progress = save.progress.lock();
            let idle_time = progress.written_at.map(|time| self.clock.now().since(time));
            if let Some(idle_time) = idle_time.filter(|time| *time >= stall_time) {
                activity.stalled_for = activity.stalled_for.max(Some(idle_time));
                save.fail_stalled_export(idle_time);
            }
            if save.export.is_some() {
                activity.open_exports += 1;
                activity.exported_bytes = activity.exported_bytes.max(progress.bytes);
            }
        }

        let previous = std::mem::replace(&mut state.reported, activity);
        if let (Some(ended_stall), None) = (previous.stalled_for, activity.stalled_for) {
            state.tolerated_stall = ended_stall;
        }
        if activity != previous {
            inbox.send(Event::SaveActivity(activity));
        }
    }

    /// Returns whether the last report had an export. It lags, which gives a store time to release
    /// the space.
    #[cfg(feature = "wal")]
    pub(crate) fn has_open_export(&self) -> bool {
        self.state.lock().reported.open_exports > 0
    }

    /// Aborts each export during which a disk that was already low on space has lost three quarters
    /// of the rest. The limit is relative, so that a full disk can still be backed up.
    #[cfg(feature = "wal")]
    pub(crate) fn on_low_space(&self, free_bytes: u64) {
        for save in self.running() {
            let limit = *save.progress.lock().abort_at_free_bytes.get_or_insert(free_bytes / 4);
            if free_bytes < limit {
                save.close_export(
                    "the sender's disk has filled up with the writes during the transfer: lower \
                     their rate, or enlarge the disk",
                );
            }
        }
    }

    pub(super) fn close_exports(&self, reason: &str) {
        for save in self.running() {
            save.close_export(reason);
        }
    }

    fn running(&self) -> Vec<Arc<RunningSave>> {
        self.state.lock().running.iter().filter_map(Weak::upgrade).collect()
    }
}
