//! The result of a command, as text, as JSON and as an exit status.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::process::ExitCode;

use jraft_core::admin::GroupResults;
pub(crate) use jraft_core::internal::health::{count_of, list};
use jraft_core::{Error, GroupId, PeerId, RaftError, Rejection, Status};
use serde_json::{Value, json};

/// The exit status if the command was rejected or found a problem.
pub(crate) const EXIT_FAILURE: u8 = 1;
/// The exit status if the outcome is unknown.
pub(crate) const EXIT_UNKNOWN: u8 = 3;
/// The maximum number of group names in one line of text. The JSON output has all of them.
const MAX_NAMES: usize = 20;
/// A longer cell does not widen its column, because all other rows would have to be padded.
const MAX_COLUMN_WIDTH: usize = 200;

/// The output of a command that ran to completion.
#[derive(Debug)]
pub(crate) struct Output {
    pub(crate) text: String,
    /// A JSON object, printed instead of `text` with `--json`.
    pub(crate) json: Value,
    pub(crate) exit_code: u8,
    /// A next step for the operator, printed to stderr, or as the field `hint` with `--json`.
    pub(crate) hint: Option<String>,
}

impl Output {
    pub(crate) fn new(text: String, json: Value) -> Self {
        Self { text, json, exit_code: 0, hint: None }
    }

    /// Lists peers one per line, or as a JSON array under `key`.
    pub(crate) fn peers(key: &str, peers: &[PeerId]) -> Self {
        let peers: Vec<String> = peers.iter().map(PeerId::to_string).collect();
        Self::new(peers.join("\n"), json!({ key: peers }))
    }

    /// Lists the voters after a membership change, with a reminder to update the member list in the
    /// nodes' command lines. If nodes with empty disks were started with the old list, they could
    /// bootstrap a second group.
    pub(crate) fn voters_after_change(voters: &[PeerId]) -> Self {
        let addresses: Vec<String> = voters.iter().map(PeerId::to_string).collect();
        let hint = format!(
            "If seeds, PEERS or an initial configuration still name a former member, update them. \
             The voters are {}.",
            addresses.join(",")
        );
        Self { hint: Some(hint), ..Self::peers("peers", voters) }
    }

    /// Turns a success into [`EXIT_FAILURE`] if `failed` is true.
    pub(crate) fn fail_if(mut self, failed: bool) -> Self {
        if failed && self.exit_code == 0 {
            self.exit_code = EXIT_FAILURE;
        }
        self
    }

    fn into_json(mut self) -> Value {
        if let Some(hint) = self.hint {
            self.json["hint"] = json!(hint);
        }
        self.json
    }

    fn print_text(&self, out: &mut dyn Write, err: &mut dyn Write) -> io::Result<()> {
        if !self.text.is_empty() {
            writeln!(out, "{}", self.text)?;
        }
        if let Some(hint) = &self.hint {
            writeln!(err, "{hint}")?;
        }
        Ok(())
    }
}

/// A command that was rejected, or whose outcome is unknown.
#[derive(Debug)]
pub(crate) struct Failure {
    status: Status,
    outcome: Outcome,
    /// Partial results, or a next step for the operator.
    hint: Option<String>,
}

/// Whether an operation that has failed may have changed anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Rejected,
    Unknown,
}

impl Outcome {
    const fn of(error: &Error) -> Self {
        if error.is_rejected() { Self::Rejected } else { Self::Unknown }
    }

    /// Returns the value of the field `outcome` in JSON.
    const fn name(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::Unknown => "unknown",
        }
    }

    const fn exit_code(self) -> u8 {
        match self {
            Self::Rejected => EXIT_FAILURE,
            Self::Unknown => EXIT_UNKNOWN,
        }
    }
}

impl Failure {
    /// Creates the failure of a command that changed nothing, such as a query.
    pub(crate) const fn rejected(status: Status) -> Self {
        Self { status, outcome: Outcome::Rejected, hint: None }
    }

    /// Creates the failure of a command that has changed something, and may still succeed.
    pub(crate) const fn unknown(status: Status) -> Self {
        Self { status, outcome: Outcome::Unknown, hint: None }
    }

    /// Creates the failure of a command that is not valid in the group's current state.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::rejected(Status::new(RaftError::EINVAL, message))
    }

    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    #[cfg(feature = "object-store")]
    pub(crate) fn map_message(self, change: impl FnOnce(&str) -> String) -> Self {
        Self {
            status: Status::from_wire(self.status.code(), change(self.status.message())),
            ..self
        }
    }

    fn to_json(&self) -> Value {
        json!({
            "outcome": self.outcome.name(),
            "code": self.status.error().name(),
            "message": self.status.message(),
            "hint": self.hint,
        })
    }

    fn print_text(&self, err: &mut dyn Write) -> io::Result<()> {
        let prefix = match self.outcome {
            Outcome::Rejected => "rejected",
            Outcome::Unknown => "outcome unknown",
        };
        let message = self.status.message();
        match self.status.error() {
            RaftError::UNKNOWN => writeln!(err, "{prefix}: {message}")?,
            code => writeln!(err, "{prefix}: {message} ({code})")?,
        }
        if let Some(hint) = &self.hint {
            writeln!(err, "{hint}")?;
        }
        Ok(())
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self { outcome: Outcome::of(&error), status: error.into(), hint: None }
    }
}

impl From<Rejection> for Failure {
    fn from(rejection: Rejection) -> Self {
        Self::rejected(rejection.into())
    }
}

pub(crate) fn rejection(code: RaftError, message: String) -> Error {
    Rejection::Invalid(Status::new(code, message)).into()
}

/// The groups that have failed with the same outcome and code.
struct SharedError<'a> {
    groups: Vec<&'a GroupId>,
    first_message: &'a str,
}

/// Counts the groups that succeeded, after the words `action`. Adds one line for each kind of
/// error, with its groups and the message of the first.
pub(crate) fn summarize(action: &str, results: &GroupResults) -> Output {
    let mut succeeded = Vec::new();
    let mut failed = BTreeMap::new();
    let mut kinds = BTreeMap::new();
    for (group, result) in results {
        let Err(error) = result else {
            succeeded.push(group);
            continue;
        };
        let outcome = Outcome::of(error);
        let code = error.status().error().name();
        let message = error.status().message();
        let kind = kinds
            .entry((outcome, code))
            .or_insert(SharedError { groups: Vec::new(), first_message: message });
        kind.groups.push(group);
        let json = json!({ "outcome": outcome.name(), "code": code, "message": message });
        failed.insert(group, json);
    }

    let text = format!("{action} {}", count_of(succeeded.len(), "group"));
    let mut output = Output::new(text, json!({ "succeeded": succeeded, "failed": failed }));
    for ((outcome, code), SharedError { groups, first_message }) in kinds {
        let prefix = match outcome {
            Outcome::Rejected => "failed",
            Outcome::Unknown => "outcome unknown",
        };
        let count = count_of(groups.len(), "group");
        let names = list_names(&groups);
        output.text += &format!("\n{prefix} in {count} ({names}): {first_message} ({code})");
        output.exit_code = output.exit_code.max(outcome.exit_code());
    }
    output
}

pub(crate) fn list_names(groups: &[&GroupId]) -> String {
    let names: Vec<&str> = groups.iter().take(MAX_NAMES).map(|group| group.as_str()).collect();
    match groups.len() - names.len() {
        0 => names.join(", "),
        more => format!("{} and {more} more, which --json lists", names.join(", ")),
    }
}

pub(crate) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Prompts for confirmation unless `is_confirmed` is set. Fails on EOF or any input other than
/// `yes`.
pub(crate) fn confirm(is_confirmed: bool, prompt: &str) -> Result<(), Failure> {
    if is_confirmed || ask(prompt).is_ok_and(|input| input.trim() == "yes") {
        return Ok(());
    }
    let status = Status::new(RaftError::ECANCELED, "not confirmed: nothing changed");
    Err(Failure::rejected(status).hint("Run it again and type yes, or add --yes in a script."))
}

/// Prints `prompt`, and reads one line.
fn ask(prompt: &str) -> io::Result<String> {
    writeln!(io::stderr(), "{prompt}")?;
    let mut input = String::new();
    io::stdin().read_line(&mut input)?;
    Ok(input)
}

/// Like [`align`], but omits each column that has only its header, which is the first row.
pub(crate) fn align_used_columns<const N: usize>(
    mut rows: Vec<[String; N]>,
    is_number: impl Fn(usize) -> bool,
) -> Vec<String> {
    for column in 0..N {
        if rows[1..].iter().all(|row| row[column].is_empty()) {
            rows[0][column].clear();
        }
    }
    align(&rows, is_number)
}

/// Aligns the cells of a table, and returns its lines. The columns for which `is_number` holds are
/// right-aligned.
pub(crate) fn align(
    rows: &[impl AsRef<[String]>],
    is_number: impl Fn(usize) -> bool,
) -> Vec<String> {
    let mut widths = Vec::new();
    for row in rows {
        widths.resize(widths.len().max(row.as_ref().len()), 0);
        for (width, cell) in widths.iter_mut().zip(row.as_ref()) {
            *width = cell.chars().count().max(*width);
        }
    }

    let mut lines = Vec::new();
    for row in rows {
        let mut line = String::new();
        for (column, cell) in row.as_ref().iter().enumerate() {
            if widths[column] == 0 {
                continue;
            }
            let width = widths[column].min(MAX_COLUMN_WIDTH);
            let padding = " ".repeat(width.saturating_sub(cell.chars().count()));
            let parts = if is_number(column) { [&padding, cell] } else { [cell, &padding] };
            line.extend(parts.map(String::as_str));
            line += "  ";
        }
        lines.push(line.trim_end().to_owned());
    }
    lines
}

/// Prints results to `out`, and errors and hints to `err`. With `json`, prints exactly one line to
/// `out` in every case.
pub(crate) fn print(
    result: Result<Output, Failure>,
    json: bool,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> io::Result<ExitCode> {
    let exit_code = match &result {
        Ok(output) => output.exit_code,
        Err(failure) => failure.outcome.exit_code(),
    };
    let printed = match result {
        Ok(output) if json => writeln!(out, "{}", output.into_json()),
        Ok(output) => output.print_text(out, err),
        Err(failure) if json => writeln!(out, "{}", failure.to_json()),
        Err(failure) => failure.print_text(err),
    };
    match printed {
        // A reader such as `head` closes the pipe once it has read enough.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
        _ => Ok(ExitCode::from(exit_code)),
    }
}
