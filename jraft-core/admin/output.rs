//! How a command ended, as text, as JSON and as exit status.

use std::io::{self, Write};
use std::process::ExitCode;

use jraft_core::{AdminError, PeerId, Status};
use serde_json::{Value, json};

/// What was done, in both forms.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) text: String,
    /// An object.
    pub(crate) json: Value,
    /// The exit status, if scripts must notice something.
    pub(crate) exit: u8,
    /// What to do now.
    pub(crate) hint: Option<String>,
}

impl Report {
    /// Peers under this name; one line each.
    pub(crate) fn peers(name: &str, peers: &[PeerId]) -> Self {
        let texts: Vec<String> = peers.iter().map(PeerId::to_string).collect();
        Self::new(texts.join("\n"), json!({ name: texts }))
    }

    pub(crate) fn new(text: String, json: Value) -> Self {
        Self { text, json, exit: 0, hint: None }
    }

    /// The voters after a change. Members that start with the old ones and empty disks could found a group beside this one.
    pub(crate) fn new_voters(voters: &[PeerId]) -> Self {
        let mut report = Self::peers("peers", voters);
        let list: Vec<String> = voters.iter().map(PeerId::to_string).collect();
        let hint = format!(
            "From now on, start the members with the list {}, or with `-`, and no longer with the old list.",
            list.join(",")
        );
        report.json["hint"] = json!(hint);
        Self { hint: Some(hint), ..report }
    }

    /// It tells of trouble.
    pub(crate) fn with_trouble(self, is_trouble: bool) -> Self {
        Self { exit: if is_trouble { Failure::REFUSED } else { self.exit }, ..self }
    }

    pub(crate) fn done(what: String) -> Self {
        Self::new(what.clone(), json!({ "message": what }))
    }
}

/// Why it is not done, or not known.
#[derive(Debug)]
pub(crate) struct Failure {
    status: Status,
    is_unknown: bool,
    /// What was done before, and what to do now.
    hint: Option<String>,
}

impl Failure {
    pub(crate) const REFUSED: u8 = 1;
    pub(crate) const UNKNOWN: u8 = 3;

    /// A question brought no answer: nothing has changed.
    pub(crate) const fn question(status: Status) -> Self {
        Self { status, is_unknown: false, hint: None }
    }

    /// Something should have changed.
    pub(crate) fn change(error: AdminError) -> Self {
        Self { is_unknown: !error.is_rejected(), status: error.into(), hint: None }
    }

    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

/// Prints results to `out`, and explanations to `err`. With `json`, there is one line on `out`, whatever happened.
pub(crate) fn print(
    ending: Result<Report, Failure>,
    json: bool,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> io::Result<ExitCode> {
    let failure = match ending {
        Ok(report) => {
            if json {
                writeln!(out, "{}", report.json)?;
            } else if !report.text.is_empty() {
                writeln!(out, "{}", report.text)?;
            }
            if let Some(hint) = report.hint.filter(|_| !json) {
                writeln!(err, "{hint}")?;
            }
            return Ok(ExitCode::from(report.exit));
        }
        Err(failure) => failure,
    };
    let Failure { status, is_unknown, hint } = failure;
    let (outcome, exit) =
        if is_unknown { ("unknown", Failure::UNKNOWN) } else { ("refused", Failure::REFUSED) };
    if json {
        let code = status.error().name();
        let message = status.message();
        let line = json!({ "outcome": outcome, "code": code, "message": message, "hint": hint });
        writeln!(out, "{line}")?;
    } else {
        let start = if is_unknown { "outcome unknown" } else { "refused" };
        writeln!(err, "{start}: {} ({})", status.message(), status.error())?;
        hint.map_or(Ok(()), |hint| writeln!(err, "{hint}"))?;
    }
    Ok(ExitCode::from(exit))
}
