//! The in-memory index of one group's log: its range, its terms, and where its entries are.
//!
//! The index is sparse. A *stretch* is a range of entries in one segment. Its *marks* give the
//! offset of one record per [`MARK_DISTANCE`] bytes of the segment. A reader starts at the nearest
//! mark, and skips the records of other groups.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use super::format::{BATCH_HEADER_BYTES, DATA_START, Position};
use super::record::{Fields, Header, Kind, MALFORMED, RecordError, to_u32};

/// A record of entries, and where it is stored.
#[derive(Clone, Copy)]
pub(super) struct StoredRecord<'a> {
    pub(super) header: &'a Header,
    pub(super) at: Position,
    /// The size of the record.
    pub(super) bytes: u64,
}

/// A record gets a mark if it starts at least this many bytes after the previous mark.
pub(super) const MARK_DISTANCE: u64 = 16 << 10;

/// The index of one group's log.
pub(super) struct GroupIndex {
    /// The first log index. Equals `next` if the log is empty.
    first: u64,
    /// The last log index plus one.
    next: u64,
    /// Each term in the log, as the index of its first entry and the term.
    terms: Vec<(u64, u64)>,
    /// The indexes of the entries that hold a configuration.
    configurations: Vec<u64>,
    /// In index order. They cover `first..next`, unless a segment is lost.
    stretches: VecDeque<Stretch>,
    /// Set by a truncation. The next append then gets a mark, because a reader that started at an
    /// earlier mark would find the truncated entries first.
    needs_mark: bool,
    /// Incremented whenever entries are removed. If it changes during a read, the reader retries.
    generation: u64,
}

/// Consecutive entries in one segment.
pub(super) struct Stretch {
    pub(super) segment: u64,
    pub(super) first: u64,
    pub(super) next: u64,
    /// The size of the records. An estimate once some of the entries have been removed. Never 0.
    bytes: u64,
    /// The log index to which the marks are relative.
    base: u64,
    /// Never empty. The first mark is at or before `first`.
    marks: Vec<Mark>,
}

#[derive(Clone, Copy)]
struct Mark {
    /// The index of the record's first entry, minus [`Stretch::base`].
    index: u32,
    offset: u32,
}

/// Where to look for an entry.
#[derive(Clone, Copy)]
pub(super) struct Location {
    /// The nearest mark. Its segment is 0 if the entry is missing from the index.
    pub(super) mark: Position,
    /// The entries before this index have the same mark and the same term.
    pub(super) end_index: u64,
    pub(super) term: u64,
    /// How many bytes from the mark on probably contain those entries.
    pub(super) expected_bytes: u64,
}

/// The size of the *live* entries, which are those in the index of any group.
#[derive(Default)]
pub(super) struct LiveBytes {
    pub(super) total: u64,
    /// Contains exactly the segments that have live entries.
    pub(super) by_segment: BTreeMap<u64, u64>,
    /// Set when a segment loses its last live entry.
    pub(super) has_emptied_segment: bool,
}

impl LiveBytes {
    fn add(&mut self, segment: u64, bytes: u64) {
        self.total += bytes;
        *self.by_segment.entry(segment).or_default() += bytes;
    }

    fn remove(&mut self, segment: u64, bytes: u64) {
        self.total -= bytes;
        let remaining = self.by_segment.get_mut(&segment).expect("the bytes were added");
        *remaining -= bytes;
        if *remaining == 0 {
            self.by_segment.remove(&segment);
            self.has_emptied_segment = true;
        }
    }
}

impl GroupIndex {
    /// Creates the index of an empty log.
    pub(super) fn new(next: u64) -> Self {
        Self {
            first: next,
            next,
            terms: Vec::new(),
            configurations: Vec::new(),
            stretches: VecDeque::new(),
            needs_mark: false,
            generation: 0,
        }
    }

    pub(super) fn range(&self) -> Range<u64> {
        self.first..self.next
    }

    pub(super) fn terms(&self) -> &[(u64, u64)] {
        &self.terms
    }

    pub(super) fn configurations(&self) -> &[u64] {
        &self.configurations
    }

    pub(super) fn stretches(&self) -> impl Iterator<Item = &Stretch> {
        self.stretches.iter()
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the approximate size of all entries in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.stretches().map(|stretch| stretch.bytes).sum()
    }

    /// Returns whether the location of some entry is unknown.
    pub(super) fn has_gap(&self) -> bool {
        let located: u64 = self.stretches().map(|stretch| stretch.next - stretch.first).sum();
        located != self.next - self.first
    }

    /// Returns whether an entry with `index` can be appended. An empty log accepts any valid index,
    /// so that it can continue after a snapshot.
    pub(super) fn accepts(&self, index: u64) -> bool {
        index != 0 && (index == self.next || self.first == self.next)
    }

    /// Adds the entries of a record of `bytes` bytes. The caller must have checked
    /// [`Self::accepts`].
    #[inline]
    pub(super) fn append(&mut self, record: StoredRecord<'_>, live: &mut LiveBytes) {
        let header = record.header;
        if self.first == self.next {
            self.first = header.a;
        }
        self.next = header.a + u64::from(header.count);
        if self.terms.last().is_none_or(|&(_, term)| term != header.b) {
            self.terms.push((header.a, header.b));
        }
        if header.kind == Kind::Configuration {
            self.configurations.push(header.a);
        }
        let needs_mark = std::mem::take(&mut self.needs_mark);
        self.add_record(self.stretches.len(), record, needs_mark, live);
    }

    /// Returns whether `indexes` are in the log, and none of them has a location.
    pub(super) fn is_unlocated(&self, indexes: &Range<u64>) -> bool {
        let following = self.stretches.get(self.position(indexes.start));
        self.first <= indexes.start && indexes.end <= following.map_or(self.next, |s| s.first)
    }

    /// Moves the entries of a record of copies to that record. They must either be a prefix of one
    /// stretch, or have no location.
    pub(super) fn relocate(&mut self, record: StoredRecord<'_>, live: &mut LiveBytes) {
        let (first, next) = (record.header.a, record.header.a + u64::from(record.header.count));
        let i = self.position(first);
        if self.stretches.get(i).is_some_and(|old| old.first < next) {
            self.trim(i, next..u64::MAX, live);
        }
        self.add_record(i, record, /* needs_mark */ false, live);
    }

    /// Extends the stretch before position `i` with a record, or inserts a new stretch at `i`.
    #[inline]
    fn add_record(
        &mut self,
        i: usize,
        record: StoredRecord<'_>,
        needs_mark: bool,
        live: &mut LiveBytes,
    ) {
        let StoredRecord { header, at, bytes } = record;
        let (first, next) = (header.a, header.a + u64::from(header.count));
        let (segment, offset) = (at.segment, to_u32(at.offset));
        live.add(segment, bytes);
        let previous = i.checked_sub(1).map(|i| &mut self.stretches[i]);
        let Some(stretch) = previous.filter(|s| s.segment == segment && s.next == first) else {
            let marks = vec![Mark { index: 0, offset }];
            let stretch = Stretch { segment, first, next, bytes, base: first, marks };
            return self.stretches.insert(i, stretch);
        };
        let last_mark = stretch.marks.last().expect("a stretch has a mark");
        if needs_mark || at.offset >= u64::from(last_mark.offset) + MARK_DISTANCE {
            stretch.marks.push(Mark { index: to_u32(first - stretch.base), offset });
        }
        stretch.next = next;
        stretch.bytes += bytes;
    }

    /// Uses `stretch` for those of its entries that are in the log and have no location yet.
    /// Recovery calls this for the newest segment first, because a later record of an entry
    /// supersedes an earlier one.
    pub(super) fn fill(&mut self, stretch: &Stretch, live: &mut LiveBytes) {
        let (mut from, end) = (stretch.first.max(self.first), stretch.next.min(self.next));
        while from < end {
            let i = self.position(from);
            let following = self.stretches.get(i).map_or(end..end, |s| s.first..s.next);
            if from < following.start {
                let part = stretch.slice(from..following.start.min(end));
                live.add(part.segment, part.bytes);
                self.stretches.insert(i, part);
            }
            from = following.end;
        }
    }

    /// Removes the entries before `first_kept`.
    pub(super) fn truncate_prefix(&mut self, first_kept: u64, live: &mut LiveBytes) {
        self.retain(self.first.max(first_kept)..self.next.max(first_kept), live);
    }

    /// Removes the entries after `last_kept`.
    pub(super) fn truncate_suffix(&mut self, last_kept: u64, live: &mut LiveBytes) {
        self.retain(self.first..last_kept.saturating_add(1).clamp(self.first, self.next), live);
        self.needs_mark = true;
    }

    /// Removes all entries and sets the next index.
    pub(super) fn reset(&mut self, next: u64, live: &mut LiveBytes) {
        self.stretches().for_each(|stretch| live.remove(stretch.segment, stretch.bytes));
        *self = Self { generation: self.generation + 1, ..Self::new(next) };
    }

    fn retain(&mut self, kept: Range<u64>, live: &mut LiveBytes) {
        if kept.is_empty() {
            return self.reset(kept.start, live);
        }
        while self.stretches.front().is_some_and(|stretch| stretch.first < kept.start) {
            self.trim(0, kept.clone(), live);
        }
        while self.stretches.back().is_some_and(|stretch| stretch.next > kept.end) {
            self.trim(self.stretches.len() - 1, kept.clone(), live);
        }
        self.terms.truncate(self.terms.partition_point(|&(first, _)| first < kept.end));
        self.terms.drain(..self.terms.partition_point(|&(first, _)| first <= kept.start) - 1);
        self.terms[0].0 = kept.start;
        self.configurations.retain(|index| kept.contains(index));
        (self.first, self.next) = (kept.start, kept.end);
        self.generation += 1;
    }

    /// Restricts the stretch at position `i` to `kept`, and removes it if nothing is left.
    fn trim(&mut self, i: usize, kept: Range<u64>, live: &mut LiveBytes) {
        let old = &self.stretches[i];
        let (segment, bytes) = (old.segment, old.bytes);
        let kept = old.first.max(kept.start)..old.next.min(kept.end);
        if kept.is_empty() {
            self.stretches.remove(i);
        } else {
            self.stretches[i] = old.slice(kept);
            live.add(segment, self.stretches[i].bytes);
        }
        live.remove(segment, bytes);
    }

    /// Returns the position of the first stretch that ends after `index`.
    fn position(&self, index: u64) -> usize {
        self.stretches.partition_point(|stretch| stretch.next <= index)
    }

    /// Returns where to look for the entry `index`, or `None` if it is not in the log.
    pub(super) fn locate(&self, index: u64) -> Option<Location> {
        if !self.range().contains(&index) {
            return None;
        }
        let term_count = self.terms.partition_point(|&(first, _)| first <= index);
        let term = self.terms[term_count - 1].1;
        let end_index = self.terms.get(term_count).map_or(self.next, |&(first, _)| first);
        let stretch = self.stretches.get(self.position(index));
        let Some(stretch) = stretch.filter(|stretch| stretch.first <= index) else {
            return Some(Location {
                mark: Position::default(),
                end_index,
                term,
                expected_bytes: 0,
            });
        };
        let i = stretch.mark_position(index);
        let (mark, next_mark) = (stretch.marks[i], stretch.marks.get(i + 1));
        let mark_end = next_mark.map_or(stretch.next, |next| stretch.index_of(next));
        let count = mark_end - stretch.index_of(&mark);
        // With many groups, a mark often has one small entry. Do not read 16 KiB for it.
        let slack = if count == 1 { 256 } else { MARK_DISTANCE };
        let estimate = stretch.bytes * count / (stretch.next - stretch.first) + slack;
        let distance = next_mark.map_or(u32::MAX, |next| next.offset - mark.offset);
        Some(Location {
            mark: Position::new(stretch.segment, mark.offset.into()),
            end_index: end_index.min(mark_end),
            term,
            expected_bytes: estimate.min(distance.into()),
        })
    }

    /// Appends the terms and the configuration indexes to the body of a state record.
    pub(super) fn encode_summary(&self, out: &mut Vec<u8>) {
        out.extend(to_u32(self.terms.len()).to_le_bytes());
        for (first, term) in &self.terms {
            out.extend(first.to_le_bytes());
            out.extend(term.to_le_bytes());
        }
        out.extend(to_u32(self.configurations.len()).to_le_bytes());
        out.extend(self.configurations.iter().flat_map(|index| index.to_le_bytes()));
    }

    /// Decodes the index of a log with the given range. Its entries have no locations yet.
    pub(super) fn decode_summary(
        range: Range<u64>,
        fields: &mut Fields<'_>,
    ) -> Result<Self, RecordError> {
        let terms = fields.list(|term| Ok((term.u64()?, term.u64()?)))?;
        let configurations = fields.list(Fields::u64)?;
        let is_valid = (1..=range.end).contains(&range.start)
            && terms.first().map_or(range.end, |&(first, _)| first) == range.start
            && terms.is_sorted_by(|a, b| a.0 < b.0)
            && configurations.is_sorted_by(|a, b| a < b)
            && terms
                .iter()
                .map(|(first, _)| first)
                .chain(&configurations)
                .all(|i| range.contains(i));
        let index = Self { first: range.start, terms, configurations, ..Self::new(range.end) };
        if is_valid { Ok(index) } else { Err(MALFORMED.into()) }
    }
}

impl Stretch {
    fn index_of(&self, mark: &Mark) -> u64 {
        self.base + u64::from(mark.index)
    }

    /// Returns the position of the last mark at or before `index`.
    fn mark_position(&self, index: u64) -> usize {
        self.marks.partition_point(|mark| self.index_of(mark) <= index) - 1
    }

    /// Returns a non-empty part of the stretch.
    fn slice(&self, Range { start: first, end: next }: Range<u64>) -> Self {
        let marks = self.marks[self.mark_position(first)..=self.mark_position(next - 1)].to_vec();
        let bytes = (self.bytes * (next - first) / (self.next - self.first)).max(1);
        Self { first, next, bytes, marks, ..*self }
    }

    /// Appends the stretch to the body of an index record.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let (first, next) = (self.first - self.base, self.next - self.base);
        out.extend(self.base.to_le_bytes());
        for number in [first, next, self.bytes, self.marks.len() as u64] {
            out.extend(to_u32(number).to_le_bytes());
        }
        for mark in &self.marks {
            out.extend(mark.index.to_le_bytes());
            out.extend(mark.offset.to_le_bytes());
        }
    }

    pub(super) fn decode(segment: u64, fields: &mut Fields<'_>) -> Result<Self, RecordError> {
        let (base, first, next, bytes) =
            (fields.u64()?, fields.u32()?, fields.u32()?, fields.u32()?);
        let marks = fields.list(|mark| Ok(Mark { index: mark.u32()?, offset: mark.u32()? }))?;
        let min_offset = DATA_START + BATCH_HEADER_BYTES as u64;
        let is_valid = first < next
            && base.checked_add(next.into()).is_some()
            && bytes > 0
            && marks.first().is_some_and(|m| m.index <= first && u64::from(m.offset) >= min_offset)
            && marks.last().is_some_and(|mark| mark.index < next)
            && marks.is_sorted_by(|a, b| a.index < b.index && a.offset < b.offset);
        if !is_valid {
            return Err(MALFORMED.into());
        }
        let (first, next) = (base + u64::from(first), base + u64::from(next));
        Ok(Self { segment, first, next, bytes: bytes.into(), base, marks })
    }
}
