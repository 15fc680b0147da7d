//! Corrupts every file of a data directory in every way. The storage must never return different
//! data without reporting it.

use std::io::Write;

use jraft_spi::snapshot::{FileChecksum, SnapshotFile, SnapshotStorage, SnapshotTable};
use jraft_spi::storage::DATA_LOSS_REMEDY;
use jraft_spi::{Configuration, ConfigurationEntry, LogEntry, LogId, Term};

use super::*;
use crate::testing::{
    Crash, SimDisk, engine, group, new_disk, null_logger, open, open_and_read, sized_entry,
};

const SNAPSHOT_INDEX: u64 = 14;
const LAST_INDEX: u64 = 30;
const META: &[u8] = b"term 3";
const STATE: &[u8] = b"the state of the state machine";

fn entries_from(first: u64) -> Vec<LogEntry> {
    (first..=LAST_INDEX).map(|index| sized_entry(index, /* term */ 1, 1000)).collect()
}

fn table() -> SnapshotTable {
    let id = LogId::new(LogIndex(SNAPSHOT_INDEX), Term(1));
    let members = "127.0.0.1:8081,127.0.0.1:8082".parse().unwrap();
    let size_and_crc = Some(FileChecksum::from_reader(STATE).unwrap());
    let file = SnapshotFile { name: "state".into(), size_and_crc, ..SnapshotFile::default() };
    let last = ConfigurationEntry::new(id, members, Configuration::default());
    SnapshotTable { last, files: vec![file], group: Some(group("g")) }
}

/// Publishes a snapshot of the group `name`, which must exist.
pub(super) fn save_snapshot(dir: &DataDir, name: &str, is_installing: bool) {
    let mut snapshots = dir.snapshots(&group(name), null_logger());
    snapshots.open().unwrap();
    let mut draft = snapshots.create().unwrap();
    let mut file = draft.create("state").unwrap();
    file.write_all(STATE).and_then(|()| file.flush()).unwrap();
    draft.seal(&table()).unwrap();
    snapshots.publish(draft, is_installing).unwrap();
}

/// Returns a cleanly closed directory with metadata, a snapshot and a log of three segments.
fn populated_disk(is_installing: bool) -> SimDisk {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    log.storage.save_meta(META).unwrap();
    for entry in entries_from(1) {
        log.storage.append(&[entry]).unwrap();
        log.sync().unwrap();
    }
    save_snapshot(&log.engine.dir(), "g", is_installing);
    log.storage.truncate_prefix(LogIndex(4)).unwrap();
    log.engine.close().unwrap();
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
fn open_and_check(disk: &SimDisk, path: &Path, incarnation: u64) -> Outcome {
    let mut engine = engine(disk);
    let (log, entries) = match open_and_read(&mut engine, "g") {
        Ok(opened) => opened,
        Err(error) => {
            let text = error.to_string();
            assert!(text.contains(path.file_name().unwrap().to_str().unwrap()), "{text}");
            assert!(text.contains(DATA_LOSS_REMEDY) || text.contains("correct the"), "{text}");
            return Outcome::Refused;
        }
    };
    assert_eq!(log.recovered.incarnation, incarnation);
    assert_eq!(log.storage.load_meta().unwrap(), Some(META.into()));
    let snapshot = engine.dir().snapshots(&group("g"), null_logger()).open().unwrap().newest;
    if let Some(snapshot) = &snapshot {
        let mut state = [0; 100];
        let length = snapshot.read_at("state", 0, &mut state).unwrap();
        assert_eq!((snapshot.table(), &state[..length]), (&table(), STATE));
    }
    let recovered = &log.recovered;
    assert!(entries_from(recovered.first.0).starts_with(&entries), "{recovered:?}");
    match &recovered.data_loss {
        Some(reason) => assert!(reason.contains(path.to_str().unwrap()), "{reason}"),
        None => assert!(recovered.last.0 == LAST_INDEX && recovered.continues(table().last.id)),
    }
    // The log is compacted, so the node notices a missing snapshot.
    let is_intact = recovered.data_loss.is_none() && snapshot.is_some();
    if is_intact { Outcome::Harmless } else { Outcome::DataLoss }
}

/// Returns the outcomes of all kinds of damage to `path`.
fn outcomes(original: &SimDisk, path: &Path, incarnation: u64) -> Vec<Outcome> {
    let mut outcomes = std::collections::BTreeSet::new();
    let mut check = |damage: &dyn Fn(&SimDisk)| {
        let disk = original.fork();
        damage(&disk);
        outcomes.insert(open_and_check(&disk, path, incarnation));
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
    let incarnation = open(&original.fork()).unwrap().recovered.incarnation;
    for path in original.paths() {
        let (required, allowed): (_, &[_]) = match path.file_name().unwrap().to_str().unwrap() {
            "FORMAT" => (Refused, &[Harmless, Refused]),
            "END" | "state" | "__raft_snapshot_meta" => (DataLoss, &[Harmless, DataLoss]),
            "00000000000000000002.wal" | "00000000000000000003.wal" => {
                (DataLoss, &[Harmless, DataLoss])
            }
            // The snapshot covers the first segment, and the other files hold no data.
            _ => (Harmless, &[Harmless]),
        };
        let outcomes = outcomes(&original, &path, incarnation);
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
        let recovered = open(&disk).unwrap().recovered;
        assert_eq!(recovered.data_loss.is_some(), is_installing);
    }
}

#[test]
fn old_copy_of_log_directory_is_data_loss() {
    let disk = populated_disk(/* is_installing */ false);
    let old_copy = disk.fork();
    let mut log = open(&disk).unwrap();
    log.storage.append(&[sized_entry(LAST_INDEX + 1, 1, 10)]).unwrap();
    log.engine.close().unwrap();
    let end = Path::new("/data/END");
    old_copy.put_file(end, &disk.bytes(end));
    assert!(open(&old_copy).unwrap().recovered.data_loss.is_some());
}

/// An empty log would silently turn every group into a new one.
#[test]
fn rejects_log_that_has_lost_all_groups() {
    let all_segments = populated_disk(/* is_installing */ false);
    for path in all_segments.paths().iter().filter(|path| path.starts_with("/data/log")) {
        all_segments.truncate(path, 10);
    }
    // The first batch, which has no groups, ends at this offset. `GROUPS` is lost too.
    let creation = new_disk();
    open(&creation).unwrap().engine.close().unwrap();
    creation.edit(Path::new("/data/log/00000000000000000001.wal"), |bytes| bytes[4184..].fill(0));
    creation.remove_file(Path::new("/data/GROUPS"));
    for (disk, expected) in [(all_segments, "no usable log"), (creation, "names of its groups")] {
        for _ in 0..2 {
            let error = open(&disk).err().expect("open must fail").to_string();
            assert!(error.contains(expected) && error.contains(DATA_LOSS_REMEDY), "{error}");
        }
    }
}
