//! The story of a run: its events in the words of people, in rows that members share.

use std::collections::{BTreeMap, BTreeSet};

use crate::sim::observer::columns::Line;
use crate::sim::plan::Action;

/// What an event is to people.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A message, or a line of the log.
    Detail,
    /// A member starts, or has another role.
    Event,
    /// A member applies a command.
    Command,
    /// A new leader, for example: people look for such events first.
    Turn,
    /// A fault, or its end.
    Fault,
    /// Where the rule breaks.
    Broken,
}

/// One or more events that belong together.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    /// Nanoseconds of the first event.
    pub(crate) at: u64,
    pub(crate) kind: Kind,
    /// What concerns all members.
    pub(crate) whole: Option<String>,
    /// What each member does.
    pub(crate) cells: Vec<Option<String>>,
    /// How each member is: empty for a follower, or `leads`, `stands`, `down`.
    pub(crate) roles: Vec<&'static str>,
}

impl Row {
    /// What happened, in one line: `node 1: becomes leader of term 3`.
    pub(crate) fn headline(&self) -> String {
        if let Some(whole) = &self.whole {
            // The whole rule stands above all headlines.
            let is_broken = self.kind == Kind::Broken;
            return if is_broken { "the rule is broken".to_owned() } else { whole.clone() };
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

/// The rows of a run with so many members.
pub(crate) fn tell(lines: &[Line], members: usize) -> Vec<Row> {
    let mut teller = Teller {
        rows: Vec::new(),
        roles: vec!["down"; members],
        open: BTreeMap::new(),
        applied: BTreeSet::new(),
        catches_up: None,
    };
    lines.iter().for_each(|line| teller.take(line));
    teller.rows
}

/// The last rows that people look for first: leaders, faults, and which member broke the rule.
pub(crate) fn headlines(rows: &[Row]) -> Vec<(usize, &Row)> {
    let has_culprit = rows.iter().any(|row| row.kind == Kind::Broken && row.whole.is_none());
    let is_one = |row: &Row| match row.kind {
        Kind::Turn | Kind::Fault => true,
        Kind::Broken => row.whole.is_none() || !has_culprit,
        Kind::Detail | Kind::Event | Kind::Command => false,
    };
    let all: Vec<_> = rows.iter().enumerate().filter(|(_, row)| is_one(row)).collect();
    all[all.len().saturating_sub(HEADLINES)..].to_vec()
}

/// So many headlines are shown. The rows below them have everything.
const HEADLINES: usize = 20;

struct Teller<'a> {
    rows: Vec<Row>,
    roles: Vec<&'static str>,
    /// Rows that other members may share, by what they say. An event of another kind closes them: it came between.
    open: BTreeMap<&'a str, usize>,
    applied: BTreeSet<&'a str>,
    /// The row of a member that applies what others have applied before, and the first such entry.
    catches_up: Option<(usize, String)>,
}

impl<'a> Teller<'a> {
    fn take(&mut self, line: &'a Line) {
        let Some(node) = line.node else {
            let (mut kind, text) = told_of_all(&line.text);
            // A group without faults need not hear that they end.
            if line.text == HEALED && self.rows.iter().all(|row| row.kind != Kind::Fault) {
                kind = Kind::Detail;
            }
            return self.push(line.at, kind, Err(text));
        };
        let (kind, text, role) = told_of_one(&line.text, self.roles[node]);
        if let Some(role) = role {
            self.roles[node] = role;
        }
        if kind == Kind::Detail {
            return self.push(line.at, kind, Ok((node, text)));
        }
        if let Some(row) = self.open.get(&line.text[..]).map(|&row| &mut self.rows[row])
            && row.cells[node].is_none()
        {
            let late = (line.at - row.at) as f64 / 1e6;
            row.cells[node] =
                Some(if kind == Kind::Command { format!("+{late:.1} ms") } else { text });
            row.roles[node] = self.roles[node];
            return;
        }
        if kind != Kind::Command {
            self.open.clear();
        }
        // A restarted member applies again what the others have applied before.
        let is_known = kind == Kind::Command && !self.applied.insert(&line.text);
        let entry = text.split(':').next().filter(|_| is_known);
        match entry {
            Some(entry) => self.catch_up(line.at, node, entry),
            None => {
                self.catches_up = None;
                self.open.insert(&line.text, self.rows.len());
                self.push(line.at, kind, Ok((node, text)));
            }
        }
    }

    /// One row tells all entries that a member applies in a row.
    fn catch_up(&mut self, at: u64, node: usize, entry: &str) {
        if let Some((row, first)) = &self.catches_up
            && let Some(cell) = &mut self.rows[*row].cells[node]
        {
            let last = entry.trim_start_matches("entry ");
            *cell = format!("applies entries {first} to {last}");
            return;
        }
        let first = entry.trim_start_matches("entry ").to_owned();
        self.catches_up = Some((self.rows.len(), first));
        self.push(at, Kind::Event, Ok((node, format!("applies {entry}"))));
    }

    fn push(&mut self, at: u64, kind: Kind, text: Result<(usize, String), String>) {
        let mut cells = vec![None; self.roles.len()];
        let whole = match text {
            Ok((node, text)) => {
                cells[node] = Some(text);
                None
            }
            Err(whole) => Some(whole),
        };
        if whole.is_some() && kind != Kind::Detail {
            self.open.clear();
            self.catches_up = None;
        }
        self.rows.push(Row { at, kind, whole, cells, roles: self.roles.clone() });
    }
}

/// From here on all is well.
const HEALED: &str = "all faults healed";

/// Actions of the plan, and how the run ends.
fn told_of_all(text: &str) -> (Kind, String) {
    let Ok(action) = text.parse::<Action>() else {
        return match text {
            HEALED => (Kind::Turn, "all faults end, and all nodes run".to_owned()),
            _ => (Kind::Broken, text.to_owned()),
        };
    };
    match action {
        // The column of the node tells when it dies or starts.
        Action::Crash(..)
        | Action::CrashAt(..)
        | Action::CrashAtOp(..)
        | Action::Boot(_)
        | Action::Stop(_)
        | Action::Blackout(_) => (Kind::Detail, text.to_owned()),
        Action::Isolate(node) => (Kind::Fault, format!("node {node} is cut off from the others")),
        Action::Heal => (Kind::Fault, "the network is whole again".to_owned()),
        Action::Pause(node, micros) => {
            (Kind::Fault, format!("the process of node {node} is paused for {} ms", micros / 1000))
        }
        Action::Transfer(node) => {
            (Kind::Turn, format!("the leader is asked to hand over to node {node}"))
        }
        Action::AdvanceToWakeup => {
            (Kind::Turn, "all clocks jump to the next `wake_at`, if there is one".to_owned())
        }
        _ => (Kind::Fault, format!("fault: {text}")),
    }
}

/// How the events begin that only few people want to see.
const DETAILS: [&str; 10] = [
    "\"", "-> ", "ack ", "nack ", "vote ", "prevote ", "install ", "index ", "responds", "members ",
];

/// What a member does, and its role from now on if it is another one.
fn told_of_one(text: &str, role: &str) -> (Kind, String, Option<&'static str>) {
    let same = text.to_owned();
    if let Some(new) = text.strip_prefix("= ") {
        return told_of_role(new, role);
    }
    match text.split([' ', ':', ',']).next().unwrap_or_default() {
        "entry" => (Kind::Command, same, None),
        "violation" => (Kind::Broken, same, None),
        "loads" => (Kind::Turn, text.replacen("loads the snapshot", "snapshot loaded,", 1), None),
        "cannot" => (Kind::Fault, same, Some("down")),
        // The simulator ends a process that cannot start.
        "crashes" if role == "down" => (Kind::Detail, same, None),
        "starts" if text.ends_with(" process 1") => (Kind::Event, "started".to_owned(), Some("")),
        "starts" => (Kind::Turn, "started again".to_owned(), Some("")),
        "shuts" => (Kind::Event, same, Some("down")),
        "crashes" => {
            let text = match text {
                "crashes: kill" => "killed",
                "crashes: power" => "power lost",
                _ => "power lost during a write",
            };
            (Kind::Fault, text.to_owned(), Some("down"))
        }
        _ if DETAILS.iter().any(|begin| text.starts_with(begin)) => (Kind::Detail, same, None),
        _ => (Kind::Event, same, None),
    }
}

/// `LEADER t3`.
fn told_of_role(new: &str, before: &str) -> (Kind, String, Option<&'static str>) {
    let (name, term) = new.rsplit_once(" t").unwrap_or((new, "0"));
    let name = name.to_lowercase();
    match &name[..] {
        "leader" => (Kind::Turn, format!("becomes leader of term {term}"), Some("leads")),
        "transferring leader" => (Kind::Event, "hands over".to_owned(), Some("leads")),
        "candidate" => (Kind::Event, format!("becomes candidate of term {term}"), Some("stands")),
        "follower" if before == "leads" => {
            (Kind::Turn, format!("leads no more; follower of term {term}"), Some(""))
        }
        "follower" if before == "stands" => {
            (Kind::Event, format!("follower of term {term}"), Some(""))
        }
        // The term of a follower follows from that of its leader.
        "follower" => (Kind::Detail, format!("{name} of term {term}"), Some("")),
        "not started" => (Kind::Detail, "reads its disk".to_owned(), Some("")),
        _ => (Kind::Event, name, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(lines: &[(u64, Option<usize>, &str)]) -> Vec<String> {
        let line = |&(ms, node, text): &(u64, Option<usize>, &str)| Line {
            at: ms * 1_000_000,
            node,
            text: text.to_owned(),
        };
        let lines: Vec<Line> = lines.iter().map(line).collect();
        let row = |row: &Row| {
            let cells: Vec<&str> =
                row.cells.iter().map(|cell| cell.as_deref().unwrap_or("")).collect();
            format!("{:?} {}", row.kind, row.whole.clone().unwrap_or_else(|| cells.join("|")))
        };
        tell(&lines, 2).iter().map(row).collect()
    }

    #[test]
    fn members_that_do_the_same_share_a_row_unless_something_else_came_between() {
        let (first, second) = ("entry 2: 7 → true", "entry 3: 8 → true");
        let rows = told(&[
            (0, Some(0), "starts, process 1"),
            (0, Some(1), "starts, process 1"),
            (5, Some(0), first),
            (6, Some(0), second),
            (7, Some(1), first),
            (8, None, "isolate 1"),
            (9, Some(1), second),
        ]);
        let wanted = [
            "Event started|started",
            "Command entry 2: 7 → true|+2.0 ms",
            "Command entry 3: 8 → true|",
            "Fault node 1 is cut off from the others",
            "Event |applies entry 3",
        ];
        assert_eq!(rows, wanted);
    }

    #[test]
    fn a_crash_stands_in_the_column_of_its_node_and_colours_it() {
        let lines = [
            (Some(0), "starts, process 1"),
            (Some(1), "starts, process 1"),
            (None, "blackout kill"),
            (Some(0), "crashes: kill"),
            (Some(1), "crashes: kill"),
            (Some(1), "starts, process 2"),
        ];
        let lines = lines.map(|(node, text)| Line { at: 0, node, text: text.to_owned() });
        let rows = tell(&lines, 2);
        let headlines: Vec<String> =
            headlines(&rows).iter().map(|(_, row)| row.headline()).collect();
        assert_eq!(headlines, ["all nodes: killed", "node 1: started again"]);
        assert_eq!(rows[3].roles, ["down", ""]);
    }

    #[test]
    fn an_old_leader_is_told_from_other_followers() {
        let rows = told(&[
            (0, Some(0), "= LEADER t2"),
            (1, Some(0), "= FOLLOWER t3"),
            (2, Some(0), "= FOLLOWER t4"),
        ]);
        assert_eq!(rows[0], "Turn becomes leader of term 2|");
        assert_eq!(rows[1], "Turn leads no more; follower of term 3|");
        assert_eq!(rows[2], "Detail follower of term 4|");
    }
}
