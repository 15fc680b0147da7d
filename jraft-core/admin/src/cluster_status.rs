//! Prints the status of a sharded cluster.

use jraft_cluster::admin::{ClusterStatus, MachineStatus, Problem};
use jraft_core::internal::health::{format_bytes, format_seconds};
use serde_json::json;

use crate::output::{Output, align, count_of, join, or_dash, transfer_lines};

const MAX_LISTED_MOVES: usize = 8;
/// The width of the column with the severity of each problem.
const SEVERITY_WIDTH: usize = 14;

pub(crate) fn output(status: &ClusterStatus) -> Output {
    let mut sections = vec![
        vec![format!("{}. {}", status.verdict, status.summary)],
        problem_lines(status),
        machine_table(&status.machines),
        transfer_lines(&status.transfer_table()),
        move_table(status),
        status.describe_settings(),
    ];
    sections.retain(|lines| !lines.is_empty());
    let sections: Vec<String> = sections.iter().map(|lines| lines.join("\n")).collect();
    let output = Output::new(sections.join("\n\n"), json!(status));
    Output { is_upgrading: status.is_upgrading, ..output }.fail_if(!status.is_healthy())
}

fn problem_lines(status: &ClusterStatus) -> Vec<String> {
    let mut lines = Vec::new();
    for Problem { severity, summary, details, advice, .. } in &status.problems {
        lines.push(format!("{severity:SEVERITY_WIDTH$}{summary}"));
        for line in details.iter().map(String::as_str).chain([*advice]) {
            lines.push(format!("{:SEVERITY_WIDTH$}  {line}", ""));
        }
    }
    for warning in &status.warnings {
        lines.push(format!("{:SEVERITY_WIDTH$}{warning}", "Warning"));
    }
    lines
}

fn machine_table(machines: &[MachineStatus]) -> Vec<String> {
    let has_metadata = machines.iter().any(|machine| !machine.metadata.is_empty());
    let metadata = if has_metadata { "METADATA" } else { "" };
    let has_engine = machines.iter().any(|machine| machine.database_engine.is_some());
    let database = if has_engine { "DATABASE" } else { "" };
    let header = [
        "MACHINE", "STATE", "ZONE", "VERSION", "UPTIME", "SHARDS", "LEADS", "DATA", "USABLE",
        database, metadata,
    ];
    let mut rows = vec![header.map(String::from)];
    for machine in machines {
        rows.push([
            machine.address.to_string(),
            machine.state(),
            or_dash(machine.zone.as_ref()),
            or_dash(machine.app_version),
            or_dash(machine.uptime.map(format_seconds)),
            machine.shards.to_string(),
            machine.leaders.to_string(),
            or_dash(machine.disk.map(|disk| format_bytes(disk.data_bytes))),
            or_dash(machine.disk.map(|disk| format_bytes(disk.usable_bytes))),
            machine.database_engine.clone().unwrap_or_default(),
            machine.metadata.clone(),
        ]);
    }
    align(&rows, |column| (3..9).contains(&column))
}

fn move_table(status: &ClusterStatus) -> Vec<String> {
    let count = status.moves().count();
    if count == 0 {
        return Vec::new();
    }
    let mut rows = vec![["MOVING", "FROM", "TO"].map(String::from)];
    for group in status.moves().take(MAX_LISTED_MOVES) {
        rows.push([group.group.to_string(), join(&group.leaving), join(&group.joining)]);
    }
    let mut lines = align(&rows, |_| false);
    if count > MAX_LISTED_MOVES {
        lines.push(format!("and {}", count_of(count - MAX_LISTED_MOVES, "more move")));
    }
    lines
}
