//! Round trips and validation of InstallSnapshot and GetFile messages.

use crate::support::mock_server::success_frame;
use crate::support::{decode, encode};
use bytes::Bytes;
use jraft_rpc::bolt::{Accepts, Class, Frame, ResponseFrame};
use jraft_rpc::convert::{
    DecodeError, Expected, ResponseError, decode_request, decode_response, encode_request,
    encode_response,
};
use jraft_spi::message::*;
use jraft_spi::{Configuration, ConfigurationEntry, LogId, LogIndex, RaftError, Status, Term, pb};
use prost::Message;

const MAX_CONTENT_BYTES: usize = 1 << 20;

fn install_request() -> InstallSnapshotRequest {
    let conf = |text: &str| text.parse::<Configuration>().unwrap();
    InstallSnapshotRequest {
        is_reservation: false,
        history_id: Default::default(),
        group: "counter".parse().unwrap(),
        server: "a:1".parse().unwrap(),
        peer: "b:2::50".parse().unwrap(),
        term: Term(7),
        last: ConfigurationEntry::new(
            LogId::new(LogIndex(40), Term(6)),
            conf("a:1,b:2::50,c:3,d:4/learner"),
            conf("a:1,e:5,f:6/learner"),
        )
        .into(),
        uri: "remote://a:1/5".parse().unwrap(),
    }
}

fn get_file_request() -> GetFileRequest {
    let name = "dir/Größe".to_owned();
    GetFileRequest { reader_id: i64::MAX, name, offset: i64::MAX as u64, count: 1 << 17 }
}

fn request_frame_bytes(request: &RaftRequest) -> Bytes {
    let (wall_ms, request_id, timeout_ms) = (0, 1, 1);
    encode_request(request, wall_ms).to_frame(request_id, timeout_ms)
}

/// Encodes `request`, applies `modify` to its protobuf message, and returns that message
/// re-encoded.
fn encode_modified<M: Message + Default>(
    request: &RaftRequest,
    modify: impl FnOnce(&mut M),
) -> Bytes {
    let frame = request_frame_bytes(request);
    let Ok(Some(Frame::Request(frame))) = decode(Accepts::Requests, MAX_CONTENT_BYTES, &frame)
    else {
        panic!("expected a request")
    };
    let mut message = M::decode(frame.content).unwrap();
    modify(&mut message);
    message.encode_to_vec().into()
}

/// Returns the error from decoding `content` as a request of the given SOFAJRaft message class.
fn decode_error(class: Class, content: &Bytes) -> String {
    match decode_request(class, &[], content) {
        Err(DecodeError::Unparsable(reason)) => format!("unparsable: {reason}"),
        Err(DecodeError::Invalid(status)) => status.to_string(),
        other => panic!("expected a decode error, got {other:?}"),
    }
}

fn install_error(modify: impl FnOnce(&mut pb::InstallSnapshotRequest)) -> String {
    let content = encode_modified(&RaftRequest::InstallSnapshot(install_request()), modify);
    decode_error(Class::InstallSnapshotRequest, &content)
}

fn get_file_error(modify: impl FnOnce(&mut pb::GetFileRequest)) -> String {
    let content = encode_modified(&RaftRequest::GetFile(get_file_request()), modify);
    decode_error(Class::GetFileRequest, &content)
}

fn decode_response_frame(bytes: &[u8]) -> ResponseFrame {
    match decode(Accepts::Responses, MAX_CONTENT_BYTES, bytes) {
        Ok(Some(Frame::Response(frame))) => frame,
        other => panic!("expected a response, got {other:?}"),
    }
}

fn response_frame(class: Class, message: &impl Message) -> ResponseFrame {
    decode_response_frame(&encode(success_frame(
        /* id */ 1,
        class.name(),
        &message.encode_to_vec(),
    )))
}

#[test]
fn requests_round_trip() {
    let mut boundary_request = get_file_request();
    (boundary_request.reader_id, boundary_request.offset, boundary_request.count) =
        (0, 0, i64::MAX as u64);
    for (class, request) in [
        (Class::InstallSnapshotRequest, RaftRequest::InstallSnapshot(install_request())),
        (Class::GetFileRequest, RaftRequest::GetFile(get_file_request())),
        (Class::GetFileRequest, RaftRequest::GetFile(boundary_request)),
    ] {
        let frame = request_frame_bytes(&request);
        let Ok(Some(Frame::Request(frame))) = decode(Accepts::Requests, MAX_CONTENT_BYTES, &frame)
        else {
            panic!("expected a request")
        };
        assert_eq!(Class::find(&frame.class), Some(class));
        assert_eq!(decode_request(class, &frame.header, &frame.content), Ok(request));
    }
}

/// `read_size` must be set for SOFAJRaft followers. They add it to their file offset, so a value of
/// 0 would make them request the same chunk forever. In the last chunk of a file, they expect a
/// `read_size` of -1.
#[test]
fn responses_round_trip_and_set_read_size() {
    let chunk = |data: &'static [u8], eof| GetFileResponse { data: Bytes::from_static(data), eof };
    for (response, expected, read_size) in [
        (RaftResponse::GetFile(chunk(b"hello", false)), Expected::GetFile, Some(5)),
        (RaftResponse::GetFile(chunk(b"hello", true)), Expected::GetFile, Some(-1)),
        (RaftResponse::GetFile(chunk(b"", true)), Expected::GetFile, Some(-1)),
        (
            RaftResponse::InstallSnapshot(InstallSnapshotResponse {
                term: Term(0),
                success: false,
            }),
            Expected::InstallSnapshot,
            None,
        ),
    ] {
        let mut bytes = Vec::new();
        let (request_id, codec) = (3, 1);
        encode_response(&mut bytes, request_id, codec, &response);
        let frame = decode_response_frame(&bytes);
        if read_size.is_some() {
            let message = pb::GetFileResponse::decode(frame.content.clone()).unwrap();
            assert_eq!(message.read_size, read_size);
            assert!(message.data.is_some(), "SOFAJRaft rejects a response without `data`");
        }
        assert_eq!(decode_response(expected, &frame), Ok(response));
    }
}

#[test]
fn rejects_invalid_install_snapshot_request() {
    let invalid = |reason: &str| format!("{reason} (EINVAL)");
    let missing =
        |field: &str| format!("unparsable: InstallSnapshotRequest: missing required field {field}");
    assert_eq!(install_error(|install| install.meta = None), missing("meta"));
    assert_eq!(install_error(|install| install.uri = None), missing("uri"));
    assert_eq!(install_error(|install| install.term = None), missing("term"));
    assert_eq!(install_error(|install| install.group_id = None), missing("group_id"));
    assert_eq!(install_error(|install| install.term = Some(-1)), invalid("term is negative: -1"));
    let meta_error = |modify: fn(&mut pb::SnapshotMeta)| {
        install_error(|install| modify(install.meta.as_mut().unwrap()))
    };
    let invalid_meta = |reason: &str| invalid(&format!("invalid snapshot metadata: {reason}"));
    let negative_index = "negative last included index -1";
    assert_eq!(
        meta_error(|meta| meta.last_included_index = Some(-1)),
        invalid_meta(negative_index)
    );
    let zero_index = "last included index 0 or term 6 is out of range";
    assert_eq!(meta_error(|meta| meta.last_included_index = Some(0)), invalid_meta(zero_index));
    let missing_term = "missing last included term";
    assert_eq!(meta_error(|meta| meta.last_included_term = None), invalid_meta(missing_term));
    assert_eq!(meta_error(|meta| meta.peers.clear()), invalid_meta("invalid configuration"));
    assert!(
        meta_error(|meta| meta.peers[0] = "a".into())
            .contains("invalid member: peer id \"a\": no port")
    );
    let too_many_members = invalid_meta("more than 4096 members");
    assert_eq!(meta_error(|meta| meta.learners = vec!["a:1".into(); 5000]), too_many_members);
    let oversized_error = install_error(|install| {
        install.meta.as_mut().unwrap().peers = vec![String::new(); 1 << 19];
    });
    // The message gives the size, which is slightly more than 1 MiB and so starts with "10".
    assert!(
        oversized_error.contains("InstallSnapshot request is too large: 10"),
        "{oversized_error}"
    );
    for uri in ["", "file:///etc/passwd", "remote://a:1", "remote://a:1/-5", "remote://:/5"] {
        let reason = install_error(|install| install.uri = Some(uri.to_owned()));
        assert!(reason.contains(&format!("snapshot uri {uri:?}: ")), "{reason}");
    }
    let long_uri_error = install_error(|install| install.uri = Some("remote://".repeat(10_000)));
    assert!(long_uri_error.len() < 300, "{long_uri_error}");
}

#[test]
fn rejects_invalid_get_file_request() {
    let invalid = |reason: &str| format!("Invalid request: {reason} (EREQUEST)");
    let missing =
        |field: &str| format!("unparsable: GetFileRequest: missing required field {field}");
    assert_eq!(get_file_error(|request| request.reader_id = None), missing("reader_id"));
    assert_eq!(get_file_error(|request| request.filename = None), missing("filename"));
    assert_eq!(get_file_error(|request| request.offset = None), missing("offset"));
    assert_eq!(get_file_error(|request| request.count = None), missing("count"));
    (0..2).for_each(|magnitude| {
        let reason =
            get_file_error(|request| (request.offset, request.count) = (Some(3), Some(-magnitude)));
        assert_eq!(
            reason,
            invalid(&format!("count is not positive, offset=3, count={}", -magnitude))
        );
    });
    let reason = get_file_error(|request| request.offset = Some(-1));
    assert_eq!(reason, invalid("negative offset, offset=-1, count=131072"));
    let reason = get_file_error(|request| request.filename = Some("x".repeat(70_000)));
    let offset = i64::MAX;
    let expected = format!("file name of 70000 bytes, offset={offset}, count=131072");
    assert_eq!(reason, invalid(&expected));
}

#[test]
fn rejects_invalid_responses() {
    let error = pb::ErrorResponse { error_code: Some(1002), error_msg: Some("throttled".into()) };
    let error_response = Some(error);
    let chunk = pb::GetFileResponse {
        eof: Some(true),
        data: Some(Bytes::new()),
        read_size: Some(-1),
        error_response,
    };
    let remote_error = Status::new(RaftError::EAGAIN, "throttled");
    let remote_error = Err(ResponseError::Remote(remote_error));
    let decode_chunk = |chunk: &pb::GetFileResponse| {
        decode_response(Expected::GetFile, &response_frame(Class::GetFileResponse, chunk))
    };
    assert_eq!(decode_chunk(&chunk), remote_error, "`error_response` must be returned");
    let chunk = pb::GetFileResponse { error_response: None, ..chunk };
    let missing =
        |field: &str| Err(ResponseError::Unexpected(format!("missing required field {field}")));
    assert_eq!(decode_chunk(&pb::GetFileResponse { data: None, ..chunk.clone() }), missing("data"));
    assert_eq!(decode_chunk(&pb::GetFileResponse { eof: None, ..chunk.clone() }), missing("eof"));

    let decode_install = |install: &pb::InstallSnapshotResponse| {
        decode_response(
            Expected::InstallSnapshot,
            &response_frame(Class::InstallSnapshotResponse, install),
        )
    };
    let response = pb::InstallSnapshotResponse {
        term: Some(1),
        success: Some(true),
        error_response: Some(pb::ErrorResponse {
            error_code: Some(1002),
            error_msg: Some("throttled".into()),
        }),
    };
    assert_eq!(decode_install(&response), remote_error);
    let response = pb::InstallSnapshotResponse { error_response: None, ..response };
    assert!(decode_install(&response).is_ok());
    let negative_term_result =
        decode_install(&pb::InstallSnapshotResponse { term: Some(-1), ..response.clone() });
    assert_eq!(negative_term_result, Err(ResponseError::Unexpected("term is negative: -1".into())));
    assert_eq!(
        decode_install(&pb::InstallSnapshotResponse { success: None, ..response }),
        missing("success")
    );
    let wrong_class_result =
        decode_response(Expected::InstallSnapshot, &response_frame(Class::GetFileResponse, &chunk));
    assert!(matches!(wrong_class_result, Err(ResponseError::Unexpected(_))));
}
