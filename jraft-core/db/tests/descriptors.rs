//! A process that has no file descriptors left. Each test runs in a process of its own.
#![cfg(unix)] // Windows has no limit on open files.

use std::fs::File;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, iter, thread};

use jraft_core::memory::Network;
use jraft_core::option::RuntimeOptions;
use jraft_core::store::{Store, is_transient_error};
use jraft_core::{ApplyContext, ApplyError, RaftGroupService, Runtime, StoredApp, block_on};
use jraft_db::contract::Fixture;
use jraft_db::rows::{Rows, Transaction};

use crate::stores::{OnRows, fill};
use crate::support::{MIB, commit, create, used_bytes, wait_until};

/// Set in the process that has the low limit.
const IS_LIMITED: &str = "JRAFT_TEST_LIMITED_DESCRIPTORS";

/// Starts the current test again with a limit of 128 descriptors, and runs `test` there.
fn with_few_descriptors(test: impl FnOnce()) {
    if env::var_os(IS_LIMITED).is_some() {
        return test();
    }
    let mut command = Command::new("sh");
    command.args(["-c", r#"ulimit -n 128 && exec "$0" "$@""#]).arg(env::current_exe().unwrap());
    command.args(["--include-ignored", "--exact", thread::current().name().unwrap()]);
    let output = command.env(IS_LIMITED, "1").output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stdout.contains("1 passed"), "{stdout}{stderr}");
}

fn take_free_descriptors() -> Vec<File> {
    iter::from_fn(|| File::open("/dev/null").ok()).collect()
}

struct Text;

impl StoredApp for Text {
    type Store = Rows;
    type Command = String;
    type Reply = ();

    fn apply(&self, db: &Transaction, _: &ApplyContext, text: String) -> Result<(), ApplyError> {
        db.put("text", text);
        Ok(())
    }
}

#[test]
#[ignore = "takes several seconds"]
fn group_on_rows_keeps_serving() {
    with_few_descriptors(|| {
        let dir = tempfile::tempdir().unwrap();
        let mut options = RuntimeOptions::default();
        options.min_free_disk_bytes = 0;
        let network = Network::new();
        let runtime = Runtime::builder().in_memory(&network).options(options).build().unwrap();
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1").runtime(&runtime);
        let builder = builder.configure(|options| options.request_timeout_ms = 60_000);
        let service = block_on(builder.shared_data_dir(dir.path()).start_stored(Text)).unwrap();
        block_on(service.handle().propose("first".to_owned())).unwrap();

        // The store is maintained every two seconds.
        let end = Instant::now() + Duration::from_secs(5);
        let mut files = Vec::new();
        while Instant::now() < end {
            files.extend(take_free_descriptors());
            block_on(service.handle().propose("later".to_owned())).unwrap();
            thread::sleep(Duration::from_millis(50));
        }
        drop(files);
        block_on(service.shutdown()).unwrap();
    });
}

#[test]
#[ignore = "takes several seconds"]
fn rows_flush_without_descriptors_and_shrink_afterwards() {
    with_few_descriptors(|| {
        let (dir, store) = create::<Rows>();
        fill::<OnRows>(&store);
        let files = take_free_descriptors();
        commit(&store, |db| db.clear_range(..39_u32.to_be_bytes()));
        store.sync().unwrap();
        // The writer attempts the copy before its next flush.
        commit(&store, |db| OnRows::put(db, 40, "later"));
        store.sync().unwrap();
        assert!(is_transient_error(&store.maintain().unwrap_err()));

        drop(files);
        wait_until(|| used_bytes(dir.path()) < 12 * MIB);
        store.maintain().unwrap();
        assert_eq!(OnRows::get(&store.view().unwrap(), 40).as_deref(), Some("later"));
    });
}
