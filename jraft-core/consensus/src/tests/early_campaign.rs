//! Tests of early campaigns: if the leader's port refuses connections, followers replace the leader
//! without waiting for the election timeout.
//!
//! `group.act(i, ..)` runs a handler on node `i`. `group.net` holds the packets in flight, and
//! `group.settle()` delivers packets until none is left.

use jraft_spi::message::RaftRequest;
use jraft_spi::{NodeOptions, ReadOnlyOption};

use super::disk::DiskImage;
use super::net::Payload;
use super::support::{Group, peer, reply_to};
use crate::effect::TimerKind;
use crate::node_status::Role;

/// Returns a group in which all members follow node 0.
fn group_with_leader(size: usize, options: NodeOptions) -> Group {
    let mut group = Group::with_options(size, options);
    group.elect(0);
    group.heartbeat_round();
    group.advance_ms(1);
    group
}

impl Group {
    /// Reports to node `i` that node 0 refuses connections. Returns `false` if the report is
    /// ignored.
    fn detect_leader_exit(&mut self, i: usize) -> bool {
        let refused_at = self.now;
        let endpoint = peer(0).endpoint().clone();
        self.act(i, |state, step| state.on_leader_exited(&endpoint, refused_at, step)).is_some()
    }

    /// Triggers an early campaign on node `i`. Returns whether that node has no known leader
    /// afterwards.
    fn campaign_early(&mut self, i: usize) -> bool {
        let scheduled_at = self.now;
        self.act(i, |state, step| state.on_early_campaign(scheduled_at, step));
        self.state(i).leader().is_none()
    }
}

#[test]
fn exited_leader_is_replaced_in_next_term() {
    for do_all_followers_campaign in [false, true] {
        let mut group = group_with_leader(5, NodeOptions::default());
        let term = group.state(0).term();
        group.crash(0);
        for i in 1..5 {
            assert!(group.detect_leader_exit(i));
            assert!(!group.detect_leader_exit(i), "a repeated report must be ignored");
        }
        let candidates = if do_all_followers_campaign { 1..5 } else { 3..4 };
        candidates.clone().for_each(|i| assert!(group.campaign_early(i)));
        group.settle();
        assert_eq!(group.state(candidates.start).role(), Role::Leader);
        assert!(
            (1..5).all(|i| group.state(i).term() == term.next()),
            "one election must be enough"
        );
        assert!((1..5).all(|i| !group.campaign_early(i)), "all members must know the new leader");
    }
}

#[test]
fn early_campaign_succeeds_only_once_quorum_has_detected_exit() {
    let mut group = group_with_leader(3, NodeOptions::default());
    group.crash(0);
    assert!(group.detect_leader_exit(1));
    group.campaign_early(1);
    group.settle();
    assert_eq!(
        group.state(1).role(),
        Role::Follower,
        "node 1 must not win while node 2 follows the old leader"
    );
    assert!(group.detect_leader_exit(2));
    group.campaign_early(2);
    group.settle();
    assert_eq!(group.state(2).role(), Role::Leader);
}

#[test]
fn false_exit_detection_does_not_disrupt_leader() {
    let mut group = group_with_leader(3, NodeOptions::default());
    let term = group.state(0).term();
    for _ in 0..20 {
        assert!(group.detect_leader_exit(1));
        for _ in 0..3 {
            assert!(group.campaign_early(1));
            group.settle();
            group.advance_ms(10);
        }
        group.heartbeat_round();
        assert_eq!(group.state(1).leader(), Some(&peer(0)), "node 1 must follow the leader again");
        group.advance_ms(1);
    }
    assert_eq!((group.state(0).role(), group.state(0).term()), (Role::Leader, term));
}

#[test]
fn newer_heartbeat_overrides_exit_detection() {
    let mut group = group_with_leader(3, NodeOptions::default());
    let (refused_at, endpoint) = (group.now, peer(0).endpoint().clone());
    group.advance_ms(1);
    group.heartbeat_round();
    // `on_leader_exited` returns `None` if the leader may still be alive.
    assert_eq!(
        group.act(1, |state, step| state.on_leader_exited(&endpoint, refused_at, step)),
        None
    );
    assert_eq!(group.state(1).leader(), Some(&peer(0)));
}

/// The heartbeat arrives before the connection is refused, but is handled only afterwards.
#[test]
fn queued_request_does_not_override_exit_detection() {
    let mut group = group_with_leader(3, NodeOptions::default());
    group.fire(0, TimerKind::Heartbeat);
    let heartbeat = group.take(|packet| packet.to == 1).remove(0);
    let Payload::Request(RaftRequest::AppendEntries(request)) = heartbeat.payload else {
        panic!("{heartbeat:?}")
    };
    let arrived_at = group.now;
    group.crash(0);
    group.advance_ms(1);
    let (refused_at, endpoint) = (group.now, peer(0).endpoint().clone());
    group.advance_ms(1);
    let (reply, _) = reply_to();
    group.act(1, |state, step| state.on_append_entries(&request, reply, arrived_at, step));
    assert!(
        group.act(1, |state, step| state.on_leader_exited(&endpoint, refused_at, step)).is_some()
    );
}

#[test]
fn vote_in_current_term_cancels_early_campaign() {
    // Node 2 is down during the election, so it has not voted in term 1.
    let mut group = Group::bootstrapped(3, NodeOptions::default());
    group.crash(2);
    group.elect(0);
    group.start(2);
    group.heartbeat_round();
    group.crash(0);
    assert!(group.detect_leader_exit(2));
    let (term, last) = (group.state(2).term().0, group.state(1).log.last());
    assert_eq!(group.vote(1, 2, term, last).vote_result(), Some((term, true)));
    group.advance_ms(900);
    group.campaign_early(2);
    assert!(group.take(|packet| packet.from == 2).is_empty(), "node 2 must not campaign");
}

#[test]
fn lease_delays_early_campaign() {
    let mut options = NodeOptions::default();
    options.raft.read_only_options = ReadOnlyOption::LeaseBased;
    let mut group = group_with_leader(3, options);
    (0..3).for_each(|_| group.heartbeat_round());
    group.crash(0);
    assert!(group.detect_leader_exit(1) && group.detect_leader_exit(2));
    // With leases, a follower refuses to vote for about one election timeout (1,000 ms) after the
    // last heartbeat. The campaign therefore fails after 900 ms, and succeeds 100 ms later.
    group.advance_ms(900);
    assert!(group.campaign_early(1));
    group.settle();
    assert_eq!(group.state(1).role(), Role::Follower);
    group.advance_ms(100);
    group.campaign_early(1);
    group.settle();
    assert_eq!(group.state(1).role(), Role::Leader);
}

#[test]
fn early_campaign_is_cancelled_by_newer_leader_contact() {
    let mut group = group_with_leader(3, NodeOptions::default());
    let scheduled_at = group.now;
    group.advance_ms(10);
    group.heartbeat_round();
    group.crash(0);
    let endpoint = peer(0).endpoint().clone();
    let now = group.now;
    assert!(group.act(1, |state, step| state.on_leader_exited(&endpoint, now, step)).is_some());
    group.act(1, |state, step| state.on_early_campaign(scheduled_at, step));
    assert!(
        group.net.is_empty(),
        "a campaign that was scheduled before the last leader contact must be ignored"
    );
    assert!(group.campaign_early(1) && !group.net.is_empty());
}

#[test]
fn campaigns_at_start_only_in_new_group_without_priorities() {
    let mut group = Group::new(3);
    assert_eq!(group.early_campaigners, [0, 1, 2]);
    group.early_campaigners.clear();
    group.elect(0);
    group.restart(1);
    assert!(group.early_campaigners.is_empty(), "a node with a log must wait for its timeout");
    // The first member has priority 9.
    let group = Group::from_images(
        NodeOptions::default(),
        vec![DiskImage::default(); 3],
        "a:1:0:9,b:1,c:1",
    );
    assert!(
        group.early_campaigners.is_empty(),
        "with priorities configured, no member may campaign at startup"
    );
}

/// The pre-vote grants expire during the fsyncs, so they no longer stop the voters' campaigns.
#[test]
fn slow_fsyncs_do_not_restart_election() {
    let cases: [(usize, &[usize]); 4] = [(3, &[1]), (3, &[2]), (5, &[1]), (5, &[2, 3, 4])];
    for (size, slow_nodes) in cases {
        let mut group = group_with_leader(size, NodeOptions::default());
        let term = group.state(0).term();
        group.crash(0);
        assert!((1..size).all(|i| group.detect_leader_exit(i)));
        slow_nodes.iter().for_each(|&i| group.pause_disk(i));
        for _ in 0..4 {
            for i in 1..size {
                group.campaign_early(i);
                group.settle();
            }
            group.advance_ms(150);
        }
        slow_nodes.iter().for_each(|&i| group.resume_disk(i));
        group.settle();
        let leader = (1..size).find(|&i| group.state(i).role() == Role::Leader);
        let leader_term = leader.map(|i| group.state(i).term());
        assert_eq!(leader_term, Some(term.next()), "{size} nodes, slow disks on {slow_nodes:?}");
    }
}
