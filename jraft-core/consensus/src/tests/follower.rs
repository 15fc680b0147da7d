//! AppendEntries on the follower: term checks, log matching, truncation and the commit index.
//!
//! The helpers take these arguments:
//! - `append((from, to), term, prev, entries, leader_commit)` builds a request, and
//!   `group.append(request)` delivers it.
//! - `heartbeat(from, to, term)` sends a heartbeat.
//! - `at(index, term)` is a log ID, and `data(index, term)` is a data entry.
//! - `meta_with_vote(term, voted_for)` is a node's metadata. A `DiskImage` is its disk content.
//! - `group.step(node, handler)` runs a handler and leaves its effects in the node's outbox.
//!   `group.act(node, handler)` also executes the effects.
//!
//! `append_result()` returns the response as `(term, success, last log index)`.

use jraft_spi::{EntryPeers, LogEntry, LogId, LogIndex, NodeOptions, Term};

use super::convergence::assert_timers_match_roles;
use super::disk::{DiskImage, meta_with_vote};
use super::messages::append;
use super::support::{Group, at, data, log, peer, reply_to};
use crate::effect::{Effect, FsmNotice, TimerKind};
use crate::log_event::{Level, LogEvent};
use crate::node_status::Role;
use crate::reason::Reason;
use crate::replication::append::validate_append_entries;

/// Returns a group whose only running node, node 0, is a follower in `term` with log entries of the
/// given `terms`.
fn follower(term: u64, terms: &[u64]) -> Group {
    let image = DiskImage::new(meta_with_vote(term, None), log(terms));
    Group::from_images(NodeOptions::default(), vec![image], "a:1,b:1,c:1")
}

fn terms(group: &Group) -> Vec<u64> {
    group.disk(0).durable.log.iter().map(|entry| entry.id.term.0).collect()
}

/// Sends a follower entries with the terms `sent_terms` after `prev`. Asserts the response, given
/// as `(term, success, last index)`, and the terms of the resulting log.
#[track_caller]
fn check_append(
    initial_terms: &[u64],
    prev: LogId,
    sent_terms: &[u64],
    response: (u64, bool, Option<u64>),
    final_terms: &[u64],
) {
    let mut group = follower(9, initial_terms);
    let entries: Vec<LogEntry> =
        (prev.index.0 + 1..).zip(sent_terms).map(|(index, &term)| data(index, term)).collect();
    let actual = group.append(append((1, 0), 9, prev, &entries, 0)).append_result();
    assert_eq!(actual, Some(response), "{sent_terms:?} after {prev}");
    assert_eq!(terms(&group), final_terms, "{sent_terms:?} after {prev}");
}

// SOFAJRaft: LogManagerTest.testAppendEntriesConflicts
#[test]
fn append_checks_previous_entry_and_truncates_only_conflicts() {
    let accepted = (9, true, None);
    check_append(&[], LogId::NONE, &[1, 1], accepted, &[1, 1]);
    check_append(&[1, 1], at(2, 1), &[2], accepted, &[1, 1, 2]);
    // Entries that are already in the log do not truncate later ones.
    check_append(&[1, 1, 2, 2], LogId::NONE, &[1, 1], accepted, &[1, 1, 2, 2]);
    check_append(&[1, 1, 2, 2], at(1, 1), &[1], accepted, &[1, 1, 2, 2]);
    check_append(&[1, 1], LogId::NONE, &[1, 1, 2], accepted, &[1, 1, 2]);
    // A conflict truncates the log, whether it is in the middle, at the start or at the end.
    check_append(&[1, 1, 2, 2], at(1, 1), &[1, 3], accepted, &[1, 1, 3]);
    check_append(&[1, 1, 2, 2], LogId::NONE, &[5], accepted, &[5]);
    check_append(&[1, 1, 2], at(2, 1), &[3, 3], accepted, &[1, 1, 3, 3]);
    // If the previous entry does not match, the log is unchanged and the response contains the
    // follower's last log index.
    check_append(&[1, 1], at(3, 1), &[1], (9, false, Some(2)), &[1, 1]);
    check_append(&[1, 1], at(2, 3), &[3], (9, false, Some(2)), &[1, 1]);
    check_append(&[1, 1], at(1, 2), &[3], (9, false, Some(2)), &[1, 1]);
    check_append(&[], at(1, 1), &[1], (9, false, Some(0)), &[]);
}

#[test]
fn every_role_adopts_higher_term() {
    let leader = |group: &mut Group| group.elect(0);
    let candidate = |group: &mut Group| {
        group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    };
    let roles: [&dyn Fn(&mut Group); 3] = [&leader, &candidate, &|_| ()];
    for enter_role in roles {
        let mut group = Group::new(3);
        enter_role(&mut group);
        group.advance_ms(500);
        let mut response = group.heartbeat(1, 0, 8);
        assert!(response.append_result().unwrap().1);
        assert_eq!((group.state(0).role(), group.state(0).term().0), (Role::Follower, 8));
        assert_eq!(group.state(0).leader(), Some(&peer(1)));
        assert_eq!(group.disk(0).durable.meta, meta_with_vote(8, None));
        assert_timers_match_roles(&group);
        assert!(group.members[0].timers[&TimerKind::Election].since(group.now).as_millis() >= 1000);
        assert_eq!(group.heartbeat(2, 0, 7).append_result(), Some((8, false, None)));
    }
}

#[test]
fn lower_term_does_not_reset_election_timer() {
    let mut group = follower(5, &[]);
    let timers = group.members[0].timers.clone();
    group.advance_ms(900);
    assert_eq!(group.heartbeat(1, 0, 4).append_result(), Some((5, false, None)));
    assert_eq!(group.members[0].timers, timers);
    group.advance_ms(900);
    group.fire(0, TimerKind::Election);
    assert!(
        group.state(0).election.pre_vote.is_some(),
        "a stale leader must not suppress the election"
    );
}

#[test]
fn candidate_steps_down_for_leader_of_same_term() {
    let mut group = Group::new(3);
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    assert!(group.heartbeat(2, 0, 1).append_result().unwrap().1);
    assert_eq!((group.state(0).role(), group.state(0).term().0), (Role::Follower, 1));
    assert_timers_match_roles(&group);
}

#[test]
fn two_leaders_in_one_term_force_new_term() {
    let mut group = follower(5, &[]);
    group.heartbeat(1, 0, 5).append_result();
    assert_eq!(group.heartbeat(2, 0, 5).append_result(), Some((6, false, None)));
    assert_eq!(group.state(0).leader(), None);
    let mut group = Group::new(3);
    group.elect(0);
    assert_eq!(group.heartbeat(2, 0, 1).append_result(), Some((2, false, None)));
    assert_eq!((group.state(0).role(), group.state(0).term().0), (Role::Follower, 2));
}

/// Sends one request to a follower whose log has the terms `[1, 1, 2, 2]`, and asserts that its
/// commit index becomes `committed`. The expected value is the lower of two indexes:
/// `leader_commit`, and the last index that the request shows to match the leader's log.
#[track_caller]
fn check_commit(prev: LogId, sent_terms: &[u64], leader_commit: u64, committed: u64) {
    let mut group = follower(9, &[1, 1, 2, 2]);
    // The invariant checker must know that an earlier leader committed these entries. `Term(3)` is
    // the term in which they were committed.
    group.checker.committed =
        [at(1, 1), at(2, 1), at(3, 2), at(4, 2)].map(|id| (id, Term(3))).into();
    let entries: Vec<LogEntry> =
        (prev.index.0 + 1..).zip(sent_terms).map(|(index, &term)| data(index, term)).collect();
    group.append(append((1, 0), 9, prev, &entries, leader_commit)).append_result();
    assert_eq!(group.state(0).committed(), LogIndex(committed), "{sent_terms:?} after {prev}");
    assert_eq!(group.members[0].applied, LogIndex(committed));
}

// SOFAJRaft: BallotBoxTest.testSetLastCommittedIndex
#[test]
fn commit_index_is_bounded_by_matched_prefix() {
    check_commit(at(4, 2), &[], 3, 3);
    check_commit(at(2, 1), &[], 4, 2);
    check_commit(LogId::NONE, &[], 4, 0);
    check_commit(at(4, 9), &[], 4, 0);
    check_commit(at(1, 1), &[1], 4, 2);
    check_commit(LogId::NONE, &[1], 4, 1);
    check_commit(at(1, 1), &[1, 2, 2], 3, 3);
}

// SOFAJRaft: BallotBoxTest.testSetLastCommittedIndexLessThan
#[test]
fn commit_index_never_decreases() {
    let mut group = follower(9, &[1, 1]);
    group.checker.committed = vec![(at(1, 1), Term(3)), (at(2, 1), Term(3))];
    group.append(append((1, 0), 9, at(2, 1), &[], 2)).append_result();
    group.append(append((1, 0), 9, at(2, 1), &[], 1)).append_result();
    group.append(append((1, 0), 9, at(1, 1), &[data(2, 1)], 2)).append_result();
    assert_eq!(group.state(0).committed(), LogIndex(2));
}

// SOFAJRaft: LogManagerTest.testAppendEntriesBeforeAppliedIndex
#[test]
fn conflict_with_committed_entry_is_fatal() {
    let mut group = follower(9, &[1, 1, 2]);
    group.checker.committed = vec![(at(1, 1), Term(3)), (at(2, 1), Term(3))];
    group.append(append((1, 0), 9, at(2, 1), &[], 2)).append_result();
    let mut response = group.append(append((1, 0), 9, at(1, 1), &[data(2, 5)], 0));
    assert!(response.get().unwrap().is_err());
    assert_eq!(group.state(0).role(), Role::Error);
    assert_eq!(terms(&group), [1, 1, 2], "nothing must be truncated");
    assert_timers_match_roles(&group);
}

/// Returns the truncation log lines of a follower with the log `initial_terms` when its leader has
/// a different entry at index 2.
fn truncation_logs(initial_terms: &[u64]) -> Vec<(String, Level)> {
    let mut group = follower(9, initial_terms);
    let request = append((1, 0), 9, at(1, 1), &[data(2, 5)], 0);
    let (reply, _) = reply_to();
    group.step(0, |state, step| state.on_append_entries(&request, reply, step.now, step));
    let events = group.members[0].outbox.iter().filter_map(|effect| match effect {
        Effect::LogEvent(_, event @ LogEvent::LogTruncated { .. }) => {
            Some((event.to_string(), event.level()))
        }
        _ => None,
    });
    events.collect()
}

#[test]
fn truncation_is_logged_with_removed_range() {
    let short_message =
        "truncating conflicting entries 2 to 4 of terms 1 to 3 for leader b:1".to_owned();
    assert_eq!(truncation_logs(&[1, 1, 2, 3]), [(short_message, Level::Info)]);
    let (long_message, level) = truncation_logs(&[1; 1100]).remove(0);
    // Truncating this many entries suggests that members run on stale copies of their data.
    assert!(level == Level::Warning && long_message.contains("stale copies"), "{long_message}");
    assert_eq!(truncation_logs(&[1]), []);
}

#[test]
fn log_divergence_persists_until_forced_configuration() {
    let mut group = follower(9, &[1, 1, 2]);
    group.checker.committed = vec![(at(1, 1), Term(3)), (at(2, 1), Term(3))];
    group.append(append((1, 0), 9, at(2, 1), &[], 2)).append_result();
    let conflicting_request = append((1, 0), 9, at(1, 1), &[data(2, 5)], 0);
    group.pause_disk(0);
    assert!(group.append(conflicting_request.clone()).get().unwrap().is_err());
    assert_eq!(
        group.state(0).role(),
        Role::Follower,
        "the node must fail only after persisting the divergence"
    );
    group.resume_disk(0);
    assert_eq!(group.state(0).role(), Role::Error);
    // A supervisor restarts the node.
    group.restart(0);
    let rejection = group
        .append(conflicting_request.clone())
        .get()
        .expect("a response must have been sent")
        .unwrap_err();
    assert!(rejection.message().contains("its log has diverged"), "{rejection}");
    assert_eq!(terms(&group), [1, 1, 2]);
    assert!(group.members[0].timers.is_empty(), "the node must not campaign");
    let status = group.state(0).no_leader_diagnosis().expect("there must be a diagnosis");
    assert!(status.message().contains("log divergence: entry 2"), "{status}");
    let single_voter = "a:1".parse().unwrap();
    group.act(0, |state, step| state.on_reset_peers(single_voter, step)).unwrap();
    group.restart(0);
    assert_eq!(group.state(0).role(), Role::Leader);
    assert_eq!(terms(&group)[..3], [1, 1, 2]);
}

#[test]
fn validation_rejects_malformed_entries() {
    let request = |prev, entries: &[LogEntry]| append((1, 0), 5, prev, entries, 0);
    let verify_checksums = true;
    let is_rejected = |request| validate_append_entries(&request, verify_checksums).is_err();
    assert!(!is_rejected(request(at(1, 1), &[data(2, 1), data(3, 5)])));
    assert!(is_rejected(request(at(1, 1), &[data(3, 1)])), "a gap in the indexes must be rejected");
    assert!(
        is_rejected(request(at(1, 1), &[data(2, 6)])),
        "an entry term above the request term must be rejected"
    );
    assert!(is_rejected(request(at(1, 3), &[data(2, 2)])), "a decreasing term must be rejected");
    let mut corrupt = data(2, 1);
    corrupt.checksum = Some(7);
    assert!(
        is_rejected(request(at(1, 1), &[corrupt.clone()])),
        "a wrong checksum must be rejected"
    );
    // With checksum verification turned off, the same entry is accepted.
    assert!(validate_append_entries(&request(at(1, 1), &[corrupt]), false).is_ok());
}

#[test]
fn configuration_applies_on_append_and_reverts_on_truncation() {
    let conf_entry = |index, term, voters: &[usize], old_voters: &[usize]| {
        let list = |nodes: &[usize]| nodes.iter().map(|&i| peer(i)).collect();
        let peers = EntryPeers {
            peers: list(voters),
            old_peers: list(old_voters),
            ..EntryPeers::default()
        };
        LogEntry::configuration(at(index, term), peers).with_checksum()
    };
    let mut group = follower(1, &[]);
    let conf = |group: &Group| group.state(0).conf().conf.to_string();
    let joint = conf_entry(2, 1, &[0, 3], &[0, 1, 2]);
    group.append(append((1, 0), 1, LogId::NONE, &[data(1, 1), joint], 0)).append_result();
    assert_eq!(conf(&group), "a:1,d:1");
    assert!(!group.state(0).conf().is_stable());
    group.append(append((1, 0), 1, at(2, 1), &[conf_entry(3, 1, &[0, 3], &[])], 0)).append_result();
    assert!(group.state(0).conf().is_stable());
    group.append(append((2, 0), 2, at(2, 1), &[data(3, 2)], 0)).append_result();
    assert!(!group.state(0).conf().is_stable(), "the node must revert to the joint configuration");
    group.append(append((2, 0), 3, at(1, 1), &[data(2, 3)], 0)).append_result();
    assert_eq!(conf(&group), "a:1,b:1,c:1", "the node must revert to the initial configuration");
    group.restart(0);
    assert_eq!(conf(&group), "a:1,b:1,c:1");
}

#[test]
fn promoted_learner_campaigns() {
    let conf_entry = |index, voters: &[usize], learners: &[usize]| {
        let list = |nodes: &[usize]| nodes.iter().map(|&i| peer(i)).collect();
        let peers =
            EntryPeers { peers: list(voters), learners: list(learners), ..EntryPeers::default() };
        LogEntry::configuration(at(index, 1), peers).with_checksum()
    };
    let image = vec![DiskImage::new(meta_with_vote(1, None), Vec::new())];
    let mut group = Group::from_images(NodeOptions::default(), image, "b:1,c:1,a:1/learner");
    group.append(append((1, 0), 1, LogId::NONE, &[data(1, 1)], 0)).append_result();
    assert!(group.members[0].timers.is_empty(), "a learner must have no timer");
    group.append(append((1, 0), 1, at(1, 1), &[conf_entry(2, &[0, 1, 2], &[])], 0)).append_result();
    assert_timers_match_roles(&group);
    group.advance_ms(10_000);
    group.fire(0, TimerKind::Election);
    assert!(group.state(0).election.pre_vote.is_some(), "the new voter must campaign");
    group.append(append((1, 0), 1, at(2, 1), &[conf_entry(3, &[1, 2], &[0])], 0)).append_result();
    assert!(
        group.members[0].timers.is_empty(),
        "a voter that becomes a learner must stop its timer"
    );
}

#[test]
fn node_that_restarts_while_joining_campaigns() {
    let mut group = Group::from_images(NodeOptions::default(), vec![DiskImage::default()], "");
    group.heartbeat(1, 0, 1).append_result();
    group.restart(0);
    assert_eq!(group.state(0).term(), Term(1));
    let peers = EntryPeers { peers: (0..3).map(peer).collect(), ..EntryPeers::default() };
    let conf_entry = LogEntry::configuration(at(1, 1), peers).with_checksum();
    group.append(append((1, 0), 1, LogId::NONE, &[conf_entry], 0)).append_result();
    assert_timers_match_roles(&group);
    group.advance_ms(10_000);
    group.fire(0, TimerKind::Election);
    assert!(group.state(0).election.pre_vote.is_some(), "the new voter must campaign");
}

#[test]
fn new_node_without_configuration_reports_no_missing_leader() {
    let mut group = Group::from_images(NodeOptions::default(), vec![DiskImage::default()], "");
    for _ in 0..10 {
        group.advance_ms(2000);
        group.fire(0, TimerKind::Election);
    }
    assert_eq!(group.state(0).no_leader.diagnosis(), None);
}

#[test]
fn start_following_and_stop_following_notices_alternate() {
    let mut group = follower(1, &[]);
    group.heartbeat(1, 0, 2).append_result();
    group.heartbeat(1, 0, 2).append_result();
    group.heartbeat(2, 0, 3).append_result();
    group.advance_ms(2000);
    group.fire(0, TimerKind::Election);
    group.fire(0, TimerKind::Election);
    group.heartbeat(2, 0, 3).append_result();
    group.act(0, |state, step| state.on_shutdown(step));
    let events: Vec<String> = (group.members[0].notices.iter())
        .map(|notice| match notice {
            FsmNotice::StartFollowing { leader, term, .. } => format!("+{leader} in {term}"),
            FsmNotice::StopFollowing { leader, term, .. } => format!("-{leader} in {term}"),
            other => format!("{other:?}"),
        })
        .collect();
    let expected = ["+b:1 in 2", "-b:1 in 2", "+c:1 in 3", "-c:1 in 3", "+c:1 in 3", "-c:1 in 3"];
    assert_eq!(events, expected);
}

#[test]
fn follower_rejects_entries_while_log_memory_is_full() {
    let mut options = NodeOptions::default();
    options.raft.max_logs_in_memory_bytes = 1000;
    let mut group = Group::from_images(options, vec![DiskImage::default()], "a:1,b:1,c:1");
    group.pause_disk(0);
    let entries = log(&[1; 6]);
    let mut first = group.append(append((1, 0), 1, LogId::NONE, &entries, 0));
    let mut second = group.append(append((1, 0), 1, at(6, 1), &[data(7, 1)], 0));
    assert!(second.get().unwrap().is_err(), "a full log must reject entries");
    group.resume_disk(0);
    assert_eq!(first.append_result(), Some((1, true, None)));
    // Persisted entries are evicted from memory even if they are uncommitted. Otherwise the
    // follower would have no room for a new leader's first entry, which is needed to commit them.
    let mut third = group.append(append((2, 0), 2, at(6, 1), &[data(7, 2)], 0));
    assert_eq!(third.append_result(), Some((2, true, None)));
    // Entries 1 to 6 have term 1, and entry 7 has term 2.
    group.checker.committed = (1..8).map(|i| (at(i, 1 + i / 7), Term(2))).collect();
    group.append(append((2, 0), 2, at(7, 2), &[], 7)).append_result();
    assert_eq!(group.members[0].applied, LogIndex(7), "evicted entries must be read from disk");
}

#[test]
fn append_succeeds_if_previous_entry_was_compacted() {
    let images = vec![DiskImage::new(meta_with_vote(1, None), log(&[1, 1, 1, 1])); 3];
    let mut group = Group::from_images(NodeOptions::default(), images, "a:1,b:1,c:1");
    // The invariant checker must know that an earlier leader committed these entries.
    group.checker.committed = (1..=4).map(|index| (at(index, 1), Term(1))).collect();
    group.append(append((1, 0), 1, at(4, 1), &[], 4));
    group.members[0].state.as_mut().unwrap().log.compact(LogIndex(3));
    for prev in [at(1, 1), at(3, 1), at(4, 1)] {
        let response = group.append(append((1, 0), 1, prev, &[], 4)).append_result();
        assert_eq!(response, Some((1, true, Some(4))), "{prev}");
    }
    let duplicate = append((1, 0), 1, at(1, 1), &log(&[1, 1, 1, 1])[1..], 4);
    assert_eq!(group.append(duplicate).append_result(), Some((1, true, None)));
    // The term of the last compacted entry is still known, so a conflict with it is detected.
    let rejection = group.append(append((1, 0), 2, at(3, 2), &[], 4)).get().unwrap().unwrap_err();
    assert!(rejection.message().starts_with("log divergence"), "{rejection}");
}
