//! Invariant `commit_rule`: a leader commits an entry only if it is from the leader's own term and
//! is durable on a quorum of the leader's latest configuration. Other nodes commit only what a
//! leader has committed.
//!
//! A voter counts only if the incarnation that this configuration records has persisted the entry.

use jraft_core::members::ConfigurationEntry;
use jraft_core::sim::NodeView;
use jraft_core::{LogId, LogIndex, PeerId, Term};

use super::confs::{find_voter_set_without_quorum, is_quorum};
use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// Checks the commit rule (`commit_rule`) by comparing each inspection of a node with the previous
/// one. `Facts` holds what the simulator has observed so far: each node's last state and disk, and
/// the committed entries.
pub struct CommitRule {
    /// For each leader, the last entry that reached a quorum of an earlier configuration while that
    /// was the latest one. The commit index can show this later: a leader commits and appends a
    /// configuration between two inspections, or its commit index waits for its own disk.
    reached_earlier_quorum: Vec<LogId>,
}

impl CommitRule {
    /// Creates the check for `nodes` nodes.
    pub fn new(nodes: usize) -> Self {
        Self { reached_earlier_quorum: vec![LogId::NONE; nodes] }
    }

    fn record_conf_change(&mut self, node: usize, view: &dyn NodeView, facts: &Facts) {
        let previous = &facts.nodes[node];
        if !previous.role.is_leader_like() || previous.conf.id == view.conf().id {
            return;
        }
        let uncommitted = previous.committed.next().0..=previous.last.index.0;
        let mut ids = uncommitted.map(|index| LogId::new(LogIndex(index), previous.term));
        let conf = &previous.conf;
        let has_quorum =
            |id: &LogId| is_quorum(conf, |peer| facts.has_member_persisted(conf, peer, *id));
        if let Some(id) = ids.rfind(has_quorum) {
            self.reached_earlier_quorum[node] = self.reached_earlier_quorum[node].max(id);
        }
    }

    /// Checks that `node` may commit `id` as the leader of `term`.
    fn check_leader(
        &self,
        node: usize,
        id: LogId,
        term: Term,
        view: &dyn NodeView,
        facts: &Facts,
    ) -> Verdict {
        // If the state is on disk, the commit index also waits for the leader's own disk. It can
        // then stop short of the entry that the quorum has persisted.
        let first_own = if facts.has_database {
            let mut indexes = (id.index.0..=view.last_log().index.0).map(LogIndex);
            indexes.find(|index| view.term_at(*index) == Some(term))
        } else {
            None
        };
        let id = first_own.map_or(id, |index| LogId::new(index, term));
        if id.term != term {
            return Err(format!(
                "commit_rule: leader {node} of term {term} committed {id} of another term by \
                 counting replicas"
            ));
        }
        if id <= self.reached_earlier_quorum[node] || !facts.guarantees_durability() {
            return Ok(());
        }
        check_quorum(node, id, view.conf(), facts)
    }
}

impl Check for CommitRule {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        let Observation::Inspected { node, view } = *observation else { return Ok(()) };
        self.record_conf_change(node, view, facts);
        let previous = &facts.nodes[node];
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
        check_committed_prefix(node, view, facts)?;

        // The leader-like roles are `Leader` and `Transferring` (a leader that is transferring
        // leadership).
        if view.role().is_leader_like() {
            self.check_leader(node, id, view.term(), view, facts)
        } else if previous.role.is_leader_like() {
            // The node committed and then stepped down between two inspections.
            self.check_leader(node, id, previous.term, view, facts)
        } else if facts.committed_at(committed).is_some() {
            Ok(())
        } else {
            Err(format!("commit_rule: node {node} committed {id}, which no leader has committed"))
        }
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

fn check_quorum(node: usize, id: LogId, conf: &ConfigurationEntry, facts: &Facts) -> Verdict {
    let has_entry = |peer: &PeerId| facts.has_member_persisted(conf, peer, id);
    let Some((count, voters)) = find_voter_set_without_quorum(conf, has_entry) else {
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

    use super::super::support::{FakeNode, World, assert_violates, conf, peer};
    use super::*;

    /// Returns a leader whose entries have the terms in `log`, with commit index `committed`.
    fn leader(term: u64, log: &[u64], committed: u64) -> FakeNode {
        FakeNode::new(Role::Leader, term, log).committed(committed)
    }

    /// Returns a three-node group in which nodes 0 and 2 have persisted entries with these terms.
    fn world(terms: &[u64]) -> World<CommitRule> {
        let world = World::new(CommitRule::new(3));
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
        world.replace_directory(1, /* incarnation */ 7);
        assert_violates(&world.inspect(0, &leader(3, &[1, 3], 2)), "commit_rule");
    }

    #[test]
    fn credits_entry_only_to_incarnation_that_persisted_it() {
        let commit = |recorded_incarnation| {
            let mut world = world(&[3]);
            world.replace_directory(2, /* incarnation */ 7);
            world.replace_directory(2, /* incarnation */ 8);
            world.persist_entries(2, &[3]);
            world.replace_directory(2, /* incarnation */ 9);
            let mut leader = leader(3, &[3], 1);
            leader.conf.record_incarnation(&peer(2), recorded_incarnation);
            world.inspect(0, &leader)
        };
        assert_violates(&commit(7), "commit_rule");
        commit(8).unwrap();
        assert_violates(&commit(9), "commit_rule");
    }

    #[test]
    fn counts_quorum_of_configuration_only_while_it_is_latest() {
        let mut world = world(&[3]);
        world.inspect(0, &leader(3, &[3, 3], 0)).unwrap();
        let joint = FakeNode { conf: conf(3, 3, &[0, 1, 2], &[0, 1]), ..leader(3, &[3, 3, 3], 0) };
        world.inspect(0, &joint).unwrap();
        world.persist_entries(0, &[3]);
        world.persist_entries(2, &[3]);
        world.inspect(0, &joint.clone().committed(1)).unwrap();
        assert_violates(&world.inspect(0, &joint.committed(2)), "commit_rule");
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
