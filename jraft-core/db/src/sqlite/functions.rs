//! Replaces the SQL functions that read the clock or the operating system's random numbers, and
//! adds the one that returns the fencing token.
//!
//! The replacements also serve column defaults and triggers. Their results are part of the format
//! of recordings, because a replay computes them again.

use std::sync::Arc;

use jraft_core::GroupTime;
use jraft_core::store::Call;
use parking_lot::Mutex;
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::types::{FromSql, Value, ValueRef};
use rusqlite::{Connection, Result, params_from_iter};

use super::bindable::bindable;
use super::errors::refused;
use super::limits::ValueLimit;
use super::random::{Consumer, Generator};
use super::recording::Format;
use super::sql::{self, is_any_of};

/// The function that returns the fencing token of the log entry.
const FENCING_TOKEN: &str = "jraft_fencing_token";

const USE_COMMAND: &str = "put the value into the command";

/// The functions whose result differs between members, each with its number of arguments and the
/// remedy.
const REFUSED_FUNCTIONS: [(&str, i32, &str); 8] = [
    ("total_changes", 0, "count in a table"),
    ("sqlite_version", 0, USE_COMMAND),
    ("sqlite_source_id", 0, USE_COMMAND),
    ("sqlite_compileoption_get", 1, USE_COMMAND),
    ("sqlite_compileoption_used", 1, USE_COMMAND),
    ("fts5_source_id", 0, USE_COMMAND),
    ("fts5_locale", 2, "use one table per language"),
    ("fts3_tokenizer", 1, "use fts5"),
];

const DATE_FUNCTIONS: [&str; 7] =
    ["date", "time", "datetime", "julianday", "unixepoch", "strftime", "timediff"];
/// The keywords for the current time, each with the function that formats it.
const DATE_KEYWORDS: [(&str, &str); 3] =
    [("current_date", "date"), ("current_time", "time"), ("current_timestamp", "datetime")];

/// Converts a parameter in milliseconds into a time that behaves like `'now'`.
const NOW: &str = "strftime('%Y-%m-%d %H:%M:%fZ', ? / 1000.0, 'unixepoch')";

/// What determines the results of the functions in one call, and in its replay.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CallValues {
    pub(super) format: Format,
    pub(super) time: GroupTime,
    pub(super) seed: u128,
    /// `None` if a member that replays the call may lack the function.
    pub(super) fencing_token: Option<u64>,
}

impl CallValues {
    pub(super) fn of(call: &Call) -> Self {
        let format = Format::at(call.protocol_version);
        let has_fencing_token = format >= Format::V2 || !call.is_replayed;
        let fencing_token = has_fencing_token.then_some(call.fencing_token);
        Self { format, time: call.time, seed: call.seed, fencing_token }
    }
}

/// The values of the current call, and which of them its writes have used.
#[derive(Debug, Default)]
pub(super) struct Inputs {
    values: CallValues,
    /// Reads are not replayed, so they must not affect what a write gets.
    is_writing: bool,
    /// One for each [`Consumer`], from its first number on.
    generators: [Option<Generator>; 2],
    has_written_time: bool,
    has_written_fencing_token: bool,
    /// The date functions to which the last write has passed `'now'`.
    functions_with_now: DateFunctions,
    /// A connection that still has SQLite's own date functions.
    builtins: Option<Connection>,
}

/// A set of date functions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DateFunctions(u8);

impl DateFunctions {
    /// Adds `name`, if it is a date function.
    pub(super) fn insert(&mut self, name: &str) {
        if let Some(bit) = DATE_FUNCTIONS.iter().position(|known| known.eq_ignore_ascii_case(name))
        {
            self.0 |= 1_u8 << bit;
        }
    }

    pub(super) const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns a function that is in both sets.
    fn first_common(self, other: Self) -> Option<&'static str> {
        DATE_FUNCTIONS.get((self.0 & other.0).trailing_zeros() as usize).copied()
    }

    /// Fails if one of these functions, to which a write passes `'now'`, is also among those that
    /// are `derived`: in an index or a generated column.
    pub(super) fn check_not_in(self, derived: Self) -> Result<()> {
        let Some(name) = self.first_common(derived) else { return Ok(()) };
        Err(refused(&format!(
            "{name}() of 'now' in a write, because an index or a generated column calls {name}(); \
             pass CURRENT_TIMESTAMP instead"
        )))
    }
}

impl Inputs {
    pub(super) fn install(db: &Connection, limit: &Arc<ValueLimit>) -> Result<Arc<Mutex<Self>>> {
        let inputs = Arc::new(Mutex::new(Self::default()));
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
        for (name, arguments, remedy) in REFUSED_FUNCTIONS {
            db.create_scalar_function(name, arguments, flags, move |_| -> Result<Value> {
                Err(refused(&format!("{name}(); {remedy}")))
            })?;
        }
        for name in DATE_FUNCTIONS {
            let inputs = Arc::clone(&inputs);
            // An index may call only a function with this flag.
            let flags = flags | FunctionFlags::SQLITE_DETERMINISTIC;
            db.create_scalar_function(name, -1, flags, move |call| inputs.lock().date(name, call))?;
        }
        for (keyword, name) in DATE_KEYWORDS {
            let inputs = Arc::clone(&inputs);
            db.create_scalar_function(keyword, 0, flags, move |_| inputs.lock().format_now(name))?;
        }

        let shared = Arc::clone(&inputs);
        db.create_scalar_function("random", 0, flags, move |_| {
            // Like SQLite, avoid the one value for which `abs` fails.
            Ok(shared.lock().next_random().cast_signed().max(-i64::MAX))
        })?;
        let shared = Arc::clone(&inputs);
        let limit = Arc::clone(limit);
        db.create_scalar_function("randomblob", 1, flags, move |call| {
            shared.lock().random_blob(call.get_raw(0), &limit)
        })?;
        let shared = Arc::clone(&inputs);
        db.create_scalar_function(FENCING_TOKEN, 0, flags, move |_| shared.lock().fencing_token())?;
        Ok(inputs)
    }

    pub(super) fn start_call(&mut self, values: CallValues) {
        let builtins = self.builtins.take();
        *self = Self { values, builtins, ..Self::default() };
    }

    pub(super) fn start_write(&mut self) {
        self.is_writing = true;
        self.functions_with_now = DateFunctions::default();
    }

    pub(super) const fn end_write(&mut self) {
        self.is_writing = false;
    }

    pub(super) const fn functions_with_now(&self) -> DateFunctions {
        self.functions_with_now
    }

    /// Returns the time, if a write of this call has used it.
    pub(super) fn used_time(&self) -> Option<GroupTime> {
        self.has_written_time.then_some(self.values.time)
    }

    /// Returns the seed, if a write of this call has used it.
    pub(super) fn used_seed(&self) -> Option<u128> {
        self.generators[Consumer::Writes as usize].is_some().then_some(self.values.seed)
    }

    /// Returns the fencing token, if a write of this call has used it.
    pub(super) fn used_fencing_token(&self) -> Option<u64> {
        self.values.fencing_token.filter(|_| self.has_written_fencing_token)
    }

    fn fencing_token(&mut self) -> Result<i64> {
        let token = self.values.fencing_token.ok_or_else(fencing_token_error)?;
        self.has_written_fencing_token |= self.is_writing;
        Ok(token.cast_signed())
    }

    fn next_random(&mut self) -> u64 {
        let consumer = if self.is_writing { Consumer::Writes } else { Consumer::Reads };
        let CallValues { format, seed, .. } = self.values;
        let generator = &mut self.generators[consumer as usize];
        generator.get_or_insert_with(|| Generator::new(format, seed, consumer)).next_number()
    }

    fn random_blob(&mut self, len: ValueRef<'_>, limit: &ValueLimit) -> Result<Vec<u8>> {
        let len = match len {
            ValueRef::Integer(len) => len,
            other => self.builtin("SELECT coalesce(CAST(? AS INTEGER), 0)", &[other])?,
        };
        if len > limit.bytes().into() {
            return Err(limit.error());
        }
        let mut blob = vec![0_u8; len.max(1) as usize];
        for chunk in blob.chunks_mut(8) {
            let bytes = self.next_random().to_be_bytes();
            chunk.copy_from_slice(&bytes[..chunk.len()]);
        }
        Ok(blob)
    }

    fn format_now(&mut self, function: &str) -> Result<Value> {
        self.has_written_time |= self.is_writing;
        let time = ValueRef::Integer(self.values.time.0.cast_signed());
        self.builtin(&format!("SELECT {function}({NOW})"), &[time])
    }

    /// Calls SQLite's date function `name`, with the time of the call in place of `'now'`.
    fn date(&mut self, name: &str, call: &Context<'_>) -> Result<Value> {
        let mut arguments: Vec<_> = (0..call.len()).map(|index| call.get_raw(index)).collect();
        let first_time = usize::from(name == "strftime");
        let first_modifier = if name == "timediff" { 2 } else { first_time + 1 };
        if arguments.len() == first_time {
            arguments.push(ValueRef::Text(b"now"));
        }

        let mut expressions = vec!["?"; arguments.len()];
        let mut has_now = false;
        for (position, argument) in arguments.iter_mut().enumerate().skip(first_time) {
            let word = as_word(*argument);
            let is_subsecond = is_any_of(word, &["subsec", "subsecond"]);
            if position >= first_modifier {
                // The current time is known to be in UTC, so that modifier does nothing.
                let is_local =
                    is_any_of(word, &["localtime"]) || (is_any_of(word, &["utc"]) && !has_now);
                if is_local && self.is_writing {
                    return Err(local_time_error(name));
                }
            } else if is_subsecond || is_any_of(word, &["now"]) {
                has_now = true;
                *argument = ValueRef::Integer(self.values.time.0.cast_signed());
                expressions[position] = NOW;
                if is_subsecond && name != "timediff" {
                    expressions.push("'subsec'");
                }
            }
        }

        if has_now && self.is_writing {
            self.has_written_time = true;
            self.functions_with_now.insert(name);
        }
        self.builtin(&format!("SELECT {name}({})", expressions.join(",")), &arguments)
    }

    fn builtin<T: FromSql>(&mut self, sql: &str, arguments: &[ValueRef<'_>]) -> Result<T> {
        let db = match self.builtins.take() {
            Some(db) => db,
            None => Connection::open_in_memory()?,
        };
        let mut statement = self.builtins.insert(db).prepare_cached(sql)?;
        let arguments = arguments.iter().copied().map(bindable);
        statement.query_row(params_from_iter(arguments), |row| row.get(0))
    }
}

/// Lets `db` load a schema that calls [`FENCING_TOKEN`]. Only a writer can compute it.
pub(super) fn declare_fencing_token(db: &Connection) -> Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    db.create_scalar_function(FENCING_TOKEN, 0, flags, |_| -> Result<Value> {
        Err(refused(&format!("{FENCING_TOKEN}() outside of a command or a migration")))
    })
}

/// Fails if the write `statement` names [`FENCING_TOKEN`]. A member that lacks the function could
/// not compile it, even if no row needs the value.
pub(super) fn check_has_no_fencing_token(statement: &str) -> Result<()> {
    if sql::has_name(statement, FENCING_TOKEN) { Err(fencing_token_error()) } else { Ok(()) }
}

fn fencing_token_error() -> rusqlite::Error {
    refused(&format!(
        "{FENCING_TOKEN}() before protocol version 3; upgrade all members first, or pass \
         `context.id.fencing_token()` as a parameter"
    ))
}

/// Fails if the text of a `definition` shows a call that a write may not make. `derived` are the
/// date functions in indexes and generated columns.
pub(super) fn check_calls(definition: &str, derived: DateFunctions) -> Result<()> {
    let mut functions_with_now = DateFunctions::default();
    for (name, arguments) in sql::calls(definition) {
        let is_called = |known: &&(&str, i32, &str)| {
            known.0.eq_ignore_ascii_case(name) && known.1 as usize == arguments.len()
        };
        if let Some((name, _, remedy)) = REFUSED_FUNCTIONS.iter().find(is_called) {
            return Err(refused(&format!("{name}(); {remedy}")));
        }
        if !is_any_of(name, &DATE_FUNCTIONS) {
            continue;
        }
        let has = |word| arguments.iter().flatten().any(|text| is_any_of(text, &[word]));
        let first_time = usize::from(is_any_of(name, &["strftime"]));
        let has_now = arguments.len() == first_time || has("now");
        if has("localtime") || (has("utc") && !has_now) {
            return Err(local_time_error(name));
        }
        if has_now {
            functions_with_now.insert(name);
        }
    }
    functions_with_now.check_not_in(derived)
}

fn local_time_error(function: &str) -> rusqlite::Error {
    refused(&format!("{function}() in the local time zone, in a write; add a fixed offset"))
}

/// Returns the word that a date function would read, or an empty string.
fn as_word(value: ValueRef<'_>) -> &str {
    let bytes = value.as_bytes().unwrap_or_default();
    // SQLite reads a text or a blob up to its first zero byte.
    let len = bytes.iter().position(|byte| *byte == 0).unwrap_or(bytes.len());
    str::from_utf8(&bytes[..len]).unwrap_or_default()
}
