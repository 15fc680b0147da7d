//! Tests of the common version: the highest versions that all members support. The leader computes
//! it from heartbeat responses.

use jraft_spi::message::{MemberReport, RaftRequest, RaftResponse, StartMethod, SupportedVersions};
use jraft_spi::{ConfigurationChange, NodeOptions};

use super::membership::{conf, rejection_status};
use super::net::{Packet, Payload};
use super::support::{Group, peer};
use crate::effect::TimerKind;
use crate::peer_reports::versions::PROTOCOL_VERSION;

impl Group {
    /// Creates a group in which node `i` has the application version `versions[i]`. Node 0 is the
    /// leader, and has received each member's report: the versions in its heartbeat response.
    fn with_versions(versions: &[u32]) -> Self {
        let mut group = Self::bootstrapped(versions.len(), NodeOptions::default());
        for (i, version) in versions.iter().enumerate() {
            group.restart_with_version(i, *version);
        }
        group.elect(0);
        group.exchange_reports(0, &[]);
        group
    }

    /// Creates a forwarding group of nodes 0 to 2, whose leader is node 0. Node 3 is not a member.
    /// The test nodes do not report the progress of their state machines.
    fn forwarding_with_versions(versions: [u32; 4]) -> Self {
        let mut group = Self::with_initial_members(4, &[0, 1, 2]);
        group.start_method = StartMethod::App;
        (0..4).for_each(|i| group.restart_with_version(i, versions[i]));
        group.elect(0);
        group.exchange_reports(0, &[]);
        group
    }

    /// Asks node 0 to add node 3 as a voter, and returns why the change is rejected.
    #[track_caller]
    fn add_voter_expecting_rejection(&mut self, sofajraft_members: &[usize]) -> String {
        let response = self.change(0, &ConfigurationChange::add_peers([peer(3)]));
        self.settle();
        self.exchange_reports(0, sofajraft_members);
        assert_eq!(self.state(0).conf().conf, conf(&[0, 1, 2]));
        rejection_status(response).message().to_owned()
    }

    #[track_caller]
    fn assert_voter_is_added(&mut self) {
        let mut response = self.change(0, &ConfigurationChange::add_peers([peer(3)]));
        self.exchange_reports(0, &[]);
        assert_eq!(response.try_recv().unwrap().unwrap(), conf(&[0, 1, 2, 3]));
    }

    /// Restarts node `i` with this application version.
    fn restart_with_version(&mut self, i: usize, app_version: u32) {
        self.members[i].app_version = app_version;
        self.restart(i);
    }

    /// Runs two heartbeat rounds: one collects the members' reports, the next distributes the
    /// resulting common version. Members in `sofajraft_members` send empty reports, like a node
    /// that runs SOFAJRaft.
    fn exchange_reports(&mut self, leader: usize, sofajraft_members: &[usize]) {
        for _ in 0..2 {
            self.advance_ms(100);
            self.fire(leader, TimerKind::Heartbeat);
            self.deliver_if(Packet::is_request);
            for packet in
                self.net.iter_mut().filter(|packet| sofajraft_members.contains(&packet.from))
            {
                if let Payload::Response(Ok(RaftResponse::AppendEntries(response))) =
                    &mut packet.payload
                {
                    response.report = MemberReport::default();
                }
            }
            self.settle();
        }
    }

    /// Asserts that the common version, as node `i` sees it, consists of `protocol_version` and
    /// `app_version`. `limiting_member` is the member whose lower version holds the common version
    /// back, if node `i` knows of one.
    #[track_caller]
    fn assert_version(
        &self,
        i: usize,
        protocol_version: u32,
        app_version: u32,
        limiting_member: Option<usize>,
    ) {
        let common_version = self.state(i).common_version();
        assert_eq!(common_version.versions(), SupportedVersions { protocol_version, app_version });
        assert_eq!(common_version.limiting_member, limiting_member.map(peer));
    }
}

#[test]
fn common_version_is_minimum_of_members() {
    let mut group = Group::with_versions(&[3, 3, 2]);
    // The arguments are the node, the protocol version, the application version and the limiting
    // member.
    group.assert_version(0, PROTOCOL_VERSION, 2, Some(2));
    group.assert_version(1, PROTOCOL_VERSION, 2, None);
    group.exchange_reports(0, &[1]);
    group.assert_version(0, 0, 1, Some(1));
    group.assert_version(2, 0, 1, None);
    group.restart_with_version(2, 3);
    group.exchange_reports(0, &[]);
    group.assert_version(0, PROTOCOL_VERSION, 3, None);
    group.assert_version(2, PROTOCOL_VERSION, 3, None);
    // A downgraded member caps its view of the common version at the version that it supports,
    // even while the leader still announces the higher one.
    group.restart_with_version(1, 2);
    group.fire(0, TimerKind::Heartbeat);
    group.deliver_if(Packet::is_request);
    group.assert_version(1, PROTOCOL_VERSION, 2, None);
    group.settle();
    group.assert_version(0, PROTOCOL_VERSION, 2, Some(1));
}

#[test]
fn outdated_voter_is_rejected_until_upgraded() {
    let mut group = Group::forwarding_with_versions([2, 2, 2, 1]);
    let reason = group.add_voter_expecting_rejection(&[]);
    assert!(reason.starts_with("d:1 runs application version 1 and"), "{reason}");
    assert!(reason.ends_with("upgrade d:1 first"), "{reason}");
    group.restart_with_version(3, 2);
    group.assert_voter_is_added();
}

#[test]
fn sofajraft_voter_is_rejected() {
    let reason = Group::forwarding_with_versions([1; 4]).add_voter_expecting_rejection(&[3]);
    assert!(reason.contains("protocol version 0, but"), "{reason}");
}

#[test]
fn outdated_voter_is_rejected_after_partial_restart() {
    let mut group = Group::forwarding_with_versions([2, 2, 2, 1]);
    group.crash(2);
    (0..2).for_each(|i| group.restart(i));
    group.elect(0);
    group.exchange_reports(0, &[]);
    group.assert_version(0, 0, 1, None);
    let reason = group.add_voter_expecting_rejection(&[]);
    assert!(reason.ends_with("upgrade d:1 first"), "{reason}");
}

#[test]
fn old_voter_can_be_added_during_upgrade() {
    Group::forwarding_with_versions([2, 2, 1, 1]).assert_voter_is_added();
}

#[test]
fn common_version_stays_at_lowest_until_all_members_respond() {
    let mut group = Group::bootstrapped(3, NodeOptions::default());
    group.elect(0);
    group.assert_version(0, 0, 1, None);
    group.isolate(2);
    group.exchange_reports(0, &[]);
    group.assert_version(0, 0, 1, None);
    group.heal();
    group.exchange_reports(0, &[]);
    group.assert_version(0, PROTOCOL_VERSION, 1, None);
}

#[test]
fn new_leader_inherits_common_version_until_members_respond() {
    let mut group = Group::with_versions(&[3, 3, 3]);
    group.isolate(0);
    group.elect(1);
    group.assert_version(1, PROTOCOL_VERSION, 3, None);
    group.exchange_reports(1, &[2]);
    group.assert_version(1, 0, 1, Some(2));
    group.exchange_reports(1, &[]);
    group.assert_version(1, PROTOCOL_VERSION, 3, None);
    // After it steps down, node 1 keeps the version that it computed as leader. It does not revert
    // to the higher version that node 0 had announced.
    group.exchange_reports(1, &[2]);
    group.isolate(1);
    group.advance_ms(3000);
    group.check_quorum_twice(1);
    group.assert_version(1, 0, 1, None);
    group.heal();
    group.elect(1);
    group.assert_version(1, 0, 1, None);
}

#[test]
fn unresponsive_member_holds_common_version_back() {
    let mut group = Group::with_versions(&[2, 2, 1]);
    group.isolate(2);
    (0..200).for_each(|_| group.exchange_reports(0, &[]));
    group.assert_version(0, PROTOCOL_VERSION, 1, Some(2));
    // A restart discards the members' reports, so the new leader must assume the lowest versions
    // until node 2 responds.
    (0..2).for_each(|i| group.restart(i));
    group.elect(1);
    (0..200).for_each(|_| group.exchange_reports(1, &[]));
    group.assert_version(1, 0, 1, None);
    assert_eq!(group.state(1).common_version().unreported_member, Some(peer(2)));
}

#[test]
fn common_version_follows_membership() {
    let mut group = Group::with_versions(&[3, 3, 3, 3]);
    let remove = ConfigurationChange::remove_peers([peer(3)]);
    let add = ConfigurationChange::add_learners([peer(3)]);
    group.restart_with_version(3, 2);
    group.exchange_reports(0, &[]);
    group.assert_version(0, PROTOCOL_VERSION, 2, Some(3));
    drop(group.change(0, &remove));
    group.settle();
    group.assert_version(0, PROTOCOL_VERSION, 3, None);
    group.exchange_reports(0, &[]);
    // When node 3 is added again, the leader does not reuse its earlier report.
    group.isolate(3);
    drop(group.change(0, &add));
    group.settle();
    group.assert_version(0, 0, 1, None);
    // Node 1 has received no heartbeat since the learner was added, so it still has the old common
    // version.
    group.assert_version(1, PROTOCOL_VERSION, 3, None);
    group.cut_links.extend([(0, 1), (0, 2)]);
    group.elect(1);
    group.assert_version(1, 0, 1, None);
    group.heal();
    group.exchange_reports(1, &[]);
    group.assert_version(1, PROTOCOL_VERSION, 2, Some(3));
}

#[test]
fn only_heartbeats_carry_versions_and_reports() {
    let mut group = Group::with_versions(&[2, 2, 2]);
    group.propose(0, /* count */ 1);
    for _ in 0..2 {
        assert!(!group.net.is_empty());
        for packet in &group.net {
            match &packet.payload {
                Payload::Request(RaftRequest::AppendEntries(request)) => {
                    assert_eq!(request.versions, SupportedVersions::MIN);
                }
                Payload::Response(Ok(RaftResponse::AppendEntries(response))) => {
                    assert_eq!(response.report, MemberReport::default());
                }
                other => panic!("{other:?}"),
            }
        }
        group.deliver_if(Packet::is_request);
    }
}
