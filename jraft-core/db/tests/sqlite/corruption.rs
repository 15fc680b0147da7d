//! Bad pages in the database and in its write-ahead log, while the store is open and at rest.

use std::fs;
use std::io::{self, ErrorKind};

use jraft_core::store::Store;
use jraft_db::sqlite::rusqlite::Connection;
use jraft_db::sqlite::{Sqlite, View};

use super::{Member, NUMBERS, command, location, text};
use crate::damage::{self, PAGE_BYTES};
use crate::support::assert_contains;

const DATABASE: &str = "state.sqlite";
const WAL: &str = "state.sqlite-wal";
const FRAME_BYTES: usize = 24 + PAGE_BYTES;
const ROW_700: &str = "SELECT a FROM t WHERE rowid = 700";
const ROW_1: &str = "SELECT a FROM t WHERE rowid = 1";

/// Returns a member whose pages are all in the database file. It has an index, overflow pages,
/// statistics and a full-text index.
fn filled() -> Member {
    let member = Member::with_schema(&format!(
        "CREATE TABLE t AS {NUMBERS} SELECT 'row ' || i || ' end' AS a FROM n LIMIT 1000;
         CREATE INDEX i ON t(upper(a));
         CREATE TABLE large AS SELECT printf('%.20000c', 'x') || 'last byte' AS a;
         CREATE VIRTUAL TABLE words USING fts5(a); INSERT INTO words VALUES('needle');
         ANALYZE"
    ));
    member.restart(|_| Ok(()))
}

/// Returns a member that starts with a copy of the files of `member`, as after a crash.
fn after_crash(member: &Member, damage: impl FnOnce(&std::path::Path)) -> Member {
    let dir = tempfile::tempdir().unwrap();
    let files = location(&dir).dir().unwrap();
    for name in [DATABASE, WAL, "state.sqlite-checkpoint"] {
        fs::copy(member.file(name), files.join(name)).unwrap();
    }
    damage(&files);
    Member { store: Sqlite::open(&location(&dir)).unwrap(), dir }
}

/// Reads as the library does, with an application that ignores errors.
fn read(member: &Member, query: &str) -> io::Result<Option<String>> {
    let view = member.store.view()?;
    let value = view.query_row(query, [], |row| row.get(0)).ok();
    Sqlite::end_read(&view).map(|()| value)
}

fn export(view: io::Result<View>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    Sqlite::export(&view?, &mut bytes).map(|()| bytes)
}

#[track_caller]
fn assert_corrupt<T: std::fmt::Debug>(result: io::Result<T>, part: &str) {
    let error = result.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
    assert_contains(error, part);
}

#[test]
fn bad_page_fails_only_calls_that_meet_it() {
    let member = filled();
    damage::flip_in(&member.file(DATABASE), b"row 700 end");
    assert_corrupt(read(&member, ROW_700), "state.sqlite has a wrong checksum");
    assert_corrupt(export(member.store.view()), "wrong checksum");
    assert_corrupt(member.store.maintain(), "wrong checksum");

    let db = member.store.begin().unwrap();
    let mut ignore_error = || db.query_row(ROW_700, [], |_| Ok(())).or(Ok(()));
    assert_corrupt(member.store.record(&db, &command(), &mut ignore_error), "wrong checksum");
    drop(db);

    member.execute("UPDATE t SET a = 'first' WHERE rowid = 1").unwrap();
    assert_eq!(read(&member, ROW_1).unwrap().unwrap(), "first");
}

#[test]
fn replay_that_meets_bad_page_fails_and_import_repairs_it() {
    let leader = filled();
    let follower = after_crash(&leader, |dir| damage::flip_in(&dir.join(DATABASE), b"row 700 end"));
    let writes = leader.execute("UPDATE t SET a = a || '!' WHERE rowid = 700").unwrap();
    assert_corrupt(follower.store.replay(&follower.store.begin().unwrap(), &writes), "checksum");

    follower.store.clear().unwrap();
    follower.store.import(&mut &leader.export()[..]).unwrap();
    assert_eq!(follower.text(ROW_700), "row 700 end!");
    follower.store.maintain().unwrap();
}

/// SQLite reads a part of an overflow page directly, and ignores an error in its statistics.
#[test]
fn bad_page_is_found_in_every_kind_of_storage() {
    let original = filled();
    for (content, query) in [
        (&b"last byte"[..], "SELECT a FROM large"),
        (b"0needle", "SELECT a FROM words('needle')"),
        (b"1000 1", ROW_1),
    ] {
        let member = after_crash(&original, |dir| damage::flip_in(&dir.join(DATABASE), content));
        assert_corrupt(read(&member, query), "wrong checksum");
    }
}

#[test]
fn check_finds_bad_page_that_no_call_has_met() {
    let original = filled();
    let pages = original.file(DATABASE).metadata().unwrap().len() as usize / PAGE_BYTES;
    for page in 0..pages {
        let member = after_crash(&original, |_| {});
        damage::flip(&member.file(DATABASE), page * PAGE_BYTES + 2000);
        let result = member.store.view().and_then(|view| Sqlite::verify(&view));
        assert!(result.is_err(), "page {page}");
    }
}

#[test]
fn truncated_file_is_corrupt() {
    let member = Member::with_schema("CREATE TABLE t(a); INSERT INTO t VALUES(zeroblob(9000))");
    let member = member.restart(|_| Ok(()));
    member.execute("CREATE TABLE u(a)").unwrap();
    let file = fs::File::options().write(true).open(member.file(DATABASE)).unwrap();
    file.set_len(file.metadata().unwrap().len() - PAGE_BYTES as u64).unwrap();
    assert_corrupt(read(&member, "SELECT hex(a) FROM t"), "is missing");
}

#[test]
fn store_that_is_too_corrupt_to_open_keeps_its_files_until_it_is_cleared() {
    let original = filled();
    let damages: [fn(&mut [u8]); 4] = [
        |bytes| bytes[..PAGE_BYTES].fill(0),
        |bytes| bytes[16] ^= 0x30, // The size of a page.
        |bytes| bytes[20] = 0,     // The reserved bytes.
        |bytes| bytes[PAGE_BYTES - 100] ^= 1,
    ];
    for change in damages {
        let mut damaged = Vec::new();
        let member =
            after_crash(&original, |dir| damaged = damage::edit(&dir.join(DATABASE), change));
        assert_corrupt(member.store.header(), "");
        assert_corrupt(member.store.view(), "");
        member.store.sync().unwrap();
        assert!(fs::read(member.file(DATABASE)).unwrap() == damaged);

        member.store.clear().unwrap();
        assert_eq!(member.store.header().unwrap(), None);
    }
}

#[test]
fn bad_page_in_log_stays_bad_after_checkpoint() {
    let member = filled();
    member.execute("UPDATE t SET a = 'only in the log' WHERE rowid = 700").unwrap();
    damage::flip_in(&member.file(WAL), b"only in the log");
    assert_corrupt(read(&member, ROW_700), "state.sqlite-wal has a wrong checksum");

    let member = member.restart(|_| Ok(()));
    assert_eq!(member.wal_bytes(), 0);
    assert_corrupt(read(&member, ROW_700), "state.sqlite has a wrong checksum");
    assert_eq!(read(&member, ROW_1).unwrap().unwrap(), "row 1 end");
}

#[test]
fn older_version_of_page_in_log_is_bad() {
    let member = filled();
    member.execute("UPDATE t SET a = 'version 1' WHERE rowid = 700").unwrap();
    let first_commit = fs::read(member.file(WAL)).unwrap();
    member.execute("UPDATE t SET a = 'version 2' WHERE rowid = 700").unwrap();
    let frame_with = |bytes: &[u8], text| {
        let start = damage::position_in(bytes, text);
        start - (start - 32) % FRAME_BYTES
    };
    damage::edit(&member.file(WAL), |bytes| {
        let old = &first_commit[frame_with(&first_commit, b"version 1")..][..FRAME_BYTES];
        let new = frame_with(bytes, b"version 2");
        bytes[new..][..FRAME_BYTES].copy_from_slice(old);
    });
    assert_corrupt(read(&member, ROW_700), "has lost its last write");
}

/// Returns a member whose last checkpoint has copied only the first commits of its log.
fn with_incomplete_checkpoint() -> (Member, View) {
    let member = filled();
    member.execute("UPDATE t SET a = 'first commit' WHERE rowid = 1").unwrap();
    member.execute("UPDATE t SET a = 'second commit' WHERE rowid = 700").unwrap();
    let view = member.store.view().unwrap();
    member.execute("INSERT INTO large VALUES(zeroblob(4200000))").unwrap();
    (member, view)
}

#[test]
fn lost_write_of_incomplete_checkpoint_is_bad_page() {
    let before = fs::read(filled().file(DATABASE)).unwrap();
    let (member, _view) = with_incomplete_checkpoint();
    let start = damage::position_in(&before, b"row 700 end") / PAGE_BYTES * PAGE_BYTES;
    let page = start..start + PAGE_BYTES;
    damage::edit(&member.file(DATABASE), |bytes| {
        bytes[page.clone()].copy_from_slice(&before[page])
    });
    assert_corrupt(read(&member, ROW_700), "has lost its last write");
}

#[test]
fn log_that_ends_before_its_checkpoint_is_corrupt() {
    let (member, _view) = with_incomplete_checkpoint();
    let in_first_commit = |dir: &std::path::Path| damage::flip_in(&dir.join(WAL), b"first commit");
    assert_corrupt(after_crash(&member, in_first_commit).store.header(), "it was durable");
    let in_header = |dir: &std::path::Path| damage::flip(&dir.join(WAL), 17);
    assert_corrupt(after_crash(&member, in_header).store.header(), "the header of");

    // A power failure can cause this one, and the Raft log has the commit.
    let in_last_commit = |dir: &std::path::Path| damage::flip(&dir.join(WAL), 1 << 20);
    let recovered = after_crash(&member, in_last_commit);
    assert_eq!(recovered.text(ROW_700), "second commit");
    assert_eq!(recovered.text("SELECT count(*) FROM large"), "1");
}

/// The last connection of a plain SQLite copies the log into the database.
#[test]
fn plain_sqlite_reads_crashed_member_without_harm() {
    let member = filled();
    // A transaction of this size overwrites some of its own frames.
    member.execute("INSERT INTO large VALUES(zeroblob(9000000)); UPDATE t SET a = 'old'").unwrap();
    let view = member.store.view().unwrap();
    let twice = "UPDATE t SET a = 'older'; UPDATE large SET a = randomblob(5000000);
                 UPDATE t SET a = 'new'; UPDATE large SET a = randomblob(5000000)";
    member.execute(twice).unwrap();
    let restarted = after_crash(&member, |dir| {
        assert_eq!(text(&Connection::open(dir.join(DATABASE)).unwrap(), ROW_700), "new");
        assert!(!dir.join(WAL).exists());
    });
    drop(view);
    Sqlite::verify(&restarted.store.view().unwrap()).unwrap();
    assert!(restarted.export() == member.export());
}

#[test]
fn write_of_plain_sqlite_is_corruption() {
    let member = after_crash(&filled(), |dir| {
        let db = Connection::open(dir.join(DATABASE)).unwrap();
        db.execute("UPDATE t SET a = 'ROW 700 END' WHERE rowid = 700", []).unwrap();
    });
    assert_corrupt(read(&member, ROW_700), "wrong checksum");
}

#[test]
fn random_damage_gives_error_or_data_of_some_commit() {
    let member = filled();
    let mut states = vec![member.export()];
    let mut views = Vec::new();
    for round in 0..6 {
        member.execute(&format!("UPDATE t SET a = a || '+' WHERE rowid % 400 = {round}")).unwrap();
        states.push(member.export());
        views.push(member.store.view().unwrap());
    }
    views.drain(..3);
    member.execute("CREATE TABLE filler AS SELECT zeroblob(4200000); DROP TABLE filler").unwrap();

    let mut errors = 0;
    for seed in 0..60 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let name = [DATABASE, WAL][seed as usize % 2];
        let is_at_rest = rng.bool();
        let mut damage = |path| damage::randomly(path, 50 * PAGE_BYTES, &mut rng);
        let copy = after_crash(&member, |dir| {
            if is_at_rest {
                damage(dir.join(name));
            }
        });
        if !is_at_rest {
            damage(copy.file(name));
        }
        match export(copy.store.view()) {
            Ok(data) if is_at_rest && name == WAL => assert!(states.contains(&data), "seed {seed}"),
            Ok(data) => assert!(Some(&data) == states.last(), "seed {seed}"),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::InvalidData, "seed {seed}: {error}");
                errors += 1;
            }
        }
    }
    assert!(errors > 10, "{errors}");
}
