//! The state of a cluster, according to `status` and according to the Raft groups.

use std::collections::{BTreeMap, BTreeSet};

use jraft_cluster::admin::ClusterStatus;
use jraft_core::admin::CliService;
use jraft_core::block_on;

use super::{Cluster, wait_for};

impl Cluster {
    /// Waits until the cluster consists of the running machines, is healthy, and no replica moves.
    #[track_caller]
    pub(crate) fn wait_until_balanced(&self) -> ClusterStatus {
        wait_for("a balanced cluster", || {
            let status = block_on(self.admin().status()).map_err(|error| error.to_string())?;
            let is_done = status.is_balanced
                && (status.is_healthy() || status.machines.len() == 1)
                && status.machines.len() == self.running().len();
            if is_done { Ok(status) } else { Err(format!("{status:#?}")) }
        })
    }

    /// Waits until the cluster is balanced, and the Raft groups confirm it: each has three ready
    /// voters and no other replica.
    #[track_caller]
    pub(crate) fn wait_until_replicated(&self) {
        let status = self.wait_until_balanced();
        let groups = wait_for("three voters per group", || block_on(self.voters()));
        assert_eq!(groups.len(), status.groups.len(), "{groups:#?}");
    }

    /// Returns the voters of each group, if they are the three machines that run a replica of it.
    async fn voters(&self) -> jraft_kv::Result<BTreeMap<String, BTreeSet<String>>> {
        let (cli, mut nodes) = (CliService::new(&self.admin_runtime), Vec::new());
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
