//! Message round trips, and the errors for invalid messages.

use crate::support::mock_server::success_frame;
use crate::support::*;
use bytes::Bytes;
use jraft_rpc::bolt::{Accepts, Class, Frame, ResponseFrame, ResponseStatus};
use jraft_rpc::convert::{
    DecodeError, Expected, MAX_ENTRIES, ResponseError, decode_request, decode_response,
    decode_user_response, encode_error, encode_request, encode_response,
};
use jraft_spi::message::*;
use jraft_spi::{EntryPeers, EntryType, LogEntry, LogId, LogIndex, RaftError, Status, Term};
use proptest::prelude::*;

const MAX_CONTENT: usize = 1000;

fn decode_response_frame(bytes: &[u8]) -> ResponseFrame {
    match decode(Accepts::Responses, MAX_CONTENT, bytes) {
        Ok(Some(Frame::Response(frame))) => frame,
        other => panic!("expected a response, got {other:?}"),
    }
}

fn decode_request_frame(bytes: &[u8]) -> Result<RaftRequest, DecodeError> {
    let decoded = decode(Accepts::Requests, 1 << 20, bytes);
    let Ok(Some(Frame::Request(frame))) = decoded else { panic!("expected a request") };
    let class = Class::find(&frame.class).unwrap();
    decode_request(class, &frame.header, &frame.content)
}

/// A raw protobuf builder, for messages that the encoder never produces.
#[derive(Clone, Default)]
struct ProtoBuilder(Vec<u8>);

impl ProtoBuilder {
    /// Appends a varint field.
    fn number(mut self, field: u8, mut value: u64) -> Self {
        self.0.push(field << 3);
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
        self
    }
    /// Appends a length-delimited field.
    fn bytes(mut self, field: u8, bytes: impl AsRef<[u8]>) -> Self {
        let bytes = bytes.as_ref();
        let key_position = self.0.len();
        self = self.number(field, bytes.len() as u64);
        // `number` wrote the field's key and then the length. Change the key's wire type to 2.
        self.0[key_position] |= 2;
        self.0.extend_from_slice(bytes);
        self
    }
    /// Appends fields 1 to 3 of a request: `group_id`, `server_id` and `peer_id`.
    fn ids(self) -> Self {
        self.bytes(1, "counter").bytes(2, "a:1").bytes(3, "b:2")
    }
    /// Builds an `AppendEntriesRequest` of term 1 whose `prev_log_index` is `prev`. Fields 4 to 9
    /// are `term`, `prev_log_term`, `prev_log_index`, `entries`, `committed_index` and `data`. Each
    /// of `metas` describes one entry, and `data` holds the concatenated payloads of all entries.
    fn append(self, prev: u64, metas: &[Self], data: Option<&[u8]>) -> Self {
        let mut message = self.ids().number(4, 1).number(5, 1).number(6, prev);
        for meta in metas {
            message = message.bytes(7, &meta.0);
        }
        let message = message.number(8, 0);
        data.map_or_else(|| message.clone(), |data| message.clone().bytes(9, data))
    }
    /// Builds an `EntryMeta` of term 1. `kind` is 1 for a no-op, 2 for data and 3 for a
    /// configuration. Fields 1 to 7 are `term`, `type`, `peers`, `data_len`, `old_peers`,
    /// `checksum` and `learners`.
    fn meta(kind: u64, len: u64) -> Self {
        Self::default().number(1, 1).number(2, kind).number(4, len)
    }
}

/// The varint that a protobuf `int64` field decodes as -1.
const MINUS_ONE: u64 = u64::MAX;

fn decode_append(content: ProtoBuilder) -> Result<AppendEntriesRequest, String> {
    let header = ProtoBuilder::default().ids();
    match decode_request(Class::AppendEntriesRequest, &header.0, &content.0.into()) {
        Ok(RaftRequest::AppendEntries(append)) => Ok(append),
        Ok(other) => panic!("{other:?}"),
        Err(DecodeError::Unparsable(reason)) => Err(format!("unparsable: {reason}")),
        Err(DecodeError::Invalid(status)) => {
            assert!(status.is(RaftError::EINVAL));
            Err(status.message().to_owned())
        }
    }
}

#[test]
fn rejects_invalid_entries() {
    let (data, meta) = (Some(&b"hello"[..]), ProtoBuilder::meta);
    let conf = |kind| meta(kind, 0).bytes(3, "a:1");
    let try_decode = |metas: &[ProtoBuilder], data| {
        decode_append(ProtoBuilder::default().append(4, metas, data))
    };
    let cases = [
        (try_decode(&[meta(2, 6)], data), "data is shorter than the sum of data_len"),
        (try_decode(&[meta(2, 4)], data), "data is longer than the sum of data_len"),
        (try_decode(&[], data), "data is longer than the sum of data_len"),
        (try_decode(&[meta(2, 5)], None), "data is shorter than the sum of data_len"),
        (
            try_decode(&[meta(2, 5), meta(2, i64::MAX as u64)], data),
            "data is shorter than the sum of data_len",
        ),
        (try_decode(&[meta(2, MINUS_ONE)], data), "data_len is negative: -1"),
        (try_decode(&[meta(0, 5)], data), "entry has type UNKNOWN"),
        // No entry type has the number 4, and protobuf treats an unknown enum value as absent.
        (
            try_decode(&[meta(4, 5)], data),
            "unparsable: AppendEntriesRequest: missing required field entry type",
        ),
        (
            try_decode(&[ProtoBuilder::default().number(2, 2)], None),
            "unparsable: AppendEntriesRequest: missing required field entry term",
        ),
        (
            try_decode(&[ProtoBuilder::default()], None),
            "unparsable: AppendEntriesRequest: missing required field entry term",
        ),
        (try_decode(&[meta(3, 0)], None), "configuration entry has no peers"),
        (try_decode(&[meta(3, 0).bytes(5, "a:1")], None), "configuration entry has no peers"),
        (try_decode(&[conf(2)], None), "non-configuration entry has peers"),
        (try_decode(&[conf(1)], None), "non-configuration entry has peers"),
        (
            try_decode(&[conf(3).bytes(7, "invalid")], None),
            "entry peer: peer id \"invalid\": no port, expected host:port",
        ),
        (
            try_decode(&[ProtoBuilder::default().number(1, MINUS_ONE).number(2, 2)], None),
            "entry term is negative: -1",
        ),
    ];
    for (result, reason) in cases {
        assert_eq!(result.unwrap_err(), reason);
    }
    assert_eq!(try_decode(&[meta(2, 5)], data).unwrap().kind, AppendKind::Entries);
    assert_eq!(try_decode(&[conf(3)], None).unwrap().entries.len(), 1);
    assert_eq!(try_decode(&[], Some(&[])).unwrap().kind, AppendKind::Probe);
    assert_eq!(try_decode(&[], None).unwrap().kind, AppendKind::Heartbeat);
}

#[test]
fn decodes_entry_fields_in_any_order() {
    let canonical_meta = ProtoBuilder::meta(2, 5).number(6, u64::MAX);
    let reordered_metas = [
        ProtoBuilder::default().number(6, u64::MAX).number(4, 5).number(2, 2).number(1, 1),
        ProtoBuilder::default()
            .number(1, 9)
            .number(2, 2)
            .number(4, 5)
            .number(6, u64::MAX)
            .number(1, 1),
        canonical_meta.clone().number(15, 7),
        ProtoBuilder::default()
            .number(15, 7)
            .number(1, 1)
            .number(2, 2)
            .number(4, 5)
            .number(6, u64::MAX),
    ];
    let entry = |meta: &ProtoBuilder| {
        let append = ProtoBuilder::default().append(4, std::slice::from_ref(meta), Some(b"hello"));
        decode_append(append).unwrap().entries.entries()[0].clone()
    };
    let expected = entry(&canonical_meta);
    assert_eq!(
        (expected.id, expected.checksum),
        (LogId::new(LogIndex(5), Term(1)), Some(u64::MAX))
    );
    assert_eq!((expected.kind, &expected.data[..]), (EntryType::Data, &b"hello"[..]));
    for meta in &reordered_metas {
        assert_eq!(entry(meta), expected, "{:?}", meta.0);
    }
}

#[test]
fn rejects_invalid_append_fields() {
    let try_decode = |prev, metas: &[ProtoBuilder]| {
        decode_append(ProtoBuilder::default().append(prev, metas, None))
    };
    let max_index = i64::MAX as u64;
    assert_eq!(
        try_decode(max_index - 1, &[ProtoBuilder::meta(2, 0)]).unwrap().entries.entries()[0]
            .id
            .index
            .0,
        max_index
    );
    let reason = try_decode(max_index, &[ProtoBuilder::meta(2, 0)]).unwrap_err();
    assert_eq!(reason, "entry indexes exceed the maximum log index");
    assert_eq!(try_decode(MINUS_ONE, &[]).unwrap_err(), "prev_log_index is negative: -1");
    assert!(try_decode(max_index, &[]).is_ok());
    let error_after = |change: fn(ProtoBuilder) -> ProtoBuilder| {
        decode_append(change(ProtoBuilder::default().append(4, &[], None))).unwrap_err()
    };
    // `change` appends a field again, and protobuf uses the last occurrence. Here that gives the
    // body a different group ID than the header.
    let mismatch_error = "group, server or peer ID differs between bolt header and request";
    assert_eq!(error_after(|body| body.bytes(1, "else")), mismatch_error);
    assert_eq!(error_after(|body| body.number(4, MINUS_ONE)), "term is negative: -1");
    assert_eq!(error_after(|body| body.number(5, MINUS_ONE)), "prev_log_term is negative: -1");
    assert_eq!(error_after(|body| body.number(8, MINUS_ONE)), "committed_index is negative: -1");
    assert_eq!(
        error_after(|body| body.bytes(4, "x")),
        "unparsable: AppendEntriesRequest: unexpected wire type 2 in field 4"
    );
    let ids = ProtoBuilder::default().ids();
    assert_eq!(
        decode_append(ids).unwrap_err(),
        "unparsable: AppendEntriesRequest: missing required field term"
    );
}

/// A node that adopted a term above the maximum would persist it and could never campaign again.
#[test]
fn rejects_terms_above_maximum() {
    let max_term = Term::MAX.0;
    let ids = || ProtoBuilder::default().ids();
    // Fields 4 to 7 are `term`, `last_log_term`, `last_log_index` and `pre_vote`.
    let vote = |term, log_term| ids().number(4, term).number(5, log_term).number(6, 0).number(7, 0);
    let entry = |term| ProtoBuilder::default().number(1, term).number(2, 1);
    let append = |term, prev, entry_term| {
        let body = ids().number(4, term).number(5, prev).number(6, 0);
        body.bytes(7, entry(entry_term).0).number(8, 0)
    };
    let request =
        |class, body: &ProtoBuilder| decode_request(class, &ids().0, &body.0.clone().into());
    let decode = |class: Class, expected, term| {
        let content = ProtoBuilder::default().number(1, term).number(2, 1).0;
        let frame = decode_response_frame(&encode(success_frame(1, class.name(), &content)));
        decode_response(expected, &frame)
    };
    let responses = [
        (Class::RequestVoteResponse, Expected::RequestVote),
        (Class::AppendEntriesResponse, Expected::AppendEntries),
        (Class::TimeoutNowResponse, Expected::TimeoutNow),
    ];
    for term in [max_term + 1, i64::MAX as u64] {
        for (class, body, field) in [
            (Class::RequestVoteRequest, vote(term, 1), "term"),
            (Class::RequestVoteRequest, vote(1, term), "last_log_term"),
            (Class::AppendEntriesRequest, append(term, 1, 1), "term"),
            (Class::AppendEntriesRequest, append(1, term, 1), "prev_log_term"),
            (Class::AppendEntriesRequest, append(1, 1, term), "entry term"),
            (Class::TimeoutNowRequest, ids().number(4, term), "term"),
        ] {
            let reason = format!("{field} exceeds the maximum term {max_term}: {term}");
            let expected_error = Err(DecodeError::Invalid(Status::new(RaftError::EINVAL, reason)));
            assert_eq!(request(class, &body), expected_error, "{class:?}");
        }
        for (class, expected) in responses {
            assert!(matches!(decode(class, expected, term), Err(ResponseError::Unexpected(_))));
        }
    }
    assert!(request(Class::RequestVoteRequest, &vote(max_term, max_term)).is_ok());
    assert!(request(Class::AppendEntriesRequest, &append(max_term, max_term, max_term)).is_ok());
    assert!(request(Class::TimeoutNowRequest, &ids().number(4, max_term)).is_ok());
    for (class, expected) in responses {
        assert!(decode(class, expected, max_term).is_ok());
    }
}

#[test]
fn rejects_too_many_entries_or_peers() {
    let metas = vec![ProtoBuilder::meta(1, 0); MAX_ENTRIES];
    assert_eq!(
        decode_append(ProtoBuilder::default().append(0, &metas, None)).unwrap().entries.len(),
        MAX_ENTRIES
    );
    let metas = vec![ProtoBuilder::meta(1, 0); MAX_ENTRIES + 1];
    let reason = decode_append(ProtoBuilder::default().append(0, &metas, None)).unwrap_err();
    assert_eq!(reason, "more than 65536 entries");
    let mut meta = ProtoBuilder::meta(3, 0);
    for _ in 0..10_000 {
        meta = meta.bytes(3, "a:1");
    }
    let reason = decode_append(ProtoBuilder::default().append(0, &[meta], None)).unwrap_err();
    assert_eq!(reason, "more than 4096 peers in an entry");
}

#[test]
fn rejects_invalid_group_and_peer_ids() {
    let vote = |group: &str, server: &str, peer: &str| {
        let ids = ProtoBuilder::default().bytes(1, group).bytes(2, server).bytes(3, peer);
        let message = ids.number(4, 1).number(5, 0).number(6, 0).number(7, 1);
        match decode_request(Class::RequestVoteRequest, &[], &message.0.into()) {
            Err(DecodeError::Invalid(status)) => status.message().to_owned(),
            other => format!("{other:?}"),
        }
    };
    for group in ["", "../x", "1", "a/b"] {
        assert!(vote(group, "a:1", "b:1").starts_with("group_id: group id"), "{group}");
    }
    for peer in ["a", "a:", "a:b", "::1:80", "[x]:1", "a:1:2:3:4", "a:99999999999"] {
        assert!(vote("g", peer, "b:1").starts_with("server_id: peer id"), "{peer}");
        assert!(vote("g", "a:1", peer).starts_with("peer_id: peer id"), "{peer}");
    }
    let long_id = "x".repeat(16_000);
    assert!(vote(&format!("1{long_id}"), "a:1", "b:1").len() < 200);
    assert!(vote("g", &long_id, "b:1").len() < 200);
}

#[test]
fn server_exception_means_missing_processor_only_if_empty_or_stated() {
    let error_code = |status, class: &'static [u8], content: &'static [u8]| {
        let (class, content) = (Bytes::from_static(class), Bytes::from_static(content));
        let frame = ResponseFrame { id: 1, codec: 1, status, class, header: Bytes::new(), content };
        let Err(ResponseError::Remote(status)) = decode_user_response(&frame) else {
            panic!("expected a remote error")
        };
        status.error()
    };
    assert_eq!(error_code(ResponseStatus::SERVER_EXCEPTION, b"", b""), RaftError::ENOENT);
    assert_eq!(error_code(ResponseStatus::NO_PROCESSOR, b"", b""), RaftError::ENOENT);
    // A SOFAJRaft server attaches a Java exception both if the processor is missing and if it
    // throws.
    let java_exception = b"com.alipay.remoting.rpc.exception.RpcServerException";
    assert_eq!(
        error_code(ResponseStatus::SERVER_EXCEPTION, java_exception, b"O"),
        RaftError::EINTERNAL
    );
    assert_eq!(
        error_code(ResponseStatus::SERVER_EXCEPTION, java_exception, b""),
        RaftError::EINTERNAL
    );
    let busy_status = ResponseStatus::from_number(/* SERVER_THREADPOOL_BUSY */ 4).unwrap();
    assert_eq!(error_code(busy_status, b"", b""), RaftError::EINTERNAL);
}

#[test]
fn error_responses_reach_caller() {
    let frame_with_class =
        |class, content: Vec<u8>| decode_response_frame(&encode(success_frame(1, class, &content)));
    let busy_status = Status::new(RaftError::EBUSY, "later");
    let error_frame = |status: &Status| {
        let mut bytes = Vec::new();
        encode_error(&mut bytes, /* id */ 1, /* codec */ 1, status);
        decode_response_frame(&bytes)
    };
    let error = error_frame(&busy_status);
    let expected = Err(ResponseError::Remote(busy_status.clone()));
    assert_eq!(decode_response(Expected::AppendEntries, &error), expected);
    assert_eq!(decode_response(Expected::Ping, &error), expected);
    assert_eq!(decode_user_response(&error), Err(ResponseError::Remote(busy_status)));
    // An error with code 0 must not be read as success.
    let code_0_frame = error_frame(&Status::ok());
    assert!(matches!(
        decode_response(Expected::Ping, &code_0_frame),
        Err(ResponseError::Remote(_))
    ));
    // An error can be embedded as field 99, as SOFAJRaft does over gRPC.
    let error = ProtoBuilder::default().number(1, 1002).bytes(2, "again");
    let mut response = ProtoBuilder::default().number(1, 1).number(2, 0);
    // `0x9a, 0x06` is the key of field 99, which is too large for `ProtoBuilder`.
    response.0.extend_from_slice(&[0x9a, 0x06, error.0.len() as u8]);
    response.0.extend_from_slice(&error.0);
    let embedded_error_frame = frame_with_class(Class::RequestVoteResponse.name(), response.0);
    let embedded_status = Status::new(RaftError::EAGAIN, "again");
    let expected = Err(ResponseError::Remote(embedded_status));
    assert_eq!(decode_response(Expected::RequestVote, &embedded_error_frame), expected);
    for (frame, reason) in [
        (frame_with_class("", vec![]), "class \"\" of 0 bytes"),
        (frame_with_class("com.example.X", vec![1]), "class \"com.example.X\" of 1 bytes"),
        (
            frame_with_class(Class::RequestVoteResponse.name(), vec![8, 1]),
            "missing required field granted",
        ),
        (
            frame_with_class(Class::RequestVoteResponse.name(), vec![]),
            "missing required field term",
        ),
        (
            frame_with_class(Class::ErrorResponse.name(), vec![8, 0]),
            "class \"com.alipay.sofa.jraft.rpc.RpcRequests$ErrorResponse\" of 2 bytes",
        ),
    ] {
        let expected = Err(ResponseError::Unexpected(reason.to_owned()));
        assert_eq!(decode_response(Expected::RequestVote, &frame), expected);
    }
}

fn any_entry() -> impl Strategy<Value = LogEntry> {
    let peers = || {
        proptest::collection::vec(
            (1..9_i32).prop_map(|n| format!("h{n}:{n}::{n}").parse().unwrap()),
            0..3,
        )
    };
    let incarnations = proptest::collection::vec(any::<u64>(), 0..3);
    let conf = (peers(), peers(), peers(), peers(), incarnations).prop_map(
        |(mut peers, old_peers, learners, old_learners, incarnations)| {
            peers.push("a:1".parse().unwrap());
            EntryPeers { peers, old_peers, learners, old_learners, incarnations }
        },
    );
    let id = any::<u32>().prop_map(|term| LogId::new(LogIndex(0), Term(term.into())));
    let data = proptest::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from);
    (id, 1..4_u8, conf, data, any::<Option<u64>>()).prop_map(|(id, kind, conf, data, checksum)| {
        let mut entry = match kind {
            1 => LogEntry::no_op(id),
            2 => LogEntry::data(id, Bytes::new()),
            _ => LogEntry::configuration(id, conf),
        };
        (entry.data, entry.checksum) = (data, checksum);
        assert_ne!(entry.kind, EntryType::Unknown);
        entry
    })
}

#[test]
fn read_index_requests_round_trip() {
    let request = RaftRequest::ReadIndex(ReadIndexRequest {
        group: "g".parse().unwrap(),
        server: "a:1".parse().unwrap(),
        peer: Some("b:2".parse().unwrap()),
        option: jraft_spi::ReadOnlyOption::LeaseBased,
        history_id: jraft_spi::HistoryId::from_wire(&[u64::MAX, 3, 4, 5]),
        term: Term(6),
        incarnation: u64::MAX - 1,
    });
    assert_eq!(decode_request_frame(&encode_request(&request, 0).to_frame(1, 1)).unwrap(), request);
}

proptest! {
    #[test]
    fn append_requests_round_trip(
        mut entries in proptest::collection::vec(any_entry(), 0..20),
        prev in 0..u64::from(u32::MAX), term in 0..=Term::MAX.0, is_probe in any::<bool>(),
    ) {
        let RaftRequest::AppendEntries(mut append) = append(5, 0) else { unreachable!() };
        for (i, entry) in entries.iter_mut().enumerate() {
            entry.id.index = LogIndex(prev + 1 + i as u64);
        }
        append.prev = LogId::new(LogIndex(prev), Term(term));
        append.kind = match (entries.is_empty(), is_probe) {
            (false, _) => AppendKind::Entries,
            (true, true) => AppendKind::Probe,
            (true, false) => AppendKind::Heartbeat,
        };
        append.entries = EntryBatch::new(entries);
        let request = RaftRequest::AppendEntries(append);
        prop_assert_eq!(decode_request_frame(&encode_request(&request, 0).to_frame(1, 1)).unwrap(), request);
    }

    #[test]
    fn responses_round_trip(term in 0..=Term::MAX.0, is_success: bool, incarnation: u64, lease: u64, last_log_index in proptest::option::of(0..u64::MAX / 2)) {
        let last_log_index = last_log_index.map(LogIndex);
        let term = Term(term);
        for response in [
            RaftResponse::RequestVote(RequestVoteResponse { term, granted: is_success, incarnation, rejection: None, report: Default::default() }),
            RaftResponse::AppendEntries(AppendEntriesResponse { term, success: is_success, last_log_index, incarnation, lease, report: Default::default(), state_machine: Default::default() }),
            RaftResponse::TimeoutNow(TimeoutNowResponse { term, success: is_success }),
        ] {
            let mut bytes = Vec::new();
            encode_response(&mut bytes, /* id */ 3, /* codec */ 1, &response);
            let frame = decode_response_frame(&bytes);
            prop_assert!(!frame.content.is_empty());
            let expected = match response {
                RaftResponse::RequestVote(_) => Expected::RequestVote,
                RaftResponse::AppendEntries(_) => Expected::AppendEntries,
                _ => Expected::TimeoutNow,
            };
            prop_assert_eq!(decode_response(expected, &frame), Ok(response));
        }
    }
}
