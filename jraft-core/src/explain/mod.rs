//! Diagnoses leader changes and failed elections from the members' flight recorders, which hold
//! each member's recent protocol events.
//!
//! The records of all members are merged into causal order (module `order`) and split by term
//! (module `leader_terms`). The rules in module `rules` are then tried in order to find the cause
//! of each leader change. The diagnosis does no I/O and reads no clock, so nodes, the admin tool
//! and the simulator can all use it. SOFAJRaft has no equivalent.

mod leader_terms;
mod no_leader;
mod order;
mod record;
mod rules;
mod text;

use jraft_spi::{Cause, PeerId};
use serde::Serialize;

use leader_terms::{TermEnd, known_terms};
pub use no_leader::explain_no_leader;
pub use record::Record;
pub(crate) use record::{PeerContact, RecordKind, StepDown};
pub(crate) use text::DateTime;
use text::{Millis, TimeOfDay};

/// The cause of a leader change, or of a group having no leader.
///
/// Returned by [`explain`] and [`explain_no_leader`].
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Diagnosis {
    /// When the leadership ended, in milliseconds since the Unix epoch. If no previous leader is
    /// known, the time at which the cause was recorded.
    pub at: u64,
    /// The cause. `docs/tasks/leader-changes.md` describes each cause and its remedy.
    pub code: Cause,
    /// The member that lost its leadership. `None` in the diagnosis of a missing leader.
    pub old_leader: Option<PeerId>,
    /// A human-readable explanation in one or two sentences. The wording is not stable.
    pub text: String,
    /// The records that support the diagnosis.
    pub facts: Vec<Record>,
}

/// Returns a diagnosis for each loss of leadership in `records`, oldest first.
///
/// Get the records from [`Node::recorder`](crate::Node::recorder). They may be in any order.
/// Records from more members give a more precise diagnosis.
///
/// # Examples
///
/// ```
/// # fn example(node: &jraft_core::Node) {
/// for change in jraft_core::admin::explain(&node.recorder()) {
///     println!("{}: {}", change.code, change.text);
/// }
/// # }
/// ```
pub fn explain(records: &[Record]) -> Vec<Diagnosis> {
    let records = order::causal_order(records);
    let terms = known_terms(&records);
    let term_ends = terms.iter().enumerate().map(|(index, old_term)| TermEnd {
        records: &records,
        old_term,
        next_term: terms.get(index + 1),
    });
    term_ends.filter_map(|term_end| diagnose(&term_end)).collect()
}

/// Merges the records of several members into one timeline.
///
/// Timestamps are adjusted for clock skew. In the result, a campaign precedes the votes for it, and
/// a leader is elected before any other member starts to follow it.
pub fn timeline(records: &[Record]) -> Vec<Record> {
    order::causal_order(records)
}

/// Diagnoses one loss of leadership. Returns `None` if the records do not show that it happened.
fn diagnose(term_end: &TermEnd<'_>) -> Option<Diagnosis> {
    if !term_end.has_ended() {
        return None;
    }
    // Report the time at which the followers lost the leader. If the leader was paused, that is
    // earlier than `ended_at()`, because such a leader steps down only when it resumes.
    let end_time = term_end.ended_at_for_followers();
    let (code, reason) = rules::find_cause(term_end);
    let old = term_end.old_term;
    let mut text = format!(
        "{} was leader in term {} until {}: {reason}.",
        old.leader,
        old.term,
        DateTime(end_time)
    );
    text += &match term_end.next_term {
        Some(next) => {
            let gap = next.started_at.saturating_sub(end_time);
            let gap =
                if gap > 0 { format!("; no leader for {}", Millis(gap)) } else { String::new() };
            format!(
                " {} became leader in term {} at {}{gap}.",
                next.leader,
                next.term,
                TimeOfDay(next.started_at)
            )
        }
        None => " No leader has been elected since.".to_owned(),
    };
    let facts = term_end.evidence(term_end.ended_at());
    Some(Diagnosis { at: end_time, code, old_leader: Some(old.leader.clone()), text, facts })
}

#[cfg(test)]
mod support;
#[cfg(test)]
mod tests;
