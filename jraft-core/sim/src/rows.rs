//! Converts timeline lines into readable rows, merging identical events of different members.

use std::collections::{BTreeMap, BTreeSet};

use crate::sim::observer::columns::Line;
use crate::sim::plan::Action;

/// The category of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowKind {
    /// A network message or a line of log output.
    Detail,
    /// A member starts or changes role.
    Event,
    /// A member applies a command.
    Command,
    /// An important event, such as a new leader.
    Milestone,
    /// A fault begins or ends.
    Fault,
    /// The invariant violation.
    Violation,
}

/// One event, or the same event on several members.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    /// Time of the first event, in nanoseconds.
    pub(crate) at: u64,
    pub(crate) kind: RowKind,
    /// The text of an event that concerns the whole group.
    pub(crate) global: Option<String>,
    /// The text for each member.
    pub(crate) cells: Vec<Option<String>>,
    /// The CSS class of each member: `leader`, `candidate`, `down`, or empty for a follower.
    pub(crate) roles: Vec<&'static str>,
}

impl Row {
    /// Returns a one-line summary, such as `node 1: becomes leader of term 3`.
    pub(crate) fn headline(&self) -> String {
        if let Some(global) = &self.global {
            // The full violation is printed above the headlines.
            let is_violation = self.kind == RowKind::Violation;
            return if is_violation { "invariant violated".to_owned() } else { global.clone() };
        }
        let nodes = || {
            (0..)
                .zip(&self.cells)
                .filter_map(|(node, cell): (usize, _)| cell.as_ref().map(|text| (node, text)))
        };
        let numbers: Vec<String> = nodes().map(|(node, _)| node.to_string()).collect();
        let text = nodes().next().map_or("", |(_, text)| text);
        match &numbers[..] {
            all if all.len() == self.cells.len() && all.len() > 1 => format!("all nodes: {text}"),
            [node] => format!("node {node}: {text}"),
            _ => format!("nodes {}: {text}", numbers.join(", ")),
        }
    }
}

/// Builds the rows for a group of `members` nodes.
pub(crate) fn build_rows(lines: &[Line], member_count: usize) -> Vec<Row> {
    let mut builder = RowBuilder {
        rows: Vec::new(),
        roles: vec!["down"; member_count],
        mergeable_rows: BTreeMap::new(),
        applied: BTreeSet::new(),
        catch_up_row: None,
    };
    lines.iter().for_each(|line| builder.take(line));
    builder.rows
}

/// Returns the latest important rows with their positions: leader changes, faults and the
/// violation.
pub(crate) fn headlines(rows: &[Row]) -> Vec<(usize, &Row)> {
    let has_node_violation = rows.iter().any(|row| row.kind == RowKind::Violation && row.global.is_none());
    let is_headline = |row: &Row| match row.kind {
        RowKind::Milestone | RowKind::Fault => true,
        RowKind::Violation => row.global.is_none() || !has_node_violation,
        RowKind::Detail | RowKind::Event | RowKind::Command => false,
    };
    let candidates: Vec<_> = rows.iter().enumerate().filter(|(_, row)| is_headline(row)).collect();
    candidates[candidates.len().saturating_sub(MAX_HEADLINES)..].to_vec()
}

/// Maximum number of headlines. The table shows the remaining events.
const MAX_HEADLINES: usize = 20;

struct RowBuilder<'a> {
    rows: Vec<Row>,
    roles: Vec<&'static str>,
    /// Rows that other members can still join, keyed by text. An intervening event of another kind
    /// closes them.
    mergeable_rows: BTreeMap<&'a str, usize>,
    applied: BTreeSet<&'a str>,
    /// The row of a member that is applying entries others have already applied, and its first
    /// entry.
    catch_up_row: Option<(usize, String)>,
}

impl<'a> RowBuilder<'a> {
    fn take(&mut self, line: &'a Line) {
        let Some(node) = line.node else {
            let (mut kind, text) = describe_global(&line.text);
            // Hide the end of the faults if there were none.
            if line.text == HEALED && self.rows.iter().all(|row| row.kind != RowKind::Fault) {
                kind = RowKind::Detail;
            }
            return self.push(line.at, kind, Err(text));
        };
        let (kind, text, role) = describe_node(&line.text, self.roles[node]);
        if let Some(role) = role {
            self.roles[node] = role;
        }
        if kind == RowKind::Detail {
            return self.push(line.at, kind, Ok((node, text)));
        }
        if let Some(row) = self.mergeable_rows.get(&line.text[..]).map(|&row| &mut self.rows[row])
            && row.cells[node].is_none()
        {
            let late = (line.at - row.at) as f64 / 1e6;
            row.cells[node] =
                Some(if kind == RowKind::Command { format!("+{late:.1} ms") } else { text });
            row.roles[node] = self.roles[node];
            return;
        }
        if kind != RowKind::Command {
            self.mergeable_rows.clear();
        }
        // A restarted member reapplies entries that are already shown.
        let is_known = kind == RowKind::Command && !self.applied.insert(&line.text);
        let entry = text.split(':').next().filter(|_| is_known);
        match entry {
            Some(entry) => self.catch_up(line.at, node, entry),
            None => {
                self.catch_up_row = None;
                self.mergeable_rows.insert(&line.text, self.rows.len());
                self.push(line.at, kind, Ok((node, text)));
            }
        }
    }

    /// Collapses consecutive reapplied entries into one row.
    fn catch_up(&mut self, at: u64, node: usize, entry: &str) {
        if let Some((row, first)) = &self.catch_up_row
            && let Some(cell) = &mut self.rows[*row].cells[node]
        {
            let last = entry.trim_start_matches("entry ");
            *cell = format!("applies entries {first} to {last}");
            return;
        }
        let first = entry.trim_start_matches("entry ").to_owned();
        self.catch_up_row = Some((self.rows.len(), first));
        self.push(at, RowKind::Event, Ok((node, format!("applies {entry}"))));
    }

    fn push(&mut self, at: u64, kind: RowKind, text: Result<(usize, String), String>) {
        let mut cells = vec![None; self.roles.len()];
        let global = match text {
            Ok((node, text)) => {
                cells[node] = Some(text);
                None
            }
            Err(global) => Some(global),
        };
        if global.is_some() && kind != RowKind::Detail {
            self.mergeable_rows.clear();
            self.catch_up_row = None;
        }
        self.rows.push(Row { at, kind, global, cells, roles: self.roles.clone() });
    }
}

/// The timeline line that marks the end of all faults.
const HEALED: &str = "all faults healed";

/// Describes a group-wide line: a plan action or the end of the run.
fn describe_global(text: &str) -> (RowKind, String) {
    let Ok(action) = text.parse::<Action>() else {
        return match text {
            HEALED => (RowKind::Milestone, "all faults end, and all nodes run".to_owned()),
            _ => (RowKind::Violation, text.to_owned()),
        };
    };
    match action {
        // The node's own column shows when it exits or starts.
        Action::Crash(..)
        | Action::CrashAt(..)
        | Action::CrashAtOp(..)
        | Action::Boot(_)
        | Action::Stop(_)
        | Action::Blackout(_) => (RowKind::Detail, text.to_owned()),
        Action::Isolate(node) => (RowKind::Fault, format!("node {node} is isolated")),
        Action::Heal => (RowKind::Fault, "all partitions are healed".to_owned()),
        Action::Pause(node, micros) => {
            (RowKind::Fault, format!("the process of node {node} is paused for {} ms", micros / 1000))
        }
        Action::Transfer(node) => {
            (RowKind::Milestone, format!("leadership transfer to node {node} is requested"))
        }
        Action::AdvanceToWakeup => {
            (RowKind::Milestone, "all clocks jump to the next `wake_at`, if there is one".to_owned())
        }
        _ => (RowKind::Fault, format!("fault: {text}")),
    }
}

/// Prefixes of events that are hidden by default.
const DETAILS: [&str; 10] = [
    "\"", "-> ", "ack ", "nack ", "vote ", "prevote ", "install ", "index ", "responds", "members ",
];

/// Describes one member's line. Also returns its new role, if that changed.
fn describe_node(text: &str, role: &str) -> (RowKind, String, Option<&'static str>) {
    let same = text.to_owned();
    if let Some(new) = text.strip_prefix("= ") {
        return describe_role(new, role);
    }
    match text.split([' ', ':', ',']).next().unwrap_or_default() {
        "entry" => (RowKind::Command, same, None),
        "violation" => (RowKind::Violation, same, None),
        "loads" => {
            (RowKind::Milestone, text.replacen("loads the snapshot", "snapshot loaded,", 1), None)
        }
        "cannot" => (RowKind::Fault, same, Some("down")),
        // The simulator ends a process that cannot start.
        "crashes" if role == "down" => (RowKind::Detail, same, None),
        "starts" if text.ends_with(" process 1") => (RowKind::Event, "started".to_owned(), Some("")),
        "starts" => (RowKind::Milestone, "restarted".to_owned(), Some("")),
        "shuts" => (RowKind::Event, same, Some("down")),
        "crashes" => {
            let text = match text {
                "crashes: kill" => "killed",
                "crashes: power" => "power lost",
                _ => "power lost during a write",
            };
            (RowKind::Fault, text.to_owned(), Some("down"))
        }
        _ if DETAILS.iter().any(|begin| text.starts_with(begin)) => (RowKind::Detail, same, None),
        _ => (RowKind::Event, same, None),
    }
}

/// Describes a role change such as `LEADER t3`.
fn describe_role(new: &str, before: &str) -> (RowKind, String, Option<&'static str>) {
    let (name, term) = new.rsplit_once(" t").unwrap_or((new, "0"));
    let name = name.to_lowercase();
    match &name[..] {
        "leader" => (RowKind::Milestone, format!("becomes leader of term {term}"), Some("leader")),
        "transferring leader" => {
            (RowKind::Event, "starts a leadership transfer".to_owned(), Some("leader"))
        }
        "candidate" => {
            (RowKind::Event, format!("becomes candidate of term {term}"), Some("candidate"))
        }
        "follower" if before == "leader" => {
            (RowKind::Milestone, format!("steps down; follower of term {term}"), Some(""))
        }
        "follower" if before == "candidate" => {
            (RowKind::Event, format!("follower of term {term}"), Some(""))
        }
        // A follower's term is implied by its leader's.
        "follower" => (RowKind::Detail, format!("{name} of term {term}"), Some("")),
        "not started" => (RowKind::Detail, "reads its disk".to_owned(), Some("")),
        _ => (RowKind::Event, name, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(lines: &[(u64, Option<usize>, &str)]) -> Vec<String> {
        let line = |&(ms, node, text): &(u64, Option<usize>, &str)| Line {
            at: ms * 1_000_000,
            node,
            text: text.to_owned(),
        };
        let lines: Vec<Line> = lines.iter().map(line).collect();
        let row = |row: &Row| {
            let cells: Vec<&str> =
                row.cells.iter().map(|cell| cell.as_deref().unwrap_or("")).collect();
            format!("{:?} {}", row.kind, row.global.clone().unwrap_or_else(|| cells.join("|")))
        };
        build_rows(&lines, 2).iter().map(row).collect()
    }

    #[test]
    fn merges_consecutive_identical_events() {
        let (first, second) = ("entry 2: 7 → true", "entry 3: 8 → true");
        let rows = render(&[
            (0, Some(0), "starts, process 1"),
            (0, Some(1), "starts, process 1"),
            (5, Some(0), first),
            (6, Some(0), second),
            (7, Some(1), first),
            (8, None, "isolate 1"),
            (9, Some(1), second),
        ]);
        let expected = [
            "Event started|started",
            "Command entry 2: 7 → true|+2.0 ms",
            "Command entry 3: 8 → true|",
            "Fault node 1 is isolated",
            "Event |applies entry 3",
        ];
        assert_eq!(rows, expected);
    }

    #[test]
    fn shows_crash_in_node_column() {
        let lines = [
            (Some(0), "starts, process 1"),
            (Some(1), "starts, process 1"),
            (None, "blackout kill"),
            (Some(0), "crashes: kill"),
            (Some(1), "crashes: kill"),
            (Some(1), "starts, process 2"),
        ];
        let lines = lines.map(|(node, text)| Line { at: 0, node, text: text.to_owned() });
        let rows = build_rows(&lines, 2);
        let headlines: Vec<String> =
            headlines(&rows).iter().map(|(_, row)| row.headline()).collect();
        assert_eq!(headlines, ["all nodes: killed", "node 1: restarted"]);
        assert_eq!(rows[3].roles, ["down", ""]);
    }

    #[test]
    fn distinguishes_step_down_from_term_change() {
        let rows = render(&[
            (0, Some(0), "= LEADER t2"),
            (1, Some(0), "= FOLLOWER t3"),
            (2, Some(0), "= FOLLOWER t4"),
        ]);
        assert_eq!(rows[0], "Milestone becomes leader of term 2|");
        assert_eq!(rows[1], "Milestone steps down; follower of term 3|");
        assert_eq!(rows[2], "Detail follower of term 4|");
    }
}
