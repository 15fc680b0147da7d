//! The in-memory index of one group's log: its range, its terms, and where its entries are.
//!
//! The index is sparse. A *stretch* is a range of entries in one segment. Its *marks* give the
//! offset of one record per [`MARK_DISTANCE`] bytes of the segment. A reader starts at the nearest
//! mark, and skips the records of other groups.
//!
//! The stretches are in index order and do not overlap, which is asserted whenever a record is
//! added. The tests `reads_interleaved_groups_from_any_index` and `never_reads_truncated_entries`
//! check that the marks lead to the right records.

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
    /// Each term in the log, in index order.
    terms: Vec<TermStart>,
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

/// A term, and the index of its first entry in the log.
#[derive(Clone, Copy)]
pub(super) struct TermStart {
    pub(super) index: u64,
    pub(super) term: u64,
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
    /// The nearest mark, or `None` if the entry is in no stretch.
    pub(super) mark: Option<Position>,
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

    /// Returns whether these are the sizes of `stretches`. Visits all of them.
    pub(super) fn is_sum_of<'a>(&self, stretches: impl Iterator<Item = &'a Stretch>) -> bool {
        let mut sum = Self::default();
        for stretch in stretches {
            sum.add(stretch.segment, stretch.bytes);
        }
        sum.total == self.total && sum.by_segment == self.by_segment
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

    pub(super) fn terms(&self) -> &[TermStart] {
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
        let indexes = header.entry_indexes();
        assert!(self.accepts(indexes.start), "appended entries must continue the log");
        if self.first == self.next {
            self.first = indexes.start;
        }
        self.next = indexes.end;
        if self.terms.last().is_none_or(|last| last.term != header.term()) {
            self.terms.push(TermStart { index: indexes.start, term: header.term() });
        }
        if header.kind == Kind::Configuration {
            self.configurations.push(indexes.start);
        }
        let needs_mark = std::mem::take(&mut self.needs_mark);
        self.add_record(self.stretches.len(), record, needs_mark, live);
    }

    /// Returns whether `indexes` are in the log, and none of them has a location.
    pub(super) fn is_unlocated(&self, indexes: &Range<u64>) -> bool {
        let following = self.stretches.get(self.position(indexes.start));
        let gap_end = following.map_or(self.next, |stretch| stretch.first);
        self.first <= indexes.start && indexes.end <= gap_end
    }

    /// Moves the entries of a record of copies to that record. They must either be a prefix of one
    /// stretch, or have no location.
    pub(super) fn relocate(&mut self, record: StoredRecord<'_>, live: &mut LiveBytes) {
        let Range { start: first, end: next } = record.header.entry_indexes();
        let position = self.position(first);
        if self.stretches.get(position).is_some_and(|old| old.first < next) {
            self.trim(position, next..u64::MAX, live);
        }
        self.add_record(position, record, /* needs_mark */ false, live);
    }

    /// Extends the stretch before `position` with a record, or inserts a new stretch at `position`.
    #[inline]
    fn add_record(
        &mut self,
        position: usize,
        record: StoredRecord<'_>,
        needs_mark: bool,
        live: &mut LiveBytes,
    ) {
        let StoredRecord { header, at, bytes } = record;
        let Range { start: first, end: next } = header.entry_indexes();
        let segment = at.segment;
        let offset = to_u32(at.offset);
        live.add(segment, bytes);

        let following = self.stretches.get(position);
        assert!(
            following.is_none_or(|stretch| next <= stretch.first),
            "stretches must not overlap"
        );
        let previous = position.checked_sub(1).map(|previous| &mut self.stretches[previous]);
        assert!(
            previous.as_ref().is_none_or(|stretch| stretch.next <= first),
            "stretches must not overlap"
        );

        let extended =
            previous.filter(|stretch| stretch.segment == segment && stretch.next == first);
        let Some(stretch) = extended else {
            let marks = vec![Mark { index: 0, offset }];
            let stretch = Stretch { segment, first, next, bytes, base: first, marks };
            self.stretches.insert(position, stretch);
            return;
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
        let mut from = stretch.first.max(self.first);
        let end = stretch.next.min(self.next);
        while from < end {
            let position = self.position(from);
            let following = self
                .stretches
                .get(position)
                .map_or(end..end, |located| located.first..located.next);
            if from < following.start {
                let part = stretch.slice(from..following.start.min(end));
                live.add(part.segment, part.bytes);
                self.stretches.insert(position, part);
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
        for stretch in &self.stretches {
            live.remove(stretch.segment, stretch.bytes);
        }
        *self = Self { generation: self.generation + 1, ..Self::new(next) };
    }

    fn retain(&mut self, kept: Range<u64>, live: &mut LiveBytes) {
        if kept.is_empty() {
            self.reset(kept.start, live);
            return;
        }
        while self.stretches.front().is_some_and(|stretch| stretch.first < kept.start) {
            self.trim(0, kept.clone(), live);
        }
        while self.stretches.back().is_some_and(|stretch| stretch.next > kept.end) {
            self.trim(self.stretches.len() - 1, kept.clone(), live);
        }

        let terms_before_end = self.terms.partition_point(|start| start.index < kept.end);
        self.terms.truncate(terms_before_end);
        let first_kept_term = self.term_position(kept.start);
        self.terms.drain(..first_kept_term);
        self.terms[0].index = kept.start;

        self.configurations.retain(|index| kept.contains(index));
        self.first = kept.start;
        self.next = kept.end;
        self.generation += 1;
    }

    /// Restricts the stretch at `position` to `kept`, and removes it if nothing is left.
    fn trim(&mut self, position: usize, kept: Range<u64>, live: &mut LiveBytes) {
        let old = &self.stretches[position];
        let Stretch { segment, bytes: old_bytes, .. } = *old;
        let kept = old.first.max(kept.start)..old.next.min(kept.end);
        if kept.is_empty() {
            self.stretches.remove(position);
        } else {
            self.stretches[position] = old.slice(kept);
            live.add(segment, self.stretches[position].bytes);
        }
        live.remove(segment, old_bytes);
    }

    /// Returns the position in `terms` of the term of the entry `index`, which must be in the log.
    fn term_position(&self, index: u64) -> usize {
        self.terms.partition_point(|start| start.index <= index) - 1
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
        let term_position = self.term_position(index);
        let term = self.terms[term_position].term;
        let end_index = self.terms.get(term_position + 1).map_or(self.next, |start| start.index);
        let stretch = self.stretches.get(self.position(index));
        let Some(stretch) = stretch.filter(|stretch| stretch.first <= index) else {
            return Some(Location { mark: None, end_index, term, expected_bytes: 0 });
        };

        let mark_position = stretch.mark_position(index);
        let mark = stretch.marks[mark_position];
        let next_mark = stretch.marks.get(mark_position + 1);
        let mark_end = next_mark.map_or(stretch.next, |next| stretch.index_of(next));
        let count = mark_end - stretch.index_of(&mark);
        // With many groups, a mark often has one small entry. Do not read 16 KiB for it.
        let slack = if count == 1 { 256 } else { MARK_DISTANCE };
        let estimate = stretch.bytes * count / (stretch.next - stretch.first) + slack;
        let distance = next_mark.map_or(u32::MAX, |next| next.offset - mark.offset);
        Some(Location {
            mark: Some(Position::new(stretch.segment, mark.offset.into())),
            end_index: end_index.min(mark_end),
            term,
            expected_bytes: estimate.min(distance.into()),
        })
    }

    /// Appends the terms and the configuration indexes to the body of a state record.
    pub(super) fn encode_summary(&self, out: &mut Vec<u8>) {
        out.extend(to_u32(self.terms.len()).to_le_bytes());
        for TermStart { index, term } in &self.terms {
            out.extend(index.to_le_bytes());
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
        let terms =
            fields.list(|start| Ok(TermStart { index: start.u64()?, term: start.u64()? }))?;
        let configurations = fields.list(Fields::u64)?;
        let is_valid = (1..=range.end).contains(&range.start)
            && terms.first().map_or(range.end, |start| start.index) == range.start
            && terms.is_sorted_by(|earlier, later| earlier.index < later.index)
            && terms.iter().all(|start| range.contains(&start.index))
            && configurations.is_sorted_by(|earlier, later| earlier < later)
            && configurations.iter().all(|index| range.contains(index));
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
        let first = self.first - self.base;
        let next = self.next - self.base;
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
        let base = fields.u64()?;
        let first = fields.u32()?;
        let next = fields.u32()?;
        let bytes = fields.u32()?;
        let marks = fields.list(|mark| Ok(Mark { index: mark.u32()?, offset: mark.u32()? }))?;
        let min_offset = DATA_START + BATCH_HEADER_BYTES as u64;
        let is_valid = first < next
            && base.checked_add(next.into()).is_some()
            && bytes > 0
            && marks.first().is_some_and(|mark| mark.index <= first)
            && marks.first().is_some_and(|mark| u64::from(mark.offset) >= min_offset)
            && marks.last().is_some_and(|mark| mark.index < next)
            && marks.is_sorted_by(|earlier, later| {
                earlier.index < later.index && earlier.offset < later.offset
            });
        if !is_valid {
            return Err(MALFORMED.into());
        }
        let first = base + u64::from(first);
        let next = base + u64::from(next);
        Ok(Self { segment, first, next, bytes: bytes.into(), base, marks })
    }
}
