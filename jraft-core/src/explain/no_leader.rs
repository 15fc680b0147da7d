//! Diagnoses why a group has no leader. While elections keep failing, each member records the cause
//! that it observes; this module selects one of those causes.

use std::collections::BTreeMap;

use jraft_spi::{Cause, PeerId};

use super::leader_terms::{TermEnd, known_terms};
use super::record::{Record, RecordKind};
use super::text::DateTime;
use super::{Diagnosis, order};

/// The cause that one member has recorded.
#[derive(Clone, Copy)]
struct Report<'a> {
    cause: Cause,
    record: &'a Record,
}

/// Returns why the group currently has no leader.
///
/// Returns `None` if the group has a leader, or if no member has recorded a cause yet. A member
/// records one after three election timeouts without a leader. Records from more members give a
/// more precise diagnosis; see [`explain`](super::explain).
pub fn explain_no_leader(records: &[Record]) -> Option<Diagnosis> {
    let records = order::causal_order(records);
    let terms = known_terms(&records);
    let last_leadership =
        terms.last().map(|old_term| TermEnd { records: &records, old_term, next_term: None });
    if last_leadership.as_ref().is_some_and(|leadership| !leadership.has_ended()) {
        return None;
    }
    let leaderless_since = last_leadership.map(|leadership| leadership.ended_at());

    // Keep the latest report of each member.
    let mut reports: BTreeMap<&PeerId, Report<'_>> = BTreeMap::new();
    for record in records.iter().filter(|record| record.at >= leaderless_since.unwrap_or_default())
    {
        match record.kind {
            RecordKind::NoLeader { code: cause } => {
                reports.insert(&record.by, Report { cause, record });
            }
            // The member restarted, which may have fixed the problem that it reported.
            RecordKind::Started => {
                reports.remove(&record.by);
            }
            _ => {}
        }
    }
    // When a member starts, the reports of the other members may become outdated, for example
    // because a quorum is now reachable. Prefer the reports made after the latest start.
    let starts = records.iter().filter(|record| record.kind == RecordKind::Started);
    let newest_start = starts.map(|record| record.at).max().unwrap_or_default();
    if reports.values().any(|report| report.record.at >= newest_start) {
        reports.retain(|_, report| report.record.at >= newest_start);
    }

    let Report { cause, record } = *reports.values().min_by_key(|report| rank(report.cause))?;
    let since_text =
        leaderless_since.map_or_else(String::new, |at| format!(" since {}", DateTime(at)));
    let text = format!("No leader{since_text}: {}.", describe(cause, record));
    let facts = reports.values().map(|report| report.record.clone()).collect();
    Some(Diagnosis {
        at: leaderless_since.unwrap_or(record.at),
        code: cause,
        old_leader: None,
        text,
        facts,
    })
}

/// Returns the precedence of a cause when members report different ones; lower values come first.
/// Local disk failures have the highest precedence, then the causes that an operator can best act
/// on.
fn rank(cause: Cause) -> usize {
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
    ORDER.iter().position(|listed| *listed == cause).unwrap_or(ORDER.len())
}

fn describe(cause: Cause, record: &Record) -> String {
    let member = &record.by;
    match cause {
        Cause::DiskHung => format!("{member} cannot campaign because its disk is stalled"),
        Cause::DiskFull => format!("{member} cannot campaign because its disk is full"),
        Cause::NoQuorum => format!("{member} cannot reach a quorum"),
        Cause::DataLoss => "a voter that the quorum needs has lost its data".to_owned(),
        Cause::StateMachineFailed => format!("the state machine of {member} has halted"),
        Cause::StaleLog => {
            format!("{member} has a stale log, and the voters with newer logs are not campaigning")
        }
        Cause::WaitingForLease => {
            // The voters wait for a lease that they granted, or may have granted before a restart.
            "voters have just started or have granted a leader lease, and are waiting for \
             it to expire"
                .to_owned()
        }
        Cause::SplitVote => "the vote is split between candidates".to_owned(),
        _ => format!("see the log of {member}"),
    }
}
