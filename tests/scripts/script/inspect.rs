//! Script commands that assign names to nodes, and commands that print the state of nodes.

use jraft_core::LogIndex;
use jraft_core::sim::NodeView;
use jraft_core::status::NodeStatus;

use super::interpreter::{Baseline, CommandResult, Scenario};
use super::words::{Words, parse_kinds};

const NO_OUTPUT: CommandResult = Ok(String::new());

/// The columns of the `status` command. The first six are printed by default.
const COLUMNS: [&str; 8] =
    ["role", "term", "leader", "last", "committed", "applied", "members", "snapshot"];

impl Scenario {
    /// `name L as old`: assigns the additional name `old` to the node `L`.
    pub(super) fn bind_name(&mut self, words: &mut Words<'_>) -> CommandResult {
        let node = self.parse_node(words)?;
        words.expect("as")?;
        self.set_name(node, words.word()?);
        NO_OUTPUT
    }

    /// `pick 2 up as X Y`: chooses two random nodes, and names them `X` and `Y`. The optional `up`
    /// or `down` restricts the choice to running or stopped nodes.
    pub(super) fn pick(&mut self, words: &mut Words<'_>) -> CommandResult {
        let count: usize = words.value()?;
        let state = words.word_if(|word| word == "up" || word == "down");
        words.expect("as")?;
        let matches_state = |&node: &usize| match state {
            Some("up") => self.world.executor.pid(node).is_some(),
            Some(_) => self.world.executor.pid(node).is_none(),
            None => true,
        };
        let mut nodes: Vec<usize> = (0..self.node_count()).filter(matches_state).collect();
        if nodes.len() < count {
            return Err(format!("only {} nodes match", nodes.len()));
        }
        for _ in 0..count {
            let node = nodes.remove(self.rng.index(nodes.len()));
            self.set_name(node, words.word()?);
        }
        NO_OUTPUT
    }

    /// `status`, `status a b`, `status a role term`: prints one line per node. The optional
    /// arguments select the nodes and then the columns.
    pub(super) fn status(&mut self, words: &mut Words<'_>) -> CommandResult {
        let is_column = |word: &str| COLUMNS.contains(&word);
        let nodes = self.parse_nodes_with_names(words)?;
        let mut columns = Vec::new();
        while let Some(column) = words.word_if(is_column) {
            columns.push(column);
        }
        if columns.is_empty() {
            columns = COLUMNS[..6].to_vec();
        }
        let line = |(node, name): &(usize, String)| {
            let Some(handle) = self.node(*node) else { return format!("{name} down") };
            let status = handle.status();
            let parts = columns.iter().map(|column| self.format_column(column, &status));
            format!("{name} {}", parts.collect::<Vec<_>>().join(" "))
        };
        Ok(nodes.iter().map(line).collect::<Vec<_>>().join("\n"))
    }

    fn format_column(&self, column: &str, status: &NodeStatus) -> String {
        match column {
            "role" => status.role.to_string(),
            "term" => format!("term {}", status.term),
            "leader" => {
                let leader = status.leader.as_ref();
                let position = self.world.peers().iter().position(|peer| Some(peer) == leader);
                match position {
                    Some(node) => format!("of {}", self.node_name(node)),
                    None => "of none".to_owned(),
                }
            }
            "last" => format!("last {}@{}", status.last_log.index, status.last_log.term),
            "members" if status.conf.is_empty() => "no members".to_owned(),
            "members" => format!("members {}", status.conf),
            "snapshot" => format!("snapshot {}@{}", status.snapshot.index, status.snapshot.term),
            "committed" => format!("committed {}", status.committed),
            _ => format!("applied {}", status.applied),
        }
    }

    /// `log a b`: prints the term of each entry in the logs of the nodes `a` and `b`.
    pub(super) fn log(&mut self, words: &mut Words<'_>) -> CommandResult {
        let nodes = self.parse_nodes_with_names(words)?;
        let line = |(node, name): &(usize, String)| {
            let Some(handle) = self.node(*node) else { return format!("{name} down") };
            let terms = handle.inspect(|inspector| {
                let indexes = inspector.first_log_index().0..=inspector.last_log().index.0;
                indexes.filter_map(|index| inspector.term_at(LogIndex(index))).collect::<Vec<_>>()
            });
            format!("{name}: {}", format_terms(terms.into_iter().map(|term| term.0)))
        };
        Ok(nodes.iter().map(line).collect::<Vec<_>>().join("\n"))
    }

    /// `durable a b`: prints what the nodes `a` and `b` have persisted: the current term, the vote,
    /// and the term of each log entry.
    pub(super) fn durable(&mut self, words: &mut Words<'_>) -> CommandResult {
        let nodes = self.parse_nodes_with_names(words)?;
        let line = |(node, name): &(usize, String)| {
            let mut durability = self.world.groups[0].members[*node].durability.lock();
            let meta = durability.durable_meta();
            let vote = meta
                .voted_for
                .and_then(|peer| self.world.peers().iter().position(|other| *other == peer));
            let vote = vote.map_or_else(|| "none".to_owned(), |node| self.node_name(node));
            let log = format_terms(
                durability
                    .durable_log()
                    .fingerprints
                    .iter()
                    .map(|fingerprint| fingerprint.id.term.0),
            );
            format!("{name}: term {} vote for {vote}, log {log}", meta.term)
        };
        Ok(nodes.iter().map(line).collect::<Vec<_>>().join("\n"))
    }

    fn node_term(&self, node: usize) -> Option<u64> {
        Some(self.node(node)?.status().term.0)
    }

    /// `terms`: prints whether all running nodes have the same term.
    pub(super) fn terms(&mut self) -> CommandResult {
        let node_terms =
            (0..self.node_count()).filter_map(|node| Some((node, self.node_term(node)?)));
        let node_terms: Vec<_> = node_terms.collect();
        if node_terms.iter().all(|(_, term)| *term == node_terms[0].1) {
            return Ok("one term".to_owned());
        }
        let line = |&(node, term): &(usize, u64)| format!("{} term {term}", self.node_name(node));
        Ok(node_terms.iter().map(line).collect::<Vec<_>>().join("\n"))
    }

    /// `mark`: records the highest term and the network counters, as the baseline for the commands
    /// `term-change`, `requests` and `bytes`.
    pub(super) fn set_mark(&mut self) -> CommandResult {
        let term = (0..self.node_count()).filter_map(|node| self.node_term(node)).max();
        let stats = self.world.net.links.lock().stats;
        self.baseline = Baseline { term: term.unwrap_or_default(), stats };
        NO_OUTPUT
    }

    /// `term-change`: prints whether the highest term has increased since `mark`.
    pub(super) fn term_change(&mut self) -> CommandResult {
        let term = (0..self.node_count()).filter_map(|node| self.node_term(node)).max();
        let has_increased = term > Some(self.baseline.term);
        Ok(if has_increased { "term increased" } else { "term unchanged" }.to_owned())
    }

    /// `new-terms at-most 4`: compares the growth of the highest term since `mark` with a limit.
    pub(super) fn new_terms(&mut self, words: &mut Words<'_>) -> CommandResult {
        let term = (0..self.node_count()).filter_map(|node| self.node_term(node)).max();
        let count = term.unwrap_or_default().saturating_sub(self.baseline.term);
        compare_with_limit(words, count, "new terms")
    }

    /// `requests at-most 30`, `requests prevote,vote at-most 4`: compares the number of requests
    /// sent since `mark` with a limit. If request kinds are listed, only those are counted.
    pub(super) fn requests(&mut self, words: &mut Words<'_>) -> CommandResult {
        let (current, baseline) = (self.world.net.links.lock().stats, self.baseline.stats);
        let selected_kinds =
            words.word_if(|word| word != "at-most").map(parse_kinds).transpose()?;
        let kind_indexes = (0..current.requests.len()).filter(|&kind| {
            selected_kinds.as_ref().is_none_or(|selected_kinds| {
                selected_kinds.iter().any(|&selected| selected as usize == kind)
            })
        });
        let count = kind_indexes.map(|kind| current.requests[kind] - baseline.requests[kind]).sum();
        compare_with_limit(words, count, "requests")
    }

    /// `bytes at-most 50000`: compares the bytes of entries sent since `mark` with a limit.
    pub(super) fn bytes(&mut self, words: &mut Words<'_>) -> CommandResult {
        let current = self.world.net.links.lock().stats.entry_bytes;
        compare_with_limit(words, current - self.baseline.stats.entry_bytes, "bytes")
    }
}

/// Parses `at-most N` and compares `count` with `N`. The output shows `count` only if it exceeds
/// the limit, so that the output of a passing script does not depend on the seed.
fn compare_with_limit(words: &mut Words<'_>, count: u64, unit: &str) -> CommandResult {
    words.expect("at-most")?;
    let max: u64 = words.value()?;
    Ok(if count <= max { format!("at most {max} {unit}") } else { format!("{count} {unit}") })
}

/// Formats terms as `1 1 2`. Five or more equal terms in a row are abbreviated: `1x50` stands for
/// 50 entries of term 1.
fn format_terms(terms: impl Iterator<Item = u64>) -> String {
    let mut runs: Vec<(u64, usize)> = Vec::new();
    for term in terms {
        match runs.last_mut().filter(|(last, _)| *last == term) {
            Some((_, count)) => *count += 1,
            None => runs.push((term, 1)),
        }
    }
    let format_run = |(term, count): (u64, usize)| match count {
        0..=4 => vec![term.to_string(); count].join(" "),
        _ => format!("{term}x{count}"),
    };
    match runs.is_empty() {
        true => "empty".to_owned(),
        false => runs.into_iter().map(format_run).collect::<Vec<_>>().join(" "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abbreviates_long_runs_of_terms() {
        let format = |terms: &[u64]| format_terms(terms.iter().copied());
        assert_eq!(format(&[]), "empty");
        assert_eq!(format(&[1, 1, 2]), "1 1 2");
        assert_eq!(format(&[1, 3, 3, 3, 3, 3, 4]), "1 3x5 4");
    }
}
