//! SOFAJRaft's V2 log entry format: a six-byte header followed by a `PBLogEntry` message.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

use super::{EntryPeers, EntryType, LogEntry, LogId, LogIndex, ParseError, PeerId, Term};
use crate::pb;

/// The error for bytes that are not a valid log entry.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeEntryError {
    /// The input is truncated. Holds its length in bytes.
    #[error("log entry: truncated at {0} bytes")]
    TooShort(usize),
    /// The input does not start with the magic bytes of the V2 format.
    #[error("log entry: unknown magic bytes {0:02x?}")]
    BadMagic([u8; 2]),
    /// The header has the V2 magic bytes but an unknown version.
    #[error("log entry: unknown version {0}")]
    UnknownVersion(u8),
    /// The protobuf message is malformed.
    #[error("log entry: {0}")]
    BadMessage(String),
    /// The message lacks a required field.
    #[error("log entry: missing required field {0}")]
    MissingField(&'static str),
    /// The entry type or a peer ID is invalid.
    #[error("log entry: {0}")]
    BadValue(#[from] ParseError),
    /// An index or a term is negative.
    #[error("log entry: {field} must not be negative, got {value}")]
    Negative {
        /// The name of the field.
        field: &'static str,
        /// The decoded value.
        value: i64,
    },
}

impl LogEntry {
    /// Encodes the entry in SOFAJRaft's V2 format.
    ///
    /// # Examples
    ///
    /// ```
    /// use jraft_spi::{LogEntry, LogId, LogIndex, Term};
    ///
    /// let entry = LogEntry::data(LogId::new(LogIndex(7), Term(2)), "command".into());
    /// assert_eq!(LogEntry::decode(&entry.encode()), Ok(entry));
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
    /// Returns [`DecodeEntryError`] if `bytes` is truncated, has an unknown header or contains an
    /// invalid field. The checksum is not verified; see [`verify_checksum`](Self::verify_checksum).
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeEntryError> {
        from_pb(parse(strip_header(bytes)?)?)
    }

    /// Decodes an entry in the V2 format without copying: the payload is a slice of `bytes`.
    ///
    /// # Errors
    ///
    /// Returns [`DecodeEntryError`] if `bytes` is truncated, has an unknown header or contains an
    /// invalid field.
    pub fn decode_bytes(bytes: &Bytes) -> Result<Self, DecodeEntryError> {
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
fn strip_header(bytes: &[u8]) -> Result<&[u8], DecodeEntryError> {
    let Some(([magic0, magic1, version, ..], message)) = bytes.split_first_chunk::<6>() else {
        return Err(DecodeEntryError::TooShort(bytes.len()));
    };
    if [*magic0, *magic1] != HEADER[..2] {
        return Err(DecodeEntryError::BadMagic([*magic0, *magic1]));
    }
    if *version != HEADER[2] {
        return Err(DecodeEntryError::UnknownVersion(*version));
    }
    Ok(message)
}

fn parse(message: impl Buf) -> Result<pb::PbLogEntry, DecodeEntryError> {
    let to_error = |error: prost::DecodeError| DecodeEntryError::BadMessage(error.to_string());
    pb::PbLogEntry::decode(message).map_err(to_error)
}

fn from_pb(message: pb::PbLogEntry) -> Result<LogEntry, DecodeEntryError> {
    let decode_peers = |texts: &[Bytes]| {
        texts.iter().map(|text| PeerId::from_bytes(text)).collect::<Result<Vec<_>, _>>()
    };
    let peers = EntryPeers {
        peers: decode_peers(&message.peers)?,
        old_peers: decode_peers(&message.old_peers)?,
        learners: decode_peers(&message.learners)?,
        old_learners: decode_peers(&message.old_learners)?,
        incarnations: message.incarnations,
    };
    let missing = DecodeEntryError::MissingField;
    let kind = message.r#type.ok_or_else(|| missing("type"))?;
    let index = message.index.ok_or_else(|| missing("index"))?;
    let term = message.term.ok_or_else(|| missing("term"))?;
    let id = LogId::new(LogIndex(non_negative("index", index)?), Term(non_negative("term", term)?));
    let kind = EntryType::try_from(kind)?;
    let has_conf = kind == EntryType::Configuration || peers.iter().next().is_some();
    Ok(LogEntry {
        id,
        kind,
        conf: has_conf.then(|| Arc::new(peers)),
        data: message.data.ok_or_else(|| missing("data"))?,
        checksum: message.checksum.map(i64::cast_unsigned),
    })
}

fn non_negative(field: &'static str, value: i64) -> Result<u64, DecodeEntryError> {
    u64::try_from(value).map_err(|_| DecodeEntryError::Negative { field, value })
}
