//! Why nobody leads a group, as its members say while they look for a leader.

use std::collections::BTreeMap;

use jraft_spi::Cause;

use super::leader_terms::{Case, reigns};
use super::record::{Fact, Record};
use super::text::Date;
use super::{Diagnosis, order};

/// Tells why nobody leads the group now. Nothing if somebody does, or if the members have looked for a leader for less than three election
/// timeouts. Take the records as for [`explain`](super::explain), from as many members as possible.
pub fn explain_no_leader(records: &[Record]) -> Option<Diagnosis> {
    let records = order::in_order(records);
    let reigns = reigns(&records);
    let last = reigns.last().map(|old| Case { records: &records, old, next: None });
    if last.as_ref().is_some_and(|last| !last.has_ended()) {
        return None;
    }
    let end = last.map(|last| last.until());
    let mut told = BTreeMap::new();
    for record in records.iter().filter(|record| record.at >= end.unwrap_or_default()) {
        match record.fact {
            Fact::NoLeader { code } => {
                told.insert(&record.by, (rank(code), code, record));
            }
            // It may be well since.
            Fact::Begins => {
                told.remove(&record.by);
            }
            _ => {}
        }
    }
    // A member that starts may have changed what others said before.
    let starts = records.iter().filter(|record| record.fact == Fact::Begins);
    let newest_start = starts.map(|record| record.at).max().unwrap_or_default();
    if told.values().any(|(.., record)| record.at >= newest_start) {
        told.retain(|_, (.., record)| record.at >= newest_start);
    }
    let (_, code, record) = *told.values().min_by_key(|(rank, ..)| rank)?;
    let since = end.map_or_else(String::new, |end| format!(" since {}", Date(end)));
    let text = format!("Nobody leads{since}: {}.", sentence(code, record));
    let facts = told.values().map(|(.., record)| (*record).clone()).collect();
    Some(Diagnosis { at: end.unwrap_or(record.at), code, text, facts })
}

/// Members see different things. What one says of itself comes first, then what a person can do most about.
fn rank(code: Cause) -> usize {
    const ORDER: [Cause; 8] = [
        Cause::DiskHung,
        Cause::DiskFull,
        Cause::NoQuorum,
        Cause::DataLoss,
        Cause::StateMachineFailed,
        Cause::StaleLog,
        Cause::WaitingForLease,
        Cause::SplitVote,
    ];
    ORDER.iter().position(|known| *known == code).unwrap_or(ORDER.len())
}

fn sentence(code: Cause, record: &Record) -> String {
    let by = &record.by;
    match code {
        Cause::DiskHung => format!("{by} cannot stand for election, since its disk hangs"),
        Cause::DiskFull => format!("{by} cannot stand for election, since its disk is full"),
        Cause::NoQuorum => format!("too few voters answer {by}"),
        Cause::DataLoss => "a voter that is needed has lost its data".to_owned(),
        Cause::StateMachineFailed => format!("the state machine of {by} has halted"),
        Cause::StaleLog => format!(
            "{by} lacks entries that other voters have, and these do not stand for election"
        ),
        Cause::WaitingForLease => {
            "voters have just started, or have granted a lease to a leader, and wait until it ends"
                .to_owned()
        }
        Cause::SplitVote => "candidates take votes from each other".to_owned(),
        _ => format!("{by} says why"),
    }
}
