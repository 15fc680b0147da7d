//! Assesses the health of one group of an inventory. The rules are in `rules`.

use std::fmt;
use std::time::Duration;

use jraft_consensus::health::report::spare_voters;
use jraft_consensus::{Check, NodeMetrics, NodeReport, PeerReport, TransferReport};
use jraft_spi::{Configuration, GroupId, LogId, LogIndex, PeerId, ProblemKind, Term};
use serde::Serialize;

use super::format::{format_duration, list};
use super::inventory::{Group, Inventory, Listing, NodeReportExt, are_in_different_groups};
use super::load::{Load, p99_us};
use super::problem::{Finding, Verdict};
use super::protocol::ProtocolState;
use super::rules::Subject;
use super::upgrade::UpgradeState;

/// The health of one group, as its leader sees it, or else its most advanced member.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct GroupHealth {
    /// Its name.
    pub group: GroupId,
    /// What an operator calls it: its name, or in a cluster for example `shard 3`.
    pub label: String,
    /// The severity of its worst problem.
    pub verdict: Verdict,
    /// One or two sentences that name the leader and state how many failures the group tolerates.
    pub summary: String,
    /// The leader, if there is one.
    pub leader: Option<PeerId>,
    /// The current term.
    pub term: Term,
    /// The voters and the learners.
    pub conf: Configuration,
    /// The number of further voters that can fail, if the leader has reported it.
    pub failure_tolerance: Option<u64>,
    /// The voters that must not be stopped now.
    pub critical_voters: Vec<PeerId>,
    /// The commit index.
    pub committed: LogIndex,
    /// Its recent work.
    pub load: Load,
    /// How far an upgrade of the application has come in this group.
    pub app_versions: Option<UpgradeState>,
    /// How far an upgrade of jraft itself has come in this group.
    pub protocol_versions: Option<ProtocolState>,
    /// What is wrong with the whole group, and then with its members.
    pub problems: Vec<Finding>,
    /// The members in configuration order, then any other nodes with this group name.
    pub members: Vec<MemberHealth>,
    /// The snapshots that its nodes are sending.
    pub transfers: Vec<TransferReport>,
    /// The node from which the latencies of `load` were read, and its metrics.
    #[serde(skip)]
    pub(crate) metrics: Option<(PeerId, NodeMetrics)>,
}

/// One node of a group. A value is `None` if the report that contains it is unavailable.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct MemberHealth {
    /// Its ID.
    pub peer: PeerId,
    /// Its place in the configuration.
    pub kind: Membership,
    /// Its role.
    pub role: MemberRole,
    /// Whether it needs the operator's attention. The problems of its group say why.
    pub unhealthy: bool,
    /// The leader that it knows.
    pub leader: Option<PeerId>,
    /// Its term.
    pub term: Option<Term>,
    /// The last entry of its log.
    pub last_log: Option<LogId>,
    /// The last entry that it has applied.
    pub applied: Option<LogIndex>,
    /// The index at which its state machine has halted.
    pub halted_at: Option<LogIndex>,
    /// The leader's view of it.
    pub replication: Option<PeerReport>,
    /// The p99 duration of its fsyncs, since its start.
    pub fsync_p99_us: Option<u64>,
    /// The p99 duration of applying one batch, since its start.
    pub apply_p99_us: Option<u64>,
    /// The version of this library in its binary.
    pub version: Option<String>,
    /// The application version of its binary.
    pub app_version: Option<u32>,
    /// Its database library, such as `SQLite 3.51.1`.
    pub database_engine: Option<String>,
}

/// A node's place in the group's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Membership {
    /// The node counts toward the quorum.
    Voter,
    /// The node receives the log, but does not vote.
    Learner,
    /// The node waits to be added, or its removal is not certain.
    NonMember,
    /// The node was removed, and can be destroyed.
    Removed,
    /// The node belongs to another group with the same name.
    OtherGroup,
}

/// A node's role according to its report, or the reason why there is no report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MemberRole {
    /// The node considers itself the leader.
    Leader,
    /// The node knows another one as the leader.
    Follower,
    /// The node knows no leader.
    NoLeader,
    /// The process responded, but did not report this node.
    Unknown,
    /// The process did not respond.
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

/// Assesses one group of `inventory`. Its latencies cover the time since `previous`.
pub fn assess_group(
    inventory: &Inventory,
    group: &Group,
    previous: Option<&GroupHealth>,
) -> GroupHealth {
    let subject = Subject::new(inventory, group);
    let Subject { view, leader, .. } = subject;
    let status = &view.status;

    let mut problems = subject.consistency_problems();
    // Operators destroy removed members, so the configuration must be beyond doubt.
    let is_conf_certain = status.is_leader() && problems.is_empty();
    problems.extend(subject.outage());
    problems.extend(subject.odd_one_out());
    problems.extend(subject.reported_faults());
    let mut members = subject.assess_members(&mut problems);

    // The leader learns of a failure only after a delay.
    let is_healthy =
        |voter: &PeerId| members.iter().any(|member| member.peer == *voter && !member.unhealthy);
    let spare = spare_voters(&status.conf, is_healthy);
    // It also learns of a recovery only with the next heartbeat.
    let have_all_recovered = problems.is_empty() && status.old_conf.is_empty();
    let tolerance = |reported| if have_all_recovered { spare } else { spare.min(reported) };
    members.extend(subject.assess_other_nodes(is_conf_certain, &mut problems));

    let mut health = GroupHealth {
        critical_voters: subject.critical_voters(),
        leader: leader.cloned(),
        term: status.term,
        failure_tolerance: view.failure_tolerance.map(tolerance),
        committed: status.committed,
        load: Load::of(group, previous.and_then(|previous| previous.metrics.as_ref())),
        app_versions: UpgradeState::of([group], leader.is_some()),
        protocol_versions: ProtocolState::of([group], leader.is_some()),
        members,
        transfers: group.nodes.values().flat_map(|node| node.transfers.clone()).collect(),
        metrics: group.metrics.get(&status.id).map(|metrics| (status.id.clone(), metrics.clone())),
        ..unreported_group(status.group.clone(), status.conf.clone())
    };
    // If nothing commits, every member is behind.
    if problems.iter().any(|problem| problem.kind == ProblemKind::NoProgress) {
        problems.retain(|problem| problem.kind != ProblemKind::NotReady);
    }
    set_problems(&mut health, problems);
    health.summary = health.summarize(view);
    health
}

/// Returns what is known of a group of which no node has responded.
pub fn unreported_group(group: GroupId, conf: Configuration) -> GroupHealth {
    GroupHealth {
        label: group.to_string(),
        group,
        verdict: Verdict::Unavailable,
        summary: "No member responds.".to_owned(),
        leader: None,
        term: Term::default(),
        conf,
        failure_tolerance: None,
        critical_voters: Vec::new(),
        committed: LogIndex::ZERO,
        load: Load::default(),
        app_versions: None,
        protocol_versions: None,
        problems: Vec::new(),
        members: Vec::new(),
        transfers: Vec::new(),
        metrics: None,
    }
}

/// Replaces the problems of a group, and the verdict that follows from them.
pub fn set_problems(health: &mut GroupHealth, mut problems: Vec<Finding>) {
    for problem in &mut problems {
        problem.group = Some(health.group.clone());
    }
    health.verdict = problems.iter().map(|problem| problem.severity).max().unwrap_or_default();
    health.problems = problems;
}

impl GroupHealth {
    /// Lists the kinds of all problems in one line, as in `no leader; c:1 down`.
    pub fn causes(&self) -> String {
        let describe = |problem: &Finding| {
            let process = problem.process.as_ref().map(|process| format!("{process} "));
            process.unwrap_or_default() + &problem.kind.name().replace('_', " ")
        };
        self.problems.iter().map(describe).collect::<Vec<_>>().join("; ")
    }

    fn summarize(&self, view: &NodeReport) -> String {
        let members = || self.members.iter().take(view.status.members().count());
        let unreachable = || members().filter(|member| member.role == MemberRole::Unreachable);
        let total = members().count();
        let reachable = total - unreachable().count();

        let leader = match &self.leader {
            None if self
                .problems
                .first()
                .is_some_and(|problem| problem.kind == ProblemKind::AccessDenied) =>
            {
                "The leader is unknown".to_owned()
            }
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
        let others = list(others.map(|member| &member.peer));
        if !others.is_empty() {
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
    /// Assesses the voters and the learners, and adds their problems to those of the group.
    fn assess_members(&self, problems: &mut Vec<Finding>) -> Vec<MemberHealth> {
        // If the whole group has halted, that is stated once.
        let has_halted = problems.iter().any(|problem| problem.kind == ProblemKind::Halted);
        let mut members = Vec::new();
        for peer in self.view.status.members() {
            let problem = self.member_problem(peer);
            members.push(self.member(peer, self.membership(peer), problem.as_ref()));
            problems.extend(problem.filter(|own| !(has_halted && own.kind == ProblemKind::Halted)));
        }
        members
    }

    /// Like [`Self::assess_members`], for the nodes outside the configuration.
    fn assess_other_nodes(
        &self,
        is_conf_certain: bool,
        problems: &mut Vec<Finding>,
    ) -> Vec<MemberHealth> {
        let is_outside = |peer: &PeerId| self.view.status.members().all(|member| member != peer);
        let mut nodes = Vec::new();
        for (peer, node) in self.group.nodes.iter().filter(|(peer, _)| is_outside(peer)) {
            let is_removed = is_conf_certain && is_removed(node, self.view);
            let kind = if is_removed { Membership::Removed } else { self.membership(peer) };
            let problem = join_problem(node);
            nodes.push(self.member(peer, kind, problem.as_ref()));
            problems.extend(problem);
        }
        nodes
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

    fn member(&self, peer: &PeerId, kind: Membership, problem: Option<&Finding>) -> MemberHealth {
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
fn join_problem(node: &NodeReport) -> Option<Finding> {
    let is_joining = !node.seeds.is_empty() && !node.removed && !node.status.is_leader();
    let finding = Finding::of_process(ProblemKind::NotReady, node.status.id.endpoint());
    is_joining.then(|| finding.details(node.failed_checks.get(&Check::Member)))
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
