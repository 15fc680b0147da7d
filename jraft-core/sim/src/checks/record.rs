//! Tracks what a node wrote to its disk and which part is durable, meaning that it survives power
//! loss.

use std::collections::VecDeque;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use jraft_core::storage::{LogEntry, RaftMeta, StorageError};
use jraft_core::{LogId, LogIndex, PeerId, Term};
use jraft_storage::sim_disk::SimDisk;

use super::disk_log::{Change, DiskLog, Fingerprint, LogSlice};

/// The data directory of each node, on its own disk.
pub const DATA_DIR: &str = "/data";
/// The log of all groups of a node.
pub const LOG_DIR: &str = "/data/log";

/// The durability information that a [`DurabilityTracker`] needs from a disk.
pub trait Durability: Send {
    /// Returns whether all changes to the file or directory `target`, up to and including disk
    /// operation number `op`, are durable.
    fn is_durable(&self, target: &Path, op: u64) -> bool;
}

impl Durability for SimDisk {
    fn is_durable(&self, target: &Path, op: u64) -> bool {
        // Ignore preallocated and temporary files. They hold no data yet, and a full disk can leave
        // them unsynced. Also ignore quarantined snapshots, which are never read again.
        let holds_data = |path: &Path| {
            let kind = path.extension().and_then(OsStr::to_str);
            !matches!(kind, Some("new" | "spare" | "tmp"))
                && !path.iter().any(|part| part.to_string_lossy().starts_with("damaged_"))
        };
        // The first comparison is only a fast path that avoids examining each file.
        op < self.oldest_unsynced_op_under(target)
            || op < self.oldest_unsynced_op_matching(target, holds_data)
    }
}

/// A change that is not known to be durable yet, and the number of the last disk operation that the
/// change needs. The number is `None` until the storage reports that the change is complete.
type Pending<T> = (T, Option<u64>);

/// A member's durable state on a disk or in a backup, and the changes that may not be durable.
#[derive(Default)]
pub struct DiskContents {
    /// The random ID that the log storage reported when it was last opened.
    directory_id: u64,
    /// The log after all durable changes. It includes entries that a pending change may remove.
    log: DiskLog,
    log_pending: VecDeque<Pending<Change>>,
    meta: Option<RaftMeta>,
    meta_pending: VecDeque<Pending<RaftMeta>>,
    /// The last entry of the newest durable snapshot.
    snapshot: LogId,
    /// The last entry of each snapshot that is completely written (sealed) but not durable yet.
    snapshots_pending: VecDeque<Pending<LogId>>,
}

impl DiskContents {
    /// Returns the incarnation that owns the contents. An ID in the metadata overrides that of the
    /// directory.
    fn incarnation(&self) -> u64 {
        match &self.meta {
            Some(meta) if meta.incarnation != 0 => meta.incarnation,
            _ => self.directory_id,
        }
    }

    fn to_archived(&self) -> ArchivedLog {
        ArchivedLog {
            incarnation: self.incarnation(),
            log: self.log.clone(),
            snapshot: self.snapshot,
        }
    }

    /// Returns the highest index that the disk may contain.
    pub fn max_last_index(&self) -> LogIndex {
        let written = self.written_log().as_slice().last();
        written.max(self.log.as_slice().last()).max(self.snapshot.index)
    }

    fn written_log(&self) -> DiskLog {
        let mut log = self.log.clone();
        for (change, _) in &self.log_pending {
            change.apply(&mut log);
        }
        log
    }
}

/// What was durable when a directory was replaced or corrupted, or got a new incarnation.
pub struct ArchivedLog {
    /// The incarnation that had persisted it.
    pub incarnation: u64,
    /// The durable log.
    pub log: DiskLog,
    /// The last entry of the durable snapshot.
    pub snapshot: LogId,
}

/// Copies the pending changes and marks them as incomplete, so that none counts as durable.
fn as_incomplete<T: Clone>(pending: &VecDeque<Pending<T>>) -> VecDeque<Pending<T>> {
    pending.iter().map(|(change, _)| (change.clone(), None)).collect()
}

/// Tracks the writes of one member to its node's disk. It outlives the node's processes.
///
/// In its methods, `op` is the number of the last disk operation at the time of the call.
pub struct DurabilityTracker {
    disk: Box<dyn Durability>,
    /// The directory of the member's snapshots.
    pub snapshot_dir: PathBuf,
    /// Whether crashes in this run only kill processes. Without power loss, the log is durable as
    /// soon as it is flushed to the operating system.
    assumes_no_power_loss: bool,
    contents: DiskContents,
    /// The term that the node recovered at its last start.
    recovered_term: Term,
    /// Every term and vote that was ever durable, with the incarnation that persisted it. A node
    /// may send a vote response after it has already persisted a newer term.
    meta_history: Vec<(u64, RaftMeta)>,
    /// An acknowledgement can reach the leader after the disk has lost the entry.
    archived_logs: Vec<ArchivedLog>,
    /// Whether a fault may have destroyed data since the member last changed its incarnation.
    may_have_unreported_loss: bool,
    /// Whether the newest snapshot may be corrupt, so that recovery may find an older one or none.
    snapshot_may_be_corrupt: bool,
    /// Whether a file is corrupt, so that the next start may not recover all durable data.
    may_lose_data: bool,
    /// Whether the last start recovered less than the node had written.
    lost_writes_on_restart: bool,
    /// Whether a write or fsync of the current process failed, even if the process has not received
    /// the error yet.
    has_write_failed: bool,
    /// Whether a write or fsync error has been returned to the current process.
    has_received_disk_error: bool,
    violation: Option<String>,
}

impl DurabilityTracker {
    /// Creates a tracker for an empty disk.
    pub fn new(disk: impl Durability + 'static) -> Self {
        Self {
            disk: Box::new(disk),
            snapshot_dir: PathBuf::new(),
            assumes_no_power_loss: false,
            contents: DiskContents::default(),
            recovered_term: Term::ZERO,
            meta_history: Vec::new(),
            archived_logs: Vec::new(),
            may_have_unreported_loss: false,
            snapshot_may_be_corrupt: false,
            may_lose_data: false,
            lost_writes_on_restart: false,
            has_write_failed: false,
            has_received_disk_error: false,
            violation: None,
        }
    }

    /// Declares that crashes only kill processes, without power loss.
    pub const fn assume_no_power_loss(&mut self) {
        self.assumes_no_power_loss = true;
    }

    /// Forgets the failures of the log, when the member starts or stops.
    pub const fn clear_failures(&mut self) {
        self.has_write_failed = false;
        self.has_received_disk_error = false;
    }

    /// Returns the contents of a backup taken now.
    pub fn backup(&mut self) -> DiskContents {
        self.advance_durable();
        DiskContents {
            directory_id: self.contents.directory_id,
            log: self.contents.log.clone(),
            log_pending: as_incomplete(&self.contents.log_pending),
            meta: self.contents.meta.clone(),
            meta_pending: as_incomplete(&self.contents.meta_pending),
            snapshot: self.contents.snapshot,
            snapshots_pending: as_incomplete(&self.contents.snapshots_pending),
        }
    }

    /// Replaces the disk's contents. The history of durable votes is retained.
    pub fn replace_contents(&mut self, contents: DiskContents) {
        self.contents = contents;
    }

    /// Records the ID of the directory, which the log storage reports when it is opened.
    pub const fn set_directory_id(&mut self, directory_id: u64) {
        self.contents.directory_id = directory_id;
    }

    /// Returns the incarnation that is durable on the disk.
    pub fn incarnation(&mut self) -> u64 {
        self.advance_durable();
        self.contents.incarnation()
    }

    /// Keeps a copy of what is durable now. Call this before a fault destroys any of it.
    pub fn archive_log(&mut self) {
        self.advance_durable();
        self.archived_logs.push(self.contents.to_archived());
        self.may_have_unreported_loss = true;
    }

    /// Returns what was durable before each data loss and each change of the incarnation.
    pub fn archived_logs(&self) -> &[ArchivedLog] {
        &self.archived_logs
    }

    /// Returns whether the member has had another incarnation than its current one.
    pub fn has_changed_incarnation(&mut self) -> bool {
        let current = self.incarnation();
        self.archived_logs.iter().any(|archived| archived.incarnation != current)
    }

    /// Returns a short description for failure messages.
    pub fn describe(&mut self) -> String {
        let durable = self.durable_log();
        let first = durable.first;
        let durable_count = durable.fingerprints.len();
        let pending: Vec<String> = self
            .contents
            .log_pending
            .iter()
            .map(|(change, op)| format!("{change}, op {op:?}"))
            .collect();
        let total = self.contents.log.as_slice().fingerprints.len();
        let snapshot = self.contents.snapshot;
        format!(
            "{durable_count} of {total} entries durable from index {first}, snapshot \
             {snapshot}, pending {pending:?}"
        )
    }

    /// Takes the violation detected during recovery, if any.
    pub const fn take_violation(&mut self) -> Option<String> {
        self.violation.take()
    }

    /// Returns whether the current process has received a write or fsync error.
    pub const fn has_received_disk_error(&self) -> bool {
        self.has_received_disk_error
    }

    /// Records that the result of a write or fsync was returned to the node. Any error except a
    /// full disk sets `has_received_disk_error`.
    pub fn on_result_returned_to_node(&mut self, result: &Result<(), StorageError>) {
        self.has_received_disk_error |= result.as_ref().is_err_and(|error| !error.is_full());
    }

    /// Returns whether the last start recovered less than had been written.
    pub const fn lost_writes_on_restart(&self) -> bool {
        self.lost_writes_on_restart
    }

    /// Records an append.
    pub fn on_log_appended(&mut self, entries: &[LogEntry]) {
        let fingerprints = entries.iter().map(Fingerprint::from_entry).collect();
        self.contents.log_pending.push_back((Change::Append(fingerprints), None));
    }

    /// Records the truncation of all entries after `last_kept`.
    pub fn on_log_truncated(&mut self, last_kept: LogIndex) {
        self.contents.log_pending.push_back((Change::TruncateAfter(last_kept), None));
    }

    /// Records the compaction of all entries before `first_kept`.
    pub fn on_log_compacted(&mut self, first_kept: LogIndex) {
        self.contents.log_pending.push_back((Change::CompactBefore(first_kept), None));
    }

    /// Records a log reset. The next entry has index `next`.
    pub fn on_log_reset(&mut self, next: LogIndex) {
        self.contents.log_pending.push_back((Change::Reset(next), None));
    }

    /// Records that the last log change failed because the disk was full. If it was an append, its
    /// first `written_count` entries were still written.
    pub fn on_disk_full(&mut self, written_count: usize) {
        if let Some((Change::Append(fingerprints), _)) = self.contents.log_pending.back_mut()
            && written_count > 0
        {
            fingerprints.truncate(written_count);
        } else {
            self.contents.log_pending.pop_back();
        }
    }

    /// Records that the last log change failed. That change never becomes durable.
    pub fn on_log_failed(&mut self) {
        self.has_write_failed = true;
    }

    /// Records a flush to the operating system. `op` is the number of the last disk operation.
    pub fn on_log_flushed(&mut self, op: u64, result: &Result<(), StorageError>) {
        if self.assumes_no_power_loss {
            self.on_log_synced(op, result);
        }
    }

    /// Records that the log storage finished an fsync. `op` is the number of the last disk
    /// operation.
    pub fn on_log_synced(&mut self, op: u64, result: &Result<(), StorageError>) {
        self.has_write_failed |= result.is_err();
        if self.has_write_failed {
            return;
        }
        let log = self.contents.log_pending.iter_mut().map(|(_, completed_by)| completed_by);
        let meta = self.contents.meta_pending.iter_mut().map(|(_, completed_by)| completed_by);
        for completed_by in log.chain(meta) {
            completed_by.get_or_insert(op);
        }
    }

    /// Records the recovered log, and checks that a crash could have produced it from the recorded
    /// writes (`crash_recovery`, `verified_reads`).
    pub fn on_log_opened(&mut self, recovered: &DiskLog, op: u64) {
        self.advance_durable();
        // A member that reopens its log in the same process sees writes that the engine only
        // buffers, and that the next fsync completes.
        let is_buffered = self.contents.log_pending.back().is_some_and(|(_, op)| op.is_none());
        if self.may_lose_data {
            // Guarantee: "Corrupt entries that a snapshot covers are not a data loss". The storage
            // may drop them, and `index_order` checks that a snapshot covers them.
            self.on_log_compacted(recovered.as_slice().first);
        }

        self.lost_writes_on_restart = self.written_log() != *recovered;
        if self.lost_writes_on_restart && !self.is_valid_after_crash(recovered) {
            let recovered = recovered.as_slice();
            let description = self.describe();
            let violation = format!(
                "crash_recovery: recovered entries {} to {}, which no crash could produce from \
                 this state: {description}",
                recovered.first,
                recovered.last()
            );
            self.violation.get_or_insert(violation);
        }

        // Such a member also sees compactions that are not durable.
        let is_compaction = |(change, _): &(Change, _)| matches!(change, Change::CompactBefore(_));
        if self.lost_writes_on_restart
            || !(is_buffered || self.contents.log_pending.iter().all(is_compaction))
        {
            self.contents.log_pending = [(Change::Recovered(recovered.clone()), Some(op))].into();
        }
    }

    /// Records the log that remains after the storage has reported data loss. A crash alone must
    /// not cause such a report (`detected_corruption`).
    pub fn on_log_opened_with_loss(&mut self, recovered: &DiskLog, loss: &str, op: u64) {
        self.advance_durable();
        if !self.may_lose_data {
            self.violation.get_or_insert_with(|| {
                format!("detected_corruption: no file is corrupt, but: {loss}")
            });
        }
        self.contents.log_pending = [(Change::Recovered(recovered.clone()), Some(op))].into();
    }

    /// Records whether a file is corrupt.
    pub fn set_may_lose_data(&mut self, may_lose_data: bool) {
        self.advance_durable();
        self.may_lose_data = may_lose_data;
    }

    /// Returns the fingerprint of the entry `id`, if it is durable or was written later.
    pub fn written_entry(&self, id: LogId) -> Option<Fingerprint> {
        let pending = self.contents.log_pending.iter().filter_map(|(change, _)| match change {
            Change::Append(entries) => entries.iter().find(|entry| entry.id == id),
            Change::Recovered(log) => log.as_slice().get(id.index),
            _ => None,
        });
        let durable = self.contents.log.as_slice().get(id.index);
        durable.into_iter().chain(pending).find(|entry| entry.id == id).copied()
    }

    /// Returns the log with all changes applied, durable or not.
    pub fn written_log(&self) -> DiskLog {
        self.contents.written_log()
    }

    /// Returns whether `recovered` equals the durable log with a prefix of the pending changes
    /// applied. If the last applied change is an append, it may be partial. After corruption, the
    /// oldest entries may be missing.
    fn is_valid_after_crash(&self, recovered: &DiskLog) -> bool {
        let first = if self.may_lose_data { recovered.as_slice().first } else { LogIndex::ZERO };
        let matches =
            |log: &DiskLog, last| log.as_slice().range(first, last) == recovered.as_slice();
        let mut log = self.contents.log.clone();
        for (change, _) in &self.contents.log_pending {
            let previous_last = log.as_slice().last();
            if matches(&log, previous_last) {
                return true;
            }
            change.apply(&mut log);
            let last = recovered.as_slice().last();
            let is_partial_append = matches!(change, Change::Append(_))
                && (previous_last..log.as_slice().last()).contains(&last);
            if is_partial_append && matches(&log, last) {
                return true;
            }
        }
        matches(&log, log.as_slice().last())
    }

    /// Records that the term and vote were written to the log.
    pub fn on_meta_written(&mut self, meta: &RaftMeta) {
        self.contents.meta_pending.push_back((meta.clone(), None));
    }

    /// Returns the highest term that was written, durable or not.
    pub fn written_term(&self) -> Term {
        let pending = self.contents.meta_pending.back().map(|(meta, _)| meta);
        pending.or(self.contents.meta.as_ref()).map(|meta| meta.term).unwrap_or_default()
    }

    /// Records the recovered term and vote, and checks that they were either durable or being saved
    /// (`crash_recovery`). If the storage has reported data loss, they may also be older, or
    /// missing. Guarantee: corruption may be "detected as a data loss".
    pub fn on_meta_loaded(&mut self, recovered: Option<&RaftMeta>, has_lost_data: bool, op: u64) {
        self.advance_durable();
        self.recovered_term = recovered.map(|meta| meta.term).unwrap_or_default();
        let was_durable = |meta| self.meta_history.iter().any(|(_, durable)| durable == meta);
        let is_known = self.contents.meta.as_ref() == recovered
            || has_lost_data && recovered.is_none_or(was_durable)
            || self.contents.meta_pending.iter().any(|(pending, _)| Some(pending) == recovered);
        let last = self.written_log().as_slice().fingerprints.last().map(|entry| entry.id);
        if !is_known {
            let violation = format!(
                "crash_recovery: recovered {recovered:?}, but {:?} was durable",
                self.contents.meta
            );
            self.violation.get_or_insert(violation);
        } else if let Some(last) = last.filter(|last| last.term > self.recovered_term)
            && !has_lost_data
        {
            self.violation
                .get_or_insert_with(|| format!("crash_recovery: recovered {last} before its term"));
        }

        // A member that restarts in the same process sees a write that the engine only buffers. The
        // start waits for an fsync, which completes that write.
        if let Some((meta, None)) = self.contents.meta_pending.back()
            && Some(meta) == recovered
        {
            return;
        }
        self.contents.meta_pending.clear();
        if let Some(recovered) = recovered {
            self.contents.meta_pending.push_back((recovered.clone(), Some(op)));
        }
    }

    /// Returns the term that the node recovered at its last start.
    pub const fn recovered_term(&self) -> Term {
        self.recovered_term
    }

    /// Moves pending changes that have become durable into the durable state.
    fn advance_durable(&mut self) {
        while let Some((change, Some(op))) = self.contents.log_pending.front() {
            if !self.assumes_no_power_loss && !self.disk.is_durable(LOG_DIR.as_ref(), *op) {
                break;
            }
            change.apply(&mut self.contents.log);
            self.contents.log_pending.pop_front();
        }
        self.advance_durable_snapshots();
        while let Some((meta, Some(op))) = self.contents.meta_pending.front() {
            if !self.disk.is_durable(LOG_DIR.as_ref(), *op) {
                break;
            }
            self.set_durable_meta(meta.clone());
            self.contents.meta_pending.pop_front();
        }
    }

    fn set_durable_meta(&mut self, meta: RaftMeta) {
        if meta.incarnation != 0 && meta.incarnation != self.contents.incarnation() {
            // Otherwise a node could exempt itself from the checks by claiming a data loss. Until
            // it is repaired, each start may detect the same loss again.
            let awaits_repair = !self.archived_logs.is_empty()
                && self.contents.meta.as_ref().is_some_and(|old| old.lost_data);
            let has_fault =
                std::mem::take(&mut self.may_have_unreported_loss) || self.may_lose_data;
            if !has_fault && !awaits_repair {
                let violation = "detected_corruption: a new incarnation, but no data was lost";
                self.violation.get_or_insert_with(|| violation.to_owned());
            }
            self.archived_logs.push(self.contents.to_archived());
        }
        self.contents.meta = Some(meta.clone());
        self.meta_history.push((self.contents.incarnation(), meta));
    }

    /// Returns the term of the entry at `index`, if that entry is in the durable log or is the last
    /// entry of the durable snapshot. Returns `Term::ZERO` for index 0.
    pub fn durable_term_at(&mut self, index: LogIndex) -> Option<Term> {
        if index == LogIndex::ZERO {
            return Some(Term::ZERO);
        }
        let entry = self.durable_log().get(index).map(|fingerprint| fingerprint.id);
        let snapshot_last = Some(self.contents.snapshot).filter(|last| last.index == index);
        entry.or(snapshot_last).map(|id| id.term)
    }

    /// Returns the durable log, excluding entries that a pending change may remove.
    pub fn durable_log(&mut self) -> LogSlice<'_> {
        self.advance_durable();
        self.contents
            .log_pending
            .iter()
            .fold(self.contents.log.as_slice(), |log, (change, _)| change.retained_range(log))
    }

    /// Records that a snapshot up to `last` is complete and may be published.
    pub fn on_snapshot_sealed(&mut self, last: LogId) {
        self.contents.snapshots_pending.push_back((last, None));
    }

    /// Records that the storage published the snapshot, making it the latest one. `op` is the
    /// number of the last disk operation.
    pub fn on_snapshot_published(&mut self, last: LogId, op: u64) {
        if let Some((_, completed_by)) =
            self.contents.snapshots_pending.iter_mut().rfind(|(sealed, _)| *sealed == last)
        {
            *completed_by = Some(op);
        }
    }

    /// Records a corruption or a failed read, so recovery may find an older snapshot once.
    pub const fn mark_corrupt(&mut self) {
        self.snapshot_may_be_corrupt = true;
    }

    /// Records the last entry of the recovered snapshot, and checks that the snapshot was either
    /// durable or pending (`crash_recovery`). An older snapshot is accepted only if the disk is
    /// corrupt. Guarantee: corruption "is harmless, is detected as a data loss, or gives an
    /// error", which `detected_corruption` checks.
    pub fn on_snapshot_opened(&mut self, recovered: LogId, op: u64) {
        self.advance_durable();
        let is_pending = self.contents.snapshots_pending.iter().any(|(last, _)| *last == recovered);
        let is_older_after_corruption = recovered.index < self.contents.snapshot.index
            && std::mem::take(&mut self.snapshot_may_be_corrupt);
        // A fault that had no effect must not excuse the loss of a later snapshot.
        self.snapshot_may_be_corrupt &= self.may_lose_data;
        if recovered != self.contents.snapshot && !is_pending && !is_older_after_corruption {
            let violation = format!(
                "crash_recovery: recovered a snapshot up to {recovered}, but one up to {} was \
                 durable",
                self.contents.snapshot
            );
            self.violation.get_or_insert(violation);
        }
        self.contents.snapshots_pending.clear();
        self.contents.snapshots_pending.push_back((recovered, Some(op)));
    }

    fn advance_durable_snapshots(&mut self) {
        let is_durable = |(_, op): &Pending<LogId>| {
            op.is_some_and(|op| self.disk.is_durable(&self.snapshot_dir, op))
        };
        let Some(newest) = self.contents.snapshots_pending.iter().rposition(is_durable) else {
            return;
        };
        let (last, _) = self.contents.snapshots_pending[newest];
        // Earlier snapshots were either incomplete or are superseded.
        self.contents.snapshots_pending.drain(..=newest);
        self.contents.snapshot = last;
    }

    /// Returns the last entry of the newest durable snapshot.
    pub fn durable_snapshot(&mut self) -> LogId {
        self.advance_durable();
        self.contents.snapshot
    }

    /// Returns the last index that is durable in the log or the snapshot.
    pub fn durable_last_index(&mut self) -> LogIndex {
        let snapshot = self.durable_snapshot().index;
        self.durable_log().last().max(snapshot)
    }

    /// Returns the durable term and vote.
    pub fn durable_meta(&mut self) -> RaftMeta {
        self.advance_durable();
        self.contents.meta.clone().unwrap_or_default()
    }

    /// Returns the node's current term, as durably stored in its metadata.
    pub fn durable_meta_term(&mut self) -> Term {
        self.advance_durable();
        self.contents.meta.as_ref().map(|meta| meta.term).unwrap_or_default()
    }

    /// Returns the incarnations that have ever persisted this vote, even if a newer term has
    /// replaced it or the disk was lost since. Neither event invalidates an election that counted
    /// the vote.
    pub fn incarnations_with_vote(&mut self, term: Term, vote: &PeerId) -> Vec<u64> {
        self.advance_durable();
        self.meta_history
            .iter()
            .filter(|(_, meta)| meta.term == term && meta.voted_for.as_ref() == Some(vote))
            .map(|(incarnation, _)| *incarnation)
            .collect()
    }

    /// Returns whether the current incarnation has ever persisted this vote.
    pub fn was_vote_durable(&mut self, term: Term, vote: &PeerId) -> bool {
        self.incarnations_with_vote(term, vote).contains(&self.incarnation())
    }
}

#[cfg(test)]
mod tests;
