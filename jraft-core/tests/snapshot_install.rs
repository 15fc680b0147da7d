//! InstallSnapshot on a follower: repeated, concurrent and superseded requests.
//!
//! The follower's state machine holds a string, which `follower.text()` returns.
//! `follower.transport` is a scripted transport that acts as the leader. The follower is
//! `PEERS[1]`, and the first leader is `PEERS[0]`.
//!
//! `RemoteSnapshot::new` takes the last index and the string. A snapshot's `table` is its metadata:
//! `table.files` lists the files, and `table.last` holds the last included log ID and the
//! configuration. The number passed to `request`, `install`, `install_success` and
//! `install_response` is a term. The boolean passed to `install_response` is the `success` flag.
#![cfg(feature = "wal")]

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use crate::support::follower::{Follower, POISON_COMMAND, install_response, install_success};
use crate::support::remote_snapshot::RemoteSnapshot;
use crate::support::transport::not_connected;
use crate::support::{PEERS, in_virtual_time, sleep_ms};
use jraft_core::env::{BoxFuture, ready};
use jraft_core::rpc::RpcError;
use jraft_core::snapshot::FileChecksum;
use jraft_core::storage::LogEntry;
use jraft_core::{LogId, LogIndex, RaftError, Status, Term};
use jraft_spi::message::{
    AppendEntriesRequest, AppendEntriesResponse, AppendKind, EntryBatch, RaftRequest, RaftResponse,
};
use jraft_spi::snapshot::{TABLE_NAME, sha256};
use tokio::sync::Semaphore;

/// A leader that serves file chunks only when the test permits.
struct SlowLeader {
    /// Each permit allows one file chunk to be served.
    chunk_permits: Arc<Semaphore>,
    /// The number of requests for the snapshot table, which lists the files.
    table_requests: Arc<AtomicU32>,
}

impl SlowLeader {
    fn new(follower: &Follower, snapshot: &RemoteSnapshot) -> Self {
        let (chunk_permits, table_requests) =
            (Arc::new(Semaphore::new(0)), Arc::new(AtomicU32::new(0)));
        let slow_leader = Self {
            chunk_permits: Arc::clone(&chunk_permits),
            table_requests: Arc::clone(&table_requests),
        };
        let snapshot = snapshot.clone();
        follower.transport.set_handler(move |to, request| {
            let RaftRequest::GetFile(get) = request else { return ready(Err(not_connected(to))) };
            let (chunk_permits, response) =
                (Arc::clone(&chunk_permits), snapshot.serve_chunk(&get));
            if get.name == TABLE_NAME {
                table_requests.fetch_add(1, Ordering::SeqCst);
                return ready(response);
            }
            Box::pin(async move {
                chunk_permits.acquire().await.unwrap().forget();
                response
            })
        });
        slow_leader
    }

    fn resume(&self) {
        self.chunk_permits.add_permits(1000);
    }
}

async fn start_follower() -> (tempfile::TempDir, Follower) {
    let dir = tempfile::tempdir().unwrap();
    let follower = Follower::start(dir.path()).await;
    (dir, follower)
}

/// Sends InstallSnapshot, and waits until the follower has requested the snapshot table. Returns
/// the leader, which withholds the files for now, and the pending response.
async fn start_download(
    follower: &Follower,
    snapshot: &RemoteSnapshot,
) -> (SlowLeader, BoxFuture<'static, Result<RaftResponse, Status>>) {
    let slow_leader = SlowLeader::new(follower, snapshot);
    let response = follower.transport.send_request(snapshot.request(PEERS[0], 1));
    while slow_leader.table_requests.load(Ordering::SeqCst) == 0 {
        sleep_ms(1).await;
    }
    (slow_leader, response)
}

fn assert_rejected(response: Result<RaftResponse, Status>, error: RaftError, message: &str) {
    let status = response.expect_err(message);
    assert_eq!((status.error(), status.message()), (error, message));
}

/// Returns AppendEntries with one entry, or a heartbeat if `text` is `None`.
fn append(leader: &str, term: u64, prev: LogId, text: Option<&'static str>) -> RaftRequest {
    let entry = |text: &'static str| {
        LogEntry::data(LogId::new(prev.index.next(), Term(term)), text.as_bytes().into())
    };
    let kind = if text.is_some() { AppendKind::Entries } else { AppendKind::Heartbeat };
    RaftRequest::AppendEntries(AppendEntriesRequest {
        history_id: Default::default(),
        group: "scripted".parse().unwrap(),
        server: leader.parse().unwrap(),
        peer: PEERS[1].parse().unwrap(),
        term: Term(term),
        prev,
        committed: prev.index,
        kind,
        entries: EntryBatch::new(text.map(entry).into_iter().collect()),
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

// SOFAJRaft: SnapshotExecutorTest.testRetryInstallSnapshot
#[test]
fn retried_install_request_replaces_original() {
    in_virtual_time(async {
        let (_dir, follower) = start_follower().await;
        let snapshot = RemoteSnapshot::new(10, "ten");
        let (slow_leader, first) = start_download(&follower, &snapshot).await;
        let second = follower.transport.send_request(snapshot.request(PEERS[0], 1));
        assert_rejected(
            first.await,
            RaftError::EINTR,
            "Interrupted by the retry InstallSnapshotRequest",
        );
        slow_leader.resume();
        assert_eq!(second.await, install_success(1));
        assert_eq!(
            (slow_leader.table_requests.load(Ordering::SeqCst), &*follower.text()),
            (1, "ten")
        );
        follower.assert_is_follower_with_snapshot_at(10);
        // The leader retries because the response was lost.
        assert_eq!(
            follower.transport.send_request(snapshot.request(PEERS[0], 1)).await,
            install_success(1)
        );
        let older = RemoteSnapshot::new(5, "five");
        assert_eq!(
            follower.transport.send_request(older.request(PEERS[0], 1)).await,
            install_success(1)
        );
        assert_eq!(slow_leader.table_requests.load(Ordering::SeqCst), 1);
    });
}

/// The snapshot predates the node's addition to the group.
#[test]
fn installs_snapshot_whose_configuration_omits_node() {
    in_virtual_time(async {
        let (_dir, follower) = start_follower().await;
        let mut snapshot = RemoteSnapshot::new(10, "ten");
        snapshot.table.last.conf = "a:1,c:1".parse().unwrap();
        assert_eq!(follower.install(&snapshot, 1).await, install_success(1));
        assert_eq!(follower.service.node().status().conf, snapshot.table.last.conf);
        assert_eq!(
            follower.install(&RemoteSnapshot::new(20, "twenty"), 1).await,
            install_success(1)
        );
        assert!(follower.service.node().status().conf.contains(&PEERS[1].parse().unwrap()));
    });
}

// SOFAJRaft: LocalSnapshotCopierTest.testInterrupt
#[test]
fn newer_snapshot_cancels_older_download() {
    in_virtual_time(async {
        let (_dir, follower) = start_follower().await;
        let (old, new) = (RemoteSnapshot::new(10, "ten"), RemoteSnapshot::new(20, "twenty"));
        let (_, first) = start_download(&follower, &old).await;
        let older = RemoteSnapshot::new(5, "five").request(PEERS[0], 1);
        let expected_message = "A newer snapshot is under installing";
        assert_rejected(
            follower.transport.send_request(older).await,
            RaftError::EINVAL,
            expected_message,
        );
        let second = follower.transport.send_request(new.request(PEERS[0], 1)).await;
        assert_rejected(second, RaftError::EBUSY, "Is loading another snapshot.");
        assert_rejected(first.await, RaftError::ECANCELED, "Cancel the copier manually.");
        assert_eq!(follower.install(&new, 1).await, install_success(1));
        follower.assert_is_follower_with_snapshot_at(20);
    });
}

// SOFAJRaft: SnapshotExecutorTest.testInterruptInstallaling
#[test]
fn new_leader_cancels_download_from_old_leader() {
    in_virtual_time(async {
        let (_dir, follower) = start_follower().await;
        let snapshot = RemoteSnapshot::new(10, "ten");
        let (_, first) = start_download(&follower, &snapshot).await;
        let stale_request = snapshot.request(PEERS[0], 1);
        let no_entry = LogId::new(LogIndex(0), Term(0));
        let response = follower.transport.send_request(append(PEERS[2], 2, no_entry, None)).await;
        assert!(matches!(response, Ok(RaftResponse::AppendEntries(response)) if response.success));
        assert_rejected(first.await, RaftError::ECANCELED, "Cancel the copier manually.");
        assert_eq!(
            follower.transport.send_request(stale_request).await,
            install_response(2, false)
        );
        // This request claims a second leader for term 2. The follower rejects it and moves to term
        // 3, which makes both leaders step down.
        assert_eq!(
            follower.transport.send_request(snapshot.request(PEERS[0], 2)).await,
            install_response(3, false)
        );
        assert_eq!(follower.install(&snapshot, 3).await, install_success(3));
        follower.assert_is_follower_with_snapshot_at(10);
    });
}

#[test]
fn handles_install_request_during_snapshot_load() {
    in_virtual_time(async {
        let (_dir, follower) = start_follower().await;
        // The state machine's next snapshot load blocks until `pause` is dropped.
        let pause = follower.machine.load_gate.block_next();
        let (old, new) = (RemoteSnapshot::new(10, "ten"), RemoteSnapshot::new(20, "twenty"));
        let slow_leader = SlowLeader::new(&follower, &old);
        slow_leader.resume();
        let first = follower.transport.send_request(old.request(PEERS[0], 1));
        while follower.service.node().status().snapshot.index.0 != 10 {
            sleep_ms(1).await;
        }
        // The snapshot is already persisted, so the request succeeds.
        assert_eq!(
            follower.transport.send_request(old.request(PEERS[0], 1)).await,
            install_success(1)
        );
        let response = follower.transport.send_request(new.request(PEERS[0], 1)).await;
        assert_rejected(response, RaftError::EBUSY, "Is loading another snapshot.");
        assert_eq!(follower.text(), "");
        drop(pause);
        assert_eq!(first.await, install_success(1));
        assert_eq!(follower.install(&new, 1).await, install_success(1));
        assert_eq!(follower.text(), "twenty");
    });
}

#[test]
fn rejects_install_while_saving_snapshot() {
    in_virtual_time(async {
        let (dir, follower) = start_follower().await;
        let old = RemoteSnapshot::new(10, "ten");
        assert_eq!(follower.install(&old, 1).await, install_success(1));
        let last = old.table.last.id;
        let next = LogId::new(last.index.next(), Term(1));
        for request in [append(PEERS[0], 1, last, Some("!")), append(PEERS[0], 1, next, None)] {
            let response = follower.transport.send_request(request).await;
            let expected = AppendEntriesResponse {
                term: Term(1),
                success: true,
                last_log_index: None,
                incarnation: 0,
                lease: 0,
                report: Default::default(),
                state_machine: Default::default(),
            };
            let Ok(RaftResponse::AppendEntries(response)) = response else {
                panic!("{response:?}")
            };
            assert_eq!(
                AppendEntriesResponse {
                    last_log_index: None,
                    incarnation: 0,
                    report: Default::default(),
                    state_machine: Default::default(),
                    ..response
                },
                expected
            );
        }
        follower.service.node().watch().until(|status| status.applied == next.index).await.unwrap();
        let (pause, new) =
            (follower.machine.save_gate.block_next(), RemoteSnapshot::new(20, "twenty"));
        let install_during_save = async {
            while follower.service.node().status().snapshot_progress.is_none() {
                sleep_ms(1).await;
            }
            let response = follower.install(&new, 1).await;
            assert_rejected(response, RaftError::EBUSY, "Node is saving snapshot.");
            drop(pause);
        };
        let (saved, ()) = tokio::join!(follower.service.node().snapshot(), install_during_save);
        assert_eq!(saved, Ok(next));
        assert_eq!(follower.text(), "ten!");
        let table = format!("snapshot/1-scripted/snapshot_{}/{TABLE_NAME}", next.index);
        let table = std::fs::read(dir.path().join(table)).unwrap();
        let digest = sha256(|writer| writer.write_all(b"ten!")).unwrap();
        assert!(
            table.windows(digest.len()).any(|window| window == digest),
            "the table must contain the file's digest"
        );
        assert_eq!(follower.install(&new, 1).await, install_success(1));
        follower.assert_is_follower_with_snapshot_at(20);
    });
}

/// Installs a snapshot that ends at index 10, then halts the state machine with an entry that makes
/// it panic. Appends one valid entry after that, and returns the ID of the valid entry.
async fn halt_state_machine(follower: &Follower) -> LogId {
    let old = RemoteSnapshot::new(10, "ten");
    assert_eq!(follower.install(&old, 1).await, install_success(1));
    let mut last = old.table.last.id;
    for text in [Some(POISON_COMMAND), Some("!"), None] {
        let response = follower.transport.send_request(append(PEERS[0], 1, last, text)).await;
        assert!(matches!(response, Ok(RaftResponse::AppendEntries(response)) if response.success));
        last.index.0 += u64::from(text.is_some());
    }
    let mut watch = follower.service.node().watch();
    let status = watch.until(|status| status.halted.is_some()).await.unwrap();
    assert_eq!((status.halted.unwrap().index.0, status.applied.0), (11, 10));
    last
}

#[test]
fn halted_node_loads_installed_snapshot_after_restart() {
    in_virtual_time(async {
        let (dir, follower) = start_follower().await;
        halt_state_machine(&follower).await;
        let node = follower.service.node();
        let reason = node.snapshot().await.unwrap_err().to_string();
        assert!(
            reason.contains("halted at entry 11") && reason.contains("injected panic"),
            "{reason}"
        );
        let text_before = follower.text();
        assert_eq!(
            follower.install(&RemoteSnapshot::new(20, "twenty"), 1).await,
            install_success(1)
        );
        for (prev, text) in [(20, Some("!")), (21, None)] {
            let prev = LogId::new(LogIndex(prev), Term(1));
            let response = follower.transport.send_request(append(PEERS[0], 1, prev, text)).await;
            assert!(
                matches!(response, Ok(RaftResponse::AppendEntries(response)) if response.success)
            );
        }
        let status = node.watch().until(|status| status.committed.0 == 21).await.unwrap();
        assert_eq!((status.snapshot.index.0, status.applied.0), (20, 10));
        assert_eq!(status.halted.map(|halted| halted.index.0), Some(11));
        assert_eq!(follower.text(), text_before);

        follower.service.shutdown().await.unwrap();
        let follower = Follower::start(dir.path()).await;
        assert_eq!(follower.text(), "twenty");
        follower.assert_is_follower_with_snapshot_at(20);
    });
}

// SOFAJRaft: FSMCallerTest.testOnSnapshotLoadFSMError
#[test]
fn snapshot_load_failure_halts_state_machine() {
    in_virtual_time(async {
        let (_dir, follower) = start_follower().await;
        let mut snapshot = RemoteSnapshot::new(10, "");
        snapshot.table.files.clear();
        snapshot.add("state", b"\xff");
        assert_eq!(
            follower.install(&snapshot, 1).await,
            install_success(1),
            "the install must succeed although loading fails"
        );
        let halted = follower.service.node().status().halted.unwrap();
        assert_eq!(halted.index.0, 10);
        assert!(halted.reason.message().contains("cannot load the snapshot up to"), "{halted:?}");
        assert_eq!(
            follower.install(&RemoteSnapshot::new(20, "twenty"), 1).await,
            install_success(1)
        );
        assert_eq!(
            follower.service.node().status().halted,
            Some(halted),
            "the node must stay halted until it restarts"
        );
    });
}

#[test]
fn local_files_are_reused_unless_corrupt() {
    in_virtual_time(async {
        let (dir, follower) = start_follower().await;
        let snapshot = |index, text| {
            let mut snapshot = RemoteSnapshot::new(index, text);
            snapshot.add("common", &[7; 500]);
            // A file that ends with the CRC-32 of its preceding content always has the same overall
            // CRC-32. `self_checksummed` is such a file. Its content differs between snapshots, so
            // it must not be reused although its checksum matches.
            let (body, mut self_checksummed) = (index.to_be_bytes(), index.to_be_bytes().to_vec());
            self_checksummed.extend(FileChecksum::from_reader(&body[..]).unwrap().1.to_le_bytes());
            snapshot.add("self_checksummed", &self_checksummed);
            snapshot
        };
        let requested_files = Arc::new(Mutex::new(Vec::new()));
        for (index, text, expected_files) in [
            (10_u64, "ten", &["state", "common", "self_checksummed"][..]),
            (20, "twenty", &["state", "self_checksummed"]),
            (30, "twenty", &["self_checksummed"]),
            (40, "forty", &["state", "common", "self_checksummed"]),
        ] {
            let (snapshot, names) = (snapshot(index, text), Arc::clone(&requested_files));
            let request = snapshot.request(PEERS[0], 1);
            follower.transport.set_handler(move |to, request| {
                let RaftRequest::GetFile(get) = request else {
                    return ready(Err(not_connected(to)));
                };
                names.lock().unwrap().push(get.name.clone());
                ready(snapshot.serve_chunk(&get))
            });
            assert_eq!(follower.transport.send_request(request).await, install_success(1));
            let names = std::mem::take(&mut *requested_files.lock().unwrap());
            assert_eq!(names, [&[TABLE_NAME], expected_files].concat(), "{index}");
            // Corrupt the local copy, so that the next install must download it again.
            if index == 30 {
                let common = dir.path().join("snapshot/1-scripted/snapshot_30/common");
                std::fs::write(common, [8; 500]).unwrap();
            }
        }
        let common =
            std::fs::read(dir.path().join("snapshot/1-scripted/snapshot_40/common")).unwrap();
        assert_eq!(common, [7; 500]);
    });
}

/// Acts as a leader that serves every file except `withheld_file`. Returns the names of the
/// requested files.
fn serve_all_files_except(
    follower: &Follower,
    withheld_file: &'static str,
    snapshot: &RemoteSnapshot,
) -> Arc<Mutex<Vec<String>>> {
    let (requested_files, snapshot) = (Arc::new(Mutex::new(Vec::new())), snapshot.clone());
    let names = Arc::clone(&requested_files);
    follower.transport.set_handler(move |to, request| {
        let RaftRequest::GetFile(get) = request else { return ready(Err(not_connected(to))) };
        names.lock().unwrap().push(get.name.clone());
        if get.name == withheld_file {
            Box::pin(std::future::pending())
        } else {
            ready(snapshot.serve_chunk(&get))
        }
    });
    requested_files
}

#[test]
fn interrupted_download_keeps_completed_files() {
    for should_restart in [false, true] {
        in_virtual_time(async {
            let (dir, mut follower) = start_follower().await;
            let snapshot = |index, text| {
                let mut snapshot = RemoteSnapshot::new(index, text);
                for name in ["one", "two"] {
                    snapshot.add(name, name.repeat(100).as_bytes());
                }
                snapshot
            };
            let (older, newer) = (snapshot(10, "ten"), snapshot(20, "twenty"));
            let requested_files = serve_all_files_except(&follower, "two", &older);
            let first = follower.transport.send_request(older.request(PEERS[0], 1));
            while requested_files.lock().unwrap().last().is_none_or(|name| name != "two") {
                sleep_ms(1).await;
            }
            if should_restart {
                follower.service.shutdown().await.unwrap();
                follower = Follower::start(dir.path()).await;
            }
            // Without a restart, the old download is still running. The new leader's first request
            // then cancels that download and fails, so the request must be retried. The empty name
            // means that no file is withheld.
            let requested_files = serve_all_files_except(&follower, "", &newer);
            let response = follower.transport.send_request(newer.request(PEERS[2], 2)).await;
            assert_eq!(response.is_ok(), should_restart, "{response:?}");
            first.await.unwrap_err();
            assert_eq!(
                follower.transport.send_request(newer.request(PEERS[2], 2)).await,
                install_success(2)
            );
            assert_eq!(*requested_files.lock().unwrap(), [TABLE_NAME, "state", "two"]);
            follower.assert_is_follower_with_snapshot_at(20);
        });
    }
}

/// A SOFAJRaft server rejects requests with bolt status 4 (`SERVER_THREADPOOL_BUSY`) when its
/// queues are full.
#[test]
fn download_retries_while_leader_is_busy() {
    in_virtual_time(async {
        let (_dir, follower) = start_follower().await;
        let snapshot = RemoteSnapshot::new(10, "ten");
        let (files, rejections) = (snapshot.clone(), AtomicU32::new(0));
        follower.transport.set_handler(move |to, request| match request {
            RaftRequest::GetFile(get) if get.name == TABLE_NAME => ready(files.serve_chunk(&get)),
            RaftRequest::GetFile(_) if rejections.fetch_add(1, Ordering::SeqCst) < 2 => {
                let message = "the server responded with bolt status 4";
                ready(Err(RpcError::Remote(Status::new(RaftError::EINTERNAL, message))))
            }
            RaftRequest::GetFile(get) => ready(files.serve_chunk(&get)),
            _ => ready(Err(not_connected(to))),
        });
        assert_eq!(
            follower.transport.send_request(snapshot.request(PEERS[0], 1)).await,
            install_success(1)
        );
    });
}

/// A SOFAJRaft leader omits file lengths, and sends short chunks when throttled.
#[test]
fn downloads_files_of_unknown_length() {
    in_virtual_time(async {
        let (_dir, follower) = start_follower().await;
        for (index, len) in [(10, 0), (20, 1024), (30, 65_536), (40, 65_537)] {
            let text: String = ('a'..='z').cycle().take(len).collect();
            let mut snapshot = RemoteSnapshot::new(index, &text);
            snapshot.table.files[0].size_and_crc = None;
            let (files, responses) = (snapshot.clone(), AtomicU32::new(0));
            follower.transport.set_handler(move |to, request| {
                let RaftRequest::GetFile(mut get) = request else {
                    return ready(Err(not_connected(to)));
                };
                // Simulate throttling by shortening every seventh chunk.
                if get.name != TABLE_NAME && responses.fetch_add(1, Ordering::SeqCst) % 7 == 5 {
                    get.count /= 3;
                }
                ready(files.serve_chunk(&get))
            });
            assert_eq!(
                follower.transport.send_request(snapshot.request(PEERS[0], 1)).await,
                install_success(1)
            );
            assert!(follower.text() == text, "{len} bytes");
        }
    });
}

/// The link to the leader is slow and carries one chunk at a time. If the follower requested all
/// chunks at once, the last requests would time out and fail the download.
#[test]
fn download_limits_chunks_in_flight() {
    in_virtual_time(async {
        let (_dir, follower) = start_follower().await;
        let snapshot = RemoteSnapshot::new(10, &"x".repeat(64 << 10));
        let (files, link) = (snapshot.clone(), Arc::new(Semaphore::new(1)));
        let (in_flight, max_in_flight) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
        let shared_max = Arc::clone(&max_in_flight);
        follower.transport.set_handler(move |to, request| {
            let RaftRequest::GetFile(get) = request else { return ready(Err(not_connected(to))) };
            let (response, link, in_flight) =
                (files.serve_chunk(&get), Arc::clone(&link), Arc::clone(&in_flight));
            max_in_flight.fetch_max(in_flight.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            Box::pin(async move {
                let permit = link.acquire().await.unwrap();
                sleep_ms(60).await;
                drop(permit);
                in_flight.fetch_sub(1, Ordering::SeqCst);
                response
            })
        });
        assert_eq!(
            follower.transport.send_request(snapshot.request(PEERS[0], 1)).await,
            install_success(1)
        );
        let max_in_flight = shared_max.load(Ordering::SeqCst);
        assert!((5..20).contains(&max_in_flight), "{max_in_flight} chunks were in flight");
    });
}
