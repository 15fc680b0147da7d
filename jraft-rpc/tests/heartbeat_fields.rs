//! The extension fields of heartbeats and their responses. SOFAJRaft ignores these fields.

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

const MAX_CONTENT: usize = 1000;

/// The extension fields of a response, with a non-default value in each.
const REPORT: MemberReport = MemberReport {
    versions: SupportedVersions { protocol_version: 2, app_version: 300 },
    wall_ms: 1_800_000_000_000,
    group_time: Some(TimeEstimate { term: Term(6), micros: 1_800_000_000_000_123 }),
    halted_at: Some(LogIndex(4711)),
    // The hash of the applied entries with indexes in `(after, last]`.
    applied: Some(AppliedHash { after: LogIndex(3), last: LogIndex(4096), hash: u64::MAX }),
    is_unready: true,
    is_low_on_space: true,
    lost_checkpoint: Some(LogIndex(4000)),
    fitness: Some(Fitness { unreachable_voters: 0b101, quorum_round_trip_ms: 80, write_ms: 7 }),
    is_quarantined: true,
    needs_repair: true,
};

/// Returns the encoded content of a request with these versions, and the versions decoded from it.
fn round_trip_request(
    entry_count: u64,
    versions: SupportedVersions,
) -> (Vec<u8>, SupportedVersions) {
    let (first_index, wall_ms, id, timeout_ms) = (5, 0, 1, 1);
    let RaftRequest::AppendEntries(mut request) = append(first_index, entry_count) else {
        unreachable!()
    };
    request.versions = versions;
    let bytes =
        encode_request(&RaftRequest::AppendEntries(request), wall_ms).to_frame(id, timeout_ms);
    let Ok(Some(Frame::Request(frame))) = decode(Accepts::Requests, MAX_CONTENT, &bytes) else {
        panic!("expected a request")
    };
    let decoded = decode_request(Class::AppendEntriesRequest, &frame.header, &frame.content);
    let Ok(RaftRequest::AppendEntries(decoded)) = decoded else { panic!("{decoded:?}") };
    (frame.content.to_vec(), decoded.versions)
}

fn response(report: MemberReport) -> AppendEntriesResponse {
    AppendEntriesResponse {
        term: Term(7),
        success: true,
        last_log_index: Some(LogIndex(9)),
        incarnation: 0,
        lease: 0,
        report,
        state_machine: Default::default(),
    }
}

/// Returns the encoded content of a response with this report, and the report decoded from it.
fn round_trip_response(report: MemberReport) -> (Vec<u8>, MemberReport) {
    let (content, decoded) = round_trip(response(report));
    (content, decoded.report)
}

fn round_trip(response: AppendEntriesResponse) -> (Vec<u8>, AppendEntriesResponse) {
    let mut bytes = Vec::new();
    let (id, codec) = (3, 1);
    encode_response(&mut bytes, id, codec, &RaftResponse::AppendEntries(response));
    let Ok(Some(Frame::Response(frame))) = decode(Accepts::Responses, MAX_CONTENT, &bytes) else {
        panic!("expected a response")
    };
    match decode_response(Expected::AppendEntries, &frame) {
        Ok(RaftResponse::AppendEntries(decoded)) => (frame.content.to_vec(), decoded),
        other => panic!("{other:?}"),
    }
}

#[test]
fn heartbeats_carry_supported_versions() {
    let (default_content, decoded_default) =
        round_trip_request(/* entry_count */ 0, SupportedVersions::MIN);
    let (content, decoded) = round_trip_request(0, REPORT.versions);
    assert_eq!((decoded_default, decoded), (SupportedVersions::MIN, REPORT.versions));
    // The versions are encoded as protobuf fields 103 (value 2) and 104 (value 300), after the
    // fields that SOFAJRaft reads.
    assert_eq!(content, [&default_content[..], &[0xb8, 6, 2, 0xc0, 6, 0xac, 2]].concat());
}

#[test]
fn heartbeats_carry_health_of_peer() {
    for (is_peer_unhealthy, commit_latency_ms) in [(false, 0), (true, 1500)] {
        let RaftRequest::AppendEntries(heartbeat) = append(5, 0) else { unreachable!() };
        let request = RaftRequest::AppendEntries(AppendEntriesRequest {
            is_peer_unhealthy,
            is_voter_of_other_history: is_peer_unhealthy,
            offers_repair: is_peer_unhealthy,
            commit_latency_ms,
            ..heartbeat
        });
        let bytes = encode_request(&request, 0).to_frame(1, 1);
        let Ok(Some(Frame::Request(frame))) = decode(Accepts::Requests, MAX_CONTENT, &bytes) else {
            panic!("expected a request")
        };
        let decoded = decode_request(Class::AppendEntriesRequest, &frame.header, &frame.content);
        assert_eq!(decoded.unwrap(), request);
        let by_schema = jraft_spi::pb::AppendEntriesRequest::decode(frame.content).unwrap();
        assert_eq!(by_schema.peer_unhealthy, is_peer_unhealthy.then_some(true));
        assert_eq!(by_schema.voter_of_other_history, by_schema.peer_unhealthy);
        assert_eq!(by_schema.offers_repair, by_schema.peer_unhealthy);
        assert_eq!(by_schema.commit_latency_ms.unwrap_or(0), commit_latency_ms);
    }
}

#[test]
fn requests_with_entries_omit_supported_versions() {
    assert_eq!(
        round_trip_request(2, REPORT.versions),
        round_trip_request(2, SupportedVersions::MIN)
    );
}

#[test]
fn heartbeats_and_probes_carry_group_time() {
    for kind in [AppendKind::Heartbeat, AppendKind::Probe] {
        for group_time_us in [None, Some(0), Some(1_800_000_000_000_123)] {
            let RaftRequest::AppendEntries(request) = append(5, 0) else { unreachable!() };
            let request = AppendEntriesRequest { kind, group_time_us, ..request };
            let bytes = encode_request(&RaftRequest::AppendEntries(request), 0).to_frame(1, 1);
            let Ok(Some(Frame::Request(frame))) = decode(Accepts::Requests, MAX_CONTENT, &bytes)
            else {
                panic!("expected a request")
            };
            // The generated decoder checks the hand-written encoder against the schema.
            let message = jraft_spi::pb::AppendEntriesRequest::decode(&frame.content[..]).unwrap();
            assert_eq!(message.group_time_us, group_time_us);
            let decoded =
                decode_request(Class::AppendEntriesRequest, &frame.header, &frame.content);
            let Ok(RaftRequest::AppendEntries(decoded)) = decoded else { panic!("{decoded:?}") };
            assert_eq!((decoded.kind, decoded.group_time_us), (kind, group_time_us));
        }
    }
}

#[test]
fn heartbeat_responses_carry_member_report() {
    let (default_content, decoded_default) = round_trip_response(MemberReport::default());
    assert_eq!(
        (default_content.len(), decoded_default),
        (6, MemberReport::default()),
        "a default report must add no bytes"
    );
    let (content, decoded) = round_trip_response(REPORT);
    assert_eq!(decoded, REPORT);
    assert_eq!(content[..6], default_content);
    let java = JavaResponse { term: Some(7), success: Some(true), last_log_index: Some(9) };
    assert_eq!(JavaResponse::decode(&content[..]), Ok(java));
}

#[test]
fn responses_carry_apply_progress() {
    let halted = ApplyProgress::Halted("reason".to_owned());
    for state_machine in [ApplyProgress::Unknown, ApplyProgress::Applied(LogIndex(0)), halted] {
        let response = AppendEntriesResponse { state_machine, ..response(REPORT) };
        assert_eq!(round_trip(response.clone()).1, response);
    }
}

#[test]
fn clamps_out_of_range_values() {
    let extreme_report = MemberReport {
        versions: SupportedVersions { protocol_version: 0, app_version: u32::MAX },
        wall_ms: u64::MAX,
        group_time: None,
        halted_at: Some(LogIndex(u64::MAX)),
        applied: None,
        is_unready: false,
        is_low_on_space: false,
        fitness: None,
        is_quarantined: false,
        needs_repair: false,
        lost_checkpoint: None,
    };
    let (_, decoded) = round_trip_response(extreme_report);
    assert_eq!(decoded.versions, SupportedVersions { protocol_version: 0, app_version: u32::MAX });
    assert_eq!((decoded.wall_ms, decoded.halted_at), (u64::MAX, Some(LogIndex(i64::MAX as u64))));
    assert_eq!(round_trip_request(0, extreme_report.versions).1, decoded.versions);
}
