//! Snapshots and log compaction (Raft thesis 5.1 and 5.2).
//!
//! A snapshot holds the state after some entry, so the log up to that entry can be deleted. Each
//! node saves its own snapshots. A follower that needs entries that the leader has already deleted
//! *installs* the leader's snapshot instead.
//!
//! | file | topic |
//! | --- | --- |
//! | `compaction.rs` | when to save a snapshot, and which entries to delete afterwards |
//! | `job.rs` | saving a snapshot, or installing one |
//! | `send.rs` | the leader's side of an install |
//! | `request.rs` | the callers that wait for a snapshot |
//! | `initial_state.rs` | the snapshots that keep a new release of an `App` from changing the past |
//! | `checkpoint.rs` | compaction and exports for a state that is in a database |
//! | `stream.rs` | the install of a `StoredApp`, which needs no copy of the database |
//! | `activity.rs` | stalled saves |
//!
//! Paths that begin with `node/` are in `jraft-core`.
//!
//! # Jobs
//!
//! A node runs one snapshot *job* at a time, which is either a save or an install. A job has up to
//! three stages:
//!
//! | stage | save | install |
//! | --- | --- | --- |
//! | draft | capture the state between two apply batches | fetch the leader's files into `temp/` |
//! | publish | fsync, and rename `temp/` to `snapshot_N` | the same, after writing a marker |
//! | load | | reset the log if needed, load the state |
//!
//! **A saved snapshot is published only once the log is durable up to the snapshot's last index.**
//! Entries can be applied before they are durable locally, and a snapshot ahead of the log would
//! leave a gap after a crash. Publishing therefore waits for the log write, in the same way that an
//! AppendEntries response does (test `snapshots::publishing_snapshot_waits_for_durable_log`).
//!
//! An installed snapshot is expected to be ahead of the log, and a marker file records that the gap
//! is legitimate. The marker is removed once the durable log follows the snapshot without a gap. If
//! startup (`node/startup/recovery.rs`) finds a gap and the marker exists, it resets the log. A gap
//! without the marker means that the node has lost data.
//!
//! A leader verifies its snapshot while a peer downloads it (`node/snapshot/served.rs`), and saves
//! another one if it is corrupt.
//!
//! # Compaction
//!
//! Compaction retains some entries before the snapshot for slightly lagging followers. It also
//! retains the entries needed by a peer that is catching up or installing a snapshot, so the peer
//! does not need a second snapshot right after the first.
//!
//! A process limits how many snapshots it transfers at a time, so a transfer may wait long for its
//! *slots* (`node/snapshot/slots.rs`). Its snapshot is therefore chosen, and retention begins, only
//! when it starts.
//!
//! On a full disk, compaction runs ahead of earlier log writes, because those writes need the space
//! that it frees.
//!
//! # State in a database
//!
//! A database needs no copy to survive a restart, so its log is compacted after a *checkpoint*: a
//! snapshot without the application's files, which is written after the database has been fsynced.
//! It takes the same path as any other saved snapshot, but is never sent.
//!
//! A peer gets the database itself, as a [`stream`]. Such a node stores a full snapshot only
//! until it has loaded it: the backup from which it is restored, or a download during which it has
//! kept its old database. The next checkpoint replaces that.

pub mod activity;
pub mod checkpoint;
pub(crate) mod compaction;
mod initial_state;
pub mod job;
pub(crate) mod request;
pub mod send;
pub mod stream;

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::snapshot::SnapshotTable;
use jraft_spi::{ConfigurationEntry, LogId, LogIndex, Term};

use self::activity::SaveActivity;
use self::checkpoint::{Checkpoints, OpenedDatabase};
use super::effect::{ReplyTo, SnapshotResponder};
use super::ids::JobId;
use super::log::Retention;
use crate::node_status::SnapshotProgress;

/// What the snapshot storage contained at startup.
#[derive(Debug, Default)]
pub struct OpenedSnapshot {
    /// Whether the node has snapshot storage.
    pub(crate) supported: bool,
    /// The group's configuration as of the latest snapshot. Its `id` is the ID of the last entry
    /// that the snapshot includes.
    pub last: ConfigurationEntry,
    /// The size of the latest snapshot.
    pub(crate) bytes: u64,
    /// Whether the latest snapshot is still marked as being installed, which means that a crash
    /// interrupted the install, possibly before the log was adjusted to the snapshot.
    pub is_install_interrupted: bool,
    /// `Some` if the state is in a database.
    pub database: Option<OpenedDatabase>,
    /// Whether the log of an `App` applies to a state that no snapshot has.
    pub lacks_initial_state: bool,
    /// Whether the snapshots are lost when the node stops.
    pub is_volatile: bool,
}

impl From<jraft_spi::snapshot::OpenedSnapshot> for OpenedSnapshot {
    fn from(opened: jraft_spi::snapshot::OpenedSnapshot) -> Self {
        let table = opened.newest.as_ref().map(|snapshot| snapshot.table());
        Self {
            supported: true,
            last: table.map(|table| table.last.clone()).unwrap_or_default(),
            bytes: table.map(SnapshotTable::bytes).unwrap_or_default(),
            is_install_interrupted: opened.is_install_pending,
            ..Self::default()
        }
    }
}

/// The snapshot state of a node.
#[derive(Debug)]
pub(crate) struct Snapshots {
    /// The last entry of the latest published snapshot, which may be a checkpoint.
    pub(crate) last: LogId,
    /// The size of that snapshot.
    pub(crate) bytes: u64,
    /// Whether that snapshot was found to be corrupt while it was sent to a peer.
    pub(crate) is_corrupt: bool,
    /// See [`OpenedSnapshot::lacks_initial_state`].
    lacks_initial_state: bool,
    /// See [`OpenedSnapshot::is_volatile`].
    is_volatile: bool,
    /// `false` if there is no snapshot storage, or the state machine does not support snapshots.
    pub(crate) supported: bool,
    /// `Some` if the state is in a database.
    pub(crate) checkpoints: Option<Checkpoints>,
    /// The snapshot that was last requested by the application or an operator, while it is kept.
    pub(crate) backup: Option<KeptSnapshot>,
    /// The running job.
    pub(crate) job: Option<Job>,
    job_count: u64,
    /// Callers that requested a snapshot and are waiting for the result.
    pub(crate) requests: Vec<SnapshotRequest>,
    /// No automatic snapshot is saved before this time.
    pub(crate) no_save_before: MonoTime,
    /// No download is reserved before this time.
    no_install_before: MonoTime,
    pub(crate) activity: SaveActivity,
    /// Whether both `activity` and the report before it show a stall.
    is_stall_repeated: bool,
    /// When the last snapshot was saved or installed, or the node started.
    pub(crate) last_completed_at: MonoTime,
    /// The duration of the last save.
    pub(crate) save_duration: Option<Duration>,
    /// The duration of the last install, from download to load.
    pub(crate) install_duration: Option<Duration>,
    /// Tracks the size and age of the log's entries. Compaction uses both to decide which entries
    /// to keep.
    pub(crate) retention: Retention,
    /// The last entry that the log engine has reported as corrupt.
    pub(crate) corrupt_entry: Option<LogIndex>,
    /// When to check next whether a snapshot or a compaction is due.
    pub(crate) next_check: MonoTime,
    /// An install that a crash interrupted, and that must be completed at startup.
    pub(crate) interrupted_install: Option<InterruptedInstall>,
}

/// The state of the log after an interrupted install: the snapshot was published, but the node
/// crashed before it marked the install as finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InterruptedInstall {
    /// The log already follows the snapshot without a gap.
    LogMatches,
    /// The log ends before the snapshot, or conflicts with it.
    LogNeedsReset,
}

/// Why a snapshot is requested.
#[derive(Debug)]
pub enum SnapshotPurpose {
    /// The application or an operator has requested it.
    Backup,
    /// The node is shutting down.
    Shutdown,
}

/// A snapshot that is kept although a later one may exist.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeptSnapshot {
    pub(crate) last: LogId,
    pub(crate) keep_until: MonoTime,
}

/// A caller that waits for a snapshot.
#[derive(Debug)]
pub(crate) struct SnapshotRequest {
    pub(crate) purpose: SnapshotPurpose,
    /// The applied index at the time of the request.
    pub(crate) applied: LogIndex,
    pub(crate) responder: SnapshotResponder,
}

/// A save or an install in progress.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) job_id: JobId,
    pub(crate) started_at: MonoTime,
    pub(crate) stage: Stage,
    /// `None` for a save.
    pub(crate) install: Option<Install>,
}

impl Job {
    pub(crate) const fn is_install(&self) -> bool {
        self.install.is_some()
    }
}

/// The stage of a [`Job`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The files are being written or downloaded.
    WritingFiles,
    /// All files are written, and the storage is making them the latest snapshot.
    Publishing,
    /// The state machine is loading the snapshot.
    Loading,
}

/// An InstallSnapshot request in progress: the snapshot's last entry, and where to respond.
#[derive(Debug)]
pub(crate) struct Install {
    pub(crate) last: LogId,
    /// The term of the leader from which the snapshot is downloaded.
    pub(crate) term: Term,
    pub(crate) reply: ReplyTo,
    /// Whether the database is imported while it arrives. Otherwise it is a file of the draft.
    pub(crate) is_imported: bool,
}

impl Snapshots {
    pub(crate) fn new(
        opened: OpenedSnapshot,
        retention: Retention,
        interrupted_install: Option<InterruptedInstall>,
        now: MonoTime,
    ) -> Self {
        let checkpoints = |database| Checkpoints::new(database, opened.last.id, now);
        Self {
            checkpoints: opened.database.as_ref().map(checkpoints),
            last: opened.last.id,
            bytes: opened.bytes,
            is_corrupt: false,
            lacks_initial_state: opened.lacks_initial_state,
            is_volatile: opened.is_volatile,
            supported: opened.supported,
            backup: None,
            job: None,
            job_count: 0,
            requests: Vec::new(),
            no_save_before: now,
            no_install_before: now,
            activity: SaveActivity::default(),
            is_stall_repeated: false,
            last_completed_at: now,
            save_duration: None,
            install_duration: None,
            retention,
            corrupt_entry: None,
            next_check: now,
            interrupted_install,
        }
    }

    /// Records the snapshot that the running job has published.
    pub(crate) fn push(&mut self, last: LogId, bytes: u64) {
        let checkpoints = self.checkpoints.as_mut();
        let replaces_restored = checkpoints.is_some_and(|state| std::mem::take(&mut state.is_due));
        assert!(
            last.index > self.last.index || (replaces_restored && last == self.last),
            "a snapshot must be newer than the previous one"
        );
        self.last = last;
        self.bytes = bytes;
        self.is_corrupt = false;
        self.lacks_initial_state = false;
    }

    pub(crate) const fn is_idle(&self) -> bool {
        self.job.is_none()
    }

    pub(crate) fn is_installing(&self) -> bool {
        self.job.as_ref().is_some_and(Job::is_install)
    }

    /// Returns the running job, for the node status.
    #[inline]
    pub(crate) fn progress(&self) -> Option<SnapshotProgress> {
        self.job.as_ref().map(|job| SnapshotProgress::new(job.is_install()))
    }

    /// Returns the last entry of the latest snapshot, unless the node stores only checkpoints.
    pub(crate) const fn last_full(&self) -> LogId {
        if self.checkpoints.is_some() { LogId::NONE } else { self.last }
    }

    /// Returns the size of what a peer downloads: the latest snapshot, or an export.
    pub(crate) fn transfer_bytes(&self) -> u64 {
        self.checkpoints.as_ref().map_or(self.bytes, |checkpoints| checkpoints.max_export_bytes)
    }

    /// Returns whether the state at `applied` can be captured. A database can be ahead of the
    /// applied index after a restart, and behind the latest snapshot during an install.
    pub(crate) fn can_capture(&self, applied: LogIndex) -> bool {
        self.checkpoints.as_ref().is_none_or(|checkpoints| {
            applied >= checkpoints.replay_until.index && applied >= self.last.index
        })
    }

    pub(crate) fn start_job(&mut self, install: Option<Install>, now: MonoTime) -> JobId {
        assert!(self.is_idle(), "a node must run one snapshot job at a time");
        self.job_count += 1;
        let job_id = JobId(self.job_count);
        self.job = Some(Job { job_id, started_at: now, stage: Stage::WritingFiles, install });
        job_id
    }

    /// Completes the running job and records its duration. Returns its `Install`, or `None` for a
    /// save.
    pub(crate) fn finish_job(&mut self, now: MonoTime) -> Option<Install> {
        let job = self.job.take()?;
        let duration = Some(now.since(job.started_at));
        if job.is_install() {
            self.install_duration = duration;
        } else {
            self.save_duration = duration;
        }
        job.install
    }

    /// Returns the running job, if its ID is `job_id`.
    pub(crate) fn current_job(&mut self, job_id: JobId) -> Option<&mut Job> {
        self.job.as_mut().filter(|job| job.job_id == job_id)
    }
}
