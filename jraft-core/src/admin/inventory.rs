//! Lists the groups of one process or of a whole cluster, and runs an operation on many groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, FuturesUnordered, StreamExt};
use jraft_spi::{Endpoint, GroupId, PeerId, RaftError, Status};

use super::cli_service::{CliService, Progress, REQUEST_TIMEOUT, rpc_status};
use crate::error::Error;
use crate::group_summary::GroupSummary;
use crate::service::admin::codec::{decode, encode};
use crate::service::admin::list_groups::{LIST_GROUPS_RPC, NodeKey, Page, PageRequest};

/// The most nodes that are accepted from one process, so that a faulty one cannot exhaust memory.
const MAX_LISTED_NODES: usize = 1_000_000;

/// The result of an operation on many groups, for each group that the operation had to change.
pub type GroupResults = BTreeMap<GroupId, Result<(), Error>>;

/// The nodes of all groups in a cluster.
#[non_exhaustive]
#[derive(Clone, Debug, Default)]
pub struct Inventory {
    /// Each process that was queried, and whether it listed its groups.
    pub processes: BTreeMap<Endpoint, Result<(), Status>>,
    /// For each process that has nodes with the option `disable_cli`, their number. They are not
    /// in `groups`.
    pub hidden: BTreeMap<Endpoint, usize>,
    /// The nodes of each group.
    pub groups: BTreeMap<GroupId, BTreeMap<PeerId, GroupSummary>>,
}

impl Inventory {
    /// Adds nodes, and marks their processes as listed.
    pub(crate) fn add_nodes(&mut self, nodes: impl IntoIterator<Item = GroupSummary>) {
        for node in nodes {
            self.processes.insert(node.id.endpoint().clone(), Ok(()));
            self.groups.entry(node.group.clone()).or_default().insert(node.id.clone(), node);
        }
    }

    /// Returns the node with the best knowledge of a group: the one with the highest term, and
    /// among those the leader, or else the one with the longest log. Nodes without a log come last.
    ///
    /// Terms are not comparable across cluster IDs, so an ID that has a leader takes precedence.
    /// Call [`check_same_group`](Self::check_same_group) before relying on the result.
    pub fn best_view(&self, group: &GroupId) -> Option<&GroupSummary> {
        let nodes = self.current_nodes(group);
        nodes.clone().max_by_key(|node| {
            let has_leader = nodes.clone().any(|other| {
                other.is_leader() && !other.cluster_id.conflicts_with(node.cluster_id)
            });
            (node.last_index.0 > 0, has_leader, node.term, node.is_leader(), node.last_index)
        })
    }

    /// Returns the nodes of `group`, except those that were removed before it was recovered. They
    /// keep the old cluster ID, but can never lead or vote.
    fn current_nodes(&self, group: &GroupId) -> impl Iterator<Item = &GroupSummary> + Clone {
        let nodes = self.groups.get(group).map(BTreeMap::values).unwrap_or_default();
        nodes.clone().filter(move |node| {
            let mut members = nodes.clone().filter(|other| !other.removed);
            !node.removed || !members.any(|other| other.cluster_id.conflicts_with(node.cluster_id))
        })
    }

    /// Returns the member of `group` at `process`. If several groups have that name, a member of
    /// any of them counts, so that an operation fails for the group instead of skipping it.
    pub fn member_at(&self, group: &GroupId, process: &Endpoint) -> Option<&PeerId> {
        let view = self.best_view(group)?;
        let has_conflict = self.check_same_group(group).is_err();
        let others = self.groups[group].values().filter(|_| has_conflict);
        let mut members = [view].into_iter().chain(others).flat_map(GroupSummary::members);
        members.find(|member| member.endpoint() == process)
    }

    /// Returns whether `process` is a member of at least one group.
    pub fn has_member_at(&self, process: &Endpoint) -> bool {
        self.groups.keys().any(|group| self.member_at(group, process).is_some())
    }

    /// Returns the `EINVAL` error for an address that is in no group. It lists those that are.
    pub fn not_a_member(&self, process: &Endpoint) -> Status {
        let members = member_endpoints(self.best_views());
        let members: Vec<String> = members.iter().map(Endpoint::to_string).collect();
        let members = if members.is_empty() { "none".to_owned() } else { members.join(", ") };
        let message = format!("{process} is not a member of any group; members found: {members}");
        Status::new(RaftError::EINVAL, message)
    }

    /// Returns the [`best_view`](Self::best_view) of each group.
    pub fn best_views(&self) -> impl Iterator<Item = &GroupSummary> {
        self.groups.keys().filter_map(|group| self.best_view(group))
    }

    /// Checks that at least one process listed its groups.
    ///
    /// # Errors
    /// Returns the code of the first process's error, with the messages of all.
    pub fn check_any_listed(&self) -> Result<(), Status> {
        if self.processes.values().any(Result::is_ok) {
            return Ok(());
        }
        let errors: Vec<&Status> =
            self.processes.values().filter_map(|result| result.as_ref().err()).collect();
        let Some(first) = errors.first() else {
            return Err(Status::new(RaftError::EINVAL, "the list of addresses is empty"));
        };
        let messages: Vec<&str> = errors.iter().map(|error| error.message()).collect();
        Err(Status::new(first.error(), messages.join("; ")))
    }

    /// Checks that no two nodes of `group` have conflicting cluster IDs. Ignores removed members.
    ///
    /// # Errors
    /// Returns `EINVAL`, and names two members of different groups.
    pub fn check_same_group(&self, group: &GroupId) -> Result<(), Status> {
        let nodes = || self.current_nodes(group);
        let mut pairs = nodes().flat_map(|a| nodes().map(move |b| (a, b)));
        let Some((a, b)) = pairs.find(|(a, b)| a.cluster_id.conflicts_with(b.cluster_id)) else {
            return Ok(());
        };
        let message = format!(
            "{} and {} belong to different groups with the same name; \
             see \"Split brain\" in docs/operations.md",
            a.id, b.id
        );
        Err(Status::new(RaftError::EINVAL, message))
    }
}

impl CliService {
    /// Sets a callback for the progress of operations on many groups, such as
    /// [`replace_everywhere`](Self::replace_everywhere).
    ///
    /// It receives the number of finished groups and the total: once at the start, and then after
    /// each group. It must not block.
    #[must_use = "this returns the modified service"]
    pub fn on_progress(mut self, callback: impl Fn(usize, usize) + Send + Sync + 'static) -> Self {
        self.progress = Some(Progress(Arc::new(callback)));
        self
    }

    /// Returns a summary of each node that uses the port `endpoint`, sorted by group.
    ///
    /// Needs no leader. A long list is fetched in pages, so it may omit groups that start
    /// meanwhile. Nodes with the option `disable_cli` are omitted.
    ///
    /// # Errors
    /// - `ENOENT`: the process runs SOFAJRaft, or a version of this library without this request.
    /// - `EACCES`: the caller has no member or admin certificate, or all nodes have `disable_cli`.
    /// - `EHOSTDOWN` or `ETIMEDOUT`: the process is unreachable.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(cli: jraft_core::admin::CliService)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// for node in cli.list_groups(&"a:8081".parse()?).await? {
    ///     println!("{}: {}, applied index {}", node.group, node.role, node.applied);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn list_groups(&self, endpoint: &Endpoint) -> Result<Vec<GroupSummary>, Status> {
        Ok(self.list_pages(endpoint, REQUEST_TIMEOUT).await?.nodes)
    }

    /// Fetches and merges all pages of a listing. `timeout` applies to each page.
    async fn list_pages(&self, endpoint: &Endpoint, timeout: Duration) -> Result<Page, Status> {
        let mut nodes: Vec<GroupSummary> = Vec::new();
        loop {
            let after: Option<NodeKey> =
                nodes.last().map(|node| (node.group.clone(), node.id.clone()));
            let request = encode(LIST_GROUPS_RPC, &PageRequest { after })?;
            let response = self.transport().invoke(endpoint, request, timeout).await;
            let response = response.map_err(|error| listing_error(endpoint, rpc_status(error)))?;
            let page: Page = decode(&response.body)?;
            if page.has_more && (page.nodes.is_empty() || nodes.len() > MAX_LISTED_NODES) {
                let message = format!("the list of groups from {endpoint} does not end");
                return Err(Status::new(RaftError::EINVAL, message));
            }
            nodes.extend(page.nodes);
            if !page.has_more {
                return Ok(Page { nodes, ..page });
            }
        }
    }

    /// Lists the groups of the processes in `seeds`, and of all processes that share a group with a
    /// listed one. `timeout` applies to each request.
    #[doc(hidden)]
    pub async fn inventory(&self, seeds: &[Endpoint], timeout: Duration) -> Inventory {
        self.complete_inventory(Inventory::default(), seeds, timeout).await
    }

    /// Like `inventory`, but does not query the processes that are already in `inventory`.
    pub(crate) async fn complete_inventory(
        &self,
        mut inventory: Inventory,
        seeds: &[Endpoint],
        timeout: Duration,
    ) -> Inventory {
        let mut queried: BTreeSet<Endpoint> = inventory.processes.keys().cloned().collect();
        let mut discovered = member_endpoints(inventory.groups.values().flat_map(BTreeMap::values));
        discovered.extend(seeds.iter().cloned());
        let mut requests = FuturesUnordered::new();
        loop {
            for endpoint in std::mem::take(&mut discovered) {
                if !inventory.processes.contains_key(&endpoint) && queried.insert(endpoint.clone())
                {
                    requests
                        .push(async move { (self.list_pages(&endpoint, timeout).await, endpoint) });
                }
            }
            match requests.next().await {
                // A process is recorded under the address of its nodes, which may differ from the
                // address that was queried.
                Some((Ok(Page { nodes, hidden, .. }), _)) if !nodes.is_empty() => {
                    if hidden > 0 {
                        inventory.hidden.insert(nodes[0].id.endpoint().clone(), hidden);
                    }
                    discovered = member_endpoints(nodes.iter());
                    inventory.add_nodes(nodes);
                }
                Some((result, endpoint)) => {
                    inventory.processes.entry(endpoint).or_insert_with(|| result.map(drop));
                }
                None => return inventory,
            }
        }
    }

    pub(super) fn report_progress(&self, finished: usize, total: usize) {
        if let Some(Progress(callback)) = &self.progress {
            callback(finished, total);
        }
    }

    /// Runs `operations`, at most `limit` at a time, and reports the progress.
    #[doc(hidden)]
    pub async fn run_for_groups<F>(&self, operations: Vec<F>, limit: usize) -> GroupResults
    where
        F: Future<Output = (GroupId, Result<(), Error>)>,
    {
        let total = operations.len();
        let mut running = stream::iter(operations).buffer_unordered(limit);
        let mut results = GroupResults::new();
        loop {
            self.report_progress(results.len(), total);
            let Some((group, result)) = running.next().await else { return results };
            results.insert(group, result);
        }
    }
}

fn member_endpoints<'a>(nodes: impl Iterator<Item = &'a GroupSummary>) -> BTreeSet<Endpoint> {
    nodes.flat_map(GroupSummary::members).map(|member| member.endpoint().clone()).collect()
}

/// Explains the response of a process that does not know the request.
fn listing_error(endpoint: &Endpoint, error: Status) -> Status {
    if !error.is(RaftError::ENOENT) {
        return error;
    }
    let message =
        format!("{endpoint} cannot list its groups: it runs SOFAJRaft; name each group instead");
    Status::new(RaftError::ENOENT, message)
}
