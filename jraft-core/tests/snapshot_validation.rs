//! Invalid snapshot traffic is rejected with a reason, changes nothing, and does not affect later
//! valid requests.
#![cfg(feature = "wal")]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::support::follower::{Follower, Text, installed};
use crate::support::scripted_transport::{
    RemoteSnapshot, RpcResult, ScriptedTransport, not_connected,
};
use crate::support::{PEERS, quick, runtime, tick, within};
use jraft_core::env::{BoxFuture, ready};
use jraft_core::members::Endpoint;
use jraft_core::rpc::RpcError;
use jraft_core::rpc::message::{
    AppendEntriesResponse, GetFileRequest, GetFileResponse, InstallSnapshotRequest, RaftRequest,
    RaftResponse, RequestVoteResponse,
};
use jraft_core::snapshot::{SnapshotTable, TABLE_NAME};
use jraft_core::status::Role;
use jraft_core::storage::{LogIndex, Term};
use jraft_core::{NodeOptions, RaftError, RaftGroupService, Runtime, Status};
use tokio::sync::{mpsc, oneshot};

/// Returns all files under `dir` except the log, the marker for an incomplete log, and files kept
/// for the next download.
fn files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() && !path.ends_with("log") && !path.ends_with("fetched") {
            found.extend(files(&path));
        } else if path.is_file() && !path.ends_with("installing") {
            found.insert(path.display().to_string(), std::fs::read(&path).unwrap());
        }
    }
    found
}

/// A follower with a snapshot up to entry 10, and unrelated files next to its data directory.
struct Fixture {
    around: tempfile::TempDir,
    follower: Follower,
    before: BTreeMap<String, Vec<u8>>,
}

impl Fixture {
    async fn new() -> Self {
        let around = tempfile::tempdir().unwrap();
        std::fs::write(around.path().join("precious"), "mine").unwrap();
        let follower = Follower::start(&around.path().join("data")).await;
        assert_eq!(follower.install(&RemoteSnapshot::of(10, "ten"), 1).await, installed(1));
        let before = files(around.path());
        Self { around, follower, before }
    }

    /// Asserts that the request failed with the given reason and that the node is unchanged.
    fn assert_rejected_without_effect(&self, response: Result<RaftResponse, Status>, reason: &str) {
        let status = response.expect_err(reason);
        assert!(status.message().contains(reason), "{status}, not {reason}");
        assert!(status.message().len() < 400, "{status}");
        self.follower.assert_follows_with_snapshot(10);
        assert_eq!(self.follower.text(), "ten");
        assert_eq!(files(self.around.path()), self.before, "{reason}");
    }

    /// Asserts that a valid snapshot is installed, also after a restart.
    async fn assert_still_installs(self) {
        let mut honest = RemoteSnapshot::of(20, "twenty");
        honest.add("a/b/more", &[7; 5000]);
        assert_eq!(self.follower.install(&honest, 1).await, installed(1));
        self.follower.assert_follows_with_snapshot(20);
        assert_eq!(self.follower.text(), "twenty");
        self.follower.service.shutdown().await;
        let again = Follower::start(&self.around.path().join("data")).await;
        again.assert_follows_with_snapshot(20);
        assert_eq!(again.text(), "twenty");
    }
}

#[test]
fn rejects_file_names_outside_the_snapshot() {
    within(async {
        let fixture = Fixture::new().await;
        let precious = fixture.around.path().join("precious").display().to_string();
        let elsewhere = "has a . or .. component";
        for (name, reason) in [
            ("../../../precious", elsewhere),
            ("a/../../../../precious", elsewhere),
            ("..", elsewhere),
            (".", elsewhere),
            (&*precious, "has an empty component"),
            ("", "has an empty component"),
            ("a/", "has an empty component"),
            ("..\\precious", "a backslash"),
            ("state\0", "a control character"),
            (&*"x".repeat(256), "too long"),
            (&*"x".repeat(65_536), "too long"),
            (TABLE_NAME, "reserved for the snapshot table"),
            ("state", "listed twice"),
            ("state/more", "is both a file and a directory"),
        ] {
            let mut offer = RemoteSnapshot::of(20, "evil");
            offer.add(name, b"evil");
            fixture
                .assert_rejected_without_effect(fixture.follower.install(&offer, 1).await, reason);
        }
        // The temporary snapshot directory is a symlink to another directory.
        let (outside, drafts) = (fixture.around.path().join("outside"), "data/snapshot/temp");
        std::fs::create_dir(&outside).unwrap();
        std::fs::write(outside.join("state"), "mine").unwrap();
        std::os::unix::fs::symlink(&outside, fixture.around.path().join(drafts)).unwrap();
        assert_eq!(
            fixture.follower.install(&RemoteSnapshot::of(15, "fifteen"), 1).await,
            installed(1)
        );
        assert_eq!(std::fs::read_to_string(outside.join("state")).unwrap(), "mine");
        fixture.assert_still_installs().await;
    });
}

#[test]
fn rejects_files_that_do_not_match_the_table() {
    within(async {
        let fixture = Fixture::new().await;
        let invalid = |change: &dyn Fn(&mut RemoteSnapshot)| {
            let mut offer = RemoteSnapshot::of(20, &"evil".repeat(1000));
            change(&mut offer);
            offer
        };
        let size = |size: u64| {
            let mut offer = RemoteSnapshot::of(20, &"size".repeat(1000));
            offer.table.files[0].size_and_crc = Some((size, 0));
            offer
        };
        let sent =
            |sent: &[u8]| invalid(&|offer| drop(offer.files.insert("state".into(), sent.to_vec())));
        let other = |change: &dyn Fn(&mut RemoteSnapshot)| (invalid(change), "ends at LogId");
        for (offer, reason) in [
            (size(3999), "\"state\" has more than 3999 bytes"),
            (size(4001), "\"state\" has 4000 bytes"),
            (size(1 << 62), "\"state\" has 4000 bytes"),
            (size(1 << 63), "negative size"),
            (sent(b"evil"), "\"state\" has 4 bytes and CRC-32"),
            (sent(b""), "\"state\" has 0 bytes and CRC-32"),
            (sent(&b"live".repeat(1000)), "\"state\" has 4000 bytes and CRC-32"),
            (invalid(&|offer| offer.files.clear()), "Fail to read filename=state"),
        ] {
            fixture
                .assert_rejected_without_effect(fixture.follower.install(&offer, 1).await, reason);
        }
        // The request's metadata does not match the table.
        for (offer, reason) in [
            other(&|offer| offer.table.last.id.index.0 += 1),
            other(&|offer| offer.table.last.id.term.0 = 0),
        ] {
            let files = offer.clone();
            fixture.follower.leader.set_handler(move |_, request| match request {
                RaftRequest::GetFile(get) => ready(files.part(&get)),
                other => panic!("{other:?}"),
            });
            let request = RemoteSnapshot::of(20, "evil").request(PEERS[0], 1);
            fixture.assert_rejected_without_effect(
                fixture.follower.leader.send_request(request).await,
                reason,
            );
        }
        // The leader sends the whole file in response to a request for one chunk.
        let offer = RemoteSnapshot::of(20, &"evil".repeat(1000));
        let (files, request) = (offer.clone(), offer.request(PEERS[0], 1));
        fixture.follower.leader.set_handler(move |_, request| match request {
            RaftRequest::GetFile(get) => {
                ready(files.part(&GetFileRequest { count: 1 << 20, ..get }))
            }
            other => panic!("{other:?}"),
        });
        let reason = "4000 bytes of \"state\" at offset 0, requested 1024";
        fixture.assert_rejected_without_effect(
            fixture.follower.leader.send_request(request).await,
            reason,
        );
        fixture.assert_still_installs().await;
    });
}

/// A handler for GetFile requests.
type Sender = fn(&Endpoint) -> BoxFuture<'static, RpcResult>;

fn part(data: &'static [u8], eof: bool) -> BoxFuture<'static, RpcResult> {
    ready(Ok(RaftResponse::GetFile(GetFileResponse { data: data.into(), eof })))
}

#[test]
fn invalid_file_responses_abort_the_download() {
    within(async {
        let fixture = Fixture::new().await;
        let cases: [(Sender, &str); 7] = [
            (|_| part(b"", true), "invalid snapshot table: missing snapshot meta"),
            (|_| part(b"\xff", true), "invalid snapshot table: "),
            (|_| part(b"", false), "empty chunk of \"__raft_snapshot_meta\" at offset 0"),
            (|_| ready(Ok(RaftResponse::Ping)), "unexpected response type"),
            (
                |_| {
                    let unknown = Status::new(RaftError::ENOENT, "Fail to find reader=5");
                    ready(Err(RpcError::Remote(unknown)))
                },
                "Fail to find reader=5",
            ),
            (|to| ready(Err(not_connected(to))), "not connected to a:1"),
            (
                |to| {
                    ready(Err(RpcError::TimedOut {
                        to: to.clone(),
                        after: Duration::from_secs(10),
                    }))
                },
                "a:1 did not respond within 10s",
            ),
        ];
        for (sender, reason) in cases {
            fixture.follower.leader.set_handler(move |to, _| sender(to));
            let request = RemoteSnapshot::of(20, "evil").request(PEERS[0], 1);
            fixture.assert_rejected_without_effect(
                fixture.follower.leader.send_request(request).await,
                reason,
            );
        }
        fixture.assert_still_installs().await;
    });
}

/// Otherwise the node's log would be ahead of its term, and its next start would fail.
#[test]
fn rejects_snapshot_with_higher_term_than_its_leader() {
    within(async {
        let fixture = Fixture::new().await;
        let mut offer = RemoteSnapshot::of(20, "evil");
        offer.table.last.id.term = Term(2);
        let reason = "last term 2 exceeds the leader's term 1";
        fixture.assert_rejected_without_effect(fixture.follower.install(&offer, 1).await, reason);
        fixture.assert_still_installs().await;
    });
}

#[test]
fn download_from_own_address_fails() {
    within(async {
        let fixture = Fixture::new().await;
        let node = fixture.follower.leader.clone();
        fixture.follower.leader.set_handler(move |to, request| {
            assert_eq!(to, &PEERS[1].parse().unwrap());
            let response = node.send_request(request);
            Box::pin(async move { response.await.map_err(RpcError::Remote) })
        });
        let RaftRequest::InstallSnapshot(mut install) =
            RemoteSnapshot::of(20, "evil").request(PEERS[0], 1)
        else {
            unreachable!()
        };
        install.uri = format!("remote://{}/5", PEERS[1]).parse().unwrap();
        let response =
            fixture.follower.leader.send_request(RaftRequest::InstallSnapshot(install)).await;
        fixture.assert_rejected_without_effect(response, "Fail to find reader=5");
        fixture.assert_still_installs().await;
    });
}

/// A leader with scripted followers: the second of [`PEERS`] has no entries, and the third has all.
struct LeaderFixture {
    node: ScriptedTransport,
    service: RaftGroupService,
    /// Pending InstallSnapshot requests. Each completes when the test responds or drops the sender.
    installs: mpsc::UnboundedReceiver<(InstallSnapshotRequest, oneshot::Sender<RpcResult>)>,
    _runtime: Runtime,
    _dir: tempfile::TempDir,
}

impl LeaderFixture {
    async fn start(change: impl FnOnce(&mut NodeOptions)) -> Self {
        let (dir, runtime, node) =
            (tempfile::tempdir().unwrap(), runtime(), ScriptedTransport::new());
        let (sender, installs) = mpsc::unbounded_channel();
        node.set_handler(move |to, request| match request {
            RaftRequest::InstallSnapshot(install) => {
                let (response, answered) = oneshot::channel();
                sender.send((install, response)).unwrap();
                let to = to.clone();
                Box::pin(async move { answered.await.unwrap_or_else(|_| Err(not_connected(&to))) })
            }
            request => {
                let response = peer_response(to, &request);
                // The leader retries a rejected append at once: without latency, time would stop.
                Box::pin(async move {
                    tick(1).await;
                    response
                })
            }
        });
        let mut options = quick();
        (options.raft.log_retention_bytes, options.raft.log_retention_for_peer_bytes) = (0, 0);
        change(&mut options);
        let builder = RaftGroupService::builder("by-hand", PEERS[0]).initial_conf(PEERS.join(","));
        let builder = builder.runtime(&runtime).options(options).data_dir(dir.path());
        let service = builder.rpc(Arc::new(node.clone())).start(Text::default()).await.unwrap();
        service.node().watch().until(|status| status.role == Role::Leader).await;
        service.node().propose::<()>("secret").await.unwrap();
        service.node().snapshot().await.unwrap();
        Self { node, service, installs, _runtime: runtime, _dir: dir }
    }

    async fn get(
        &self,
        reader_id: i64,
        name: &str,
        offset: u64,
        count: u64,
    ) -> Result<(Vec<u8>, bool), Status> {
        let name = name.to_owned();
        let get = GetFileRequest { reader_id, name, offset, count };
        match self.node.send_request(RaftRequest::GetFile(get)).await? {
            RaftResponse::GetFile(part) => Ok((part.data.to_vec(), part.eof)),
            other => panic!("{other:?}"),
        }
    }
}

/// Returns a peer's response to a healthy leader. The second peer reports an empty log.
fn peer_response(to: &Endpoint, request: &RaftRequest) -> RpcResult {
    match request {
        RaftRequest::RequestVote(vote) => {
            // A pre-vote names the next term, which no node has yet.
            let term = if vote.pre_vote { Term(vote.term.0 - 1) } else { vote.term };
            Ok(RaftResponse::RequestVote(RequestVoteResponse {
                term,
                granted: true,
                incarnation: 0,
                rejection: None,
                report: Default::default(),
            }))
        }
        RaftRequest::AppendEntries(append) => {
            let empty = to == &PEERS[1].parse().unwrap();
            let last = append.prev.index.0 + append.entries.len() as u64;
            Ok(RaftResponse::AppendEntries(AppendEntriesResponse {
                term: append.term,
                success: !empty || last == 0,
                last_log_index: Some(LogIndex(if empty { 0 } else { last })),
                incarnation: 0,
                lease: 0,
                report: Default::default(),
            }))
        }
        _ => Err(not_connected(to)),
    }
}

#[test]
fn follower_reads_the_snapshot_opened_for_it() {
    within(async {
        let mut leader = LeaderFixture::start(|_| {}).await;
        let (install, response) = leader.installs.recv().await.unwrap();
        let id = install.uri.reader_id;
        assert!(id > 0);
        let whole = (b"secret".to_vec(), true);
        assert_eq!(leader.get(id, "state", 0, 100).await, Ok(whole.clone()));
        assert_eq!(leader.get(id, "state", 0, u64::MAX).await, Ok(whole));
        assert_eq!(leader.get(id, "state", 1, 2).await, Ok((b"ec".to_vec(), false)));
        for offset in [6, 7, 1 << 40, i64::MAX as u64 - 1, i64::MAX as u64, u64::MAX] {
            let end = Ok((vec![], true));
            assert_eq!(leader.get(id, "state", offset, 100).await, end, "{offset}");
            assert_eq!(leader.get(id, "state", offset, u64::MAX).await, end, "{offset}");
        }
        let long = "x".repeat(65_536);
        for name in ["", "..", "../../raft_meta/raft_meta", "/etc/passwd", "state/", "log", &long] {
            let status = leader.get(id, name, 0, 100).await.unwrap_err();
            assert!(status.is(RaftError::EIO), "{status}");
            assert!(status.message().len() < 400, "{status}");
            assert!(status.message().contains(&name[..name.len().min(80)]), "{status}");
        }
        let (table, eof) = leader.get(id, TABLE_NAME, 0, 1 << 20).await.unwrap();
        assert!(eof);
        assert_eq!(SnapshotTable::decode(&table).unwrap().last, *install.last);
        for guess in [0, 1, id - 1, id + 1, i64::MAX, -id] {
            let status = leader.get(guess, "state", 0, 100).await.unwrap_err();
            assert_eq!(
                status,
                Status::new(RaftError::ENOENT, format!("Fail to find reader={guess}"))
            );
        }
        // The connection was lost while the follower read.
        drop(response);
        let (again, response) = leader.installs.recv().await.unwrap();
        assert_eq!(again, install);
        // The follower cancels: its reader is closed, and the next request has a new reader ID.
        let given_up = Status::new(RaftError::ECANCELED, "Cancel the copier manually.");
        response.send(Err(RpcError::Remote(given_up))).unwrap();
        let (again, _answer) = leader.installs.recv().await.unwrap();
        assert_ne!(again.uri.reader_id, id);
        let closed = leader.get(id, "state", 0, 100).await.unwrap_err();
        assert!(closed.is(RaftError::ENOENT), "{closed}");
        assert_eq!(leader.service.node().status().role, Role::Leader);
    });
}

#[test]
fn a_snapshot_stays_open_as_long_as_its_peer_reads_it() {
    within(async {
        let mut leader = LeaderFixture::start(|options| {
            options.rpc.rpc_default_timeout = 200;
            options.rpc.rpc_install_snapshot_timeout = 800;
        })
        .await;
        let (first, response) = leader.installs.recv().await.unwrap();
        let (id, mut responses) = (first.uri.reader_id, vec![response]);
        for _ in 0..18 {
            leader.service.node().propose::<()>("more").await.unwrap();
            leader.get(id, "state", 0, 100).await.unwrap();
            leader.service.node().snapshot().await.unwrap();
            leader.get(id, "state", 0, 100).await.unwrap();
            tick(50).await;
        }
        let newer = loop {
            let (again, response) = leader.installs.recv().await.unwrap();
            responses.push(response);
            if again.uri != first.uri {
                break again;
            }
        };
        assert!(newer.last.id > first.last.id, "an idle peer gets the latest snapshot");
        let closed = leader.get(id, "state", 0, 100).await.unwrap_err();
        assert!(closed.is(RaftError::ENOENT), "{closed}");
        assert!(
            responses.len() < 20,
            "too many InstallSnapshot retries for a peer that is reading"
        );
    });
}
