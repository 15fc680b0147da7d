//! Invariants `crash_recovery` and `verified_reads`: after a crash, a node must recover one of the
//! states that the crash could have left on its disk.
//!
//! [`DurabilityTracker`](super::record::DurabilityTracker) compares the recovered state with the
//! earlier writes. This check only reports the violations that the tracker finds.

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// Checks the state that a node recovers after a crash (`crash_recovery`, `verified_reads`).
pub struct Recovery {
    /// For each node, whether it has been inspected since it last started.
    was_inspected: Vec<bool>,
}

impl Recovery {
    /// Creates the check for `nodes` nodes.
    pub fn new(nodes: usize) -> Self {
        Self { was_inspected: vec![false; nodes] }
    }
}

impl Check for Recovery {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        let node = match observation {
            Observation::Started { node } | Observation::Exited { node } => {
                self.was_inspected[*node] = false;
                *node
            }
            // A node finishes recovery before it is first inspected, so later inspections have
            // nothing new to report.
            Observation::Inspected { node, .. } if !self.was_inspected[*node] => {
                self.was_inspected[*node] = true;
                *node
            }
            _ => return Ok(()),
        };
        let violation = facts.nodes[node].durability.lock().take_violation();
        violation.map_or(Ok(()), |violation| Err(format!("{violation} (node {node})")))
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::LogIndex;
    use jraft_core::status::Role;

    use super::super::disk_log::DiskLog;
    use super::super::support::{FakeNode, World, assert_violates, fingerprint};
    use super::*;

    /// Reports that node 0 found the entries `recovered` in its log when it started.
    fn open_log(world: &World<Recovery>, recovered: &[super::super::disk_log::Fingerprint]) {
        let recovered = DiskLog::new(LogIndex(1), recovered.to_vec());
        // The number of the disk operation, 9, is arbitrary.
        world.facts.nodes[0].durability.lock().on_log_opened(&recovered, 9);
    }

    #[test]
    fn allows_intact_log() {
        let mut world = World::new(Recovery::new(3));
        // Node 0 persists two entries of term 1. Both have the payload "x". `fingerprint`
        // identifies an entry by its index, term and payload.
        world.persist_entries(0, &[1, 1]);
        world.start(0).unwrap();
        open_log(&world, &[fingerprint(1, 1, "x"), fingerprint(2, 1, "x")]);
        // The fake node is in term 1, and `[1, 1]` lists the terms of its entries.
        world.inspect(0, &FakeNode::new(Role::Follower, 1, &[1, 1])).unwrap();
        world.observe(&Observation::Exited { node: 0 }).unwrap();
    }

    #[test]
    fn detects_lost_and_changed_entries() {
        let logs =
            [vec![fingerprint(1, 1, "x")], vec![fingerprint(1, 1, "x"), fingerprint(2, 1, "y")]];
        for recovered in logs {
            let mut world = World::new(Recovery::new(3));
            world.persist_entries(0, &[1, 1]);
            world.start(0).unwrap();
            open_log(&world, &recovered);
            assert_violates(
                &world.inspect(0, &FakeNode::new(Role::Follower, 1, &[1])),
                "crash_recovery",
            );
        }
    }

    #[test]
    fn checks_node_that_exits_immediately() {
        let mut world = World::new(Recovery::new(3));
        world.persist_entries(0, &[1]);
        world.start(0).unwrap();
        open_log(&world, &[]);
        assert_violates(&world.observe(&Observation::Exited { node: 0 }), "crash_recovery");
    }
}
