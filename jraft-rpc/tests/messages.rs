//! Message round trips, and the errors for invalid messages.

use crate::support::mock_server::success;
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

const LIMIT: usize = 1000;

fn response_of(bytes: &[u8]) -> ResponseFrame {
    match decode(Accepts::Responses, LIMIT, bytes) {
        Ok(Some(Frame::Response(frame))) => frame,
        other => panic!("no response: {other:?}"),
    }
}

fn request_of(bytes: &[u8]) -> Result<RaftRequest, DecodeError> {
    let decoded = decode(Accepts::Requests, 1 << 20, bytes);
    let Ok(Some(Frame::Request(frame))) = decoded else { panic!("no frame") };
    let class = Class::find(&frame.class).unwrap();
    decode_request(class, &frame.header, &frame.content)
}

/// A raw protobuf builder, for messages that the encoder never produces.
#[derive(Clone, Default)]
struct Proto(Vec<u8>);

impl Proto {
    fn number(mut self, field: u8, mut value: u64) -> Self {
        self.0.push(field << 3);
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
        self
    }
    fn bytes(mut self, field: u8, bytes: impl AsRef<[u8]>) -> Self {
        let bytes = bytes.as_ref();
        self = self.number(field, bytes.len() as u64);
        let key =
            self.0.len() - 1 - usize::from(bytes.len() >= 128) - usize::from(bytes.len() >= 16384);
        self.0[key - 1] |= 2;
        self.0.extend_from_slice(bytes);
        self
    }
    fn ids(self) -> Self {
        self.bytes(1, "counter").bytes(2, "a:1").bytes(3, "b:2")
    }
    fn append(self, prev: u64, metas: &[Self], data: Option<&[u8]>) -> Self {
        let mut all = self.ids().number(4, 1).number(5, 1).number(6, prev);
        for meta in metas {
            all = all.bytes(7, &meta.0);
        }
        let all = all.number(8, 0);
        data.map_or_else(|| all.clone(), |data| all.clone().bytes(9, data))
    }
    fn meta(kind: u64, len: u64) -> Self {
        Self::default().number(1, 1).number(2, kind).number(4, len)
    }
}

const MINUS_ONE: u64 = u64::MAX;

fn decode_append(content: Proto) -> Result<AppendEntriesRequest, String> {
    let header = Proto::default().ids();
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
    let (data, meta) = (Some(&b"hello"[..]), Proto::meta);
    let conf = |kind| meta(kind, 0).bytes(3, "a:1");
    let case = |metas: &[Proto], data| decode_append(Proto::default().append(4, metas, data));
    let cases = [
        (case(&[meta(2, 6)], data), "data is shorter than the sum of data_len"),
        (case(&[meta(2, 4)], data), "data is longer than the sum of data_len"),
        (case(&[], data), "data is longer than the sum of data_len"),
        (case(&[meta(2, 5)], None), "data is shorter than the sum of data_len"),
        (
            case(&[meta(2, 5), meta(2, i64::MAX as u64)], data),
            "data is shorter than the sum of data_len",
        ),
        (case(&[meta(2, MINUS_ONE)], data), "data_len is negative: -1"),
        (case(&[meta(0, 5)], data), "entry has type UNKNOWN"),
        (
            case(&[meta(4, 5)], data),
            "unparsable: AppendEntriesRequest: missing required field entry type",
        ),
        (
            case(&[Proto::default().number(2, 2)], None),
            "unparsable: AppendEntriesRequest: missing required field entry term",
        ),
        (
            case(&[Proto::default()], None),
            "unparsable: AppendEntriesRequest: missing required field entry term",
        ),
        (case(&[meta(3, 0)], None), "configuration entry has no peers"),
        (case(&[meta(3, 0).bytes(5, "a:1")], None), "configuration entry has no peers"),
        (case(&[conf(2)], None), "non-configuration entry has peers"),
        (case(&[conf(1)], None), "non-configuration entry has peers"),
        (
            case(&[conf(3).bytes(7, "invalid")], None),
            "entry peer: peer id \"invalid\": no port, expected host:port",
        ),
        (
            case(&[Proto::default().number(1, MINUS_ONE).number(2, 2)], None),
            "entry term is negative: -1",
        ),
    ];
    for (result, reason) in cases {
        assert_eq!(result.unwrap_err(), reason);
    }
    assert_eq!(case(&[meta(2, 5)], data).unwrap().kind, AppendKind::Entries);
    assert_eq!(case(&[conf(3)], None).unwrap().entries.len(), 1);
    assert_eq!(case(&[], Some(&[])).unwrap().kind, AppendKind::Probe);
    assert_eq!(case(&[], None).unwrap().kind, AppendKind::Heartbeat);
}

#[test]
fn decodes_entry_fields_in_any_order() {
    let usual = Proto::meta(2, 5).number(6, u64::MAX);
    let others = [
        Proto::default().number(6, u64::MAX).number(4, 5).number(2, 2).number(1, 1),
        Proto::default().number(1, 9).number(2, 2).number(4, 5).number(6, u64::MAX).number(1, 1),
        usual.clone().number(15, 7),
        Proto::default().number(15, 7).number(1, 1).number(2, 2).number(4, 5).number(6, u64::MAX),
    ];
    let entry = |meta: &Proto| {
        let append = Proto::default().append(4, std::slice::from_ref(meta), Some(b"hello"));
        decode_append(append).unwrap().entries.entries()[0].clone()
    };
    let expected = entry(&usual);
    assert_eq!(
        (expected.id, expected.checksum),
        (LogId::new(LogIndex(5), Term(1)), Some(u64::MAX))
    );
    assert_eq!((expected.kind, &expected.data[..]), (EntryType::Data, &b"hello"[..]));
    for other in &others {
        assert_eq!(entry(other), expected, "{:?}", other.0);
    }
}

#[test]
fn rejects_invalid_append_fields() {
    let case = |prev, metas: &[Proto]| decode_append(Proto::default().append(prev, metas, None));
    let last = i64::MAX as u64;
    assert_eq!(case(last - 1, &[Proto::meta(2, 0)]).unwrap().entries.entries()[0].id.index.0, last);
    let reason = case(last, &[Proto::meta(2, 0)]).unwrap_err();
    assert_eq!(reason, "entry indexes exceed the maximum log index");
    assert_eq!(case(MINUS_ONE, &[]).unwrap_err(), "prev_log_index is negative: -1");
    assert!(case(last, &[]).is_ok());
    let with = |change: fn(Proto) -> Proto| {
        decode_append(change(Proto::default().append(4, &[], None))).unwrap_err()
    };
    // The last occurrence of a field wins, so the body no longer matches the header.
    let other = "group, server or peer ID differs between bolt header and request";
    assert_eq!(with(|body| body.bytes(1, "else")), other);
    assert_eq!(with(|body| body.number(4, MINUS_ONE)), "term is negative: -1");
    assert_eq!(with(|body| body.number(5, MINUS_ONE)), "prev_log_term is negative: -1");
    assert_eq!(with(|body| body.number(8, MINUS_ONE)), "committed_index is negative: -1");
    assert_eq!(
        with(|body| body.bytes(4, "x")),
        "unparsable: AppendEntriesRequest: wire type 2 in field 4"
    );
    let ids = Proto::default().ids();
    assert_eq!(
        decode_append(ids).unwrap_err(),
        "unparsable: AppendEntriesRequest: missing required field term"
    );
}

/// A node that adopted such a term would persist it and could never campaign again.
#[test]
fn rejects_terms_above_maximum() {
    let last = Term::MAX.0;
    let ids = || Proto::default().ids();
    let vote = |term, of_log| ids().number(4, term).number(5, of_log).number(6, 0).number(7, 0);
    let entry = |term| Proto::default().number(1, term).number(2, 1);
    let append = |term, prev, of_entry| {
        let body = ids().number(4, term).number(5, prev).number(6, 0);
        body.bytes(7, entry(of_entry).0).number(8, 0)
    };
    let request = |class, body: &Proto| decode_request(class, &ids().0, &body.0.clone().into());
    let decode = |class: Class, expected, term| {
        let content = Proto::default().number(1, term).number(2, 1).0;
        let frame = response_of(&encode(success(1, class.name(), &content)));
        decode_response(expected, &frame)
    };
    let responses = [
        (Class::RequestVoteResponse, Expected::RequestVote),
        (Class::AppendEntriesResponse, Expected::AppendEntries),
        (Class::TimeoutNowResponse, Expected::TimeoutNow),
    ];
    for term in [last + 1, i64::MAX as u64] {
        for (class, body, field) in [
            (Class::RequestVoteRequest, vote(term, 1), "term"),
            (Class::RequestVoteRequest, vote(1, term), "last_log_term"),
            (Class::AppendEntriesRequest, append(term, 1, 1), "term"),
            (Class::AppendEntriesRequest, append(1, term, 1), "prev_log_term"),
            (Class::AppendEntriesRequest, append(1, 1, term), "entry term"),
            (Class::TimeoutNowRequest, ids().number(4, term), "term"),
        ] {
            let reason = format!("{field} exceeds the maximum term {last}: {term}");
            let invalid = Err(DecodeError::Invalid(Status::new(RaftError::EINVAL, reason)));
            assert_eq!(request(class, &body), invalid, "{class:?}");
        }
        for (class, expected) in responses {
            assert!(matches!(decode(class, expected, term), Err(ResponseError::Unexpected(_))));
        }
    }
    assert!(request(Class::RequestVoteRequest, &vote(last, last)).is_ok());
    assert!(request(Class::AppendEntriesRequest, &append(last, last, last)).is_ok());
    assert!(request(Class::TimeoutNowRequest, &ids().number(4, last)).is_ok());
    for (class, expected) in responses {
        assert!(decode(class, expected, last).is_ok());
    }
}

#[test]
fn rejects_too_many_entries_or_peers() {
    let metas = vec![Proto::meta(1, 0); MAX_ENTRIES];
    assert_eq!(
        decode_append(Proto::default().append(0, &metas, None)).unwrap().entries.len(),
        MAX_ENTRIES
    );
    let metas = vec![Proto::meta(1, 0); MAX_ENTRIES + 1];
    let reason = decode_append(Proto::default().append(0, &metas, None)).unwrap_err();
    assert_eq!(reason, "more than 65536 entries");
    let mut meta = Proto::meta(3, 0);
    for _ in 0..10_000 {
        meta = meta.bytes(3, "a:1");
    }
    let reason = decode_append(Proto::default().append(0, &[meta], None)).unwrap_err();
    assert_eq!(reason, "more than 4096 peers in an entry");
}

#[test]
fn rejects_invalid_group_and_peer_ids() {
    let vote = |group: &str, server: &str, peer: &str| {
        let ids = Proto::default().bytes(1, group).bytes(2, server).bytes(3, peer);
        let rest = ids.number(4, 1).number(5, 0).number(6, 0).number(7, 1);
        match decode_request(Class::RequestVoteRequest, &[], &rest.0.into()) {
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
    let long = "x".repeat(16_000);
    assert!(vote(&format!("1{long}"), "a:1", "b:1").len() < 200);
    assert!(vote("g", &long, "b:1").len() < 200);
}

#[test]
fn only_empty_server_exception_means_no_processor() {
    let error_of = |status, class: &'static [u8], content: &'static [u8]| {
        let (class, content) = (Bytes::from_static(class), Bytes::from_static(content));
        let frame = ResponseFrame { id: 1, codec: 1, status, class, header: Bytes::new(), content };
        let Err(ResponseError::Remote(status)) = decode_user_response(&frame) else { panic!() };
        status.error()
    };
    assert_eq!(error_of(ResponseStatus::SERVER_EXCEPTION, b"", b""), RaftError::ENOENT);
    assert_eq!(error_of(ResponseStatus::NO_PROCESSOR, b"", b""), RaftError::ENOENT);
    // A Java server also sends this if a processor throws.
    let java = b"com.alipay.remoting.rpc.exception.RpcServerException";
    assert_eq!(error_of(ResponseStatus::SERVER_EXCEPTION, java, b"O"), RaftError::EINTERNAL);
    assert_eq!(error_of(ResponseStatus::SERVER_EXCEPTION, java, b""), RaftError::EINTERNAL);
    let busy = ResponseStatus::from_number(4).unwrap();
    assert_eq!(error_of(busy, b"", b""), RaftError::EINTERNAL);
}

#[test]
fn error_responses_reach_the_caller() {
    let of_class = |class, content: Vec<u8>| response_of(&encode(success(1, class, &content)));
    let busy = Status::new(RaftError::EBUSY, "later");
    let error_frame = |status: &Status| {
        let mut bytes = Vec::new();
        encode_error(&mut bytes, 1, 1, status);
        response_of(&bytes)
    };
    let error = error_frame(&busy);
    let remote = Err(ResponseError::Remote(busy.clone()));
    assert_eq!(decode_response(Expected::AppendEntries, &error), remote);
    assert_eq!(decode_response(Expected::Ping, &error), remote);
    assert_eq!(decode_user_response(&error), Err(ResponseError::Remote(busy)));
    // An error with code 0 must not be read as success.
    let ok = error_frame(&Status::ok());
    assert!(matches!(decode_response(Expected::Ping, &ok), Err(ResponseError::Remote(_))));
    // An error embedded as field 99, as SOFAJRaft sends it over gRPC.
    let error = Proto::default().number(1, 1002).bytes(2, "again");
    let mut inner = Proto::default().number(1, 1).number(2, 0);
    inner.0.extend_from_slice(&[0x9a, 0x06, error.0.len() as u8]);
    inner.0.extend_from_slice(&error.0);
    let frame_99 = of_class(Class::RequestVoteResponse.name(), inner.0);
    let again = Status::new(RaftError::EAGAIN, "again");
    let remote = Err(ResponseError::Remote(again));
    assert_eq!(decode_response(Expected::RequestVote, &frame_99), remote);
    for (frame, reason) in [
        (of_class("", vec![]), "class \"\" of 0 bytes"),
        (of_class("com.example.X", vec![1]), "class \"com.example.X\" of 1 bytes"),
        (of_class(Class::RequestVoteResponse.name(), vec![8, 1]), "missing required field granted"),
        (of_class(Class::RequestVoteResponse.name(), vec![]), "missing required field term"),
        (
            of_class(Class::ErrorResponse.name(), vec![8, 0]),
            "class \"com.alipay.sofa.jraft.rpc.RpcRequests$ErrorResponse\" of 2 bytes",
        ),
    ] {
        let unexpected = Err(ResponseError::Unexpected(reason.to_owned()));
        assert_eq!(decode_response(Expected::RequestVote, &frame), unexpected);
    }
}

fn entry() -> impl Strategy<Value = LogEntry> {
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

proptest! {
    #[test]
    fn append_requests_round_trip(
        mut entries in proptest::collection::vec(entry(), 0..20),
        prev in 0..u64::from(u32::MAX), term in 0..=Term::MAX.0, probe in any::<bool>(),
    ) {
        let RaftRequest::AppendEntries(mut append) = append(5, 0) else { unreachable!() };
        for (at, entry) in entries.iter_mut().enumerate() {
            entry.id.index = LogIndex(prev + 1 + at as u64);
        }
        append.prev = LogId::new(LogIndex(prev), Term(term));
        append.kind = match (entries.is_empty(), probe) {
            (false, _) => AppendKind::Entries,
            (true, true) => AppendKind::Probe,
            (true, false) => AppendKind::Heartbeat,
        };
        append.entries = EntryBatch::new(entries);
        let request = RaftRequest::AppendEntries(append);
        prop_assert_eq!(request_of(&encode_request(&request, 0).to_frame(1, 1)).unwrap(), request);
    }

    #[test]
    fn responses_round_trip(term in 0..=Term::MAX.0, yes: bool, incarnation: u64, lease: u64, last in proptest::option::of(0..u64::MAX / 2)) {
        let last = last.map(LogIndex);
        let term = Term(term);
        for response in [
            RaftResponse::RequestVote(RequestVoteResponse { term, granted: yes, incarnation, rejection: None, report: Default::default() }),
            RaftResponse::AppendEntries(AppendEntriesResponse { term, success: yes, last_log_index: last, incarnation, lease, report: Default::default() }),
            RaftResponse::TimeoutNow(TimeoutNowResponse { term, success: yes }),
        ] {
            let mut bytes = Vec::new();
            encode_response(&mut bytes, 3, 1, &response);
            let frame = response_of(&bytes);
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
