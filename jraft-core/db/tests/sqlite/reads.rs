//! Views, and their interruption.

use std::sync::mpsc;
use std::thread;

use jraft_core::store::Store;
use jraft_db::sqlite::rusqlite::functions::FunctionFlags;
use jraft_db::sqlite::{Sqlite, View};

use super::{Member, NUMBERS};
use crate::support::assert_contains;

fn is_usable(view: &View) -> bool {
    view.query_row("SELECT 1", [], |_| Ok(())).is_ok()
}

#[test]
fn view_cannot_write_or_end_its_transaction() {
    let member = Member::with_schema("CREATE TABLE t(a)");
    let view = member.store.view().unwrap();
    for sql in ["INSERT INTO t VALUES(1)", "DROP TABLE t", "CREATE TEMP TABLE t(a)", "COMMIT"] {
        view.execute(sql, []).expect_err(sql);
    }
    view.query_row("SELECT date('now', 'localtime'), total_changes()", [], |_| Ok(())).unwrap();
}

#[test]
fn interrupt_ends_running_and_later_queries_of_only_its_view() {
    let member = Member::new();
    let view = member.store.view().unwrap();
    let interrupt = Sqlite::start_read(&view);
    let late_interrupt = Sqlite::start_read(&view);
    let (sender, receiver) = mpsc::channel();
    let flags = FunctionFlags::SQLITE_UTF8;
    view.create_scalar_function("notify", 0, flags, move |_| Ok(sender.send(()).is_ok())).unwrap();
    assert!(is_usable(&view));

    let read = thread::spawn(move || {
        let endless = format!("{NUMBERS} SELECT count(*) FROM n WHERE i > 1 OR notify()");
        assert_contains(view.query_row(&endless, [], |_| Ok(())).unwrap_err(), "interrupted");
        assert!(!is_usable(&view));
    });
    receiver.recv().unwrap();
    interrupt();
    read.join().unwrap();

    let next_view = member.store.view().unwrap();
    late_interrupt();
    assert!(is_usable(&next_view));
}

#[test]
fn read_that_keeps_log_large_is_interrupted_unless_export_does_too() {
    let member = Member::with_schema("CREATE TABLE t(a)");
    let export = member.store.view().unwrap();
    let old_read = member.store.view().unwrap();
    drop(Sqlite::start_read(&old_read));
    member.store.maintain().unwrap();
    member.store.maintain().unwrap();
    assert!(is_usable(&old_read));

    member.execute("INSERT INTO t VALUES(zeroblob(34000000))").unwrap();
    member.store.maintain().unwrap();
    member.store.maintain().unwrap();
    assert!(is_usable(&old_read) && is_usable(&export));

    drop(export);
    member.store.maintain().unwrap();
    let new_read = member.store.view().unwrap();
    drop(Sqlite::start_read(&new_read));
    member.store.maintain().unwrap();
    assert_eq!([&old_read, &new_read].map(is_usable), [false, true]);
    assert_contains(Sqlite::end_read(&old_read).unwrap_err(), "kept the write-ahead log large");
    Sqlite::end_read(&new_read).unwrap();
    assert!(member.store.problems().is_empty());
    member.store.maintain().unwrap();
    assert_contains(member.store.problems().concat(), "its closure has not returned");

    drop([old_read, new_read]);
    member.store.maintain().unwrap();
    assert!(member.store.problems().is_empty());
    assert!(member.wal_bytes() < 1 << 20);
}
