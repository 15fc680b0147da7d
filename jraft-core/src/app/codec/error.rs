//! The errors of the codec.

use jraft_spi::format::UnsupportedFormat;

use super::depth::TooDeep;
use super::shape::ShapeError;
use crate::command::MARKS_SINCE;

/// An error from decoding a command, reply or state.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CodecError {
    #[error("{0}")]
    Format(#[from] UnsupportedFormat),
    #[error("empty input")]
    Empty,
    #[error("{0}")]
    Shape(#[from] ShapeError),
    #[error("{0}")]
    TooDeep(#[from] TooDeep),
    #[error("{0}")]
    Body(rmp_serde::decode::Error),
    /// The decoder has failed at the name of a field or a variant.
    #[error("{0}")]
    UnknownName(rmp_serde::decode::Error),
    /// Serde has dropped this field from its buffer.
    #[error("unknown field `{0}`")]
    IgnoredField(String),
    #[error("the marks of its options do not match the value")]
    Marks,
    #[error("serde has buffered a byte string, which may stand for a list")]
    BufferedBytes,
}

impl CodecError {
    /// Returns whether the type lacks a field or a variant, which a newer version of the
    /// application may have sent.
    pub(crate) const fn is_unknown_name(&self) -> bool {
        matches!(self, Self::UnknownName(_) | Self::IgnoredField(_))
    }
}

/// Why a value is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EncodeError {
    #[error("{0}")]
    Serialize(#[from] rmp_serde::encode::Error),
    #[error("{0}")]
    Undecodable(CodecError),
    #[error("it changes when it is encoded and decoded; {CHECK_TYPES}")]
    Changed,
    #[error("it loses the field `{0}` when it is encoded and decoded; {CHECK_TYPES}")]
    LostField(String),
    #[error(
        "it contains a value like `Some(None)` or `Some(())`, which needs protocol version \
         {MARKS_SINCE} of jraft, but the log records version {0}: start and upgrade all members, \
         and lift any `version_limit`"
    )]
    NeedsMarks(u32),
    #[error(
        "it contains a value like `Some(None)`, and a field that cannot read the marks for that \
         ({0}): remove `deserialize_with` from its double options"
    )]
    MarksNotReadable(CodecError),
}

const CHECK_TYPES: &str = "check its untagged enums, flattened options and custom serde code";

impl EncodeError {
    /// Returns the message for a value that is a `noun`, such as "command".
    pub(super) fn describe(&self, noun: &str) -> String {
        match self {
            Self::Undecodable(error) => format!("cannot decode the encoded {noun}: {error}"),
            error => format!("cannot encode the {noun}: {error}"),
        }
    }
}
