//! What all members can read, and what time it is for the group. Heartbeats tell both, so nothing is written for it.
//!
//! A member says in its votes and its answers to heartbeats which formats of this library it reads, which version of the application it runs, and what its clock
//! shows. The leader takes the lowest level and version of all members, learners included, and says them in its heartbeats. So each member knows
//! them, and a new leader takes them over for members that have not answered it yet.
//!
//! A member counts however long it is silent, because raising the level or the version cannot be
//! undone. What the group has reached is recorded in the log (`forwarding/versions.rs`).

use std::sync::Arc;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{
    AppendEntriesRequest, AppendEntriesResponse, MemberReport, RaftResponse, SupportedVersions,
};

use crate::raft::state::effect::{Effect, ReplyTo, Sent, SentWhat, Step};
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::membership::cluster_version::{ClusterVersion, GroupFacts, LEVEL, Told};
use crate::raft::state::membership::peer_reports::Reports;
use crate::raft::state::node_state::NodeState;

impl NodeState {
    /// Answers AppendEntries. An answer to a heartbeat also says what this node is.
    pub(in crate::raft) fn answer_append(
        &self,
        to: ReplyTo,
        mut answer: AppendEntriesResponse,
        is_heartbeat: bool,
        step: &mut Step,
    ) {
        if !is_heartbeat {
            return step.reply(to, RaftResponse::AppendEntries(answer));
        }
        answer.report = MemberReport { applied: self.health.applied_hashes.newest(), ..self.report() };
        step.push(Effect::AnswerHeartbeat { to, answer });
    }

    /// What this node says of itself. The wall clock is added when the answer leaves.
    pub(in crate::raft) fn report(&self) -> MemberReport {
        MemberReport {
            versions: self.own_readable(),
            wall_ms: 0,
            halted_at: self.halted().map(|halted| halted.index),
            applied: None,
        }
    }

    fn own_readable(&self) -> SupportedVersions {
        SupportedVersions { protocol_version: LEVEL, app_version: self.setup.app_version }
    }

    /// A heartbeat of the leader says what all members can read.
    pub(in crate::raft) fn hear_of_members(
        &mut self,
        heartbeat: &AppendEntriesRequest,
        now: MonoTime,
    ) {
        self.membership.announced_version = Told { readable: heartbeat.versions, committed: heartbeat.committed };
        self.sum_up(now);
    }

    /// What a new leader knows of the members before they answer.
    pub(in crate::raft) fn reports_to_lead(&self) -> Reports {
        let counted = self.log.conf_at(self.membership.announced_version.committed);
        let members = [counted.list_peers(), counted.list_learners()].concat();
        Reports::told(members, self.membership.announced_version.readable)
    }

    /// Leaders: a member has answered a heartbeat.
    pub(in crate::raft) fn hear_report(
        &mut self,
        sent: &Sent,
        said: &AppendEntriesResponse,
        step: &mut Step,
    ) {
        let is_heartbeat = matches!(sent.what, SentWhat::Heartbeat { .. });
        let Some(leadership) = self.leadership.as_mut().filter(|_| is_heartbeat) else { return };
        if let Some(applied) = said.report.applied
            && let Some(range) =
                leadership.agreement.hear(&sent.peer, applied, &self.health.applied_hashes)
        {
            step.note(LogEvent::Disagrees(sent.peer.clone(), range));
        }
        leadership.reports.hear(sent.peer.clone(), said.report, sent.at, step.now);
        self.sum_up(step.now);
    }

    /// This node leads no longer. Until the next leader says more, what it has heard itself is the newest that it knows.
    pub(in crate::raft) fn remember_members(&mut self, now: MonoTime) {
        self.membership.announced_version = Told { readable: self.membership.group_info.common.readable(), committed: self.committed() };
        self.sum_up(now);
    }

    /// After each change of what is known of the members, or of who they are.
    pub(in crate::raft) fn sum_up(&mut self, now: MonoTime) {
        let own = self.own_readable();
        let mut facts = GroupFacts {
            common: ClusterVersion::new(self.membership.announced_version.readable.min(own), None),
            clock: None,
        };
        if let Some(leadership) = &mut self.leadership {
            let me = self.setup.me();
            let voters = self.conf.list_peers();
            let members = [&voters[..], &self.conf.list_learners()].concat();
            let patience = self.setup.timing.election_timeout;
            facts.common = leadership.reports.common(&members, me, own);
            facts.clock = leadership.reports.clock(&voters, me, now, patience);
            leadership.sender.readable = facts.common.readable();
        }
        if *self.membership.group_info != facts {
            self.membership.group_info = Arc::new(facts);
        }
    }

    /// What this node knows of its group from heartbeats.
    pub(crate) const fn facts(&self) -> &Arc<GroupFacts> {
        &self.membership.group_info
    }
}
