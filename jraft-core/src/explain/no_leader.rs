//! Why nobody leads a group, as its members say while they look for a leader.

use std::collections::BTreeMap;

use jraft_spi::Cause;

use super::leader_terms::{TermEnd, known_terms};
use super::record::{RecordKind, Record};
use super::text::Date;
use super::{Diagnosis, order};

/// Tells why nobody leads the group now. Nothing if somebody does, or if the members have looked for a leader for less than three election
/// timeouts. Take the records as for [`explain`](super::explain), from as many members as possible.
pub fn explain_no_leader(records: &[Record]) -> Option<Diagnosis> {
    let records = order::causal_order(records);
    let terms = known_terms(&records);
    let last = terms.last().map(|old| TermEnd { records: &records, old, next: None });
    if last.as_ref().is_some_and(|last| !last.has_ended()) {
        return None;
    }
    let end = last.map(|last| last.ended_at());
    let mut reported = BTreeMap::new();
    for record in records.iter().filter(|record| record.at >= end.unwrap_or_default()) {
        match record.kind {
            RecordKind::NoLeader { code } => {
                reported.insert(&record.by, (rank(code), code, record));
            }
            // It may be well since.
            RecordKind::Started => {
                reported.remove(&record.by);
            }
            _ => {}
        }
    }
    // A member that starts may have changed what others said before.
    let starts = records.iter().filter(|record| record.kind == RecordKind::Started);
    let newest_start = starts.map(|record| record.at).max().unwrap_or_default();
    if reported.values().any(|(.., record)| record.at >= newest_start) {
        reported.retain(|_, (.., record)| record.at >= newest_start);
    }
    let (_, code, record) = *reported.values().min_by_key(|(rank, ..)| rank)?;
    let since = end.map_or_else(String::new, |end| format!(" since {}", Date(end)));
    let text = format!("Nobody leads{since}: {}.", describe(code, record));
    let facts = reported.values().map(|(.., record)| (*record).clone()).collect();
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

fn describe(code: Cause, record: &Record) -> String {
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
