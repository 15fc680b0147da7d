//! A simulated disk for one node. Writes become durable only when the test syncs them.

use std::collections::VecDeque;

use jraft_spi::message::StartMethod;
use jraft_spi::storage::{RaftMeta, ReadLimit, Recovered};
use jraft_spi::{ConfigurationEntry, LogEntry, LogIndex, PeerId, Term};

use crate::effect::{LogChange, Write};
use crate::ids::WriteId;

/// The contents of a disk.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct DiskImage {
    pub(super) meta: RaftMeta,
    /// The entries after `compacted`.
    pub(super) log: Vec<LogEntry>,
    /// The last index that was removed from the start of the log.
    pub(super) compacted: LogIndex,
    /// The latest snapshot, which is only the ID of its last entry and the configuration there.
    pub(super) snapshot: ConfigurationEntry,
    pub(super) has_install_marker: bool,
}

impl DiskImage {
    pub(super) fn new(meta: RaftMeta, log: Vec<LogEntry>) -> Self {
        Self { meta, log, ..Self::default() }
    }

    /// Returns the result of recovering this log at startup.
    pub(super) fn recovered(&self) -> Recovered {
        let mut recovered = Recovered::empty_after(self.compacted);
        self.log.iter().for_each(|entry| recovered.push(entry));
        recovered
    }

    pub(super) fn last(&self) -> LogIndex {
        LogIndex(self.compacted.0 + self.log.len() as u64)
    }

    /// Returns the term of an entry in the log, or of the snapshot's last entry if the log starts
    /// right after it.
    pub(super) fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index == self.compacted && index == self.snapshot.id.index {
            return Some(self.snapshot.id.term);
        }
        self.entries_from(index).first().map(|entry| entry.id.term)
    }

    /// Returns whether the log continues from the snapshot. A restart discards it otherwise.
    pub(super) fn log_follows_snapshot(&self) -> bool {
        self.term_at(self.snapshot.id.index) == Some(self.snapshot.id.term)
    }

    /// Asserts that a restart would not mistake a gap between the snapshot and the log for a data
    /// loss. A gap is expected during an install, and after a loss that the node has recorded.
    pub(super) fn assert_no_gap(&self) {
        assert!(
            self.log_follows_snapshot() || self.has_install_marker || self.meta.lost_data,
            "index_order: the log does not follow the snapshot {}",
            self.snapshot.id
        );
    }

    /// Returns the entries from `first` on, or none if that entry is compacted.
    fn entries_from(&self, first: LogIndex) -> &[LogEntry] {
        let Some(position) = first.0.checked_sub(self.compacted.next().0) else { return &[] };
        self.log.get(position as usize..).unwrap_or_default()
    }

    /// Removes the entries before `first_kept`.
    pub(super) fn compact(&mut self, first_kept: LogIndex) {
        let last_removed = first_kept.prev();
        assert!(last_removed <= self.snapshot.id.index, "a snapshot must cover compacted entries");
        self.log.drain(..(last_removed.0 - self.compacted.0) as usize);
        self.compacted = last_removed;
    }

    /// Reads entries starting at `from`, as the read worker would.
    pub(super) fn read(&self, from: LogIndex, limit: ReadLimit) -> Vec<LogEntry> {
        let (mut bytes, mut entries) = (0, Vec::new());
        for entry in self.entries_from(from).iter().take(limit.entries) {
            entries.push(entry.clone());
            bytes += entry.data.len();
            if bytes > limit.bytes {
                break;
            }
        }
        entries
    }

    fn execute(&mut self, write: &Write) {
        match write {
            Write::Meta(meta) => self.meta = (**meta).clone(),
            Write::Log(LogChange::Append(slice)) => {
                assert_eq!(slice.first(), self.last().next(), "appends must be contiguous");
                self.log.extend_from_slice(slice.entries());
            }
            Write::Log(LogChange::TruncateSuffix(last_kept)) => {
                assert!(
                    *last_kept <= self.last(),
                    "a truncation must not be beyond the end of the log"
                );
                self.log.truncate((last_kept.0 - self.compacted.0) as usize);
            }
            Write::Log(LogChange::Reset(next)) => {
                assert!(next.prev() <= self.snapshot.id.index, "a reset must follow a snapshot");
                self.log.clear();
                self.compacted = next.prev();
            }
        }
    }
}

/// Stores the term, vote and log, and executes writes in the order in which they were issued.
#[derive(Debug, Default)]
pub(super) struct Disk {
    /// The state that survives a power failure.
    pub(super) durable: DiskImage,
    /// The state that readers see, and that survives a process crash.
    pub(super) written: DiskImage,
    /// Log changes that are written but not synced.
    unsynced: VecDeque<(Write, WriteId)>,
    /// Writes that the node has issued, but that the disk has not executed yet.
    queue: VecDeque<(Write, WriteId)>,
}

impl Disk {
    pub(super) fn from_image(image: DiskImage) -> Self {
        Self { durable: image.clone(), written: image, ..Self::default() }
    }

    /// Makes a change that is durable at once, ahead of the queued writes.
    pub(super) fn change_durably(&mut self, change: impl Fn(&mut DiskImage)) {
        change(&mut self.durable);
        change(&mut self.written);
    }

    pub(super) fn enqueue(&mut self, write: Write, write_id: WriteId) {
        self.queue.push_back((write, write_id));
    }

    /// Returns whether the next queued write is a metadata save.
    pub(super) fn is_next_write_meta(&self) -> bool {
        matches!(self.queue.front(), Some((Write::Meta(_), _)))
    }

    /// If the next queued write is a metadata save, syncs the log and then persists the metadata.
    pub(super) fn finish_meta_save(&mut self) -> Option<WriteId> {
        let (save, write_id) =
            self.queue.pop_front_if(|(write, _)| matches!(write, Write::Meta(_)))?;
        self.sync();
        self.durable.execute(&save);
        self.written.execute(&save);
        Some(write_id)
    }

    /// Returns the next queued write if it is a log change.
    pub(super) fn next_log_change(&self) -> Option<&Write> {
        self.queue.front().map(|(write, _)| write).filter(|_| !self.is_next_write_meta())
    }

    /// Writes the next log change without syncing it. Returns `false` if there is none.
    pub(super) fn write_next_change(&mut self) -> bool {
        if self.next_log_change().is_none() {
            return false;
        }
        let Some((write, write_id)) = self.queue.pop_front() else { return false };
        self.written.execute(&write);
        self.unsynced.push_back((write, write_id));
        true
    }

    /// Makes all written changes durable. Returns the ID of the last one.
    pub(super) fn sync(&mut self) -> Option<WriteId> {
        let mut last_write_id = None;
        for (write, write_id) in self.unsynced.drain(..) {
            self.durable.execute(&write);
            last_write_id = Some(write_id);
        }
        last_write_id
    }

    /// Returns the contents after a crash: the durable state plus the first `surviving_writes`
    /// unsynced writes. If `keeps_meta` is set and a metadata save is next, all unsynced writes and
    /// that save survive.
    pub(super) fn crash(&mut self, surviving_writes: usize, keeps_meta: bool) -> DiskImage {
        let keeps_meta = keeps_meta && self.is_next_write_meta();
        let surviving_writes = if keeps_meta { self.unsynced.len() } else { surviving_writes };
        let mut image = self.durable.clone();
        self.unsynced.iter().take(surviving_writes).for_each(|(write, _)| image.execute(write));
        self.queue
            .front()
            .filter(|_| keeps_meta)
            .into_iter()
            .for_each(|(save, _)| image.execute(save));
        image
    }

    /// Returns the number of log changes that are written but not synced.
    pub(super) fn unsynced_count(&self) -> usize {
        self.unsynced.len()
    }
}

/// Returns metadata with this term and vote.
pub(super) fn meta_with_vote(term: u64, candidate: Option<&PeerId>) -> RaftMeta {
    let mut meta = RaftMeta::new(Term(term), candidate.cloned());
    meta.start_method = Some(StartMethod::Start);
    meta
}
