//! Invariant `commit_rule`: a leader commits an entry only if it is from the leader's own term and
//! is durable on a quorum of the configuration in effect at that entry. Other nodes commit only
//! what a leader has committed.

use jraft_core::sim::NodeView;
use jraft_core::{LogId, LogIndex, PeerId, Term};

use super::confs::find_voter_set_without_quorum;
use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// Checks the commit rule (`commit_rule`) by comparing each inspection of a node with the previous
/// one. `Facts` holds what the simulator has observed so far: each node's last state and disk, and
/// the committed entries.
pub struct CommitRule;

impl Check for CommitRule {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        let Observation::Inspected { node, view } = observation else { return Ok(()) };
        let previous = &facts.nodes[*node];
        let committed = view.committed();
        if committed <= previous.committed {
            return Ok(());
        }
        let Some(term) = view.term_at(committed) else {
            return Err(format!(
                "commit_rule: node {node} committed {committed}, which is not in its log"
            ));
        };
        let id = LogId::new(committed, term);
        check_committed_prefix(*node, *view, facts)?;

        // The leader-like roles are `Leader` and `Transferring` (a leader that is transferring
        // leadership).
        let leader_term = if view.role().is_leader_like() {
            view.term()
        } else if previous.role.is_leader_like() {
            // The node committed and then stepped down between two inspections.
            previous.term
        } else if facts.committed_at(committed).is_some() {
            return Ok(());
        } else {
            return Err(format!(
                "commit_rule: node {node} committed {id}, which no leader has committed"
            ));
        };

        // If the state is on disk, the commit index also waits for the leader's own disk. It can
        // then stop short of the entry that the quorum has persisted.
        let first_own = if facts.is_on_disk {
            let mut indexes = (committed.0..=view.last_log().index.0).map(LogIndex);
            indexes.find(|index| view.term_at(*index) == Some(leader_term))
        } else {
            None
        };
        let id = first_own.map_or(id, |index| LogId::new(index, leader_term));
        check_quorum(*node, id, leader_term, *view, facts)
    }
}

/// Checks that the node's committed entries equal the entries known to be committed. By log
/// matching (`log_matching`), it suffices to compare the last index that both sequences contain.
fn check_committed_prefix(node: usize, view: &dyn NodeView, facts: &Facts) -> Verdict {
    let prefix_len = (view.committed().0 as usize).min(facts.committed.len());
    let Some(entry) = prefix_len.checked_sub(1).map(|position| facts.committed[position].id) else {
        return Ok(());
    };
    match view.term_at(entry.index) {
        Some(term) if term == entry.term => Ok(()),
        other => Err(format!(
            "commit_rule: node {node} committed an entry of term {other:?} in place of {entry}"
        )),
    }
}

fn check_quorum(
    node: usize,
    id: LogId,
    leader_term: Term,
    view: &dyn NodeView,
    facts: &Facts,
) -> Verdict {
    if id.term != leader_term {
        return Err(format!(
            "commit_rule: leader {node} of term {leader_term} committed {id} of another term by \
             counting replicas"
        ));
    }
    // `counts_as_durable` is also true if durability cannot be required of the node, for example
    // because it lost its data.
    let has_entry = |peer: &PeerId| {
        facts.node_index(peer).is_some_and(|node| facts.counts_as_durable(node, id))
    };
    let Some((count, voters)) =
        find_voter_set_without_quorum(facts.conf_at(view, id.index), has_entry)
    else {
        return Ok(());
    };
    let disk = facts.nodes[node].durability.lock().describe();
    Err(format!(
        "commit_rule: leader {node} committed {id}, durable on only {count} of {voters}; its own \
         disk: {disk}"
    ))
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;

    use super::super::support::{FakeNode, World, assert_violates};
    use super::*;

    /// Returns a leader whose entries have the terms in `log`, with commit index `committed`.
    fn leader(term: u64, log: &[u64], committed: u64) -> FakeNode {
        FakeNode::new(Role::Leader, term, log).committed(committed)
    }

    /// Returns a three-node group in which nodes 0 and 2 have persisted entries with these terms.
    fn world(terms: &[u64]) -> World<CommitRule> {
        let world = World::new(CommitRule);
        world.persist_entries(0, terms);
        world.persist_entries(2, terms);
        world
    }

    #[test]
    fn allows_commit_by_quorum() {
        let mut world = world(&[1, 3]);
        world.inspect(0, &leader(3, &[1, 3, 3], 0)).unwrap();
        world.inspect(0, &leader(3, &[1, 3, 3], 2)).unwrap();
        world.inspect(1, &FakeNode::new(Role::Follower, 3, &[1, 3]).committed(2)).unwrap();
    }

    #[test]
    fn allows_commit_just_before_step_down() {
        let mut world = world(&[1, 3]);
        world.inspect(0, &leader(3, &[1, 3, 3], 0)).unwrap();
        world.inspect(0, &FakeNode::new(Role::Error, 3, &[1, 3]).committed(2)).unwrap();
    }

    #[test]
    fn detects_commit_by_minority() {
        let mut world = world(&[1]);
        world.persist_entries(0, &[3]);
        assert_violates(&world.inspect(0, &leader(3, &[1, 3], 2)), "commit_rule");
        // A node that lost its data may have stored the entry earlier, so the check counts it.
        world.facts.nodes[1].lost_data = true;
        world.inspect(0, &leader(3, &[1, 3], 2)).unwrap();
    }

    #[test]
    fn detects_old_term_commit_and_early_follower_commit() {
        assert_violates(&world(&[1, 2]).inspect(0, &leader(3, &[1, 2], 2)), "commit_rule");
        let follower = FakeNode::new(Role::Follower, 3, &[1, 3]).committed(2);
        assert_violates(&world(&[1, 3]).inspect(1, &follower), "commit_rule");
    }

    #[test]
    fn detects_conflicting_commits() {
        let mut world = world(&[1, 3]);
        world.inspect(0, &leader(3, &[1, 3], 2)).unwrap();
        let follower = FakeNode::new(Role::Follower, 4, &[1, 2]).committed(2);
        assert_violates(&world.inspect(1, &follower), "commit_rule");
    }
}
