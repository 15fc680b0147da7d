//! What a node knows of its log without asking the disk.
//!
//! The in-memory part of the reference's `LogManagerImpl`: terms (`TermIndex`), entries (`LogBuffer`), configurations.

mod buffer;
mod configurations;
mod retention;
mod terms;

use std::collections::VecDeque;

use jraft_spi::message::EntryBatch;
use jraft_spi::storage::Recovered;
use jraft_spi::{ConfigurationEntry, LogId, LogIndex, Term};

use super::ids::WriteId;
use buffer::LogBuffer;
pub(crate) use buffer::{BatchLimit, BatchSizer, EntrySlice};
use configurations::ConfigurationManager;
pub(crate) use retention::{Retention, RetentionLimit};
use terms::TermIndex;

/// See the [module](self). Changes of the log on the disk are effects.
#[derive(Debug)]
pub(crate) struct Log {
    terms: TermIndex,
    buffer: LogBuffer,
    confs: ConfigurationManager,
    /// Entries up to here are committed.
    committed: LogIndex,
    /// Entries up to here have been handed to the disk.
    submitted: LogIndex,
    /// What was handed to the disk and is not known to be there: the newest ticket, the last entry.
    writes: VecDeque<(WriteId, LogIndex)>,
    /// Entries up to here are on the disk.
    durable: LogIndex,
    /// The size of all entries that were ever appended here, in bytes.
    appended: u64,
}

impl Log {
    /// The log that a storage has recovered, all of it durable, and the end of the newest snapshot. The log has no gap behind that.
    pub(crate) fn new(recovered: &Recovered, snapshot: &ConfigurationEntry) -> Self {
        let end = snapshot.id;
        assert!(recovered.first <= end.index.next(), "the log goes on behind the snapshot");
        assert!(recovered.last >= end.index, "the log reaches the end of the snapshot");
        let mut confs = ConfigurationManager::default();
        confs.set_snapshot(snapshot.clone());
        for conf in recovered.configurations.iter().filter(|conf| conf.id.index > end.index) {
            assert!(confs.add(conf.clone()), "configurations are recovered in order");
        }
        Self {
            terms: Self::recovered_terms(recovered, end),
            buffer: LogBuffer::default(),
            confs,
            committed: end.index,
            submitted: recovered.last,
            writes: VecDeque::new(),
            durable: recovered.last,
            appended: 0,
        }
    }

    /// The entry before the first one is gone, and its term with it, unless it is the end of the snapshot. Then the first entry
    /// becomes the base.
    fn recovered_terms(recovered: &Recovered, end: LogId) -> TermIndex {
        let before = recovered.first.prev();
        if before == end.index {
            return TermIndex::new(end, recovered.last, &recovered.terms);
        }
        let base = LogId::new(before, Term::ZERO);
        let mut terms = TermIndex::new(base, recovered.last, &recovered.terms);
        if before > LogIndex::ZERO {
            terms.compact(recovered.first);
        }
        terms
    }

    /// The first index; one past the last if there is no entry.
    pub(crate) const fn first(&self) -> LogIndex {
        self.terms.base().index.next()
    }

    pub(crate) fn last(&self) -> LogId {
        self.terms.last()
    }

    pub(crate) const fn committed(&self) -> LogIndex {
        self.committed
    }

    pub(crate) const fn durable(&self) -> LogIndex {
        self.durable
    }

    /// The term of an entry, or of the last one that was compacted.
    pub(crate) fn term_of(&self, index: LogIndex) -> Option<Term> {
        self.terms.term_of(index)
    }

    /// Whether the log has this entry, or had it before it was compacted: then it was committed, and is therefore the same.
    pub(crate) fn holds(&self, id: LogId) -> bool {
        id.index < self.terms.base().index || self.term_of(id.index) == Some(id.term)
    }

    /// The newest configuration in the log, or that of the snapshot; without an id there is none.
    pub(crate) fn last_conf(&self) -> &ConfigurationEntry {
        self.confs.last()
    }

    /// The configuration that judges this entry.
    pub(crate) fn conf_at(&self, index: LogIndex) -> &ConfigurationEntry {
        self.confs.get(index)
    }

    /// The configuration that judges this entry, and those behind it.
    pub(crate) fn confs_since(&self, index: LogIndex) -> impl Iterator<Item = &ConfigurationEntry> {
        self.confs.since(index)
    }

    /// Estimated bytes in memory.
    pub(crate) const fn bytes_in_memory(&self) -> usize {
        self.buffer.bytes()
    }

    /// The first index that is in memory; one past the last if none is.
    pub(crate) fn first_in_memory(&self) -> LogIndex {
        self.buffer.first().unwrap_or_else(|| self.last().index.next())
    }

    /// Adds entries behind the last one. They are on the disk only when `on_durable` has said so.
    pub(crate) fn append(&mut self, slice: EntrySlice) {
        assert_eq!(slice.first(), self.last().index.next(), "the log has no holes");
        for entry in slice.entries() {
            self.terms.push(entry.id.term, 1);
            if let Some(conf) = ConfigurationEntry::from_entry(entry) {
                assert!(self.confs.add(conf), "configurations are appended in order");
            }
        }
        let before = self.buffer.bytes();
        self.buffer.push(slice);
        self.appended += (self.buffer.bytes() - before) as u64;
    }

    /// The estimated size of all entries that were appended since the start of the node, in bytes.
    pub(crate) const fn appended_bytes(&self) -> u64 {
        self.appended
    }

    /// Entries up to `index` are committed: they stay as they are for ever.
    pub(crate) fn commit(&mut self, index: LogIndex) {
        assert!(index > self.committed, "the commit index only rises");
        assert!(index <= self.last().index, "nothing is committed that is not in the log");
        self.committed = index;
    }

    /// What was appended since this was asked last: to be handed to the disk now.
    pub(crate) fn take_unwritten(&mut self) -> Vec<EntrySlice> {
        let last = self.last().index;
        if self.submitted >= last {
            return Vec::new();
        }
        let slices = self.buffer.slices(self.submitted.next(), last);
        self.submitted = last;
        slices
    }

    /// What was appended and not handed to the disk yet never gets there: this node has failed.
    pub(crate) fn discard_unwritten(&mut self) {
        self.submitted = self.last().index;
    }

    /// Remembers that the log up to `last` is on its way to the disk under `ticket`.
    pub(crate) fn record_write(&mut self, write_id: WriteId, last: LogIndex) {
        self.writes.push_back((write_id, last));
    }

    /// When this is durable, the log is durable up to `index`.
    pub(crate) fn write_id_for(&self, index: LogIndex) -> WriteId {
        let write = self.writes.iter().find(|(_, last)| *last >= index);
        write.filter(|_| index > self.durable).map(|&(write_id, _)| write_id).unwrap_or_default()
    }

    /// Everything handed to the disk under `ticket` and before is there.
    pub(crate) fn on_durable(&mut self, write_id: WriteId) {
        while let Some((_, last)) = self.writes.pop_front_if(|(write, _)| *write <= write_id) {
            self.durable = self.durable.max(last);
        }
        assert!(self.durable <= self.last().index, "nothing is on the disk that is not in the log");
    }

    /// Forgets everything after `last_kept`.
    ///
    /// Writes under way are cut, too: what they will have made durable by then are the replaced entries, not those
    /// that take their indexes.
    pub(crate) fn truncate_suffix(&mut self, last_kept: LogIndex) {
        assert!(last_kept >= self.committed, "what is committed stays");
        self.terms.truncate_suffix(last_kept);
        self.buffer.truncate_suffix(last_kept);
        self.confs.truncate_suffix(last_kept);
        self.submitted = self.submitted.min(last_kept);
        self.durable = self.durable.min(last_kept);
        for (_, last) in &mut self.writes {
            *last = (*last).min(last_kept);
        }
    }

    /// A snapshot holds what the entries up to `upto` did: they go. The term of the last one stays known. Called when they are
    /// on the disk, since entries may be applied before that.
    pub(crate) fn compact(&mut self, upto: LogIndex) {
        if upto <= self.terms.base().index {
            return;
        }
        let kept = upto.min(self.committed).min(self.durable);
        assert_eq!(upto, kept, "a snapshot holds what is committed and on the disk");
        self.set_snapshot_conf(upto);
        self.terms.compact(upto);
        self.buffer.release(upto);
    }

    fn set_snapshot_conf(&mut self, at: LogIndex) {
        let conf = self.confs.get(at).clone();
        self.confs.set_snapshot(conf);
        self.confs.truncate_prefix(at.next());
    }

    /// A snapshot came from the leader and ends at `base`. A log that holds that entry keeps what follows it; any other begins anew
    /// behind it, and then this is false. A snapshot that brings nothing new changes nothing.
    pub(crate) fn install(&mut self, base: LogId, conf: ConfigurationEntry) -> bool {
        if base.index <= self.committed {
            return true;
        }
        let holds = self.holds(base);
        if holds {
            self.terms.compact(base.index);
            self.buffer.release(base.index);
            self.confs.truncate_prefix(base.index.next());
        } else {
            self.terms.reset(base);
            self.buffer = LogBuffer::default();
            self.confs = ConfigurationManager::default();
            self.writes.clear();
            self.submitted = base.index;
        }
        self.confs.set_snapshot(conf);
        self.committed = base.index;
        self.durable = if holds { self.durable.max(base.index) } else { base.index };
        self.submitted = self.submitted.max(base.index);
        holds
    }

    /// Lets go of what is on the disk and not needed up to `upto`.
    pub(crate) fn release(&mut self, upto: LogIndex) {
        self.buffer.release(upto.min(self.durable));
    }

    /// A batch from `from` on, if it is in memory.
    pub(crate) fn batch(&mut self, from: LogIndex, limit: BatchLimit) -> Option<EntryBatch> {
        let there = from >= self.first_in_memory() && from <= self.last().index;
        there.then(|| self.buffer.batch(from, limit))
    }

    /// The entries of `first..=last` that are in memory; those before must be read from the disk.
    pub(crate) fn slices(&self, first: LogIndex, last: LogIndex) -> Vec<EntrySlice> {
        let first = first.max(self.first_in_memory());
        if first > last { Vec::new() } else { self.buffer.slices(first, last) }
    }
}

#[cfg(test)]
mod tests;
