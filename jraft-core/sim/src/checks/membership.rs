//! Invariant `latest_configuration`: a node uses the newest configuration in its log, committed or
//! not. If the log contains no configuration, the node uses the initial one.

use jraft_core::LogId;
use jraft_core::members::ConfigurationEntry;
use jraft_core::sim::NodeView;

use super::confs::has_same_members;
use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// Checks that a node uses the newest configuration in its log (`latest_configuration`).
pub struct Membership;

impl Check for Membership {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        match observation {
            // Guarantee: `reset-peers` begins "a new *history* of the log". Its configuration is in
            // no log until a leader is elected.
            Observation::Inspected { view, .. } if facts.is_forced(view.conf()) => Ok(()),
            Observation::Inspected { node, view } => check_uses_newest(*node, *view, facts),
            Observation::Appends { node, entries, .. } => {
                for conf in entries.iter().filter_map(ConfigurationEntry::from_entry) {
                    if let Some(known) = facts.confs.get(conf.id)
                        && !entries_have_same_members(known, &conf)
                    {
                        return Err(format!(
                            "latest_configuration: node {node} wrote {}, but the known entry with \
                             that ID is {}",
                            describe_conf(&conf),
                            describe_conf(known)
                        ));
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

fn check_uses_newest(node: usize, view: &dyn NodeView, facts: &Facts) -> Verdict {
    let current = view.conf();
    let newest = facts.newest_conf_up_to(view, view.last_log().index);
    // `facts` is updated after the checks, so it may not have recorded the node's newest
    // configuration entry yet.
    let is_unrecorded = current.id.index > view.snapshot().index
        && current.id.index > newest.id.index
        && view.term_at(current.id.index) == Some(current.id.term);
    // A node that is not a member of the initial configuration starts with an empty one, and keeps
    // it until the node is added to the group.
    let is_unconfigured = newest.id == LogId::NONE
        && current.conf.is_empty()
        && !newest.conf.contains(&facts.peers[node])
        && !newest.conf.is_learner(&facts.peers[node]);
    if is_unrecorded
        || is_unconfigured
        || current.id.index >= newest.id.index && entries_have_same_members(current, newest)
    {
        return Ok(());
    }
    Err(format!(
        "latest_configuration: node {node} uses {}, but the newest in its log is {}",
        describe_conf(current),
        describe_conf(newest)
    ))
}

/// Returns whether two entries have the same new and old members. Ignores their log IDs.
fn entries_have_same_members(left: &ConfigurationEntry, right: &ConfigurationEntry) -> bool {
    has_same_members(&left.conf, &right.conf) && has_same_members(&left.old_conf, &right.old_conf)
}

/// Formats a configuration as `a:1,b:1 at 7@2` (members, then index and term). For a joint
/// configuration, `(old: c:1)` follows the members.
pub(super) fn describe_conf(conf: &ConfigurationEntry) -> String {
    let old_voters =
        if conf.old_conf.is_empty() { String::new() } else { format!(" (old: {})", conf.old_conf) };
    format!("{}{old_voters} at {}", conf.conf, conf.id)
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;
    use jraft_core::storage::LogEntry;

    use super::super::support::{FakeNode, World, assert_violates, conf, id};
    use super::*;

    /// Returns a follower in term 3 that uses `conf`, and whose entries have the terms in `log`.
    fn follower(conf: ConfigurationEntry, log: &[u64]) -> FakeNode {
        FakeNode { conf, ..FakeNode::new(Role::Follower, 3, log) }
    }

    /// Returns a group in which the entry with index 2 and term 1 is a joint configuration that
    /// removes node 2. An entry with index 2 and another term is not a configuration.
    ///
    /// The arguments of `conf` are the index, the term, the voters and the old voters.
    fn world() -> World<Membership> {
        let mut world = World::new(Membership);
        world.inspect(0, &follower(conf(0, 0, &[2, 0, 1], &[]), &[1])).unwrap();
        world.inspect(0, &follower(conf(2, 1, &[0, 1], &[0, 1, 2]), &[1, 1])).unwrap();
        world
    }

    #[test]
    fn allows_newest_configuration_until_truncated() {
        let mut world = world();
        world.inspect(1, &follower(conf(2, 1, &[1, 0], &[0, 1, 2]), &[1, 1, 1])).unwrap();
        world.inspect(1, &follower(conf(0, 0, &[0, 1, 2], &[]), &[1, 2, 2])).unwrap();
        let snapshot =
            FakeNode { snapshot: id(3, 1), first: 4, ..FakeNode::new(Role::Follower, 3, &[1; 3]) };
        world.inspect(2, &FakeNode { conf: conf(3, 1, &[0, 1], &[0, 1, 2]), ..snapshot }).unwrap();
    }

    #[test]
    fn detects_other_configuration() {
        for (conf, log) in [
            (conf(0, 0, &[0, 1, 2], &[]), &[1, 1][..]),
            (conf(2, 1, &[0, 1], &[]), &[1, 1]),
            (conf(2, 1, &[0, 1], &[0, 1, 2]), &[1, 2]),
            (conf(0, 0, &[0, 1], &[]), &[]),
            (conf(0, 0, &[], &[]), &[]),
        ] {
            assert_violates(&world().inspect(1, &follower(conf, log)), "latest_configuration");
        }
    }

    #[test]
    fn allows_empty_configuration_on_non_member() {
        let mut world = World::new(Membership);
        world.facts.confs = super::super::confs::Confs::new(conf(0, 0, &[0, 1], &[]).conf);
        world.inspect(2, &follower(conf(0, 0, &[], &[]), &[])).unwrap();
        assert_violates(
            &world.inspect(1, &follower(conf(0, 0, &[], &[]), &[])),
            "latest_configuration",
        );
    }

    #[test]
    fn detects_conflicting_configuration_entry() {
        let entry = |conf: ConfigurationEntry| LogEntry::configuration(conf.id, conf.to_peers());
        let observe_write = |conf| -> Verdict {
            let entries = [entry(conf)];
            world().observe(&Observation::Appends { node: 0, prev_term: None, entries: &entries })
        };
        observe_write(conf(2, 1, &[0, 1], &[0, 1, 2])).unwrap();
        assert_violates(&observe_write(conf(2, 1, &[0, 1], &[])), "latest_configuration");
    }
}
