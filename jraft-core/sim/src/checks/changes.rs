//! Checks invariant `single_change`: a leader makes one membership change at a time. To change the
//! voters, it first appends a joint configuration, and appends the new configuration only after the
//! joint one is committed.
//!
//! The first entry of a leader's term repeats the current configuration, and must be committed
//! before the leader starts a change. [`super::election_safety`] and [`super::commit_rule`] check
//! that a joint configuration needs a majority of both the old and the new voters.

use jraft_core::members::ConfigurationEntry;
use jraft_core::sim::NodeView;
use jraft_core::{Configuration, PeerId};

use super::confs::has_same_members;
use super::facts::Facts;
use super::membership::describe_conf;
use super::{Check, Observation, Verdict};

/// Checks that a leader makes one membership change at a time (`single_change`).
pub struct Changes;

/// Returns the configuration that a leader has just appended, and the configuration that precedes
/// it in the log. Returns `None` if the node has not appended one as leader since it was last
/// inspected.
pub(super) fn appended_conf<'a>(
    view: &'a dyn NodeView,
    facts: &'a Facts,
) -> Option<(&'a ConfigurationEntry, &'a ConfigurationEntry)> {
    let new = view.conf();
    // The leader-like roles are `Leader` and `Transferring` (a leader that is transferring
    // leadership).
    let is_from_current_term = view.role().is_leader_like() && new.id.term == view.term();
    // `facts.confs` holds the configurations seen in earlier inspections, by log ID.
    if !is_from_current_term || facts.confs.get(new.id).is_some() {
        return None;
    }
    Some((new, facts.newest_conf_up_to(view, new.id.index.prev())))
}

/// Returns whether `conf` is the first entry of its term.
pub(super) fn is_first_in_term(conf: &ConfigurationEntry, view: &dyn NodeView) -> bool {
    view.term_at(conf.id.index.prev()) != Some(conf.id.term)
}

impl Check for Changes {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        let Observation::Inspected { node, view } = observation else { return Ok(()) };
        let Some((new, old)) = appended_conf(*view, facts) else { return Ok(()) };
        // Guarantee: `reset-peers` begins "a new *history* of the log".
        let candidate_conf = &facts.nodes[*node].conf;
        if facts.is_forced(candidate_conf) && facts.is_forced(new) && is_first_in_term(new, *view) {
            return Ok(());
        }

        let violation = |reason: &str| {
            Err(format!(
                "single_change: leader {node} appended {} after {}: {reason}",
                describe_conf(new),
                describe_conf(old)
            ))
        };
        let readmitted = readmitted_voter(new, old);
        if replaced_incarnations(new, old).any(|voter| Some(voter) != readmitted) {
            return violation("the incarnation of a voter changes without a readmission");
        }
        if is_first_in_term(new, *view) {
            // In each entry, `conf` is the new configuration. `old_conf` is the old one, and is
            // empty unless the entry is joint.
            let is_repeated = has_same_members(&new.conf, &old.conf)
                && has_same_members(&new.old_conf, &old.old_conf);
            return if is_repeated {
                Ok(())
            } else {
                violation("its first entry changes the configuration")
            };
        }
        if view.committed() < old.id.index {
            return violation("the previous configuration is not committed");
        }
        // A stable configuration is one that is not joint.
        match (old.is_stable(), new.is_stable()) {
            (false, _) if !new.is_stable() || !has_same_members(&new.conf, &old.conf) => {
                violation("a joint configuration must be followed by its new configuration")
            }
            (true, false)
                if readmitted.is_some_and(|voter| has_changed_incarnation(voter, facts)) =>
            {
                Ok(())
            }
            (true, false) if !has_same_voters(&new.old_conf, &old.conf) => {
                violation("the old voters differ from those of the previous configuration")
            }
            (true, true) if !has_same_voters(&new.conf, &old.conf) => {
                violation("the voters change without a joint configuration")
            }
            _ => Ok(()),
        }
    }
}

/// Returns the voter that `new` readmits. Such a joint configuration keeps the same voters, and
/// omits only that voter from the old voter set. It records the same incarnation again if the
/// voter's original directory has returned.
fn readmitted_voter<'a>(
    new: &ConfigurationEntry,
    old: &'a ConfigurationEntry,
) -> Option<&'a PeerId> {
    let voters = old.conf.peers();
    let missing = voters.iter().filter(|peer| !new.old_conf.contains(peer)).collect::<Vec<_>>();
    let [readmitted] = missing[..] else { return None };
    let is_readmission = old.is_stable()
        && has_same_voters(&new.conf, &old.conf)
        && new.old_conf.peers().len() + 1 == voters.len();
    is_readmission.then_some(readmitted)
}

/// Returns the voters for which the two configurations record different incarnations.
fn replaced_incarnations<'a>(
    new: &'a ConfigurationEntry,
    old: &ConfigurationEntry,
) -> impl Iterator<Item = &'a PeerId> {
    new.incarnations
        .iter()
        .filter(|(voter, incarnation)| {
            old.incarnation(voter).is_some_and(|previous| previous != **incarnation)
        })
        .map(|(voter, _)| voter)
}

fn has_changed_incarnation(voter: &PeerId, facts: &Facts) -> bool {
    facts
        .node_index(voter)
        .is_some_and(|node| facts.nodes[node].durability.lock().has_changed_incarnation())
}

fn has_same_voters(left: &Configuration, right: &Configuration) -> bool {
    let voters = |conf: &Configuration| Configuration::new(conf.peers().to_vec(), Vec::new());
    has_same_members(&voters(left), &voters(right))
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;

    use super::super::support::{FakeNode, World, assert_violates, conf, peer};
    use super::*;

    /// Returns a leader of term 3 with the commit index `committed`. `log` lists the term of each
    /// entry, starting at index 1.
    fn leader(conf: ConfigurationEntry, log: &[u64], committed: u64) -> FakeNode {
        FakeNode { conf, ..FakeNode::new(Role::Leader, 3, log).committed(committed) }
    }

    /// Returns a test world in which the leader of term 3 has appended the first entry of its term,
    /// at index 2. The arguments of `conf` are the index, the term, the voters and the old voters.
    fn world() -> World<Changes> {
        let mut world = World::new(Changes);
        world.inspect(0, &leader(conf(2, 3, &[0, 1, 2], &[]), &[1, 3], 0)).unwrap();
        world
    }

    #[test]
    fn allows_joint_change_and_learner_change() {
        let mut world = world();
        world.inspect(0, &leader(conf(3, 3, &[0, 1], &[0, 1, 2]), &[1, 3, 3], 2)).unwrap();
        world.inspect(0, &leader(conf(4, 3, &[0, 1], &[]), &[1, 3, 3, 3], 3)).unwrap();
        let mut with_learner = conf(5, 3, &[0, 1], &[]);
        with_learner.conf = Configuration::new(vec![peer(0), peer(1)], vec![peer(2)]);
        world.inspect(0, &leader(with_learner, &[1, 3, 3, 3, 3], 4)).unwrap();
    }

    #[test]
    fn detects_change_before_first_commit() {
        let joint = conf(3, 3, &[0, 1], &[0, 1, 2]);
        assert_violates(&world().inspect(0, &leader(joint, &[1, 3, 3], 1)), "single_change");
    }

    #[test]
    fn detects_change_without_joint_configuration() {
        assert_violates(
            &world().inspect(0, &leader(conf(3, 3, &[0, 1], &[]), &[1, 3, 3], 2)),
            "single_change",
        );
        let wrong_old_voters = conf(3, 3, &[0, 1], &[1, 2]);
        assert_violates(
            &world().inspect(0, &leader(wrong_old_voters, &[1, 3, 3], 2)),
            "single_change",
        );
    }

    #[test]
    fn detects_change_during_joint_configuration() {
        for next in [conf(4, 3, &[1, 2], &[]), conf(4, 3, &[0], &[0, 1])] {
            let mut world = world();
            world.inspect(0, &leader(conf(3, 3, &[0, 1], &[0, 1, 2]), &[1, 3, 3], 2)).unwrap();
            assert_violates(&world.inspect(0, &leader(next, &[1, 3, 3, 3], 3)), "single_change");
        }
    }

    #[test]
    fn detects_change_in_first_entry() {
        let mut world = World::new(Changes);
        assert_violates(
            &world.inspect(0, &leader(conf(2, 3, &[0, 1], &[]), &[1, 3], 0)),
            "single_change",
        );
    }

    #[test]
    fn only_readmission_replaces_incarnation() {
        let replace = |old_voters: &[usize]| {
            let mut world = World::new(Changes);
            let mut first = conf(1, 3, &[0, 1, 2], &[]);
            first.record_incarnation(&peer(2), 7);
            world.inspect(0, &leader(first, &[3], 0)).unwrap();
            world.replace_directory(2, /* incarnation */ 8);
            let mut next = conf(2, 3, &[0, 1, 2], old_voters);
            next.record_incarnation(&peer(2), 8);
            world.inspect(0, &leader(next, &[3, 3], 1))
        };
        replace(&[0, 1]).unwrap();
        assert_violates(&replace(&[]), "single_change");
        assert_violates(&replace(&[0, 1, 2]), "single_change");
    }
}
