//! The commands `status`, `top` and `groups`.

use std::io::{self, IsTerminal};

use jraft_core::admin::{ClusterOverview, GroupRow, SharedProblem};
use serde_json::json;

use super::args::Filter;
use super::cluster::{Cluster, count_groups};
use crate::output::{Failure, Output, align};
use crate::top::{REFRESH_INTERVAL, redraw};

/// The number of groups that `top` shows.
const TOP_GROUPS: usize = 15;

impl Cluster {
    pub(super) async fn status(&self) -> Result<Output, Failure> {
        let inventory = self.try_inventory(&[]).await;
        let overview = self.overview(&inventory, /* previous */ None);
        let mut output = overview_output(format_status(&overview), &overview);
        output.hint = overview.problems.first().map(|SharedProblem { example, .. }| {
            format!(
                "For details, run `jraft-admin groups PEERS --unhealthy` or \
                 `jraft-admin {example} PEERS status`."
            )
        });
        Ok(self.add_coverage(output, &inventory, &[]))
    }

    /// Redraws the overview until interrupted. If `once` is set or stdout is not a terminal,
    /// returns a single one instead.
    pub(super) async fn top(&self, once: bool) -> Result<Output, Failure> {
        let is_interactive = !once && io::stdout().is_terminal();
        let mut overview = self.overview(&self.try_inventory(&[]).await, /* previous */ None);
        while !is_interactive || redraw(&format_top(&overview)) {
            self.runtime.env().sleep(REFRESH_INTERVAL).await;
            let inventory = self.try_inventory(&[]).await;
            overview = self.overview(&inventory, Some(&overview));
            if !is_interactive {
                let output = overview_output(format_top(&overview), &overview);
                return Ok(self.add_coverage(output, &inventory, &[]));
            }
        }
        Ok(Output::new(String::new(), json!({})))
    }

    /// Lists the groups by name. Unlike `status`, succeeds even if some are unhealthy.
    pub(super) async fn list(&self, filter: &Filter) -> Result<Output, Failure> {
        let inventory = self.inventory(filter.on.as_slice()).await?;
        let mut groups = self.overview(&inventory, /* previous */ None).groups;
        groups.retain(|row| !filter.unhealthy || !row.problems.is_empty());
        if let Some(address) = &filter.on {
            // The empty list is a valid result only for an address that is known to be correct.
            let is_listed = inventory.processes.get(address).is_some_and(Result::is_ok);
            if !is_listed && !inventory.has_member_at(address) {
                return Err(Failure::rejected(inventory.not_a_member(address)));
            }
            groups.retain(|row| {
                row.group.parse().is_ok_and(|group| inventory.member_at(&group, address).is_some())
            });
        }
        groups.sort_by(|a, b| a.group.cmp(&b.group));
        let mut rows = vec![
            ["GROUP", "LEADER", "TERM", "COMMITTED", "TOLERANCE", "MEMBERS", "PROBLEMS"]
                .map(str::to_owned),
        ];
        rows.extend(groups.iter().map(|row| {
            let (term, committed) = (row.term.to_string(), row.committed.to_string());
            let (leader, tolerance) =
                (or_dash(row.leader.as_ref()), or_dash(row.failure_tolerance));
            [
                row.group.clone(),
                leader,
                term,
                committed,
                tolerance,
                row.members.clone(),
                causes(row),
            ]
        }));
        let text = align(&rows, |column| (2..5).contains(&column)).join("\n");
        let output = Output::new(text, json!({ "groups": groups }));
        Ok(self.add_coverage(output, &inventory, filter.on.as_slice()))
    }
}

/// Returns an output that fails if a group is unhealthy, or if none was found.
fn overview_output(text: String, overview: &ClusterOverview) -> Output {
    let has_failed = overview.unhealthy_groups > 0 || overview.total_groups == 0;
    Output::new(text, json!(overview)).fail_if(has_failed)
}

fn format_status(overview: &ClusterOverview) -> String {
    let mut rows = vec![["PROCESS", "GROUPS", "LEADERS", "UNHEALTHY", ""].map(str::to_owned)];
    rows.extend(overview.processes.iter().map(|row| {
        let [groups, leaders, unhealthy] =
            [row.groups, row.leaders, row.unhealthy].map(|count| count.to_string());
        let removed = (row.removed > 0)
            .then(|| format!("{} removed: destroy these groups on this process", row.removed));
        let note = row.error.clone().or(removed).unwrap_or_default();
        [row.address.clone(), groups, leaders, unhealthy, note]
    }));
    let table = align(&rows, |column| (1..4).contains(&column)).join("\n");
    let mut text = format!("{}\n\n{table}\n", overview.summary);
    for SharedProblem { groups, example, problem, .. } in &overview.problems {
        let example = if *groups == 1 { example.clone() } else { format!("such as {example}") };
        text += &format!("\n{} ({example}): {}", count_groups(*groups), problem.cause);
        if !problem.detail.is_empty() {
            text += &format!(": {}", problem.detail);
        }
    }
    text.trim_end().to_owned()
}

fn format_top(overview: &ClusterOverview) -> String {
    let rate = |rate: Option<f64>| or_dash(rate.map(|rate| format!("{rate:.0}")));
    let mut rows = vec![["GROUP", "LEADER", "COMMITS/S", "PROBLEMS"].map(str::to_owned)];
    rows.extend(overview.groups.iter().take(TOP_GROUPS).map(|row| {
        [row.group.clone(), or_dash(row.leader.as_ref()), rate(row.commits_per_s), causes(row)]
    }));
    rows.push(["all".to_owned(), String::new(), rate(overview.commits_per_s), String::new()]);
    format!("{}\n\n{}", format_status(overview), align(&rows, |column| column == 2).join("\n"))
}

fn causes(row: &GroupRow) -> String {
    row.problems.iter().map(|problem| &*problem.cause).collect::<Vec<_>>().join("; ")
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}
