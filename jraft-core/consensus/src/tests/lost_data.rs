//! Members that restart after losing part of their data, for example to a corrupt file.
//!
//! Nodes 0, 1 and 2 have the peer IDs `a:1`, `b:1` and `c:1`. `group.settle()` delivers packets
//! until none is in flight.

use jraft_spi::storage::RaftMeta;
use jraft_spi::{ConfigurationChange, NodeOptions, RaftError, Status};

use super::support::{Group, at, peer};
use crate::effect::TimerKind;
use crate::node_status::Role;

impl Group {
    /// Restarts node `i` with only the first `kept` entries of its log, and with the metadata that
    /// recovery persists after data loss. With `forgets_term`, the node has lost its metadata too.
    pub(super) fn restart_after_loss(&mut self, i: usize, kept: usize, forgets_term: bool) {
        let member = &self.members[i];
        let mut image = member.disk.durable.clone();
        image.log.truncate(kept);
        if forgets_term {
            let last_term = image.log.last().map(|entry| entry.id.term);
            image.meta =
                RaftMeta::new(last_term.unwrap_or_default().max(image.snapshot.id.term), None);
        }
        image.meta.incarnation = 1000 * member.generation + i as u64;
        image.meta.lost_data = true;
        self.restart_with_image(i, image);
    }

    fn lose_last_entry(&mut self, i: usize) {
        let kept = self.disk(i).durable.log.len() - 1;
        self.restart_after_loss(i, kept, /* forgets_term */ false);
    }

    /// Lets node `i` campaign three times, and returns its diagnosis of why there is no leader.
    #[track_caller]
    fn fail_to_elect(&mut self, i: usize) -> String {
        for _ in 0..3 {
            self.advance_ms(3000);
            self.fire(i, TimerKind::Election);
            self.settle();
            assert_eq!(self.state(i).role(), Role::Follower, "node {i} must not be elected");
        }
        self.state(i).no_leader_diagnosis().expect("there must be a diagnosis").message().to_owned()
    }

    /// Runs heartbeat rounds on `leader` for four seconds.
    fn run_leader(&mut self, leader: usize) {
        for _ in 0..40 {
            self.advance_ms(100);
            self.run_heartbeat_round(leader);
        }
    }

    #[track_caller]
    fn assert_repaired(&self, i: usize, leader: usize) {
        assert!(!self.state(i).has_lost_data() && !self.disk(i).durable.meta.lost_data);
        assert_eq!(self.disk(i).durable.log, self.disk(leader).durable.log);
    }

    #[track_caller]
    fn commit_one(&mut self, leader: usize) {
        let task = self.propose(leader, 1);
        self.settle();
        assert_eq!(self.outcome(task), "committed");
    }
}

/// Node 2 has been cut off since before the first election, so it would count any vote of node 1.
#[test]
fn does_not_vote_for_candidate_that_lacks_its_incarnation() {
    let mut group = Group::bootstrapped(3, NodeOptions::default());
    group.isolate(2);
    let mut group = group.with_assigned_directory_ids_and_leader();
    group.commit_one(0);
    group.crash(0);
    group.restart_after_loss(1, /* kept */ 1, /* forgets_term */ false);
    group.heal();
    let message = group.fail_to_elect(2);
    assert!(message.contains("b:1 is excluded from the quorum because it lost"), "{message}");
    let message = group.fail_to_elect(1);
    assert!(message.contains("b:1 cannot campaign: it lost its data"), "{message}");
    // The flag is persistent, although the node has saved its metadata again.
    group.vote(/* from */ 2, /* to */ 1, /* term */ 5, at(1, 0));
    group.restart(1);
    group.fail_to_elect(2);

    group.start(0);
    group.fail_to_elect(2);
    group.advance_ms(3000);
    // The first campaign only brings node 0 to the current term.
    group.fire(0, TimerKind::Election);
    group.settle();
    group.elect(0);
    group.run_leader(0);
    group.assert_repaired(1, /* leader */ 0);
    group.crash(0);
    group.elect(2);
}

#[test]
fn does_not_vote_for_candidate_that_has_its_old_incarnation() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.crash(0);
    group.lose_last_entry(1);
    group.fail_to_elect(2);
    // The candidate would ignore the vote, so check that the member does not grant it.
    group.advance_ms(3000);
    group.fire(2, TimerKind::Election);
    group.settle();
    let granted_to = group.state(1).election.pre_vote_grant.candidate(group.now);
    assert_eq!(granted_to, None);
}

/// The group has grown from one voter to three, and node 0 loses those membership changes.
#[test]
fn does_not_elect_itself_in_outdated_configuration() {
    let mut group = Group::with_initial_members(3, &[0]);
    (0..3).for_each(|i| group.members[i].directory_id = i as u64 + 1);
    (0..3).for_each(|i| group.restart(i));
    let kept = group.disk(0).durable.log.len();
    group.complete_change(0, &ConfigurationChange::set_peers([peer(0), peer(1), peer(2)]));
    group.run_leader(0);
    for kept in [kept, 0] {
        group.restart_after_loss(0, kept, /* forgets_term */ false);
        assert_eq!(group.state(0).conf().conf.peers(), [peer(0)]);
        let message = group.fail_to_elect(0);
        assert!(message.contains("it lost its data") && message.contains("reset-peers"));
    }
    group.elect(1);
    group.run_leader(1);
    group.assert_repaired(0, /* leader */ 1);
}

#[test]
fn keeps_flag_until_readmission_is_committed() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.commit_one(0);
    group.advance_ms(1000);
    group.run_heartbeat_round(0);
    group.lose_last_entry(1);
    for _ in 0..3 {
        group.advance_ms(100);
        group.fire(0, TimerKind::Heartbeat);
        group.settle();
    }
    assert_eq!(group.state(1).committed(), group.state(0).committed());
    // Node 2 still counts as alive, but does not receive the readmission.
    group.isolate(2);
    group.run_heartbeat_round(0);
    assert!(!group.state(1).conf().is_stable(), "the readmission must have started");
    assert!(!group.state(1).has_lost_data() && group.disk(1).durable.meta.lost_data);
    // A second loss takes the readmission from the log again.
    group.lose_last_entry(1);
    assert!(group.state(1).has_lost_data());
    group.heal();
    group.run_leader(0);
    group.assert_repaired(1, /* leader */ 0);
}

#[test]
fn forced_configuration_elects_most_complete_log_of_members_with_losses() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.isolate(2);
    group.commit_one(0);
    group.commit_one(0);
    let committed_log = group.disk(0).durable.log.clone();
    // Node 0 loses only its metadata, and is the only member with the last entry.
    group.restart_after_loss(0, committed_log.len(), /* forgets_term */ true);
    group.lose_last_entry(1);
    group.heal();
    let message = group.fail_to_elect(2);
    assert!(message.contains("reset-peers"), "{message}");
    for i in [1, 0] {
        let members = "a:1,b:1,c:1".parse().unwrap();
        group.act(i, |state, step| state.on_reset_peers(members, step)).unwrap();
    }
    group.fail_to_elect(1);
    for _ in 0..3 {
        if group.state(0).role() != Role::Leader {
            group.advance_ms(3000);
            group.fire(0, TimerKind::Election);
            group.settle();
        }
    }
    group.run_leader(0);
    assert!(group.disk(0).durable.log.starts_with(&committed_log));
    (0..3).for_each(|i| group.assert_repaired(i, /* leader */ 0));
}

#[test]
fn does_not_vote_for_bootstrap() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.commit_one(0);
    group.restart_after_loss(0, /* kept */ 0, /* forgets_term */ false);
    group.wipe(1);
    group.wipe(2);
    group.fail_to_elect(1);
    group.fail_to_elect(2);
}

/// Node 0 has the longest log when the configuration is forced, and then loses part of it. If it
/// did not adopt the new ID, it would later lead without one, and accept members of any history.
#[test]
fn adopts_history_id_of_recovery_after_losing_entries() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.commit_one(0);
    let kept = group.disk(0).durable.log.len();
    group.isolate(0);
    group.propose(0, 5);
    group.settle();
    group.restart(0);
    let reset_peers = |group: &mut Group, i| {
        let members = "a:1,b:1,c:1".parse().unwrap();
        group.act(i, |state, step| state.on_reset_peers(members, step)).unwrap();
    };
    reset_peers(&mut group, 0);
    group.restart_after_loss(0, kept, /* forgets_term */ false);
    (1..3).for_each(|i| group.restart(i));
    reset_peers(&mut group, 1);
    group.heal();
    for _ in 0..3 {
        if group.state(1).role() != Role::Leader {
            group.advance_ms(3000);
            group.fire(1, TimerKind::Election);
            group.settle();
        }
    }
    group.run_leader(1);
    group.assert_repaired(0, /* leader */ 1);
    assert_ne!(group.state(1).history_id().parent, 0, "the history must have forked");
    assert_eq!(group.state(0).history_id(), group.state(1).history_id());
}

#[test]
fn reports_history_id_of_recovery_that_its_log_has_lost() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.commit_one(0);
    let kept = group.disk(0).durable.log.len();
    let original = group.state(0).history_id();
    [1, 2].into_iter().for_each(|i| group.crash(i));
    group.restart(0);
    group.act(0, |state, step| state.on_reset_peers("a:1".parse().unwrap(), step)).unwrap();
    group.advance_ms(3000);
    group.fire(0, TimerKind::Election);
    group.settle();
    group.commit_one(0);
    let recovered = group.state(0).history_id();
    assert!(recovered.conflicts_with(original), "the history must have forked");

    group.restart_after_loss(0, kept, /* forgets_term */ false);
    assert_eq!(group.state(0).log.last_conf().history_id, original);
    assert_eq!(group.report(0).latest_history_id, recovered);
}

#[test]
fn learner_is_repaired_and_votes_after_promotion() {
    let mut group =
        Group::with_initial_members(4, &[0, 1, 2]).with_assigned_directory_ids_and_leader();
    group.complete_change(0, &ConfigurationChange::add_learners([peer(3)]));
    group.commit_one(0);
    group.lose_last_entry(3);
    group.run_leader(0);
    assert_eq!(group.disk(3).durable.log, group.disk(0).durable.log);
    assert!(!group.state(3).has_lost_data(), "a learner is not part of a quorum");
    group.complete_change(0, &ConfigurationChange::promote(peer(3)));
    group.run_leader(0);
    group.assert_repaired(3, /* leader */ 0);
    group.crash(0);
    group.elect(1);
}

#[test]
fn leader_sends_snapshot_if_it_cannot_read_committed_entries() {
    for can_save_snapshots in [true, false] {
        let mut group = Group::with_directory_ids_and_leader(3);
        group.isolate(1);
        group.commit_one(0);
        // After a restart, the leader must read the entry for node 1 from its disk.
        group.restart(0);
        group.elect(0);
        group.pause_disk(0);
        group.heal();
        group.advance_ms(200);
        group.run_heartbeat_round(0);
        let read = group.members[0].log_reads.pop_front().expect("a read must be pending");
        group.step(0, |state, step| {
            state.snapshots.supported = can_save_snapshots;
            let error = Status::new(RaftError::EIO, "a corrupt entry");
            state.on_log_read_failed(&read.peer, read.version, error, step);
        });
        let leader = group.state(0);
        assert_eq!(leader.role(), if can_save_snapshots { Role::Leader } else { Role::Error });
        if let Some(replicator) = leader.replicators().find(|other| other.peer == peer(1)) {
            assert!(replicator.wants_snapshot(group.now));
            assert_eq!(replicator.required_snapshot_index(), leader.committed());
        }
    }
}
