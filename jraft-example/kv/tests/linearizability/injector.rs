//! Injects faults, while machines join and are drained in turn so that shards keep moving.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::thread::{self, JoinHandle, sleep};
use std::time::{Duration, Instant};

use jraft_core::block_on;
use jraft_test_support::process::Signal;

use super::clients::CLIENT_TIMEOUT;
use super::network::Network;
use crate::support::{Cluster, SMALL_LOG, connect};

/// Short timeouts, so that each fault causes elections and errors. The test counts moves and
/// snapshots in the logs, where they have the level `debug`.
const FLAGS: &[&str] =
    &["--timeout-ms", "1000", "--set", "election_timeout_ms=500", "--log-level", "debug"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    Kill,
    KillAll,
    Pause,
    /// Cuts one machine off from all others. Its clients can still reach it.
    Isolate,
    /// Cuts the link between two machines, which can both reach the others.
    CutLink,
    /// Leaves some shards without a quorum.
    IsolateOneAndKillAnother,
}

impl Fault {
    pub(super) const ALL: [Self; 6] = [
        Self::Kill,
        Self::KillAll,
        Self::Pause,
        Self::Isolate,
        Self::CutLink,
        Self::IsolateOneAndKillAnother,
    ];
}

pub(super) struct Injector {
    pub(super) cluster: Cluster,
    network: Network,
    /// The machine that is being drained, and the latest command for it.
    draining: Option<(usize, JoinHandle<()>)>,
    pub(super) faults: BTreeMap<Fault, usize>,
    /// The number of machines that have received their shards, and of those that were drained.
    pub(super) joins: usize,
    pub(super) drains: usize,
}

impl Injector {
    /// Starts a cluster of three machines.
    pub(super) fn start(shards: usize) -> Self {
        let (cluster, network) = (Cluster::new(3, shards, FLAGS), Network::new());
        let faults = BTreeMap::new();
        let mut this = Self { cluster, network, draining: None, faults, joins: 0, drains: 0 };
        (0..3).for_each(|index| this.spawn_new(index));
        this.cluster.init();
        this.cluster.wait_until_balanced();
        this
    }

    fn spawn_new(&mut self, index: usize) {
        let machine = &mut self.cluster[index];
        // Depending on its leader, a replica catches up from a snapshot or from the log.
        if index % 4 != 3 {
            machine.add_args(SMALL_LOG);
        }
        self.network.attach(machine);
        machine.spawn();
    }

    /// Injects a fault into random machines, and ends it after a random time.
    pub(super) fn inject(&mut self, fault: Fault) {
        let mut machines = self.cluster.running();
        fastrand::shuffle(&mut machines);
        let (first, second) = (machines[0], machines[1]);
        let end = Instant::now() + Duration::from_millis(fastrand::u64(1000..2500));
        let killed = match fault {
            Fault::Kill | Fault::IsolateOneAndKillAnother => &machines[1..2],
            Fault::KillAll => &machines[..],
            Fault::Pause | Fault::Isolate | Fault::CutLink => &[],
        };
        killed.iter().for_each(|index| self.kill(*index));
        match fault {
            Fault::Kill => {}
            Fault::KillAll => killed.iter().for_each(|index| self.cluster[*index].spawn()),
            Fault::Pause => self.cluster[first].signal(Signal::Stop),
            Fault::Isolate | Fault::IsolateOneAndKillAnother => self.isolate(first, &machines[1..]),
            Fault::CutLink => self.network.cut(&self.cluster[first], &self.cluster[second]),
        }
        sleep(end.saturating_duration_since(Instant::now()));
        self.network.heal();
        for index in machines {
            match self.cluster[index].pid() {
                Some(_) => self.cluster[index].signal(Signal::Continue),
                None => self.cluster[index].spawn(),
            }
        }
        *self.faults.entry(fault).or_default() += 1;
    }

    /// Kills a machine. Panics if it had exited for another reason than a drain.
    fn kill(&mut self, index: usize) {
        let status = self.cluster[index].kill();
        let is_drained = status.success() && self.draining.as_ref().is_some_and(|it| it.0 == index);
        let was_running = status.signal() == Some(rustix::process::Signal::KILL.as_raw());
        assert!(was_running || is_drained, "machine {index} had exited: {status}");
    }

    fn isolate(&self, index: usize, others: &[usize]) {
        let machine = &self.cluster[index];
        others.iter().for_each(|other| self.network.cut(machine, &self.cluster[*other]));
        let write = connect(&machine.address, CLIENT_TIMEOUT)
            .and_then(|mut connection| redis::Cmd::set("isolated", 1).exec(&mut connection));
        assert!(write.is_err(), "the isolated machine {index} acknowledged a write");
    }

    /// Starts the next join or drain, if the previous one has finished.
    pub(super) fn move_shards(&mut self) {
        if !self.poll_drain() {
            return;
        }
        let running = self.cluster.running();
        let status = block_on(self.cluster.admin().status());
        if !status.is_ok_and(|it| it.is_balanced && it.machines.len() == running.len()) {
            return;
        }
        if running.len() == 3 {
            let index = self.cluster.add_machine();
            self.spawn_new(index);
        } else {
            self.joins += 1;
            let index = fastrand::choice(running).unwrap();
            self.draining = Some((index, start_drain(&self.cluster, index)));
        }
    }

    /// Returns whether no drain is in progress.
    pub(super) fn poll_drain(&mut self) -> bool {
        let Some((index, command)) = &mut self.draining else { return true };
        if self.cluster[*index].exit_status().is_none() {
            // The command fails if a fault keeps it from starting the drain.
            if command.is_finished() {
                *command = start_drain(&self.cluster, *index);
            }
            return false;
        }
        let status = self.cluster[*index].wait_for_exit();
        assert!(status.success(), "the drained machine {index} has failed: {status}");
        self.cluster[*index].wipe();
        (self.draining, self.drains) = (None, self.drains + 1);
        true
    }
}

fn start_drain(cluster: &Cluster, index: usize) -> JoinHandle<()> {
    let (admin, machine) = (cluster.admin(), cluster[index].raft.parse().unwrap());
    thread::spawn(move || drop(block_on(admin.drain(&[machine]))))
}
