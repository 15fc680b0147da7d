//! Conversions between SQLite files and backups.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jraft_core::memory::Network;
use jraft_core::option::RuntimeOptions;
use jraft_core::storage::DiskFile;
use jraft_core::store::{Backup, Location};
use jraft_core::{App, ApplyContext, ApplyError, RaftError, RaftGroupBuilder, RaftGroupService};
use jraft_core::{Runtime, StoredApp, Term, block_on};
use jraft_db::sqlite::rusqlite::functions::FunctionFlags;
use jraft_db::sqlite::rusqlite::types::Value;
use jraft_db::sqlite::rusqlite::{self, Connection};
use jraft_db::sqlite::{FileOptions, Sqlite, Transaction, backup_to_file, file_to_backup};
use jraft_test_support::files::member_dir;
use tempfile::{TempDir, tempdir, tempdir_in};

use crate::groups::{Service, back_up, single, start};
use crate::notes::{Cluster, ORIGINAL};
use crate::support::{assert_contains, wait_until};

const MEMBERS: [&str; 3] = ["a:1", "b:1", "c:1"];

/// The version that a command requires, and its statements.
pub(crate) type Script = (u32, String);

/// Three members of an application that executes scripts.
pub(crate) struct Group<A: StoredApp> {
    members: Vec<Service<A>>,
    network: Network,
    version_limit: Arc<AtomicU32>,
    dir: TempDir,
}

impl<A: StoredApp<Command = Script, Reply = ()> + Default> Group<A> {
    /// Starts a group that does not migrate beyond `version`, and waits until all members serve.
    pub(crate) fn start(version: u32, backup: Option<&Path>) -> Self {
        let mut group = Self {
            members: Vec::new(),
            network: Network::new(),
            version_limit: Arc::new(AtomicU32::new(version)),
            dir: tempdir().unwrap(),
        };
        for member in 0..MEMBERS.len() {
            let mut builder = group.builder(member);
            if let Some(backup) = backup {
                builder = builder.recover_from(backup);
            }
            group.members.push(start(builder));
        }
        group.migrate_to(version);
        group
    }

    fn builder(&self, member: usize) -> RaftGroupBuilder {
        let limit = Arc::clone(&self.version_limit);
        RaftGroupService::builder("g", MEMBERS[member])
            .initial_conf("a:1,b:1,c:1")
            .data_dir(self.data_dir(member))
            .runtime(&runtime(&self.network))
            .configure(|options| options.election_timeout_ms = 300)
            .configure(|options| options.request_timeout_ms = 60_000)
            .version_limit(move || limit.load(Ordering::Relaxed))
    }

    fn data_dir(&self, member: usize) -> PathBuf {
        self.dir.path().join(member.to_string())
    }

    /// Waits until all members have `version`. Panics with the error of a failed migration.
    pub(crate) fn migrate_to(&self, version: u32) {
        self.version_limit.store(version, Ordering::Relaxed);
        for member in 0..MEMBERS.len() {
            self.catch_up(member);
            assert_eq!(self.members[member].handle().common_version(), version);
        }
    }

    /// Waits until `member` has applied a new entry that requires the highest allowed version.
    fn catch_up(&self, member: usize) {
        let version = self.version_limit.load(Ordering::Relaxed);
        let handle = self.members[member].handle();
        wait_until(|| match block_on(handle.propose((version, String::new()))) {
            Err(error) if error.status().error() == RaftError::EINVAL => {
                panic!("the group does not reach version {version}: {error}")
            }
            result => result.is_ok(),
        });
    }

    pub(crate) fn execute(&self, sql: &str) -> Result<(), jraft_core::Error> {
        block_on(self.members[0].handle().propose((1, sql.to_owned())))
    }

    /// Restarts `member` with an empty disk.
    pub(crate) fn wipe(&mut self, member: usize) {
        self.members.remove(member).stop();
        fs::remove_dir_all(self.data_dir(member)).unwrap();
        let service = start(self.builder(member));
        self.members.insert(member, service);
    }

    /// Returns a backup of the database of `member`, with all acknowledged writes.
    pub(crate) fn backup(&self, member: usize) -> PathBuf {
        let runtime = runtime(&self.network);
        // Only the leader exports its database.
        loop {
            let term = self.make_leader(member);
            let dir = tempdir_in(&self.dir).unwrap().keep();
            back_up(&runtime, MEMBERS[member], &dir).unwrap();
            if self.members[member].node().status().term == term {
                return dir;
            }
        }
    }

    /// Transfers the leadership to `member`, and returns its term.
    fn make_leader(&self, member: usize) -> Term {
        let target = self.members[member].node();
        let mut status = target.status();
        wait_until(|| {
            let leader = self.members.iter().find(|member| member.node().is_leader());
            if let Some(leader) = leader {
                let to = Some(target.id().clone());
                drop(block_on(leader.node().transfer_leadership(to, Duration::from_secs(5))));
            }
            status = target.status();
            status.is_leader()
        });
        status.term
    }
}

fn runtime(network: &Network) -> Runtime {
    let mut options = RuntimeOptions::default();
    options.wal_segment_bytes = 1 << 20;
    options.min_free_disk_bytes = 0;
    Runtime::builder().in_memory(network).options(options).build().unwrap()
}

pub(crate) fn query(db: &Connection, sql: &str) -> Vec<Vec<Value>> {
    let mut statement = db.prepare(sql).unwrap();
    let columns = statement.column_count();
    let rows = statement.query_map([], |row| {
        (0..columns).map(|column| row.get(column)).collect::<rusqlite::Result<Vec<Value>>>()
    });
    rows.unwrap().map(Result::unwrap).collect()
}

/// The paths of one test, in a directory that is otherwise empty.
struct Paths {
    source: PathBuf,
    backup: PathBuf,
    copy: PathBuf,
    dir: TempDir,
}

impl Paths {
    fn new() -> Self {
        let dir = tempdir().unwrap();
        let [source, backup, copy] = ["source", "backup", "copy"].map(|name| dir.path().join(name));
        Self { source, backup, copy, dir }
    }

    fn with_source(sql: &str) -> Self {
        let paths = Self::new();
        open(&paths.source).execute_batch(sql).unwrap();
        paths
    }

    /// Returns the error of a conversion to a backup, which must leave the directory as it was.
    fn backup_error(&self, version: u32) -> std::io::Error {
        let before = self.names();
        let result = file_to_backup(&self.source, &self.backup, version, &FileOptions::default());
        assert_eq!(self.names(), before);
        result.unwrap_err()
    }

    /// Returns the error of a conversion to a file, which must leave the directory as it was.
    fn file_error(&self, backup: &Path) -> std::io::Error {
        let before = self.names();
        let result = backup_to_file(backup, &self.copy, &FileOptions::default());
        assert_eq!(self.names(), before);
        result.unwrap_err()
    }

    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.dir.path()).unwrap().map(Result::unwrap);
        let mut names: Vec<_> =
            entries.map(|entry| entry.file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }
}

fn add_functions(db: &Connection) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
    db.create_scalar_function("fold", 1, flags, |call| Ok(call.get::<String>(0)?.to_lowercase()))
}

fn options() -> FileOptions {
    FileOptions::default().prepare(add_functions)
}

fn open(file: &Path) -> Connection {
    let db = Connection::open(file).unwrap();
    add_functions(&db).unwrap();
    db.execute_batch("PRAGMA synchronous = OFF").unwrap();
    db
}

/// Version 2 of `Notes`, with rows.
const NOTES: &str = "
    CREATE TABLE notes(id INTEGER PRIMARY KEY AUTOINCREMENT, text TEXT);
    CREATE UNIQUE INDEX folded ON notes(fold(text));
    INSERT INTO notes(text) VALUES('One'), ('Two'), ('Deleted');
    DELETE FROM notes WHERE id = 3;";

#[test]
fn round_trip_keeps_schema_rows_and_version() {
    let paths = Paths::with_source(NOTES);
    let sql = "
        CREATE TABLE \"odd \"\"name's\"(rowid TEXT, value);
        INSERT INTO \"odd \"\"name's\"(oid, rowid, value)
            VALUES(-5, 'a', NULL), (7, 'b', 0.1), (9, 'c', x'00ff'), (11, 'd', 9223372036854775807);
        CREATE TABLE tags(note REFERENCES notes, tag, PRIMARY KEY(note, tag)) WITHOUT ROWID;
        INSERT INTO tags VALUES(2, 'é');
        CREATE VIEW texts AS SELECT text FROM notes;
        CREATE TRIGGER tag AFTER INSERT ON notes BEGIN INSERT INTO tags VALUES(new.id, 'new'); END";
    open(&paths.source).execute_batch(sql).unwrap();
    let original = fs::read(&paths.source).unwrap();

    file_to_backup(&paths.source, &paths.backup, 7, &options()).unwrap();
    assert_eq!(backup_to_file(&paths.backup, &paths.copy, &options()).unwrap(), 7);

    assert!(fs::read(&paths.source).unwrap() == original, "the source has changed");
    assert_eq!(paths.names(), ["backup", "copy", "source"]);
    for sql in [
        "SELECT type, name, sql FROM sqlite_schema ORDER BY name",
        "SELECT * FROM notes",
        "SELECT oid, * FROM \"odd \"\"name's\"",
        "SELECT * FROM tags",
        "SELECT * FROM sqlite_sequence",
        "PRAGMA integrity_check",
    ] {
        assert_eq!(query(&open(&paths.copy), sql), query(&open(&paths.source), sql), "{sql}");
    }
}

#[test]
fn file_in_use_is_read_as_of_one_commit() {
    let paths = Paths::new();
    let writer = open(&paths.source);
    // These rows are only in the write-ahead log. The blob fills the buffer of the export.
    let sql = "PRAGMA journal_mode = WAL; CREATE TABLE a(value); CREATE TABLE b(value);
               INSERT INTO a VALUES(zeroblob(300000)); INSERT INTO b VALUES(1)";
    writer.execute_batch(sql).unwrap();
    let writer = Mutex::new(writer);
    let options = FileOptions::default().on_progress(move |_, _| {
        writer.lock().unwrap().execute_batch("UPDATE b SET value = value + 1").unwrap();
    });

    file_to_backup(&paths.source, &paths.backup, 1, &options).unwrap();
    backup_to_file(&paths.backup, &paths.copy, &FileOptions::default()).unwrap();
    assert_eq!(query(&open(&paths.copy), "SELECT * FROM b"), [[Value::Integer(1)]]);
    assert_ne!(query(&open(&paths.source), "SELECT * FROM b"), [[Value::Integer(1)]]);
}

#[test]
fn progress_rises_to_size_of_export() {
    let paths = Paths::with_source("CREATE TABLE t(a); INSERT INTO t VALUES(zeroblob(300000))");
    file_to_backup(&paths.source, &paths.backup, 1, &options()).unwrap();
    let (sender, reports) = std::sync::mpsc::channel();
    let options = options().on_progress(move |bytes, total| sender.send((bytes, total)).unwrap());
    backup_to_file(&paths.backup, &paths.copy, &options).unwrap();

    let reports: Vec<_> = reports.try_iter().collect();
    let size = paths.backup.join("database").metadata().unwrap().len();
    assert!(reports.is_sorted() && reports[0].0 < size, "{reports:?}");
    assert_eq!(reports.last(), Some(&(size, size)));
}

#[test]
fn rejects_file_that_cannot_be_replicated() {
    for (sql, expected) in [
        (
            "PRAGMA foreign_keys = OFF; CREATE TABLE p(id INTEGER PRIMARY KEY);
             CREATE TABLE c(p REFERENCES p); INSERT INTO c VALUES(1)",
            "a row of table c violates its foreign key to table p",
        ),
        ("CREATE VIRTUAL TABLE search USING fts4(text)", "search is a virtual table"),
        (
            "CREATE TABLE t(_rowid_); INSERT INTO t(rowid) VALUES(9223372036854775807)",
            "table t uses the row ID 9223372036854775807",
        ),
        (
            "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT);
             INSERT INTO t VALUES(9223372036854775807); DELETE FROM t",
            "table t uses the row ID 9223372036854775807",
        ),
        ("CREATE TABLE JRAFT_metadata(a)", "the name JRAFT_metadata is reserved"),
        (NOTES, "fold()"),
        (NOTES, "; the application must add it"),
    ] {
        assert_contains(Paths::with_source(sql).backup_error(1), expected);
    }
    assert_contains(Paths::with_source("CREATE TABLE t(a)").backup_error(0), "at least 1");
}

#[test]
fn rejects_file_in_whose_tables_writes_would_fail() {
    for (sql, expected) in [
        ("CREATE TABLE t(at DEFAULT (datetime('now', 'LocalTime')))", "local time zone"),
        ("CREATE TABLE t(a, CHECK(date(a, 'utc') > 0))", "local time zone"),
        ("CREATE TABLE t(a DEFAULT (sqlite_version()))", "sqlite_version()"),
        ("CREATE TABLE t(a REFERENCES dropped(id))", "no such table: main.dropped"),
        (
            "CREATE TABLE t(at DEFAULT (date('now'))); CREATE INDEX i ON t(date(at))",
            "CURRENT_TIMESTAMP",
        ),
        (
            "CREATE TABLE u(a);
             CREATE TRIGGER t AFTER UPDATE ON u BEGIN SELECT time('now', \"localtime\"); END",
            "trigger t",
        ),
        (
            "CREATE TABLE t(a); CREATE TRIGGER r AFTER DELETE ON t BEGIN DELETE FROM dropped; END",
            "no such table: main.dropped",
        ),
    ] {
        assert_contains(Paths::with_source(sql).backup_error(1), expected);
    }

    // The application may have `fold`, and only reads use the view.
    let paths = Paths::with_source(
        "CREATE TABLE \"time\"(\"localtime\", at DEFAULT (datetime('now', 'utc')), b AS (1));
         CREATE TRIGGER r AFTER INSERT ON time BEGIN SELECT fold('localtime'); END;
         CREATE VIEW local AS SELECT datetime(at, 'localtime') FROM time",
    );
    file_to_backup(&paths.source, &paths.backup, 1, &FileOptions::default()).unwrap();
}

#[test]
fn rejects_file_whose_default_calls_function_that_is_not_deterministic() {
    let paths = Paths::with_source("CREATE TABLE t(id DEFAULT (uuid()))");
    let options = FileOptions::default()
        .prepare(|db| db.create_scalar_function("uuid", 0, FunctionFlags::SQLITE_UTF8, |_| Ok(4)));
    let error = file_to_backup(&paths.source, &paths.backup, 1, &options).unwrap_err();
    assert_contains(error, "uuid(), which is not registered with SQLITE_DETERMINISTIC");
}

#[test]
fn rejects_file_that_is_not_a_database() {
    let paths = Paths::new();
    assert_eq!(paths.backup_error(1).kind(), std::io::ErrorKind::NotFound);
    for content in [String::new(), "text ".repeat(1000)] {
        fs::write(&paths.source, content).unwrap();
        assert_contains(paths.backup_error(1), "source to a backup: it is not an SQLite database");
    }
}

#[test]
fn rejects_file_with_corrupt_index_or_page() {
    let sql = "PRAGMA page_size = 4096; CREATE TABLE t(a); CREATE INDEX i ON t(a);
               INSERT INTO t VALUES('text')";
    // The last byte of the index's only key, and the type of the table's page.
    for offset in [3 * 4096 - 1, 4096] {
        let paths = Paths::with_source(sql);
        let file = fs::File::options().write(true).open(&paths.source).unwrap();
        file.write_at(offset, b"x").unwrap();
        assert_contains(paths.backup_error(1), "it is corrupt");
    }
}

#[test]
fn virtual_tables_and_statistics_survive_both_conversions() {
    let paths = Paths::with_source(
        "CREATE VIRTUAL TABLE search USING fts5(text); INSERT INTO search VALUES('a b'), ('b c');
         CREATE VIRTUAL TABLE boxes USING rtree(id, x0, x1); INSERT INTO boxes VALUES(7, 1, 2);
         CREATE TABLE t(a UNIQUE); INSERT INTO t VALUES(1), (2); ANALYZE t",
    );
    file_to_backup(&paths.source, &paths.backup, 1, &options()).unwrap();
    let file = paths.dir.path().join("copy");
    backup_to_file(&paths.backup, &file, &options()).unwrap();

    let copy = Connection::open(file).unwrap();
    let sql = "SELECT (SELECT rowid FROM search('c')), (SELECT id FROM boxes WHERE x1 > 1),
                      (SELECT stat FROM sqlite_stat1 WHERE tbl = 't'), * FROM pragma_integrity_check";
    assert_eq!(query(&copy, sql), query(&copy, "VALUES(2, 7, '2 1', 'ok')"));
}

#[test]
fn nothing_is_overwritten() {
    let paths = Paths::with_source("CREATE TABLE t(a)");
    file_to_backup(&paths.source, &paths.backup, 1, &options()).unwrap();
    assert_eq!(paths.backup_error(2).kind(), std::io::ErrorKind::AlreadyExists);
    assert_eq!(Backup::open(&paths.backup).unwrap().version(), 1);

    for name in ["copy", "copy-wal", "copy-journal", "copy.partial"] {
        let existing = paths.dir.path().join(name);
        fs::write(&existing, "data").unwrap();
        assert_contains(paths.file_error(&paths.backup), &format!("{name} already exists"));
        assert_eq!(fs::read_to_string(&existing).unwrap(), "data");
        fs::remove_file(existing).unwrap();
    }
}

#[test]
fn rejects_backup_that_is_corrupt_or_needs_function() {
    let paths = Paths::with_source(NOTES);
    file_to_backup(&paths.source, &paths.backup, 1, &options()).unwrap();
    assert_contains(paths.file_error(&paths.backup), "fold");

    let export = fs::File::options().write(true).open(paths.backup.join("database")).unwrap();
    export.write_at(30, b"\xff").unwrap();
    assert_contains(paths.file_error(&paths.backup), "checksum mismatch");
    // The backup of a cluster has this layout.
    assert_contains(paths.file_error(paths.dir.path()), "specify the one to use");
}

#[derive(serde::Serialize, serde::Deserialize)]
struct InMemory(u8);

impl App for InMemory {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): ()) {}
}

#[derive(Default)]
struct OnRows;

impl StoredApp for OnRows {
    type Store = jraft_db::rows::Rows;
    type Command = ();
    type Reply = ();

    fn apply(
        &self,
        _: &jraft_core::store::TransactionOf<Self>,
        _: &ApplyContext,
        (): (),
    ) -> Result<(), ApplyError> {
        Ok(())
    }
}

#[test]
fn rejects_backup_of_rows_or_app() {
    let paths = Paths::new();
    let network = Network::new();
    let builder = |address: &str| {
        let builder = RaftGroupService::builder("g", address).initial_conf(address);
        builder.runtime(&runtime(&network)).data_dir(member_dir(paths.dir.path(), address))
    };
    let backups = tempdir().unwrap();
    let error_with_backup_of = |address: &str| {
        let backup = member_dir(backups.path(), address);
        back_up(&runtime(&network), address, &backup).unwrap();
        paths.file_error(&backup)
    };
    let app = block_on(builder("app:1").start_app(InMemory(0))).unwrap();
    wait_until(|| block_on(app.handle().propose(())).is_ok());
    assert_contains(error_with_backup_of("app:1"), "it is of an `App`");

    let rows = start::<OnRows>(builder("rows:1"));
    wait_until(|| block_on(rows.handle().propose(())).is_ok());
    assert_contains(error_with_backup_of("rows:1"), "jraft rows");
}

/// An application that has had two migrations before it was replicated.
#[derive(Default)]
struct Notes;

impl StoredApp for Notes {
    type Store = Sqlite;
    type Command = Script;
    type Reply = ();
    const VERSION: u32 = 3;

    fn open(&self, location: &Location) -> std::io::Result<Sqlite> {
        Sqlite::open_with(location, add_functions)
    }

    fn migrate(&self, db: &Transaction, version: u32) -> Result<(), ApplyError> {
        assert_eq!(version, 3, "the file has the earlier migrations");
        Ok(db.execute_batch("ALTER TABLE notes ADD size; UPDATE notes SET size = length(text)")?)
    }

    fn required_version((version, _): &Script) -> u32 {
        *version
    }

    fn apply(
        &self,
        db: &Transaction,
        _: &ApplyContext,
        (_, sql): Script,
    ) -> Result<(), ApplyError> {
        Ok(db.execute_batch(&sql)?)
    }
}

#[test]
fn group_starts_from_file_and_migrates() {
    let paths = Paths::with_source(NOTES);
    file_to_backup(&paths.source, &paths.backup, 2, &options()).unwrap();
    let group = Group::<Notes>::start(2, Some(&paths.backup));
    let error = group.execute("INSERT INTO notes(text) VALUES('ONE')").unwrap_err();
    assert_contains(error, "UNIQUE constraint failed");
    group.execute("INSERT INTO notes(text) VALUES('Four')").unwrap();
    group.migrate_to(3);

    let expected = "VALUES(1, 'One', 3), (2, 'Two', 3), (4, 'Four', 4)";
    for member in 0..MEMBERS.len() {
        let file = paths.dir.path().join(member.to_string());
        assert_eq!(backup_to_file(group.backup(member), &file, &options()).unwrap(), 3);
        let db = open(&file);
        assert_eq!(query(&db, "SELECT * FROM notes ORDER BY id"), query(&db, expected));
        assert!(query(&db, "SELECT name FROM sqlite_schema WHERE name GLOB 'jraft*'").is_empty());
    }
}

#[test]
fn group_from_file_serves_only_newest_schema() {
    let paths = Paths::with_source("CREATE TABLE notes(key TEXT PRIMARY KEY, value TEXT)");
    file_to_backup(&paths.source, &paths.backup, 1, &options()).unwrap();
    let mut cluster = Cluster::stopped("a:1,b:1,c:1");
    for i in 0..3 {
        let builder = cluster.builder(i).recover_from(&paths.backup);
        cluster.start_with::<Sqlite, 2, ORIGINAL>(i, builder);
    }
    for member in cluster.members() {
        assert!(member.read().unwrap().contains_key("migration 2"));
    }
}

#[test]
fn second_import_is_refused() {
    let [first, second] = ["", "; CREATE TABLE more(a)"].map(|more| {
        let paths = Paths::with_source(&format!("{NOTES}{more}"));
        file_to_backup(&paths.source, &paths.backup, 2, &options()).unwrap();
        paths
    });
    let dir = tempdir().unwrap();
    let start = |backup: &Path| block_on(single(&dir).recover_from(backup).start_stored(Notes));
    assert_contains(start(&first.source).unwrap_err(), "sqlite-to-backup");
    let service = start(&first.backup).unwrap();
    block_on(service.handle().read(|_| ())).unwrap();
    block_on(service.shutdown()).unwrap();
    block_on(start(&first.backup).unwrap().shutdown()).unwrap();
    assert_contains(start(&second.backup).unwrap_err(), "not from this backup");
}
