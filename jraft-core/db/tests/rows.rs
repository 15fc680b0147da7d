//! The store of ordered rows.

use std::collections::BTreeMap;
use std::fs;
use std::ops::{Bound, RangeBounds};

use fastrand::Rng;
use jraft_core::store::Store;
use jraft_db::rows::{Rows, Scan, View};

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

#[test]
fn transactions_and_views_match_model() {
    let ((_dir, store), rng) = (create::<Rows>(), &mut Rng::with_seed(1));
    let (mut model, mut old) = (Model::new(), (store.view().unwrap(), Model::new()));
    for round in 0..800_u32 {
        commit(&store, |db| {
            for _ in 0..rng.usize(..8) {
                let (key, range) = (key(rng), range(rng));
                match rng.u8(..20) {
                    0 => (db.clear_range(range.clone()), model.retain(|it, _| !range.contains(it))),
                    1 => (db.clear_prefix(&key), model.retain(|it, _| !it.starts_with(&key))),
                    2..6 => (db.delete(&key), drop(model.remove(&key))),
                    _ => (
                        db.put(&key, round.to_string()),
                        drop(model.insert(key, round.to_string().into())),
                    ),
                };
                assert_matches(db, &model, rng);
            }
        });
        assert_matches(&old.0, &old.1, rng);
        if rng.u8(..12) == 0 {
            old = (store.view().unwrap(), model.clone());
            store.sync().unwrap();
        }
    }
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
fn corrupt_row_fails_its_read_and_all_later_calls() {
    let (dir, store) = create::<Rows>();
    commit(&store, |db| db.put("key", "original"));
    drop(store);
    let path = dir.path().join("shared/rows.redb");
    let mut bytes = fs::read(&path).unwrap();
    let offset = bytes.windows(8).position(|it| it == b"original").unwrap();
    bytes[offset] = b'O';
    fs::write(path, bytes).unwrap();
    let store = Rows::open(&location(&dir)).unwrap();
    let db = store.begin().unwrap();
    assert_contains(db.get("key").unwrap_err(), "corrupt");
    assert_contains(store.commit(db, &Default::default()).unwrap_err(), "corrupt");
    assert_contains(store.maintain().unwrap_err(), "corrupt");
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
