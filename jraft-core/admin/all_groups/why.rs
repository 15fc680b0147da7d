//! The `why` command for all groups. One fault usually ends the leadership of many groups, so each
//! cause is reported once.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jraft_core::admin::{Cause, ClusterRecords, Diagnosis, explain, explain_no_leader};
use jraft_core::report::in_millis;
use jraft_core::{GroupId, RaftError};
use serde_json::json;

use super::cluster::{Cluster, count_groups};
use crate::output::{EXIT_UNKNOWN, Failure, Output};
use crate::why::describe_diagnosis;

/// The diagnoses with the same cause and the same former leader process.
struct SharedCause<'a> {
    groups: BTreeSet<&'a GroupId>,
    /// The most recent of the diagnoses, and its group.
    latest: (&'a GroupId, Diagnosis),
}

impl Cluster {
    pub(super) async fn why(&self, since: Option<Duration>) -> Result<Output, Failure> {
        let records = self.cli.get_cluster_records(&self.inventory(&[]).await?).await;
        let start_time =
            since.map(|period| self.runtime.env().wall_ms().saturating_sub(in_millis(period)));
        let causes = shared_causes(&records, start_time);
        let mut paragraphs: Vec<String> = causes.iter().map(describe).collect();
        if paragraphs.is_empty() {
            paragraphs.push("no leader change was recorded".to_owned());
        }
        let missing = records.errors.iter();
        let missing: Vec<String> = missing
            .map(|(address, error)| format!("no records from {address}: {}", error.message()))
            .collect();
        let text = format!("{}\n{}", paragraphs.join("\n\n"), missing.join("\n"));
        let to_json = |cause: &SharedCause<'_>| {
            let (group, diagnosis) = &cause.latest;
            json!({ "code": diagnosis.code, "groups": cause.groups, "example": group, "latest": diagnosis })
        };
        let json =
            json!({ "causes": causes.iter().map(to_json).collect::<Vec<_>>(), "missing": missing });
        let output = Output::new(text.trim_end().to_owned(), json);
        if causes.iter().any(|cause| cause.latest.1.code == Cause::Unknown) {
            return Ok(Output { exit_code: EXIT_UNKNOWN, ..output });
        }
        // `ENOENT` means that the process has no flight recorder, or that the group has stopped.
        Ok(output.fail_if(records.errors.values().any(|error| !error.is(RaftError::ENOENT))))
    }
}

/// Diagnoses the leader changes from `start_time` on, or else the last one of each group. Returns
/// the causes of missing leaders first, and then the most recent causes.
fn shared_causes(records: &ClusterRecords, start_time: Option<u64>) -> Vec<SharedCause<'_>> {
    let mut causes = BTreeMap::new();
    for (group, records) in &records.groups {
        let mut changes = explain(records);
        match start_time {
            Some(start_time) => changes.retain(|change| change.at >= start_time),
            None => drop(changes.drain(..changes.len().saturating_sub(1))),
        }
        for diagnosis in changes.into_iter().chain(explain_no_leader(records)) {
            let process = diagnosis.old_leader.as_ref().map(|leader| leader.endpoint().clone());
            let first =
                || SharedCause { groups: BTreeSet::new(), latest: (group, diagnosis.clone()) };
            let cause = causes.entry((diagnosis.code, process)).or_insert_with(first);
            cause.groups.insert(group);
            if diagnosis.at > cause.latest.1.at {
                cause.latest = (group, diagnosis);
            }
        }
    }
    let mut causes: Vec<_> = causes.into_values().collect();
    causes.sort_by_key(|SharedCause { latest: (_, latest), .. }| {
        (latest.old_leader.is_some(), Reverse(latest.at))
    });
    causes
}

fn describe(cause: &SharedCause<'_>) -> String {
    let (groups, (group, latest)) = (count_groups(cause.groups.len()), &cause.latest);
    let subject = match &latest.old_leader {
        Some(leader) => format!("{} lost the leadership of {groups}", leader.endpoint()),
        None => format!("No leader in {groups}"),
    };
    format!("{subject}: {}. Most recently in {group}:\n{}", latest.code, describe_diagnosis(latest))
}
