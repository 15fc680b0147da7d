//! What some processes report about their groups, whether they run one group or many.

#![allow(missing_docs, clippy::missing_errors_doc, reason = "hidden from the documentation")]

use std::collections::{BTreeMap, BTreeSet};

use jraft_consensus::{NodeMetrics, NodeReport};
use jraft_spi::{Endpoint, GroupId, PeerId, ProblemKind, RaftError, Status};

use super::format::{count_of, list};
use super::problem::{Finding, Verdict};
use super::process::ProcessReport;

/// The `version` of the reports that are derived from the responses of SOFAJRaft nodes. They hold
/// only the leader and, on the leader, the configuration.
pub(crate) const SOFAJRAFT: &str = "SOFAJRaft";

pub(crate) const SPLIT_BRAIN_ADVICE: &str = "see docs/tasks/divergence.md#split-brain";

/// The nodes of all groups on some processes, or of a selected one.
#[derive(Clone, Debug, Default)]
pub struct Inventory {
    /// The group to which the inventory is limited.
    pub selected: Option<GroupId>,
    /// The addresses that the operator has named, and those of the processes behind them.
    pub seeds: Vec<Endpoint>,
    /// Each process that was queried.
    pub processes: BTreeMap<Endpoint, Listing>,
    /// The report of each process that has listed its nodes.
    pub process_reports: BTreeMap<Endpoint, ProcessReport>,
    pub groups: BTreeMap<GroupId, Group>,
}

/// A process that may run groups which an inventory lacks.
#[derive(Debug)]
pub struct Gap<'a> {
    pub process: &'a Endpoint,
    pub description: String,
    /// Whether another attempt could list those groups. None can list those of SOFAJRaft, and those
    /// with the option `disable_cli`.
    pub has_failed: bool,
}

/// The result of asking a process for its nodes.
#[derive(Clone, Debug, PartialEq)]
pub enum Listing {
    /// `hidden` is the number of nodes that were omitted because of the option `disable_cli`.
    Listed {
        hidden: usize,
    },
    /// The process runs SOFAJRaft, which can only be asked about a selected group.
    Unsupported(Status),
    Failed(Status),
}

impl Listing {
    /// Returns why the process did not list its nodes.
    pub const fn error(&self) -> Option<&Status> {
        match self {
            Self::Listed { .. } => None,
            Self::Unsupported(error) | Self::Failed(error) => Some(error),
        }
    }

    /// Returns whether the process responded, possibly with an error.
    pub fn is_reachable(&self) -> bool {
        let Some(error) = self.error() else { return true };
        !error.is(RaftError::EHOSTDOWN) && !error.is(RaftError::ETIMEDOUT)
    }

    /// Returns why `process` has not listed a node, unless it cannot list any.
    pub fn explain_absence(&self, process: &Endpoint) -> Option<Finding> {
        let kind = match self {
            Self::Unsupported(_) => return None,
            Self::Failed(error) if error.is(RaftError::EACCES) => ProblemKind::AccessDenied,
            Self::Failed(error) if !error.is(RaftError::ENOENT) => ProblemKind::Down,
            Self::Failed(_) | Self::Listed { .. } => ProblemKind::NotRunning,
        };
        Some(Finding::of_process(kind, process).details(self.error().map(Status::message)))
    }
}

impl Inventory {
    pub fn new(selected: Option<GroupId>) -> Self {
        Self { selected, ..Self::default() }
    }

    /// Finds each process that would refuse a new connection of another one, because a step of a
    /// rotation was skipped. Their open connections hide that until one of them restarts.
    pub(super) fn secret_conflicts(&self) -> impl Iterator<Item = Finding> {
        self.process_reports.iter().filter_map(|(process, report)| {
            let trusted = &report.secret_ids;
            let is_unknown = |id| !trusted.is_empty() && !trusted.contains(id);
            let mut reports = self.process_reports.iter();
            let (other, _) =
                reports.find(|(_, report)| report.secret_ids.first().is_some_and(is_unknown))?;
            let detail = format!("it lacks the secret with which {other} signs");
            Some(Finding::of_process(ProblemKind::SecretConflict, process).detail(detail))
        })
    }

    /// Finds why each process has listed no group.
    pub(super) fn reasons_for_no_groups(&self) -> impl Iterator<Item = Finding> {
        self.processes.iter().filter_map(|(process, listing)| {
            let mut finding = listing.explain_absence(process)?;
            finding.severity = Verdict::Unavailable;
            finding.group.clone_from(&self.selected);
            Some(finding)
        })
    }

    /// Returns the processes that may run groups which the inventory lacks.
    pub fn gaps(&self) -> impl Iterator<Item = Gap<'_>> {
        let processes = self.processes.iter().filter(|_| self.selected.is_none());
        processes.filter_map(|(process, listing)| {
            let description = match listing {
                Listing::Listed { hidden: 0 } => return None,
                Listing::Listed { hidden } => {
                    let groups = count_of(*hidden, "group");
                    format!("{groups} with the option `disable_cli` on {process}")
                }
                Listing::Unsupported(error) | Listing::Failed(error) => {
                    self.describe_unlisted(process, listing, error)?
                }
            };
            Some(Gap { process, description, has_failed: matches!(listing, Listing::Failed(_)) })
        })
    }

    /// Returns `None` for a process that only the outdated configuration of a removed member names.
    fn describe_unlisted(
        &self,
        process: &Endpoint,
        listing: &Listing,
        error: &Status,
    ) -> Option<String> {
        let is_member = self.has_member_at(process);
        if !is_member && !self.is_seed(process) {
            return None;
        }
        let error = error.message();
        Some(match listing {
            Listing::Failed(_) if !is_member => format!(
                "any group that only {process} hosts ({error}); if it was replaced, remove it from \
                 PEERS"
            ),
            Listing::Failed(_) if self.groups.len() == 1 => format!("{process} ({error})"),
            _ => format!("any group that only {process} hosts ({error})"),
        })
    }

    /// Adds a node, and marks its process as listed.
    pub(crate) fn add(&mut self, report: NodeReport, metrics: Option<NodeMetrics>) {
        let id = report.status.id.clone();
        let listing = self.processes.get(id.endpoint());
        if listing.is_none_or(|listing| listing.error().is_some()) {
            self.processes.insert(id.endpoint().clone(), Listing::Listed { hidden: 0 });
        }
        let group = self.groups.entry(report.status.group.clone()).or_insert_with(Group::new);
        if let Some(metrics) = metrics {
            group.metrics.insert(id.clone(), metrics);
        }
        group.nodes.insert(id, report);
    }

    /// Describes each process that runs, but whose report this build cannot decode. Its groups may
    /// need any other process.
    pub(super) fn unreadable_processes(&self) -> impl Iterator<Item = String> {
        let describe = |(process, listing): (&Endpoint, &Listing)| {
            let error = listing.error().filter(|error| error.is(RaftError::EINVAL))?;
            Some(format!(
                "cannot read the state of {process}, which may run an incompatible build of jraft: {}",
                error.message()
            ))
        };
        self.processes.iter().filter_map(describe)
    }

    /// Returns whether the operator has named `process`.
    pub fn is_seed(&self, process: &Endpoint) -> bool {
        self.seeds.iter().any(|seed| seed.is_same_address(process))
    }

    /// Returns whether `process` is a member of at least one group.
    pub fn has_member_at(&self, process: &Endpoint) -> bool {
        self.groups.values().any(|group| group.member_at(process).is_some())
    }

    /// Returns the `EINVAL` error for an address that is in no group. It lists those that are.
    pub fn not_a_member(&self, process: &Endpoint) -> Status {
        let members = self.groups.values().flat_map(|group| group.view().status.members());
        let members: BTreeSet<String> = members.map(|peer| peer.endpoint().to_string()).collect();
        let members = list(members);
        let members = if members.is_empty() { "none" } else { &members };
        let message = format!("{process} is not a member of any group; members found: {members}");
        Status::new(RaftError::EINVAL, message)
    }

    /// Fails unless some process listed its nodes. The error has the code of the first process's
    /// error, and the messages of all.
    pub fn check_any_listed(&self) -> Result<(), Status> {
        let errors: Option<Vec<&Status>> = self.processes.values().map(Listing::error).collect();
        let Some(errors) = errors else { return Ok(()) };
        let Some(first) = errors.first() else {
            return Err(Status::new(RaftError::EINVAL, "the list of addresses is empty"));
        };
        let messages: Vec<&str> = errors.iter().map(|error| error.message()).collect();
        Err(Status::new(first.error(), messages.join("; ")))
    }
}

/// The nodes that have the same group name. There is at least one.
#[non_exhaustive]
#[derive(Clone, Debug)]
pub struct Group {
    pub nodes: BTreeMap<PeerId, NodeReport>,
    /// The metrics of the nodes that sent them.
    pub metrics: BTreeMap<PeerId, NodeMetrics>,
}

impl Group {
    const fn new() -> Self {
        Self { nodes: BTreeMap::new(), metrics: BTreeMap::new() }
    }

    /// Returns the node with the best knowledge of the group: the one with the highest term, and
    /// among those the leader, or else the one with the longest log. Nodes without a log come last.
    ///
    /// Terms are not comparable across history IDs, so an ID that has a leader takes precedence.
    /// Call [`check_same_group`](Self::check_same_group) before relying on the result.
    #[expect(clippy::missing_panics_doc, reason = "`Inventory::add` creates groups with a node")]
    pub fn view(&self) -> &NodeReport {
        let view = self.current_nodes().max_by_key(|node| {
            let status = &node.status;
            let has_leader = self
                .current_nodes()
                .any(|other| other.status.is_leader() && !other.is_in_other_history(node));
            // The term of a SOFAJRaft leader is unknown, so assume that it is the highest.
            let is_sofajraft_leader = node.is_sofajraft() && status.is_leader();
            let rank = (status.term, status.is_leader(), status.last_log.index);
            (node.may_have_log(), has_leader, is_sofajraft_leader, rank)
        });
        view.expect("a group has a node")
    }

    /// Returns the nodes, except those that were removed before the group was recovered. They keep
    /// the old history ID, but can never lead or vote.
    pub(crate) fn current_nodes(&self) -> impl Iterator<Item = &NodeReport> {
        self.nodes.values().filter(|node| {
            let mut members = self.nodes.values().filter(|other| !other.removed);
            !node.removed || !members.any(|other| are_in_different_groups(other, node))
        })
    }

    pub(super) fn nodes_at(&self, process: &Endpoint) -> impl Iterator<Item = &NodeReport> + Clone {
        self.nodes.values().filter(move |node| node.status.id.endpoint() == process)
    }

    /// Returns the member at `process`. If several groups have this name, a member of any of them
    /// counts, so that an operation fails for the group instead of skipping it.
    pub fn member_at(&self, process: &Endpoint) -> Option<&PeerId> {
        let mut views = vec![self.view()];
        if self.check_same_group().is_err() {
            views.extend(self.nodes.values());
        }
        let mut members = views.into_iter().flat_map(|view| view.status.members());
        members.find(|member| member.endpoint() == process)
    }

    /// Fails with `EINVAL` if two nodes belong to different groups with the same name. A request
    /// would then go to whichever leader responds first. Ignores removed members.
    pub fn check_same_group(&self) -> Result<(), Status> {
        check_same_group(&self.current_nodes().collect::<Vec<_>>())
    }

    /// Like [`check_same_group`](Self::check_same_group), for the nodes that are `included`, even
    /// if they were removed.
    pub fn check_same_group_among(&self, included: impl Fn(&PeerId) -> bool) -> Result<(), Status> {
        let nodes = self.nodes.values().filter(|node| included(&node.status.id));
        check_same_group(&nodes.collect::<Vec<_>>())
    }

    /// Returns the leader of the group of `member`, if a quorum of voters that have their data
    /// follows it. Otherwise a later leader may have acknowledged more writes.
    pub fn leader_with_quorum(&self, member: &NodeReport) -> Option<&NodeReport> {
        self.nodes.values().find(|leader| {
            let follows = |voter: &PeerId| {
                self.nodes.get(voter).is_some_and(|node| follows_with_data(node, leader))
            };
            leader.status.is_leader()
                && leader.status.is_quorum(follows)
                && !are_in_different_groups(leader, member)
        })
    }
}

/// Returns the process of each member with its `version`, or with `None` if it has not responded.
pub(super) fn member_versions<'a>(
    groups: impl IntoIterator<Item = &'a Group>,
    version: fn(&NodeReport) -> u32,
) -> Vec<(&'a Endpoint, Option<u32>)> {
    let mut versions = Vec::new();
    for group in groups {
        let members = group.view().status.members();
        versions.extend(members.map(|peer| (peer.endpoint(), group.nodes.get(peer).map(version))));
    }
    versions
}

/// Returns whether `node` has its data, and follows `leader` in the leader's term.
fn follows_with_data(node: &NodeReport, leader: &NodeReport) -> bool {
    let is_term_unknown = node.is_sofajraft() || leader.is_sofajraft();
    node.counts_for(leader)
        && node.status.leader == leader.status.leader
        && (is_term_unknown || node.status.term == leader.status.term)
}

fn check_same_group(nodes: &[&NodeReport]) -> Result<(), Status> {
    for one in nodes {
        if let Some(other) = nodes.iter().find(|other| are_in_different_groups(one, other)) {
            let message = format!(
                "{} and {} belong to different groups with the same name; {SPLIT_BRAIN_ADVICE}",
                one.status.id, other.status.id
            );
            return Err(Status::new(RaftError::EINVAL, message));
        }
    }
    Ok(())
}

pub(crate) fn are_in_different_groups(one: &NodeReport, other: &NodeReport) -> bool {
    if !one.is_sofajraft() && !other.is_sofajraft() {
        return one.is_in_other_history(other);
    }
    // SOFAJRaft has no history ID. Assume different groups for two leaders without a common member.
    let one = &one.status;
    let other = &other.status;
    let are_disjoint = one.members().all(|peer| other.members().all(|member| member != peer));
    one.is_leader() && other.is_leader() && one.id != other.id && are_disjoint
}

/// What a report says about the data of its node.
pub trait NodeReportExt {
    /// Returns whether the node runs SOFAJRaft, which does not report its log.
    fn is_sofajraft(&self) -> bool;

    /// Returns `false` if the node's log is known to be empty.
    fn may_have_log(&self) -> bool;

    /// Returns whether the node counts toward the quorum of `other`, if it is a voter there. A node
    /// that has returned to an earlier data directory does not know itself that it is excluded.
    fn counts_for(&self, other: &Self) -> bool;
}

impl NodeReportExt for NodeReport {
    fn is_sofajraft(&self) -> bool {
        self.version == SOFAJRAFT
    }

    fn may_have_log(&self) -> bool {
        self.status.last_log.index.0 > 0 || self.is_sofajraft()
    }

    fn counts_for(&self, other: &Self) -> bool {
        let recorded = other.recorded_incarnations.get(&self.status.id);
        let is_recorded =
            self.incarnation == 0 || recorded.is_none_or(|id| *id == self.incarnation);
        self.may_have_log() && !self.lost_data && is_recorded
    }
}
