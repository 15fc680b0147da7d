//! Tests that invalid snapshot requests and responses are rejected with a reason, change nothing,
//! and do not affect later valid requests.
//!
//! A snapshot's *table* is its metadata: the last included entry and the list of files.
#![cfg(feature = "wal")]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::support::follower::{Follower, TextMachine, install_success};
use crate::support::remote_snapshot::RemoteSnapshot;
use crate::support::transport::{RpcResult, TestTransport, not_connected};
use crate::support::{PEERS, in_virtual_time, runtime, runtime_builder, sleep_ms, test_options};
use jraft_core::env::{BoxFuture, ready};
use jraft_core::internal::RuntimeBuilderExt;
use jraft_core::members::Endpoint;
use jraft_core::rpc::RpcError;
use jraft_core::snapshot::SnapshotTable;
use jraft_core::status::Role;
use jraft_core::{LogIndex, NodeOptions, RaftError, RaftGroupService, Runtime, Status, Term};
use jraft_spi::message::{
    AppendEntriesResponse, GetFileRequest, GetFileResponse, InstallSnapshotRequest, RaftRequest,
    RaftResponse, RequestVoteResponse,
};
use jraft_spi::snapshot::TABLE_NAME;
use tokio::sync::{mpsc, oneshot};

/// Returns all files under `dir`, except those that a rejected installation may change: the log
/// and its `END`, the `installing` marker, and the files that are kept in `fetched` for a retry.
fn read_files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() && !path.ends_with("log") && !path.ends_with("fetched") {
            files.extend(read_files(&path));
        } else if path.is_file() && !path.ends_with("installing") && !path.ends_with("END") {
            files.insert(path.display().to_string(), std::fs::read(&path).unwrap());
        }
    }
    files
}

/// A follower with a snapshot up to entry 10, and unrelated files next to its data directory.
struct Fixture {
    root_dir: tempfile::TempDir,
    /// The node under test. `follower.transport` is its transport, through which the test acts as
    /// the leader.
    follower: Follower,
    initial_files: BTreeMap<String, Vec<u8>>,
}

impl Fixture {
    async fn new() -> Self {
        let root_dir = tempfile::tempdir().unwrap();
        std::fs::write(root_dir.path().join("outside_file"), "original").unwrap();
        let follower = Follower::start(&root_dir.path().join("data")).await;
        let snapshot = RemoteSnapshot::new(/* last index */ 10, "ten");
        assert_eq!(follower.install(&snapshot, /* term */ 1).await, install_success(/* term */ 1));
        let initial_files = read_files(root_dir.path());
        Self { root_dir, follower, initial_files }
    }

    /// Asserts that the request failed with the given reason and that the node is unchanged.
    fn assert_rejected_without_effect(&self, response: Result<RaftResponse, Status>, reason: &str) {
        let status = response.expect_err(reason);
        assert!(status.message().contains(reason), "{status} must contain {reason:?}");
        assert!(status.message().len() < 400, "{status}");
        self.follower.assert_is_follower_with_snapshot_at(10);
        assert_eq!(self.follower.text(), "ten");
        assert_eq!(read_files(self.root_dir.path()), self.initial_files, "{reason}");
    }

    /// Asserts that the follower installs a valid snapshot, and still has it after a restart.
    async fn assert_still_installs(self) {
        let mut valid_snapshot = RemoteSnapshot::new(20, "twenty");
        valid_snapshot.add("a/b/more", &[7; 5000]);
        assert_eq!(self.follower.install(&valid_snapshot, 1).await, install_success(1));
        self.follower.assert_is_follower_with_snapshot_at(20);
        assert_eq!(self.follower.text(), "twenty");
        self.follower.service.shutdown().await.unwrap();
        let restarted = Follower::start(&self.root_dir.path().join("data")).await;
        restarted.assert_is_follower_with_snapshot_at(20);
        assert_eq!(restarted.text(), "twenty");
    }
}

#[test]
fn rejects_file_names_outside_snapshot() {
    in_virtual_time(async {
        let fixture = Fixture::new().await;
        let outside_file = fixture.root_dir.path().join("outside_file").display().to_string();
        let dot_component = "has a . or .. component";
        for (name, reason) in [
            ("../../../outside_file", dot_component),
            ("a/../../../../outside_file", dot_component),
            ("..", dot_component),
            (".", dot_component),
            (&*outside_file, if cfg!(windows) { "a backslash" } else { "has an empty component" }),
            ("", "has an empty component"),
            ("a/", "has an empty component"),
            ("..\\outside_file", "a backslash"),
            ("state\0", "a control character"),
            (&*"x".repeat(256), "too long"),
            (&*"x".repeat(65_536), "too long"),
            (TABLE_NAME, "reserved for the snapshot table"),
            ("state", "listed twice"),
            ("state/more", "is both a file and a directory"),
        ] {
            let mut snapshot = RemoteSnapshot::new(20, "fake");
            snapshot.add(name, b"fake");
            fixture.assert_rejected_without_effect(
                fixture.follower.install(&snapshot, 1).await,
                reason,
            );
        }
        // If the temporary snapshot directory is a symlink, the directory that it points to must
        // not be modified.
        let outside = fixture.root_dir.path().join("outside");
        std::fs::create_dir(&outside).unwrap();
        std::fs::write(outside.join("state"), "original").unwrap();
        #[cfg(unix)] // Windows needs a privilege for symbolic links.
        jraft_test_support::files::symlink(
            &outside,
            fixture.root_dir.path().join("data/snapshot/temp"),
        );
        assert_eq!(
            fixture.follower.install(&RemoteSnapshot::new(15, "fifteen"), 1).await,
            install_success(1)
        );
        assert_eq!(std::fs::read_to_string(outside.join("state")).unwrap(), "original");
        fixture.assert_still_installs().await;
    });
}

#[test]
fn rejects_files_that_differ_from_table() {
    in_virtual_time(async {
        let fixture = Fixture::new().await;
        let modified = |change: &dyn Fn(&mut RemoteSnapshot)| {
            let mut snapshot = RemoteSnapshot::new(20, &"fake".repeat(1000));
            change(&mut snapshot);
            snapshot
        };
        let with_size = |size: u64| {
            let mut snapshot = RemoteSnapshot::new(20, &"size".repeat(1000));
            snapshot.table.files[0].size_and_crc = Some((size, 0));
            snapshot
        };
        let with_content = |content: &[u8]| {
            modified(&|snapshot| drop(snapshot.files.insert("state".into(), content.to_vec())))
        };
        let mismatched = |change: &dyn Fn(&mut RemoteSnapshot)| (modified(change), "ends at LogId");
        for (snapshot, reason) in [
            (with_size(3999), "\"state\" has more than 3999 bytes"),
            (with_size(4001), "\"state\" has 4000 bytes"),
            (with_size(1 << 62), "\"state\" has 4000 bytes"),
            (with_size(1 << 63), "negative size"),
            (with_content(b"fake"), "\"state\" has 4 bytes and CRC-32"),
            (with_content(b""), "\"state\" has 0 bytes and CRC-32"),
            (with_content(&b"live".repeat(1000)), "\"state\" has 4000 bytes and CRC-32"),
            (modified(&|snapshot| snapshot.files.clear()), "Fail to read filename=state"),
        ] {
            fixture.assert_rejected_without_effect(
                fixture.follower.install(&snapshot, 1).await,
                reason,
            );
        }
        // The last log ID in the request differs from the one in the snapshot table.
        for (snapshot, reason) in [
            mismatched(&|snapshot| snapshot.table.last.id.index.0 += 1),
            mismatched(&|snapshot| snapshot.table.last.id.term.0 = 0),
        ] {
            let files = snapshot.clone();
            fixture.follower.transport.set_handler(move |_, request| match request {
                RaftRequest::GetFile(get) => ready(files.serve_chunk(&get)),
                other => panic!("{other:?}"),
            });
            let request = RemoteSnapshot::new(20, "fake").request(PEERS[0], 1);
            fixture.assert_rejected_without_effect(
                fixture.follower.transport.send_request(request).await,
                reason,
            );
        }
        // The leader sends the whole file in response to a request for one chunk.
        let snapshot = RemoteSnapshot::new(20, &"fake".repeat(1000));
        let (files, request) = (snapshot.clone(), snapshot.request(PEERS[0], 1));
        fixture.follower.transport.set_handler(move |_, request| match request {
            RaftRequest::GetFile(get) => {
                ready(files.serve_chunk(&GetFileRequest { count: 1 << 20, ..get }))
            }
            other => panic!("{other:?}"),
        });
        let reason = "4000 bytes of \"state\" at offset 0, requested 1024";
        fixture.assert_rejected_without_effect(
            fixture.follower.transport.send_request(request).await,
            reason,
        );
        fixture.assert_still_installs().await;
    });
}

/// A handler for GetFile requests.
type FileHandler = fn(&Endpoint) -> BoxFuture<'static, RpcResult>;

fn chunk_response(data: &'static [u8], eof: bool) -> BoxFuture<'static, RpcResult> {
    ready(Ok(RaftResponse::GetFile(GetFileResponse { data: data.into(), eof })))
}

#[test]
fn invalid_file_responses_abort_download() {
    in_virtual_time(async {
        let fixture = Fixture::new().await;
        let cases: [(FileHandler, &str); 7] = [
            (|_| chunk_response(b"", true), "invalid snapshot table: missing snapshot meta"),
            (|_| chunk_response(b"\xff", true), "invalid snapshot table: "),
            (|_| chunk_response(b"", false), "empty chunk of \"__raft_snapshot_meta\" at offset 0"),
            (|_| ready(Ok(RaftResponse::Ping)), "unexpected response type"),
            (
                |_| {
                    let error = Status::new(RaftError::ENOENT, "Fail to find reader=5");
                    ready(Err(RpcError::Remote(error)))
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
        for (handler, reason) in cases {
            fixture.follower.transport.set_handler(move |to, _| handler(to));
            let request = RemoteSnapshot::new(20, "fake").request(PEERS[0], 1);
            fixture.assert_rejected_without_effect(
                fixture.follower.transport.send_request(request).await,
                reason,
            );
        }
        fixture.assert_still_installs().await;
    });
}

/// If the node installed a snapshot whose last term exceeds the leader's term, its last log term
/// would exceed its current term. Its next start would then fail the consistency check.
#[test]
fn rejects_snapshot_with_higher_term_than_its_leader() {
    in_virtual_time(async {
        let fixture = Fixture::new().await;
        let mut snapshot = RemoteSnapshot::new(20, "fake");
        snapshot.table.last.id.term = Term(2);
        let reason = "last term 2 exceeds the leader's term 1";
        fixture
            .assert_rejected_without_effect(fixture.follower.install(&snapshot, 1).await, reason);
        fixture.assert_still_installs().await;
    });
}

#[test]
fn download_from_own_address_fails() {
    in_virtual_time(async {
        let fixture = Fixture::new().await;
        let transport = fixture.follower.transport.clone();
        fixture.follower.transport.set_handler(move |to, request| {
            assert_eq!(to, &PEERS[1].parse().unwrap());
            let response = transport.send_request(request);
            Box::pin(async move { response.await.map_err(RpcError::Remote) })
        });
        let RaftRequest::InstallSnapshot(mut install) =
            RemoteSnapshot::new(20, "fake").request(PEERS[0], 1)
        else {
            unreachable!()
        };
        install.uri = format!("remote://{}/5", PEERS[1]).parse().unwrap();
        let response =
            fixture.follower.transport.send_request(RaftRequest::InstallSnapshot(install)).await;
        fixture.assert_rejected_without_effect(response, "Fail to find reader=5");
        fixture.assert_still_installs().await;
    });
}

/// A leader with scripted followers: `PEERS[1]` has an empty log, and `PEERS[2]` is up to date.
struct LeaderFixture {
    transport: TestTransport,
    service: RaftGroupService,
    /// Pending InstallSnapshot requests. Each completes when the test responds or drops the sender.
    installs: mpsc::UnboundedReceiver<(InstallSnapshotRequest, oneshot::Sender<RpcResult>)>,
    _runtime: Runtime,
    _dir: tempfile::TempDir,
}

impl LeaderFixture {
    async fn start(configure: impl FnOnce(&mut NodeOptions)) -> Self {
        let (dir, runtime, transport) =
            (tempfile::tempdir().unwrap(), runtime(), TestTransport::default());
        let (sender, installs) = mpsc::unbounded_channel();
        transport.set_handler(move |to, request| match request {
            RaftRequest::InstallSnapshot(install) => {
                let (response_tx, response_rx) = oneshot::channel();
                sender.send((install, response_tx)).unwrap();
                let to = to.clone();
                Box::pin(
                    async move { response_rx.await.unwrap_or_else(|_| Err(not_connected(&to))) },
                )
            }
            request => {
                let response = peer_response(to, &request);
                // The leader retries a rejected append immediately, so without latency, virtual
                // time would never advance.
                Box::pin(async move {
                    sleep_ms(1).await;
                    response
                })
            }
        });
        let mut options = test_options();
        (options.raft.log_retention_bytes, options.raft.log_retention_for_peer_bytes) = (0, 0);
        configure(&mut options);
        let builder = RaftGroupService::builder("scripted", PEERS[0]).initial_conf(PEERS.join(","));
        let runtime = runtime_builder()
            .env(runtime.env())
            .rpc_factory(Arc::new(transport.clone()))
            .build()
            .unwrap();
        let builder = builder.runtime(&runtime).options(options).data_dir(dir.path());
        let service = builder.start(TextMachine::default()).await.unwrap();
        service.node().watch().until(|status| status.role == Role::Leader).await.unwrap();
        service.node().propose::<()>("secret").await.unwrap();
        service.node().snapshot().await.unwrap();
        Self { transport, service, installs, _runtime: runtime, _dir: dir }
    }

    /// Reads a chunk of a snapshot file from the leader. Returns the data and the end-of-file flag.
    async fn get_file(
        &self,
        reader_id: i64,
        name: &str,
        offset: u64,
        count: u64,
    ) -> Result<(Vec<u8>, bool), Status> {
        let name = name.to_owned();
        let get = GetFileRequest { reader_id, name, offset, count };
        match self.transport.send_request(RaftRequest::GetFile(get)).await? {
            RaftResponse::GetFile(chunk) => Ok((chunk.data.to_vec(), chunk.eof)),
            other => panic!("{other:?}"),
        }
    }
}

/// Returns the response of the scripted follower `to`. It grants every vote. `PEERS[1]` reports an
/// empty log, and the other follower accepts all entries.
fn peer_response(to: &Endpoint, request: &RaftRequest) -> RpcResult {
    match request {
        RaftRequest::RequestVote(vote) => {
            // A pre-vote request carries the next term, but the follower is still in the current
            // one.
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
            let is_empty = to == &PEERS[1].parse().unwrap();
            let last = append.prev.index.0 + append.entries.len() as u64;
            Ok(RaftResponse::AppendEntries(AppendEntriesResponse {
                term: append.term,
                success: !is_empty || last == 0,
                last_log_index: Some(LogIndex(if is_empty { 0 } else { last })),
                incarnation: 0,
                lease: 0,
                report: Default::default(),
                state_machine: Default::default(),
            }))
        }
        _ => Err(not_connected(to)),
    }
}

// SOFAJRaft: LocalFileReaderTest, SnapshotFileReaderTest.testReadMetaFile,
// SnapshotFileReaderTest.testReadFile, FileServiceTest.testAddRemove,
// FileServiceTest.testGetFileNotFoundReader, FileServiceTest.testGetFileNotFound,
// FileServiceTest.testGetFileData
#[test]
fn leader_serves_files_only_from_offered_snapshot() {
    in_virtual_time(async {
        let mut leader = LeaderFixture::start(|_| {}).await;
        let (install, responder) = leader.installs.recv().await.unwrap();
        let id = install.uri.reader_id;
        assert!(id > 0);
        let whole_file = (b"secret".to_vec(), true);
        assert_eq!(leader.get_file(id, "state", 0, 100).await, Ok(whole_file.clone()));
        assert_eq!(leader.get_file(id, "state", 0, u64::MAX).await, Ok(whole_file));
        assert_eq!(leader.get_file(id, "state", 1, 2).await, Ok((b"ec".to_vec(), false)));
        for offset in [6, 7, 1 << 40, i64::MAX as u64 - 1, i64::MAX as u64, u64::MAX] {
            let end = Ok((vec![], true));
            assert_eq!(leader.get_file(id, "state", offset, 100).await, end, "{offset}");
            assert_eq!(leader.get_file(id, "state", offset, u64::MAX).await, end, "{offset}");
        }
        let long_name = "x".repeat(65_536);
        for name in
            ["", "..", "../../raft_meta/raft_meta", "/etc/passwd", "state/", "log", &long_name]
        {
            let status = leader.get_file(id, name, 0, 100).await.unwrap_err();
            assert!(status.is(RaftError::EIO), "{status}");
            assert!(status.message().len() < 400, "{status}");
            assert!(status.message().contains(&name[..name.len().min(80)]), "{status}");
        }
        let (table, eof) = leader.get_file(id, TABLE_NAME, 0, 1 << 20).await.unwrap();
        assert!(eof);
        assert_eq!(SnapshotTable::decode(&table).unwrap().last, *install.last);
        for wrong_id in [0, 1, id - 1, id + 1, i64::MAX, -id] {
            let status = leader.get_file(wrong_id, "state", 0, 100).await.unwrap_err();
            assert_eq!(
                status,
                Status::new(RaftError::ENOENT, format!("Fail to find reader={wrong_id}"))
            );
        }
        // The connection is lost during the download. The leader retries with the same request.
        drop(responder);
        let (retry, responder) = leader.installs.recv().await.unwrap();
        assert_eq!(retry, install);
        // The follower cancels the download. The leader closes the snapshot reader, and its next
        // request has a new reader ID.
        let cancelled = Status::new(RaftError::ECANCELED, "Cancel the copier manually.");
        responder.send(Err(RpcError::Remote(cancelled))).unwrap();
        let (retry, _responder) = leader.installs.recv().await.unwrap();
        assert_ne!(retry.uri.reader_id, id);
        let error = leader.get_file(id, "state", 0, 100).await.unwrap_err();
        assert!(error.is(RaftError::ENOENT), "{error}");
        assert_eq!(leader.service.node().status().role, Role::Leader);
    });
}

#[test]
fn snapshot_stays_open_while_peer_reads() {
    in_virtual_time(async {
        let mut leader = LeaderFixture::start(|options| {
            options.rpc_default_timeout = 200;
            options.rpc_install_snapshot_timeout = 800;
        })
        .await;
        let (first, responder) = leader.installs.recv().await.unwrap();
        let (id, mut responders) = (first.uri.reader_id, vec![responder]);
        // Keep reading for 900 ms, which exceeds both timeouts, while the leader saves newer
        // snapshots.
        for _ in 0..18 {
            leader.service.node().propose::<()>("more").await.unwrap();
            leader.get_file(id, "state", 0, 100).await.unwrap();
            leader.service.node().snapshot().await.unwrap();
            leader.get_file(id, "state", 0, 100).await.unwrap();
            sleep_ms(50).await;
        }
        let newer_request = loop {
            let (retry, responder) = leader.installs.recv().await.unwrap();
            responders.push(responder);
            if retry.uri != first.uri {
                break retry;
            }
        };
        assert!(
            newer_request.last.id > first.last.id,
            "a peer that has stopped reading must get the latest snapshot"
        );
        let error = leader.get_file(id, "state", 0, 100).await.unwrap_err();
        assert!(error.is(RaftError::ENOENT), "{error}");
        assert!(
            responders.len() < 20,
            "the leader must not keep retrying while the peer is reading"
        );
    });
}
