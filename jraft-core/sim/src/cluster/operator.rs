//! The episodes in which no write may be lost, and the checks after each episode.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jraft_cluster::admin::{Admin, ClusterStatus, GroupStatus, InitOptions, ProblemKind};
use jraft_cluster::{ClusterClient, Error, Sharded};

use super::world::{Check, Invariant, MACHINES, World, address, seeds};

const EPISODES: usize = 7;

impl<S: Sharded> World<S> {
    /// Creates a random cluster, and runs random episodes on it.
    pub(super) fn run_episodes(&mut self) -> Check {
        self.zones = self.rng.choose(&[0, 0, 2, 3, 3]);
        self.settings.replicas = self.rng.choose(&[3, 3, 3, 5]);
        let machines = 1 + self.rng.index(6);
        let shards = 1 + self.rng.index(8);
        self.create(machines, shards)?;

        for episode in 0..EPISODES {
            // The first episodes need no recovery, so that each run checks the user's invariants.
            match self.rng.below(if episode < 3 { 5 } else { 9 }) {
                _ if episode == 1 => self.restore_random_backup()?,
                _ if episode == 2 => self.lasting_faults()?,
                0 if self.members.len() < 7 => {
                    self.limit_disks_at_random()?;
                    self.inject_faults();
                    self.join();
                }
                0 | 1 => self.drain_random()?,
                2 => self.wipe_random()?,
                3 => self.lasting_faults()?,
                4 => self.outage()?,
                _ => self.disaster()?,
            }
            self.converge()?;
        }
        Ok(())
    }

    /// Runs an operation with a new connection, as `jraft-admin` does.
    pub(super) fn admin<T: Send + 'static, F>(&mut self, run: impl FnOnce(Admin) -> F) -> Check<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let admin =
            Admin::new(&self.operator(), &seeds(&self.members)).expect("the seeds are valid");
        self.block_on(run(admin.timeout(Duration::from_secs(60))))
    }

    pub(super) fn status(&mut self) -> Check<ClusterStatus> {
        self.eventually("progress: status", 60, Self::try_status)
    }

    /// Requests the status once, and checks that it reports each lasting outage.
    pub(super) fn try_status(&mut self) -> Check<Result<ClusterStatus, Error>> {
        let requested_at = self.now();
        let result = self.admin(async |admin| admin.status().await)?;
        if let Ok(status) = &result {
            self.outages.check(status, requested_at)?;
        }
        Ok(result)
    }

    pub(super) fn client(&self) -> ClusterClient<S::Api> {
        self.remote_client.clone().expect("the cluster has been created")
    }

    /// Starts `machines` machines, and creates a cluster with `shards` shards on them.
    pub(super) fn create(&mut self, machines: usize, shards: usize) -> Check {
        self.members = (0..machines).collect();
        for node in 0..machines {
            self.start(node);
        }

        self.note(format!("init {shards} shards in {} zones, {:?}", self.zones, self.settings));
        self.inject_faults();
        let mut options = InitOptions::default();
        options.settings = self.settings;
        options.min_machines = Some(machines);
        self.eventually("progress: init", 120, |world| {
            let result = world.admin(async move |admin| admin.init(shards, options).await)?;
            Ok(result.or_else(|error| if error == Error::Exists { Ok(()) } else { Err(error) }))
        })?;
        self.end_faults();

        self.connect()?;
        self.converge()
    }

    /// Starts a remote client with the address of one machine.
    pub(super) fn connect(&mut self) -> Check {
        let runtime = self.operator();
        let client =
            self.block_on(async move { ClusterClient::connect_with(&runtime, "m0:1").await })?;
        self.remote_client = Some(client.map_err(|error| format!("progress: connect: {error}"))?);
        self.operator().env().spawn_on_loop("client", self.client_task()(self.client()));
        Ok(())
    }

    /// Lets single members fail, one after the other, for a random time.
    pub(super) fn inject_faults(&mut self) {
        self.faults_until = self.now() + Duration::from_secs(self.rng.choose(&[0, 5, 15]));
    }

    /// Starts an empty machine, possibly at the address of a removed one.
    pub(super) fn join(&mut self) -> usize {
        let is_free = |node: &usize| {
            !self.members.contains(node) && self.machines[*node].expected_exit.is_none()
        };
        let node = (0..MACHINES).find(is_free).expect("an address is free");
        self.members.push(node);
        self.start(node);
        node
    }

    /// Takes a machine out of the members, for which `exit` is then the right way to end.
    pub(super) fn dismiss(&mut self, node: usize, exit: Error) {
        self.members.retain(|member| *member != node);
        self.machines[node].expected_exit = Some(exit);
    }

    fn dismiss_random(&mut self) -> usize {
        let node = self.rng.choose(&self.members);
        self.dismiss(node, Error::Drained);
        if self.members.len() < self.settings.replicas {
            self.join();
        }
        node
    }

    fn drain_random(&mut self) -> Check {
        self.limit_disks_at_random()?;
        let node = self.dismiss_random();
        if self.rng.chance(300) {
            self.crash(node);
        }
        self.inject_faults();
        self.drain(node)
    }

    pub(super) fn drain(&mut self, node: usize) -> Check {
        self.note(format_args!("drain m{node}"));
        self.dismiss(node, Error::Drained);
        self.eventually("progress: drain", 120, |world| {
            world.admin(async move |admin| admin.drain(&[address(node)]).await)
        })?;
        self.expect_drained(node)
    }

    pub(super) fn expect_drained(&mut self, node: usize) -> Check {
        self.start(node);
        self.wait_for_exit("progress: a drained machine must stop", node, 60)?;
        if self.has_log(node) {
            return Err(format!("progress: m{node} has kept its log after its drain"));
        }
        self.wipe(node);
        Ok(())
    }

    pub(super) fn wait_for_exit(&mut self, rule: &str, node: usize, seconds: u64) -> Check<Error> {
        self.eventually(rule, seconds, |world| {
            Ok(world.machines[node].exit.lock().clone().ok_or_else(|| format!("m{node} runs")))
        })
    }

    pub(super) fn has_log(&self, node: usize) -> bool {
        self.machines[node]
            .disk
            .files()
            .iter()
            .any(|(path, _)| path.extension() == Some("wal".as_ref()))
    }

    fn wipe_random(&mut self) -> Check {
        self.limit_disks_at_random()?;
        let node = self.rng.choose(&self.members);
        self.wipe(node);
        self.start(node);
        self.inject_faults();
        Ok(())
    }

    pub(super) fn set_replace_after(&mut self, time: Option<Duration>) -> Check {
        self.eventually("progress: set", 60, |world| {
            world.admin(async move |admin| admin.set_replace_after(time).await)
        })
    }

    /// Stops a quorum of the placement group for a while.
    pub(super) fn outage(&mut self) -> Check {
        let groups = self.status()?.groups;
        let (placement, shards) = groups.split_first().expect("the placement group is the first");
        let quorum = self.settings.replicas / 2 + 1;
        let hosts =
            self.members.iter().filter(|node| placement.replicas.contains(&address(**node)));
        let down: Vec<_> = hosts.copied().take(quorum).collect();
        for node in &down {
            self.crash(*node);
        }
        // A restart must not need the placement group either.
        for node in self.members.clone().into_iter().filter(|node| !down.contains(node)) {
            self.crash(node);
            self.start(node);
        }
        self.sleep_ms(20_000, 20_000)?;

        for (shard, status) in self.client().shards().into_iter().zip(shards) {
            let has_quorum = down.iter().any(|node| !status.replicas.contains(&address(*node)));
            let start = self.now();
            let result = self.block_on(async move { shard.new_request_id().await })?;
            let time = self.now() - start;
            // Guarantee: "A shard without a quorum rejects calls, at once after the first 10 s"
            // (`tasks/lost-majority.md#in-a-cluster`).
            let is_expected = if has_quorum {
                result.is_ok()
            } else {
                result.is_err() && time <= Duration::from_millis(200)
            };
            if !is_expected {
                return Err(format!(
                    "independent_shards: {} returns {result:?} after {time:?}",
                    status.group
                ));
            }
        }

        for node in down {
            self.start(node);
        }
        Ok(())
    }

    /// Waits until the members form a healthy cluster, and checks the invariants.
    pub(super) fn converge(&mut self) -> Check {
        while self.members.len() < self.settings.replicas {
            self.join();
        }
        self.eventually("progress: the cluster must become healthy", 180, |world| {
            world.sleep_ms(1000, 1000)?;
            let status = world.status()?;
            Ok(world.check_converged(&status))
        })?;

        let _paused = self.block_on(Arc::clone(&self.clients).write_owned())?;
        for Invariant { name, check } in self.workload.invariants.clone() {
            self.eventually(name, 60, |world| {
                Ok(match world.block_on(check(world.client(), world.losses.clone()))? {
                    Ok(true) => Ok(()),
                    Ok(false) => Err("invariant violated".into()),
                    Err(error) => Err(error),
                })
            })?;
        }
        self.note("the cluster is healthy");
        Ok(())
    }

    /// Checks that the faults have ended, and that the members run exactly the desired replicas.
    fn check_converged(&self, status: &ClusterStatus) -> Result<(), String> {
        let runtimes = self.members.iter().flat_map(|node| &self.machines[*node].runtime);
        let replicas: usize = runtimes.map(|runtime| runtime.nodes().len()).sum();
        // Guarantee: surviving the loss of a zone needs "at least three zones"
        // (`tasks/create.md`).
        let permanent_problem =
            self.must_have_quorum_in_zone().then_some(ProblemKind::QuorumInZone);
        let has_converged =
            status.problems.iter().all(|problem| Some(problem.kind) == permanent_problem)
                && status.groups.iter().all(|group| self.is_spread_over_zones(group))
                && status.is_balanced
                && status.machines.len() == self.members.len()
                && replicas == status.groups.len() * self.settings.replicas
                && self.now()
                    > self.faults_until.max(self.disk_limits.until) + Duration::from_secs(3);
        if has_converged { Ok(()) } else { Err(format!("{replicas} replicas run; {status:?}")) }
    }

    /// Returns whether every possible placement of a group has a quorum in one zone.
    fn must_have_quorum_in_zone(&self) -> bool {
        let minority = self.settings.replicas / 2;
        let zone_size =
            |zone: usize| self.members.iter().filter(|node| **node % self.zones == zone).count();
        let capacity: usize = (0..self.zones).map(|zone| zone_size(zone).min(minority)).sum();
        capacity < self.settings.replicas
    }

    fn is_spread_over_zones(&self, group: &GroupStatus) -> bool {
        let zone_of = |node: &usize| node.checked_rem(self.zones);
        let all: BTreeSet<_> = self.members.iter().map(zone_of).collect();
        let hosts = self.members.iter().filter(|node| group.replicas.contains(&address(**node)));
        hosts.map(zone_of).collect::<BTreeSet<_>>().len() == all.len().min(self.settings.replicas)
    }
}
