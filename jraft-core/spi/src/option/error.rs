//! What reading options can answer: an error, a warning, or a row of the listing.

use std::fmt;

/// Why an option was not accepted. No option was changed.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OptionError {
    /// No option has this name.
    #[error("unknown option `{name}`{}", did_you_mean(.nearest.as_deref()))]
    Unknown {
        /// The name as it was written.
        name: String,
        /// The option whose name is spelled most alike, if one is near, in the style of `name`.
        nearest: Option<String>,
    },
    /// The option exists, and cannot have this value.
    #[error("option `{name}` cannot be `{value}`: expected {expected}")]
    BadValue {
        /// The name of the option.
        name: String,
        /// The value as it was written.
        value: String,
        /// The values it can have.
        expected: String,
    },
    /// Java has the option. Here it is set elsewhere, or not at all.
    #[error("option `{name}` is not accepted: {reason}")]
    Unsupported {
        /// The name of the option.
        name: String,
        /// The reason, and where to set it instead.
        reason: String,
    },
    /// The option stands twice in one file, for instance flat and nested.
    #[error("option `{name}` is given twice")]
    Duplicate {
        /// The name of the option.
        name: String,
    },
    /// What was read is not a set of options at all.
    #[error("cannot read `{text}`: expected {expected}")]
    Syntax {
        /// What was read, as far as it is known.
        text: String,
        /// What was expected.
        expected: String,
    },
    /// The file is broken: the message is that of its format.
    #[error("cannot read options: {message}")]
    Format {
        /// What the deserializer says.
        message: String,
    },
}

/// A warning about an option that was accepted: it has no effect, weakens a promise, or does not go with another one.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OptionWarning {
    /// The name of the option, in `snake_case`.
    pub name: &'static str,
    /// What the reader should know.
    pub reason: String,
}

/// One option as `--help` and the start banner show it.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OptionRow {
    /// The name, in `snake_case`. No two options have the same one.
    pub name: &'static str,
    /// The value it has, as [`NodeOptions::set`](super::NodeOptions::set) reads it.
    pub value: String,
    /// The default value.
    pub default: String,
    /// One line: what it does, its unit, and Java's default.
    pub doc: &'static str,
}

impl OptionWarning {
    pub(super) fn new(name: &'static str, reason: impl Into<String>) -> Self {
        Self { name, reason: reason.into() }
    }
}

impl fmt::Display for OptionWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "option `{}`: {}", self.name, self.reason)
    }
}

fn did_you_mean(nearest: Option<&str>) -> String {
    nearest.map_or_else(String::new, |name| format!("; did you mean `{name}`?"))
}
