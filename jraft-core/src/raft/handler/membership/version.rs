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

use crate::raft::state::effect::{Effect, ReplyTo, RequestKind, SentRequest, Step};
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::membership::cluster_version::{
    AnnouncedVersion, ClusterVersion, GroupInfo, PROTOCOL_VERSION,
};
use crate::raft::state::membership::peer_reports::PeerReports;
use crate::raft::state::node_state::NodeState;

impl NodeState {
    /// Answers AppendEntries. An answer to a heartbeat also says what this node is.
    pub(in crate::raft) fn respond_to_append(
        &self,
        to: ReplyTo,
        mut response: AppendEntriesResponse,
        is_heartbeat: bool,
        step: &mut Step,
    ) {
        if !is_heartbeat {
            return step.reply(to, RaftResponse::AppendEntries(response));
        }
        response.report =
            MemberReport { applied: self.health.applied_hashes.newest(), ..self.report() };
        step.push(Effect::ReplyHeartbeat { to, response });
    }

    /// What this node says of itself. The wall clock is added when the answer leaves.
    pub(in crate::raft) fn report(&self) -> MemberReport {
        MemberReport {
            versions: self.supported_versions(),
            wall_ms: 0,
            halted_at: self.halted().map(|halted| halted.index),
            applied: None,
        }
    }

    fn supported_versions(&self) -> SupportedVersions {
        SupportedVersions {
            protocol_version: PROTOCOL_VERSION,
            app_version: self.setup.app_version,
        }
    }

    /// A heartbeat of the leader says what all members can read.
    pub(in crate::raft) fn on_announced_version(
        &mut self,
        heartbeat: &AppendEntriesRequest,
        now: MonoTime,
    ) {
        self.membership.announced_version =
            AnnouncedVersion { readable: heartbeat.versions, committed: heartbeat.committed };
        self.update_group_info(now);
    }

    /// What a new leader knows of the members before they answer.
    pub(in crate::raft) fn initial_peer_reports(&self) -> PeerReports {
        let counted = self.log.conf_at(self.membership.announced_version.committed);
        let members = [counted.list_peers(), counted.list_learners()].concat();
        PeerReports::inherited(members, self.membership.announced_version.readable)
    }

    /// Leaders: a member has answered a heartbeat.
    pub(in crate::raft) fn on_peer_report(
        &mut self,
        sent: &SentRequest,
        response: &AppendEntriesResponse,
        step: &mut Step,
    ) {
        let is_heartbeat = matches!(sent.kind, RequestKind::Heartbeat { .. });
        let Some(leadership) = self.leadership.as_mut().filter(|_| is_heartbeat) else { return };
        if let Some(applied) = response.report.applied
            && let Some(range) =
                leadership.log_hash_check.record(&sent.peer, applied, &self.health.applied_hashes)
        {
            step.record(LogEvent::LogHashMismatch(sent.peer.clone(), range));
        }
        leadership.reports.record(sent.peer.clone(), response.report, sent.at, step.now);
        self.update_group_info(step.now);
    }

    /// This node leads no longer. Until the next leader says more, what it has heard itself is the newest that it knows.
    pub(in crate::raft) fn retain_cluster_version(&mut self, now: MonoTime) {
        self.membership.announced_version = AnnouncedVersion {
            readable: self.membership.group_info.common.readable(),
            committed: self.committed(),
        };
        self.update_group_info(now);
    }

    /// After each change of what is known of the members, or of who they are.
    pub(in crate::raft) fn update_group_info(&mut self, now: MonoTime) {
        let own = self.supported_versions();
        let mut info = GroupInfo {
            common: ClusterVersion::new(self.membership.announced_version.readable.min(own), None),
            clock: None,
        };
        if let Some(leadership) = &mut self.leadership {
            let me = self.setup.me();
            let voters = self.conf.list_peers();
            let members = [&voters[..], &self.conf.list_learners()].concat();
            let max_age = self.setup.timing.election_timeout;
            info.common = leadership.reports.cluster_version(&members, me, own);
            info.clock = leadership.reports.clock(&voters, me, now, max_age);
            leadership.sender.readable = info.common.readable();
        }
        if *self.membership.group_info != info {
            self.membership.group_info = Arc::new(info);
        }
    }

    /// What this node knows of its group from heartbeats.
    pub(crate) const fn group_info(&self) -> &Arc<GroupInfo> {
        &self.membership.group_info
    }
}
