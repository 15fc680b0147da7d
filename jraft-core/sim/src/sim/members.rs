//! Changes of the members in a run. When the faults are over, all nodes become members again, so that the rest of the run can expect
//! something of each of them.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use jraft_core::members::{Configuration, ConfigurationChange, ConfigurationEntry};
use jraft_core::storage::LogIndex;

use super::dice::Key;
use super::run::{is_up_to, keep_up};
use super::store::DATA;
use super::world::World;
use crate::checks::confs::is_same;

/// So many election timeouts the group may take until all nodes are members. A new voter that is silent for five of them is given up,
/// and the leader is asked again.
const TIMEOUTS: u64 = 120;
/// A leader is asked again after so many nanoseconds.
const AGAIN: u64 = 100_000_000;

impl World {
    /// Asks each node that leads for these members.
    pub(super) fn ask_for_members(&self, voters: &[usize], learners: &[usize]) {
        let of = |nodes: &[usize]| nodes.iter().map(|&node| self.peers()[node].clone()).collect();
        self.ask_for_conf(&Configuration::new(of(voters), of(learners)), &Arc::default());
    }

    /// Sets `made` when a leader says that these are the members.
    fn ask_for_conf(&self, conf: &Configuration, made: &Arc<AtomicBool>) {
        for node in 0..self.nodes.len() {
            let known = self.hub.life(node).zip(self.watch.node(node));
            let Some((life, handle)) = known.filter(|(_, handle)| handle.is_leader()) else {
                continue;
            };
            // Voters cannot become learners at once: they leave first.
            let votes = |peer: &&_| handle.status().conf.contains(peer);
            let learners = conf.learners().iter().filter(|peer| !votes(peer)).cloned().collect();
            let change =
                ConfigurationChange::set_all(Configuration::new(conf.peers().to_vec(), learners));
            let (wanted, made) = (conf.clone(), Arc::clone(made));
            // It may be refused, and the node may die before it answers.
            let task = async move {
                let members = handle.change_members(change).await;
                if members.is_ok_and(|members| is_same(&members, &wanted)) {
                    made.store(true, Ordering::Relaxed);
                }
            };
            self.hub.spawn(Some(life), "caller", Box::pin(task));
        }
    }
}

impl World {
    /// A member loses its disk and comes back under its name. Raft allows for that only if the others can tell, which they can when each
    /// of them has an entry that says which data directory the member had.
    pub(super) fn empty(self: &Arc<Self>, node: usize) {
        let mut others = (0..self.voters()).filter(|&other| other != node);
        if !self.is_healed() || !others.all(|other| self.knows(other, node)) {
            return;
        }
        let Some(old) = self.committed_incarnation(node) else { return };
        let (disk, file) = (&self.nodes[node].disk, Path::new(DATA).join("FORMAT"));
        let format = disk.bytes(&file);
        self.lose(node, old);
        // Some people remove what the node complains about, and leave the rest.
        if Key::new(self.hub.seed, 0xf0a7).with(self.hub.now()).chance(500) {
            disk.put_file(&file, &format);
        }
        self.faults.lock().count("emptied");
        self.boot(node);
    }

    /// Whether the member that lost its disk last counts again.
    pub(super) fn is_healed(&self) -> bool {
        let emptied = *self.emptied.lock();
        emptied.is_none_or(|(node, old)| {
            let new = self.committed_incarnation(node);
            new.is_some_and(|new| new != old)
        })
    }

    /// The data directory of a member in the newest configuration that is committed, if no change is under way.
    pub(super) fn committed_incarnation(&self, node: usize) -> Option<u64> {
        let judge = self.watch.judge.lock();
        let conf = judge.facts.committed_conf(LogIndex(u64::MAX));
        conf.incarnation_of(&self.peers()[node]).filter(|_| conf.is_stable())
    }

    /// Whether the disk of `one` says which data directory `other` has.
    fn knows(&self, one: usize, other: usize) -> bool {
        self.members_on_disk(one).incarnation_of(&self.peers()[other]).is_some()
    }

    /// The newest members that the disk of a node knows.
    pub(super) fn members_on_disk(&self, node: usize) -> ConfigurationEntry {
        let judge = self.watch.judge.lock();
        let facts = &judge.facts;
        let disk = &facts.nodes[node].record;
        let holds = |id| facts.holds_durably(&mut disk.lock(), id);
        facts.confs.newest(LogIndex(u64::MAX), holds).clone()
    }
}

/// Ends all faults, and makes all nodes members again.
pub(super) fn gather(world: &Arc<World>) {
    world.heal();
    let (voters, learners) = world.peers().split_at(world.voters());
    gather_all(world, &Configuration::new(voters.to_vec(), learners.to_vec()));
    restore(world);
    // A message from the time of the faults could end the leadership.
    let quiet = world.watch.judge.lock().facts.quiet_at;
    world.run_until(quiet, |_| false);
    if world.run_until(world.hub.now() + world.patience(), World::put_back) {
        restore(world);
    }
}

/// Waits until a member that lost its data counts again.
fn restore(world: &Arc<World>) {
    if world.hub.broken().is_some() {
        return;
    }
    let patience = TIMEOUTS * world.election_timeout().as_nanos() as u64;
    let rest = world.hub.now() + patience / 4;
    let is_healed = |world: &Arc<World>| {
        world.history.lull(world.hub.now() >= rest);
        keep_up(world, world.is_healed())
    };
    is_up_to(world, patience, is_healed, || "I-27: an emptied member does not count".to_owned());
    world.history.lull(false);
}

fn gather_all(world: &Arc<World>, all: &Configuration) {
    if world.hub.broken().is_some() {
        return;
    }
    let patience = TIMEOUTS * world.election_timeout().as_nanos() as u64;
    let (made, mut asked) = (Arc::default(), 0);
    // With some options a leader sends one small entry at a time. Then new members never catch up with busy clients.
    let rest = world.hub.now() + patience / 4;
    let is_done = |world: &Arc<World>| {
        world.history.lull(world.hub.now() >= rest);
        if world.hub.now() >= asked + AGAIN {
            asked = world.hub.now();
            world.ask_for_conf(all, &made);
        }
        keep_up(world, made.load(Ordering::Relaxed))
    };
    is_up_to(world, patience, is_done, || "I-27: not all nodes become members".to_owned());
    world.history.lull(false);
}
