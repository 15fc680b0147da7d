//! Sends malformed input to a running group. Only the offending connection may be affected.
//!
//! `jraft-rpc/tests/malformed_input.rs` tests the transport without a node, and also covers TCP.
//! These tests run on virtual time.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::fs;
use std::time::Duration;

use bytes::Bytes;
use jraft_core::env::{Rng, SeededRng};
use jraft_core::rpc::message::{
    AppendEntriesRequest, AppendKind, EntryBatch, GetLeaderRequest, RaftRequest,
    RequestVoteRequest, TimeoutNowRequest,
};
use jraft_core::storage::{LogEntry, LogId, LogIndex, Term};
use jraft_core::{RaftError, RaftGroupService};
use jraft_rpc::bolt::{Class, Frame, ResponseStatus};
use jraft_tests::cluster::{self, TestCluster};
use jraft_tests::wire::{Answer, Raw, class, frame, recorded, request_frame};
use jraft_tests::world::World;

/// Maximum proposal latency. On virtual time, a proposal takes no time unless it waits for a timer.
const MAX_PROPOSAL_LATENCY: Duration = Duration::from_millis(100);
/// Maximum memory growth that malformed input may cause, in KiB.
const MAX_MEMORY_GROWTH_KIB: u64 = 64 << 10;

/// The expected reaction to invalid input.
#[derive(Debug)]
enum Expect {
    /// Closes the connection without a response.
    Closed,
    /// Responds with only a transport status, and keeps the connection open.
    Bare(ResponseStatus),
    /// Responds with this error code and message substring, and keeps the connection open.
    Error(RaftError, &'static str),
    /// Does not respond, and keeps the connection open.
    Ignored,
    /// Does not respond, and waits for the rest of the frame.
    Waits,
}

struct Check {
    cluster: TestCluster,
    memory: u64,
    terms: Vec<Term>,
}

impl Check {
    fn new(group: &'static str) -> Self {
        let mut cluster =
            TestCluster::start_in(&World::with_virtual_time(), group, &cluster::options(2000));
        cluster.add(1);
        cluster.agree();
        let terms = cluster.status().iter().map(|status| status.term).collect();
        Self { cluster, memory: memory_kib(), terms }
    }

    fn connect(&self, at: usize) -> Raw {
        Raw::connect(self.cluster.world(), self.cluster.address(at))
    }

    /// Sends `bytes` to a follower and to the leader.
    fn send(&mut self, what: &str, bytes: &[u8], expect: &Expect) {
        let leader = self.cluster.leader().unwrap();
        for at in [leader, (leader + 1) % 3] {
            let mut raw = self.connect(at);
            raw.send(bytes);
            check_answer(what, &mut raw, expect);
            self.healthy(what);
        }
    }

    /// Asserts that the group still commits promptly and that memory use is bounded.
    fn healthy(&mut self, what: &str) {
        let began = self.cluster.world().now();
        self.cluster.add(3);
        let took = self.cluster.world().now().since(began);
        assert!(took < MAX_PROPOSAL_LATENCY, "{what}: a proposal took {took:?}");
        let grown = memory_kib().saturating_sub(self.memory);
        assert!(grown < MAX_MEMORY_GROWTH_KIB, "{what}: {grown} KiB more");
    }

    /// Asserts that there was no election and that all nodes have the same state.
    fn end(self) {
        self.cluster.agree();
        let terms: Vec<Term> = self.cluster.status().iter().map(|status| status.term).collect();
        assert_eq!(terms, self.terms, "there was an election");
        self.cluster.shutdown();
    }
}

fn check_answer(what: &str, raw: &mut Raw, expect: &Expect) {
    match (
        expect,
        if matches!(expect, Expect::Ignored | Expect::Waits) {
            raw.silence()
        } else {
            raw.answer()
        },
    ) {
        (Expect::Closed, Answer::Closed) => {
            assert!(raw.received.is_empty(), "{what}: {:?}", raw.received)
        }
        (Expect::Bare(status), Answer::Frame(Frame::Response(response))) => {
            assert_eq!((response.id, response.status), (7, *status), "{what}");
            assert!(
                response.class.is_empty() && response.content.is_empty(),
                "{what}: {response:?}"
            );
            raw.assert_alive();
        }
        (Expect::Error(error, text), Answer::Frame(Frame::Response(response))) => {
            assert_eq!(response.status, ResponseStatus::SUCCESS, "{what}");
            assert_eq!(response.class, class(Class::ErrorResponse), "{what}");
            let (code, said) = error_of(&response.content);
            assert_eq!(code, error.number(), "{what}: {said}");
            assert!(said.contains(text), "{what}: {said}");
            raw.assert_alive();
        }
        (Expect::Ignored, Answer::Nothing) => raw.assert_alive(),
        (Expect::Waits, Answer::Nothing) => {}
        (expect, answer) => panic!("{what}: expected {expect:?}, got {answer:?}"),
    }
}

/// Decodes an `ErrorResponse`: the code (field 1, a varint) and the message (field 2).
fn error_of(content: &[u8]) -> (i32, String) {
    assert_eq!(content[0], 8, "{content:?}");
    let (mut code, mut at) = (0_i64, 1);
    loop {
        code |= i64::from(content[at] & 0x7f) << (7 * (at - 1));
        at += 1;
        if content[at - 1] < 0x80 {
            break;
        }
    }
    (i32::try_from(code).unwrap(), String::from_utf8_lossy(&content[at..]).into_owned())
}

fn memory_kib() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Builds an AppendEntries request from an outsider that knows the group and peer IDs.
fn append(group: &str, from: &str, to: &str, payloads: &[&'static [u8]]) -> RaftRequest {
    let entry = |(at, data): (usize, &&'static [u8])| {
        let id = LogId::new(LogIndex(1001 + at as u64), Term(1));
        LogEntry::data(id, Bytes::from_static(data)).with_checksum()
    };
    RaftRequest::AppendEntries(AppendEntriesRequest {
        cluster_id: Default::default(),
        group: group.parse().unwrap(),
        server: from.parse().unwrap(),
        peer: to.parse().unwrap(),
        term: Term(1),
        prev: LogId::new(LogIndex(1000), Term(1)),
        committed: LogIndex(1000),
        kind: AppendKind::Entries,
        entries: EntryBatch::new(payloads.iter().enumerate().map(entry).collect()),
        lease: None,
        versions: Default::default(),
    })
}

fn vote(group: &str, from: &str, to: &str) -> RaftRequest {
    RaftRequest::RequestVote(RequestVoteRequest {
        cluster_id: Default::default(),
        group: group.parse().unwrap(),
        server: from.parse().unwrap(),
        peer: to.parse().unwrap(),
        term: Term(1_000_000),
        last_log: LogId::new(LogIndex(1_000_000), Term(999_999)),
        pre_vote: false,
        needs_all_votes: false,
    })
}

#[test]
fn invalid_framing_closes_only_that_connection() {
    let mut check = Check::new("noise");
    let start = frame(b"x", b"", b"");
    let with_length = |length: i32| [&start[..18], &length.to_be_bytes()].concat();
    let mut chance = SeededRng::new(7).stream("garbage");
    let mut garbage: Vec<u8> = (0..8192).flat_map(|_| chance().to_be_bytes()).collect();
    garbage[0] = 0x80;
    let response = [&[1, 0, 0, 2, 1, 0, 0, 0, 7, 1][..], &[0; 10]].concat();
    for (what, bytes) in [
        ("an HTTP request", b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec()),
        ("a TLS hello", vec![0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3, 1, 2, 3, 4]),
        ("an SSH banner", b"SSH-2.0-OpenSSH_9.6\r\n".to_vec()),
        ("a content of -1 bytes", with_length(-1)),
        ("a content of 2^31-1 bytes", with_length(i32::MAX)),
        ("a content over the limit", with_length((64 << 20) + 1)),
        ("a class name of -1 bytes", [&start[..14], &[0xff; 8]].concat()),
        ("an unknown type of frame", vec![1, 9, 0, 1]),
        ("an unknown command", vec![1, 1, 0, 9]),
        ("a frame of the second protocol", recorded("1.4.1/odd.ping_v2.request")),
        ("a response", response),
        ("garbage", garbage),
    ] {
        check.send(what, &bytes, &Expect::Closed);
    }
    check.end();
}

#[test]
fn invalid_requests_are_rejected_without_side_effects() {
    let mut check = Check::new("sense");
    let group = check.cluster.group();
    let me = check.cluster.address(0).to_owned();
    let other = check.cluster.address(1).to_owned();
    let parse = Expect::Bare(ResponseStatus::SERVER_DESERIAL_EXCEPTION);
    let nobody = Expect::Bare(ResponseStatus::SERVER_EXCEPTION);
    check.send("an unknown class", &frame(b"org.example.Gadget", b"", b"x"), &nobody);
    check.send(
        "a class that is no request",
        &frame(class(Class::RequestVoteResponse), b"", b"x"),
        &nobody,
    );
    check.send(
        "a missing field",
        &frame(class(Class::RequestVoteRequest), b"", b"\x0a\x05sense"),
        &parse,
    );
    check.send("no protobuf", &frame(class(Class::TimeoutNowRequest), b"", &[0xff; 40]), &parse);
    check.send("no content", &frame(class(Class::PingRequest), b"", b""), &parse);
    check.send("a read of nobody", &frame(class(Class::ReadIndexRequest), b"", b"x"), &parse);

    let lying = |by: u8| {
        let mut bytes =
            request_frame(&append(group, &other, &me, &[b"0123456789", b"0123456789"]), 7);
        let at = bytes
            .windows(2)
            .position(|two| two == [0x20, 10])
            .expect("the length of an entry's data");
        bytes[at + 1] = by;
        bytes
    };
    check.send(
        "more data promised than sent",
        &lying(11),
        &Expect::Error(RaftError::EINVAL, "shorter than the sum"),
    );
    check.send(
        "less data promised than sent",
        &lying(9),
        &Expect::Error(RaftError::EINVAL, "longer than the sum"),
    );
    let mut damaged = request_frame(&append(group, &other, &me, &[b"0123456789"]), 7);
    *damaged.last_mut().unwrap() ^= 1;
    // Only the addressee verifies checksums. The other node rejects the peer ID first.
    for at in 0..3 {
        let mut raw = check.connect(at);
        raw.send(&damaged);
        let error = match at {
            0 => Expect::Error(RaftError::EINVAL, "corrupted"),
            _ => Expect::Error(RaftError::ENOENT, "Peer id not found"),
        };
        check_answer("a damaged entry", &mut raw, &error);
    }
    check.healthy("a damaged entry");

    let headless = {
        let whole = request_frame(&append(group, &other, &me, &[b"x"]), 7);
        let header = u16::from_be_bytes([whole[16], whole[17]]) as usize;
        let content = &whole[22 + class(Class::AppendEntriesRequest).len() + header..];
        frame(class(Class::AppendEntriesRequest), b"", content)
    };
    check.send("entries without a header", &headless, &Expect::Ignored);
    let bomb = [b"\x3a\x04\x08\x01\x10\x02".repeat(200_000), b"\x4a\x00".to_vec()].concat();
    let bomb = frame(class(Class::AppendEntriesRequest), b"h", &bomb);
    check.send(
        "200,000 empty entries",
        &bomb,
        &Expect::Error(RaftError::EINVAL, "more than 65536 entries"),
    );
    check.end();
}

#[test]
fn requests_for_another_group_or_peer_are_rejected() {
    let mut check = Check::new("doors");
    let (group, me) = (check.cluster.group(), check.cluster.address(0).to_owned());
    let outsider = "192.0.2.1:1";
    let missing = || Expect::Error(RaftError::ENOENT, "Peer id not found");
    check.send(
        "a vote for another group",
        &request_frame(&vote("other", outsider, &me), 7),
        &missing(),
    );
    check.send(
        "a vote from another node",
        &request_frame(&vote(group, &me, outsider), 7),
        &missing(),
    );
    check.send(
        "entries for another group",
        &request_frame(&append("other", &me, &me, &[b"x"]), 7),
        &missing(),
    );
    check.send(
        "entries for another node",
        &request_frame(&append(group, &me, outsider, &[b"x"]), 7),
        &missing(),
    );
    let now = RaftRequest::TimeoutNow(TimeoutNowRequest {
        cluster_id: Default::default(),
        cause: Default::default(),
        group: "other".parse().unwrap(),
        server: outsider.parse().unwrap(),
        peer: me.parse().unwrap(),
        term: Term(1),
    });
    check.send("TimeoutNow for another group", &request_frame(&now, 7), &missing());
    let leader =
        RaftRequest::GetLeader(GetLeaderRequest { group: "other".parse().unwrap(), peer: None });
    let empty = Expect::Error(RaftError::ENOENT, "Empty nodes in group other");
    check.send("the leader of another group", &request_frame(&leader, 7), &empty);
    check.end();
}

#[test]
fn partial_frames_and_connection_floods_do_not_affect_the_group() {
    let mut check = Check::new("crowd");
    let start = frame(b"x", b"", b"");
    // Only the header of this 64 MiB frame arrives. The node must not allocate the full size.
    let half = [&start[..18], &(64_i32 << 20).to_be_bytes(), &start[22..]].concat();
    let mut held = Vec::new();
    for _ in 0..50 {
        let mut raw = check.connect(0);
        raw.send(&half);
        held.push(raw);
    }
    check_answer("half a frame", &mut held[49], &Expect::Waits);
    check.healthy("half frames held open");
    drop(held);
    for _ in 0..10 {
        let crowd: Vec<Raw> = (0..100).map(|_| check.connect(0)).collect();
        check.healthy("a hundred connections");
        drop(crowd);
    }
    check.healthy("a thousand connections opened and dropped");
    let ping = request_frame(&RaftRequest::Ping, 9);
    let mut raw = check.connect(0);
    for byte in &ping {
        raw.send(&[*byte]);
        check.cluster.world().wait(Duration::from_millis(1));
    }
    assert_eq!(raw.response().id, 9, "a fragmented frame is reassembled");
    check.end();
}

/// Starts a node with the ID that the recorded frames address. It never campaigns.
fn addressee(world: &World, folder: &std::path::Path) -> RaftGroupService {
    let (me, peers) = ("127.0.0.1:18182", "127.0.0.1:18181,127.0.0.1:18182,127.0.0.1:18183");
    cluster::start(world, "vec", me, peers, folder, &cluster::options(3_600_000)).unwrap().0
}

/// The position of the content length in a response frame.
const CONTENT_LEN: std::ops::Range<usize> = 16..20;
/// The key of field 100, the node's incarnation. SOFAJRaft ignores this extension.
const INCARNATION_KEY: [u8; 2] = [0xa0, 0x06];

/// Sends a recorded request and asserts that the response matches the recording byte for byte,
/// apart from an optional trailing incarnation.
fn check_recorded(raw: &mut Raw, name: &str) {
    raw.send(&recorded(&format!("{name}.request")));
    raw.received.clear();
    assert!(matches!(raw.answer(), Answer::Frame(_)), "{name}");
    let expected = recorded(&format!("{name}.response"));
    let own = raw.received.split_off(expected.len().min(raw.received.len()));
    assert!(own.is_empty() || own.starts_with(&INCARNATION_KEY), "{name}: {own:?}");
    raw.received[CONTENT_LEN].copy_from_slice(&expected[CONTENT_LEN]);
    assert_eq!(raw.received, expected, "{name}");
}

#[test]
fn responses_match_sofajraft_recordings() {
    for version in ["1.3.14", "1.4.1"] {
        let folder = tempfile::tempdir().unwrap();
        let world = World::with_virtual_time();
        let service = addressee(&world, folder.path());
        let mut raw = Raw::connect(&world, "127.0.0.1:18182");
        check_recorded(&mut raw, &format!("{version}/ping"));
        check_recorded(&mut raw, &format!("{version}/bolt.heartbeat"));
        check_recorded(&mut raw, &format!("{version}/error.unknown_group_vote"));
        // SOFAJRaft would grant this. Our nodes bootstrap a group only with all members taking
        // part.
        raw.send(&recorded(&format!("{version}/request_vote.prevote_granted.request")));
        assert!(raw.response().content.starts_with(b"\x08\x00\x10\x00"), "{version}");
        check_recorded(&mut raw, &format!("{version}/append_entries.probe"));
        // The recorded leader's first entry. It was captured only on the connection to another
        // follower.
        raw.send(&request_frame(&first_entry(), 1));
        assert!(raw.response().content.starts_with(b"\x08\x01\x10\x01"), "{version}");
        check_recorded(&mut raw, &format!("{version}/append_entries.heartbeat"));
        let status = service.node().status();
        assert_eq!((status.term, status.committed), (Term(1), LogIndex(1)), "{version}");
        assert_eq!(status.leader.unwrap().to_string(), "127.0.0.1:18181", "{version}");
        world.block_on(service.shutdown());
    }
}

fn first_entry() -> RaftRequest {
    let peers =
        ["127.0.0.1:18181", "127.0.0.1:18182", "127.0.0.1:18183"].map(|peer| peer.parse().unwrap());
    let conf = jraft_core::members::Configuration::new(peers.to_vec(), Vec::new());
    let conf = jraft_core::members::ConfigurationEntry::new(LogId::NONE, conf, Default::default())
        .to_peers();
    RaftRequest::AppendEntries(AppendEntriesRequest {
        cluster_id: Default::default(),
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
        lease: None,
        versions: Default::default(),
    })
}
