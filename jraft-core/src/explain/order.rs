//! Merges the event histories of several members into causal order. A [`Record`] is one event, with
//! its timestamp (`at`) and the member that recorded it (`by`).
//!
//! With clock skew, an effect can have an earlier timestamp than its cause. In that case the clock
//! of the member that recorded the effect is behind, so all of that member's records are shifted
//! forward.

use std::collections::{BTreeMap, BTreeSet};

use jraft_spi::PeerId;

use super::record::{Record, RecordKind};

/// Returns the records sorted by time, with timestamps shifted so that causes precede effects.
pub(super) fn causal_order(records: &[Record]) -> Vec<Record> {
    let mut records = records.to_vec();
    let members: BTreeSet<PeerId> = records.iter().map(|record| record.by.clone()).collect();
    // Shifting one member's records can require shifting another's in the next round. The number of
    // rounds is limited, because the shifts would never converge if the records contradict each
    // other.
    for _ in 0..members.len() {
        let shifts = clock_shifts(&records);
        if shifts.is_empty() {
            break;
        }
        for record in &mut records {
            record.at += shifts.get(&record.by).copied().unwrap_or_default();
        }
    }
    records.sort_by_key(|record| record.at);
    records
}

/// Returns how many milliseconds each member's records must be shifted forward.
fn clock_shifts(records: &[Record]) -> BTreeMap<PeerId, u64> {
    let mut causes = BTreeMap::new();
    for record in records {
        let key = match record.kind {
            RecordKind::Campaigned { term } => (&record.by, CausalEvent::Campaign, term),
            RecordKind::BecameLeader { term } => (&record.by, CausalEvent::BecomeLeader, term),
            _ => continue,
        };
        let earliest_time = causes.entry(key).or_insert(record.at);
        *earliest_time = record.at.min(*earliest_time);
    }

    let mut shifts = BTreeMap::new();
    for effect in records {
        let cause = match &effect.kind {
            RecordKind::VoteGranted { candidate, term } => {
                (candidate, CausalEvent::Campaign, *term)
            }
            RecordKind::StartedFollowing { leader, term } => {
                (leader, CausalEvent::BecomeLeader, *term)
            }
            _ => continue,
        };
        let skew = causes.get(&cause).map_or(0, |cause| cause.saturating_sub(effect.at));
        if skew > 0 && skew > clock_uncertainty(records, effect) {
            let max_skew: &mut u64 = shifts.entry(effect.by.clone()).or_default();
            *max_skew = skew.max(*max_skew);
        }
    }
    shifts
}

/// An event that causes records on other members.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum CausalEvent {
    Campaign,
    BecomeLeader,
}

/// Returns the possible error of a record's timestamp, in milliseconds.
///
/// A member computes a timestamp by subtracting the record's age from the current time. If the
/// clock that measures the age jumps forward, the records from before the jump get timestamps that
/// are too early. Each jump is recorded as a timer delay (`TimersLate`), so the sum of the delays
/// after the record bounds the error.
fn clock_uncertainty(records: &[Record], record: &Record) -> u64 {
    let later_records =
        records.iter().filter(|other| other.by == record.by && other.at >= record.at);
    let timer_delay = |other: &Record| match other.kind {
        RecordKind::TimersLate { delay_ms, .. } => delay_ms,
        _ => 0,
    };
    later_records.map(timer_delay).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::explain::support::record;

    #[test]
    fn orders_causes_before_effects() {
        let decade = 10 * 365 * 24 * 3600 * 1000;
        let candidate = || "a:1".parse().unwrap();
        let records = [
            record("a:1", decade, RecordKind::Campaigned { term: 2 }),
            record("a:1", decade + 9, RecordKind::BecameLeader { term: 2 }),
            record("b:1", 5, RecordKind::VoteGranted { candidate: candidate(), term: 2 }),
            record("b:1", 10, RecordKind::StartedFollowing { leader: candidate(), term: 2 }),
            record(
                "c:1",
                decade + 20,
                RecordKind::StartedFollowing { leader: candidate(), term: 2 },
            ),
        ];
        let order: Vec<u64> =
            causal_order(&records).iter().map(|record| record.at - decade).collect();
        assert_eq!(order, [0, 4, 9, 9, 20]);
    }

    #[test]
    fn clock_jump_does_not_shift_records() {
        let leader = "a:1".parse().unwrap();
        let records = [
            record("a:1", 1000, RecordKind::BecameLeader { term: 2 }),
            record("b:1", 300, RecordKind::StartedFollowing { leader, term: 2 }),
            record("b:1", 2000, RecordKind::TimersLate { delay_ms: 900, suspended: false }),
        ];
        assert_eq!(causal_order(&records)[0].at, 300);
    }
}
