//! Corrupts every file of a data directory in every way. The storage must never return different
//! data without reporting it.

use std::io::Write;

use jraft_spi::conf::{ClusterId, Configuration, ConfigurationEntry};
use jraft_spi::entity::{LogEntry, LogId, Term};
use jraft_spi::snapshot::{FileChecksum, SnapshotFile, SnapshotStorage, SnapshotTable};
use jraft_spi::storage::RaftMeta;

use super::*;
use crate::testing::{
    Crash, NodeStorage, SimDisk, new_disk, null_logger, read, shared, sized_entry, sync,
};

const SNAPSHOT_INDEX: u64 = 14;
const LAST_INDEX: u64 = 30;
const STATE: &[u8] = b"the state of the state machine";

fn entries_from(first: u64) -> Vec<LogEntry> {
    (first..=LAST_INDEX).map(|index| sized_entry(index, /* term */ 1, 1000)).collect()
}

fn meta() -> RaftMeta {
    let mut meta = RaftMeta::new(Term(3), Some("127.0.0.1:8081".parse().unwrap()));
    meta.cluster_id = ClusterId::new(77);
    meta
}

fn table() -> SnapshotTable {
    let id = LogId::new(LogIndex(SNAPSHOT_INDEX), Term(1));
    let members = "127.0.0.1:8081,127.0.0.1:8082".parse().unwrap();
    let size_and_crc = Some(FileChecksum::from_reader(STATE).unwrap());
    let file = SnapshotFile { name: "state".into(), size_and_crc, ..SnapshotFile::default() };
    let last = ConfigurationEntry::new(id, members, Configuration::default());
    SnapshotTable { last, files: vec![file] }
}

fn snapshots(disk: &SimDisk) -> FileSnapshotStorage {
    let group = "g".parse().unwrap();
    DataDir::snapshots(shared(disk.clone()), Path::new("/data"), &group, 1, null_logger())
}

/// Returns a cleanly closed directory with metadata, a snapshot and a log of three segments.
fn populated_disk(is_installing: bool) -> SimDisk {
    let disk = new_disk();
    let mut node = NodeStorage::open(&disk).unwrap();
    node.meta.load().unwrap();
    node.meta.save(&meta(), SyncCallback::new(|result| result.unwrap()));
    for entry in entries_from(1) {
        node.log.storage.append(&[entry]).unwrap();
        sync(&mut node.engine).unwrap();
    }
    let mut snapshots = snapshots(&disk);
    snapshots.open().unwrap();
    let mut draft = snapshots.create().unwrap();
    let mut file = draft.create("state").unwrap();
    file.write_all(STATE).and_then(|()| file.flush()).unwrap();
    draft.seal(&table()).unwrap();
    snapshots.publish(draft, is_installing).unwrap();
    node.log.storage.truncate_prefix(LogIndex(4)).unwrap();
    node.engine.close().unwrap();
    disk.crash(Crash::LoseUnsynced)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    /// Everything that the node needs is unchanged.
    Harmless,
    /// The node can see that it has lost data.
    DataLoss,
    /// The directory does not open, and the error names the file and the cure.
    Refused,
}

/// Opens all stores after `path` was damaged, and checks whatever they return.
fn open_and_check(disk: &SimDisk, path: &Path, id: u64) -> Outcome {
    let mut node = match NodeStorage::open(disk) {
        Ok(node) => node,
        Err(error) => {
            let text = error.to_string();
            assert!(text.contains(path.file_name().unwrap().to_str().unwrap()), "{text}");
            assert!(text.contains(DATA_LOSS_REMEDY) || text.contains("correct the"), "{text}");
            return Outcome::Refused;
        }
    };
    assert_eq!(node.dir.id(), id);
    let loaded_meta = match node.meta.load() {
        Err(StorageError::Corrupt { .. }) => None,
        result => result.unwrap(),
    };
    assert!(loaded_meta.as_ref().is_none_or(|loaded| *loaded == meta()), "{loaded_meta:?}");
    let snapshot = snapshots(disk).open().unwrap().newest;
    if let Some(snapshot) = &snapshot {
        let mut state = [0; 100];
        let length = snapshot.read_at("state", 0, &mut state).unwrap();
        assert_eq!((snapshot.table(), &state[..length]), (&table(), STATE));
    }
    let recovered = &node.log.recovered;
    let entries = read(&*node.log.reader, recovered.first.0, usize::MAX);
    assert!(entries_from(recovered.first.0).starts_with(&entries), "{recovered:?}");
    match &recovered.data_loss {
        Some(reason) => assert!(reason.contains(path.to_str().unwrap()), "{reason}"),
        None => assert!(recovered.last.0 == LAST_INDEX && recovered.continues(table().last.id)),
    }
    // The log is compacted, so the node notices a missing snapshot.
    let is_intact = recovered.data_loss.is_none() && loaded_meta.is_some() && snapshot.is_some();
    if is_intact { Outcome::Harmless } else { Outcome::DataLoss }
}

/// Returns the outcomes of all kinds of damage to `path`.
fn outcomes(original: &SimDisk, path: &Path, id: u64) -> Vec<Outcome> {
    let mut outcomes = std::collections::BTreeSet::new();
    let mut check = |damage: &dyn Fn(&SimDisk)| {
        let disk = original.fork();
        damage(&disk);
        outcomes.insert(open_and_check(&disk, path, id));
    };
    check(&|disk| disk.remove_file(path));
    let length = original.bytes(path).len();
    // Every byte of a small file. The step is odd, so that the flipped bit varies.
    for offset in (0..length).step_by(length.div_ceil(180).max(1) | 1) {
        check(&|disk| disk.flip_bit(path, offset as u64, (offset % 8) as u8));
        check(&|disk| disk.truncate(path, offset as u64));
    }
    for (size, start) in (0..length).step_by(4096).map(|start| (4096, start)).chain([(length, 0)]) {
        check(&|disk| disk.edit(path, |bytes| bytes[start..length.min(start + size)].fill(0)));
    }
    outcomes.into_iter().collect()
}

#[test]
fn no_damage_to_any_file_goes_unnoticed() {
    use Outcome::{DataLoss, Harmless, Refused};
    let original = populated_disk(/* is_installing */ false);
    let id = NodeStorage::open(&original.fork()).unwrap().dir.id();
    for path in original.paths() {
        let (required, allowed): (_, &[_]) = match path.file_name().unwrap().to_str().unwrap() {
            "FORMAT" => (Refused, &[Harmless, Refused]),
            "END" | "raft_meta" | "state" | "__raft_snapshot_meta" => {
                (DataLoss, &[Harmless, DataLoss])
            }
            "00000000000000000002.wal" | "00000000000000000003.wal" => {
                (DataLoss, &[Harmless, DataLoss])
            }
            // The snapshot covers the first segment, and the other files hold no data.
            _ => (Harmless, &[Harmless]),
        };
        let outcomes = outcomes(&original, &path, id);
        let is_expected = outcomes.iter().all(|outcome| allowed.contains(outcome));
        assert!(is_expected && outcomes.contains(&required), "{}: {outcomes:?}", path.display());
    }
}

/// A log that conflicts with a snapshot from the leader must not appear to continue it.
#[test]
fn unfinished_installation_does_not_excuse_corrupt_entries() {
    for is_installing in [false, true] {
        let disk = populated_disk(is_installing);
        disk.remove_file(Path::new("/data/log/00000000000000000001.wal"));
        let recovered = NodeStorage::open(&disk).unwrap().log.recovered;
        assert_eq!(recovered.data_loss.is_some(), is_installing);
    }
}

#[test]
fn old_copy_of_log_directory_is_data_loss() {
    let disk = populated_disk(/* is_installing */ false);
    let old_copy = disk.fork();
    let mut node = NodeStorage::open(&disk).unwrap();
    node.log.storage.append(&[sized_entry(LAST_INDEX + 1, 1, 10)]).unwrap();
    node.engine.close().unwrap();
    let end = Path::new("/data/END");
    old_copy.put_file(end, &disk.bytes(end));
    assert!(NodeStorage::open(&old_copy).unwrap().log.recovered.data_loss.is_some());
}

/// A repair that finds no usable segment must not leave a directory that looks unmounted.
#[test]
fn opens_after_crash_during_repair_that_removes_all_segments() {
    let damaged = populated_disk(/* is_installing */ false);
    for path in damaged.paths().iter().filter(|path| path.starts_with("/data/log")) {
        damaged.truncate(path, 10);
    }
    for op_count in 0..40 {
        let disk = damaged.fork();
        disk.fail_after(op_count, |_| true);
        drop(NodeStorage::open(&disk));
        let node = NodeStorage::open(&disk.crash(Crash::Tear(op_count as u64))).unwrap();
        assert!(node.log.recovered.data_loss.is_some(), "{op_count}");
    }
}

/// Only `raft_meta` records the first loss. Without it, the directory would look like a new one,
/// but have the incarnation under which it acknowledged the lost entries.
#[test]
fn losing_metadata_after_whole_log_is_data_loss() {
    let disk = populated_disk(/* is_installing */ false);
    let open = |disk: &SimDisk| {
        let options = WalOptions { segment_bytes: 16 * 1024, ..WalOptions::default() };
        let path = Path::new("/data");
        let mut engine = DataDirEngine::new(shared(disk.clone()), path, options, null_logger());
        let mut log = engine.open(&"g".parse().unwrap()).unwrap();
        log.storage.clear_data_loss().unwrap();
        log.recovered.data_loss
    };
    for path in disk.paths().iter().filter(|path| path.starts_with("/data/log")) {
        disk.truncate(path, 10);
    }
    assert!(open(&disk).is_some());
    assert_eq!(open(&disk), None);
    let meta = Path::new("/data/raft_meta/raft_meta");
    disk.truncate(meta, 10);
    assert!(open(&disk).unwrap().contains("raft_meta"));
    disk.remove_file(meta);
    assert!(open(&disk).unwrap().contains("raft_meta"));
}
