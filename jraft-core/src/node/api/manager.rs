//! The registry of nodes, which routes incoming RPCs (SOFAJRaft's `NodeManager`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jraft_consensus::NodeMetrics;
use jraft_consensus::effect::ReplyTo;
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::rpc::RaftServerService;
use jraft_spi::{Endpoint, GroupId, PeerId, RaftError, Status};
use rustc_hash::FxHashMap;
use smallvec::SmallVec;

use super::handle::Node;
use crate::node::leader_probe::LeaderProbes;
use crate::node::metrics::recorder::RecorderBudget;
use crate::node::metrics::sum::add_counters;
use crate::node::snapshot::file_service::FileService;
use crate::sync::RwLock;

/// The local nodes of a group, ordered by ID. The usual single node is stored inline, because every
/// request looks it up.
type GroupNodes = SmallVec<(PeerId, Node), 1>;

/// The number of stopped nodes that a runtime remembers.
const MAX_STOPPED_NODES: usize = 4096;

/// The registry of the nodes in one [`Runtime`](crate::Runtime).
///
/// Unlike SOFAJRaft's `NodeManager`, it is not a process-wide singleton.
#[derive(Debug, Default)]
pub struct NodeManager {
    nodes: RwLock<FxHashMap<GroupId, GroupNodes>>,
    /// The summed counters of the removed nodes of each address. Without them, a sum over all
    /// groups would decrease when a group stops. Locked after `nodes`.
    removed_counters: RwLock<BTreeMap<Endpoint, NodeMetrics>>,
    /// The nodes that were removed, so that a late request learns why. Locked after `nodes`.
    stopped: RwLock<BTreeSet<(GroupId, PeerId)>>,
    recorder_budget: Arc<RecorderBudget>,
    /// Serves snapshot files to other nodes.
    pub(crate) files: Arc<FileService>,
    /// When the connection from a leader closes, checks whether the leader's process has exited.
    probes: Arc<LeaderProbes>,
}

impl NodeManager {
    /// Returns the node `peer` of `group`, if it runs in this runtime.
    pub fn get(&self, group: &GroupId, peer: &PeerId) -> Option<Node> {
        let nodes = self.nodes.read();
        let (_, node) = nodes.get(group)?.iter().find(|(id, _)| id == peer)?;
        Some(node.clone())
    }

    /// Returns the nodes of `group` that run in this runtime.
    pub fn nodes_of(&self, group: &GroupId) -> Vec<Node> {
        self.nodes
            .read()
            .get(group)
            .map(|nodes| nodes.iter().map(|(_, node)| node.clone()).collect())
            .unwrap_or_default()
    }

    /// Returns all nodes that run in this runtime.
    pub fn all(&self) -> Vec<Node> {
        sorted(&self.nodes.read())
    }

    /// Returns all nodes, and the summed counters of the nodes that have been removed, by address.
    pub(crate) fn all_with_removed_counters(&self) -> (Vec<Node>, BTreeMap<Endpoint, NodeMetrics>) {
        let nodes = self.nodes.read();
        (sorted(&nodes), self.removed_counters.read().clone())
    }

    /// Registers a node. The caller must hold the claim on its ID.
    pub(crate) fn add(&self, node: &Node) {
        let mut nodes = self.nodes.write();
        let group = nodes.entry(node.group().clone()).or_default();
        let position = group.partition_point(|(id, _)| id < node.id());
        group.insert(position, (node.id().clone(), node.clone()));
        self.recorder_budget.add(&node.inner().recorder);
    }

    pub(crate) fn remove(&self, node: &Node) {
        let metrics = node.group_metrics();
        let mut nodes = self.nodes.write();
        let Some(group) = nodes.get_mut(node.group()) else { return };
        if let Some(position) = group.iter().position(|(id, _)| id == node.id()) {
            group.remove(position);
            self.recorder_budget.remove_one();
            self.record_stop(node);
            let mut removed = self.removed_counters.write();
            let sums = removed.entry(node.id().endpoint().clone());
            add_counters(sums.or_default(), &metrics);
        }
        if group.is_empty() {
            nodes.remove(node.group());
        }
    }

    fn record_stop(&self, node: &Node) {
        let mut stopped = self.stopped.write();
        if stopped.len() == MAX_STOPPED_NODES {
            stopped.pop_first();
        }
        stopped.insert((node.group().clone(), node.id().clone()));
    }

    /// Returns the error for a request to a node that is not in this runtime. As in SOFAJRaft, its
    /// message depends on the kind of request.
    fn unknown_peer_error(&self, request: &RaftRequest, group: &GroupId, peer: &PeerId) -> Status {
        let text = match request {
            _ if self.stopped.read().contains(&(group.clone(), peer.clone())) => {
                format!("node {peer} of group {group} has shut down")
            }
            RaftRequest::Cli(_) if self.nodes_of(group).is_empty() => {
                self.unknown_group_message(group)
            }
            RaftRequest::Cli(_) => format!("Fail to find node {peer} in group {group}"),
            RaftRequest::GetLeader(_) if self.nodes_of(group).is_empty() => {
                self.unknown_peer_message(group, peer) + &self.local_groups_hint()
            }
            _ => self.unknown_peer_message(group, peer),
        };
        Status::new(RaftError::ENOENT, text)
    }

    fn unknown_group_message(&self, group: &GroupId) -> String {
        format!("Empty nodes in group {group}{}", self.local_groups_hint())
    }

    /// Returns SOFAJRaft's error message for an unknown peer. If the group has exactly one local
    /// node, appends its ID. This reveals a common mistake: addressing `127.0.0.1` as `localhost`,
    /// or vice versa.
    fn unknown_peer_message(&self, group: &GroupId, peer: &PeerId) -> String {
        let text = format!("Peer id not found: {peer}, group: {group}");
        match &self.nodes_of(group)[..] {
            [node] => format!("{text}; the local node is {}", node.id()),
            _ => text,
        }
    }

    /// Lists the local groups, as a suffix for the error about an unknown group.
    fn local_groups_hint(&self) -> String {
        const MAX_LISTED: usize = 3;
        let nodes = self.nodes.read();
        // Any client can cause this error, so its cost must not grow with the number of groups.
        let groups: BTreeSet<_> = nodes.keys().take(MAX_LISTED).collect();
        let mut names: Vec<_> = groups.iter().map(ToString::to_string).collect();
        if nodes.len() > MAX_LISTED {
            names.push(format!("{} more", nodes.len() - MAX_LISTED));
        }
        match &names[..] {
            [] => "; this server hosts no groups".to_owned(),
            [name] => format!("; this server hosts group {name}"),
            names => format!("; this server hosts groups {}", names.join(", ")),
        }
    }

    /// Returns the node that `request` is addressed to, or `None` if it has no target (a ping).
    fn find_target(&self, request: &RaftRequest) -> Result<Option<Node>, Status> {
        let Some((group, peer)) = request.target() else { return Ok(None) };
        if let Some(peer) = peer {
            let node = self.get(group, peer).or_else(|| self.find_typed(request, group, peer));
            return node.map(Some).ok_or_else(|| self.unknown_peer_error(request, group, peer));
        }
        let mut nodes = self.nodes_of(group);
        match nodes.len() {
            0 => Err(Status::new(RaftError::ENOENT, self.unknown_group_message(group))),
            1 => Ok(nodes.pop()),
            count => {
                let text =
                    format!("Peer must be specified since there're {count} nodes in group {group}");
                Err(Status::new(RaftError::EINVAL, text))
            }
        }
    }

    /// Returns the node whose ID an operator has spelled as `peer`. The requests of the protocol
    /// need the exact ID, because one node must not count as two members.
    fn find_typed(&self, request: &RaftRequest, group: &GroupId, peer: &PeerId) -> Option<Node> {
        if !matches!(request, RaftRequest::Cli(_) | RaftRequest::GetLeader(_)) {
            return None;
        }
        self.nodes_of(group).into_iter().find(|node| node.id().is_same_address(peer))
    }
}

/// Returns all nodes, ordered by group and ID.
fn sorted(nodes: &FxHashMap<GroupId, GroupNodes>) -> Vec<Node> {
    let groups: BTreeMap<_, _> = nodes.iter().collect();
    groups.into_values().flatten().map(|(_, node)| node.clone()).collect()
}

impl RaftServerService for NodeManager {
    fn handle(&self, request: RaftRequest, reply: ReplyTo) {
        if let RaftRequest::GetFile(request) = request {
            self.files.get_file(request, reply);
            return;
        }
        match self.find_target(&request) {
            Ok(Some(node)) => node.handle(request, reply),
            Ok(None) => reply.send(Ok(RaftResponse::Ping)),
            Err(status) => reply.send(Err(status)),
        }
    }

    fn on_leader_disconnected(&self, leader: &Endpoint) {
        // Also include nodes that have no leader. A request from the disconnected leader may still
        // be queued at such a node, which would then start to follow that leader.
        let may_follow = |node: &Node| node.leader().is_none_or(|peer| peer.endpoint() == leader);
        self.probes.start_probe(leader, self.all().into_iter().filter(may_follow).collect());
    }
}
