//! Tests for many groups in one log: shared fsyncs, metadata, removal and data loss.

use std::io::ErrorKind;

use jraft_spi::LogIndex;
use jraft_spi::snapshot::SnapshotStorage;
use jraft_spi::storage::{OpenedLog, ReadLimit, SyncCallback};

use super::model::Crash;
use super::*;
use crate::Disk;
use crate::sim_disk::HookAction;
use crate::testing::{Op, entries, entry, new_disk, sized_entry};

fn open_group(engine: &mut DataDirEngine, name: &str) -> OpenedLog {
    engine.open(&group(name)).unwrap()
}

/// Writes and compacts entries of the group `filler` until `count` more segments have been started.
fn skip_segments(engine: &mut DataDirEngine, count: u64) {
    let mut log = open_group(engine, "filler");
    for index in (log.recovered.last.0 + 1..).take(count as usize + 1) {
        log.storage.append(&[sized_entry(index, 1, 9000)]).unwrap();
        log.storage.truncate_prefix(LogIndex(index + 1)).unwrap();
        sync(engine).unwrap();
    }
}

/// Creates a file in the snapshot directory of a group, and returns its path.
fn put_snapshot_file(disk: &SimDisk, engine: &DataDirEngine, name: &str) -> PathBuf {
    let mut snapshots = engine.dir().snapshots(&group(name), null_logger());
    drop(snapshots.create().unwrap());
    let path = engine.dir().snapshot_dir(&group(name)).unwrap().join("file");
    disk.put_file(&path, b"state");
    path
}

#[test]
fn thousand_groups_share_fsyncs_and_need_no_files() {
    let disk = new_disk();
    let mut engine = engine_at(shared(disk.clone()), &dir(), 1 << 20);
    engine.groups().unwrap();
    let (op_count, paths) = (disk.ops().len(), disk.paths());
    let names: Vec<String> = (0..1000).map(|number| format!("g{number:03}")).collect();
    let mut logs: Vec<_> = names.iter().map(|name| open_group(&mut engine, name)).collect();
    sync(&mut engine).unwrap();
    for ((term, name), log) in (1..).zip(&names).zip(&mut logs) {
        engine.dir().snapshots(&group(name), null_logger()).open().unwrap();
        log.storage.save_meta(name.as_bytes()).unwrap();
        log.storage.append(&[entry(1, term)]).unwrap();
    }
    sync(&mut engine).unwrap();
    let ops = disk.ops().split_off(op_count);
    let fsyncs = ops.iter().filter(|op| matches!(op, Op::Sync(_) | Op::SyncDir(_))).count();
    assert!(fsyncs <= 20, "{ops:?}");
    assert!(disk.paths().iter().all(|path| paths.contains(path) || path.starts_with("/data/log")));
    assert_eq!(engine.usage().groups, 1000);

    // With small segments, the next one must grow to hold the state of all groups.
    let disk = disk.crash(Crash::LoseUnsynced);
    let mut engine = super::engine(&disk);
    skip_segments(&mut engine, 200);
    assert!(disk.files().iter().any(|(path, len)| *path > segment(2) && *len > 20 * SMALL_SEGMENT));
    let mut engine = super::engine(&disk.crash(Crash::LoseUnsynced));
    for (term, name) in (1..).zip(&names) {
        let log = open_group(&mut engine, name);
        assert_eq!(log.storage.load_meta().unwrap(), Some(name.clone().into()));
        assert_eq!(read(&*log.reader, 1, 9), [entry(1, term)]);
    }
}

#[test]
fn writes_are_durable_when_sync_reports_success() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    log.storage.save_meta(b"vote").unwrap();
    log.storage.append(&entries(1..=3, 1)).unwrap();
    let (sender, receiver) = std::sync::mpsc::channel();
    log.engine.sync(SyncCallback::new(move |result| {
        sender.send((result, disk.fork().crash(Crash::LoseUnsynced))).unwrap();
    }));
    let (result, image) = receiver.recv().unwrap();
    result.unwrap();
    let log = open(&image).unwrap();
    assert_eq!(log.all_entries(), entries(1..=3, 1));
    assert_eq!(log.storage.load_meta().unwrap(), Some("vote".into()));
}

#[test]
fn reads_interleaved_groups_from_any_index() {
    let disk = new_disk();
    let new_engine = |disk: &SimDisk| engine_at(shared(disk.clone()), &dir(), 128 << 10);
    let mut engine = new_engine(&disk);
    let mut logs = ["a", "b", "c"].map(|name| (name, open_group(&mut engine, name), Vec::new()));
    for round in 0..300 {
        // The records of `c` are more than 16 KiB apart, and those of `a` are adjacent.
        for ((_, log, written), (period, size)) in logs.iter_mut().zip([(1, 900), (3, 0), (25, 7)])
        {
            if round % period == 0 {
                let next = written.len() as u64 + 1;
                let new = (next..=next + round % 3).map(|i| sized_entry(i, 1 + round / 70, size));
                written.extend(new);
                log.storage.append(&written[next as usize - 1..]).unwrap();
            }
        }
        if round % 4 == 0 {
            sync(&mut engine).unwrap();
        }
    }
    let assert_readable = |log: &OpenedLog, written: &[LogEntry]| {
        assert_eq!(read(&*log.reader, 1, usize::MAX), written);
        for (from, expected) in (1..).zip(written.windows(3)) {
            assert_eq!(read(&*log.reader, from, 3), expected);
        }
    };
    logs.iter().for_each(|(_, log, written)| assert_readable(log, written));
    engine.close().unwrap();
    let mut engine = new_engine(&disk);
    for (name, _, written) in &logs {
        assert_readable(&open_group(&mut engine, name), written);
    }
}

/// The replaced entries have the same index and term, so they differ only in their location.
#[test]
fn never_reads_truncated_entries() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    let expected = [entry(1, 1), sized_entry(2, 1, 50), sized_entry(3, 1, 50)];
    log.storage.append(&entries(1..=3, 1)).unwrap();
    log.storage.truncate_suffix(LogIndex(1)).unwrap();
    log.storage.append(&expected[1..]).unwrap();
    assert_eq!(read(&*log.reader, 1, 9), expected);
    for segments in [0, 2] {
        skip_segments(&mut log.engine, segments);
        assert_eq!(open(&disk.fork()).unwrap().all_entries(), expected);
    }
}

#[test]
fn opening_reads_only_newest_segment_and_first_batches() {
    let disk = new_disk();
    let mut log = open_at(shared(disk.clone()), &dir(), 256 << 10).unwrap();
    for index in 1..=5000 {
        log.storage.append(&[sized_entry(index, 1, 1000)]).unwrap();
    }
    log.engine.close().unwrap();
    let bytes_read = Arc::new(parking_lot::Mutex::new(0));
    let counter = Arc::clone(&bytes_read);
    disk.set_read_fault(Some(Arc::new(move |_, _, length| {
        *counter.lock() += length;
        None
    })));
    let log = open_at(shared(disk.clone()), &dir(), 256 << 10).unwrap();
    assert_eq!(log.recovered.last.0, 5000);
    assert!(segments(&disk).len() > 20 && *bytes_read.lock() < 4 * (256 << 10), "{bytes_read:?}");
}

#[test]
fn metadata_outlives_its_segment() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    log.storage.save_meta(b"term 1").unwrap();
    log.storage.save_meta(b"term 2").unwrap();
    skip_segments(&mut log.engine, 4);
    assert!(!disk.paths().contains(&segment(1)));
    let reopened = open(&disk.crash(Crash::LoseUnsynced)).unwrap();
    assert_eq!(reopened.storage.load_meta().unwrap(), Some("term 2".into()));
    assert_eq!(reopened.recovered.incarnation, log.recovered.incarnation);
}

#[test]
fn removed_group_stays_removed_and_its_number_is_not_reused() {
    for segments in [0, 4] {
        let disk = new_disk();
        let mut engine = engine(&disk);
        skip_segments(&mut engine, 0);
        let mut old = open_group(&mut engine, "g");
        old.storage.save_meta(b"vote").unwrap();
        old.storage.append(&entries(1..=3, 1)).unwrap();
        sync(&mut engine).unwrap();
        let snapshot = put_snapshot_file(&disk, &engine, "g");
        drop(old.storage);
        engine.remove(&group("g")).unwrap();
        engine.remove(&group("unknown")).unwrap();
        assert_eq!(read(&*old.reader, 1, 9), []);
        assert_eq!((engine.usage().groups, engine.usage().live_bytes), (1, 0));
        sync(&mut engine).unwrap();
        if segments > 0 {
            skip_segments(&mut engine, segments);
        }

        let disk = disk.crash(Crash::LoseUnsynced);
        assert!(disk.exists(&snapshot).unwrap());
        let mut engine = super::engine(&disk);
        assert_eq!(engine.groups().unwrap(), [group("filler")]);
        assert_eq!(disk.list(&dir().join("snapshot")).unwrap().len(), 0);
        let new = open_group(&mut engine, "g");
        assert_eq!((new.recovered.last.0, new.storage.load_meta().unwrap()), (0, None));
        assert_ne!(new.recovered.incarnation, old.recovered.incarnation);
        assert_eq!(engine.dir().snapshot_dir(&group("g")), Some(dir().join("snapshot/3-g")));
    }
}

#[test]
fn deletes_snapshots_only_after_removal_is_durable() {
    let mut op_count = 0;
    loop {
        let disk = new_disk();
        let mut engine = open(&disk).unwrap().engine;
        sync(&mut engine).unwrap();
        let snapshot = put_snapshot_file(&disk, &engine, "g");
        engine.remove(&group("g")).unwrap();
        disk.fail_after(op_count, |_| true);
        if engine.dir().delete_removed_snapshots().is_ok() {
            return assert!(op_count > 3 && !disk.exists(&snapshot).unwrap());
        }
        let disk = disk.crash(Crash::Kill);
        let has_snapshot = disk.exists(&snapshot).unwrap();
        let groups = super::engine(&disk.crash(Crash::LoseUnsynced)).groups().unwrap();
        assert!(has_snapshot || groups.is_empty(), "{op_count}");
        op_count += 1;
    }
}

/// Returns a closed log with the groups `a`, `b` and `c`, and three entries of each in segment 1.
fn three_groups(later_segments: u64) -> SimDisk {
    let disk = new_disk();
    let mut engine = engine(&disk);
    let mut logs = ["a", "b", "c"].map(|name| open_group(&mut engine, name));
    for index in 1..=3 {
        sync(&mut engine).unwrap();
        logs.iter_mut().for_each(|log| log.storage.append(&[entry(index, 1)]).unwrap());
    }
    skip_segments(&mut engine, later_segments);
    engine.close().unwrap();
    disk
}

fn lost_groups(disk: &SimDisk) -> Vec<&'static str> {
    let mut engine = engine(disk);
    let mut is_lost =
        |name| open_and_read(&mut engine, name).unwrap().0.recovered.data_loss.is_some();
    ["a", "b", "c"].into_iter().filter(|name| is_lost(name)).collect()
}

#[test]
fn corrupt_entry_affects_only_its_group() {
    for later_segments in [0, 1] {
        let disk = three_groups(later_segments);
        flip_entry_of(&disk, /* group number */ 2, /* index */ 2);
        assert_eq!(lost_groups(&disk), ["b"]);
    }
}

#[test]
fn corrupt_metadata_affects_only_its_group_and_only_if_it_is_current() {
    let disk = three_groups(/* later_segments */ 0);
    let mut engine = engine(&disk);
    let mut log = open_group(&mut engine, "b");
    [b"term 1", b"term 2"].iter().for_each(|meta| log.storage.save_meta(*meta).unwrap());
    engine.close().unwrap();
    let saves = stored_records(&disk).into_iter().filter(|record| record.header.kind == Kind::Meta);
    for (record, expected) in saves.zip([&[][..], &["b"]]) {
        disk.flip_bit(&record.path, record.bytes.end as u64 - 5, /* bit */ 0);
        assert_eq!(lost_groups(&disk.fork()), expected);
    }
}

/// Returns a closed log in which the group `second` was created last, and the record of that.
fn two_groups(later_entries: u64) -> (SimDisk, StoredRecord) {
    let disk = new_disk();
    let mut engine = engine(&disk);
    skip_segments(&mut engine, 1);
    open_group(&mut engine, "second").storage.append(&entries(1..=later_entries, 1)).unwrap();
    engine.close().unwrap();
    let creation = stored_records(&disk).into_iter().find(|record| record.header.group == 2);
    (disk, creation.unwrap())
}

#[test]
fn no_damage_makes_stored_group_look_new() {
    for later_entries in [0, 3] {
        let (original, StoredRecord { path, bytes, .. }) = two_groups(later_entries);
        let assert_lost = |damage: &dyn Fn(&SimDisk)| {
            let disk = original.fork();
            damage(&disk);
            for _ in 0..2 {
                let mut engine = engine(&disk);
                assert!(open_group(&mut engine, "second").recovered.data_loss.is_some());
                engine.close().unwrap();
            }
        };
        bytes.clone().for_each(|at| assert_lost(&|disk| disk.flip_bit(&path, at as u64, 0)));
        assert_lost(&|disk| disk.edit(&path, |file| file[bytes.start..].fill(0)));
        assert_lost(&|disk| disk.remove_file(&path));
    }
}

#[test]
fn group_with_corrupt_creation_keeps_its_entries_and_can_be_removed() {
    let (disk, creation) = two_groups(/* later_entries */ 3);
    disk.flip_bit(&creation.path, creation.bytes.end as u64 - 5, /* bit */ 0);
    let mut engine = engine(&disk);
    assert_eq!(open_and_read(&mut engine, "second").unwrap().1, entries(1..=3, 1));
    engine.remove(&group("second")).unwrap();
    engine.close().unwrap();
    assert_eq!(engine.groups().unwrap(), [group("filler")]);
    assert_eq!(open_group(&mut engine, "filler").recovered.data_loss, None);
    assert_eq!(open_group(&mut engine, "second").recovered.data_loss, None);
}

#[test]
fn one_restart_repairs_all_groups_with_corrupt_entries() {
    let disk = three_groups(/* later_segments */ 1);
    flip_entry_of(&disk, /* group number */ 3, /* index */ 2);
    flip_entry_of(&disk, /* group number */ 1, /* index */ 2);
    let mut engine = engine(&disk);
    let limit = ReadLimit { entries: 9, bytes: usize::MAX };
    open_group(&mut engine, "a").reader.read(LogIndex(1), limit, &mut Vec::new()).unwrap_err();
    engine.close().unwrap();
    let mut engine = super::engine(&disk);
    let last_indexes = ["c", "a", "b"].map(|name| open_group(&mut engine, name).recovered.last.0);
    assert_eq!(last_indexes, [1, 1, 3]);
}

#[test]
fn corrupt_length_of_other_group_or_batch_header_loses_nothing() {
    let original = three_groups(/* later_segments */ 1);
    let records = stored_records(&original);
    let record = records.iter().find(|record| record.header.has_entry(1, 2)).unwrap();
    for offset in record.bytes.start..record.bytes.start + 4 {
        let disk = original.fork();
        disk.flip_bit(&record.path, offset as u64, /* bit */ 2);
        assert_eq!(lost_groups(&disk), ["a"], "{offset}");
    }
    original.flip_bit(&record.path, record.batch as u64, /* bit */ 0);
    assert_eq!(lost_groups(&original), [""; 0]);
}

#[test]
fn search_after_corruption_ignores_entry_that_imitates_record() {
    let disk = new_disk();
    let mut engine = engine(&disk);
    let [mut victim, mut other] = ["a", "b"].map(|name| open_group(&mut engine, name));
    victim.storage.append(&[entry(1, 1)]).unwrap();
    sync(&mut engine).unwrap();
    // The imitation has the right offset, but its author does not know the segment's seed.
    let offset = record_of(&disk, 1, 1).bytes.end.next_multiple_of(8) + 48 + 40 + 8;
    let mut imitation = Vec::new();
    let header = Header { count: 1, b: 1, ..Header::new(Kind::Append, 1, 2) };
    // The body is an entry of the type "data" with one byte.
    let body = [1, 0, 0, 0, 2, 0, 0, 0, b'!'];
    crate::wal::record::encode(&mut imitation, offset as u64, 0, &header, |out| out.extend(body));
    let mut carrier = entry(1, 1);
    carrier.data = imitation.into();
    other.storage.append(&[carrier]).unwrap();
    victim.storage.append(&[entry(2, 1)]).unwrap();
    sync(&mut engine).unwrap();
    skip_segments(&mut engine, 1);
    let records = stored_records(&disk);
    let record = records.iter().find(|record| record.header.has_entry(2, 1)).unwrap();
    disk.flip_bit(&record.path, record.bytes.start as u64 + 3, /* bit */ 7);
    assert_eq!(read(&*victim.reader, 1, 9), entries(1..=2, 1));
}

#[test]
fn unopened_group_keeps_data_loss() {
    let disk = three_groups(/* later_segments */ 0);
    flip_header_of(&disk, /* group number */ 2, /* index */ 2);
    let mut engine = engine(&disk);
    open_group(&mut engine, "b").storage.clear_data_loss().unwrap();
    assert_eq!(open_group(&mut engine, "new").recovered.data_loss, None);
    skip_segments(&mut engine, 3);
    assert_eq!(lost_groups(&disk.crash(Crash::LoseUnsynced)), ["a", "c"]);
}

#[test]
fn crash_during_repair_keeps_loss_of_every_group() {
    let damaged = three_groups(/* later_segments */ 0);
    flip_header_of(&damaged, /* group number */ 2, /* index */ 2);
    for (op_count, seed) in (0..40).flat_map(|ops| (0..4).map(move |seed| (ops, seed))) {
        let disk = damaged.fork();
        disk.fail_after(op_count, |_| true);
        let is_complete = engine(&disk).groups().is_ok();
        assert!(is_complete || op_count < 39, "the last runs must complete the repair");
        let disk = disk.crash(Crash::Tear(op_count as u64 * 4 + seed));
        assert_eq!(lost_groups(&disk), ["a", "b", "c"], "{op_count} {seed}");
    }
}

#[test]
fn salvages_groups_and_metadata_after_corruption() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    log.sync().unwrap();
    log.storage.append(&[entry(1, 1)]).unwrap();
    drop(open_group(&mut log.engine, "hidden"));
    log.sync().unwrap();
    let snapshot = put_snapshot_file(&disk, &log.engine, "hidden");
    log.storage.save_meta(b"term 2").unwrap();
    open_group(&mut log.engine, "later").storage.append(&[entry(1, 1)]).unwrap();
    log.engine.close().unwrap();
    flip_header_of(&disk, /* group number */ 1, /* index */ 1);
    for _ in 0..2 {
        let mut log = open(&disk).unwrap();
        assert_eq!(log.storage.load_meta().unwrap(), Some("term 2".into()));
        assert_eq!(log.engine.groups().unwrap(), ["g", "hidden", "later"].map(group));
        let later = open_group(&mut log.engine, "later").recovered;
        assert!(later.data_loss.is_some() && later.last.0 == 0, "{later:?}");
        assert_eq!(disk.bytes(&snapshot), b"state");
    }
}

#[test]
fn removal_after_corruption_is_salvaged() {
    let mut disk = three_groups(/* later_segments */ 0);
    let mut engine = engine(&disk);
    drop(open_group(&mut engine, "later"));
    ["b", "later"].into_iter().for_each(|name| engine.remove(&group(name)).unwrap());
    engine.close().unwrap();
    flip_header_of(&disk, /* group number */ 1, /* index */ 2);
    for _ in 0..2 {
        let groups = super::engine(&disk).groups().unwrap();
        assert!(groups.contains(&group("a")), "{groups:?}");
        assert!(!groups.contains(&group("b")) && !groups.contains(&group("later")), "{groups:?}");
        disk = disk.crash(Crash::LoseUnsynced);
    }
}

#[test]
fn opens_although_snapshots_of_removed_group_cannot_be_deleted() {
    let disk = new_disk();
    let mut engine = open(&disk).unwrap().engine;
    sync(&mut engine).unwrap();
    let snapshot = put_snapshot_file(&disk, &engine, "g");
    engine.remove(&group("g")).unwrap();
    disk.set_hook(Some(Arc::new(|op: &Op, _| match op {
        Op::Remove(path) if path.ends_with("file") => HookAction::Fail(ErrorKind::PermissionDenied),
        _ => HookAction::Proceed,
    })));
    engine.close().unwrap_err();
    assert!(engine.groups().unwrap().is_empty() && disk.exists(&snapshot).unwrap());
}

/// `END` has not been updated, so only the later batch shows that the corrupt one was durable.
#[test]
fn watermark_after_corruption_reveals_loss() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    for index in 1..=3 {
        log.storage.append(&[entry(index, 1)]).unwrap();
        log.sync().unwrap();
    }
    let disk = disk.crash(Crash::Kill);
    flip_header_of(&disk, /* group number */ 1, /* index */ 2);
    assert!(open(&disk).unwrap().recovered.data_loss.is_some());
}

#[test]
fn watermark_never_names_unsynced_writes() {
    let disk = new_disk();
    let mut log = open(&disk).unwrap();
    log.sync().unwrap();
    for index in 1..=3 {
        log.storage.append(&[sized_entry(index, 1, 600)]).unwrap();
        log.engine.flush().unwrap();
    }
    for seed in 0..40 {
        let log = open(&disk.fork().crash(Crash::Tear(seed))).unwrap();
        assert_eq!(log.recovered.data_loss, None, "{seed}");
    }
}
