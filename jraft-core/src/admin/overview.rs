//! Assesses the health of a group from the statuses of its members.
//!
//! `jraft-admin status`, `jraft-admin top` and the status page all display an [`Overview`], so they
//! agree on what is unhealthy. It combines each member's readiness checks with the leader's view of
//! that member, as the leader does for its failure tolerance (`raft::health::readiness`).

#![allow(missing_docs, reason = "view models, hidden from the public documentation")]

use std::fmt;
use std::time::Duration;

use jraft_spi::metrics::HistogramSnapshot;
use jraft_spi::{GroupId, PeerId};
use serde::Serialize;

use super::members::{MemberState, MemberStatus, confirmed_leader, position_in_conf};
use super::split_brain::is_in_other_group;
use crate::report::{NodeReport, PeerReport, spare_voters};

const OTHER_GROUP_WARNING: &str = "writes to one group are missing from the other; \
    see \"Split brain\" in docs/operations.md";

/// The health of a group.
#[non_exhaustive]
#[derive(Clone, Debug, Serialize)]
pub struct Overview {
    pub group: String,
    /// One or two sentences that name the leader and state how many failures the group tolerates.
    pub summary: String,
    /// Whether there is no leader or some member is unhealthy.
    pub unhealthy: bool,
    pub leader: Option<String>,
    /// The leader's term, or 0 if unknown.
    pub term: u64,
    /// The members in configuration order, then any other reachable nodes.
    pub members: Vec<MemberRow>,
    pub load: LeaderLoad,
    /// The leader's report, which is the baseline for the next overview's rates.
    #[serde(skip)]
    pub report: Option<Box<NodeReport>>,
}

/// One node in an [`Overview`]. A value is `None` if the report that contains it is unavailable.
#[non_exhaustive]
#[derive(Clone, Debug, Serialize)]
pub struct MemberRow {
    pub peer: String,
    pub kind: Membership,
    pub role: MemberRole,
    pub reachable: bool,
    /// Whether the node needs the operator's attention.
    pub unhealthy: bool,
    /// The leader known to this node.
    pub leader: Option<String>,
    pub term: Option<u64>,
    pub last_log_index: Option<u64>,
    pub last_log_term: Option<u64>,
    pub applied: Option<u64>,
    /// The index at which the state machine halted.
    pub halted_at: Option<u64>,
    /// Replication lag in entries, from the leader's report. `None` if the leader does not know it.
    pub lag: Option<u64>,
    /// Time since the leader last received a response from this node.
    pub last_contact_ms: Option<u64>,
    /// The minimum recent round-trip time from the leader.
    pub round_trip_us: Option<u64>,
    pub fsync_p99_us: Option<u64>,
    /// The p99 duration of applying one batch.
    pub apply_p99_us: Option<u64>,
    /// The length of the proposal queue.
    pub queued: Option<u64>,
    /// The version of this library.
    pub version: Option<String>,
    pub app_version: Option<u32>,
    pub warnings: Vec<String>,
}

/// A node's membership according to the leader's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Membership {
    Voter,
    Learner,
    NonMember,
    /// The node belongs to another group with the same name.
    OtherGroup,
    /// The leader's configuration is unavailable.
    Unknown,
}

/// The role shown for a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberRole {
    Leader,
    Follower,
    Learner,
    /// The node is a member, but knows no leader.
    NoLeader,
    /// The process at this address responded, but runs no node with this group name and peer ID.
    NotFound,
    Unreachable,
    /// The node rejected the status request.
    Rejected,
}

impl fmt::Display for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::NonMember => "not a member",
            Self::OtherGroup => "another group with the same name",
            Self::Unknown => "unknown",
        })
    }
}

impl fmt::Display for MemberRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Learner => "learner",
            Self::NoLeader => "no leader",
            Self::NotFound => "not found",
            Self::Unreachable => "unreachable",
            Self::Rejected => "request rejected",
        })
    }
}

/// The leader's load since the previous overview, or since the leader's process started if there is
/// no previous overview.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct LeaderLoad {
    pub commits_per_s: Option<f64>,
    pub proposal_p99_us: Option<u64>,
    pub fsync_p99_us: Option<u64>,
    /// The length of the proposal queue.
    pub queued: Option<u64>,
}

impl Overview {
    /// Assesses the group. Rates cover the time since the overview `previous`.
    ///
    /// The nodes may belong to several groups with the same name. The overview then describes only
    /// one of these groups: it takes the first node that is reported as leader in `statuses` and
    /// that also considers itself the leader, and describes that node's group.
    pub fn new(group: &GroupId, statuses: &[MemberStatus], previous: Option<&Self>) -> Self {
        let leader = confirmed_leader(statuses);
        // `members` is the group's configuration, which only a leader reports.
        let conf = leader.and_then(|leader| leader.members.as_ref());
        let mut statuses: Vec<_> = statuses.iter().collect();
        statuses.sort_by_key(|member| {
            (conf.map(|conf| position_in_conf(conf, &member.peer)), &member.peer)
        });
        let mut members: Vec<_> =
            statuses.iter().map(|member| MemberRow::new(member, leader)).collect();
        // Omit unreachable non-members: `statuses` may still include a node that was removed and
        // then stopped.
        members.retain(|row| row.reachable || row.kind != Membership::NonMember);
        let report = leader.and_then(|leader| leader.report.clone());
        let baseline = previous.and_then(|previous| previous.report.as_deref());
        Self {
            group: group.to_string(),
            summary: match leader {
                Some(leader) => summary_with_leader(leader, &statuses, &members),
                None => summary_without_leader(&members),
            },
            unhealthy: leader.is_none() || members.iter().any(|row| row.unhealthy),
            leader: leader.map(|leader| leader.peer.to_string()),
            term: report.as_ref().map_or(0, |report| report.status.term.0),
            members,
            load: report.as_deref().map(|report| leader_load(report, baseline)).unwrap_or_default(),
            report,
        }
    }
}

impl MemberRow {
    fn new(member: &MemberStatus, leader: Option<&MemberStatus>) -> Self {
        let peer = member.peer.to_string();
        let (report, status) = (member.report.as_deref(), member.status());
        let progress = leader.and_then(|leader| peer_report(member, leader));
        let kind = membership(member, leader);
        let role = match member.state() {
            MemberState::Leader => MemberRole::Leader,
            MemberState::Follower(_) if kind == Membership::Learner => MemberRole::Learner,
            MemberState::Follower(_) => MemberRole::Follower,
            MemberState::NoLeader => MemberRole::NoLeader,
            MemberState::NotFound(_) => MemberRole::NotFound,
            MemberState::Unreachable(_) => MemberRole::Unreachable,
            MemberState::Rejected(_) => MemberRole::Rejected,
        };
        let mut warnings = warnings(member);
        if kind == Membership::OtherGroup {
            warnings.push(OTHER_GROUP_WARNING.to_owned());
        }
        // The `leader` field of a status is the leader that the node knows.
        let knows_current_leader =
            member.leader.is_ok() && leader.is_none_or(|current| member.leader == current.leader);
        if let Some(problem) = health_problem(member, leader).filter(|_| knows_current_leader)
            && !warnings.contains(problem)
        {
            warnings.push(problem.clone());
        }
        // A non-member is never unhealthy, because its failure does not affect the group.
        let unhealthy =
            kind != Membership::NonMember && !(knows_current_leader && warnings.is_empty());
        // A wrong clock does not make the member unhealthy.
        warnings.extend(report.and_then(NodeReport::clock_warning));
        Self {
            kind,
            role,
            reachable: role != MemberRole::Unreachable,
            unhealthy,
            leader: member.leader.as_ref().ok().map(ToString::to_string),
            term: status.map(|status| status.term.0),
            last_log_index: status.map(|status| status.last_log.index.0),
            last_log_term: status.map(|status| status.last_log.term.0),
            applied: status.map(|status| status.applied.0),
            halted_at: status.and_then(|status| Some(status.halted.as_ref()?.index.0)),
            lag: progress.and_then(|progress| progress.lag),
            last_contact_ms: progress.map(|progress| progress.last_contact_ms),
            round_trip_us: progress.and_then(|progress| progress.round_trip_us),
            fsync_p99_us: report.and_then(|report| p99_us(&report.log.fsync)),
            apply_p99_us: report.and_then(|report| p99_us(&report.proposals.apply)),
            queued: report.map(|report| report.proposals.queued),
            version: report.map(|report| report.version.clone()),
            app_version: report.map(|report| report.app_version).filter(|version| *version > 0),
            warnings,
            peer,
        }
    }

    /// Returns the text of the lag column, or `None` if no leader replicates to this node.
    pub fn describe_lag(&self, format: impl Fn(u64) -> String) -> Option<String> {
        self.last_contact_ms.map(|_| self.lag.map_or_else(|| "unknown".to_owned(), format))
    }

    /// Returns the text of the role column. A node outside the group shows its membership instead.
    pub fn label(&self) -> String {
        match self.kind {
            Membership::NonMember | Membership::OtherGroup => self.kind.to_string(),
            _ => self.role.to_string(),
        }
    }
}

fn membership(member: &MemberStatus, leader: Option<&MemberStatus>) -> Membership {
    let Some(leader) = leader else { return Membership::Unknown };
    match &leader.members {
        _ if is_in_other_group(member, leader) => Membership::OtherGroup,
        Some(conf) if conf.contains(&member.peer) => Membership::Voter,
        Some(conf) if conf.is_learner(&member.peer) => Membership::Learner,
        Some(_) => Membership::NonMember,
        None => Membership::Unknown,
    }
}

/// Returns the leader's view of `member`.
fn peer_report<'a>(member: &MemberStatus, leader: &'a MemberStatus) -> Option<&'a PeerReport> {
    let peer = member.peer.to_string();
    leader.report.as_ref()?.peers.iter().find(|other| other.peer == peer)
}

/// Returns the problem that the leader observes, or else the member's first failed readiness check.
fn health_problem<'a>(
    member: &'a MemberStatus,
    leader: Option<&'a MemberStatus>,
) -> Option<&'a String> {
    let observed = leader.and_then(|leader| peer_report(member, leader)?.problem.as_ref());
    observed
        .or_else(|| member.report.as_ref()?.checks.iter().find_map(|check| check.problem.as_ref()))
}

fn warnings(member: &MemberStatus) -> Vec<String> {
    let mut warnings = Vec::new();
    if let MemberState::NotFound(error)
    | MemberState::Unreachable(error)
    | MemberState::Rejected(error) = member.state()
    {
        warnings.push(error.message().to_owned());
    }
    if let Some(error) = &member.report_error {
        warnings.push(format!("status unavailable: {}", error.message()));
    }
    if let Some(report) = &member.report {
        warnings.extend(report.warnings.iter().cloned());
    }
    warnings
}

fn reachability_summary(rows: &[MemberRow]) -> String {
    let members = || rows.iter().filter(|row| row.kind != Membership::NonMember);
    let reachable = members().filter(|row| row.reachable).count();
    format!("{reachable} of {} members reachable", members().count())
}

/// Returns the leader's failure tolerance. The leader learns of a failure only after a delay, so
/// the result is lower if `statuses` show fewer healthy voters.
fn failure_tolerance(leader: &MemberStatus, statuses: &[&MemberStatus]) -> Option<u64> {
    let reported = leader.report.as_ref()?.failure_tolerance?;
    let is_healthy = |peer: &PeerId| {
        statuses.iter().find(|member| member.peer == *peer).is_some_and(|member| {
            member.leader == leader.leader && health_problem(member, Some(leader)).is_none()
        })
    };
    Some(reported.min(spare_voters(leader.members.as_ref()?, is_healthy)))
}

fn summary_with_leader(
    leader: &MemberStatus,
    statuses: &[&MemberStatus],
    rows: &[MemberRow],
) -> String {
    let (peer, report) = (&leader.peer, leader.report.as_deref());
    let tenure = report.map_or_else(String::new, |report| {
        let age = format_duration(Duration::from_millis(report.leader_age_ms));
        format!(" (term {}, for {age})", report.status.term)
    });
    let other_group = rows.iter().filter(|row| row.kind == Membership::OtherGroup);
    let other_group: Vec<&str> = other_group.map(|row| row.peer.as_str()).collect();
    let reachable = reachability_summary(rows);
    let health = match failure_tolerance(leader, statuses) {
        _ if !other_group.is_empty() => {
            format!(
                "SPLIT BRAIN: a second group with this name includes {}",
                other_group.join(", ")
            )
        }
        Some(0) if rows.len() > 1 => format!("{reachable}; one more failure loses the quorum"),
        Some(1) => format!("{reachable}; tolerates 1 failure"),
        Some(failures @ 2..) => format!("{reachable}; tolerates {failures} failures"),
        _ => reachable,
    };
    format!("Leader is {peer}{tenure}. {health}.")
}

fn summary_without_leader(rows: &[MemberRow]) -> String {
    let mut reachable = rows.iter().filter(|row| row.reachable).peekable();
    if reachable.peek().is_some() && reachable.all(|row| row.role == MemberRole::NotFound) {
        return "No node of this group found. Check the group name and the addresses.".to_owned();
    }
    // A follower may know a leader that is running but cannot be reached from this machine, for
    // example because of a stale DNS entry.
    let unreachable_leader = rows.iter().find_map(|follower| {
        let leader = follower.leader.as_ref()?;
        rows.iter()
            .any(|row| row.peer == *leader && !row.reachable)
            .then(|| format!("{} follows {leader}, which is unreachable from here", follower.peer))
    });
    format!(
        "{}. {}.",
        unreachable_leader.as_deref().unwrap_or("No leader"),
        reachability_summary(rows)
    )
}

/// Returns a node's load since the report `baseline`. If `baseline` is missing, or comes from
/// another node or from before a restart, returns the load since the node started.
pub(crate) fn leader_load(report: &NodeReport, baseline: Option<&NodeReport>) -> LeaderLoad {
    let baseline = baseline.filter(|baseline| {
        baseline.status.id == report.status.id && baseline.uptime_ms < report.uptime_ms
    });
    let p99 = |histogram: fn(&NodeReport) -> &HistogramSnapshot| match baseline {
        Some(baseline) => p99_us(&histogram(report).since(histogram(baseline))),
        None => p99_us(histogram(report)),
    };
    LeaderLoad {
        // The commit rate needs a baseline. Dividing the commit index by the uptime would be wrong,
        // because the commit index does not start at 0 after a restart.
        commits_per_s: baseline.map(|baseline| {
            let commits = report.log.committed.saturating_sub(baseline.log.committed);
            commits as f64 * 1000.0 / (report.uptime_ms - baseline.uptime_ms) as f64
        }),
        proposal_p99_us: p99(|report| &report.proposals.total),
        fsync_p99_us: p99(|report| &report.log.fsync),
        queued: Some(report.proposals.queued),
    }
}

fn p99_us(histogram: &HistogramSnapshot) -> Option<u64> {
    histogram.quantile(0.99).map(|p99| u64::try_from(p99.as_micros()).unwrap_or(u64::MAX))
}

/// Formats a duration in a single unit: `41 ms`, `12 s`, `4 minutes`.
pub(crate) fn format_duration(duration: Duration) -> String {
    match duration.as_secs() {
        0 => format!("{} ms", duration.as_millis()),
        seconds @ 1..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} minutes", seconds / 60),
        seconds @ 7200..172_800 => format!("{} hours", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use jraft_spi::{ClusterId, RaftError, Status};

    use super::*;
    use crate::report::Check;

    /// Returns the statuses of a healthy group `a:1,b:1,c:1` whose leader is `a:1`.
    fn healthy_statuses() -> [MemberStatus; 3] {
        ["a:1", "b:1", "c:1"].map(|peer| member(peer, "a:1", 1))
    }

    /// Returns the status of `peer`, which reports `leader` as the leader.
    fn member(peer: &str, leader: &str, cluster_id: u64) -> MemberStatus {
        let mut report = NodeReport::for_test(peer);
        report.status.cluster_id = ClusterId::new(cluster_id);
        report.status.leader = Some(leader.parse().unwrap());
        report.status.conf = "a:1,b:1,c:1".parse().unwrap();
        MemberStatus::from_report(peer.parse().unwrap(), report)
    }

    fn assess(statuses: &[MemberStatus]) -> Overview {
        Overview::new(&"g".parse().unwrap(), statuses, None)
    }

    fn unhealthy(statuses: &[MemberStatus]) -> Vec<String> {
        let overview = assess(statuses);
        let rows = overview.members.into_iter().filter(|row| row.unhealthy);
        let peers: Vec<_> = rows.map(|row| row.peer).collect();
        assert_eq!(overview.unhealthy, !peers.is_empty());
        peers
    }

    #[test]
    fn detects_two_groups_with_same_name() {
        let mut statuses = healthy_statuses();
        assert!(unhealthy(&statuses).is_empty());
        // `c:1` is the leader of another group, whose cluster ID is 2.
        statuses[2] = member("c:1", "c:1", 2);
        assert_eq!(unhealthy(&statuses), ["c:1"]);
        let overview = assess(&statuses);
        assert_eq!(overview.members[2].kind, Membership::OtherGroup);
        assert!(overview.summary.contains("SPLIT BRAIN"), "{}", overview.summary);
    }

    #[test]
    fn unreachable_node_is_unhealthy_only_if_it_is_a_member() {
        let mut statuses = healthy_statuses();
        statuses[2].leader = Err(Status::new(RaftError::EHOSTDOWN, "connection refused"));
        assert_eq!(unhealthy(&statuses), ["c:1"]);
        statuses[0].members = Some("a:1,b:1".parse().unwrap());
        assert!(unhealthy(&statuses).is_empty());
        assert_eq!(assess(&statuses).members.len(), 2);
    }

    #[test]
    fn unreachable_voter_lowers_reported_tolerance() {
        let mut statuses = healthy_statuses();
        statuses[0].report.as_mut().unwrap().failure_tolerance = Some(1);
        assert!(assess(&statuses).summary.contains("tolerates 1 failure"));
        statuses[2].leader = Err(Status::new(RaftError::ETIMEDOUT, "timed out"));
        assert!(assess(&statuses).summary.contains("one more failure loses the quorum"));
    }

    #[test]
    fn missing_report_is_unhealthy_except_for_sofajraft() {
        let with_error = |code| {
            let mut statuses = healthy_statuses();
            let (peer, leader) = (statuses[1].peer.clone(), statuses[1].leader.clone());
            statuses[1] = MemberStatus::without_report(peer, leader, Status::new(code, "reason"));
            statuses
        };
        // A SOFAJRaft node has no report, and responds with `ENOENT`.
        assert!(unhealthy(&with_error(RaftError::ENOENT)).is_empty());
        for code in [RaftError::EACCES, RaftError::EINVAL, RaftError::EBUSY] {
            let statuses = with_error(code);
            assert_eq!(unhealthy(&statuses), ["b:1"], "{code:?}");
            assert_eq!(assess(&statuses).members[1].warnings, ["status unavailable: reason"]);
        }
    }

    #[test]
    fn problem_reported_by_either_side_makes_member_unhealthy() {
        let problem = || Some("reason".to_owned());
        let mut by_member = healthy_statuses();
        by_member[1].report.as_mut().unwrap().checks.push(Check::new("log", problem()));
        let mut by_leader = healthy_statuses();
        let peer = PeerReport { peer: "b:1".to_owned(), problem: problem(), ..Default::default() };
        by_leader[0].report.as_mut().unwrap().peers.push(peer);
        for mut statuses in [by_member, by_leader] {
            statuses[0].report.as_mut().unwrap().failure_tolerance = Some(1);
            assert_eq!(unhealthy(&statuses), ["b:1"]);
            assert_eq!(assess(&statuses).members[1].warnings, ["reason"]);
            assert!(assess(&statuses).summary.contains("one more failure loses the quorum"));
        }
    }

    #[test]
    fn wrong_clock_is_only_a_warning() {
        let mut statuses = healthy_statuses();
        let report = statuses[1].report.as_mut().unwrap();
        (report.group_time_ms, report.wall_ms) = (Some(1_000_000), 1_060_000);
        assert!(unhealthy(&statuses).is_empty());
        assert!(assess(&statuses).members[1].warnings[0].contains("60 s ahead"));
    }

    #[test]
    fn unknown_lag_is_shown_as_unknown() {
        let mut statuses = healthy_statuses();
        let peer =
            |peer: &str, lag| PeerReport { peer: peer.to_owned(), lag, ..Default::default() };
        statuses[0].report.as_mut().unwrap().peers = vec![peer("b:1", Some(7)), peer("c:1", None)];
        let describe = |row: &MemberRow| row.describe_lag(|lag| lag.to_string());
        let lags: Vec<_> = assess(&statuses).members.iter().map(describe).collect();
        assert_eq!(lags, [None, Some("7".to_owned()), Some("unknown".to_owned())]);
    }
}
