//! The SQLite store under failures of the system calls below its VFS.
//!
//! This program replaces functions of the C library. `tests/faults` has real writeback errors.
#![cfg(target_os = "linux")]

use std::cell::{Cell, RefCell};
use std::ffi::{c_int, c_void};
use std::path::{Path, PathBuf};
use std::{fs, io};

use jraft_core::store::{Call, CallKind, Location, Recording, Store};
use jraft_db::sqlite::Sqlite;
use jraft_db::sqlite::rusqlite::{self, Connection, OpenFlags};
use jraft_sqlite_vfs::{Fsyncs, Vfs, WalIndex};
use tempfile::TempDir;

const DATABASE: &str = "state.sqlite";
const WAL: &str = "state.sqlite-wal";
/// More than SQLite lets its write-ahead log grow before it runs a checkpoint.
const LARGE_ROW: &str = "INSERT INTO t VALUES(zeroblob(5000000))";
const SMALL_ROW: &str = "INSERT INTO t VALUES(1)";

thread_local! {
    /// The name of the file whose next fsync fails.
    static FAILING_FSYNC: Cell<Option<&'static str>> = const { Cell::new(None) };
    /// The error of every `pwrite`.
    static WRITE_ERROR: Cell<Option<c_int>> = const { Cell::new(None) };
    /// Whether `pwrite` skips a block of each temporary file, as if its writeback had failed.
    static LOSES_TEMPORARY_WRITES: Cell<bool> = const { Cell::new(false) };
    /// The offset of a bad sector in every file.
    static BAD_SECTOR: Cell<Option<i64>> = const { Cell::new(None) };
    /// The files that were written with `pwrite`, and not fsynced since.
    static UNSYNCED: RefCell<Vec<PathBuf>> = const { RefCell::new(Vec::new()) };
}

fn path_of(fd: c_int) -> PathBuf {
    fs::read_link(format!("/proc/self/fd/{fd}")).unwrap()
}

fn fail_with(errno: c_int) -> c_int {
    // SAFETY: The pointer is valid for this thread.
    unsafe { *libc::__errno_location() = errno };
    -1
}

#[unsafe(no_mangle)]
extern "C" fn fsync(fd: c_int) -> c_int {
    let path = path_of(fd);
    if FAILING_FSYNC.get().is_some_and(|name| path.ends_with(name)) {
        FAILING_FSYNC.set(None);
        return fail_with(libc::ENOSPC);
    }
    UNSYNCED.with_borrow_mut(|files| files.retain(|file| *file != path));
    0
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(fd: c_int) -> c_int {
    fsync(fd)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite64(fd: c_int, buffer: *const c_void, len: usize, offset: i64) -> isize {
    if let Some(errno) = WRITE_ERROR.get() {
        return fail_with(errno) as isize;
    }
    let path = path_of(fd);
    if LOSES_TEMPORARY_WRITES.get() && is_temporary(&path) && offset == 8192 {
        return len as isize;
    }
    UNSYNCED.with_borrow_mut(|files| files.extend((!files.contains(&path)).then_some(path)));
    // SAFETY: The arguments are those of the caller.
    unsafe { libc::syscall(libc::SYS_pwrite64, fd, buffer, len, offset) as isize }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pread64(fd: c_int, buffer: *mut c_void, len: usize, offset: i64) -> isize {
    if BAD_SECTOR.get().is_some_and(|bad| (offset..offset + len as i64).contains(&bad)) {
        return fail_with(libc::EIO) as isize;
    }
    // SAFETY: The arguments are those of the caller.
    unsafe { libc::syscall(libc::SYS_pread64, fd, buffer, len, offset) as isize }
}

fn is_temporary(file: &Path) -> bool {
    file.to_str().unwrap().ends_with(" (deleted)")
}

struct Disk(TempDir);

impl Disk {
    /// Returns a store with the table `t`, whose database file is durable.
    fn with_store() -> (Self, Sqlite) {
        let disk = Self(tempfile::tempdir().unwrap());
        let store = disk.open().unwrap();
        write(&store, "CREATE TABLE t(value)").unwrap();
        write(&store, LARGE_ROW).unwrap();
        (disk, store)
    }

    fn location(&self) -> Location {
        Location::new(self.0.path(), "g".parse().unwrap())
    }

    fn open(&self) -> io::Result<Sqlite> {
        Sqlite::open(&self.location())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.location().dir().unwrap().join(name)
    }

    /// Returns a function that discards all later writes to the database file.
    fn lose_later_pages(&self) -> impl FnOnce() + use<> {
        // Another process reads and writes it, because closing the file would release SQLite's
        // locks.
        let copy = |from: &Path, to: &Path| {
            assert!(std::process::Command::new("cp").args([from, to]).status().unwrap().success());
        };
        let (file, durable) = (self.path(DATABASE), self.0.path().join("durable"));
        copy(&file, &durable);
        move || copy(&durable, &file)
    }
}

fn write(store: &Sqlite, sql: &str) -> io::Result<()> {
    let db = store.begin()?;
    let recording =
        store.record(&db, &Call::new(CallKind::Command), &mut || Ok(db.execute_batch(sql)?))?;
    assert!(matches!(recording, Recording::Writes(_)), "{recording:?}");
    store.commit(db, b"header")
}

fn count(store: &Sqlite) -> rusqlite::Result<i64> {
    let view = store.view().unwrap();
    assert_eq!(view.query_row("PRAGMA integrity_check", [], |row| row.get::<_, String>(0))?, "ok");
    view.query_row("SELECT count(*) FROM t", [], |row| row.get(0))
}

#[track_caller]
fn assert_has_failed(store: &Sqlite) {
    assert!(FAILING_FSYNC.get().is_none(), "the fault has not happened");
    for _ in 0..2 {
        for result in [store.sync(), store.maintain(), write(store, SMALL_ROW)] {
            let error = result.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::Other);
            assert!(
                error.to_string().contains("fsync of the database has failed: No space"),
                "{error}"
            );
        }
    }
}

#[test]
fn failed_fsync_of_automatic_checkpoint_is_final() {
    for file in [DATABASE, WAL] {
        let (disk, store) = Disk::with_store();
        let lose_pages = disk.lose_later_pages();
        write(&store, SMALL_ROW).unwrap();
        FAILING_FSYNC.set(Some(file));
        // After an error, the library would repeat what is already committed.
        write(&store, LARGE_ROW).unwrap();
        assert_has_failed(&store);

        drop(store);
        lose_pages();
        assert_eq!(count(&disk.open().unwrap()), Ok(3));
    }
}

#[test]
fn failed_fsync_of_maintenance_is_final() {
    let (_disk, store) = Disk::with_store();
    write(&store, "DELETE FROM t").unwrap();
    FAILING_FSYNC.set(Some(DATABASE));
    store.maintain().unwrap_err();
    assert_has_failed(&store);
}

#[test]
fn failed_sync_is_final_and_fails_open_views() {
    let (_disk, store) = Disk::with_store();
    let view = store.view().unwrap();
    FAILING_FSYNC.set(Some(WAL));
    store.sync().unwrap_err();
    assert_has_failed(&store);
    Sqlite::export(&view, &mut io::sink()).unwrap_err();
}

#[test]
fn open_fails_unless_it_persists_the_log_again() {
    let (disk, store) = Disk::with_store();
    // This view keeps the commit in the log.
    let view = store.view().unwrap();
    write(&store, SMALL_ROW).unwrap();
    drop((store, view));
    let modified = || disk.path(WAL).metadata().unwrap().modified().unwrap();
    let long_ago = std::time::UNIX_EPOCH;
    fs::File::open(disk.path(WAL)).unwrap().set_modified(long_ago).unwrap();

    FAILING_FSYNC.set(Some(WAL));
    assert_eq!(disk.open().unwrap_err().kind(), io::ErrorKind::Other);
    assert!(modified() > long_ago);
    assert_eq!(count(&disk.open().unwrap()), Ok(2));
}

/// A checkpoint stops at the oldest reader, and then omits its fsync.
#[test]
fn pages_of_incomplete_checkpoint_are_copied_again_although_index_survives() {
    let (disk, store) = Disk::with_store();
    let lose_pages = disk.lose_later_pages();
    write(&store, "CREATE TABLE early(value); INSERT INTO early VALUES(7)").unwrap();
    let old_view = store.view().unwrap();
    write(&store, LARGE_ROW).unwrap();
    drop(store);
    lose_pages();

    let store = disk.open().unwrap();
    drop(old_view);
    write(&store, LARGE_ROW).unwrap();
    assert_eq!(count(&store), Ok(3));
    assert_eq!(store.view().unwrap().query_row("SELECT * FROM early", [], |row| row.get(0)), Ok(7));
}

#[test]
fn failed_fsync_of_import_leaves_no_database() {
    let (_source_disk, source) = Disk::with_store();
    let mut export = Vec::new();
    Sqlite::export(&source.view().unwrap(), &mut export).unwrap();
    let disk = Disk(tempfile::tempdir().unwrap());
    let store = disk.open().unwrap();
    FAILING_FSYNC.set(Some("state.sqlite-import"));
    store.import(&mut &export[..]).unwrap_err();
    assert_has_failed(&store);

    drop(store);
    let store = disk.open().unwrap();
    count(&store).unwrap_err();
    store.import(&mut &export[..]).unwrap();
    assert_eq!(count(&store), Ok(1));
}

/// The first start with another version of SQLite rebuilds the indexes on computed values.
#[test]
fn application_cannot_disable_fsyncs() {
    let (disk, store) = Disk::with_store();
    write(&store, "CREATE INDEX large ON t(hex(value))").unwrap();
    drop(store);
    let vfs = Vfs::for_database(&disk.path(DATABASE), Fsyncs::default(), WalIndex::File).unwrap();
    let db = vfs.connect(&disk.path(DATABASE), OpenFlags::default()).unwrap();
    db.execute_batch("REPLACE INTO jraft_header VALUES(1, 'old')").unwrap();
    drop(db);

    let prepare = |db: &Connection| db.execute_batch("PRAGMA synchronous = OFF");
    let store = Sqlite::open_with(&disk.location(), prepare).unwrap();
    store.sync().unwrap();
    assert!(UNSYNCED.with_borrow(|files| !files.iter().any(|file| file.ends_with(DATABASE))));
}

#[test]
fn exceeded_quota_is_full_disk() {
    let (_disk, store) = Disk::with_store();
    for (errno, kind) in [
        (libc::ENOSPC, io::ErrorKind::StorageFull),
        (libc::EDQUOT, io::ErrorKind::StorageFull),
        (libc::EIO, io::ErrorKind::Other),
    ] {
        WRITE_ERROR.set(Some(errno));
        assert_eq!(write(&store, SMALL_ROW).unwrap_err().kind(), kind);
        WRITE_ERROR.set(None);
        write(&store, SMALL_ROW).unwrap();
    }
    assert_eq!(count(&store), Ok(4));
}

#[test]
fn index_of_log_in_heap_needs_no_file() {
    // The second one must not get the registration of the first.
    let has_index_file = [WalIndex::File, WalIndex::Heap].map(|index| {
        let (disk, store) = Disk::with_store();
        drop(store);
        drop(fs::remove_file(disk.path("state.sqlite-shm")));
        let vfs = Vfs::for_database(&disk.path(DATABASE), Fsyncs::default(), index).unwrap();
        let db = vfs.connect(&disk.path(DATABASE), OpenFlags::default()).unwrap();
        db.execute_batch(SMALL_ROW).unwrap();
        disk.path("state.sqlite-shm").exists()
    });
    assert_eq!(has_index_file, [true, false]);
}

/// Runs `work`, and returns the directory of each temporary file that it has written.
fn temporary_dirs_of(work: impl FnOnce()) -> Vec<PathBuf> {
    UNSYNCED.take();
    work();
    let mut files = UNSYNCED.take();
    files.retain(|file| is_temporary(file));
    files.iter().map(|file| file.parent().unwrap().to_owned()).collect()
}

#[test]
fn large_work_uses_temporary_files_beside_its_own_database() {
    let sorted = "SELECT value FROM t ORDER BY -length(value), value";
    // The third store gets the registration of one that was dropped.
    let mut stores = vec![Disk::with_store(), Disk::with_store()];
    stores[0] = Disk::with_store();
    stores.push(Disk::with_store());
    for (disk, store) in &stores {
        write(store, &"INSERT INTO t SELECT randomblob(1000000) FROM t;".repeat(3)).unwrap();
        let assert_uses_dir = |work: &dyn Fn()| {
            let dirs = temporary_dirs_of(work);
            assert!(!dirs.is_empty() && dirs.iter().all(|dir| *dir == disk.path("")), "{dirs:?}");
        };
        assert_uses_dir(&|| write(store, "UPDATE t SET value = zeroblob(length(value))").unwrap());
        assert_uses_dir(&|| write(store, "CREATE INDEX large ON t(value)").unwrap());
        write(store, "DROP INDEX large").unwrap();
        assert_uses_dir(&|| {
            assert_eq!(store.view().unwrap().prepare(sorted).unwrap().exists([]), Ok(true))
        });
        assert_eq!(temporary_dirs_of(|| write(store, SMALL_ROW).unwrap()), Vec::<PathBuf>::new());
    }
}

#[test]
fn lost_write_of_temporary_file_fails_its_statement() {
    let (_disk, store) = Disk::with_store();
    // A lost write of zeros would change nothing.
    write(&store, "UPDATE t SET value = randomblob(1000000)").unwrap();
    write(&store, &"INSERT INTO t SELECT randomblob(1000000) FROM t;".repeat(4)).unwrap();
    LOSES_TEMPORARY_WRITES.set(true);
    let error = write(&store, "CREATE INDEX large ON t(value)").unwrap_err();
    assert!(error.to_string().contains("disk I/O error"), "{error}");

    LOSES_TEMPORARY_WRITES.set(false);
    write(&store, "CREATE INDEX large ON t(value)").unwrap();
    store.maintain().unwrap();
    assert_eq!(count(&store), Ok(16));
}

#[test]
fn bad_sector_is_bad_page() {
    let (_disk, store) = Disk::with_store();
    BAD_SECTOR.set(Some(1_000_000));
    let error = Sqlite::export(&store.view().unwrap(), &mut io::sink()).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    assert!(error.to_string().contains("cannot be read: Input/output error"), "{error}");
}
