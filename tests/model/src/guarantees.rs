//! What must hold in every state, and the exceptions. `docs/concepts/guarantees.md` states both for
//! users.
//!
//! The checks do not rely on the protocol's own means. They compare entries by their authors and
//! histories by their origins. Only one is about history IDs, and one about incarnations.

use crate::log::{Address, Addresses, Conf, Log, Writes};
use crate::member::{Candidacy, Member};
use crate::state::{Leadership, LeadershipId, State};

/// A property of every state to which no [`Exception`] applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guarantee {
    /// A term of a history has at most one leader.
    ElectionSafety,
    /// Every later leader has an acknowledged write, and no member deletes it. Only a bootstrap or
    /// a forced configuration can lose it, and only if none of its voters has it.
    NoLostWrite,
    /// A leader has every entry that was committed in an earlier term of its history.
    LeaderCompleteness,
    /// A member acknowledges and commits only the entries that its leader really has.
    FollowerMatchesLeader,
    /// Every leader has a database. Unless a disk fails, so does a member with all committed
    /// entries.
    NoLostDatabase,
    /// Hash checks never halt all members, which would leave none to repair the others from.
    KeepsReference,
    /// The voters of a leader have distinct directories, even if members move or are copied.
    OneVoterPerDirectory,
    /// A history ID and an index name one committed entry, whichever member has it and whenever.
    /// An archive relies on that to join the entries of different members.
    HistoryIdNamesEntries,
}

/// An event after which the guarantees may not hold. The tests show a violation for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exception {
    /// A member has started with an old copy of its directory, which has the same incarnation.
    RolledBackDirectory,
    /// A SOFAJRaft member has lost its directory. It has no incarnation that would show this. The
    /// same holds for a member that keeps its log in memory.
    JavaMemberLostDirectory,
    /// A jraft member has lost its directory or its vote, and a leader at that time or later has no
    /// incarnation for it. That leader runs SOFAJRaft, or has its entries from one that does.
    LeaderWithoutIncarnation,
    /// A SOFAJRaft member has voted for two incarnations at one address in one term.
    JavaVotedForTwoIncarnations,
    /// A group with a SOFAJRaft member has begun a second history. SOFAJRaft has no history ID that
    /// would keep the two apart.
    JavaMemberAndTwoHistories,
    /// A directory has been copied, and an operator has forced a configuration, which may list both
    /// the copy and the original.
    CopyInForcedConfiguration,
}

/// Past events that the guarantees depend on. No action has a condition on them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Record {
    /// The acknowledged writes that a member has removed from its log.
    pub(crate) deleted_writes: Writes,
    /// Whether a member has taken an entry for the leader's because the terms were equal.
    pub(crate) mistook_entries: bool,
    /// Whether there has been any disk fault.
    pub(crate) had_disk_fault: bool,
    /// The members that have lost their term and vote, with or without the rest of the directory.
    pub(crate) lost_votes: Addresses,
    pub(crate) leader_missed_loss: bool,
    pub(crate) rolled_back: bool,
    pub(crate) has_copy: bool,
    pub(crate) java_voted_for_two_incarnations: bool,
}

impl State {
    /// Returns the first guarantee that does not hold.
    pub fn violation(&self) -> Option<Guarantee> {
        let checks = [
            (Guarantee::ElectionSafety, self.has_one_leader_per_term()),
            (Guarantee::NoLostWrite, self.keeps_acknowledged_writes()),
            (Guarantee::LeaderCompleteness, self.leaders_have_committed_entries()),
            (Guarantee::FollowerMatchesLeader, self.followers_match_leaders()),
            (Guarantee::NoLostDatabase, self.keeps_database()),
            (Guarantee::KeepsReference, self.keeps_reference()),
            (Guarantee::OneVoterPerDirectory, self.has_one_voter_per_directory()),
            (Guarantee::HistoryIdNamesEntries, self.history_ids_name_entries()),
        ];
        checks.into_iter().find_map(|(guarantee, holds)| (!holds).then_some(guarantee))
    }

    /// Returns the exceptions that apply.
    pub fn exceptions(&self) -> impl Iterator<Item = Exception> {
        let Record { lost_votes, rolled_back, java_voted_for_two_incarnations, .. } = self.record;
        let java_has_lost_directory = lost_votes.iter().any(|member| self.is_java(member));
        let has_java = !self.group.java.is_empty();
        let has_two_histories =
            self.leaderships.windows(2).any(|pair| pair[0].origin != pair[1].origin);
        let is_forced = self.members.iter().any(|member| member.disk.forced_conf.is_some());
        let checks = [
            (Exception::RolledBackDirectory, rolled_back),
            (Exception::JavaMemberLostDirectory, java_has_lost_directory),
            (Exception::LeaderWithoutIncarnation, has_java && self.record.leader_missed_loss),
            (Exception::JavaVotedForTwoIncarnations, java_voted_for_two_incarnations),
            (Exception::JavaMemberAndTwoHistories, has_java && has_two_histories),
            (Exception::CopyInForcedConfiguration, self.record.has_copy && is_forced),
        ];
        checks.into_iter().filter_map(|(exception, applies)| applies.then_some(exception))
    }

    pub(crate) fn record_lost_votes(&mut self, member: Address) {
        self.record.lost_votes = self.record.lost_votes.with(member);
        let is_missed = self.leaders().any(|leader| self.misses_loss(leader));
        self.record.leader_missed_loss |= is_missed;
    }

    /// Returns whether `leader` has no incarnation for a jraft member that has lost its votes.
    pub(crate) fn misses_loss(&self, leader: Address) -> bool {
        let conf = self.conf(leader);
        let is_unrecorded =
            |voter| conf.all_voters().contains(voter) && conf.incarnations[voter] == 0;
        let lost = self.record.lost_votes.minus(self.group.java);
        lost.iter().any(|member| self.is_java(leader) || is_unrecorded(member))
    }

    fn leaders(&self) -> impl Iterator<Item = Address> {
        (0..self.group.size).filter(|member| self.leadership_of(*member).is_some())
    }

    fn has_one_leader_per_term(&self) -> bool {
        self.successions().all(|(earlier, later)| earlier.term != later.term)
    }

    fn keeps_acknowledged_writes(&self) -> bool {
        let has = |leadership: &Leadership, writes: Writes| writes & !leadership.log.writes() == 0;
        let acknowledged =
            |leadership: &Leadership| leadership.log.writes_up_to(leadership.committed);
        self.record.deleted_writes == 0
            && self.successions().all(|(earlier, later)| has(later, acknowledged(earlier)))
            && self
                .leaderships
                .iter()
                .all(|leadership| has(leadership, leadership.inherited_writes))
    }

    fn leaders_have_committed_entries(&self) -> bool {
        self.successions()
            .all(|(earlier, later)| later.log.shared_length(&earlier.log) >= earlier.committed)
    }

    fn followers_match_leaders(&self) -> bool {
        let has_true_commit_index = |member: &Member| {
            let committed =
                |past: &Leadership| past.committed.min(past.log.shared_length(&member.disk.log));
            member.committed <= self.leaderships.iter().map(committed).max().unwrap_or_default()
        };
        !self.record.mistook_entries && self.members.iter().all(has_true_commit_index)
    }

    fn keeps_database(&self) -> bool {
        let has_database = |member: Address| !self.members[member].disk.lacks_database;
        let has_copy = |past: &Leadership| {
            let mut intact = self.members.iter().filter(|member| !member.disk.lacks_database);
            intact.any(|member| member.disk.log.shared_length(&past.log) >= past.committed)
        };
        self.leaders().all(has_database)
            && (self.record.had_disk_fault || self.leaderships.iter().all(has_copy))
    }

    fn keeps_reference(&self) -> bool {
        self.record.had_disk_fault || self.members.iter().any(|member| !member.disk.has_diverged)
    }

    fn has_one_voter_per_directory(&self) -> bool {
        let are_distinct = |conf: Conf| {
            conf.voters.iter().all(|voter| !self.shares_directory(conf, voter, conf.voters))
        };
        self.moved.is_empty() || self.leaders().all(|leader| are_distinct(self.conf(leader)))
    }

    fn history_ids_name_entries(&self) -> bool {
        let members = self.members.iter().map(|member| (&member.disk.log, member.committed));
        let leaders = self.leaderships.iter().map(|past| (&past.log, past.committed));
        // A member serves an archiver under the ID in the last configuration of its log.
        let id_of = |log: &Log| log.last_conf().history.current;
        members.chain(leaders).filter(|(log, _)| id_of(log) != 0).all(|(log, committed)| {
            let mut same_id =
                self.leaderships.iter().filter(|past| past.history.current == id_of(log));
            same_id.all(|past| log.shared_length(&past.log) >= committed.min(past.committed))
        })
    }

    /// Returns the pairs of leaderships of one history, in the order of their terms.
    fn successions(&self) -> impl Iterator<Item = (&Leadership, &Leadership)> {
        let pairs = self.leaderships.iter().enumerate().flat_map(|(position, first)| {
            self.leaderships[position + 1..].iter().map(move |second| (first, second))
        });
        pairs.filter(|(first, second)| first.origin == second.origin).map(|(first, second)| {
            if first.term <= second.term { (first, second) } else { (second, first) }
        })
    }

    /// Returns the acknowledged writes that a member has. A write that a later leader has committed
    /// counts only together with the first entry of that leader (Raft thesis 3.6.2).
    pub(crate) fn acknowledged_writes_of(&self, member: Address) -> Writes {
        let log = &self.members[member].disk.log;
        let mut writes = 0;
        for leadership in &self.leaderships {
            let last = leadership.committed.min(log.shared_length(&leadership.log));
            if log.term_at(last) == Some(leadership.term) {
                writes |= log.writes_up_to(last);
            }
        }
        writes
    }

    /// Returns the origin of the new leadership `id`, and the writes that it must have inherited.
    ///
    /// A history begins with a forced configuration, or with a bootstrap after a disk fault. It
    /// inherits the writes of all its voters, whether or not the protocol has asked them.
    pub(crate) fn origin_of_leadership(
        &self,
        leader: Address,
        id: LeadershipId,
        candidacy: Candidacy,
    ) -> (Option<LeadershipId>, Writes) {
        let member = &self.members[leader];
        let is_forced = member.forced_voters().is_some();
        if let Some(last) = member.disk.log.0.last().filter(|_| !is_forced) {
            let predecessor = self.leadership(last.author);
            return (predecessor.origin, predecessor.inherited_writes);
        }

        let mut writes = candidacy.writes_of_voters;
        for voter in self.conf(leader).voters.minus(candidacy.votes).iter() {
            writes |= self.acknowledged_writes_of(voter);
        }
        ((is_forced || self.record.had_disk_fault).then_some(id), writes)
    }
}
