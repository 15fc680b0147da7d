//! The error of a text that cannot be parsed, and the conversions of every type with a text form.

use std::borrow::Cow;
use std::convert::Infallible;

/// A text that cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{kind} {text:?}: {reason}")]
pub struct ParseError {
    kind: &'static str,
    text: String,
    reason: Cow<'static, str>,
}

impl ParseError {
    /// How many characters of the offending text are shown.
    pub const MAX_TEXT_CHARS: usize = 64;

    /// `text` is not a valid `kind`, because of `why`.
    pub fn new(kind: &'static str, text: &str, reason: impl Into<Cow<'static, str>>) -> Self {
        let text = match text.char_indices().nth(Self::MAX_TEXT_CHARS) {
            Some((end, _)) => format!("{}…", &text[..end]),
            None => text.to_owned(),
        };
        Self { kind, text, reason: reason.into() }
    }

    /// What the text should have been, for example `peer id`.
    pub fn kind(&self) -> &'static str {
        self.kind
    }

    /// The offending text, or its first characters.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Whether the text was a configuration without members: empty, or a dash.
    #[doc(hidden)]
    pub fn is_empty_configuration(&self) -> bool {
        self.kind == "configuration" && matches!(self.text.trim(), "" | "-")
    }
}

impl From<Infallible> for ParseError {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}

/// `TryFrom` for texts, for a type that has `FromStr<Err = ParseError>`; with `serde`, also serde as that text.
macro_rules! text_conversions {
    ($type:ty, serde) => {
        $crate::entity::text_conversions!($type);

        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = <String as serde::Deserialize>::deserialize(deserializer)?;
                text.parse().map_err(serde::de::Error::custom)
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
    fn names_kind_text_and_reason() {
        let error = ParseError::new("peer id", "a\n", "no port");
        assert_eq!(error.to_string(), "peer id \"a\\n\": no port");
    }

    #[test]
    fn shows_no_more_than_64_characters() {
        let error = ParseError::new("peer id", &"ä".repeat(65), "too long");
        assert_eq!(error.text(), format!("{}…", "ä".repeat(64)));
        assert_eq!(ParseError::new("x", &"ä".repeat(64), "y").text(), "ä".repeat(64));
    }
}
