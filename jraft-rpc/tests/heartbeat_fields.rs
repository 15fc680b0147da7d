//! The extension fields of heartbeats and their responses, which SOFAJRaft and older versions skip.

use crate::support::{append, decode};
use jraft_rpc::bolt::{Accepts, Class, Frame};
use jraft_rpc::convert::{
    Expected, decode_request, decode_response, encode_request, encode_response,
};
use jraft_spi::message::*;
use jraft_spi::{LogIndex, Term};
use prost::Message;

/// The response as SOFAJRaft's schema defines it.
#[derive(Clone, PartialEq, Eq, Message)]
struct JavaResponse {
    #[prost(int64, optional, tag = "1")]
    term: Option<i64>,
    #[prost(bool, optional, tag = "2")]
    success: Option<bool>,
    #[prost(int64, optional, tag = "3")]
    last_log_index: Option<i64>,
}

const MEMBER: MemberReport = MemberReport {
    versions: SupportedVersions { protocol_version: 2, app_version: 300 },
    wall_ms: 1_800_000_000_000,
    halted_at: Some(LogIndex(4711)),
    applied: Some(AppliedHash { after: LogIndex(3), last: LogIndex(4096), hash: u64::MAX }),
};

/// Returns the encoded content of a request with these versions, and the versions decoded from it.
fn round_trip_request(entries: u64, readable: SupportedVersions) -> (Vec<u8>, SupportedVersions) {
    let RaftRequest::AppendEntries(mut request) = append(5, entries) else { unreachable!() };
    request.versions = readable;
    let bytes = encode_request(&RaftRequest::AppendEntries(request), 0).to_frame(1, 1);
    let Ok(Some(Frame::Request(frame))) = decode(Accepts::Requests, 1000, &bytes) else {
        panic!("no request")
    };
    let read = decode_request(Class::AppendEntriesRequest, &frame.header, &frame.content);
    let Ok(RaftRequest::AppendEntries(read)) = read else { panic!("{read:?}") };
    (frame.content.to_vec(), read.versions)
}

/// Returns the encoded content of a response with this report, and the report decoded from it.
fn round_trip_response(report: MemberReport) -> (Vec<u8>, MemberReport) {
    let response = AppendEntriesResponse {
        term: Term(7),
        success: true,
        last_log_index: Some(LogIndex(9)),
        incarnation: 0,
        lease: 0,
        report,
    };
    let mut bytes = Vec::new();
    encode_response(&mut bytes, 3, 1, &RaftResponse::AppendEntries(response));
    let Ok(Some(Frame::Response(frame))) = decode(Accepts::Responses, 1000, &bytes) else {
        panic!("no response")
    };
    match decode_response(Expected::AppendEntries, &frame) {
        Ok(RaftResponse::AppendEntries(read)) => (frame.content.to_vec(), read.report),
        other => panic!("{other:?}"),
    }
}

#[test]
fn heartbeats_carry_supported_versions() {
    let (plain, defaults) = round_trip_request(0, SupportedVersions::MIN);
    let (content, read) = round_trip_request(0, MEMBER.versions);
    assert_eq!((defaults, read), (SupportedVersions::MIN, MEMBER.versions));
    // Fields 103 and 104 follow the fields that SOFAJRaft and older versions read.
    assert_eq!(content, [&plain[..], &[0xb8, 6, 2, 0xc0, 6, 0xac, 2]].concat());
}

#[test]
fn requests_with_entries_omit_supported_versions() {
    assert_eq!(
        round_trip_request(2, MEMBER.versions),
        round_trip_request(2, SupportedVersions::MIN)
    );
}

#[test]
fn heartbeat_responses_carry_member_report() {
    let (plain, defaults) = round_trip_response(MemberReport::default());
    assert_eq!(
        (plain.len(), defaults),
        (6, MemberReport::default()),
        "a default report must add no bytes"
    );
    let (content, read) = round_trip_response(MEMBER);
    assert_eq!(read, MEMBER);
    assert_eq!(content[..6], plain);
    let java = JavaResponse { term: Some(7), success: Some(true), last_log_index: Some(9) };
    assert_eq!(JavaResponse::decode(&content[..]), Ok(java));
}

#[test]
fn clamps_out_of_range_values() {
    let odd = MemberReport {
        versions: SupportedVersions { protocol_version: 0, app_version: u32::MAX },
        wall_ms: u64::MAX,
        halted_at: Some(LogIndex(u64::MAX)),
        applied: None,
    };
    let (_, read) = round_trip_response(odd);
    assert_eq!(read.versions, SupportedVersions { protocol_version: 1, app_version: u32::MAX });
    assert_eq!((read.wall_ms, read.halted_at), (u64::MAX, Some(LogIndex(i64::MAX as u64))));
    assert_eq!(round_trip_request(0, odd.versions).1, read.versions);
}
