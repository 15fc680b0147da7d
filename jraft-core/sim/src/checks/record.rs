//! What a node wrote to its disk, and which part of that is durable: no loss of power can undo it.

use std::collections::VecDeque;
use std::ffi::OsStr;
use std::path::Path;

use jraft_core::PeerId;
use jraft_core::storage::{LogEntry, LogId, LogIndex, RaftMeta, StorageError, Term};
use jraft_storage::sim_disk::SimDisk;

use super::disk_log::{Change, DiskLog, Part};
use crate::sim::storage::log::{log_dir, meta_dir};
use crate::sim::storage::snapshots::snapshot_dir;

/// An entry, as far as checks look at it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// Where it stands.
    pub id: LogId,
    /// A hash of its kind, its members and its payload.
    pub hash: u64,
}

impl Mark {
    /// The mark of an entry.
    pub fn of(entry: &LogEntry) -> Self {
        let mut hash = entry.kind as u64 ^ 0xcbf2_9ce4_8422_2325;
        for piece in entry.data.chunks(8) {
            let mut word = [0; 8];
            word[..piece.len()].copy_from_slice(piece);
            hash = (hash ^ u64::from_le_bytes(word)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            hash ^= hash >> 29;
        }
        if let Some(conf) = &entry.conf {
            let lists = [&conf.peers, &conf.old_peers, &conf.learners, &conf.old_learners];
            for list in lists {
                hash = (hash ^ list.len() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
                let peers = list.iter().map(PeerId::checksum);
                hash = peers.fold(hash, |hash, peer| hash.rotate_left(7) ^ peer);
            }
        }
        Self { id: entry.id, hash: hash ^ entry.data.len() as u64 }
    }
}

/// What the record needs to know from a disk.
pub trait Floor: Send {
    /// Whether all changes of a file or a directory are durable, up to this operation of the disk.
    fn keeps(&self, of: &Path, op: u64) -> bool;
}

impl Floor for SimDisk {
    fn keeps(&self, of: &Path, op: u64) -> bool {
        // Files are prepared for later, and hold nothing yet; with a full disk they stay as they are.
        let is_used = |path: &Path| {
            let kind = path.extension().and_then(OsStr::to_str);
            !matches!(kind, Some("new" | "spare" | "tmp"))
        };
        op < self.unsynced_floor(of) || op < self.unsynced_floor_of(of, is_used)
    }
}

/// A change of a disk that has become durable.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Durable<'a> {
    /// The log has these entries, too.
    LogAdded(&'a [Mark]),
    /// The log has nothing behind this entry.
    LogCut(LogIndex),
    /// The log has nothing before this entry.
    LogCompacted(LogIndex),
    /// The log is empty, and goes on with this entry.
    LogReset(LogIndex),
    /// Term and vote.
    Meta(&'a RaftMeta),
    /// There is a snapshot that ends here.
    Snapshot(LogId),
}

type Listener = Box<dyn FnMut(Durable<'_>) + Send>;

/// A change, and the operation of the disk that completed it, if it is complete.
type Pending<T> = (T, Option<u64>);

/// What a copy of the disk holds. A change that was under way may be in it.
#[derive(Default)]
pub struct Copied {
    log: DiskLog,
    changes: VecDeque<Pending<Change>>,
    meta: Option<RaftMeta>,
    metas: VecDeque<Pending<RaftMeta>>,
    snapshot: LogId,
    snapshots: VecDeque<Pending<LogId>>,
}

impl Copied {
    /// The last entry that may be in it.
    pub fn last(&self) -> LogIndex {
        let mut log = self.log.clone();
        self.changes.iter().for_each(|(change, _)| change.carry_out(&mut log));
        log.part().last().max(self.log.part().last()).max(self.snapshot.index)
    }
}

fn unfinished<T: Clone>(pending: &VecDeque<Pending<T>>) -> VecDeque<Pending<T>> {
    pending.iter().map(|(change, _)| (change.clone(), None)).collect()
}

/// The record of one node's disk. It outlives the processes of the node.
pub struct Record {
    disk: Box<dyn Floor>,
    /// Machines never lose power in this run, so the log is durable as soon as the operating system has it.
    kills_only: bool,
    durable: DiskLog,
    pending: VecDeque<Pending<Change>>,
    meta: Option<RaftMeta>,
    meta_pending: VecDeque<Pending<RaftMeta>>,
    /// The term that the node read at its last start.
    found_term: Term,
    /// All terms and votes that were ever durable. An answer may leave when a newer term is durable already.
    metas: Vec<RaftMeta>,
    /// The last entry of the newest snapshot.
    snapshot: LogId,
    /// Snapshots that were published, or almost, and may be lost.
    snapshots_pending: VecDeque<Pending<LogId>>,
    /// The newest snapshot may be damaged. Then an older one may be found, or none.
    damaged: bool,
    /// The last start found less than the node had written.
    torn: bool,
    /// A write or a sync of the present process failed.
    failed: bool,
    /// The node was told about it.
    told: bool,
    trouble: Option<String>,
    /// Is told about each change when it is durable.
    listener: Option<Listener>,
}

impl Record {
    /// The record of an empty disk.
    pub fn new(disk: impl Floor + 'static) -> Self {
        Self {
            disk: Box::new(disk),
            kills_only: false,
            durable: DiskLog::default(),
            pending: VecDeque::new(),
            meta: None,
            meta_pending: VecDeque::new(),
            found_term: Term::ZERO,
            metas: Vec::new(),
            snapshot: LogId::NONE,
            snapshots_pending: VecDeque::new(),
            damaged: false,
            torn: false,
            failed: false,
            told: false,
            trouble: None,
            listener: None,
        }
    }

    /// From now on tells `listener` of each change as soon as it is durable, in the order of the changes.
    pub fn listen(&mut self, listener: impl FnMut(Durable<'_>) + Send + 'static) {
        self.listener = Some(Box::new(listener));
    }

    /// The listener wants to know at once. Without one, `settle` is called when a check asks.
    fn tell(&mut self) {
        if self.listener.is_some() {
            self.settle();
        }
    }

    /// From now on only processes die, and machines keep their power.
    pub const fn kills_only(&mut self) {
        self.kills_only = true;
    }

    /// The process is dead. The next one uses this handle of the disk.
    pub fn died(&mut self, disk: impl Floor + 'static) {
        self.disk = Box::new(disk);
        (self.failed, self.told) = (false, false);
    }

    /// A new process starts. Failures of the old one no longer count.
    pub const fn started(&mut self) {
        (self.failed, self.told) = (false, false);
    }

    /// What a copy of the disk holds that is made now.
    pub fn copy(&mut self) -> Copied {
        self.settle();
        Copied {
            log: self.durable.clone(),
            changes: unfinished(&self.pending),
            meta: self.meta.clone(),
            metas: unfinished(&self.meta_pending),
            snapshot: self.snapshot,
            snapshots: unfinished(&self.snapshots_pending),
        }
    }

    /// The disk holds this now. The votes that were durable are remembered.
    pub fn replaced(&mut self, by: Copied) {
        (self.durable, self.pending) = (by.log, by.changes);
        (self.meta, self.meta_pending) = (by.meta, by.metas);
        (self.snapshot, self.snapshots_pending) = (by.snapshot, by.snapshots);
    }

    /// In a few words, for a person.
    pub fn describe(&mut self) -> String {
        let (first, kept) = (self.durable_log().first, self.durable_log().marks.len());
        let pending: Vec<String> =
            self.pending.iter().map(|(change, op)| format!("{change}, op {op:?}")).collect();
        let (all, snapshot) = (self.durable.part().marks.len(), self.snapshot);
        format!("{kept} of {all} durable from {first} on, snapshot {snapshot}, then {pending:?}")
    }

    /// The violation that was found, if there is one.
    pub const fn take_trouble(&mut self) -> Option<String> {
        self.trouble.take()
    }

    /// Whether the present process was told that a write or a sync failed.
    pub const fn told(&self) -> bool {
        self.told
    }

    /// The node is told how a write or a sync ended. A full disk is no failure.
    pub fn tells(&mut self, result: &Result<(), StorageError>) {
        self.told |= result.as_ref().is_err_and(|error| !error.is_full());
    }

    /// Whether the last start found less than all that had been written.
    pub const fn torn(&self) -> bool {
        self.torn
    }

    /// The log handed these to the disk.
    pub fn log_appends(&mut self, entries: &[LogEntry]) {
        let marks = entries.iter().map(Mark::of).collect();
        self.pending.push_back((Change::Append(marks), None));
    }

    /// The log removes all entries behind `last_kept`.
    pub fn log_truncates(&mut self, last_kept: LogIndex) {
        self.pending.push_back((Change::CutBehind(last_kept), None));
    }

    /// The log removes all entries before `first_kept`.
    pub fn log_compacts(&mut self, first_kept: LogIndex) {
        self.pending.push_back((Change::CutBefore(first_kept), None));
    }

    /// The log removes all entries, and goes on with `next`.
    pub fn log_resets(&mut self, next: LogIndex) {
        self.pending.push_back((Change::Reset(next), None));
    }

    /// The disk was full: of the last change only the first `taken` entries were written.
    pub fn log_refused(&mut self, taken: usize) {
        if let Some((Change::Append(marks), _)) = self.pending.back_mut()
            && taken > 0
        {
            marks.truncate(taken);
        } else {
            self.pending.pop_back();
        }
    }

    /// The last change of the log failed. It never becomes durable.
    pub fn log_failed(&mut self) {
        self.failed = true;
    }

    /// The log says that the operating system has all of it; `op` is the last operation of the disk.
    pub fn log_flushed(&mut self, op: u64, result: &Result<(), StorageError>) {
        if self.kills_only {
            self.log_synced(op, result);
        }
    }

    /// The log says that all of it is durable; `op` is the last operation of the disk.
    pub fn log_synced(&mut self, op: u64, result: &Result<(), StorageError>) {
        self.failed |= result.is_err();
        if self.failed {
            return;
        }
        self.pending.iter_mut().for_each(|(_, complete)| *complete = complete.or(Some(op)));
        self.tell();
    }

    /// A node found this log on its disk (I-15, I-16).
    pub fn log_opened(&mut self, found: &DiskLog, op: u64) {
        self.settle();
        self.torn = self.written() != *found;
        if self.torn && !self.could_be_left(found) {
            let (found, kept) = (found.part(), self.describe());
            let text = format!(
                "I-15: found entries {} to {}, which no crash could leave of {kept}",
                found.first,
                found.last()
            );
            self.trouble.get_or_insert(text);
        }
        self.pending.clear();
        self.pending.push_back((Change::Found(found.clone()), Some(op)));
        self.tell();
    }

    /// The log with all changes, durable or not.
    pub fn written(&self) -> DiskLog {
        let mut log = self.durable.clone();
        self.pending.iter().for_each(|(change, _)| change.carry_out(&mut log));
        log
    }

    /// Whether a crash could leave this log: some of the pending changes are there, the last of them perhaps in part.
    fn could_be_left(&self, found: &DiskLog) -> bool {
        let mut log = self.durable.clone();
        for (change, _) in &self.pending {
            if log == *found {
                return true;
            }
            let before = log.part().last();
            change.carry_out(&mut log);
            let last = found.part().last();
            let part = matches!(change, Change::Append(_))
                && (before..log.part().last()).contains(&last)
                && log.part().within(log.part().first, last) == found.part();
            if part {
                return true;
            }
        }
        log == *found
    }

    /// Term and vote are about to be saved.
    pub fn meta_saving(&mut self, meta: &RaftMeta) {
        self.meta_pending.push_back((meta.clone(), None));
    }

    /// They are saved, as the storage says; `op` is the last operation of the disk.
    pub fn meta_saved(&mut self, op: u64, result: &Result<(), StorageError>) {
        match result {
            Ok(()) => {
                if let Some((_, complete)) = self.meta_pending.back_mut() {
                    *complete = Some(op);
                }
            }
            Err(error) if error.is_full() => drop(self.meta_pending.pop_back()),
            Err(_) => self.failed = true,
        }
        self.tell();
    }

    /// A node found these on its disk.
    pub fn meta_loaded(&mut self, found: Option<&RaftMeta>, op: u64) {
        self.settle();
        self.found_term = found.map(|meta| meta.term).unwrap_or_default();
        let known = self.meta.as_ref() == found
            || self.meta_pending.iter().any(|(pending, _)| Some(pending) == found);
        if !known {
            let text = format!("I-15: found {found:?}, durable was {:?}", self.meta);
            self.trouble.get_or_insert(text);
        }
        self.meta_pending.clear();
        if let Some(found) = found {
            self.meta_pending.push_back((found.clone(), Some(op)));
        }
        self.tell();
    }

    /// The term that the node read at its last start.
    pub const fn found_term(&self) -> Term {
        self.found_term
    }

    /// Moves pending changes that are durable by now to the durable state.
    fn settle(&mut self) {
        while let Some((change, Some(op))) = self.pending.front() {
            if !self.kills_only && !self.disk.keeps(&log_dir(), *op) {
                break;
            }
            if let Some(listener) = &mut self.listener {
                change.tell(&self.durable, listener);
            }
            change.carry_out(&mut self.durable);
            self.pending.pop_front();
        }
        self.settle_snapshots();
        while let Some((meta, Some(op))) = self.meta_pending.front() {
            if !self.disk.keeps(&meta_dir(), *op) {
                break;
            }
            if self.meta.as_ref() != Some(meta) {
                if let Some(listener) = &mut self.listener {
                    listener(Durable::Meta(meta));
                }
                self.metas.push(meta.clone());
            }
            self.meta = Some(meta.clone());
            self.meta_pending.pop_front();
        }
    }

    /// The term of the durable entry at `index`, or of the last entry of the durable snapshot; `Term::ZERO` at index 0.
    pub fn durable_term(&mut self, index: LogIndex) -> Option<Term> {
        if index == LogIndex::ZERO {
            return Some(Term::ZERO);
        }
        let entry = self.durable_log().get(index).map(|mark| mark.id);
        let end = Some(self.snapshot).filter(|end| end.index == index);
        entry.or(end).map(|id| id.term)
    }

    /// The durable log, without entries that a pending change may remove.
    pub fn durable_log(&mut self) -> Part<'_> {
        self.settle();
        self.pending.iter().fold(self.durable.part(), |log, (change, _)| change.keeps(log))
    }

    /// A snapshot that ends at `last` is complete. It may be published from now on.
    pub fn snapshot_sealed(&mut self, last: LogId) {
        self.snapshots_pending.push_back((last, None));
    }

    /// It is published, as the storage says; `op` is the last operation of the disk.
    pub fn snapshot_published(&mut self, op: u64) {
        if let Some((_, complete)) = self.snapshots_pending.back_mut() {
            *complete = Some(op);
        }
        self.tell();
    }

    /// The disk is damaged.
    pub const fn damaged(&mut self) {
        self.damaged = true;
    }

    /// A node found on its disk that its newest snapshot ends here.
    pub fn snapshot_opened(&mut self, found: LogId, op: u64) {
        self.settle();
        let pending = self.snapshots_pending.iter().any(|(pending, _)| *pending == found);
        let is_older = found.index < self.snapshot.index && std::mem::take(&mut self.damaged);
        if found != self.snapshot && !pending && !is_older {
            let text =
                format!("I-15: found a snapshot up to {found}, durable was {}", self.snapshot);
            self.trouble.get_or_insert(text);
        }
        self.snapshots_pending.clear();
        self.snapshots_pending.push_back((found, Some(op)));
        self.tell();
    }

    fn settle_snapshots(&mut self) {
        let is_durable =
            |(_, op): &Pending<LogId>| op.is_some_and(|op| self.disk.keeps(&snapshot_dir(), op));
        let Some(newest) = self.snapshots_pending.iter().rposition(is_durable) else { return };
        let (last, _) = self.snapshots_pending[newest];
        // Those before it were not completed, or it replaces them.
        self.snapshots_pending.drain(..=newest);
        if let Some(listener) = self.listener.as_mut().filter(|_| last != self.snapshot) {
            listener(Durable::Snapshot(last));
        }
        self.snapshot = last;
    }

    /// The last entry of the newest durable snapshot.
    pub fn durable_snapshot(&mut self) -> LogId {
        self.settle();
        self.snapshot
    }

    /// The last entry that is durable, in the log or in the snapshot.
    pub fn durable_last(&mut self) -> LogIndex {
        let snapshot = self.durable_snapshot().index;
        self.durable_log().last().max(snapshot)
    }

    /// The durable term and vote.
    pub fn durable_meta(&mut self) -> RaftMeta {
        self.settle();
        self.meta.clone().unwrap_or_default()
    }

    /// The durable term.
    pub fn durable_meta_term(&mut self) -> Term {
        self.settle();
        self.meta.as_ref().map(|meta| meta.term).unwrap_or_default()
    }

    /// Whether this vote is durable, or was until a newer term replaced it or the disk was lost: what it has decided then stays so.
    pub fn was_durable(&mut self, term: Term, vote: &PeerId) -> bool {
        self.settle();
        self.metas.iter().any(|meta| meta.term == term && meta.voted_for.as_ref() == Some(vote))
    }
}

#[cfg(test)]
mod tests;
