//! Tests of the commit quorum.

use super::*;

fn conf(peers: &str) -> Arc<ConfigurationEntry> {
    let conf = peers.parse().unwrap();
    let old_conf = Configuration::default();
    Arc::new(ConfigurationEntry::new(Default::default(), conf, old_conf))
}

fn joint(new_peers: &str, old_peers: &str) -> Arc<ConfigurationEntry> {
    let (conf, old_conf) = (new_peers.parse().unwrap(), old_peers.parse().unwrap());
    Arc::new(ConfigurationEntry::new(Default::default(), conf, old_conf))
}

fn peer(text: &str) -> PeerId {
    text.parse().unwrap()
}

/// Returns a ballot box in which entries 1 to `last` are pending under the configuration `peers`.
fn ballot_box(peers: &str, last: u64) -> BallotBox {
    let mut ballots = BallotBox::new(LogIndex(1));
    ballots.append_pending(LogIndex(last), &conf(peers));
    ballots
}

/// Records that `voter` has the entries up to `last`, and asserts that the commit index advances to
/// `committed`, or does not advance if that is `None`.
#[track_caller]
fn acknowledge(ballots: &mut BallotBox, voter: &str, last: u64, committed: Option<u64>) {
    assert_eq!(ballots.commit_at(LogIndex(last), &peer(voter)), committed.map(LogIndex));
}

// SOFAJRaft: BallotBoxTest.testCommitAt
#[test]
fn commits_with_majority() {
    let mut ballots = ballot_box("a:1,b:1,c:1", 1);
    acknowledge(&mut ballots, "a:1", 1, None);
    acknowledge(&mut ballots, "a:1", 1, None);
    acknowledge(&mut ballots, "x:1", 1, None);
    acknowledge(&mut ballots, "c:1", 1, Some(1));
    acknowledge(&mut ballots, "b:1", 1, None);
}

#[test]
fn quorum_of_later_configuration_also_commits_earlier_entries() {
    let mut ballots = ballot_box("a:1,b:1,c:1,d:1", 2);
    acknowledge(&mut ballots, "a:1", 2, None);
    ballots.append_pending(LogIndex(3), &conf("a:1,b:1,c:1"));
    acknowledge(&mut ballots, "a:1", 3, None);
    acknowledge(&mut ballots, "b:1", 3, Some(3));
}

#[test]
fn ignores_stale_acknowledgement() {
    let mut ballots = ballot_box("a:1,b:1,c:1", 3);
    acknowledge(&mut ballots, "a:1", 3, None);
    acknowledge(&mut ballots, "a:1", 1, None);
    acknowledge(&mut ballots, "b:1", 3, Some(3));
}

#[test]
fn entries_of_one_configuration_share_range() {
    let mut ballots = ballot_box("a:1", 1);
    let conf = conf("a:1,b:1");
    for last in 2..=9 {
        ballots.append_pending(LogIndex(last), &conf);
    }
    assert_eq!(ballots.ranges.len(), 2, "entries of one configuration must share a range");
}

#[test]
fn joint_range_needs_both_majorities() {
    let mut ballots = BallotBox::new(LogIndex(1));
    ballots.append_pending(LogIndex(1), &joint("a:1,b:1,c:1", "d:1,e:1,f:1"));
    for voter in ["a:1", "b:1", "c:1", "d:1"] {
        acknowledge(&mut ballots, voter, 1, None);
    }
    acknowledge(&mut ballots, "e:1", 1, Some(1));
}

#[test]
fn entries_of_earlier_terms_are_not_committed_by_counting_replicas() {
    // The leader's term starts at index 6.
    let mut ballots = BallotBox::new(LogIndex(6));
    ballots.append_pending(LogIndex(6), &conf("a:1,b:1,c:1"));
    acknowledge(&mut ballots, "a:1", 5, None);
    acknowledge(&mut ballots, "b:1", 5, None);
    acknowledge(&mut ballots, "a:1", 6, None);
    acknowledge(&mut ballots, "b:1", 6, Some(6));
}

#[test]
fn learner_counts_toward_quorum_once_promoted() {
    let mut ballots = ballot_box("a:1,b:1,c:1/learner", 1);
    // The learner's acknowledgements count only from entry 2, which promotes it.
    acknowledge(&mut ballots, "c:1", 1, None);
    acknowledge(&mut ballots, "a:1", 1, None);
    ballots.append_pending(LogIndex(2), &conf("a:1,b:1,c:1"));
    acknowledge(&mut ballots, "c:1", 2, None);
    acknowledge(&mut ballots, "a:1", 2, Some(2));
}

#[test]
fn groups_of_every_size_need_majority() {
    for size in 1..=21usize {
        let peers: Vec<String> = (0..size).map(|i| format!("n{i}:1")).collect();
        let mut ballots = ballot_box(&peers.join(","), 1);
        for (i, voter) in peers.iter().enumerate() {
            let expected = (i + 1 == size / 2 + 1).then_some(1);
            acknowledge(&mut ballots, voter, 1, expected);
        }
    }
}
