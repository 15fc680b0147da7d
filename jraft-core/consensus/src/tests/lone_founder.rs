//! A member whose initial configuration has no other voter, after it has lost its data.
//!
//! Node 0 creates a group alone, and grows it to three. Node 1 then leads, and node 0 is wiped.

use jraft_spi::message::{AppendKind, RaftRequest, StartMethod};
use jraft_spi::{ConfigurationChange, HistoryId};

use super::membership::{conf, rejection_status};
use super::messages::{append, vote_request};
use super::support::{Group, at, peer};
use crate::node_status::Role;

impl Group {
    /// Returns three nodes with directories, of which only node 0 has an initial configuration.
    fn with_lone_founder() -> Self {
        let mut group = Self::with_initial_members(3, &[]);
        group.conf = conf(&[0]);
        for i in 0..3 {
            group.members[i].directory_id = i as u64 + 1;
            group.restart(i);
        }
        group
    }

    fn with_wiped_founder() -> Self {
        let mut group = Self::with_lone_founder();
        group.time_out_founder(1500);
        group.complete_change(0, &ConfigurationChange::set_all(conf(&[0, 1, 2])));
        group.run_heartbeat_round(0);
        group.crash(0);
        group.elect(1);
        group.wipe(0);
        group
    }

    /// Fires the election timer of node 0 after `ms`, and returns its role.
    fn time_out_founder(&mut self, ms: u64) -> Role {
        self.advance_ms(ms);
        self.act(0, |state, step| state.on_election_timeout(step));
        self.settle();
        self.state(0).role()
    }
}

#[test]
fn founder_listens_before_it_bootstraps() {
    let mut group = Group::with_lone_founder();
    assert_eq!(group.time_out_founder(1400), Role::Follower);
    assert_eq!(group.time_out_founder(100), Role::Leader);
    group.restart(0);
    assert_eq!(group.state(0).role(), Role::Leader, "a founder with a log must not listen");
}

#[test]
fn founder_that_hears_leader_is_repaired() {
    let mut group = Group::with_wiped_founder();
    group.run_heartbeat_rounds(1, /* count */ 10, /* interval_ms */ 400);
    assert_eq!(group.state(0).leader(), Some(&peer(1)));
    assert!(!group.state(0).has_lost_data());
}

#[test]
fn founder_that_has_heard_leader_does_not_bootstrap_after_restart() {
    let mut group = Group::with_wiped_founder();
    group.heartbeat(1, 0, group.state(1).term().0);
    group.isolate(0);
    group.restart(0);
    assert_eq!(group.time_out_founder(60_000), Role::Follower);
}

#[test]
fn second_group_stops_while_first_counts_its_founder_as_voter() {
    let mut group = Group::with_lone_founder();
    group.time_out_founder(1500);
    let send_heartbeat = |group: &mut Group, is_voter| {
        let mut request = append((1, 0), /* term */ 7, at(9, 7), &[], /* committed */ 9);
        request.kind = AppendKind::Heartbeat;
        request.history_id = HistoryId::new(1);
        request.is_voter_of_other_history = is_voter;
        assert!(group.append(request).get().unwrap().is_err());
        group.state(0).role()
    };
    assert_eq!(send_heartbeat(&mut group, false), Role::Leader);
    assert_eq!(send_heartbeat(&mut group, true), Role::Follower);

    assert_eq!(group.time_out_founder(9000), Role::Follower);
    assert!(!group.state(0).is_healthy(group.now));
    let diagnosis = group.state(0).no_leader_diagnosis().unwrap().message();
    assert!(diagnosis.contains("tasks/divergence.md#split-brain"), "{diagnosis}");
    assert_eq!(group.time_out_founder(1000), Role::Leader);
}

#[test]
fn second_group_stops_when_candidate_of_first_asks_for_vote() {
    let mut group = Group::with_lone_founder();
    assert_eq!(group.time_out_founder(1500), Role::Leader);
    let request = vote_request(1, 0, /* term */ 8, at(9, 7), /* pre_vote */ true);
    let RaftRequest::RequestVote(mut request) = request else { unreachable!() };
    request.history_id = HistoryId::new(1);
    group.request(0, RaftRequest::RequestVote(request));
    assert_eq!(group.time_out_founder(9000), Role::Follower);
}

#[test]
fn founder_of_app_adds_learners_but_no_voter() {
    let mut group = Group::with_lone_founder();
    group.start_method = StartMethod::App;
    (0..3).for_each(|i| group.restart(i));
    group.time_out_founder(1500);
    group.complete_change(0, &ConfigurationChange::add_learners([peer(1)]));
    assert_eq!(group.state(0).grown_founder_warning(), None);
    for change in [
        ConfigurationChange::add_peers([peer(2)]),
        ConfigurationChange::promote(peer(1)),
        ConfigurationChange::replace(peer(0), peer(2)),
    ] {
        let error = rejection_status(group.change(0, &change));
        assert!(error.message().contains("restart it with `seeds`"), "{error}");
    }
}

#[test]
fn founder_that_has_grown_serves_and_warns() {
    let mut group = Group::with_lone_founder();
    group.start_method = StartMethod::App;
    (0..3).for_each(|i| group.restart(i));
    group.time_out_founder(1500);
    group.conf = conf(&[]);
    group.restart(0);
    let mut response = group.change(0, &ConfigurationChange::add_peers([peer(1)]));
    group.run_heartbeat_rounds(0, /* count */ 3, /* interval_ms */ 100);
    response.try_recv().unwrap().unwrap();
    assert_eq!(group.state(0).grown_founder_warning(), None);

    group.conf = conf(&[0]);
    group.restart(0);
    group.elect(0);
    group.run_heartbeat_round(0);
    assert!(group.state(0).grown_founder_warning().unwrap().contains("second group"));
    assert!(group.state(0).check_founder_may_grow(&conf(&[0, 1, 2])).is_ok());
}
