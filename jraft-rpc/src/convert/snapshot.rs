//! Serialization of InstallSnapshot and GetFile messages.

use bytes::Bytes;
use jraft_spi::message::{
    GetFileRequest, GetFileResponse, InstallSnapshotRequest, InstallSnapshotResponse,
};
use jraft_spi::snapshot::{MAX_META_BYTES, MAX_NAME_BYTES, read_snapshot_meta, snapshot_meta};
use jraft_spi::{ClusterId, RaftError, Status, pb};

use super::DecodeError;
use super::encoded::EncodedRequest;
use super::fields::{group, parse, peer, required, term};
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
            cluster_id: install.cluster_id.to_wire().collect(),
        },
    )
}

pub(super) fn decode_install(content: &Bytes) -> Result<InstallSnapshotRequest, DecodeError> {
    // Limit the size: an empty peer ID takes 2 bytes on the wire but 24 in memory.
    if content.len() > MAX_META_BYTES {
        return Err(DecodeError::invalid(format!(
            "InstallSnapshot request is too large: {} bytes",
            content.len()
        )));
    }
    let install: pb::InstallSnapshotRequest = parse(content)?;
    let meta = required("meta", install.meta)?;
    let uri = required("uri", install.uri)?;
    Ok(InstallSnapshotRequest {
        peer: peer("peer_id", install.peer_id.as_deref())?,
        group: group(install.group_id.as_deref())?,
        server: peer("server_id", install.server_id.as_deref())?,
        term: term("term", install.term)?,
        cluster_id: ClusterId::from_wire(&install.cluster_id),
        last: read_snapshot_meta(&meta)
            .map_err(|reason| DecodeError::invalid(format!("invalid snapshot metadata: {reason}")))?
            .into(),
        uri: uri
            .parse()
            .map_err(|error: jraft_spi::ParseError| DecodeError::invalid(error.to_string()))?,
    })
}

pub(super) fn encode_get_file(get: &GetFileRequest) -> EncodedRequest {
    EncodedRequest::from_message(
        Class::GetFileRequest,
        &pb::GetFileRequest {
            reader_id: Some(get.reader_id),
            filename: Some(get.name.clone()),
            count: Some(get.count.cast_signed()),
            offset: Some(get.offset.cast_signed()),
            read_partly: Some(true),
        },
    )
}

pub(super) fn decode_get_file(content: &Bytes) -> Result<GetFileRequest, DecodeError> {
    let get: pb::GetFileRequest = parse(content)?;
    let offset = required("offset", get.offset)?;
    let count = required("count", get.count)?;
    let reader_id = required("reader_id", get.reader_id)?;
    let name = required("filename", get.filename)?;
    let bad = |problem: &str| {
        let text = format!("Invalid request: {problem}, offset={offset}, count={count}");
        DecodeError::Invalid(Status::new(RaftError::EREQUEST, text))
    };
    if name.len() > MAX_NAME_BYTES {
        return Err(bad(&format!("file name of {} bytes", name.len())));
    }
    Ok(GetFileRequest {
        reader_id,
        name,
        offset: u64::try_from(offset).map_err(|_| bad("negative offset"))?,
        count: u64::try_from(count)
            .ok()
            .filter(|n| *n > 0)
            .ok_or_else(|| bad("count is not positive"))?,
    })
}

pub(super) fn install_response(install: InstallSnapshotResponse) -> pb::InstallSnapshotResponse {
    let term = Some(install.term.0.cast_signed());
    let success = Some(install.success);
    pb::InstallSnapshotResponse { term, success, error_response: None }
}

/// Builds the response. A SOFAJRaft follower advances its offset by `read_size`, and expects -1 at
/// the end of the file.
pub(super) fn file_response(part: &GetFileResponse) -> pb::GetFileResponse {
    let read_size = if part.eof { -1 } else { part.data.len() as i64 };
    pb::GetFileResponse {
        eof: Some(part.eof),
        data: Some(part.data.clone()),
        read_size: Some(read_size),
        error_response: None,
    }
}
