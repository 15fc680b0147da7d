//! Tests that need a database without a cache, or its internal state.

mod corruption;

use std::time::{Duration, Instant};

use super::*;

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
    wait_until_published(store);
}

fn wait_until_published(store: &Rows) {
    // A sync can return just before its flush is published. Until then, reads use the buffer.
    wait_until(|| store.database().state.lock().flushing.by_group.is_empty());
}

#[track_caller]
fn wait_until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "the condition never held");
        std::thread::sleep(Duration::from_millis(5));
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
