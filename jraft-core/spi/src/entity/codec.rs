//! SOFAJRaft's V2 log entry format: a six-byte header followed by a `PBLogEntry` message.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

use super::{EntryPeers, EntryType, LogEntry, LogId, LogIndex, PeerId, Term};
use crate::pb;
use crate::storage::StorageError;

impl LogEntry {
    /// Encodes the entry in SOFAJRaft's V2 format.
    ///
    /// # Examples
    ///
    /// ```
    /// use jraft_spi::{LogEntry, LogId, LogIndex, Term};
    ///
    /// let entry = LogEntry::data(LogId::new(LogIndex(7), Term(2)), "command".into());
    /// assert_eq!(LogEntry::decode(&entry.encode())?, entry);
    /// # Ok::<(), jraft_spi::storage::StorageError>(())
    /// ```
    pub fn encode(&self) -> Bytes {
        let message = self.to_pb();
        let mut out = BytesMut::with_capacity(HEADER.len() + message.encoded_len());
        out.put_slice(&HEADER);
        message.encode_raw(&mut out);
        out.freeze()
    }

    /// Appends the V2 encoding of the entry to `out`, and returns its length in bytes.
    pub fn encode_into(&self, out: &mut Vec<u8>) -> usize {
        let message = self.to_pb();
        let len = HEADER.len() + message.encoded_len();
        out.reserve(len);
        out.put_slice(&HEADER);
        message.encode_raw(out);
        len
    }

    /// Decodes an entry in the V2 format, copying its payload.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Malformed`] if `bytes` is truncated, has an unknown header or
    /// contains an invalid field. The checksum is not verified; see
    /// [`verify_checksum`](Self::verify_checksum).
    pub fn decode(bytes: &[u8]) -> Result<Self, StorageError> {
        from_pb(parse(strip_header(bytes)?)?)
    }

    /// Decodes an entry in the V2 format without copying: the payload is a slice of `bytes`.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Malformed`] if `bytes` is truncated, has an unknown header or
    /// contains an invalid field.
    pub fn decode_bytes(bytes: &Bytes) -> Result<Self, StorageError> {
        from_pb(parse(bytes.slice_ref(strip_header(bytes)?))?)
    }

    fn to_pb(&self) -> pb::PbLogEntry {
        let encode_peers = |select: fn(&EntryPeers) -> &Vec<PeerId>| match &self.conf {
            Some(conf) => select(conf).iter().map(|peer| Bytes::from(peer.to_bytes())).collect(),
            None => Vec::new(),
        };
        pb::PbLogEntry {
            r#type: Some(self.kind.into()),
            term: Some(self.id.term.0.cast_signed()),
            index: Some(self.id.index.0.cast_signed()),
            peers: encode_peers(|conf| &conf.peers),
            old_peers: encode_peers(|conf| &conf.old_peers),
            data: Some(self.data.clone()),
            checksum: self.checksum.map(u64::cast_signed),
            learners: encode_peers(|conf| &conf.learners),
            old_learners: encode_peers(|conf| &conf.old_learners),
            // An incarnation is the ID of a member's data directory.
            incarnations: self
                .conf
                .as_ref()
                .map_or_else(Vec::new, |conf| conf.incarnations.clone()),
        }
    }
}

/// Two magic bytes, the version, and three reserved bytes.
const HEADER: [u8; 6] = [0xBB, 0xD2, 1, 0, 0, 0];

/// Validates the header and returns the protobuf message after it.
fn strip_header(bytes: &[u8]) -> Result<&[u8], StorageError> {
    let Some(([magic0, magic1, version, ..], message)) = bytes.split_first_chunk::<6>() else {
        return Err(malformed(format!("truncated at {} bytes", bytes.len())));
    };
    if [*magic0, *magic1] != HEADER[..2] {
        return Err(malformed(format!("unknown magic bytes {:02x?}", [magic0, magic1])));
    }
    if *version != HEADER[2] {
        return Err(malformed(format!("unknown version {version}")));
    }
    Ok(message)
}

fn parse(message: impl Buf) -> Result<pb::PbLogEntry, StorageError> {
    pb::PbLogEntry::decode(message).map_err(malformed)
}

fn from_pb(message: pb::PbLogEntry) -> Result<LogEntry, StorageError> {
    let decode_peers = |texts: &[Bytes]| {
        let peers = texts.iter().map(|text| PeerId::from_bytes(text).map_err(malformed));
        peers.collect::<Result<Vec<_>, _>>()
    };
    let peers = EntryPeers {
        peers: decode_peers(&message.peers)?,
        old_peers: decode_peers(&message.old_peers)?,
        learners: decode_peers(&message.learners)?,
        old_learners: decode_peers(&message.old_learners)?,
        incarnations: message.incarnations,
    };
    let missing = |field| malformed(format!("missing required field {field}"));
    let kind = message.r#type.ok_or_else(|| missing("type"))?;
    let index = message.index.ok_or_else(|| missing("index"))?;
    let term = message.term.ok_or_else(|| missing("term"))?;
    let id = LogId::new(LogIndex(non_negative("index", index)?), Term(non_negative("term", term)?));
    let kind = EntryType::try_from(kind).map_err(malformed)?;
    let has_conf = kind == EntryType::Configuration || peers.iter().next().is_some();
    Ok(LogEntry {
        id,
        kind,
        conf: has_conf.then(|| Arc::new(peers)),
        data: message.data.ok_or_else(|| missing("data"))?,
        checksum: message.checksum.map(i64::cast_unsigned),
    })
}

fn non_negative(field: &'static str, value: i64) -> Result<u64, StorageError> {
    u64::try_from(value)
        .map_err(|_| malformed(format!("{field} must not be negative, got {value}")))
}

fn malformed(reason: impl std::fmt::Display) -> StorageError {
    StorageError::Malformed(format!("log entry: {reason}"))
}
