//! Reconstructs the leader of each term and gathers the evidence on how its leadership ended.
//!
//! The input is the members' records of recent events. In a record, `by` is the member that
//! recorded the event, and `at` is its time. All timestamps are in milliseconds since the Unix
//! epoch.

use std::collections::BTreeMap;

use jraft_spi::{Cause, PeerId};

use super::record::{Record, RecordKind, StepDown};

/// Maximum time between an event and a loss of leadership that it may have caused.
const CAUSE_WINDOW_MS: u64 = 10_000;
/// A timer that fired late is shown as evidence only if it was at least this late.
const MIN_TIMER_DELAY_MS: u64 = 200;
/// Maximum number of records in a diagnosis, to keep it readable.
const MAX_EVIDENCE_RECORDS: usize = 16;

/// A term and its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LeaderTerm {
    pub(super) leader: PeerId,
    pub(super) term: u64,
    /// When the leader was elected, in milliseconds since the Unix epoch.
    pub(super) started_at: u64,
}

/// Returns all terms that have a known leader, in ascending order. `records` must be in causal
/// order.
pub(super) fn known_terms(records: &[Record]) -> Vec<LeaderTerm> {
    let mut terms: BTreeMap<u64, LeaderTerm> = BTreeMap::new();
    for record in records {
        let (leader, term) = match &record.kind {
            RecordKind::BecameLeader { term } => (&record.by, *term),
            RecordKind::StartedFollowing { leader, term }
            | RecordKind::StoppedFollowing { leader, term, .. } => (leader, *term),
            _ => continue,
        };
        // Keep the term's earliest record, whose time is the best estimate of the election time.
        let leader_term = LeaderTerm { leader: leader.clone(), term, started_at: record.at };
        terms.entry(term).or_insert(leader_term);
    }
    terms.into_values().collect()
}

/// One loss of leadership. This is the input of the rules that diagnose its cause.
pub(super) struct TermEnd<'a> {
    /// The records of all members, in causal order.
    pub(super) records: &'a [Record],
    /// The term whose leader lost leadership.
    pub(super) old_term: &'a LeaderTerm,
    /// The next term that has a known leader.
    pub(super) next_term: Option<&'a LeaderTerm>,
}

/// A follower's record of losing its leader.
pub(super) struct FollowerView<'a> {
    pub(super) member: &'a PeerId,
    /// When the follower last received a message from the leader.
    pub(super) last_contact: u64,
    /// Why the follower stopped following.
    pub(super) cause: Cause,
}

impl<'a> TermEnd<'a> {
    /// Returns the time and details of the leader's own step-down record.
    pub(super) fn step_down_record(&self) -> Option<(u64, &'a StepDown)> {
        self.leader_records().find_map(|record| match &record.kind {
            RecordKind::SteppedDown(step_down) if step_down.term == self.old_term.term => {
                Some((record.at, step_down))
            }
            _ => None,
        })
    }

    pub(super) fn leader_records(&self) -> impl Iterator<Item = &'a Record> {
        self.member_records(&self.old_term.leader)
    }

    pub(super) fn member_records(&self, member: &PeerId) -> impl Iterator<Item = &'a Record> {
        self.records.iter().filter(move |record| record.by == *member)
    }

    /// Returns the cause of a leadership transfer, as recorded by the leader or by its successor.
    pub(super) fn transfer_cause(&self) -> Option<Cause> {
        let mut recorded_by_leader = None;
        for record in self.leader_records() {
            match record.kind {
                RecordKind::TransferStarted { term, cause } if term == self.old_term.term => {
                    recorded_by_leader = Some(cause);
                }
                // Becoming leader again in the same term means that the transfer failed.
                RecordKind::BecameLeader { term } if term == self.old_term.term => {
                    recorded_by_leader = None;
                }
                _ => {}
            }
        }
        recorded_by_leader.or_else(|| self.cause_from_timeout_now())
    }

    /// Returns who sent the admin request, if any, that made the leader step down with `cause`.
    pub(super) fn admin_requester(&self, cause: Cause) -> Option<&'a str> {
        let end_time = self.ended_at();
        let mut request: Option<(u64, &'a String)> = None;
        for record in self.leader_records().take_while(|record| record.at <= end_time) {
            match &record.kind {
                RecordKind::AdminRequest { caller, step_down_cause }
                    if *step_down_cause == Some(cause) =>
                {
                    request = Some((record.at, caller))
                }
                // The leader was elected again, or resumed after a failed transfer.
                RecordKind::BecameLeader { .. } => request = None,
                _ => {}
            }
        }
        let (requested_at, caller) = request?;
        // A request that removes the leader may be arbitrarily old, because the configuration
        // change first waits for any new members to catch up.
        let is_recent = cause == Cause::Removed || requested_at + CAUSE_WINDOW_MS >= end_time;
        is_recent.then_some(caller.as_str())
    }

    /// Returns the transfer cause from the old leader's TimeoutNow request, if that request made a
    /// member campaign. The member need not have won the election.
    fn cause_from_timeout_now(&self) -> Option<Cause> {
        let max_term = self.next_term.map_or(u64::MAX, |next| next.term);
        let mut pending_causes = BTreeMap::new();
        for record in self.records {
            match &record.kind {
                RecordKind::TimeoutNowReceived { leader, cause }
                    if *leader == self.old_term.leader =>
                {
                    pending_causes.insert(&record.by, *cause);
                }
                RecordKind::Campaigned { term } => {
                    let cause = pending_causes.remove(&record.by);
                    if *term > self.old_term.term && *term <= max_term && cause.is_some() {
                        return cause;
                    }
                }
                _ => {}
            }
        }
        None
    }

    /// Returns the records of followers that stopped following the leader.
    pub(super) fn follower_views(&self) -> impl Iterator<Item = FollowerView<'a>> {
        let old = self.old_term;
        self.records.iter().filter_map(move |record| match &record.kind {
            RecordKind::StoppedFollowing { leader, term, last_contact_ms, cause }
                if *leader == old.leader && *term == old.term =>
            {
                // `last_contact_ms` is the time since the last contact, not a timestamp.
                let last_contact = record.at.saturating_sub(*last_contact_ms);
                Some(FollowerView { member: &record.by, last_contact, cause: *cause })
            }
            _ => None,
        })
    }

    /// Returns the best estimate of when the leadership ended.
    pub(super) fn ended_at(&self) -> u64 {
        let last_contact = self.follower_views().map(|follower| follower.last_contact).max();
        let next = self.next_term.map_or(self.old_term.started_at, |next| next.started_at);
        self.step_down_record().map(|(time, _)| time).or(last_contact).unwrap_or(next)
    }

    /// Returns when the leadership ended from the followers' point of view. A paused leader steps
    /// down only when it resumes, possibly after a successor was elected.
    pub(super) fn ended_at_for_followers(&self) -> u64 {
        let end_time = self.ended_at();
        let Some(next) = self.next_term.filter(|next| next.started_at < end_time) else {
            return end_time;
        };
        let last_contact = self.follower_views().map(|follower| follower.last_contact);
        last_contact
            .filter(|last_contact| *last_contact < next.started_at)
            .max()
            .unwrap_or(next.started_at)
    }

    /// Returns whether the records show that the leadership has ended.
    pub(super) fn has_ended(&self) -> bool {
        if self.next_term.is_some() || self.step_down_record().is_some() {
            return true;
        }
        // If the leader's own record of its election is available, a step-down record would be
        // available too. There is none, so the leadership has not ended.
        let became_leader = RecordKind::BecameLeader { term: self.old_term.term };
        if self.leader_records().any(|record| record.kind == became_leader) {
            return false;
        }
        // A follower that lost the leader may follow it again, so only its last record counts.
        let mut followers = BTreeMap::new();
        for record in self.records {
            match &record.kind {
                RecordKind::StartedFollowing { term, .. } if *term == self.old_term.term => {
                    followers.insert(&record.by, true);
                }
                RecordKind::StoppedFollowing { term, .. } if *term == self.old_term.term => {
                    followers.insert(&record.by, false);
                }
                _ => {}
            }
        }
        !followers.values().any(|is_following| *is_following)
    }

    /// Returns the records that are relevant to the leader change, from `CAUSE_WINDOW_MS` before
    /// `end` to the election of the next leader. Keeps only the last `MAX_EVIDENCE_RECORDS`.
    pub(super) fn evidence(&self, end: u64) -> Vec<Record> {
        let window_end = self.next_term.map_or(u64::MAX, |next| next.started_at.max(end));
        let window = end.saturating_sub(CAUSE_WINDOW_MS)..=window_end;
        let is_evidence =
            |record: &&Record| window.contains(&record.at) && self.is_relevant(record, end);
        let mut evidence: Vec<Record> = self.records.iter().filter(is_evidence).cloned().collect();
        evidence.drain(..evidence.len().saturating_sub(MAX_EVIDENCE_RECORDS));
        evidence
    }

    /// Returns whether `record` helps to explain why the leadership ended at `end`.
    fn is_relevant(&self, record: &Record, end: u64) -> bool {
        match &record.kind {
            RecordKind::Other | RecordKind::Started | RecordKind::VoteRejected { .. } => false,
            RecordKind::TimersLate { delay_ms, .. } => *delay_ms >= MIN_TIMER_DELAY_MS,
            // If no successor has been elected, `explain_no_leader` reports these records instead.
            RecordKind::NoLeader { .. } => self.next_term.is_some(),
            // Shows the leader's load shortly before it stepped down.
            RecordKind::LoadSample => record.by == self.old_term.leader && record.at <= end,
            // A follower that stops following for any other cause is only reacting to an election
            // that has already started.
            RecordKind::StoppedFollowing { cause, .. } => {
                matches!(cause, Cause::Unresponsive | Cause::Killed)
            }
            RecordKind::StartedFollowing { term, .. }
            | RecordKind::BecameLeader { term }
            | RecordKind::Campaigned { term }
            | RecordKind::VoteGranted { term, .. } => *term > self.old_term.term,
            _ => true,
        }
    }

    /// Returns whether the records of `member` show that its process ran from `start` to `end`: it
    /// did not restart, and was not paused.
    pub(super) fn was_running(&self, member: &PeerId, start: u64, end: u64) -> bool {
        let is_restart = |record: &Record| {
            record.kind == RecordKind::Started && (start..=end).contains(&record.at)
        };
        self.member_records(member).any(|record| record.at <= end)
            && !self.member_records(member).any(is_restart)
            && !self.was_paused(member, start, end)
    }

    /// Returns whether a pause of `member`, detected by timers that fired late, covered more than
    /// half of the interval from `start` to `end`.
    pub(super) fn was_paused(&self, member: &PeerId, start: u64, end: u64) -> bool {
        self.member_records(member).any(|record| {
            let RecordKind::TimersLate { delay_ms, .. } = record.kind else { return false };
            let pause = record.at.saturating_sub(delay_ms).max(start)..record.at.min(end);
            2 * pause.end.saturating_sub(pause.start) > end - start
        })
    }
}
