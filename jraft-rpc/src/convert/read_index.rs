//! Serialization of ReadIndex messages.

use bytes::Bytes;
use jraft_spi::message::{ReadIndexRequest, ReadIndexResponse};
use jraft_spi::{ReadOnlyOption, pb};

use super::DecodeError;
use super::encoded::EncodedRequest;
use super::fields::{group, optional_peer, parse, peer};
use crate::bolt::Class;

pub(super) fn encode(read: &ReadIndexRequest) -> EncodedRequest {
    let option = match read.option {
        ReadOnlyOption::Safe => pb::ReadOnlyType::ReadOnlySafe,
        ReadOnlyOption::LeaseBased => pb::ReadOnlyType::ReadOnlyLeaseBased,
    };
    EncodedRequest::from_message(
        Class::ReadIndexRequest,
        &pb::ReadIndexRequest {
            group_id: Some(read.group.to_string()),
            server_id: Some(read.server.to_string()),
            // Reader contexts. Leaders ignore their content, but there is always at least one.
            entries: vec![Bytes::new()],
            peer_id: read.peer.as_ref().map(ToString::to_string),
            read_only_options: Some(option.into()),
        },
    )
}

pub(super) fn decode(content: &Bytes) -> Result<ReadIndexRequest, DecodeError> {
    let read: pb::ReadIndexRequest = parse(content)?;
    // Older versions omit this field, which means `Safe`.
    let option = match read.read_only_options() {
        pb::ReadOnlyType::ReadOnlySafe => ReadOnlyOption::Safe,
        pb::ReadOnlyType::ReadOnlyLeaseBased => ReadOnlyOption::LeaseBased,
    };
    Ok(ReadIndexRequest {
        peer: optional_peer("peer_id", read.peer_id.as_deref())?,
        group: group(read.group_id.as_deref())?,
        server: peer("server_id", read.server_id.as_deref())?,
        option,
    })
}

pub(super) fn response(read: ReadIndexResponse) -> pb::ReadIndexResponse {
    pb::ReadIndexResponse {
        index: Some(read.index.0.cast_signed()),
        success: Some(read.success),
        error_response: None,
    }
}
