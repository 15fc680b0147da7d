//! Collects an [`Inventory`]: asks some processes for their nodes, and then all members that those
//! nodes know.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use jraft_consensus::health::report::new_report;
use jraft_consensus::{Check, NodeReport, NodeStatus, Rejection, Role};
use jraft_spi::env::BoxFuture;
use jraft_spi::{Endpoint, GroupId, PeerId, RaftError, Status};

use super::cli_service::{CliService, Members};
use crate::rejection;
use crate::service::admin::REQUEST_TIMEOUT;
use crate::service::admin::reports::{Page, PageRequest, REPORTS_RPC};
use crate::service::names::ask_each;
use crate::status::inventory::{Inventory, Listing, SOFAJRAFT};

/// Limits on the pages of one process and on the requests of one discovery, so that a faulty
/// process cannot exhaust memory. The pages hold over 100,000 groups.
const MAX_PAGES: usize = 512;
const MAX_QUERIED: usize = 10_000;

impl CliService {
    /// Returns the report of each node that uses the port `endpoint`, sorted by group.
    ///
    /// Needs no leader. A long list is fetched in pages, so it may omit groups that start
    /// meanwhile. Nodes with the option `disable_cli` are omitted.
    ///
    /// # Errors
    /// - `ENOENT`: the process runs SOFAJRaft.
    /// - `EACCES`: the caller has no member or admin certificate, or all nodes have `disable_cli`.
    /// - `EHOSTDOWN` or `ETIMEDOUT`: the process is unreachable.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(cli: jraft_core::admin::CliService)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// for node in cli.list_groups(&"a:8081".parse()?).await? {
    ///     println!("{}: {}, ready: {}", node.status.group, node.status.role, node.is_ready());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn list_groups(&self, endpoint: &Endpoint) -> Result<Vec<NodeReport>, Rejection> {
        let page = self.fetch_reports(endpoint, /* group */ None, REQUEST_TIMEOUT).await;
        let page = page.map_err(rejection::from_remote_status)?;
        Ok(page.nodes.into_iter().map(|(report, _)| report).collect())
    }

    /// Returns the status and health of one node. Needs no leader.
    ///
    /// # Errors
    /// Fails as [`list_groups`](Self::list_groups) does, and with `ENOENT` if there is no such
    /// node.
    pub async fn node_report(
        &self,
        group: &GroupId,
        peer: &PeerId,
    ) -> Result<NodeReport, Rejection> {
        let page = self.fetch_reports(peer.endpoint(), Some(group), REQUEST_TIMEOUT).await;
        let mut nodes = page.map_err(rejection::from_remote_status)?.nodes.into_iter();
        let Some((report, _)) = nodes.find(|(report, _)| report.status.id == *peer) else {
            let message = format!("Fail to find node {peer} in group {group}");
            return Err(Rejection::Failed(Status::new(RaftError::ENOENT, message)));
        };
        Ok(report)
    }

    /// Completes `inventory` with the processes of `seeds`, and with all that share a group with a
    /// listed one. Skips the processes that it already has. `timeout` applies to each request.
    pub(crate) async fn discover(
        &self,
        inventory: Inventory,
        seeds: &[PeerId],
        timeout: Duration,
    ) -> Inventory {
        self.discover_boxed(inventory, seeds, timeout).await
    }

    #[inline(never)]
    fn discover_boxed<'a>(
        &'a self,
        mut inventory: Inventory,
        seeds: &'a [PeerId],
        timeout: Duration,
    ) -> BoxFuture<'a, Inventory> {
        Box::pin(async move {
            inventory.seeds.extend(seeds.iter().map(|seed| seed.endpoint().clone()));
            let selected = &inventory.selected.clone();
            let skipped: BTreeSet<Endpoint> = inventory.processes.keys().cloned().collect();
            let mut queried = BTreeSet::new();
            let nodes = inventory.groups.values().flat_map(|group| group.nodes.values());
            let mut discovered: BTreeSet<PeerId> = nodes.flat_map(known_peers).cloned().collect();
            discovered.extend(seeds.iter().cloned());

            let mut requests = FuturesUnordered::new();
            loop {
                for peer in std::mem::take(&mut discovered) {
                    let Some(key) = key_if_missing(&inventory, &peer) else { continue };
                    if skipped.contains(peer.endpoint()) || queried.len() >= MAX_QUERIED {
                        continue;
                    }
                    if queried.insert(key) {
                        requests.push(async move {
                            (self.list_name(&peer, selected.as_ref(), timeout).await, peer)
                        });
                    }
                }

                let Some((results, peer)) = requests.next().await else { return inventory };
                for result in results {
                    for (report, _) in result.iter().flat_map(|page| &page.nodes) {
                        discovered.extend(known_peers(report).cloned());
                    }
                    let process = record(&mut inventory, &peer, result);
                    if seeds.contains(&peer) && !inventory.seeds.contains(&process) {
                        inventory.seeds.push(process);
                    }
                }
            }
        })
    }

    /// Lists the nodes in each process behind the address of `peer`.
    ///
    /// An address that fails beside others is omitted, because DNS may list it after its process
    /// has gone. If that was a member, it is asked under its own address.
    async fn list_name(
        &self,
        peer: &PeerId,
        group: Option<&GroupId>,
        timeout: Duration,
    ) -> Vec<Result<Page, Listing>> {
        let ask = async |process: Endpoint| {
            let peer = if process == *peer.endpoint() { peer.clone() } else { process.into() };
            self.list_process(&peer, group, timeout).await
        };
        let mut results = ask_each(&self.client, peer.endpoint(), ask).await;
        if results.iter().any(Result::is_ok) {
            results.retain(Result::is_ok);
        } else if results.len() > 1 {
            // SOFAJRaft responds only for the ID of its node, which may be this name.
            return vec![self.list_process(peer, group, timeout).await];
        }
        results
    }

    /// Adds the nodes of `processes` to `inventory`, without discovering any other process.
    #[inline(never)]
    pub(crate) fn list_processes<'a>(
        &'a self,
        inventory: &'a mut Inventory,
        processes: Vec<Endpoint>,
        timeout: Duration,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut requests = FuturesUnordered::new();
            for peer in processes.into_iter().map(PeerId::from) {
                requests.push(async move {
                    (self.list_process(&peer, /* group */ None, timeout).await, peer)
                });
            }
            while let Some((result, peer)) = requests.next().await {
                record(inventory, &peer, result);
            }
        })
    }

    /// Returns whether the first of `seeds` that responds is a machine of a sharded cluster.
    #[inline(never)]
    pub(crate) fn is_sharded_cluster<'a>(
        &'a self,
        seeds: &'a [Endpoint],
        timeout: Duration,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let request = PageRequest { group: None, after: None, omits_nodes: true };
            let mut responses = FuturesUnordered::new();
            for seed in seeds {
                responses.push(self.query(REPORTS_RPC, seed, &request, timeout));
            }
            while let Some(response) = responses.next().await {
                match response {
                    Ok(Page { process, .. }) => return process.is_machine,
                    // The process runs SOFAJRaft.
                    Err(error) if error.is(RaftError::ENOENT) => return false,
                    Err(_) => {}
                }
            }
            false
        })
    }

    /// Lists the nodes in the process of `peer`: those of `group`, or else all.
    async fn list_process(
        &self,
        peer: &PeerId,
        group: Option<&GroupId>,
        timeout: Duration,
    ) -> Result<Page, Listing> {
        match (self.fetch_reports(peer.endpoint(), group, timeout).await, group) {
            // If the process does not run the group, the error of `GetLeader` names those it runs.
            (Ok(page), Some(group)) if page.nodes.is_empty() => {
                self.request_leader(group, peer, timeout).await.map_err(Listing::Failed)?;
                Ok(page)
            }
            (Ok(page), _) => Ok(page),
            (Err(error), Some(group)) if error.is(RaftError::ENOENT) => {
                let report = self.query_sofajraft(group, peer, timeout).await;
                let nodes = vec![(report.map_err(Listing::Failed)?, None)];
                Ok(Page { nodes, ..Page::default() })
            }
            (Err(error), None) if error.is(RaftError::ENOENT) => Err(Listing::Unsupported(error)),
            (Err(error), _) => Err(Listing::Failed(error)),
        }
    }

    /// Fetches and merges all pages of a process's reports. `timeout` applies to each page.
    #[inline(never)]
    pub(super) fn fetch_reports<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        group: Option<&'a GroupId>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Page, Status>> {
        Box::pin(async move {
            let mut all = Page::default();
            for _ in 0..MAX_PAGES {
                let last = all.nodes.last().map(|(report, _)| &report.status);
                let after = last.map(|status| (status.group.clone(), status.id.clone()));
                let request = PageRequest { group: group.cloned(), after, omits_nodes: false };
                let page = self.query(REPORTS_RPC, endpoint, &request, timeout).await;
                let page: Page = page.map_err(|error| explain_listing_error(endpoint, error))?;
                let is_selected =
                    |report: &NodeReport| group.is_none_or(|group| report.status.group == *group);
                all.nodes.extend(page.nodes.into_iter().filter(|(report, _)| is_selected(report)));
                if !page.has_more {
                    return Ok(Page { hidden: page.hidden, process: page.process, ..all });
                }
            }
            Err(Status::new(
                RaftError::EINVAL,
                format!("the list of groups from {endpoint} does not end"),
            ))
        })
    }

    /// Derives a report from the requests that SOFAJRaft supports: `GetLeader` and `GetPeers`.
    async fn query_sofajraft(
        &self,
        group: &GroupId,
        peer: &PeerId,
        timeout: Duration,
    ) -> Result<NodeReport, Status> {
        let mut report = new_report(NodeStatus::new(group.clone(), peer.clone()));
        report.version = SOFAJRAFT.to_owned();
        report.status.role = Role::Follower;
        match self.request_leader(group, peer, timeout).await {
            Ok(leader) => report.status.leader = Some(leader),
            Err(error) if error.is(RaftError::EAGAIN) => {
                report.failed_checks.insert(Check::Leader, "no known leader".to_owned());
            }
            Err(error) => return Err(error),
        }
        if report.status.is_leader() {
            report.status.role = Role::Leader;
            report.status.conf = self.request_members(group, peer, Members::All, timeout).await?;
        }
        Ok(report)
    }
}

/// Adds the result of listing the process of `peer` to `inventory`, and returns the address
/// under which it is recorded.
fn record(inventory: &mut Inventory, peer: &PeerId, result: Result<Page, Listing>) -> Endpoint {
    let page = match result {
        Ok(page) => page,
        Err(failure) => {
            inventory.processes.entry(peer.endpoint().clone()).or_insert(failure);
            return peer.endpoint().clone();
        }
    };

    // A process is recorded under the address of its nodes, which may differ from the address that
    // was queried.
    let address =
        page.nodes.first().map_or(peer, |(report, _)| &report.status.id).endpoint().clone();
    inventory.processes.insert(address.clone(), Listing::Listed { hidden: page.hidden });
    inventory.process_reports.insert(address.clone(), page.process);
    for (report, metrics) in page.nodes {
        inventory.add(report, metrics);
    }
    address
}

/// Returns the key that identifies the request about `peer`, unless `inventory` has its result.
///
/// A process is asked once for all its groups. A selected group needs one request per node, because
/// SOFAJRaft must be asked about each node, whose index is part of its ID.
fn key_if_missing(inventory: &Inventory, peer: &PeerId) -> Option<PeerId> {
    let Some(selected) = &inventory.selected else {
        let is_known = inventory.processes.contains_key(peer.endpoint());
        return (!is_known).then(|| PeerId::from(peer.endpoint().clone()));
    };
    let is_known =
        inventory.groups.get(selected).is_some_and(|group| group.nodes.contains_key(peer));
    (!is_known).then(|| peer.clone())
}

/// Returns the members and the leader that a node knows.
fn known_peers(report: &NodeReport) -> impl Iterator<Item = &PeerId> {
    report.status.members().chain(&report.status.leader).chain(&report.known_member)
}

/// Explains the response of a process that does not know the request.
fn explain_listing_error(endpoint: &Endpoint, error: Status) -> Status {
    if !error.is(RaftError::ENOENT) {
        return error;
    }
    let message =
        format!("{endpoint} cannot list its groups: it runs SOFAJRaft; name each group instead");
    Status::new(RaftError::ENOENT, message)
}
