//! Serialization of ReadIndex messages.

use bytes::Bytes;
use jraft_spi::message::{ReadIndexRequest, ReadIndexResponse};
use jraft_spi::{ClusterId, ReadOnlyOption, Term, pb};

use super::DecodeError;
use super::encoded::EncodedRequest;
use super::fields::{check_size, parse_group, parse_message, parse_optional_peer, parse_peer};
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
            cluster_id: message.cluster_id.to_wire().collect(),
            incarnation: Some(message.incarnation).filter(|incarnation| *incarnation != 0),
            term: Some(message.term.0).filter(|term| *term != 0),
        },
    )
}

pub(super) fn decode(content: &Bytes) -> Result<ReadIndexRequest, DecodeError> {
    let content = without_entries(content)?;
    check_size("ReadIndex request", &content)?;
    let message: pb::ReadIndexRequest = parse_message(&content)?;
    // Older SOFAJRaft versions omit this field. An absent field means `Safe`.
    let option = match message.read_only_options() {
        pb::ReadOnlyType::ReadOnlySafe => ReadOnlyOption::Safe,
        pb::ReadOnlyType::ReadOnlyLeaseBased => ReadOnlyOption::LeaseBased,
    };
    Ok(ReadIndexRequest {
        peer: parse_optional_peer("peer_id", message.peer_id.as_deref())?,
        group: parse_group(message.group_id.as_deref())?,
        server: parse_peer("server_id", message.server_id.as_deref())?,
        option,
        cluster_id: ClusterId::from_wire(&message.cluster_id),
        term: Term(message.term()),
        incarnation: message.incarnation(),
    })
}

/// Removes the field `entries`, which is unused and may have any size.
fn without_entries(content: &[u8]) -> Result<Bytes, DecodeError> {
    const ENTRIES: u64 = 3;
    let (mut reader, mut kept) = (Reader::new(content), Vec::new());
    loop {
        let rest = reader.rest();
        let Some(key) = reader.key()? else { return Ok(kept.into()) };
        reader.skip(key)?;
        if key.field != ENTRIES {
            kept.extend_from_slice(&rest[..rest.len() - reader.remaining()]);
        }
    }
}

pub(super) fn to_pb_response(message: ReadIndexResponse) -> pb::ReadIndexResponse {
    pb::ReadIndexResponse {
        index: Some(message.index.0.cast_signed()),
        success: Some(message.success),
        error_response: None,
    }
}
