//! Prints the tables that only the status of a sharded cluster has.

use jraft_cluster::admin::{ClusterStatus, MachineStatus};
use jraft_core::internal::health::{count_of, format_bytes, format_seconds, list};

use crate::output::{align, align_used_columns, or_dash};

const MAX_LISTED_MOVES: usize = 8;

pub(crate) fn machine_table(machines: &[MachineStatus]) -> Vec<String> {
    let header = [
        "MACHINE", "STATE", "ZONE", "VERSION", "UPTIME", "SHARDS", "LEADS", "DATA", "USABLE",
        "DATABASE", "METADATA",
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
    align_used_columns(rows, |column| (3..9).contains(&column))
}

pub(crate) fn move_table(status: &ClusterStatus) -> Vec<String> {
    let count = status.moves().count();
    if count == 0 {
        return Vec::new();
    }
    let mut rows = vec![["MOVING", "FROM", "TO"].map(String::from)];
    for group in status.moves().take(MAX_LISTED_MOVES) {
        rows.push([group.group.to_string(), list(&group.leaving), list(&group.joining)]);
    }
    let mut lines = align(&rows, |_| false);
    if count > MAX_LISTED_MOVES {
        lines.push(format!("and {}", count_of(count - MAX_LISTED_MOVES, "more move")));
    }
    lines
}
