//! The format in which the log carries the writes of one call, and their replay.
//!
//! ```text
//! recording: format u8, flags u8, [time u64], [seed u128], [fencing token u64], step...
//! flags:     01 (has a time) | 02 (has a seed) | 04 (is a migration) | 08 (has key triggers)
//!          | 10 (has a fencing token)
//! step:      01, SQL field, value per parameter, outcome     a write
//!          | 02, number u32, value per parameter, outcome    one with the SQL of an earlier 01
//!          | 03, step..., 04                                 steps that were rolled back
//!          | 05, SQL field                                   a pragma of a migration
//!          | 06, is enforced u8                              foreign keys in a migration
//!          | 07, JSON field                                  the result of ANALYZE
//!          | 08, keys field, separated by 00                 the extensions at a migration
//! outcome:   result u8, changes u32, hash of the row IDs u32, [digest u64]
//! result:    01 (is a success) | 02 (has a digest)
//! ```
//!
//! Format 1 has no key triggers, digests or fencing tokens, and other
//! [random numbers](super::random).
//!
//! Numbers are big-endian, and fields and values are those of an [export](super::dump). Steps that
//! were rolled back are replayed too, because later ones can observe them in `last_insert_rowid()`.
//!
//! An operator's script that turns foreign keys off has the flag of a migration, because only that
//! allows the step 06 in every release. The flag has no meaning outside of the recording.
//!
//! Every later release must read these formats. The tests `format_1_is_stable` and
//! `format_2_is_stable` pin them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use jraft_core::GroupTime;
use jraft_core::internal;
use jraft_core::store::CallKind;
use rusqlite::Result;
use rusqlite::types::ValueRef;

use super::divergence::{failed, other_outcome};
use super::dump;
use super::errors::io_error;
use super::functions::{CallValues, Inputs};
use super::operator::to_sql_value;
use super::sql::{self, Directive};
use super::writer::{Outcome, Writer};
use crate::describe::Write;
use crate::files::{read_array, take_field, write_field};

const FORMATS: internal::Format = internal::Format::new("recording of SQLite", 1..=2);

// The flags.
const HAS_TIME: u8 = 1;
const HAS_SEED: u8 = 2;
const IS_MIGRATION: u8 = 4;
const HAS_KEY_TRIGGERS: u8 = 8;
const HAS_FENCING_TOKEN: u8 = 16;

// The bits of a result.
const IS_SUCCESS: u8 = 1;
const HAS_DIGEST: u8 = 2;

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

/// The version of a recording.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Format {
    V1 = 1,
    #[default]
    V2 = 2,
}

impl Format {
    /// Returns the newest format that all members with `protocol_version` can read.
    pub(super) const fn at(protocol_version: u32) -> Self {
        if protocol_version >= 3 { Self::V2 } else { Self::V1 }
    }

    fn decode(number: u8) -> io::Result<Self> {
        FORMATS.check(number).map_err(io::Error::other)?;
        Ok(if number == Self::V1 as u8 { Self::V1 } else { Self::V2 })
    }

    const fn known_flags(self) -> u8 {
        match self {
            Self::V1 => HAS_TIME | HAS_SEED | IS_MIGRATION,
            Self::V2 => Self::V1.known_flags() | HAS_KEY_TRIGGERS | HAS_FENCING_TOKEN,
        }
    }
}

/// Builds a recording.
#[derive(Debug)]
pub(super) struct Encoder {
    format: Format,
    has_key_triggers: bool,
    steps: Vec<u8>,
    /// The number of each SQL text so far. A hash map would ask the system for random numbers.
    numbers: BTreeMap<Arc<str>, u32>,
    has_foreign_keys: bool,
}

impl Encoder {
    pub(super) const fn new(format: Format, has_key_triggers: bool) -> Self {
        Self {
            format,
            has_key_triggers,
            steps: Vec::new(),
            numbers: BTreeMap::new(),
            has_foreign_keys: false,
        }
    }

    pub(super) fn clear(&mut self) {
        *self = Self::new(self.format, self.has_key_triggers);
    }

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
        let success = if outcome.is_success { IS_SUCCESS } else { 0 };
        self.steps.push(success | outcome.digest.map_or(0, |_| HAS_DIGEST));
        self.steps.extend(outcome.changes.to_be_bytes());
        self.steps.extend(outcome.row_id_hash.to_be_bytes());
        if let Some(digest) = outcome.digest {
            self.steps.extend(digest.to_be_bytes());
        }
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
        recording.extend([
            self.format as u8,
            if kind == CallKind::Migration { IS_MIGRATION } else { 0 },
        ]);
        if self.has_key_triggers {
            recording[1] |= HAS_KEY_TRIGGERS;
        }
        if let Some(time) = inputs.used_time() {
            recording[1] |= HAS_TIME;
            recording.extend(time.0.to_be_bytes());
        }
        if let Some(seed) = inputs.used_seed() {
            recording[1] |= HAS_SEED;
            recording.extend(seed.to_be_bytes());
        }
        // In format 1, only a call that is never replayed can have used it.
        if let Some(token) = inputs.used_fencing_token().filter(|_| self.format >= Format::V2) {
            recording[1] |= HAS_FENCING_TOKEN;
            recording.extend(token.to_be_bytes());
        }
        if kind == CallKind::Command && self.has_foreign_keys {
            recording[1] |= IS_MIGRATION;
            // The replay of a migration starts without enforcement.
            recording.extend([FOREIGN_KEYS, 1]);
        }
        assert_eq!(recording[1] & !self.format.known_flags(), 0, "the format must have each flag");
        recording.extend_from_slice(&self.steps);
        recording
    }
}

/// What a replay does if a statement stores other values than the digest in the recording says.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OtherValues {
    Fail,
    Keep,
}

impl Writer {
    /// Makes the changes of `writes`, unless they are the next retained ones.
    pub(super) fn replay(&self, writes: &[u8], other_values: OtherValues) -> io::Result<()> {
        if self.retained.borrow_mut().try_claim(writes) {
            return Ok(());
        }
        self.discard_unclaimed()?;
        self.execute_recording(writes, other_values)
    }

    /// Undoes the retained changes that the current transaction has not claimed.
    pub(super) fn discard_unclaimed(&self) -> io::Result<()> {
        let Some(claimed) = self.retained.borrow_mut().take_claimed_prefix() else { return Ok(()) };
        self.reset().inspect_err(|_| self.abort()).map_err(io_error)?;
        // This member has evaluated them itself.
        claimed.iter().try_for_each(|writes| self.execute_recording(writes, OtherValues::Keep))
    }

    fn execute_recording(&self, writes: &[u8], other_values: OtherValues) -> io::Result<()> {
        self.retained.borrow_mut().mark_other_changes();
        self.rules
            .replaying(|| decode_and_execute(self, writes, other_values))
            .inspect_err(|_| self.abort())
    }
}

fn decode_and_execute(
    writer: &Writer,
    mut input: &[u8],
    other_values: OtherValues,
) -> io::Result<()> {
    if input.is_empty() {
        return Ok(());
    }
    let Header { kind, has_key_triggers, values } = Header::read(&mut input)?;
    writer.needs_key_triggers.set(has_key_triggers);
    writer.start_call(kind, values).map_err(io_error)?;

    let steps = Steps { input, statements: Vec::new() };
    let mut replay =
        Replay { writer, other_values, steps, kind, last_statement: "", open_savepoints: 0 };
    while let Some(step) = replay.steps.read()? {
        replay.step(step)?;
    }
    if replay.open_savepoints > 0 {
        return Err(malformed("a savepoint is not closed"));
    }
    replay.flush()?;
    if kind == CallKind::Migration {
        writer.end_migration().map_err(io_error)?;
    }
    Ok(())
}

/// What precedes the steps of a recording.
struct Header {
    kind: CallKind,
    has_key_triggers: bool,
    values: CallValues,
}

impl Header {
    fn read(input: &mut &[u8]) -> io::Result<Self> {
        let [format, flags] = read_array(input)?;
        let format = Format::decode(format)?;
        if flags & !format.known_flags() != 0 {
            return Err(malformed(&format!("the flags {flags} are unknown")));
        }
        let time = if flags & HAS_TIME == 0 { 0 } else { u64::from_be_bytes(read_array(input)?) };
        let seed = if flags & HAS_SEED == 0 { 0 } else { u128::from_be_bytes(read_array(input)?) };
        let fencing_token = (flags & HAS_FENCING_TOKEN != 0).then(|| read_array(input));
        let fencing_token = fencing_token.transpose()?.map(u64::from_be_bytes);
        Ok(Self {
            kind: if flags & IS_MIGRATION == 0 { CallKind::Command } else { CallKind::Migration },
            has_key_triggers: flags & HAS_KEY_TRIGGERS != 0,
            values: CallValues { format, time: GroupTime(time), seed, fencing_token },
        })
    }
}

enum Step<'a> {
    /// The values and the outcome of this statement follow.
    Write(&'a str),
    Savepoint,
    Rollback,
    Setting(&'a str),
    ForeignKeys(bool),
    Statistics(&'a str),
    Extensions(&'a str),
}

/// Decodes the steps of a recording.
struct Steps<'a> {
    input: &'a [u8],
    /// The SQL of the writes so far, by number.
    statements: Vec<&'a str>,
}

impl<'a> Steps<'a> {
    /// Returns `None` at the end.
    fn read(&mut self) -> io::Result<Option<Step<'a>>> {
        let Some(&tag) = self.input.split_off_first() else { return Ok(None) };
        Ok(Some(match tag {
            WRITE => {
                let sql = self.read_text()?;
                self.statements.push(sql);
                Step::Write(sql)
            }
            REPEATED_WRITE => {
                let number = u32::from_be_bytes(read_array(&mut self.input)?);
                let sql = self.statements.get(number as usize).copied();
                Step::Write(sql.ok_or_else(|| malformed("a statement is unknown"))?)
            }
            SAVEPOINT => Step::Savepoint,
            ROLLBACK => Step::Rollback,
            SETTING => Step::Setting(self.read_text()?),
            FOREIGN_KEYS => Step::ForeignKeys(read_array(&mut self.input)? != [0]),
            STATISTICS => Step::Statistics(self.read_text()?),
            EXTENSIONS => Step::Extensions(self.read_text()?),
            _ => return Err(malformed(&format!("a step of type {tag} is unexpected"))),
        }))
    }

    fn read_outcome(&mut self) -> io::Result<Outcome> {
        let [result] = read_array(&mut self.input)?;
        if result & !(IS_SUCCESS | HAS_DIGEST) != 0 {
            return Err(malformed(&format!("the result {result} is unknown")));
        }
        let changes = u32::from_be_bytes(read_array(&mut self.input)?);
        let row_id_hash = u32::from_be_bytes(read_array(&mut self.input)?);
        let digest = (result & HAS_DIGEST != 0).then(|| read_array(&mut self.input));
        let digest = digest.transpose()?.map(u64::from_be_bytes);
        Ok(Outcome { is_success: result & IS_SUCCESS != 0, changes, row_id_hash, digest })
    }

    fn read_text(&mut self) -> io::Result<&'a str> {
        let field = take_field(&mut self.input).ok_or(io::ErrorKind::UnexpectedEof)?;
        str::from_utf8(field).map_err(io::Error::other)
    }
}

/// Returns the statements of a recording that have succeeded, and were not rolled back.
pub(crate) fn describe(mut input: &[u8]) -> io::Result<Vec<Write>> {
    Header::read(&mut input)?;
    let mut steps = Steps { input, statements: Vec::new() };
    let mut writes = Vec::new();
    let mut savepoints = Vec::new();
    while let Some(step) = steps.read()? {
        match step {
            Step::Write(text) => {
                let copy = |value: ValueRef<'_>| Ok(to_sql_value(value, Write::MAX_VALUE_BYTES));
                let parameters = 0..sql::parameter_count(text);
                let values = parameters.map(|_| dump::read_value(&mut steps.input, copy));
                let values = values.collect::<io::Result<_>>()?;
                let outcome = steps.read_outcome()?;
                let rows = (!sql::changes_schema(text)).then_some(outcome.changes.into());
                // `OR FAIL` keeps the rows before the one that has failed.
                if outcome.is_success || outcome.changes > 0 {
                    writes.push(Write { text: text.trim().to_owned(), values, rows });
                }
            }
            Step::Savepoint => savepoints.push(writes.len()),
            Step::Rollback => writes.truncate(savepoints.pop().unwrap_or_default()),
            _ => {}
        }
    }
    Ok(writes)
}

struct Replay<'a> {
    writer: &'a Writer,
    steps: Steps<'a>,
    kind: CallKind,
    other_values: OtherValues,
    /// The SQL of the last write.
    last_statement: &'a str,
    open_savepoints: usize,
}

impl<'a> Replay<'a> {
    fn step(&mut self, step: Step<'a>) -> io::Result<()> {
        let writer = self.writer;
        match step {
            Step::Write(sql) => self.write(sql),
            Step::Savepoint => {
                self.open_savepoints += 1;
                writer.control("SAVEPOINT jraft_inner").map_err(io_error)
            }
            Step::Rollback if self.open_savepoints > 0 => {
                self.open_savepoints -= 1;
                self.flush()?;
                writer.roll_back_to("jraft_inner").map_err(io_error)?;
                writer.control("RELEASE jraft_inner").map_err(io_error)
            }
            Step::Setting(sql) if self.kind == CallKind::Migration => {
                let Some(Directive::Setting(sql)) = Directive::parse(sql) else {
                    return Err(malformed("a setting is unknown"));
                };
                writer.change_setting(&sql).map_err(io_error)
            }
            Step::ForeignKeys(is_enforced) if self.kind == CallKind::Migration => {
                writer.set_foreign_keys(is_enforced).map_err(io_error)
            }
            Step::Statistics(json) => writer.set_statistics(json).map_err(io_error),
            Step::Extensions(keys) if self.kind == CallKind::Migration => {
                let keys = keys.split_terminator('\0').map(str::to_owned).collect();
                writer.record_extensions(&keys).map_err(io_error)
            }
            _ => Err(malformed("a step is unexpected")),
        }
    }

    /// Completes the last write, which can still fail in a virtual table.
    fn flush(&self) -> io::Result<()> {
        self.writer.flush().map_err(|error| failed(self.writer, self.last_statement, error))
    }

    fn write(&mut self, sql: &'a str) -> io::Result<()> {
        let writer = self.writer;
        self.last_statement = sql;
        let mut statement = writer.db.prepare_cached(sql).map_err(|e| failed(writer, sql, e))?;
        dump::bind_row(&mut statement, &mut self.steps.input)?;
        let expected = self.steps.read_outcome()?;

        let mut rows = statement.raw_query();
        let result = writer.run_write(sql, &mut rows, expected.digest.is_some());
        let result = result.and_then(|()| skip_rows(&mut rows));
        match writer.end_write(&result).map_err(|error| failed(writer, sql, error))? {
            Some(actual) if actual == expected => Ok(()),
            Some(actual)
                if self.other_values == OtherValues::Keep
                    && expected == (Outcome { digest: expected.digest, ..actual }) =>
            {
                Ok(())
            }
            Some(actual) if actual.is_success || !expected.is_success => {
                Err(other_outcome(sql, expected, actual))
            }
            _ => Err(failed(writer, sql, result.expect_err("only a failure has such an outcome"))),
        }
    }
}

fn skip_rows(rows: &mut rusqlite::Rows<'_>) -> Result<()> {
    while rows.next()?.is_some() {}
    Ok(())
}

fn malformed(reason: &str) -> io::Error {
    io::Error::other(format!("the writes are malformed: {reason}"))
}
