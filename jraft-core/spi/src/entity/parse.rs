//! `ParseError`, and a macro that implements string conversions for parsable types.

use std::borrow::Cow;
use std::convert::Infallible;

/// The error for a string that is not a valid peer ID, endpoint, group ID, configuration or similar
/// value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{kind} {text:?}: {reason}")]
pub struct ParseError {
    kind: &'static str,
    text: String,
    reason: Reason,
}

/// The reason why the input is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum Reason {
    #[error("no members, expected host:port,host:port")]
    NoMembers,
    #[error("{0}")]
    Other(Cow<'static, str>),
}

impl ParseError {
    /// The maximum number of input characters that the error retains.
    pub const MAX_TEXT_CHARS: usize = 64;

    /// Creates an error stating that `text` is not a valid `kind`. Long input is truncated.
    pub fn new(kind: &'static str, text: &str, reason: impl Into<Cow<'static, str>>) -> Self {
        Self::with_reason(kind, text, Reason::Other(reason.into()))
    }

    fn with_reason(kind: &'static str, text: &str, reason: Reason) -> Self {
        let text = match text.char_indices().nth(Self::MAX_TEXT_CHARS) {
            Some((end, _)) => format!("{}…", &text[..end]),
            None => text.to_owned(),
        };
        Self { kind, text, reason }
    }

    /// Creates the error for a configuration without members.
    pub(crate) fn empty_configuration(text: &str) -> Self {
        Self::with_reason("configuration", text, Reason::NoMembers)
    }

    /// Returns the kind of value that was expected, for example `peer id`.
    pub fn kind(&self) -> &'static str {
        self.kind
    }

    /// Returns the input, truncated to [`MAX_TEXT_CHARS`](Self::MAX_TEXT_CHARS) characters.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns whether the input was a configuration without members: blank or `-`.
    #[doc(hidden)]
    pub fn is_empty_configuration(&self) -> bool {
        self.reason == Reason::NoMembers
    }
}

impl From<Infallible> for ParseError {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}

/// Removes what surrounds a value that was pasted or read from a file: whitespace, and a byte order
/// mark.
pub(crate) fn trim_typed(text: &str) -> &str {
    text.trim_matches(|character: char| character.is_whitespace() || character == '\u{feff}')
}

/// Implements `TryFrom<&str>`, `TryFrom<&String>` and `TryFrom<String>` for a type that implements
/// `FromStr<Err = ParseError>`. With the argument `serde`, also implements `Serialize` and
/// `Deserialize` using the type's string form, and the parser that follows `=` if there is one.
macro_rules! text_conversions {
    ($type:ty, serde) => {
        $crate::entity::text_conversions!($type, serde = str::parse::<Self>);
    };
    ($type:ty, serde = $parse:expr) => {
        $crate::entity::text_conversions!($type);

        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = <String as serde::Deserialize>::deserialize(deserializer)?;
                $parse(&text).map_err(serde::de::Error::custom)
            }
        }
    };
    ($type:ty) => {
        impl TryFrom<&str> for $type {
            type Error = $crate::entity::ParseError;

            fn try_from(text: &str) -> Result<Self, Self::Error> {
                text.parse()
            }
        }

        impl TryFrom<&String> for $type {
            type Error = $crate::entity::ParseError;

            fn try_from(text: &String) -> Result<Self, Self::Error> {
                text.parse()
            }
        }

        impl TryFrom<String> for $type {
            type Error = $crate::entity::ParseError;

            fn try_from(text: String) -> Result<Self, Self::Error> {
                text.parse()
            }
        }
    };
}

pub(crate) use text_conversions;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_includes_kind_text_and_reason() {
        let error = ParseError::new("peer id", "a\n", "no port");
        assert_eq!(error.to_string(), "peer id \"a\\n\": no port");
    }

    #[test]
    fn truncates_input_to_64_characters() {
        let error = ParseError::new("peer id", &"ä".repeat(65), "too long");
        assert_eq!(error.text(), format!("{}…", "ä".repeat(64)));
        assert_eq!(ParseError::new("x", &"ä".repeat(64), "y").text(), "ä".repeat(64));
    }
}
