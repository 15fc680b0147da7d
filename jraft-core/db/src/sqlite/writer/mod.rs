//! The connection that writes, and the steps that recording and replaying share.
//!
//! A replay must find the connection as the leader's call did. Each call therefore starts from the
//! same state, whatever ran on the connection before.

mod checks;
mod digest;
mod key_triggers;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use jraft_core::store::CallKind;
use jraft_sqlite_vfs::check_pages_of;
use parking_lot::Mutex;
use rusqlite::config::DbConfig;
use rusqlite::hooks::Action;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Error, ErrorCode, Result, Rows};

use self::digest::{ChangedKeys, DigestCache};
use self::key_triggers::KeyTriggers;
use super::connection::{BUSY_TIMEOUT, pragma};
use super::errors::{is_stale_virtual_table, sql_error};
use super::extensions::{self, Extensions};
use super::functions::{CallValues, Inputs};
use super::header_table::{self, Field};
use super::limits::ValueLimit;
use super::profile::Profile;
use super::random::mix;
use super::retained::Retained;
use super::rules::{Rules, internal};
use super::schema::Schema;
use super::{dump, parameters, sql, statistics};
use crate::deadline::Deadline;

/// How many instructions SQLite executes between two checks of the deadline.
const DEADLINE_CHECK_INTERVAL: i32 = 100;

/// A transaction writes its pages to the log early once it has changed about 8 MiB. Sorting a
/// table, or undoing its update, must not need memory of that size either. SQLite opens a temporary
/// file only for a call that changes more than 64 KiB, or sorts more than its cache holds.
const SETTINGS: &str = "
    PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA foreign_keys = ON;
    PRAGMA cache_spill = 2000; PRAGMA temp_store = FILE;";

/// SQLite's default for `cache_size`, which is 2 MiB.
const DEFAULT_CACHE_SIZE: i64 = -2000;
/// Changed pages would fill a smaller cache, and each row would then read its path again.
const ENLARGE_CACHE: &str = "PRAGMA cache_size = 2000";

/// A change of this setting deletes the file of the temporary tables.
const CLOSE_TEMPORARY_DATABASE: &str = "PRAGMA temp_store = MEMORY; PRAGMA temp_store = FILE";

/// Sets `last_insert_rowid()` to -1 and `changes()` to 1. Only a statement can, without unsafe
/// code.
const RESET_COUNTERS: &str = "REPLACE INTO main.jraft_header VALUES(-1, NULL)";

/// Sets `changes()` to the parameter, and has no other effect.
const SET_CHANGES: &str = "
    WITH RECURSIVE n(i) AS (SELECT 1 WHERE ?1 > 0 UNION ALL SELECT i + 1 FROM n WHERE i < ?1)
    INSERT INTO main.jraft_probe(id) SELECT 1 FROM n WHERE true
    ON CONFLICT DO UPDATE SET parent = NULL";

#[derive(Debug)]
pub(super) struct Writer {
    pub(super) db: Connection,
    pub(super) rules: Arc<Rules>,
    pub(super) inputs: Arc<Mutex<Inputs>>,
    pub(super) retained: RefCell<Retained>,
    pub(super) extensions: Extensions,
    pub(super) value_limit: Arc<ValueLimit>,
    pub(super) profile: Profile,
    /// The limit that this connection has last committed.
    stored_value_limit: Cell<Option<u32>>,
    changed_rows: Arc<Mutex<ChangedRows>>,
    deadline: Arc<Mutex<Option<Deadline>>>,
    state: Cell<State>,
    /// The statements that undo the settings of a migration.
    default_settings: String,
    has_changed_settings: Cell<bool>,
    /// Whether the transaction has changed the schema or the statistics.
    has_changed_schema: Cell<bool>,
    /// Whether SQLite's copy of those may differ from what a new connection would load.
    needs_reload: Cell<bool>,
    /// Whether a virtual table may hold changes of the last write in memory.
    needs_flush: Cell<bool>,
    /// The value of `changes()` at the end of the last write.
    last_changes: Cell<u64>,
    /// The statements of this transaction that may have rebuilt or dropped an index.
    pub(super) index_changes: RefCell<Vec<String>>,
    /// Whether the last write has changed rows of `sqlite_stat1`.
    has_edited_statistics: Cell<bool>,
    /// `None` until it is needed, and after a change.
    schema: RefCell<Option<Arc<Schema>>>,
    digest_cache: RefCell<DigestCache>,
    key_triggers: Cell<KeyTriggers>,
    /// Whether the current call, or else the last one, runs with those triggers.
    pub(super) needs_key_triggers: Cell<bool>,
}

/// The state of the SQL transaction. It begins with the first statement, which many calls lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Idle,
    Open,
    Aborted,
}

/// What the update hook has seen of the current write.
#[derive(Debug, Default)]
struct ChangedRows {
    /// The schema before the write, unless that changes it.
    schema: Option<Arc<Schema>>,
    hash: u64,
    has_max_row_id: bool,
    has_statistics: bool,
    deleted_count: u64,
    is_deletion: bool,
    /// The value of `total_changes()` before the write.
    total_before: u64,
    /// `None` unless the write gets a digest.
    keys: Option<ChangedKeys>,
}

/// The result of a write, which must be the same on every member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Outcome {
    /// Otherwise the statement has violated a constraint.
    pub(super) is_success: bool,
    pub(super) changes: u32,
    pub(super) row_id_hash: u32,
    /// The [digest] of the stored values, if they could differ between members.
    pub(super) digest: Option<u64>,
}

impl Writer {
    pub(super) fn new(mut db: Connection, value_limit: Arc<ValueLimit>) -> Result<Self> {
        db.execute_batch(SETTINGS)?;
        if pragma(&db, "cache_size")? == DEFAULT_CACHE_SIZE {
            db.execute_batch(ENLARGE_CACHE)?;
        }
        db.busy_timeout(BUSY_TIMEOUT)?;
        // The plan decides the order of rows, so it must not depend on what was bound before.
        db.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
        // Only their modules may write to the tables in which virtual tables keep their data.
        db.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
        let mut default_settings = String::new();
        for name in sql::CONNECTION_SETTINGS {
            default_settings += &format!("PRAGMA {name} = {};", pragma(&db, name)?);
        }

        let extensions = Extensions::of(&db)?;
        extensions.disable_nondeterministic(&db)?;
        parameters::install_check(&db)?;
        let inputs = Inputs::install(&db, &value_limit)?;
        let rules = Rules::install(&mut db)?;
        let changed_rows = Arc::new(Mutex::new(ChangedRows::default()));
        let for_hook = Arc::clone(&changed_rows);
        db.update_hook(Some(move |action: Action, database: &str, table: &str, row_id: i64| {
            for_hook.lock().add(action, database, table, row_id);
        }))?;
        key_triggers::install_function(&db, Arc::clone(&changed_rows))?;
        let deadline = Arc::new(Mutex::new(None));
        let handler_deadline = Arc::clone(&deadline);
        let handler_rules = Arc::clone(&rules);
        let must_interrupt = move || !handler_rules.is_suspended() && is_past(&handler_deadline);
        db.progress_handler(DEADLINE_CHECK_INTERVAL, Some(must_interrupt))?;

        Ok(Self {
            profile: Profile::install(&mut db)?,
            stored_value_limit: Cell::new(None),
            value_limit,
            db,
            rules,
            inputs,
            retained: RefCell::default(),
            extensions,
            changed_rows,
            deadline,
            state: Cell::new(State::Idle),
            default_settings,
            has_changed_settings: Cell::new(false),
            has_changed_schema: Cell::new(false),
            needs_reload: Cell::new(false),
            needs_flush: Cell::new(false),
            last_changes: Cell::new(0),
            index_changes: RefCell::default(),
            has_edited_statistics: Cell::new(false),
            schema: RefCell::new(None),
            digest_cache: RefCell::default(),
            key_triggers: Cell::new(KeyTriggers::NeverCreated),
            needs_key_triggers: Cell::new(false),
        })
    }

    pub(super) fn start_call(&self, kind: CallKind, values: CallValues) -> Result<()> {
        if kind != CallKind::Command {
            self.has_changed_settings.set(true);
        }
        self.value_limit.apply(&self.db);
        self.reload_if_needed()?;
        // Triggers that are created before the transaction survive its rollback.
        self.update_key_triggers()?;
        self.begin()?;
        self.inputs.lock().start_call(values);
        if self.db.last_insert_rowid() != -1 || self.db.changes() != 1 {
            self.control(RESET_COUNTERS)?;
        }
        if kind == CallKind::Migration {
            self.rules.set_migration(true);
            self.set_foreign_keys(false)?;
        }
        Ok(())
    }

    /// Removes what a migration has left on the connection, and a restarted member would lack.
    pub(super) fn end_migration(&self) -> Result<()> {
        self.flush()?;
        self.set_foreign_keys(false)?;
        let drops = r#"SELECT printf('DROP %s IF EXISTS temp."%w"', type, name)
                       FROM sqlite_temp_schema WHERE type != 'index'"#;
        for statement in self.unrestricted(|db| dump::strings(db, drops, []))? {
            self.execute_unrestricted(&statement)?;
        }
        self.forget_key_triggers();
        self.restore_settings()
    }

    /// Unlike the pragma, this works within a transaction.
    pub(super) fn set_foreign_keys(&self, is_enforced: bool) -> Result<()> {
        self.digest_cache.take();
        self.db.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, is_enforced).map(|_| ())
    }

    /// Runs the pragma of a [`Directive::Setting`](sql::Directive::Setting).
    pub(super) fn change_setting(&self, sql: &str) -> Result<()> {
        self.digest_cache.take();
        self.execute_unrestricted(sql)
    }

    /// Runs the write `statement` up to its first row. SQLite makes all changes in that step.
    pub(super) fn run_write(
        &self,
        statement: &str,
        rows: &mut Rows<'_>,
        has_digest: bool,
    ) -> Result<()> {
        self.flush()?;
        self.update_key_triggers()?;
        let keys = has_digest.then(|| self.unrestricted(|db| ChangedKeys::before(db, statement)));
        let keys = keys.transpose()?;
        let schema = if sql::changes_schema(statement) { None } else { Some(self.schema()?) };
        self.needs_flush
            .set(schema.as_ref().is_none_or(|schema| !schema.virtual_tables.is_empty()));
        if schema.is_none() {
            self.before_schema_change(statement);
        }
        let is_deletion = sql::starts_with_any_of(statement, &["delete"]);
        let total_before = self.db.total_changes();
        *self.changed_rows.lock() =
            ChangedRows { schema, is_deletion, total_before, keys, ..ChangedRows::default() };

        self.inputs.lock().start_write();
        let result = rows.next().map(|_| ());
        self.inputs.lock().end_write();
        self.note_changed_settings();
        result
    }

    /// Returns how many rows the last write has changed, with its triggers and foreign keys.
    pub(super) fn total_changes_of_write(&self) -> u64 {
        self.db.total_changes() - self.changed_rows.lock().total_before
    }

    fn before_schema_change(&self, statement: &str) {
        self.mark_schema_change();
        if sql::starts_with_any_of(statement, &["reindex", "drop"]) {
            self.index_changes.borrow_mut().push(statement.to_owned());
        }
    }

    /// Notes whether the last write has changed rows that SQLite also keeps in memory, and does not
    /// load again after a rollback: statistics, or the settings of a full-text index.
    fn note_changed_settings(&self) {
        let config_tables = self.rules.take_config_tables();
        let rows = self.changed_rows.lock();
        let Some(schema) = &rows.schema else { return };
        let is_of_index =
            |table: &String| schema.virtual_tables.iter().any(|owner| owner.has_settings_in(table));
        self.has_edited_statistics.set(rows.has_statistics);
        if rows.has_statistics || config_tables.iter().any(is_of_index) {
            self.mark_schema_change();
        }
    }

    /// Makes the virtual tables store the changes of the last write, and loads the statistics if it
    /// has edited them.
    ///
    /// FTS5 collects changes in memory, and stores them as one segment at each savepoint or commit.
    /// Those differ between members, but the segments must not. Each write is therefore flushed
    /// before the next one, before a rollback, and at the end of its call.
    pub(super) fn flush(&self) -> Result<()> {
        if self.needs_flush.take() {
            self.control("SAVEPOINT jraft_flush")?;
            self.control("RELEASE jraft_flush")?;
            // The statements of FTS5 replace the value that the next one may use.
            let changes = self.last_changes.get();
            if self.db.changes() != changes {
                let set = internal(SET_CHANGES);
                self.unrestricted(|db| db.prepare_cached(&set)?.execute([changes.cast_signed()]))?;
            }
        }
        // An R*Tree reads its statistics when it is first used, which differs between members.
        if self.has_edited_statistics.take() {
            self.execute_unrestricted(&statistics::CREATE_TABLE.join(";"))?;
            self.reload_if_needed()?;
        }
        Ok(())
    }

    /// Runs the `ANALYZE` in `sql`, and returns the argument for [`Self::set_statistics`].
    pub(super) fn analyze(&self, sql: &str) -> Result<String> {
        self.flush()?;
        self.mark_schema_change();
        self.rules.analyze(&self.db, sql)?;
        self.unrestricted(statistics::read)
    }

    pub(super) fn set_statistics(&self, json: &str) -> Result<()> {
        self.change_internal_table(|db| statistics::replace(db, json))?;
        self.reload_if_needed()
    }

    /// Returns the argument for [`Self::record_extensions`], unless those are already recorded.
    pub(super) fn changed_extensions(&self) -> Result<Option<BTreeSet<String>>> {
        let keys = self.extensions.keys();
        Ok((keys != self.unrestricted(extensions::recorded)?).then_some(keys))
    }

    pub(super) fn record_extensions(&self, keys: &BTreeSet<String>) -> Result<()> {
        self.change_internal_table(|db| extensions::record(db, keys))
    }

    /// Adds what the store knows about the cause of an error of the application's SQL.
    pub(super) fn explain(&self, error: Error) -> Error {
        if is_stale_virtual_table(&error)
            && let Ok(schema) = self.schema()
        {
            return sql_error(format!("{}: {error}", schema.describe_stale_virtual_table()));
        }
        self.rules.explain(self.value_limit.explain(error))
    }

    /// Ends the write that has just returned `result`. Returns its outcome, or `None` if it has
    /// failed in a way that a replay could not repeat. Fails if its rows cannot be read.
    pub(super) fn end_write(&self, result: &Result<()>) -> Result<Option<Outcome>> {
        let keys = self.changed_rows.lock().keys.take();
        if let Err(error) = result
            && (error.sqlite_error_code() != Some(ErrorCode::ConstraintViolation)
                || self.db.is_autocommit())
        {
            return Ok(None);
        }
        self.last_changes.set(self.db.changes());
        let changes = self.db.changes() as u32;
        // How far an undone statement got depends on the query plan, and does not matter.
        let is_undone = result.is_err() && changes == 0;
        let row_id_hash = if is_undone { 0 } else { self.changed_rows.lock().hash as u32 };
        let digest = keys.map(|keys| if is_undone { Ok(0) } else { self.digest(keys) });
        let digest = digest.transpose()?;
        Ok(Some(Outcome { is_success: result.is_ok(), changes, row_id_hash, digest }))
    }

    pub(super) fn roll_back_to(&self, savepoint: &str) -> Result<()> {
        self.discard_flush();
        if self.has_changed_schema.get() {
            self.mark_schema_change();
        }
        self.control(&["ROLLBACK TO ", savepoint].concat())
    }

    pub(super) fn commit(&self, header: &[u8]) -> Result<()> {
        self.begin()?;
        self.retained.borrow_mut().mark_other_changes();
        self.unrestricted(|db| header_table::put(db, Field::Header, header))?;
        let value_limit = self.value_limit.bytes();
        if self.stored_value_limit.get() != Some(value_limit) {
            self.unrestricted(|db| header_table::put(db, Field::ValueLimit, value_limit))?;
        }
        self.control("COMMIT")?;
        self.stored_value_limit.set(Some(value_limit));
        Ok(())
    }

    /// Returns `result`, unless a statement of this connection has met a bad page.
    pub(super) fn unless_bad_page<T>(&self, result: io::Result<T>) -> io::Result<T> {
        check_pages_of(&self.db).and(result)
    }

    /// Makes everything fail until the next [`reset`](Self::reset).
    pub(super) fn abort(&self) {
        self.state.set(State::Aborted);
    }

    pub(super) fn check_not_aborted(&self) -> Result<()> {
        match self.state.get() {
            State::Aborted => {
                Err(sql_error("the transaction was aborted, and can only be dropped"))
            }
            State::Idle | State::Open => Ok(()),
        }
    }

    /// Like [`Self::reset`], but [retains](super::retained) the changes of ordinary commands.
    pub(super) fn retain_or_reset(&self) -> Result<()> {
        let can_retain = self.retained.borrow_mut().release()
            && self.state.get() == State::Open
            && !self.has_changed_settings.get()
            && !self.has_changed_schema.get();
        if can_retain { Ok(()) } else { self.reset() }
    }

    /// Rolls the transaction back, unless it is committed, and prepares for the next one.
    pub(super) fn reset(&self) -> Result<()> {
        self.replace_deadline(None);
        self.discard_flush();
        self.retained.take();
        self.index_changes.take();
        if !self.db.is_autocommit() {
            self.control("ROLLBACK")?;
        }
        self.state.set(State::Idle);
        if self.has_changed_schema.take() {
            self.forget_schema();
        }
        if self.has_changed_settings.take() {
            self.restore_settings()?;
            self.forget_key_triggers();
            self.execute_unrestricted(CLOSE_TEMPORARY_DATABASE)?;
        }
        Ok(())
    }

    /// Sets the time at which the application's statements are interrupted, and returns the last.
    pub(super) fn replace_deadline(&self, deadline: Option<Deadline>) -> Option<Deadline> {
        std::mem::replace(&mut *self.deadline.lock(), deadline)
    }

    pub(super) fn is_past_deadline(&self) -> bool {
        is_past(&self.deadline)
    }

    /// Runs a frequent statement of the store.
    pub(super) fn control(&self, sql: &str) -> Result<()> {
        self.rules.control(&self.db, sql)
    }

    pub(super) fn execute_unrestricted(&self, sql: &str) -> Result<()> {
        self.unrestricted(|db| db.execute_batch(sql))
    }

    /// Runs statements of the store itself, without the rules and the deadline.
    pub(super) fn unrestricted<T>(&self, f: impl FnOnce(&Connection) -> T) -> T {
        self.rules.suspended(|| f(&self.db))
    }

    fn begin(&self) -> Result<()> {
        self.check_not_aborted()?;
        if self.state.get() == State::Idle {
            self.control("BEGIN IMMEDIATE")?;
            self.state.set(State::Open);
        }
        assert!(!self.db.is_autocommit(), "a transaction that SQLite rolled back must be aborted");
        Ok(())
    }

    /// Called before a rollback of the last write.
    fn discard_flush(&self) {
        self.needs_flush.set(false);
        self.has_edited_statistics.set(false);
    }

    fn mark_schema_change(&self) {
        self.has_changed_schema.set(true);
        self.forget_schema();
    }

    fn forget_schema(&self) {
        self.needs_reload.set(true);
        self.schema.take();
        self.digest_cache.take();
        self.forget_key_triggers();
    }

    /// Makes SQLite load the schema and the statistics again. It would otherwise keep those of a
    /// dropped index or a transaction that was rolled back, unlike a member that has restarted.
    fn reload_if_needed(&self) -> Result<()> {
        if self.needs_reload.take() {
            self.execute_unrestricted("PRAGMA writable_schema = RESET")?;
        }
        Ok(())
    }

    fn change_internal_table(&self, change: impl FnOnce(&Connection) -> Result<()>) -> Result<()> {
        self.flush()?;
        self.mark_schema_change();
        self.unrestricted(change)?;
        self.control(RESET_COUNTERS)
    }

    fn restore_settings(&self) -> Result<()> {
        self.rules.set_migration(false);
        // A command must not find the statements that were authorized for the migration.
        self.db.flush_prepared_statement_cache();
        // Turning `defer_foreign_keys` off also resets the counter of deferred violations.
        self.execute_unrestricted(&self.default_settings)?;
        self.set_foreign_keys(true)
    }

    fn schema(&self) -> Result<Arc<Schema>> {
        if let Some(schema) = &*self.schema.borrow() {
            return Ok(Arc::clone(schema));
        }
        let schema = Arc::new(self.unrestricted(|db| Schema::read(db, &self.extensions))?);
        self.schema.replace(Some(Arc::clone(&schema)));
        Ok(schema)
    }
}

impl ChangedRows {
    fn add(&mut self, action: Action, database: &str, table: &str, row_id: i64) {
        // The row IDs in SQLite's own tables can differ after an import, and those in the index of
        // a virtual table between versions of SQLite.
        let is_index = self.schema.as_ref().is_some_and(|schema| schema.is_index_table(table));
        if !table.starts_with("sqlite_") && !is_index {
            let row_hash = mix(mix(row_id.cast_unsigned()) ^ action as u64);
            self.hash = self.hash.wrapping_add(row_hash);
            if let Some(keys) = self.keys.as_mut().filter(|_| database == "main") {
                keys.add(table, [ValueRef::Integer(row_id)]);
            }
        }
        self.has_max_row_id |= row_id == i64::MAX && action != Action::SQLITE_DELETE;
        self.has_statistics |= table == "sqlite_stat1";
        self.deleted_count += u64::from(action == Action::SQLITE_DELETE);
    }
}

/// Reads the clock only if there is a deadline.
fn is_past(deadline: &Mutex<Option<Deadline>>) -> bool {
    deadline.lock().as_mut().is_some_and(Deadline::is_past)
}
