//! The searches that are run. `.ci/run model` includes the large ones, and prints their sizes.

use crate::Kind::*;
use crate::{Bounds, Exception, Group, Guarantee};

fn voters(count: usize) -> Group {
    Group::of_voters(count)
}

/// Returns bounds within which clients propose one write.
fn bounds(group: Group, max_term: u8, max_log: usize) -> Bounds {
    Bounds::new(group, max_term, max_log).allow(1, Propose)
}

#[track_caller]
fn assert_holds(bounds: Bounds) {
    let report = bounds.search();
    println!("{:>9} states: {bounds}", report.states);
    if let Some(counterexample) = report.counterexample {
        panic!("{counterexample}");
    }
}

#[track_caller]
fn assert_violates(guarantee: Guarantee, bounds: Bounds) {
    let counterexample = bounds.search().counterexample.expect("the search must find a violation");
    assert_eq!(counterexample.guarantee, guarantee, "{counterexample}");
    println!("{bounds}\n{counterexample}");
}

/// The guarantees hold within bounds that take seconds.
mod small {
    use super::*;

    /// Four terms suffice for figure 8 of the Raft paper.
    #[test]
    fn elections() {
        assert_holds(bounds(voters(3), 4, 3));
    }

    #[test]
    fn restarts() {
        assert_holds(bounds(voters(3), 2, 3).allow_any(&[
            Restart,
            StepDown,
            Heartbeat,
            LearnCommit,
        ]));
    }

    #[test]
    fn lost_directories() {
        assert_holds(bounds(voters(3), 2, 4).allow(1, LoseDirectory).allow(1, ReturnDirectory));
    }

    #[test]
    fn corruption() {
        assert_holds(bounds(voters(3), 2, 3).allow(1, LoseEntries).allow(1, LoseMetadata));
    }

    #[test]
    fn membership_changes() {
        assert_holds(
            bounds(voters(2).with_spare(), 2, 3).allow(1, ChangeVoters).allow(1, LoseDirectory),
        );
    }

    /// A spare joins, or replaces the address from which its directory has come.
    #[test]
    fn moved_and_copied_directories() {
        let changing = || bounds(voters(2).with_spare(), 2, 3).allow(1, ChangeVoters);
        assert_holds(changing().allow(1, SwapDirectories));
        assert_holds(changing().allow(1, CopyDirectory));
    }

    #[test]
    fn bootstrap() {
        assert_holds(bounds(voters(3), 2, 2).before_bootstrap().allow(2, LoseDirectory));
    }

    #[test]
    fn forced_configurations() {
        assert_holds(bounds(voters(3), 3, 3).allow(2, ResetPeers));
        assert_holds(bounds(voters(2), 3, 3).allow(1, ResetPeers).allow(1, LoseDirectory));
    }

    #[test]
    fn discarded_databases() {
        assert_holds(bounds(voters(3), 2, 3).allow(2, DiscardDatabase).allow(1, LoseDatabase));
    }

    #[test]
    fn corrupt_databases() {
        assert_holds(bounds(voters(3), 2, 3).allow(2, DiscardDatabase).allow(2, FindCorruption));
    }

    #[test]
    fn diverged_states() {
        assert_holds(bounds(voters(3), 2, 3).allow(1, AcceptVerdict).allow(1, DiscardDatabase));
        assert_holds(Bounds::new(voters(3), 3, 3).allow(3, AcceptVerdict).allow(1, StepDown));
    }

    #[test]
    fn java_members() {
        let mixed = voters(3).with_java(2);
        assert_holds(bounds(mixed, 2, 3).allow(1, LoseDirectory).allow(1, ReturnDirectory));
        assert_holds(bounds(mixed, 2, 3).allow(1, LoseEntries));
        assert_holds(bounds(mixed.with_java(1), 2, 3).before_bootstrap().allow(1, LoseDirectory));
    }
}

/// The guarantees hold within bounds that take minutes.
mod large {
    use super::*;

    #[test]
    #[ignore = "takes minutes"]
    fn five_voters() {
        assert_holds(bounds(voters(5), 2, 3).allow(1, LoseDirectory).allow(1, ReturnDirectory));
    }

    #[test]
    #[ignore = "takes minutes"]
    fn lost_directories() {
        assert_holds(bounds(voters(3), 2, 5).allow(1, LoseDirectory).allow(1, ReturnDirectory));
        assert_holds(bounds(voters(3), 2, 3).allow(2, LoseDirectory).allow(1, ReturnDirectory));
        assert_holds(bounds(voters(3), 3, 3).allow(1, LoseDirectory).allow(1, ReturnDirectory));
        assert_holds(bounds(voters(4), 2, 3).allow(1, LoseDirectory).allow(1, ReturnDirectory));
    }

    #[test]
    #[ignore = "takes minutes"]
    fn majority_of_directories_returns() {
        let without_writes = Bounds::new(voters(3), 2, 3);
        assert_holds(without_writes.allow(2, LoseDirectory).allow(2, ReturnDirectory));
    }

    #[test]
    #[ignore = "takes minutes"]
    fn lost_directories_and_commits_on_followers() {
        let returning = bounds(voters(3), 2, 4).allow(1, LoseDirectory).allow(1, ReturnDirectory);
        assert_holds(returning.allow_any(&[LearnCommit]));
    }

    #[test]
    #[ignore = "takes minutes"]
    fn corruption() {
        let detected = bounds(voters(3), 2, 3).allow(1, LoseEntries).allow(1, RenewIncarnation);
        assert_holds(detected.allow_any(&[LearnCommit]));
        assert_holds(bounds(voters(3), 2, 5).allow(1, LoseEntries).allow_any(&[LearnCommit]));
    }

    #[test]
    #[ignore = "takes minutes"]
    fn membership_changes() {
        assert_holds(
            bounds(voters(2).with_spare(), 2, 5).allow(1, ChangeVoters).allow(1, LoseDirectory),
        );
        assert_holds(bounds(voters(3), 2, 4).allow(1, ChangeVoters).allow(1, LoseDirectory));
        assert_holds(
            bounds(voters(3).with_spare(), 2, 3).allow(1, ChangeVoters).allow(1, LoseDirectory),
        );
    }

    #[test]
    #[ignore = "takes minutes"]
    fn moved_and_copied_directories() {
        let changing = |group, max_log| bounds(group, 2, max_log).allow(1, ChangeVoters);
        assert_holds(changing(voters(2).with_spare(), 4).allow(1, CopyDirectory));
        assert_holds(changing(voters(2).with_spare(), 3).allow(2, SwapDirectories));
        assert_holds(changing(voters(3).with_spare(), 3).allow(1, SwapDirectories));
    }

    #[test]
    #[ignore = "takes minutes"]
    fn bootstrap() {
        let empty = bounds(voters(3), 2, 2).before_bootstrap();
        assert_holds(empty.allow(2, LoseDirectory).allow(1, ReturnDirectory));
    }

    #[test]
    #[ignore = "takes minutes"]
    fn forced_configurations() {
        assert_holds(bounds(voters(3), 3, 3).allow(1, ResetPeers).allow(1, LoseDirectory));
        assert_holds(bounds(voters(3), 3, 3).allow(1, ResetPeers).allow(1, LoseEntries));
        assert_holds(bounds(voters(3), 4, 4).allow(1, ResetPeers));
        let two_recoveries = bounds(voters(2), 5, 4).allow(2, ResetPeers);
        assert_holds(two_recoveries.allow(1, LearnCommit).allow(1, Restart));
    }

    #[test]
    #[ignore = "takes minutes"]
    fn discarded_databases() {
        assert_holds(bounds(voters(3), 3, 3).allow(2, DiscardDatabase).allow(1, LoseDatabase));
        assert_holds(bounds(voters(3), 3, 3).allow(1, DiscardDatabase).allow(1, ResetPeers));
        assert_holds(bounds(voters(3), 2, 4).allow(1, DiscardDatabase).allow(1, LoseDirectory));
    }

    #[test]
    fn corrupt_databases() {
        assert_holds(bounds(voters(3), 3, 3).allow(3, DiscardDatabase).allow(3, FindCorruption));
    }

    #[test]
    #[ignore = "takes minutes"]
    fn diverged_states() {
        let repairing = bounds(voters(3), 3, 3).allow(3, AcceptVerdict).allow(2, DiscardDatabase);
        assert_holds(repairing.allow(1, Restart));
    }

    #[test]
    #[ignore = "takes minutes"]
    fn java_members() {
        assert_holds(bounds(voters(3).with_java(2), 3, 4).allow(1, LoseEntries));
        assert_holds(
            bounds(voters(3).with_java(2), 3, 4).allow(1, LoseDirectory).allow(1, ReturnDirectory),
        );
        let migrating = voters(1).with_java(0).with_spare().with_spare();
        assert_holds(bounds(migrating, 2, 6).allow(1, ChangeVoters).allow(1, LoseEntries));
    }
}

/// The search finds a violation if a rule is weakened, or an exception is ignored.
mod violations {
    use super::*;

    #[test]
    fn commit_by_earlier_configuration_loses_write() {
        let mut group = voters(3);
        group.commit_by_earlier_conf = group.initial_voters;
        assert_violates(Guarantee::NoLostWrite, bounds(group, 2, 3).allow(1, LoseDirectory));
    }

    #[test]
    fn repeated_vote_elects_two_leaders() {
        let mut group = voters(3);
        group.repeat_votes = group.initial_voters;
        assert_violates(Guarantee::ElectionSafety, bounds(group, 2, 3).allow(1, LoseDirectory));
    }

    #[test]
    fn verdict_of_deposed_leader_halts_all_members() {
        let group = Group { accepts_old_verdicts: true, ..voters(3) };
        let bounds = Bounds::new(group, 2, 2).allow(3, AcceptVerdict).allow(1, StepDown);
        assert_violates(Guarantee::KeepsReference, bounds);
    }

    #[test]
    fn unchecked_directory_gets_second_voter() {
        let unchecked = |group| Group { records_any_directory: true, ..group };
        let added = Bounds::new(unchecked(voters(2).with_spare()), 1, 2).allow(1, ChangeVoters);
        assert_violates(Guarantee::OneVoterPerDirectory, added.allow(1, CopyDirectory));
        let readmitted = Bounds::new(unchecked(voters(3)), 1, 2).allow(1, SwapDirectories);
        assert_violates(Guarantee::OneVoterPerDirectory, readmitted);
    }

    #[test]
    fn forced_configuration_gives_copy_second_voter() {
        let bounds = Bounds::new(voters(2), 3, 2).allow(1, CopyDirectory).allow(1, ResetPeers);
        assert_violates(
            Guarantee::OneVoterPerDirectory,
            bounds.ignoring(Exception::CopyInForcedConfiguration),
        );
    }

    #[test]
    fn rolled_back_directory_loses_write() {
        let bounds = bounds(voters(3), 2, 2).allow(1, RollBack);
        assert_violates(Guarantee::NoLostWrite, bounds.ignoring(Exception::RolledBackDirectory));
    }

    #[test]
    fn lost_directory_in_mixed_group_elects_two_leaders() {
        for exception in [
            Exception::JavaMemberLostDirectory,
            Exception::LeaderWithoutIncarnation,
            Exception::JavaVotedForTwoIncarnations,
        ] {
            let bounds = Bounds::new(voters(3).with_java(2), 2, 3).allow(1, LoseDirectory);
            assert_violates(Guarantee::ElectionSafety, bounds.ignoring(exception));
        }
    }

    #[test]
    fn second_history_in_mixed_group_loses_write() {
        let bounds = bounds(voters(3).with_java(2), 3, 2).allow(1, ResetPeers);
        assert_violates(
            Guarantee::NoLostWrite,
            bounds.ignoring(Exception::JavaMemberAndTwoHistories),
        );
    }
}
