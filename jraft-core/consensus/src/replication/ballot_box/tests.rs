//! Tests of the commit quorum.

use super::*;

/// A ballot box, and the latest configuration of its leader.
struct Ballots {
    ballot_box: BallotBox,
    conf: ConfigurationEntry,
}

fn conf(peers: &str) -> ConfigurationEntry {
    ConfigurationEntry { conf: peers.parse().unwrap(), ..Default::default() }
}

fn joint(new_peers: &str, old_peers: &str) -> ConfigurationEntry {
    ConfigurationEntry { old_conf: old_peers.parse().unwrap(), ..conf(new_peers) }
}

fn peer(text: &str) -> PeerId {
    text.parse().unwrap()
}

/// Returns the ballots of a leader whose term starts at index 1.
fn ballot_box(peers: &str) -> Ballots {
    Ballots { ballot_box: BallotBox::new(LogIndex(1)), conf: conf(peers) }
}

/// Records that `voter` has the entries up to `last`, and asserts that the commit index advances to
/// `committed`, or does not advance if that is `None`.
#[track_caller]
fn acknowledge(ballots: &mut Ballots, voter: &str, last: u64, committed: Option<u64>) {
    let result = ballots.ballot_box.commit_at(LogIndex(last), &peer(voter), &ballots.conf);
    assert_eq!(result, committed.map(LogIndex));
}

// SOFAJRaft: BallotBoxTest.testCommitAt
#[test]
fn commits_with_majority() {
    let mut ballots = ballot_box("a:1,b:1,c:1");
    acknowledge(&mut ballots, "a:1", 1, None);
    acknowledge(&mut ballots, "a:1", 1, None);
    acknowledge(&mut ballots, "x:1", 1, None);
    acknowledge(&mut ballots, "c:1", 1, Some(1));
    acknowledge(&mut ballots, "b:1", 1, None);
}

#[test]
fn quorum_of_later_configuration_also_commits_earlier_entries() {
    let mut ballots = ballot_box("a:1,b:1,c:1,d:1");
    acknowledge(&mut ballots, "a:1", 2, None);
    ballots.conf = conf("a:1,b:1,c:1");
    acknowledge(&mut ballots, "a:1", 3, None);
    acknowledge(&mut ballots, "b:1", 3, Some(3));
}

#[test]
fn ignores_stale_acknowledgement() {
    let mut ballots = ballot_box("a:1,b:1,c:1");
    acknowledge(&mut ballots, "a:1", 3, None);
    acknowledge(&mut ballots, "a:1", 1, None);
    acknowledge(&mut ballots, "b:1", 3, Some(3));
}

#[test]
fn quorum_of_earlier_configuration_commits_nothing() {
    let mut ballots = ballot_box("a:1,b:1,c:1");
    acknowledge(&mut ballots, "a:1", 1, None);
    ballots.conf = joint("a:1,b:1,c:1", "a:1,b:1");
    acknowledge(&mut ballots, "c:1", 1, None);
    acknowledge(&mut ballots, "b:1", 1, Some(1));
}

#[test]
fn joint_configuration_needs_both_majorities() {
    let mut ballots = ballot_box("d:1,e:1,f:1");
    ballots.conf = joint("a:1,b:1,c:1", "d:1,e:1,f:1");
    for voter in ["a:1", "b:1", "c:1", "d:1"] {
        acknowledge(&mut ballots, voter, 1, None);
    }
    acknowledge(&mut ballots, "e:1", 1, Some(1));
}

#[test]
fn entries_of_earlier_terms_are_not_committed_by_counting_replicas() {
    // The leader's term starts at index 6.
    let mut ballots = ballot_box("a:1,b:1,c:1");
    ballots.ballot_box = BallotBox::new(LogIndex(6));
    acknowledge(&mut ballots, "a:1", 5, None);
    acknowledge(&mut ballots, "b:1", 5, None);
    acknowledge(&mut ballots, "a:1", 6, None);
    acknowledge(&mut ballots, "b:1", 6, Some(6));
}

#[test]
fn learner_counts_toward_quorum_once_promoted() {
    let mut ballots = ballot_box("a:1,b:1,c:1/learner");
    acknowledge(&mut ballots, "c:1", 1, None);
    acknowledge(&mut ballots, "a:1", 1, None);
    ballots.conf = conf("a:1,b:1,c:1");
    acknowledge(&mut ballots, "c:1", 2, Some(1));
    acknowledge(&mut ballots, "a:1", 2, Some(2));
}

#[test]
fn groups_of_every_size_need_majority() {
    for size in 1..=21usize {
        let peers: Vec<String> = (0..size).map(|i| format!("n{i}:1")).collect();
        let mut ballots = ballot_box(&peers.join(","));
        for (i, voter) in peers.iter().enumerate() {
            let expected = (i + 1 == size / 2 + 1).then_some(1);
            acknowledge(&mut ballots, voter, 1, expected);
        }
    }
}
