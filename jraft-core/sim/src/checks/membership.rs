//! I-18: a node uses the newest configuration in its log, also if it is not committed. Without one it uses that which it was started
//! with.

use jraft_core::members::ConfigurationEntry;
use jraft_core::storage::LogId;

use super::confs::is_same;
use super::facts::Facts;
use super::look::Look;
use super::{Check, Seen, Verdict};

/// See the [module](self).
pub struct Membership;

impl Check for Membership {
    fn see(&mut self, seen: &Seen<'_>, facts: &Facts) -> Verdict {
        match seen {
            Seen::Looked { .. } if facts.gave_up => Ok(()),
            Seen::Looked { node, inside } => uses_the_newest(*node, *inside, facts),
            Seen::Appends { node, entries, .. } => {
                let confs = entries.iter().filter_map(ConfigurationEntry::from_entry);
                let mut known =
                    confs.filter_map(|conf| Some((facts.confs.get(conf.id)?.clone(), conf)));
                match known.find(|(known, conf)| !is_equal(known, conf)) {
                    Some((known, conf)) => Err(format!(
                        "I-18: node {node} writes {}, which is {}",
                        tell(&conf),
                        tell(&known)
                    )),
                    None => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}

fn uses_the_newest(node: usize, inside: &dyn Look, facts: &Facts) -> Verdict {
    let (uses, newest) = (inside.conf(), facts.newest_conf(inside, inside.last_log().index));
    let is_new = uses.id.index > inside.snapshot().index
        && uses.id.index > newest.id.index
        && inside.term_of(uses.id.index) == Some(uses.id.term);
    // Nobody has told it who the members are.
    let is_stranger = newest.id == LogId::NONE
        && uses.conf.is_empty()
        && !newest.conf.contains(&facts.peers[node])
        && !newest.conf.is_learner(&facts.peers[node]);
    if is_new || is_stranger || uses.id.index >= newest.id.index && is_equal(uses, newest) {
        return Ok(());
    }
    Err(format!("I-18: node {node} uses {}, newest in its log is {}", tell(uses), tell(newest)))
}

fn is_equal(one: &ConfigurationEntry, other: &ConfigurationEntry) -> bool {
    is_same(&one.conf, &other.conf) && is_same(&one.old_conf, &other.old_conf)
}

/// `a:1,b:1 of 7@2`, or with `before c:1` during a joint change.
pub(super) fn tell(conf: &ConfigurationEntry) -> String {
    let before =
        if conf.old_conf.is_empty() { String::new() } else { format!(" before {}", conf.old_conf) };
    format!("{}{before} of {}", conf.conf, conf.id)
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;
    use jraft_core::storage::LogEntry;

    use super::super::support::{Fake, World, assert_breaks, conf, id};
    use super::*;

    fn uses(conf: ConfigurationEntry, log: &[u64]) -> Fake {
        Fake { conf, ..Fake::new(Role::Follower, 3, log) }
    }

    /// Entry 2 of term 1 removes node 2; that of term 2 does not.
    fn world() -> World<Membership> {
        let mut world = World::new(Membership);
        world.look(0, &uses(conf(0, 0, &[2, 0, 1], &[]), &[1])).unwrap();
        world.look(0, &uses(conf(2, 1, &[0, 1], &[0, 1, 2]), &[1, 1])).unwrap();
        world
    }

    #[test]
    fn the_newest_in_the_log_is_used_until_it_is_truncated() {
        let mut world = world();
        world.look(1, &uses(conf(2, 1, &[1, 0], &[0, 1, 2]), &[1, 1, 1])).unwrap();
        world.look(1, &uses(conf(0, 0, &[0, 1, 2], &[]), &[1, 2, 2])).unwrap();
        let snapshot =
            Fake { snapshot: id(3, 1), first: 4, ..Fake::new(Role::Follower, 3, &[1; 3]) };
        world.look(2, &Fake { conf: conf(3, 1, &[0, 1], &[0, 1, 2]), ..snapshot }).unwrap();
    }

    #[test]
    fn any_other_is_found() {
        for (used, log) in [
            (conf(0, 0, &[0, 1, 2], &[]), &[1, 1][..]),
            (conf(2, 1, &[0, 1], &[]), &[1, 1]),
            (conf(2, 1, &[0, 1], &[0, 1, 2]), &[1, 2]),
            (conf(0, 0, &[0, 1], &[]), &[]),
            (conf(0, 0, &[], &[]), &[]),
        ] {
            assert_breaks(&world().look(1, &uses(used, log)), "I-18");
        }
    }

    #[test]
    fn a_stranger_has_none_until_it_is_told() {
        let mut world = World::new(Membership);
        world.facts.confs = super::super::confs::Confs::new(conf(0, 0, &[0, 1], &[]).conf);
        world.look(2, &uses(conf(0, 0, &[], &[]), &[])).unwrap();
        assert_breaks(&world.look(1, &uses(conf(0, 0, &[], &[]), &[])), "I-18");
    }

    #[test]
    fn an_entry_that_holds_another_one_is_found() {
        let entry = |conf: ConfigurationEntry| LogEntry::configuration(conf.id, conf.to_peers());
        let writes = |conf| -> Verdict {
            let entries = [entry(conf)];
            world().see(&Seen::Appends { node: 0, before: None, entries: &entries })
        };
        writes(conf(2, 1, &[0, 1], &[0, 1, 2])).unwrap();
        assert_breaks(&writes(conf(2, 1, &[0, 1], &[])), "I-18");
    }
}
