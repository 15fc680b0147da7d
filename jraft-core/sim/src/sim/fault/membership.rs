//! Membership changes and data loss. After the fault phase all nodes are made members again, so
//! that the later phases can check each of them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use jraft_core::members::{ConfigurationChange, ConfigurationEntry};
use jraft_core::{Configuration, LogIndex};

use crate::checks::confs::has_same_members;
use crate::sim::run::{await_or_fail, restart_down_nodes};
use crate::sim::storage::database::Contents;
use crate::sim::world::World;

/// The time limit, in election timeouts, for making all nodes members. It allows for retries,
/// because the leader aborts a change if a new voter is unresponsive for five election timeouts.
const MAX_ELECTION_TIMEOUTS: u64 = 120;
/// The interval at which the membership change is retried.
const RETRY_NANOS: u64 = 100_000_000;

impl World {
    /// Asks every node that considers itself leader to make `voters` and `learners` the new
    /// configuration.
    pub(crate) fn request_membership_change(&self, voters: &[usize], learners: &[usize]) {
        let to_peers =
            |nodes: &[usize]| nodes.iter().map(|&node| self.peers()[node].clone()).collect();
        self.request_conf(
            &Configuration::new(to_peers(voters), to_peers(learners)),
            /* is_confirmed */ &Arc::default(),
        );
    }

    /// Asks every node that considers itself leader to make `conf` the new configuration. Sets
    /// `is_confirmed` when one of them confirms the change.
    fn request_conf(&self, conf: &Configuration, is_confirmed: &Arc<AtomicBool>) {
        for node in 0..self.nodes.len() {
            let process = self.executor.pid(node).zip(self.observer.node(node));
            let Some((pid, handle)) = process.filter(|(_, handle)| handle.is_leader()) else {
                continue;
            };
            // A voter cannot become a learner directly. If `conf` lists a current voter as a
            // learner, this request only removes that voter, and a later request adds it as a
            // learner.
            let is_voter = |peer: &&_| handle.status().conf.contains(peer);
            let learners = conf.learners().iter().filter(|peer| !is_voter(peer)).cloned().collect();
            let change =
                ConfigurationChange::set_all(Configuration::new(conf.peers().to_vec(), learners));
            let (target, is_confirmed) = (conf.clone(), Arc::clone(is_confirmed));
            let in_flight = Arc::clone(&self.membership_requests);
            // The node may reject the request, or crash before it responds.
            let task = async move {
                let members = handle.change_members(change).await;
                drop(in_flight);
                if members.is_ok_and(|members| has_same_members(&members, &target)) {
                    is_confirmed.store(true, Ordering::Relaxed);
                }
            };
            self.executor.spawn(Some(pid), "caller", Box::pin(task));
        }
    }
}

impl World {
    /// Wipes the disk of a member and restarts the member under the same ID. This is safe only if
    /// the other voters can detect the data loss. The call therefore does nothing unless each of
    /// them has persisted the member's incarnation (the random ID of its data directory). It also
    /// does nothing while an earlier wiped member does not count towards the quorum yet.
    pub(crate) fn wipe(self: &Arc<Self>, node: usize) {
        let Some(old_incarnation) = self.incarnation_if_expendable(node) else { return };
        self.lose_disk(node, old_incarnation);
        self.nodes[node].database.on_directory_replaced(Contents::default());
        self.fault_counts.lock().increment("disk wiped");
        self.ensure_running(node);
    }

    /// Returns the incarnation of `node` if the group tolerates the loss of its data now.
    pub(crate) fn incarnation_if_expendable(&self, node: usize) -> Option<u64> {
        let is_tolerated =
            self.is_wiped_member_readmitted() && self.do_others_know_incarnation(node);
        self.committed_incarnation(node).filter(|_| is_tolerated)
    }

    /// Returns whether the last member that lost its disk or database counts towards the quorum
    /// again. Also returns `true` if there is no such member.
    pub(crate) fn is_wiped_member_readmitted(&self) -> bool {
        let wiped = *self.last_wiped.lock();
        wiped.is_none_or(|(node, old_incarnation)| {
            let new_incarnation = self.committed_incarnation(node);
            new_incarnation.is_some_and(|new_incarnation| new_incarnation != old_incarnation)
        }) && self.is_database_repaired()
    }

    /// Returns the incarnation of a member in the latest committed configuration, or `None` if that
    /// is a joint configuration or has no incarnation for the member.
    pub(crate) fn committed_incarnation(&self, node: usize) -> Option<u64> {
        let checker = self.observer.checker.lock();
        let conf = checker.facts.committed_conf(LogIndex(u64::MAX));
        conf.incarnation(&self.peers()[node]).filter(|_| conf.is_stable())
    }

    /// Returns whether all other voters have persisted an incarnation of `node`.
    pub(crate) fn do_others_know_incarnation(&self, node: usize) -> bool {
        let mut others = (0..self.voter_count()).filter(|&other| other != node);
        others.all(|other| self.persisted_conf(other).incarnation(&self.peers()[node]).is_some())
    }

    /// Returns the latest configuration that `node` has persisted.
    pub(crate) fn persisted_conf(&self, node: usize) -> ConfigurationEntry {
        let checker = self.observer.checker.lock();
        let facts = &checker.facts;
        let durability = &facts.nodes[node].durability;
        let is_durable = |id| facts.holds_durably(&mut durability.lock(), id);
        facts.confs.newest(LogIndex(u64::MAX), is_durable).clone()
    }
}

/// Ends all faults, and makes all nodes members again. Then restores one node from a stale backup,
/// if a suitable one exists, and waits until that node is readmitted, that is, counts towards the
/// quorum again.
pub(crate) fn restore_membership(world: &Arc<World>) {
    world.heal();
    let (voters, learners) = world.peers().split_at(world.voter_count());
    add_all_members(world, &Configuration::new(voters.to_vec(), learners.to_vec()));
    await_readmission(world);
    // Wait for messages delayed during the fault phase, which could depose the leader.
    let last_delayed_arrival = world.observer.checker.lock().facts.last_delayed_arrival;
    world.run_until(last_delayed_arrival, |_| false);
    // `run_until` retries `restore_backup` until it has restored a node, or the deadline passes.
    if world.run_until(
        world.executor.now() + world.election_and_commit_limit_nanos(),
        World::restore_backup,
    ) {
        await_readmission(world);
    }
}

/// Waits until a member that lost its data is readmitted.
fn await_readmission(world: &Arc<World>) {
    let violation = "progress: a wiped member was not readmitted";
    await_catch_up(world, World::is_wiped_member_readmitted, violation);
}

/// Waits for a condition that needs a member to catch up. Reports `violation` on timeout.
pub(super) fn await_catch_up(
    world: &Arc<World>,
    is_done: impl Fn(&World) -> bool,
    violation: &str,
) {
    if world.executor.violation().is_some() {
        return;
    }
    let timeout = MAX_ELECTION_TIMEOUTS * world.max_election_timeout().as_nanos() as u64;
    // Pause the clients after a quarter of the time limit, so that the member can catch up.
    let pause_at = world.executor.now() + timeout / 4;
    let poll = |world: &Arc<World>| {
        world.history.set_clients_paused(world.executor.now() >= pause_at);
        let was_done = is_done(world);
        restart_down_nodes(world);
        was_done
    };
    await_or_fail(world, timeout, poll, || violation.to_owned());
    world.history.set_clients_paused(false);
}

fn add_all_members(world: &Arc<World>, conf: &Configuration) {
    if world.executor.violation().is_some() {
        return;
    }
    let timeout = MAX_ELECTION_TIMEOUTS * world.max_election_timeout().as_nanos() as u64;
    let (is_confirmed, mut requested_at) = (Arc::default(), 0);
    // With some options, the leader sends only one small entry at a time, so new members cannot
    // catch up while clients keep writing. Pause the clients after a quarter of the time limit.
    let pause_at = world.executor.now() + timeout / 4;
    let is_done = |world: &Arc<World>| {
        world.history.set_clients_paused(world.executor.now() >= pause_at);
        if world.executor.now() >= requested_at + RETRY_NANOS {
            requested_at = world.executor.now();
            // Concurrent requests execute in any order, so an earlier one that is still in flight
            // could undo this one after its confirmation.
            let is_only_request = Arc::strong_count(&world.membership_requests) == 1;
            let ignored = Arc::default();
            world.request_conf(conf, if is_only_request { &is_confirmed } else { &ignored });
        }
        let was_confirmed = is_confirmed.load(Ordering::Relaxed);
        restart_down_nodes(world);
        was_confirmed
    };
    await_or_fail(world, timeout, is_done, || "progress: not all nodes became members".to_owned());
    world.history.set_clients_paused(false);
}
