//! The result of a command, as text, as JSON and as an exit status.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::process::ExitCode;

use jraft_core::admin::GroupResults;
use jraft_core::{Error, GroupId, PeerId, RaftError, Rejection, Status};
use serde_json::{Value, json};

/// The exit status if the command was rejected or found a problem.
pub(crate) const EXIT_FAILURE: u8 = 1;
/// The exit status if the outcome is unknown.
pub(crate) const EXIT_UNKNOWN: u8 = 3;
/// The maximum number of group names in one line of text. The JSON output has all of them.
const MAX_NAMES: usize = 20;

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
    /// bootstrap a second group. In the reminder, `-` is the empty list, with which a new node
    /// waits to be added to the group.
    pub(crate) fn voters_after_change(voters: &[PeerId]) -> Self {
        let list: Vec<String> = voters.iter().map(PeerId::to_string).collect();
        let hint = format!(
            "From now on, start the members with the list {}, or with `-`. Do not use the old list.",
            list.join(",")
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
}

/// A command that was rejected, or whose outcome is unknown.
#[derive(Debug)]
pub(crate) struct Failure {
    status: Status,
    is_unknown: bool,
    /// Partial results, or a next step for the operator.
    hint: Option<String>,
}

impl Failure {
    /// Creates the failure of a command that changed nothing, such as a query.
    pub(crate) const fn rejected(status: Status) -> Self {
        Self { status, is_unknown: false, hint: None }
    }

    /// Creates the failure of a command that has changed something, and may still succeed.
    pub(crate) const fn unknown(status: Status) -> Self {
        Self { status, is_unknown: true, hint: None }
    }

    /// Creates the failure of a command that is not valid in the group's current state.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::rejected(Status::new(RaftError::EINVAL, message))
    }

    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self { is_unknown: !error.is_rejected(), status: error.into(), hint: None }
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

/// Counts the groups that succeeded, after the words `action`. Adds one line for each kind of
/// error, with its groups and the message of the first.
pub(crate) fn summarize(action: &str, results: &GroupResults) -> Output {
    let (mut succeeded, mut errors) = (Vec::new(), Vec::new());
    for (group, result) in results {
        match result {
            Ok(()) => succeeded.push(group),
            Err(error) => errors.push((group, error)),
        }
    }
    let mut kinds: BTreeMap<_, (Vec<&GroupId>, &str)> = BTreeMap::new();
    let mut failed = BTreeMap::new();
    for (group, error) in &errors {
        let (code, message) = (error.status().error().name(), error.status().message());
        let outcome = if error.is_rejected() { "rejected" } else { "unknown" };
        kinds.entry((outcome, code)).or_insert((Vec::new(), message)).0.push(group);
        failed.insert(group, json!({ "outcome": outcome, "code": code, "message": message }));
    }
    let mut text = format!("{action} {}", count_of(succeeded.len(), "group"));
    for ((outcome, code), (groups, message)) in kinds {
        let outcome = if outcome == "unknown" { "outcome unknown" } else { "failed" };
        let (count, names) = (count_of(groups.len(), "group"), list_names(&groups));
        text += &format!("\n{outcome} in {count} ({names}): {message} ({code})");
    }
    let output = Output::new(text, json!({ "succeeded": succeeded, "failed": failed }));
    if errors.iter().any(|(_, error)| !error.is_rejected()) {
        return Output { exit_code: EXIT_UNKNOWN, ..output };
    }
    output.fail_if(!errors.is_empty())
}

pub(crate) fn list_names(groups: &[&GroupId]) -> String {
    let names: Vec<&str> = groups.iter().take(MAX_NAMES).map(|group| group.as_str()).collect();
    match groups.len() - names.len() {
        0 => names.join(", "),
        more => format!("{} and {more} more, which --json lists", names.join(", ")),
    }
}

/// Formats a count with its noun, such as `1 group` or `2 groups`.
pub(crate) fn count_of(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

pub(crate) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Prompts for confirmation unless `is_confirmed` is set. Fails on EOF or any input other than
/// `yes`.
pub(crate) fn confirm(is_confirmed: bool, prompt: &str) -> Result<(), Failure> {
    let mut input = String::new();
    if is_confirmed
        || writeln!(io::stderr(), "{prompt}").is_ok()
            && io::stdin().read_line(&mut input).is_ok()
            && input.trim() == "yes"
    {
        return Ok(());
    }
    let status = Status::new(RaftError::ECANCELED, "not confirmed: nothing changed");
    Err(Failure::rejected(status).hint("Run it again and type yes, or add --yes in a script."))
}

/// Aligns the cells of a table, and returns its lines. The columns for which `is_number` holds are
/// right-aligned.
pub(crate) fn align<const N: usize>(
    rows: &[[String; N]],
    is_number: impl Fn(usize) -> bool,
) -> Vec<String> {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths: [usize; N] = std::array::from_fn(|column| width(column).unwrap_or(0));
    let format_cell = |(column, cell): (usize, &String)| match widths[column] {
        width if is_number(column) => format!("{cell:>width$}  "),
        width => format!("{cell:<width$}  "),
    };
    let format_row =
        |row: &[String; N]| row.iter().enumerate().map(format_cell).collect::<String>();
    rows.iter().map(|row| format_row(row).trim_end().to_owned()).collect()
}

/// Prints results to `out`, and errors and hints to `err`. With `json`, prints exactly one line to
/// `out` in every case.
pub(crate) fn print(
    result: Result<Output, Failure>,
    json: bool,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> io::Result<ExitCode> {
    let Failure { status, is_unknown, hint } = match result {
        Ok(mut output) if json => {
            if let Some(hint) = output.hint {
                output.json["hint"] = json!(hint);
            }
            writeln!(out, "{}", output.json)?;
            return Ok(ExitCode::from(output.exit_code));
        }
        Ok(output) => {
            if !output.text.is_empty() {
                writeln!(out, "{}", output.text)?;
            }
            if let Some(hint) = output.hint {
                writeln!(err, "{hint}")?;
            }
            return Ok(ExitCode::from(output.exit_code));
        }
        Err(failure) => failure,
    };
    let (outcome, exit_code) =
        if is_unknown { ("unknown", EXIT_UNKNOWN) } else { ("rejected", EXIT_FAILURE) };
    if json {
        let code = status.error().name();
        let message = status.message();
        let line = json!({ "outcome": outcome, "code": code, "message": message, "hint": hint });
        writeln!(out, "{line}")?;
    } else {
        let prefix = if is_unknown { "outcome unknown" } else { "rejected" };
        match status.error() {
            RaftError::UNKNOWN => writeln!(err, "{prefix}: {}", status.message())?,
            code => writeln!(err, "{prefix}: {} ({code})", status.message())?,
        }
        if let Some(hint) = hint {
            writeln!(err, "{hint}")?;
        }
    }
    Ok(ExitCode::from(exit_code))
}
