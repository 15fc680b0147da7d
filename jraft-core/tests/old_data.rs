//! Data written by an early version of this library, whose commands had no request IDs or
//! timestamps, and whose data directory had format 1.
//!
//! `old_data` is the data directory of a leader that ran the state machine below. Two commands were
//! proposed on the leader and three were forwarded by a learner. The snapshot covers the first two;
//! the log contains all five.
#![cfg(all(feature = "wal", feature = "app"))]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::support::scripted_transport::ScriptedTransport;
use crate::support::{TEST_TIMEOUT, copy_dir, in_virtual_time, runtime, test_options};
use jraft_core::snapshot::SnapshotReader;
use jraft_core::{App, ApplyError, Entries, RaftGroupBuilder, RaftGroupService, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Stock(BTreeMap<String, u32>);

/// The variant and field names are stored in `old_data`, so they cannot change.
#[derive(Serialize, Deserialize)]
enum Order {
    Bring(String, u32),
    Take { what: String },
}

impl App for Stock {
    type Cmd = Order;
    type Out = u32;

    fn apply(&mut self, order: Order) -> u32 {
        let (item, change) = match order {
            Order::Bring(what, count) => (what, i64::from(count)),
            Order::Take { what } => (what, -1),
        };
        let count = self.0.entry(item).or_default();
        *count = u32::try_from(i64::from(*count) + change).unwrap();
        *count
    }
}

/// The payloads of the data entries in `old_data`. A rolling upgrade replicates such entries.
const OLD_COMMANDS: [&[u8]; 5] = [
    b"\x01\x00\x81\xa5Bring\x92\xa6apples\x05",
    b"\x01\x01\xa7\x91s\xc4\x0cb\xcc\xa9\0\0\0\0\0\0\0\x01\x81\xa4Take\x81\xa4what\xa6apples",
    b"\x01\x01\xa7\x91s\xc4\x0cb\xcc\xa9\0\0\0\0\0\0\0\x02\x81\xa5Bring\x92\xa5pears\x07",
    b"\x01\x00\x81\xa4Take\x81\xa4what\xa5pears",
    b"\x01\x01\xa7\x91s\xc4\x0cb\xcc\xa9\0\0\0\0\0\0\0\x03\x81\xa4Take\x81\xa4what\xa6apples",
];

/// A state machine that only lets a test append payloads to the log.
struct Ignore;

impl StateMachine for Ignore {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        entries.for_each(|entry| entry.reply(()));
        Ok(())
    }

    fn on_snapshot_load(&mut self, _: &SnapshotReader) -> Result<(), ApplyError> {
        Ok(())
    }
}

fn old_data(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/old_data").join(path)
}

fn builder(dir: &Path) -> RaftGroupBuilder {
    let builder = RaftGroupService::builder("stock", "127.0.0.1:1").initial_conf("127.0.0.1:1");
    let builder = builder.runtime(&runtime()).rpc(Arc::new(ScriptedTransport::new()));
    builder.options(test_options()).data_dir(dir)
}

#[test]
fn rejects_data_directory_of_format_1_and_leaves_it_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    copy_dir(&old_data(""), dir.path());
    let started = in_virtual_time(async { builder(dir.path()).start_app(Stock::default()).await });
    let error = started.unwrap_err().to_string();
    assert!(error.contains("has format 1") && error.contains("one member at a time"), "{error}");
    let segment = "log/00000000000000000001.wal";
    for file in ["FORMAT", segment, "raft_meta/raft_meta", "snapshot/snapshot_3/state"] {
        assert_eq!(fs::read(dir.path().join(file)).unwrap(), fs::read(old_data(file)).unwrap());
    }
}

#[test]
fn reads_snapshot_and_commands_of_early_version() {
    in_virtual_time(async {
        for has_snapshot in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let (writer, commands) = match has_snapshot {
                true => {
                    let snapshot = old_data("snapshot/snapshot_3");
                    (builder(dir.path()).recover_from(snapshot), &OLD_COMMANDS[2..])
                }
                false => (builder(dir.path()), &OLD_COMMANDS[..]),
            };
            let writer = writer.start(Ignore).await.unwrap();
            writer.node().wait_for_leader(TEST_TIMEOUT).await.unwrap();
            for command in commands {
                writer.node().propose::<()>(*command).await.unwrap();
            }
            writer.shutdown().await;

            let start = || builder(dir.path()).start_app(Stock::default());
            let service = start().await.unwrap();
            let stock = service.handle().read(|stock| stock.0.clone()).await.unwrap();
            let expected = [("apples".to_owned(), 3), ("pears".to_owned(), 6)];
            assert_eq!(stock, expected.into(), "with a snapshot: {has_snapshot}");
            // Append a new command after the old ones, take a snapshot of all of them, and restart.
            let id = service.handle().new_request_id();
            let take = || Order::Take { what: "pears".to_owned() };
            assert_eq!(service.handle().propose_once(id, take()).await.unwrap(), 5);
            service.node().snapshot().await.unwrap();
            service.shutdown().await;
            let service = start().await.unwrap();
            assert_eq!(
                service.handle().propose_once(id, take()).await.unwrap(),
                5,
                "the retry must not be applied"
            );
            service.shutdown().await;
        }
    });
}
