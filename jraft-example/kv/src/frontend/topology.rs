//! Describes the cluster in the formats of Redis Cluster.
//!
//! Each machine appears as a master of the slots whose shards it leads. Any machine serves any key,
//! so an outdated description costs a client only one more hop, and it never gets `MOVED`. With a
//! single shard, the other machines appear as its replicas.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use jraft_cluster::placement::{Group, Placement, SLOTS};
use jraft_core::members::Endpoint;
use sha2::{Digest, Sha256};

use crate::resp::Reply;

/// Returns the 40 hexadecimal digits that identify a machine.
pub(super) fn node_id(machine: &Endpoint) -> String {
    Sha256::digest(machine.to_string())[..20].iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(super) struct Topology<'a> {
    placement: &'a Placement,
    cluster: &'a jraft_cluster::Topology,
    me: &'a Endpoint,
    /// The slots of each machine that is up and has any.
    owners: BTreeMap<&'a Endpoint, Vec<RangeInclusive<usize>>>,
}

impl<'a> Topology<'a> {
    pub(super) fn new(cluster: &'a jraft_cluster::Topology, me: &'a Endpoint) -> Self {
        let placement = &*cluster.placement;
        let mut owners = BTreeMap::<_, Vec<_>>::new();
        for (shard, assignment) in (0..).zip(&placement.shards) {
            // Clients fail if a slot has no owner, so name one even during an election.
            let owner = cluster.leaders.get(&Group::Shard(shard));
            let owner = owner.or_else(|| assignment.hosts().find(|id| !cluster.down.contains(*id)));
            owners.entry(owner.unwrap_or(me)).or_default().push(placement.slots(shard));
        }
        // This machine may just have been drained.
        owners.retain(|id, _| placement.machines.contains_key(*id));
        Self { placement, cluster, me, owners }
    }

    /// Returns the first slot of each shard that this machine owns, in ascending order.
    pub(super) fn first_own_slots(&self) -> Vec<u16> {
        let ranges = self.owners.get(self.me).into_iter().flatten();
        ranges.map(|range| *range.start() as u16).collect()
    }

    fn host_and_port(&self, machine: &Endpoint) -> (&str, i32) {
        let (host, port) =
            self.placement.machines[machine].metadata.rsplit_once(':').unwrap_or_default();
        (host.trim_matches(['[', ']']), port.parse().unwrap_or(0))
    }

    pub(super) fn info(&self) -> Reply {
        let has_leader = |shard: &usize| self.cluster.leaders.contains_key(&Group::Shard(*shard));
        let shards = (0..).take(self.placement.shards.len()).filter(has_leader);
        let ok: usize = shards.map(|shard| self.placement.slots(shard).count()).sum();
        Reply::Text(format!(
            "cluster_state:{}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{ok}\r\n\
             cluster_slots_pfail:0\r\ncluster_slots_fail:{}\r\ncluster_known_nodes:{}\r\n\
             cluster_size:{}\r\ncluster_current_epoch:{}\r\n",
            if ok == SLOTS { "ok" } else { "fail" },
            SLOTS - ok,
            self.placement.machines.len(),
            self.owners.len(),
            self.placement.version.changes,
        ))
    }

    /// Omits the machines that are down, because `redis-benchmark` connects to every master.
    pub(super) fn nodes(&self) -> Reply {
        let machines = self.placement.machines.keys();
        let listed = machines.filter(|id| *id == self.me || !self.cluster.down.contains(*id));
        Reply::Text(listed.map(|id| self.node_line(id)).collect())
    }

    /// Returns the line of a machine in `CLUSTER NODES`.
    fn node_line(&self, id: &Endpoint) -> String {
        let name = node_id(id);
        let (host, port) = self.host_and_port(id);
        let raft_port = id.port();
        let myself = if id == self.me { "myself," } else { "" };
        let role = match self.owners.keys().next() {
            Some(owner) if self.placement.shards.len() == 1 && *owner != id => {
                format!("slave {}", node_id(owner))
            }
            _ => "master -".to_owned(),
        };
        let version = self.placement.version.changes;
        let ranges = self.owners.get(id).into_iter().flatten();
        let slots: String =
            ranges.map(|range| format!(" {}-{}", range.start(), range.end())).collect();
        format!("{name} {host}:{port}@{raft_port} {myself}{role} 0 0 {version} connected{slots}\n")
    }

    pub(super) fn slots(&self) -> Reply {
        let mut entries = BTreeMap::new();
        for (id, ranges) in &self.owners {
            let (host, port) = self.host_and_port(id);
            let node = vec![Reply::string(host), Reply::count(port), Reply::string(node_id(id))];
            for (start, end) in ranges.iter().map(|range| (*range.start(), *range.end())) {
                let entry =
                    vec![Reply::count(start), Reply::count(end), Reply::Array(node.clone())];
                entries.insert(start, Reply::Array(entry));
            }
        }
        Reply::Array(entries.into_values().collect())
    }

    pub(super) fn shards(&self) -> Reply {
        let mut shards = Vec::new();
        for (id, ranges) in &self.owners {
            let (host, port) = self.host_and_port(id);
            let node = Reply::map([
                ("id", Reply::string(node_id(id))),
                ("port", Reply::count(port)),
                ("ip", Reply::string(host)),
                ("endpoint", Reply::string(host)),
                ("role", Reply::string("master")),
                ("replication-offset", Reply::Integer(0)),
                ("health", Reply::string("online")),
            ]);
            let bounds = ranges.iter().flat_map(|range| [*range.start(), *range.end()]);
            let slots = Reply::Array(bounds.map(Reply::count).collect());
            shards.push(Reply::map([("slots", slots), ("nodes", Reply::Array(vec![node]))]));
        }
        Reply::Array(shards)
    }
}
