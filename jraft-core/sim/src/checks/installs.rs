//! I-36: a leader does not send a second snapshot to a node that has installed one, as long as it hears that node.
//!
//! It must keep what the node needs next. It need not if the plan limits how much it keeps for one node.

use std::collections::BTreeMap;

use jraft_core::rpc::message::{InstallSnapshotRequest, RaftRequest, RaftResponse};
use jraft_core::storage::{LogId, Term};

use super::facts::Facts;
use super::look::Look;
use super::{Check, Seen, Verdict};

/// A leader has sent a node a snapshot.
struct Install {
    term: Term,
    last: LogId,
    /// When the leader heard the node last.
    heard: u64,
    /// The node has installed it, and the leader knows.
    done: bool,
}

/// See the [module](self). By leader and follower. Only as long as the leader hears the node.
#[derive(Default)]
pub struct Installs(BTreeMap<(usize, usize), Install>);

/// What a leader keeps for a node at least, in bytes, if this check counts.
const KEPT: u64 = 16 << 20;

impl Installs {
    fn answered(
        &mut self,
        node: usize,
        request: &RaftRequest,
        answer: &RaftResponse,
        facts: &Facts,
    ) {
        let (peer, term, last) = match request {
            RaftRequest::InstallSnapshot(install) => {
                (&install.peer, install.term, Some(install.last.id))
            }
            RaftRequest::AppendEntries(append) => (&append.peer, append.term, None),
            _ => return,
        };
        let Some(peer) = facts.node_of(peer) else { return };
        self.forget_silent(node, peer, facts);
        if let Some(known) = self.0.get_mut(&(node, peer)).filter(|known| known.term == term) {
            known.heard = facts.now;
            let took = matches!(answer, RaftResponse::InstallSnapshot(answer) if answer.success);
            known.done |= took && last == Some(known.last);
        }
    }

    /// A leader need not keep anything for a node that does not answer.
    fn forget_silent(&mut self, node: usize, peer: usize, facts: &Facts) {
        let patience = facts.options.election_timeout_ms * 1_000_000;
        let jumped = facts.nodes[node].jumped_at.unwrap_or_default();
        self.0.retain(|key, known| {
            *key != (node, peer) || facts.now - known.heard <= patience && jumped <= known.heard
        });
    }

    /// Nor for a node that is no member for a while.
    fn forget_removed(&mut self, node: usize, inside: &dyn Look, facts: &Facts) {
        let mut members = Vec::new();
        inside.each_peer(&mut |to| members.extend(facts.node_of(to.peer)));
        self.0.retain(|(leader, peer), _| *leader != node || members.contains(peer));
    }

    fn sends(&mut self, node: usize, install: &InstallSnapshotRequest, facts: &Facts) -> Verdict {
        let (term, last) = (install.term, install.last.id);
        let Some(peer) = facts.node_of(&install.peer) else { return Ok(()) };
        self.forget_silent(node, peer, facts);
        let new = Install { term, last, heard: facts.now, done: false };
        let Some(old) = self.0.insert((node, peer), new) else { return Ok(()) };
        let counts = facts.options.raft.log_retention_for_peer_bytes >= KEPT;
        if !old.done || old.term != term || !counts || facts.nodes[peer].forgetful {
            return Ok(());
        }
        let old = old.last;
        Err(format!(
            "I-36: leader {node} sends {peer} a snapshot up to {last}, after one up to {old}"
        ))
    }
}

impl Check for Installs {
    fn see(&mut self, seen: &Seen<'_>, facts: &Facts) -> Verdict {
        match seen {
            Seen::Looked { node, inside } if !self.0.is_empty() => {
                self.forget_removed(*node, *inside, facts);
            }
            Seen::Started { node, .. } => self.0.retain(|(leader, _), _| leader != node),
            Seen::Answered { node, request, answer } => {
                self.answered(*node, request, answer, facts);
            }
            Seen::Sends { node, request: RaftRequest::InstallSnapshot(install) } => {
                return self.sends(*node, install, facts);
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::support::{World, accepted, append, assert_breaks, install, installed};
    use super::*;

    /// Node 0 has installed a snapshot of leader 1.
    fn world() -> World<Installs> {
        let mut world = World::new(Installs::default());
        let request = install(1, 3, (7, 2));
        world.sends(1, &request).unwrap();
        world.sends(1, &request).unwrap();
        answered(&mut world, &request, &installed(3));
        world
    }

    fn answered(world: &mut World<Installs>, request: &RaftRequest, answer: &RaftResponse) {
        world.see(&Seen::Answered { node: 1, request, answer }).unwrap();
    }

    #[test]
    fn a_second_snapshot_is_found() {
        let mut world = world();
        for _ in 0..5 {
            world.wait(900);
            answered(&mut world, &append(1, 3, (7, 2), &[3]), &accepted(3));
        }
        assert_breaks(&world.sends(1, &install(1, 3, (9, 2))), "I-36");
        world.sends(1, &install(1, 4, (9, 2))).unwrap();
    }

    #[test]
    fn a_node_that_was_silent_may_need_another_one() {
        let mut world = world();
        world.wait(1_001);
        world.sends(1, &install(1, 3, (9, 2))).unwrap();
    }

    #[test]
    fn a_node_that_was_silent_meanwhile_may_need_another_one() {
        let mut world = World::new(Installs::default());
        let request = install(1, 3, (7, 2));
        world.sends(1, &request).unwrap();
        world.wait(1_001);
        answered(&mut world, &request, &installed(3));
        world.sends(1, &install(1, 3, (9, 2))).unwrap();
    }

    #[test]
    fn a_limit_excuses_the_leader() {
        let mut world = world();
        world.facts.options.raft.log_retention_for_peer_bytes = 1000;
        world.sends(1, &install(1, 3, (9, 2))).unwrap();
    }
}
