//! What both encodings of log entries share: the errors of reading one, and the rules for what is read.

use std::sync::Arc;

use super::{EntryPeers, EntryType, LogId, LogIndex, ParseError, Term};

/// Bytes that are not a log entry.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeEntryError {
    /// The bytes end too early.
    #[error("log entry: {0} bytes are too few")]
    TooShort(usize),
    /// The first bytes belong to no known encoding.
    #[error("log entry: starts with {0:02x?}, which is no known encoding")]
    BadMagic([u8; 2]),
    /// A version 2 header with another version.
    #[error("log entry: version {0} is unknown")]
    UnknownVersion(u8),
    /// The message is malformed.
    #[error("log entry: {0}")]
    BadMessage(String),
    /// The message lacks a required field.
    #[error("log entry: the required field {0} is missing")]
    MissingField(&'static str),
    /// The type of the entry or a peer is not valid.
    #[error("log entry: {0}")]
    BadValue(#[from] ParseError),
    /// A number is negative that must not be.
    #[error("log entry: {field} is {value}, a negative number")]
    Negative {
        /// Which number.
        field: &'static str,
        /// Its value.
        value: i64,
    },
}

/// The kind and the id of an entry, from the numbers of an encoding.
pub(super) fn head(
    kind: i32,
    index: i64,
    term: i64,
) -> Result<(EntryType, LogId), DecodeEntryError> {
    let id = LogId::new(LogIndex(natural("index", index)?), Term(natural("term", term)?));
    Ok((EntryType::try_from(kind)?, id))
}

/// The members of an entry. `None` if it names none and is not a configuration.
pub(super) fn conf(kind: EntryType, peers: EntryPeers) -> Option<Arc<EntryPeers>> {
    let names = kind == EntryType::Configuration || peers.iter().next().is_some();
    names.then(|| Arc::new(peers))
}

/// A number that must not be negative.
pub(super) fn natural<T: TryFrom<i64>>(
    field: &'static str,
    value: i64,
) -> Result<T, DecodeEntryError> {
    T::try_from(value).map_err(|_| DecodeEntryError::Negative { field: field, value })
}
