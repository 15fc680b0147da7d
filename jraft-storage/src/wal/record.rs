//! A record: an entry of a group, or an event of its log. Head, extra fields, payload, checksum.

use std::sync::Arc;

use bytes::Bytes;
use jraft_spi::entity::{EntryPeers, EntryType, LogEntry, LogId, LogIndex, PeerId, Term};
use jraft_spi::storage::StorageError;

use super::format::{crc32, get_u32, get_u64, put_u32, put_u64};

/// Bytes before the extra fields.
pub(super) const RECORD_HEADER: usize = 32;
/// Bytes of the checksum behind the payload.
pub(super) const RECORD_TRAILER: usize = 4;
/// The largest record that is written or accepted.
pub(super) const MAX_RECORD_BYTES: usize = 1 << 30;

const VERSION: u8 = 1;
const HAS_CHECKSUM: u8 = 1;
const HAS_PEERS: u8 = 2;

/// What a record is. Entries have the number of their type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// An entry.
    Entry(EntryType),
    /// First in a segment: where the one before ended (`index`), with which checksum (`term`), its number in the extra fields.
    Link,
    /// A group's log as it is here: first index in `index`, the next to be appended in `term`, name in the payload.
    State,
    /// Entries before `index` are forgotten.
    TruncatePrefix,
    /// Entries after `index` are forgotten.
    TruncateSuffix,
    /// All entries are forgotten; the next one is `index`.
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

/// A verified record, without its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) kind: Kind,
    /// Number of the group in this log.
    pub(super) group: u32,
    pub(super) index: u64,
    pub(super) term: u64,
    /// Bytes of the whole record.
    pub(super) length: usize,
    /// Its checksum: what the next one goes on from.
    pub(super) crc: u32,
    extra: usize,
    flags: u8,
}

/// Why bytes are no record that this version can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordError {
    /// They are not what was written.
    Corrupt(&'static str),
    /// They verify: a later version wrote them.
    Unsupported(&'static str),
}

impl RecordError {
    /// What is wrong.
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
    /// Reads the record at the start of `bytes`, which may go on behind it, and verifies that it follows `chain`.
    pub(super) fn parse(bytes: &[u8], chain: u32) -> Result<Self, RecordError> {
        let header = bytes.first_chunk::<RECORD_HEADER>().ok_or("a record that is cut off")?;
        let length = get_u32(header, 0) as usize;
        let extra = get_u32(header, 12) as usize;
        if !(RECORD_HEADER + RECORD_TRAILER..=MAX_RECORD_BYTES).contains(&length) || extra > length - RECORD_HEADER - RECORD_TRAILER {
            return Err(RecordError::Corrupt("a record of impossible length"));
        }
        let record = bytes.get(..length).ok_or("a record that is cut off")?;
        let crc = get_u32(record, length - RECORD_TRAILER);
        if crc32(chain, &record[..length - RECORD_TRAILER]) != crc {
            return Err(RecordError::Corrupt("a record whose checksum is wrong"));
        }
        if header[4] != VERSION {
            return Err(RecordError::Unsupported("a record of unknown version"));
        }
        let kind = Kind::from_code(header[5]).ok_or(RecordError::Unsupported("a record of unknown kind"))?;
        let group = get_u32(header, 8);
        let index = get_u64(header, 16);
        let term = get_u64(header, 24);
        Ok(Self { kind, group, index, term, length, crc, extra, flags: header[6] })
    }

    /// The bytes between head and payload; `record` begins with the record.
    pub(super) fn extra<'a>(&self, record: &'a [u8]) -> &'a [u8] {
        &record[RECORD_HEADER..RECORD_HEADER + self.extra]
    }

    /// The payload; `record` begins with the record.
    pub(super) fn payload<'a>(&self, record: &'a [u8]) -> &'a [u8] {
        &record[RECORD_HEADER + self.extra..self.length - RECORD_TRAILER]
    }

    /// The entry, sharing `bytes`, in which the record stands at `at`.
    pub(super) fn entry(&self, bytes: &Bytes, at: usize) -> Result<LogEntry, &'static str> {
        let Kind::Entry(kind) = self.kind else { return Err("a record that is no entry") };
        let payload = at + RECORD_HEADER + self.extra..at + self.length - RECORD_TRAILER;
        let id = LogId::new(LogIndex(self.index), Term(self.term));
        let mut entry = LogEntry::data(id, bytes.slice(payload));
        entry.kind = kind;
        let mut extra = self.extra(&bytes[at..]);
        if self.flags & HAS_CHECKSUM != 0 {
            let (checksum, rest) = extra.split_first_chunk().ok_or(BAD_EXTRA)?;
            entry.checksum = Some(u64::from_le_bytes(*checksum));
            extra = rest;
        }
        if self.flags & HAS_PEERS != 0 {
            entry.conf = Some(Arc::new(decode_peers(extra)?));
        } else if !extra.is_empty() {
            return Err(BAD_EXTRA);
        }
        Ok(entry)
    }
}

/// Bytes an entry takes, or why it cannot be stored.
pub(super) fn entry_length(entry: &LogEntry) -> Result<usize, StorageError> {
    let checksum = if entry.checksum.is_some() { 8 } else { 0 };
    let peers = entry.conf.as_deref().map_or(0, peers_length);
    let length = RECORD_HEADER + checksum + peers + entry.data.len() + RECORD_TRAILER;
    if length > MAX_RECORD_BYTES || peers > MAX_PEERS_BYTES {
        let index = entry.id.index;
        let bytes = entry.data.len();
        return Err(StorageError::Other(format!(
            "entry {index} of {bytes} bytes is too large for the log"
        )));
    }
    Ok(length)
}

/// Appends an entry of `length` bytes, which follows `chain`; returns its checksum.
#[inline]
pub(super) fn encode_entry(
    out: &mut Vec<u8>,
    chain: u32,
    group: u32,
    length: usize,
    entry: &LogEntry,
) -> u32 {
    let start = out.len();
    let extra = length - RECORD_HEADER - RECORD_TRAILER - entry.data.len();
    let mut flags = 0;
    if entry.checksum.is_some() {
        flags |= HAS_CHECKSUM;
    }
    if entry.conf.is_some() {
        flags |= HAS_PEERS;
    }
    let id = (entry.id.index.0, entry.id.term.0);
    out.reserve(length);
    out.extend_from_slice(&header(Kind::Entry(entry.kind), flags, group, id, length, extra));
    if let Some(checksum) = entry.checksum {
        out.extend_from_slice(&checksum.to_le_bytes());
    }
    if let Some(peers) = &entry.conf {
        encode_peers(out, peers);
    }
    out.extend_from_slice(&entry.data);
    seal(out, start, chain)
}

/// Appends a record that is no entry; returns its checksum.
pub(super) fn encode_control(
    out: &mut Vec<u8>,
    chain: u32,
    (kind, group): (Kind, u32),
    (index, term): (u64, u64),
    (extra, payload): (&[u8], &[u8]),
) -> u32 {
    let start = out.len();
    let length = control_length(extra.len(), payload.len());
    out.extend_from_slice(&header(kind, 0, group, (index, term), length, extra.len()));
    out.extend_from_slice(extra);
    out.extend_from_slice(payload);
    seal(out, start, chain)
}

/// Bytes such a record takes.
pub(super) const fn control_length(extra: usize, payload: usize) -> usize {
    RECORD_HEADER + extra + payload + RECORD_TRAILER
}

fn header(
    kind: Kind,
    flags: u8,
    group: u32,
    (index, term): (u64, u64),
    length: usize,
    extra: usize,
) -> [u8; RECORD_HEADER] {
    let mut header = [0; RECORD_HEADER];
    put_u32(&mut header, 0, u32::try_from(length).expect("limited by MAX_RECORD"));
    header[4] = VERSION;
    header[5] = kind.code();
    header[6] = flags;
    put_u32(&mut header, 8, group);
    put_u32(&mut header, 12, u32::try_from(extra).expect("less than the length"));
    put_u64(&mut header, 16, index);
    put_u64(&mut header, 24, term);
    header
}

fn seal(out: &mut Vec<u8>, start: usize, chain: u32) -> u32 {
    let crc = crc32(chain, &out[start..]);
    out.extend_from_slice(&crc.to_le_bytes());
    crc
}

fn lists(peers: &EntryPeers) -> [&Vec<PeerId>; 4] {
    [&peers.peers, &peers.old_peers, &peers.learners, &peers.old_learners]
}

fn peers_length(peers: &EntryPeers) -> usize {
    let text: usize = peers.iter().map(|peer| 4 + peer.to_string().len()).sum();
    4 * 4 + text + 8 * peers.incarnations.len()
}

/// Four lists: count, then each peer's text behind its length. Then the incarnations, as many as are left.
fn encode_peers(out: &mut Vec<u8>, peers: &EntryPeers) {
    let number = |n: usize| u32::try_from(n).expect("limited by MAX_PEERS").to_le_bytes();
    for list in lists(peers) {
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
    let mut next = || -> Result<Vec<PeerId>, &'static str> {
        let (count, rest) = bytes.split_first_chunk().ok_or(BAD_EXTRA)?;
        bytes = rest;
        let mut list = Vec::new();
        for _ in 0..u32::from_le_bytes(*count) {
            let (length, rest) = bytes.split_first_chunk().ok_or(BAD_EXTRA)?;
            let length = u32::from_le_bytes(*length) as usize;
            let (text, rest) = rest.split_at_checked(length).ok_or(BAD_EXTRA)?;
            bytes = rest;
            let text = str::from_utf8(text).map_err(|_| BAD_EXTRA)?;
            list.push(text.parse().map_err(|_| BAD_EXTRA)?);
        }
        Ok(list)
    };
    let peers = next()?;
    let old_peers = next()?;
    let learners = next()?;
    let old_learners = next()?;
    let (numbers, rest) = bytes.as_chunks();
    let incarnations = numbers.iter().map(|number| u64::from_le_bytes(*number)).collect();
    let peers = EntryPeers { peers, old_peers, learners, old_learners, incarnations };
    if rest.is_empty() { Ok(peers) } else { Err(BAD_EXTRA) }
}

const BAD_EXTRA: &str = "an entry whose checksum or members are malformed";
/// Bytes of all members of an entry.
const MAX_PEERS_BYTES: usize = 16 << 20;
