//! Checks invariant `single_install`: once a node has installed a snapshot, the leader does not
//! send it another one, as long as the node keeps responding.
//!
//! To avoid a second snapshot, the leader must retain the entries that follow the first snapshot.
//! The check is skipped once the leader has appended `log_retention_for_peer_bytes` since it sent
//! the first, and if `log_dir_bytes` may limit the retention.

use std::collections::BTreeMap;

use jraft_core::sim::NodeView;
use jraft_core::{LogId, NodeOptions, Term};
use jraft_spi::message::{InstallSnapshotRequest, RaftRequest, RaftResponse};

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// A snapshot that a leader has sent to a node.
struct Install {
    term: Term,
    /// The last entry that the snapshot includes.
    last: LogId,
    /// When the leader last received a response from the node.
    last_contact: u64,
    /// Whether the leader knows that the install succeeded.
    is_complete: bool,
    /// The size of the entries that the leader has appended since it sent the snapshot.
    appended_bytes: u64,
    /// Whether the leader may have considered the node unresponsive since then.
    was_unresponsive: bool,
    /// Whether the node has since crashed before it persisted the imported database. It keeps the
    /// snapshot's position as its checkpoint, so only a newer snapshot can repair it.
    was_import_lost: bool,
}

/// Checks that a responsive node is not sent a second snapshot (`single_install`).
#[derive(Default)]
pub struct Installs {
    /// The latest snapshot sent to each responsive node, keyed by leader and follower.
    latest: BTreeMap<(usize, usize), Install>,
}

/// An upper bound on the bytes that the library counts for an entry, besides its payload.
const ENTRY_OVERHEAD: u64 = 256;
/// The leader knows the size of its log only at sampled indexes, so it may count this much more.
const SAMPLING_ERROR: u64 = 16 << 10;

impl Installs {
    /// Records that leader `node` has received `response` from a peer.
    fn record_response(
        &mut self,
        node: usize,
        request: &RaftRequest,
        response: &RaftResponse,
        facts: &Facts,
    ) {
        let (peer, term, last) = match request {
            RaftRequest::InstallSnapshot(install) => {
                (&install.peer, install.term, (!install.is_reservation).then_some(install.last.id))
            }
            RaftRequest::AppendEntries(append) => (&append.peer, append.term, None),
            _ => return,
        };
        let Some(peer) = facts.node_index(peer) else { return };
        self.mark_if_unresponsive(node, peer, facts);
        if let Some(tracked) =
            self.latest.get_mut(&(node, peer)).filter(|tracked| tracked.term == term)
        {
            tracked.last_contact = facts.now;
            let succeeded =
                matches!(response, RaftResponse::InstallSnapshot(response) if response.success);
            tracked.is_complete |= succeeded && last == Some(tracked.last);
        }
    }

    /// Marks the install on `peer` if it has not responded to leader `node` for an election
    /// timeout, or if the leader's clock has jumped since the last response. The leader may then
    /// consider the peer unresponsive, and need not retain entries for it.
    fn mark_if_unresponsive(&mut self, node: usize, peer: usize, facts: &Facts) {
        let timeout_ns = facts.options.election_timeout_ms * 1_000_000;
        let clock_jumped_at = facts.nodes[node].clock_jumped_at.unwrap_or_default();
        if let Some(tracked) = self.latest.get_mut(&(node, peer)) {
            tracked.was_unresponsive |= facts.now - tracked.last_contact > timeout_ns
                || clock_jumped_at > tracked.last_contact;
        }
    }

    /// Forgets the snapshots that the previous process of `node` has sent, and marks those that it
    /// was importing.
    fn record_start(&mut self, node: usize, facts: &Facts) {
        self.latest.retain(|(leader, _), _| *leader != node);
        for ((_, peer), install) in &mut self.latest {
            install.was_import_lost |= *peer == node && facts.nodes[node].lost_database;
        }
    }

    /// Stops tracking the peers to which leader `node` no longer replicates.
    fn forget_removed(&mut self, node: usize, view: &dyn NodeView, facts: &Facts) {
        let mut members = Vec::new();
        view.for_each_peer(&mut |progress| members.extend(facts.node_index(progress.peer)));
        self.latest.retain(|(leader, peer), _| *leader != node || members.contains(peer));
    }

    /// Records that leader `node` sends a snapshot, and fails if the peer should not need one.
    fn check_send(
        &mut self,
        node: usize,
        install: &InstallSnapshotRequest,
        facts: &Facts,
    ) -> Verdict {
        let term = install.term;
        let last = install.last.id;
        let Some(peer) = facts.node_index(&install.peer) else { return Ok(()) };
        self.mark_if_unresponsive(node, peer, facts);

        // The leader repeats its request during a long transfer, which does not renew the
        // retention.
        // It must not repeat it for a snapshot that became obsolete while the peer was
        // unresponsive.
        if let Some(old) = self.latest.get_mut(&(node, peer))
            && old.term == term
            && old.last == last
            && !old.is_complete
        {
            old.last_contact = facts.now;
            old.was_unresponsive = false;
            return Ok(());
        }

        let new = Install {
            term,
            last,
            last_contact: facts.now,
            is_complete: false,
            appended_bytes: 0,
            was_unresponsive: false,
            was_import_lost: false,
        };
        let Some(old) = self.latest.insert((node, peer), new) else { return Ok(()) };
        let NodeOptions { raft, runtime, .. } = &facts.options;
        let retains_enough = old.appended_bytes + SAMPLING_ERROR
            <= raft.log_retention_for_peer_bytes
            && runtime.log_dir_bytes >= NodeOptions::default().runtime.log_dir_bytes;
        // Guarantee: "A leader that cannot read a committed entry keeps serving". It sends a
        // snapshot instead of the corrupt entries.
        if !old.is_complete
            || old.was_unresponsive
            || old.was_import_lost
            || old.term != term
            || !retains_enough
            || facts.nodes[node].was_corrupted
        {
            return Ok(());
        }
        let old = old.last;
        Err(format!(
            "single_install: leader {node} sent node {peer} a snapshot up to {last} after one up \
             to {old}"
        ))
    }
}

impl Check for Installs {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        match observation {
            Observation::Inspected { node, view } if !self.latest.is_empty() => {
                self.forget_removed(*node, *view, facts);
            }
            Observation::Started { node } => self.record_start(*node, facts),
            Observation::Wiped { node }
            | Observation::Corrupted { node }
            | Observation::DatabaseReplaced { node } => {
                // Guarantee: the member "is repaired", which takes another snapshot.
                // A transfer in flight continues, and so does the count of its retained entries.
                for ((_, peer), install) in &mut self.latest {
                    if peer == node {
                        install.was_unresponsive = true;
                    }
                }
            }
            Observation::Appends { node, entries, .. } => {
                let bytes: u64 =
                    entries.iter().map(|entry| entry.data.len() as u64 + ENTRY_OVERHEAD).sum();
                for (_, install) in self.latest.range_mut((*node, 0)..(node + 1, 0)) {
                    install.appended_bytes += bytes;
                }
            }
            Observation::ResponseReceived { node, request, response } => {
                self.record_response(*node, request, response, facts);
            }
            Observation::Sends { node, request: RaftRequest::InstallSnapshot(install) }
                if !install.is_reservation =>
            {
                return self.check_send(*node, install, facts);
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::support::{
        World, append, append_response, assert_violates, install, install_response,
    };
    use super::*;

    /// Returns a group in which node 0 has installed a snapshot up to index 7 from node 1, the
    /// leader of term 3. The request is sent twice, because a retry is not a violation.
    ///
    /// The messages are `install(leader, term, last_included_entry)` and
    /// `append(leader, term, preceding_entry, terms_of_new_entries)`. An entry is identified by
    /// `(index, term)`. `install_response(term)` and `append_response(term)` report success.
    fn world() -> World<Installs> {
        let mut world = World::new(Installs::default());
        let request = install(1, 3, (7, 2));
        world.sends(1, &request).unwrap();
        world.sends(1, &request).unwrap();
        receive_response(&mut world, &request, &install_response(3));
        world
    }

    fn receive_response(
        world: &mut World<Installs>,
        request: &RaftRequest,
        response: &RaftResponse,
    ) {
        world.observe(&Observation::ResponseReceived { node: 1, request, response }).unwrap();
    }

    #[test]
    fn detects_second_snapshot() {
        let mut world = world();
        for _ in 0..5 {
            world.advance_ms(900);
            receive_response(&mut world, &append(1, 3, (7, 2), &[3]), &append_response(3));
        }
        assert_violates(&world.sends(1, &install(1, 3, (9, 2))), "single_install");
        world.sends(1, &install(1, 4, (9, 2))).unwrap();
    }

    #[test]
    fn allows_second_snapshot_after_lost_contact() {
        let mut world = world();
        world.advance_ms(1_001);
        world.sends(1, &install(1, 3, (9, 2))).unwrap();
    }

    #[test]
    fn allows_second_snapshot_after_stalled_install() {
        let mut world = World::new(Installs::default());
        let request = install(1, 3, (7, 2));
        world.sends(1, &request).unwrap();
        world.advance_ms(1_001);
        receive_response(&mut world, &request, &install_response(3));
        world.sends(1, &install(1, 3, (9, 2))).unwrap();
    }

    #[test]
    fn allows_second_snapshot_after_restart_only_if_import_was_lost() {
        let restart_and_send = |is_persisted: bool| {
            let mut world = world();
            world.observe(&Observation::DiscardsDatabase { node: 0 }).unwrap();
            if is_persisted {
                world.observe(&Observation::PersistsDatabase { node: 0 }).unwrap();
            }
            world.start(0).unwrap();
            world.sends(1, &install(1, 3, (9, 2)))
        };
        restart_and_send(/* is_persisted */ false).unwrap();
        assert_violates(&restart_and_send(/* is_persisted */ true), "single_install");
    }

    #[test]
    fn allows_second_snapshot_with_low_retention() {
        let mut world = world();
        world.facts.options.raft.log_retention_for_peer_bytes = 1000;
        world.sends(1, &install(1, 3, (9, 2))).unwrap();
    }
}
