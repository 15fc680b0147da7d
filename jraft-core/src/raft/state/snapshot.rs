//! `Snapshots`: what a node knows of its snapshots, and the one that is under way.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::snapshot::SnapshotTable;
use jraft_spi::{ConfigurationEntry, LogId, LogIndex};

use super::effect::{ReplyTo, SnapshotResponder};
use super::ids::JobId;
use super::log::Retention;
use crate::node_status::SnapshotProgress;

/// What a node learns of its snapshots before it starts.
#[derive(Debug, Default)]
pub(crate) struct OpenedSnapshot {
    /// Whether there is a place for snapshots.
    pub(crate) supported: bool,
    /// The members after the last entry of the newest one, at the id of that entry.
    pub(crate) last: ConfigurationEntry,
    pub(crate) bytes: u64,
    /// The last entries of older ones that are kept.
    pub(crate) older: Vec<LogIndex>,
    /// It came from a leader, and the process ended before the log was made to fit.
    pub(crate) installed: bool,
}

impl From<jraft_spi::snapshot::OpenedSnapshot> for OpenedSnapshot {
    fn from(opened: jraft_spi::snapshot::OpenedSnapshot) -> Self {
        let table = opened.newest.as_ref().map(|newest| newest.table());
        Self {
            supported: true,
            last: table.map(|table| table.last.clone()).unwrap_or_default(),
            bytes: table.map(SnapshotTable::bytes).unwrap_or_default(),
            installed: opened.installed,
            older: opened.older,
        }
    }
}

/// What a node knows of its snapshots.
#[derive(Debug)]
pub(crate) struct Snapshots {
    /// The end of the newest one, on the disk.
    pub(crate) last: LogId,
    /// Its size in bytes.
    pub(crate) bytes: u64,
    /// Where older ones end that are kept, the newest first.
    older: Vec<LogIndex>,
    /// False if there is no place for snapshots, or the state machine has none.
    pub(crate) supported: bool,
    pub(crate) job: Option<Job>,
    jobs: u64,
    pub(crate) responders: Vec<SnapshotResponder>,
    /// None is saved before this, unless a caller asks.
    pub(crate) not_before: MonoTime,
    /// When the last one was saved or installed, or the node started.
    pub(crate) since: MonoTime,
    /// How long it took to save the last one.
    pub(crate) save_duration: Option<Duration>,
    /// How long it took to fetch and load the last one of a leader.
    pub(crate) install_duration: Option<Duration>,
    /// Size and age of the log, which determine what compaction may remove.
    pub(crate) retention: Retention,
    /// When to check next whether a snapshot or a compaction is due.
    pub(crate) next_check: MonoTime,
    /// An install that must be completed at startup.
    pub(crate) interrupted_install: Option<InterruptedInstall>,
}

/// An install whose snapshot was published, but whose marker was not removed before a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InterruptedInstall {
    /// The log already continues the snapshot.
    LogMatches,
    /// The log ends before the snapshot, or conflicts with it.
    LogNeedsReset,
}

/// What is under way.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) number: JobId,
    pub(crate) began: MonoTime,
    pub(crate) stage: Stage,
    /// Nothing if this node saves its own state.
    pub(crate) install: Option<Install>,
}

/// Where the snapshot is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It is being written to a draft.
    Draft,
    /// The draft is complete, and on its way to become the newest snapshot.
    Publishing,
    /// The state machine loads it.
    Loading,
}

#[derive(Debug)]
pub(crate) struct Install {
    pub(crate) last: LogId,
    pub(crate) reply: ReplyTo,
}

impl Snapshots {
    /// What a node knows at its start.
    pub(crate) fn new(
        opened: OpenedSnapshot,
        retention: Retention,
        interrupted_install: Option<InterruptedInstall>,
        now: MonoTime,
    ) -> Self {
        Self {
            last: opened.last.id,
            bytes: opened.bytes,
            older: opened.older,
            supported: opened.supported,
            job: None,
            jobs: 0,
            responders: Vec::new(),
            not_before: now,
            since: now,
            save_duration: None,
            install_duration: None,
            retention,
            next_check: now,
            interrupted_install,
        }
    }

    /// There is a newer snapshot. So many are kept in all.
    pub(crate) fn push(&mut self, last: LogId, bytes: u64, max_snapshots: usize) {
        assert!(last.index > self.last.index, "a snapshot is newer than the one before");
        if self.last.index > LogIndex::ZERO {
            self.older.insert(0, self.last.index);
        }
        self.older.truncate(max_snapshots - 1);
        (self.last, self.bytes) = (last, bytes);
    }

    /// The log behind this entry stays: it continues the oldest snapshot that is kept.
    pub(crate) fn oldest(&self) -> LogIndex {
        self.older.last().copied().unwrap_or(self.last.index)
    }

    /// Whether nothing is under way.
    pub(crate) const fn is_idle(&self) -> bool {
        self.job.is_none()
    }

    /// What is under way, for the status of the node.
    pub(crate) fn progress(&self) -> Option<SnapshotProgress> {
        self.job.as_ref().map(|job| SnapshotProgress::new(job.install.is_some()))
    }

    pub(crate) fn begin(&mut self, install: Option<Install>, now: MonoTime) -> JobId {
        self.jobs += 1;
        let number = JobId(self.jobs);
        self.job = Some(Job { number, began: now, stage: Stage::Draft, install });
        number
    }

    /// What was under way has succeeded. Gives back what was installed.
    pub(crate) fn finish(&mut self, now: MonoTime) -> Option<Install> {
        let job = self.job.take()?;
        let took = if job.install.is_some() {
            &mut self.install_duration
        } else {
            &mut self.save_duration
        };
        *took = Some(now.since(job.began));
        job.install
    }

    pub(crate) fn current(&mut self, number: JobId) -> Option<&mut Job> {
        self.job.as_mut().filter(|job| job.number == number)
    }
}
