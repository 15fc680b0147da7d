//! Tests of a shard on a real database, without processes.

mod entry_size;
mod formats;
mod model;
mod replay;
mod replicas;

use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use jraft_core::store::{Call, CallKind, Location, Recording, Store};
use jraft_db::rows::{self, Rows};
use tempfile::TempDir;

use super::layout::{EXPIRY_INDEX, FIELDS, ITEMS, Item, Value, row_key, split_row_key};
use super::{HASH_BITS, Header, Keyspace, ReplyDigest};
use crate::api::{Batch, Expiry, Operation, Read, Replay, Scan, Write};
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

    /// Records the writes of `f` and then replays them, as a group does.
    fn commit<T>(&self, f: impl FnOnce(&mut Keyspace<'_>) -> io::Result<T>) -> T {
        let db = self.0.begin().unwrap();
        let mut f = Some(f);
        let mut result = None;
        let recording = self.0.record(&db, &Call::new(CallKind::Command), &mut || {
            result = Some(Keyspace::update(&db, f.take().unwrap())?);
            Ok(())
        });
        let writes = match recording.unwrap() {
            Recording::Writes(writes) => writes,
            failure => panic!("{failure:?}"),
        };
        drop(db);

        if !writes.is_empty() {
            let db = self.0.begin().unwrap();
            self.0.replay(&db, &writes).unwrap();
            self.0.commit(db, b"header").unwrap();
        }
        result.unwrap()
    }

    fn execute(&self, batch: Vec<Write>) -> Vec<Reply> {
        self.commit(|it| it.write_batch(Batch(batch, 0))).unwrap()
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

fn header(rows: &rows::View) -> Header {
    Header::read(rows).unwrap()
}

/// Returns the replies, and whether a key has expired by `now` only.
fn read_at(rows: &rows::View, batch: &[Read], now: u64) -> (Vec<Reply>, bool) {
    let db = rows.fork();
    let mut keyspace = Keyspace::new(&db, now).unwrap();
    (keyspace.read_batch(batch).unwrap(), keyspace.is_outdated)
}

/// A key with its value and expiry.
#[derive(Clone, Debug, PartialEq)]
struct Record(Bytes, Value, Option<Expiry>);

/// Returns all stored records, including expired ones, after comparing them with the count in the
/// header, the expiry index and the rows of fields.
fn checked_records(rows: &rows::View) -> Vec<Record> {
    let all = |prefix| {
        let rows = rows.prefix(prefix).map(Result::unwrap);
        rows.map(move |(key, row)| (split_row_key(prefix, &key).unwrap(), row))
    };
    let items = all(ITEMS).map(|((_, key), row)| (key, Item::decode(row).unwrap()));
    let mut records = Vec::from_iter(items.map(|(key, it)| Record(key, it.value, it.expiry)));
    let entry = |Record(key, _, expiry): &Record| Some((expiry.as_ref()?.deadline, key.clone()));
    let mut expected: Vec<_> = records.iter().filter_map(entry).collect();
    expected.sort();
    assert_eq!(Vec::from_iter(all(EXPIRY_INDEX).map(|it| it.0)), expected);
    let fields = |it: &Record| if let Value::Hash(fields) = it.1 { fields.count } else { 0 };
    assert_eq!(all(FIELDS).count() as u64, records.iter().map(fields).sum::<u64>());
    records.retain(|it| it.1 != Value::Absent);
    assert_eq!(header(rows).count, records.len() as u64);
    records
}

/// Returns the sorted keys of a complete scan, and the number of its pages.
fn scan(view: &rows::View, count: u64, pattern: Option<Bytes>) -> (Vec<Bytes>, usize) {
    let (mut from, mut keys, mut pages) = (0, Vec::new(), 0);
    while pages == 0 || from > 0 {
        let batch =
            [Read::Scan(Scan { cursor: from, count, pattern: pattern.clone(), type_name: None })];
        let replies = read_at(view, &batch, 0).0;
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
            assert_eq!(header(&database.rows()).next_deadline, Some(10));
            database.commit(|it| it.advance_time(now).and_then(|()| it.advance_time(now)));
            assert_eq!(checked_records(&database.rows()).len(), count);
            assert_eq!(scan(&database.rows(), 100, None).0, ["later"]);
        }
        assert_eq!(header(&database.rows()).next_deadline, Some(20));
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
    assert_eq!(read_at(&rows, &vec![read("strlen k0"); 9], 0).0.len(), 2);
    assert_eq!(checked_records(&rows).len(), 5);
    let (keys, pages) = scan(&rows, u64::MAX, None);
    assert_eq!((keys.len(), pages), (5, 3));

    // Matching one of these keys may take 10 million steps.
    database.execute(vec![Write::Flush]);
    database.run((0..5).map(|i| format!("set {i:010000} v")));
    let (keys, pages) = scan(&database.rows(), 10, Some("*".repeat(1000).into()));
    assert_eq!((keys.len(), pages), (5, 3));
}

#[test]
fn only_time_in_log_expires_key() {
    let database = Database::new();
    database.run(["set k v px 10"]);
    let get = |now| read_at(&database.rows(), &[read("get k")], now);
    assert_eq!(get(9), (vec![Reply::string("v")], false));
    assert_eq!(get(10), (vec![Reply::string("v")], true));
    database.set_time(10);
    assert_eq!(get(0), (vec![Reply::Null], false));
}

#[test]
fn fields_are_deleted_with_their_key() {
    let database = Database::new();
    for lines in [
        "del k",
        "set k v",
        "hdel k a b",
        "pexpire k 0",
        "hset {k} c 3,rename {k} k",
        "pexpire k 5",
    ] {
        database.run(["del k", "watch k", "hset k a 1 b 2"].into_iter().chain(lines.split(',')));
        checked_records(&database.rows());
    }
    // The key has expired, but is still stored.
    database.set_time(5);
    database.run(["hset k c 3", "pexpire k 5"]);
    assert_eq!(database.rows().prefix(FIELDS).count(), 1);
    database.commit(|it| it.advance_time(10));
    assert_eq!(checked_records(&database.rows()), []);
}

#[test]
fn absolute_deadline_ignores_delay_of_command_but_not_wrong_clock() {
    for (applied_at, ttl) in [(0, 9000), (8000, 1000), (9000, -2), (3_600_000, 9000)] {
        let database = Database::new();
        database.set_time(applied_at);
        database.run(["set k v pxat 9000"]);
        assert_eq!(read_at(&database.rows(), &[read("pttl k")], 0).0, [Reply::Integer(ttl)]);
    }
}

#[test]
fn deleting_field_keeps_all_other_rows() {
    let (database, mut rng) = (Database::new(), fastrand::Rng::with_seed(1));
    let mut model = std::collections::BTreeSet::new();
    for step in 0..600 {
        let field = format!("h{} {}", rng.u8(..3), rng.u8(..6));
        let (line, expected) = match rng.bool() {
            true => (format!("hset {field} v"), model.insert(field)),
            false => (format!("hdel {field}"), model.remove(&field)),
        };
        assert_eq!(database.execute(vec![write(&line)]), [expected.into()], "{line}");
        checked_records(&database.rows());
        if step % 100 == 50 {
            database.0.sync().unwrap();
        }
    }
}

#[test]
fn msetnx_does_not_read_expired_value_for_each_repetition() {
    let database = Database::new();
    database.run(["setrange k 100000 v", "pexpire k 5"]);
    database.set_time(5);
    let batch = Batch(vec![write(&format!("msetnx{}", " k v".repeat(100)))], 0);
    let work = database.commit(|it| it.write_batch(batch).map(|_| it.work));
    assert!(work < 300_000, "{work}");
}

#[test]
fn pruning_deletes_keys_of_other_slots_in_pages() {
    use jraft_cluster::Sharded;

    for keep in [0..=4095, 4096..=8191] {
        let database = Database::new();
        for kind in ["set s# v", "set e# v px 10", "hset h# a 1 b 2", "watch w#"] {
            let writes = (0..300).map(|i| write(&kind.replace('#', &i.to_string())));
            assert_eq!(database.execute(writes.collect()).len(), 300);
        }
        database.execute(vec![Write::StoreScript("sha".into(), "return 1".into())]);
        let mut expected = checked_records(&database.rows());
        expected
            .retain(|record| keep.contains(&usize::from(resp_rs::cluster::hash_slot(&record.0))));

        let mut previous = None;
        let mut pages = 0;
        while let Some(batch) = crate::shard::Shard::prune(keep.clone(), previous) {
            previous = Some(database.commit(|keyspace| keyspace.write_batch(batch)));
            pages += 1;
        }
        assert_eq!(pages, 2);
        assert_eq!(checked_records(&database.rows()), expected);
        assert_eq!(header(&database.rows()).script_bytes > 0, keep.contains(&0));
    }
}
