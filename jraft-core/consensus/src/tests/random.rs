//! Random schedules of messages, faults and operations, with invariant checks after every step.
//! At the end all faults are removed, and the group must converge on one leader and one log.

use std::panic::{AssertUnwindSafe, catch_unwind};

use jraft_spi::env::{Rng, SeededRng};
use jraft_spi::{
    Configuration, ConfigurationChange, ConfigurationEntry, LogIndex, NodeOptions, RaftError,
    ReadOnlyOption, Status,
};

use super::convergence::{assert_timers_match_roles, heal_and_converge};
use super::directories::Directory;
use super::invariants::Stats;
use super::support::{Group, Member, peer};
use crate::effect::TimerKind;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::snapshot::SnapshotPurpose;

/// Default number of seeds. `JRAFT_RANDOM_SCHEDULES` overrides it.
const SEEDS: u64 = 500;
const SEEDS_VAR: &str = "JRAFT_RANDOM_SCHEDULES";

pub(super) struct TestRng(pub(super) Box<dyn FnMut() -> u64 + Send>);

impl TestRng {
    pub(super) fn below(&mut self, end: usize) -> usize {
        ((self.0)() % end.max(1) as u64) as usize
    }

    pub(super) fn chance(&mut self, percent: u64) -> bool {
        (self.0)() % 100 < percent
    }
}

/// The action weights of one seed. Each seed disables some actions (swarm testing).
pub(super) struct ActionWeights {
    weights: [(Action, u64); 14],
    total: u64,
    /// The percentage of proposals that are only queued: the node's event loop iteration continues,
    /// so its effects are batched with those of later steps.
    queue_percent: u64,
}

#[derive(Clone, Copy)]
enum Action {
    DeliverOldestPacket,
    DeliverRandomPacket,
    LosePacket,
    DuplicatePacket,
    AdvanceDisk,
    Propose,
    FireNextTimer,
    FireRandomTimer,
    Crash,
    Start,
    CutLinks,
    Heal,
    Transfer,
    ChangeMembers,
}

impl ActionWeights {
    fn new(rng: &mut TestRng) -> Self {
        let mut optional_weight = |weight: u64| if rng.chance(60) { weight } else { 0 };
        let weights = [
            (Action::DeliverOldestPacket, 60),
            (Action::DeliverRandomPacket, optional_weight(30)),
            (Action::LosePacket, optional_weight(6)),
            (Action::DuplicatePacket, optional_weight(4)),
            (Action::AdvanceDisk, 40),
            (Action::Propose, 10),
            (Action::FireNextTimer, 6),
            (Action::FireRandomTimer, optional_weight(4)),
            (Action::Crash, optional_weight(3)),
            (Action::Start, 6),
            (Action::CutLinks, optional_weight(2)),
            (Action::Heal, 2),
            (Action::Transfer, optional_weight(3)),
            (Action::ChangeMembers, optional_weight(6)),
        ];
        let total = weights.iter().map(|(_, weight)| weight).sum();
        let queue_percent = if rng.chance(50) { 30 } else { 0 };
        Self { weights, total, queue_percent }
    }

    /// Returns random weights that exclude membership changes.
    pub(super) fn without_membership_changes(rng: &mut TestRng) -> Self {
        let mut action_weights = Self::new(rng);
        for (action, weight) in &mut action_weights.weights {
            if matches!(action, Action::ChangeMembers) {
                action_weights.total -= std::mem::take(weight);
            }
        }
        action_weights
    }

    fn changes_members(&self) -> bool {
        self.weights
            .iter()
            .any(|&(action, weight)| matches!(action, Action::ChangeMembers) && weight > 0)
    }

    fn choose(&self, rng: &mut TestRng) -> Action {
        let mut remaining = rng.below(self.total as usize) as u64;
        for &(action, weight) in &self.weights {
            if remaining < weight {
                return action;
            }
            remaining -= weight;
        }
        Action::DeliverOldestPacket
    }
}

fn options(rng: &mut TestRng) -> NodeOptions {
    let mut options = NodeOptions::default();
    let raft = &mut options.raft;
    raft.step_down_when_vote_timedout = rng.chance(70);
    raft.replicator_pipeline = rng.chance(80);
    raft.max_replicator_inflight_msgs = [1, 2, 3, 256][rng.below(4)];
    raft.max_entries_size = [1, 2, 3, 1024][rng.below(4)];
    raft.max_logs_in_memory_bytes = [2000, 2500, 8000, 1 << 20][rng.below(4)];
    raft.enable_log_entry_checksum = rng.chance(30);
    options
}

/// Runs one schedule, which `seed` fully determines.
fn run(seed: u64, steps: usize) -> Stats {
    let mut group = run_random_schedule(seed, steps, DataLoss::Never);
    heal_and_converge(&mut group);
    shut_down_all(&mut group);
    group.checker.stats
}

/// Which members may lose their disks.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum DataLoss {
    Never,
    /// Any member, as long as a majority keeps its data.
    Minority,
    /// Any member, as long as one member has all committed entries.
    AllButOne,
    /// Like `Minority`, but a member loses only the end of its log, its metadata, or both.
    PartOnMinority,
    /// Any member may lose such a part at any time, even if it has the last copy.
    PartOnAny,
    /// Members start without their directories, which may return at any time. The last member keeps
    /// its own, because a group bootstraps again if all members vote from empty directories.
    Temporary,
}

pub(super) fn run_random_schedule(seed: u64, steps: usize, data_loss: DataLoss) -> Group {
    let mut rng = TestRng(SeededRng::new(seed).stream("schedule"));
    let mut options = options(&mut rng);
    let mut lease_rng = TestRng(SeededRng::new(seed).stream("leases"));
    let renewal_percent = if lease_rng.chance(50) { 10 } else { 0 };
    if renewal_percent > 0 {
        options.raft.read_only_options = ReadOnlyOption::LeaseBased;
    }
    let size = if rng.chance(70) { 3 } else { 5 };
    let action_weights = ActionWeights::new(&mut rng);
    let starts_empty = TestRng(SeededRng::new(seed).stream("bootstrap")).chance(20);
    // Schedules with data loss start from empty logs. The first leader's first entry then contains
    // each member's incarnation. An exception are some `PartOnAny` schedules, in which some members
    // are recorded only later.
    let records_late = data_loss == DataLoss::PartOnAny && !starts_empty && seed.is_multiple_of(2);
    let new_group = if starts_empty || (data_loss != DataLoss::Never && !records_late) {
        Group::with_options
    } else {
        Group::bootstrapped
    };
    let mut snapshot_rng = TestRng(SeededRng::new(seed).stream("snapshots"));
    let has_snapshots = seed % 3 < 2;
    if has_snapshots {
        options.raft.log_retention_bytes = 0;
        options.raft.log_retention_for_peer_bytes = [0, 0, 1 << 20][snapshot_rng.below(3)];
    }
    let mut group = new_group(size, options);
    if has_snapshots {
        group.enable_snapshots();
    }
    for member in &mut group.members[..size] {
        member.is_disk_paused = rng.chance(80);
    }
    let mut wipe_rng = TestRng(SeededRng::new(seed).stream("wipes"));
    if data_loss != DataLoss::Never {
        assign_directory_ids_and_elect_leader(&mut group);
    }
    let mut unmounted = Vec::new();
    let mut read_rng = TestRng(SeededRng::new(seed).stream("reads"));
    let read_percent = [0, 0, 5, 20][read_rng.below(4)];
    let mut progress_rng = TestRng(SeededRng::new(seed).stream("progress"));
    let progress_percent =
        if seed.is_multiple_of(3) || data_loss == DataLoss::Temporary { 3 } else { 0 };
    for _ in 0..steps {
        if progress_rng.chance(progress_percent) {
            run_without_delays(&mut group, &mut progress_rng);
        }
        run_random_action(&mut group, &action_weights, &mut rng);
        if has_snapshots {
            advance_snapshots(&mut group, &mut snapshot_rng);
        }
        if lease_rng.chance(renewal_percent) {
            renew_lease(&mut group, &mut lease_rng);
        }
        if data_loss == DataLoss::Temporary {
            maybe_change_directory(&mut group, &mut unmounted, &mut wipe_rng);
        } else {
            maybe_lose_data(&mut group, data_loss, records_late, &action_weights, &mut wipe_rng);
        }
        let i = read_rng.below(size);
        if read_rng.chance(read_percent) && group.is_up(i) {
            group.read_index(i);
        }
    }
    group
}

/// Occasionally makes a random member lose data, as far as `data_loss` allows.
fn maybe_lose_data(
    group: &mut Group,
    data_loss: DataLoss,
    records_late: bool,
    action_weights: &ActionWeights,
    rng: &mut TestRng,
) {
    let i = rng.below(group.members.len());
    let loses_data = match data_loss {
        DataLoss::Never | DataLoss::Temporary => false,
        DataLoss::Minority | DataLoss::PartOnMinority => {
            rng.chance(6) && majority_keeps_data(group, i, action_weights.changes_members())
        }
        DataLoss::AllButOne => rng.chance(6) && other_member_has_committed_log(group, i),
        DataLoss::PartOnAny => rng.chance(1),
    };
    if !loses_data {
        return;
    }
    if matches!(data_loss, DataLoss::PartOnMinority | DataLoss::PartOnAny) {
        let len = group.disk(i).durable.log.len();
        let max_lost = if rng.chance(50) { 3 } else { len };
        let kept = len.saturating_sub(rng.below(max_lost + 1));
        // If a leader may not know the node's incarnation, the node must not forget its term unless
        // its remaining log records one. It would refuse to start; see `check_repairable`.
        let image = &group.disk(i).durable;
        let last_kept = LogIndex(image.compacted.0 + kept as u64);
        let conf = image.recovered().conf_at(image.snapshot.clone(), last_kept);
        let may_forget_term = !records_late || conf.incarnation(&peer(i)).is_some();
        group.restart_after_loss(i, kept, may_forget_term && rng.chance(40));
    } else {
        group.wipe(i);
    }
    group.checker.stats.wipes += 1;
    group.checker.stats.restarts += 1;
}

/// Occasionally restarts a member with an empty directory, or with one of its `unmounted` ones.
///
/// A directory returns as it was when it was last used. An older copy of it is outside the
/// guarantees; see `docs/concepts/data-loss.md`.
fn maybe_change_directory(
    group: &mut Group,
    unmounted: &mut Vec<(usize, Directory)>,
    rng: &mut TestRng,
) {
    if !rng.chance(3) {
        return;
    }
    // With too many empty directories, the group would have no leader for most of the schedule.
    let lost_voters = voters_without_data(group);
    if unmounted.is_empty() || rng.chance(if lost_voters.is_empty() { 60 } else { 10 }) {
        let i = rng.below(group.members.len() - 1);
        unmounted.push((i, group.wipe(i)));
        group.checker.stats.wipes += 1;
    } else {
        let (i, directory) = unmounted.swap_remove(rng.below(unmounted.len()));
        unmounted.push((i, group.replace_directory(i, directory)));
        group.start(i);
        group.checker.stats.returned_directories += 1;
    }
}

/// Gives every member a data directory and elects a leader. The leader records each directory's ID
/// as the member's incarnation, and later detects a wiped disk by a change of that ID.
pub(super) fn assign_directory_ids_and_elect_leader(group: &mut Group) {
    let was_paused: Vec<bool> = group.members.iter().map(|member| member.is_disk_paused).collect();
    for i in 0..was_paused.len() {
        group.members[i].directory_id = i as u64 + 1;
        group.restart(i);
        group.resume_disk(i);
    }
    group.elect(0);
    was_paused
        .into_iter()
        .zip(&mut group.members)
        .for_each(|(was_paused, member)| member.is_disk_paused = was_paused);
}

/// Returns whether a member other than `i` was never wiped and has all committed entries.
fn other_member_has_committed_log(group: &Group, i: usize) -> bool {
    let Some(&(id, _)) = group.checker.committed.last() else { return false };
    let has_all = |(j, member): (usize, &Member)| {
        j != i && !member.has_lost_data() && group.checker.is_stored(&member.disk.durable, id)
    };
    group.members.iter().enumerate().any(has_all)
}

/// Returns the latest committed configuration.
fn committed_conf(group: &Group) -> Option<ConfigurationEntry> {
    let &(id, _) = group.checker.committed.last()?;
    let mut states = group.members.iter().filter_map(|member| member.state.as_ref());
    let state = states.find(|state| state.log.term_at(id.index) == Some(id.term))?;
    Some(state.log.conf_at(id.index).clone())
}

/// Returns the voters whose incarnation differs from the one in the committed configuration, or
/// that do not know yet that they are readmitted.
fn voters_without_data(group: &Group) -> Vec<usize> {
    let Some(conf) = committed_conf(group) else { return Vec::new() };
    let is_lost = |&i: &usize| {
        let meta = &group.disk(i).durable.meta;
        let is_recorded = conf.incarnation(&peer(i)) == Some(group.members[i].incarnation());
        conf.contains(&peer(i)) && (!is_recorded || meta.lost_data)
    };
    (0..group.members.len()).filter(is_lost).collect()
}

/// Returns whether a majority keeps its data if member `i` is wiped. If `changes_members` is set,
/// the group may shrink later, so at most one voter may be without its data at a time.
fn majority_keeps_data(group: &Group, i: usize, changes_members: bool) -> bool {
    let Some(conf) = committed_conf(group) else { return false };
    let has_other_conf =
        |state: &NodeState| !state.conf().is_stable() || state.conf().conf != conf.conf;
    let is_changing =
        group.members.iter().filter_map(|member| member.state.as_ref()).any(has_other_conf);
    let mut lost_voters = voters_without_data(group);
    if is_changing || !conf.is_stable() || changes_members && !lost_voters.is_empty() {
        return false;
    }
    lost_voters.push(i);
    let remaining =
        conf.conf.peers().iter().filter(|voter| !lost_voters.iter().any(|&i| peer(i) == **voter));
    remaining.count() >= conf.conf.quorum()
}

pub(super) fn run_random_action(
    group: &mut Group,
    action_weights: &ActionWeights,
    rng: &mut TestRng,
) {
    let size = group.members.len();
    let i = rng.below(size);
    match action_weights.choose(rng) {
        Action::DeliverOldestPacket => group.deliver(/* position */ 0),
        Action::DeliverRandomPacket => {
            let position = rng.below(group.net.len());
            group.deliver(position);
        }
        Action::LosePacket => {
            let position = rng.below(group.net.len());
            if let Some(packet) = group.net.remove(position) {
                group.lose(packet);
            }
        }
        Action::DuplicatePacket => {
            let position = rng.below(group.net.len());
            if let Some(packet) = group.net.get(position).cloned() {
                group.net.push_back(packet);
            }
        }
        Action::AdvanceDisk => advance_disk(group, rng),
        Action::Propose => propose(group, action_weights, rng),
        Action::FireNextTimer => group.fire_next_timer(),
        Action::FireRandomTimer => fire_random_timer(group, i, rng),
        Action::Crash => crash(group, i, rng),
        Action::Start => {
            if !group.is_up(i) {
                group.start(i);
            }
        }
        Action::CutLinks => {
            if rng.chance(50) {
                group.isolate(i);
            } else {
                group.cut_links.push((i, rng.below(size)));
            }
        }
        Action::Heal => group.heal(),
        Action::Transfer => transfer(group, rng),
        Action::ChangeMembers => change_members(group, rng),
    }
    assert_timers_match_roles(group);
}

fn advance_disk(group: &mut Group, rng: &mut TestRng) {
    let i = rng.below(group.members.len());
    if !group.is_up(i) {
        return;
    }
    match rng.below(4) {
        0 => drop(group.finish_meta_save(i)),
        1 => drop(group.write_next_log_change(i)),
        2 => drop(group.sync_log(i)),
        _ => drop(group.finish_log_read(i)),
    }
}

/// Fires some timers, and lets the network and the disks catch up after each. Single actions rarely
/// complete a long sequence, such as an election followed by a snapshot and a compaction.
///
/// Sometimes a leader is isolated first, with entries that conflict with those of its successor.
fn run_without_delays(group: &mut Group, rng: &mut TestRng) {
    if rng.chance(15)
        && let Some(leader) = any_leader(group, rng)
    {
        group.heal();
        group.isolate(leader);
        group.propose(leader, /* count */ 10);
    }
    for _ in 0..rng.below(16) {
        group.fire_next_timer();
        for _ in 0..3 {
            group.settle();
            for i in 0..group.members.len() {
                group.finish_disk_operations(i);
            }
        }
    }
}

/// Advances the snapshot job of a random node, and occasionally requests a save.
fn advance_snapshots(group: &mut Group, rng: &mut TestRng) {
    let i = rng.below(group.members.len());
    if !group.is_up(i) {
        return;
    }
    if rng.chance(20) {
        drop(group.request_snapshot(i, SnapshotPurpose::Backup));
    }
    group.finish_snapshot_operation(i);
}

/// Runs a heartbeat round without faults, so that a leader can acquire a lease.
fn renew_lease(group: &mut Group, rng: &mut TestRng) {
    let Some(leader) = any_leader(group, rng) else { return };
    group.advance_ms(rng.below(300) as u64);
    // Send the heartbeats, and then deliver packets until none is in flight.
    group.fire(leader, TimerKind::Heartbeat);
    group.settle();
}

fn any_leader(group: &Group, rng: &mut TestRng) -> Option<usize> {
    let is_leader = |i: &usize| group.is_up(*i) && group.state(*i).role() == Role::Leader;
    let leaders: Vec<usize> = (0..group.members.len()).filter(is_leader).collect();
    leaders.get(rng.below(leaders.len())).copied()
}

fn propose(group: &mut Group, action_weights: &ActionWeights, rng: &mut TestRng) {
    let Some(i) = any_leader(group, rng) else { return };
    let count = 1 + rng.below(3) as u64;
    if rng.chance(action_weights.queue_percent) {
        group.propose_within_iteration(i, count);
    } else {
        group.propose(i, count);
    }
}

/// Requests a transfer on a random node, to a random or an unspecified target.
fn transfer(group: &mut Group, rng: &mut TestRng) {
    let (i, to) = (rng.below(group.members.len()), rng.below(group.members.len() + 1));
    if group.is_up(i) {
        let to = (to < group.members.len()).then_some(to);
        drop(group.transfer(i, to));
    }
}

/// Requests a random configuration, possibly with learners, from a leader.
fn change_members(group: &mut Group, rng: &mut TestRng) {
    let Some(i) = any_leader(group, rng) else { return };
    let (mut peers, mut learners) = (Vec::new(), Vec::new());
    for member in (0..group.members.len()).map(peer) {
        match rng.below(4) {
            0 => {}
            // A voter cannot be demoted directly.
            1 if !group.state(i).conf().contains(&member) => learners.push(member),
            _ => peers.push(member),
        }
    }
    // A group of two voters never regains a quorum after one of them is wiped. Members have a
    // non-zero directory ID only in schedules that wipe disks.
    let may_be_wiped = group.members[i].directory_id != 0;
    if may_be_wiped && peers.len() < 3 {
        return;
    }
    let change = ConfigurationChange::set_all(Configuration::new(peers, learners));
    // `force` skips the check that a majority of the new voters is reachable.
    let change = if rng.chance(30) && !may_be_wiped { change.force() } else { change };
    drop(group.change(i, &change));
}

fn fire_random_timer(group: &mut Group, i: usize, rng: &mut TestRng) {
    let running_timers: Vec<TimerKind> = group.members[i].timers.keys().copied().collect();
    if let Some(&kind) = running_timers.get(rng.below(running_timers.len())) {
        group.advance_ms(rng.below(1500) as u64);
        group.fire(i, kind);
    }
}

/// Crashes node `i` and usually restarts it, or occasionally fails it with a storage error.
fn crash(group: &mut Group, i: usize, rng: &mut TestRng) {
    if !group.is_up(i) {
        return;
    }
    if rng.chance(10) {
        let status = Status::new(RaftError::EIO, "the disk is full");
        group.act(i, |state, step| state.on_error(&status, step));
        return;
    }
    // A process crash keeps all written data. A power failure may keep only a prefix.
    let unsynced = group.disk(i).unsynced_count();
    let surviving_writes = if rng.chance(50) { unsynced } else { rng.below(unsynced + 1) };
    // If the term and vote are being saved, `keeps_meta` decides whether the new values survive the
    // crash.
    let keeps_meta = rng.chance(50);
    group.crash_keeping(i, surviving_writes, keeps_meta);
    group.checker.stats.restarts += 1;
    if rng.chance(70) {
        group.start(i);
    }
}

/// Shuts down all nodes, and asserts that each task (proposal) completed exactly once, unless its
/// node crashed.
fn shut_down_all(group: &mut Group) {
    for i in 0..group.members.len() {
        group.act(i, |state, step| state.on_shutdown(step));
    }
    assert_timers_match_roles(group);
    for &number in group.members.iter().flat_map(|member| &member.proposed_tasks) {
        assert!(
            group.outcome(number) != "pending",
            "task_completion: task {number} never completed"
        );
    }
    for number in 1..=group.task_count {
        let outcome = group.outcome(number);
        assert_ne!(outcome, "completed more than once", "task_completion: task {number}");
        if outcome == "rejected" {
            let payload = number.to_be_bytes();
            let is_in_log = group.checker.has_seen_payload(&payload);
            assert!(!is_in_log, "rejection: task {number} was rejected but is in the log");
        }
    }
}

/// Runs `schedule` with each seed below `seeds`, and names the seed if it fails.
fn run_seeds(seeds: u64, schedule: impl Fn(u64) -> Stats) -> Stats {
    let mut totals = Stats::default();
    for seed in 0..seeds {
        let result = catch_unwind(AssertUnwindSafe(|| schedule(seed)));
        let Ok(stats) = result else { panic!("seed {seed} failed, see above") };
        totals = totals.plus(stats);
    }
    totals
}

fn seed_count() -> u64 {
    let setting = std::env::vars().find(|(name, _)| name == SEEDS_VAR);
    setting.and_then(|(_, count)| count.parse().ok()).unwrap_or(SEEDS)
}

#[test]
fn random_schedules_preserve_invariants() {
    check_invariants(seed_count());
}

#[test]
#[ignore = "takes two minutes"]
fn many_random_schedules_preserve_invariants() {
    check_invariants(10_000);
    check_minority_data_loss(2000, DataLoss::Minority);
    check_majority_data_loss(2000, DataLoss::AllButOne);
    check_minority_data_loss(500, DataLoss::PartOnMinority);
    check_majority_data_loss(1000, DataLoss::PartOnAny);
    check_returning_directories(2000);
}

fn check_invariants(seeds: u64) {
    let totals = run_seeds(seeds, |seed| run(seed, 300));
    let min_rare_count = [
        totals.truncations,
        totals.unknown_outcomes,
        totals.log_reads,
        totals.joint_commits,
        totals.read_indexes,
        totals.steps_with_lease,
        totals.compactions,
        totals.installs,
        totals.conflicting_installs,
    ]
    .into_iter()
    .min();
    let frequent_counts = [
        totals.elections,
        totals.commits,
        totals.granted_votes,
        totals.accepted_appends,
        totals.restarts,
    ];
    let min_frequent_count = frequent_counts.into_iter().min();
    // The schedules must produce every kind of event. The rarest, an install on a conflicting log,
    // occurs about once per ten seeds, so require half of that rate.
    assert!(
        min_rare_count >= Some(seeds / 20) && min_frequent_count >= Some(seeds / 2),
        "the schedules must cover each kind of event: {totals:?}"
    );
}

#[test]
#[ignore = "takes several seconds"]
fn wiped_members_are_readmitted_in_any_schedule() {
    check_minority_data_loss(SEEDS / 4, DataLoss::Minority);
}

#[test]
fn members_with_partial_loss_are_repaired_in_any_schedule() {
    check_minority_data_loss(seed_count() / 20, DataLoss::PartOnMinority);
}

/// The group may become unavailable, but it never elects a leader that lacks a committed entry.
#[test]
fn partial_losses_on_any_members_lose_no_committed_entry() {
    check_majority_data_loss(seed_count() / 4, DataLoss::PartOnAny);
}

fn check_minority_data_loss(seeds: u64, data_loss: DataLoss) {
    let mut wipes = 0;
    for seed in 0..seeds {
        let mut group = run_random_schedule(seed, 400, data_loss);
        heal_and_converge(&mut group);
        for _ in 0..200 {
            if voters_without_data(&group).is_empty() {
                break;
            }
            group.fire_next_timer();
            group.settle();
        }
        assert!(
            voters_without_data(&group).is_empty(),
            "seed {seed}: members {:?} must be readmitted",
            voters_without_data(&group)
        );
        shut_down_all(&mut group);
        wipes += group.checker.stats.wipes;
    }
    assert!(wipes > seeds, "only {wipes} members were wiped");
}

/// If a majority loses its data, the group may become unavailable. It must never have two leaders
/// in one term, or lose a committed entry.
#[test]
fn wiped_majority_loses_no_committed_entry() {
    check_majority_data_loss(SEEDS / 4, DataLoss::AllButOne);
}

fn check_majority_data_loss(seeds: u64, data_loss: DataLoss) {
    let totals = run_seeds(seeds, |seed| run_random_schedule(seed, 400, data_loss).checker.stats);
    assert!(totals.wipes > seeds, "only {} members were wiped", totals.wipes);
}

#[test]
fn directories_that_return_during_faults_lose_no_committed_entry() {
    check_returning_directories(seed_count() / 4);
}

fn check_returning_directories(seeds: u64) {
    let totals =
        run_seeds(seeds, |seed| run_random_schedule(seed, 400, DataLoss::Temporary).checker.stats);
    assert!(totals.returned_directories > seeds, "too few directories returned: {totals:?}");
}

#[test]
fn same_seed_gives_same_run() {
    assert_eq!(format!("{:?}", run(7, 200)), format!("{:?}", run(7, 200)));
}

/// Replays the schedules that once failed. Add new ones to `REGRESSION_SEEDS`.
#[test]
fn regression_seeds_pass() {
    for (seed, steps) in REGRESSION_SEEDS {
        run(seed, steps);
    }
}

const REGRESSION_SEEDS: [(u64, usize); 1] = [(884, 300)];
