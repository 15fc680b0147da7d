//! The `why` command, which explains leader changes. It reads the flight recorder of each member: a
//! buffer of the recent protocol events of that node.

use std::fs;
use std::path::PathBuf;

use jraft_core::admin::{
    Cause, Diagnosis, MemberRecords, Record, explain, explain_no_leader, timeline,
};
use jraft_core::report::in_millis;
use jraft_core::{RaftError, Status};
use serde_json::json;

use super::args::WhyArgs;
use super::commands::Admin;
use super::output::{EXIT_UNKNOWN, Failure, Output};

impl Admin {
    pub(crate) async fn why(&self, args: &WhyArgs) -> Result<Output, Failure> {
        let evidence = match &args.file[..] {
            [] => Evidence::from_members(self.cli.get_records(&self.group, &self.peers).await),
            files => Evidence::from_files(files)?,
        };
        let (records, missing) = (&evidence.records, evidence.missing_lines());
        if records.is_empty() {
            let message = format!("no member of {} returned any records{missing}", self.group);
            return Err(Failure::rejected(Status::new(RaftError::EAGAIN, message)));
        }
        let latest_time = records.iter().map(|record| record.at).max().unwrap_or_default();
        let start_time =
            args.since.map_or(0, |period| latest_time.saturating_sub(in_millis(period)));
        if args.timeline {
            let mut records = timeline(records);
            records.retain(|record| record.at >= start_time);
            let text = records.iter().map(Record::to_string).collect::<Vec<_>>().join("\n");
            let json = json!({ "records": records, "missing": evidence.missing });
            return Ok(Output::new(text + &missing, json).fail_if(evidence.is_incomplete));
        }
        let mut changes = explain(records);
        changes.retain(|change| change.at >= start_time);
        if args.since.is_none() {
            // Without `--since`, keep only the most recent changes. `args.last` is their number.
            changes.drain(..changes.len().saturating_sub(args.last));
        }
        Ok(evidence.output(explain_no_leader(records).as_ref(), &changes))
    }
}

/// The collected records, and what is missing from them.
#[derive(Default)]
struct Evidence {
    records: Vec<Record>,
    /// One message for each member or file whose records are missing.
    missing: Vec<String>,
    /// Whether a member that may have records did not provide them.
    is_incomplete: bool,
}

impl Evidence {
    fn from_members(members: Vec<MemberRecords>) -> Self {
        let mut evidence = Self::default();
        for MemberRecords { peer, records, .. } in members {
            match records {
                Ok(records) => evidence.records.extend(records),
                Err(error) => {
                    // `ENOENT` means that the member has no flight recorder, as is the case for
                    // SOFAJRaft nodes. Such a member has no records that could be missing.
                    evidence.is_incomplete |= !error.is(RaftError::ENOENT);
                    evidence.missing.push(format!("no records from {peer}: {}", error.message()));
                }
            }
        }
        evidence
    }

    /// Reads flight recorder dumps. Skips malformed lines, because a crash may have truncated the
    /// last one.
    fn from_files(files: &[PathBuf]) -> Result<Self, Failure> {
        let mut evidence = Self::default();
        for path in files {
            let bytes = fs::read(path).map_err(|error| {
                let message = format!("{}: {error}", path.display());
                Failure::rejected(Status::new(RaftError::ENOENT, message))
            })?;
            let mut skipped_lines = 0;
            for line in bytes.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
                match serde_json::from_slice(line) {
                    Ok(record) => evidence.records.push(record),
                    Err(_) => skipped_lines += 1,
                }
            }
            if skipped_lines > 0 {
                evidence.missing.push(format!("{}: {skipped_lines} lines skipped", path.display()));
            }
        }
        Ok(evidence)
    }

    /// Returns the messages in `missing`, each preceded by a newline.
    fn missing_lines(&self) -> String {
        self.missing.iter().map(|line| format!("\n{line}")).collect()
    }

    fn output(&self, no_leader: Option<&Diagnosis>, changes: &[Diagnosis]) -> Output {
        // `no_leader` explains why the group currently has no leader, if that is the case. It is
        // printed before the past leader changes.
        let diagnoses = || no_leader.into_iter().chain(changes);
        let paragraphs: Vec<String> = diagnoses().map(describe_diagnosis).collect();
        let text = match &paragraphs[..] {
            [] => "no leader change was recorded; `status` shows the current leader".to_owned(),
            paragraphs => paragraphs.join("\n\n"),
        };
        let json = json!({ "no_leader": no_leader, "changes": changes, "missing": self.missing });
        let output = Output::new(text + &self.missing_lines(), json);
        // The exit code shows whether a cause could not be determined, or else whether records are
        // missing.
        if diagnoses().any(|diagnosis| diagnosis.code == Cause::Unknown) {
            return Output { exit_code: EXIT_UNKNOWN, ..output };
        }
        output.fail_if(self.is_incomplete)
    }
}

/// Formats a diagnosis: its explanation (`text`), the records that support it (`facts`), and where
/// to find the remedy for its cause (`code`).
pub(crate) fn describe_diagnosis(diagnosis: &Diagnosis) -> String {
    let records: String = diagnosis.facts.iter().map(|record| format!("\n  {record}")).collect();
    let remedy = match diagnosis.code {
        Cause::Unknown => String::new(),
        cause => format!("\nWhat to do: see `{cause}` in docs/operations.md"),
    };
    format!("{}{records}{remedy}", diagnosis.text)
}
