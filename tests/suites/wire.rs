//! Sends malformed input to a running group, and checks that only the connection that sent it is
//! affected. These tests run on virtual time. Frames use Bolt, SOFAJRaft's RPC protocol, in which a
//! Java class name identifies the message type.
//!
//! `jraft-rpc/tests/malformed_input.rs` tests the transport without a node, and also covers TCP.
#![cfg(target_os = "linux")] // The tests read their use of memory from `/proc`.

use std::fs;
use std::time::Duration;

use bytes::Bytes;
use jraft_core::env::{Rng, SeededRng};
use jraft_core::storage::LogEntry;
use jraft_core::{LogId, LogIndex, RaftError, RaftGroupService, Term};
use jraft_rpc::bolt::{Class, Frame, ResponseStatus};
use jraft_spi::message::{
    AppendEntriesRequest, AppendKind, EntryBatch, GetLeaderRequest, RaftRequest,
    RequestVoteRequest, TimeoutNowRequest,
};
use jraft_test_support::recordings::Recording;
use jraft_tests::cluster::{self, TestCluster};
use jraft_tests::wire::{RawConnection, ReadOutcome, class, frame, request_frame};
use jraft_tests::world::World;

/// Maximum proposal latency. On virtual time, a proposal takes no time unless it waits for a timer.
const MAX_PROPOSAL_LATENCY: Duration = Duration::from_millis(100);
/// Maximum memory growth that malformed input may cause, in KiB.
const MAX_MEMORY_GROWTH_KIB: u64 = 64 << 10;
/// The ID of every invalid request. The helper `frame` hard-codes the same ID.
const REQUEST_ID: i32 = 7;

/// The expected reaction to invalid input.
#[derive(Debug)]
enum Expect {
    /// Closes the connection without a response.
    Closed,
    /// Responds with only a transport status, and keeps the connection open.
    Status(ResponseStatus),
    /// Responds with this error code and message substring, and keeps the connection open.
    Error(RaftError, &'static str),
    /// Does not respond, and keeps the connection open.
    Ignored,
    /// Does not respond, and waits for the rest of the frame.
    Waits,
}

/// A running group, with its memory use and terms before any malformed input.
struct Fixture {
    cluster: TestCluster,
    initial_memory_kib: u64,
    terms: Vec<Term>,
}

impl Fixture {
    fn new(group: &'static str) -> Self {
        let options = cluster::options(/* election_timeout_ms */ 2000);
        let mut cluster = TestCluster::start_in(&World::with_virtual_time(), group, &options);
        cluster.commit_value(1);
        cluster.await_convergence();
        let terms = cluster.status().iter().map(|status| status.term).collect();
        Self { cluster, initial_memory_kib: memory_kib(), terms }
    }

    fn connect(&self, index: usize) -> RawConnection {
        RawConnection::connect(self.cluster.world(), self.cluster.address(index))
    }

    /// Sends `bytes` to the leader and to a follower. Asserts that each reacts as expected and that
    /// the group stays healthy.
    fn assert_reaction(&mut self, label: &str, bytes: &[u8], expect: &Expect) {
        let leader = self.cluster.leader().unwrap();
        for index in [leader, (leader + 1) % 3] {
            let mut connection = self.connect(index);
            connection.send(bytes);
            check_reaction(label, &mut connection, expect);
            self.assert_healthy(label);
        }
    }

    /// Asserts that the group still commits promptly and that memory use is bounded.
    fn assert_healthy(&mut self, label: &str) {
        let start = self.cluster.world().now();
        self.cluster.commit_value(3);
        let elapsed = self.cluster.world().now().since(start);
        assert!(elapsed < MAX_PROPOSAL_LATENCY, "{label}: a proposal took {elapsed:?}");
        let growth = memory_kib().saturating_sub(self.initial_memory_kib);
        assert!(growth < MAX_MEMORY_GROWTH_KIB, "{label}: memory use grew by {growth} KiB");
    }

    /// Asserts that there was no election and that all nodes have the same state.
    fn check_and_shut_down(self) {
        self.cluster.await_convergence();
        let terms: Vec<Term> = self.cluster.status().iter().map(|status| status.term).collect();
        assert_eq!(terms, self.terms, "there must be no election");
        self.cluster.shutdown();
    }
}

fn check_reaction(label: &str, connection: &mut RawConnection, expect: &Expect) {
    match (
        expect,
        if matches!(expect, Expect::Ignored | Expect::Waits) {
            connection.read_briefly()
        } else {
            connection.read_frame()
        },
    ) {
        (Expect::Closed, ReadOutcome::Closed) => {
            assert!(connection.received.is_empty(), "{label}: {:?}", connection.received)
        }
        (Expect::Status(status), ReadOutcome::Frame(Frame::Response(response))) => {
            assert_eq!((response.id, response.status), (REQUEST_ID, *status), "{label}");
            assert!(
                response.class.is_empty() && response.content.is_empty(),
                "{label}: {response:?}"
            );
            connection.assert_alive();
        }
        (Expect::Error(error, text), ReadOutcome::Frame(Frame::Response(response))) => {
            assert_eq!(response.status, ResponseStatus::SUCCESS, "{label}");
            assert_eq!(response.class, class(Class::ErrorResponse), "{label}");
            let (code, message) = decode_error(&response.content);
            assert_eq!(code, error.number(), "{label}: {message}");
            assert!(message.contains(text), "{label}: {message}");
            connection.assert_alive();
        }
        (Expect::Ignored, ReadOutcome::TimedOut) => connection.assert_alive(),
        (Expect::Waits, ReadOutcome::TimedOut) => {}
        (expect, outcome) => panic!("{label}: expected {expect:?}, got {outcome:?}"),
    }
}

/// Decodes an `ErrorResponse`: the code (field 1, a varint) and the message (field 2).
fn decode_error(content: &[u8]) -> (i32, String) {
    // 8 is the protobuf key of field 1.
    assert_eq!(content[0], 8, "{content:?}");
    let (mut code, mut offset) = (0_i64, 1);
    loop {
        code |= i64::from(content[offset] & 0x7f) << (7 * (offset - 1));
        offset += 1;
        if content[offset - 1] < 0x80 {
            break;
        }
    }
    (i32::try_from(code).unwrap(), String::from_utf8_lossy(&content[offset..]).into_owned())
}

fn memory_kib() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Builds an AppendEntries request from an outsider that knows the group and peer IDs.
fn append_request(group: &str, from: &str, to: &str, payloads: &[&'static [u8]]) -> RaftRequest {
    let entry = |(index, data): (usize, &&'static [u8])| {
        let id = LogId::new(LogIndex(1001 + index as u64), Term(1));
        LogEntry::data(id, Bytes::from_static(data)).with_checksum()
    };
    RaftRequest::AppendEntries(AppendEntriesRequest {
        history_id: Default::default(),
        group: group.parse().unwrap(),
        server: from.parse().unwrap(),
        peer: to.parse().unwrap(),
        term: Term(1),
        prev: LogId::new(LogIndex(1000), Term(1)),
        committed: LogIndex(1000),
        kind: AppendKind::Entries,
        entries: EntryBatch::new(payloads.iter().enumerate().map(entry).collect()),
        is_peer_unhealthy: false,
        is_voter_of_other_history: false,
        term_ids: Default::default(),
        offers_repair: false,
        commit_latency_ms: 0,
        lease: None,
        versions: Default::default(),
        group_time_us: None,
        start_method: Default::default(),
    })
}

fn vote_request(group: &str, from: &str, to: &str) -> RaftRequest {
    RaftRequest::RequestVote(RequestVoteRequest {
        history_id: Default::default(),
        group: group.parse().unwrap(),
        server: from.parse().unwrap(),
        peer: to.parse().unwrap(),
        term: Term(1_000_000),
        last_log: LogId::new(LogIndex(1_000_000), Term(999_999)),
        pre_vote: false,
        needs_all_votes: false,
        initial_conf: None,
        voter_incarnation: None,
    })
}

#[test]
fn invalid_framing_closes_only_that_connection() {
    let mut fixture = Fixture::new("unit");
    // The arguments are the class name, the header and the content.
    let valid_frame = frame(b"x", b"", b"");
    // In a request frame, bytes 14..16 are the length of the class name, 16..18 that of the header,
    // and 18..22 that of the content.
    let with_content_length = |length: i32| [&valid_frame[..18], &length.to_be_bytes()].concat();
    let mut rng = SeededRng::new(7).stream("garbage");
    let mut garbage: Vec<u8> = (0..8192).flat_map(|_| rng().to_be_bytes()).collect();
    garbage[0] = 0x80;
    // A response frame, which a server never expects to receive.
    let response = [&[1, 0, 0, 2, 1, 0, 0, 0, 7, 1][..], &[0; 10]].concat();
    for (label, bytes) in [
        ("an HTTP request", b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec()),
        ("an SSH banner", b"SSH-2.0-OpenSSH_9.6\r\n".to_vec()),
        ("a content length of -1", with_content_length(-1)),
        ("a content length of 2^31-1", with_content_length(i32::MAX)),
        ("a content length over the limit", with_content_length((64 << 20) + 1)),
        ("a class name length of -1", [&valid_frame[..14], &[0xff; 8]].concat()),
        ("an unknown frame type", vec![1, 9, 0, 1]),
        ("an unknown command", vec![1, 1, 0, 9]),
        ("a frame of bolt protocol version 2", recorded("1.4.1/odd.ping_v2.request")),
        ("a response", response),
        ("garbage", garbage),
    ] {
        fixture.assert_reaction(label, &bytes, &Expect::Closed);
    }

    // One bolt frame shows a TLS client that the port has no TLS.
    let mut connection = fixture.connect(0);
    connection.send(&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3, 1, 2, 3, 4]);
    assert!(matches!(connection.read_frame(), ReadOutcome::Frame(_)));
    assert!(matches!(connection.read_frame(), ReadOutcome::Closed));
    fixture.assert_healthy("a TLS hello");
    fixture.check_and_shut_down();
}

#[test]
fn invalid_requests_are_rejected_without_side_effects() {
    let mut fixture = Fixture::new("group");
    let group = fixture.cluster.group();
    let target = fixture.cluster.address(0).to_owned();
    let other = fixture.cluster.address(1).to_owned();
    let parse_error = Expect::Status(ResponseStatus::SERVER_DESERIAL_EXCEPTION);
    let no_processor = Expect::Status(ResponseStatus::SERVER_EXCEPTION);
    fixture.assert_reaction(
        "an unknown class",
        &frame(b"org.example.Gadget", b"", b"x"),
        &no_processor,
    );
    fixture.assert_reaction(
        "a class that is not a request",
        &frame(class(Class::RequestVoteResponse), b"", b"x"),
        &no_processor,
    );
    fixture.assert_reaction(
        "a missing field",
        &frame(class(Class::RequestVoteRequest), b"", b"\x0a\x05group"),
        &parse_error,
    );
    fixture.assert_reaction(
        "invalid protobuf",
        &frame(class(Class::TimeoutNowRequest), b"", &[0xff; 40]),
        &parse_error,
    );
    fixture.assert_reaction(
        "no content",
        &frame(class(Class::PingRequest), b"", b""),
        &parse_error,
    );
    fixture.assert_reaction(
        "an invalid ReadIndex request",
        &frame(class(Class::ReadIndexRequest), b"", b"x"),
        &parse_error,
    );

    let with_data_len = |len: u8| {
        let mut bytes = request_frame(
            &append_request(group, &other, &target, &[b"0123456789", b"0123456789"]),
            REQUEST_ID,
        );
        // `0x20` is the protobuf key of an entry's data length, which is 10 here.
        let offset = bytes
            .windows(2)
            .position(|pair| pair == [0x20, 10])
            .expect("the frame must contain the data length of an entry");
        bytes[offset + 1] = len;
        bytes
    };
    fixture.assert_reaction(
        "a data length that is too large",
        &with_data_len(11),
        &Expect::Error(RaftError::EINVAL, "shorter than the sum"),
    );
    fixture.assert_reaction(
        "a data length that is too small",
        &with_data_len(9),
        &Expect::Error(RaftError::EINVAL, "longer than the sum"),
    );
    let mut corrupt =
        request_frame(&append_request(group, &other, &target, &[b"0123456789"]), REQUEST_ID);
    *corrupt.last_mut().unwrap() ^= 1;
    // Only node 0, to which the request is addressed, verifies the checksum. The other nodes reject
    // the request earlier, because it is not addressed to them.
    for index in 0..3 {
        let mut connection = fixture.connect(index);
        connection.send(&corrupt);
        let error = match index {
            0 => Expect::Error(RaftError::EINVAL, "corrupted"),
            _ => Expect::Error(RaftError::ENOENT, "Peer id not found"),
        };
        check_reaction("a corrupt entry", &mut connection, &error);
    }
    fixture.assert_healthy("a corrupt entry");

    let without_header = {
        let complete = request_frame(&append_request(group, &other, &target, &[b"x"]), REQUEST_ID);
        let header = u16::from_be_bytes([complete[16], complete[17]]) as usize;
        let content = &complete[22 + class(Class::AppendEntriesRequest).len() + header..];
        frame(class(Class::AppendEntriesRequest), b"", content)
    };
    // Like SOFAJRaft, a node drops an AppendEntries request whose bolt header is empty.
    fixture.assert_reaction("entries without a header", &without_header, &Expect::Ignored);
    // Protobuf for 200,000 entries without data (field 7), then an empty `data` (field 9).
    let oversized = [b"\x3a\x04\x08\x01\x10\x02".repeat(200_000), b"\x4a\x00".to_vec()].concat();
    let oversized = frame(class(Class::AppendEntriesRequest), b"h", &oversized);
    fixture.assert_reaction(
        "200,000 empty entries",
        &oversized,
        &Expect::Error(RaftError::EINVAL, "more than 65536 entries"),
    );
    fixture.check_and_shut_down();
}

#[test]
fn rejects_requests_for_other_group_or_peer() {
    let mut fixture = Fixture::new("unit");
    let (group, target) = (fixture.cluster.group(), fixture.cluster.address(0).to_owned());
    let outsider = "192.0.2.1:1";
    let peer_not_found = || Expect::Error(RaftError::ENOENT, "Peer id not found");
    fixture.assert_reaction(
        "a vote request for another group",
        &request_frame(&vote_request("other", outsider, &target), REQUEST_ID),
        &peer_not_found(),
    );
    fixture.assert_reaction(
        "a vote request for another node",
        &request_frame(&vote_request(group, &target, outsider), REQUEST_ID),
        &peer_not_found(),
    );
    fixture.assert_reaction(
        "entries for another group",
        &request_frame(&append_request("other", &target, &target, &[b"x"]), REQUEST_ID),
        &peer_not_found(),
    );
    fixture.assert_reaction(
        "entries for another node",
        &request_frame(&append_request(group, &target, outsider, &[b"x"]), REQUEST_ID),
        &peer_not_found(),
    );
    let timeout_now = RaftRequest::TimeoutNow(TimeoutNowRequest {
        history_id: Default::default(),
        cause: Default::default(),
        group: "other".parse().unwrap(),
        server: outsider.parse().unwrap(),
        peer: target.parse().unwrap(),
        term: Term(1),
    });
    fixture.assert_reaction(
        "TimeoutNow for another group",
        &request_frame(&timeout_now, REQUEST_ID),
        &peer_not_found(),
    );
    let get_leader =
        RaftRequest::GetLeader(GetLeaderRequest { group: "other".parse().unwrap(), peer: None });
    let empty = Expect::Error(RaftError::ENOENT, "Empty nodes in group other");
    fixture.assert_reaction(
        "GetLeader for another group",
        &request_frame(&get_leader, REQUEST_ID),
        &empty,
    );
    fixture.check_and_shut_down();
}

#[test]
fn tolerates_partial_frames_and_connection_floods() {
    let mut fixture = Fixture::new("unit");
    let valid_frame =
        frame(b"com.alipay.sofa.jraft.rpc.RpcRequests$AppendEntriesRequest", b"", b"");
    // This frame announces 64 MiB of content, but none of the content arrives. The node must not
    // allocate the announced size.
    let partial = [&valid_frame[..18], &(64_i32 << 20).to_be_bytes(), &valid_frame[22..]].concat();
    let mut held = Vec::new();
    for _ in 0..50 {
        let mut connection = fixture.connect(0);
        connection.send(&partial);
        held.push(connection);
    }
    check_reaction("a partial frame", &mut held[0], &Expect::Waits);
    fixture.assert_healthy("partial frames held open");
    drop(held);
    for _ in 0..10 {
        let connections: Vec<RawConnection> = (0..100).map(|_| fixture.connect(0)).collect();
        fixture.assert_healthy("a hundred connections");
        drop(connections);
    }
    fixture.assert_healthy("a thousand connections opened and dropped");
    let ping = request_frame(&RaftRequest::Ping, 9);
    let mut connection = fixture.connect(0);
    for byte in &ping {
        connection.send(&[*byte]);
        fixture.cluster.world().wait(Duration::from_millis(1));
    }
    assert_eq!(connection.response().id, 9, "a fragmented frame must be reassembled");
    fixture.check_and_shut_down();
}

/// Returns a frame recorded from a SOFAJRaft node, for example `recorded("1.4.1/ping.request")`.
fn recorded(name: &str) -> Vec<u8> {
    Recording::named(name).bytes
}

/// Starts a node with the peer ID to which the recorded SOFAJRaft requests are addressed. Its
/// election timeout is an hour, so it never campaigns.
fn start_recorded_peer(world: &World, dir: &std::path::Path) -> RaftGroupService {
    let (me, peers) = ("127.0.0.1:18182", "127.0.0.1:18181,127.0.0.1:18182,127.0.0.1:18183");
    cluster::start(world, "vec", me, peers, dir, &cluster::options(3_600_000)).unwrap().0
}

/// The position of the content length in a response frame.
const CONTENT_LEN: std::ops::Range<usize> = 16..20;
/// The protobuf key of field 100, the node's incarnation (the random ID of its data directory).
/// SOFAJRaft ignores this extension.
const INCARNATION_KEY: [u8; 2] = [0xa0, 0x06];

/// Sends a recorded request and asserts that the response matches the recording byte for byte,
/// apart from an optional trailing incarnation.
fn check_recorded(connection: &mut RawConnection, name: &str) {
    connection.send(&recorded(&format!("{name}.request")));
    connection.received.clear();
    assert!(matches!(connection.read_frame(), ReadOutcome::Frame(_)), "{name}");
    let expected = recorded(&format!("{name}.response"));
    let extension = connection.received.split_off(expected.len().min(connection.received.len()));
    assert!(
        extension.is_empty() || extension.starts_with(&INCARNATION_KEY),
        "{name}: {extension:?}"
    );
    // The incarnation makes the content longer, so do not compare the content lengths.
    connection.received[CONTENT_LEN].copy_from_slice(&expected[CONTENT_LEN]);
    assert_eq!(connection.received, expected, "{name}");
}

#[test]
fn responses_match_sofajraft_recordings() {
    for version in ["1.3.14", "1.4.1"] {
        let dir = tempfile::tempdir().unwrap();
        let world = World::with_virtual_time();
        let service = start_recorded_peer(&world, dir.path());
        let mut connection = RawConnection::connect(&world, "127.0.0.1:18182");
        check_recorded(&mut connection, &format!("{version}/ping"));
        check_recorded(&mut connection, &format!("{version}/bolt.heartbeat"));
        check_recorded(&mut connection, &format!("{version}/error.unknown_group_vote"));
        // SOFAJRaft would grant this pre-vote, but this library rejects it. In a group's first
        // election, a node votes only for a candidate that promises to wait for the votes of all
        // members (`needs_all_votes`), and a SOFAJRaft candidate makes no such promise. The
        // expected bytes encode `term = 0, granted = false`.
        connection.send(&recorded(&format!("{version}/request_vote.prevote_granted.request")));
        assert!(connection.response().content.starts_with(b"\x08\x00\x10\x00"), "{version}");
        check_recorded(&mut connection, &format!("{version}/append_entries.probe"));
        // The recorded heartbeat below needs entry 1, so send it first. Build the request, because
        // the recorded request with that entry is addressed to another follower. The expected bytes
        // encode `term = 1, success = true`.
        connection.send(&request_frame(&append_first_entry(), 1));
        assert!(connection.response().content.starts_with(b"\x08\x01\x10\x01"), "{version}");
        check_recorded(&mut connection, &format!("{version}/append_entries.heartbeat"));
        let status = service.node().status();
        assert_eq!((status.term, status.committed), (Term(1), LogIndex(1)), "{version}");
        assert_eq!(status.leader.unwrap().to_string(), "127.0.0.1:18181", "{version}");
        world.block_on(service.shutdown()).unwrap();
    }
}

fn append_first_entry() -> RaftRequest {
    let peers =
        ["127.0.0.1:18181", "127.0.0.1:18182", "127.0.0.1:18183"].map(|peer| peer.parse().unwrap());
    let conf = jraft_core::Configuration::new(peers.to_vec(), Vec::new());
    let conf = jraft_core::members::ConfigurationEntry::new(LogId::NONE, conf, Default::default())
        .to_peers();
    RaftRequest::AppendEntries(AppendEntriesRequest {
        history_id: Default::default(),
        group: "vec".parse().unwrap(),
        server: "127.0.0.1:18181".parse().unwrap(),
        peer: "127.0.0.1:18182".parse().unwrap(),
        term: Term(1),
        prev: LogId::NONE,
        committed: LogIndex::ZERO,
        kind: AppendKind::Entries,
        entries: EntryBatch::new(vec![LogEntry::configuration(
            LogId::new(LogIndex(1), Term(1)),
            conf,
        )]),
        is_peer_unhealthy: false,
        is_voter_of_other_history: false,
        term_ids: Default::default(),
        offers_repair: false,
        commit_latency_ms: 0,
        lease: None,
        versions: Default::default(),
        group_time_us: None,
        start_method: Default::default(),
    })
}
