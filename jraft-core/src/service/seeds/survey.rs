//! Finds the nodes of a group, starting from some addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use jraft_consensus::NodeReport;
use jraft_spi::{Endpoint, GroupId, LogId, PeerId, RaftError, Status};

use crate::service::UserClient;
use crate::service::admin::query;
use crate::service::admin::reports::{Page, PageRequest, REPORTS_RPC};
use crate::service::names::{ask_each, may_hide_processes};

const TIMEOUT: Duration = Duration::from_secs(2);
/// Limits the requests of one survey, so that a faulty process cannot exhaust memory.
const MAX_ADDRESSES: usize = 1000;

/// The nodes that have responded, and the errors of the other addresses.
#[derive(Default)]
pub(super) struct Survey {
    /// By their own IDs.
    pub(super) nodes: BTreeMap<PeerId, NodeReport>,
    /// Each name at which a node with another address has responded, with that node.
    pub(super) aliases: BTreeSet<(Endpoint, PeerId)>,
    /// An ID with which several processes have responded.
    pub(super) shared_id: Option<PeerId>,
    /// A name has one error for each of its addresses that has failed.
    pub(super) errors: BTreeMap<Endpoint, Vec<Status>>,
    /// Whether the seeds of the responding nodes are asked too.
    follows_seeds: bool,
}

impl Survey {
    /// Asks `addresses`, and all that their nodes know.
    pub(super) async fn of(client: &UserClient, group: &GroupId, addresses: &[Endpoint]) -> Self {
        Self { follows_seeds: true, ..Self::default() }
            .extend(client, group, addresses.to_vec())
            .await
    }

    /// Asks all addresses that the local node knows, and all members that their nodes know.
    ///
    /// It omits the seeds of those nodes. They may be years old, and belong to another group now.
    pub(super) async fn around(client: &UserClient, local: NodeReport) -> Self {
        let group = local.status.group.clone();
        let mut survey = Self::default();
        let address = local.status.id.endpoint().clone();
        let mut addresses = local.seeds.clone();
        addresses.extend(survey.add(local, &address));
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
                    let ask = |process| nodes_at(client, group, process);
                    requests.push(async move { (ask_each(client, &address, ask).await, address) });
                }
            }
            let Some((results, address)) = requests.next().await else { return self };
            for result in results {
                match result {
                    Ok(nodes) => discovered.extend(nodes.flat_map(|node| self.add(node, &address))),
                    Err(error) => self.errors.entry(address.clone()).or_default().push(error),
                }
            }
        }
    }

    /// Adds the node at `address`, and returns the addresses that it knows.
    fn add(&mut self, node: NodeReport, address: &Endpoint) -> Vec<Endpoint> {
        let status = &node.status;
        if status.id.endpoint() != address {
            self.aliases.insert((address.clone(), status.id.clone()));
        }
        if self.nodes.get(&status.id).is_some_and(|other| other.incarnation != node.incarnation) {
            self.shared_id = Some(status.id.clone());
        }
        // The members of a node without a log are only those of an incomplete `init`.
        let members = status.members().filter(|_| has_log(&node));
        let peers = members.chain(&status.leader).chain(&node.known_member).map(PeerId::endpoint);
        let seeds = node.seeds.iter().filter(|_| self.follows_seeds);
        let addresses = peers.chain(seeds).cloned().collect();
        self.nodes.insert(node.status.id.clone(), node);
        addresses
    }

    /// Returns a name on which the list of nodes depends, and that DNS may resolve only in part.
    ///
    /// That is a seed, or an address that an operator has typed for a node without other seeds.
    pub(super) fn open_name(&self) -> Option<&Endpoint> {
        let is_open = |(name, peer): &&(Endpoint, PeerId)| {
            let is_seed = self.nodes.values().any(|node| node.seeds.contains(name));
            let is_only_link = self.nodes[peer].seeds.len() == 1;
            (is_seed || is_only_link) && may_hide_processes(name, peer.endpoint())
        };
        self.aliases.iter().find(is_open).map(|(name, _)| name)
    }

    pub(super) fn all_errors(&self) -> impl Iterator<Item = (&Endpoint, &Status)> {
        let errors = self.errors.iter();
        errors.flat_map(|(address, errors)| errors.iter().map(move |error| (address, error)))
    }

    /// Returns the errors in one line.
    pub(super) fn describe_errors(&self) -> String {
        let errors = self.all_errors().map(|(address, error)| self.describe(address, error));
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
    address: Endpoint,
) -> Result<impl Iterator<Item = NodeReport> + use<>, Status> {
    let request = PageRequest { group: Some(group.clone()), after: None, omits_nodes: false };
    let page: Page = query(client, REPORTS_RPC, &address, &request, TIMEOUT).await?;
    if page.nodes.is_empty() {
        let message = format!("{address} is up, but runs no group with the name {group}");
        return Err(Status::new(RaftError::ENOENT, message));
    }
    Ok(page.nodes.into_iter().map(|(report, _)| report))
}
