//! Who led when, and what is known of the end: what each rule looks at.

use std::collections::BTreeMap;

use jraft_spi::{Cause, PeerId};

use super::record::{Fact, Fall, Record};

/// So many milliseconds before the end of a leadership something may have caused it.
const BEFORE: u64 = 10_000;
/// Timers that ran late by less mean nothing, in milliseconds.
const LONG: u64 = 200;
/// A story with more facts is not read.
const MOST_FACTS: usize = 16;

/// A leadership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Reign {
    pub(super) leader: PeerId,
    pub(super) term: u64,
    pub(super) since: u64,
}

/// All leaderships that are known, by term.
pub(super) fn reigns(records: &[Record]) -> Vec<Reign> {
    let mut reigns: BTreeMap<u64, Reign> = BTreeMap::new();
    for record in records {
        let (leader, term) = match &record.fact {
            Fact::Leads { term } => (&record.by, *term),
            Fact::Follows { leader, term } | Fact::Leaves { leader, term, .. } => (leader, *term),
            _ => continue,
        };
        // The first one to say so knows it best.
        let reign = Reign { leader: leader.clone(), term, since: record.at };
        reigns.entry(term).or_insert(reign);
    }
    reigns.into_values().collect()
}

/// The end of a leadership.
pub(super) struct Case<'a> {
    /// Of all members, in their order.
    pub(super) records: &'a [Record],
    pub(super) old: &'a Reign,
    pub(super) next: Option<&'a Reign>,
}

/// What a follower says of its last leader.
pub(super) struct Witness<'a> {
    pub(super) by: &'a PeerId,
    /// When it heard the leader last.
    pub(super) heard: u64,
    /// Why it follows it no longer.
    pub(super) cause: Cause,
}

impl<'a> Case<'a> {
    /// What the leader itself says of the end.
    pub(super) fn fall(&self) -> Option<(u64, &'a Fall)> {
        self.own().find_map(|record| match &record.fact {
            Fact::Falls(fall) if fall.term == self.old.term => Some((record.at, fall)),
            _ => None,
        })
    }

    /// The records of the leader.
    pub(super) fn own(&self) -> impl Iterator<Item = &'a Record> {
        self.of(&self.old.leader)
    }

    /// The records of a member.
    pub(super) fn of(&self, member: &PeerId) -> impl Iterator<Item = &'a Record> {
        self.records.iter().filter(move |record| record.by == *member)
    }

    /// Why the leader has handed over, as it says itself or as its successor was told.
    pub(super) fn handed_over(&self) -> Option<Cause> {
        let own = self.own().filter_map(|record| match record.fact {
            Fact::HandsOver { term, cause } if term == self.old.term => Some(Some(cause)),
            // Nobody took over.
            Fact::Leads { term } if term == self.old.term => Some(None),
            _ => None,
        });
        own.last().flatten().or_else(|| self.successor_was_told())
    }

    /// Who has asked the leader for what ended its leadership.
    pub(super) fn asked_by(&self, cause: Cause) -> Option<&'a str> {
        let until = self.until();
        let mut asked = None;
        for record in self.own().take_while(|record| record.at <= until) {
            match &record.fact {
                Fact::Asked { by, ends } if *ends == Some(cause) => asked = Some((record.at, by)),
                // It leads anew, or nobody has taken over.
                Fact::Leads { .. } => asked = None,
                _ => {}
            }
        }
        // New members may need long to catch up before an old one goes. Nothing else takes so long.
        let is_recent = |at: u64| cause == Cause::Removed || at + BEFORE >= until;
        asked.filter(|(at, _)| is_recent(*at)).map(|(_, by)| by.as_str())
    }

    /// A member stood for election right after the leader had asked it to, and told it why. Perhaps another one has won then.
    fn successor_was_told(&self) -> Option<Cause> {
        let newest = self.next.map_or(u64::MAX, |next| next.term);
        let mut asked = BTreeMap::new();
        for record in self.records {
            match &record.fact {
                Fact::AskedToLead { leader, cause } if *leader == self.old.leader => {
                    asked.insert(&record.by, *cause);
                }
                Fact::Stands { term } => {
                    let cause = asked.remove(&record.by);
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
    pub(super) fn witnesses(&self) -> impl Iterator<Item = Witness<'a>> {
        let old = self.old;
        self.records.iter().filter_map(move |record| match &record.fact {
            Fact::Leaves { leader, term, silent, cause }
                if *leader == old.leader && *term == old.term =>
            {
                let heard = record.at.saturating_sub(*silent);
                Some(Witness { by: &record.by, heard, cause: *cause })
            }
            _ => None,
        })
    }

    /// When the leadership ended, as far as that is known.
    pub(super) fn until(&self) -> u64 {
        let heard = self.witnesses().map(|witness| witness.heard).max();
        let next = self.next.map_or(self.old.since, |next| next.since);
        self.fall().map(|(at, _)| at).or(heard).unwrap_or(next)
    }

    /// Until when it led for the others. One that stood still falls when it goes on, and another one may lead then.
    pub(super) fn last_word(&self) -> u64 {
        let until = self.until();
        let Some(next) = self.next.filter(|next| next.since < until) else { return until };
        let heard = self.witnesses().map(|witness| witness.heard);
        heard.filter(|heard| *heard < next.since).max().unwrap_or(next.since)
    }

    /// Whether the leader leads no longer, as far as is known.
    pub(super) fn has_ended(&self) -> bool {
        if self.next.is_some() || self.fall().is_some() {
            return true;
        }
        let leads = Fact::Leads { term: self.old.term };
        if self.own().any(|record| record.fact == leads) {
            return false;
        }
        // One that has lost it may follow it again.
        let mut followers = BTreeMap::new();
        for record in self.records {
            match &record.fact {
                Fact::Follows { term, .. } if *term == self.old.term => {
                    followers.insert(&record.by, true);
                }
                Fact::Leaves { term, .. } if *term == self.old.term => {
                    followers.insert(&record.by, false);
                }
                _ => {}
            }
        }
        !followers.values().any(|follows| *follows)
    }

    /// What a person wants to see of it: the last things that have to do with leaders, from some time before the end until another member leads.
    pub(super) fn facts(&self, end: u64) -> Vec<Record> {
        let until = self.next.map_or(u64::MAX, |next| next.since.max(end));
        let window = end.saturating_sub(BEFORE)..=until;
        let matters = |record: &&Record| {
            let is_new = |term: u64| term > self.old.term;
            window.contains(&record.at)
                && match &record.fact {
                    Fact::Other | Fact::Begins | Fact::Refuses { .. } => false,
                    Fact::Late { by, .. } => *by >= LONG,
                    // While nobody leads, that is a story of its own.
                    Fact::NoLeader { .. } => self.next.is_some(),
                    // The last one tells under which load it fell.
                    Fact::LoadSampler => record.by == self.old.leader && record.at <= end,
                    // Others only follow those that have noticed it.
                    Fact::Leaves { cause, .. } => {
                        matches!(cause, Cause::Unresponsive | Cause::Killed)
                    }
                    Fact::Follows { term, .. }
                    | Fact::Leads { term }
                    | Fact::Stands { term }
                    | Fact::Votes { term, .. } => is_new(*term),
                    _ => true,
                }
        };
        let mut facts: Vec<Record> = self.records.iter().filter(matters).cloned().collect();
        facts.drain(..facts.len().saturating_sub(MOST_FACTS));
        facts
    }

    /// Whether the process of a member ran from `from` to `to`, as it says itself.
    pub(super) fn lived(&self, member: &PeerId, from: u64, to: u64) -> bool {
        let is_break = |record: &Record| match record.fact {
            Fact::Begins => (from..=to).contains(&record.at),
            Fact::Late { by, .. } => {
                let stood = record.at.saturating_sub(by).max(from)..record.at.min(to);
                2 * stood.end.saturating_sub(stood.start) > to - from
            }
            _ => false,
        };
        let remembers = self.of(member).any(|record| record.at <= to);
        remembers && !self.of(member).any(is_break)
    }
}
