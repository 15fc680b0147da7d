//! Distinguishes a stale index from a broken disk.
//!
//! An index is *stale* if it does not match its table, although all pages are well formed. That
//! happens on all members at once when a function or a collation in its definition changes. SQLite
//! reports both as corruption, but only bad pages make a member corrupt.

use std::collections::BTreeSet;
use std::io;

use jraft_core::GroupId;
use jraft_sqlite_vfs::check_pages_of;
use parking_lot::Mutex;
use rusqlite::{Connection, ErrorCode};

use super::connection::{BUSY_TIMEOUT, Connector};
use super::dump::{self, quote};
use super::errors::{MissingIndexEntry, corruption, io_error, is_caused_by, is_corruption};
use super::header_table::{self, Field};
use super::sql;

/// A stale index causes a message for each row, and must not hide the other indexes.
const CHECK: &str = "PRAGMA main.integrity_check(1000000)";
/// The start of the message about malformed pages.
const MALFORMED_PAGES: &str = "*** in database";
/// The maximum number of messages that are kept, apart from those about stale indexes.
const MAX_OTHER_FINDINGS: usize = 4;
/// The maximum length of a message that is kept.
const MAX_MESSAGE_BYTES: usize = 500;

/// What a check has found in a database whose pages are well formed.
#[derive(Clone, Debug, Default)]
struct Findings {
    stale_indexes: BTreeSet<String>,
    /// For example, a violated constraint, or an inconsistent full-text index.
    other: BTreeSet<String>,
}

/// Checks one database file, and remembers the result.
#[derive(Debug)]
pub(super) struct Integrity {
    connector: Connector,
    /// Held during a check, so that many failed reads cause only one.
    checking: Mutex<()>,
    /// Never held during I/O.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    findings: Findings,
    /// How often indexes have been rebuilt or dropped. A check that overlaps with that is outdated.
    generation: u64,
}

impl Integrity {
    pub(super) fn new(connector: Connector) -> Self {
        Self { connector, checking: Mutex::new(()), state: Mutex::default() }
    }

    /// Checks all pages and indexes. Fails if a page is bad or malformed.
    pub(super) fn verify(&self) -> io::Result<()> {
        let _checking = self.checking.lock();
        self.check().map(drop)
    }

    /// Returns the message for a statement that has failed with `error`, if a stale index is the
    /// cause. Otherwise fails. The first call reads the whole database.
    pub(super) fn explain(&self, error: io::Error) -> io::Result<String> {
        if !is_corruption(&error) || self.connector.vfs.check_pages().is_err() {
            return Err(error);
        }
        match self.find_stale_indexes()? {
            Some(description) => Ok(description),
            // The call itself has written that entry, so the next leader would fail too.
            None if is_caused_by::<MissingIndexEntry>(&error) => Ok(error.to_string()),
            None => Err(error),
        }
    }

    /// Rebuilds the stale indexes on this member alone, as an import would. Returns their names, or
    /// none if that has not helped. No transaction may be open.
    pub(super) fn rebuild_stale_indexes(&self) -> io::Result<BTreeSet<String>> {
        let _checking = self.checking.lock();
        let findings = self.check()?;
        if findings.stale_indexes.is_empty() {
            return Ok(BTreeSet::new());
        }
        let db = self.connector.writable().map_err(io_error)?;
        db.busy_timeout(BUSY_TIMEOUT).map_err(io_error)?;
        db.execute_batch(&findings.reindex_statements()).map_err(io_error)?;
        drop(db);

        let has_helped = self.check()?.stale_indexes != findings.stale_indexes;
        Ok(if has_helped { findings.stale_indexes } else { BTreeSet::new() })
    }

    /// Forgets the stale indexes that the committed `statements` have rebuilt or dropped.
    pub(super) fn forget(&self, statements: &[String]) {
        if statements.is_empty() {
            return;
        }
        let is_replaced =
            |index: &str| statements.iter().any(|text| sql::replaces_index(text, index));
        let mut state = self.state.lock();
        state.findings.stale_indexes.retain(|index| !is_replaced(index));
        state.generation += 1;
    }

    pub(super) fn problems(&self) -> Vec<String> {
        let findings = &self.state.lock().findings;
        let describe = |message| {
            format!("SQLite's integrity check reports {message:?}; see docs/tasks/sql.md")
        };
        let other = findings.other.iter().map(describe);
        findings.describe_stale_indexes(&self.connector.group).into_iter().chain(other).collect()
    }

    /// Describes the stale indexes, and checks the database only if none is known.
    fn find_stale_indexes(&self) -> io::Result<Option<String>> {
        let group = &self.connector.group;
        let known = || self.state.lock().findings.describe_stale_indexes(group);
        // A command must not wait for a hash check that is running, if the cause is known.
        if let Some(description) = known() {
            return Ok(Some(description));
        }
        let _checking = self.checking.lock();
        match known() {
            Some(description) => Ok(Some(description)),
            None => Ok(self.check()?.describe_stale_indexes(group)),
        }
    }

    fn check(&self) -> io::Result<Findings> {
        let generation = self.state.lock().generation;
        // On a connection that has been used, FTS5 would check against an outdated cache. One that
        // is read-only skips `CHECK` constraints, whose result may depend on the time.
        let db = self.connector.read_only().map_err(io_error)?;
        let findings = Findings::of(&db);
        let findings = check_pages_of(&db).and(findings)?;

        let mut state = self.state.lock();
        if state.generation == generation {
            state.findings = findings.clone();
        }
        Ok(findings)
    }
}

impl Findings {
    fn of(db: &Connection) -> io::Result<Self> {
        db.execute_batch("BEGIN").map_err(io_error)?;
        let mut statement = db.prepare(CHECK).map_err(io_error)?;
        let mut findings = Self::default();
        for message in statement.query_map([], |row| row.get::<_, String>(0)).map_err(io_error)? {
            findings.add(&message.map_err(io_error)?)?;
        }
        let overfull = overfull_partial_indexes(db, /* table */ None).map_err(io_error)?;
        findings.stale_indexes.extend(overfull);
        Ok(findings)
    }

    /// Adds a message of the check. Fails if it is about malformed pages.
    fn add(&mut self, message: &str) -> io::Result<()> {
        let shortened = &message[..message.floor_char_boundary(MAX_MESSAGE_BYTES)];
        if message.starts_with(MALFORMED_PAGES) {
            return Err(corruption(&format!("the database is malformed: {shortened}")));
        }
        if let Some(index) = stale_index_in(message) {
            self.stale_indexes.insert(index.to_owned());
        } else if message != "ok" && self.other.len() < MAX_OTHER_FINDINGS {
            self.other.insert(shortened.to_owned());
        }
        Ok(())
    }

    fn reindex_statements(&self) -> String {
        let statement = |index: &String| format!("REINDEX {};", quote(index));
        self.stale_indexes.iter().map(statement).collect::<Vec<_>>().join(" ")
    }

    fn describe_stale_indexes(&self, group: &GroupId) -> Option<String> {
        let names: Vec<&str> = self.stale_indexes.iter().map(String::as_str).collect();
        let subject = match names[..] {
            [] => return None,
            [name] => format!("the index {name} does not match its table"),
            _ => format!("the indexes {} do not match their tables", names.join(", ")),
        };
        Some(format!(
            "{subject}, for example because an SQL function has changed; repair that with \
             `jraft-admin -g {group} sql --write '{}'`",
            self.reindex_statements()
        ))
    }
}

/// Rebuilds the indexes on computed values, if another version of SQLite has built them.
///
/// A statement can miss rows in a stale index without an error. A leader with one would therefore
/// write other rows than a member that has rebuilt or imported it.
pub(super) fn rebuild_after_upgrade(db: &Connection) -> rusqlite::Result<()> {
    let built_by: Option<String> = header_table::get(db, Field::SqliteVersion)?;
    if built_by.as_deref() == Some(rusqlite::version()) {
        return Ok(());
    }
    // An expression has the column number -2, and a generated column is hidden.
    let computed = "
        SELECT list.name FROM sqlite_schema AS t, pragma_index_list(t.name) AS list
        WHERE t.type = 'table' AND t.rootpage > 0 AND (list.partial OR EXISTS(
            SELECT 1 FROM pragma_index_info(list.name) WHERE cid = -2
            OR cid IN (SELECT cid FROM pragma_table_xinfo(t.name) WHERE hidden)))";
    let indexes = dump::strings(db, computed, [])?;
    let rebuild = |index: &String| db.execute_batch(&format!("REINDEX {}", quote(index)));
    // One index that cannot be rebuilt must not leave the others stale.
    let results: Vec<_> = indexes.iter().map(rebuild).collect();
    results.into_iter().collect::<rusqlite::Result<()>>()?;
    header_table::put(db, Field::SqliteVersion, rusqlite::version())
}

/// Returns the partial indexes of `table`, or of all tables, that have more entries than rows meet
/// their condition. The integrity check of SQLite 3.51 finds only missing entries in those.
pub(super) fn overfull_partial_indexes(
    db: &Connection,
    table: Option<&str>,
) -> rusqlite::Result<Vec<String>> {
    let query = "SELECT name, tbl_name, sql FROM sqlite_schema
                 WHERE type = 'index' AND sql NOT NULL AND tbl_name = coalesce(?1, tbl_name)";
    let mut statement = db.prepare(query)?;
    let mut overfull = Vec::new();
    for index in statement.query_map([table], |row| row.try_into())? {
        let (name, table, definition): (String, String, String) = index?;
        let Some(condition) = sql::condition_of(&definition) else { continue };
        let count = |access: &str| {
            let query =
                format!("SELECT count(*) FROM {} {access} WHERE {condition}", quote(&table));
            db.query_row(&query, [], |row| row.get::<_, i64>(0))
        };
        let is_overfull = match count(&format!("INDEXED BY {}", quote(&name))) {
            Ok(entries) => entries > count("NOT INDEXED")?,
            // An entry without its row causes the first error. The planner cannot use some indexes.
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::DatabaseCorrupt) => true,
            Err(error) if error.to_string().starts_with("no query solution") => false,
            Err(error) => return Err(error),
        };
        if is_overfull {
            overfull.push(name);
        }
    }
    Ok(overfull)
}

/// Returns the index that a message of the check names, if it is about one.
fn stale_index_in(message: &str) -> Option<&str> {
    if let Some(rest) = message.strip_prefix("index ") {
        return Some(rest.rsplit_once(" stores an imprecise ")?.0);
    }
    let phrases =
        [" missing from index ", " values differ from index ", " in index ", " of index "];
    phrases.iter().find_map(|phrase| Some(message.split_once(phrase)?.1))
}
