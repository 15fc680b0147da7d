//! The start methods write different log entries and snapshots, so a node accepts only the data and
//! the leaders of its own.
#![cfg(all(feature = "wal", feature = "bolt"))]

use std::path::Path;

use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::{ApplyError, Entries, Node, RaftGroupBuilder, StartError, StateMachine};
use jraft_rpc::internal::PipeNet;

use crate::recovery::named_builder;
use crate::support::counter::Counter;
use crate::support::{TEST_TIMEOUT, copy_dir, in_virtual_time, sleep_ms};

const METHODS: [&str; 2] = ["start", "start_app"];

/// Accepts any command and any snapshot, so only the library can detect a mistake.
struct Lenient;

impl StateMachine for Lenient {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        entries.for_each(drop);
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        Some(SaveSnapshot::new(|writer| Ok(writer.write("state", b"")?)))
    }

    fn on_snapshot_load(&mut self, _: &SnapshotReader) -> Result<(), ApplyError> {
        Ok(())
    }
}

/// A started node, and the future that shuts its service down.
struct Started(Node, futures_util::future::LocalBoxFuture<'static, ()>);

async fn start(builder: RaftGroupBuilder, method: &str) -> Result<Started, StartError> {
    fn erase<H: 'static>(service: jraft_core::RaftGroupService<H>) -> Started {
        Started(service.node().clone(), Box::pin(async move { service.shutdown().await.unwrap() }))
    }
    match method {
        "start" => builder.start(Lenient).await.map(erase),
        _ => builder.start_app(Counter::default()).await.map(erase),
    }
}

fn single_voter(net: &PipeNet, dir: &Path) -> RaftGroupBuilder {
    named_builder("g", net, "a:1", "a:1", dir)
}

/// Starts a single voter, and waits until it has applied a data entry.
async fn start_with_data(net: &PipeNet, dir: &Path, method: &str) -> Started {
    let started = start(single_voter(net, dir), method).await.unwrap();
    // A forwarding group appends an entry with its versions by itself.
    sleep_ms(1000).await;
    if method == "start" {
        started.0.propose::<()>("command").await.unwrap();
    }
    started
}

fn others(method: &str) -> impl Iterator<Item = &'static str> {
    METHODS.into_iter().filter(move |other| *other != method)
}

#[track_caller]
fn assert_refused(result: Result<Started, StartError>, right_method: &str) {
    let error = result.err().expect("the start must fail").to_string();
    assert!(error.contains(&format!("start it with `{right_method}`")), "{error}");
}

#[test]
fn refuses_data_directory_of_other_start_method() {
    for right in METHODS {
        in_virtual_time(async {
            let (net, dir) = (PipeNet::new(), tempfile::tempdir().unwrap());
            let mut started = start_with_data(&net, dir.path(), right).await;
            // The directory has a snapshot only in the second round.
            for _ in 0..2 {
                let term = started.0.status().term;
                started.1.await;
                for wrong in others(right) {
                    assert_refused(start(single_voter(&net, dir.path()), wrong).await, right);
                }
                started = start_with_data(&net, dir.path(), right).await;
                assert_eq!(started.0.status().term, term.next());
                started.0.snapshot().await.unwrap();
            }
            started.1.await;
        });
    }
}

#[test]
fn refuses_backup_of_other_start_method() {
    for right in METHODS {
        in_virtual_time(async {
            let (net, root) = (PipeNet::new(), tempfile::tempdir().unwrap());
            let [old, backup] = ["old", "backup"].map(|name| root.path().join(name));
            let started = start_with_data(&net, &old, right).await;
            let index = started.0.snapshot().await.unwrap().index;
            copy_dir(&old.join(format!("snapshot/1-g/snapshot_{index}")), &backup);
            started.1.await;
            for wrong in others(right) {
                let restore = || single_voter(&net, &root.path().join(wrong));
                assert_refused(start(restore().recover_from(&backup), wrong).await, right);
                let restored = start(restore().recover_from(&backup), right).await.unwrap();
                restored.0.wait_for_leader(TEST_TIMEOUT).await.unwrap();
                restored.1.await;
            }
        });
    }
}

#[test]
fn new_member_with_other_start_method_accepts_no_entries() {
    for right in METHODS {
        in_virtual_time(async {
            let (net, root) = (PipeNet::new(), tempfile::tempdir().unwrap());
            let dir = root.path().join("a");
            start_with_data(&net, &dir, right).await.1.await;
            let leader = start(named_builder("g", &net, "a:1", "", &dir), right).await.unwrap();
            sleep_ms(1000).await;
            let joiner = || named_builder("g", &net, "b:1", "", &root.path().join("b"));
            let advice = format!("the group was started with `{right}`");
            for wrong in others(right) {
                let member = start(joiner(), wrong).await.unwrap();
                let error = leader.0.add_peer(member.0.id().clone()).await.unwrap_err();
                assert!(error.to_string().contains(&advice), "{error}");
                assert_eq!(member.0.status().last_log.index.0, 0);
                member.1.await;
            }
            let member = start(joiner(), right).await.unwrap();
            leader.0.add_peer(member.0.id().clone()).await.unwrap();
            member.1.await;
            leader.1.await;
        });
    }
}

/// The member may win the first election, and then has a configuration entry in its log.
#[test]
fn initial_member_with_other_start_method_reports_it_and_can_be_restarted() {
    for wrong_member in 0..2 {
        in_virtual_time(async {
            let (net, root) = (PipeNet::new(), tempfile::tempdir().unwrap());
            let builder = |i: usize| {
                let dir = root.path().join(i.to_string());
                named_builder("g", &net, ["a:1", "b:1"][i], "a:1,b:1", &dir)
            };
            let right = start(builder(1 - wrong_member), "start_app").await.unwrap();
            let wrong = start(builder(wrong_member), "start").await.unwrap();
            sleep_ms(5000).await;
            let faults = [&right, &wrong].map(|started| started.0.report().faults);
            let warnings = format!("{faults:?}");
            assert!(warnings.contains("the group was started with"), "{warnings}");
            wrong.1.await;
            let restarted = start(builder(wrong_member), "start_app").await.unwrap();
            restarted.0.watch().until(|status| status.applied.0 > 1).await.unwrap();
            restarted.1.await;
            right.1.await;
        });
    }
}
