//! Tests that need a database without a cache, or its internal state.

use std::fs::{self, File};
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use fastrand::Rng;
use jraft_core::storage::DiskFile;
use jraft_core::store::CallKind;

use super::*;

const ROWS: u16 = 200;

/// Opens a store that reads each page from the file.
fn open_uncached(dir: &Path) -> io::Result<Rows> {
    let location = Location::new(dir, "g".parse().unwrap());
    let _shared = location.shared(|dir| Shared::open(dir, &location, /* cache_bytes */ 0))?;
    Rows::open(&location)
}

fn file_path(dir: &Path) -> PathBuf {
    dir.join("shared/rows.redb")
}

fn row(number: u16) -> (Bytes, Bytes) {
    (format!("{number:04}").into(), format!("value {number:04}").repeat(30).into())
}

fn write(store: &Rows, rows: impl IntoIterator<Item = (Bytes, Bytes)>) {
    let db = store.begin().unwrap();
    for (key, value) in rows {
        db.put(key, value);
    }
    store.commit(db, b"header").unwrap();
    store.sync().unwrap();
    // A sync can return just before its flush is published. Until then, reads use the buffer.
    wait_until(|| store.database().state.lock().flushing.by_group.is_empty());
}

fn flip_bit(dir: &Path, position: usize, bit: u8) {
    let file = File::options().read(true).write(true).open(file_path(dir)).unwrap();
    let mut byte = [0];
    file.read_exact_at(position as u64, &mut byte).unwrap();
    file.write_at(position as u64, &[byte[0] ^ (1 << bit)]).unwrap();
}

#[track_caller]
fn wait_until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "the condition never held");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Reads everything. Panics on a wrong answer.
fn read_all(store: &Rows) -> io::Result<()> {
    let view = store.view()?;
    let mut scan = view.prefix([]);
    for (key, value) in (0..ROWS).map(row) {
        assert_eq!(view.get(&key)?.as_ref(), Some(&value));
        assert_eq!(scan.next().transpose()?, Some((key, value)));
    }
    assert_eq!(scan.next().transpose()?, None);
    assert_eq!(store.header()?, Some(b"header".to_vec()));
    Ok(())
}

/// Flips one bit for each seed: in a closed file for even seeds, and in an open one for the others.
fn check_flips(seeds: Range<u64>) {
    let dir = tempfile::tempdir().unwrap();
    write(&open_uncached(dir.path()).unwrap(), (0..ROWS).map(row));
    let intact = fs::read(file_path(dir.path())).unwrap();
    // Much of the file is zero and unused.
    let used: Vec<usize> =
        (0..intact.len() - 8).filter(|&position| intact[position] != 0).collect();

    let mut detected = 0;
    for seed in seeds.clone() {
        let mut rng = Rng::with_seed(seed);
        let position = used[rng.usize(..used.len())] + rng.usize(..8);
        fs::write(file_path(dir.path()), &intact).unwrap();
        let opened = if seed.is_multiple_of(2) {
            flip_bit(dir.path(), position, rng.u8(..8));
            open_uncached(dir.path())
        } else {
            let store = open_uncached(dir.path()).unwrap();
            flip_bit(dir.path(), position, rng.u8(..8));
            Ok(store)
        };
        let result = opened.and_then(|store| {
            read_all(&store).inspect_err(|_| assert!(store.maintain().is_err(), "seed {seed}"))
        });
        if let Err(error) = result {
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "seed {seed}: {error}");
            detected += 1;
        }
    }
    assert!(detected > seeds.count() / 5, "only {detected} flips were in used pages");
}

#[test]
fn flipped_bit_gives_no_wrong_answer() {
    check_flips(0..16);
}

#[test]
#[ignore = "takes many seconds"]
fn many_flipped_bits_give_no_wrong_answer() {
    check_flips(16..400);
}

#[test]
fn ignored_corruption_fails_the_recording_and_all_later_calls() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_uncached(dir.path()).unwrap();
    write(&store, (0..ROWS).map(row));
    let (key, value) = row(ROWS / 2);
    let bytes = fs::read(file_path(dir.path())).unwrap();
    for (position, window) in bytes.windows(value.len()).enumerate() {
        if window == &value[..] {
            flip_bit(dir.path(), position, 0);
        }
    }

    let db = store.begin().unwrap();
    let recording = store.record(&db, &Call::new(CallKind::Command), &mut || {
        drop(db.get(&key));
        Ok(())
    });
    for error in [recording.err(), store.commit(db, b"header").err(), store.maintain().err()] {
        assert!(error.unwrap().to_string().contains("corrupt"));
    }
}

#[test]
#[ignore = "takes several seconds"]
fn read_that_holds_too_much_space_is_interrupted_but_not_an_export() {
    let dir = tempfile::tempdir().unwrap();
    let store = Rows::open(&Location::new(dir.path(), "g".parse().unwrap())).unwrap();
    let large_rows = || (0..10).map(|number| (row(number).0, Bytes::from(vec![1; 1_000_000])));
    write(&store, large_rows());
    let exported = store.view().unwrap();
    write(&store, large_rows());

    let file = Arc::downgrade(store.database().state.lock().file.as_ref().unwrap());
    let view = store.view().unwrap();
    let _interrupt = Rows::start_read(&view);
    let mut scan = view.prefix([]);
    scan.next().unwrap().unwrap();
    for _ in 0..5 {
        write(&store, large_rows());
    }

    wait_until(|| file.strong_count() == 0);
    for error in [view.get("key").err(), scan.next().unwrap().err()] {
        assert!(error.unwrap().to_string().contains("too much disk space"));
    }
    Rows::export(&exported, &mut io::sink()).unwrap();
    store.maintain().unwrap();
}

#[test]
fn commit_is_delayed_before_the_buffer_is_full() {
    // Without a writer thread, nothing is flushed.
    let database = Database::default();
    database.state.lock().flush_rows = 50;
    let commit = |numbers: Range<u16>| {
        let mut changes = Buffer::default();
        numbers.map(row).for_each(|(key, value)| changes.set(key, Some(value)));
        database.commit(&"g".parse().unwrap(), &changes).unwrap();
    };
    commit(0..80);
    let started_at = Instant::now();
    commit(80..82);
    assert!(started_at.elapsed() >= Duration::from_millis(90));
}
