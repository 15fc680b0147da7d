//! Invariant `snapshot_content`: a snapshot contains exactly the state after its last entry, and
//! loading one never moves a state machine backwards.
//!
//! This module also checks the snapshot part of `index_order`: only entries covered by a snapshot
//! are compacted, and a snapshot may be ahead of the node's durable log only if it was installed
//! from the leader.

use jraft_core::members::ConfigurationEntry;
use jraft_core::sim::NodeView;
use jraft_core::{LogId, LogIndex};

use super::confs::has_same_members;
use super::facts::Facts;
use super::membership::describe_conf;
use super::{Check, Observation, Verdict};

/// Checks snapshot contents (`snapshot_content`) and compaction (part of `index_order`).
pub struct Snapshots;

impl Check for Snapshots {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        match observation {
            Observation::Publishes { node, last, is_from_leader, .. } if last.id == LogId::NONE => {
                check_initial_state(*node, *is_from_leader, facts)
            }
            Observation::LoadsSnapshot { node, last, .. } if *last == LogId::NONE => {
                check_initial_state(*node, /* is_from_leader */ false, facts)
            }
            Observation::Publishes { node, last, state_hash, is_from_leader } => {
                check_contents(*node, last.id, *state_hash, facts)?;
                check_against_disk(*node, last, *is_from_leader, facts)
            }
            Observation::LoadsSnapshot { node, last, state_hash } => {
                let applied = facts.nodes[*node].applied;
                if last.index < applied {
                    return Err(format!(
                        "snapshot_content: node {node} loaded a snapshot up to {last} after \
                         applying {applied}"
                    ));
                }
                check_contents(*node, *last, *state_hash, facts)
            }
            Observation::Compacts { node, first_kept: next }
            | Observation::Resets { node, next } => {
                let snapshot = facts.nodes[*node].durability.lock().durable_snapshot();
                if *next <= snapshot.index.next() {
                    return Ok(());
                }
                Err(format!(
                    "index_order: node {node} discarded entries before {next}, but its snapshot \
                     ends at {snapshot}"
                ))
            }
            Observation::Inspected { node, view } => check_index_order(*node, *view),
            _ => Ok(()),
        }
    }
}

/// Checks that a node saves or loads only its own initial state, and only before its first entry.
fn check_initial_state(node: usize, is_from_leader: bool, facts: &Facts) -> Verdict {
    if is_from_leader || facts.nodes[node].applied.0 > 0 {
        return Err(format!("snapshot_content: node {node} has returned to an initial state"));
    }
    Ok(())
}

fn check_contents(node: usize, last: LogId, state_hash: u64, facts: &Facts) -> Verdict {
    let expected = facts.committed_at(last.index).map(|expected| expected.id);
    if expected != Some(last) {
        return Err(format!(
            "snapshot_content: node {node} has a snapshot up to {last}, but the committed entry is \
             {expected:?}"
        ));
    }
    match facts.state_hash_at(last.index) {
        Some(expected) if expected != state_hash => Err(format!(
            "snapshot_content: node {node} has a snapshot that differs from the state after {last}"
        )),
        _ => Ok(()),
    }
}

/// Checks that a snapshot has the committed configuration, and that its term does not exceed the
/// node's durable term. Unless the snapshot came from the leader, its last entry must
/// also be in the node's durable log.
///
/// `last` holds the ID of the snapshot's last entry, and the configuration at that entry.
fn check_against_disk(
    node: usize,
    last: &ConfigurationEntry,
    is_from_leader: bool,
    facts: &Facts,
) -> Verdict {
    let id = last.id;
    let committed = facts.committed_conf(last.id.index);
    if !has_same_members(&last.conf, &committed.conf)
        || !has_same_members(&last.old_conf, &committed.old_conf)
    {
        let actual = describe_conf(last);
        let expected = describe_conf(committed);
        return Err(format!(
            "snapshot_content: node {node} has a snapshot with configuration {actual}, expected \
             {expected}"
        ));
    }

    let mut disk = facts.nodes[node].durability.lock();
    let term = disk.durable_meta_term();
    if id.term > term {
        return Err(format!(
            "crash_recovery: node {node} has a snapshot up to {id}, but its durable term is {term}"
        ));
    }
    let log_id = disk.durable_log().get(id.index).map(|fingerprint| fingerprint.id);
    let is_durable = log_id == Some(id) || disk.durable_snapshot() == id;
    // Durability is not guaranteed if fsync is disabled and power can fail.
    if is_from_leader || !facts.guarantees_durability() || is_durable {
        return Ok(());
    }
    let disk = disk.describe();
    Err(format!("index_order: node {node} has a snapshot up to {id}, ahead of its log: {disk}"))
}

/// Checks that compacted index <= snapshot index <= commit index.
fn check_index_order(node: usize, view: &dyn NodeView) -> Verdict {
    let compacted = view.first_log_index().0.saturating_sub(1);
    let snapshot = view.snapshot().index;
    let committed = view.committed();
    if LogIndex(compacted) <= snapshot && snapshot <= committed {
        return Ok(());
    }
    Err(format!(
        "index_order: node {node} has compacted index {compacted}, snapshot index {snapshot} and \
         commit index {committed}"
    ))
}

#[cfg(test)]
mod tests {
    use jraft_core::Configuration;
    use jraft_core::status::Role;

    use super::super::support::{FakeNode, World, assert_violates, fingerprint, id, peer};
    use super::*;

    // Values for the `is_from_leader` parameter of `publish`.
    const INSTALLED: bool = true;
    const SAVED_LOCALLY: bool = false;

    /// Returns a group in which entries 1 to 3 are committed. Entry 2 is a command, after which the
    /// state hash is 7.
    fn world() -> World<Snapshots> {
        let mut world = World::new(Snapshots);
        world.persist_meta(/* node */ 0, /* term */ 3, /* vote */ None);
        world.persist_entries(/* node */ 0, /* terms */ &[1, 1, 3]);
        world.inspect(0, &FakeNode::new(Role::Leader, 3, &[1, 1, 3]).committed(3)).unwrap();
        world
            .observe(&Observation::Applies {
                node: 0,
                // Index, term and data of the entry.
                fingerprint: fingerprint(2, 1, "x"),
                state_hash: 7,
            })
            .unwrap();
        world
    }

    /// Returns the verdict when `node` publishes a snapshot that ends at the entry `last`. The
    /// tests write that entry as `id(index, term)`.
    fn publish(
        world: &mut World<Snapshots>,
        node: usize,
        last: LogId,
        state_hash: u64,
        is_from_leader: bool,
    ) -> Verdict {
        let conf = Configuration::new((0..3).map(peer).collect(), Vec::new());
        let last = ConfigurationEntry::new(last, conf, Configuration::default());
        world.observe(&Observation::Publishes { node, last: &last, state_hash, is_from_leader })
    }

    #[test]
    fn allows_snapshot_of_committed_state() {
        let mut world = world();
        publish(&mut world, 0, id(2, 1), 7, SAVED_LOCALLY).unwrap();
        publish(&mut world, 0, id(3, 3), 7, SAVED_LOCALLY).unwrap();
        world.persist_meta(1, 3, None);
        publish(&mut world, 1, id(3, 3), 7, INSTALLED).unwrap();
        world
            .observe(&Observation::LoadsSnapshot { node: 1, last: id(3, 3), state_hash: 7 })
            .unwrap();
    }

    #[test]
    fn detects_wrong_snapshot_contents() {
        // The cases are: a wrong state, a wrong term, an uncommitted index, loading a wrong state,
        // loading a snapshot behind the applied index, and a wrong configuration.
        assert_violates(&publish(&mut world(), 0, id(3, 3), 8, SAVED_LOCALLY), "snapshot_content");
        assert_violates(&publish(&mut world(), 0, id(3, 1), 7, SAVED_LOCALLY), "snapshot_content");
        assert_violates(&publish(&mut world(), 0, id(4, 3), 7, SAVED_LOCALLY), "snapshot_content");
        assert_violates(
            &world().observe(&Observation::LoadsSnapshot {
                node: 1,
                last: id(3, 3),
                state_hash: 8,
            }),
            "snapshot_content",
        );
        assert_violates(
            &world().observe(&Observation::LoadsSnapshot {
                node: 0,
                last: id(1, 1),
                state_hash: 7,
            }),
            "snapshot_content",
        );
        let empty_conf = ConfigurationEntry { id: id(3, 3), ..ConfigurationEntry::default() };
        let observation = Observation::Publishes {
            node: 0,
            last: &empty_conf,
            state_hash: 7,
            is_from_leader: false,
        };
        assert_violates(&world().observe(&observation), "snapshot_content");
    }

    #[test]
    fn detects_snapshot_ahead_of_disk() {
        let mut world = world();
        assert_violates(&publish(&mut world, 1, id(3, 3), 7, INSTALLED), "crash_recovery");
        world.persist_meta(1, 3, None);
        assert_violates(&publish(&mut world, 1, id(3, 3), 7, SAVED_LOCALLY), "index_order");
    }

    #[test]
    fn compaction_requires_durable_snapshot() {
        let mut world = world();
        let mut disk = world.facts.nodes[0].durability.lock();
        // A snapshot is "sealed" once it is completely written.
        disk.on_snapshot_sealed(id(2, 1));
        let last_disk_op = 5;
        disk.on_snapshot_published(id(2, 1), last_disk_op);
        drop(disk);
        let compaction = |next| Observation::Compacts { node: 0, first_kept: LogIndex(next) };
        world.observe(&compaction(3)).unwrap();
        assert_violates(&world.observe(&compaction(4)), "index_order");
        world.observe(&Observation::Resets { node: 0, next: LogIndex(3) }).unwrap();
        assert_violates(
            &world.observe(&Observation::Resets { node: 0, next: LogIndex(4) }),
            "index_order",
        );
        let follower = FakeNode::new(Role::Follower, 3, &[1, 1, 3]).committed(2);
        // `first` is the first index that remains in the log after compaction.
        world.inspect(0, &FakeNode { first: 3, snapshot: id(2, 1), ..follower.clone() }).unwrap();
        assert_violates(
            &world.inspect(0, &FakeNode { first: 4, snapshot: id(2, 1), ..follower.clone() }),
            "index_order",
        );
        assert_violates(
            &world.inspect(0, &FakeNode { snapshot: id(3, 3), ..follower }),
            "index_order",
        );
    }
}
