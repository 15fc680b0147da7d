//! The in-memory view of the log: terms, recent entries, configurations and durability.
//!
//! Handlers never read the disk. The log therefore keeps in memory what they need to decide: the
//! term of every entry, the configurations, and the recent entries themselves. Older entries are
//! read by the node driver when a lagging peer or the state machine needs them.
//!
//! A new entry is part of the log at once, and becomes *durable* when its write completes. It can
//! be committed before that, if a quorum of other nodes has persisted it. `Log` asserts the rules
//! that relate these positions:
//!
//! - The commit index never decreases, and a committed entry is never truncated.
//! - Only entries that are both committed and durable are compacted.
//!
//! | file | topic |
//! | --- | --- |
//! | `terms.rs` | the term of each entry |
//! | `buffer.rs` | the recent entries, and the batches in which they are sent |
//! | `configurations.rs` | the configuration in effect at each index |
//! | `retention.rs` | the size and age of the entries, for compaction |
//! | `budget.rs` | the size limit of a log that several groups share |
//!
//! Corresponds to the in-memory part of `LogManagerImpl` in SOFAJRaft.

mod budget;
mod buffer;
mod configurations;
mod retention;
mod terms;

use std::collections::VecDeque;

use jraft_spi::message::EntryBatch;
use jraft_spi::storage::Recovered;
use jraft_spi::{ConfigurationEntry, LogId, LogIndex, Term};

pub use self::budget::{LogBudget, LogShare};
use self::buffer::LogBuffer;
pub(crate) use self::buffer::{BatchLimit, BatchSizer};
pub use self::buffer::{EntrySlice, EntrySlices};
use self::configurations::ConfigurationManager;
pub(crate) use self::retention::{Retention, RetentionLimit};
use self::terms::TermIndex;
use super::ids::WriteId;

/// The in-memory log. It performs no I/O: to persist a change, a handler emits an effect, which is
/// executed outside the Raft core.
#[derive(Debug)]
pub(crate) struct Log {
    terms: TermIndex,
    buffer: LogBuffer,
    confs: ConfigurationManager,
    /// The commit index.
    committed: LogIndex,
    /// The last index for which a write has been issued.
    last_submitted: LogIndex,
    /// The writes in flight, in the order of their IDs.
    writes: VecDeque<PendingWrite>,
    /// The last durable index.
    durable: LogIndex,
    /// The estimated bytes appended since startup.
    appended_bytes: u64,
}

/// A log write that has been issued, but is not durable yet.
#[derive(Debug)]
struct PendingWrite {
    id: WriteId,
    /// The index up to which the log is durable once the write completes.
    last: LogIndex,
}

impl Log {
    /// Creates the log from its recovered, durable state. `snapshot` holds the ID of the snapshot's
    /// last entry and the configuration at that entry. The log must follow the snapshot without a
    /// gap.
    pub(crate) fn new(recovered: &Recovered, snapshot: &ConfigurationEntry) -> Self {
        let snapshot_id = snapshot.id;
        assert!(
            recovered.first <= snapshot_id.index.next(),
            "there must be no gap between the snapshot and the log"
        );
        assert!(
            recovered.last >= snapshot_id.index,
            "log must reach the last index of the snapshot"
        );

        let mut confs = ConfigurationManager::default();
        confs.set_snapshot(snapshot.clone());
        for conf in &recovered.configurations {
            if conf.id.index > snapshot_id.index {
                let is_in_order = confs.add(conf.clone());
                assert!(is_in_order, "recovered configurations must be in index order");
            }
        }

        Self {
            terms: Self::recovered_terms(recovered, snapshot_id),
            buffer: LogBuffer::default(),
            confs,
            committed: snapshot_id.index,
            last_submitted: recovered.last,
            writes: VecDeque::new(),
            durable: recovered.last,
            appended_bytes: 0,
        }
    }

    /// Builds the term index of a recovered log.
    ///
    /// The index needs a base: the ID of the entry just before the first one. That entry's term is
    /// known only if the snapshot ends there or the log starts at index 1. Otherwise the first
    /// recovered entry is treated as compacted and becomes the base.
    fn recovered_terms(recovered: &Recovered, snapshot_id: LogId) -> TermIndex {
        let base_index = recovered.first.prev();
        if base_index == snapshot_id.index {
            return TermIndex::new(snapshot_id, recovered.last, &recovered.terms);
        }
        let base = LogId::new(base_index, Term::ZERO);
        let mut terms = TermIndex::new(base, recovered.last, &recovered.terms);
        if base_index > LogIndex::ZERO {
            terms.compact(recovered.first);
        }
        terms
    }

    /// Returns the first index, or the last index plus one if the log is empty.
    pub(crate) const fn first(&self) -> LogIndex {
        self.terms.base().index.next()
    }

    #[inline]
    pub(crate) fn last(&self) -> LogId {
        self.terms.last()
    }

    pub(crate) const fn committed(&self) -> LogIndex {
        self.committed
    }

    pub(crate) const fn durable(&self) -> LogIndex {
        self.durable
    }

    /// Returns the term at `index`. The term of the last compacted entry is also available.
    pub(crate) fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.terms.term_at(index)
    }

    /// Returns whether the log matches `id`. A compacted entry was committed, so it always matches.
    pub(crate) fn matches(&self, id: LogId) -> bool {
        id.index < self.terms.base().index || self.term_at(id.index) == Some(id.term)
    }

    /// Returns the latest configuration in the log or the snapshot. If neither has a configuration,
    /// the ID of the returned entry is `LogId::NONE`.
    pub(crate) fn last_conf(&self) -> &ConfigurationEntry {
        self.confs.last()
    }

    /// Returns the configuration in effect at `index`.
    pub(crate) fn conf_at(&self, index: LogIndex) -> &ConfigurationEntry {
        self.confs.get(index)
    }

    /// Returns the configuration in effect at `index`, followed by all later ones.
    pub(crate) fn confs_since(&self, index: LogIndex) -> impl Iterator<Item = &ConfigurationEntry> {
        self.confs.since(index)
    }

    /// Returns the estimated size of the entries in memory.
    pub(crate) const fn bytes_in_memory(&self) -> usize {
        self.buffer.bytes()
    }

    /// Returns the first index in memory, or the last index plus one if there is none.
    pub(crate) fn first_in_memory(&self) -> LogIndex {
        self.buffer.first().unwrap_or_else(|| self.last().index.next())
    }

    /// Appends entries. They count as durable only after `on_durable` is called for their write.
    pub(crate) fn append(&mut self, slice: EntrySlice) {
        assert_eq!(slice.first(), self.last().index.next(), "appended entries must be contiguous");
        for entry in slice.entries() {
            self.terms.push(entry.id.term, /* count */ 1);
            if let Some(conf) = ConfigurationEntry::from_entry(entry) {
                let is_in_order = self.confs.add(conf);
                assert!(is_in_order, "configurations must be appended in index order");
            }
        }
        let bytes_before = self.buffer.bytes();
        self.buffer.push(slice);
        self.appended_bytes += (self.buffer.bytes() - bytes_before) as u64;
    }

    /// Returns the estimated size of all entries appended since startup.
    pub(crate) const fn appended_bytes(&self) -> u64 {
        self.appended_bytes
    }

    /// Advances the commit index.
    pub(crate) fn commit(&mut self, index: LogIndex) {
        assert!(index > self.committed, "commit index must increase");
        assert!(index <= self.last().index, "commit index must not exceed the last index");
        self.committed = index;
    }

    /// Returns the entries appended since the last call, which the caller must persist.
    pub(crate) fn take_unwritten(&mut self) -> EntrySlices {
        let last = self.last().index;
        if self.last_submitted >= last {
            return EntrySlices::new();
        }
        let slices = self.buffer.slices(self.last_submitted.next(), last);
        self.last_submitted = last;
        slices
    }

    /// Ensures that entries for which no write has been issued yet are never persisted. Called
    /// after the node has failed.
    pub(crate) fn discard_unwritten_changes(&mut self) {
        self.last_submitted = self.last().index;
    }

    /// Records that the log will be durable up to `last` when `write_id` completes.
    pub(crate) fn record_write(&mut self, write_id: WriteId, last: LogIndex) {
        let is_latest = self.writes.back().is_none_or(|previous| previous.id < write_id);
        assert!(is_latest, "writes must be recorded in the order of their IDs");
        self.writes.push_back(PendingWrite { id: write_id, last });
    }

    /// Returns the write that makes the log durable up to `index`. Returns the default ID, which
    /// requires no waiting, if `index` is already durable or no such write is in flight.
    pub(crate) fn write_id_for(&self, index: LogIndex) -> WriteId {
        if index <= self.durable {
            return WriteId::default();
        }
        let write = self.writes.iter().find(|write| write.last >= index);
        write.map(|write| write.id).unwrap_or_default()
    }

    /// Records that all writes up to `write_id` are durable.
    pub(crate) fn on_durable(&mut self, write_id: WriteId) {
        while let Some(write) = self.writes.pop_front_if(|write| write.id <= write_id) {
            self.durable = self.durable.max(write.last);
        }
        assert!(self.durable <= self.last().index, "durable index must not exceed the last index");
    }

    /// Removes the entries after `last_kept`.
    ///
    /// Also lowers the last index of each write in flight to `last_kept`. Those writes persist the
    /// removed entries, so their completion must not mark the replacement entries as durable.
    pub(crate) fn truncate_suffix(&mut self, last_kept: LogIndex) {
        assert!(last_kept >= self.committed, "committed entries must not be truncated");
        self.terms.truncate_suffix(last_kept);
        self.buffer.truncate_suffix(last_kept);
        self.confs.truncate_suffix(last_kept);
        self.last_submitted = self.last_submitted.min(last_kept);
        self.durable = self.durable.min(last_kept);
        for write in &mut self.writes {
            write.last = write.last.min(last_kept);
        }
    }

    /// Compacts the entries up to `upto`, retaining the term of the last one. The entries must be
    /// committed and durable. It is not enough that they are applied, because this node can apply
    /// an entry before persisting it.
    pub(crate) fn compact(&mut self, upto: LogIndex) {
        if upto <= self.terms.base().index {
            return;
        }
        let safe_index = upto.min(self.committed).min(self.durable);
        assert_eq!(upto, safe_index, "compacted entries must be committed and durable");
        self.set_snapshot_conf(upto);
        self.terms.compact(upto);
        self.buffer.evict(upto);
    }

    /// Makes the configuration in effect at `index` the snapshot's configuration, and discards the
    /// configuration entries up to `index`.
    fn set_snapshot_conf(&mut self, index: LogIndex) {
        let conf = self.confs.get(index).clone();
        self.confs.set_snapshot(conf);
        self.confs.truncate_prefix(index.next());
    }

    /// Adjusts the log to an installed snapshot that ends at `base`.
    ///
    /// If the log contains that entry, later entries are retained. Otherwise the log is reset, and
    /// this returns `false`. A snapshot at or below the commit index changes nothing.
    pub(crate) fn install_snapshot(&mut self, base: LogId, conf: ConfigurationEntry) -> bool {
        if base.index <= self.committed {
            return true;
        }

        let is_match = self.matches(base);
        if is_match {
            self.terms.compact(base.index);
            self.buffer.evict(base.index);
            self.confs.truncate_prefix(base.index.next());
        } else {
            self.terms.reset(base);
            self.buffer = LogBuffer::default();
            self.confs = ConfigurationManager::default();
            self.writes.clear();
            self.last_submitted = base.index;
        }

        self.confs.set_snapshot(conf);
        self.committed = base.index;
        self.durable = if is_match { self.durable.max(base.index) } else { base.index };
        self.last_submitted = self.last_submitted.max(base.index);
        is_match
    }

    /// Evicts durable entries up to `upto` from memory.
    pub(crate) fn evict_from_memory(&mut self, upto: LogIndex) {
        self.buffer.evict(upto.min(self.durable));
    }

    /// Returns a batch that starts at `from`, if that entry is in memory.
    pub(crate) fn batch(&mut self, from: LogIndex, limit: BatchLimit) -> Option<EntryBatch> {
        if from < self.first_in_memory() || from > self.last().index {
            return None;
        }
        Some(self.buffer.batch(from, limit))
    }

    /// Returns the in-memory part of `first..=last`. Earlier entries must be read from disk.
    pub(crate) fn slices(&self, first: LogIndex, last: LogIndex) -> EntrySlices {
        let first = first.max(self.first_in_memory());
        if first > last { EntrySlices::new() } else { self.buffer.slices(first, last) }
    }
}

#[cfg(test)]
mod tests;
