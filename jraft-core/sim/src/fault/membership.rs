//! Membership changes and data loss. After the fault phase all nodes are made members again, so
//! that the later phases can check each of them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jraft_core::members::{ConfigurationChange, ConfigurationEntry};
use jraft_core::{Configuration, LogIndex};

use crate::checks::confs::has_same_members;
use crate::group::{SimGroup, WipedMember};
use crate::plan::CrashMode;
use crate::run::convergence::catch_up_nanos;
use crate::storage::database::Contents;
use crate::workload::state::MachineState;
use crate::world::World;

/// How long a member tries to catch up while the clients keep writing, in election timeouts.
const ELECTION_TIMEOUTS_UNDER_LOAD: u64 = 30;
/// The time that a member gets after that, in addition to the time for its lag. It allows for
/// retries, because the leader aborts a change if a new voter is unresponsive for five election
/// timeouts, and delays the readmission of a member that loses its data repeatedly.
const ELECTION_TIMEOUTS_FOR_RETRIES: u64 = 60;
/// The interval at which the membership change is retried.
const RETRY_NANOS: u64 = 100_000_000;

impl World {
    /// Asks every node that considers itself leader to make `voters` and `learners` the new
    /// configuration.
    pub(crate) fn request_membership_change(&self, voters: &[usize], learners: &[usize]) {
        let to_peers =
            |nodes: &[usize]| nodes.iter().map(|&node| self.peers()[node].clone()).collect();
        let conf = Configuration::new(to_peers(voters), to_peers(learners));
        for group in &self.groups {
            request_conf(group, &conf, /* is_confirmed */ &Arc::default());
        }
    }

    /// Wipes the disk of a node and restarts its members under the same IDs, if the groups
    /// tolerate that.
    pub(crate) fn wipe(self: &Arc<Self>, node: usize) {
        if self.tolerates_loss_of(node) {
            self.crash(node, CrashMode::Power);
            self.keep_directory(node);
            self.erase_disk(node, |_| Contents::default());
            self.fault_counts.lock().increment("disk wiped");
            self.ensure_running(node);
        }
    }

    /// Erases the disk of a stopped node. Its members are excluded from quorums until their groups
    /// have recorded their new incarnations. `database` returns the database that each one needs.
    pub(super) fn erase_disk(
        &self,
        node: usize,
        mut database: impl FnMut(&SimGroup) -> Contents<MachineState>,
    ) {
        self.nodes[node].disk.clear();
        self.nodes[node].armed_faults.lock().has_latent_corruption = false;
        self.set_corrupt(node, false);
        for group in &self.groups {
            self.record_wipe(group, node);
            group.on_data_erased(node, database(group));
        }
    }

    fn record_wipe(&self, group: &SimGroup, node: usize) {
        if let Some(incarnation) = self.committed_incarnation(group, node) {
            *group.last_wiped.lock() = Some(WipedMember { node, old_incarnation: incarnation });
        }
    }

    /// Destroys one member, and starts it again without data after `pause`. Does nothing and
    /// returns `false` unless it is running, and its group tolerates the loss.
    pub(crate) fn recreate_member(
        self: &Arc<Self>,
        node: usize,
        group: &Arc<SimGroup>,
        pause: Duration,
    ) -> bool {
        let is_possible = self.can_restart_member(node, group)
            && self.are_other_disks_intact(node)
            && self.is_expendable(group, node);
        if is_possible {
            self.record_wipe(group, node);
            // The backup would bring the member back.
            *self.nodes[node].backup.lock() = None;
            self.restart_member(node, group, pause, /* destroys */ true);
        }
        is_possible
    }

    /// Returns whether all groups tolerate that `node` loses its data now.
    pub(crate) fn tolerates_loss_of(&self, node: usize) -> bool {
        self.are_other_disks_intact(node)
            && self.all_groups(|group| self.is_expendable(group, node))
    }

    /// Returns whether `group` tolerates that its member on `node` loses its data. The readmission
    /// of any member that has lost data earlier must be committed, but that member need not have
    /// received it yet.
    ///
    /// In a group with SOFAJRaft members, each other voter must also have persisted the member's
    /// incarnation. Guarantee: it is one of the exceptions if a "leader has no incarnation for it".
    fn is_expendable(&self, group: &SimGroup, node: usize) -> bool {
        let knows_incarnation =
            |other| persisted_conf(group, other).incarnation(&self.peers()[node]).is_some();
        let mut other_voters = (0..self.voter_count()).filter(|&other| other != node);
        self.is_readmission_committed(group)
            && (self.plan().sofajraft.is_empty() || other_voters.all(knows_incarnation))
            && self.committed_incarnation(group, node).is_some()
    }

    /// Returns whether the last member that lost its disk or database counts towards the quorum
    /// again. Also returns `true` if there is no such member.
    pub(super) fn is_readmission_committed(&self, group: &SimGroup) -> bool {
        let wiped = *group.last_wiped.lock();
        let is_committed = wiped.is_none_or(|WipedMember { node, old_incarnation }| {
            let new_incarnation = self.committed_incarnation(group, node);
            new_incarnation.is_some_and(|new_incarnation| new_incarnation != old_incarnation)
                && group.members[node].removal.lock().is_none()
        });
        is_committed
            && self.are_databases_repaired(group)
            && self.has_returned_member_rejoined(group)
    }

    /// Like [`Self::is_readmission_committed`], but the member must also have persisted its
    /// readmission, which can commit long before the member receives it.
    pub(crate) fn is_wiped_member_readmitted(&self, group: &SimGroup) -> bool {
        let wiped = *group.last_wiped.lock();
        let has_received_readmission = wiped.is_none_or(|WipedMember { node, .. }| {
            let persisted = persisted_conf(group, node).incarnation(&self.peers()[node]);
            persisted == self.committed_incarnation(group, node)
        });
        has_received_readmission && self.is_readmission_committed(group)
    }

    /// Returns the incarnation of a member in the latest committed configuration, or `None` if that
    /// is a joint configuration or has no incarnation for the member.
    pub(crate) fn committed_incarnation(&self, group: &SimGroup, node: usize) -> Option<u64> {
        let checker = group.checker.lock();
        let conf = checker.facts.committed_conf(LogIndex(u64::MAX));
        conf.incarnation(&self.peers()[node]).filter(|_| conf.is_stable())
    }

    /// Ends all faults, and makes all nodes members again. Then restores one node from a stale
    /// backup, if a suitable one exists, and waits until that node is readmitted, that is, counts
    /// towards the quorum again.
    pub(crate) fn restore_membership(self: &Arc<Self>) {
        self.heal();
        let (voters, learners) = self.peers().split_at(self.voter_count());
        self.add_all_members(&Configuration::new(voters.to_vec(), learners.to_vec()));
        self.await_readmission();

        // Wait for messages delayed during the fault phase, which could depose the leader.
        self.run_until(self.last_delayed_arrival(), |_| false);
        let has_backup = self.nodes.iter().any(|node| node.backup.lock().is_some());
        if has_backup {
            // A leader that was cut off until now may step down before it can detect the loss.
            let timeout = self.max_election_timeout().as_nanos() as u64;
            self.run_until(self.executor.now() + timeout, |_| false);
        }

        // `run_until` retries `restore_backup` until it has restored a node, or the deadline
        // passes.
        let deadline = self.executor.now() + self.election_and_commit_limit_nanos();
        if (has_backup || !self.plan().sustained_load)
            && self.run_until(deadline, Self::restore_backup)
        {
            self.await_readmission();
        }
    }

    /// Waits until the members that lost their data are readmitted, or have caught up without
    /// needing that. All nodes must be members.
    fn await_readmission(self: &Arc<Self>) {
        let has_recovered = |group: &SimGroup| {
            self.is_wiped_member_readmitted(group)
                || (self.has_caught_up_without_readmission(group)
                    && self.are_databases_repaired(group))
        };
        let is_done = || self.all_groups(has_recovered);
        self.await_catch_up(is_done, "progress: a wiped member was not readmitted");
    }

    /// Returns whether the last member that lost its data is ready, and will never be readmitted:
    ///
    /// - It has become a learner, and configurations record only the incarnations of voters.
    /// - It was restored from a stale backup, and has kept its incarnation, but installed a
    ///   snapshot. That may have hidden the loss, so only runs without one test the detection.
    ///   Guarantee: an "**old copy** of its data directory" is one of the exceptions.
    fn has_caught_up_without_readmission(&self, group: &SimGroup) -> bool {
        let Some(WipedMember { node, old_incarnation }) = *group.last_wiped.lock() else {
            return false;
        };
        let Some(handle) = group.node(node) else { return false };
        let is_learner = node >= self.voter_count();
        let is_loss_undetected = handle.inspect(|inspector| inspector.incarnation())
            == old_incarnation
            && handle.metrics().log.snapshot_install_ms.is_some();
        (is_learner || is_loss_undetected)
            && group.members[node].removal.lock().is_none()
            && handle.report().is_ready()
    }

    /// Waits for a condition that needs a member to catch up. Reports `violation` on timeout.
    pub(super) fn await_catch_up(
        self: &Arc<Self>,
        mut is_done: impl FnMut() -> bool,
        violation: &str,
    ) {
        let mut poll = |world: &Arc<Self>| {
            let was_done = is_done();
            world.restart_down_nodes();
            was_done
        };
        let election_timeout = self.max_election_timeout().as_nanos() as u64;
        let end_of_load = self.executor.now() + ELECTION_TIMEOUTS_UNDER_LOAD * election_timeout;
        self.set_clients_paused(false);
        if !self.is_ok() || self.run_until(end_of_load, &mut poll) {
            return;
        }

        // With some options, the leader sends only one small entry at a time, so a member cannot
        // catch up while clients keep writing. Once they are paused, the lag limits the time.
        self.set_clients_paused(true);
        let timeout = ELECTION_TIMEOUTS_FOR_RETRIES * election_timeout + catch_up_nanos(self);
        self.await_or_fail(timeout, poll, || violation.to_owned());
        self.set_clients_paused(false);
    }

    fn add_all_members(self: &Arc<Self>, conf: &Configuration) {
        let confirmations: Vec<Arc<AtomicBool>> =
            self.groups.iter().map(|_| Arc::default()).collect();
        let mut requested_at = 0;
        let is_done = || {
            let groups = self.groups.iter().zip(&confirmations);
            let mut pending = groups.filter(|(_, is_done)| !is_done.load(Ordering::Relaxed));
            if self.executor.now() >= requested_at + RETRY_NANOS {
                requested_at = self.executor.now();
                for (group, is_confirmed) in pending.clone() {
                    // Concurrent requests execute in any order, so an earlier one that is still in
                    // flight could undo this one after its confirmation.
                    let is_only_request = Arc::strong_count(&group.membership_requests) == 1;
                    let ignored = Arc::default();
                    request_conf(
                        group,
                        conf,
                        if is_only_request { is_confirmed } else { &ignored },
                    );
                }
            }
            pending.next().is_none()
        };
        self.await_catch_up(is_done, "progress: not all nodes became members");
    }
}

/// Asks every node that considers itself leader to make `conf` the new configuration. Sets
/// `is_confirmed` when one of them confirms the change.
fn request_conf(group: &SimGroup, conf: &Configuration, is_confirmed: &Arc<AtomicBool>) {
    for leader in group.leaders() {
        let target = conf.clone();
        let is_confirmed = Arc::clone(is_confirmed);
        let in_flight = Arc::clone(&group.membership_requests);
        group.call(leader, |handle| {
            // A voter cannot become a learner directly. If `conf` lists a current voter as a
            // learner, this request only removes that voter, and a later request adds it as a
            // learner.
            let is_voter = |peer: &&_| handle.status().conf.contains(peer);
            let learners = conf.learners().iter().filter(|peer| !is_voter(peer)).cloned().collect();
            let change =
                ConfigurationChange::set_all(Configuration::new(conf.peers().to_vec(), learners));
            // The node may reject the request, or crash before it responds.
            async move {
                let members = handle.change_members(change).await;
                drop(in_flight);
                if members.is_ok_and(|members| has_same_members(&members, &target)) {
                    is_confirmed.store(true, Ordering::Relaxed);
                }
            }
        });
    }
}

/// Returns the latest configuration that the member on `node` has persisted.
pub(super) fn persisted_conf(group: &SimGroup, node: usize) -> ConfigurationEntry {
    let facts = &group.checker.lock().facts;
    let durability = &facts.nodes[node].durability;
    let is_durable = |id| facts.holds_durably(&mut durability.lock(), id);
    facts.confs.newest(LogIndex(u64::MAX), is_durable).clone()
}
