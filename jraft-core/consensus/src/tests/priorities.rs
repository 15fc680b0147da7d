//! Tests of priority election: the order in which members campaign, which one wins, and how
//! leadership returns to a preferred member.
//!
//! `group.settle()` delivers packets until none is left. Nodes 0, 1 and 2 have the addresses `a:1`,
//! `b:1` and `c:1`.

use std::time::Duration;

use jraft_spi::{ConfigurationChange, NodeOptions};

use super::disk::DiskImage;
use super::net::{Packet, Payload, connection_lost};
use super::support::{Group, log, peer};
use super::transfer::is_timeout_now;
use crate::node_status::Role;

/// Creates a group whose members have these priorities and one log entry each. Priority 0 means
/// that a member campaigns only as a last resort, and -1 that it ignores priorities.
pub(super) fn with_priorities(priorities: &[i32], options: NodeOptions) -> Group {
    let conf: Vec<String> = (priorities.iter().enumerate())
        .map(|(i, priority)| format!("{}:0:{priority}", peer(i))) // host:port:index:priority
        .collect();
    let image = DiskImage { log: log(/* terms */ &[0]), ..DiskImage::default() };
    Group::from_images(options, vec![image; priorities.len()], &conf.join(","))
}

fn priority_transfer_options() -> NodeOptions {
    let mut options = NodeOptions::default();
    options.raft.prefer_higher_priority = true;
    options
}

impl Group {
    /// Runs the group for `secs` seconds, firing timers in order and delivering all packets.
    pub(super) fn run_secs(&mut self, secs: u64) {
        let deadline = self.now + Duration::from_secs(secs);
        while self.now < deadline {
            self.fire_next_timer();
            self.settle();
        }
    }

    pub(super) fn leader(&self) -> Option<usize> {
        let is_leader = |i: &usize| self.is_up(*i) && self.state(*i).role() == Role::Leader;
        (0..self.members.len()).find(is_leader)
    }

    /// Crashes the leader. Returns its successor and the failover time.
    fn kill_leader(&mut self) -> (usize, Duration) {
        let (leader, crashed_at) = (self.leader().expect("there must be a leader"), self.now);
        self.crash(leader);
        while self.leader().is_none() {
            assert!(
                self.now.since(crashed_at) < Duration::from_secs(60),
                "a leader must be elected within a minute"
            );
            self.fire_next_timer();
            self.settle();
        }
        (self.leader().expect("there must be a leader"), self.now.since(crashed_at))
    }
}

fn elected_leader(priorities: [i32; 3]) -> Option<usize> {
    let mut group = with_priorities(&priorities, NodeOptions::default());
    group.run_secs(20);
    group.leader()
}

// SOFAJRaft: NodeTest.testNodesWithPriorityElection, NodeTest.testNodesWithPartPriorityElection,
// NodeTest.testNodesWithSpecialPriorityElection, NodeTest.testNodesWithZeroValPriorityElection,
// NodeTest.testNoLeaderWithZeroValPriorityElection
/// Unlike in SOFAJRaft, a group whose priorities are all zero elects a leader.
#[test]
fn election_respects_priorities() {
    assert_eq!(elected_leader([100, 40, 40]), Some(0));
    assert_eq!(elected_leader([40, 40, 100]), Some(2));
    assert!(elected_leader([100, 40, -1]).is_some());
    assert_eq!(elected_leader([0, 0, -1]), Some(2));
    assert_eq!(elected_leader([50, 0, 0]), Some(0));
    assert!(elected_leader([0, 0, 0]).is_some());
}

#[test]
fn member_campaigns_with_override_below_all_listed_priorities() {
    let mut options = NodeOptions::default();
    options.election_priority = 50;
    let mut group = with_priorities(&[100, 100, 100], options);
    group.run_secs(20);
    assert!(group.leader().is_some());
}

/// The target priority is the priority that a member currently needs to campaign.
#[test]
fn target_priority_equals_highest_priority_after_election() {
    for (priorities, target) in [([100, 40, 40], 100), ([100, 40, -1], 100), ([50, 0, 0], 50)] {
        let mut group = with_priorities(&priorities, NodeOptions::default());
        group.run_secs(20);
        let leader = group.leader().expect("there must be a leader");
        assert!((0..3).all(|i| group.state(i).leader() == Some(&peer(leader))), "{priorities:?}");
        assert_eq!(group.state(0).target_priority(), target, "{priorities:?}");
    }
}

// SOFAJRaft: NodeTest.testLeaderStopAndReElectWithPriority
#[test]
fn next_highest_priority_replaces_crashed_leader() {
    let mut group = with_priorities(&[100, 60, 10], NodeOptions::default());
    group.run_secs(10);
    assert_eq!(group.kill_leader().0, 1);
}

/// Checks that failover is fast and never elects a member with priority 0. Each run crashes the
/// leader at a different time, from 10 to 40 seconds after the start, in steps of `step_secs`
/// seconds.
fn check_failover_times(step_secs: usize) {
    for priorities in [[100, 50, 0], [100, 10, 10], [-1, -1, -1]] {
        for secs in (10..40).step_by(step_secs) {
            let mut group = with_priorities(&priorities, NodeOptions::default());
            group.run_secs(secs);
            let (leader, failover_time) = group.kill_leader();
            assert!(failover_time <= Duration::from_secs(2), "{priorities:?}: {failover_time:?}");
            assert!(priorities[leader] != 0, "{priorities:?}");
        }
    }
}

#[test]
fn priorities_do_not_delay_failover() {
    check_failover_times(3);
}

#[test]
#[ignore = "takes several seconds"]
fn priorities_do_not_delay_failover_at_any_time() {
    check_failover_times(1);
}

#[test]
fn each_dead_higher_priority_member_costs_one_timeout() {
    let mut group = with_priorities(&[100, 90, 80, 70, 60], NodeOptions::default());
    group.run_secs(10);
    group.crash(1);
    group.run_secs(10);
    let (leader, failover_time) = group.kill_leader();
    assert!(
        leader == 2 && failover_time <= Duration::from_secs(4),
        "node 2 must be elected within 4 s, but node {leader} won after {failover_time:?}"
    );
}

#[test]
fn zero_priority_member_leads_until_higher_priority_member_catches_up() {
    let mut group = with_priorities(&[100, 50, 0], NodeOptions::default());
    group.run_secs(10);
    group.isolate(1);
    let task = group.propose(0, /* count */ 1);
    group.settle();
    assert_eq!(group.outcome(task), "committed");
    let last = group.state(0).last_log();
    group.heal();
    let (leader, failover_time) = group.kill_leader();
    assert_eq!(leader, 2, "node 2 must win, because node 1 lacks the entry");
    // Waiting for the round of priority 0 would take at least seven election timeouts.
    assert!((1..=5).contains(&failover_time.as_secs()), "{failover_time:?}");
    group.run_secs(2);
    assert_eq!(group.leader(), Some(1));
    assert!(group.state(1).committed() > last.index);
    assert_eq!(group.checker.stats.elections, 3);
}

#[test]
fn member_deferring_to_higher_priority_reports_reason() {
    let mut group = with_priorities(&[100, 50, 0], NodeOptions::default());
    group.crash(0);
    group.crash(1);
    let no_leader = |group: &Group| group.state(2).no_leader_diagnosis().map(ToString::to_string);
    group.run_secs(10);
    assert!(no_leader(&group).unwrap().contains("c:1 cannot campaign: it is waiting for"));
    group.run_secs(20);
    assert!(
        no_leader(&group).unwrap().contains("a:1::100 is unreachable"),
        "{:?}",
        no_leader(&group)
    );
}

#[test]
fn removed_leader_transfers_to_zero_priority_as_last_resort() {
    let mut group = with_priorities(&[100, 0, 0], NodeOptions::default());
    group.run_secs(10);
    let mut response = group.change(0, &ConfigurationChange::remove_peers([peer(0)]));
    group.settle();
    assert!(response.try_recv().expect("the change must complete").is_ok());
    assert!(
        [Some(1), Some(2)].contains(&group.leader()),
        "a successor must be elected without a timeout"
    );
    group.run_secs(20);
    assert_eq!(group.checker.stats.elections, 2, "the successor must remain the leader");
}

// SOFAJRaft: ReplicatorGroupTest.testFindTheNextCandidateWithPriority1,
// ReplicatorGroupTest.testFindTheNextCandidateWithPriority2
#[test]
fn transfer_target_among_equal_logs_is_chosen_by_priority() {
    for (priorities, successor) in [([1, 80, 100], 2), ([1, 0, -1], 2), ([1, 100, 80], 1)] {
        let mut group = with_priorities(&priorities, NodeOptions::default());
        group.force_election(0);
        let _response = group.transfer(0, /* target */ None);
        group.settle();
        assert_eq!(group.state(successor).role(), Role::Leader, "{priorities:?}");
    }
}

#[test]
fn preferred_member_regains_leadership_after_catching_up() {
    let mut group = with_priorities(&[100, 60, 10], priority_transfer_options());
    group.run_secs(10);
    assert_eq!(group.kill_leader().0, 1);
    group.propose(1, /* count */ 3);
    group.start(0);
    group.run_secs(2);
    assert_eq!(group.leader(), Some(0));
}

#[test]
fn manual_transfer_delays_priority_transfer() {
    let mut group = with_priorities(&[100, 60, 0], priority_transfer_options());
    group.run_secs(10);
    for target in [1, 2] {
        let _response = group.transfer(0, Some(target));
        group.run_secs(9);
        assert_eq!(group.leader(), Some(target));
        group.run_secs(3);
        assert_eq!(group.leader(), Some(0));
    }
}

#[test]
fn failed_priority_transfer_backs_off() {
    let mut group = with_priorities(&[10, 100, 10], priority_transfer_options());
    group.force_election(0);
    let mut attempts = 0;
    for _ in 0..200 {
        group.fire_next_timer();
        for packet in group.take(is_timeout_now) {
            attempts += 1;
            group.deliver_packet(Packet {
                payload: Payload::Response(Err(connection_lost())),
                to: 0,
                from: 1,
                ..packet
            });
        }
        group.settle_except(|packet| packet.kind() == "TimeoutNow");
    }
    assert_eq!(group.state(0).role(), Role::Leader);
    assert!((1..=3).contains(&attempts), "{attempts} transfer attempts");
}

#[test]
fn priority_transfer_to_partitioned_member_backs_off() {
    let mut group = with_priorities(&[50, 100, 10, 10, 10], priority_transfer_options());
    group.cut_links = (2..5).flat_map(|other| [(1, other), (other, 1)]).collect();
    group.run_secs(10);
    let initial_elections = group.checker.stats.elections;
    group.run_secs(300);
    // The delay between transfer attempts doubles: 10, 20, 40, 80 and 160 election timeouts.
    let elections = group.checker.stats.elections - initial_elections;
    assert!((3..=8).contains(&elections), "{elections} elections");
}
