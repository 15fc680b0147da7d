//! Option errors, warnings and listings.

use std::fmt;

/// The error for an invalid option name or value. The options are left unchanged.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OptionError {
    /// No option has this name.
    #[error("unknown option `{name}`{}", did_you_mean(.nearest.as_deref()))]
    Unknown {
        /// The name as given.
        name: String,
        /// The most similar option name, if any is close. Like `name`, it is in either `snake_case`
        /// or `camelCase`.
        nearest: Option<String>,
    },
    /// The value is invalid for this option.
    #[error("option `{name}` cannot be `{value}`: expected {expected}")]
    BadValue {
        /// The name of the option.
        name: String,
        /// The value as given.
        value: String,
        /// A description of the valid values.
        expected: String,
    },
    /// The option cannot be set here: it is one of SOFAJRaft that this library lacks or configures
    /// in another way, or it belongs to a shared runtime.
    #[error("option `{name}` cannot be set here: {reason}")]
    Unsupported {
        /// The name of the option.
        name: String,
        /// The reason, and what to use instead.
        reason: String,
    },
    /// The option occurs twice in one file, for example at the top level and in a nested table.
    #[error("option `{name}` is given twice")]
    Duplicate {
        /// The name of the option.
        name: String,
    },
    /// The input is neither a table of options nor a `name=value` pair.
    #[error("cannot read `{text}`: expected {expected}")]
    Syntax {
        /// The input, or a description of it.
        text: String,
        /// The expected form.
        expected: String,
    },
    /// The deserializer rejected the input.
    #[error("cannot read options: {message}")]
    Format {
        /// The deserializer's error message.
        message: String,
    },
}

/// A warning about a valid option that has no effect, weakens a guarantee, or conflicts with
/// another option.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OptionWarning {
    /// The name of the option, in `snake_case`.
    pub name: &'static str,
    /// The reason for the warning.
    pub reason: String,
}

/// The name, value and documentation of one option, for help output and startup logs.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OptionRow {
    /// The unique name, in `snake_case`.
    pub name: &'static str,
    /// The current value, in the form that [`NodeOptions::set`](super::NodeOptions::set) accepts.
    pub value: String,
    /// The default value.
    pub default: String,
    /// A single-line description, including the unit and SOFAJRaft's default.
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
