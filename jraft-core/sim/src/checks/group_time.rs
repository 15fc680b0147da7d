//! I-41: group time, the replicated clock that state machines receive, never decreases, is the same
//! on all state machines at the same entry, and does not exceed the most advanced correct clock.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_core::GroupTime;
use jraft_core::storage::LogIndex;

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// A leader's estimate of another clock is off by the message delay, which can be seconds.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(10);

/// Checks that group time is monotonic and the same on all members (I-41).
pub struct GroupTimes {
    /// The time first delivered at each entry.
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
        let (node, at, time, latest) = match observation {
            Observation::Started { node, .. } => {
                self.last[*node] = GroupTime(0);
                return Ok(());
            }
            Observation::TimeDelivered { node, at, time, latest } => (*node, *at, *time, *latest),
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
                "I-41: the time at {at} is {time} on node {node}, but {expected} on others"
            ));
        }
        if time > latest + CLOCK_TOLERANCE {
            return Err(format!(
                "I-41: the time at {at} is {time}, but no correct clock is past {latest}"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::support::{World, assert_violates, id};
    use super::*;

    fn deliver(world: &mut World<GroupTimes>, node: usize, index: u64, time: u64) -> Verdict {
        let (at, latest) = (id(index, 1), GroupTime(100_000));
        world.observe(&Observation::TimeDelivered { node, at, time: GroupTime(time), latest })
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
        deliver(&mut world, 0, 4, 110_000).unwrap();
        assert_violates(&deliver(&mut world, 0, 5, 110_001), "I-41");
    }
}
