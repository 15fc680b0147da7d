//! Tests for the internal assertions of `NodeState`, its role change events, and its memory budget
//! for log entries.

use jraft_spi::env::MonoTime;
use jraft_spi::{NodeOptions, Term};

use super::disk::{DiskImage, meta_with_vote};
use super::support::{Group, log, peer};
use crate::effect::{Effect, Step};
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::node_status::Role;
use crate::reason::Reason;

/// Applies `mutate` to a follower that voted for node 1 in term 3 and has entries of terms 1 and 3.
/// Then calls `finish_step`, which checks the invariants.
fn mutate_follower(mutate: impl FnOnce(&mut NodeState)) {
    let image = DiskImage::new(meta_with_vote(3, Some(&peer(1))), log(&[1, 3]));
    let mut group = Group::from_images(NodeOptions::default(), vec![image; 3], "a:1,b:1,c:1");
    let state = group.members[0].state.as_mut().unwrap();
    mutate(state);
    state.finish_step(&mut Step { now: MonoTime::ZERO, wall_ms: 0, effects: Vec::new() });
}

#[test]
fn vote_is_idempotent_and_cleared_by_new_term() {
    mutate_follower(|state| {
        state.set_term_and_vote(Term(3), Some(peer(1)));
        state.set_term_and_vote(Term(4), None);
        state.set_term_and_vote(Term(4), Some(peer(2)));
    });
}

#[test]
#[should_panic(expected = "a node must not vote twice in one term")]
fn second_vote_in_term_panics() {
    mutate_follower(|state| state.set_term_and_vote(Term(3), Some(peer(2))));
}

#[test]
#[should_panic(expected = "a node must not vote twice in one term")]
fn retracting_vote_panics() {
    mutate_follower(|state| state.set_term_and_vote(Term(3), None));
}

#[test]
#[should_panic(expected = "term must not decrease")]
fn decreasing_term_panics() {
    mutate_follower(|state| state.set_term_and_vote(Term(2), Some(peer(1))));
}

#[test]
#[should_panic(expected = "last log term must not exceed the current term")]
fn entry_newer_than_term_panics() {
    mutate_follower(|state| state.term = Term(2));
}

#[test]
#[should_panic(expected = "a candidate must have voted for itself")]
fn candidate_without_own_vote_panics() {
    mutate_follower(|state| state.role = Role::Candidate);
}

#[test]
#[should_panic(expected = "a leader must record itself as the leader")]
fn leader_with_wrong_leader_id_panics() {
    mutate_follower(|state| state.role = Role::Leader);
}

#[test]
fn invariants_are_not_checked_after_shutdown() {
    mutate_follower(|state| (state.role, state.term) = (Role::Shutdown, Term(2)));
}

#[test]
fn role_event_is_logged_only_on_change() {
    let mut group = Group::new(3);
    let state = group.members[0].state.as_mut().unwrap();
    let role_events = |effects: &[Effect]| {
        effects
            .iter()
            .filter(|effect| matches!(effect, Effect::LogEvent(_, LogEvent::Role { .. })))
            .count()
    };
    let mut step = Step { now: MonoTime::ZERO, wall_ms: 0, effects: Vec::new() };
    state.change_role(Role::Follower, state.term, Reason::Started, &mut step);
    assert_eq!(role_events(&step.effects), 0);
    state.change_role(Role::Candidate, state.term, Reason::Started, &mut step);
    assert_eq!(role_events(&step.effects), 1);
    state.change_role(Role::Candidate, state.term.next(), Reason::Started, &mut step);
    assert_eq!(role_events(&step.effects), 2, "a term change must be logged too");
}

/// Proposes one entry on the leader of a one-node group whose disk is paused, and which may keep
/// `budget` bytes of entries in memory. Returns the bytes in memory and whether the log is full.
fn log_usage(budget: usize) -> (usize, bool) {
    let mut options = NodeOptions::default();
    options.raft.max_logs_in_memory_bytes = budget as i64;
    let mut group = Group::with_options(1, options);
    group.pause_disk(0);
    // Evict the leader's initial entry, which is already applied, so that only the proposal counts.
    // Eviction happens at the end of an event loop iteration.
    group.run_iteration(0);
    group.propose(0, /* count */ 1);
    let state = group.state(0);
    (state.log.bytes_in_memory(), state.is_log_full())
}

#[test]
fn log_is_full_only_above_its_budget() {
    let (entry_bytes, _) = log_usage(1 << 20);
    assert_eq!(log_usage(entry_bytes), (entry_bytes, false));
    assert_eq!(log_usage(entry_bytes - 1), (entry_bytes, true));
}
