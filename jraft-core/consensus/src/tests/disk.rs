//! A simulated disk for one node. Writes become durable only when the test syncs them.

use std::collections::VecDeque;

use jraft_spi::message::StartMethod;
use jraft_spi::storage::{RaftMeta, ReadLimit, Recovered};
use jraft_spi::{LogEntry, LogIndex, PeerId, Term};

use crate::effect::{LogChange, Write};
use crate::ids::WriteId;

/// The contents of a disk.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct DiskImage {
    pub(super) meta: RaftMeta,
    pub(super) log: Vec<LogEntry>,
}

impl DiskImage {
    /// Returns the result of recovering this log at startup.
    pub(super) fn recovered(&self) -> Recovered {
        let mut recovered = Recovered::empty();
        self.log.iter().for_each(|entry| recovered.push(entry));
        recovered
    }

    pub(super) fn last(&self) -> LogIndex {
        LogIndex(self.log.len() as u64)
    }

    pub(super) fn term_at(&self, index: LogIndex) -> Option<Term> {
        match index.0.checked_sub(1) {
            None => Some(Term::ZERO),
            Some(position) => self.log.get(position as usize).map(|entry| entry.id.term),
        }
    }

    /// Reads entries starting at `from`, as the read worker would.
    pub(super) fn read(&self, from: LogIndex, limit: ReadLimit) -> Vec<LogEntry> {
        let (mut bytes, mut entries) = (0, Vec::new());
        for entry in self.log.iter().skip(from.prev().0 as usize).take(limit.entries) {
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
            Write::Meta(meta) => self.meta = meta.clone(),
            Write::Log(LogChange::Append(slice)) => {
                assert_eq!(slice.first(), self.last().next(), "appends must be contiguous");
                self.log.extend_from_slice(slice.entries());
            }
            Write::Log(LogChange::TruncateSuffix(last_kept)) => {
                assert!(
                    *last_kept <= self.last(),
                    "a truncation must not be beyond the end of the log"
                );
                self.log.truncate(last_kept.0 as usize);
            }
            Write::Log(LogChange::Reset(next)) => panic!("log reset to {next} without a snapshot"),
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
