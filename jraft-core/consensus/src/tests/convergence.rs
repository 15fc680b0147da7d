//! Liveness checks: each node runs the timers of its role, and a group without faults converges.

use jraft_spi::{Configuration, ConfigurationChange, LogIndex, PeerId};

use super::disk::DiskImage;
use super::support::{Group, Member, NAMES, peer};
use crate::effect::TimerKind;
use crate::node_status::Role;

/// Asserts that each node runs exactly the timers of its role. Skips nodes whose outbox still holds
/// effects that have not been executed.
pub(super) fn assert_timers_match_roles(group: &Group) {
    for member in group.members.iter().filter(|member| member.outbox.is_empty()) {
        let Some(state) = &member.state else { continue };
        let expected: &[TimerKind] = match state.role() {
            Role::Follower if state.conf().is_learner(&member.id) => &[],
            Role::Follower => &[TimerKind::Election],
            Role::Candidate => &[TimerKind::Vote],
            Role::Leader | Role::Transferring => &[TimerKind::StepDown, TimerKind::Heartbeat],
            _ => &[],
        };
        // A leader may also run the `CommitBroadcast` timer while it has a commit index to
        // broadcast, so ignore the timer in that case only.
        let has_pending_commit_broadcast = |kind: &TimerKind| {
            *kind == TimerKind::CommitBroadcast
                && state
                    .leadership
                    .as_ref()
                    .is_some_and(|leadership| leadership.has_pending_commit_broadcast())
        };
        let running: Vec<TimerKind> = member
            .timers
            .keys()
            .copied()
            .filter(|kind| !has_pending_commit_broadcast(kind))
            .collect();
        assert_eq!(
            running,
            expected,
            "{} must run exactly the timers of a {}",
            member.id,
            state.role()
        );
    }
}

/// Removes all faults, and asserts that the group converges on one leader and one log (invariant
/// `progress`).
pub(super) fn heal_and_converge(group: &mut Group) {
    group.heal();
    for i in 0..group.members.len() {
        if group.is_up(i) && group.state(i).error().is_some() {
            group.crash(i);
        }
        if !group.is_up(i) {
            group.start(i);
        }
        // End the node's event loop iteration, which executes its pending effects.
        group.run_iteration(i);
        group.resume_disk(i);
    }
    for round in 0..400 {
        group.settle();
        if let Some(leader) = leader_with_highest_term(group) {
            add_all_voters(group, leader);
            // Propose only occasionally, so that the followers can catch up in between.
            if round % 7 == 0 {
                group.propose(leader, /* count */ 1);
                group.settle();
            }
            if has_converged(group, leader) {
                let pending_calls = group.members.iter().map(Member::pending_calls).sum::<usize>();
                assert_eq!(pending_calls, 0, "every request must get a response");
                let reads = group
                    .members
                    .iter()
                    .map(|member| member.linearizable_reads.len())
                    .sum::<usize>();
                assert_eq!(reads, 0, "every read must complete");
                return;
            }
        }
        group.fire_next_timer();
    }
    panic!("the healed group does not converge: {}", describe(group));
}

/// Makes all nodes voters again.
fn add_all_voters(group: &mut Group, leader: usize) {
    let all_peers: Vec<PeerId> = (0..group.members.len()).map(peer).collect();
    let conf = group.state(leader).conf();
    if conf.is_stable() && conf.conf.peers().len() < all_peers.len() {
        // Any learners are promoted to voters.
        let change = ConfigurationChange::set_all(Configuration::new(all_peers, Vec::new()));
        drop(group.change(leader, &change));
    }
}

pub(super) fn leader_with_highest_term(group: &Group) -> Option<usize> {
    let is_leader = |&i: &usize| group.state(i).role() == Role::Leader;
    (0..group.members.len()).filter(is_leader).max_by_key(|&i| group.state(i).term())
}

fn has_converged(group: &Group, leader: usize) -> bool {
    let state = group.state(leader);
    let (last, conf) = (state.last_log(), state.conf());
    last.index > LogIndex::ZERO
        && group.members.iter().enumerate().all(|(i, member)| {
            let other = group.state(i);
            other.last_log() == last
                && other.committed() == last.index
                // A configuration from a snapshot has the ID of the snapshot's last entry.
                && other.conf().to_peers() == conf.to_peers()
                && member.applied == last.index
                && group.checker.is_stored(&member.disk.durable, last)
                && have_same_entries(&member.disk.durable, &group.disk(leader).durable)
        })
}

/// Compares the ends of two logs, back to the first entry that one of them has compacted.
fn have_same_entries(left: &DiskImage, right: &DiskImage) -> bool {
    left.log.iter().rev().zip(right.log.iter().rev()).all(|(left, right)| left == right)
}

fn describe(group: &Group) -> String {
    let describe_node = |(i, name): (usize, &&str)| {
        let state = group.state(i);
        format!(
            "{name}: {} in term {}, last {}, committed {}, conf {}, old conf {}; ",
            state.role(),
            state.term(),
            state.last_log(),
            state.committed(),
            state.conf().conf,
            state.conf().old_conf
        )
    };
    NAMES[..group.members.len()]
        .iter()
        .enumerate()
        .map(|(i, name)| describe_node((i, name)))
        .collect()
}
