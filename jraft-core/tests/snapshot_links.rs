//! A state machine may link files that it still uses into a snapshot, as a database does when it
//! creates a checkpoint. Tests that deleting the snapshot does not damage those files.
#![cfg(feature = "wal")]

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::storage::DiskFile;
use jraft_core::{ApplyError, Entries, RaftGroupService, StateMachine};
use jraft_test_support::files::symlink;

use crate::support::{TEST_TIMEOUT, in_virtual_time, runtime, test_options};

/// A state machine with two files. It adds one to each snapshot as a hard link, and the other as a
/// symbolic link.
#[derive(Clone)]
struct Database(PathBuf);

const HARD_LINKED: &str = "table";
const SYMLINKED: &str = "names";
/// The size of each file. The library deletes files of this size by truncating them in steps, which
/// would destroy the contents of a linked file.
const FILE_SIZE: u64 = 18 << 20;

impl Database {
    fn new(dir: PathBuf) -> Self {
        fs::create_dir(&dir).unwrap();
        for name in [HARD_LINKED, SYMLINKED] {
            let file = File::create(dir.join(name)).unwrap();
            file.write_at(FILE_SIZE - name.len() as u64, name.as_bytes()).unwrap();
        }
        Self(dir)
    }

    fn link_into(&self, dir: &Path) {
        fs::hard_link(self.0.join(HARD_LINKED), dir.join(HARD_LINKED)).unwrap();
        symlink(self.0.join(SYMLINKED), dir.join(SYMLINKED));
    }

    fn assert_intact(&self) {
        for name in [HARD_LINKED, SYMLINKED] {
            let (file, mut tail) = (File::open(self.0.join(name)).unwrap(), vec![0; name.len()]);
            assert_eq!(file.metadata().unwrap().len(), FILE_SIZE, "{name}");
            file.read_exact_at(FILE_SIZE - name.len() as u64, &mut tail).unwrap();
            assert_eq!(tail, name.as_bytes());
        }
    }
}

impl StateMachine for Database {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        entries.for_each(drop);
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let database = self.clone();
        Some(SaveSnapshot::new(move |writer| {
            database.link_into(writer.dir().expect("the snapshot must have a directory"));
            writer.add(HARD_LINKED)?;
            Ok(writer.add(SYMLINKED)?)
        }))
    }

    fn on_snapshot_load(&mut self, _: &SnapshotReader) -> Result<(), ApplyError> {
        self.assert_intact();
        Ok(())
    }
}

#[test]
#[cfg_attr(windows, ignore = "Windows needs a privilege for symbolic links")]
fn removing_snapshot_keeps_linked_files() {
    let dirs = tempfile::tempdir().unwrap();
    let database = Database::new(dirs.path().join("database"));
    let data_dir = dirs.path().join("node");
    let start = async || {
        let builder =
            RaftGroupService::builder("db", "a:1").initial_conf("a:1").options(test_options());
        let builder = builder.runtime(&runtime());
        builder.data_dir(&data_dir).start(database.clone()).await.unwrap()
    };
    // Create the partial snapshot that a crash during the first save would leave behind.
    in_virtual_time(async { start().await.shutdown().await }).unwrap();
    let partial_snapshot = data_dir.join("snapshot/1-db/temp");
    fs::create_dir_all(&partial_snapshot).unwrap();
    database.link_into(&partial_snapshot);
    symlink(&database.0, partial_snapshot.join("directory"));
    in_virtual_time(async {
        for _ in 0..2 {
            let service = start().await;
            database.assert_intact();
            assert!(!partial_snapshot.exists());
            for _ in 0..3 {
                service.node().wait_for_leader(TEST_TIMEOUT).await.unwrap();
                service.node().propose::<()>("x").await.unwrap();
                service.node().snapshot().await.unwrap();
                database.assert_intact();
            }
            service.shutdown().await.unwrap();
        }
    });
    database.assert_intact();
}
