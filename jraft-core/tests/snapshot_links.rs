//! A state machine that links its live files into snapshots, like a database checkpoint.
#![cfg(feature = "wal")]

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::{ApplyError, Entries, RaftGroupService, StateMachine};

use crate::support::scripted_transport::ScriptedTransport;
use crate::support::{LIMIT, quick, runtime, within};

/// Has two live files: a large one that it hard-links, and one that it symlinks.
#[derive(Clone)]
struct Database(PathBuf);

const LINKED: &str = "table";
const NAMED: &str = "names";
/// The size of each file. Exceeds the number of bytes that the library deletes in one step.
const SIZE: u64 = 18 << 20;

impl Database {
    fn new(dir: PathBuf) -> Self {
        fs::create_dir(&dir).unwrap();
        for name in [LINKED, NAMED] {
            let file = File::create(dir.join(name)).unwrap();
            file.write_all_at(name.as_bytes(), SIZE - name.len() as u64).unwrap();
        }
        Self(dir)
    }

    fn link_into(&self, dir: &Path) {
        fs::hard_link(self.0.join(LINKED), dir.join(LINKED)).unwrap();
        symlink(self.0.join(NAMED), dir.join(NAMED)).unwrap();
    }

    fn assert_is_whole(&self) {
        for name in [LINKED, NAMED] {
            let (file, mut end) = (File::open(self.0.join(name)).unwrap(), vec![0; name.len()]);
            assert_eq!(file.metadata().unwrap().len(), SIZE, "{name}");
            file.read_exact_at(&mut end, SIZE - name.len() as u64).unwrap();
            assert_eq!(end, name.as_bytes());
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
            database.link_into(writer.dir().expect("the snapshot is on a disk"));
            writer.add(LINKED)?;
            Ok(writer.add(NAMED)?)
        }))
    }

    fn on_snapshot_load(&mut self, _: &SnapshotReader) -> Result<(), ApplyError> {
        self.assert_is_whole();
        Ok(())
    }
}

#[test]
fn removing_a_snapshot_leaves_the_files_that_are_linked_into_it() {
    let dirs = tempfile::tempdir().unwrap();
    let database = Database::new(dirs.path().join("database"));
    let data = dirs.path().join("node");
    let start = async || {
        let builder = RaftGroupService::builder("db", "a:1").initial_conf("a:1").options(quick());
        let builder = builder.runtime(&runtime()).rpc(Arc::new(ScriptedTransport::new()));
        builder.data_dir(&data).start(database.clone()).await.unwrap()
    };
    // Simulates a crash while the first snapshot is saved.
    let half_made = data.join("snapshot/temp");
    fs::create_dir_all(&half_made).unwrap();
    database.link_into(&half_made);
    symlink(&database.0, half_made.join("directory")).unwrap();
    within(async {
        for _ in 0..2 {
            let service = start().await;
            database.assert_is_whole();
            assert!(!half_made.exists());
            for _ in 0..3 {
                service.node().wait_for_leader(LIMIT).await.unwrap();
                service.node().propose::<()>("x").await.unwrap();
                service.node().snapshot().await.unwrap();
                database.assert_is_whole();
            }
            service.shutdown().await;
        }
    });
    database.assert_is_whole();
}
