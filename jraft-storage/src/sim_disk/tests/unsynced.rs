//! Tests for the sequence numbers of disk operations, and for the *unsynced floor*: the number of
//! the oldest operation that a power loss could undo, or `u64::MAX` if there is none.
//! `oldest_unsynced_op` returns this floor. The helpers that take a bare file name, such as `path`,
//! place the file in `/d`.

use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};

use super::*;

#[test]
fn unsynced_floor_tracks_writes_and_fsyncs() {
    let disk = SimDisk::new(/* seed */ 1);
    assert_eq!((disk.last_op_number(), oldest_unsynced_op(&disk)), (0, u64::MAX));
    // Creating the file takes four operations: create, write, file fsync and directory fsync.
    let handle = create_durable_file(&disk, "f", b"one");
    assert_eq!((disk.last_op_number(), oldest_unsynced_op(&disk)), (4, u64::MAX));
    handle.write_at(0, b"two").unwrap();
    handle.set_len(9).unwrap();
    assert_eq!((disk.last_op_number(), oldest_unsynced_op(&disk)), (6, 5));
    handle.sync_data().unwrap();
    assert_eq!((disk.last_op_number(), oldest_unsynced_op(&disk)), (7, u64::MAX));
    disk.rename(&path("f"), &path("g")).unwrap();
    handle.write_at(0, b"three").unwrap();
    handle.sync_data().unwrap();
    assert_eq!(oldest_unsynced_op(&disk), 8, "fsyncing a file must not persist its name");
    disk.sync_dir(Path::new("/d")).unwrap();
    assert_eq!(oldest_unsynced_op(&disk), u64::MAX);
    disk.remove(&path("g")).unwrap();
    assert_eq!(oldest_unsynced_op(&disk), disk.last_op_number());
    disk.sync_dir(Path::new("/")).unwrap();
    assert_eq!(
        oldest_unsynced_op(&disk),
        disk.last_op_number() - 1,
        "fsyncing another directory must not persist the removal"
    );
}

#[test]
fn name_is_durable_after_directory_fsync() {
    let disk = SimDisk::new(/* seed */ 1);
    let handle = disk.create(&path("f")).unwrap();
    handle.write_at(0, b"one").unwrap();
    handle.sync_data().unwrap();
    assert_eq!((durable_content(&disk, "f"), oldest_unsynced_op(&disk)), (None, 1));
    disk.sync_dir(Path::new("/d")).unwrap();
    assert_eq!(
        (durable_content(&disk, "f").unwrap(), oldest_unsynced_op(&disk)),
        (b"one".to_vec(), u64::MAX)
    );
    disk.rename(&path("f"), &path("g")).unwrap();
    assert_eq!(
        (durable_content(&disk, "f").unwrap(), durable_content(&disk, "g")),
        (b"one".to_vec(), None)
    );
}

#[test]
fn unsynced_floor_covers_subdirectories() {
    let disk = SimDisk::new(/* seed */ 1);
    let floor_at = |dir: &str| disk.oldest_unsynced_op_under(Path::new(dir));
    disk.create(Path::new("/d/b/f")).unwrap();
    disk.create(Path::new("/d-x/f")).unwrap();
    disk.create(Path::new("/d/a/f")).unwrap();
    assert_eq!(
        (floor_at("/"), floor_at("/d"), floor_at("/d/a"), floor_at("/d-x"), floor_at("/e")),
        (1, 1, 3, 2, u64::MAX)
    );
    disk.sync_dir(Path::new("/d/b")).unwrap();
    assert_eq!((floor_at("/"), floor_at("/d"), floor_at("/d/b")), (2, 3, u64::MAX));
    // A new directory is durable only once its parent is fsynced. Until then, a power loss can also
    // remove everything inside it.
    disk.create_dir_all(Path::new("/e/f")).unwrap();
    assert_eq!(
        (floor_at("/e"), floor_at("/e/f"), floor_at("/e/f/g"), floor_at("/d/b")),
        (5, 5, 5, u64::MAX)
    );
    disk.sync_dir(Path::new("/e")).unwrap();
    assert_eq!(floor_at("/e/f"), 5, "the entry of `/e` in `/` must still be unsynced");
    disk.sync_dir(Path::new("/")).unwrap();
    assert_eq!(floor_at("/e/f"), u64::MAX);
}

#[test]
fn dropped_pages_stay_unsynced_until_rewritten() {
    let disk = SimDisk::new(/* seed */ 1);
    let handle = create_durable_file(&disk, "f", b"one");
    handle.write_at(0, b"two").unwrap();
    let lost_op = disk.last_op_number();
    // The fsync fails, and its pages are never written to disk. They stay readable in the page
    // cache.
    disk.fail_next_sync_and_drop_pages();
    assert!(handle.sync_data().unwrap_err().to_string().contains("pages dropped"));
    handle.write_at(3, b"...").unwrap();
    handle.sync_data().unwrap();
    assert_eq!((read(&*handle), oldest_unsynced_op(&disk)), (b"two...".to_vec(), lost_op));
    assert_eq!(durable_content(&disk, "f").unwrap(), b"one...");
    let disk = disk.crash(Crash::Kill);
    assert_eq!(oldest_unsynced_op(&disk), lost_op, "the page cache must outlive the process");
    let handle = disk.open(&path("f")).unwrap();
    handle.write_at(0, b"two").unwrap();
    handle.sync_data().unwrap();
    assert_eq!(
        (durable_content(&disk, "f").unwrap(), oldest_unsynced_op(&disk)),
        (b"two...".to_vec(), u64::MAX)
    );
    handle.set_len(2).unwrap();
    disk.fail_next_sync_and_drop_pages();
    handle.sync_data().unwrap_err();
    handle.sync_data().unwrap();
    assert_eq!(oldest_unsynced_op(&disk), disk.last_op_number() - 2);
    let disk = disk.crash(Crash::LoseUnsynced);
    assert_eq!((disk.bytes(&path("f")), oldest_unsynced_op(&disk)), (b"two...".to_vec(), u64::MAX));
}

/// Compares the floor that the disk maintains incrementally with one that is recomputed from all
/// unsynced file writes, name changes and directory changes.
#[test]
fn unsynced_floor_matches_naive_computation() {
    for seed in 0..300 {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut disk = SimDisk::new(seed);
        for _ in 0..60 {
            run_random_op(&mut disk, &mut random);
            for dir in ["/", "/d", "/d/a", "/d/b", "/d/c", "/e"] {
                let dir = Path::new(dir);
                assert_eq!(disk.oldest_unsynced_op_under(dir), naive_floor(&disk, dir), "{seed}");
            }
            if disk.oldest_unsynced_op_under(Path::new("/")) == u64::MAX {
                let crashed_disk = disk.fork().crash(Crash::LoseUnsynced);
                assert_eq!(crashed_disk.files(), disk.files(), "{seed}");
                for (path, _) in disk.files() {
                    assert_eq!(crashed_disk.bytes(&path), disk.bytes(&path), "{seed}");
                }
            }
        }
    }
}

fn naive_floor(disk: &SimDisk, dir: &Path) -> u64 {
    let image = &disk.state.lock().image;
    let files = image.files.values().filter(|file| file.dir().starts_with(dir));
    let files = files.filter_map(|file| file.oldest_unsynced_op());
    let names = image.name_changes.iter().filter(|(_, change)| change.dir().starts_with(dir));
    let dir_changes = image.dir_changes.iter().filter(|change| change.touches(dir));
    let numbers =
        names.map(|(op_number, _)| *op_number).chain(dir_changes.map(|change| change.op_number));
    files.chain(numbers).min().unwrap_or(u64::MAX)
}

/// Runs a random operation.
fn run_random_op(disk: &mut SimDisk, random: &mut Xoshiro256PlusPlus) {
    let dir = ["/d", "/d/a", "/d/b"][(random.next_u64() % 3) as usize];
    let name = |random: &mut Xoshiro256PlusPlus| {
        Path::new(dir).join(["x", "y", "z"][(random.next_u64() % 3) as usize])
    };
    let (path_a, path_b) = (name(random), name(random));
    match random.next_u64() % 24 {
        20 => drop(disk.rename(Path::new(dir), Path::new("/d/c"))),
        21 => drop(disk.rename(Path::new("/d/c"), Path::new(dir))),
        22 | 23 => {
            let names = disk.list(Path::new(dir)).unwrap_or_default();
            names.iter().for_each(|name| drop(disk.remove(&Path::new(dir).join(name))));
            drop(disk.remove_dir(Path::new(dir)));
        }
        0..3 => drop(disk.create(&path_a)),
        3..5 => drop(disk.rename(&path_a, &path_b)),
        5 => drop(disk.remove(&path_a)),
        6 => drop(disk.create_dir_all(Path::new(dir))),
        7..10 => disk.sync_dir(Path::new(dir)).unwrap(),
        10 => disk.sync_dir(Path::new("/")).unwrap(),
        11 => disk.fail_next_sync_and_drop_pages(),
        12 => {
            let mode = [Crash::Kill, Crash::LoseUnsynced, Crash::Tear(random.next_u64())];
            *disk = disk.crash(mode[(random.next_u64() % 3) as usize]);
        }
        kind => {
            let Ok(handle) = disk.open(&path_a) else { return };
            match kind {
                13..16 => handle.write_at(random.next_u64() % 3000, &[1; 700]).unwrap(),
                16 => handle.set_len(random.next_u64() % 3000).unwrap(),
                _ => drop(handle.sync_data()),
            }
        }
    }
}
