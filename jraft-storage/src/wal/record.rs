//! Encodes and decodes records, and the log entries in them.
//!
//! A record consists of a header, a body and a checksum. One record holds a run of consecutive
//! entries of one group and term, so that small entries share a header and a checksum.

use std::sync::Arc;

use bytes::Bytes;
use jraft_spi::entity::{EntryPeers, EntryType, LogEntry, LogId, PeerId};
use jraft_spi::storage::StorageError;

use super::format::{crc32, get_u32, get_u64, put_u32, put_u64};

/// Size of the record header in bytes.
pub(super) const RECORD_HEADER_BYTES: usize = 32;
/// Size of the trailing checksum in bytes.
pub(super) const CHECKSUM_BYTES: usize = 4;
/// Size of a record without a body.
pub(super) const MIN_RECORD_BYTES: usize = RECORD_HEADER_BYTES + CHECKSUM_BYTES;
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
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let kind = Kind::from_code(bytes[4])?;
        (bytes[5..8] == [0; 3] || kind == Kind::Optional).then(|| Self {
            kind,
            group: get_u32(bytes, 8),
            count: get_u32(bytes, 12),
            a: get_u64(bytes, 16),
            b: get_u64(bytes, 24),
        })
    }

    /// Returns whether the record holds the entry `index` of `group`.
    pub(super) fn has_entry(&self, group: u32, index: u64) -> bool {
        matches!(self.kind, Kind::Append | Kind::Copy)
            && self.group == group
            && index.checked_sub(self.a).is_some_and(|position| position < u64::from(self.count))
    }
}

/// A verified record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record<'a> {
    pub(super) header: Header,
    pub(super) body: &'a [u8],
    /// The checksum, which is also the initial value for the next record's checksum.
    pub(super) checksum: u32,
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

impl<'a> Record<'a> {
    /// Parses the record at the start of `bytes`, and verifies its checksum using
    /// `previous_checksum` as the initial value.
    pub(super) fn parse(bytes: &'a [u8], previous_checksum: u32) -> Result<Self, RecordError> {
        let record = bytes.get(..record_length(bytes)?).ok_or("truncated record")?;
        let (content, checksum) = record.split_at(record.len() - CHECKSUM_BYTES);
        let checksum = get_u32(checksum, 0);
        if crc32(previous_checksum, content) != checksum {
            return Err(RecordError::Corrupt("record checksum mismatch"));
        }
        let unknown_kind = RecordError::Unsupported("unknown record kind or flag");
        let header = Header::decode(content).ok_or(unknown_kind)?;
        Ok(Self { header, body: &content[RECORD_HEADER_BYTES..], checksum })
    }

    /// Returns the size of the entire record in bytes.
    pub(super) fn length(&self) -> usize {
        MIN_RECORD_BYTES + self.body.len()
    }
}

/// Returns the unverified size of the record at the start of `bytes`.
pub(super) fn record_length(bytes: &[u8]) -> Result<usize, RecordError> {
    let length = Fields(bytes).u32()? as usize;
    let is_valid = (MIN_RECORD_BYTES..=MAX_RECORD_BYTES).contains(&length);
    if is_valid { Ok(length) } else { Err(RecordError::Corrupt("invalid record length")) }
}

/// Appends a record to `out`, with the body that `encode_body` appends. Returns its checksum.
#[inline]
pub(super) fn encode(
    out: &mut Vec<u8>,
    previous_checksum: u32,
    header: &Header,
    encode_body: impl FnOnce(&mut Vec<u8>),
) -> u32 {
    let start = out.len();
    let mut bytes = [0; RECORD_HEADER_BYTES];
    bytes[4] = header.kind as u8;
    put_u32(&mut bytes, 8, header.group);
    put_u32(&mut bytes, 12, header.count);
    put_u64(&mut bytes, 16, header.a);
    put_u64(&mut bytes, 24, header.b);
    out.extend_from_slice(&bytes);
    encode_body(out);
    let length = to_u32(out.len() - start + CHECKSUM_BYTES);
    put_u32(out, start, length);
    let checksum = crc32(previous_checksum, &out[start..]);
    out.extend_from_slice(&checksum.to_le_bytes());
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
        let checksum = (flags & HAS_CHECKSUM != 0).then(|| fields.u64()).transpose()?;
        let peers = (flags & HAS_PEERS != 0).then(|| fields.bytes()).transpose()?;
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
    if MIN_RECORD_BYTES + entry_length(entry) <= MAX_RECORD_BYTES {
        return Ok(());
    }
    let (index, bytes) = (entry.id.index, entry.data.len());
    Err(StorageError::Other(format!("entry {index} of {bytes} bytes is too large for the log")))
}

/// Returns how many of `entries` go into the next record, which may take up to `room` bytes. An
/// entry with a configuration, or one that exceeds [`MAX_RUN_BYTES`], gets a record of its own.
#[inline]
pub(super) fn run_length(entries: &[LogEntry], room: usize) -> usize {
    let mut length = MIN_RECORD_BYTES;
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
    let flags =
        entry.checksum.map_or(0, |_| HAS_CHECKSUM) | entry.conf.as_ref().map_or(0, |_| HAS_PEERS);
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
        list.iter().for_each(|peer| push_bytes(out, peer.to_string().as_bytes()));
    }
    for incarnation in &peers.incarnations {
        out.extend_from_slice(&incarnation.to_le_bytes());
    }
}

fn decode_peers(bytes: &[u8]) -> Result<EntryPeers, RecordError> {
    let mut fields = Fields(bytes);
    let mut next_list = || fields.list(|peer| Ok(peer.text()?.parse().map_err(|_| MALFORMED)?));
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
const ENTRY_HEADER_BYTES: usize = 8;
// The flags of an entry.
const HAS_CHECKSUM: u32 = 1;
const HAS_PEERS: u32 = 2;
/// Maximum size of a record with several entries. Reading one entry verifies its whole record.
const MAX_RUN_BYTES: usize = 64 << 10;
/// Maximum number of entries in a record.
const MAX_RUN_ENTRIES: usize = 4096;
