//! Checks invariants `monotonic_state` and `index_order`: a node's term and commit index never
//! decrease, and its commit index lies between its applied index and its last log index.
//!
//! A restart resets the commit index. It may also lower the term, but only if the higher term was
//! not yet durable and the node neither voted nor acknowledged entries in it.

use jraft_core::sim::NodeView;
use jraft_core::{LogIndex, Term};
use jraft_spi::message::{RaftRequest, RaftResponse};

use super::facts::Facts;
use super::{Check, Observation, Verdict};

#[derive(Clone, Default)]
struct NodeHistory {
    /// Whether the node has been inspected since it last started.
    was_inspected_since_start: bool,
    /// The highest term in which the node voted or accepted an AppendEntries, across restarts.
    acknowledged_term: Term,
    /// The incarnation on the disk when it was corrupted, until the node has started again.
    corrupted_incarnation: Option<u64>,
}

/// Checks that the term and commit index never decrease (`monotonic_state`), and the order of log
/// indexes (`index_order`).
pub struct Order {
    nodes: Vec<NodeHistory>,
}

impl Order {
    /// Creates the check for `nodes` nodes.
    pub fn new(nodes: usize) -> Self {
        Self { nodes: vec![NodeHistory::default(); nodes] }
    }

    fn inspect(&mut self, node: usize, view: &dyn NodeView, facts: &Facts) -> Verdict {
        let previous = &facts.nodes[node]; // As of the previous inspection.
        let history = &mut self.nodes[node];
        // Guarantee: corruption "is harmless, is detected as a data loss, or gives an error". Only
        // the new incarnation that follows a detected loss may start with a lower term.
        if !history.was_inspected_since_start
            && history
                .corrupted_incarnation
                .take()
                .is_some_and(|old| old != facts.incarnation(node))
        {
            history.acknowledged_term = Term::ZERO;
        }
        let min_term = if history.was_inspected_since_start {
            previous.term
        } else {
            previous.durability.lock().durable_meta_term().max(history.acknowledged_term)
        };
        history.was_inspected_since_start = true;

        let term = view.term();
        let committed = view.committed();
        if term < min_term {
            return Err(format!(
                "monotonic_state: the term of node {node} decreased from {min_term} to {term}"
            ));
        }
        if committed < previous.committed {
            let previous_commit = previous.committed;
            return Err(format!(
                "monotonic_state: the commit index of node {node} decreased from {previous_commit} \
                 to {committed}"
            ));
        }
        check_index_order(node, view)
    }

    /// Records that `node` voted or accepted an AppendEntries in `term`.
    fn acknowledge(&mut self, node: usize, term: Term) {
        let acknowledged_term = &mut self.nodes[node].acknowledged_term;
        *acknowledged_term = term.max(*acknowledged_term);
    }
}

fn check_index_order(node: usize, view: &dyn NodeView) -> Verdict {
    let first = view.first_log_index();
    let last = view.last_log();
    let committed = view.committed();
    if committed > last.index {
        return Err(format!(
            "index_order: node {node} committed {committed}, but its log ends at {last}"
        ));
    }
    if first == LogIndex::ZERO || first > last.index.next() || first > committed.next() {
        return Err(format!(
            "index_order: node {node} has first index {first}, commit index {committed} and last \
             entry {last}"
        ));
    }
    if last.term > view.term() {
        return Err(format!(
            "index_order: node {node} is in term {}, but its last entry {last} has a higher term",
            view.term()
        ));
    }
    Ok(())
}

impl Check for Order {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        match observation {
            Observation::Inspected { node, view } => return self.inspect(*node, *view, facts),
            Observation::Started { node } => self.nodes[*node].was_inspected_since_start = false,
            // The term belongs to the directory. `crash_recovery` checks that of one that returns.
            Observation::Wiped { node } => self.nodes[*node] = NodeHistory::default(),
            Observation::Corrupted { node } => {
                self.nodes[*node]
                    .corrupted_incarnation
                    .get_or_insert_with(|| facts.incarnation(*node));
            }
            Observation::Sends { node, request: RaftRequest::RequestVote(request) }
                if !request.pre_vote =>
            {
                self.acknowledge(*node, request.term);
            }
            Observation::Responds {
                node,
                request: RaftRequest::RequestVote(request),
                response,
                ..
            } => {
                let is_granted =
                    matches!(response, RaftResponse::RequestVote(vote) if vote.granted);
                if is_granted && !request.pre_vote {
                    self.acknowledge(*node, request.term);
                }
            }
            Observation::Responds {
                node, response: RaftResponse::AppendEntries(response), ..
            } if response.success => {
                self.acknowledge(*node, response.term);
            }
            Observation::Applies { node, fingerprint, .. }
                if self.nodes[*node].was_inspected_since_start
                    && fingerprint.id.index > facts.nodes[*node].committed =>
            {
                let applied = fingerprint.id.index;
                let committed = facts.nodes[*node].committed;
                return Err(format!(
                    "index_order: node {node} applied {applied} beyond its commit index {committed}"
                ));
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;

    use super::super::support::{
        FakeNode, World, append, append_response, assert_violates, fingerprint,
    };
    use super::*;

    /// Returns a follower. `log` holds the term of each entry, starting at index 1.
    fn follower(term: u64, log: &[u64], committed: u64) -> FakeNode {
        FakeNode::new(Role::Follower, term, log).committed(committed)
    }

    #[test]
    fn allows_increasing_values_and_restart() {
        let mut world = World::new(Order::new(3));
        world.start(0).unwrap();
        world.inspect(0, &follower(2, &[1, 2], 1)).unwrap();
        world
            .observe(&Observation::Applies {
                node: 0,
                fingerprint: fingerprint(
                    /* index */ 1, /* term */ 1, /* data */ "x",
                ),
                state_hash: 1,
            })
            .unwrap();
        world.inspect(0, &follower(5, &[1, 2, 3], 3)).unwrap();
        world.persist_meta(/* node */ 0, /* term */ 4, /* vote */ None);
        world.start(0).unwrap();
        world.inspect(0, &follower(4, &[1, 2, 3], 0)).unwrap();
    }

    #[test]
    fn detects_decreasing_values() {
        let world = || {
            let mut world = World::new(Order::new(3));
            world.inspect(0, &follower(3, &[1, 2], 2)).unwrap();
            world
        };
        assert_violates(&world().inspect(0, &follower(2, &[1, 2], 2)), "monotonic_state");
        assert_violates(&world().inspect(0, &follower(3, &[1, 2], 1)), "monotonic_state");
    }

    #[test]
    fn acknowledged_term_must_survive_restart() {
        let mut world = World::new(Order::new(3));
        world.inspect(0, &follower(3, &[1], 0)).unwrap();
        // Node 0 accepts a heartbeat from node 1 in term 3, and then restarts.
        world.responds(0, &append(1, 3, (1, 1), &[]), &append_response(3)).unwrap();
        world.start(0).unwrap();
        assert_violates(&world.inspect(0, &follower(2, &[1], 0)), "monotonic_state");
    }

    #[test]
    fn detects_misordered_indexes() {
        let mut world = World::new(Order::new(3));
        // The commit index is beyond the end of the log.
        assert_violates(&world.inspect(0, &follower(3, &[1, 2], 3)), "index_order");
        // The last entry has a higher term than the node.
        assert_violates(&world.inspect(0, &follower(1, &[1, 2], 0)), "index_order");
        // The first index leaves a gap after the last entry.
        let compacted = FakeNode { first: 4, ..follower(3, &[1, 2], 2) };
        assert_violates(&world.inspect(0, &compacted), "index_order");
        // An uncommitted entry is applied.
        world.inspect(1, &follower(3, &[1, 2], 1)).unwrap();
        let observation =
            Observation::Applies { node: 1, fingerprint: fingerprint(2, 2, "x"), state_hash: 1 };
        assert_violates(&world.observe(&observation), "index_order");
    }
}
