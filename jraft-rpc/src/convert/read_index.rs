//! Serialization of ReadIndex messages.

use bytes::Bytes;
use jraft_spi::message::{ReadIndexRequest, ReadIndexResponse};
use jraft_spi::{ReadOnlyOption, Term, pb};

use super::DecodeError;
use super::append::{HISTORY_ID, INCARNATION};
use super::encoded::EncodedRequest;
use super::fields::{HistoryIdField, parse_group, parse_optional_peer, parse_peer};
use super::wire::Reader;
use crate::bolt::Class;

pub(super) fn encode(message: &ReadIndexRequest) -> EncodedRequest {
    let option = match message.option {
        ReadOnlyOption::Safe => pb::ReadOnlyType::ReadOnlySafe,
        ReadOnlyOption::LeaseBased => pb::ReadOnlyType::ReadOnlyLeaseBased,
    };
    EncodedRequest::from_message(
        Class::ReadIndexRequest,
        &pb::ReadIndexRequest {
            group_id: Some(message.group.to_string()),
            server_id: Some(message.server.to_string()),
            // SOFAJRaft puts the opaque context of each batched read into `entries`, so it always
            // sends at least one element. Leaders ignore the content.
            entries: vec![Bytes::new()],
            peer_id: message.peer.as_ref().map(ToString::to_string),
            read_only_options: Some(option.into()),
            history_id: message.history_id.to_wire().collect(),
            incarnation: Some(message.incarnation).filter(|incarnation| *incarnation != 0),
            term: Some(message.term.0).filter(|term| *term != 0),
        },
    )
}

/// Decodes by hand, because generated code would allocate for each element of `entries`. That field
/// is unused, and may fill the whole frame.
pub(super) fn decode(content: &[u8]) -> Result<ReadIndexRequest, DecodeError> {
    let mut group = None;
    let mut server = None;
    let mut peer = None;
    let mut is_lease_based = false;
    let mut incarnation = 0;
    let mut term = 0;
    let mut history_id = HistoryIdField::default();
    let mut reader = Reader::new(content);
    while let Some(key) = reader.key()? {
        match key.field {
            1 => group = Some(reader.string(key)?),
            2 => server = Some(reader.string(key)?),
            4 => peer = Some(reader.string(key)?),
            5 => is_lease_based = reader.int64(key)? == pb::ReadOnlyType::ReadOnlyLeaseBased as i64,
            INCARNATION => incarnation = reader.int64(key)?.cast_unsigned(),
            HISTORY_ID => history_id.push(reader.int64(key)?),
            150 => term = reader.int64(key)?.cast_unsigned(),
            _ => reader.skip(key)?,
        }
    }
    Ok(ReadIndexRequest {
        peer: parse_optional_peer("peer_id", peer)?,
        group: parse_group(group)?,
        server: parse_peer("server_id", server)?,
        // Older SOFAJRaft versions omit the option.
        option: if is_lease_based { ReadOnlyOption::LeaseBased } else { ReadOnlyOption::Safe },
        history_id: history_id.value(),
        term: Term(term),
        incarnation,
    })
}

pub(super) fn to_pb_response(message: ReadIndexResponse) -> pb::ReadIndexResponse {
    pb::ReadIndexResponse {
        index: Some(message.index.0.cast_signed()),
        success: Some(message.success),
        error_response: None,
    }
}
