//! Errors and field validation shared by the V1 and V2 log entry decoders.

use std::sync::Arc;

use super::{EntryPeers, EntryType, LogId, LogIndex, ParseError, Term};

/// The error for bytes that are not a valid log entry.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeEntryError {
    /// The input is truncated. Holds its length in bytes.
    #[error("log entry: truncated at {0} bytes")]
    TooShort(usize),
    /// The input does not start with the magic bytes of a known format.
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
    /// An index, term, count or length is negative.
    #[error("log entry: {field} must not be negative, got {value}")]
    Negative {
        /// The name of the field.
        field: &'static str,
        /// The decoded value.
        value: i64,
    },
}

/// Validates the decoded type, index and term of an entry.
pub(super) fn validate_type_and_id(
    kind: i32,
    index: i64,
    term: i64,
) -> Result<(EntryType, LogId), DecodeEntryError> {
    let id = LogId::new(LogIndex(non_negative("index", index)?), Term(non_negative("term", term)?));
    Ok((EntryType::try_from(kind)?, id))
}

/// Returns the value for [`LogEntry::conf`](super::LogEntry::conf). It is `Some` if the entry is a
/// configuration entry or `peers` is not empty.
pub(super) fn entry_conf(kind: EntryType, peers: EntryPeers) -> Option<Arc<EntryPeers>> {
    let has_conf = kind == EntryType::Configuration || peers.iter().next().is_some();
    has_conf.then(|| Arc::new(peers))
}

/// Converts `value` to an unsigned type.
pub(super) fn non_negative<T: TryFrom<i64>>(
    field: &'static str,
    value: i64,
) -> Result<T, DecodeEntryError> {
    T::try_from(value).map_err(|_| DecodeEntryError::Negative { field, value })
}
