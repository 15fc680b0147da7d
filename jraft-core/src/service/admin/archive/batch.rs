//! Consecutive entries of one group, as a member sends them and as an archive stores them.
//!
//! ```text
//! batch: index u64 and term u64 of the preceding entry, entry...
//! entry: term u64, is a command u8, length u32, data
//! ```
//!
//! Integers are big-endian. An entry other than a command has no data. The test
//! `encoding_is_stable` checks the format.

use bytes::{Buf, BufMut, Bytes};
use jraft_spi::{EntryType, LogEntry, LogId, LogIndex, Term};
use serde::{Deserialize, Serialize};

const HEADER_BYTES: usize = 16;
const ENTRY_OVERHEAD_BYTES: usize = 13;

/// Identifies the entry that later ones must follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Anchor {
    /// Its index and term.
    pub id: LogId,
    /// The checksum of its data, if that is known. A group whose members all return to old copies
    /// of their disks keeps its history ID, and can repeat a term.
    pub checksum: Option<u64>,
}

impl Anchor {
    pub(super) fn matches(self, entry: &LogEntry) -> bool {
        let has_data = |checksum| checksum == LogEntry::data_checksum(command_of(entry));
        self.id == entry.id && self.checksum.is_none_or(has_data)
    }
}

/// One or more consecutive entries, in their encoded form.
#[derive(Clone, Debug)]
pub struct Batch {
    bytes: Bytes,
    after: LogId,
    last: LogEntry,
}

impl Batch {
    /// Returns `None` if `bytes` is malformed.
    pub fn decode(bytes: Bytes) -> Option<Self> {
        let mut rest = bytes.clone();
        let after = LogId::new(LogIndex(rest.try_get_u64().ok()?), Term(rest.try_get_u64().ok()?));
        let mut last = take_entry(&mut rest, after)?;
        while !rest.is_empty() {
            last = take_entry(&mut rest, last.id)?;
        }
        Some(Self { bytes, after, last })
    }

    /// Returns the encoding.
    pub const fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the entry that precedes the first one.
    pub const fn after(&self) -> LogId {
        self.after
    }

    /// Returns the ID of the last entry.
    pub const fn last(&self) -> LogId {
        self.last.id
    }

    /// Returns what the next batch must follow.
    pub fn end(&self) -> Anchor {
        Anchor { id: self.last.id, checksum: Some(LogEntry::data_checksum(&self.last.data)) }
    }

    /// Returns the entries. Each one that is no command is a no-op.
    pub fn entries(&self) -> impl Iterator<Item = LogEntry> + use<> {
        let mut rest = self.bytes.slice(HEADER_BYTES..);
        let first = take_entry(&mut rest, self.after);
        std::iter::successors(first, move |previous| take_entry(&mut rest, previous.id))
    }
}

fn take_entry(rest: &mut Bytes, previous: LogId) -> Option<LogEntry> {
    let id = LogId::new(LogIndex(previous.index.0.checked_add(1)?), Term(rest.try_get_u64().ok()?));
    let is_command = rest.try_get_u8().ok()? != 0;
    let len = rest.try_get_u32().ok()? as usize;
    let data = (len <= rest.len()).then(|| rest.split_to(len))?;
    Some(if is_command { LogEntry::data(id, data) } else { LogEntry::no_op(id) })
}

fn command_of(entry: &LogEntry) -> &[u8] {
    if entry.kind == EntryType::Data { &entry.data } else { &[] }
}

/// Encodes a [`Batch`].
pub(super) struct BatchWriter {
    bytes: Vec<u8>,
    max_bytes: usize,
    pub(super) last: LogIndex,
}

impl BatchWriter {
    /// The batch exceeds `max_bytes` only if it has a single entry.
    pub(super) fn new(after: LogId, max_bytes: usize) -> Self {
        let bytes = [after.index.0, after.term.0].map(u64::to_be_bytes).concat();
        Self { bytes, max_bytes, last: after.index }
    }

    pub(super) const fn free_bytes(&self) -> usize {
        self.max_bytes.saturating_sub(self.bytes.len())
    }

    /// Adds the next entry, or returns `false` if it does not fit.
    pub(super) fn push(&mut self, entry: &LogEntry) -> bool {
        assert_eq!(entry.id.index, self.last.next(), "the entries must be consecutive");
        let data = command_of(entry);
        let is_first = self.bytes.len() == HEADER_BYTES;
        if !is_first && ENTRY_OVERHEAD_BYTES + data.len() > self.free_bytes() {
            return false;
        }
        self.bytes.put_u64(entry.id.term.0);
        self.bytes.put_u8((entry.kind == EntryType::Data).into());
        self.bytes.put_u32(data.len() as u32);
        self.bytes.put_slice(data);
        self.last = entry.id.index;
        true
    }

    pub(super) fn finish(self) -> Bytes {
        self.bytes.into()
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use super::*;

    fn id(index: u64, term: u64) -> LogId {
        LogId::new(LogIndex(index), Term(term))
    }

    #[test]
    fn encoding_is_stable() {
        let entries = [LogEntry::data(id(8, 2), "ab".into()), LogEntry::no_op(id(9, 3))];
        let mut writer = BatchWriter::new(id(7, 2), /* max_bytes */ 50);
        assert!(entries.iter().all(|entry| writer.push(entry)));
        assert!(!writer.push(&LogEntry::no_op(id(10, 3))));

        let bytes = writer.finish();
        let header = b"\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x02";
        let command = b"\0\0\0\0\0\0\0\x02\x01\0\0\0\x02ab";
        assert_eq!(bytes, [&header[..], command, b"\0\0\0\0\0\0\0\x03\0\0\0\0\0"].concat());

        let batch = Batch::decode(bytes.clone()).unwrap();
        assert_eq!((batch.after(), batch.entries().collect()), (id(7, 2), entries.to_vec()));
        assert!(batch.end().matches(&entries[1]));
        assert!(!batch.end().matches(&LogEntry::data(id(9, 3), "other".into())));
        let valid = (0..bytes.len()).filter(|len| Batch::decode(bytes.slice(..*len)).is_some());
        assert_eq!(valid.collect::<Vec<_>>(), [header.len() + command.len()]);
    }
}
