//! Narrows the time intervals of register operations, using the order in which the register must
//! have held its values. The method is from Gibbons and Korach, "Testing Shared Memories".
//!
//! Each value is written only once, so the operations that write or read one value (its *zone*) are
//! contiguous in every linearization. Therefore, if an operation on value `a` returned before one
//! on value `b` was invoked, all operations on `a` precede all on `b`. If the reverse also holds,
//! the zones form a cycle and the history is not linearizable. For histories of only reads and
//! writes, that is the only kind of violation. If there is no cycle, the order of the zones limits
//! when each operation can have taken effect, so the search has fewer orders to try.

use std::collections::BTreeMap;

use super::register::{RegisterCall, RegisterResponse};
use super::unique::Op;
use super::{Completion, describe};

/// The operations that write or read one value.
struct Zone {
    value: Option<u64>,
    /// The earliest return among the operations.
    first_return: Moment,
    /// The latest invocation among the operations.
    last_invocation: Moment,
    /// The interval in which the operations can take effect, given the other zones.
    from: u64,
    to: u64,
}

/// The invocation or the return of an operation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Moment {
    at: u64,
    /// The operation's index in the history.
    position: usize,
}

impl Zone {
    /// Returns whether all operations of this zone precede those of `other`. The empty register
    /// precedes every value.
    fn is_before(&self, other: &Self) -> bool {
        self.value.is_none() || self.first_return.at < other.last_invocation.at
    }
}

/// Shrinks each operation's interval to the times at which it can have taken effect, or explains a
/// violation.
pub(super) fn narrow(mut history: Vec<Op>) -> Result<Vec<Op>, Vec<String>> {
    let mut zones: Vec<Zone> = zones(&history).into_values().collect();
    for earlier in 0..zones.len() {
        for later in 0..zones.len() {
            if earlier == later || !zones[earlier].is_before(&zones[later]) {
                continue;
            }
            if zones[later].is_before(&zones[earlier]) {
                return Err(explain_cycle(&history, &zones[earlier], &zones[later]));
            }
            zones[earlier].to = zones[earlier].to.min(zones[later].first_return.at);
            zones[later].from = zones[later].from.max(zones[earlier].last_invocation.at);
        }
    }

    let zones: BTreeMap<Option<u64>, Zone> =
        zones.into_iter().map(|zone| (zone.value, zone)).collect();
    for operation in &mut history {
        if let Some(zone) = value_after(operation).and_then(|value| zones.get(&value))
            && let Completion::Returned { at, .. } = &mut operation.completion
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
        let (Some(value), Some(at)) = (value_after(operation), operation.returned_at()) else {
            continue;
        };
        let returned = Moment { at, position };
        let invoked = Moment { at: operation.invoked, position };
        let zone = zones.entry(value).or_insert(Zone {
            value,
            first_return: returned,
            last_invocation: invoked,
            from: 0,
            to: u64::MAX,
        });
        zone.first_return = returned.min(zone.first_return);
        zone.last_invocation = invoked.max(zone.last_invocation);
    }
    zones
}

/// Returns the register's value right after the operation: `Some(None)` if the register is empty,
/// and `None` if the operation's response does not reveal the value.
fn value_after(operation: &Op) -> Option<Option<u64>> {
    match (operation.call, operation.response()?) {
        (RegisterCall::Read, RegisterResponse::Value(value)) => Some(*value),
        (RegisterCall::CompareAndSet { .. }, RegisterResponse::Swapped(false)) => None,
        (call, _) => Some(call.written_value()),
    }
}

fn explain_cycle(history: &[Op], one: &Zone, other: &Zone) -> Vec<String> {
    let mut lines =
        vec![format!("{:?} and {:?} would each have to precede the other", one.value, other.value)];
    let cycle = [one.first_return, other.last_invocation, other.first_return, one.last_invocation];
    for moment in cycle {
        let line = describe::line(&history[moment.position]);
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    lines
}
