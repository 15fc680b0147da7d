//! A hand-written codec for AppendEntries, because the cost of encoding and decoding this request
//! determines the throughput of a group.
//!
//! The codec avoids the copies and allocations of generated protobuf code. Hexadecimal literals
//! such as `0x20` are protobuf keys: `field_number << 3 | wire_type`. A *meta* is SOFAJRaft's
//! `EntryMeta`: all fields of an entry except its index and its payload.

use std::ops::Range;

use bytes::Bytes;
use jraft_spi::message::{
    AppendEntriesRequest, AppendKind, EncodedBatch, EntryBatch, LeaseRequest, StartMethod,
    SupportedVersions, TermIds,
};
use jraft_spi::{EntryPeers, EntryType, LogEntry, LogId, LogIndex, PeerId, Term};
use smallvec::SmallVec;
use smol_str::ToSmolStr;

use super::DecodeError;
use super::encoded::EncodedRequest;
use super::fields::{
    HistoryIdField, negative_error, parse_group, parse_index, parse_peer, parse_term, required,
};
use super::wire::{
    Reader, put_string, put_varint, put_varint_field, strip_varint_field, varint_len,
};
use crate::bolt::Class;

/// Maximum number of entries per request. A SOFAJRaft leader sends at most 1,024.
pub const MAX_ENTRIES: usize = 65_536;
/// Maximum number of peers per entry, counting old and new voters and learners.
pub const MAX_PEERS: usize = 4096;
/// Maximum size of the metas in a request. Decoding a list of peers multiplies its size.
const MAX_METAS_BYTES: usize = 8 << 20;

/// Smaller payloads are copied out of the read buffer, which also holds the requests of other
/// groups. Otherwise each small entry of a stuck group would keep a whole buffer in memory.
const MIN_SHARED_DATA_BYTES: usize = 8 << 10;

/// Encodes a request. Entry metadata and payloads are encoded once and shared by all peers.
pub(super) fn encode(request: &AppendEntriesRequest) -> EncodedRequest {
    let mut fields = Vec::with_capacity(256);
    put_string(&mut fields, 0x0a, request.group.as_str());
    put_string(&mut fields, 0x12, &request.server.to_smolstr());
    put_string(&mut fields, 0x1a, &request.peer.to_smolstr());
    // These three fields are also sent as the header of the frame in bolt, SOFAJRaft's RPC
    // protocol.
    let header_len = fields.len();
    put_varint_field(&mut fields, 0x20, request.term.0);
    put_varint_field(&mut fields, 0x28, request.prev.term.0);
    put_varint_field(&mut fields, 0x30, request.prev.index.0);
    // The metas (field 7) are kept in a separate buffer, and are inserted here when the request is
    // written.
    let metas_offset = fields.len();
    put_varint_field(&mut fields, 0x40, request.committed.0);
    if let Some(lease) = request.lease {
        put_extension(&mut fields, LEASE_NUMBER_KEY, lease.number);
        put_extension(&mut fields, LEASE_MS_KEY, lease.ms);
    }
    for number in request.history_id.to_wire() {
        put_extension(&mut fields, HISTORY_ID_KEY, number);
    }
    for number in request.term_ids.to_wire() {
        put_extension(&mut fields, TERM_IDS_KEY, number);
    }
    if let Some(time) = request.group_time_us {
        put_extension(&mut fields, GROUP_TIME_KEY, time);
    }
    if request.start_method != StartMethod::Start {
        put_extension(&mut fields, START_METHOD_KEY, request.start_method as u64);
    }
    let (metas, data) = match request.kind {
        AppendKind::Heartbeat => {
            put_supported_versions(&mut fields, request.versions);
            if request.is_peer_unhealthy {
                put_extension(&mut fields, PEER_UNHEALTHY_KEY, 1);
            }
            if request.is_voter_of_other_history {
                put_extension(&mut fields, OTHER_HISTORY_KEY, 1);
            }
            if request.offers_repair {
                put_extension(&mut fields, OFFERS_REPAIR_KEY, 1);
            }
            if request.commit_latency_ms > 0 {
                put_extension(&mut fields, COMMIT_LATENCY_KEY, request.commit_latency_ms.into());
            }
            (Bytes::new(), Bytes::new())
        }
        AppendKind::Probe => {
            // An empty `data` field distinguishes a probe from a heartbeat, which has none.
            put_varint_field(&mut fields, 0x4a, /* length */ 0);
            (Bytes::new(), Bytes::new())
        }
        AppendKind::Entries => {
            // `encoded` caches the result of `encode_batch`.
            let batch = request.entries.encoded(encode_batch);
            if !batch.data.is_empty() {
                put_varint_field(&mut fields, 0x4a, batch.data.len() as u64);
            }
            (batch.metas, batch.data)
        }
    };
    let class = Class::AppendEntriesRequest.name().into();
    EncodedRequest { class, header_len, fields, metas_offset, metas, data }
}

/// Encodes the entry metadata and payloads, which are the same for every peer.
pub fn encode_batch(entries: &[LogEntry]) -> EncodedBatch {
    let mut metas = Vec::with_capacity(24 * entries.len());
    let mut total_len = 0;
    let mut entries_with_data = entries.iter().filter(|entry| !entry.data.is_empty());
    for entry in entries {
        total_len += entry.data.len();
        put_meta(&mut metas, entry);
    }
    let data = match (entries_with_data.next(), entries_with_data.next()) {
        (None, _) => Bytes::new(),
        (Some(entry), None) => entry.data.clone(),
        _ => {
            let mut data = Vec::with_capacity(total_len);
            for entry in entries {
                data.extend_from_slice(&entry.data);
            }
            data.into()
        }
    };
    EncodedBatch { metas: metas.into(), data }
}

fn put_meta(out: &mut Vec<u8>, entry: &LogEntry) {
    let term = entry.id.term.0;
    let data_len = entry.data.len() as u64;
    out.push(0x3a);
    if entry.conf.is_some() {
        let mut meta = Vec::with_capacity(256);
        put_meta_fields(&mut meta, entry);
        put_varint(out, meta.len() as u64);
        out.extend_from_slice(&meta);
        return;
    }
    let checksum_len = entry.checksum.map_or(0, |checksum| 1 + varint_len(checksum));
    // Each field has a one-byte key. The fields are the term, the type (a one-byte value), the
    // payload length and the optional checksum.
    let len = 1 + varint_len(term) + 2 + 1 + varint_len(data_len) + checksum_len;
    put_varint(out, len as u64);
    put_meta_fields(out, entry);
}

fn put_meta_fields(out: &mut Vec<u8>, entry: &LogEntry) {
    let put_peers = |out: &mut Vec<u8>, key, select_list: fn(&EntryPeers) -> &[PeerId]| {
        let peers = entry.conf.as_deref().map_or(&[][..], select_list);
        for peer in peers {
            put_string(out, key, &peer.to_string());
        }
    };
    put_varint_field(out, 0x08, entry.id.term.0);
    put_varint_field(out, 0x10, entry.kind as u64);
    put_peers(out, 0x1a, |conf| &conf.peers);
    put_varint_field(out, 0x20, entry.data.len() as u64);
    put_peers(out, 0x2a, |conf| &conf.old_peers);
    if let Some(checksum) = entry.checksum {
        put_varint_field(out, 0x30, checksum);
    }
    put_peers(out, 0x3a, |conf| &conf.learners);
    put_peers(out, 0x42, |conf| &conf.old_learners);
    // An *incarnation* is the ID of a voter's data directory.
    for incarnation in entry.conf.iter().flat_map(|conf| &conf.incarnations) {
        put_extension(out, INCARNATION_KEY, *incarnation);
    }
}

/// Appends the version fields, omitting those that have their lowest value.
fn put_supported_versions(
    out: &mut Vec<u8>,
    SupportedVersions { protocol_version, app_version }: SupportedVersions,
) {
    if protocol_version > 0 {
        put_extension(out, PROTOCOL_VERSION_KEY, protocol_version.into());
    }
    if app_version > 1 {
        put_extension(out, APP_VERSION_KEY, app_version.into());
    }
}

/// Appends a varint as an extension field, which SOFAJRaft ignores.
fn put_extension(out: &mut Vec<u8>, key: [u8; 2], number: u64) {
    out.extend_from_slice(&key);
    put_varint(out, number);
}

/// Returns the length of the group, sender and receiver IDs at the start of a request. These fields
/// are its bolt header.
#[cfg(feature = "grpc")]
pub(crate) fn append_header_len(content: &[u8]) -> Result<usize, DecodeError> {
    let mut reader = Reader::new(content);
    let mut len = 0;
    for field in 1..=3 {
        let key = reader.key()?.filter(|key| key.field == field);
        let key =
            key.ok_or_else(|| DecodeError::unparsable(format!("field {field} is missing")))?;
        len = reader.range(key)?.end;
    }
    Ok(len)
}

/// Decodes a request and checks it against its bolt header. Large payloads are slices of `content`.
pub(super) fn decode(header: &[u8], content: &Bytes) -> Result<AppendEntriesRequest, DecodeError> {
    let raw_request = RawRequest::read(content)?;
    let group = parse_group(raw_request.group_id)?;
    let server = parse_peer("server_id", raw_request.server_id)?;
    let peer = parse_peer("peer_id", raw_request.peer_id)?;
    let message_term = parse_term("term", raw_request.term)?;
    let prev_term = parse_term("prev_log_term", raw_request.prev_term)?;
    let prev = LogId::new(parse_index("prev_log_index", raw_request.prev_index)?, prev_term);
    let committed = parse_index("committed_index", raw_request.committed)?;
    raw_request.check_header(header)?;
    let kind = match (raw_request.entries.is_empty(), &raw_request.data) {
        (false, _) => AppendKind::Entries,
        (true, Some(_)) => AppendKind::Probe,
        (true, None) => AppendKind::Heartbeat,
    };
    let data = match raw_request.data {
        Some(range) if range.len() >= MIN_SHARED_DATA_BYTES => content.slice(range),
        range => Bytes::copy_from_slice(&content[range.unwrap_or_default()]),
    };
    let mut entries = raw_request.entries;
    assign_indexes_and_data(&mut entries, &raw_request.data_lens, prev, data)?;
    Ok(AppendEntriesRequest {
        group,
        server,
        peer,
        term: message_term,
        prev,
        committed,
        kind,
        entries: EntryBatch::new(entries),
        is_peer_unhealthy: raw_request.is_peer_unhealthy,
        is_voter_of_other_history: raw_request.is_voter_of_other_history,
        offers_repair: raw_request.offers_repair,
        commit_latency_ms: raw_request.commit_latency_ms,
        lease: raw_request.lease,
        history_id: raw_request.history_id.value(),
        term_ids: TermIds::from_wire(&raw_request.term_ids),
        versions: SupportedVersions::from_numbers(
            raw_request.protocol_version,
            raw_request.app_version,
        ),
        group_time_us: raw_request.group_time_us,
        start_method: StartMethod::from_number(raw_request.start_method).ok_or_else(|| {
            DecodeError::invalid(format!("unknown start method {}", raw_request.start_method))
        })?,
    })
}

/// Assigns each entry its log index and its slice of `data`.
fn assign_indexes_and_data(
    entries: &mut [LogEntry],
    data_lens: &[usize],
    prev: LogId,
    mut data: Bytes,
) -> Result<(), DecodeError> {
    if prev.index.0 + entries.len() as u64 > i64::MAX as u64 {
        return Err(DecodeError::invalid("entry indexes exceed the maximum log index"));
    }
    let mut index = prev.index;
    for (entry, len) in entries.iter_mut().zip(data_lens) {
        index = index.next();
        entry.id.index = index;
        if *len > data.len() {
            return Err(DecodeError::invalid("data is shorter than the sum of data_len"));
        }
        // Unlike a slice, this allocates nothing for the only entry of a request.
        entry.data = data.split_to(*len);
    }
    if !data.is_empty() {
        return Err(DecodeError::invalid("data is longer than the sum of data_len"));
    }
    Ok(())
}

/// The fields of a request, before validation.
#[derive(Default)]
struct RawRequest<'a> {
    group_id: Option<&'a str>,
    /// The sender.
    server_id: Option<&'a str>,
    /// The receiver.
    peer_id: Option<&'a str>,
    term: Option<i64>,
    prev_term: Option<i64>,
    prev_index: Option<i64>,
    committed: Option<i64>,
    /// The entries, still without their indexes and payloads.
    entries: Vec<LogEntry>,
    /// The `data_len` of each entry.
    data_lens: SmallVec<usize, 4>,
    metas_bytes: usize,
    data: Option<Range<usize>>,
    is_peer_unhealthy: bool,
    is_voter_of_other_history: bool,
    offers_repair: bool,
    commit_latency_ms: u32,
    lease: Option<LeaseRequest>,
    history_id: HistoryIdField,
    term_ids: Vec<u64>,
    /// The protocol version. Like `app_version`, it is 0 if the field is absent.
    protocol_version: u32,
    app_version: u32,
    group_time_us: Option<u64>,
    start_method: u64,
}

impl<'a> RawRequest<'a> {
    fn read(content: &'a [u8]) -> Result<Self, DecodeError> {
        let mut raw_request = Self::default();
        let mut lease_number = None;
        let mut lease_ms = None;
        let mut reader = Reader::new(content);
        while let Some(key) = reader.key()? {
            match key.field {
                1 => raw_request.group_id = Some(reader.string(key)?),
                2 => raw_request.server_id = Some(reader.string(key)?),
                3 => raw_request.peer_id = Some(reader.string(key)?),
                4 => raw_request.term = Some(reader.int64(key)?),
                5 => raw_request.prev_term = Some(reader.int64(key)?),
                6 => raw_request.prev_index = Some(reader.int64(key)?),
                7 => {
                    let range = reader.range(key)?;
                    raw_request.add_meta(reader.nested(&range), reader.remaining())?;
                }
                8 => raw_request.committed = Some(reader.int64(key)?),
                9 => raw_request.data = Some(reader.range(key)?),
                PEER_UNHEALTHY => raw_request.is_peer_unhealthy = reader.int64(key)? != 0,
                OTHER_HISTORY => raw_request.is_voter_of_other_history = reader.int64(key)? != 0,
                OFFERS_REPAIR => raw_request.offers_repair = reader.int64(key)? != 0,
                COMMIT_LATENCY => raw_request.commit_latency_ms = reader.int64(key)? as u32,
                LEASE_NUMBER => lease_number = Some(reader.int64(key)?.cast_unsigned()),
                LEASE_MS => lease_ms = Some(reader.int64(key)?.cast_unsigned()),
                PROTOCOL_VERSION => raw_request.protocol_version = reader.int64(key)? as u32,
                APP_VERSION => raw_request.app_version = reader.int64(key)? as u32,
                GROUP_TIME => raw_request.group_time_us = Some(reader.int64(key)?.cast_unsigned()),
                START_METHOD => raw_request.start_method = reader.int64(key)?.cast_unsigned(),
                HISTORY_ID => raw_request.history_id.push(reader.int64(key)?),
                TERM_IDS if raw_request.term_ids.len() < 2 * TermIds::MAX_LEN => {
                    raw_request.term_ids.push(reader.int64(key)?.cast_unsigned());
                }
                _ => reader.skip(key)?,
            }
        }
        raw_request.lease =
            lease_number.zip(lease_ms).map(|(number, ms)| LeaseRequest { number, ms });
        Ok(raw_request)
    }

    /// Decodes one meta and adds its entry. `remaining` is the number of bytes in the request after
    /// this meta.
    fn add_meta(&mut self, meta: Reader<'_>, remaining: usize) -> Result<(), DecodeError> {
        if self.entries.len() == MAX_ENTRIES {
            return Err(DecodeError::invalid(format!("more than {MAX_ENTRIES} entries")));
        }
        let meta_len = meta.remaining() + 2;
        self.metas_bytes += meta_len;
        if self.metas_bytes > MAX_METAS_BYTES {
            return Err(DecodeError::invalid(format!("metas exceed {MAX_METAS_BYTES} bytes")));
        }
        let (entry, len) = match read_data_meta(meta.rest()) {
            Some(decoded) => decoded,
            None => read_meta(meta)?,
        };
        if self.entries.is_empty() {
            // Estimate the number of entries, assuming that each is about as long as the first. The
            // estimate is bounded by the received bytes, so a peer cannot force a large allocation.
            let entry_len = meta_len.saturating_add(len);
            let estimated_count = (remaining.saturating_sub(len) / entry_len + 1).min(1024);
            self.entries.reserve_exact(estimated_count);
            self.data_lens.reserve(estimated_count);
        }
        self.entries.push(entry);
        self.data_lens.push(len);
        Ok(())
    }

    /// Checks that the bolt header has the same group, sender and receiver as the body.
    fn check_header(&self, header: &[u8]) -> Result<(), DecodeError> {
        let mut ids = [None; 3];
        let mut reader = Reader::new(header);
        while let Some(key) = reader.key()? {
            match key.field {
                1..=3 => ids[key.field as usize - 1] = Some(&header[reader.range(key)?]),
                _ => reader.skip(key)?,
            }
        }
        let body_ids = [self.group_id, self.server_id, self.peer_id];
        if ids == body_ids.map(|id| id.map(str::as_bytes)) {
            return Ok(());
        }
        Err(DecodeError::invalid(
            "group, server or peer ID differs between bolt header and request",
        ))
    }
}

// Extension fields, which SOFAJRaft ignores. Each key is the varint encoding of the field number
// and wire type 0.
pub(super) const INCARNATION: u64 = 100;
const INCARNATION_KEY: [u8; 2] = [0xa0, 0x06];
const LEASE_NUMBER: u64 = 101;
const LEASE_NUMBER_KEY: [u8; 2] = [0xa8, 0x06];
const LEASE_MS: u64 = 102;
const LEASE_MS_KEY: [u8; 2] = [0xb0, 0x06];
const PROTOCOL_VERSION: u64 = 103;
const PROTOCOL_VERSION_KEY: [u8; 2] = [0xb8, 0x06];
const APP_VERSION: u64 = 104;
const APP_VERSION_KEY: [u8; 2] = [0xc0, 0x06];
pub(super) const HISTORY_ID: u64 = 105;
const HISTORY_ID_KEY: [u8; 2] = [0xc8, 0x06];
const GROUP_TIME: u64 = 120;
const GROUP_TIME_KEY: [u8; 2] = [0xc0, 0x07];
const START_METHOD: u64 = 122;
const START_METHOD_KEY: [u8; 2] = [0xd0, 0x07];
const PEER_UNHEALTHY: u64 = 130;
const PEER_UNHEALTHY_KEY: [u8; 2] = [0x90, 0x08];
const OTHER_HISTORY: u64 = 132;
const OTHER_HISTORY_KEY: [u8; 2] = [0xa0, 0x08];
const OFFERS_REPAIR: u64 = 133;
const OFFERS_REPAIR_KEY: [u8; 2] = [0xa8, 0x08];
const TERM_IDS: u64 = 134;
const TERM_IDS_KEY: [u8; 2] = [0xb0, 0x08];
const COMMIT_LATENCY: u64 = 131;
const COMMIT_LATENCY_KEY: [u8; 2] = [0x98, 0x08];

/// Decodes the metadata of a data entry whose fields are in the order in which leaders write them.
/// Returns `None` for any other input. This fast path covers nearly all entries, and is twice as
/// fast as [`read_meta`].
#[inline]
fn read_data_meta(meta: &[u8]) -> Option<(LogEntry, usize)> {
    let (term, meta) = strip_varint_field(0x08, meta)?;
    let (kind, meta) = strip_varint_field(0x10, meta)?;
    let (data_len, meta) = strip_varint_field(0x20, meta)?;
    let (checksum, meta) = match strip_varint_field(0x30, meta) {
        Some((checksum, rest)) => (Some(checksum), rest),
        None => (None, meta),
    };
    let term = Term(term);
    let data_len = usize::try_from(data_len.cast_signed()).ok()?;
    if kind != EntryType::Data as u64 || term > Term::MAX || !meta.is_empty() {
        return None;
    }
    let mut entry = LogEntry::data(LogId::new(LogIndex::ZERO, term), Bytes::new());
    entry.checksum = checksum;
    Some((entry, data_len))
}

/// Decodes the metadata of any entry. Returns the entry, without index and payload, and the length
/// of its payload.
fn read_meta(mut reader: Reader<'_>) -> Result<(LogEntry, usize), DecodeError> {
    let mut entry_term = None;
    let mut kind = None;
    let mut data_len = 0;
    let mut checksum = None;
    let mut conf: Option<EntryPeers> = None;
    let mut peer_count = 0;
    while let Some(key) = reader.key()? {
        match key.field {
            1 => entry_term = Some(reader.int64(key)?),
            // As in Java, an unknown value of a required enum field counts as missing.
            2 => kind = known_entry_type(reader.int64(key)?).or(kind),
            4 => data_len = reader.int64(key)?,
            6 => checksum = Some(reader.int64(key)?.cast_unsigned()),
            field @ (3 | 5 | 7 | 8) => {
                peer_count += 1;
                if peer_count > MAX_PEERS {
                    return Err(DecodeError::invalid(format!(
                        "more than {MAX_PEERS} peers in an entry"
                    )));
                }
                add_peer(conf.get_or_insert_default(), field, reader.string(key)?)?;
            }
            INCARNATION => {
                let incarnation = reader.int64(key)?.cast_unsigned();
                let incarnations = &mut conf.get_or_insert_default().incarnations;
                if incarnations.len() == MAX_PEERS {
                    return Err(DecodeError::invalid(format!(
                        "more than {MAX_PEERS} incarnations"
                    )));
                }
                incarnations.push(incarnation);
            }
            _ => reader.skip(key)?,
        }
    }
    let id = LogId::new(LogIndex::ZERO, parse_term("entry term", entry_term)?);
    let kind = required("entry type", kind)?;
    let data_len = usize::try_from(data_len).map_err(|_| negative_error("data_len", data_len))?;
    let mut entry = build_entry(kind, id, conf)?;
    entry.checksum = checksum;
    Ok((entry, data_len))
}

fn build_entry(
    kind: EntryType,
    id: LogId,
    conf: Option<EntryPeers>,
) -> Result<LogEntry, DecodeError> {
    match (kind, conf) {
        (EntryType::Data, None) => Ok(LogEntry::data(id, Bytes::new())),
        (EntryType::NoOp, None) => Ok(LogEntry::no_op(id)),
        (EntryType::Configuration, Some(conf)) if !conf.peers.is_empty() => {
            Ok(LogEntry::configuration(id, conf))
        }
        (EntryType::Configuration, _) => {
            Err(DecodeError::invalid("configuration entry has no peers"))
        }
        (EntryType::Data | EntryType::NoOp, Some(_)) => {
            Err(DecodeError::invalid("non-configuration entry has peers"))
        }
        (EntryType::Unknown, _) => Err(DecodeError::invalid("entry has type UNKNOWN")),
    }
}

fn known_entry_type(number: i64) -> Option<EntryType> {
    // Protobuf truncates an enum value to 32 bits.
    EntryType::try_from(number as i32).ok()
}

fn add_peer(conf: &mut EntryPeers, field: u64, text: &str) -> Result<(), DecodeError> {
    let list = match field {
        3 => &mut conf.peers,
        5 => &mut conf.old_peers,
        7 => &mut conf.learners,
        _ => &mut conf.old_learners,
    };
    list.push(parse_peer("entry peer", Some(text))?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes a valid heartbeat followed by `fields`.
    fn decode_with(fields: &[u8]) -> Result<AppendEntriesRequest, DecodeError> {
        let header = b"\x0a\x01g\x12\x03a:1\x1a\x03b:1";
        decode(header, &[header, &b"\x20\x01\x28\x00\x30\x00\x40\x00"[..], fields].concat().into())
    }

    #[test]
    fn rejects_field_key_above_32_bits() {
        // The keys are 2^32 - 8 and 2^32. Both have wire type 0 and are followed by the value 0.
        assert!(decode_with(b"\xf8\xff\xff\xff\x0f\x00").is_ok());
        assert!(decode_with(b"\x80\x80\x80\x80\x10\x00").is_err());
    }

    #[test]
    fn rejects_varint_above_64_bits() {
        let lease_number = |last_byte| [&LEASE_NUMBER_KEY[..], &[0x80; 9], &[last_byte]].concat();
        assert!(decode_with(&lease_number(1)).is_ok());
        assert!(decode_with(&lease_number(2)).is_err());
    }

    #[test]
    fn checks_wire_type_of_surplus_history_ids() {
        // Five history ID fields. In the second request, the fifth has wire type 5 instead of 0.
        let four_fields = b"\xc8\x06\x01".repeat(4);
        assert!(decode_with(&[&four_fields[..], b"\xc8\x06\x03"].concat()).is_ok());
        assert!(decode_with(&[&four_fields[..], b"\xcd\x06\0\0\0\0"].concat()).is_err());
    }

    #[test]
    fn truncates_entry_type_to_32_bits() {
        // One meta with term 1 and two type fields: 2 (data), then 2^32 + 1, which is truncated to
        // 1 (no-op) and overrides the first.
        let request = decode_with(b"\x3a\x0a\x08\x01\x10\x02\x10\x81\x80\x80\x80\x10").unwrap();
        assert_eq!(request.entries.entries()[0].kind, EntryType::NoOp);
    }
}
