//! Rebuilds the state of all groups from the records of one segment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use jraft_spi::GroupId;
use jraft_spi::storage::StorageError;

use super::format::{ALIGN, DATA_START, Position};
use super::groups::{GroupState, Groups, UNKNOWN_GROUP};
use super::index::{GroupIndex, StoredRecord, Stretch};
use super::record::{
    CORRUPT_BODY, EncodedEntry, Fields, Header, Kind, MALFORMED, Record, RecordError,
};
use super::scan::{Batch, InvalidBatch, SegmentReader};
use super::segment::{Segment, record_error};

/// The state after the valid batches of a segment. Entries in earlier segments have no location.
pub(super) struct Replay {
    pub(super) groups: Groups,
    /// The earlier segments that have live entries.
    pub(super) listed_segments: BTreeSet<u64>,
    pub(super) segment: Arc<Segment>,
    /// The offset at which the valid batches end.
    pub(super) offset: u64,
    /// The checksum chain at `offset`.
    pub(super) chain: u32,
    /// The log is known to have been durable up to here, from the watermarks of the replayed
    /// batches and from [`Self::resume`].
    pub(super) watermark: Position,
    /// Why there is no valid batch at `offset`.
    pub(super) reason: InvalidBatch,
    /// The groups that a record after the corruption removes. They are still in `groups`, because
    /// the repair discards that record, and must write it again.
    pub(super) salvaged_removals: Vec<u32>,
    /// The groups whose latest metadata is corrupt, with the offset of its record.
    corrupt_meta: BTreeMap<u32, u64>,
}

impl Replay {
    /// Replays batches until one fails verification. Returns `None` if the first one does.
    ///
    /// Fails if a record has a valid checksum but contradicts the records before it.
    pub(super) fn run(segment: &Arc<Segment>) -> Result<Option<Self>, StorageError> {
        let mut replay = Self {
            groups: Groups::new(),
            listed_segments: BTreeSet::new(),
            segment: Arc::clone(segment),
            offset: DATA_START,
            chain: segment.checksum_seed,
            watermark: Position::default(),
            reason: InvalidBatch::NoHeader,
            salvaged_removals: Vec::new(),
            corrupt_meta: BTreeMap::new(),
        };
        replay.resume(Position::default())?;
        Ok((replay.offset > DATA_START).then_some(replay))
    }

    /// Continues the replay, given that the log was durable up to `durable`. A corrupt body before
    /// that position is not a torn write, and affects only its group.
    pub(super) fn resume(&mut self, durable: Position) -> Result<(), StorageError> {
        self.watermark = self.watermark.max(durable);
        let mut reader = SegmentReader::new(Arc::clone(&self.segment));
        self.reason = loop {
            let batch = match reader.read_batch(self.offset, self.chain)? {
                Ok(batch) => batch,
                Err(reason) => break reason,
            };
            let is_intact = batch.records.iter().all(|(_, body)| body.is_some());
            if !is_intact && Position::new(self.segment.sequence(), batch.header.end()) > durable {
                break InvalidBatch::Corrupt(CORRUPT_BODY);
            }
            self.apply_batch(&batch)?;
        };
        for (number, offset) in std::mem::take(&mut self.corrupt_meta) {
            self.groups.mark_lost(number, &self.describe_corrupt_body(offset));
        }
        Ok(())
    }

    /// Returns the position at which the valid batches end.
    pub(super) fn end(&self) -> Position {
        Position::new(self.segment.sequence(), self.offset)
    }

    fn apply_batch(&mut self, batch: &Batch<'_>) -> Result<(), StorageError> {
        for (record, body) in &batch.records {
            let result = match body {
                Some(body) => self.apply(record, body),
                None => self.apply_corrupt(record),
            };
            result.map_err(|error| {
                let group = self.groups.by_number.get(&record.header.group);
                let name = group.map(|group| &group.state.name);
                record_error(&self.segment.path, record.offset, name, /* index */ None, error)
            })?;
        }
        self.offset = batch.header.end();
        self.chain = batch.header.chain_after;
        self.watermark = self.watermark.max(batch.header.durable);
        Ok(())
    }

    fn apply(&mut self, record: &Record, body: &[u8]) -> Result<(), RecordError> {
        let header = &record.header;
        if matches!(header.kind, Kind::Meta | Kind::State) {
            self.corrupt_meta.remove(&header.group);
        }
        match header.kind {
            kind if kind.has_entries() => {
                check_entries(header, body)?;
                self.index_entries(record)?;
            }
            Kind::Start => self.apply_start(header, body)?,
            Kind::Release => {
                let released = header.a..header.b;
                self.listed_segments.retain(|segment| !released.contains(segment));
            }
            // `read_index` reads the index, if the previous segment is still needed.
            Kind::Index | Kind::Optional => {}
            _ => self.groups.apply(header, body)?,
        }
        Ok(())
    }

    fn apply_start(&mut self, header: &Header, body: &[u8]) -> Result<(), RecordError> {
        let earlier_segments = 1..self.segment.sequence();
        let mut fields = Fields(body);
        for _ in 0..header.count {
            let segment = fields.u64()?;
            if !earlier_segments.contains(&segment) {
                return Err(MALFORMED.into());
            }
            self.listed_segments.insert(segment);
        }
        fields.finish()?;

        let next_number = u32::try_from(header.a).map_err(|_| MALFORMED)?;
        self.groups.next_number = self.groups.next_number.max(next_number);
        Ok(())
    }

    /// Applies what the header of a record with a corrupt body shows.
    fn apply_corrupt(&mut self, record: &Record) -> Result<(), RecordError> {
        let Header { kind, group, .. } = record.header;
        match kind {
            // The group is repaired when it is opened, as for an entry in an older segment.
            kind if kind.has_entries() => {
                self.index_entries(record)?;
                self.groups.mark_suspect(group, record.header.entry_indexes().end - 1);
            }
            Kind::Meta => {
                self.corrupt_meta.insert(group, record.offset);
            }
            Kind::State if !matches!(group, 0 | u32::MAX) => {
                if !self.groups.by_number.contains_key(&group) {
                    self.insert_lost_group(group, self.placeholder_name(group));
                }
                self.groups.mark_lost(group, &self.describe_corrupt_body(record.offset));
            }
            Kind::Optional => {}
            _ => return Err(MALFORMED.into()),
        }
        Ok(())
    }

    fn describe_corrupt_body(&self, offset: u64) -> String {
        format!("{} is corrupt at byte {offset}: {CORRUPT_BODY}", self.segment.path.display())
    }

    /// Returns the name of a group whose own name is lost. No other group can have it.
    pub(super) fn placeholder_name(&self, number: u32) -> GroupId {
        let name = format!("unnamed-{number}-{:016x}", self.segment.header.salt);
        name.parse().expect("the name is valid")
    }

    /// Adds a group in place of the record that created it.
    pub(super) fn insert_lost_group(&mut self, number: u32, name: GroupId) {
        let state = GroupState::new(name, /* incarnation */ self.segment.header.salt.max(1));
        self.groups.insert(number, state, GroupIndex::new(1));
    }

    fn index_entries(&mut self, record: &Record) -> Result<(), RecordError> {
        let header = &record.header;
        if header.count == 0 || header.a.checked_add(header.count.into()).is_none() {
            return Err(MALFORMED.into());
        }
        let indexes = header.entry_indexes();
        let Groups { by_number, live, .. } = &mut self.groups;
        let index = &mut by_number.get_mut(&header.group).ok_or(UNKNOWN_GROUP)?.index;
        let at = Position::new(self.segment.sequence(), record.offset);
        let location = StoredRecord { header, at, bytes: record.length as u64 };
        match header.kind {
            Kind::Copy if index.is_unlocated(&indexes) => index.relocate(location, live),
            Kind::Append | Kind::Configuration if index.accepts(indexes.start) => {
                index.append(location, live);
            }
            _ => return Err("entries do not match the group's log".into()),
        }
        Ok(())
    }

    /// After a data loss, recovers removals and metadata from the intact records in `segment` from
    /// `offset` on. A node then usually knows its term and its history ID.
    pub(super) fn salvage(
        &mut self,
        segment: &Arc<Segment>,
        mut offset: u64,
    ) -> Result<(), StorageError> {
        let mut reader = SegmentReader::new(Arc::clone(segment));
        while let Some(header) = reader.find_header(offset)? {
            offset = header.offset + ALIGN;
            if let Ok(batch) = reader.read_batch(header.offset, header.chain_before)? {
                for (record, body) in batch.records {
                    let Some(body) = body else { continue };
                    self.salvage_record(&record.header, body);
                }
                offset = header.end();
            }
        }
        Ok(())
    }

    fn salvage_record(&mut self, header: &Header, body: &[u8]) {
        let Some(group) = self.groups.by_number.get_mut(&header.group) else { return };
        match header.kind {
            Kind::Meta => group.state.meta = Bytes::copy_from_slice(body),
            Kind::Remove => self.salvaged_removals.push(header.group),
            Kind::State => {
                if let Ok((state, _)) = GroupState::decode(header, body) {
                    group.state.meta = state.meta;
                }
            }
            _ => {}
        }
    }
}

/// Checks that `body` holds the entries that `header` announces.
fn check_entries(header: &Header, body: &[u8]) -> Result<(), RecordError> {
    let mut fields = Fields(body);
    let mut has_peers = false;
    for _ in 0..header.count {
        has_peers |= EncodedEntry::parse(&mut fields)?.peers.is_some();
    }
    if has_peers && (header.count > 1 || header.kind == Kind::Append) {
        return Err(MALFORMED.into());
    }
    fields.finish()
}

/// Returns the stretches of the segment before `segment`, each with its group number. Returns
/// `None` if their records in the first batch of `segment` are corrupt.
pub(super) fn read_index(
    segment: &Arc<Segment>,
) -> Result<Option<Vec<(u32, Stretch)>>, StorageError> {
    let mut reader = SegmentReader::unbuffered(Arc::clone(segment));
    let Ok(batch) = reader.read_batch(DATA_START, segment.checksum_seed)? else { return Ok(None) };
    let mut stretches = Vec::new();
    for (record, body) in batch.records {
        let Header { kind: Kind::Index, group, count, .. } = record.header else { continue };
        let Some(mut fields) = body.map(Fields) else { return Ok(None) };
        for _ in 0..count {
            let stretch = Stretch::decode(segment.sequence() - 1, &mut fields);
            let to_error = |error| record_error(&segment.path, record.offset, None, None, error);
            stretches.push((group, stretch.map_err(to_error)?));
        }
    }
    Ok(Some(stretches))
}
