//! Invariant `match_index`: a leader's match index and next index for each peer are consistent with
//! each other, and with the log on that peer's disk.

use jraft_core::sim::{NodeView, PeerProgress};
use jraft_core::{LogId, LogIndex, PeerId, Term};

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// A leader's progress for one peer at the last inspection.
struct PeerState {
    id: PeerId,
    /// The peer's index among the simulated nodes, or `None` if no node has this ID.
    node_index: Option<usize>,
    matched: LogIndex,
    /// `None` until the first check of this peer.
    next: Option<LogIndex>,
}

#[derive(Default)]
struct Leadership {
    term: Term,
    /// The peers, in the order in which `NodeView::for_each_peer` visits them.
    peers: Vec<PeerState>,
}

/// Checks a leader's match and next indexes (`match_index`).
pub struct Replication {
    /// For each node, the indexes that were seen when it was last inspected as a leader.
    leaderships: Vec<Leadership>,
}

impl Replication {
    /// Creates the check for `nodes` nodes.
    pub fn new(nodes: usize) -> Self {
        Self { leaderships: (0..nodes).map(|_| Leadership::default()).collect() }
    }

    /// Checks every peer of the leader `node`. `view` is that node's current state, and `facts` is
    /// what the checks know about the whole group, including the contents of each disk.
    fn inspect(&mut self, node: usize, view: &dyn NodeView, facts: &Facts) -> Verdict {
        let leadership = &mut self.leaderships[node];
        if leadership.term != view.term() {
            *leadership = Leadership { term: view.term(), peers: Vec::new() };
        }

        let mut position = 0;
        let mut verdict = Ok(());
        view.for_each_peer(&mut |progress| {
            if verdict.is_err() {
                return;
            }
            let state = leadership.peer_state(position, progress.peer, facts);
            position += 1;
            if state.matched != progress.matched || state.next != Some(progress.next) {
                verdict = check_progress(state, &progress, view, facts).map_err(|violation| {
                    format!("match_index: leader {node} of term {}: {violation}", view.term())
                });
                state.matched = progress.matched;
                state.next = Some(progress.next);
            }
        });
        leadership.peers.truncate(position);
        verdict
    }
}

impl Leadership {
    /// Returns the recorded state of peer `id`, and makes it the element at `position`. If the peer
    /// is found further along the list, the peers between `position` and its old place have left
    /// the group, and are dropped.
    fn peer_state(&mut self, position: usize, id: &PeerId, facts: &Facts) -> &mut PeerState {
        let offset = self.peers[position..].iter().position(|known| known.id == *id);
        match offset {
            Some(skipped) => drop(self.peers.drain(position..position + skipped)),
            None => {
                let state = PeerState {
                    id: id.clone(),
                    node_index: facts.node_index(id),
                    matched: LogIndex::ZERO,
                    next: None,
                };
                self.peers.insert(position, state);
            }
        }
        &mut self.peers[position]
    }
}

fn check_progress(
    previous: &PeerState,
    progress: &PeerProgress<'_>,
    view: &dyn NodeView,
    facts: &Facts,
) -> Verdict {
    let matched = progress.matched;
    let next = progress.next;
    let last = view.last_log().index;
    if matched >= next || next > last.next() {
        return Err(format!(
            "{} has match index {matched} and next index {next}, but the last index is {last}",
            progress.peer
        ));
    }
    let Some(peer) = previous.node_index else {
        return Err(format!("{} is an unknown peer", progress.peer));
    };
    if previous.matched == matched {
        return Ok(());
    }
    let is_member = view.conf().contains(progress.peer) || view.conf().is_learner(progress.peer);
    if matched == LogIndex::ZERO && !is_member {
        // The peer was removed and is being added again. It has a new replicator, whose match index
        // starts at 0.
        return Ok(());
    }
    if matched < previous.matched {
        if follows_data_loss(peer, leader_entry(previous.matched, view, facts), matched, facts) {
            return Ok(());
        }
        return Err(format!(
            "the match index of {} decreased from {} to {matched}",
            progress.peer, previous.matched
        ));
    }

    // The peer need not have an uncommitted entry if a newer leader may have replaced it, or any
    // entry if the run combines power failures with disabled fsync.
    let may_be_replaced = facts.durable_meta_term(peer) > view.term() && matched > view.committed();
    if may_be_replaced || !facts.guarantees_durability() {
        return Ok(());
    }
    let leader_term = leader_entry(matched, view, facts).map(|id| id.term);
    // A leader also replicates to an incarnation that awaits readmission. `commit_rule` checks
    // which one it counts.
    let has_entry =
        |term| facts.has_persisted(peer, /* incarnation */ None, LogId::new(matched, term));
    if leader_term.is_some_and(has_entry) {
        return Ok(());
    }
    let peer_term = facts.durable_term_at(peer, matched);
    Err(format!(
        "{} has match index {matched} with term {leader_term:?}, but its durable entry at \
         that index has term {peer_term:?}",
        progress.peer
    ))
}

/// Returns the leader's entry at `index`. If it is compacted, it is the committed one.
fn leader_entry(index: LogIndex, view: &dyn NodeView, facts: &Facts) -> Option<LogId> {
    match view.term_at(index) {
        Some(term) => Some(LogId::new(index, term)),
        None => facts.committed_at(index).map(|entry| entry.id),
    }
}

/// Returns whether a fault explains that the match index of `peer` has decreased from the entry
/// `previous` to `matched`: the disk has lost that entry, or the leader starts again with another
/// incarnation. Guarantee: such a member "is repaired without an operator".
fn follows_data_loss(
    peer: usize,
    previous: Option<LogId>,
    matched: LogIndex,
    facts: &Facts,
) -> bool {
    let mut disk = facts.nodes[peer].durability.lock();
    let has_lost_entry = !disk.archived_logs().is_empty()
        && previous.is_some_and(|id| !facts.holds_durably(&mut disk, id));
    has_lost_entry || matched == LogIndex::ZERO && disk.has_changed_incarnation()
}

impl Check for Replication {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        match observation {
            Observation::Started { node } => self.leaderships[*node] = Leadership::default(),
            Observation::Inspected { node, view } if view.role().is_leader_like() => {
                return self.inspect(*node, *view, facts);
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;

    use super::super::support::{FakeNode, World, assert_violates, conf};
    use super::*;

    /// Returns a leader in term 3 whose entries have the terms 1, 3 and 3. `matched` and `next` are
    /// its match index and next index for node 1.
    fn leader(matched: u64, next: u64) -> FakeNode {
        FakeNode::new(Role::Leader, 3, &[1, 3, 3]).with_peer(1, matched, next)
    }

    /// Returns a world in which node 1 is in term 3 and has persisted the first two entries of
    /// `leader`.
    fn world() -> World<Replication> {
        let world = World::new(Replication::new(3));
        world.persist_entries(1, &[1, 3]);
        world.persist_meta(1, /* term */ 3, /* vote */ None);
        world
    }

    #[test]
    fn allows_peer_to_catch_up() {
        let mut world = world();
        for (matched, next) in [(0, 4), (0, 2), (1, 2), (2, 3), (2, 4)] {
            world.inspect(0, &leader(matched, next)).unwrap();
        }
        world.start(0).unwrap();
        world.inspect(0, &leader(0, 4)).unwrap();
    }

    #[test]
    fn detects_inconsistent_indexes() {
        for (matched, next) in [(2, 2), (0, 0), (1, 5)] {
            assert_violates(&world().inspect(0, &leader(matched, next)), "match_index");
        }
    }

    #[test]
    fn detects_decreasing_or_wrong_match_index() {
        let mut decreasing = world();
        decreasing.inspect(0, &leader(2, 3)).unwrap();
        assert_violates(&decreasing.inspect(0, &leader(1, 3)), "match_index");
        assert_violates(&world().inspect(0, &leader(3, 4)), "match_index");
        let conflicting_leader = FakeNode { log: vec![1, 2, 3], ..leader(2, 3) };
        assert_violates(&world().inspect(0, &conflicting_leader), "match_index");
    }

    #[test]
    fn resets_state_of_readded_peer() {
        let mut world = world();
        let with_both_peers = leader(2, 3).with_peer(2, 0, 4);
        world.inspect(0, &with_both_peers).unwrap();
        world.inspect(0, &FakeNode::new(Role::Leader, 3, &[1, 3, 3]).with_peer(2, 0, 1)).unwrap();
        world.inspect(0, &with_both_peers).unwrap();
        let conf = conf(
            /* index */ 3,
            /* term */ 3,
            /* voters */ &[0, 2],
            /* old */ &[],
        );
        world.inspect(0, &FakeNode { conf, ..leader(0, 4) }).unwrap();
    }

    #[test]
    fn data_loss_allows_only_decrease_of_match_index() {
        let after_loss = |matched| {
            let mut world = world();
            world.replace_directory(1, /* incarnation */ 7);
            // This acknowledgement was in flight.
            world.inspect(0, &leader(2, 4)).unwrap();
            world.inspect(0, &leader(matched, 4))
        };
        after_loss(0).unwrap();
        after_loss(1).unwrap();
        assert_violates(&after_loss(3), "match_index");
    }

    #[test]
    fn newer_term_may_replace_only_uncommitted_entry() {
        let with_commit_index = |committed| {
            let mut world = world();
            world.persist_meta(1, /* term */ 4, /* vote */ None);
            world.inspect(0, &leader(3, 4).committed(committed))
        };
        with_commit_index(2).unwrap();
        assert_violates(&with_commit_index(3), "match_index");
    }
}
