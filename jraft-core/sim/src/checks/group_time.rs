//! I-41: the time of a routed group never goes back, is the same for all state machines at the same entry, and is not ahead of all clocks that
//! nobody has set wrong.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_core::GroupTime;
use jraft_core::storage::LogIndex;

use super::facts::Facts;
use super::{Check, Seen, Verdict};

/// A leader knows another clock as exactly as messages are quick, and some are seconds late.
const INEXACT: Duration = Duration::from_secs(10);

/// See the [module](self).
pub struct GroupTimes {
    /// What the first state machine heard at each entry.
    told: BTreeMap<LogIndex, GroupTime>,
    /// What the state machine of each node heard last.
    last: Vec<GroupTime>,
}

impl GroupTimes {
    /// For so many nodes.
    pub fn new(nodes: usize) -> Self {
        Self { told: BTreeMap::new(), last: vec![GroupTime(0); nodes] }
    }
}

impl Check for GroupTimes {
    fn see(&mut self, seen: &Seen<'_>, _: &Facts) -> Verdict {
        let (node, at, time, latest) = match seen {
            Seen::Started { node, .. } => {
                self.last[*node] = GroupTime(0);
                return Ok(());
            }
            Seen::Tells { node, at, time, latest } => (*node, *at, *time, *latest),
            _ => return Ok(()),
        };
        let before = std::mem::replace(&mut self.last[node], time);
        if time < before {
            return Err(format!("I-41: at {at} node {node} hears {time}, before it was {before}"));
        }
        let first = *self.told.entry(at.index).or_insert(time);
        if time != first {
            return Err(format!("I-41: at {at} node {node} hears {time}, others heard {first}"));
        }
        if time > latest + INEXACT {
            return Err(format!("I-41: at {at} it is {time}, no right clock is beyond {latest}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::support::{World, assert_breaks, id};
    use super::*;

    fn tells(world: &mut World<GroupTimes>, node: usize, index: u64, time: u64) -> Verdict {
        let (at, latest) = (id(index, 1), GroupTime(100_000));
        world.see(&Seen::Tells { node, at, time: GroupTime(time), latest })
    }

    #[test]
    fn all_hear_the_same_time_again_after_a_restart() {
        let mut world = World::new(GroupTimes::new(3));
        for node in [0, 1, 0] {
            world.start(node).unwrap();
            tells(&mut world, node, 2, 7).unwrap();
            tells(&mut world, node, 3, 7).unwrap();
            tells(&mut world, node, 4, 9).unwrap();
        }
    }

    #[test]
    fn a_time_that_goes_back_or_differs_or_runs_away_is_found() {
        let mut world = World::new(GroupTimes::new(3));
        tells(&mut world, 0, 2, 7).unwrap();
        assert_breaks(&tells(&mut world, 1, 2, 8), "I-41");
        assert_breaks(&tells(&mut world, 0, 3, 6), "I-41");
        tells(&mut world, 0, 4, 110_000).unwrap();
        assert_breaks(&tells(&mut world, 0, 5, 110_001), "I-41");
    }
}
