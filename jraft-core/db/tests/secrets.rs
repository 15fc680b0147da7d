//! No random number or request ID of a group repeats or reveals another.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use jraft_core::snapshot::SnapshotReader;
use jraft_core::{App, ApplyContext, ApplyError, StoredApp, block_on};
use jraft_db::sqlite::{Sqlite, Transaction};
use tempfile::tempdir;

use crate::groups::{Service, single, start};
use crate::support::wait_until;

const ISSUE: &str = "INSERT INTO sessions DEFAULT VALUES";

/// Issues a token in each of its functions.
#[derive(Default)]
struct Sessions;

impl StoredApp for Sessions {
    type Store = Sqlite;
    type Command = ();
    type Reply = ();

    const VERSION: u32 = 2;

    fn migrate(&self, db: &Transaction, _version: u32) -> Result<(), ApplyError> {
        let create = "CREATE TABLE IF NOT EXISTS sessions(token DEFAULT (hex(randomblob(16))))";
        Ok(db.execute_batch(&format!("{create}; {ISSUE}"))?)
    }

    fn on_time(&self, db: &Transaction, _: &ApplyContext) -> Result<(), ApplyError> {
        Ok(db.execute_batch(ISSUE)?)
    }

    fn apply(&self, db: &Transaction, _: &ApplyContext, (): ()) -> Result<(), ApplyError> {
        let read: String = db.query_row("SELECT hex(randomblob(16))", [], |row| row.get(0))?;
        db.execute("INSERT INTO sessions VALUES(?1)", [read])?;
        Ok(db.execute_batch(ISSUE)?)
    }

    fn convert(&self, db: &Transaction, _: &SnapshotReader, _: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch(ISSUE)?)
    }
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Name(String);

impl App for Name {
    type Command = String;
    type Reply = ();

    const VERSION: u32 = 2;

    fn apply(&mut self, name: String) {
        self.0 = name;
    }
}

fn tokens(service: &Service<Sessions>) -> Vec<String> {
    let read = service.handle().try_read(|db| {
        db.prepare("SELECT token FROM sessions")?.query_map([], |row| row.get(0))?.collect()
    });
    block_on(read).unwrap()
}

fn back_up_app(dir: &Path, name: &str) -> PathBuf {
    let service = block_on(single(dir).start_app(Name::default())).unwrap();
    block_on(service.handle().propose(name.to_owned())).unwrap();
    wait_until(|| service.handle().common_version() == Name::VERSION);
    let index = block_on(service.node().snapshot()).unwrap().index;
    let backup = dir.join("backup");
    let snapshot = dir.join(format!("snapshot/1-g/snapshot_{index}"));
    jraft_test_support::files::copy_dir(&snapshot, &backup);
    block_on(service.shutdown()).unwrap();
    backup
}

#[test]
fn no_token_repeats_in_another_call_or_group() {
    let mut all = Vec::new();
    for dir in [(); 2].map(|()| tempdir().unwrap()) {
        let service = start::<Sessions>(single(&dir));
        block_on(service.handle().propose(())).unwrap();
        service.stop();
        let service = start::<Sessions>(single(&dir));
        block_on(service.handle().propose(())).unwrap();
        all.extend(tokens(&service));
    }
    assert!(all.len() >= 16, "{all:?}");
    assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), all.len(), "{all:?}");
}

#[test]
fn tokens_of_conversion_depend_on_its_backup_alone() {
    let dirs = [(); 2].map(|()| tempdir().unwrap());
    let ann = back_up_app(dirs[0].path(), "ann");
    let bob = back_up_app(dirs[1].path(), "bob");
    let [first, second, other] = [&ann, &ann, &bob].map(|backup| {
        let dir = tempdir().unwrap();
        let service = start::<Sessions>(single(&dir).recover_from(backup));
        // These are from the two migrations, and from `convert`.
        tokens(&service)[..3].to_vec()
    });
    assert_eq!(first, second);
    assert_eq!(first.iter().chain(&other).collect::<BTreeSet<_>>().len(), 6, "{first:?}");
}

#[test]
fn request_ids_of_one_member_share_no_random_bits() {
    let dir = tempdir().unwrap();
    let service = start::<Sessions>(single(&dir));
    let new_id = || u128::from(service.handle().new_request_id());
    let first = new_id();
    let changed_bits = (0..64).fold(0, |bits, _| bits | (new_id() ^ first));
    // The other bits are the time, a counter, the version and the variant.
    let random_bits = (1 << 58) - 1;
    assert_eq!(changed_bits & random_bits, random_bits);
}
