//! Assesses what runs at PEERS, and prints that: the verdict, the problems, and then the tables.

use std::time::Duration;

use jraft_cluster::admin::ClusterStatus;
use jraft_core::internal::health::{
    Inventory, TransferTable, assess, count_of, format_micros, format_seconds,
};
use jraft_core::status::{GroupHealth, MemberCall, MemberHealth, Overview, Problem};
use serde_json::json;

use crate::admin::Admin;
use crate::cluster_status::{machine_table, move_table};
use crate::output::{Failure, Output, align, align_used_columns, or_dash};

/// The width of the column with the severity of each problem.
const SEVERITY_WIDTH: usize = 14;
const MAX_SLOW_CALLS: usize = 5;
const INCOMPLETE_REASON: &str = "A process in PEERS has not listed its groups. The others report:";

/// What runs at PEERS.
pub(crate) enum Deployment {
    Groups { overview: Overview, inventory: Inventory },
    Cluster(ClusterStatus),
}

/// Returns the lines that describe the members of a single group.
type MemberTable = fn(&GroupHealth) -> Vec<String>;

impl Admin {
    /// Assesses the selected group, or else all groups. `previous` is the result of the preceding
    /// call, for a command that shows latencies.
    pub(crate) async fn deployment(
        &self,
        previous: Option<&Overview>,
    ) -> Result<Deployment, Failure> {
        if self.group.is_some() || !self.is_cluster().await {
            let inventory = self.try_inventory(&[]).await;
            // A machine may have started since the first request.
            let has_machine = inventory.process_reports.values().any(|process| process.is_machine);
            if self.group.is_some() || !has_machine {
                return Ok(Deployment::Groups {
                    overview: assess(&inventory, previous),
                    inventory,
                });
            }
        }
        Ok(Deployment::Cluster(self.cluster()?.status().await?))
    }
}

impl Deployment {
    pub(crate) const fn overview(&self) -> &Overview {
        match self {
            Self::Groups { overview, .. } => overview,
            Self::Cluster(status) => &status.overview,
        }
    }

    /// Returns whether each process in PEERS has listed the groups that it can list.
    pub(crate) fn is_complete(&self) -> bool {
        match self {
            Self::Groups { inventory, .. } => inventory.gaps().all(|gap| !gap.has_failed),
            Self::Cluster(_) => true,
        }
    }

    pub(crate) fn output(&self, member_table: MemberTable) -> Output {
        let overview = self.overview();
        let (json, table, moves, settings) = match self {
            Self::Cluster(status) => (
                json!(status),
                machine_table(&status.machines),
                move_table(status),
                status.describe_settings(),
            ),
            Self::Groups { .. } => {
                (json!(overview), group_table(overview, member_table), Vec::new(), Vec::new())
            }
        };
        let sections = [
            vec![format!("{}. {}", overview.verdict, overview.summary)],
            problem_lines(overview),
            table,
            slow_call_table(overview),
            transfer_table(overview),
            moves,
            [settings, overview.describe_versions(), self.closing_lines()].concat(),
        ];
        let sections = sections.iter().filter(|lines| !lines.is_empty());
        let text = sections.map(|lines| lines.join("\n")).collect::<Vec<_>>().join("\n\n");

        let mut output = Output::new(text, json);
        if overview.is_healthy() && !self.is_complete() {
            output.text = format!("Incomplete. {INCOMPLETE_REASON}\n\n{}", output.text);
            output.json["verdict"] = json!("incomplete");
            output.json["summary"] = json!(format!("{INCOMPLETE_REASON} {}", overview.summary));
        }
        output.fail_if(!overview.is_healthy() || !self.is_complete())
    }

    /// Says what the status does not cover, and how to see more.
    fn closing_lines(&self) -> Vec<String> {
        let Self::Groups { overview, .. } = self else { return Vec::new() };
        let has_many_groups = overview.groups.len() > 1;
        let mut lines = Vec::new();
        for (process, gap) in &overview.not_covered {
            let is_named =
                overview.problems.iter().any(|problem| problem.processes.contains(process));
            if has_many_groups || !is_named {
                lines.push(format!("not covered: {gap}"));
            }
        }
        if let Some(worst) = overview.groups.first().filter(|group| !group.problems.is_empty())
            && has_many_groups
        {
            lines.push(format!(
                "For details, run `jraft-admin PEERS groups --unhealthy` or \
                 `jraft-admin PEERS status --group {}`.",
                worst.group
            ));
        }
        lines
    }
}

fn problem_lines(overview: &Overview) -> Vec<String> {
    let mut lines = Vec::new();
    for Problem { severity, summary, details, advice, page, .. } in &overview.problems {
        lines.push(format!("{severity:SEVERITY_WIDTH$}{summary}"));
        for line in details.iter().chain([&format!("{advice} See {page}.")]) {
            lines.push(format!("{:SEVERITY_WIDTH$}  {line}", ""));
        }
    }
    for warning in &overview.warnings {
        lines.push(format!("{:SEVERITY_WIDTH$}{warning}", "Warning"));
    }
    lines
}

/// Lists the members of a single group, or else the processes.
fn group_table(overview: &Overview, member_table: MemberTable) -> Vec<String> {
    match &overview.groups[..] {
        [] => Vec::new(),
        [group] => member_table(group),
        _ => process_table(overview),
    }
}

fn process_table(overview: &Overview) -> Vec<String> {
    let header = ["PROCESS", "GROUPS", "LEADERS", "UNHEALTHY", "VERSION", "DATABASE"];
    let mut rows = vec![header.map(str::to_owned)];
    for process in &overview.processes {
        rows.push([
            process.address.to_string(),
            process.groups.to_string(),
            process.leaders.to_string(),
            process.unhealthy.to_string(),
            or_dash(process.app_version),
            process.database_engine.clone().unwrap_or_default(),
        ]);
    }
    align_used_columns(rows, |column| (1..5).contains(&column))
}

pub(crate) fn member_table(group: &GroupHealth) -> Vec<String> {
    let header = [
        "MEMBER",
        "KIND",
        "ROLE",
        "TERM",
        "LAST INDEX",
        "LAST TERM",
        "APPLIED",
        "VERSION",
        "DATABASE",
    ];
    let mut rows = vec![header.map(str::to_owned)];
    rows.extend(group.members.iter().map(member_row));
    align_used_columns(rows, |column| (3..8).contains(&column))
}

fn member_row(member: &MemberHealth) -> [String; 9] {
    [
        member.peer.to_string(),
        member.kind.to_string(),
        member.role.to_string(),
        or_dash(member.term),
        or_dash(member.last_log.map(|last| last.index)),
        or_dash(member.last_log.map(|last| last.term)),
        or_dash(member.applied),
        or_dash(member.app_version),
        member.database_engine.clone().unwrap_or_default(),
    ]
}

fn slow_call_table(overview: &Overview) -> Vec<String> {
    let calls = &overview.load.slow_calls;
    if calls.is_empty() {
        return Vec::new();
    }
    let header = ["SLOW CALL", "TOOK", "ENDED", "GROUP", "MEMBER", "SLOWEST STATEMENT"];
    let mut rows = vec![header.map(str::to_owned)];
    for MemberCall { group, peer, call, .. } in calls.iter().take(MAX_SLOW_CALLS) {
        rows.push([
            format!("{} {}", call.kind.name(), one_line(&call.name)),
            format_micros(call.duration_us),
            format!("{} ago", format_seconds(Duration::from_millis(call.age_ms))),
            or_dash(overview.group(group).map(|group| &group.label)),
            peer.to_string(),
            one_line(call.statement.as_deref().unwrap_or_default()),
        ]);
    }
    align_used_columns(rows, |column| (1..3).contains(&column))
}

/// Keeps a name or a statement from breaking its table, and from controlling the terminal.
fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

fn transfer_table(overview: &Overview) -> Vec<String> {
    let table = TransferTable::new(&overview.groups);
    if table.rows.is_empty() {
        return Vec::new();
    }
    let mut rows = vec![TransferTable::COLUMNS.map(str::to_uppercase)];
    rows.extend(table.rows.iter().map(|row| row.cells()));
    let mut lines = align(&rows, |column| (4..7).contains(&column));
    if table.omitted > 0 {
        lines.push(format!("and {}", count_of(table.omitted, "more transfer")));
    }
    lines
}
