//! Serialization of InstallSnapshot and GetFile messages.

use bytes::Bytes;
use jraft_spi::message::{
    GetFileRequest, GetFileResponse, InstallSnapshotRequest, InstallSnapshotResponse,
};
use jraft_spi::snapshot::{MAX_NAME_BYTES, read_snapshot_meta, snapshot_meta};
use jraft_spi::{HistoryId, RaftError, Status, pb};

use super::DecodeError;
use super::encoded::EncodedRequest;
use super::fields::{check_size, parse_group, parse_message, parse_peer, parse_term, required};
use crate::bolt::Class;

pub(super) fn encode_install(install: &InstallSnapshotRequest) -> EncodedRequest {
    EncodedRequest::from_message(
        Class::InstallSnapshotRequest,
        &pb::InstallSnapshotRequest {
            group_id: Some(install.group.to_string()),
            server_id: Some(install.server.to_string()),
            peer_id: Some(install.peer.to_string()),
            term: Some(install.term.0.cast_signed()),
            meta: Some(snapshot_meta(&install.last)),
            uri: Some(install.uri.to_string()),
            is_reservation: install.is_reservation.then_some(true),
            history_id: install.history_id.to_wire().collect(),
        },
    )
}

pub(super) fn decode_install(content: &Bytes) -> Result<InstallSnapshotRequest, DecodeError> {
    check_size("InstallSnapshot request", content)?;
    let install: pb::InstallSnapshotRequest = parse_message(content)?;
    let meta = required("meta", install.meta)?;
    let uri = required("uri", install.uri)?;
    Ok(InstallSnapshotRequest {
        peer: parse_peer("peer_id", install.peer_id.as_deref())?,
        group: parse_group(install.group_id.as_deref())?,
        server: parse_peer("server_id", install.server_id.as_deref())?,
        term: parse_term("term", install.term)?,
        history_id: HistoryId::from_wire(&install.history_id),
        is_reservation: install.is_reservation.unwrap_or_default(),
        last: read_snapshot_meta(&meta)
            .map_err(|reason| DecodeError::invalid(format!("invalid snapshot metadata: {reason}")))?
            .into(),
        uri: uri
            .parse()
            .map_err(|error: jraft_spi::ParseError| DecodeError::invalid(error.to_string()))?,
    })
}

pub(super) fn encode_get_file(message: &GetFileRequest) -> EncodedRequest {
    EncodedRequest::from_message(
        Class::GetFileRequest,
        &pb::GetFileRequest {
            reader_id: Some(message.reader_id),
            filename: Some(message.name.clone()),
            count: Some(message.count.cast_signed()),
            offset: Some(message.offset.cast_signed()),
            // Accept a chunk that is shorter than `count`. A throttled leader sends such chunks.
            read_partly: Some(true),
        },
    )
}

pub(super) fn decode_get_file(content: &Bytes) -> Result<GetFileRequest, DecodeError> {
    let message: pb::GetFileRequest = parse_message(content)?;
    let offset = required("offset", message.offset)?;
    let count = required("count", message.count)?;
    let reader_id = required("reader_id", message.reader_id)?;
    let name = required("filename", message.filename)?;
    let invalid_request = |problem: &str| {
        let text = format!("Invalid request: {problem}, offset={offset}, count={count}");
        DecodeError::Invalid(Status::new(RaftError::EREQUEST, text))
    };
    if name.len() > MAX_NAME_BYTES {
        return Err(invalid_request(&format!("file name of {} bytes", name.len())));
    }
    Ok(GetFileRequest {
        reader_id,
        name,
        offset: u64::try_from(offset).map_err(|_| invalid_request("negative offset"))?,
        count: u64::try_from(count)
            .ok()
            .filter(|count| *count > 0)
            .ok_or_else(|| invalid_request("count is not positive"))?,
    })
}

pub(super) fn to_pb_install_response(
    install: InstallSnapshotResponse,
) -> pb::InstallSnapshotResponse {
    let term = Some(install.term.0.cast_signed());
    let success = Some(install.success);
    pb::InstallSnapshotResponse { term, success, error_response: None }
}

/// Builds the response. A SOFAJRaft follower advances its offset by `read_size`, and expects -1 at
/// the end of the file.
pub(super) fn to_pb_file_response(chunk: &GetFileResponse) -> pb::GetFileResponse {
    let read_size = if chunk.eof { -1 } else { chunk.data.len() as i64 };
    pb::GetFileResponse {
        eof: Some(chunk.eof),
        data: Some(chunk.data.clone()),
        read_size: Some(read_size),
        error_response: None,
    }
}
