//! Rebuilds each group's index of entry locations, and the summary of its log (`Recovered`), from
//! the records read during recovery.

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

/// The state of all groups after the records replayed so far.
#[derive(Default)]
pub(super) struct Replay {
    pub(super) groups: BTreeMap<u32, ReplayedGroup>,
    /// Whether replay started after corrupt records, and therefore without the state of the groups.
    is_after_gap: bool,
}

pub(super) struct ReplayedGroup {
    /// Empty if replay started after corrupt records, and has not reached a state record.
    pub(super) name: String,
    pub(super) index: GroupIndex,
    /// The log's terms and configurations, which save the node from reading the log again. The
    /// first and last log index in this summary are not updated; `ReplayedGroup::index` tracks
    /// them.
    summary: Recovered,
}

/// A verified record and its location.
pub(super) struct ScannedRecord<'a> {
    pub(super) segment: &'a Arc<Segment>,
    pub(super) offset: u64,
    pub(super) record: &'a Record,
    pub(super) bytes: &'a [u8],
}

impl Replay {
    /// Creates the state for a replay that starts after corrupt records.
    pub(super) fn after_gap() -> Self {
        Self { is_after_gap: true, ..Self::default() }
    }

    pub(super) fn has_groups(&self) -> bool {
        !self.groups.is_empty()
    }

    /// Returns the index of the first replayed entry if there is a gap before it, that is, if
    /// earlier entries were neither replayed nor compacted.
    pub(super) fn first_after_gap(&self) -> Option<u64> {
        let indexes = self.groups.values().map(|group| &group.index);
        let with_gap = indexes.filter(|index| index.first() < index.first_index_on_disk());
        with_gap.map(GroupIndex::first_index_on_disk).max()
    }

    /// Applies the next record. An error means corruption: the record has a valid checksum but is
    /// inconsistent with the records before it.
    pub(super) fn apply(&mut self, scanned: &ScannedRecord<'_>) -> Result<(), String> {
        let record = scanned.record;
        // A link record starts a segment and identifies the previous one. It belongs to no group.
        if record.kind == Kind::Link {
            return Ok(()); // Checked by `Stretch::replay`.
        }
        if record.kind == Kind::State {
            return self.apply_state(scanned);
        }
        if self.is_after_gap && !self.groups.contains_key(&record.group) {
            // An entry or a reset shows where the log ends. A truncation does not, and can only
            // affect entries that are unknown anyway.
            if !matches!(record.kind, Kind::Entry(_) | Kind::Reset) {
                return Ok(());
            }
            self.groups.insert(record.group, ReplayedGroup::new("", 1, record.index.max(1)));
        }
        let unknown_group = || format!("record refers to unregistered group {}", record.group);
        self.groups.get_mut(&record.group).ok_or_else(unknown_group)?.apply(scanned)
    }

    fn apply_state(&mut self, scanned: &ScannedRecord<'_>) -> Result<(), String> {
        // A state record is a checkpoint of one group's name and log range. It reuses the record's
        // fields: `index` holds the first log index, and `term` holds the next log index.
        let Record { group, index: first, term: next, .. } = *scanned.record;
        let name = str::from_utf8(scanned.record.payload(scanned.bytes))
            .map_err(|_| "group name is not UTF-8".to_owned())?;
        if first == 0 || first > next {
            return Err(format!("invalid log range: first index {first}, next index {next}"));
        }
        let new_group = || ReplayedGroup::new(name, first, next);
        let existing = self.groups.entry(group).or_insert_with(new_group);
        if existing.name.is_empty() {
            name.clone_into(&mut existing.name);
        }
        let replayed = (existing.name.as_str(), existing.index.next());
        if replayed != (name, next) {
            return Err(format!(
                "group state mismatch: replayed {replayed:?}, but the record has {:?}",
                (name, next)
            ));
        }
        // The first indexes differ if a truncation record was corrupt.
        existing.index.truncate_prefix(first);
        truncate_prefix(&mut existing.summary, LogIndex(existing.index.first()));
        Ok(())
    }

    /// Returns the group's name and next log index, for error messages. Although the record format
    /// allows several groups, a log directory holds at most one.
    pub(super) fn group_and_next_index(&self) -> (&str, u64) {
        let only_group = self.groups.values().next();
        only_group.map_or(("", 0), |group| (group.name.as_str(), group.index.next()))
    }
}

impl ReplayedGroup {
    fn new(name: &str, first: u64, next: u64) -> Self {
        let index = GroupIndex::new(first, next);
        Self { name: name.to_owned(), index, summary: Recovered::empty() }
    }

    fn apply(&mut self, scanned: &ScannedRecord<'_>) -> Result<(), String> {
        let index = scanned.record.index;
        match scanned.record.kind {
            Kind::Entry(kind) => return self.apply_entry(kind, scanned),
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
            _ => return Err("invalid control record".to_owned()),
        }
        if self.index.is_empty() {
            self.summary = Recovered::empty();
        }
        Ok(())
    }

    fn apply_entry(&mut self, kind: EntryType, scanned: &ScannedRecord<'_>) -> Result<(), String> {
        let Record { index, term, length, .. } = *scanned.record;
        if !self.index.accepts(index) {
            return Err(format!(
                "non-contiguous entries: expected index {}, got {index}",
                self.index.next()
            ));
        }
        self.index.push(scanned.segment, index, scanned.offset, scanned.offset + length as u64);
        if self.summary.terms.last().is_none_or(|&(_, last_term)| last_term.0 != term) {
            self.summary.terms.push((LogIndex(index), Term(term)));
        }
        if kind == EntryType::Configuration {
            let entry = scanned
                .record
                .entry(&Bytes::copy_from_slice(scanned.bytes), /* offset */ 0)?;
            self.summary.configurations.extend(ConfigurationEntry::from_entry(&entry));
        }
        Ok(())
    }

    /// Returns the summary of the recovered log, which starts after any missing entries.
    pub(super) fn recovered(&self) -> Recovered {
        let mut recovered = self.summary.clone();
        recovered.first = LogIndex(self.index.first().max(self.index.first_index_on_disk()));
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
    // Of the terms that start at or before `first`, keep only the last, which now starts at
    // `first`.
    let term_count = summary.terms.partition_point(|&(index, _)| index <= first);
    summary.terms.drain(..term_count.saturating_sub(1));
    if let Some((index, _)) = summary.terms.first_mut() {
        *index = first.max(*index);
    }
    summary.configurations.retain(|entry| entry.id.index >= first);
}

/// Decodes a link record into the previous segment's end position and last checksum.
pub(super) fn decode_link(record: &Record, bytes: &[u8]) -> Option<(Position, u32)> {
    if record.kind != Kind::Link {
        return None;
    }
    // See `Kind::Link` for how a link record uses these fields.
    let sequence = u64::from_le_bytes(record.extra(bytes).try_into().ok()?);
    Some((Position::new(sequence, record.index), u32::try_from(record.term).ok()?))
}
