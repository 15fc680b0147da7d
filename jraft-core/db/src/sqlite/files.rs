//! Converts an ordinary SQLite file to the backup of a group, and a backup to such a file.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;
use std::{fmt, fs, thread};

use jraft_core::internal::Counted;
use jraft_core::internal::platform::{open_dir, private_dir, private_file};
use jraft_core::store::{Backup, Location, Store};
use jraft_sqlite_vfs::{Fsyncs, Vfs, with_suffix};
use rusqlite::{Connection, ErrorCode, OpenFlags, OptionalExtension};

use super::Sqlite;
use super::connection::check_sqlite_version;
use super::dump;
use super::errors::describe_violation;
use super::extensions;
use super::failing_writes::failing_write;
use super::functions::declare_fencing_token;
use super::virtual_tables::{MODULES, VirtualTable};

/// The size of the buffers, and thus the interval between two reports of progress.
const BUFFER_BYTES: usize = 128 << 10;
/// The suffix of a file that [`backup_to_file`] has not completed.
const PARTIAL_SUFFIX: &str = ".partial";
/// The suffix of the directory in which [`backup_to_file`] replays a log.
const REPLAY_SUFFIX: &str = ".replay";

type Prepare = dyn Fn(&Connection) -> rusqlite::Result<()> + Send + Sync;
type OnProgress = dyn Fn(u64, u64) + Send + Sync;

/// The optional callbacks of [`file_to_backup`] and [`backup_to_file`]. By default there are none.
#[derive(Default)]
pub struct FileOptions {
    prepare: Option<Arc<Prepare>>,
    on_progress: Option<Box<OnProgress>>,
}

impl FileOptions {
    /// Calls `prepare` on each connection of the conversion, before anything is read or written.
    ///
    /// This is needed if the application has its own SQL functions or collations in the schema.
    /// Pass the same function as to [`Sqlite::open_with`](super::Sqlite::open_with).
    #[must_use]
    pub fn prepare(
        mut self,
        prepare: impl Fn(&Connection) -> rusqlite::Result<()> + Send + Sync + 'static,
    ) -> Self {
        self.prepare = Some(Arc::new(prepare));
        self
    }

    /// Calls `on_progress` with the bytes that have been copied and the expected total, about every
    /// 128 KiB. The first call follows the verification of the source.
    ///
    /// In [`file_to_backup`], the total is an estimate. It is never below the first argument.
    #[must_use]
    pub fn on_progress(mut self, on_progress: impl Fn(u64, u64) + Send + Sync + 'static) -> Self {
        self.on_progress = Some(Box::new(on_progress));
        self
    }

    fn connect(
        &self,
        file: &Path,
        access: OpenFlags,
        open: impl FnOnce(&Path, OpenFlags) -> rusqlite::Result<Connection>,
    ) -> io::Result<Connection> {
        // SQLite gives some relative paths another meaning, such as `:memory:` and `file:name`.
        let file = std::path::absolute(file)?;
        let flags = access | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        self.prepared(open(&file, flags))
    }

    fn prepared(&self, db: rusqlite::Result<Connection>) -> io::Result<Connection> {
        let db = db.map_err(sql_error)?;
        declare_fencing_token(&db).map_err(sql_error)?;
        if let Some(prepare) = &self.prepare {
            prepare(&db).map_err(sql_error)?;
        }
        Ok(db)
    }
}

impl fmt::Debug for FileOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileOptions").finish_non_exhaustive()
    }
}

/// Creates a backup from an SQLite file, so that the file can become the initial state of a group.
///
/// `version` is the number of [migrations](jraft_core::StoredApp::migrate) that the file already
/// has, at least 1. The group runs only the later ones. Copy the new directory `backup` to each
/// member, and start all of them with [`recover_from`](jraft_core::RaftGroupBuilder::recover_from).
///
/// The file is verified and read in one transaction, and is not changed. Another program may be
/// using it, but its later writes are not in the backup. Unless the file is in WAL mode, that
/// program cannot commit during the call. Memory use does not depend on the size of the file.
///
/// # Errors
/// Fails if `backup` exists, if `version` is 0, and on an I/O error. Also fails if the file:
///
/// - is not an SQLite database, or is corrupt;
/// - has a row that violates a foreign key;
/// - has a table whose writes would fail in a replicated database, for example because a foreign
///   key names a dropped table, or because a default or a trigger uses the local time zone;
/// - has a virtual table other than of FTS5 or R*Tree;
/// - uses the row ID 2⁶³ − 1, after which SQLite chooses row IDs at random;
/// - has a table or another object whose name starts with `jraft_`, other than those of a
///   [change feed](super::feed);
/// - needs a function or a collation that [`FileOptions::prepare`] does not add.
///
/// An error leaves no new directory. A crash may leave one, which a restore rejects.
///
/// # Examples
/// ```no_run
/// use jraft_core::RaftGroupService;
/// use jraft_db::sqlite::{FileOptions, file_to_backup};
///
/// file_to_backup("notes.sqlite", "initial", /* version */ 3, &FileOptions::default())?;
///
/// // On each member:
/// let builder = RaftGroupService::builder("notes", "10.0.0.1:8081")
///     .initial_conf("10.0.0.1:8081,10.0.0.2:8081,10.0.0.3:8081")
///     .data_dir("data")
///     .recover_from("initial");
/// # Ok::<(), std::io::Error>(())
/// ```
pub fn file_to_backup(
    file: impl AsRef<Path>,
    backup: impl AsRef<Path>,
    version: u32,
    options: &FileOptions,
) -> io::Result<()> {
    let file = file.as_ref();
    Backup::create(backup.as_ref(), version, |output| export_file(file, output, options))
        .map_err(|error| conversion_error(file, "a backup", &error))
}

/// Creates an ordinary SQLite file from a backup, and returns its application version.
///
/// `backup` is the backup of a group, a directory `shard-N` in the backup of a
/// cluster, or the result of [`file_to_backup`]. Its checksums are verified first. The file gets
/// the schema and all rows with their row IDs, and none of the library's own data. Memory use does
/// not depend on the size of the backup.
///
/// If the backup has a log, as one from an archive does, its writes are replayed in the directory
/// `<file>.replay`. That needs room for a second copy of the database.
///
/// # Errors
/// Fails if `file` or a journal of that name exists, and on an I/O error. Also fails if the backup:
///
/// - is incomplete or corrupt;
/// - was saved by another store, by an `App` or by a `StateMachine`;
/// - needs a function or a collation that [`FileOptions::prepare`] does not add.
///
/// The file gets its name only once it is complete. A crash may leave `<file>.partial` and
/// `<file>.replay`, which must be deleted before the next attempt.
pub fn backup_to_file(
    backup: impl AsRef<Path>,
    file: impl AsRef<Path>,
    options: &FileOptions,
) -> io::Result<u32> {
    let backup = backup.as_ref();
    create_file(backup, file.as_ref(), options)
        .map_err(|error| conversion_error(backup, "an SQLite file", &error))
}

fn export_file(file: &Path, output: &mut dyn Write, options: &FileOptions) -> io::Result<()> {
    // Only SQLite may open the file: closing a descriptor releases all locks of this process on it.
    let metadata = fs::metadata(file)?;
    if !metadata.is_file() || metadata.len() == 0 {
        return Err(invalid_input("it is not an SQLite database".to_owned()));
    }
    // The store's VFS would rebuild the index of the log, while another program may be writing.
    let open = |file: &Path, flags| Connection::open_with_flags(file, flags);
    let db = options.connect(file, OpenFlags::SQLITE_OPEN_READ_ONLY, open)?;
    db.execute_batch("BEGIN").map_err(sql_error)?;
    // The check of the pages would need the module of each virtual table, so it comes second.
    for find_problem in [schema_problem, corruption, foreign_key_problem, row_id_problem] {
        if let Some(problem) = find_problem(&db).map_err(sql_error)? {
            return Err(invalid_input(problem));
        }
    }
    let empty = options.prepared(Connection::open_in_memory())?;
    if let Some(problem) = failing_write(&db, &empty).map_err(sql_error)? {
        return Err(invalid_input(problem));
    }

    let size = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size";
    let total: i64 = db.query_row(size, [], |row| row.get(0)).map_err(sql_error)?;
    let on_bytes = &progress(total.cast_unsigned(), options);
    let mut output = BufWriter::with_capacity(BUFFER_BYTES, Counted { inner: output, on_bytes });
    dump::export(&db, &mut output)?;
    output.flush()
}

/// Describes the first object that a replicated database cannot have.
fn schema_problem(db: &Connection) -> rusqlite::Result<Option<String>> {
    for VirtualTable { name, module } in VirtualTable::list(db)? {
        if !MODULES.contains(&module.as_str()) {
            return Ok(Some(format!(
                "{name} is a virtual table of the module {module}, which cannot be replicated: \
                 drop it in a copy of the file, or convert it to fts5 or rtree"
            )));
        }
    }
    let reserved_names = "SELECT name FROM sqlite_schema
        WHERE lower(name) GLOB 'jraft_*' AND name NOT GLOB 'jraft_feed*'";
    Ok(first_text(db, reserved_names)?.map(|name| {
        format!(
            "the name {name} is reserved for the library: rename that object. If the file is the \
             database of a member, back up its group instead"
        )
    }))
}

fn corruption(db: &Connection) -> rusqlite::Result<Option<String>> {
    let report = first_text(db, "PRAGMA integrity_check(1)")?;
    Ok(report.filter(|report| report != "ok").map(|report| format!("it is corrupt: {report}")))
}

fn foreign_key_problem(db: &Connection) -> rusqlite::Result<Option<String>> {
    db.query_row("PRAGMA foreign_key_check", [], describe_violation).optional()
}

/// Describes the first table that uses the highest row ID.
fn row_id_problem(db: &Connection) -> rusqlite::Result<Option<String>> {
    // A column can hide each of the three names of the row ID.
    let mut tables = db.prepare(
        "SELECT list.name, min(alias.column1)
         FROM pragma_table_list AS list, (VALUES ('rowid'), ('_rowid_'), ('oid')) AS alias
         WHERE list.schema = 'main' AND list.type IN ('table', 'shadow') AND NOT list.wr
           AND alias.column1 NOT IN (SELECT lower(name) FROM pragma_table_xinfo(list.name))
         GROUP BY list.name",
    )?;
    let max = i64::MAX;
    let mut rows = tables.query([])?;
    while let Some(row) = rows.next()? {
        let table: String = row.get(0)?;
        let row_id: String = row.get(1)?;
        let query = if table == "sqlite_sequence" {
            // `AUTOINCREMENT` retains the highest ID after its row is deleted.
            format!("SELECT name FROM sqlite_sequence WHERE seq = {max}")
        } else {
            let identifier = table.replace('"', "\"\"");
            let literal = table.replace('\'', "''");
            format!("SELECT '{literal}' FROM \"{identifier}\" WHERE {row_id} = {max}")
        };
        if let Some(table) = first_text(db, &query)? {
            return Ok(Some(format!(
                "table {table} uses the row ID {max}, which a replicated database does not allow"
            )));
        }
    }
    Ok(None)
}

fn first_text(db: &Connection, query: &str) -> rusqlite::Result<Option<String>> {
    db.query_row(query, [], |row| row.get(0)).optional()
}

fn create_file(backup: &Path, file: &Path, options: &FileOptions) -> io::Result<u32> {
    // SQLite would apply the journal of an earlier database to the new file, and corrupt it.
    for suffix in ["", "-wal", "-journal", PARTIAL_SUFFIX, REPLAY_SUFFIX] {
        let path = with_suffix(file, suffix);
        if path.symlink_metadata().is_ok() {
            let mut message = format!("{} already exists", path.display());
            if [PARTIAL_SUFFIX, REPLAY_SUFFIX].contains(&suffix) {
                message += ": unless another conversion is running, one was interrupted. Delete it";
            }
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, message));
        }
    }
    let backup = Backup::open(backup)?;

    let partial = with_suffix(file, PARTIAL_SUFFIX);
    let handle = private_file().create_new(true).open(&partial).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot create {}: {error}", partial.display()))
    })?;
    let result = match backup.log_bytes() {
        0 => copy_export(&backup, &partial, options),
        _ => replay_log(&backup, &with_suffix(file, REPLAY_SUFFIX), &partial, options),
    };
    let result = result
        .and_then(|()| handle.sync_all())
        // Unlike a rename, a link does not replace a file that was created meanwhile.
        .and_then(|()| fs::hard_link(&partial, file));
    let removal = fs::remove_file(&partial);
    result.and(removal)?;
    open_dir(&std::path::absolute(file)?.with_file_name("."))?.sync_all()?;
    Ok(backup.version())
}

fn copy_export(backup: &Backup, file: &Path, options: &FileOptions) -> io::Result<()> {
    let on_bytes = &progress(backup.export_bytes(), options);
    let input = Counted { inner: backup.open_export()?, on_bytes };
    import(&mut BufReader::with_capacity(BUFFER_BYTES, input), file, options)
}

/// Loads `backup` into a store in the new directory `dir`, and copies that to `file`. Only a store
/// gives the statements the time and the random numbers that they had.
fn replay_log(backup: &Backup, dir: &Path, file: &Path, options: &FileOptions) -> io::Result<()> {
    let replay = || {
        let location = Location::new(dir, "replay".parse().expect("the name is valid"));
        let prepare = options.prepare.clone();
        let prepare = move |db: &Connection| prepare.as_ref().map_or(Ok(()), |add| add(db));
        let store = Sqlite::open_with(&location, prepare)?;
        let on_bytes = &progress(2 * backup.export_bytes() + backup.log_bytes(), options);
        backup.load_into(&store, on_bytes)?;
        copy_store(&store, file, options, on_bytes)
    };
    private_dir().create(dir)?;
    let result = replay();
    let removal = fs::remove_dir_all(dir);
    result.and(removal)
}

fn copy_store(
    store: &Sqlite,
    file: &Path,
    options: &FileOptions,
    on_bytes: &dyn Fn(u64),
) -> io::Result<()> {
    let view = store.view()?;
    let (input, output) = io::pipe()?;
    thread::scope(|scope| {
        let export = scope.spawn(move || {
            let mut output = BufWriter::with_capacity(BUFFER_BYTES, output);
            Sqlite::export(&view, &mut output).and_then(|()| output.flush())
        });
        let mut input = BufReader::with_capacity(BUFFER_BYTES, Counted { inner: input, on_bytes });
        let result = import(&mut input, file, options);
        drop(input);
        match export.join().expect("an export does not panic") {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => result.and(Err(error)),
            exported => exported.and(result),
        }
    })
}

fn import(input: &mut dyn BufRead, file: &Path, options: &FileOptions) -> io::Result<()> {
    check_sqlite_version()?;
    let vfs = Vfs::for_new_file(file, Fsyncs::default(), /* has_checksums */ false)?;
    let open = |file: &Path, flags| vfs.connect(file, flags);
    let db = options.connect(file, OpenFlags::SQLITE_OPEN_READ_WRITE, open)?;
    // The file is discarded after any failure, and persisted once at the end.
    db.execute_batch("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF").map_err(sql_error)?;
    dump::import(&db, input)?;
    extensions::record(&db, &BTreeSet::new()).map_err(sql_error)?;
    db.close().map_err(|(_, error)| sql_error(error))
}

fn sql_error(error: rusqlite::Error) -> io::Error {
    match error.sqlite_error_code() {
        Some(ErrorCode::NotADatabase) => invalid_input("it is not an SQLite database".to_owned()),
        Some(ErrorCode::DatabaseCorrupt) => invalid_input(format!("it is corrupt: {error}")),
        _ => io::Error::other(error),
    }
}

fn invalid_input(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, message)
}

fn conversion_error(source: &Path, target: &str, error: &io::Error) -> io::Error {
    let mut message = format!("cannot convert {} to {target}: {error}", source.display());
    // SQLite has no error code for a missing function.
    let missing = ["unknown function", "no such function", "no such collation"];
    if missing.iter().any(|text| message.contains(text)) {
        message += "; the application must add it, with `jraft_db::sqlite::FileOptions::prepare`";
    }
    io::Error::new(error.kind(), message)
}

/// Returns a function that adds up the bytes of a conversion, and reports them.
fn progress(total: u64, options: &FileOptions) -> impl Fn(u64) {
    let sum = Cell::new(0);
    move |bytes| {
        sum.update(|sum| sum + bytes);
        if let Some(on_progress) = &options.on_progress {
            on_progress(sum.get(), total.max(sum.get()));
        }
    }
}
