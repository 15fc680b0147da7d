//! Checks invariant `monotonic_time`. Group time is the replicated clock that state machines
//! receive. It must never decrease, and must be the same on all members at the same entry.
//! `time_rate.rs` checks how fast it advances.

use std::collections::BTreeMap;

use jraft_core::{GroupTime, LogIndex};

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// Checks that group time is monotonic and the same on all members (`monotonic_time`).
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
        let (node, at, time) = match observation {
            Observation::Started { node } => {
                self.last[*node] = GroupTime(0);
                return Ok(());
            }
            Observation::TimeDelivered { node, at, time, .. } => (*node, *at, *time),
            _ => return Ok(()),
        };
        let previous = std::mem::replace(&mut self.last[node], time);
        if time < previous {
            return Err(format!(
                "monotonic_time: the time on node {node} decreased from {previous} to {time} at \
                 {at}"
            ));
        }
        let expected = *self.by_index.entry(at.index).or_insert(time);
        if time != expected {
            return Err(format!(
                "monotonic_time: the time at entry {at} is {time} on node {node}, but {expected} \
                 on others"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::support::{World, assert_violates, id};
    use super::*;

    /// Delivers `time` to `node` at entry `index`.
    fn deliver(world: &mut World<GroupTimes>, node: usize, index: u64, time: u64) -> Verdict {
        let at = id(index, 1);
        world.observe(&Observation::TimeDelivered {
            node,
            at,
            time: GroupTime(time),
            sent_at: None,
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
    fn detects_decreasing_or_diverging_time() {
        let mut world = World::new(GroupTimes::new(3));
        deliver(&mut world, 0, 2, 7).unwrap();
        assert_violates(&deliver(&mut world, 1, 2, 8), "monotonic_time");
        assert_violates(&deliver(&mut world, 0, 3, 6), "monotonic_time");
    }
}
