//! The common version: the versions that every member supports. It is derived from data in
//! heartbeats and votes, rather than from log entries.
//!
//! During a rolling upgrade, the leader may only write what every member can read. Each member
//! therefore reports its protocol version and its application version in vote and heartbeat
//! responses. The common version is the minimum of each version over all members, including
//! learners. The leader computes it and announces it in its heartbeats. Until a member responds, a
//! new leader assumes that the member supports the last announced version. A member that reports
//! nothing, such as a SOFAJRaft node, has protocol version 0 and application version 1.
//!
//! An unresponsive member prevents the common version from rising, however long it is down,
//! because it may return and an increase cannot be undone. The operator must remove a dead member.
//! Groups that use proposal forwarding write each new common version to the log
//! (`command/versions.rs` in `jraft-core`), so that it stays in effect across restarts.

use std::sync::Arc;

use jraft_spi::message::{
    AppendEntriesRequest, AppendEntriesResponse, MemberReport, SupportedVersions,
};
use jraft_spi::{LogIndex, PeerId};

use super::PeerReports;
use crate::effect::{RequestKind, SentRequest, Step};
use crate::log_event::LogEvent;
use crate::membership::list_members;
use crate::node_state::NodeState;
use crate::reason::Reason;

/// The version of this library's formats for payloads, snapshots and RPCs. Increment it for each
/// format that older releases cannot read, and for each change to how they apply the log. Use
/// such a format only from the index at which the log records its version.
///
/// `docs/reference/formats.md` says what each version adds.
pub const PROTOCOL_VERSION: u32 = 3;
/// The version that every build of this library supports.
pub const FIRST_PROTOCOL_VERSION: u32 = 1;

/// Returns the version of a build whose report does not state one. This is a default for serde.
pub const fn first_protocol_version() -> u32 {
    FIRST_PROTOCOL_VERSION
}

/// The minimum of the versions that the members support. The leader computes it from heartbeat
/// responses, and followers learn it from the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommonVersion {
    /// The lowest [`PROTOCOL_VERSION`] of any member, or 0 if one runs SOFAJRaft.
    pub protocol_version: u32,
    /// The lowest application version of any member.
    pub app_version: u32,
    /// Like `app_version`, but on the leader without the members that have not responded to it.
    pub reported_app_version: u32,
    /// The member with the lowest version, or `None` if all members have the same version. Set only
    /// on the leader, and only once the limiting member has reported its versions.
    pub limiting_member: Option<PeerId>,
    /// A member whose versions are unknown, because it has not responded to this leader yet. It may
    /// be the one that limits the common version.
    pub unreported_member: Option<PeerId>,
}

impl CommonVersion {
    pub(crate) const fn new(versions: SupportedVersions, limiting_member: Option<PeerId>) -> Self {
        Self {
            protocol_version: versions.protocol_version,
            app_version: versions.app_version,
            reported_app_version: versions.app_version,
            limiting_member,
            unreported_member: None,
        }
    }

    pub(crate) const fn versions(&self) -> SupportedVersions {
        SupportedVersions { protocol_version: self.protocol_version, app_version: self.app_version }
    }
}

impl Default for CommonVersion {
    fn default() -> Self {
        Self::new(SupportedVersions::MIN, None)
    }
}

/// The common version that the last leader announced.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AnnouncedVersion {
    pub(crate) versions: SupportedVersions,
    /// The commit index at the time of the announcement. The versions hold for the members of the
    /// configuration at that index, but not necessarily for members that were added later.
    pub(crate) committed: LogIndex,
}

impl NodeState {
    /// Returns the report that this member attaches to vote and heartbeat responses.
    pub(crate) fn member_report(&self, step: &Step) -> MemberReport {
        MemberReport {
            versions: self.supported_versions(),
            wall_ms: step.wall_ms,
            group_time: self.group_time_estimate(step.now),
            halted_at: self.halted().map(|halted| halted.index),
            ..MemberReport::default()
        }
    }

    /// Returns the report for a heartbeat response, which also describes this member's health.
    pub(crate) fn heartbeat_report(&self, step: &Step) -> MemberReport {
        let is_corrupt = self.data.corruption.is_some();
        MemberReport {
            applied: self.health.applied_hashes.latest(),
            is_unready: !self.is_healthy(step.now),
            is_low_on_space: self.is_own_disk_low(),
            lost_checkpoint: self.lost_checkpoint(),
            fitness: self.own_fitness(step.now),
            is_quarantined: is_corrupt || self.handover.backoff.is_quarantined(step.now),
            needs_repair: self.needs_repair(step.now),
            ..self.member_report(step)
        }
    }

    fn supported_versions(&self) -> SupportedVersions {
        SupportedVersions {
            protocol_version: PROTOCOL_VERSION,
            app_version: self.setup.app_version,
        }
    }

    /// Fails if `peer`, which is about to become a voter, has reported versions that may be too low
    /// to apply the log.
    ///
    /// Only the state machine knows which versions the log records, but they cannot exceed those of
    /// a member that has not halted. The common version is not a safe bound: it drops to the
    /// minimum if the group restarts while a member is down.
    pub(crate) fn check_new_voter_version(
        &self,
        reports: &PeerReports,
        peer: &PeerId,
    ) -> Result<(), Reason> {
        let Some(versions) = reports.reported_versions(peer) else { return Ok(()) };
        let required = list_members(&self.conf)
            .iter()
            .filter(|member| reports.halted_at(member).is_none())
            .filter_map(|member| reports.reported_versions(member))
            .fold(self.supported_versions(), SupportedVersions::min);
        if versions.min(required) == required {
            return Ok(());
        }
        Err(Reason::VoterOutdated { peer: peer.clone(), versions, required })
    }

    /// Records the common version announced in a heartbeat.
    pub(crate) fn record_announced_common_version(&mut self, heartbeat: &AppendEntriesRequest) {
        let has_changed = self.shared.announced_version.versions != heartbeat.versions;
        self.shared.announced_version =
            AnnouncedVersion { versions: heartbeat.versions, committed: heartbeat.committed };
        if has_changed {
            self.update_common_version();
        }
    }

    /// Returns the reports that a new leader assumes for the members until they respond. The last
    /// announced common version applies only to the nodes that were members when it was announced.
    pub(crate) fn initial_peer_reports(&self) -> PeerReports {
        let AnnouncedVersion { versions, committed } = self.shared.announced_version;
        let members = list_members(self.log.conf_at(committed));
        PeerReports::inherited(members, versions)
    }

    /// Stores the report that a member attached to its heartbeat response. Also runs the log hash
    /// check, which compares the member's hash of its applied entries with the leader's.
    pub(crate) fn record_heartbeat_report(
        &mut self,
        sent: &SentRequest,
        response: &AppendEntriesResponse,
        step: &mut Step,
    ) {
        let RequestKind::Heartbeat { .. } = sent.kind else { return };
        let Some(leadership) = &mut self.leadership else { return };
        if let Some(applied_hash) = response.report.applied
            && let Some(range) = leadership.log_hash_check.record(
                &sent.peer,
                applied_hash,
                &self.health.applied_hashes,
            )
        {
            step.record(LogEvent::LogHashMismatch(sent.peer.clone(), range));
        }

        let reports = &mut leadership.reports;
        let has_changed = reports.reported_versions(&sent.peer) != Some(response.report.versions);
        reports.record(sent.peer.clone(), response.report, sent.at, step.now);
        if has_changed {
            self.update_common_version();
        }
    }

    /// Called when this leader steps down. Keeps the current common version in effect until the
    /// next leader announces one. The group time continues by itself.
    pub(crate) fn retain_shared_state(&mut self) {
        debug_assert!(self.leadership.is_none(), "the leadership must have ended");
        self.shared.announced_version = AnnouncedVersion {
            versions: self.shared.common_version.versions(),
            committed: self.committed(),
        };
        self.update_common_version();
    }

    /// Recomputes the common version, after a report or a membership change.
    pub(crate) fn update_common_version(&mut self) {
        let own_versions = self.supported_versions();
        let mut version = CommonVersion::new(
            self.shared.announced_version.versions.min(own_versions),
            /* limiting_member */ None,
        );
        if let Some(leadership) = &mut self.leadership {
            let members = list_members(&self.conf);
            version = leadership.reports.common_version(&members, self.setup.me(), own_versions);
            // The leader announces these versions in its heartbeats.
            leadership.outbound.versions = version.versions();
        }
        let is_supported = version.versions().min(own_versions) == version.versions();
        assert!(is_supported, "the common version must not exceed this node's own");
        if *self.shared.common_version != version {
            self.shared.common_version = Arc::new(version);
        }
    }

    /// Returns the versions that all members support, as far as this node knows. The `Arc` is
    /// replaced only when the value changes, so a pointer comparison detects a change.
    pub const fn common_version(&self) -> &Arc<CommonVersion> {
        &self.shared.common_version
    }
}
