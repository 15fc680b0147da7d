//! Invariants `progress` and `election_termination`: after faults end, entries are committed again
//! and elections terminate.
//!
//! Faults end in two phases. In the first, they end only for a quorum of the nodes, called the
//! healthy quorum. Clients keep submitting commands, and the check ignores the terms of the nodes
//! outside that quorum. Once the quorum has a stable leader, no other node may depose that leader.
//! In the second phase, faults end for all nodes.
//!
//! No commit is required while fewer than a quorum of voters are running. The first commit
//! (bootstrap) is required only while all voters are running. In the second phase, clients may be
//! idle, so no commit is required either while the leader has committed its whole log.
//!
//! To check that elections terminate, the number of new terms is limited. Counting starts only once
//! the last message sent during the faults has arrived. Until then, that message can delay later
//! ones on its connection, so a node may miss the leader's heartbeats and start legitimate
//! elections.

use jraft_core::status::Role;
use jraft_core::{LogId, LogIndex, PeerId, Term};
use jraft_spi::Cause;
use jraft_spi::message::RaftRequest;

use super::confs::is_quorum;
use super::facts::{Facts, NodeFacts};
use super::{Check, Observation, Verdict};

/// Maximum number of new terms after faults end.
const MAX_NEW_TERMS: u64 = 10;
/// Maximum number of election timeouts until the next commit, if all members have the same
/// priority.
const MAX_TIMEOUTS: u64 = 10;
/// Despite the name `PRIORITY_NEVER`, a member with priority 0 does campaign, but only after all
/// other members have had their turn and this many additional election rounds have passed. This
/// check allows two election timeouts per round.
const PRIORITY_0_EXTRA_ROUNDS: usize = 5;
/// How long a lost snapshot chunk delays a snapshot installation, in nanoseconds: the request times
/// out after 10 s and is retried 1 s later, as in SOFAJRaft. This also delays commits if the
/// installing node is needed for a quorum. A save that failed is retried within the same time.
const LOST_CHUNK_DELAY: u64 = 11_000_000_000;

/// The period during which the check has been waiting for the next commit.
struct Window {
    /// The start of the period, in nanoseconds.
    started_at: u64,
    /// The number of committed entries at the start of the period.
    initial_commit_count: usize,
    /// The term from which new terms are counted: the highest term at the time when the last
    /// message sent during the faults arrived.
    baseline_term: Term,
    /// In the first phase, the nodes of the healthy quorum. `None` in the second phase, in which
    /// all nodes are healthy.
    quorum: Option<Vec<usize>>,
    /// The highest term in the healthy quorum at the time when its leader became stable.
    stable_term: Option<Term>,
    /// Whether a running node has needed entries that the leader has already compacted, or has had
    /// to save a snapshot before it accepts entries.
    needs_snapshot: bool,
    /// The last time at which a leader had nothing to commit.
    leader_idle_at: u64,
}

/// Checks that commits resume (`progress`) and elections terminate (`election_termination`) after
/// faults end.
#[derive(Default)]
pub struct Progress {
    /// `None` while faults are being injected.
    window: Option<Window>,
}

impl Window {
    fn start(facts: &Facts, quorum: Option<&[usize]>) -> Self {
        Self {
            started_at: facts.now,
            initial_commit_count: facts.committed.len(),
            baseline_term: highest_term(facts, |_| true),
            quorum: quorum.map(<[usize]>::to_vec),
            stable_term: None,
            needs_snapshot: false,
            leader_idle_at: 0,
        }
    }

    /// Returns whether this is the first phase, and `node` belongs to the healthy quorum.
    fn is_in_quorum(&self, node: usize) -> bool {
        self.quorum.as_ref().is_some_and(|quorum| quorum.contains(&node))
    }

    /// Checks that elections terminate (`election_termination`). `is_backlog_delivered` is true
    /// once all messages sent during the faults have arrived.
    fn check_term(&mut self, node: usize, term: Term, is_backlog_delivered: bool) -> Verdict {
        if self.quorum.is_some() && !self.is_in_quorum(node) {
            return Ok(());
        }
        if !is_backlog_delivered {
            self.baseline_term = self.baseline_term.max(term);
        }
        if let Some(stable_term) = self.stable_term.filter(|stable_term| term > *stable_term) {
            let kind = "the stable leader was deposed";
            return Err(format!(
                "election_termination: {kind}: node {node} is in term {term}, was in {stable_term}"
            ));
        }
        if term.0 > self.baseline_term.0 + MAX_NEW_TERMS {
            let initial_term = self.baseline_term;
            return Err(format!(
                "election_termination: elections do not terminate: term {term}, was {initial_term} \
                 when faults ended"
            ));
        }
        Ok(())
    }
}

/// Returns whether `leader` may hand over for `cause`, although it belongs to the healthy quorum.
fn may_hand_over(leader: usize, cause: Cause, facts: &Facts) -> bool {
    match cause {
        // Another member of the quorum may be the only one that reaches the nodes outside it.
        Cause::PoorlyConnected => true,
        // A leader whose uplink becomes slower cannot know that the idle uplinks of the others did
        // too. Its successor has never seen a faster link, so it must stay.
        Cause::Slow => {
            facts.nodes[leader].leader_since.is_some_and(|since| since < facts.uplinks_limited_at)
        }
        _ => false,
    }
}

/// Returns the highest term among the selected nodes.
fn highest_term(facts: &Facts, include: impl Fn(usize) -> bool) -> Term {
    let nodes = facts.nodes.iter().enumerate().filter(|(node, _)| include(*node));
    nodes.map(|(_, node)| node.term).max().unwrap_or_default()
}

impl Check for Progress {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        match (observation, &mut self.window) {
            (Observation::ForcedConfiguration { .. } | Observation::FaultsResume, window) => {
                *window = None
            }
            (Observation::Healed, window) => {
                *window = Some(Window::start(facts, /* quorum */ None))
            }
            (Observation::HealthyQuorum { members }, window) => {
                *window = Some(Window::start(facts, Some(*members)))
            }
            // A leader outside the quorum may have a fault that makes it transfer its leadership.
            (Observation::Sends { node, request: RaftRequest::TimeoutNow(_) }, Some(window))
                if !window.is_in_quorum(*node) =>
            {
                window.stable_term = None;
            }
            (
                Observation::Sends { node, request: RaftRequest::TimeoutNow(request) },
                Some(window),
            ) if may_hand_over(*node, request.cause, facts) => {
                window.stable_term = None;
            }
            (Observation::StableLeader, Some(window)) => {
                window.stable_term = Some(highest_term(facts, |node| window.is_in_quorum(node)));
            }
            _ => {}
        }

        let (Observation::Inspected { node, view }, Some(window)) = (observation, &mut self.window)
        else {
            return Ok(());
        };
        // A leader that cannot compact its log transfers leadership on purpose.
        if view.role() == Role::Transferring && view.exceeds_log_share() {
            window.stable_term = None;
        }
        window.check_term(*node, view.term(), facts.now >= facts.last_delayed_arrival)?;

        let is_fully_committed =
            view.role().is_leader_like() && view.committed() == view.last_log().index;
        // In the first phase, clients keep submitting commands, so even a leader that has committed
        // its whole log must commit more.
        let may_be_idle = window.quorum.is_none() || facts.is_quiet;
        let is_commit_optional = !has_running_quorum(facts) || (is_fully_committed && may_be_idle);
        if is_commit_optional || facts.committed.len() > window.initial_commit_count {
            window.started_at = facts.now;
            window.initial_commit_count = facts.committed.len();
            window.needs_snapshot = false;
            return Ok(());
        }

        let waited = facts.now - window.started_at;
        let needs_compacted_entries =
            |node: &NodeFacts| node.up && node.last.index.next() < view.first_log_index();
        window.needs_snapshot |=
            view.role().is_leader_like() && facts.nodes.iter().any(needs_compacted_entries);
        window.needs_snapshot |= view.exceeds_log_share();
        let snapshot_delay = if window.needs_snapshot { LOST_CHUNK_DELAY } else { 0 };
        if is_fully_committed {
            window.leader_idle_at = facts.now;
        }
        // A single client may time out on each outsider in turn before it reaches the quorum.
        let quorum_size = window.quorum.as_ref().map_or(0, Vec::len);
        let outsiders = facts.nodes.len().saturating_sub(quorum_size) as u64;
        let idle_time = window.leader_idle_at.saturating_sub(window.started_at);
        let client_delay = idle_time.min(outsiders * CLIENT_TIMEOUT);
        if waited <= commit_timeout(facts) + snapshot_delay + client_delay {
            return Ok(());
        }
        let millis = waited / 1_000_000;
        Err(format!(
            "progress: no commit for {millis} ms after index {}: {}",
            window.initial_commit_count,
            describe_nodes(facts)
        ))
    }
}

/// Returns whether enough voters are running to commit an entry. Bootstrap needs all voters.
/// Afterwards a quorum is enough. Guarantee: "The group elects a leader and commits" assumes both.
fn has_running_quorum(facts: &Facts) -> bool {
    let is_up = |peer: &PeerId| facts.node_index(peer).is_some_and(|node| facts.nodes[node].up);
    let conf = facts.committed_conf(LogIndex(facts.committed.len() as u64));
    let is_bootstrap_blocked = facts.committed.is_empty() && !conf.conf.peers().iter().all(is_up);
    is_quorum(conf, is_up) && !is_bootstrap_blocked
}

/// The timeout of the clients in generated plans, in nanoseconds.
const CLIENT_TIMEOUT: u64 = 3_000_000_000;

/// Returns the maximum time until the next commit, in nanoseconds.
fn commit_timeout(facts: &Facts) -> u64 {
    let options = &facts.options;
    let timeout = options.election_timeout_ms + options.raft.max_election_delay_ms;
    // If a leader's last request to a follower was lost, the leader sends that follower nothing
    // more until the request times out.
    let request_timeout = options.rpc_default_timeout;
    (election_timeouts_until_commit(&facts.peers) * timeout + request_timeout) * 1_000_000
}

/// Returns the maximum number of election timeouts until a healthy quorum commits. Each additional
/// priority level adds two timeouts, so that its members can campaign twice.
pub fn election_timeouts_until_commit(peers: &[PeerId]) -> u64 {
    let mut priorities: Vec<i32> = peers.iter().map(PeerId::priority).collect();
    priorities.sort_unstable();
    priorities.dedup();
    let has_priority_0 = priorities.contains(&PeerId::PRIORITY_NEVER);
    let rounds = priorities.len() + if has_priority_0 { PRIORITY_0_EXTRA_ROUNDS } else { 0 };
    MAX_TIMEOUTS + 2 * (rounds as u64 - 1)
}

fn describe_nodes(facts: &Facts) -> String {
    let describe = |(number, node): (usize, &NodeFacts)| {
        let NodeFacts { role, term, last, committed, .. } = node;
        let role = if node.up { role.to_string() } else { "down".to_owned() };
        format!(
            "{number} {role} in term {term}, last {}@{}, committed {committed}",
            last.index, last.term
        )
    };
    facts.nodes.iter().enumerate().map(describe).collect::<Vec<_>>().join("; ")
}

/// Checks convergence (`progress`) at the end of a run, after clients have stopped and nodes have
/// caught up: there is one leader, and every running node has the same term, last entry and commit
/// index as that leader.
pub fn check_converged(facts: &Facts) -> Verdict {
    let running_nodes = || facts.nodes.iter().filter(|node| node.up);
    let state =
        |node: &NodeFacts| -> (Term, LogId, LogIndex) { (node.term, node.last, node.committed) };
    let mut leaders = running_nodes().filter(|node| node.role.is_leader_like());
    let (Some(leader), None) = (leaders.next(), leaders.next()) else {
        return Err(format!(
            "progress: expected exactly one leader at the end: {}",
            describe_nodes(facts)
        ));
    };
    let is_converged = leader.committed == leader.last.index
        && running_nodes().all(|node| state(node) == state(leader));
    if is_converged {
        Ok(())
    } else {
        Err(format!("progress: the nodes differ at the end: {}", describe_nodes(facts)))
    }
}

#[cfg(test)]
mod tests {

    use super::super::support::{FakeNode, World, assert_violates};
    use super::*;

    /// Returns a leader in term 3 whose log has nine entries, of which `committed` are committed.
    fn leader(committed: u64) -> FakeNode {
        FakeNode::new(Role::Leader, 3, &[3; 9]).committed(committed)
    }

    /// Returns a group with two of three nodes running, in which faults have just ended. The leader
    /// is in term 3, and the default options require a commit within 17,000 ms.
    fn healed_world() -> World<Progress> {
        let mut world = World::new(Progress::default());
        (0..2).for_each(|node| world.start(node).unwrap());
        world.advance_ms(100_000);
        world.inspect(0, &leader(1)).unwrap();
        world.observe(&Observation::Healed).unwrap();
        world
    }

    #[test]
    fn minority_need_not_commit() {
        let mut world = healed_world();
        world.observe(&Observation::Exited { node: 1 }).unwrap();
        world.advance_ms(17_001);
        world.inspect(0, &leader(1)).unwrap();
    }

    #[test]
    fn allows_slow_progress() {
        let mut world = healed_world();
        for committed in 2..6 {
            world.advance_ms(16_999);
            world.inspect(0, &leader(committed)).unwrap();
            world.inspect(0, &leader(committed)).unwrap();
        }
    }

    #[test]
    fn idle_leader_need_not_commit() {
        let mut world = healed_world();
        for _ in 0..3 {
            world.advance_ms(16_000);
            world.inspect(0, &leader(9)).unwrap();
            world.inspect(1, &FakeNode { role: Role::Follower, ..leader(8) }).unwrap();
        }
    }

    #[test]
    fn detects_stall_only_after_faults_end() {
        let mut world = World::new(Progress::default());
        world.advance_ms(100_000);
        world.inspect(0, &leader(1)).unwrap();
        let mut world = healed_world();
        world.advance_ms(17_001);
        assert_violates(&world.inspect(0, &leader(1)), "progress");
    }

    #[test]
    fn detects_endless_elections() {
        let mut world = healed_world();
        world.inspect(1, &FakeNode::new(Role::Candidate, 13, &[])).unwrap();
        assert_violates(
            &world.inspect(1, &FakeNode::new(Role::Candidate, 14, &[])),
            "election_termination",
        );
    }

    #[test]
    fn counts_terms_after_delayed_messages_arrive() {
        let mut world = healed_world();
        world.facts.last_delayed_arrival = world.facts.now + 4_000_000_000;
        world.advance_ms(3_999);
        world.inspect(1, &FakeNode::new(Role::Candidate, 20, &[])).unwrap();
        world.advance_ms(1);
        world.inspect(1, &FakeNode::new(Role::Candidate, 30, &[])).unwrap();
        assert_violates(
            &world.inspect(1, &FakeNode::new(Role::Candidate, 31, &[])),
            "election_termination",
        );
    }

    /// Returns a group in which nodes 0 and 1 are healthy and node 2 is not.
    fn healthy_quorum_world() -> World<Progress> {
        let mut world = World::new(Progress::default());
        (0..3).for_each(|node| world.start(node).unwrap());
        world.inspect(0, &leader(1)).unwrap();
        world.inspect(1, &FakeNode { role: Role::Follower, ..leader(1) }).unwrap();
        world.observe(&Observation::HealthyQuorum { members: &[0, 1] }).unwrap();
        world
    }

    #[test]
    fn healthy_quorum_must_commit_despite_idle_leader() {
        // In the first phase, the deadline applies even if the leader has committed its whole log.
        let mut world = healthy_quorum_world();
        world.advance_ms(16_999);
        (0..2).for_each(|_| world.inspect(0, &leader(9)).unwrap());
        // The client may first time out on the outsider.
        world.advance_ms(17_000 + 3000);
        world.inspect(0, &leader(9)).unwrap();
        world.advance_ms(1);
        assert_violates(&world.inspect(0, &leader(9)), "progress");
    }

    #[test]
    fn ignores_terms_outside_healthy_quorum() {
        let mut world = healthy_quorum_world();
        world.inspect(2, &FakeNode::new(Role::Candidate, 99, &[])).unwrap();
        world.inspect(1, &FakeNode::new(Role::Candidate, 13, &[])).unwrap();
        assert_violates(
            &world.inspect(1, &FakeNode::new(Role::Candidate, 14, &[])),
            "election_termination",
        );
    }

    #[test]
    fn detects_deposed_stable_leader() {
        let mut world = healthy_quorum_world();
        world.inspect(2, &FakeNode::new(Role::Candidate, 7, &[])).unwrap();
        world.observe(&Observation::StableLeader).unwrap();
        world.inspect(0, &leader(2)).unwrap();
        world.inspect(2, &FakeNode::new(Role::Candidate, 8, &[])).unwrap();
        assert_violates(
            &world.inspect(1, &FakeNode::new(Role::Follower, 4, &[3; 9])),
            "election_termination",
        );
        // When node 2 joins the healthy quorum, its higher term may legitimately depose the leader.
        world.observe(&Observation::HealthyQuorum { members: &[0, 1, 2] }).unwrap();
        world.inspect(1, &FakeNode::new(Role::Follower, 8, &[3; 9])).unwrap();
    }

    #[test]
    fn only_leader_whose_uplink_became_slower_may_hand_over_as_slow() {
        let mut world = healthy_quorum_world();
        assert!(!may_hand_over(0, Cause::Slow, &world.facts));
        world.advance_ms(1);
        world.facts.uplinks_limited_at = world.facts.now;
        assert!(may_hand_over(0, Cause::Slow, &world.facts));
        assert!(!may_hand_over(0, Cause::NoProgress, &world.facts));

        world.advance_ms(1);
        world.inspect(1, &FakeNode::new(Role::Leader, 4, &[3; 9])).unwrap();
        assert!(!may_hand_over(1, Cause::Slow, &world.facts));
    }

    #[test]
    fn convergence_requires_one_leader_and_equal_logs() {
        let mut world = World::new(Progress::default());
        let follower = FakeNode { role: Role::Follower, ..leader(9) };
        world.start(0).unwrap();
        world.start(1).unwrap();
        world.inspect(0, &leader(9)).unwrap();
        world.inspect(1, &follower).unwrap();
        check_converged(&world.facts).unwrap();
        world.inspect(1, &follower.committed(8)).unwrap_or_default();
        assert_violates(&check_converged(&world.facts), "progress");
        world.inspect(0, &FakeNode { role: Role::Follower, ..leader(9) }).unwrap();
        assert_violates(&check_converged(&world.facts), "progress");
    }
}
