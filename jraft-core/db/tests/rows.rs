//! The store of ordered rows.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

use fastrand::Rng;
use jraft_core::ApplyError;
use jraft_core::store::{Call, CallKind, Recording, Store};
use jraft_db::rows::{Rows, Scan, Transaction, View};

use crate::stores::{OnRows, fill};
use crate::support::*;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

fn key(rng: &mut Rng) -> Vec<u8> {
    (0..rng.usize(..4)).map(|_| rng.choice([0, 1, 255]).unwrap()).collect()
}

fn range(rng: &mut Rng) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
    let mut bound = || match rng.u8(..9) {
        0 => Bound::Unbounded,
        1..5 => Bound::Included(key(rng)),
        _ => Bound::Excluded(key(rng)),
    };
    (bound(), bound())
}

fn assert_matches(view: &View, model: &Model, rng: &mut Rng) {
    let (key, range) = (key(rng), range(rng));
    assert_eq!(view.get(&key).unwrap().map(Vec::from).as_ref(), model.get(&key));
    let mut check = |mut scan: Scan, contains: &dyn Fn(&Vec<u8>) -> bool| {
        let mut rows = model.clone().into_iter().filter(|(key, _)| contains(key));
        let backward_percent = rng.choice([0, 50, 100]).unwrap();
        for _ in 0..=model.len() {
            let (actual, expected) = match rng.u8(..100) < backward_percent {
                true => (scan.next_back(), rows.next_back()),
                false => (scan.next(), rows.next()),
            };
            assert_eq!(actual.map(Result::unwrap).map(|it| (it.0.into(), it.1.into())), expected);
        }
    };
    check(view.range(range.clone()), &|it| range.contains(it));
    check(view.prefix(&key), &|it| it.starts_with(&key));
}

/// Makes random writes to both `db` and `model`, some of them in savepoints.
fn write_randomly(db: &Transaction, model: &mut Model, rng: &mut Rng) {
    for _ in 0..rng.usize(..6) {
        let (key, range) = (key(rng), range(rng));
        match rng.u8(..24) {
            0 => {
                db.clear_range(range.clone());
                model.retain(|row_key, _| !range.contains(row_key));
            }
            1 => {
                db.clear_prefix(&key);
                model.retain(|row_key, _| !row_key.starts_with(&key));
            }
            2..6 => {
                db.delete(&key);
                model.remove(&key);
            }
            6..10 => write_in_savepoint(db, model, rng),
            _ => {
                let value = rng.u32(..).to_be_bytes();
                db.put(&key, value);
                model.insert(key, value.into());
            }
        }
        assert_matches(db, model, rng);
    }
}

/// Makes random writes in a savepoint, which succeeds, fails or panics.
fn write_in_savepoint(db: &Transaction, model: &mut Model, rng: &mut Rng) {
    struct IntendedPanic;

    let mut changed = model.clone();
    let result = catch_unwind(AssertUnwindSafe(|| {
        db.savepoint(|| {
            write_randomly(db, &mut changed, rng);
            match rng.u8(..4) {
                0 => resume_unwind(Box::new(IntendedPanic)),
                1 => Err(()),
                _ => Ok(()),
            }
        })
    }));
    match result {
        Ok(Ok(())) => *model = changed,
        Err(panic) if !panic.is::<IntendedPanic>() => resume_unwind(panic),
        _ => {}
    }
}

#[test]
fn transactions_and_views_match_model() {
    let ((_dir, store), rng) = (create::<Rows>(), &mut Rng::with_seed(1));
    let (mut model, mut old) = (Model::new(), (store.view().unwrap(), Model::new()));
    for _ in 0..400 {
        let evaluation = store.begin().unwrap();
        let recordings = [(); 2]
            .map(|()| record_writes(&store, &evaluation, |db| write_randomly(db, &mut model, rng)));
        drop(evaluation);
        let replay = store.begin().unwrap();
        store.replay(&replay, &recordings.concat()).unwrap();
        store.commit(replay, b"header").unwrap();

        let view = store.view().unwrap();
        let rows = view.prefix([]).map(Result::unwrap);
        assert_eq!(rows.map(|row| (row.0.into(), row.1.into())).collect::<Model>(), model);
        assert_matches(&old.0, &old.1, rng);
        if rng.u8(..12) == 0 {
            old = (view, model.clone());
            store.sync().unwrap();
        }
    }
}

#[test]
fn format_of_writes_is_stable() {
    let (_dir, store) = create::<Rows>();
    let db = store.begin().unwrap();
    let writes = record_writes(&store, &db, |db| {
        db.put("k", "vw");
        db.delete("d");
        db.clear_range(*b"a"..=*b"b");
        db.clear_prefix("p");
        db.clear_range(*b"x"..);
    });
    let expected: [&[u8]; 5] = [
        b"\x01\0\0\0\x01k\0\0\0\x02vw",
        b"\x02\0\0\0\x01d",
        b"\x03\0\0\0\x01a\0\0\0\x02b\0",
        b"\x03\0\0\0\x01p\0\0\0\x01q",
        b"\x04\0\0\0\x01x",
    ];
    assert_eq!(writes, expected.concat());
    assert_contains(store.replay(&db, b"\x05\0\0\0\x01k").unwrap_err(), "malformed");
}

/// Records `run`, which ignores all errors, and returns why the store has failed the call.
fn failure_of(store: &Rows, db: &Transaction, call: &Call, run: impl Fn()) -> ApplyError {
    let recording = store.record(db, call, &mut || {
        run();
        Ok(())
    });
    match recording.unwrap() {
        Recording::Failed(error) | Recording::Aborted(error) | Recording::Paused(error) => error,
        other => panic!("{other:?}"),
    }
}

#[test]
fn size_limit_bounds_memory_and_fails_reads() {
    let (_dir, store) = create::<Rows>();
    let db = store.begin().unwrap();
    let mut call = Call::new(CallKind::Command);
    call.max_bytes = 10_000;
    let cost = allocation_counter::measure(|| {
        let error = failure_of(&store, &db, &call, || {
            (0..10_000_u32).for_each(|key| db.put(key.to_be_bytes(), [0; 1000]));
            assert!(db.get("key").is_err());
        });
        assert_contains(error, "exceed the 10000 bytes");
    });
    assert!(cost.bytes_total < 100_000, "{cost:?}");
    assert_eq!(db.prefix([]).count(), 0);
}

#[test]
fn timeout_ends_endless_reads() {
    let (_dir, store) = create::<Rows>();
    commit(&store, |db| db.put("key", ""));
    let db = store.begin().unwrap();
    let mut call = Call::new(CallKind::Command);
    call.timeout = Some(Duration::from_millis(1));
    let get = || db.get("key").is_ok();
    let scan = || db.prefix([]).all(|row| row.is_ok());
    for read in [&get as &dyn Fn() -> bool, &scan] {
        let error = failure_of(&store, &db, &call, || {
            db.put("undone", "");
            assert!((0..1_000_000).any(|_| !read()), "the reads must fail");
        });
        assert_contains(error, "evaluation_timeout_ms");
        assert_eq!(db.get("undone").unwrap(), None);
    }
}

#[test]
fn interrupt_fails_gets_scans_and_forks() {
    let (_dir, store) = create::<Rows>();
    commit(&store, |db| ["a", "b"].into_iter().for_each(|key| db.put(key, "")));
    let view = store.view().unwrap();
    let interrupt = Rows::start_read(&view);
    let fork = view.fork();
    let mut scan = view.prefix([]);
    scan.next().unwrap().unwrap();

    interrupt();
    assert_contains(view.get("a").unwrap_err(), "interrupted");
    assert_contains(fork.get("a").unwrap_err(), "interrupted");
    assert_contains(scan.next().unwrap().unwrap_err(), "interrupted");
    assert!(scan.next().is_none());
    store.maintain().unwrap();
}

#[test]
#[ignore = "takes several seconds"]
fn space_of_destroyed_group_returns_while_another_group_writes() {
    let dir = tempfile::tempdir().unwrap();
    let destroyed = location(&dir);
    let store = Rows::open(&destroyed.for_group("h".parse().unwrap())).unwrap();
    fill::<OnRows>(&Rows::open(&destroyed).unwrap());
    fill::<OnRows>(&store);
    let (old_view, mut count) = (store.view().unwrap(), 0_u32);
    destroyed.destroy().unwrap();
    store.maintain().unwrap();
    wait_until(|| {
        count += 1;
        // One row precedes those that are being copied, and the other follows them.
        commit(&store, |db| {
            [0, 255].map(|it| db.put([[it; 4], count.to_be_bytes()].concat(), ""))[0]
        });
        store.sync().is_ok_and(|()| used_bytes(dir.path()) < 50 * MIB)
    });
    store.sync().unwrap();
    assert_eq!(old_view.prefix([]).flatten().count(), 40);
    drop(store);
    let reopened = Rows::open(&destroyed.for_group("h".parse().unwrap())).unwrap();
    assert_eq!(reopened.view().unwrap().prefix([]).flatten().count(), 40 + 2 * count as usize);
}

#[test]
fn scan_does_not_visit_deleted_rows() {
    let (_dir, store) = create::<Rows>();
    commit(&store, |db| (0..=10_000_u32).for_each(|key| db.put(key.to_be_bytes(), "")));
    store.sync().unwrap();
    commit(&store, |db| (0..5000_u32).for_each(|key| db.delete(key.to_be_bytes())));
    store.sync().unwrap();
    commit(&store, |db| db.clear_range(5000_u32.to_be_bytes()..10_000_u32.to_be_bytes()));
    // Each visited row is allocated, so this measures the work without a clock.
    let view = store.view().unwrap();
    let cost = allocation_counter::measure(|| assert_eq!(view.prefix([]).count(), 1));
    assert!(cost.count_total < 200, "{cost:?}");
}

#[test]
fn deleted_rows_count_as_free_space() {
    let dir = tempfile::tempdir().unwrap();
    let location = location(&dir);
    let (store, limit) = (Rows::open(&location).unwrap(), || location.disk_space().unwrap());
    let before = limit().min_free_bytes;
    commit(&store, |db| db.put("key", vec![0; MIB as usize]));
    store.sync().unwrap();
    commit(&store, |db| db.delete("key"));
    store.sync().unwrap();
    wait_until(|| limit().min_free_bytes <= before - MIB);
}

#[test]
#[cfg_attr(windows, ignore = "without sparse files, the file has spare space beside the view")]
fn space_that_closed_view_has_held_counts_as_free() {
    let dir = tempfile::tempdir().unwrap();
    let location = location(&dir);
    let store = Rows::open(&location).unwrap();
    let limit = || location.disk_space().unwrap().min_free_bytes;
    let overwrite = |byte| {
        commit(&store, |db| db.put("key", vec![byte; 1_000_000]));
        store.sync().unwrap();
    };
    let before = limit();

    let view = store.view().unwrap();
    (0..8).for_each(overwrite);
    assert!(limit() > before - MIB, "the space is still held");
    drop(view);
    wait_until(|| limit() <= before - 4 * MIB);
}

#[test]
fn pages_that_overwrites_have_replaced_count_as_free_space() {
    let dir = tempfile::tempdir().unwrap();
    let location = location(&dir);
    let store = Rows::open(&location).unwrap();
    let limit = || location.disk_space().unwrap().min_free_bytes;
    let before = limit();
    for byte in 0..2 {
        commit(&store, |db| (0..4).for_each(|key| db.put([key], vec![byte; 1_000_000])));
        store.sync().unwrap();
    }
    wait_until(|| limit() <= before - 2 * MIB);
}
