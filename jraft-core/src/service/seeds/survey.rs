//! Finds the nodes of a group, starting from some addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use jraft_consensus::NodeReport;
use jraft_spi::{Endpoint, GroupId, LogId, PeerId, RaftError, Status};

use crate::service::UserClient;
use crate::service::admin::query;
use crate::service::admin::reports::{Page, PageRequest, REPORTS_RPC};

const TIMEOUT: Duration = Duration::from_secs(2);
/// Limits the requests of one survey, so that a faulty process cannot exhaust memory.
const MAX_ADDRESSES: usize = 1000;

/// The nodes that have responded, and the errors of the other addresses.
#[derive(Default)]
pub(super) struct Survey {
    /// By their own IDs.
    pub(super) nodes: BTreeMap<PeerId, NodeReport>,
    /// The addresses that are other names of a node, such as `localhost`.
    pub(super) aliases: BTreeMap<Endpoint, PeerId>,
    pub(super) errors: BTreeMap<Endpoint, Status>,
}

impl Survey {
    /// Asks `addresses`, and all that their nodes know.
    pub(super) async fn of(client: &UserClient, group: &GroupId, addresses: &[Endpoint]) -> Self {
        Self::default().extend(client, group, addresses.to_vec()).await
    }

    /// Asks all addresses that the local node knows, and all that their nodes know.
    pub(super) async fn around(client: &UserClient, local: NodeReport) -> Self {
        let group = local.status.group.clone();
        let mut survey = Self::default();
        let address = local.status.id.endpoint().clone();
        let addresses = survey.add(local, &address);
        survey.extend(client, &group, addresses).await
    }

    async fn extend(
        mut self,
        client: &UserClient,
        group: &GroupId,
        mut discovered: Vec<Endpoint>,
    ) -> Self {
        let mut asked: BTreeSet<_> = self.nodes.keys().map(PeerId::endpoint).cloned().collect();
        let mut requests = FuturesUnordered::new();
        loop {
            for address in discovered.drain(..) {
                if asked.len() < MAX_ADDRESSES && asked.insert(address.clone()) {
                    requests.push(async { (nodes_at(client, group, &address).await, address) });
                }
            }
            match requests.next().await {
                Some((Ok(nodes), address)) => {
                    discovered.extend(nodes.flat_map(|node| self.add(node, &address)));
                }
                Some((Err(error), address)) => drop(self.errors.insert(address, error)),
                None => return self,
            }
        }
    }

    /// Adds the node at `address`, and returns the addresses that it knows.
    fn add(&mut self, node: NodeReport, address: &Endpoint) -> Vec<Endpoint> {
        let status = &node.status;
        if status.id.endpoint() != address {
            self.aliases.insert(address.clone(), status.id.clone());
        }
        // The members of a node without a log are only those of an incomplete `init`.
        let members = status.members().filter(|_| has_log(&node));
        let peers = members.chain(&status.leader).chain(&node.known_member).map(PeerId::endpoint);
        let addresses = peers.chain(&node.seeds).cloned().collect();
        self.nodes.insert(node.status.id.clone(), node);
        addresses
    }

    /// Returns the errors in one line.
    pub(super) fn describe_errors(&self) -> String {
        let errors = self.errors.iter().map(|(address, error)| self.describe(address, error));
        errors.collect::<Vec<_>>().join("; ")
    }

    /// If only some nodes have `address` as a seed, it may be mistyped, so one of them is named.
    fn describe(&self, address: &Endpoint, error: &Status) -> String {
        let has_seed = |node: &&NodeReport| node.seeds.contains(address);
        let is_common = self.nodes.values().all(|node| has_seed(&node));
        match self.nodes.values().find(has_seed).filter(|_| !is_common) {
            Some(node) => {
                format!("{}, which is a seed of {}: {}", address, node.status.id, error.message())
            }
            None => error.message().to_owned(),
        }
    }
}

pub(super) fn has_log(node: &NodeReport) -> bool {
    node.status.last_log != LogId::NONE
}

/// Returns whether two nodes run on copies of one data directory.
pub(super) fn is_copy_of(node: &NodeReport, other: &NodeReport) -> bool {
    node.incarnation != 0
        && node.incarnation == other.incarnation
        && node.status.id != other.status.id
}

/// Returns the nodes of `group` at `address`, of which there is at least one.
async fn nodes_at(
    client: &UserClient,
    group: &GroupId,
    address: &Endpoint,
) -> Result<impl Iterator<Item = NodeReport> + use<>, Status> {
    let request = PageRequest { group: Some(group.clone()), after: None, omits_nodes: false };
    let page: Page = query(client, REPORTS_RPC, address, &request, TIMEOUT).await?;
    if page.nodes.is_empty() {
        let message = format!("{address} is up, but runs no group with the name {group}");
        return Err(Status::new(RaftError::ENOENT, message));
    }
    Ok(page.nodes.into_iter().map(|(report, _)| report))
}
