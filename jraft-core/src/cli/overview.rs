//! `Overview`: how a group is, made of what its members say. The status page and `jraft-admin top` show it.

use std::time::Duration;

use jraft_spi::GroupId;
use jraft_spi::metrics::HistogramSnapshot;
use serde::Serialize;

use super::members::{MemberState, MemberStatus, members_of};
use crate::report::{NodeReport, PeerReport};

/// How a group is.
#[non_exhaustive]
#[derive(Clone, Debug, Default, Serialize)]
pub struct Overview {
    /// The group.
    pub group: String,
    /// In a sentence or two: who leads, and what may fail.
    pub summary: String,
    /// Whether a person should do something.
    pub unhealthy: bool,
    /// The leader, if there is one.
    pub leader: Option<String>,
    /// Its term.
    pub term: u64,
    /// The members, and those that were asked and are none.
    pub members: Vec<MemberRow>,
    /// What the leader did since the last look, or since it was started.
    pub work: LeaderLoad,
    /// What the leader said, for the next look.
    #[serde(skip)]
    pub report: Option<Box<NodeReport>>,
}

/// One member in an [`Overview`].
#[non_exhaustive]
#[derive(Clone, Debug, Default, Serialize)]
pub struct MemberRow {
    /// Its peer id.
    pub peer: String,
    /// `leads`, `follows`, `learns`, or what it is otherwise.
    pub role: String,
    /// Whether a person should look after it.
    pub unhealthy: bool,
    /// Entries that it lacks, as the leader says.
    pub lag: Option<u64>,
    /// Since the leader heard it last.
    pub last_contact_ms: Option<u64>,
    /// The shortest recent way from the leader and back.
    pub round_trip_us: Option<u64>,
    /// 99 of 100 syncs took no longer.
    pub sync_p99_us: Option<u64>,
    /// 99 of 100 batches were applied within this time.
    pub apply_p99_us: Option<u64>,
    /// Commands that wait to be taken in.
    pub waiting: Option<u64>,
    /// The version of its program's jraft.
    pub version: Option<String>,
    /// What is wrong with it.
    pub troubles: Vec<String>,
}

/// What a leader does.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct LeaderLoad {
    /// Entries committed each second.
    pub commits_per_s: Option<f64>,
    /// 99 of 100 commands were answered within this time.
    pub proposal_p99_us: Option<u64>,
    /// 99 of 100 syncs took no longer.
    pub sync_p99_us: Option<u64>,
    /// Commands that wait to be taken in.
    pub waiting: Option<u64>,
}

impl Overview {
    /// Sums up what the members have answered. With `before`, rates are those since that look.
    pub fn new(group: &GroupId, answers: &[MemberStatus], before: Option<&Self>) -> Self {
        let leader = answers.iter().find(|answer| answer.leads());
        // The caller may still name a node that was replaced and is gone. The group does not need it.
        let now = leader.and_then(|leader| leader.members.as_ref());
        let is_gone = |answer: &MemberStatus| {
            matches!(answer.standing(), MemberState::Silent(_))
                && now.is_some_and(|now| members_of(now).all(|peer| *peer != answer.peer))
        };
        let answers: Vec<_> = answers.iter().filter(|answer| !is_gone(answer)).collect();
        let report = leader.and_then(|leader| leader.report.clone());
        let earlier = before.and_then(|before| before.report.as_deref());
        let mut members: Vec<MemberRow> =
            answers.iter().map(|answer| row(answer, report.as_deref())).collect();
        for (member, answer) in members.iter_mut().zip(&answers) {
            if leader.is_some_and(|leader| answer.conflicts_with(leader)) {
                member.role = OTHER_GROUP.to_owned();
                member.unhealthy = true;
                member.troubles.push(OTHER_GROUP_ADVICE.to_owned());
            }
        }
        members.sort_by(|one, other| one.peer.cmp(&other.peer));
        let mut overview = Self {
            group: group.to_string(),
            leader: leader.map(|leader| leader.peer.to_string()),
            term: report.as_ref().map_or(0, |report| report.term),
            work: report.as_deref().map(|now| work(now, earlier)).unwrap_or_default(),
            unhealthy: leader.is_none() || members.iter().any(|member| member.unhealthy),
            members,
            report,
            ..Self::default()
        };
        overview.summary = overview.sum_up();
        overview
    }

    fn sum_up(&self) -> String {
        let count = self.members.len();
        let silent = self.members.iter().filter(|member| member.role == SILENT).count();
        let answer = match silent {
            0 if count == 1 => "It is the only member.".to_owned(),
            0 => format!("All {count} members answer"),
            _ => format!("{} of {count} members answer", count - silent),
        };
        let Some(leader) = &self.leader else {
            let why = self.members.iter().flat_map(|member| &member.troubles).next();
            let why = why.map_or_else(String::new, |why| format!(" {why}"));
            return format!("Nobody leads. {answer}.{why}");
        };
        let Some(report) = &self.report else { return format!("{leader} leads. {answer}.") };
        let since = in_words(Duration::from_millis(report.leader_age_ms));
        let leads = format!("{leader} has led term {} for {since}.", report.term);
        let others = self.members.iter().filter(|member| member.role == OTHER_GROUP);
        let others: Vec<&str> = others.map(|member| member.peer.as_str()).collect();
        if !others.is_empty() {
            return format!(
                "{leads} THERE ARE TWO GROUPS OF THIS NAME: {} does not belong to this one.",
                others.join(", ")
            );
        }
        match report.spare_voters {
            _ if count == 1 => format!("{leads} {answer}"),
            Some(0) => format!("{leads} {answer}: the next loss stops the group."),
            Some(1) => format!("{leads} {answer}; one may be lost."),
            Some(spare) => format!("{leads} {answer}; {spare} may be lost."),
            None => format!("{leads} {answer}."),
        }
    }
}

const SILENT: &str = "does not answer";
const OTHER_GROUP: &str = "belongs to another group of this name";
const OTHER_GROUP_ADVICE: &str = "What clients write there is missing here, and the reverse: see \"Two groups of one name\" in docs/operations.md";

fn row(answer: &MemberStatus, leader: Option<&NodeReport>) -> MemberRow {
    let peer = answer.peer.to_string();
    let report = answer.report.as_deref();
    let known = leader.and_then(|leader| leader.peers.iter().find(|known| known.peer == peer));
    let learns = leader.is_some_and(|leader| leader.learners.contains(&peer));
    let (role, trouble) = match answer.standing() {
        MemberState::Leads => ("leads", None),
        MemberState::Follows(_) if learns => ("learns", None),
        MemberState::Follows(_) => ("follows", None),
        MemberState::KnowsNoLeader => ("knows no leader", None),
        MemberState::NoNode(_) => ("has no node of this group", None),
        MemberState::Silent(why) => (SILENT, Some(why.to_owned())),
        MemberState::Refuses(why) => ("refuses to answer", Some(why.to_owned())),
    };
    let told = report.map(|report| report.troubles.clone()).unwrap_or_default();
    let denied = answer.denied.as_ref().map(|why| format!("status denied: {}", why.message()));
    let troubles: Vec<String> = trouble.into_iter().chain(denied).chain(told).collect();
    let p99 = |times: &HistogramSnapshot| times.quantile(0.99).map(micros);
    MemberRow {
        unhealthy: answer.leader.is_err() || !troubles.is_empty(),
        role: role.to_owned(),
        lag: known.map(|known: &PeerReport| known.lag),
        last_contact_ms: known.map(|known| known.last_contact_ms),
        round_trip_us: known.and_then(|known| known.round_trip_us),
        sync_p99_us: report.and_then(|report| p99(&report.log.sync)),
        apply_p99_us: report.and_then(|report| p99(&report.proposals.apply)),
        waiting: report.map(|report| report.proposals.waiting),
        version: report.map(|report| report.version.clone()),
        troubles,
        peer,
    }
}

/// What a node did between two of its reports. Without an earlier one: since its start.
pub(crate) fn work(now: &NodeReport, earlier: Option<&NodeReport>) -> LeaderLoad {
    let since_start = NodeReport::default();
    let is_same =
        |earlier: &&NodeReport| earlier.node == now.node && earlier.uptime_ms < now.uptime_ms;
    let earlier = earlier.filter(is_same);
    let then = earlier.unwrap_or(&since_start);
    let seconds = (now.uptime_ms - then.uptime_ms) as f64 / 1000.0;
    let commits = now.log.committed.saturating_sub(then.log.committed) as f64;
    let p99 = |now: &HistogramSnapshot, then: &HistogramSnapshot| {
        now.since(then).quantile(0.99).map(micros)
    };
    LeaderLoad {
        // The log may be older than the node.
        commits_per_s: earlier.map(|_| commits / seconds),
        proposal_p99_us: p99(&now.proposals.total, &then.proposals.total),
        sync_p99_us: p99(&now.log.sync, &then.log.sync),
        waiting: Some(now.proposals.waiting),
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// As people say it: `41 ms`, `12 s`, `4 minutes`.
pub(crate) fn in_words(time: Duration) -> String {
    let count = |number: u64, unit: &str| {
        if number == 1 { format!("1 {unit}") } else { format!("{number} {unit}s") }
    };
    match time.as_secs() {
        0 => format!("{} ms", time.as_millis()),
        seconds @ 1..120 => format!("{seconds} s"),
        seconds @ 120..7200 => count(seconds / 60, "minute"),
        seconds @ 7200..172_800 => count(seconds / 3600, "hour"),
        seconds => count(seconds / 86_400, "day"),
    }
}

#[cfg(test)]
mod tests {
    use jraft_spi::{ClusterId, RaftError, Status};

    use super::*;
    use crate::node_status::NodeStatus;

    fn answer(peer: &str, leader: &str, own: u64) -> MemberStatus {
        let mut status = NodeStatus::new("g".parse().unwrap(), peer.parse().unwrap());
        status.cluster_id = ClusterId { current: own, parent: 0 };
        MemberStatus {
            peer: peer.parse().unwrap(),
            leader: Ok(leader.parse().unwrap()),
            status: Some(status),
            report: Some(Box::default()),
            members: None,
            denied: None,
        }
    }

    #[test]
    fn two_groups_of_one_name_are_shown() {
        let answers = [answer("a:1", "a:1", 1), answer("b:1", "a:1", 1), answer("c:1", "c:1", 2)];
        let group = "g".parse().unwrap();
        let overview = Overview::new(&group, &answers, None);
        assert!(overview.unhealthy && overview.summary.contains("c:1 does not belong"));
        let roles: Vec<&str> = overview.members.iter().map(|member| member.role.as_str()).collect();
        assert_eq!(roles, ["leads", "follows", OTHER_GROUP]);
        let one = Overview::new(&group, &answers[..2], None);
        assert!(!one.unhealthy, "{one:?}");
    }

    #[test]
    fn a_silent_node_counts_only_while_it_is_a_member() {
        let mut answers = [answer("a:1", "a:1", 1), answer("b:1", "a:1", 1)];
        answers[1].leader = Err(Status::new(RaftError::EHOSTDOWN, "nobody listens"));
        let look = |members: &str, mut answers: [MemberStatus; 2]| {
            answers[0].members = Some(members.parse().unwrap());
            Overview::new(&"g".parse().unwrap(), &answers, None)
        };
        let missed = look("a:1,b:1", answers.clone());
        assert!(missed.unhealthy && missed.members.len() == 2, "{missed:?}");
        let replaced = look("a:1,c:1", answers);
        assert!(!replaced.unhealthy && replaced.members.len() == 1, "{replaced:?}");
    }
}
