//! Who led when, and what is known of the end: what each rule looks at.

use std::collections::BTreeMap;

use jraft_spi::{Cause, PeerId};

use super::record::{RecordKind, StepDown, Record};

/// So many milliseconds before the end of a leadership something may have caused it.
const CAUSE_WINDOW_MS: u64 = 10_000;
/// Timers that ran late by less mean nothing, in milliseconds.
const MIN_TIMER_DELAY_MS: u64 = 200;
/// A story with more facts is not read.
const MAX_EVIDENCE_RECORDS: usize = 16;

/// A leadership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LeaderTerm {
    pub(super) leader: PeerId,
    pub(super) term: u64,
    pub(super) since: u64,
}

/// All leaderships that are known, by term.
pub(super) fn known_terms(records: &[Record]) -> Vec<LeaderTerm> {
    let mut terms: BTreeMap<u64, LeaderTerm> = BTreeMap::new();
    for record in records {
        let (leader, term) = match &record.kind {
            RecordKind::BecameLeader { term } => (&record.by, *term),
            RecordKind::StartedFollowing { leader, term } | RecordKind::StoppedFollowing { leader, term, .. } => (leader, *term),
            _ => continue,
        };
        // The first one to say so knows it best.
        let leader_term = LeaderTerm { leader: leader.clone(), term, since: record.at };
        terms.entry(term).or_insert(leader_term);
    }
    terms.into_values().collect()
}

/// The end of a leadership.
pub(super) struct TermEnd<'a> {
    /// Of all members, in their order.
    pub(super) records: &'a [Record],
    pub(super) old: &'a LeaderTerm,
    pub(super) next: Option<&'a LeaderTerm>,
}

/// What a follower says of its last leader.
pub(super) struct FollowerView<'a> {
    pub(super) by: &'a PeerId,
    /// When it heard the leader last.
    pub(super) last_contact: u64,
    /// Why it follows it no longer.
    pub(super) cause: Cause,
}

impl<'a> TermEnd<'a> {
    /// What the leader itself says of the end.
    pub(super) fn step_down(&self) -> Option<(u64, &'a StepDown)> {
        self.leader_records().find_map(|record| match &record.kind {
            RecordKind::SteppedDown(step_down) if step_down.term == self.old.term => Some((record.at, step_down)),
            _ => None,
        })
    }

    /// The records of the leader.
    pub(super) fn leader_records(&self) -> impl Iterator<Item = &'a Record> {
        self.records_of(&self.old.leader)
    }

    /// The records of a member.
    pub(super) fn records_of(&self, member: &PeerId) -> impl Iterator<Item = &'a Record> {
        self.records.iter().filter(move |record| record.by == *member)
    }

    /// Why the leader has handed over, as it says itself or as its successor was told.
    pub(super) fn transfer_cause(&self) -> Option<Cause> {
        let self_reported = self.leader_records().filter_map(|record| match record.kind {
            RecordKind::TransferStarted { term, cause } if term == self.old.term => Some(Some(cause)),
            // Nobody took over.
            RecordKind::BecameLeader { term } if term == self.old.term => Some(None),
            _ => None,
        });
        self_reported.last().flatten().or_else(|| self.cause_from_timeout_now())
    }

    /// Who has asked the leader for what ended its leadership.
    pub(super) fn requested_by(&self, cause: Cause) -> Option<&'a str> {
        let until = self.ended_at();
        let mut requested = None;
        for record in self.leader_records().take_while(|record| record.at <= until) {
            match &record.kind {
                RecordKind::AdminRequest { by, ends } if *ends == Some(cause) => requested = Some((record.at, by)),
                // It leads anew, or nobody has taken over.
                RecordKind::BecameLeader { .. } => requested = None,
                _ => {}
            }
        }
        // New members may need long to catch up before an old one goes. Nothing else takes so long.
        let is_recent = |at: u64| cause == Cause::Removed || at + CAUSE_WINDOW_MS >= until;
        requested.filter(|(at, _)| is_recent(*at)).map(|(_, by)| by.as_str())
    }

    /// A member stood for election right after the leader had asked it to, and told it why. Perhaps another one has won then.
    fn cause_from_timeout_now(&self) -> Option<Cause> {
        let newest = self.next.map_or(u64::MAX, |next| next.term);
        let mut requested = BTreeMap::new();
        for record in self.records {
            match &record.kind {
                RecordKind::TimeoutNowReceived { leader, cause } if *leader == self.old.leader => {
                    requested.insert(&record.by, *cause);
                }
                RecordKind::Campaigned { term } => {
                    let cause = requested.remove(&record.by);
                    if *term > self.old.term && *term <= newest && cause.is_some() {
                        return cause;
                    }
                }
                _ => {}
            }
        }
        None
    }

    /// What its followers say.
    pub(super) fn follower_views(&self) -> impl Iterator<Item = FollowerView<'a>> {
        let old = self.old;
        self.records.iter().filter_map(move |record| match &record.kind {
            RecordKind::StoppedFollowing { leader, term, last_contact_ms, cause }
                if *leader == old.leader && *term == old.term =>
            {
                let last_contact = record.at.saturating_sub(*last_contact_ms);
                Some(FollowerView { by: &record.by, last_contact, cause: *cause })
            }
            _ => None,
        })
    }

    /// When the leadership ended, as far as that is known.
    pub(super) fn ended_at(&self) -> u64 {
        let last_contact = self.follower_views().map(|follower| follower.last_contact).max();
        let next = self.next.map_or(self.old.since, |next| next.since);
        self.step_down().map(|(at, _)| at).or(last_contact).unwrap_or(next)
    }

    /// Until when it led for the others. One that stood still falls when it goes on, and another one may lead then.
    pub(super) fn effective_end(&self) -> u64 {
        let until = self.ended_at();
        let Some(next) = self.next.filter(|next| next.since < until) else { return until };
        let last_contact = self.follower_views().map(|follower| follower.last_contact);
        last_contact.filter(|last_contact| *last_contact < next.since).max().unwrap_or(next.since)
    }

    /// Whether the leader leads no longer, as far as is known.
    pub(super) fn has_ended(&self) -> bool {
        if self.next.is_some() || self.step_down().is_some() {
            return true;
        }
        let leads = RecordKind::BecameLeader { term: self.old.term };
        if self.leader_records().any(|record| record.kind == leads) {
            return false;
        }
        // One that has lost it may follow it again.
        let mut followers = BTreeMap::new();
        for record in self.records {
            match &record.kind {
                RecordKind::StartedFollowing { term, .. } if *term == self.old.term => {
                    followers.insert(&record.by, true);
                }
                RecordKind::StoppedFollowing { term, .. } if *term == self.old.term => {
                    followers.insert(&record.by, false);
                }
                _ => {}
            }
        }
        !followers.values().any(|follows| *follows)
    }

    /// What a person wants to see of it: the last things that have to do with leaders, from some time before the end until another member leads.
    pub(super) fn evidence(&self, end: u64) -> Vec<Record> {
        let until = self.next.map_or(u64::MAX, |next| next.since.max(end));
        let window = end.saturating_sub(CAUSE_WINDOW_MS)..=until;
        let is_relevant = |record: &&Record| {
            let is_new = |term: u64| term > self.old.term;
            window.contains(&record.at)
                && match &record.kind {
                    RecordKind::Other | RecordKind::Started | RecordKind::VoteRejected { .. } => false,
                    RecordKind::TimersLate { delay_ms, .. } => *delay_ms >= MIN_TIMER_DELAY_MS,
                    // While nobody leads, that is a story of its own.
                    RecordKind::NoLeader { .. } => self.next.is_some(),
                    // The last one tells under which load it fell.
                    RecordKind::LoadSample => record.by == self.old.leader && record.at <= end,
                    // Others only follow those that have noticed it.
                    RecordKind::StoppedFollowing { cause, .. } => {
                        matches!(cause, Cause::Unresponsive | Cause::Killed)
                    }
                    RecordKind::StartedFollowing { term, .. }
                    | RecordKind::BecameLeader { term }
                    | RecordKind::Campaigned { term }
                    | RecordKind::VoteGranted { term, .. } => is_new(*term),
                    _ => true,
                }
        };
        let mut facts: Vec<Record> = self.records.iter().filter(is_relevant).cloned().collect();
        facts.drain(..facts.len().saturating_sub(MAX_EVIDENCE_RECORDS));
        facts
    }

    /// Whether the process of a member ran from `from` to `to`, as it says itself.
    pub(super) fn was_running(&self, member: &PeerId, from: u64, to: u64) -> bool {
        let is_interruption = |record: &Record| match record.kind {
            RecordKind::Started => (from..=to).contains(&record.at),
            RecordKind::TimersLate { delay_ms, .. } => {
                let stall = record.at.saturating_sub(delay_ms).max(from)..record.at.min(to);
                2 * stall.end.saturating_sub(stall.start) > to - from
            }
            _ => false,
        };
        let has_records = self.records_of(member).any(|record| record.at <= to);
        has_records && !self.records_of(member).any(is_interruption)
    }
}
