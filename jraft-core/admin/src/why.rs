//! The `why` command, which explains leader changes from the records of the members' flight
//! recorders. One fault usually ends the leadership of many groups, so each cause is reported once.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use jraft_core::admin::{Cause, Diagnosis, Record, explain, explain_no_leader, timeline};
use jraft_core::internal::CliServiceExt;
use jraft_core::{RaftError, Status};
use serde_json::{Value, json};

use crate::admin::Admin;
use crate::args::WhyArgs;
use crate::output::{EXIT_UNKNOWN, Failure, Output, count_of};

/// The collected records, and what is missing from them.
#[derive(Default)]
struct Evidence {
    /// The records of each group. Those from files have no group name.
    groups: BTreeMap<String, Vec<Record>>,
    /// One message for each process or file whose records are missing.
    missing: Vec<String>,
    /// Whether a process that may have records did not provide them.
    is_incomplete: bool,
}

/// The diagnoses with the same cause and the same former leader process.
struct SharedCause<'a> {
    groups: BTreeSet<&'a str>,
    /// The most recent of the diagnoses.
    latest: Diagnosis,
    latest_group: &'a str,
}

impl Admin {
    pub(crate) async fn why(&self, args: &WhyArgs) -> Result<Output, Failure> {
        let evidence = match &args.file[..] {
            [] => self.collect_evidence().await?,
            files => Evidence::from_files(files)?,
        };
        let missing: String = evidence.missing.iter().map(|line| format!("\n{line}")).collect();
        let times = evidence.groups.values().flatten().map(|record| record.at);
        let Some(latest_time) = times.max() else {
            let message = format!("no member returned any records{missing}");
            return Err(Failure::rejected(Status::new(RaftError::EAGAIN, message)));
        };
        let now = if args.file.is_empty() { self.runtime.env().wall_ms() } else { latest_time };
        let start_time = args.since.map_or(0, |period| {
            now.saturating_sub(period.as_millis().try_into().unwrap_or(u64::MAX))
        });

        let mut output = match evidence.groups.values().collect::<Vec<_>>()[..] {
            [records] if args.timeline => print_timeline(records, start_time),
            [records] => explain_group(records, args, start_time),
            _ if args.timeline => {
                return Err(Failure::invalid("`--timeline` needs `--group NAME`"));
            }
            _ => explain_groups(&evidence, args, start_time),
        };
        output.text += &missing;
        output.json["missing"] = json!(evidence.missing);
        Ok(output.fail_if(evidence.is_incomplete))
    }

    async fn collect_evidence(&self) -> Result<Evidence, Failure> {
        let records = self.cli.records(&self.inventory(&[]).await?).await;
        let groups = records.groups.into_iter().map(|(name, records)| (name.to_string(), records));
        let mut evidence = Evidence { groups: groups.collect(), ..Evidence::default() };
        for (address, error) in records.errors {
            let has_no_recorder = error.is(RaftError::ENOENT);
            evidence.is_incomplete |= !has_no_recorder;
            let reason = if has_no_recorder {
                "it runs SOFAJRaft, or its node has stopped"
            } else {
                error.message()
            };
            evidence.missing.push(format!("no records from {address}: {reason}"));
        }
        Ok(evidence)
    }
}

impl Evidence {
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
            let (text, ..) = encoding_rs::UTF_8.decode(&bytes);
            for line in text.lines().filter(|line| !line.trim().is_empty()) {
                match serde_json::from_str(line) {
                    Ok(record) => evidence.groups.entry(String::new()).or_default().push(record),
                    Err(_) => skipped_lines += 1,
                }
            }
            if skipped_lines > 0 {
                evidence.missing.push(format!("{}: {skipped_lines} lines skipped", path.display()));
            }
        }
        Ok(evidence)
    }
}

fn print_timeline(records: &[Record], start_time: u64) -> Output {
    let mut records = timeline(records);
    records.retain(|record| record.at >= start_time);
    let text = records.iter().map(Record::to_string).collect::<Vec<_>>().join("\n");
    Output::new(text, json!({ "records": records }))
}

/// Diagnoses the leader changes that `args` select.
fn selected_changes(records: &[Record], args: &WhyArgs, start_time: u64) -> Vec<Diagnosis> {
    let mut changes = explain(records);
    changes.retain(|change| change.at >= start_time);
    if args.since.is_none() {
        changes.drain(..changes.len().saturating_sub(args.last));
    }
    changes
}

fn explain_group(records: &[Record], args: &WhyArgs, start_time: u64) -> Output {
    let no_leader = explain_no_leader(records);
    let changes = selected_changes(records, args, start_time);
    let diagnoses = no_leader.iter().chain(&changes);
    let mut output =
        join_paragraphs(diagnoses.map(|diagnosis| (diagnosis.code, describe(diagnosis))));
    output.json = json!({ "no_leader": no_leader, "changes": changes });
    output
}

/// Prints the causes of missing leaders first, and then the most recent causes.
fn explain_groups(evidence: &Evidence, args: &WhyArgs, start_time: u64) -> Output {
    let mut causes = BTreeMap::new();
    for (group, records) in &evidence.groups {
        let changes = selected_changes(records, args, start_time);
        for diagnosis in changes.into_iter().chain(explain_no_leader(records)) {
            let process = diagnosis.old_leader.as_ref().map(|leader| leader.endpoint().clone());
            let cause = causes.entry((diagnosis.code, process)).or_insert_with(|| SharedCause {
                groups: BTreeSet::new(),
                latest: diagnosis.clone(),
                latest_group: group,
            });
            cause.groups.insert(group);
            if diagnosis.at > cause.latest.at {
                cause.latest = diagnosis;
                cause.latest_group = group;
            }
        }
    }

    let mut causes: Vec<_> = causes.into_values().collect();
    causes.sort_by_key(|cause| (cause.latest.old_leader.is_some(), Reverse(cause.latest.at)));
    let mut output =
        join_paragraphs(causes.iter().map(|cause| (cause.latest.code, describe_shared(cause))));

    output.json = json!({ "causes": causes.iter().map(shared_cause_json).collect::<Vec<_>>() });
    output
}

fn shared_cause_json(cause: &SharedCause<'_>) -> Value {
    let SharedCause { groups, latest, latest_group } = cause;
    json!({ "code": latest.code, "groups": groups, "example": latest_group, "latest": latest })
}

/// Returns an output with the texts of diagnoses, whose exit code shows if a cause is unknown.
fn join_paragraphs(diagnoses: impl Iterator<Item = (Cause, String)>) -> Output {
    let (causes, paragraphs): (Vec<Cause>, Vec<String>) = diagnoses.unzip();
    let mut output = Output::new(paragraphs.join("\n\n"), json!({}));
    if causes.is_empty() {
        output.text = "no leader change was recorded; `status` shows the current leader".to_owned();
    }
    if causes.contains(&Cause::Unknown) {
        output.exit_code = EXIT_UNKNOWN;
    }
    output
}

fn describe_shared(cause: &SharedCause<'_>) -> String {
    let SharedCause { groups, latest, latest_group } = cause;
    let groups = count_of(groups.len(), "group");
    let subject = match &latest.old_leader {
        Some(leader) => format!("{} lost the leadership of {groups}", leader.endpoint()),
        None => format!("No leader in {groups}"),
    };
    format!("{subject}: {}. Most recently in {latest_group}:\n{}", latest.code, describe(latest))
}

/// Formats a diagnosis with the records that support it, and where to find the remedy.
fn describe(diagnosis: &Diagnosis) -> String {
    let records: String = diagnosis.facts.iter().map(|record| format!("\n  {record}")).collect();
    let remedy = match diagnosis.code {
        Cause::Unknown => String::new(),
        cause => format!("\nWhat to do: see `{cause}` in docs/tasks/leader-changes.md"),
    };
    format!("{}{records}{remedy}", diagnosis.text)
}
