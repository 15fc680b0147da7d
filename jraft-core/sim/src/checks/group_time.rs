//! Checks invariant I-41 of `tests/sim/INVARIANTS.md`. Group time is the replicated clock that
//! state machines receive. It must never decrease, must be the same on all members at the same
//! entry, and must not exceed the highest time shown by a correct wall clock. A clock is correct if
//! the simulator has not skewed it.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_core::GroupTime;
use jraft_core::storage::LogIndex;

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// How far group time may be ahead of the correct clocks. The leader estimates the other members'
/// clocks from their messages, so its error depends on the message delay, which can be seconds.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(10);

/// Checks that group time is monotonic and the same on all members (I-41).
pub struct GroupTimes {
    /// For each entry, the time that was delivered to the first state machine that applied it.
    by_index: BTreeMap<LogIndex, GroupTime>,
    /// The time last delivered to each node's state machine.
    last: Vec<GroupTime>,
}

impl GroupTimes {
    /// Creates the check for `nodes` nodes.
    pub fn new(nodes: usize) -> Self {
        Self { by_index: BTreeMap::new(), last: vec![GroupTime(0); nodes] }
    }
}

impl Check for GroupTimes {
    fn observe(&mut self, observation: &Observation<'_>, _: &Facts) -> Verdict {
        let (node, at, time, max_correct_time) = match observation {
            Observation::Started { node, .. } => {
                self.last[*node] = GroupTime(0);
                return Ok(());
            }
            Observation::TimeDelivered { node, at, time, max_correct_time } => {
                (*node, *at, *time, *max_correct_time)
            }
            _ => return Ok(()),
        };
        let previous = std::mem::replace(&mut self.last[node], time);
        if time < previous {
            return Err(format!(
                "I-41: the time on node {node} decreased from {previous} to {time} at {at}"
            ));
        }
        let expected = *self.by_index.entry(at.index).or_insert(time);
        if time != expected {
            return Err(format!(
                "I-41: the time at entry {at} is {time} on node {node}, but {expected} on others"
            ));
        }
        if time > max_correct_time + CLOCK_TOLERANCE {
            return Err(format!(
                "I-41: at entry {at} the time is {time}, but no correct clock is past {max_correct_time}"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::support::{World, assert_violates, id};
    use super::*;

    /// Delivers `time` to `node` at entry `index`, while the correct clocks show 100,000 ms.
    fn deliver(world: &mut World<GroupTimes>, node: usize, index: u64, time: u64) -> Verdict {
        let (at, max_correct_time) = (id(index, 1), GroupTime(100_000));
        world.observe(&Observation::TimeDelivered {
            node,
            at,
            time: GroupTime(time),
            max_correct_time,
        })
    }

    #[test]
    fn allows_same_times_after_restart() {
        let mut world = World::new(GroupTimes::new(3));
        for node in [0, 1, 0] {
            world.start(node).unwrap();
            deliver(&mut world, node, 2, 7).unwrap();
            deliver(&mut world, node, 3, 7).unwrap();
            deliver(&mut world, node, 4, 9).unwrap();
        }
    }

    #[test]
    fn detects_decreasing_diverging_or_future_time() {
        let mut world = World::new(GroupTimes::new(3));
        deliver(&mut world, 0, 2, 7).unwrap();
        assert_violates(&deliver(&mut world, 1, 2, 8), "I-41");
        assert_violates(&deliver(&mut world, 0, 3, 6), "I-41");
        // A time may be ahead of the correct clocks by exactly `CLOCK_TOLERANCE`.
        deliver(&mut world, 0, 4, 110_000).unwrap();
        assert_violates(&deliver(&mut world, 0, 5, 110_001), "I-41");
    }
}
