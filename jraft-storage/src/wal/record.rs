//! Encodes and decodes the records of the write-ahead log. A record consists of a header,
//! variable-length metadata (the *extra fields*), a payload and a checksum. For a record that
//! stores a log entry, the extra fields hold the entry's own checksum and its configuration, if it
//! has them.

use std::sync::Arc;

use bytes::Bytes;
use jraft_spi::entity::{EntryPeers, EntryType, LogEntry, LogId, LogIndex, PeerId, Term};
use jraft_spi::storage::StorageError;

use super::format::{crc32, get_u32, get_u64, put_u32, put_u64};

/// Size of the record header in bytes.
pub(super) const RECORD_HEADER_BYTES: usize = 32;
/// Size of the trailing checksum in bytes.
pub(super) const RECORD_TRAILER_BYTES: usize = 4;
/// Maximum size of a record, for both writing and reading.
pub(super) const MAX_RECORD_BYTES: usize = 1 << 30;

const VERSION: u8 = 1;
// Bits of the header's `flags`, which show what the extra fields of an entry record contain.
const HAS_CHECKSUM: u8 = 1;
const HAS_PEERS: u8 = 2;

/// The type of a record. All kinds except `Entry` are control records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A Raft log entry. Its kind is stored on disk as the numeric value of the `EntryType`.
    Entry(EntryType),
    /// The first record of a segment, which links it to the previous segment. The `index` field
    /// holds the previous segment's end offset, the `term` field holds that segment's last
    /// checksum, and the extra fields hold that segment's sequence number.
    Link,
    /// A group's state at this point in the log. The `index` field holds the group's first index,
    /// the `term` field holds the group's next index, and the payload is the group's name.
    State,
    /// Removes the entries before `index`.
    TruncatePrefix,
    /// Removes the entries after `index`.
    TruncateSuffix,
    /// Removes all entries and sets the next index to `index`.
    Reset,
}

impl Kind {
    fn code(self) -> u8 {
        match self {
            Self::Entry(kind) => kind as u8,
            Self::Link => 16,
            Self::State => 17,
            Self::TruncatePrefix => 18,
            Self::TruncateSuffix => 19,
            Self::Reset => 20,
        }
    }

    fn from_code(code: u8) -> Option<Self> {
        Some(match code {
            0..16 => Self::Entry(EntryType::try_from(i32::from(code)).ok()?),
            16 => Self::Link,
            17 => Self::State,
            18 => Self::TruncatePrefix,
            19 => Self::TruncateSuffix,
            20 => Self::Reset,
            _ => return None,
        })
    }
}

/// The header and checksum of a verified record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) kind: Kind,
    /// The number that identifies the record's Raft group within this log.
    pub(super) group: u32,
    pub(super) index: u64,
    pub(super) term: u64,
    /// Size of the entire record in bytes.
    pub(super) length: usize,
    /// The checksum, which is also the initial value for the next record's checksum.
    pub(super) crc: u32,
    /// Size of the extra fields in bytes.
    extra_length: usize,
    flags: u8,
}

/// The reason why a record could not be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordError {
    /// The bytes fail verification.
    Corrupt(&'static str),
    /// The checksum is valid, but the record was written by a newer version.
    Unsupported(&'static str),
}

impl RecordError {
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::Corrupt(reason) | Self::Unsupported(reason) => reason,
        }
    }
}

impl From<&'static str> for RecordError {
    fn from(reason: &'static str) -> Self {
        Self::Corrupt(reason)
    }
}

impl Record {
    /// Parses the record at the start of `bytes`, and verifies its checksum using `previous_crc` as
    /// the initial value.
    pub(super) fn parse(bytes: &[u8], previous_crc: u32) -> Result<Self, RecordError> {
        let header = bytes.first_chunk::<RECORD_HEADER_BYTES>().ok_or("truncated record")?;
        let length = get_u32(header, 0) as usize;
        let extra_length = get_u32(header, 12) as usize;
        if !(RECORD_HEADER_BYTES + RECORD_TRAILER_BYTES..=MAX_RECORD_BYTES).contains(&length)
            || extra_length > length - RECORD_HEADER_BYTES - RECORD_TRAILER_BYTES
        {
            return Err(RecordError::Corrupt("invalid record length"));
        }
        let record = bytes.get(..length).ok_or("truncated record")?;
        let crc = get_u32(record, length - RECORD_TRAILER_BYTES);
        if crc32(previous_crc, &record[..length - RECORD_TRAILER_BYTES]) != crc {
            return Err(RecordError::Corrupt("record checksum mismatch"));
        }
        if header[4] != VERSION {
            return Err(RecordError::Unsupported("unknown record version"));
        }
        let kind =
            Kind::from_code(header[5]).ok_or(RecordError::Unsupported("unknown record kind"))?;
        let group = get_u32(header, 8);
        let index = get_u64(header, 16);
        let term = get_u64(header, 24);
        Ok(Self { kind, group, index, term, length, crc, extra_length, flags: header[6] })
    }

    /// Returns the extra fields. `record` is a buffer that starts with this record's encoded bytes.
    pub(super) fn extra<'a>(&self, record: &'a [u8]) -> &'a [u8] {
        &record[RECORD_HEADER_BYTES..RECORD_HEADER_BYTES + self.extra_length]
    }

    /// Returns the payload. `record` is a buffer that starts with this record's encoded bytes.
    pub(super) fn payload<'a>(&self, record: &'a [u8]) -> &'a [u8] {
        &record[RECORD_HEADER_BYTES + self.extra_length..self.length - RECORD_TRAILER_BYTES]
    }

    /// Decodes the entry stored at `offset` of `bytes`, without copying its payload.
    pub(super) fn entry(&self, bytes: &Bytes, offset: usize) -> Result<LogEntry, &'static str> {
        let Kind::Entry(kind) = self.kind else { return Err("record is not a log entry") };
        let payload = offset + RECORD_HEADER_BYTES + self.extra_length
            ..offset + self.length - RECORD_TRAILER_BYTES;
        let id = LogId::new(LogIndex(self.index), Term(self.term));
        let mut entry = LogEntry::data(id, bytes.slice(payload));
        entry.kind = kind;
        let mut extra = self.extra(&bytes[offset..]);
        if self.flags & HAS_CHECKSUM != 0 {
            let (checksum, rest) = extra.split_first_chunk().ok_or(MALFORMED_EXTRA_FIELDS)?;
            entry.checksum = Some(u64::from_le_bytes(*checksum));
            extra = rest;
        }
        if self.flags & HAS_PEERS != 0 {
            entry.conf = Some(Arc::new(decode_peers(extra)?));
        } else if !extra.is_empty() {
            return Err(MALFORMED_EXTRA_FIELDS);
        }
        Ok(entry)
    }
}

/// Returns the encoded size of `entry`, or an error if it is too large.
pub(super) fn entry_length(entry: &LogEntry) -> Result<usize, StorageError> {
    let checksum = if entry.checksum.is_some() { 8 } else { 0 };
    let peers = entry.conf.as_deref().map_or(0, peers_length);
    let length = RECORD_HEADER_BYTES + checksum + peers + entry.data.len() + RECORD_TRAILER_BYTES;
    if length > MAX_RECORD_BYTES || peers > MAX_PEERS_BYTES {
        let index = entry.id.index;
        let bytes = entry.data.len();
        return Err(StorageError::Other(format!(
            "entry {index} of {bytes} bytes is too large for the log"
        )));
    }
    Ok(length)
}

/// Appends `entry`, whose encoded size is `length`, to `out`. Returns the record's checksum, which
/// is computed with the previous record's checksum as the initial value.
#[inline]
pub(super) fn encode_entry(
    out: &mut Vec<u8>,
    previous_crc: u32,
    group: u32,
    length: usize,
    entry: &LogEntry,
) -> u32 {
    let start = out.len();
    let extra_length = length - RECORD_HEADER_BYTES - RECORD_TRAILER_BYTES - entry.data.len();
    let mut flags = 0;
    if entry.checksum.is_some() {
        flags |= HAS_CHECKSUM;
    }
    if entry.conf.is_some() {
        flags |= HAS_PEERS;
    }
    let id = (entry.id.index.0, entry.id.term.0);
    out.reserve(length);
    out.extend_from_slice(&header(Kind::Entry(entry.kind), flags, group, id, length, extra_length));
    if let Some(checksum) = entry.checksum {
        out.extend_from_slice(&checksum.to_le_bytes());
    }
    if let Some(peers) = &entry.conf {
        encode_peers(out, peers);
    }
    out.extend_from_slice(&entry.data);
    append_checksum(out, start, previous_crc)
}

/// Appends a control record to `out`. Returns the record's checksum, which is computed with the
/// previous record's checksum as the initial value.
pub(super) fn encode_control(
    out: &mut Vec<u8>,
    previous_crc: u32,
    (kind, group): (Kind, u32),
    (index, term): (u64, u64),
    (extra, payload): (&[u8], &[u8]),
) -> u32 {
    let start = out.len();
    let length = control_length(extra.len(), payload.len());
    out.extend_from_slice(&header(
        kind,
        /* flags */ 0,
        group,
        (index, term),
        length,
        extra.len(),
    ));
    out.extend_from_slice(extra);
    out.extend_from_slice(payload);
    append_checksum(out, start, previous_crc)
}

/// Returns the encoded size of a control record.
pub(super) const fn control_length(extra_length: usize, payload_length: usize) -> usize {
    RECORD_HEADER_BYTES + extra_length + payload_length + RECORD_TRAILER_BYTES
}

fn header(
    kind: Kind,
    flags: u8,
    group: u32,
    (index, term): (u64, u64),
    length: usize,
    extra_length: usize,
) -> [u8; RECORD_HEADER_BYTES] {
    let mut header = [0; RECORD_HEADER_BYTES];
    put_u32(&mut header, 0, u32::try_from(length).expect("the length is at most MAX_RECORD_BYTES"));
    header[4] = VERSION;
    header[5] = kind.code();
    header[6] = flags;
    put_u32(&mut header, 8, group);
    put_u32(
        &mut header,
        12,
        u32::try_from(extra_length).expect("the extra fields are smaller than the record"),
    );
    put_u64(&mut header, 16, index);
    put_u64(&mut header, 24, term);
    header
}

fn append_checksum(out: &mut Vec<u8>, start: usize, previous_crc: u32) -> u32 {
    let crc = crc32(previous_crc, &out[start..]);
    out.extend_from_slice(&crc.to_le_bytes());
    crc
}

fn peer_lists(peers: &EntryPeers) -> [&Vec<PeerId>; 4] {
    [&peers.peers, &peers.old_peers, &peers.learners, &peers.old_learners]
}

fn peers_length(peers: &EntryPeers) -> usize {
    let text: usize = peers.iter().map(|peer| 4 + peer.to_string().len()).sum();
    4 * 4 + text + 8 * peers.incarnations.len()
}

/// Encodes the four lists of `peer_lists`, each as a count followed by length-prefixed peer
/// strings. The members' incarnations (the IDs of their data directories) follow, 8 bytes each,
/// without a count.
fn encode_peers(out: &mut Vec<u8>, peers: &EntryPeers) {
    let number =
        |n: usize| u32::try_from(n).expect("the size is at most MAX_PEERS_BYTES").to_le_bytes();
    for list in peer_lists(peers) {
        out.extend_from_slice(&number(list.len()));
        for peer in list {
            let text = peer.to_string();
            out.extend_from_slice(&number(text.len()));
            out.extend_from_slice(text.as_bytes());
        }
    }
    for incarnation in &peers.incarnations {
        out.extend_from_slice(&incarnation.to_le_bytes());
    }
}

fn decode_peers(mut bytes: &[u8]) -> Result<EntryPeers, &'static str> {
    let mut next_list = || -> Result<Vec<PeerId>, &'static str> {
        let (count, rest) = bytes.split_first_chunk().ok_or(MALFORMED_EXTRA_FIELDS)?;
        bytes = rest;
        let mut list = Vec::new();
        for _ in 0..u32::from_le_bytes(*count) {
            let (length, rest) = bytes.split_first_chunk().ok_or(MALFORMED_EXTRA_FIELDS)?;
            let length = u32::from_le_bytes(*length) as usize;
            let (text, rest) = rest.split_at_checked(length).ok_or(MALFORMED_EXTRA_FIELDS)?;
            bytes = rest;
            let text = str::from_utf8(text).map_err(|_| MALFORMED_EXTRA_FIELDS)?;
            list.push(text.parse().map_err(|_| MALFORMED_EXTRA_FIELDS)?);
        }
        Ok(list)
    };
    let peers = next_list()?;
    let old_peers = next_list()?;
    let learners = next_list()?;
    let old_learners = next_list()?;
    let (numbers, rest) = bytes.as_chunks();
    let incarnations = numbers.iter().map(|number| u64::from_le_bytes(*number)).collect();
    let peers = EntryPeers { peers, old_peers, learners, old_learners, incarnations };
    if rest.is_empty() { Ok(peers) } else { Err(MALFORMED_EXTRA_FIELDS) }
}

const MALFORMED_EXTRA_FIELDS: &str = "malformed checksum or configuration field in entry";
/// Maximum encoded size of an entry's configuration.
const MAX_PEERS_BYTES: usize = 16 << 20;
