//! Reads a log and a snapshot written by an early version of this library, whose commands had no
//! request IDs or timestamps.
//!
//! `old_data` is the data directory of a leader that ran the state machine below. Two commands were
//! proposed on the leader and three were forwarded by a learner. The snapshot covers the first two;
//! the log contains all five.
#![cfg(all(feature = "wal", feature = "app"))]

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use crate::support::scripted_transport::ScriptedTransport;
use crate::support::{in_virtual_time, runtime, test_options};
use jraft_core::members::ConfigurationChange;
use jraft_core::{App, RaftGroupService};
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

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let (path, target) = (entry.as_ref().unwrap().path(), to.join(entry.unwrap().file_name()));
        if path.is_dir() {
            copy_dir(&path, &target);
        } else {
            fs::copy(path, target).unwrap();
        }
    }
}

#[test]
fn reads_data_directory_of_early_version() {
    in_virtual_time(async {
        for has_snapshot in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            copy_dir(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/old_data"), dir.path());
            if !has_snapshot {
                fs::remove_dir_all(dir.path().join("snapshot")).unwrap();
            }
            let runtime = runtime();
            // `"-"` means no initial configuration, so the node uses the stored one. That
            // configuration includes the learner, which this transport cannot reach.
            let start = || {
                let builder = RaftGroupService::builder("stock", "127.0.0.1:1").initial_conf("-");
                let builder = builder
                    .runtime(&runtime)
                    .rpc(Arc::new(ScriptedTransport::new()))
                    .options(test_options());
                builder.data_dir(dir.path()).start_app(Stock::default())
            };
            let service = start().await.unwrap();
            let stock = service.handle().read(|stock| stock.0.clone()).await.unwrap();
            let expected = [("apples".to_owned(), 3), ("pears".to_owned(), 6)];
            assert_eq!(stock, expected.into(), "with a snapshot: {has_snapshot}");
            // Remove the learner. The leader accepts a command with a request ID only after every
            // member has reported a protocol version that supports IDs, and the learner never
            // responds.
            let remove_learner =
                ConfigurationChange::remove_learners(["127.0.0.1:2".parse().unwrap()]);
            service.node().change_members(remove_learner).await.unwrap();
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
            runtime.shutdown().await;
        }
    });
}
