//! Why the leader changed, from what the members remember. Pure: it runs in nodes, tools and simulators.

mod leader_terms;
mod no_leader;
mod order;
mod record;
mod rules;
mod text;

use jraft_spi::Cause;
use serde::Serialize;

use leader_terms::{TermEnd, known_terms};
pub use no_leader::explain_no_leader;
pub use record::Record;
pub(crate) use record::{RecordKind, StepDown};
pub(crate) use text::Date;
use text::{TimeOfDay, Millis};

/// Why a leader leads no longer, or why nobody leads.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Diagnosis {
    /// When it ended, in milliseconds since 1970.
    pub at: u64,
    /// Why, in one word. `docs/operations.md` has a paragraph for each, and says what to do.
    pub code: Cause,
    /// The whole story in one or two sentences.
    pub text: String,
    /// What it rests on, in the order in which it happened.
    pub facts: Vec<Record>,
}

/// Tells for each leader that `records` know why it leads no longer; the oldest one first. The more members have told what they remember, the more
/// is known. Take their records from [`Node::recorder`](crate::Node::recorder), or let
/// [`CliService::get_records`](crate::admin::CliService::get_records) collect them.
pub fn explain(records: &[Record]) -> Vec<Diagnosis> {
    let records = order::causal_order(records);
    let terms = known_terms(&records);
    let cases = terms.iter().enumerate().map(|(index, old)| TermEnd {
        records: &records,
        old,
        next: terms.get(index + 1),
    });
    cases.filter_map(|case| diagnose(&case)).collect()
}

/// The records of several members in one order. Clocks differ, but each cause comes before its effects.
pub fn timeline(records: &[Record]) -> Vec<Record> {
    order::causal_order(records)
}

/// Nothing if the leader still leads, as far as is known.
fn diagnose(case: &TermEnd<'_>) -> Option<Diagnosis> {
    if !case.has_ended() {
        return None;
    }
    let at = case.effective_end();
    let (code, reason) = rules::cause(case);
    let old = case.old;
    let mut text = format!("{} led term {} until {}: {reason}.", old.leader, old.term, Date(at));
    text += &match case.next {
        Some(next) => {
            let gap = next.since.saturating_sub(at);
            let gap =
                if gap > 0 { format!("; nobody led for {}", Millis(gap)) } else { String::new() };
            format!(" {} leads term {} since {}{gap}.", next.leader, next.term, TimeOfDay(next.since))
        }
        None => " Nobody has led since.".to_owned(),
    };
    Some(Diagnosis { at, code, text, facts: case.evidence(case.ended_at()) })
}

#[cfg(test)]
mod support;
#[cfg(test)]
mod tests;
