//! Puts the records of several members into one order. Clocks differ, so a cause can seem to come after its effect. Then the clock of the member
//! that tells the effect is behind, and all its records are moved.

use std::collections::BTreeMap;

use jraft_spi::PeerId;

use super::record::{Fact, Record};

/// Sorts the records, each cause before its effects.
pub(super) fn in_order(records: &[Record]) -> Vec<Record> {
    let mut records = records.to_vec();
    let members: BTreeMap<PeerId, u64> =
        records.iter().map(|record| (record.by.clone(), 0)).collect();
    // Each round may move one more member. Two that contradict each other would go on for ever.
    for _ in 0..members.len() {
        let moves = moves(&records);
        if moves.is_empty() {
            break;
        }
        for record in &mut records {
            record.at += moves.get(&record.by).copied().unwrap_or_default();
        }
    }
    records.sort_by_key(|record| record.at);
    records
}

/// By how much each member is behind.
fn moves(records: &[Record]) -> BTreeMap<PeerId, u64> {
    let mut causes = BTreeMap::new();
    for record in records {
        let key = match record.fact {
            Fact::Stands { term } => (&record.by, Act::Stands, term),
            Fact::Leads { term } => (&record.by, Act::Leads, term),
            _ => continue,
        };
        let first = causes.entry(key).or_insert(record.at);
        *first = record.at.min(*first);
    }
    let mut moves = BTreeMap::new();
    for effect in records {
        let cause = match &effect.fact {
            Fact::Votes { candidate, term } => (candidate, Act::Stands, *term),
            Fact::Follows { leader, term } => (leader, Act::Leads, *term),
            _ => continue,
        };
        let behind = causes.get(&cause).map_or(0, |cause| cause.saturating_sub(effect.at));
        if behind > 0 && behind > doubt(records, effect) {
            let most: &mut u64 = moves.entry(effect.by.clone()).or_default();
            *most = behind.max(*most);
        }
    }
    moves
}

/// What others react to.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Act {
    Stands,
    Leads,
}

/// A clock that jumped ahead moves all earlier records of its member back: by no more than its timers were late.
fn doubt(records: &[Record], record: &Record) -> u64 {
    let later = records.iter().filter(|later| later.by == record.by && later.at >= record.at);
    let late = |later: &Record| match later.fact {
        Fact::Late { by, .. } => by,
        _ => 0,
    };
    later.map(late).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::explain::support::record;

    #[test]
    fn a_vote_follows_its_request_and_a_follower_its_leader() {
        let decade = 10 * 365 * 24 * 3600 * 1000;
        let candidate = || "a:1".parse().unwrap();
        let records = [
            record("a:1", decade, Fact::Stands { term: 2 }),
            record("a:1", decade + 9, Fact::Leads { term: 2 }),
            record("b:1", 5, Fact::Votes { candidate: candidate(), term: 2 }),
            record("b:1", 10, Fact::Follows { leader: candidate(), term: 2 }),
            record("c:1", decade + 20, Fact::Follows { leader: candidate(), term: 2 }),
        ];
        let order: Vec<u64> = in_order(&records).iter().map(|record| record.at - decade).collect();
        assert_eq!(order, [0, 4, 9, 9, 20]);
    }

    #[test]
    fn a_clock_that_jumped_moves_nothing() {
        let leader = "a:1".parse().unwrap();
        let records = [
            record("a:1", 1000, Fact::Leads { term: 2 }),
            record("b:1", 300, Fact::Follows { leader, term: 2 }),
            record("b:1", 2000, Fact::Late { by: 900, suspended: false }),
        ];
        assert_eq!(in_order(&records)[0].at, 300);
    }
}
