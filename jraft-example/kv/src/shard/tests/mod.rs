//! Tests of a shard on a real database, without processes.

mod formats;
mod model;
mod replicas;

use std::time::{Duration, Instant};

use bytes::Bytes;
use jraft_core::Position;
use tempfile::TempDir;

use super::api::{Read, Record, Write};
use super::layout::{UNREFERENCED_TABLES, split_row_key};
use super::transaction::Transaction;
use super::view::View;
use super::{Database, HASH_BITS};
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

/// Opens the database, once the background thread of its previous user has ended.
fn open(dir: &TempDir) -> Database {
    wait_for(|| match Database::open(dir.path(), 1 << 20) {
        Err(fjall::Error::Locked) => None,
        result => Some(result.unwrap()),
    })
}

fn create() -> (TempDir, Database) {
    let dir = tempfile::tempdir().unwrap();
    let database = open(&dir);
    (dir, database)
}

fn begin(database: &Database, shard: u16) -> Transaction {
    let mut transaction = Transaction::new(database.clone(), shard);
    transaction.reload().unwrap();
    transaction
}

/// Executes and commits all of `lines`.
fn run(transaction: &mut Transaction, lines: impl IntoIterator<Item = impl AsRef<str>>) {
    for line in lines {
        transaction.execute_batch(vec![write(line.as_ref())]).unwrap();
    }
    transaction.commit(Position::NONE).unwrap();
}

/// Returns all stored records, including expired ones, after comparing them with the count in the
/// header and with the expiry index.
fn checked_records(database: &Database, shard: u16) -> Vec<Record> {
    let (view, mut records) = (View::new(database, shard).unwrap(), Vec::<Record>::new());
    let (header, mut pages) = (view.header, view.into_records());
    while let page @ [_, ..] = &pages.next_page().unwrap()[..] {
        records.extend_from_slice(page);
    }
    assert_eq!(header.count, records.len() as u64);
    let entry = |Record(key, _, expiry): &Record| Some((expiry.as_ref()?.deadline, key.to_vec()));
    let mut expected: Vec<_> = records.iter().filter_map(entry).collect();
    expected.sort();
    let table = header.table;
    let index = database.rows.range(table.items_end()..table.end()).map(|row| {
        let row_key = row.key().unwrap();
        split_row_key(&row_key).map(|(deadline, key)| (deadline, key.to_vec())).unwrap()
    });
    assert_eq!(index.collect::<Vec<_>>(), expected);
    records
}

/// Returns the sorted keys of a complete scan, and the number of its pages.
fn scan(view: &View, count: u64, pattern: Option<Bytes>) -> (Vec<Bytes>, usize) {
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

/// Waits until all tables together have `count` rows, and none is marked as unreferenced.
fn wait_for_rows(database: &Database, count: usize) {
    let rows = |prefix| database.rows.prefix(prefix).count();
    wait_for(|| (rows(UNREFERENCED_TABLES) == 0).then_some(()));
    assert_eq!(rows([2]), count);
}

#[test]
fn expired_keys_are_deleted_in_bounded_batches() {
    let (_dir, database) = create();
    let small: Vec<_> = (0..2100).map(|i| format!("set k{i} v px 10")).collect();
    let large =
        (0..7).flat_map(|i| [format!("setrange k{i} 1500000 v"), format!("pexpire k{i} 10")]);
    for (shard, lines, counts) in [(0, small, [1101, 101, 1]), (1, large.collect(), [5, 2, 1])] {
        let mut transaction = begin(&database, shard);
        run(&mut transaction, lines);
        run(&mut transaction, ["set later v px 11"]);
        transaction.header.time = 10;
        for count in counts {
            assert_eq!(transaction.next_deadline(), Some(10));
            transaction.delete_expired().unwrap();
            transaction.commit(Position::NONE).unwrap();
            assert_eq!(checked_records(&database, shard).len(), count);
            assert_eq!(scan(&View::new(&database, shard).unwrap(), 100, None).0, ["later"]);
        }
        assert_eq!(transaction.next_deadline(), Some(11));
    }
}

#[test]
fn batch_of_writes_ends_at_reply_or_work_budget() {
    let (_dir, database) = create();
    let mut transaction = begin(&database, 0);
    run(&mut transaction, ["setrange 20k 20000 v"]);
    let largest = format!("setrange large {} v", MAX_VALUE_BYTES - 1);
    // Each command is followed by an increment, which shows how many were really executed.
    for (line, executed) in
        [("getex 20k", 4), ("setrange 600k 600000 v", 5), (&largest, 1), ("set k v", 20)]
    {
        let batch = (0..10).flat_map(|_| [write(line), write("incr n")]).collect();
        assert_eq!(transaction.execute_batch(batch).unwrap().len(), executed, "{line}");
        let replies = transaction.execute_batch(vec![write("incr n"), write("del n")]).unwrap();
        assert_eq!(replies[0], Reply::count(executed / 2 + 1), "{line}");
    }
}

#[test]
fn batch_of_reads_and_pages_end_at_their_budgets() {
    let (_dir, database) = create();
    run(&mut begin(&database, 0), (0..5).map(|i| format!("setrange k{i} 600000 v")));
    let view = View::new(&database, 0).unwrap();
    assert_eq!(view.execute_batch(&vec![read("strlen k0"); 9], 0).unwrap().0.len(), 2);
    assert_eq!(View::new(&database, 0).unwrap().into_records().next_page().unwrap().len(), 2);
    assert_eq!(checked_records(&database, 0).len(), 5);
    let (keys, pages) = scan(&view, u64::MAX, None);
    assert_eq!((keys.len(), pages), (5, 3));

    // Matching one of these keys may take 10 million steps.
    run(&mut begin(&database, 1), (0..5).map(|i| format!("set {i:010000} v")));
    let (keys, pages) = scan(&View::new(&database, 1).unwrap(), 10, Some("*".repeat(1000).into()));
    assert_eq!((keys.len(), pages), (5, 3));
}

#[test]
fn records_keep_their_state_but_no_later_memtables() {
    use fjall::AbstractTree;
    let (_dir, database) = create();
    let mut transaction = begin(&database, 0);
    run(&mut transaction, ["set flushed old"]);
    database.rows.rotate_memtable_and_wait().unwrap();
    run(&mut transaction, ["set unflushed old"]);
    let mut records = View::new(&database, 0).unwrap().into_records();
    for _ in 0..10 {
        run(&mut transaction, ["del flushed", "set unflushed new", "set later new"]);
        database.rows.rotate_memtable_and_wait().unwrap();
        database.rows.major_compact().unwrap();
    }
    // Each retained version of the tree holds its memtables.
    assert!(database.rows.tree.version_free_list_len() < 10);
    let page = records.next_page().unwrap();
    assert_eq!(Vec::from_iter(page.iter().map(|record| &record.1)), ["old", "old"]);
}

#[test]
fn read_of_corrupt_file_marks_database_as_failed() {
    use std::os::unix::fs::FileExt;
    let (_dir, database) = create();
    run(&mut begin(&database, 0), ["setrange k 100000 v"]);
    database.rows.rotate_memtable_and_wait().unwrap();
    for table in std::fs::read_dir(database.rows.path().join("tables")).unwrap() {
        let file = std::fs::File::options().write(true).open(table.unwrap().path()).unwrap();
        file.write_all_at(b"x", 50_000).unwrap();
    }
    assert_eq!(database.failure(), None);
    let get = |view: View| view.execute_batch(&[read("get k")], 0);
    View::new(&database, 0).and_then(get).unwrap_err();
    assert!(database.failure().unwrap().contains("Checksum"));
}

#[test]
fn only_time_in_log_expires_key() {
    let (_dir, database) = create();
    let mut transaction = begin(&database, 0);
    run(&mut transaction, ["set k v px 10"]);
    let get = |now| View::new(&database, 0).unwrap().execute_batch(&[read("get k")], now).unwrap();
    assert_eq!(get(9), (vec![Reply::string("v")], false));
    assert_eq!(get(10), (vec![Reply::string("v")], true));
    transaction.header.time = 10;
    transaction.commit(Position::NONE).unwrap();
    assert_eq!(get(0), (vec![Reply::Null], false));
}

#[test]
fn obsolete_tables_are_deleted_but_stay_visible_to_older_views() {
    let (_dir, database) = create();
    let mut transactions = [0, 1, 2].map(|shard| begin(&database, shard));
    for transaction in &mut transactions {
        run(transaction, (0..600).map(|i| format!("set k{i} v px 10")));
    }
    let view = View::new(&database, 0).unwrap();
    transactions[0].execute_batch(vec![Write::Flush, write("set new v")]).unwrap();
    transactions[0].commit(Position::NONE).unwrap();
    wait_for_rows(&database, 2401);
    database.remove_shard(1).unwrap();
    wait_for_rows(&database, 1201);
    assert_eq!(database.shards().unwrap(), [0, 2]);
    assert_eq!(checked_records(&database, 2).len(), 600);
    assert_eq!(scan(&view, 1000, None).0.len(), 600);
}

#[test]
fn table_of_snapshot_load_is_deleted_only_after_restart() {
    let (dir, database) = create();
    let table = database.create_unreferenced_table().unwrap();
    database.rows.insert(table.item_key(b"loaded"), [0]).unwrap();
    // The cleaner visits the tables in order, so it has passed the first when it deletes this one.
    let last = super::layout::Table(u64::MAX);
    database.commit(database.batch(), &[last]).unwrap();
    wait_for(|| (!database.rows.contains_key(last.unreferenced_key()).unwrap()).then_some(()));
    assert!(database.rows.contains_key(table.item_key(b"loaded")).unwrap());
    run(&mut begin(&database, 0), ["set k v"]);
    database.sync().unwrap();
    drop(database);
    let database = open(&dir);
    wait_for_rows(&database, 1);
    assert_eq!(checked_records(&database, 0).len(), 1);
}
