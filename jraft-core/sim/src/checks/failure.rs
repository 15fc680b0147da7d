//! Invariant `fail_stop`: after a disk failure, a node enters the error state, and neither
//! acknowledges requests nor commits entries.
//!
//! A failed node may still send responses that it prepared before the failure. The check therefore
//! considers only responses to requests that arrived after the failure.

use jraft_core::sim::NodeView;
use jraft_core::status::Role;
use jraft_spi::message::{RaftRequest, RaftResponse};

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// Maximum time that a node may take to enter the error state after a disk error, in nanoseconds.
/// Time during which the node is paused does not count.
const MAX_DETECTION_DELAY: u64 = 300_000_000;
/// Maximum time that is counted between two inspections of a node's state, in nanoseconds. A longer
/// gap means that the simulator paused the node.
const MAX_COUNTED_GAP: u64 = 50_000_000;

/// What the check has observed about a node's current process, that is, since its last start.
#[derive(Clone, Default)]
struct Process {
    /// When the process was first observed in the error state.
    error_state_since: Option<u64>,
    /// The time since the process received the disk error, in nanoseconds, excluding pauses.
    time_since_disk_error: u64,
    inspected_at: u64,
}

/// Checks that a node stops acknowledging and committing after a disk failure (`fail_stop`).
pub struct StopOnDiskFailure {
    /// The current process of each node.
    processes: Vec<Process>,
}

impl StopOnDiskFailure {
    /// Creates the check for `nodes` nodes.
    pub fn new(nodes: usize) -> Self {
        Self { processes: vec![Process::default(); nodes] }
    }

    fn inspect(&mut self, node: usize, view: &dyn NodeView, facts: &Facts) -> Verdict {
        let process = &mut self.processes[node];
        if view.role() == Role::Error {
            let previous_commit = facts.nodes[node].committed;
            if process.error_state_since.is_some() && view.committed() > previous_commit {
                let commit_index = view.committed();
                return Err(format!(
                    "fail_stop: failed node {node} advanced its commit index from \
                     {previous_commit} to {commit_index}"
                ));
            }
            process.error_state_since.get_or_insert(facts.now);
        } else if view.role().is_active()
            && facts.nodes[node].durability.lock().has_received_disk_error()
        {
            if process.error_state_since.is_some() {
                return Err(format!(
                    "fail_stop: node {node} left the error state without a restart"
                ));
            }
            let gap = facts.now.saturating_sub(process.inspected_at);
            process.time_since_disk_error += gap.min(MAX_COUNTED_GAP);
            if process.time_since_disk_error > MAX_DETECTION_DELAY {
                return Err(format!("fail_stop: node {node} kept running after a disk failure"));
            }
        }
        process.inspected_at = facts.now;
        Ok(())
    }

    /// Reports a violation if `node` was already in the error state before `received_at`. `kind`
    /// describes the message that the node is sending. For a response, `received_at` is the time at
    /// which its request arrived. For other messages, it is the current time.
    fn check_send(&self, node: usize, received_at: u64, kind: &str) -> Verdict {
        match self.processes[node].error_state_since {
            Some(error_state_since) if received_at > error_state_since => {
                Err(format!("fail_stop: failed node {node} sent {kind}"))
            }
            _ => Ok(()),
        }
    }
}

impl Check for StopOnDiskFailure {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        match observation {
            Observation::Started { node } => {
                self.processes[*node] = Process { inspected_at: facts.now, ..Process::default() };
                Ok(())
            }
            Observation::Inspected { node, view } => self.inspect(*node, *view, facts),
            Observation::Sends { node, request: RaftRequest::RequestVote(request) }
                if !request.pre_vote =>
            {
                self.check_send(*node, facts.now, "a RequestVote")
            }
            Observation::Responds {
                node,
                received_at,
                response: RaftResponse::RequestVote(response),
                ..
            } if response.granted => self.check_send(*node, *received_at, "a vote"),
            Observation::Responds {
                node,
                received_at,
                response: RaftResponse::AppendEntries(response),
                ..
            } if response.success => self.check_send(*node, *received_at, "an acknowledgement"),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::storage::StorageError;

    use super::super::support::{
        FakeNode, World, append, append_response, assert_violates, vote, vote_response,
    };
    use super::*;

    fn follower() -> FakeNode {
        FakeNode::new(Role::Follower, /* term */ 3, /* log */ &[])
    }

    fn failed_node() -> FakeNode {
        FakeNode::new(Role::Error, 3, &[])
    }

    /// Simulates a failed fsync on node 0, and the delivery of that error to the node.
    fn break_disk(world: &World<StopOnDiskFailure>) {
        let mut durability = world.facts.nodes[0].durability.lock();
        let error = Err(StorageError::Other("injected failure".into()));
        durability.on_log_synced(1, &error);
        durability.on_result_returned_to_node(&error);
    }

    #[test]
    fn allows_responses_decided_before_failure() {
        // `append` takes the leader, its term, the index and term of the preceding entry, and the
        // terms of the new entries. `append_response` takes the term.
        let (mut world, request) =
            (World::new(StopOnDiskFailure::new(3)), append(1, 3, (0, 0), &[]));
        world.start(0).unwrap();
        world.receives(0, &request).unwrap();
        world.inspect(0, &failed_node()).unwrap();
        world.advance_ms(1);
        world.responds(0, &request, &append_response(3)).unwrap();
        // `responds` uses the arrival time of the last `receives` call, which preceded the failure.
        world.responds(0, &append(1, 3, (0, 0), &[3]), &append_response(3)).unwrap();
    }

    #[test]
    fn detects_acknowledgements_after_failure() {
        let mut world = World::new(StopOnDiskFailure::new(3));
        let pre_vote = false;
        // `vote` takes the candidate, its term, and the index and term of its last entry.
        let (heartbeat, vote_request) = (append(1, 3, (0, 0), &[]), vote(1, 4, (0, 0), pre_vote));
        world.inspect(0, &failed_node()).unwrap();
        world.advance_ms(1);
        world.receives(0, &heartbeat).unwrap();
        world.receives(0, &vote_request).unwrap();
        assert_violates(&world.responds(0, &heartbeat, &append_response(3)), "fail_stop");
        let granted_vote = vote_response(4, /* granted */ true);
        assert_violates(&world.responds(0, &vote_request, &granted_vote), "fail_stop");
        assert_violates(&world.sends(0, &vote(0, 4, (0, 0), pre_vote)), "fail_stop");
        // A failed node may still reject a vote request.
        world.responds(0, &vote_request, &vote_response(4, /* granted */ false)).unwrap();
        world.start(0).unwrap();
        world.receives(0, &heartbeat).unwrap();
        world.responds(0, &heartbeat, &append_response(3)).unwrap();
    }

    #[test]
    fn detects_ignored_failure_excluding_pauses() {
        let mut world = World::new(StopOnDiskFailure::new(3));
        world.start(0).unwrap();
        break_disk(&world);
        world.advance_ms(60_000);
        world.inspect(0, &follower()).unwrap();
        for _ in 0..5 {
            world.advance_ms(50);
            world.inspect(0, &follower()).unwrap();
        }
        world.advance_ms(50);
        assert_violates(&world.inspect(0, &follower()), "fail_stop");
    }

    #[test]
    fn detects_commit_after_failure() {
        let mut world = World::new(StopOnDiskFailure::new(3));
        world.inspect(0, &FakeNode::new(Role::Leader, 3, &[3; 9]).committed(4)).unwrap();
        let failed_node = FakeNode::new(Role::Error, 3, &[3; 9]);
        world.inspect(0, &failed_node.clone().committed(5)).unwrap();
        world.inspect(0, &failed_node.clone().committed(5)).unwrap();
        assert_violates(&world.inspect(0, &failed_node.committed(6)), "fail_stop");
    }

    #[test]
    fn detects_leaving_error_state() {
        let mut world = World::new(StopOnDiskFailure::new(3));
        break_disk(&world);
        world.inspect(0, &failed_node()).unwrap();
        assert_violates(&world.inspect(0, &follower()), "fail_stop");
    }
}
