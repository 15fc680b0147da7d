//! I-21: a snapshot holds exactly the state after its last entry, and loading one never leads a node back. And the part of I-11
//! that is about snapshots: only what a snapshot holds is compacted, and no snapshot is ahead of the log, unless it was installed.

use jraft_core::members::ConfigurationEntry;
use jraft_core::storage::{LogId, LogIndex};

use super::confs::is_same;
use super::facts::Facts;
use super::look::Look;
use super::membership::tell;
use super::{Check, Seen, Verdict};

/// See the [module](self).
pub struct Snapshots;

impl Check for Snapshots {
    fn see(&mut self, seen: &Seen<'_>, facts: &Facts) -> Verdict {
        match seen {
            Seen::Publishes { node, last, state, installed } => {
                is_the_truth(*node, last.id, *state, facts)?;
                fits_the_disk(*node, last, *installed, facts)
            }
            Seen::Loads { node, last, state } => {
                let applied = facts.nodes[*node].applied;
                if last.index < applied {
                    return Err(format!("I-21: node {node} goes back from {applied} to {last}"));
                }
                is_the_truth(*node, *last, *state, facts)
            }
            Seen::Compacts { node, first_kept: next } | Seen::Resets { node, next } => {
                let end = facts.nodes[*node].record.lock().durable_snapshot();
                if *next <= end.index.next() {
                    return Ok(());
                }
                Err(format!(
                    "I-11: node {node} forgets what is before {next}, its snapshot ends at {end}"
                ))
            }
            Seen::Looked { node, inside } => in_order(*node, *inside),
            _ => Ok(()),
        }
    }
}

fn is_the_truth(node: usize, last: LogId, state: u64, facts: &Facts) -> Verdict {
    let truth = facts.truth(last.index).map(|truth| truth.id);
    if truth != Some(last) {
        return Err(format!("I-21: node {node} has a snapshot up to {last}, committed: {truth:?}"));
    }
    match facts.state_at(last.index) {
        Some(truth) if truth != state => {
            Err(format!("I-21: node {node} has a snapshot that is not the state after {last}"))
        }
        _ => Ok(()),
    }
}

fn fits_the_disk(
    node: usize,
    last: &ConfigurationEntry,
    installed: bool,
    facts: &Facts,
) -> Verdict {
    let (id, members) = (last.id, facts.committed_conf(last.id.index));
    if !is_same(&last.conf, &members.conf) || !is_same(&last.old_conf, &members.old_conf) {
        let (has, members) = (tell(last), tell(members));
        return Err(format!("I-21: node {node} has a snapshot with {has}, members are {members}"));
    }
    let mut disk = facts.nodes[node].record.lock();
    let term = disk.durable_meta_term();
    if id.term > term {
        return Err(format!("I-15: node {node} has a snapshot up to {id}, durable is term {term}"));
    }
    let in_log = disk.durable_log().get(id.index).map(|mark| mark.id);
    if installed || !facts.is_answerable() || in_log == Some(id) {
        return Ok(());
    }
    let disk = disk.describe();
    Err(format!("I-11: node {node} has a snapshot up to {id}, ahead of its log: {disk}"))
}

fn in_order(node: usize, inside: &dyn Look) -> Verdict {
    let (compacted, snapshot) = (inside.first_log().0.saturating_sub(1), inside.snapshot().index);
    let committed = inside.committed();
    if LogIndex(compacted) <= snapshot && snapshot <= committed {
        return Ok(());
    }
    Err(format!(
        "I-11: node {node} compacted {compacted}, its snapshot ends at {snapshot}, committed is {committed}"
    ))
}

#[cfg(test)]
mod tests {
    use jraft_core::members::Configuration;
    use jraft_core::status::Role;

    use super::super::support::{Fake, World, assert_breaks, id, mark, peer};
    use super::*;

    /// Entries 1 to 3 are committed. Entry 2 is one of a user, after which the state is 7.
    fn world() -> World<Snapshots> {
        let mut world = World::new(Snapshots);
        world.meta(0, 3, None);
        world.durable(0, &[1, 1, 3]);
        world.look(0, &Fake::new(Role::Leader, 3, &[1, 1, 3]).committed(3)).unwrap();
        world.see(&Seen::Applies { node: 0, mark: mark(2, 1, "x"), state: 7 }).unwrap();
        world
    }

    fn publishes(
        world: &mut World<Snapshots>,
        node: usize,
        last: LogId,
        state: u64,
        installed: bool,
    ) -> Verdict {
        let conf = Configuration::new((0..3).map(peer).collect(), Vec::new());
        let last = ConfigurationEntry::new(last, conf, Configuration::default());
        world.see(&Seen::Publishes { node, last: &last, state, installed })
    }

    #[test]
    fn a_snapshot_of_the_truth_is_well() {
        let mut world = world();
        publishes(&mut world, 0, id(2, 1), 7, false).unwrap();
        publishes(&mut world, 0, id(3, 3), 7, false).unwrap();
        world.meta(1, 3, None);
        publishes(&mut world, 1, id(3, 3), 7, true).unwrap();
        world.see(&Seen::Loads { node: 1, last: id(3, 3), state: 7 }).unwrap();
    }

    #[test]
    fn another_state_or_another_past_is_found() {
        assert_breaks(&publishes(&mut world(), 0, id(3, 3), 8, false), "I-21");
        assert_breaks(&publishes(&mut world(), 0, id(3, 1), 7, false), "I-21");
        assert_breaks(&publishes(&mut world(), 0, id(4, 3), 7, false), "I-21");
        assert_breaks(&world().see(&Seen::Loads { node: 1, last: id(3, 3), state: 8 }), "I-21");
        assert_breaks(&world().see(&Seen::Loads { node: 0, last: id(1, 1), state: 7 }), "I-21");
        let nobody = ConfigurationEntry { id: id(3, 3), ..ConfigurationEntry::default() };
        let seen = Seen::Publishes { node: 0, last: &nobody, state: 7, installed: false };
        assert_breaks(&world().see(&seen), "I-21");
    }

    #[test]
    fn a_snapshot_that_the_disk_does_not_support_is_found() {
        let mut world = world();
        assert_breaks(&publishes(&mut world, 1, id(3, 3), 7, true), "I-15");
        world.meta(1, 3, None);
        assert_breaks(&publishes(&mut world, 1, id(3, 3), 7, false), "I-11");
    }

    #[test]
    fn only_what_a_durable_snapshot_holds_is_forgotten() {
        let mut world = world();
        let mut disk = world.facts.nodes[0].record.lock();
        disk.snapshot_sealed(id(2, 1));
        disk.snapshot_published(5);
        drop(disk);
        let compacts = |next| Seen::Compacts { node: 0, first_kept: LogIndex(next) };
        world.see(&compacts(3)).unwrap();
        assert_breaks(&world.see(&compacts(4)), "I-11");
        world.see(&Seen::Resets { node: 0, next: LogIndex(3) }).unwrap();
        assert_breaks(&world.see(&Seen::Resets { node: 0, next: LogIndex(4) }), "I-11");
        let log = Fake::new(Role::Follower, 3, &[1, 1, 3]).committed(2);
        world.look(0, &Fake { first: 3, snapshot: id(2, 1), ..log.clone() }).unwrap();
        assert_breaks(
            &world.look(0, &Fake { first: 4, snapshot: id(2, 1), ..log.clone() }),
            "I-11",
        );
        assert_breaks(&world.look(0, &Fake { snapshot: id(3, 3), ..log }), "I-11");
    }
}
