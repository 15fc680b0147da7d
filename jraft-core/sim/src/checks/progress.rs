//! I-27 and I-28: when the faults are over, entries are committed again, and elections come to an end.
//!
//! The faults end in two steps. First they end for a majority, the core: clients work on, and the terms of the other nodes do not
//! count. When the core has a stable leader, no other node may replace it. Then the faults end for all nodes.
//!
//! Nothing has to be committed while the leader has committed its whole log, since clients may be idle, or while no majority
//! runs. The first entry needs all. Terms count from the arrival of the last message that was sent during the faults. Until then that message may hold
//! up its connection, and the node behind it hears no leader.

use jraft_core::PeerId;
use jraft_core::storage::{LogId, LogIndex, Term};

use super::confs::is_majority;
use super::facts::{Facts, NodeFacts};
use super::{Check, Seen, Verdict};

/// How many more terms may begin after the faults.
const TERMS: u64 = 10;
/// How many election timeouts may pass until the next entry is committed, if all members may stand in each.
const TIMEOUTS: u64 = 10;
/// So many of them a member of priority 0 leaves to others when all of those had their turn.
const PATIENCE: usize = 5;
/// How long a lost snapshot chunk delays an install, in nanoseconds: its request times out after
/// 10 s and is retried 1 s later, as in SOFAJRaft. The quorum may depend on that install.
const CHUNK_RETRY: u64 = 11_000_000_000;

/// The time since the last entry was committed.
struct Since {
    at: u64,
    /// How many entries were committed then.
    committed: usize,
    /// The newest term when the last message from before the end of the faults had arrived.
    term: Term,
    /// The nodes that have no faults any more; empty if that is all of them.
    core: Vec<usize>,
    /// The newest term of the core when it had a stable leader.
    calm: Option<Term>,
    /// Whether a running node has needed entries that the leader has compacted.
    needs_snapshot: bool,
}

/// See the [module](self).
#[derive(Default)]
pub struct Progress(Option<Since>);

impl Since {
    fn now(facts: &Facts, core: &[usize]) -> Self {
        Self {
            at: facts.now,
            committed: facts.committed.len(),
            term: newest(facts, |_| true),
            core: core.to_vec(),
            calm: None,
            needs_snapshot: false,
        }
    }

    /// I-28.
    fn judge_term(&mut self, node: usize, term: Term, is_quiet: bool) -> Verdict {
        if !self.core.is_empty() && !self.core.contains(&node) {
            return Ok(());
        }
        if !is_quiet {
            self.term = self.term.max(term);
        }
        if let Some(calm) = self.calm.filter(|calm| term > *calm) {
            let what = "a leader is deposed that all had followed";
            return Err(format!("I-28: {what}: node {node} is in term {term}, was in {calm}"));
        }
        if term.0 > self.term.0 + TERMS {
            let was = self.term;
            return Err(format!("I-28: no end of elections: term {term}, after the faults {was}"));
        }
        Ok(())
    }
}

/// The newest term of some nodes.
fn newest(facts: &Facts, of: impl Fn(usize) -> bool) -> Term {
    let nodes = facts.nodes.iter().enumerate().filter(|(node, _)| of(*node));
    nodes.map(|(_, node)| node.term).max().unwrap_or_default()
}

impl Check for Progress {
    fn see(&mut self, seen: &Seen<'_>, facts: &Facts) -> Verdict {
        match (seen, &mut self.0) {
            (Seen::GoesOn, since) => *since = None,
            (Seen::Healed, since) => *since = Some(Since::now(facts, &[])),
            (Seen::Core { members }, since) => *since = Some(Since::now(facts, members)),
            (Seen::Calm, Some(since)) => {
                since.calm = Some(newest(facts, |node| since.core.contains(&node)));
            }
            _ => {}
        }
        let (Seen::Looked { node, inside }, Some(since)) = (seen, &mut self.0) else {
            return Ok(());
        };
        since.judge_term(*node, inside.term(), facts.now >= facts.quiet_at)?;
        let is_up = |peer: &PeerId| facts.node_of(peer).is_some_and(|node| facts.nodes[node].up);
        let newest = facts.committed_conf(LogIndex(facts.committed.len() as u64));
        // To found a group needs all of its voters, and a majority is enough later.
        let founds = facts.committed.is_empty() && !newest.conf.peers().iter().all(is_up);
        let majority = is_majority(newest, is_up) && !founds;
        let satisfied =
            inside.role().is_leader_like() && inside.committed() == inside.last_log().index;
        let idle = !majority || satisfied && since.core.is_empty();
        if idle || facts.committed.len() > since.committed {
            (since.at, since.committed) = (facts.now, facts.committed.len());
            since.needs_snapshot = false;
            return Ok(());
        }
        let waited = facts.now - since.at;
        let lacks_prefix =
            |node: &NodeFacts| node.up && node.last.index.next() < inside.first_log();
        since.needs_snapshot |=
            inside.role().is_leader_like() && facts.nodes.iter().any(lacks_prefix);
        if waited <= patience(facts) + if since.needs_snapshot { CHUNK_RETRY } else { 0 } {
            return Ok(());
        }
        let millis = waited / 1_000_000;
        Err(format!(
            "I-27: nothing is committed for {millis} ms behind {}: {}",
            since.committed,
            picture(facts)
        ))
    }
}

/// How long it may take until the next entry is committed, in nanoseconds.
fn patience(facts: &Facts) -> u64 {
    let options = &facts.options;
    let timeout = options.election_timeout_ms + options.raft.max_election_delay_ms;
    // A leader whose last request got lost sends nothing more to that node until the request has timed out.
    let request = options.rpc.rpc_default_timeout;
    (timeouts(&facts.peers) * timeout + request) * 1_000_000
}

/// How many election timeouts may pass until a healthy majority commits an entry. Each member must have had two turns to stand.
pub fn timeouts(peers: &[PeerId]) -> u64 {
    let mut priorities: Vec<i32> = peers.iter().map(PeerId::priority).collect();
    priorities.sort_unstable();
    priorities.dedup();
    let has_last = priorities.contains(&PeerId::PRIORITY_NEVER);
    let turns = priorities.len() + if has_last { PATIENCE } else { 0 };
    TIMEOUTS + 2 * (turns as u64 - 1)
}

fn picture(facts: &Facts) -> String {
    let node = |(number, node): (usize, &NodeFacts)| {
        let (role, term, last, committed) = (node.role, node.term, node.last, node.committed);
        let role = if node.up { role.to_string() } else { "down".to_owned() };
        format!(
            "{number} {role} of {term}, last {}@{}, committed {committed}",
            last.index, last.term
        )
    };
    facts.nodes.iter().enumerate().map(node).collect::<Vec<_>>().join("; ")
}

/// I-27 at the end of a run, when clients have stopped and all nodes had time to catch up: there is one leader, and all running
/// nodes have the same term, log and commit index as the leader.
///
/// # Errors
/// What differs.
pub fn settled(facts: &Facts) -> Verdict {
    let up = || facts.nodes.iter().filter(|node| node.up);
    let state =
        |node: &NodeFacts| -> (Term, LogId, LogIndex) { (node.term, node.last, node.committed) };
    let mut leaders = up().filter(|node| node.role.is_leader_like());
    let (Some(leader), None) = (leaders.next(), leaders.next()) else {
        return Err(format!("I-27: not one leader at the end: {}", picture(facts)));
    };
    let all =
        leader.committed == leader.last.index && up().all(|node| state(node) == state(leader));
    if all { Ok(()) } else { Err(format!("I-27: not equal at the end: {}", picture(facts))) }
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;

    use super::super::support::{Fake, World, assert_breaks};
    use super::*;

    fn leader(committed: u64) -> Fake {
        Fake::new(Role::Leader, 3, &[3; 9]).committed(committed)
    }

    fn healed() -> World<Progress> {
        let mut world = World::new(Progress::default());
        (0..2).for_each(|node| world.start(node).unwrap());
        world.wait(100_000);
        world.look(0, &leader(1)).unwrap();
        world.see(&Seen::Healed).unwrap();
        world
    }

    #[test]
    fn a_minority_owes_nothing() {
        let mut world = healed();
        world.see(&Seen::Died { node: 1 }).unwrap();
        world.wait(17_001);
        world.look(0, &leader(1)).unwrap();
    }

    #[test]
    fn slow_progress_is_progress() {
        let mut world = healed();
        for committed in 2..6 {
            world.wait(16_999);
            world.look(0, &leader(committed)).unwrap();
            world.look(0, &leader(committed)).unwrap();
        }
    }

    #[test]
    fn an_idle_leader_owes_nothing() {
        let mut world = healed();
        for _ in 0..3 {
            world.wait(16_000);
            world.look(0, &leader(9)).unwrap();
            world.look(1, &Fake { role: Role::Follower, ..leader(8) }).unwrap();
        }
    }

    #[test]
    fn standing_still_is_found_but_only_after_the_faults() {
        let mut world = World::new(Progress::default());
        world.wait(100_000);
        world.look(0, &leader(1)).unwrap();
        let mut world = healed();
        world.wait(17_001);
        assert_breaks(&world.look(0, &leader(1)), "I-27");
    }

    #[test]
    fn endless_elections_are_found() {
        let mut world = healed();
        world.look(1, &Fake::new(Role::Candidate, 13, &[])).unwrap();
        assert_breaks(&world.look(1, &Fake::new(Role::Candidate, 14, &[])), "I-28");
    }

    #[test]
    fn elections_are_counted_once_all_messages_of_before_have_arrived() {
        let mut world = healed();
        world.facts.quiet_at = world.facts.now + 4_000_000_000;
        world.wait(3_999);
        world.look(1, &Fake::new(Role::Candidate, 20, &[])).unwrap();
        world.wait(1);
        world.look(1, &Fake::new(Role::Candidate, 30, &[])).unwrap();
        assert_breaks(&world.look(1, &Fake::new(Role::Candidate, 31, &[])), "I-28");
    }

    /// Nodes 0 and 1 are well, 2 is not.
    fn core() -> World<Progress> {
        let mut world = World::new(Progress::default());
        (0..3).for_each(|node| world.start(node).unwrap());
        world.look(0, &leader(1)).unwrap();
        world.look(1, &Fake { role: Role::Follower, ..leader(1) }).unwrap();
        world.see(&Seen::Core { members: &[0, 1] }).unwrap();
        world
    }

    #[test]
    fn a_core_owes_progress_even_under_an_idle_leader() {
        let mut world = core();
        world.wait(16_999);
        (0..2).for_each(|_| world.look(0, &leader(9)).unwrap());
        world.wait(17_000);
        world.look(0, &leader(9)).unwrap();
        world.wait(1);
        assert_breaks(&world.look(0, &leader(9)), "I-27");
    }

    #[test]
    fn terms_outside_of_the_core_are_their_own_affair() {
        let mut world = core();
        world.look(2, &Fake::new(Role::Candidate, 99, &[])).unwrap();
        world.look(1, &Fake::new(Role::Candidate, 13, &[])).unwrap();
        assert_breaks(&world.look(1, &Fake::new(Role::Candidate, 14, &[])), "I-28");
    }

    #[test]
    fn the_leader_of_a_calm_core_is_deposed_by_nobody() {
        let mut world = core();
        world.look(2, &Fake::new(Role::Candidate, 7, &[])).unwrap();
        world.see(&Seen::Calm).unwrap();
        world.look(0, &leader(2)).unwrap();
        world.look(2, &Fake::new(Role::Candidate, 8, &[])).unwrap();
        assert_breaks(&world.look(1, &Fake::new(Role::Follower, 4, &[3; 9])), "I-28");
        // A node that comes back may bring a newer term.
        world.see(&Seen::Core { members: &[0, 1, 2] }).unwrap();
        world.look(1, &Fake::new(Role::Follower, 8, &[3; 9])).unwrap();
    }

    #[test]
    fn an_end_has_one_leader_and_equal_logs() {
        let mut world = World::new(Progress::default());
        let follower = Fake { role: Role::Follower, ..leader(9) };
        world.start(0).unwrap();
        world.start(1).unwrap();
        world.look(0, &leader(9)).unwrap();
        world.look(1, &follower).unwrap();
        settled(&world.facts).unwrap();
        world.look(1, &follower.committed(8)).unwrap_or_default();
        assert_breaks(&settled(&world.facts), "I-27");
        world.look(0, &Fake { role: Role::Follower, ..leader(9) }).unwrap();
        assert_breaks(&settled(&world.facts), "I-27");
    }
}
