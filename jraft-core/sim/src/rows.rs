//! Converts the events of a simulation's timeline (`Line`) into the rows of a table that has one
//! column per member. Identical events of different members share a row.

use std::collections::{BTreeMap, BTreeSet};

use jraft_core::status::Role;
use jraft_core::{LogIndex, Term};

use crate::plan::{Action, CrashMode};
use crate::timeline::columns::{Line, LineKind};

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
    pub(crate) global_text: Option<String>,
    /// The text for each member.
    pub(crate) cells: Vec<Option<String>>,
    /// The member on which the event occurred first, or `None` for a global event.
    pub(crate) first_node: Option<usize>,
    /// The state of each member, which determines the color of its column.
    pub(crate) states: Vec<MemberState>,
}

/// The states of a member that the timeline distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberState {
    Leader,
    Candidate,
    /// A follower, or a member that is starting.
    Follower,
    Down,
}

impl Row {
    /// Returns a one-line summary, such as `node 1: becomes leader of term 3`.
    pub(crate) fn headline(&self) -> String {
        if let Some(global) = &self.global_text {
            // The caller has already printed the violation's message above the list of headlines.
            let is_violation = self.kind == RowKind::Violation;
            return if is_violation { "invariant violated".to_owned() } else { global.clone() };
        }
        let nodes = || {
            let cells = self.cells.iter().enumerate();
            cells.filter_map(|(node, cell)| Some((node, cell.as_deref()?)))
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

/// Builds the rows for a group of `member_count` nodes.
pub(crate) fn build_rows(lines: &[Line], member_count: usize) -> Vec<Row> {
    let mut builder = RowBuilder {
        rows: Vec::new(),
        states: vec![MemberState::Down; member_count],
        mergeable_rows: BTreeMap::new(),
        applied: BTreeSet::new(),
        catch_up_row: None,
    };
    for line in lines {
        builder.add_line(line);
    }
    builder.rows
}

/// Returns the latest important rows with their positions: leader changes, faults and the
/// violation.
pub(crate) fn headlines(rows: &[Row]) -> Vec<(usize, &Row)> {
    let has_node_violation =
        rows.iter().any(|row| row.kind == RowKind::Violation && row.global_text.is_none());
    let is_headline = |row: &Row| match row.kind {
        RowKind::Milestone | RowKind::Fault => true,
        // A violation that a member's column already shows is not repeated as a global headline.
        RowKind::Violation => row.global_text.is_none() || !has_node_violation,
        RowKind::Detail | RowKind::Event | RowKind::Command => false,
    };
    let candidates: Vec<_> = rows.iter().enumerate().filter(|(_, row)| is_headline(row)).collect();
    candidates[candidates.len().saturating_sub(MAX_HEADLINES)..].to_vec()
}

/// Maximum number of headlines. Earlier events appear only in the full table of rows.
const MAX_HEADLINES: usize = 20;

struct RowBuilder<'a> {
    rows: Vec<Row>,
    states: Vec<MemberState>,
    /// Maps an event's text to the index of its row, so that the same event on another member is
    /// merged into that row. Any new row other than a command or a detail clears this map.
    mergeable_rows: BTreeMap<&'a str, usize>,
    /// The texts (command and reply) of the applied entries that already have a row.
    applied: BTreeSet<&'a str>,
    /// While a member applies entries that earlier rows already show: the position of the row that
    /// summarizes these entries, and the log index of the first one.
    catch_up_row: Option<(usize, LogIndex)>,
}

impl<'a> RowBuilder<'a> {
    fn add_line(&mut self, line: &'a Line) {
        let Some(node) = line.node else {
            let (mut kind, text) = describe_global(line);
            // "All faults end" is not a milestone in a run without faults.
            if line.kind == LineKind::Healed
                && self.rows.iter().all(|row| row.kind != RowKind::Fault)
            {
                kind = RowKind::Detail;
            }
            self.push(line.at, kind, None, text);
            return;
        };

        let (kind, text) = describe_node(line, self.states[node]);
        if let Some(state) = state_after(&line.kind) {
            self.states[node] = state;
        }
        if kind == RowKind::Detail {
            self.push(line.at, kind, Some(node), text);
            return;
        }

        if let Some(row) = self.mergeable_rows.get(&line.text[..]).map(|&row| &mut self.rows[row])
            && row.cells[node].is_none()
        {
            // For a command, a later member's cell shows only its delay behind the first member.
            let delay_ms = (line.at - row.at) as f64 / 1e6;
            row.cells[node] =
                Some(if kind == RowKind::Command { format!("+{delay_ms:.1} ms") } else { text });
            row.states[node] = self.states[node];
            return;
        }

        if let LineKind::Applied(index) = line.kind {
            // If earlier rows already show this entry, the member is catching up or replaying its
            // log after a restart.
            if !self.applied.insert(&line.text) {
                self.add_reapplied_entry(line.at, node, index);
                return;
            }
        } else {
            self.mergeable_rows.clear();
        }
        self.catch_up_row = None;
        self.mergeable_rows.insert(&line.text, self.rows.len());
        self.push(line.at, kind, Some(node), text);
    }

    /// Collapses consecutive reapplied entries into one row.
    fn add_reapplied_entry(&mut self, at: u64, node: usize, index: LogIndex) {
        if let Some((row, first)) = self.catch_up_row
            && let Some(cell) = &mut self.rows[row].cells[node]
        {
            *cell = format!("applies entries {first} to {index}");
            return;
        }
        self.catch_up_row = Some((self.rows.len(), index));
        self.push(at, RowKind::Event, Some(node), format!("applies entry {index}"));
    }

    /// Appends a row for an event of `node`, or a global event for `None`.
    fn push(&mut self, at: u64, kind: RowKind, node: Option<usize>, text: String) {
        let mut cells = vec![None; self.states.len()];
        let mut global = None;
        match node {
            Some(node) => cells[node] = Some(text),
            None => global = Some(text),
        }
        if global.is_some() && kind != RowKind::Detail {
            self.mergeable_rows.clear();
            self.catch_up_row = None;
        }
        let states = self.states.clone();
        self.rows.push(Row { at, kind, global_text: global, cells, first_node: node, states });
    }
}

/// Returns the category and the text of an event that concerns the whole group.
fn describe_global(line: &Line) -> (RowKind, String) {
    match &line.kind {
        LineKind::Action(action) => describe_action(action),
        LineKind::Healed => (RowKind::Milestone, "all faults end, and all nodes run".to_owned()),
        LineKind::Violation => (RowKind::Violation, line.text.clone()),
        _ => (RowKind::Milestone, line.text.clone()),
    }
}

fn describe_action(action: &Action) -> (RowKind, String) {
    match action {
        // The node's own column shows when it exits or starts.
        Action::Crash(..)
        | Action::CrashAt(..)
        | Action::CrashAtOp(..)
        | Action::Boot(_)
        | Action::Stop(_)
        | Action::Blackout(_) => (RowKind::Detail, action.to_string()),
        Action::Upgrade(node) => (RowKind::Milestone, format!("node {node} is upgraded")),
        Action::RollBack(node) => (RowKind::Milestone, format!("node {node} is rolled back")),
        Action::Isolate(node) => (RowKind::Fault, format!("node {node} is isolated")),
        Action::Heal => (RowKind::Fault, "all partitions are healed".to_owned()),
        Action::Pause(node, micros) => (
            RowKind::Fault,
            format!("the process of node {node} is paused for {} ms", micros / 1000),
        ),
        Action::Transfer(node) => {
            (RowKind::Milestone, format!("leadership transfer to node {node} is requested"))
        }
        Action::AdvanceToWakeup => (
            RowKind::Milestone,
            "the time jumps to the application's next wakeup, or by an hour".to_owned(),
        ),
        _ => (RowKind::Fault, format!("fault: {action}")),
    }
}

/// Returns the category and the text of an event of a member that was in state `previous`.
fn describe_node(line: &Line, previous: MemberState) -> (RowKind, String) {
    let text = line.text.clone();
    match line.kind {
        LineKind::Detail => (RowKind::Detail, text),
        LineKind::Applied(_) => (RowKind::Command, text),
        LineKind::Violation => (RowKind::Violation, text),
        LineKind::RoleChanged(role, term) => describe_role(role, term, previous),
        LineKind::SnapshotLoaded(index) => {
            (RowKind::Milestone, format!("snapshot loaded, up to entry {index}"))
        }
        // `epoch` counts the starts of a node, so 1 is its first start.
        LineKind::Started { epoch: 1 } => (RowKind::Event, "started".to_owned()),
        LineKind::Started { .. } => (RowKind::Milestone, "restarted".to_owned()),
        LineKind::StartFailed => (RowKind::Fault, text),
        // This is only the simulator's cleanup of a process that failed to start, not a new fault.
        LineKind::Crashed(_) if previous == MemberState::Down => (RowKind::Detail, text),
        LineKind::Crashed(CrashMode::Kill) => (RowKind::Fault, "killed".to_owned()),
        LineKind::Crashed(CrashMode::Power) => (RowKind::Fault, "power lost".to_owned()),
        LineKind::Crashed(CrashMode::Tear(_)) => {
            (RowKind::Fault, "power lost during a write".to_owned())
        }
        LineKind::Shutdown | LineKind::Action(_) | LineKind::Healed | LineKind::Other => {
            (RowKind::Event, text)
        }
    }
}

fn describe_role(role: Role, term: Term, previous: MemberState) -> (RowKind, String) {
    match (role, previous) {
        (Role::Leader, _) => (RowKind::Milestone, format!("becomes leader of term {term}")),
        (Role::Transferring, _) => (RowKind::Event, "starts a leadership transfer".to_owned()),
        (Role::Candidate, _) => (RowKind::Event, format!("becomes candidate of term {term}")),
        (Role::Follower, MemberState::Leader) => {
            (RowKind::Milestone, format!("steps down; follower of term {term}"))
        }
        (Role::Follower, MemberState::Candidate) => {
            (RowKind::Event, format!("follower of term {term}"))
        }
        // A follower's term change is only a detail, since the leader's row shows the new term.
        (Role::Follower, _) => (RowKind::Detail, format!("follower of term {term}")),
        (Role::Uninitialized, _) => (RowKind::Detail, "reads its disk".to_owned()),
        _ => (RowKind::Event, role.to_string()),
    }
}

/// Returns the state of a member after an event, or `None` if the event does not change it.
const fn state_after(kind: &LineKind) -> Option<MemberState> {
    match kind {
        LineKind::RoleChanged(Role::Leader | Role::Transferring, _) => Some(MemberState::Leader),
        LineKind::RoleChanged(Role::Candidate, _) => Some(MemberState::Candidate),
        LineKind::RoleChanged(Role::Follower | Role::Uninitialized, _)
        | LineKind::Started { .. } => Some(MemberState::Follower),
        LineKind::StartFailed | LineKind::Shutdown | LineKind::Crashed(_) => {
            Some(MemberState::Down)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a line at `ms` milliseconds.
    fn line(ms: u64, node: impl Into<Option<usize>>, kind: LineKind, text: &str) -> Line {
        Line { at: ms * 1_000_000, node: node.into(), kind, text: text.to_owned() }
    }

    fn started(node: usize, epoch: u64) -> Line {
        line(0, node, LineKind::Started { epoch }, &format!("starts, process {epoch}"))
    }

    fn render(lines: &[Line]) -> Vec<String> {
        let row = |row: &Row| {
            let cells: Vec<&str> =
                row.cells.iter().map(|cell| cell.as_deref().unwrap_or("")).collect();
            format!("{:?} {}", row.kind, row.global_text.clone().unwrap_or_else(|| cells.join("|")))
        };
        build_rows(lines, 2).iter().map(row).collect()
    }

    #[test]
    fn merges_consecutive_identical_events() {
        let entry_2 =
            |ms, node| line(ms, node, LineKind::Applied(LogIndex(2)), "entry 2: 7 → true");
        let entry_3 =
            |ms, node| line(ms, node, LineKind::Applied(LogIndex(3)), "entry 3: 8 → true");
        let rows = render(&[
            started(0, 1),
            started(1, 1),
            entry_2(5, 0),
            entry_3(6, 0),
            entry_2(7, 1),
            line(8, None, LineKind::Action(Action::Isolate(1)), "isolate 1"),
            entry_3(9, 1),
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
        let killed = |node| line(0, node, LineKind::Crashed(CrashMode::Kill), "crashes: kill");
        let blackout =
            line(0, None, LineKind::Action(Action::Blackout(CrashMode::Kill)), "blackout");
        let lines = [started(0, 1), started(1, 1), blackout, killed(0), killed(1), started(1, 2)];
        let rows = build_rows(&lines, 2);
        let headlines: Vec<String> =
            headlines(&rows).iter().map(|(_, row)| row.headline()).collect();
        assert_eq!(headlines, ["all nodes: killed", "node 1: restarted"]);
        assert_eq!(rows[3].states, [MemberState::Down, MemberState::Follower]);
    }

    #[test]
    fn distinguishes_step_down_from_term_change() {
        let changes = [(Role::Leader, 2), (Role::Follower, 3), (Role::Follower, 4)];
        let rows = render(&changes.map(|(role, term)| {
            line(0, 0, LineKind::RoleChanged(role, Term(term)), &format!("= {role} t{term}"))
        }));
        assert_eq!(rows[0], "Milestone becomes leader of term 2|");
        assert_eq!(rows[1], "Milestone steps down; follower of term 3|");
        assert_eq!(rows[2], "Detail follower of term 4|");
    }
}
