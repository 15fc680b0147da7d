//! The names of calls. They come from the program's code, never from its data.

use std::any::type_name;

const MAX_LABEL_CHARS: usize = 100;

/// The name of a call, in a form that costs nothing to create.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CallName {
    /// An enum variant, or a name that the library has chosen.
    Text(&'static str),
    /// The [`type_name`] of a command or a query.
    Type(&'static str),
    /// The [`type_name`] of a closure or a function.
    Function(&'static str),
}

impl CallName {
    pub(crate) fn of_function<F>(_: &F) -> Self {
        Self::Function(type_name::<F>())
    }

    pub(super) const fn raw(self) -> &'static str {
        let (Self::Text(raw) | Self::Type(raw) | Self::Function(raw)) = self;
        raw
    }

    /// Returns the name that an operator sees.
    pub(super) fn label(self) -> String {
        let label = match self {
            Self::Text(text) => text.to_owned(),
            Self::Type(name) => without_modules(name),
            // The compiler appends `::{{closure}}` for each closure and each async function.
            Self::Function(name) => name.replace("::{{closure}}", ""),
        };
        truncated(label, MAX_LABEL_CHARS)
    }
}

/// Turns `alloc::vec::Vec<app::Item>` into `Vec<Item>`.
fn without_modules(type_name: &str) -> String {
    let mut short = String::new();
    for (position, part) in type_name.split("::").enumerate() {
        if position > 0 {
            let is_in_name = |letter: char| letter.is_alphanumeric() || letter == '_';
            short.truncate(short.trim_end_matches(is_in_name).len());
        }
        short += part;
    }
    short
}

pub(super) fn truncated(text: String, max_chars: usize) -> String {
    if text.chars().nth(max_chars).is_none() {
        return text;
    }
    text.chars().take(max_chars - 1).chain(['…']).collect()
}

/// Keeps `text` from forging a line of the log.
pub(super) fn single_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}
