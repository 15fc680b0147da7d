//! The format in which the log carries the writes of one call, and their replay.
//!
//! ```text
//! recording: 01 (format), flags u8, [time u64], [seed u128], step...
//! flags:     01 (has a time) | 02 (has a seed) | 04 (is a migration)
//! step:      01, SQL field, value per parameter, outcome     a write
//!          | 02, number u32, value per parameter, outcome    one with the SQL of an earlier 01
//!          | 03, step..., 04                                 steps that were rolled back
//!          | 05, SQL field                                   a pragma of a migration
//!          | 06, is enforced u8                              foreign keys in a migration
//!          | 07, JSON field                                  the result of ANALYZE
//!          | 08, keys field, separated by 00                 the extensions at a migration
//! outcome:   is success u8, changes u32, hash of the row IDs u32
//! ```
//!
//! Numbers are big-endian, and fields and values are those of an [export](super::dump). Steps that
//! were rolled back are replayed too, because later ones can observe them in `last_insert_rowid()`.
//!
//! An operator's script that turns foreign keys off has the flag of a migration, because only that
//! allows the step 06 in every release. The flag has no meaning outside of the recording.
//!
//! Every later release must read this format. The test `format_of_recordings_is_stable` pins it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::{fmt, io};

use jraft_core::GroupTime;
use jraft_core::internal::Format;
use jraft_core::store::CallKind;
use rusqlite::types::ValueRef;
use rusqlite::{Error, Result};

use super::dump;
use super::errors::{io_error, is_fault};
use super::functions::Inputs;
use super::limits::is_too_big;
use super::rules::MIGRATION_HINT;
use super::sql::{Directive, redact};
use super::writer::{Outcome, Writer};
use crate::files::{read_array, take_field, write_field};

const FORMAT: Format = Format::new("recording of SQLite", 1..=1);

// The flags.
const HAS_TIME: u8 = 1;
const HAS_SEED: u8 = 2;
const IS_MIGRATION: u8 = 4;

// The types of steps.
const WRITE: u8 = 1;
const REPEATED_WRITE: u8 = 2;
const SAVEPOINT: u8 = 3;
const ROLLBACK: u8 = 4;
const SETTING: u8 = 5;
const FOREIGN_KEYS: u8 = 6;
const STATISTICS: u8 = 7;
const EXTENSIONS: u8 = 8;

const FIELD_FITS: &str = "SQLite limits statements and values to 2 GiB";

/// Builds a recording.
#[derive(Debug, Default)]
pub(super) struct Encoder {
    steps: Vec<u8>,
    /// The number of each SQL text so far. A hash map would ask the system for random numbers.
    numbers: BTreeMap<Arc<str>, u32>,
    has_foreign_keys: bool,
}

impl Encoder {
    /// Returns the size of the steps, which is also the position of the next one.
    pub(super) const fn position(&self) -> usize {
        self.steps.len()
    }

    /// Starts a write. Its values and its outcome must follow.
    pub(super) fn add_write(&mut self, sql: &Arc<str>) {
        if let Some(number) = self.numbers.get(sql) {
            self.steps.push(REPEATED_WRITE);
            self.steps.extend(number.to_be_bytes());
            return;
        }
        let number = self.numbers.len() as u32;
        self.numbers.insert(Arc::clone(sql), number);
        self.add_text(WRITE, sql);
    }

    pub(super) fn add_value(&mut self, value: ValueRef<'_>) {
        dump::write_value(value, &mut self.steps).expect(FIELD_FITS);
    }

    pub(super) fn add_outcome(&mut self, outcome: Outcome) {
        self.steps.push(outcome.is_success.into());
        self.steps.extend(outcome.changes.to_be_bytes());
        self.steps.extend(outcome.row_id_hash.to_be_bytes());
    }

    pub(super) fn add_setting(&mut self, sql: &str) {
        self.add_text(SETTING, sql);
    }

    pub(super) fn add_statistics(&mut self, json: &str) {
        self.add_text(STATISTICS, json);
    }

    pub(super) fn add_extensions(&mut self, keys: &BTreeSet<String>) {
        self.add_text(EXTENSIONS, &keys.iter().map(String::as_str).collect::<Vec<_>>().join("\0"));
    }

    fn add_text(&mut self, tag: u8, text: &str) {
        self.steps.push(tag);
        write_field(&mut self.steps, text.as_bytes()).expect(FIELD_FITS);
    }

    pub(super) fn add_foreign_keys(&mut self, is_enforced: bool) {
        self.steps.extend([FOREIGN_KEYS, u8::from(is_enforced)]);
        self.has_foreign_keys = true;
    }

    /// Returns whether a step turns foreign keys on or off.
    pub(super) const fn has_foreign_keys(&self) -> bool {
        self.has_foreign_keys
    }

    /// Marks the steps from `position` on as rolled back.
    pub(super) fn roll_back_to(&mut self, position: usize) {
        if position < self.steps.len() {
            self.steps.insert(position, SAVEPOINT);
            self.steps.push(ROLLBACK);
        }
    }

    /// Returns the recording, which is empty if it has no steps.
    pub(super) fn finish(&self, kind: CallKind, inputs: &Inputs) -> Vec<u8> {
        if self.steps.is_empty() {
            return Vec::new();
        }
        let mut recording = Vec::with_capacity(32 + self.steps.len());
        recording
            .extend([FORMAT.newest(), if kind == CallKind::Migration { IS_MIGRATION } else { 0 }]);
        if let Some(time) = inputs.used_time() {
            recording[1] |= HAS_TIME;
            recording.extend(time.0.to_be_bytes());
        }
        if let Some(seed) = inputs.used_seed() {
            recording[1] |= HAS_SEED;
            recording.extend(seed.to_be_bytes());
        }
        if kind == CallKind::Command && self.has_foreign_keys {
            recording[1] |= IS_MIGRATION;
            // The replay of a migration starts without enforcement.
            recording.extend([FOREIGN_KEYS, 1]);
        }
        recording.extend_from_slice(&self.steps);
        recording
    }
}

impl Writer {
    /// Makes the changes of `writes`, unless they are the next retained ones.
    pub(super) fn replay(&self, writes: &[u8]) -> io::Result<()> {
        if self.retained.borrow_mut().try_claim(writes) {
            return Ok(());
        }
        self.discard_unclaimed()?;
        self.execute_recording(writes)
    }

    /// Undoes the retained changes that the current transaction has not claimed.
    pub(super) fn discard_unclaimed(&self) -> io::Result<()> {
        let Some(claimed) = self.retained.borrow_mut().take_claimed_prefix() else { return Ok(()) };
        self.reset().inspect_err(|_| self.abort()).map_err(io_error)?;
        claimed.iter().try_for_each(|writes| self.execute_recording(writes))
    }

    fn execute_recording(&self, writes: &[u8]) -> io::Result<()> {
        self.retained.borrow_mut().mark_other_changes();
        self.rules.replaying(|| decode_and_execute(self, writes)).inspect_err(|_| self.abort())
    }
}

fn decode_and_execute(writer: &Writer, mut input: &[u8]) -> io::Result<()> {
    if input.is_empty() {
        return Ok(());
    }
    let [format, flags] = read_array(&mut input)?;
    FORMAT.check(format).map_err(io::Error::other)?;
    if flags > (HAS_TIME | HAS_SEED | IS_MIGRATION) {
        return Err(malformed(&format!("the flags {flags} are unknown")));
    }
    let time = if flags & HAS_TIME == 0 { 0 } else { u64::from_be_bytes(read_array(&mut input)?) };
    let seed = if flags & HAS_SEED == 0 { 0 } else { u128::from_be_bytes(read_array(&mut input)?) };
    let kind = if flags & IS_MIGRATION == 0 { CallKind::Command } else { CallKind::Migration };
    writer.start_call(kind, GroupTime(time), seed).map_err(io_error)?;

    let mut replay = Replay { writer, input, kind, statements: Vec::new(), open_savepoints: 0 };
    while !replay.input.is_empty() {
        replay.step()?;
    }
    if replay.open_savepoints > 0 {
        return Err(malformed("a savepoint is not closed"));
    }
    if kind == CallKind::Migration {
        writer.end_migration().map_err(io_error)?;
    }
    writer.flush().map_err(io_error)
}

struct Replay<'a> {
    writer: &'a Writer,
    input: &'a [u8],
    kind: CallKind,
    /// The SQL of the writes so far, by number.
    statements: Vec<&'a str>,
    open_savepoints: usize,
}

impl<'a> Replay<'a> {
    fn step(&mut self) -> io::Result<()> {
        let writer = self.writer;
        let [tag] = read_array(&mut self.input)?;
        match tag {
            WRITE => {
                let sql = self.read_text()?;
                self.statements.push(sql);
                self.write(sql)
            }
            REPEATED_WRITE => {
                let number = u32::from_be_bytes(read_array(&mut self.input)?);
                let sql = self.statements.get(number as usize).copied();
                self.write(sql.ok_or_else(|| malformed("a statement is unknown"))?)
            }
            SAVEPOINT => {
                self.open_savepoints += 1;
                writer.control("SAVEPOINT jraft_inner").map_err(io_error)
            }
            ROLLBACK if self.open_savepoints > 0 => {
                self.open_savepoints -= 1;
                writer.flush().map_err(io_error)?;
                writer.roll_back_to("jraft_inner").map_err(io_error)?;
                writer.control("RELEASE jraft_inner").map_err(io_error)
            }
            SETTING if self.kind == CallKind::Migration => {
                let Some(Directive::Setting(sql)) = Directive::parse(self.read_text()?) else {
                    return Err(malformed("a setting is unknown"));
                };
                writer.execute_unrestricted(&sql).map_err(io_error)
            }
            FOREIGN_KEYS if self.kind == CallKind::Migration => {
                let [is_enforced] = read_array(&mut self.input)?;
                writer.set_foreign_keys(is_enforced != 0).map_err(io_error)
            }
            STATISTICS => writer.set_statistics(self.read_text()?).map_err(io_error),
            EXTENSIONS if self.kind == CallKind::Migration => {
                let keys = self.read_text()?.split_terminator('\0').map(str::to_owned).collect();
                writer.record_extensions(&keys).map_err(io_error)
            }
            _ => Err(malformed(&format!("a step of type {tag} is unexpected"))),
        }
    }

    fn write(&mut self, sql: &str) -> io::Result<()> {
        let writer = self.writer;
        let mut statement = writer.db.prepare_cached(sql).map_err(|e| failed(writer, sql, e))?;
        dump::bind_row(&mut statement, &mut self.input)?;
        let [is_success] = read_array(&mut self.input)?;
        let expected = Outcome {
            is_success: is_success != 0,
            changes: u32::from_be_bytes(read_array(&mut self.input)?),
            row_id_hash: u32::from_be_bytes(read_array(&mut self.input)?),
        };

        let mut rows = statement.raw_query();
        let result = writer.run_write(sql, &mut rows).and_then(|()| skip_rows(&mut rows));
        let actual = writer.end_write(&result);
        match result {
            _ if actual == Some(expected) => Ok(()),
            Err(error) => Err(failed(writer, sql, error)),
            Ok(()) => Err(diverged(sql, &format!("expected {expected:?}, found {actual:?}"))),
        }
    }

    fn read_text(&mut self) -> io::Result<&'a str> {
        let field = take_field(&mut self.input).ok_or(io::ErrorKind::UnexpectedEof)?;
        str::from_utf8(field).map_err(io::Error::other)
    }
}

fn skip_rows(rows: &mut rusqlite::Rows<'_>) -> Result<()> {
    while rows.next()?.is_some() {}
    Ok(())
}

fn failed(writer: &Writer, sql: &str, error: Error) -> io::Error {
    if is_fault(&error) || is_too_big(&error) {
        return io_error(error);
    }
    diverged(sql, &writer.explain(error).to_string().replace(MIGRATION_HINT, ""))
}

/// The error of a replay whose result differs from the leader's.
#[derive(Debug)]
pub(super) struct Divergence(String);

impl fmt::Display for Divergence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Divergence {}

fn diverged(sql: &str, result: &str) -> io::Error {
    // This error is logged, and the statement may be an operator's, with a password in it.
    let sql = redact(sql);
    io::Error::other(Divergence(format!(
        "the statement `{sql:.300}` has another result than on the leader ({result}); the data, \
         an SQL function or the version of SQLite differs. If the other followers have halted \
         too, the leader is the one that differs. See docs/tasks/divergence.md#state-divergence"
    )))
}

fn malformed(reason: &str) -> io::Error {
    io::Error::other(format!("the writes are malformed: {reason}"))
}
