//! `status`: what each member says.

use std::collections::BTreeSet;

use jraft_core::PeerId;
use jraft_core::admin::{MemberState, MemberStatus};
use jraft_core::members::{ClusterId, Configuration};
use jraft_core::status::NodeStatus;
use serde_json::{Value, json};

use super::commands::Tool;
use super::report::Report;

impl Tool {
    /// Asks every member that is named or known, whether or not there is a leader.
    pub(crate) async fn status(&self) -> Report {
        let answers = self.cli.get_member_statuses(&self.group, &self.peers).await;
        let group = Group::of(&self.peers, &answers);
        let all = all(&self.peers, group.members.as_ref());
        let place = |seen: &Seen| all.iter().position(|peer| *peer == seen.peer);
        let mut all_seen: Vec<Seen> = answers.into_iter().map(Seen::of).collect();
        // A node that was removed long ago may name others that are gone.
        all_seen.retain(|seen| group.leader.is_none() || place(seen).is_some());
        all_seen.sort_by_key(|seen| place(seen).unwrap_or(all.len()));
        look_at_clocks(&mut all_seen);
        self.report(&group, &all_seen)
    }

    fn report(&self, group: &Group, all_seen: &[Seen]) -> Report {
        let troubled: Vec<String> = all_seen
            .iter()
            .filter(|seen| group.has_trouble_with(seen))
            .map(|seen| seen.peer.to_string())
            .collect();
        let title = match &group.leader {
            Some(leader) if troubled.is_empty() => format!("{} is led by {leader}", self.group),
            Some(leader) => {
                format!("{} is led by {leader}; look at {}", self.group, troubled.join(", "))
            }
            None => leaderless(self.group.as_ref(), all_seen),
        };
        let versions: BTreeSet<u32> = all_seen.iter().filter_map(|seen| seen.version).collect();
        let version = |seen: &Seen| match seen.version {
            Some(version) if versions.len() > 1 => format!("; runs version {version}"),
            _ => String::new(),
        };
        let line = |seen: &Seen| {
            format!("\n{}  {}, {}{}", seen.peer, group.kind(seen), seen.says, version(seen))
        };
        let rows: Vec<Value> = all_seen.iter().map(|seen| group.row(seen)).collect();
        let leader = group.leader.as_ref().map(ToString::to_string);
        let text = title + &all_seen.iter().map(line).collect::<String>();
        let is_trouble = leader.is_none() || !troubled.is_empty();
        Report::new(text, json!({ "leader": leader, "members": rows })).with_trouble(is_trouble)
    }
}

/// The time of the group is the median of its clocks. One that is wrong does no harm, until there is a second one.
fn look_at_clocks(all_seen: &mut [Seen]) {
    let clocks: Vec<u64> = all_seen.iter().filter_map(|seen| seen.clock).collect();
    for seen in all_seen {
        let ahead = seen.clock.and_then(|clock| ahead_of_others(clock, &clocks));
        seen.has_wrong_clock = ahead.is_some();
        seen.says.extend(ahead.map(|seconds| match seconds {
            ..0 => format!("; its clock is {} s behind those of the others", -seconds),
            _ => format!("; its clock is {seconds} s ahead of those of the others"),
        }));
    }
}

/// By how many seconds a clock differs from most of these, all in milliseconds, if that is more than the time in which they were read.
fn ahead_of_others(clock: u64, all: &[u64]) -> Option<i64> {
    let mut all = all.to_vec();
    all.sort_unstable();
    let median = *all.get(all.len() / 2).filter(|_| all.len() > 2)?;
    let ahead = clock.wrapping_sub(median).cast_signed() / 1000;
    (ahead.abs() > 10).then_some(ahead)
}

/// What is known of a group whose leader does not answer, or that has none.
fn leaderless(group: &str, all_seen: &[Seen]) -> String {
    let answers = all_seen.iter().filter(|seen| seen.answers).count();
    if answers > 0 && !all_seen.iter().any(|seen| seen.answers && seen.has_node) {
        return format!(
            "no node here is a member of {group}: are its name and the addresses right?"
        );
    }
    let is_silent =
        |peer: &&PeerId| all_seen.iter().any(|seen| seen.peer == **peer && !seen.answers);
    let follows =
        |seen: &Seen| Some((seen.peer.clone(), seen.leader.as_ref().filter(is_silent)?.clone()));
    let leads = match all_seen.iter().find_map(follows) {
        // Perhaps this machine has an old address for its name.
        Some((peer, leader)) => {
            format!("is led by {leader}, as {peer} says, but that does not answer here")
        }
        None => "has no leader".to_owned(),
    };
    format!("{group} {leads}; {answers} of {} members answer", all_seen.len())
}

/// A node that belongs to another group. "Two groups of one name" in docs/operations.md tells what to do.
const OTHER_GROUP: &str = "another group of this name";

/// The group, as its leader tells.
struct Group {
    leader: Option<PeerId>,
    members: Option<Configuration>,
    cluster_id: ClusterId,
    /// Members that lost their data, and do not count yet.
    restoring: Vec<PeerId>,
}

impl Group {
    /// Named members may belong to several groups: then it is that of the first one that knows a leader.
    fn of(named: &Configuration, answers: &[MemberStatus]) -> Self {
        let of = |peer: &PeerId| answers.iter().find(|answer| answer.peer == *peer);
        let known = named.peers().iter().filter_map(|peer| of(peer)?.leader.as_ref().ok());
        let leader = known.filter_map(of).find(|answer| answer.leads());
        // All that are named were removed.
        let leader = leader.or_else(|| answers.iter().find(|answer| answer.leads()));
        let status = leader.and_then(|answer| answer.status.as_ref());
        Self {
            leader: leader.map(|answer| answer.peer.clone()),
            members: leader.and_then(|answer| answer.members.clone()),
            cluster_id: status.map_or(ClusterId::UNKNOWN, |status| status.cluster_id),
            restoring: status.map_or(Vec::new(), |status| status.restoring.clone()),
        }
    }

    /// What a node is to the group.
    fn kind(&self, seen: &Seen) -> &'static str {
        let Some(conf) = &self.members else { return "unknown" };
        match () {
            () if self.is_foreign(seen, conf) => OTHER_GROUP,
            () if conf.contains(&seen.peer) => "voter",
            () if conf.is_learner(&seen.peer) => "learner",
            () => "no member",
        }
    }

    /// Whether a node belongs to another group, though it may have the address of a member. It has another leader, or none.
    fn is_foreign(&self, seen: &Seen, conf: &Configuration) -> bool {
        let is_member = |peer: &PeerId| conf.contains(peer) || conf.is_learner(peer);
        if seen.leader == self.leader {
            return false;
        }
        let cluster_id =
            seen.status.as_ref().map_or(ClusterId::UNKNOWN, |status| status.cluster_id);
        if self.cluster_id.current != 0 && cluster_id.current != 0 {
            return self.cluster_id.conflicts_with(cluster_id);
        }
        // Nodes of SOFAJRaft have no number.
        !is_member(&seen.peer) && seen.leader.as_ref().is_some_and(|one| !is_member(one))
    }

    /// Whether somebody must look after a node. One that is no member may do what it likes.
    fn has_trouble_with(&self, seen: &Seen) -> bool {
        let kind = self.kind(seen);
        let is_ill = |status: &NodeStatus| {
            status.error.is_some() || status.halted.is_some() || status.disk_full.is_some()
        };
        let has_trouble = seen.leader != self.leader
            || seen.finds_difference
            || seen.has_wrong_clock
            || seen.is_denied
            || self.restoring.contains(&seen.peer)
            || seen.status.as_ref().is_some_and(is_ill);
        kind == OTHER_GROUP || kind != "no member" && has_trouble
    }

    fn row(&self, seen: &Seen) -> Value {
        let status = seen.status.as_ref();
        json!({
            "peer": seen.peer.to_string(), "kind": self.kind(seen), "answers": seen.answers,
            "trouble": self.has_trouble_with(seen),
            "leader": seen.leader.as_ref().map(ToString::to_string),
            "says": seen.says, "term": status.map(|status| status.term.0),
            "last_log_index": status.map(|status| status.last_log.index.0),
            "last_log_term": status.map(|status| status.last_log.term.0),
            "applied": status.map(|status| status.applied.0),
            "app_version": seen.version,
            "halted_at": status.and_then(|status| Some(status.halted.as_ref()?.at.0)),
        })
    }
}

/// What was seen of a node.
struct Seen {
    peer: PeerId,
    answers: bool,
    /// False if the process there has answered that it has no node of this group.
    has_node: bool,
    /// The leader that it knows.
    leader: Option<PeerId>,
    /// All of it, in words.
    says: String,
    status: Option<NodeStatus>,
    /// Which commands of the application it knows.
    version: Option<u32>,
    /// As the leader, it has compared the members, and one has another state.
    finds_difference: bool,
    /// Milliseconds since 1970.
    clock: Option<u64>,
    has_wrong_clock: bool,
    /// The certificate of this tool may not read the status, so the health is unknown.
    is_denied: bool,
}

impl Seen {
    fn of(answer: MemberStatus) -> Self {
        let (answers, has_node, mut says) = match answer.standing() {
            MemberState::Leads => (true, true, "leads".to_owned()),
            MemberState::Follows(leader) => (true, true, format!("follows {leader}")),
            MemberState::KnowsNoLeader => (true, true, "knows no leader".to_owned()),
            MemberState::NoNode(why) => {
                let others = why.split_once("; ").map(|(_, others)| format!("; {others}"));
                let says = format!("has no node of this group{}", others.unwrap_or_default());
                (true, false, says)
            }
            MemberState::Silent(why) => (false, true, format!("does not answer: {why}")),
            MemberState::Refuses(why) => (true, true, format!("answers: {why}")),
        };
        let MemberStatus { peer, leader, status, report, denied, .. } = answer;
        let version = report.as_ref().map(|report| report.app_version).filter(|known| *known > 0);
        let clock = report.as_ref().map(|report| report.wall_ms).filter(|known| *known > 0);
        let states_differ = report.and_then(|report| report.states_differ);
        says.extend(status.as_ref().map(details));
        says.extend(states_differ.iter().map(|differ| format!("; {differ}")));
        says.extend(denied.iter().map(|why| format!("; status denied: {}", why.message())));
        let finds_difference = states_differ.is_some();
        Self {
            peer,
            answers,
            leader: leader.ok(),
            says,
            has_node,
            status,
            version,
            finds_difference,
            clock,
            has_wrong_clock: false,
            is_denied: denied.is_some(),
        }
    }
}

/// What a node says of itself.
fn details(status: &NodeStatus) -> String {
    let NodeStatus { term, last_log, applied, restoring, .. } = status;
    let index = last_log.index;
    let of = last_log.term;
    let mut says = format!("; term {term}, last entry {index} of term {of}, applied {applied}");
    for peer in restoring {
        says += &format!("; restores {peer}, which lost its data and does not count yet");
    }
    let halted = status.halted.as_ref().map(|halted| &halted.why);
    let troubles = [&status.error, &status.disk_full, &status.no_leader].into_iter().flatten();
    for trouble in halted.into_iter().chain(troubles) {
        says += &format!("; {}", trouble.message());
    }
    says
}

/// The members that the leader knows, then the others that were named.
fn all(named: &Configuration, members: Option<&Configuration>) -> Vec<PeerId> {
    let mut all = Vec::new();
    for conf in members.into_iter().chain([named]) {
        for peer in conf.peers().iter().chain(conf.learners()) {
            if !all.contains(peer) {
                all.push(peer.clone());
            }
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_is_wrong_if_most_others_say_so() {
        let day = 86_400_000;
        let all = [5 * day, 5 * day + 900, 7 * day];
        let ahead = all.map(|clock| ahead_of_others(clock, &all));
        assert_eq!(ahead, [None, None, Some(2 * 86_400 - 1)]);
        assert_eq!(ahead_of_others(day, &[day, 5 * day, 5 * day]), Some(-4 * 86_400));
        assert_eq!(ahead_of_others(day, &[day, 5 * day]), None, "nobody knows which is wrong");
    }
}
