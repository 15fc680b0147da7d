//! The state of a cluster, according to `jraft-kv status` and according to the Raft groups.

use std::collections::{BTreeMap, BTreeSet};
use std::process::{Child, Stdio};

use jraft_core::Runtime;
use jraft_core::admin::CliService;
use serde::Deserialize;

use super::{Cluster, block_on, wait_for};

/// The output of `status --json`.
#[derive(Debug, Deserialize)]
pub(crate) struct Status {
    pub(crate) shards: usize,
    pub(crate) is_balanced: bool,
    pub(crate) moving: usize,
    pub(crate) placement_leader: Option<String>,
    pub(crate) groups_without_leader: Vec<String>,
    pub(crate) machines: Vec<MachineStatus>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct MachineStatus {
    pub(crate) raft: String,
    pub(crate) is_up: bool,
    pub(crate) is_draining: bool,
    pub(crate) replicas: usize,
    pub(crate) leaders: usize,
    pub(crate) not_ready: usize,
}

/// A running `jraft-kv drain`. Dropping it kills the command, which does not cancel the drain.
pub(crate) struct Drain(Child);

impl Drain {
    /// Returns whether the command has exited with an error.
    pub(crate) fn has_failed(&mut self) -> bool {
        self.0.try_wait().unwrap().is_some_and(|status| !status.success())
    }

    /// Waits until the command exits, which it must do with status 0.
    pub(crate) fn wait(mut self) {
        let status = wait_for("the drain", || self.0.try_wait().unwrap().ok_or("it is running"));
        let stderr = std::io::read_to_string(self.0.stderr.take().unwrap()).unwrap();
        assert!(status.success(), "drain: {status}\n{stderr}");
    }
}

impl Drop for Drain {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

impl Cluster {
    /// Starts `jraft-kv drain` for a machine.
    pub(crate) fn drain(&self, index: usize) -> Drain {
        let mut command = self.admin_command(&["drain", &self[index].raft]);
        Drain(command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap())
    }

    /// Runs `status --json`. Returns its stderr if it found no cluster.
    pub(crate) fn status(&self) -> Result<Status, String> {
        let output = self.admin(&["status", "--json"]);
        let stderr = String::from_utf8_lossy(&output.stderr);
        serde_json::from_slice(&output.stdout).map_err(|error| format!("{error}: {stderr}"))
    }

    /// Returns the first status that satisfies `condition`.
    #[track_caller]
    pub(crate) fn wait_for_status(
        &self,
        what: &str,
        condition: impl Fn(&Status) -> bool,
    ) -> Status {
        wait_for(what, || {
            let status = self.status()?;
            if condition(&status) { Ok(status) } else { Err(format!("{status:#?}")) }
        })
    }

    /// Waits until the cluster consists of the running machines, no replica moves, and all replicas
    /// are ready.
    #[track_caller]
    pub(crate) fn wait_until_balanced(&self) -> Status {
        self.wait_for_status("a balanced cluster", |status| {
            status.is_balanced
                && status.groups_without_leader.is_empty()
                && status.machines.len() == self.running().len()
                && status.machines.iter().all(|it| it.is_up && it.not_ready == 0)
        })
    }

    /// Waits until the cluster is balanced, and the Raft groups confirm it: each has three ready
    /// voters and no other replica, and the numbers of shards per machine differ by at most one.
    #[track_caller]
    pub(crate) fn wait_until_replicated(&self) {
        let status = self.wait_until_balanced();
        let groups = wait_for("three voters per group", || block_on(self.voters()));
        assert_eq!(groups.len(), status.shards + 1, "{groups:#?}");
        let shards = || groups.iter().filter(|(name, _)| name.starts_with("shard"));
        let count = |raft| shards().filter(|(_, voters)| voters.contains(raft)).count();
        let counts: Vec<_> = status.machines.iter().map(|it| count(&it.raft)).collect();
        assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1, "{counts:?}");
        assert_eq!(counts, Vec::from_iter(status.machines.iter().map(|it| it.replicas)));
    }

    /// Returns the voters of each group, if they are the three machines that run a replica of it.
    async fn voters(&self) -> jraft_kv::Result<BTreeMap<String, BTreeSet<String>>> {
        let runtime = Runtime::builder().build()?;
        let (cli, mut nodes) = (CliService::new(&runtime), Vec::new());
        let mut hosts = BTreeMap::<String, BTreeSet<String>>::new();
        for index in self.running() {
            for node in cli.list_groups(&self[index].raft.parse()?).await? {
                hosts
                    .entry(node.status.group.to_string())
                    .or_default()
                    .insert(self[index].raft.clone());
                nodes.push(node);
            }
        }
        for node in nodes {
            let hosts = &hosts[node.status.group.as_str()];
            let voters = node.status.conf.peers().iter().map(|peer| peer.endpoint().to_string());
            let is_healthy = node.is_ready()
                && !node.lost_data
                && (!node.status.is_leader() || node.failure_tolerance == Some(1));
            if !is_healthy || hosts.len() != 3 || BTreeSet::from_iter(voters) != *hosts {
                return Err(format!("replicas on {hosts:?}, one of which is {node:#?}").into());
            }
        }
        Ok(hosts)
    }
}
