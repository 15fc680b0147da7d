//! Members with seeds: the creation of their group, and the leader's decisions about them. The
//! simulator's `life_cycle` runs the whole procedures.

use jraft_spi::rpc::RpcError;
use jraft_spi::{ConfigurationChange, RaftError, Status};

use super::handovers::report;
use super::membership::{conf, error_code};
use super::net::{Packet, Payload};
use super::support::{Group, peer};
use crate::effect::TimerKind;
use crate::membership::is_member;
use crate::membership::join::{JoinDecision, JoinProgress, Seeds};
use crate::reason::Reason;

impl Group {
    /// Creates five nodes with seeds and empty directories.
    fn waiting() -> Self {
        let mut group = Self::new(5);
        for i in 0..5 {
            group.members[i].directory_id = i as u64 + 1;
            let addresses = (0..5).map(|seed| peer(seed).endpoint().clone()).collect();
            group.members[i].seeds = Some(Seeds { addresses, joins_as_learner: false });
            group.restart(i);
        }
        group
    }

    /// Creates a group of the first `size` nodes, which node 0 leads.
    pub(super) fn created(size: usize) -> Self {
        Self::created_with_seeds(size, /* seeds */ 5)
    }

    /// Like [`Self::created`], but only the first nodes are the seeds of node 0.
    fn created_with_seeds(size: usize, seeds: usize) -> Self {
        let mut group = Self::waiting();
        group.members[0].seeds.as_mut().unwrap().addresses.truncate(seeds);
        group.restart(0);
        let members: Vec<usize> = (0..size).collect();
        for i in 0..size {
            group.init(i, &members).unwrap();
        }
        if size > 1 {
            group.elect(0);
        }
        group.run_heartbeat_round(0);
        group
    }

    pub(super) fn init(&mut self, i: usize, members: &[usize]) -> Result<(), Reason> {
        let incarnation = self.members[i].directory_id;
        self.act(i, |state, step| state.on_init(conf(members), incarnation, step))
    }

    /// Returns what node 0 decides about node `i`.
    fn decision(&self, i: usize) -> Result<JoinDecision, Reason> {
        self.state(0).decide_join(&self.state(i).join_request(self.now), self.now)
    }

    pub(super) fn report_join(&mut self, i: usize, progress: JoinProgress) {
        self.act(i, |state, step| state.on_join_progress(progress, step));
    }

    /// Lets the survey of node `i` find the group of node 0.
    pub(super) fn find_group(&mut self, i: usize) {
        self.report_join(i, JoinProgress::Found(Some(self.state(0).history_id().current)));
    }

    /// Makes the change that node 0 decides on for node `i`, and responds to that node.
    fn join(&mut self, i: usize) {
        self.find_group(i);
        let request = self.state(i).join_request(self.now);
        let is_listed = is_member(self.state(0).conf(), &peer(i));
        if !is_listed && self.state(i).is_without_group() && !request.joins_as_learner {
            self.report_join(i, JoinProgress::Unlisted);
        }
        if let JoinDecision::Change(change) = self.decision(i).unwrap() {
            self.complete_change(0, &change);
        }
        assert_eq!(self.decision(i).unwrap(), JoinDecision::Member);
        let is_voter = self.state(0).conf().contains(&peer(i));
        let has_role = is_voter || !self.state(i).join_request(self.now).seeks_vote;
        self.report_join(i, if has_role { JoinProgress::Confirmed } else { JoinProgress::Added });
    }

    pub(super) fn start_with_copy(&mut self, i: usize, original: usize) {
        self.replace_directory(i, self.members[original].directory());
        self.start(i);
    }

    /// Moves the directory of node `from` to node `to`, and lets the leader notice the absence.
    fn move_directory(&mut self, from: usize, to: usize) {
        self.crash(from);
        self.start_with_copy(to, from);
        self.run_heartbeat_rounds(0, /* count */ 3, /* interval_ms */ 400);
    }

    fn members_of_leader(&self) -> String {
        self.state(0).conf().conf.to_string()
    }
}

#[test]
fn only_init_of_all_members_creates_group() {
    let mut group = Group::waiting();
    let time_out = |group: &mut Group| {
        group.advance_ms(3000);
        group.fire(0, TimerKind::Election);
        group.settle();
        group.state(0).leader().cloned()
    };
    assert_eq!(time_out(&mut group), None);
    for i in 0..2 {
        group.init(i, &[0, 1, 2]).unwrap();
    }
    assert_eq!(time_out(&mut group), None);
    group.init(2, &[0, 1, 2]).unwrap();
    assert_eq!(time_out(&mut group), Some(peer(0)));
}

#[test]
fn init_is_refused_by_node_that_knows_of_group_or_of_other_init() {
    let mut group = Group::created(3);
    let exists = |result| matches!(result, Err(Reason::GroupExists(_)));
    assert!(exists(group.init(1, &[1])));

    // A wiped member learns of the group from a candidate.
    group.crash(0);
    group.wipe(2);
    group.advance_ms(3000);
    group.fire(1, TimerKind::Election);
    group.settle();
    assert!(exists(group.init(2, &[2])));

    group.init(3, &[3, 4]).unwrap();
    group.init(3, &[3, 4]).unwrap();
    let error = group.init(3, &[3]).unwrap_err().to_string();
    assert!(error.contains("is creating a group of d:1,e:1"), "{error}");
    let stale =
        group.act(4, |state, step| state.on_init(conf(&[4]), /* incarnation */ 99, step));
    assert!(stale.unwrap_err().to_string().contains("another data directory"));
}

#[test]
fn empty_node_is_added_unless_it_is_listed() {
    let mut group = Group::created(3);
    group.wipe(1);
    group.find_group(1);
    assert!(matches!(group.decision(1), Err(Reason::BeingRepaired(_))));
    group.run_heartbeat_rounds(0, /* count */ 5, /* interval_ms */ 400);
    assert_eq!(group.decision(1).unwrap(), JoinDecision::Member);

    group.members[4].seeds.as_mut().unwrap().joins_as_learner = true;
    group.restart(4);
    group.join(3);
    group.join(4);
    assert_eq!(group.members_of_leader(), "a:1,b:1,c:1,d:1,e:1/learner");
}

#[test]
fn new_voter_waits_while_quorum_would_depend_on_it() {
    let mut group = Group::created(3);
    group.crash(2);
    group.run_heartbeat_rounds(0, /* count */ 3, /* interval_ms */ 400);
    assert!(matches!(group.decision(3), Err(Reason::VoterUnavailable(lost)) if lost == peer(2)));
    group.complete_change(0, &ConfigurationChange::remove_peers([peer(2)]));
    group.join(3);
    assert_eq!(group.members_of_leader(), "a:1,b:1,d:1");
}

#[test]
fn new_voter_with_full_disk_delays_no_repair_and_is_given_up() {
    let mut group = Group::created(3);
    let accept_only_heartbeats = |packet: &mut Packet| {
        if packet.from == 3 && !packet.is_request() && packet.kind() != "Heartbeat" {
            let error = RpcError::Remote(Status::new(RaftError::EIO, "no space left"));
            packet.payload = Payload::Response(Err(error));
        }
        true
    };
    let run_for_seconds = |group: &mut Group, seconds: usize| {
        for _ in 0..2 * seconds {
            group.run_rounds(/* rounds */ 5, accept_only_heartbeats);
            group.fire(0, TimerKind::StepDown);
        }
    };
    group.wipe(1);
    group.find_group(1);
    group.find_group(3);
    let mut response = group.change(0, &ConfigurationChange::add_peers([peer(3)]));
    run_for_seconds(&mut group, 3);
    assert!(!group.state(1).has_lost_data());
    assert!(response.try_recv().is_err(), "the change must still be waiting");

    run_for_seconds(&mut group, 10);
    assert_eq!(error_code(response), RaftError::ECATCHUP);
}

#[test]
fn member_that_was_removed_before_it_had_seeds_knows_its_address() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.run_heartbeat_rounds(0, /* count */ 3, /* interval_ms */ 400);
    group.complete_change(0, &ConfigurationChange::remove_peers([peer(2)]));
    assert_eq!(group.state(2).join_request(group.now).confirmed_as, Some(peer(2)));
}

#[test]
fn moved_voter_replaces_its_address_once_that_is_silent() {
    let mut group = Group::created(3);
    group.start_with_copy(3, /* original */ 2);
    assert!(matches!(group.decision(3), Err(Reason::OldAddressResponds(old)) if old == peer(2)));
    group.move_directory(2, 3);
    group.join(3);
    assert_eq!(group.members_of_leader(), "a:1,b:1,d:1");
}

#[test]
fn new_member_joins_at_address_that_voter_has_left() {
    let mut group = Group::created(3);
    group.move_directory(/* from */ 2, /* to */ 3);
    group.join(3);
    group.wipe(2);
    group.join(2);
    assert_eq!(group.state(0).conf().conf.peers().len(), 4);
}

#[test]
fn moved_learner_replaces_its_address() {
    let mut group = Group::created(3);
    group.members[3].seeds.as_mut().unwrap().joins_as_learner = true;
    group.restart(3);
    group.join(3);
    group.move_directory(3, 4);
    group.join(4);
    assert_eq!(group.members_of_leader(), "a:1,b:1,c:1,e:1/learner");
}

#[test]
fn removed_member_stays_outside_until_it_is_emptied() {
    let mut group = Group::created(3);
    group.complete_change(0, &ConfigurationChange::remove_peers([peer(2)]));
    // The voter has learned from its log that it was a member. Otherwise the leader's log shows it.
    let mut request = group.state(2).join_request(group.now);
    assert_eq!(request.confirmed_as.take(), Some(peer(2)));
    assert_eq!(group.state(0).decide_join(&request, group.now).unwrap(), JoinDecision::Removed);

    // Only its own metadata shows that this one was a learner.
    group.members[3].seeds.as_mut().unwrap().joins_as_learner = true;
    group.restart(3);
    group.join(3);
    group.complete_change(0, &ConfigurationChange::remove_learners([peer(3)]));
    group.restart(3);
    assert_eq!(group.decision(3).unwrap(), JoinDecision::Removed);

    group.wipe(2);
    group.join(2);
    assert_eq!(group.members_of_leader(), "a:1,b:1,c:1");
}

#[test]
fn copy_of_voter_is_not_added_beside_it() {
    let mut group = Group::created(3);
    group.start_with_copy(3, /* original */ 2);
    let response = group.change(0, &ConfigurationChange::add_peers([peer(3)]));
    group.settle();
    assert_eq!(error_code(response), RaftError::EINVAL);
}

#[test]
fn directory_of_one_voter_is_not_readmitted_as_another() {
    let mut group = Group::created(5);
    group.swap_directories(3, 4);
    for i in [3, 4] {
        group.start(i);
    }
    group.run_heartbeat_rounds(0, /* count */ 10, /* interval_ms */ 400);
    assert_eq!(group.state(0).awaiting_readmission().len(), 2);
    assert!(matches!(group.decision(3), Err(Reason::AddressInUse(..))));
}

#[test]
fn leader_without_seeds_adds_no_member() {
    let mut group = Group::created(1);
    group.members[0].seeds = None;
    group.restart(0);
    group.run_heartbeat_round(0);
    assert!(matches!(group.decision(1), Err(Reason::LeaderWithoutSeeds(_))));
}

/// Lets the leader send heartbeats for `seconds`.
fn run_for(group: &mut Group, seconds: usize) {
    group.run_heartbeat_rounds(0, /* count */ 2 * seconds, /* interval_ms */ 500);
}

#[test]
fn new_member_is_learner_until_it_has_run_for_a_minute() {
    let mut group = Group::created_with_seeds(3, /* seeds */ 3);
    group.join(3);
    assert_eq!(group.members_of_leader(), "a:1,b:1,c:1,d:1/learner");
    assert!(group.state(3).promotion_warning().unwrap().contains("has run for 60s"));
    run_for(&mut group, 40);
    group.restart(3);
    run_for(&mut group, 59);
    assert_eq!(group.decision(3).unwrap(), JoinDecision::Member);

    run_for(&mut group, 1);
    group.join(3);
    assert_eq!(group.members_of_leader(), "a:1,b:1,c:1,d:1");
    assert_eq!(group.state(3).promotion_warning(), None);
}

#[test]
fn new_learner_is_promoted_once_the_lost_voter_is_removed() {
    let mut group = Group::created_with_seeds(3, /* seeds */ 3);
    group.crash(2);
    group.join(3);
    run_for(&mut group, 60);
    assert!(matches!(group.decision(3), Err(Reason::VoterUnavailable(_))));
    group.report_join(3, JoinProgress::Failed("c:1 is down".to_owned()));
    assert_eq!(group.state(3).promotion_warning().unwrap(), "is still a learner: c:1 is down");

    group.restart(3);
    group.complete_change(0, &ConfigurationChange::remove_peers([peer(2)]));
    group.join(3);
    assert_eq!(group.members_of_leader(), "a:1,b:1,d:1");
}

#[test]
fn new_learner_that_is_removed_or_moved_does_not_join_anew() {
    let mut group = Group::created_with_seeds(3, /* seeds */ 3);
    group.join(3);
    group.move_directory(3, 4);
    group.join(4);
    assert_eq!(group.members_of_leader(), "a:1,b:1,c:1,e:1/learner");
    assert!(group.state(4).join_request(group.now).seeks_vote);

    group.complete_change(0, &ConfigurationChange::remove_learners([peer(4)]));
    assert_eq!(group.decision(4).unwrap(), JoinDecision::Removed);
}

#[test]
fn voter_that_operator_has_made_a_learner_stays_one() {
    let mut group = Group::created(4);
    group.complete_change(0, &ConfigurationChange::remove_peers([peer(3)]));
    group.complete_change(0, &ConfigurationChange::add_learners([peer(3)]));
    group.restart(3);
    run_for(&mut group, 61);
    assert_eq!(group.decision(3).unwrap(), JoinDecision::Member);
    assert_eq!(group.state(3).promotion_warning(), None);
}

#[test]
fn empty_node_listens_for_as_long_as_a_campaign_may_take() {
    let mut group = Group::waiting();
    for (elapsed_ms, is_listening) in [(2699, true), (1, false), (1, false)] {
        group.advance_ms(elapsed_ms);
        assert_eq!(report(&group, 0).is_listening, is_listening);
    }
}

#[test]
fn init_is_refused_by_unlisted_node_and_by_any_former_member() {
    let mut group = Group::waiting();
    assert!(group.init(0, &[1, 2]).unwrap_err().to_string().contains("cannot create"));
    group.report_join(0, JoinProgress::Added);
    assert!(matches!(group.init(0, &[0]), Err(Reason::GroupExists(_))));

    let mut without_seeds = Group::with_directory_ids_and_leader(3);
    without_seeds.run_heartbeat_round(0);
    without_seeds.restart(1);
    assert_eq!(without_seeds.state(1).membership.confirmed_as, None);
    assert!(matches!(without_seeds.init(1, &[1]), Err(Reason::GroupExists(_))));
}

#[test]
fn member_is_not_confirmed_while_it_is_being_removed() {
    let mut group = Group::created_with_seeds(3, /* seeds */ 3);
    group.join(3);
    group.crash(4);
    let _response = group.change(0, &ConfigurationChange::replace(peer(2), peer(4)));
    assert!(matches!(group.decision(2), Err(Reason::ChangeInProgress(_))));
    for staying in [1, 3] {
        assert_eq!(group.decision(staying).unwrap(), JoinDecision::Member);
    }
}

#[test]
fn new_voter_is_added_if_the_others_are_a_quorum_without_it() {
    let mut group = Group::created(4);
    group.crash(3);
    run_for(&mut group, 2);
    group.join(4);
    assert_eq!(group.state(0).conf().conf.peers().len(), 5);
}

#[test]
fn refusal_ends_when_leader_calls() {
    let mut group = Group::created(3);
    group.restart(1);
    group.report_join(1, JoinProgress::Refused);
    assert!(group.state(1).join_problem().is_some());
    run_for(&mut group, 1);
    assert_eq!(group.state(1).join_problem(), None);
}

#[test]
fn new_learner_stays_one_if_it_restarts_as_learner() {
    let mut group = Group::created_with_seeds(3, /* seeds */ 3);
    group.join(3);
    group.members[3].seeds.as_mut().unwrap().joins_as_learner = true;
    group.restart(3);
    assert_eq!(group.state(3).promotion_warning(), None);
}
