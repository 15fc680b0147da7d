//! The episodes in which no write may be lost, and the checks after each episode.

use std::sync::Arc;
use std::time::Duration;

use jraft_cluster::admin::{Admin, ClusterStatus, InitOptions};
use jraft_cluster::{ClusterClient, Error, Sharded};

use super::world::{Check, MACHINES, World, address, seeds};

const EPISODES: usize = 6;

impl<S: Sharded> World<S> {
    pub(super) fn run_episodes(&mut self) -> Check {
        self.zones = self.rng.choose(&[0, 0, 2, 3, 3]);
        self.settings.replicas = self.rng.choose(&[3, 3, 3, 5]);
        let (machines, shards) = (1 + self.rng.index(6), 1 + self.rng.index(8));
        self.create(machines, shards)?;
        for episode in 0..EPISODES {
            // The first episodes lose nothing, so that each run checks the user's invariants.
            match self.rng.below(if episode < 2 { 5 } else { 9 }) {
                0 if self.members.len() < 7 => (self.inject_faults(), self.join()).0,
                0 | 1 => self.drain_random()?,
                2 => self.wipe_random(),
                3 => self.replace_automatically()?,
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
        self.eventually("progress: status", 60, |it| it.admin(async |admin| admin.status().await))
    }

    pub(super) fn client(&self) -> ClusterClient<S::Api> {
        self.remote_client.clone().expect("the cluster has been created")
    }

    pub(super) fn create(&mut self, machines: usize, shards: usize) -> Check {
        self.members = (0..machines).collect();
        (0..machines).for_each(|node| self.start(node));
        self.note(format!("init {shards} shards in {} zones, {:?}", self.zones, self.settings));
        self.inject_faults();
        let mut options = InitOptions::default();
        (options.settings, options.min_machines) = (self.settings, Some(machines));
        self.eventually("progress: init", 120, |it| {
            let result = it.admin(async move |admin| admin.init(shards, options).await)?;
            Ok(result.or_else(|error| if error == Error::Exists { Ok(()) } else { Err(error) }))
        })?;
        self.end_faults();
        self.connect().and_then(|()| self.converge())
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

    pub(super) fn inject_faults(&mut self) {
        self.faults_until = self.now() + Duration::from_secs(self.rng.choose(&[0, 5, 15]));
    }

    /// Starts an empty machine, possibly at the address of a removed one.
    pub(super) fn join(&mut self) -> usize {
        let is_free =
            |it: &usize| !self.members.contains(it) && self.machines[*it].expected_exit.is_none();
        let node = (0..MACHINES).find(is_free).expect("an address is free");
        self.members.push(node);
        self.start(node);
        node
    }

    /// Takes a machine out of the members, for which `exit` is then the right way to end.
    pub(super) fn dismiss(&mut self, node: usize, exit: Error) {
        self.members.retain(|it| *it != node);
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
        self.eventually("progress: drain", 120, |it| {
            it.admin(async move |admin| admin.drain(&[address(node)]).await)
        })?;
        self.expect_drained(node)
    }

    fn expect_drained(&mut self, node: usize) -> Check {
        self.start(node);
        self.wait_for_exit("progress: a drained machine must stop", node, 60)?;
        if self.has_log(node) {
            return Err(format!("progress: m{node} has kept its log after its drain"));
        }
        self.wipe(node);
        Ok(())
    }

    pub(super) fn wait_for_exit(&mut self, rule: &str, node: usize, seconds: u64) -> Check<Error> {
        self.eventually(rule, seconds, |it| {
            Ok(it.machines[node].exit.lock().clone().ok_or_else(|| format!("m{node} runs")))
        })
    }

    pub(super) fn has_log(&self, node: usize) -> bool {
        self.machines[node]
            .disk
            .files()
            .iter()
            .any(|(path, _)| path.extension() == Some("wal".as_ref()))
    }

    fn wipe_random(&mut self) {
        let node = self.rng.choose(&self.members);
        self.wipe(node);
        self.start(node);
        self.inject_faults();
    }

    fn replace_automatically(&mut self) -> Check {
        let set = |it: &mut Self, time| {
            it.eventually("progress: set", 60, |it| {
                it.admin(async move |admin| admin.set_replace_after(time).await)
            })
        };
        set(self, Some(Duration::from_secs(25)))?;
        let node = self.dismiss_random();
        self.crash(node);
        self.inject_faults();
        self.converge()?;
        set(self, None)?;
        self.expect_drained(node)
    }

    /// Stops a quorum of the placement group for a while.
    pub(super) fn outage(&mut self) -> Check {
        let (groups, quorum) = (self.status()?.groups, self.settings.replicas / 2 + 1);
        let hosts =
            self.members.iter().copied().filter(|it| groups[0].replicas.contains(&address(*it)));
        let down = Vec::from_iter(hosts.take(quorum));
        down.iter().for_each(|node| self.crash(*node));
        // A restart must not need the placement group either.
        for node in self.members.clone().into_iter().filter(|it| !down.contains(it)) {
            self.crash(node);
            self.start(node);
        }
        self.sleep_ms(20_000, 20_000)?;
        for (shard, status) in self.client().shards().into_iter().zip(&groups[1..]) {
            let has_quorum = down.iter().any(|it| !status.replicas.contains(&address(*it)));
            let (start, result) =
                (self.now(), self.block_on(async move { shard.new_request_id().await })?);
            let time = self.now() - start;
            if result.is_ok() != has_quorum || !has_quorum && time > Duration::from_millis(200) {
                return Err(format!(
                    "independent_shards: {} returns {result:?} after {time:?}",
                    status.group
                ));
            }
        }
        down.into_iter().for_each(|node| self.start(node));
        Ok(())
    }

    /// Waits until the members form a healthy cluster, and checks the invariants.
    pub(super) fn converge(&mut self) -> Check {
        while self.members.len() < self.settings.replicas {
            self.join();
        }
        self.eventually("progress: the cluster must become healthy", 180, |it| {
            it.sleep_ms(1000, 1000)?;
            let status = it.status()?;
            let replicas: usize = it
                .members
                .iter()
                .flat_map(|node| &it.machines[*node].runtime)
                .map(|it| it.nodes().len())
                .sum();
            let is_done = status.is_healthy()
                && status.is_balanced
                && status.machines.len() == it.members.len()
                && replicas == status.groups.len() * it.settings.replicas
                && it.now() > it.faults_until + Duration::from_secs(3);
            Ok(is_done.then_some(()).ok_or_else(|| format!("{replicas} replicas run; {status:?}")))
        })?;
        let _paused = self.block_on(Arc::clone(&self.clients).write_owned())?;
        for (name, check) in self.workload.invariants.clone() {
            self.eventually(name, 60, |it| {
                let result = it.block_on(check(it.client(), it.losses.clone()))?;
                Ok(result.and_then(|holds| {
                    holds.then_some(()).ok_or_else(|| "invariant violated".into())
                }))
            })?;
        }
        self.note("the cluster is healthy");
        Ok(())
    }
}
