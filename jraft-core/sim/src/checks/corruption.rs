//! Invariants `detected_corruption` and `readmission`: a node that has lost entries to a corrupt
//! file detects the loss, and does not vote until a leader has repaired the node.

use jraft_core::sim::NodeView;
use jraft_core::{LogId, Term};
use jraft_spi::message::{RaftRequest, RaftResponse, RequestVoteRequest, RequestVoteResponse};

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// Checks that corruption is never silent (`detected_corruption`), and that a node that has lost
/// data does not vote (`readmission`).
pub struct Corruption {
    nodes: Vec<NodeHistory>,
}

/// What was durable on a disk when it was corrupted.
#[derive(Clone, Copy)]
struct DurableState {
    last: LogId,
    incarnation: u64,
}

#[derive(Clone, Default)]
struct NodeHistory {
    /// Set from the corruption until the node has started again.
    before_corruption: Option<DurableState>,
    /// Whether the node has generated an incarnation after a loss, which its configuration does not
    /// contain yet.
    is_incarnation_unrecorded: bool,
    /// Whether the node has been inspected since it last started.
    was_inspected: bool,
}

impl Corruption {
    /// Creates the check for `nodes` nodes.
    pub fn new(nodes: usize) -> Self {
        Self { nodes: vec![NodeHistory::default(); nodes] }
    }

    fn on_corrupted(&mut self, node: usize, facts: &Facts) {
        let mut disk = facts.nodes[node].durability.lock();
        let index = disk.durable_last_index();
        let last = LogId::new(index, disk.durable_term_at(index).unwrap_or_default());
        let incarnation = disk.durable_meta().incarnation;
        self.nodes[node].before_corruption = Some(DurableState { last, incarnation });
    }

    fn inspect(&mut self, node: usize, view: &dyn NodeView, facts: &Facts) -> Verdict {
        let history = &mut self.nodes[node];
        if !history.was_inspected {
            history.was_inspected = true;
            let meta = facts.durable_meta(node);
            history.is_incarnation_unrecorded |= meta.lost_data;
            // A node with nothing left starts as on a new disk.
            let is_empty = meta.term == Term::ZERO && view.last_log() == LogId::NONE;
            if let Some(DurableState { last, incarnation: old_incarnation }) =
                history.before_corruption.take()
                && view.last_log() < last
                && facts.guarantees_durability()
                && !((meta.lost_data || is_empty) && meta.incarnation != old_incarnation)
            {
                return Err(format!(
                    "detected_corruption: node {node} lost {last} to corruption, but started with \
                     {meta:?}"
                ));
            }
        }

        // A second loss generates yet another incarnation, so use the latest.
        if history.is_incarnation_unrecorded {
            let recorded = view.conf().incarnation(&facts.peers[node]);
            history.is_incarnation_unrecorded =
                recorded != Some(facts.durable_meta(node).incarnation);
        }
        Ok(())
    }

    /// Checks a vote request that `node` has sent or granted.
    fn check_vote(&self, node: usize, request: &RequestVoteRequest, facts: &Facts) -> Verdict {
        if !self.nodes[node].is_incarnation_unrecorded {
            return Ok(());
        }
        // Guarantee: such a member "votes only for a candidate whose log has its readmission",
        // unless an operator has forced a configuration. The fields of the request that claim
        // either come from the code under test, so they are not used.
        let candidate = facts.node_index(&request.server);
        let is_forced =
            candidate.is_some_and(|candidate| facts.is_forced(&facts.nodes[candidate].conf));
        let has_readmission = candidate != Some(node)
            && facts.confs.is_recorded_up_to(
                request.last_log,
                &facts.peers[node],
                facts.incarnation(node),
            );
        if is_forced || has_readmission {
            return Ok(());
        }
        Err(format!("readmission: node {node} has lost data, but supports {}", request.server))
    }
}

impl Check for Corruption {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        match observation {
            Observation::Corrupted { node } => self.on_corrupted(*node, facts),
            Observation::Wiped { node } => self.nodes[*node] = NodeHistory::default(),
            Observation::Started { node } => self.nodes[*node].was_inspected = false,
            Observation::Inspected { node, view } => return self.inspect(*node, *view, facts),
            Observation::Sends { node, request: RaftRequest::RequestVote(request) }
            | Observation::Responds {
                node,
                request: RaftRequest::RequestVote(request),
                response: RaftResponse::RequestVote(RequestVoteResponse { granted: true, .. }),
                ..
            } => return self.check_vote(*node, request, facts),
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;
    use jraft_core::storage::RaftMeta;

    use super::super::support::{
        FakeNode, World, assert_violates, conf, id, peer, vote, vote_response,
    };
    use super::*;

    const NEW_INCARNATION: u64 = 7;

    /// Corrupts the disk of node 0, which has two entries, and starts the node.
    fn corrupted_world(persists_loss: bool) -> World<Corruption> {
        let mut world = World::new(Corruption::new(3));
        world.persist_entries(0, &[1, 1]);
        world.observe(&Observation::Corrupted { node: 0 }).unwrap();
        world.start(0).unwrap();
        if persists_loss {
            let mut meta = RaftMeta::new(Term(1), None);
            (meta.lost_data, meta.incarnation) = (true, NEW_INCARNATION);
            let mut disk = world.facts.nodes[0].durability.lock();
            disk.on_meta_written(&meta);
            disk.on_log_synced(/* op */ 1, &Ok(()));
        }
        world
    }

    #[test]
    fn detects_silent_loss() {
        let node = |log| FakeNode::new(Role::Follower, 1, log);
        corrupted_world(false).inspect(0, &node(&[1, 1])).unwrap();
        corrupted_world(true).inspect(0, &node(&[1])).unwrap();
        assert_violates(&corrupted_world(false).inspect(0, &node(&[1])), "detected_corruption");
    }

    #[test]
    fn detects_vote_before_repair() {
        let mut world = corrupted_world(true);
        let mut node = FakeNode::new(Role::Follower, 1, &[1]);
        world.inspect(0, &node).unwrap();
        let request =
            vote(/* candidate */ 1, /* term */ 2, (1, 1), /* pre_vote */ false);
        world.responds(0, &request, &vote_response(2, false)).unwrap();
        assert_violates(&world.responds(0, &request, &vote_response(2, true)), "readmission");
        assert_violates(&world.sends(0, &vote(0, 2, (1, 1), true)), "readmission");
        let mut readmission = conf(2, 1, &[0, 1, 2], &[1, 2]);
        readmission.record_incarnation(&peer(0), NEW_INCARNATION);
        world.facts.confs.record(&readmission);
        for (last_index, is_valid) in [(1, false), (2, true)] {
            let RaftRequest::RequestVote(mut vote) = request.clone() else { unreachable!() };
            vote.last_log = id(last_index, 1);
            vote.voter_incarnation = Some(NEW_INCARNATION);
            vote.needs_all_votes = true;
            let verdict =
                world.responds(0, &RaftRequest::RequestVote(vote), &vote_response(2, true));
            assert_eq!(verdict.is_ok(), is_valid, "{verdict:?}");
        }
        node.conf.record_incarnation(&peer(0), NEW_INCARNATION);
        world.inspect(0, &node).unwrap();
        world.responds(0, &request, &vote_response(2, true)).unwrap();
    }
}
