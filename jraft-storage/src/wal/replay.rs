//! The state of the groups after the records that were read so far.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use jraft_spi::conf::ConfigurationEntry;
use jraft_spi::entity::{EntryType, LogIndex, Term};
use jraft_spi::storage::Recovered;

use super::format::Position;
use super::index::GroupIndex;
use super::record::{Kind, Record};
use super::segment::Segment;

/// All groups of a log.
#[derive(Default)]
pub(super) struct Replay {
    pub(super) groups: BTreeMap<u32, ReplayedGroup>,
}

/// A group.
pub(super) struct ReplayedGroup {
    pub(super) name: String,
    pub(super) index: GroupIndex,
    /// What a node needs to know of its log without reading it again, except first and last index: `index` has them.
    summary: Recovered,
}

/// A record as it stands in a segment.
pub(super) struct ScannedRecord<'a> {
    pub(super) segment: &'a Arc<Segment>,
    pub(super) offset: u64,
    pub(super) record: &'a Record,
    pub(super) bytes: &'a [u8],
}

impl Replay {
    /// Takes in the next record. An error is damage: a record that verified, but cannot stand here.
    pub(super) fn apply(&mut self, scanned: &ScannedRecord<'_>) -> Result<(), String> {
        let record = scanned.record;
        if record.kind == Kind::Link {
            return Ok(()); // checked where segments are joined
        }
        if record.kind == Kind::State {
            return self.state(scanned);
        }
        let unknown = || format!("group {} was never named", record.group);
        self.groups.get_mut(&record.group).ok_or_else(unknown)?.apply(scanned)
    }

    fn state(&mut self, scanned: &ScannedRecord<'_>) -> Result<(), String> {
        let Record { group, index: first, term: next, .. } = *scanned.record;
        let name = str::from_utf8(scanned.record.payload(scanned.bytes))
            .map_err(|_| "the name of a group is not text".to_owned())?;
        if first == 0 || first > next {
            return Err(format!("an impossible log: first index {first}, next index {next}"));
        }
        let Some(known) = self.groups.get(&group) else {
            let name = name.to_owned();
            let index = GroupIndex::new(first, next);
            self.groups.insert(group, ReplayedGroup { name, index, summary: Recovered::empty() });
            return Ok(());
        };
        let here = (known.name.as_str(), known.index.first(), known.index.next());
        if here == (name, first, next) {
            return Ok(());
        }
        Err(format!("{here:?} was replayed, and here it is {:?}", (name, first, next)))
    }

    /// The only group, for messages: name and the next index.
    pub(super) fn describe(&self) -> (&str, u64) {
        let only = self.groups.values().next();
        only.map_or(("", 0), |group| (group.name.as_str(), group.index.next()))
    }
}

impl ReplayedGroup {
    fn apply(&mut self, scanned: &ScannedRecord<'_>) -> Result<(), String> {
        let index = scanned.record.index;
        match scanned.record.kind {
            Kind::Entry(kind) => return self.entry(kind, scanned),
            Kind::TruncatePrefix => {
                self.index.truncate_prefix(index);
                truncate_prefix(&mut self.summary, LogIndex(self.index.first()));
            }
            Kind::TruncateSuffix => {
                self.index.truncate_suffix(index);
                truncate_suffix(&mut self.summary, LogIndex(self.index.next()));
            }
            Kind::Reset if index != 0 => {
                self.index.reset(index);
            }
            _ => return Err("a record that cannot stand here".to_owned()),
        }
        if self.index.is_empty() {
            self.summary = Recovered::empty();
        }
        Ok(())
    }

    fn entry(&mut self, kind: EntryType, scanned: &ScannedRecord<'_>) -> Result<(), String> {
        let Record { index, term, length, .. } = *scanned.record;
        if !self.index.accepts(index) {
            return Err(format!("entry {index} where {} is next", self.index.next()));
        }
        self.index.push(scanned.segment, index, scanned.offset, scanned.offset + length as u64);
        if self.summary.terms.last().is_none_or(|&(_, known)| known.0 != term) {
            self.summary.terms.push((LogIndex(index), Term(term)));
        }
        if kind == EntryType::Configuration {
            let entry = scanned.record.entry(&Bytes::copy_from_slice(scanned.bytes), 0)?;
            self.summary.configurations.extend(ConfigurationEntry::from_entry(&entry));
        }
        Ok(())
    }

    /// What the log holds.
    pub(super) fn recovered(&self) -> Recovered {
        let mut recovered = self.summary.clone();
        recovered.first = LogIndex(self.index.first());
        recovered.last = LogIndex(self.index.next() - 1);
        recovered.bytes = self.index.bytes();
        recovered
    }
}

fn truncate_suffix(summary: &mut Recovered, next: LogIndex) {
    summary.terms.retain(|&(index, _)| index < next);
    summary.configurations.retain(|entry| entry.id.index < next);
}

fn truncate_prefix(summary: &mut Recovered, first: LogIndex) {
    let keep = summary.terms.partition_point(|&(index, _)| index <= first);
    summary.terms.drain(..keep.saturating_sub(1));
    if let Some((index, _)) = summary.terms.first_mut() {
        *index = first.max(*index);
    }
    summary.configurations.retain(|entry| entry.id.index >= first);
}

/// The record that joins a segment to the one before: where that ended, and with which checksum.
pub(super) fn link(record: &Record, bytes: &[u8]) -> Option<(Position, u32)> {
    if record.kind != Kind::Link {
        return None;
    }
    let sequence = u64::from_le_bytes(record.extra(bytes).try_into().ok()?);
    Some((Position::new(sequence, record.index), u32::try_from(record.term).ok()?))
}
