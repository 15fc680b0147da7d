//! The traces that are replayed: known violations of weaker rules, and random walks of the model.

use std::ops::Range;

use jraft_model::Action::*;
use jraft_model::{Action, Address, Group, Guarantee, Incarnations, Kind, MAX_INCARNATION, State};
use jraft_spi::env::{Rng, SeededRng};
use jraft_spi::message::StartMethod;

use super::{Counts, Replay};
use crate::tests::random::TestRng;

fn win(member: Address, votes: &[Address]) -> Action {
    Win { member, votes: votes.iter().copied().collect() }
}

/// Returns the step in which member 0 readmits the second incarnation of `voter`.
fn readmit(voter: Address) -> Action {
    let mut reported = Incarnations::default();
    reported[voter] = 2;
    Readmit { member: 0, voter, reported }
}

/// Asserts that `trace` violates `guarantee` in the model of `weakened`, a group with a weaker
/// rule. Returns the first step of the trace that real nodes do not take.
fn first_refused_step(weakened: Group, trace: &[Action], guarantee: Guarantee) -> Option<Action> {
    let trace = [&weakened.bootstrap(), trace].concat();
    let last = trace.iter().try_fold(State::new(weakened), |state, action| state.after(*action));
    assert_eq!(last.expect("the weakened model must allow each step").violation(), Some(guarantee));

    let mut counts = Counts::default();
    let mut replay = Replay::new(Group::of_voters(weakened.size), StartMethod::Start, &mut counts);
    trace.into_iter().find(|action| !replay.attempt(*action))
}

#[test]
fn readmitted_voter_does_not_commit_earlier_write() {
    let mut weakened = Group::of_voters(3);
    weakened.commit_by_earlier_conf = weakened.initial_voters;
    let commit = Commit { member: 0, last: 2 };
    let trace = [
        LoseDirectory { member: 2 },
        Propose { member: 0 },
        readmit(2),
        Append { member: 2, from: 0, last: 3 },
        commit,
        ReturnDirectory { member: 2 },
        Campaign { member: 1 },
        Vote { member: 2, candidate: 1 },
        win(1, &[1, 2]),
    ];
    assert_eq!(first_refused_step(weakened, &trace, Guarantee::NoLostWrite), Some(commit));
}

#[test]
fn returning_directory_does_not_win_term_again() {
    let mut weakened = Group::of_voters(5);
    weakened.repeat_votes = weakened.initial_voters;
    let vote = |member| Vote { member, candidate: 4 };
    let trace = [
        LoseDirectory { member: 4 },
        readmit(4),
        Append { member: 4, from: 0, last: 2 },
        Campaign { member: 4 },
        vote(1),
        vote(2),
        vote(3),
        win(4, &[1, 2, 3, 4]),
        ReturnDirectory { member: 4 },
        Campaign { member: 4 },
        vote(1),
        vote(2),
        win(4, &[1, 2, 4]),
    ];
    assert_eq!(first_refused_step(weakened, &trace, Guarantee::ElectionSafety), Some(vote(1)));
}

/// Member 0 has no history ID when its configuration is forced, and then receives the old one.
#[test]
fn forced_member_does_not_lead_history_that_it_learns_later() {
    let group = Group::of_voters(2);
    let trace = [
        Propose { member: 0 },
        Append { member: 1, from: 0, last: 2 },
        Commit { member: 0, last: 2 },
        Campaign { member: 1 },
        Vote { member: 0, candidate: 1 },
        win(1, &[0, 1]),
        LoseDirectory { member: 0 },
        Campaign { member: 0 },
        ResetPeers { member: 0, voters: [0].into_iter().collect() },
        Append { member: 0, from: 1, last: 1 },
        Campaign { member: 0 },
    ];
    let mut counts = Counts::default();
    let mut replay = Replay::new(group, StartMethod::Start, &mut counts);
    replay.follow(&group.bootstrap());
    replay.follow(&trace);

    let add_old_leader = ChangeVoters { member: 0, voters: group.initial_voters, reported: [1; 5] };
    assert!(!replay.attempt(add_old_leader), "the member with the write must reject the leader");
}

/// Member 2 acknowledges the write while it catches up, and is added with its next incarnation.
#[test]
fn added_voter_does_not_inherit_acknowledgement() {
    let group = Group::of_voters(2).with_spare().with_spare();
    let mut counts = Counts::default();
    let mut replay = Replay::new(group, StartMethod::Start, &mut counts);
    replay.follow(&group.bootstrap());
    replay.follow(&[Propose { member: 0 }]);
    replay.request_change(0, (2..4).collect());
    for action in [
        Append { member: 2, from: 0, last: 2 },
        Commit { member: 0, last: 2 },
        LoseDirectory { member: 2 },
        Append { member: 2, from: 0, last: 1 },
        Append { member: 3, from: 0, last: 2 },
        Append { member: 1, from: 0, last: 2 },
    ] {
        // The time between attempts would abort the change.
        replay.give_inputs(action, /* is_allowed */ true);
    }
    assert_eq!(replay.model.conf(0).incarnations[2], 2, "the change must have started");
    assert!(!replay.attempt(Commit { member: 0, last: 2 }));
}

/// The number of attempts in a random walk.
const WALK_LENGTH: usize = 100;
/// The share of attempts that the model forbids.
const FORBIDDEN_PERCENT: u64 = 25;

/// Returns how often a walk chooses `kind`. Each walk omits some of the faults, so that the group
/// makes progress between the others.
fn weight(kind: Kind, has_database: bool, rng: &mut TestRng) -> usize {
    match kind {
        Kind::Vote | Kind::Win | Kind::Append | Kind::Commit => 20,
        Kind::Propose | Kind::Readmit | Kind::RecordIncarnations => 5,
        Kind::Heartbeat | Kind::LearnCommit | Kind::FinishImport => 3,
        Kind::Campaign => 1 + rng.below(4),
        Kind::LeaveJoint => 1,
        Kind::DiscardDatabase | Kind::LoseDatabase | Kind::FindCorruption | Kind::AcceptVerdict
            if !has_database =>
        {
            0
        }
        Kind::DiscardDatabase => 5,
        Kind::FindCorruption | Kind::AcceptVerdict => rng.below(2),
        Kind::LoseDirectory | Kind::ReturnDirectory | Kind::ChangeVoters => rng.below(3),
        Kind::RollBack => usize::from(rng.chance(5)),
        _ => usize::from(rng.chance(30)),
    }
}

/// Returns a step of one kind that the model allows, or with [`FORBIDDEN_PERCENT`] one that it
/// forbids.
fn choose_step(model: &State, kind: Kind, rng: &mut TestRng) -> Option<Action> {
    let wants_forbidden = rng.chance(FORBIDDEN_PERCENT);
    let members = 0..model.group.size;
    let mut steps: Vec<_> = members.flat_map(|member| model.attempts(member, kind)).collect();
    while !steps.is_empty() {
        let step = steps.swap_remove(rng.below(steps.len()));
        let next = model.after(step);
        if next.is_none() == wants_forbidden && next.as_ref() != Some(model) {
            return Some(step);
        }
    }
    None
}

/// Returns a group, and the steps with which its walk starts.
fn choose_start(rng: &mut TestRng) -> (Group, Vec<Action>) {
    let three = Group::of_voters(3);
    let groups = [
        Group::of_voters(2).with_spare(),
        three,
        three.with_spare(),
        three.with_spare().with_java(1),
        Group::of_voters(5),
    ];
    let group = groups[rng.below(groups.len())];
    let loss_and_write = [LoseDirectory { member: 1 }, Propose { member: 0 }];
    match rng.below(10) {
        0 => group_with_unrecorded_incarnation(),
        1 | 2 => (group, Vec::new()),
        3 | 4 => (group, [&group.bootstrap()[..], &loss_and_write].concat()),
        _ => (group, group.bootstrap()),
    }
}

/// A SOFAJRaft leader adds two voters, of which one wins an election without the other.
fn group_with_unrecorded_incarnation() -> (Group, Vec<Action>) {
    let group = Group::of_voters(2).with_java(0).with_java(1).with_spare().with_spare();
    let mut steps = group.bootstrap();
    steps.extend([
        ChangeVoters { member: 0, voters: (0..4).collect(), reported: [1; 5] },
        Append { member: 2, from: 0, last: 2 },
        Campaign { member: 2 },
        Vote { member: 0, candidate: 2 },
        Vote { member: 1, candidate: 2 },
        win(2, &[0, 1, 2]),
        Append { member: 0, from: 1, last: 3 },
        Append { member: 1, from: 1, last: 3 },
        Commit { member: 2, last: 3 },
    ]);
    (group, steps)
}

fn replay_random_walk(seed: u64, counts: &mut Counts) {
    let mut rng = TestRng(SeededRng::new(seed).stream("replay"));
    let (group, start) = choose_start(&mut rng);
    // SOFAJRaft cannot be a member of a `StoredApp`.
    let has_database = group.java.is_empty() && rng.chance(25);
    let start_method = if has_database { StartMethod::Stored } else { StartMethod::Start };
    let mut kinds = Vec::new();
    for kind in Kind::ALL {
        kinds.extend(vec![*kind; weight(*kind, has_database, &mut rng)]);
    }

    let mut replay = Replay::new(group, start_method, counts);
    replay.follow(&start);
    while replay.trace.len() < WALK_LENGTH && can_continue(&replay.model) {
        let kind = kinds[rng.below(kinds.len())];
        if let Some(action) = choose_step(&replay.model, kind, &mut rng) {
            replay.attempt(action);
        }
    }
}

/// Returns `false` if the model is out of incarnations, or the guarantees no longer apply.
fn can_continue(model: &State) -> bool {
    !model.last_incarnations.contains(&MAX_INCARNATION) && model.exceptions().next().is_none()
}

fn replay_random_walks(seeds: Range<u64>) {
    let mut counts = Counts::default();
    for seed in seeds {
        replay_random_walk(seed, &mut counts);
    }
    println!("{counts}");
    for kind in Kind::ALL {
        assert!(counts.of(*kind).taken > 0, "no node has taken {kind:?}");
    }
}

#[test]
fn nodes_follow_model() {
    replay_random_walks(0..1000);
}

#[test]
#[ignore = "takes minutes"]
fn nodes_follow_model_in_many_walks() {
    replay_random_walks(1000..30_000);
}
