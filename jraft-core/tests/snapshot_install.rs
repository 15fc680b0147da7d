//! InstallSnapshot on a follower: repeated, concurrent and superseded requests.
#![cfg(feature = "wal")]

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use crate::support::follower::{BAD, Follower, answered, installed};
use crate::support::scripted_transport::{RemoteSnapshot, not_connected};
use crate::support::{PEERS, tick, within};
use jraft_core::env::{BoxFuture, ready};
use jraft_core::rpc::RpcError;
use jraft_core::rpc::message::{
    AppendEntriesRequest, AppendEntriesResponse, AppendKind, EntryBatch, RaftRequest, RaftResponse,
};
use jraft_core::snapshot::{FileChecksum, TABLE_NAME, sha256};
use jraft_core::storage::{LogEntry, LogId, LogIndex, Term};
use jraft_core::{RaftError, Status};
use tokio::sync::Semaphore;

/// A leader that serves file chunks only when the test permits.
struct Slow {
    /// Permits for file chunks.
    parts: Arc<Semaphore>,
    /// The number of times the table was sent.
    tables: Arc<AtomicU32>,
}

impl Slow {
    fn new(follower: &Follower, offer: &RemoteSnapshot) -> Self {
        let (parts, tables) = (Arc::new(Semaphore::new(0)), Arc::new(AtomicU32::new(0)));
        let slow = Self { parts: Arc::clone(&parts), tables: Arc::clone(&tables) };
        let offer = offer.clone();
        follower.leader.set_handler(move |to, request| {
            let RaftRequest::GetFile(get) = request else { return ready(Err(not_connected(to))) };
            let (parts, response) = (Arc::clone(&parts), offer.part(&get));
            if get.name == TABLE_NAME {
                tables.fetch_add(1, Ordering::SeqCst);
                return ready(response);
            }
            Box::pin(async move {
                parts.acquire().await.unwrap().forget();
                response
            })
        });
        slow
    }

    fn resume(&self) {
        self.parts.add_permits(1000);
    }
}

async fn follower() -> (tempfile::TempDir, Follower) {
    let dir = tempfile::tempdir().unwrap();
    let follower = Follower::start(dir.path()).await;
    (dir, follower)
}

/// Starts an installation and waits until the follower has the table and is waiting for files. The
/// last value returned is the pending response.
async fn fetching(
    follower: &Follower,
    offer: &RemoteSnapshot,
) -> (Slow, BoxFuture<'static, Result<RaftResponse, Status>>) {
    let slow = Slow::new(follower, offer);
    let response = follower.leader.send_request(offer.request(PEERS[0], 1));
    while slow.tables.load(Ordering::SeqCst) == 0 {
        tick(1).await;
    }
    (slow, response)
}

fn assert_rejected(response: Result<RaftResponse, Status>, error: RaftError, text: &str) {
    let status = response.expect_err(text);
    assert_eq!((status.error(), status.message()), (error, text));
}

/// Returns AppendEntries with one entry, or a heartbeat if `text` is `None`.
fn append(leader: &str, term: u64, prev: LogId, text: Option<&'static str>) -> RaftRequest {
    let entry = |text: &'static str| {
        LogEntry::data(LogId::new(prev.index.next(), Term(term)), text.as_bytes().into())
    };
    let kind = if text.is_some() { AppendKind::Entries } else { AppendKind::Heartbeat };
    RaftRequest::AppendEntries(AppendEntriesRequest {
        cluster_id: Default::default(),
        group: "by-hand".parse().unwrap(),
        server: leader.parse().unwrap(),
        peer: PEERS[1].parse().unwrap(),
        term: Term(term),
        prev,
        committed: prev.index,
        kind,
        entries: EntryBatch::new(text.map(entry).into_iter().collect()),
        lease: None,
        versions: Default::default(),
    })
}

#[test]
fn repeated_install_request_replaces_the_first() {
    within(async {
        let (_dir, follower) = follower().await;
        let offer = RemoteSnapshot::of(10, "ten");
        let (slow, first) = fetching(&follower, &offer).await;
        let second = follower.leader.send_request(offer.request(PEERS[0], 1));
        assert_rejected(
            first.await,
            RaftError::EINTR,
            "Interrupted by the retry InstallSnapshotRequest",
        );
        slow.resume();
        assert_eq!(second.await, installed(1));
        assert_eq!((slow.tables.load(Ordering::SeqCst), &*follower.text()), (1, "ten"));
        follower.assert_follows_with_snapshot(10);
        // The leader retries because the response was lost.
        assert_eq!(follower.leader.send_request(offer.request(PEERS[0], 1)).await, installed(1));
        let older = RemoteSnapshot::of(5, "five");
        assert_eq!(follower.leader.send_request(older.request(PEERS[0], 1)).await, installed(1));
        assert_eq!(slow.tables.load(Ordering::SeqCst), 1);
    });
}

/// The snapshot predates the node's addition to the group.
#[test]
fn a_snapshot_may_come_from_a_group_without_the_node() {
    within(async {
        let (_dir, follower) = follower().await;
        let mut offer = RemoteSnapshot::of(10, "ten");
        offer.table.last.conf = "a:1,c:1".parse().unwrap();
        assert_eq!(follower.install(&offer, 1).await, installed(1));
        assert_eq!(follower.service.node().status().conf, offer.table.last.conf);
        assert_eq!(follower.install(&RemoteSnapshot::of(20, "twenty"), 1).await, installed(1));
        assert!(follower.service.node().status().conf.contains(&PEERS[1].parse().unwrap()));
    });
}

#[test]
fn newer_snapshot_cancels_older_download() {
    within(async {
        let (_dir, follower) = follower().await;
        let (old, new) = (RemoteSnapshot::of(10, "ten"), RemoteSnapshot::of(20, "twenty"));
        let (_, first) = fetching(&follower, &old).await;
        let older = RemoteSnapshot::of(5, "five").request(PEERS[0], 1);
        let newer = "A newer snapshot is under installing";
        assert_rejected(follower.leader.send_request(older).await, RaftError::EINVAL, newer);
        let second = follower.leader.send_request(new.request(PEERS[0], 1)).await;
        assert_rejected(second, RaftError::EBUSY, "Is loading another snapshot.");
        assert_rejected(first.await, RaftError::ECANCELED, "Cancel the copier manually.");
        assert_eq!(follower.install(&new, 1).await, installed(1));
        follower.assert_follows_with_snapshot(20);
    });
}

#[test]
fn new_leader_cancels_download_from_old_leader() {
    within(async {
        let (_dir, follower) = follower().await;
        let offer = RemoteSnapshot::of(10, "ten");
        let (_, first) = fetching(&follower, &offer).await;
        let stale = offer.request(PEERS[0], 1);
        let none = LogId::new(LogIndex(0), Term(0));
        let heard = follower.leader.send_request(append(PEERS[2], 2, none, None)).await;
        assert!(matches!(heard, Ok(RaftResponse::AppendEntries(response)) if response.success));
        assert_rejected(first.await, RaftError::ECANCELED, "Cancel the copier manually.");
        assert_eq!(follower.leader.send_request(stale).await, answered(2, false));
        // Two leaders in one term: both must step down.
        assert_eq!(
            follower.leader.send_request(offer.request(PEERS[0], 2)).await,
            answered(3, false)
        );
        assert_eq!(follower.install(&offer, 3).await, installed(3));
        follower.assert_follows_with_snapshot(10);
    });
}

#[test]
fn handles_install_request_during_snapshot_load() {
    within(async {
        let (_dir, follower) = follower().await;
        let held = follower.machine.loads.close();
        let (old, new) = (RemoteSnapshot::of(10, "ten"), RemoteSnapshot::of(20, "twenty"));
        let slow = Slow::new(&follower, &old);
        slow.resume();
        let first = follower.leader.send_request(old.request(PEERS[0], 1));
        while follower.service.node().status().snapshot.index.0 != 10 {
            tick(1).await;
        }
        // The snapshot is already persisted, so the request succeeds.
        assert_eq!(follower.leader.send_request(old.request(PEERS[0], 1)).await, installed(1));
        let newer = follower.leader.send_request(new.request(PEERS[0], 1)).await;
        assert_rejected(newer, RaftError::EBUSY, "Is loading another snapshot.");
        assert_eq!(follower.text(), "");
        drop(held);
        assert_eq!(first.await, installed(1));
        assert_eq!(follower.install(&new, 1).await, installed(1));
        assert_eq!(follower.text(), "twenty");
    });
}

#[test]
fn a_node_that_saves_a_snapshot_installs_none() {
    within(async {
        let (dir, follower) = follower().await;
        let old = RemoteSnapshot::of(10, "ten");
        assert_eq!(follower.install(&old, 1).await, installed(1));
        let last = old.table.last.id;
        let next = LogId::new(last.index.next(), Term(1));
        for request in [append(PEERS[0], 1, last, Some("!")), append(PEERS[0], 1, next, None)] {
            let response = follower.leader.send_request(request).await;
            let fits = AppendEntriesResponse {
                term: Term(1),
                success: true,
                last_log_index: None,
                incarnation: 0,
                lease: 0,
                report: Default::default(),
            };
            let Ok(RaftResponse::AppendEntries(response)) = response else {
                panic!("{response:?}")
            };
            assert_eq!(
                AppendEntriesResponse {
                    last_log_index: None,
                    incarnation: 0,
                    report: Default::default(),
                    ..response
                },
                fits
            );
        }
        follower.service.node().watch().until(|status| status.applied == next.index).await;
        let (held, new) = (follower.machine.saves.close(), RemoteSnapshot::of(20, "twenty"));
        let meanwhile = async {
            while follower.service.node().status().snapshot_progress.is_none() {
                tick(1).await;
            }
            let busy = follower.install(&new, 1).await;
            assert_rejected(busy, RaftError::EBUSY, "Node is saving snapshot.");
            drop(held);
        };
        let (saved, ()) = tokio::join!(follower.service.node().snapshot(), meanwhile);
        assert_eq!(saved, Ok(next));
        assert_eq!(follower.text(), "ten!");
        let table = format!("snapshot/snapshot_{}/{TABLE_NAME}", next.index);
        let table = std::fs::read(dir.path().join(table)).unwrap();
        let sum = sha256(|to| to.write_all(b"ten!")).unwrap();
        assert!(
            table.windows(sum.len()).any(|part| part == sum),
            "the table contains the file's digest"
        );
        assert_eq!(follower.install(&new, 1).await, installed(1));
        follower.assert_follows_with_snapshot(20);
    });
}

/// Halts a follower whose snapshot ends at 10 by sending a bad entry and a good one. Returns the ID
/// of the last entry.
async fn halted(follower: &Follower) -> LogId {
    let old = RemoteSnapshot::of(10, "ten");
    assert_eq!(follower.install(&old, 1).await, installed(1));
    let mut last = old.table.last.id;
    for text in [Some(BAD), Some("!"), None] {
        let response = follower.leader.send_request(append(PEERS[0], 1, last, text)).await;
        assert!(matches!(response, Ok(RaftResponse::AppendEntries(response)) if response.success));
        last.index.0 += u64::from(text.is_some());
    }
    let mut watch = follower.service.node().watch();
    let status = watch.until(|status| status.halted.is_some()).await;
    assert_eq!((status.halted.unwrap().index.0, status.applied.0), (11, 10));
    last
}

#[test]
fn a_halted_node_stores_a_snapshot_and_replicates_but_loads_it_only_after_a_restart() {
    within(async {
        let (dir, follower) = follower().await;
        halted(&follower).await;
        let node = follower.service.node();
        let reason = node.snapshot().await.unwrap_err().to_string();
        assert!(
            reason.contains("halted at entry 11") && reason.contains("told to panic"),
            "{reason}"
        );
        let before = follower.text();
        assert_eq!(follower.install(&RemoteSnapshot::of(20, "twenty"), 1).await, installed(1));
        for (prev, text) in [(20, Some("!")), (21, None)] {
            let prev = LogId::new(LogIndex(prev), Term(1));
            let response = follower.leader.send_request(append(PEERS[0], 1, prev, text)).await;
            assert!(
                matches!(response, Ok(RaftResponse::AppendEntries(response)) if response.success)
            );
        }
        let status = node.watch().until(|status| status.committed.0 == 21).await;
        assert_eq!((status.snapshot.index.0, status.applied.0), (20, 10));
        assert_eq!(status.halted.map(|halted| halted.index.0), Some(11));
        assert_eq!(follower.text(), before);

        follower.service.shutdown().await;
        let follower = Follower::start(dir.path()).await;
        assert_eq!(follower.text(), "twenty");
        follower.assert_follows_with_snapshot(20);
    });
}

#[test]
fn snapshot_load_failure_halts_the_state_machine() {
    within(async {
        let (_dir, follower) = follower().await;
        let mut offer = RemoteSnapshot::of(10, "");
        offer.table.files.clear();
        offer.add("state", b"\xff");
        assert_eq!(follower.install(&offer, 1).await, installed(1), "the node has it");
        let halted = follower.service.node().status().halted.unwrap();
        assert_eq!(halted.index.0, 10);
        assert!(halted.reason.message().contains("cannot load the snapshot up to"), "{halted:?}");
        assert_eq!(follower.install(&RemoteSnapshot::of(20, "twenty"), 1).await, installed(1));
        assert_eq!(follower.service.node().status().halted, Some(halted), "until a restart");
    });
}

#[test]
fn local_files_are_reused_unless_corrupt() {
    within(async {
        let (dir, follower) = follower().await;
        let offer = |index, text| {
            let mut offer = RemoteSnapshot::of(index, text);
            offer.add("common", &[7; 500]);
            // All files that end with their own CRC-32 have the same CRC-32.
            let (body, mut summed) = (index.to_be_bytes(), index.to_be_bytes().to_vec());
            summed.extend(FileChecksum::from_reader(&body[..]).unwrap().1.to_le_bytes());
            offer.add("summed", &summed);
            offer
        };
        let asked = Arc::new(Mutex::new(Vec::new()));
        for (index, text, fetched) in [
            (10_u64, "ten", &["state", "common", "summed"][..]),
            (20, "twenty", &["state", "summed"]),
            (30, "twenty", &["summed"]),
            (40, "forty", &["state", "common", "summed"]),
        ] {
            let (offer, names) = (offer(index, text), Arc::clone(&asked));
            let request = offer.request(PEERS[0], 1);
            follower.leader.set_handler(move |to, request| {
                let RaftRequest::GetFile(get) = request else {
                    return ready(Err(not_connected(to)));
                };
                names.lock().unwrap().push(get.name.clone());
                ready(offer.part(&get))
            });
            assert_eq!(follower.leader.send_request(request).await, installed(1));
            let names = std::mem::take(&mut *asked.lock().unwrap());
            assert_eq!(names, [&[TABLE_NAME], fetched].concat(), "{index}");
            if index == 30 {
                let common = dir.path().join("snapshot/snapshot_30/common");
                std::fs::write(common, [8; 500]).unwrap();
            }
        }
        let common = std::fs::read(dir.path().join("snapshot/snapshot_40/common")).unwrap();
        assert_eq!(common, [7; 500]);
    });
}

/// Acts as a leader that withholds one file. Returns the names of the requested files.
fn sends_all_but(
    follower: &Follower,
    never: &'static str,
    offer: &RemoteSnapshot,
) -> Arc<Mutex<Vec<String>>> {
    let (asked, offer) = (Arc::new(Mutex::new(Vec::new())), offer.clone());
    let names = Arc::clone(&asked);
    follower.leader.set_handler(move |to, request| {
        let RaftRequest::GetFile(get) = request else { return ready(Err(not_connected(to))) };
        names.lock().unwrap().push(get.name.clone());
        if get.name == never { Box::pin(std::future::pending()) } else { ready(offer.part(&get)) }
    });
    asked
}

#[test]
fn files_of_an_interrupted_fetch_are_not_fetched_again() {
    for restarts in [false, true] {
        within(async {
            let (dir, mut follower) = follower().await;
            let offer = |index, text| {
                let mut offer = RemoteSnapshot::of(index, text);
                for name in ["one", "two"] {
                    offer.add(name, name.repeat(100).as_bytes());
                }
                offer
            };
            let (older, newer) = (offer(10, "ten"), offer(20, "twenty"));
            let asked = sends_all_but(&follower, "two", &older);
            let first = follower.leader.send_request(older.request(PEERS[0], 1));
            while asked.lock().unwrap().last().is_none_or(|name| name != "two") {
                tick(1).await;
            }
            if restarts {
                follower.service.shutdown().await;
                follower = Follower::start(dir.path()).await;
            }
            // The first request from a new leader cancels any previous download.
            let asked = sends_all_but(&follower, "", &newer);
            let ended = follower.leader.send_request(newer.request(PEERS[2], 2)).await;
            assert_eq!(ended.is_ok(), restarts, "{ended:?}");
            first.await.unwrap_err();
            assert_eq!(
                follower.leader.send_request(newer.request(PEERS[2], 2)).await,
                installed(2)
            );
            assert_eq!(*asked.lock().unwrap(), [TABLE_NAME, "state", "two"]);
            follower.assert_follows_with_snapshot(20);
        });
    }
}

/// A SOFAJRaft server rejects requests when its queues are full.
#[test]
fn download_retries_while_leader_is_busy() {
    within(async {
        let (_dir, follower) = follower().await;
        let offer = RemoteSnapshot::of(10, "ten");
        let (files, refusals) = (offer.clone(), AtomicU32::new(0));
        follower.leader.set_handler(move |to, request| match request {
            RaftRequest::GetFile(get) if get.name == TABLE_NAME => ready(files.part(&get)),
            RaftRequest::GetFile(_) if refusals.fetch_add(1, Ordering::SeqCst) < 2 => {
                let busy = "the server answered with bolt status 4";
                ready(Err(RpcError::Remote(Status::new(RaftError::EINTERNAL, busy))))
            }
            RaftRequest::GetFile(get) => ready(files.part(&get)),
            _ => ready(Err(not_connected(to))),
        });
        assert_eq!(follower.leader.send_request(offer.request(PEERS[0], 1)).await, installed(1));
    });
}

/// A SOFAJRaft leader omits file lengths, and sends short chunks when throttled.
#[test]
fn downloads_files_of_unknown_length() {
    within(async {
        let (_dir, follower) = follower().await;
        for (index, len) in [(10, 0), (20, 1024), (30, 65_536), (40, 65_537)] {
            let text: String = ('a'..='z').cycle().take(len).collect();
            let mut offer = RemoteSnapshot::of(index, &text);
            offer.table.files[0].size_and_crc = None;
            let (files, responses) = (offer.clone(), AtomicU32::new(0));
            follower.leader.set_handler(move |to, request| {
                let RaftRequest::GetFile(mut get) = request else {
                    return ready(Err(not_connected(to)));
                };
                if get.name != TABLE_NAME && responses.fetch_add(1, Ordering::SeqCst) % 7 == 5 {
                    get.count /= 3;
                }
                ready(files.part(&get))
            });
            assert_eq!(
                follower.leader.send_request(offer.request(PEERS[0], 1)).await,
                installed(1)
            );
            assert!(follower.text() == text, "{len} bytes");
        }
    });
}

/// Without the limit, the last of many chunks would time out and fail the download.
#[test]
fn download_limits_chunks_in_flight() {
    within(async {
        let (_dir, follower) = follower().await;
        let offer = RemoteSnapshot::of(10, &"x".repeat(64 << 10));
        let (files, link) = (offer.clone(), Arc::new(Semaphore::new(1)));
        let (open, most) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
        let seen = Arc::clone(&most);
        follower.leader.set_handler(move |to, request| {
            let RaftRequest::GetFile(get) = request else { return ready(Err(not_connected(to))) };
            let (response, link, open) = (files.part(&get), Arc::clone(&link), Arc::clone(&open));
            most.fetch_max(open.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            Box::pin(async move {
                let passes = link.acquire().await.unwrap();
                tick(60).await;
                drop(passes);
                open.fetch_sub(1, Ordering::SeqCst);
                response
            })
        });
        assert_eq!(follower.leader.send_request(offer.request(PEERS[0], 1)).await, installed(1));
        let most = seen.load(Ordering::SeqCst);
        assert!((5..20).contains(&most), "{most} chunks were in flight");
    });
}
