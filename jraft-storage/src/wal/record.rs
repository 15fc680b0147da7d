//! Encodes and decodes records, and the log entries in them.
//!
//! A record consists of a header and a body. The header verifies on its own, so a corrupt body
//! affects only the group and the indexes that the header names. One record holds a run of
//! consecutive entries of one group and term, so that small entries share a header.
//!
//! The tests `corrupt_entry_affects_only_its_group` and
//! `corrupt_metadata_affects_only_its_group_and_only_if_it_is_current` check the effect of a
//! corrupt body. The range and the term of a run are asserted when it is buffered.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use jraft_spi::storage::StorageError;
use jraft_spi::{EntryPeers, EntryType, LogEntry, LogId, PeerId};

use super::format::{crc32, get_u32, get_u64, put_u32, put_u64};

/// Size of the record header in bytes.
pub(super) const RECORD_HEADER_BYTES: usize = 40;
/// Maximum size of a record, for both writing and reading.
pub(super) const MAX_RECORD_BYTES: usize = 1 << 30;

/// The type of a record. `a`, `b` and `count` refer to the fields of [`Header`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// `count` new entries of term `b`, starting at index `a`.
    Append = 1,
    /// Like `Append`, but moves existing entries here from an older segment.
    Copy = 2,
    /// Removes the entries after index `a`.
    TruncateSuffix = 3,
    /// Removes the entries before index `a`.
    TruncatePrefix = 4,
    /// Removes all entries, and makes `a` the next index.
    Reset = 5,
    /// Replaces the group's Raft metadata with the body.
    Meta = 6,
    /// The state of a group whose log has the indexes `a..b`. Creates the group if it is new.
    State = 7,
    /// Removes the group.
    Remove = 8,
    /// Like `Append`, for one entry that has a configuration.
    Configuration = 9,
    /// The first record of a segment. Lists the `count` earlier segments that have live entries.
    /// `a` is the next unused group number.
    Start = 16,
    /// The location of the group's entries in the previous segment, as `count` stretches.
    Index = 17,
    /// The segments `a..b` no longer have live entries.
    Release = 18,
    /// Any kind from 128 on. A later version uses these for records that this one may skip.
    Optional = 128,
}

impl Kind {
    pub(super) const fn has_entries(self) -> bool {
        matches!(self, Self::Append | Self::Copy | Self::Configuration)
    }

    fn from_code(code: u8) -> Option<Self> {
        Some(match code {
            1 => Self::Append,
            2 => Self::Copy,
            3 => Self::TruncateSuffix,
            4 => Self::TruncatePrefix,
            5 => Self::Reset,
            6 => Self::Meta,
            7 => Self::State,
            8 => Self::Remove,
            9 => Self::Configuration,
            16 => Self::Start,
            17 => Self::Index,
            18 => Self::Release,
            128.. => Self::Optional,
            _ => return None,
        })
    }
}

/// The header of a record. [`Kind`] defines the meaning of `count`, `a` and `b`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) kind: Kind,
    /// The number of the record's group, or 0 if the record describes the log itself.
    pub(super) group: u32,
    pub(super) count: u32,
    pub(super) a: u64,
    pub(super) b: u64,
}

impl Header {
    pub(super) const fn new(kind: Kind, group: u32, a: u64) -> Self {
        Self { kind, group, count: 0, a, b: 0 }
    }

    /// Decodes a header without verifying it. Returns `None` if its kind or flags are unknown.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let kind = Kind::from_code(bytes[4])?;
        (bytes[5..8] == [0; 3] || kind == Kind::Optional).then(|| Self {
            kind,
            group: get_u32(bytes, 8),
            count: get_u32(bytes, 12),
            a: get_u64(bytes, 16),
            b: get_u64(bytes, 24),
        })
    }

    /// Returns the indexes of the entries in a record with entries. They must not overflow.
    pub(super) fn entry_indexes(&self) -> Range<u64> {
        self.a..self.a + u64::from(self.count)
    }

    /// Returns the term of the entries in a record with entries.
    pub(super) const fn term(&self) -> u64 {
        self.b
    }

    /// Returns whether the record holds the entry `index` of `group`.
    pub(super) fn has_entry(&self, group: u32, index: u64) -> bool {
        self.kind.has_entries()
            && self.group == group
            && index.checked_sub(self.a).is_some_and(|position| position < u64::from(self.count))
    }
}

/// A record whose header is verified.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    pub(super) header: Header,
    /// The offset in the segment.
    pub(super) offset: u64,
    /// The size in bytes, including the header.
    pub(super) length: usize,
    /// The checksum of the header.
    pub(super) checksum: u32,
    body_checksum: u32,
}

/// The reason why a record could not be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordError {
    /// The bytes fail verification.
    Corrupt(&'static str),
    /// The checksum is valid, but the record was written by a newer version.
    Unsupported(&'static str),
}

impl From<&'static str> for RecordError {
    fn from(reason: &'static str) -> Self {
        Self::Corrupt(reason)
    }
}

impl Record {
    /// Verifies the header at the start of `bytes`. It must have been written at `offset` of the
    /// segment with this `seed`.
    pub(super) fn parse(bytes: &[u8], offset: u64, seed: u32) -> Result<Self, RecordError> {
        let bytes = bytes.first_chunk::<RECORD_HEADER_BYTES>().ok_or("truncated record")?;
        let length = get_u32(bytes, 0) as usize;
        let checksum = get_u32(bytes, 36);
        if !(RECORD_HEADER_BYTES..=MAX_RECORD_BYTES).contains(&length)
            || header_checksum(bytes, offset, seed) != checksum
        {
            return Err(RecordError::Corrupt("record header checksum mismatch"));
        }
        let unknown_kind = RecordError::Unsupported("unknown record kind or flag");
        let header = Header::decode(bytes).ok_or(unknown_kind)?;
        Ok(Self { header, offset, length, checksum, body_checksum: get_u32(bytes, 32) })
    }

    /// Returns the verified body. `bytes` must start with the record's header.
    pub(super) fn body<'a>(&self, bytes: &'a [u8]) -> Result<&'a [u8], RecordError> {
        let body = bytes.get(RECORD_HEADER_BYTES..self.length).ok_or("truncated record")?;
        if crc32fast::hash(body) != self.body_checksum {
            return Err(RecordError::Corrupt(CORRUPT_BODY));
        }
        Ok(body)
    }
}

/// Returns the checksum of the header at the start of `bytes`. Clients do not know `seed`, so the
/// data of an entry cannot imitate a record.
fn header_checksum(bytes: &[u8], offset: u64, seed: u32) -> u32 {
    crc32(seed ^ offset as u32, &bytes[..36])
}

/// Appends a record to `out`, with the body that `encode_body` appends. It will be written at
/// `offset` of the segment with this `seed`. Returns the checksum of its header.
#[inline]
pub(super) fn encode(
    out: &mut Vec<u8>,
    offset: u64,
    seed: u32,
    header: &Header,
    encode_body: impl FnOnce(&mut Vec<u8>),
) -> u32 {
    let start = out.len();
    out.extend_from_slice(&[0; RECORD_HEADER_BYTES]);
    encode_body(out);
    let record = &mut out[start..];
    put_u32(record, 0, to_u32(record.len()));
    record[4] = header.kind as u8;
    put_u32(record, 8, header.group);
    put_u32(record, 12, header.count);
    put_u64(record, 16, header.a);
    put_u64(record, 24, header.b);
    put_u32(record, 32, crc32fast::hash(&record[RECORD_HEADER_BYTES..]));
    let checksum = header_checksum(record, offset, seed);
    put_u32(record, 36, checksum);
    checksum
}

/// Converts a size or a count that is limited by the size of a segment.
pub(super) fn to_u32(number: impl TryInto<u32>) -> u32 {
    number.try_into().ok().expect("segments are smaller than 4 GiB")
}

/// Appends `bytes`, prefixed with their length.
pub(super) fn push_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&to_u32(bytes.len()).to_le_bytes());
    out.extend_from_slice(bytes);
}

/// The unread part of a record's body.
pub(super) struct Fields<'a>(pub(super) &'a [u8]);

impl<'a> Fields<'a> {
    pub(super) fn take(&mut self, length: usize) -> Result<&'a [u8], RecordError> {
        Ok(self.0.split_off(..length).ok_or(MALFORMED)?)
    }

    pub(super) fn u32(&mut self) -> Result<u32, RecordError> {
        Ok(get_u32(self.take(4)?, 0))
    }

    pub(super) fn u64(&mut self) -> Result<u64, RecordError> {
        Ok(get_u64(self.take(8)?, 0))
    }

    /// Reads the output of [`push_bytes`].
    pub(super) fn bytes(&mut self) -> Result<&'a [u8], RecordError> {
        let length = self.u32()?;
        self.take(length as usize)
    }

    pub(super) fn text(&mut self) -> Result<&'a str, RecordError> {
        Ok(str::from_utf8(self.bytes()?).map_err(|_| MALFORMED)?)
    }

    /// Reads a count, and then that many items.
    pub(super) fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, RecordError>,
    ) -> Result<Vec<T>, RecordError> {
        (0..self.u32()?).map(|_| item(self)).collect()
    }

    /// Fails unless the whole body has been read.
    pub(super) fn finish(self) -> Result<(), RecordError> {
        if self.0.is_empty() { Ok(()) } else { Err(MALFORMED.into()) }
    }
}

/// An entry in the body of a record.
pub(super) struct EncodedEntry<'a> {
    kind: EntryType,
    checksum: Option<u64>,
    pub(super) peers: Option<&'a [u8]>,
    data: &'a [u8],
}

impl<'a> EncodedEntry<'a> {
    #[inline]
    pub(super) fn parse(fields: &mut Fields<'a>) -> Result<Self, RecordError> {
        let header = fields.take(ENTRY_HEADER_BYTES)?;
        let flags = get_u32(header, 4) >> 8;
        let kind = EntryType::try_from(i32::from(header[4])).ok();
        let Some(kind) = kind.filter(|_| flags & !(HAS_CHECKSUM | HAS_PEERS) == 0) else {
            return Err(RecordError::Unsupported("unknown entry type or flag"));
        };
        let checksum = if flags & HAS_CHECKSUM != 0 { Some(fields.u64()?) } else { None };
        let peers = if flags & HAS_PEERS != 0 { Some(fields.bytes()?) } else { None };
        Ok(Self { kind, checksum, peers, data: fields.take(get_u32(header, 0) as usize)? })
    }

    /// Returns the entry without copying its payload. `record` must contain the entry's bytes.
    pub(super) fn decode(&self, id: LogId, record: &Bytes) -> Result<LogEntry, RecordError> {
        let mut entry = LogEntry::data(id, record.slice_ref(self.data));
        entry.kind = self.kind;
        entry.checksum = self.checksum;
        entry.conf = self.peers.map(decode_peers).transpose()?.map(Arc::new);
        Ok(entry)
    }
}

/// Returns the encoded size of `entry` within a record.
#[inline]
pub(super) fn entry_length(entry: &LogEntry) -> usize {
    let checksum = if entry.checksum.is_some() { 8 } else { 0 };
    let peers = entry.conf.as_deref().map_or(0, |peers| 4 + peers_length(peers));
    ENTRY_HEADER_BYTES + checksum + peers + entry.data.len()
}

/// Fails if `entry` does not fit in a record.
#[inline]
pub(super) fn check_entry_size(entry: &LogEntry) -> Result<(), StorageError> {
    if RECORD_HEADER_BYTES + entry_length(entry) <= MAX_RECORD_BYTES {
        return Ok(());
    }
    let index = entry.id.index;
    let bytes = entry.data.len();
    Err(StorageError::Other(format!("entry {index} of {bytes} bytes is too large for the log")))
}

/// Returns how many of `entries` go into the next record, which may take up to `room` bytes. An
/// entry with a configuration, or one that exceeds [`MAX_RUN_BYTES`], gets a record of its own.
#[inline]
pub(super) fn run_length(entries: &[LogEntry], room: usize) -> usize {
    let mut length = RECORD_HEADER_BYTES;
    for (count, entry) in entries.iter().enumerate() {
        length += entry_length(entry);
        let continues_run = entry.id.term == entries[0].id.term
            && entry.conf.is_none()
            && entries[0].conf.is_none()
            && length <= MAX_RUN_BYTES
            && count < MAX_RUN_ENTRIES;
        if length > room || count > 0 && !continues_run {
            return count;
        }
    }
    entries.len()
}

/// Appends `entry` to the body of a record.
#[inline]
pub(super) fn encode_entry(out: &mut Vec<u8>, entry: &LogEntry) {
    let checksum_flag = if entry.checksum.is_some() { HAS_CHECKSUM } else { 0 };
    let peers_flag = if entry.conf.is_some() { HAS_PEERS } else { 0 };
    let flags = checksum_flag | peers_flag;
    let mut header = [0; ENTRY_HEADER_BYTES];
    put_u32(&mut header, 0, to_u32(entry.data.len()));
    put_u32(&mut header, 4, entry.kind as u32 | flags << 8);
    out.extend_from_slice(&header);
    if let Some(checksum) = entry.checksum {
        out.extend_from_slice(&checksum.to_le_bytes());
    }
    if let Some(peers) = &entry.conf {
        out.extend_from_slice(&to_u32(peers_length(peers)).to_le_bytes());
        encode_peers(out, peers);
    }
    out.extend_from_slice(&entry.data);
}

fn peer_lists(peers: &EntryPeers) -> [&Vec<PeerId>; 4] {
    [&peers.peers, &peers.old_peers, &peers.learners, &peers.old_learners]
}

fn peers_length(peers: &EntryPeers) -> usize {
    let text: usize = peers.iter().map(|peer| 4 + peer.to_string().len()).sum();
    4 * 4 + text + 8 * peers.incarnations.len()
}

/// Encodes the four lists of `peer_lists`, each as a count followed by length-prefixed peer
/// strings. The members' incarnations follow, 8 bytes each, without a count.
fn encode_peers(out: &mut Vec<u8>, peers: &EntryPeers) {
    for list in peer_lists(peers) {
        out.extend_from_slice(&to_u32(list.len()).to_le_bytes());
        for peer in list {
            push_bytes(out, peer.to_string().as_bytes());
        }
    }
    for incarnation in &peers.incarnations {
        out.extend_from_slice(&incarnation.to_le_bytes());
    }
}

fn decode_peers(bytes: &[u8]) -> Result<EntryPeers, RecordError> {
    let mut fields = Fields(bytes);
    let mut next_list =
        || fields.list(|peer| Ok(PeerId::parse_exact(peer.text()?).map_err(|_| MALFORMED)?));
    let peers = next_list()?;
    let old_peers = next_list()?;
    let learners = next_list()?;
    let old_learners = next_list()?;
    let (numbers, rest) = fields.0.as_chunks();
    Fields(rest).finish()?;
    let incarnations = numbers.iter().map(|number| u64::from_le_bytes(*number)).collect();
    Ok(EntryPeers { peers, old_peers, learners, old_learners, incarnations })
}

/// The reason given for a body that does not have the layout of its kind.
pub(super) const MALFORMED: &str = "malformed record";
/// The reason given for a body that differs from what was written, or cannot be read.
pub(super) const CORRUPT_BODY: &str = "record checksum mismatch";
const ENTRY_HEADER_BYTES: usize = 8;
// The flags of an entry.
const HAS_CHECKSUM: u32 = 1;
const HAS_PEERS: u32 = 2;
/// Maximum size of a record with several entries. Reading one entry verifies its whole record.
const MAX_RUN_BYTES: usize = 64 << 10;
/// Maximum number of entries in a record.
const MAX_RUN_ENTRIES: usize = 4096;
