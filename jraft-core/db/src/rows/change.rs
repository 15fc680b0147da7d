//! The encoding of a transaction's writes in the log.
//!
//! A recording is a sequence of changes. Each is a tag of one byte, and one or two fields. A field
//! is a big-endian length of four bytes, and that many bytes. Keys lack the prefix of their group,
//! because a log may be restored under another name.
//!
//! | tag | fields | change |
//! | - | - | - |
//! | 1 | key, value | puts a row |
//! | 2 | key | deletes a row |
//! | 3 | start, end | deletes the rows from `start` to just before `end` |
//! | 4 | start | deletes the rows from `start` on |
//!
//! An upgraded member replays its old log, so the test `format_of_writes_is_stable` pins this.

use std::io;

use jraft_core::admin::SqlValue;

use crate::describe::Write;
use crate::files::take_field;

const PUT: u8 = 1;
const DELETE: u8 = 2;
const CLEAR: u8 = 3;
const CLEAR_FROM: u8 = 4;
const LENGTH_BYTES: usize = 4;

/// One write of the application.
#[derive(Clone, Copy)]
pub(super) enum Change<'a> {
    Put { key: &'a [u8], value: &'a [u8] },
    Delete { key: &'a [u8] },
    Clear { start: &'a [u8], end: Option<&'a [u8]> },
}

impl<'a> Change<'a> {
    /// Appends the change to `output`. Returns `false` instead if that would exceed `max_bytes`.
    pub(super) fn encode(self, output: &mut Vec<u8>, max_bytes: u32) -> bool {
        let (tag, fields) = match self {
            Self::Put { key, value } => (PUT, [Some(key), Some(value)]),
            Self::Delete { key } => (DELETE, [Some(key), None]),
            Self::Clear { start, end: Some(end) } => (CLEAR, [Some(start), Some(end)]),
            Self::Clear { start, end: None } => (CLEAR_FROM, [Some(start), None]),
        };
        let len: usize = fields.iter().flatten().map(|field| LENGTH_BYTES + field.len()).sum();
        if output.len() + 1 + len > max_bytes as usize {
            return false;
        }
        output.push(tag);
        for field in fields.into_iter().flatten() {
            output.extend_from_slice(&(field.len() as u32).to_be_bytes());
            output.extend_from_slice(field);
        }
        true
    }

    /// Removes the first change from `input`.
    pub(super) fn decode(input: &mut &'a [u8]) -> io::Result<Self> {
        let tag = *input.split_off_first().ok_or_else(malformed)?;
        Ok(match tag {
            PUT => Self::Put { key: field(input)?, value: field(input)? },
            DELETE => Self::Delete { key: field(input)? },
            CLEAR => Self::Clear { start: field(input)?, end: Some(field(input)?) },
            CLEAR_FROM => Self::Clear { start: field(input)?, end: None },
            _ => return Err(malformed()),
        })
    }
}

/// Returns the changes of a recording.
pub(crate) fn describe(mut input: &[u8]) -> io::Result<Vec<Write>> {
    let to_value = |field: &[u8]| {
        let start = &field[..field.len().min(Write::MAX_VALUE_BYTES)];
        let text = str::from_utf8(start).ok().filter(|text| !text.contains(char::is_control));
        text.map_or_else(|| SqlValue::Blob(start.to_vec()), |text| SqlValue::Text(text.to_owned()))
    };
    let mut writes = Vec::new();
    while !input.is_empty() {
        let (text, fields) = match Change::decode(&mut input)? {
            Change::Put { key, value } => ("put", [Some(key), Some(value)]),
            Change::Delete { key } => ("delete", [Some(key), None]),
            Change::Clear { start, end } => ("delete range", [Some(start), end]),
        };
        let values = fields.into_iter().flatten().map(to_value).collect();
        writes.push(Write { text: text.to_owned(), values, rows: None });
    }
    Ok(writes)
}

fn field<'a>(input: &mut &'a [u8]) -> io::Result<&'a [u8]> {
    take_field(input).ok_or_else(malformed)
}

fn malformed() -> io::Error {
    io::Error::other("the writes are malformed, or were not recorded by a store of rows")
}
