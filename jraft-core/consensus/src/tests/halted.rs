//! A state machine halts when it cannot apply an entry. Its node keeps replicating and voting, but
//! avoids leadership.

use std::time::Duration;

use jraft_spi::message::{AppliedHash, InstallSnapshotResponse, RaftResponse};
use jraft_spi::{LogId, LogIndex, NodeOptions, RaftError, Status};

use super::support::{Group, at};
use crate::effect::{Effect, SentRequest, TimerKind};
use crate::event::Event;
use crate::handover::reason::HandoverReason;
use crate::node_status::Halted;
use crate::outcome::Outcome;
use crate::reason::Reason;

impl Group {
    /// Halts the state machine of node `i`, as if it could not apply the entry at `index`.
    pub(super) fn halt(&mut self, i: usize, index: u64) {
        let halted = Halted::new(
            LogIndex(index),
            Status::new(RaftError::ESTATEMACHINE, "injected apply error"),
        );
        self.act(i, |state, step| state.on_halted(halted, step));
        self.settle();
    }

    /// Fires the election timer of node `i` the given number of times.
    fn fire_election_timeouts(&mut self, i: usize, timeouts: usize) {
        for _ in 0..timeouts {
            self.advance_ms(3000);
            self.fire(i, TimerKind::Election);
            self.settle();
        }
    }
}

fn three_node_group() -> Group {
    let mut group = Group::new(3);
    group.elect(0);
    group.propose(0, /* count */ 3);
    group.settle();
    group
}

#[test]
fn halted_leader_tries_each_transfer_target() {
    // Node 0 is the leader. Each list gives the nodes that halt, in order.
    for halted in [&[0][..], &[2, 0], &[1, 0]] {
        let mut group = three_node_group();
        halted.iter().for_each(|&i| group.halt(i, 3));
        let leader = group.leader().expect("there must be a leader");
        assert!(!halted.contains(&leader), "halted node {leader} must not be the leader");
    }
}

#[test]
fn leader_keeps_leadership_and_rejects_tasks_if_all_nodes_are_halted() {
    let mut group = three_node_group();
    [2, 1, 0].into_iter().for_each(|i| group.halt(i, 3));
    assert_eq!(group.leader(), Some(0));
    let task = group.propose(0, 1);
    let outcomes = group.outcomes.lock().remove(&task);
    let Some([Outcome::Rejected(reason)]) = outcomes.as_deref() else { panic!("{outcomes:?}") };
    assert_eq!(reason.status().message(), "injected apply error");
    // Node 1 restarts and is no longer halted, as after a bug fix. The leader eventually retries
    // the leadership transfer.
    group.restart(1);
    group.run_secs(12);
    assert_eq!(group.leader(), Some(1));
}

#[test]
fn candidate_that_halts_is_elected_as_last_resort() {
    let mut options = NodeOptions::default();
    options.raft.step_down_when_vote_timedout = false;
    let mut group = Group::with_options(3, options);
    group.elect(0);
    // Node 2 misses entries, so it cannot be elected.
    group.crash(2);
    group.propose(0, /* count */ 3);
    group.settle();
    group.crash(0);
    group.act(1, |state, step| state.elect_self(Reason::TimeoutNow, step));
    group.halt(1, 3);
    group.start(2);
    group.run_secs(60);
    assert_eq!(group.leader(), Some(2), "node 1 must replicate its log, and then transfer");
}

#[test]
fn halted_node_votes_and_campaigns_as_last_resort() {
    let mut group = three_node_group();
    group.halt(1, 3);
    group.crash(0);
    group.fire_election_timeouts(1, 9);
    assert_eq!(group.leader(), None);
    group.fire_election_timeouts(1, 1);
    assert_eq!(
        group.leader(),
        Some(1),
        "the halted node must campaign, because the remaining healthy node may be unable to win"
    );
    let mut group = three_node_group();
    group.halt(1, 3);
    group.crash(0);
    group.fire_election_timeouts(2, 1);
    assert_eq!(group.leader(), Some(2), "the halted node must vote");
}

#[test]
fn halted_node_evicts_unapplied_entries() {
    let mut group = three_node_group();
    group.halt(1, 3);
    group.propose(0, 1000);
    group.settle();
    group.propose(0, 1);
    group.settle();
    assert!(group.state(1).committed() > LogIndex(1000));
    assert!(group.state(1).log.bytes_in_memory() < 1000);
}

#[test]
fn transfer_skips_members_known_to_be_halted() {
    for halted in [1, 2] {
        let mut group = three_node_group();
        group.halt(halted, 3);
        group.fire(0, TimerKind::Heartbeat);
        group.settle();
        group.transfer(0, /* target */ None);
        group.settle();
        assert_eq!(group.leader(), Some(3 - halted)); // The other one of nodes 1 and 2.
    }
    let mut group = three_node_group();
    [1, 2].into_iter().for_each(|i| group.halt(i, 3));
    group.fire(0, TimerKind::Heartbeat);
    group.settle();
    group.halt(0, 3);
    assert!(
        group.state(0).handover.backoff.is_due(HandoverReason::Halted, group.now),
        "no transfer must be attempted"
    );
    assert_eq!(group.leader(), Some(0));
}

/// After the members' state machines diverge, the leader normally sends a snapshot instead of the
/// log to a wiped member, because replaying the log could make that member diverge again. The
/// leader cannot provide the snapshot if the divergence is beyond its commit index (the first
/// case), or if its own state machine has halted (the second case). It must then send the log.
#[test]
fn unrepairable_divergence_does_not_block_replication() {
    for (index, is_halted) in [(99, false), (3, true)] {
        let mut group = three_node_group();
        group.diverge_at(index);
        if is_halted {
            [2, 1, 0].into_iter().for_each(|i| group.halt(i, 3));
        }
        group.wipe(2);
        (0..5).for_each(|_| {
            group.advance_ms(200);
            group.run_heartbeat_round(0);
            group.settle();
        });
        assert_eq!(group.state(2).last_log(), group.state(0).last_log(), "{index}");
    }
}

impl Group {
    /// Reports to the leader that the members' state machines diverged at `index`. Also enables
    /// snapshots on the leader but prevents it from saving one. The leader's log is thus never
    /// compacted, and the divergence is the only reason to withhold entries from a wiped member.
    fn diverge_at(&mut self, index: u64) {
        self.step(0, |state, step| {
            state.snapshots.supported = true;
            state.snapshots.no_save_before = step.now + Duration::from_secs(3600);
            state.handle_event(Event::StateDiverged(Some(LogIndex(index))), step);
        });
    }

    /// Gives the leader a snapshot up to `last_index`. Returns the InstallSnapshot request that the
    /// leader sends as a result, if any.
    fn add_snapshot(&mut self, last_index: u64) -> Option<SentRequest> {
        self.step(0, |state, step| {
            let bytes = 5;
            state.snapshots.push(at(last_index, /* term */ 1), bytes);
            state.after_events(/* applied */ LogIndex::ZERO, step);
        });
        self.members[0].outbox.drain(..).find_map(|effect| match effect {
            Effect::SendSnapshot { sent, .. } => Some(sent),
            _ => None,
        })
    }
}

#[test]
fn diverged_member_is_repaired_by_snapshot_past_divergence() {
    let mut group = three_node_group();
    group.diverge_at(3);
    group.wipe(2);
    (0..5).for_each(|_| group.run_secs(1));
    assert_eq!(group.state(2).last_log(), LogId::NONE, "the log must be withheld");
    assert_eq!(group.add_snapshot(2), None);
    let sent = group.add_snapshot(3).expect("a snapshot that covers the divergence must be sent");

    let applied_hash = |hash| AppliedHash { after: LogIndex(0), last: LogIndex(4096), hash };
    let differences = |group: &Group| {
        group
            .state(0)
            .leadership
            .as_ref()
            .and_then(|leadership| leadership.log_hash_check.describe_mismatches())
    };
    // Make the member report a hash of the applied entries that differs from the leader's.
    // Installing the snapshot must clear that difference.
    group.step(0, |state, _| {
        state.health.applied_hashes.add(applied_hash(1));
        let leadership = state.leadership.as_mut().unwrap();
        leadership.log_hash_check.record(&sent.peer, applied_hash(2), &state.health.applied_hashes);
    });
    assert!(differences(&group).is_some());
    let response = InstallSnapshotResponse { term: group.state(0).term(), success: true };
    let response = Ok(RaftResponse::InstallSnapshot(response));
    group.step(0, |state, step| state.on_response(&sent, response, step));
    assert_eq!(differences(&group), None);
}
