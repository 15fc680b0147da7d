//! Tests of a shard on a real database, without processes.

mod formats;
mod model;
mod replicas;

use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use jraft_core::store::{Location, MetadataChange, Store};
use jraft_db::rows::{self, Rows};
use tempfile::TempDir;

use super::HASH_BITS;
use super::api::{Expiry, Read, Write};
use super::layout::{Item, expiry_key, items_from, split_row_key};
use super::transaction::Transaction;
use super::view::View;
use crate::command::{self, Command};
use crate::limits::MAX_VALUE_BYTES;
use crate::resp::Reply;

/// Parses a command when the wall clock shows 0.
fn parse(line: &str) -> Command {
    command::parse(line.split(' ').map(|word| word.to_owned().into()).collect(), 0).unwrap()
}

fn write(line: &str) -> Write {
    let Command::Write(_, write) = parse(line) else { panic!("{line} is not a write") };
    write
}

fn read(line: &str) -> Read {
    let Command::Read(_, read) = parse(line) else { panic!("{line} is not a read") };
    read
}

fn wait_for<T>(mut condition: impl FnMut() -> Option<T>) -> T {
    let started_at = Instant::now();
    loop {
        if let Some(result) = condition() {
            return result;
        }
        assert!(started_at.elapsed() < Duration::from_secs(60), "the condition never held");
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// The store of one shard.
struct Database(Rows, #[expect(dead_code, reason = "deletes the files")] TempDir);

impl Database {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self(Rows::open(&Location::new(dir.path(), "shard".parse().unwrap())).unwrap(), dir)
    }

    fn commit<T>(&self, f: impl FnOnce(&mut Transaction<'_>) -> io::Result<T>) -> T {
        let db = self.0.begin().unwrap();
        let result = Transaction::run(&db, f).unwrap();
        self.0.commit(db, &MetadataChange::default()).unwrap();
        result
    }

    fn execute(&self, batch: Vec<Write>) -> Vec<Reply> {
        self.commit(|it| it.execute_batch(batch))
    }

    fn run(&self, lines: impl IntoIterator<Item = impl AsRef<str>>) {
        lines.into_iter().for_each(|line| drop(self.execute(vec![write(line.as_ref())])));
    }

    /// Sets the time, but deletes no expired key.
    fn set_time(&self, time: u64) {
        self.commit(|it| Ok(std::mem::replace(&mut it.header.time, time)));
    }

    fn rows(&self) -> rows::View {
        self.0.view().unwrap()
    }
}

fn view(rows: &rows::View) -> View<'_> {
    View::new(rows).unwrap()
}

/// A key with its value and expiry.
#[derive(Clone, Debug, PartialEq)]
struct Record(Bytes, Bytes, Option<Expiry>);

/// Returns all stored records, including expired ones, after comparing them with the count in the
/// header and with the expiry index.
fn checked_records(rows: &rows::View) -> Vec<Record> {
    let record = |row: io::Result<(Bytes, Bytes)>| {
        let (key, row) = row.unwrap();
        let Item { value, expiry } = Item::decode(row).unwrap();
        Record(key.slice_ref(split_row_key(&key).unwrap().1), value, expiry)
    };
    let (header, records) =
        (view(rows).header, Vec::from_iter(rows.range(items_from(0)).map(record)));
    assert_eq!(header.count, records.len() as u64);
    let entry = |Record(key, _, expiry): &Record| Some((expiry.as_ref()?.deadline, key.to_vec()));
    let mut expected: Vec<_> = records.iter().filter_map(entry).collect();
    expected.sort();
    let index = rows.range(expiry_key(0, &[])..).map(|row| {
        let row_key = row.unwrap().0;
        split_row_key(&row_key).map(|(deadline, key)| (deadline, key.to_vec())).unwrap()
    });
    assert_eq!(index.collect::<Vec<_>>(), expected);
    records
}

/// Returns the sorted keys of a complete scan, and the number of its pages.
fn scan(view: &View<'_>, count: u64, pattern: Option<Bytes>) -> (Vec<Bytes>, usize) {
    let (mut from, mut keys, mut pages) = (0, Vec::new(), 0);
    while pages == 0 || from > 0 {
        let batch = [Read::Scan { from, count, pattern: pattern.clone() }];
        let replies = view.execute_batch(&batch, 0).unwrap().0;
        let [Reply::Array(page)] = &replies[..] else { panic!("{replies:?}") };
        for reply in page {
            match reply {
                Reply::Integer(next) => from = next.unsigned_abs(),
                Reply::Bulk(key) => keys.push(key.clone()),
                other => panic!("{other:?}"),
            }
        }
        assert!(from < 1 << HASH_BITS);
        pages += 1;
    }
    keys.sort();
    (keys, pages)
}

#[test]
fn expired_keys_are_deleted_in_bounded_batches() {
    let small: Vec<_> = (0..2100).map(|i| format!("set k{i} v px 10")).collect();
    let large =
        (0..7).flat_map(|i| [format!("setrange k{i} 1500000 v"), format!("pexpire k{i} 10")]);
    for (lines, counts) in [(small, [1101, 101, 1]), (large.collect(), [5, 2, 1])] {
        let database = Database::new();
        database.run(lines);
        database.run(["set later v px 20"]);
        for (now, count) in (10..).zip(counts) {
            assert_eq!(view(&database.rows()).header.next_deadline, Some(10));
            database.commit(|it| it.advance_time(now).and_then(|()| it.advance_time(now)));
            assert_eq!(checked_records(&database.rows()).len(), count);
            assert_eq!(scan(&view(&database.rows()), 100, None).0, ["later"]);
        }
        assert_eq!(view(&database.rows()).header.next_deadline, Some(20));
    }
}

#[test]
fn batch_of_writes_ends_at_reply_or_work_budget() {
    let database = Database::new();
    database.run(["setrange 20k 20000 v"]);
    let largest = format!("setrange large {} v", MAX_VALUE_BYTES - 1);
    // Each command is followed by an increment, which shows how many were really executed.
    for (line, executed) in
        [("getex 20k", 4), ("setrange 600k 600000 v", 5), (&largest, 1), ("set k v", 20)]
    {
        let batch = (0..10).flat_map(|_| [write(line), write("incr n")]).collect();
        assert_eq!(database.execute(batch).len(), executed, "{line}");
        let replies = database.execute(vec![write("incr n"), write("del n")]);
        assert_eq!(replies[0], Reply::count(executed / 2 + 1), "{line}");
    }
}

#[test]
fn batch_of_reads_and_pages_end_at_their_budgets() {
    let database = Database::new();
    database.run((0..5).map(|i| format!("setrange k{i} 600000 v")));
    let rows = database.rows();
    assert_eq!(view(&rows).execute_batch(&vec![read("strlen k0"); 9], 0).unwrap().0.len(), 2);
    assert_eq!(checked_records(&rows).len(), 5);
    let (keys, pages) = scan(&view(&rows), u64::MAX, None);
    assert_eq!((keys.len(), pages), (5, 3));

    // Matching one of these keys may take 10 million steps.
    database.execute(vec![Write::Flush]);
    database.run((0..5).map(|i| format!("set {i:010000} v")));
    let (keys, pages) = scan(&view(&database.rows()), 10, Some("*".repeat(1000).into()));
    assert_eq!((keys.len(), pages), (5, 3));
}

#[test]
fn only_time_in_log_expires_key() {
    let database = Database::new();
    database.run(["set k v px 10"]);
    let get = |now| view(&database.rows()).execute_batch(&[read("get k")], now).unwrap();
    assert_eq!(get(9), (vec![Reply::string("v")], false));
    assert_eq!(get(10), (vec![Reply::string("v")], true));
    database.set_time(10);
    assert_eq!(get(0), (vec![Reply::Null], false));
}
