//! Rebuilds the state of all groups from the records of one segment.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use jraft_spi::storage::StorageError;

use super::format::{ALIGN, DATA_START, Position};
use super::groups::{GroupState, Groups, UNKNOWN_GROUP};
use super::index::{GroupIndex, Stretch};
use super::record::{EncodedEntry, Fields, Header, Kind, MALFORMED, Record, RecordError};
use super::scan::{Batch, NO_BATCH, SegmentReader};
use super::segment::{Segment, record_error};

/// The state after the valid batches of a segment. Entries in earlier segments have no location.
pub(super) struct Replay {
    pub(super) groups: Groups,
    /// The earlier segments that have live entries.
    pub(super) listed_segments: BTreeSet<u64>,
    pub(super) segment: Arc<Segment>,
    /// The offset at which the valid batches end.
    pub(super) offset: u64,
    /// The initial value for the checksum of the next record.
    pub(super) chain: u32,
    /// The highest *durable watermark* in the replayed batches. A batch's watermark is the position
    /// up to which the log was durable when the batch was written.
    pub(super) watermark: Position,
    /// Why there is no valid batch at `offset`.
    pub(super) reason: &'static str,
    /// The groups that a record after the corruption removes. They are still in `groups`, because
    /// the repair discards that record, and must write it again.
    pub(super) salvaged_removals: Vec<u32>,
}

impl Replay {
    /// Replays batches until one fails verification. Returns `None` if the first one does.
    ///
    /// Fails if a record has a valid checksum but contradicts the records before it.
    pub(super) fn run(segment: &Arc<Segment>) -> Result<Option<Self>, StorageError> {
        let mut this = Self {
            groups: Groups::new(),
            listed_segments: BTreeSet::new(),
            segment: Arc::clone(segment),
            offset: DATA_START,
            chain: segment.checksum_seed,
            watermark: Position::default(),
            reason: NO_BATCH,
            salvaged_removals: Vec::new(),
        };
        let mut reader = SegmentReader::new(Arc::clone(segment));
        this.reason = loop {
            match reader.read_batch(this.offset, this.chain)? {
                Ok(batch) => this.apply_batch(&batch)?,
                Err(reason) => break reason,
            }
        };
        Ok((this.offset > DATA_START).then_some(this))
    }

    /// Returns the position at which the valid batches end.
    pub(super) fn end(&self) -> Position {
        Position::new(self.segment.sequence(), self.offset)
    }

    fn apply_batch(&mut self, batch: &Batch<'_>) -> Result<(), StorageError> {
        for (offset, record) in &batch.records {
            let at = Position::new(self.segment.sequence(), *offset);
            self.apply(record, at).map_err(|error| {
                let group = self.groups.by_number.get(&record.header.group);
                let name = group.map_or("", |group| group.state.name.as_str());
                record_error(&self.segment.path, *offset, (name, /* index */ 0), error)
            })?;
        }
        self.offset = batch.header.end();
        self.chain = batch.chain;
        self.watermark = self.watermark.max(batch.header.durable);
        Ok(())
    }

    fn apply(&mut self, record: &Record<'_>, at: Position) -> Result<(), RecordError> {
        let Record { header, body, .. } = record;
        match header.kind {
            Kind::Append | Kind::Copy => return self.apply_entries(record, at),
            Kind::Start => {
                let mut fields = Fields(body);
                for _ in 0..header.count {
                    let segment = Some(fields.u64()?).filter(|s| (1..at.segment).contains(s));
                    self.listed_segments.insert(segment.ok_or(MALFORMED)?);
                }
                fields.finish()?;
                let next_number = u32::try_from(header.a).map_err(|_| MALFORMED)?;
                self.groups.next_number = self.groups.next_number.max(next_number);
            }
            Kind::Release => self.listed_segments.retain(|s| !(header.a..header.b).contains(s)),
            // `read_index` reads the index, if the previous segment is still needed.
            Kind::Index | Kind::Optional => {}
            _ => self.groups.apply(header, body)?,
        }
        Ok(())
    }

    fn apply_entries(&mut self, record: &Record<'_>, at: Position) -> Result<(), RecordError> {
        let header = &record.header;
        let (mut fields, mut has_peers) = (Fields(record.body), false);
        for _ in 0..header.count {
            has_peers |= EncodedEntry::parse(&mut fields)?.peers.is_some();
        }
        fields.finish()?;
        let next = header.a.checked_add(header.count.into()).ok_or(MALFORMED)?;
        if header.count == 0 || has_peers && header.count > 1 {
            return Err(MALFORMED.into());
        }
        let Groups { by_number, live, .. } = &mut self.groups;
        let index = &mut by_number.get_mut(&header.group).ok_or(UNKNOWN_GROUP)?.index;
        let location = (header, at, record.length() as u64);
        match header.kind {
            Kind::Append if index.accepts(header.a) => index.append(location, has_peers, live),
            Kind::Copy if index.is_unlocated(&(header.a..next)) => index.relocate(location, live),
            _ => return Err("entries do not match the group's log".into()),
        }
        Ok(())
    }

    /// After a data loss, recovers group names, removals and metadata from the valid batches in
    /// `segment` from `offset` on. A group then reports the loss even if it was created after the
    /// corruption, and its node usually knows its term and its cluster ID.
    pub(super) fn salvage(
        &mut self,
        segment: &Arc<Segment>,
        mut offset: u64,
    ) -> Result<(), StorageError> {
        let mut reader = SegmentReader::new(Arc::clone(segment));
        while let Some(header) = reader.find_header(offset)? {
            offset = header.offset + ALIGN;
            if let Ok(batch) = reader.read_batch(header.offset, header.previous_checksum)? {
                batch.records.iter().for_each(|(_, record)| self.salvage_record(record));
                offset = header.end();
            }
        }
        Ok(())
    }

    fn salvage_record(&mut self, Record { header, body, .. }: &Record<'_>) {
        let state = (header.kind == Kind::State).then(|| GroupState::decode(header, body));
        match (self.groups.by_number.get_mut(&header.group), state) {
            (None, Some(Ok((state, _)))) => {
                self.groups.insert(header.group, state, GroupIndex::new(1))
            }
            (Some(group), Some(Ok((state, _)))) => group.state.meta = state.meta,
            (Some(group), None) if header.kind == Kind::Meta => {
                group.state.meta = Bytes::copy_from_slice(body);
            }
            (Some(_), None) if header.kind == Kind::Remove => {
                self.salvaged_removals.push(header.group);
            }
            _ => {}
        }
    }
}

/// Returns the stretches of the segment before `segment`, each with its group number. Returns
/// `None` if the first batch of `segment`, which holds them, is corrupt.
pub(super) fn read_index(
    segment: &Arc<Segment>,
) -> Result<Option<Vec<(u32, Stretch)>>, StorageError> {
    let mut reader = SegmentReader::unbuffered(Arc::clone(segment));
    let Ok(batch) = reader.read_batch(DATA_START, segment.checksum_seed)? else { return Ok(None) };
    let mut stretches = Vec::new();
    for (offset, record) in &batch.records {
        let Header { kind: Kind::Index, group, count, .. } = record.header else { continue };
        let mut fields = Fields(record.body);
        for _ in 0..count {
            let stretch = Stretch::decode(segment.sequence() - 1, &mut fields);
            let to_error = |error| record_error(&segment.path, *offset, ("", 0), error);
            stretches.push((group, stretch.map_err(to_error)?));
        }
    }
    Ok(Some(stretches))
}
