//! Tests for history IDs and forced configurations. After a group loses its quorum, an operator
//! forces a new configuration on the surviving members. The other members may return later. Forcing
//! a configuration creates a new history ID, whose `parent` is the previous one.
//!
//! The data directories in these tests are not real: a directory is only an ID (the member's
//! incarnation) that changes when the member's disk is wiped.

use jraft_spi::env::{Rng, SeededRng};
use jraft_spi::{Configuration, HistoryId, LogId, LogIndex, NodeOptions};

use super::convergence::{heal_and_converge, leader_with_highest_term};
use super::disk::{Disk, DiskImage, meta_with_vote};
use super::messages::append;
use super::random::{
    ActionWeights, DataLoss, TestRng, assign_directory_ids_and_elect_leader, run_random_action,
    run_random_schedule,
};
use super::support::{Group, at, data, peer};
use crate::effect::TimerKind;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;

/// Number of seeds for each randomized test.
const SEEDS: u64 = 150;

#[test]
fn first_leader_generates_history_id_and_all_persist_it() {
    let mut group = Group::with_directory_ids_and_leader(3);
    let history_id = group.state(0).conf().history_id;
    assert!(history_id.current != 0 && history_id.parent == 0, "{history_id:?}");
    group.run_heartbeat_round(0);
    group.elect(1);
    group.run_heartbeat_round(1);
    for i in 0..3 {
        assert_eq!(group.state(i).conf().history_id, history_id);
        assert_eq!(
            group.disk(i).durable.meta.history_id,
            history_id,
            "node {i} must persist the history ID"
        );
    }
}

#[test]
fn follower_accepts_leader_whose_log_lacks_history_id() {
    let mut group =
        Group::bootstrapped(3, NodeOptions::default()).with_assigned_directory_ids_and_leader();
    // Only node 1 has the history ID, as if a SOFAJRaft leader had omitted it from the other logs.
    let mut image = group.disk(1).durable.clone();
    image.meta.history_id = HistoryId::new(7);
    group.crash(1);
    group.members[1].disk = Disk::from_image(image);
    group.start(1);
    group.crash(2);
    let task = group.propose(0, /* count */ 1);
    group.run_heartbeat_round(0);
    assert_eq!(group.outcome(task), "committed");
}

#[test]
fn request_with_other_history_id_is_rejected() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.run_heartbeat_round(0);
    let (term, last) = (group.state(1).term(), group.state(1).last_log());
    let other_id = HistoryId::new(99);
    let next = last.index.0 + 1;
    let (from, to, committed) = (0, 1, last.index.0);
    let mut entries = append((from, to), term.0 + 9, last, &[data(next, term.0 + 9)], committed);
    entries.history_id = other_id;
    let rejection =
        group.append(entries.clone()).get().expect("a response must have been sent").unwrap_err();
    assert_eq!(rejection.error(), jraft_spi::RaftError::ESTALE, "{rejection}");
    assert_eq!((group.state(1).term(), group.state(1).last_log()), (term, last));
    // SOFAJRaft members send no history ID.
    entries.history_id = HistoryId::UNKNOWN;
    let (_, success, _) =
        group.append(entries).append_result().expect("a response must have been sent");
    assert!(success);
    assert_eq!(group.state(1).last_log(), at(next, term.0 + 9));
}

#[test]
fn returning_members_do_not_disrupt_survivor() {
    let mut group = Group::with_directory_ids_and_leader(3);
    let old_id = group.state(0).conf().history_id;
    group.crash(0);
    group.crash(1);
    group.force_conf(2, &[2]);
    group.elect(2);
    let (new_id, term) = (group.state(2).conf().history_id, group.state(2).term());
    assert!(
        new_id.current != old_id.current && new_id.parent == old_id.current,
        "{new_id:?} after {old_id:?}"
    );
    // The survivor's term starts at its wall clock time, so that fencing tokens keep growing.
    assert_eq!(term.0, group.members[2].wall_ms(group.now) * 1000);
    group.start(0);
    for _ in 0..20 {
        group.advance_ms(3000);
        group.fire(0, TimerKind::Election);
        group.settle();
    }
    assert_eq!((group.state(2).role(), group.state(2).term()), (Role::Leader, term));
    assert_ne!(
        group.state(0).role(),
        Role::Leader,
        "the survivor must not vote for the old member"
    );
}

/// The configuration is forced twice: to two members, then to one. A new member receives the log
/// from the start, and so sees every history ID in it.
#[test]
fn new_member_replays_all_forced_configurations() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.crash(0);
    group.restart(2);
    group.force_conf(1, &[1, 2]);
    group.force_conf(2, &[1, 2]);
    group.elect(2);
    group.crash(1);
    group.restart(2);
    group.force_conf(2, &[2]);
    group.elect(2);
    let (history_id, term) = (group.state(2).conf().history_id, group.state(2).term());
    let log = group.disk(2).durable.log.clone();
    group.wipe(0);
    let mut prev = LogId::NONE;
    for entry in log {
        let id = entry.id;
        let (from, to, committed) = (2, 0, id.index.0);
        let mut request = append((from, to), term.0, prev, &[entry], committed);
        request.history_id = history_id;
        let (_, success, _) =
            group.append(request).append_result().expect("a response must have been sent");
        assert!(success, "entry {id}");
        prev = id;
    }
    assert_eq!(group.disk(0).durable.meta.history_id, history_id);
}

/// A healthy group rejects a forced configuration, whichever member receives the request.
#[test]
fn healthy_group_rejects_forced_configuration() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.run_heartbeat_round(0);
    let original_conf = group.state(0).conf().clone();
    for i in 0..3 {
        let rejection = group.try_force_conf(i, &[i]).unwrap_err().to_string();
        assert!(rejection.contains("has a live leader, a:1"), "{rejection}");
        group.try_force_conf(i, &[0, 1, 2]).expect("the current configuration must be accepted");
    }
    assert_eq!((group.state(0).conf(), group.state(0).role()), (&original_conf, Role::Leader));
    // The leader has lost its quorum, but has not stepped down yet.
    group.isolate(0);
    group.advance_ms(3000);
    assert_eq!(group.state(0).role(), Role::Leader);
    let rejection = group.try_force_conf(0, &[1]).unwrap_err().to_string();
    assert!(rejection.contains("a:1 is not a voter in b:1"), "{rejection}");
    group.force_conf(0, &[0]);
    group.elect(0);
}

/// The hosts have swapped addresses, so each data directory now runs under a different peer ID from
/// the one that the log records for it.
#[test]
fn forced_configuration_recovers_swapped_directories() {
    let mut group = Group::with_directory_ids_and_leader(3);
    let task = group.propose(0, /* count */ 1);
    group.settle();
    (0..3).for_each(|i| group.crash(i));
    let first_disk = std::mem::take(&mut group.members[0].disk);
    for i in 0..3 {
        let next = group.members.get_mut(i + 1).map(|next| std::mem::take(&mut next.disk));
        group.members[i].disk = next.unwrap_or_default();
        group.members[i].directory_id = (i as u64 + 1) % 3 + 1;
    }
    group.members[2].disk = first_disk;
    (0..3).for_each(|i| group.start(i));
    group.advance_ms(3000);
    group.fire(0, TimerKind::Election);
    group.settle();
    assert_ne!(
        group.state(0).role(),
        Role::Leader,
        "a node with another member's directory must not be elected"
    );
    for i in 0..3 {
        group.force_conf(i, &[0, 1, 2]);
    }
    group.elect(0);
    assert_eq!(group.outcome(task), "committed");
    assert_eq!(group.state(0).last_log(), group.state(2).last_log());
}

/// The configuration is forced on two members, as after a restore from a backup, although the third
/// has newer data. No leader can be elected, and the members' diagnoses must explain what to do.
#[test]
fn diagnosis_gives_remedy_after_forcing_configuration_on_stale_members() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.elect(2);
    group.crash(0);
    group.crash(1);
    group.propose(2, /* count */ 1);
    group.restart(2);
    for i in [0, 1] {
        group.start(i);
        group.force_conf(i, &[0, 1, 2]);
    }
    for i in [0, 1, 2].repeat(4) {
        group.advance_ms(3000);
        group.fire(i, TimerKind::Election);
        group.settle();
    }
    for (i, advice) in
        [(0, "elects the member with the most recent log"), (2, "If this member has newer data")]
    {
        let message =
            group.state(i).no_leader_diagnosis().expect("there must be a diagnosis").message();
        assert!(
            message.contains(advice) && message.contains("listing all running members"),
            "{message}"
        );
    }
}

/// The only survivor was wiped and has recovered part of the log.
#[test]
fn wiped_member_leads_after_forced_configuration() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.wipe(1);
    group.run_heartbeat_round(0);
    assert_ne!(
        group.state(1).last_log().index,
        LogIndex(0),
        "the member must have received entries"
    );
    group.crash(0);
    group.crash(2);
    group.force_conf(1, &[1]);
    group.elect(1);
}

/// All members but one lose their disks, at random times. The operator then forces the same
/// configuration, which lists all members, on every member. The group must recover, and keep every
/// entry of the intact member.
#[test]
fn forcing_configuration_on_all_members_keeps_intact_log() {
    let mut stuck_groups = 0;
    for seed in 0..SEEDS {
        let mut group = run_random_schedule(seed, /* steps */ 400, DataLoss::AllButOne);
        let all_nodes: Vec<usize> = (0..group.members.len()).collect();
        group.heal();
        for &i in &all_nodes {
            group.ensure_running(i);
            group.run_iteration(i);
            group.resume_disk(i);
        }
        (0..100).for_each(|_| {
            group.fire_next_timer();
            group.settle();
        });
        if leader_with_highest_term(&group).is_some() {
            continue;
        }
        stuck_groups += 1;
        let mut rng = TestRng(SeededRng::new(seed).stream("restores"));
        group.restore_log_prefixes(&mut rng);
        let action_weights = ActionWeights::without_membership_changes(&mut rng);
        for &i in &all_nodes {
            group.ensure_running(i);
            group.advance_ms(2000);
            // Ignore a rejection: the other members may have elected a leader in the meantime.
            drop(group.try_force_conf(i, &all_nodes));
            let steps = [0, 5, 30][rng.below(3)];
            group.run_random_actions(&action_weights, &mut rng, steps, &[]);
        }
        heal_and_converge(&mut group);
    }
    assert!(stuck_groups > SEEDS / 4, "only {stuck_groups} groups lost their quorum");
}

impl Group {
    /// Gives each wiped member a prefix of the log, as if a leader had been restoring it.
    fn restore_log_prefixes(&mut self, rng: &mut TestRng) {
        let intact_members = self.members.iter().filter(|member| !member.has_lost_data());
        let images = intact_members.map(|member| member.disk.durable.clone());
        let last_id =
            |image: &DiskImage| image.log.last().map_or(image.snapshot.id, |entry| entry.id);
        let most_current = images.max_by_key(last_id).expect("one member must be intact");
        for i in
            (0..self.members.len()).filter(|&i| self.members[i].has_lost_data()).collect::<Vec<_>>()
        {
            let mut image = most_current.clone();
            image.compact(image.snapshot.id.index.next());
            image.log.truncate(rng.below(image.log.len() + 1));
            let meta = &self.disk(i).durable.meta;
            let term = meta.term.max(last_id(&image).term);
            image.meta =
                meta_with_vote(term.0, meta.voted_for.as_ref().filter(|_| term == meta.term));
            self.restart_with_image(i, image);
        }
    }

    fn try_force_conf(&mut self, i: usize, members: &[usize]) -> Result<(), Reason> {
        let conf = Configuration::new(members.iter().map(|&i| peer(i)).collect(), Vec::new());
        self.act(i, |state, step| state.on_reset_peers(conf, step))
    }

    /// Forces a configuration on node `i` after a period without a leader, as an operator would.
    /// Panics if the node rejects it.
    fn force_conf(&mut self, i: usize, members: &[usize]) {
        self.advance_ms(2000);
        self.try_force_conf(i, members).unwrap();
    }

    /// Restarts node `i` if it is down or has failed. Panics if it failed for any reason other than
    /// an injected full disk.
    fn ensure_running(&mut self, i: usize) {
        if let Some(error) = self.members[i].state.as_ref().and_then(|state| state.error()) {
            assert!(error.message().contains("disk is full"), "{error}");
            self.crash(i);
        }
        if !self.is_up(i) {
            self.start(i);
        }
    }

    /// Asserts that each follower's log equals its leader's up to the match index.
    fn assert_follower_logs_match(&self) {
        let live_states = || self.members.iter().filter_map(|member| member.state.as_ref());
        for leader in live_states() {
            for replicator in leader.replicators() {
                let is_follower = |state: &&NodeState| {
                    *state.me() == replicator.peer
                        && state.term() == leader.term()
                        && state.leader() == Some(leader.me())
                };
                let Some(follower) = live_states().find(is_follower) else { continue };
                for index in (1..=replicator.matched().0).map(LogIndex) {
                    let entry_in = |state: &NodeState| {
                        state.log.slices(index, index).first().map(|slice| {
                            let entry = &slice.entries()[0];
                            (entry.id, entry.data.clone())
                        })
                    };
                    let (leader_entry, follower_entry) = (entry_in(leader), entry_in(follower));
                    let are_both_in_memory = leader_entry.is_some() && follower_entry.is_some();
                    assert!(
                        !are_both_in_memory || leader_entry == follower_entry,
                        "{} has {follower_entry:?}, not {leader_entry:?}",
                        replicator.peer
                    );
                }
            }
        }
    }

    /// Runs `steps` random actions. After each one, crashes any of `down_nodes` that is running.
    fn run_random_actions(
        &mut self,
        action_weights: &ActionWeights,
        rng: &mut TestRng,
        steps: usize,
        down_nodes: &[usize],
    ) {
        for _ in 0..steps {
            run_random_action(self, action_weights, rng);
            self.assert_follower_logs_match();
            for &i in down_nodes.iter().filter(|&&i| self.is_up(i)).collect::<Vec<_>>() {
                self.crash(i);
            }
        }
    }
}

/// Three of five members go down. A configuration is forced on one or both survivors, and then the
/// three return, so that there are two groups. No member may accept entries of the other group, and
/// the survivors must keep everything that they wrote after the configuration was forced.
#[test]
fn survivors_and_returning_members_never_mix_logs() {
    for seed in 0..SEEDS {
        let mut rng = TestRng(SeededRng::new(seed).stream("histories"));
        let mut group = Group::with_options(5, NodeOptions::default());
        assign_directory_ids_and_elect_leader(&mut group);
        // Distribute the history ID to all members.
        group.run_heartbeat_round(0);
        let action_weights = ActionWeights::without_membership_changes(&mut rng);
        group.run_random_actions(&action_weights, &mut rng, 100, &[]);
        let down_nodes = [2, 3, 4];
        group.run_random_actions(&action_weights, &mut rng, 10, &down_nodes);
        group.checker.allows_forks = true;
        let survivors = if rng.chance(30) { &[0][..] } else { &[0, 1] };
        survivors.iter().for_each(|&i| group.ensure_running(i));
        while let Some(packet) = group.net.pop_front() {
            group.lose(packet);
        }
        match rng.below(3) {
            0 => {
                for &i in survivors {
                    group.ensure_running(i);
                    group.force_conf(i, survivors);
                    let steps = [0, 5, 30][rng.below(3)];
                    group.run_random_actions(&action_weights, &mut rng, steps, &down_nodes);
                }
            }
            // Force the configuration on one survivor only. The other stays in the old group until
            // the new leader contacts it.
            mode => {
                let most_current_survivor =
                    survivors.iter().max_by_key(|&&i| group.state(i).last_log());
                let most_current_survivor =
                    *most_current_survivor.expect("there must be a survivor");
                group.force_conf(most_current_survivor, survivors);
                if mode == 1 {
                    group.assert_survivors_converge(seed, survivors, survivors);
                } else {
                    // The old and the new group both send entries to the other survivor. That
                    // survivor may stop with an error as a result.
                    group.run_random_actions(&action_weights, &mut rng, 400, &[]);
                    continue;
                }
            }
        }
        group.run_random_actions(&action_weights, &mut rng, 100, &[]);
        group.assert_survivors_converge(seed, survivors, &[0, 1, 2, 3, 4]);
    }
}

impl Group {
    /// Starts the members in `live_nodes`, and asserts that one of the survivors becomes leader and
    /// that the survivors' logs converge.
    fn assert_survivors_converge(&mut self, seed: u64, survivors: &[usize], live_nodes: &[usize]) {
        self.heal();
        for &i in live_nodes {
            self.ensure_running(i);
            self.resume_disk(i);
        }
        for _ in 0..300 {
            self.fire_next_timer();
            self.settle();
            let is_leader = |i: &&usize| {
                let (state, survivor_count) = (self.state(**i), survivors.len());
                state.role() == Role::Leader && state.conf().conf.peers().len() == survivor_count
            };
            if let Some(&leader) = survivors.iter().find(is_leader) {
                let last = self.state(leader).last_log();
                if survivors.iter().all(|&i| self.state(i).last_log() == last) {
                    return;
                }
            }
        }
        panic!("seed {seed}: the survivors {survivors:?} have no leader");
    }
}
