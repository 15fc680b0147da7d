//! Leader leases: when a leader serves reads locally, and which vote requests the voters reject
//! while its lease is valid.
//!
//! Before a leadership transfer, the leader *releases* its lease with a round of heartbeats, so
//! that the successor need not wait for the lease to expire.

use jraft_spi::message::{LeaseRequest, RaftRequest, RaftResponse};
use jraft_spi::{ConfigurationChange, LogId, LogIndex, NodeOptions, ReadOnlyOption, Term};

use super::messages::append;
use super::net::{Packet, Payload};
use super::support::{Group, peer};
use super::transfer::is_timeout_now;
use crate::effect::TimerKind;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;
use crate::setup::Timing;

fn options() -> NodeOptions {
    let mut options = NodeOptions::default();
    options.raft.read_only_options = ReadOnlyOption::LeaseBased;
    options
}

/// Returns a group whose leader, node 0, has just been granted a lease. The commit index is 2, and
/// the election timeout is 1,000 ms, of which the leader uses 900 ms as its lease.
fn group_with_lease(size: usize) -> Group {
    let mut group = Group::with_options(size, options());
    group.elect(0);
    group.propose(0, /* count */ 1);
    group.settle();
    assert_eq!(group.lease_index(), Some(2));
    group
}

impl Group {
    /// Returns the read index that node 0 can serve from its lease.
    fn lease_index(&self) -> Option<u64> {
        self.state(0).lease_read_index(self.now).map(|index| index.0)
    }

    fn reset_election_timeout(&mut self, i: usize, timeout_ms: u64) {
        let mut options = options();
        options.election_timeout_ms = timeout_ms;
        self.act(i, |state, step| state.set_timing(Timing::new(&options), step));
    }

    pub(super) fn heartbeat_round(&mut self) {
        self.fire(0, TimerKind::Heartbeat);
        self.settle();
    }

    /// Waits until the target of a failed transfer can no longer campaign, and asserts that the
    /// leader has its lease again.
    fn regain_lease(&mut self) {
        self.advance_ms(1000);
        self.heartbeat_round();
        // The `StepDown` timer runs the leader's periodic quorum check.
        self.fire(0, TimerKind::StepDown);
        self.heartbeat_round();
        assert_eq!((self.state(0).role(), self.lease_index()), (Role::Leader, Some(2)));
    }

    /// Delivers one round of requests and responses. `members` act like SOFAJRaft nodes: their
    /// responses grant no lease.
    fn round_with_sofajraft(&mut self, members: &[usize]) {
        self.deliver_if(Packet::is_request);
        for packet in self.net.iter_mut().filter(|packet| members.contains(&packet.from)) {
            if let Payload::Response(Ok(RaftResponse::AppendEntries(response))) =
                &mut packet.payload
            {
                response.lease = 0;
            }
        }
        self.deliver_if(|_| true);
    }

    /// Returns a group that node 0 leads and in which `members` act like SOFAJRaft.
    fn with_sofajraft_followers(members: &[usize]) -> Self {
        let mut group = Self::with_options(3, options());
        group.advance_ms(3000);
        group.fire(0, TimerKind::Election);
        for _ in 0..20 {
            group.advance_ms(100);
            group.fire(0, TimerKind::Heartbeat);
            group.round_with_sofajraft(members);
        }
        assert_eq!(group.state(0).role(), Role::Leader);
        group
    }

    /// Makes node `i` campaign without a pre-vote. This simulates a delayed election, whose
    /// pre-vote succeeded before the current leader was elected.
    fn campaign(&mut self, i: usize) {
        self.act(i, |state, step| state.elect_self(Reason::PreVoteWon, step));
    }
}

#[test]
fn partitioned_leader_stops_local_reads_when_lease_expires() {
    let mut group = group_with_lease(3);
    let read = group.read_index(0);
    assert_eq!(
        (Group::read_result(&read), group.net.len()),
        (Some(Ok(2)), 0),
        "a lease read must send no message"
    );
    group.isolate(0);
    group.advance_ms(899);
    assert_eq!(group.lease_index(), Some(2));
    group.advance_ms(1);
    assert_eq!(
        group.lease_index(),
        None,
        "the lease must expire after 90 percent of the election timeout"
    );
    let read = group.read_index(0);
    assert_eq!(Group::read_result(&read), None);
    group.settle();
    group.heal();
    let read = group.read_index(0);
    group.settle();
    assert_eq!(Group::read_result(&read), Some(Ok(2)));
    assert_eq!(group.lease_index(), Some(2), "the heartbeats for the read must renew the lease");
}

#[test]
fn lease_starts_when_request_is_sent() {
    let mut group = group_with_lease(3);
    group.advance_ms(800);
    group.fire(0, TimerKind::Heartbeat);
    group.deliver_if(Packet::is_request);
    group.advance_ms(800);
    group.deliver_if(|_| true);
    assert_eq!(group.lease_index(), Some(2));
    group.advance_ms(100);
    assert_eq!(group.lease_index(), None);
}

#[test]
fn follower_reads_use_leader_lease() {
    let mut group = group_with_lease(3);
    let read = group.read_index(1);
    assert_eq!(group.deliver_if(|packet| packet.kind() == "ReadIndex"), 1);
    assert_eq!(
        group.deliver_if(|packet| packet.kind() == "ReadIndex"),
        1,
        "the leader must respond immediately"
    );
    assert_eq!(Group::read_result(&read), Some(Ok(2)));
}

#[test]
fn voter_bound_by_lease_rejects_late_vote_request() {
    let mut group = group_with_lease(3);
    // Cut node 1 off from the leader until the lease that node 1 granted expires. Node 2 keeps
    // renewing the leader's lease, so it must reject node 1's vote request.
    group.cut_links = vec![(0, 1), (1, 0)];
    for _ in 0..10 {
        group.advance_ms(100);
        group.heartbeat_round();
    }
    group.campaign(1);
    assert_eq!(group.deliver_if(|packet| packet.kind() == "Vote" && packet.to == 2), 1);
    group.settle();
    assert_eq!((group.state(1).role(), group.state(2).term()), (Role::Candidate, Term(1)));
    assert!(group.lease_index().is_some());
    // Node 2 grants its vote once it, too, has lost contact with the leader.
    group.isolate(0);
    group.advance_ms(1000);
    // The `Vote` timer ends node 1's current campaign, and the `Election` timer starts a new one.
    group.fire(1, TimerKind::Vote);
    group.fire(1, TimerKind::Election);
    group.settle();
    assert_eq!(group.state(1).role(), Role::Leader);
}

#[test]
fn restarted_voter_honors_earlier_lease() {
    let mut group = group_with_lease(3);
    group.isolate(0);
    group.restart(1);
    group.restart(2);
    group.campaign(1);
    group.settle();
    assert_eq!((group.state(1).role(), group.state(1).term()), (Role::Follower, Term(1)));
    assert!(group.lease_index().is_some());
    group.advance_ms(999);
    group.campaign(1);
    assert_eq!(
        group.state(1).role(),
        Role::Follower,
        "the lease duration that was persisted before the restart must still prevent a campaign"
    );
    group.advance_ms(1);
    group.campaign(1);
    group.settle();
    assert_eq!(group.state(1).role(), Role::Leader);
}

#[test]
fn persisted_lease_duration_is_cleared_after_expiry() {
    let mut group = group_with_lease(3);
    group.isolate(0);
    group.restart(1);
    assert_eq!(group.disk(1).durable.meta.longest_lease_ms, 1000);
    group.advance_ms(1000);
    group.campaign(2);
    group.deliver_if(|packet| packet.kind() == "Vote" && packet.to == 1);
    let meta = &group.disk(1).durable.meta;
    assert_eq!((meta.term, meta.longest_lease_ms), (Term(2), 0));
}

#[test]
fn longer_lease_is_granted_only_after_its_duration_is_persisted() {
    let mut group = Group::new(3);
    group.pause_disk(1);
    // Requests a lease of `ms` from node 1. Returns whether node 1 responded without waiting for
    // its disk, and the sequence number of the lease that it granted.
    let mut request_lease = |ms: u64| {
        let (leader, follower, term, committed) = (0, 1, 1, 0);
        let mut heartbeat = append((leader, follower), term, LogId::NONE, &[], committed);
        heartbeat.lease = Some(LeaseRequest { number: 1, ms });
        let mut response = group.request(1, RaftRequest::AppendEntries(heartbeat));
        let immediate_response = response.get();
        let is_immediate = immediate_response.is_some();
        group.finish_disk_operations(1);
        match immediate_response.or_else(|| response.get()) {
            Some(Ok(RaftResponse::AppendEntries(response))) => (is_immediate, response.lease),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(
        request_lease(0),
        (false, 1),
        "the response must wait until the new term is durable"
    );
    assert_eq!(request_lease(500), (false, 1));
    assert_eq!(request_lease(500), (true, 1));
    assert_eq!(request_lease(501), (false, 1));
}

#[test]
fn wall_clock_jumps_do_not_affect_lease() {
    for jump in [-3_600_000, 3_600_000] {
        let mut group = group_with_lease(3);
        group.members[0].clock_offset_ms = jump;
        group.members[1].clock_offset_ms = -jump;
        group.heartbeat_round();
        group.advance_ms(899);
        assert_eq!(group.lease_index(), Some(2));
        group.advance_ms(1);
        assert_eq!(group.lease_index(), None);
    }
}

#[test]
fn transfer_suspends_lease_until_quorum_renews_it() {
    let mut group = group_with_lease(3);
    // Node 0 transfers its leadership to node 1.
    let _response = group.transfer(0, Some(1));
    assert_eq!(group.state(0).role(), Role::Transferring);
    assert_eq!(group.lease_index(), None);
    assert!(
        !group.net.iter().any(is_timeout_now),
        "TimeoutNow must wait for the release of the lease"
    );
    group.settle_except(is_timeout_now);
    let late_requests = group.take(is_timeout_now);
    assert_eq!(late_requests.len(), 1);
    group.advance_ms(1000);
    group.fire(0, TimerKind::Heartbeat);
    assert_eq!(
        (group.state(0).role(), group.lease_index()),
        (Role::Leader, None),
        "the lease must be invalid until it is granted again"
    );
    group.settle();
    group.regain_lease();
    late_requests.into_iter().for_each(|packet| group.deliver_packet(packet));
    group.settle();
    assert_eq!(
        group.state(1).role(),
        Role::Follower,
        "a target that has granted a new lease must not campaign"
    );
}

#[test]
fn delayed_lease_release_does_not_cancel_newer_lease() {
    let mut group = group_with_lease(3);
    let _response = group.transfer(0, Some(1));
    let releases = group.take(|packet| packet.kind() == "Heartbeat");
    assert_eq!(releases.len(), 2);
    group.advance_ms(1000);
    group.fire(0, TimerKind::Heartbeat);
    releases.iter().for_each(|packet| group.lose(packet.clone()));
    group.settle();
    group.regain_lease();
    releases.into_iter().for_each(|packet| group.deliver_packet(packet));
    group.campaign(1);
    assert_eq!(group.state(1).role(), Role::Follower);
}

#[test]
fn transfer_waits_for_restarted_target() {
    let mut group = group_with_lease(3);
    group.restart(1);
    group.advance_ms(500);
    group.heartbeat_round();
    let _response = group.transfer(0, Some(1));
    group.settle();
    assert_eq!(
        group.state(0).role(),
        Role::Transferring,
        "the transfer must wait until the lease that node 1 granted before its restart expires"
    );
    group.advance_ms(499);
    group.heartbeat_round();
    assert_eq!(group.state(1).role(), Role::Follower);
    group.advance_ms(1);
    group.heartbeat_round();
    assert_eq!(group.state(1).role(), Role::Leader);
}

#[test]
fn transfer_by_new_leader_waits_for_restarted_target() {
    let mut group = group_with_lease(3);
    // Give node 1 a data directory ID. SOFAJRaft nodes have no such ID and ignore leases. The ID
    // therefore shows the leader that node 1 honors leases.
    group.members[1].directory_id = 1;
    group.restart(1);
    group.advance_ms(500);
    let _response = group.transfer(0, Some(2));
    group.settle();
    assert_eq!(group.state(2).role(), Role::Leader);
    let _response = group.transfer(2, Some(1));
    group.settle();
    assert_eq!(
        group.state(2).role(),
        Role::Transferring,
        "the transfer must wait, although node 1 granted this leader no lease"
    );
    group.advance_ms(500);
    group.fire(2, TimerKind::Heartbeat);
    group.settle();
    assert_eq!(group.state(1).role(), Role::Leader);
}

#[test]
fn transfer_avoids_recently_restarted_member() {
    for restarted in 1..3 {
        let mut group = group_with_lease(3);
        // Give the node a data directory ID. SOFAJRaft nodes have no such ID and ignore leases. The
        // ID therefore shows the leader that this node honors leases.
        group.members[restarted].directory_id = 1;
        group.restart(restarted);
        group.advance_ms(500);
        group.heartbeat_round();
        // With `None` as the target, the leader chooses its successor.
        let _response = group.transfer(0, None);
        group.settle();
        // The successor is the other follower.
        assert_eq!(group.state(3 - restarted).role(), Role::Leader);
    }
}

#[test]
fn leader_shutdown_releases_lease() {
    let mut group = group_with_lease(3);
    group.act(0, NodeState::on_shutdown);
    group.settle();
    assert!((1..3).any(|i| group.state(i).role() == Role::Leader));
}

#[test]
fn lease_needs_both_majorities_in_joint_configuration() {
    let mut group = group_with_lease(5);
    let change = ConfigurationChange::set_peers([peer(0), peer(1), peer(2)].to_vec());
    drop(group.change(0, &change));
    group.take(|packet| packet.append_kind().is_some());
    assert!(!group.state(0).conf().is_stable());
    group.cut_links = vec![(0, 2), (0, 3), (0, 4)];
    group.advance_ms(900);
    group.fire(0, TimerKind::Heartbeat);
    group.settle_except(|packet| packet.kind() == "Append");
    assert_eq!(
        group.lease_index(),
        None,
        "nodes 0 and 1 must not be a quorum of the five old voters"
    );
}

#[test]
fn sofajraft_members_grant_no_lease() {
    let mut group = Group::with_sofajraft_followers(&[1, 2]);
    assert_eq!(group.lease_index(), None);
    let read = group.read_index(0);
    group.round_with_sofajraft(&[1, 2]);
    assert_eq!(Group::read_result(&read), Some(Ok(group.state(0).committed().0)));
    let _response = group.transfer(0, Some(1));
    assert!(
        group.net.iter().any(is_timeout_now),
        "a leader that has no lease to release must send TimeoutNow immediately"
    );
}

#[test]
fn transfer_picks_sofajraft_member_with_longest_log() {
    let mut group = Group::with_sofajraft_followers(&[1]);
    // Give node 2 a data directory ID. SOFAJRaft nodes have no such ID and ignore leases. The ID
    // therefore shows the leader that node 2 honors leases.
    group.members[2].directory_id = 1;
    group.restart(2);
    group.advance_ms(1000);
    group.propose(0, /* count */ 1);
    group.take(|packet| packet.to == 2);
    group.round_with_sofajraft(&[1]);
    group.fire(0, TimerKind::Heartbeat);
    group.round_with_sofajraft(&[1]);
    assert!(group.lease_index().is_some(), "node 2 must grant the lease");
    let _response = group.transfer(0, None);
    group.round_with_sofajraft(&[1]);
    assert_eq!(group.state(1).role(), Role::Candidate);
}

#[test]
fn lease_longer_than_election_timeout_is_not_granted() {
    let mut group = group_with_lease(3);
    group.advance_ms(900);
    group.fire(0, TimerKind::Heartbeat);
    for packet in &mut group.net {
        if let Payload::Request(RaftRequest::AppendEntries(request)) = &mut packet.payload {
            request.lease.as_mut().expect("the heartbeat must request a lease").ms = 1001;
        }
    }
    group.settle();
    assert_eq!(group.lease_index(), None);
    assert_eq!(group.state(0).committed(), LogIndex(2));
}

#[test]
fn raised_election_timeout_does_not_extend_earlier_grants() {
    let mut group = group_with_lease(3);
    // The responses to these heartbeats arrive after the change.
    group.fire(0, TimerKind::Heartbeat);
    group.reset_election_timeout(0, 10_000);
    group.settle();
    group.advance_ms(1000);
    assert_eq!(group.lease_index(), None, "the voters have granted only 1,000 ms");

    group.reset_election_timeout(1, 10_000);
    group.heartbeat_round();
    group.advance_ms(8999);
    assert_eq!(group.lease_index(), Some(2));
    assert!(!group.state(1).can_campaign(group.now));
}

#[test]
fn lowered_election_timeout_shortens_lease_on_leader_and_voters() {
    let mut group = group_with_lease(3);
    group.reset_election_timeout(0, 100);
    group.settle();
    assert_eq!(group.lease_index(), Some(2));
    group.advance_ms(90);
    assert_eq!(group.lease_index(), None);
    group.advance_ms(10);
    assert!(group.state(1).can_campaign(group.now));
}

#[test]
fn voter_honors_its_grant_after_lowering_election_timeout() {
    let mut group = group_with_lease(3);
    group.isolate(0);
    group.reset_election_timeout(1, 100);
    group.reset_election_timeout(2, 100);
    group.advance_ms(899);
    group.fire(1, TimerKind::Election);
    group.settle();
    assert_eq!(group.lease_index(), Some(2));
    assert_eq!(group.state(1).role(), Role::Follower);
}
