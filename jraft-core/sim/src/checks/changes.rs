//! I-19: a leader makes one change of members at a time. If voters change, a joint configuration comes first, and the new one when that
//! is committed.
//!
//! The first entry of a leader repeats the configuration that it found, and must be committed before any change. That both majorities of
//! a joint configuration are needed is checked by [`super::election_safety`] and [`super::commit_rule`].

use jraft_core::members::ConfigurationEntry;

use super::confs::is_same;
use super::facts::Facts;
use super::look::Look;
use super::membership::tell;
use super::{Check, Seen, Verdict};

/// See the [module](self).
pub struct Changes;

/// The configuration that a leader has just written, with the one before it.
pub(super) fn written<'a>(
    inside: &'a dyn Look,
    facts: &'a Facts,
) -> Option<(&'a ConfigurationEntry, &'a ConfigurationEntry)> {
    let new = inside.conf();
    let is_own = inside.role().is_leader_like() && new.id.term == inside.term();
    (is_own && facts.confs.get(new.id).is_none())
        .then(|| (new, facts.newest_conf(inside, new.id.index.prev())))
}

/// Whether this is the first entry of its term.
pub(super) fn is_first(conf: &ConfigurationEntry, inside: &dyn Look) -> bool {
    inside.term_of(conf.id.index.prev()) != Some(conf.id.term)
}

impl Check for Changes {
    fn see(&mut self, seen: &Seen<'_>, facts: &Facts) -> Verdict {
        let Seen::Looked { node, inside } = seen else { return Ok(()) };
        let Some((new, old)) = written(*inside, facts).filter(|_| !facts.gave_up) else {
            return Ok(());
        };
        let wrong = |why: &str| {
            Err(format!("I-19: leader {node} writes {} after {}: {why}", tell(new), tell(old)))
        };
        if is_first(new, *inside) {
            let is_repeated =
                is_same(&new.conf, &old.conf) && is_same(&new.old_conf, &old.old_conf);
            return if is_repeated { Ok(()) } else { wrong("its first entry is a change") };
        }
        if inside.committed() < old.id.index {
            return wrong("that is not committed");
        }
        match (old.is_stable(), new.is_stable()) {
            (false, _) if !new.is_stable() || !is_same(&new.conf, &old.conf) => {
                wrong("the joint change is not over")
            }
            (true, false) if heals(new, old) => Ok(()),
            (true, false) if !is_same_voters(&new.old_conf, &old.conf) => {
                wrong("the old members are others")
            }
            (true, true) if !is_same_voters(&new.conf, &old.conf) => {
                wrong("voters change without a joint configuration")
            }
            _ => Ok(()),
        }
    }
}

/// Whether a voter comes back with another data directory: the old half lacks it, and nobody else.
fn heals(new: &ConfigurationEntry, old: &ConfigurationEntry) -> bool {
    let voters = old.conf.peers();
    let missing = voters.iter().filter(|peer| !new.old_conf.contains(peer)).collect::<Vec<_>>();
    let [healed] = missing[..] else { return false };
    is_same_voters(&new.conf, &old.conf)
        && new.old_conf.peers().len() + 1 == voters.len()
        && new.incarnation_of(healed) != old.incarnation_of(healed)
}

fn is_same_voters(
    one: &jraft_core::members::Configuration,
    other: &jraft_core::members::Configuration,
) -> bool {
    let voters = |of: &jraft_core::members::Configuration| {
        jraft_core::members::Configuration::new(of.peers().to_vec(), Vec::new())
    };
    is_same(&voters(one), &voters(other))
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;

    use super::super::support::{Fake, World, assert_breaks, conf, peer};
    use super::*;

    fn leads(conf: ConfigurationEntry, log: &[u64], committed: u64) -> Fake {
        Fake { conf, ..Fake::new(Role::Leader, 3, log).committed(committed) }
    }

    /// A leader of term 3 whose first entry is entry 2.
    fn world() -> World<Changes> {
        let mut world = World::new(Changes);
        world.look(0, &leads(conf(2, 3, &[0, 1, 2], &[]), &[1, 3], 0)).unwrap();
        world
    }

    #[test]
    fn two_entries_change_the_voters_and_one_the_learners() {
        let mut world = world();
        world.look(0, &leads(conf(3, 3, &[0, 1], &[0, 1, 2]), &[1, 3, 3], 2)).unwrap();
        world.look(0, &leads(conf(4, 3, &[0, 1], &[]), &[1, 3, 3, 3], 3)).unwrap();
        let mut learns = conf(5, 3, &[0, 1], &[]);
        learns.conf =
            jraft_core::members::Configuration::new(vec![peer(0), peer(1)], vec![peer(2)]);
        world.look(0, &leads(learns, &[1, 3, 3, 3, 3], 4)).unwrap();
    }

    #[test]
    fn a_change_before_the_first_commit_of_the_term_is_found() {
        let joint = conf(3, 3, &[0, 1], &[0, 1, 2]);
        assert_breaks(&world().look(0, &leads(joint, &[1, 3, 3], 1)), "I-19");
    }

    #[test]
    fn a_change_without_a_joint_configuration_is_found() {
        assert_breaks(&world().look(0, &leads(conf(3, 3, &[0, 1], &[]), &[1, 3, 3], 2)), "I-19");
        let others = conf(3, 3, &[0, 1], &[1, 2]);
        assert_breaks(&world().look(0, &leads(others, &[1, 3, 3], 2)), "I-19");
    }

    #[test]
    fn a_joint_change_is_finished_before_anything_else() {
        for next in [conf(4, 3, &[1, 2], &[]), conf(4, 3, &[0], &[0, 1])] {
            let mut world = world();
            world.look(0, &leads(conf(3, 3, &[0, 1], &[0, 1, 2]), &[1, 3, 3], 2)).unwrap();
            assert_breaks(&world.look(0, &leads(next, &[1, 3, 3, 3], 3)), "I-19");
        }
    }

    #[test]
    fn a_first_entry_that_changes_something_is_found() {
        let mut world = World::new(Changes);
        assert_breaks(&world.look(0, &leads(conf(2, 3, &[0, 1], &[]), &[1, 3], 0)), "I-19");
    }
}
