//! Serves the admin RPC that returns the reports of the nodes on a port, one page at a time.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use jraft_consensus::{NodeMetrics, NodeReport};
use jraft_spi::identity::Access;
use jraft_spi::rpc::{Replier, UserMessage, UserProcessor, UserRequest};
use jraft_spi::{GroupId, PeerId, ProblemKind, Status};
use serde::{Deserialize, Serialize, Serializer};

use super::codec::{MAX_BODY_BYTES, MAX_REQUEST_BYTES, decode, encode};
use crate::node::Node;
use crate::status::process::ProcessReport;
use crate::sync::Mutex;

/// The name of the RPC that takes a [`PageRequest`] and returns a [`Page`].
pub(crate) const REPORTS_RPC: &str = "jraft.Reports";
/// The maximum number of nodes in a page. It limits how long one request occupies the event loop.
const MAX_PAGE_NODES: usize = 256;
/// The maximum length of a text in a report. An error can quote input of any length.
const MAX_TEXT_BYTES: usize = 2000;

/// Identifies a node, and defines the order of a listing.
pub(crate) type NodeKey = (GroupId, PeerId);

#[derive(Serialize, Deserialize)]
pub(crate) struct PageRequest {
    /// Selects the nodes of one group.
    pub(crate) group: Option<GroupId>,
    /// The last node of the previous page.
    pub(crate) after: Option<NodeKey>,
    /// Requests only [`Page::process`].
    pub(crate) omits_nodes: bool,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Page {
    /// The metrics are several times as large as a report, so they are included only if the
    /// request selects a group, or if the port has a single node.
    #[serde(serialize_with = "serialize_nodes")]
    pub(crate) nodes: Vec<(NodeReport, Option<NodeMetrics>)>,
    pub(crate) has_more: bool,
    /// The number of selected nodes that no page lists, because they have `disable_cli`.
    pub(crate) hidden: usize,
    pub(crate) process: ProcessReport,
}

/// A report with the fields from which the members and tools of 00c3e06d read its faults.
#[derive(Serialize)]
struct SentReport<'a> {
    #[serde(flatten)]
    report: &'a NodeReport,
    warnings: Vec<&'a str>,
    app_failures: Vec<&'a str>,
    are_commands_blocked: bool,
    state_divergence: Option<&'a str>,
}

impl<'a> SentReport<'a> {
    fn new(report: &'a NodeReport) -> Self {
        use ProblemKind::{AppFailure, Diverged, MigrationFailed};
        let faults = report.faults.iter();
        let of_app =
            faults.clone().filter(|fault| matches!(fault.kind, MigrationFailed | AppFailure));
        Self {
            report,
            warnings: faults.map(|fault| &*fault.detail).collect(),
            are_commands_blocked: of_app.clone().any(|fault| fault.blocks_commands),
            app_failures: of_app.map(|fault| &*fault.detail).collect(),
            state_divergence: report.faults_of(Diverged).next().map(|fault| &*fault.detail),
        }
    }
}

fn serialize_nodes<S: Serializer>(
    nodes: &[(NodeReport, Option<NodeMetrics>)],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(nodes.iter().map(|(report, metrics)| (SentReport::new(report), metrics)))
}

pub(in crate::service) type ReadProcess = Arc<dyn Fn() -> ProcessReport + Send + Sync>;

/// The nodes that use one listener.
pub(in crate::service) struct PortNodes {
    nodes: Mutex<BTreeMap<NodeKey, Node>>,
    read_process: ReadProcess,
}

impl PortNodes {
    pub(in crate::service) fn new(read_process: ReadProcess) -> Self {
        Self { nodes: Mutex::default(), read_process }
    }

    pub(in crate::service) fn add(&self, node: &Node) {
        self.nodes.lock().insert(key(node), node.clone());
    }

    /// Removes `node`, but not a newer node with the same ID that started while `node` stopped.
    pub(in crate::service) fn remove(&self, node: &Node) {
        let mut nodes = self.nodes.lock();
        let key = key(node);
        if nodes.get(&key).is_some_and(|added| Arc::ptr_eq(added.inner(), node.inner())) {
            nodes.remove(&key);
        }
    }

    fn respond(&self, body: &[u8]) -> Result<UserMessage, Status> {
        let PageRequest { group, after, omits_nodes } = decode(body)?;
        let process = (self.read_process)();
        if omits_nodes {
            return encode(REPORTS_RPC, &Page { process, ..Page::default() });
        }

        let is_selected = |node: &&Node| group.as_ref().is_none_or(|group| node.group() == group);
        let is_listed = |node: &&Node| !node.options().disable_cli;
        let all = self.nodes.lock();
        let selected = || all.values().filter(is_selected);
        let hidden = selected().filter(|node| !is_listed(node)).count();
        // An empty list would mean that the process runs none of the groups.
        if hidden == selected().count() {
            for node in selected() {
                node.check_cli_enabled()?;
            }
        }

        let has_metrics = group.is_some() || all.len() == 1;
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let listed = all.range(range).map(|(_, node)| node).filter(is_selected).filter(is_listed);
        let nodes: Vec<Node> = listed.take(MAX_PAGE_NODES + 1).cloned().collect();
        drop(all);

        let read = |node: &Node| (shorten(node.report()), has_metrics.then(|| node.metrics()));
        let mut page = Page {
            nodes: nodes.iter().take(MAX_PAGE_NODES).map(read).collect(),
            has_more: nodes.len() > MAX_PAGE_NODES,
            hidden,
            process,
        };
        // Halve the page until it fits into a response.
        loop {
            let response = encode(REPORTS_RPC, &page)?;
            if response.body.len() <= MAX_BODY_BYTES || page.nodes.len() == 1 {
                return Ok(response);
            }
            page.nodes.truncate(page.nodes.len() / 2);
            page.has_more = true;
        }
    }
}

/// Truncates the texts that can quote input, so that one report cannot exceed a page.
fn shorten(mut report: NodeReport) -> NodeReport {
    let details = report.faults.iter_mut().map(|fault| &mut fault.detail);
    for text in details.chain(report.failed_checks.values_mut()) {
        if text.len() > MAX_TEXT_BYTES {
            *text = truncated(text);
        }
    }
    let halt_reason = report.status.halted.as_mut().map(|halted| &mut halted.reason);
    for status in halt_reason.into_iter().chain(&mut report.status.error) {
        if status.message().len() > MAX_TEXT_BYTES {
            *status = Status::from_wire(status.code(), truncated(status.message()));
        }
    }
    report
}

fn truncated(text: &str) -> String {
    format!("{}…", &text[..text.floor_char_boundary(MAX_TEXT_BYTES)])
}

fn key(node: &Node) -> NodeKey {
    (node.group().clone(), node.id().clone())
}

impl UserProcessor for PortNodes {
    fn request_name(&self) -> &str {
        REPORTS_RPC
    }

    fn access(&self) -> Access {
        Access::Monitor
    }

    fn max_body_bytes(&self) -> usize {
        MAX_REQUEST_BYTES
    }

    fn handle(&self, request: UserRequest, reply: Replier) {
        reply.send(self.respond(&request.body));
    }
}
