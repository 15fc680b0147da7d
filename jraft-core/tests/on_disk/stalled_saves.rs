//! The repair of a wiped member while the leader's `SaveSnapshot` is blocked.

use jraft_core::internal::NodeExt;
use jraft_core::status::ProblemKind;
use jraft_core::{Node, Runtime};

use super::*;
use crate::support::faults;
use crate::support::{blocking_runtime, in_virtual_time, make_leader};

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    InMemory,
    Streamed,
}

struct Member {
    node: Node,
    database: Database,
    _service: Box<dyn Send>,
}

async fn start(runtime: &Runtime, kind: Kind, i: usize, conf: &str) -> Member {
    let database = Database::default();
    database.lock().is_in_memory = kind == Kind::InMemory;
    let builder = RaftGroupService::builder("sum", PEERS[i]).runtime(runtime).initial_conf(conf);
    let builder = builder.in_memory().configure(|options| options.raft.log_retention_bytes = 0);
    if kind == Kind::Streamed {
        let service = database.start_member(builder).await.unwrap();
        return Member { node: service.node().clone(), database, _service: Box::new(service) };
    }
    let service = builder.start(database.machine()).await.unwrap();
    Member { node: service.node().clone(), database, _service: Box::new(service) }
}

async fn check_repair_despite_stalled_save(kind: Kind) {
    let runtime = blocking_runtime();
    let mut members = Vec::new();
    for i in ALL {
        members.push(start(&runtime, kind, i, &PEERS[..3].join(",")).await);
    }
    make_leader(B, |i| &members[i].node).await;
    sleep_ms(2000).await;
    members[A].node.snapshot().await.unwrap();
    members[A].node.keep_backup_for(std::time::Duration::ZERO);
    // The new term adds an entry after that snapshot.
    make_leader(A, |i| &members[i].node).await;
    sleep_ms(2000).await;

    let stall = members[A].database.stall("save");
    members.pop();
    sleep_ms(2000).await;
    let wiped = start(&runtime, kind, C, "").await;
    sleep_ms(25_000).await;
    assert!(!wiped.node.report().is_ready() && members[A].database.lock().stall.is_none());

    sleep_ms(20_000).await;
    let warnings = || faults(&members[A].node, ProblemKind::SaveStalled);
    assert!(warnings().contains("saving a snapshot has made no progress"), "{}", warnings());
    assert!(wiped.node.report().is_ready(), "{:?}", wiped.node.report());
    // Only the state in memory has an older snapshot to send.
    assert_eq!(members[A].node.is_leader(), kind == Kind::InMemory);

    drop(stall);
    wait_until(|| warnings().is_empty()).await;
}

#[test]
fn stalled_save_is_named_and_older_snapshot_is_sent() {
    in_virtual_time(check_repair_despite_stalled_save(Kind::InMemory));
}

#[test]
fn stalled_export_is_named_and_next_leader_repairs() {
    in_virtual_time(check_repair_despite_stalled_save(Kind::Streamed));
}
