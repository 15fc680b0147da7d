//! Script commands that advance the time or wait for a condition.

use std::time::Duration;

use jraft_core::LogIndex;
use jraft_core::status::Role;
use jraft_sim::net::links::{MessageFilter, MessageKind, RuleAction};
use jraft_sim::run::convergence::is_converged;

use super::interpreter::{CommandResult, Scenario};
use super::words::{Words, parse_duration_range};

/// The timeout of a command that does not specify one with a `within` argument.
pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);

const NO_OUTPUT: CommandResult = Ok(String::new());

impl Scenario {
    /// `run 500ms`, `run 0ms..500ms`: runs for a fixed or a random time.
    pub(super) fn run(&mut self, words: &mut Words<'_>) -> CommandResult {
        let (from, to) = parse_duration_range(words.word()?)?;
        let micros = self.rng.within(from.as_micros() as u64, to.as_micros() as u64);
        self.wait(Duration::from_micros(micros), |_| false);
        NO_OUTPUT
    }

    /// `until a leader`, `until a candidate term 3`, `until b down`, `until b last 7 within 3s`:
    /// waits until a node (here `a` or `b`) meets a condition. `last 7` means that its last log
    /// index is at least 7.
    pub(super) fn until(&mut self, words: &mut Words<'_>) -> CommandResult {
        let node = self.parse_node(words)?;
        let condition = words.word()?;
        let index = match condition {
            "last" | "committed" | "applied" => LogIndex(words.value()?),
            "down" | "up" | "leader" | "candidate" | "follower" | "failed" => LogIndex::ZERO,
            other => return Err(format!("unknown condition {other:?}")),
        };
        let term: Option<u64> =
            if words.take_keyword("term") { Some(words.value()?) } else { None };
        let timeout = words.timeout_or(DEFAULT_TIMEOUT)?;
        let is_reached = |scenario: &Self| {
            let Some(handle) = scenario.node(node) else {
                // The node is down only once its process has exited.
                return condition == "down" && scenario.world.executor.pid(node).is_none();
            };
            let status = handle.status();
            let meets_condition = match condition {
                "up" => true,
                "leader" => status.role == Role::Leader,
                "candidate" => status.role == Role::Candidate,
                "follower" => status.role == Role::Follower,
                "failed" => status.role == Role::Error,
                "last" => status.last_log.index >= index,
                "committed" => status.committed >= index,
                "applied" => status.applied >= index,
                _ => false,
            };
            meets_condition && term.is_none_or(|term| term == status.term.0)
        };
        if self.wait(timeout, is_reached) {
            return NO_OUTPUT;
        }
        Err(format!("condition not met within {timeout:?}: {}", self.world.describe()))
    }

    /// `until-converged`: waits until all nodes are up, have one leader, and have applied the same
    /// log. Prints `converged`, or the state of the nodes after a timeout.
    pub(super) fn until_converged(&mut self, words: &mut Words<'_>) -> CommandResult {
        let timeout = words.timeout_or(DEFAULT_TIMEOUT)?;
        if self.wait(timeout, |scenario| is_converged(&scenario.world, &scenario.world.groups[0])) {
            return Ok("converged".to_owned());
        }
        Ok(self.world.describe())
    }

    /// `elect a`: drops the vote and pre-vote requests of all other nodes until `a` is leader.
    pub(super) fn elect(&mut self, words: &mut Words<'_>) -> CommandResult {
        let node = self.parse_node(words)?;
        let from = (0..self.node_count()).filter(|&other| other != node).collect();
        let others = MessageFilter {
            from,
            kinds: vec![MessageKind::PreVote, MessageKind::Vote],
            ..MessageFilter::default()
        };
        let rule = (others, RuleAction::Drop);
        self.world.net.links.lock().rules.push(rule.clone());
        let is_elected = self.wait(DEFAULT_TIMEOUT, |scenario| scenario.leader() == Some(node));
        self.world.net.links.lock().rules.retain(|other| *other != rule);
        if is_elected {
            NO_OUTPUT
        } else {
            Err(format!("the node was not elected: {}", self.world.describe()))
        }
    }

    /// `leader as L among a b within 3s`: waits up to 3 s until node `a` or `b` is leader. Names
    /// the leader `L`, and the other nodes `F1`, `F2`, ... in order. All arguments are optional.
    pub(super) fn find_leader(&mut self, words: &mut Words<'_>) -> CommandResult {
        let name = if words.take_keyword("as") { Some(words.word()?) } else { None };
        let among = if words.take_keyword("among") { Some(self.parse_nodes(words)?) } else { None };
        let timeout = words.timeout_or(DEFAULT_TIMEOUT)?;
        let is_allowed = |node: &usize| among.as_ref().is_none_or(|among| among.contains(node));
        if !self.wait(timeout, |scenario| scenario.leader().filter(is_allowed).is_some()) {
            return Ok(format!("no leader within {timeout:?}"));
        }
        if let (Some(name), Some(leader)) = (name, self.leader()) {
            let others = (0..self.node_count()).filter(|&node| node != leader);
            for (number, node) in (1..).zip(others) {
                self.set_name(node, &format!("F{number}"));
            }
            self.set_name(leader, name);
        }
        Ok("one leader".to_owned())
    }

    /// `no-leader 3s`: runs for the given time and prints `no leader`. If a node is leader at any
    /// point, stops early and prints its name instead.
    pub(super) fn no_leader(&mut self, words: &mut Words<'_>) -> CommandResult {
        let time = words.duration()?;
        let is_leader = |scenario: &Self, node| {
            scenario.node(node).is_some_and(|handle| handle.status().role == Role::Leader)
        };
        let mut leader = None;
        self.wait(time, |scenario| {
            leader = (0..scenario.node_count()).find(|&node| is_leader(scenario, node));
            leader.is_some()
        });
        Ok(match leader {
            None => "no leader".to_owned(),
            Some(node) => format!("{} is leader", self.node_name(node)),
        })
    }
}
