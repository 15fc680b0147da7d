//! Invariants `database_behind_log`, `full_snapshot` and `lost_database`, which concern state
//! machines on disk, and the part of `state_machine_safety` that forbids repeating a time update.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use jraft_core::sim::NodeView;
use jraft_core::{LogId, LogIndex};
use jraft_spi::message::RaftRequest;

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// Checks that a database is never ahead of the log (`database_behind_log`), that only full
/// snapshots are sent (`full_snapshot`), and the repair of a lost database (`lost_database`).
pub struct Databases {
    /// The current process of each node.
    processes: Vec<Process>,
}

#[derive(Clone, Default)]
struct Process {
    was_inspected: bool,
    /// The last index of the latest checkpoint.
    checkpoint: LogIndex,
    full_snapshots: BTreeSet<LogIndex>,
    /// The states that it can stream without a snapshot on its disk.
    captures: Vec<Capture>,
    /// Whether it has lost or discarded its database, and no snapshot has arrived since.
    awaits_snapshot: bool,
}

/// A state that a node has captured. The state machine does not know its exact index, because it
/// receives only the entries that have writes.
#[derive(Clone)]
struct Capture {
    /// From the last entry with writes to the commit index.
    indexes: RangeInclusive<LogIndex>,
    state_hash: u64,
}

impl Process {
    /// Returns whether the process has saved or captured the whole state after the entry `last`.
    fn has_full_state(&self, last: LogIndex, facts: &Facts) -> bool {
        let expected_hash = facts.state_hash_at(last);
        let is_match = |capture: &Capture| {
            capture.indexes.contains(&last)
                && expected_hash.is_none_or(|hash| hash == capture.state_hash)
        };
        self.full_snapshots.contains(&last) || self.captures.iter().any(is_match)
    }
}

impl Databases {
    /// Creates the check for `nodes` nodes.
    pub fn new(nodes: usize) -> Self {
        Self { processes: vec![Process::default(); nodes] }
    }

    fn check_start(&mut self, node: usize, view: &dyn NodeView, facts: &Facts) -> Verdict {
        let process = &mut self.processes[node];
        let meta = facts.durable_meta(node);
        process.was_inspected = true;
        let database = facts.nodes[node].database_index;
        let last = view.last_log();
        process.awaits_snapshot = view.has_lost_database();
        if process.awaits_snapshot && !facts.nodes[node].lost_database {
            return Err(format!("lost_database: node {node} treats its intact database as lost"));
        }
        // Guarantee: it does not start with such a database "unless the node has detected that it
        // lost data".
        if database > last.index && !meta.lost_data {
            return Err(format!(
                "database_behind_log: node {node} started with a database at {database}, but its \
                 log ends at {last}"
            ));
        }
        Ok(())
    }

    /// Fails if `node` has a lost database, and no snapshot has arrived to replace it.
    fn check_repaired(&self, node: usize, action: &str) -> Verdict {
        if self.processes[node].awaits_snapshot {
            return Err(format!(
                "lost_database: node {node} has lost its database, and {action} before a snapshot \
                 arrived"
            ));
        }
        Ok(())
    }
}

fn check_transaction(node: usize, last: LogId, facts: &Facts) -> Verdict {
    let mut disk = facts.nodes[node].durability.lock();
    // The log may still have another entry at the last index of an installed snapshot.
    if disk.durable_snapshot() == last || facts.holds_durably(&mut disk, last) {
        return Ok(());
    }
    let disk = disk.describe();
    Err(format!(
        "database_behind_log: the database of node {node} holds {last}, which is not durable: \
         {disk}"
    ))
}

impl Check for Databases {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        match *observation {
            Observation::Started { node } => self.processes[node] = Process::default(),
            Observation::HasSnapshot { node, last, is_checkpoint: true } => {
                self.processes[node].checkpoint = last;
            }
            Observation::HasSnapshot { node, last, .. } => {
                self.processes[node].full_snapshots.insert(last);
                self.processes[node].awaits_snapshot = false;
            }
            Observation::DiscardsDatabase { node } => self.processes[node].awaits_snapshot = true,
            Observation::ReceivesSnapshot { node } => self.processes[node].awaits_snapshot = false,
            Observation::Captures { node, state_hash } => {
                let indexes = facts.nodes[node].applied..=facts.nodes[node].committed;
                self.processes[node].captures.push(Capture { indexes, state_hash });
            }
            Observation::Inspected { node, view } if !self.processes[node].was_inspected => {
                return self.check_start(node, view, facts);
            }
            Observation::Stores { node, last } => {
                self.check_repaired(node, "wrote to it")?;
                return check_transaction(node, last, facts);
            }
            Observation::TimeDelivered { node, at, .. }
                if at.index <= facts.nodes[node].database_index =>
            {
                return Err(format!(
                    "state_machine_safety: node {node} received the time of entry {at} again"
                ));
            }
            Observation::Sends { node, request: RaftRequest::InstallSnapshot(install) }
                if !install.is_reservation
                    && !self.processes[node].has_full_state(install.last.id.index, facts) =>
            {
                let last = install.last.id;
                return Err(format!(
                    "full_snapshot: node {node} has no full snapshot at {last} to send"
                ));
            }
            Observation::Sends { node, request: RaftRequest::RequestVote(_) } => {
                return self.check_repaired(node, "campaigned");
            }
            // A log that does not follow the checkpoint is reset to the index after it.
            Observation::Resets { node, next } if next <= self.processes[node].checkpoint => {
                return self.check_repaired(node, "discarded its log");
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::GroupTime;
    use jraft_core::status::Role;

    use super::super::support::{FakeNode, World, assert_violates, fingerprint, id, install, vote};
    use super::*;

    /// Returns a group whose node 0 has two durable entries, a checkpoint at index 1, and a
    /// database at index `database`.
    fn world(database: u64) -> World<Databases> {
        let mut world = World::new(Databases::new(3));
        world.persist_entries(/* node */ 0, /* terms */ &[1, 1]);
        let checkpoint =
            Observation::HasSnapshot { node: 0, last: LogIndex(1), is_checkpoint: true };
        world.observe(&checkpoint).unwrap();
        world.observe(&Observation::OpensDatabase { node: 0, last: id(database, 1) }).unwrap();
        world
    }

    #[test]
    fn detects_database_ahead_of_log_and_repeated_time() {
        let follower = FakeNode { snapshot: id(1, 1), ..FakeNode::new(Role::Follower, 1, &[1, 1]) };
        world(2).inspect(0, &follower).unwrap();
        assert_violates(&world(3).inspect(0, &follower), "database_behind_log");
        world(1).observe(&Observation::Stores { node: 0, last: id(2, 1) }).unwrap();
        assert_violates(
            &world(1).observe(&Observation::Stores { node: 0, last: id(3, 1) }),
            "database_behind_log",
        );
        let time =
            Observation::TimeDelivered { node: 0, at: id(2, 1), time: GroupTime(5), sent_at: None };
        world(1).observe(&time).unwrap();
        assert_violates(&world(2).observe(&time), "state_machine_safety");
    }

    #[test]
    fn detects_sent_checkpoint() {
        let mut world = world(1);
        assert_violates(&world.sends(0, &install(0, 1, (1, 1))), "full_snapshot");
        let full = Observation::HasSnapshot { node: 0, last: LogIndex(1), is_checkpoint: false };
        world.observe(&full).unwrap();
        world.sends(0, &install(0, 1, (1, 1))).unwrap();
    }

    #[test]
    fn detects_premature_repair() {
        let lost =
            FakeNode { has_lost_database: true, ..FakeNode::new(Role::Follower, 1, &[1, 1]) };
        assert_violates(&world(1).inspect(0, &lost), "lost_database");
        let mut world = world(0);
        world.observe(&Observation::DatabaseReplaced { node: 0 }).unwrap();
        world.inspect(0, &lost).unwrap();
        assert_violates(&world.sends(0, &vote(0, 2, (2, 1), /* pre_vote */ true)), "lost_database");
        let store = Observation::Stores { node: 0, last: id(2, 1) };
        assert_violates(&world.observe(&store), "lost_database");
        let reset = Observation::Resets { node: 0, next: LogIndex(1) };
        assert_violates(&world.observe(&reset), "lost_database");
        let full = Observation::HasSnapshot { node: 0, last: LogIndex(2), is_checkpoint: false };
        world.observe(&full).unwrap();
        world.observe(&store).unwrap();
    }

    #[test]
    fn capture_covers_only_its_own_state() {
        let mut world = world(0);
        world.inspect(0, &FakeNode::new(Role::Leader, 1, &[1, 1, 1]).committed(3)).unwrap();
        let apply = |index| Observation::Applies {
            node: 0,
            fingerprint: fingerprint(index, 1, "x"),
            state_hash: index,
        };
        world.observe(&apply(2)).unwrap();
        world.observe(&Observation::Captures { node: 0, state_hash: 2 }).unwrap();
        world.observe(&apply(3)).unwrap();
        world.sends(0, &install(0, 1, (2, 1))).unwrap();
        assert_violates(&world.sends(0, &install(0, 1, (1, 1))), "full_snapshot");
        assert_violates(&world.sends(0, &install(0, 1, (3, 1))), "full_snapshot");
    }

    #[test]
    fn repaired_database_must_not_count_as_lost_again() {
        let lost = FakeNode { has_lost_database: true, ..FakeNode::new(Role::Follower, 1, &[1]) };
        let mut world = world(0);
        world.observe(&Observation::DiscardsDatabase { node: 0 }).unwrap();
        world.observe(&Observation::PersistsDatabase { node: 0 }).unwrap();
        assert_violates(&world.inspect(0, &lost), "lost_database");
    }
}
