//! Presence checks and validation for message fields.

use bytes::Bytes;
use jraft_spi::snapshot::MAX_META_BYTES;
use jraft_spi::{GroupId, HistoryId, LogIndex, PeerId, Term};
use prost::Message;

use super::DecodeError;

/// Rejects an oversized message before parsing it, because parsing can multiply its size: an empty
/// string in a list takes 2 bytes on the wire but 24 in memory.
pub(super) fn check_size(name: &str, content: &Bytes) -> Result<(), DecodeError> {
    if content.len() > MAX_META_BYTES {
        return Err(DecodeError::invalid(format!("{name} is too large: {} bytes", content.len())));
    }
    Ok(())
}

/// The numbers of a repeated `history_id` field. An ID has at most four; further ones are ignored.
#[derive(Default)]
pub(super) struct HistoryIdField {
    numbers: [u64; 4],
    len: usize,
}

impl HistoryIdField {
    pub(super) fn push(&mut self, number: i64) {
        if let Some(slot) = self.numbers.get_mut(self.len) {
            *slot = number.cast_unsigned();
            self.len += 1;
        }
    }

    pub(super) fn value(&self) -> HistoryId {
        HistoryId::from_wire(&self.numbers[..self.len])
    }
}

pub(super) fn parse_message<M: Message + Default>(content: &Bytes) -> Result<M, DecodeError> {
    M::decode(content.clone()).map_err(|error| DecodeError::Unparsable(error.to_string()))
}

/// Unwraps a field that SOFAJRaft's schema declares `required`.
pub(super) fn required<T>(field: &str, value: Option<T>) -> Result<T, DecodeError> {
    value.ok_or_else(|| DecodeError::Unparsable(format!("missing required field {field}")))
}

pub(super) fn parse_group(text: Option<&str>) -> Result<GroupId, DecodeError> {
    required("group_id", text)?
        .parse()
        .map_err(|error| DecodeError::invalid(format!("group_id: {error}")))
}

pub(super) fn parse_peer(field: &str, text: Option<&str>) -> Result<PeerId, DecodeError> {
    PeerId::parse_exact(required(field, text)?)
        .map_err(|error| DecodeError::invalid(format!("{field}: {error}")))
}

/// Parses an optional peer ID. An empty string counts as absent.
pub(super) fn parse_optional_peer(
    field: &str,
    text: Option<&str>,
) -> Result<Option<PeerId>, DecodeError> {
    let text = text.filter(|text| !text.is_empty());
    text.map(|text| parse_peer(field, Some(text))).transpose()
}

/// Parses a term. Rejects negative values, and values above `Term::MAX`, which no real sequence of
/// elections can reach. A node that adopted such a high term would persist it and could never
/// campaign again.
pub(super) fn parse_term(field: &str, value: Option<i64>) -> Result<Term, DecodeError> {
    let value = required(field, value)?;
    let term = u64::try_from(value).map(Term).map_err(|_| negative_error(field, value))?;
    if term > Term::MAX {
        let max_term = Term::MAX;
        return Err(DecodeError::invalid(format!(
            "{field} exceeds the maximum term {max_term}: {value}"
        )));
    }
    Ok(term)
}

pub(super) fn parse_index(field: &str, value: Option<i64>) -> Result<LogIndex, DecodeError> {
    let value = required(field, value)?;
    u64::try_from(value).map(LogIndex).map_err(|_| negative_error(field, value))
}

pub(super) fn negative_error(field: &str, value: i64) -> DecodeError {
    DecodeError::invalid(format!("{field} is negative: {value}"))
}
