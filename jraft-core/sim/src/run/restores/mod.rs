//! An optional final phase, in which an operator combines backups, old disks and forced
//! configurations at random, while members are stopped or isolated.
//!
//! A restore discards committed entries, which the other invariants forbid. This phase therefore
//! runs after the plan's group has shut down, on new disks and with its own application and checks.
//!
//! Disks are moved but never copied, because the library guarantees nothing if a majority returns
//! to older copies of their data directories.

mod cluster;
mod ledger;

use std::sync::Arc;

use jraft_core::sim::copy_state;
use jraft_core::{Configuration, Node, PeerId};
use tokio::sync::oneshot;

use self::cluster::{Backup, Cluster, ELECTION_TIMEOUT_MS, Volume};
use crate::checks::time_rate::START_WALL_NANOS;
use crate::rng::SimRng;
use crate::timeline::columns::LineKind;
use crate::world::World;

/// The maximum number of members. More would make the phase slower, and add no new cases.
const MAX_MEMBERS: usize = 4;
const TIMEOUT_NANOS: u64 = ELECTION_TIMEOUT_MS * 1_000_000;
/// The time allowed for an election, or for a member to join a group.
const PROGRESS_LIMIT_NANOS: u64 = 60 * TIMEOUT_NANOS;

/// Runs the phase, unless the plan's number of restore steps is 0. All nodes must be down.
pub(crate) fn run(world: &Arc<World>) {
    if world.plan().restore_steps == 0 || world.executor.violation().is_some() {
        return;
    }
    let mut operator = Operator::new(world);
    // Bootstrap twice. The first group is then a foreign group with the same name, whose disks and
    // backup later steps can use. Both groups are backed up at about the same index and term.
    for _ in 0..2 {
        operator.bootstrap();
    }
    for _ in 0..world.plan().restore_steps {
        operator.act();
        let timeouts = operator.rng.choose(&[0, 1, 3, 6]);
        let nanos = operator.rng.below(timeouts * TIMEOUT_NANOS);
        world.run_for(nanos);
    }
    operator.apply_remedies();
    for node in operator.nodes() {
        operator.crash(node);
    }
}

struct Operator {
    world: Arc<World>,
    cluster: Arc<Cluster>,
    rng: SimRng,
    /// The current disk of each node.
    disks: Vec<Volume>,
    /// The disks that each node had earlier.
    old_disks: Vec<Vec<Volume>>,
    backups: Vec<Backup>,
}

impl Operator {
    fn new(world: &Arc<World>) -> Self {
        let mut rng = SimRng::new(world.executor.seed, "restore operator");
        let size = world.nodes.len().min(MAX_MEMBERS);
        let peers = world.peers()[..size].iter().map(|peer| PeerId::from(peer.endpoint().clone()));
        let mut voters: Vec<PeerId> = peers.collect();
        let learners = voters.split_off(if size > 1 && rng.chance(300) { size - 1 } else { size });
        // Guarantee: fencing tokens grow only if the first leader's "wall clock is correct".
        for node in 0..size {
            world.executor.with_clock(Some(node), |clock, now| {
                clock.set_drift(now, 0);
                clock.set_wall_time(now, START_WALL_NANOS);
            });
        }
        Self {
            world: Arc::clone(world),
            cluster: Cluster::new(world, Configuration::new(voters, learners)),
            disks: (0..size).map(|_| Volume::new(rng.below(u64::MAX))).collect(),
            old_disks: vec![Vec::new(); size],
            backups: Vec::new(),
            rng,
        }
    }

    fn nodes(&self) -> std::ops::Range<usize> {
        0..self.disks.len()
    }

    /// Starts a new group on empty disks, and backs it up.
    fn bootstrap(&mut self) {
        self.record_action("bootstrap", None);
        self.world.net.links.lock().heal();
        self.replace_group(None);
        self.start_all();
        self.wait_for("a new group acknowledges a command", |cluster| {
            cluster.first_token(0).is_some()
        });
        self.back_up(0);
    }

    /// Takes one random action.
    fn act(&mut self) {
        let node = self.rng.index(self.disks.len());
        if self.world.plan().on_disk && self.rng.chance(150) {
            self.swap_in_old_database(node);
            return;
        }
        match self.rng.below(16) {
            0..3 => self.back_up(node),
            3..5 => self.restore_all(),
            5..7 => {
                let backup = self.random_backup();
                self.replace_all_disks(backup.as_ref());
                self.swap_in_random_disk(node);
                self.start_all();
            }
            7..11 => {
                self.swap_in_random_disk(node);
                self.start(node);
            }
            11 | 12 => self.force_configuration(node),
            13 => {
                self.record_action("power loss", Some(node));
                self.crash(node);
            }
            14 => {
                self.record_action("partition", Some(node));
                let mut links = self.world.net.links.lock();
                // The node may still be able to send.
                let can_send = self.rng.chance(500);
                for other in 0..self.disks.len() {
                    links.set_cut(other, node, other != node);
                    links.set_cut(node, other, other != node && !can_send);
                }
            }
            _ => self.heal(),
        }
    }

    /// Saves a snapshot or a checkpoint on `node`, which compacts its log, and keeps a copy of its
    /// state.
    fn back_up(&mut self, node: usize) {
        let has_database = self.world.plan().on_disk;
        let (sender, mut export) = oneshot::channel();
        self.call(node, async move |handle| {
            if has_database && let Ok(backup) = copy_state(&handle).await {
                drop(sender.send(backup));
            }
            drop(handle.snapshot().await);
        });
        self.world.run_for(TIMEOUT_NANOS / 10);
        if has_database {
            self.backups.extend(export.try_recv().ok());
            return;
        }
        match cluster::back_up(&self.disks[node].disk) {
            Ok(backup) => self.backups.extend(backup),
            Err(error) => {
                self.world.executor.fail(format!("snapshot_content: unreadable snapshot: {error}"))
            }
        }
    }

    /// Restores every member from the same backup. The group must start, with higher fencing tokens
    /// than ever before (`restore`).
    fn restore_all(&mut self) {
        let Some(backup) = self.random_backup() else { return };
        self.replace_group(Some(&backup));
        let max_token = self.cluster.max_token();
        self.heal();
        self.wait_for("the restored group acknowledges a command", |cluster| {
            cluster.first_token(0).is_some()
        });
        if let Some(token) = self.cluster.first_token(0).filter(|token| *token <= max_token) {
            let violation = format!("restore: fencing token {token} follows token {max_token}");
            self.world.executor.fail(violation);
        }
    }

    /// Gives `node` one of its old disks, any backup, or an empty disk.
    fn swap_in_random_disk(&mut self, node: usize) {
        if self.rng.chance(400) {
            let mut backup = self.random_backup();
            if backup.is_some() && !self.rng.chance(750) {
                backup = None;
            }
            self.replace_disk(node, backup.as_ref());
            return;
        }
        self.record_action("old disk", Some(node));
        self.crash(node);
        // Prefer the last disk, which usually predates the latest restore.
        let old_disks = &mut self.old_disks[node];
        let skipped = if self.rng.chance(600) { 0 } else { self.rng.index(old_disks.len()) };
        if let Some(old_disk) = old_disks.iter_mut().rev().nth(skipped) {
            std::mem::swap(old_disk, &mut self.disks[node]);
        }
    }

    /// Restarts `node` with its current data directory, but the database of one of its old disks.
    fn swap_in_old_database(&mut self, node: usize) {
        self.record_action("old database", Some(node));
        self.crash(node);
        let old_disk = &self.old_disks[node][self.rng.index(self.old_disks[node].len())];
        self.disks[node].database.swap_in(old_disk.database.durable());
        self.start(node);
    }

    /// Picks a random configuration that contains `node`, and forces it on `node` and on some of
    /// the other nodes in that configuration.
    fn force_configuration(&mut self, node: usize) {
        self.record_action("forced configuration", Some(node));
        let (members, others): (Vec<usize>, Vec<usize>) =
            self.nodes().partition(|&other| other == node || self.rng.chance(500));
        // A member with a live leader rejects the request, so usually stop the other nodes first.
        if self.rng.chance(750) {
            for other in others {
                self.crash(other);
            }
            self.world.run_for(3 * TIMEOUT_NANOS);
        }
        let voters = members.iter().map(|&member| self.cluster.peer(member)).collect();
        let conf = Configuration::new(voters, Vec::new());
        for member in members {
            if member == node || self.rng.chance(700) {
                let conf = conf.clone();
                self.call(member, async |handle| drop(handle.reset_peers(conf).await));
            }
        }
    }

    /// Ends all faults. A member whose data is incompatible with the leader's must then report a
    /// warning with the remedy, which is to replace its data directory. With an empty disk, the
    /// member must join the group (`restore`).
    fn apply_remedies(&mut self) {
        self.heal();
        self.world.run_for(10 * TIMEOUT_NANOS);
        for node in self.nodes() {
            let nodes = self.nodes();
            // Only a node that a leader replicates to must join or name a remedy. Guarantee: "With
            // too few intact voters there is no leader", and the report of a rejected member
            // assumes that it "is in the configuration of the group".
            let needs_remedy = |cluster: &Cluster| {
                let has_leader =
                    cluster.node(node).is_some_and(|node| node.status().leader.is_some());
                !has_leader && nodes.clone().any(|leader| replicates_to(cluster, leader, node))
            };
            self.wait_for(&format!("node {node} follows a leader or names a remedy"), |cluster| {
                !needs_remedy(cluster)
                    || cluster.node(node).is_some_and(|node| reports_remedy(&node))
            });
            if needs_remedy(&self.cluster) {
                self.record_action("rejected member", Some(node));
                self.replace_disk(node, None);
                self.start(node);
                self.wait_for(&format!("node {node} joins with an empty disk"), |cluster| {
                    cluster.has_served_read(node)
                        || !nodes.clone().any(|leader| replicates_to(cluster, leader, node))
                });
            }
        }
    }

    /// Replaces the disks of all nodes, and waits until no message of the old group is in flight.
    ///
    /// Unlike TCP, the simulated network delivers a request to a process that started after it was
    /// sent. That process could join the old group, and would then reject the new one.
    fn replace_group(&mut self, backup: Option<&Backup>) {
        self.replace_all_disks(backup);
        let last_arrival = self.world.net.links.lock().last_arrival;
        self.world.run_for((last_arrival + 1).saturating_sub(self.world.executor.now()));
    }

    fn replace_all_disks(&mut self, backup: Option<&Backup>) {
        for node in self.nodes() {
            self.replace_disk(node, backup);
        }
    }

    /// Stops `node`, and gives it a new disk that is empty or restored from `backup`. Sometimes the
    /// operator forgets to empty the database.
    fn replace_disk(&mut self, node: usize, backup: Option<&Backup>) {
        self.crash(node);
        let disk = Volume::new(self.rng.below(u64::MAX));
        if self.world.plan().on_disk && self.rng.chance(300) {
            disk.database.swap_in(self.disks[node].database.durable());
        }
        if let Some(backup) = backup {
            self.record_action("restore", Some(node));
            if let Err(error) = self.cluster.restore(&disk.disk, backup) {
                self.world.executor.fail(format!("restore: cannot restore a backup: {error}"));
            }
        }
        self.old_disks[node].push(std::mem::replace(&mut self.disks[node], disk));
    }

    fn random_backup(&mut self) -> Option<Backup> {
        // Prefer the last backup, which is usually from the running group.
        let skipped = if self.rng.chance(500) { 0 } else { self.rng.index(self.backups.len()) };
        self.backups.iter().rev().nth(skipped).cloned()
    }

    fn heal(&self) {
        self.world.net.links.lock().heal();
        self.start_all();
    }

    fn start_all(&self) {
        for node in self.nodes() {
            self.start(node);
        }
    }

    fn start(&self, node: usize) {
        self.cluster.start(node, &self.disks[node]);
    }

    fn crash(&self, node: usize) {
        self.cluster.crash(node, &self.disks[node].disk);
    }

    /// Runs `call` in the process of `node`, if the node has started.
    fn call<F>(&self, node: usize, call: impl FnOnce(Node) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        if let Some((pid, handle)) = self.world.executor.pid(node).zip(self.cluster.node(node)) {
            self.world.executor.spawn(Some(pid), "caller", Box::pin(call(handle)));
        }
    }

    /// Adds an action to the timeline and to the counts of injected faults.
    fn record_action(&self, action: &'static str, node: Option<usize>) {
        self.world.record_event(node, LineKind::Other, || format!("operator: {action}"));
        if node.is_some() {
            self.world.fault_counts.lock().increment(action);
        }
    }

    /// Runs until `condition` holds, and reports a violation if that takes too long.
    fn wait_for(&self, description: &str, condition: impl Fn(&Cluster) -> bool) {
        let executor = &self.world.executor;
        let deadline = executor.now() + PROGRESS_LIMIT_NANOS;
        if executor.violation().is_none()
            && !self.world.run_until(deadline, |_| condition(&self.cluster))
            && executor.violation().is_none()
        {
            let faults = |node| Some(self.cluster.node(node)?.report().faults);
            let faults: Vec<_> = self.nodes().map(faults).collect();
            executor.fail(format!("restore: timed out waiting until {description}: {faults:?}"));
        }
    }
}

/// Returns whether `leader` is a leader whose configuration lists `node`.
fn replicates_to(cluster: &Cluster, leader: usize, node: usize) -> bool {
    cluster.node(leader).filter(Node::is_leader).is_some_and(|leader| {
        let conf = leader.status().conf;
        let peer = cluster.peer(node);
        conf.contains(&peer) || conf.is_learner(&peer)
    })
}

/// Returns whether the node reports that its data cannot be used, and what to do about it.
fn reports_remedy(node: &Node) -> bool {
    let faults = format!("{:?}", node.report().faults);
    faults.contains("discard its data for this group") || faults.contains("on stale copies")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Plan;

    #[test]
    fn restore_succeeds_during_first_replication_of_previous_restore() {
        const STEP_NANOS: u64 = 250_000;
        let world = World::new(&Plan::default(), /* with_timeline */ false).unwrap();
        let mut operator = Operator::new(&world);
        operator.bootstrap();
        let backup = operator.backups[0].clone();
        for steps in 0..12 {
            operator.replace_group(Some(&backup));
            operator.heal();
            let is_leader = |node| operator.cluster.node(node).is_some_and(|it| it.is_leader());
            let deadline = world.executor.now() + PROGRESS_LIMIT_NANOS;
            while !operator.nodes().any(is_leader) {
                assert!(world.step(deadline), "no leader: {:?}", world.executor.violation());
            }
            world.run_for(steps * STEP_NANOS);
            operator.restore_all();
            assert_eq!(world.executor.violation(), None, "after {steps} steps");
        }
    }
}
