//! Narrows operation intervals using the order of values: the zones of Gibbons and Korach.
//!
//! With unique values, the operations that write or read one value are contiguous in every
//! linearization. Therefore, if an operation on value `a` returned before one on value `b` was
//! invoked, all operations on `a` precede all on `b`. If the reverse also holds, the history is not
//! linearizable. For histories of only reads and writes, that is the only kind of violation.
//! Otherwise, the order of values shortens the intervals of long operations, which reduces the
//! search.

use std::collections::BTreeMap;

use super::register::{RegisterAnswer, RegisterCall};
use super::unique::Op;
use super::{End, describe};

/// The operations that write or read one value.
struct Zone {
    value: Option<u64>,
    /// Time and position of the earliest return and of the latest invocation.
    first_over: (u64, usize),
    last_begun: (u64, usize),
    /// The interval in which they can take effect, given the other values.
    from: u64,
    to: u64,
}

impl Zone {
    /// Returns whether all operations of this zone precede those of `other`. The empty register
    /// precedes every value.
    fn is_before(&self, other: &Self) -> bool {
        self.value.is_none() || self.first_over.0 < other.last_begun.0
    }
}

/// Shrinks each operation's interval to the times at which it can have taken effect, or explains a
/// violation.
pub(super) fn narrow(mut history: Vec<Op>) -> Result<Vec<Op>, Vec<String>> {
    let mut zones: Vec<Zone> = zones(&history).into_values().collect();
    for one in 0..zones.len() {
        for other in 0..zones.len() {
            if one == other || !zones[one].is_before(&zones[other]) {
                continue;
            }
            if zones[other].is_before(&zones[one]) {
                return Err(divergence(&history, &zones[one], &zones[other]));
            }
            zones[one].to = zones[one].to.min(zones[other].first_over.0);
            zones[other].from = zones[other].from.max(zones[one].last_begun.0);
        }
    }
    let zones: BTreeMap<Option<u64>, Zone> =
        zones.into_iter().map(|zone| (zone.value, zone)).collect();
    for operation in &mut history {
        if let Some(zone) = value_of(operation).and_then(|value| zones.get(&value))
            && let End::Answered { at, .. } = &mut operation.ended
        {
            *at = zone.to.min(*at);
            operation.invoked = zone.from.max(operation.invoked);
        }
    }
    Ok(history)
}

fn zones(history: &[Op]) -> BTreeMap<Option<u64>, Zone> {
    let mut zones = BTreeMap::new();
    for (position, operation) in history.iter().enumerate() {
        let (Some(value), Some(at)) = (value_of(operation), operation.answered_at()) else {
            continue;
        };
        let (over, begun) = ((at, position), (operation.invoked, position));
        let zone = zones.entry(value).or_insert(Zone {
            value,
            first_over: over,
            last_begun: begun,
            from: 0,
            to: u64::MAX,
        });
        zone.first_over = over.min(zone.first_over);
        zone.last_begun = begun.max(zone.last_begun);
    }
    zones
}

/// Returns the register's value right after the operation, if its result determines it.
fn value_of(operation: &Op) -> Option<Option<u64>> {
    match (operation.call, operation.answer()?) {
        (RegisterCall::Read, RegisterAnswer::Value(value)) => Some(*value),
        (RegisterCall::CompareAndSet { .. }, RegisterAnswer::Swapped(false)) => None,
        (call, _) => Some(call.written_value()),
    }
}

fn divergence(history: &[Op], one: &Zone, other: &Zone) -> Vec<String> {
    let mut lines =
        vec![format!("{:?} and {:?} would each have to precede the other", one.value, other.value)];
    for position in [one.first_over, other.last_begun, other.first_over, one.last_begun] {
        let line = describe::line(&history[position.1]);
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    lines
}
