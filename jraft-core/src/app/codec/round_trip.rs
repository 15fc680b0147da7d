//! Finds the form in which a value survives its encoding.
//!
//! A value with marks is first tried without them. Some types restore their `Some`s by themselves,
//! such as the usual double option with `deserialize_with`. They keep their bytes, and would even
//! fail with marks.

use serde::Serialize;

use super::error::{CodecError, EncodeError};
use super::marks::Encoded;
use super::outline::Outline;
use super::strict::Decoded;
use super::writer::Written;
use crate::command::MARKS_SINCE;

/// Whether a value is stored with its marks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Plain,
    Marked,
}

impl Form {
    /// Fails if a group whose log records `protocol_version` may not use this form yet.
    pub(super) const fn check_allowed(self, protocol_version: u32) -> Result<(), EncodeError> {
        match self {
            Self::Marked if protocol_version < MARKS_SINCE => {
                Err(EncodeError::NeedsMarks(protocol_version))
            }
            Self::Plain | Self::Marked => Ok(()),
        }
    }
}

/// Returns the first form of `body` from which `decode` restores the original value. `original`
/// returns the outline of that, and is called only if the value can have changed.
pub(super) fn choose_form<T: Serialize>(
    body: &[u8],
    written: &Written,
    original: impl Fn() -> Option<Outline>,
    decode: impl Fn(Encoded<'_>) -> Result<Decoded<T>, CodecError>,
) -> Result<Form, EncodeError> {
    let check = |encoded| {
        let copy = decode(encoded).map_err(|error| match error {
            CodecError::IgnoredField(name) => EncodeError::LostField(name),
            error => EncodeError::Undecodable(error),
        })?;
        let can_differ = copy.is_buffered || written.has_open_map || !written.marks.is_empty();
        if can_differ && Outline::of(&copy.value) != original() {
            return Err(EncodeError::Changed);
        }
        Ok(())
    };
    match check(Encoded::unmarked(body)) {
        Ok(()) => Ok(Form::Plain),
        Err(error) if written.marks.is_empty() => Err(error),
        Err(plain_error) => match (plain_error, check(Encoded { marks: &written.marks, body })) {
            (EncodeError::Changed, Err(EncodeError::Undecodable(error))) => {
                Err(EncodeError::MarksNotReadable(error))
            }
            (_, result) => result.map(|()| Form::Marked),
        },
    }
}
