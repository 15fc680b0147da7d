//! Assesses the health of one group of an inventory.
//!
//! `jraft-admin` and the status page both display a [`GroupHealth`], so they agree on what is
//! unhealthy. The rules are in `rules`.

#![allow(missing_docs, reason = "hidden from the documentation")]

use std::fmt;
use std::time::Duration;

use jraft_consensus::health::report::spare_voters;
use jraft_consensus::{Check, NodeMetrics, NodeReport, PeerReport, TransferReport};
use jraft_spi::metrics::HistogramSnapshot;
use jraft_spi::{Configuration, GroupId, LogId, LogIndex, PeerId, Term};
use serde::Serialize;

use super::format::format_duration;
use super::inventory::NodeReportExt;
use super::inventory::{Group, Inventory, Listing, SPLIT_BRAIN_ADVICE, are_in_different_groups};
use super::problem::{Problem, ProblemKind, Verdict};
use super::protocol::ProtocolState;
use super::rules::Subject;
use super::transfers::TransferTable;
use super::upgrade::UpgradeState;

#[derive(Clone, Debug, Serialize)]
pub struct GroupHealth {
    pub group: GroupId,
    pub verdict: Verdict,
    /// One or two sentences that name the leader and state how many failures the group tolerates.
    pub summary: String,
    pub leader: Option<PeerId>,
    pub term: Term,
    pub conf: Configuration,
    pub failure_tolerance: Option<u64>,
    /// The voters that must not be stopped now.
    pub critical_voters: Vec<PeerId>,
    pub committed: LogIndex,
    pub load: Load,
    pub app_versions: Option<UpgradeState>,
    pub protocol_versions: Option<ProtocolState>,
    /// The most severe first. Empty if the group is healthy.
    pub problems: Vec<Problem>,
    /// The members in configuration order, then any other nodes with this group name.
    pub members: Vec<MemberHealth>,
    /// The snapshots that its nodes are sending.
    pub transfers: Vec<TransferReport>,
    /// The node from which `load` was read, and its metrics.
    #[serde(skip)]
    pub metrics: Option<(PeerId, NodeMetrics)>,
}

/// One node of a group. A value is `None` if the report that contains it is unavailable.
#[derive(Clone, Debug, Serialize)]
pub struct MemberHealth {
    pub peer: PeerId,
    pub kind: Membership,
    pub role: MemberRole,
    /// Whether the node needs the operator's attention.
    pub unhealthy: bool,
    /// The leader known to this node.
    pub leader: Option<PeerId>,
    pub term: Option<Term>,
    pub last_log: Option<LogId>,
    pub applied: Option<LogIndex>,
    /// The index at which the state machine halted.
    pub halted_at: Option<LogIndex>,
    /// The leader's view of this node.
    pub replication: Option<PeerReport>,
    pub fsync_p99_us: Option<u64>,
    /// The p99 duration of applying one batch.
    pub apply_p99_us: Option<u64>,
    /// The version of this library.
    pub version: Option<String>,
    pub app_version: Option<u32>,
    pub database_engine: Option<String>,
    pub warnings: Vec<String>,
}

/// A node's place in the group's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Membership {
    Voter,
    Learner,
    /// The node waits to be added, or its removal is not certain.
    NonMember,
    /// The node was removed, and can be destroyed.
    Removed,
    /// The node belongs to another group with the same name.
    OtherGroup,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberRole {
    Leader,
    Follower,
    NoLeader,
    /// The process responded, but did not report this node.
    Unknown,
    Unreachable,
}

impl fmt::Display for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::NonMember => "not a member",
            Self::Removed => "removed",
            Self::OtherGroup => "another group with the same name",
        })
    }
}

impl fmt::Display for MemberRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::NoLeader => "no leader",
            Self::Unknown => "role unknown",
            Self::Unreachable => "unreachable",
        })
    }
}

/// The leader's load since the previous assessment. Without one, the latencies cover the time since
/// the leader started.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Load {
    pub commits_per_s: Option<f64>,
    pub proposal_p99_us: Option<u64>,
    pub fsync_p99_us: Option<u64>,
    /// The length of the proposal queue.
    pub queued: Option<u64>,
}

impl GroupHealth {
    pub fn new(inventory: &Inventory, group: &Group) -> Self {
        let subject = Subject::new(inventory, group);
        let Subject { view, leader, .. } = subject;
        let status = &view.status;

        let mut problems = subject.consistency_problems();
        // Operators destroy removed members, so the configuration must be beyond doubt.
        let is_conf_certain = status.is_leader() && problems.is_empty();
        problems.extend(subject.outage());
        problems.extend(subject.odd_one_out());
        problems.extend(subject.app_problem());
        problems.extend(subject.database_problem());
        let mut members = Vec::new();
        for peer in status.members() {
            let problem = subject.member_problem(peer);
            members.push(subject.member(peer, subject.membership(peer), problem.as_ref()));
            // If the whole group has halted, that is stated once.
            let is_stated = |own: &Problem| {
                problems.iter().any(|stated| stated.process.is_none() && stated.kind == own.kind)
            };
            let problem = problem.filter(|problem| !is_stated(problem));
            problems.extend(problem);
        }
        // The leader learns of a failure only after a delay.
        let is_healthy = |voter: &PeerId| {
            members.iter().any(|member| member.peer == *voter && !member.unhealthy)
        };
        let spare = spare_voters(&status.conf, is_healthy);
        // It also learns of a recovery only with the next heartbeat.
        let have_all_recovered = problems.is_empty() && status.old_conf.is_empty();
        let tolerance = |reported| if have_all_recovered { spare } else { spare.min(reported) };

        for (peer, node) in &group.nodes {
            if status.members().all(|member| member != peer) {
                let kind = if is_conf_certain && is_removed(node, view) {
                    Membership::Removed
                } else {
                    subject.membership(peer)
                };
                let problem = join_problem(node);
                members.push(subject.member(peer, kind, problem.as_ref()));
                problems.extend(problem);
            }
        }

        let metrics = group.metrics.get(&status.id);
        let mut health = Self {
            group: status.group.clone(),
            verdict: problems.iter().map(|problem| problem.severity).max().unwrap_or_default(),
            critical_voters: subject.critical_voters(),
            summary: String::new(),
            leader: leader.cloned(),
            term: status.term,
            conf: status.conf.clone(),
            failure_tolerance: view.failure_tolerance.map(tolerance),
            committed: status.committed,
            load: Load::default(),
            app_versions: UpgradeState::of([group], leader.is_some()),
            protocol_versions: ProtocolState::of([group], leader.is_some()),
            problems,
            members,
            transfers: group.nodes.values().flat_map(|node| node.transfers.clone()).collect(),
            metrics: metrics.map(|metrics| (status.id.clone(), metrics.clone())),
        };
        health.summary = health.summarize(view);
        health
    }

    pub fn transfer_table(groups: &[Self]) -> TransferTable<'_> {
        let groups = groups.iter().filter(|health| !health.transfers.is_empty());
        TransferTable::new(
            groups.map(|health| (&health.group, health.group.to_string(), &*health.transfers)),
        )
    }

    /// Returns the causes of all problems in one line.
    pub fn causes(&self) -> String {
        self.problems.iter().map(|problem| &*problem.cause).collect::<Vec<_>>().join("; ")
    }

    /// Sets the load since the assessment `previous`, which was made `elapsed` ago.
    pub(super) fn set_load(&mut self, previous: Option<&Self>, elapsed: Duration) {
        // A node reports the commit index 0 after a restart, until it has a leader.
        let baseline =
            previous.filter(|previous| previous.leader.is_some() && previous.committed.0 > 0);
        let commits =
            baseline.map(|baseline| self.committed.0.saturating_sub(baseline.committed.0));
        self.load.commits_per_s = commits.map(|commits| commits as f64 / elapsed.as_secs_f64());

        let Some((node, metrics)) = &self.metrics else { return };
        let earlier = previous.and_then(|previous| previous.metrics.as_ref());
        // Histograms are comparable only on the same node, and without a restart in between.
        let earlier =
            earlier.filter(|(id, earlier)| id == node && earlier.uptime_ms < metrics.uptime_ms);
        let p99 = |histogram: fn(&NodeMetrics) -> &HistogramSnapshot| match earlier {
            Some((_, earlier)) => p99_us(&histogram(metrics).since(histogram(earlier))),
            None => p99_us(histogram(metrics)),
        };
        self.load.proposal_p99_us = p99(|metrics| &metrics.proposals.total);
        self.load.fsync_p99_us = p99(|metrics| &metrics.log.fsync);
        self.load.queued = Some(metrics.proposals.queued);
    }

    fn summarize(&self, view: &NodeReport) -> String {
        let members = || self.members.iter().take(view.status.members().count());
        let unreachable = || members().filter(|member| member.role == MemberRole::Unreachable);
        let total = members().count();
        let reachable = total - unreachable().count();

        let leader = match &self.leader {
            None => "No leader".to_owned(),
            // The leader may be running, for example if this machine has a stale DNS entry.
            Some(leader) if unreachable().any(|member| member.peer == *leader) => {
                format!("{} follows {leader}, which is unreachable from here", view.status.id)
            }
            Some(leader) if view.is_sofajraft() => format!("Leader is {leader}"),
            Some(leader) => {
                let age = format_duration(Duration::from_millis(view.leader_age_ms));
                format!("Leader is {leader} (term {}, for {age})", self.term)
            }
        };

        let others = self.members.iter().filter(|member| member.kind == Membership::OtherGroup);
        let others: Vec<String> = others.map(|member| member.peer.to_string()).collect();
        if !others.is_empty() {
            let others = others.join(", ");
            return format!(
                "{leader}. SPLIT BRAIN: a second group with this name includes {others}."
            );
        }
        if total == 0 {
            return format!("{leader}. The members are unknown.");
        }

        let have_all_halted = members().all(|member| member.halted_at.is_some());
        let tolerance = match self.failure_tolerance {
            _ if have_all_halted => "; all have halted".to_owned(),
            Some(0) if total > 1 => "; one more failure loses the quorum".to_owned(),
            tolerance => describe_tolerance(tolerance),
        };
        format!("{leader}. {reachable} of {total} members reachable{tolerance}.")
    }
}

impl Subject<'_> {
    /// Returns the warnings of `node`. Every member reports a failed migration, so only those of
    /// one node include the failures that they share.
    fn warnings_of(&self, node: &NodeReport) -> Vec<String> {
        let mut warnings = node.warnings.clone();
        if node.status.id != self.view.status.id {
            warnings.retain(|warning| !self.view.app_failures.contains(warning));
        }
        warnings
    }

    fn membership(&self, peer: &PeerId) -> Membership {
        let status = &self.view.status;
        let is_other = |node: &NodeReport| are_in_different_groups(node, self.view);
        if self.group.current_nodes().any(|node| node.status.id == *peer && is_other(node)) {
            Membership::OtherGroup
        } else if status.conf.contains(peer) || status.old_conf.contains(peer) {
            Membership::Voter
        } else if status.members().any(|member| member == peer) {
            Membership::Learner
        } else {
            Membership::NonMember
        }
    }

    fn member(&self, peer: &PeerId, kind: Membership, problem: Option<&Problem>) -> MemberHealth {
        let report = self.group.nodes.get(peer);
        let metrics = self.group.metrics.get(peer);
        let listing = self.inventory.processes.get(peer.endpoint());
        let role = match report.map(|report| &report.status) {
            Some(status) if status.is_leader() => MemberRole::Leader,
            Some(status) if status.leader.is_some() => MemberRole::Follower,
            Some(_) => MemberRole::NoLeader,
            None if listing.is_none_or(Listing::is_reachable) => MemberRole::Unknown,
            None => MemberRole::Unreachable,
        };

        let mut warnings = report.map(|report| self.warnings_of(report)).unwrap_or_default();
        let reason = match (listing.and_then(Listing::error), problem) {
            (Some(error), _) => Some(error.message()),
            (None, Some(Problem { cause, detail, .. })) if detail.is_empty() => Some(&cause[..]),
            (None, Some(problem)) => Some(&problem.detail[..]),
            // A node outside the group states whether it was removed or waits to be added.
            (None, None) => report
                .and_then(|report| report.failed_checks.get(&Check::Member))
                .map(String::as_str),
        };
        // A warning may already quote the reason, for example to explain a missing leader.
        if let Some(reason) = reason
            && !warnings.iter().any(|warning| warning.ends_with(reason))
        {
            warnings.push(reason.to_owned());
        }
        // Members with seeds make all other changes by themselves.
        let is_lost_voter = kind == Membership::Voter && role == MemberRole::Unreachable;
        if is_lost_voter && self.view.status.is_leader() && !self.view.seeds.is_empty() {
            warnings.push(format!(
                "it stays a voter until its data returns, at any address. If the data is lost, \
                 start a new member, and run `jraft-admin -g {} remove {peer}`",
                self.view.status.group
            ));
        }
        if kind == Membership::OtherGroup {
            warnings
                .push(format!("it may have writes that this group lacks; {SPLIT_BRAIN_ADVICE}"));
        }
        // A wrong clock does not make the member unhealthy.
        warnings.extend(report.and_then(NodeReport::clock_warning));
        warnings.extend(self.inventory.access_warnings(peer.endpoint()));

        let status = report.filter(|report| !report.is_sofajraft()).map(|report| &report.status);
        MemberHealth {
            peer: peer.clone(),
            kind,
            role,
            unhealthy: problem.is_some() || kind == Membership::OtherGroup,
            leader: report.and_then(|report| report.status.leader.clone()),
            term: status.map(|status| status.term),
            last_log: status.map(|status| status.last_log),
            applied: status.map(|status| status.applied),
            halted_at: status.and_then(|status| Some(status.halted.as_ref()?.index)),
            replication: self.view.peers.get(peer).cloned(),
            fsync_p99_us: metrics.and_then(|metrics| p99_us(&metrics.log.fsync)),
            apply_p99_us: metrics.and_then(|metrics| p99_us(&metrics.proposals.apply)),
            version: report.map(|report| report.version.clone()),
            app_version: report.map(|report| report.app_version).filter(|version| *version > 0),
            database_engine: report.and_then(|report| report.database_engine.clone()),
            warnings,
        }
    }
}

impl MemberHealth {
    /// Returns the text of the lag column, or `None` if no leader replicates to this node.
    pub fn describe_lag(&self, format: impl Fn(u64) -> String) -> Option<String> {
        let lag = self.replication.as_ref()?.lag;
        Some(lag.map_or_else(|| "unknown".to_owned(), format))
    }

    /// Returns the text of the role column: the role of a voter, and otherwise the membership.
    pub fn label(&self) -> String {
        match (self.kind, self.role) {
            (Membership::Learner, MemberRole::Follower) => self.kind.to_string(),
            (Membership::Voter | Membership::Learner, role) => role.to_string(),
            (kind, _) => kind.to_string(),
        }
    }
}

/// Returns the problem of a node outside the group, if it is trying to join.
fn join_problem(node: &NodeReport) -> Option<Problem> {
    let reason = node.failed_checks.get(&Check::Member).map_or("", String::as_str);
    let address = node.status.id.endpoint();
    let is_joining = !node.seeds.is_empty() && !node.removed && !node.status.is_leader();
    is_joining
        .then(|| Problem::of_process(ProblemKind::NotReady, address, "has not joined", reason))
}

/// A node that is being added is not a member either, but it has no log or follows the leader.
fn is_removed(node: &NodeReport, leader: &NodeReport) -> bool {
    if !node.seeds.is_empty() {
        return node.removed;
    }
    let status = &node.status;
    status.last_log.index.0 > 0 && (status.leader.is_none() || status.term != leader.status.term)
}

/// Returns a clause for the end of a summary, which is empty unless a failure is tolerated.
pub(super) fn describe_tolerance(failures: Option<u64>) -> String {
    match failures {
        Some(1) => "; tolerates 1 failure".to_owned(),
        Some(failures @ 2..) => format!("; tolerates {failures} failures"),
        _ => String::new(),
    }
}

fn p99_us(histogram: &HistogramSnapshot) -> Option<u64> {
    histogram.quantile(0.99).map(|p99| u64::try_from(p99.as_micros()).unwrap_or(u64::MAX))
}
