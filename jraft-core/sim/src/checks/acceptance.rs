//! Invariant `durable_ack`: a node acknowledges entries only after it has persisted both the
//! entries and the term in its response.
//!
//! A response may be sent after the node has moved to a newer term. In that case everything that
//! the response acknowledges must have been durable before the term changed.

use std::collections::VecDeque;

use jraft_core::{LogId, LogIndex, Term};
use jraft_spi::message::{AppendEntriesRequest, AppendEntriesResponse, RaftRequest, RaftResponse};

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// How many term changes are kept per node. The check assumes that no more than this occur between
/// handling a request and sending its response.
const MAX_TERM_CHANGES: usize = 16;

/// A node's durable state at the time that it moved to a new term.
struct TermChange {
    at: u64,
    new_term: Term,
    /// The last durable log index when the term changed.
    durable_last: LogIndex,
    /// The durable term when the term changed.
    durable_term: Term,
}

/// Checks that acknowledged entries are durable (`durable_ack`).
pub struct Acceptance {
    /// The recent term changes of each node.
    term_changes: Vec<VecDeque<TermChange>>,
}

impl Acceptance {
    /// Creates the check for `nodes` nodes.
    pub fn new(nodes: usize) -> Self {
        Self { term_changes: (0..nodes).map(|_| VecDeque::new()).collect() }
    }

    fn record_term_change(&mut self, node: usize, new_term: Term, facts: &Facts) {
        let changes = &mut self.term_changes[node];
        let mut durability = facts.nodes[node].durability.lock();
        if changes.len() == MAX_TERM_CHANGES {
            changes.pop_front();
        }
        let durable_last = durability.durable_last_index();
        changes.push_back(TermChange {
            at: facts.now,
            new_term,
            durable_last,
            durable_term: durability.durable_meta_term(),
        });
    }

    /// If the node has moved to a newer term than that of `request`, checks that the request
    /// arrived before that change, and that its term and entries were durable by then.
    fn check_late_response(
        &self,
        node: usize,
        request: &AppendEntriesRequest,
        received_at: u64,
        facts: &Facts,
    ) -> Verdict {
        let first_newer_change =
            self.term_changes[node].iter().find(|change| change.new_term > request.term);
        let Some(change) = first_newer_change else { return Ok(()) };
        let request_term = request.term;
        let new_term = change.new_term;
        if received_at > change.at {
            return Err(format!(
                "durable_ack: node {node} accepted a request of term {request_term} that arrived \
                 in term {new_term}"
            ));
        }
        let last = request.entries.entries().last().map(|entry| entry.id.index);
        // Entries do not have to be durable in a run that disables fsync and injects power
        // failures. `guarantees_durability` is false in such a run.
        let lacks_entries =
            facts.guarantees_durability() && last.is_some_and(|last| last > change.durable_last);
        if change.durable_term >= request.term && !lacks_entries {
            return Ok(());
        }
        Err(format!(
            "durable_ack: node {node} acknowledged {last:?} in term {request_term}, which was not \
         durable before term {new_term}"
        ))
    }
}

impl Check for Acceptance {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        match observation {
            Observation::Started { node } => self.term_changes[*node].clear(),
            // `view` is the node's current state; `facts` still holds its previously observed term.
            Observation::Inspected { node, view } if view.term() > facts.nodes[*node].term => {
                self.record_term_change(*node, view.term(), facts);
            }
            Observation::Responds {
                node,
                request: RaftRequest::AppendEntries(request),
                received_at,
                response: RaftResponse::AppendEntries(response),
            } if response.success => {
                self.check_late_response(*node, request, *received_at, facts)?;
                return check_append(*node, request, response, facts);
            }
            Observation::Responds {
                node,
                request: RaftRequest::InstallSnapshot(request),
                response: RaftResponse::InstallSnapshot(response),
                ..
            } if response.success && !request.is_reservation => {
                return check_install(*node, request.last.id, response.term, facts);
            }
            _ => {}
        }
        Ok(())
    }
}

fn check_append(
    node: usize,
    request: &AppendEntriesRequest,
    response: &AppendEntriesResponse,
    facts: &Facts,
) -> Verdict {
    if response.term != request.term {
        let request_term = request.term;
        let response_term = response.term;
        return Err(format!(
            "durable_ack: node {node} accepted a request of term {request_term} in term \
             {response_term}"
        ));
    }

    let mut durability = facts.nodes[node].durability.lock();
    let durable_term = durability.durable_meta_term();
    if durable_term < response.term {
        let term = response.term;
        return Err(format!(
            "durable_ack: node {node} acknowledged in term {term}, but its durable term is \
             {durable_term}"
        ));
    }

    // If the node has since moved to a newer term, a new leader may legally have truncated these
    // entries, so skip the check.
    if request.entries.is_empty() || durable_term > request.term || !facts.guarantees_durability() {
        return Ok(());
    }
    let entries = request.entries.entries().iter().map(|entry| entry.id);
    let mut ids = std::iter::once(request.prev).chain(entries);
    let missing_id = ids.find(|&id| !facts.holds_durably(&mut durability, id));
    let Some(LogId { index, term }) = missing_id else { return Ok(()) };
    let disk = durability.describe();
    Err(format!(
        "durable_ack: node {node} acknowledged {index}@{term}, which is not durable: {disk}"
    ))
}

/// Checks that an acknowledged snapshot and the response's term are durable.
fn check_install(node: usize, last: LogId, term: Term, facts: &Facts) -> Verdict {
    let mut durability = facts.nodes[node].durability.lock();
    let is_durable = !facts.guarantees_durability() || facts.holds_durably(&mut durability, last);
    if is_durable && durability.durable_meta_term() >= term {
        return Ok(());
    }
    let disk = durability.describe();
    Err(format!(
        "durable_ack: node {node} acknowledged a snapshot up to {last}, which is not durable: \
         {disk}"
    ))
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;

    use super::super::support::{
        FakeNode, World, append, append_response, assert_violates, id, install, install_response,
    };
    use super::*;

    /// Returns a group in which node 0 has persisted term 3, and two entries with terms 1 and 3.
    ///
    /// The first argument of `responds`, `receives` and `inspect` is the node. Requests are built
    /// by `append(leader, term, (prev_index, prev_term), entry_terms)` and `install(leader, term,
    /// (last_index, last_term))`, and nodes by `FakeNode::new(role, term, entry_terms)`.
    fn world() -> World<Acceptance> {
        let world = World::new(Acceptance::new(3));
        world.persist_meta(0, 3, None);
        world.persist_entries(0, &[1, 3]);
        world
    }

    #[test]
    fn accepts_durable_entries() {
        let mut world = world();
        world.responds(0, &append(1, 3, (0, 0), &[1, 3]), &append_response(3)).unwrap();
        world.responds(0, &append(1, 3, (1, 1), &[3]), &append_response(3)).unwrap();
        // A heartbeat acknowledges no entries, so its previous entry does not have to be durable.
        world.responds(0, &append(1, 3, (5, 3), &[]), &append_response(3)).unwrap();
        // Once a newer term is durable, the missing entry 3 may have been truncated legally.
        world.persist_meta(0, 4, None);
        world.responds(0, &append(1, 3, (2, 3), &[3]), &append_response(3)).unwrap();
    }

    #[test]
    fn detects_non_durable_entries() {
        let mut world = world();
        for request in [append(1, 3, (2, 3), &[3]), append(1, 3, (0, 0), &[1, 2])] {
            assert_violates(&world.responds(0, &request, &append_response(3)), "durable_ack");
        }
        assert_violates(
            &world.responds(0, &append(1, 3, (1, 2), &[3]), &append_response(3)),
            "durable_ack",
        );
    }

    #[test]
    fn pending_truncation_makes_entries_non_durable() {
        let mut world = world();
        world.facts.nodes[0].durability.lock().on_log_truncated(LogIndex(1));
        world.responds(0, &append(1, 3, (0, 0), &[1]), &append_response(3)).unwrap();
        assert_violates(
            &world.responds(0, &append(1, 3, (1, 1), &[3]), &append_response(3)),
            "durable_ack",
        );
    }

    #[test]
    fn detects_non_durable_term_in_heartbeat() {
        let mut world = world();
        assert_violates(
            &world.responds(0, &append(1, 4, (2, 3), &[]), &append_response(4)),
            "durable_ack",
        );
        assert_violates(
            &world.responds(0, &append(1, 2, (2, 3), &[]), &append_response(3)),
            "durable_ack",
        );
    }

    #[test]
    fn detects_entries_not_durable_before_newer_term() {
        let mut world = world();
        world.inspect(0, &FakeNode::new(Role::Follower, 3, &[1, 3, 3])).unwrap();
        world.inspect(0, &FakeNode::new(Role::Follower, 5, &[1, 3, 3])).unwrap();
        world.responds(0, &append(1, 3, (1, 1), &[3]), &append_response(3)).unwrap();
        // Entry 3 becomes durable only after the change to term 5, which is too late.
        world.persist_entries(0, &[3]);
        assert_violates(
            &world.responds(0, &append(1, 3, (2, 3), &[3]), &append_response(3)),
            "durable_ack",
        );
        world.persist_meta(0, 5, None);
        assert_violates(
            &world.responds(0, &append(1, 4, (2, 3), &[]), &append_response(4)),
            "durable_ack",
        );
        world.responds(0, &append(1, 5, (2, 3), &[3]), &append_response(5)).unwrap();
    }

    #[test]
    fn detects_non_durable_snapshot() {
        let mut world = world();
        world.responds(0, &install(1, 3, (2, 3)), &install_response(3)).unwrap();
        assert_violates(
            &world.responds(0, &install(1, 3, (3, 3)), &install_response(3)),
            "durable_ack",
        );
        let mut disk = world.facts.nodes[0].durability.lock();
        // A sealed snapshot is complete, but it is not durable until it has been published.
        disk.on_snapshot_sealed(id(3, 3));
        drop(disk);
        assert_violates(
            &world.responds(0, &install(1, 3, (3, 3)), &install_response(3)),
            "durable_ack",
        );
        world.facts.nodes[0]
            .durability
            .lock()
            .on_snapshot_published(id(3, 3), /* disk operation number */ 1);
        world.responds(0, &install(1, 3, (3, 3)), &install_response(3)).unwrap();
        assert_violates(
            &world.responds(0, &install(1, 4, (3, 3)), &install_response(4)),
            "durable_ack",
        );
    }

    #[test]
    fn detects_request_accepted_after_newer_term() {
        let (mut world, stale_request) = (world(), append(1, 3, (1, 1), &[3]));
        world.inspect(0, &FakeNode::new(Role::Follower, 3, &[1, 3])).unwrap();
        world.receives(0, &stale_request).unwrap();
        world.inspect(0, &FakeNode::new(Role::Follower, 5, &[1, 3])).unwrap();
        world.advance_ms(1);
        // The request first arrived before the change to term 5, so the node may acknowledge it.
        world.responds(0, &stale_request, &append_response(3)).unwrap();
        world.receives(0, &stale_request).unwrap();
        assert_violates(&world.responds(0, &stale_request, &append_response(3)), "durable_ack");
    }
}
