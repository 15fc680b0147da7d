//! Round trips and validation of InstallSnapshot and GetFile messages.

use crate::support::mock_server::success;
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

fn install() -> InstallSnapshotRequest {
    let conf = |text: &str| text.parse::<Configuration>().unwrap();
    InstallSnapshotRequest {
        cluster_id: Default::default(),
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

fn get_file() -> GetFileRequest {
    let name = "dir/Größe".to_owned();
    GetFileRequest { reader_id: i64::MAX, name, offset: i64::MAX as u64, count: 1 << 17 }
}

/// Returns the encoded content of `request` after applying `change`.
fn changed<M: Message + Default>(request: &RaftRequest, change: impl FnOnce(&mut M)) -> Bytes {
    let frame = encode_request(request, 0).to_frame(1, 1);
    let Ok(Some(Frame::Request(frame))) = decode(Accepts::Requests, 1 << 20, &frame) else {
        panic!("no request")
    };
    let mut message = M::decode(frame.content).unwrap();
    change(&mut message);
    message.encode_to_vec().into()
}

fn decode_error(class: Class, content: &Bytes) -> String {
    match decode_request(class, &[], content) {
        Err(DecodeError::Unparsable(reason)) => format!("unparsable: {reason}"),
        Err(DecodeError::Invalid(status)) => status.to_string(),
        other => panic!("not rejected: {other:?}"),
    }
}

fn install_error(change: impl FnOnce(&mut pb::InstallSnapshotRequest)) -> String {
    let content = changed(&RaftRequest::InstallSnapshot(install()), change);
    decode_error(Class::InstallSnapshotRequest, &content)
}

fn get_file_error(change: impl FnOnce(&mut pb::GetFileRequest)) -> String {
    let content = changed(&RaftRequest::GetFile(get_file()), change);
    decode_error(Class::GetFileRequest, &content)
}

fn response_of(bytes: &[u8]) -> ResponseFrame {
    match decode(Accepts::Responses, 1 << 20, bytes) {
        Ok(Some(Frame::Response(frame))) => frame,
        other => panic!("no response: {other:?}"),
    }
}

fn response_frame(class: Class, message: &impl Message) -> ResponseFrame {
    response_of(&encode(success(1, class.name(), &message.encode_to_vec())))
}

#[test]
fn requests_round_trip() {
    let mut empty = get_file();
    (empty.reader_id, empty.offset, empty.count) = (0, 0, i64::MAX as u64);
    for (class, request) in [
        (Class::InstallSnapshotRequest, RaftRequest::InstallSnapshot(install())),
        (Class::GetFileRequest, RaftRequest::GetFile(get_file())),
        (Class::GetFileRequest, RaftRequest::GetFile(empty)),
    ] {
        let frame = encode_request(&request, 0).to_frame(1, 1);
        let Ok(Some(Frame::Request(frame))) = decode(Accepts::Requests, 1 << 20, &frame) else {
            panic!("no request")
        };
        assert_eq!(Class::find(&frame.class), Some(class));
        assert_eq!(decode_request(class, &frame.header, &frame.content), Ok(request));
    }
}

/// A SOFAJRaft follower adds `read_size` to its offset, and loops forever if it is 0. It expects -1
/// at the end of a file.
#[test]
fn responses_round_trip_and_set_read_size() {
    let part = |data: &'static [u8], eof| GetFileResponse { data: Bytes::from_static(data), eof };
    for (response, expected, read_size) in [
        (RaftResponse::GetFile(part(b"hello", false)), Expected::GetFile, Some(5)),
        (RaftResponse::GetFile(part(b"hello", true)), Expected::GetFile, Some(-1)),
        (RaftResponse::GetFile(part(b"", true)), Expected::GetFile, Some(-1)),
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
        encode_response(&mut bytes, 3, 1, &response);
        let frame = response_of(&bytes);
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
    let meta = |change: fn(&mut pb::SnapshotMeta)| {
        install_error(|install| change(install.meta.as_mut().unwrap()))
    };
    let snapshot = |reason: &str| invalid(&format!("invalid snapshot metadata: {reason}"));
    let index = "negative last included index -1";
    assert_eq!(meta(|meta| meta.last_included_index = Some(-1)), snapshot(index));
    let first = "last included index 0 or term 6 is out of range";
    assert_eq!(meta(|meta| meta.last_included_index = Some(0)), snapshot(first));
    let no_term = "missing last included term";
    assert_eq!(meta(|meta| meta.last_included_term = None), snapshot(no_term));
    assert_eq!(meta(|meta| meta.peers.clear()), snapshot("invalid configuration"));
    assert!(
        meta(|meta| meta.peers[0] = "a".into()).contains("invalid member: peer id \"a\": no port")
    );
    let many = snapshot("more than 4096 members");
    assert_eq!(meta(|meta| meta.learners = vec!["a:1".into(); 5000]), many);
    let bomb = install_error(|install| {
        install.meta.as_mut().unwrap().peers = vec![String::new(); 1 << 19];
    });
    assert!(bomb.contains("InstallSnapshot request is too large: 10"), "{bomb}");
    for uri in ["", "file:///etc/passwd", "remote://a:1", "remote://a:1/-5", "remote://:/5"] {
        let reason = install_error(|install| install.uri = Some(uri.to_owned()));
        assert!(reason.contains(&format!("snapshot uri {uri:?}: ")), "{reason}");
    }
    let long = install_error(|install| install.uri = Some("remote://".repeat(10_000)));
    assert!(long.len() < 300, "{long}");
}

#[test]
fn rejects_invalid_get_file_request() {
    let invalid = |reason: &str| format!("Invalid request: {reason} (EREQUEST)");
    let missing =
        |field: &str| format!("unparsable: GetFileRequest: missing required field {field}");
    assert_eq!(get_file_error(|get| get.reader_id = None), missing("reader_id"));
    assert_eq!(get_file_error(|get| get.filename = None), missing("filename"));
    assert_eq!(get_file_error(|get| get.offset = None), missing("offset"));
    assert_eq!(get_file_error(|get| get.count = None), missing("count"));
    (0..2).for_each(|less| {
        let reason = get_file_error(|get| (get.offset, get.count) = (Some(3), Some(-less)));
        assert_eq!(reason, invalid(&format!("count is not positive, offset=3, count={}", -less)));
    });
    let reason = get_file_error(|get| get.offset = Some(-1));
    assert_eq!(reason, invalid("negative offset, offset=-1, count=131072"));
    let reason = get_file_error(|get| get.filename = Some("x".repeat(70_000)));
    let offset = i64::MAX;
    let long = format!("file name of 70000 bytes, offset={offset}, count=131072");
    assert_eq!(reason, invalid(&long));
}

#[test]
fn rejects_invalid_responses() {
    let error = pb::ErrorResponse { error_code: Some(1002), error_msg: Some("throttled".into()) };
    let error_response = Some(error);
    let part = pb::GetFileResponse {
        eof: Some(true),
        data: Some(Bytes::new()),
        read_size: Some(-1),
        error_response,
    };
    let remote = Status::new(RaftError::EAGAIN, "throttled");
    let remote = Err(ResponseError::Remote(remote));
    let get = |part: &pb::GetFileResponse| {
        decode_response(Expected::GetFile, &response_frame(Class::GetFileResponse, part))
    };
    assert_eq!(get(&part), remote, "field 99 holds an error");
    let part = pb::GetFileResponse { error_response: None, ..part };
    let missing =
        |field: &str| Err(ResponseError::Unexpected(format!("missing required field {field}")));
    assert_eq!(get(&pb::GetFileResponse { data: None, ..part.clone() }), missing("data"));
    assert_eq!(get(&pb::GetFileResponse { eof: None, ..part.clone() }), missing("eof"));

    let install = |install: &pb::InstallSnapshotResponse| {
        decode_response(
            Expected::InstallSnapshot,
            &response_frame(Class::InstallSnapshotResponse, install),
        )
    };
    let done = pb::InstallSnapshotResponse {
        term: Some(1),
        success: Some(true),
        error_response: Some(pb::ErrorResponse {
            error_code: Some(1002),
            error_msg: Some("throttled".into()),
        }),
    };
    assert_eq!(install(&done), remote);
    let done = pb::InstallSnapshotResponse { error_response: None, ..done };
    assert!(install(&done).is_ok());
    let negative = install(&pb::InstallSnapshotResponse { term: Some(-1), ..done.clone() });
    assert_eq!(negative, Err(ResponseError::Unexpected("term is negative: -1".into())));
    assert_eq!(install(&pb::InstallSnapshotResponse { success: None, ..done }), missing("success"));
    let other =
        decode_response(Expected::InstallSnapshot, &response_frame(Class::GetFileResponse, &part));
    assert!(matches!(other, Err(ResponseError::Unexpected(_))));
}
