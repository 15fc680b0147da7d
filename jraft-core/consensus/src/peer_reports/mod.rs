//! What each member last reported to the leader: the versions that it supports, its clocks, and
//! whether its state machine has halted.
//!
//! A member attaches a report to its responses to vote requests and heartbeats. The leader derives
//! two values from these reports, and announces them in its heartbeats:
//!
//! - The *common version* consists of the versions that all members support. It lets a group be
//!   upgraded one member at a time ([`versions`]).
//! - The *group time* is a clock that the members share, and that does not jump with any wall clock
//!   (`group_time.rs` and [`group_clock`]).
//!
//! The leader also uses the reports to decide on a [handover](crate::handover), and to
//! choose its successor.

mod group_boot;
pub mod group_clock;
pub(crate) mod group_time;
pub mod versions;

use std::sync::Arc;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{Fitness, MemberReport, SupportedVersions, TimeEstimate};
use jraft_spi::storage::RaftMeta;
use jraft_spi::{LogIndex, PeerId, PeerMap};

use self::group_clock::{GroupClock, GroupTimeState, wall_clock_offset};
use self::versions::{AnnouncedVersion, CommonVersion};

/// This node's copy of the values that the members share: the common version and the group time.
#[derive(Debug, Default)]
pub(super) struct SharedState {
    /// The common version that the last leader announced. A common version consists of the
    /// protocol and application versions that all members support.
    pub(super) announced_version: AnnouncedVersion,
    /// The common version, for other threads to read.
    pub(super) common_version: Arc<CommonVersion>,
    /// This node's estimate of the group time.
    pub(super) time: GroupTimeState,
}

impl SharedState {
    pub(super) fn new(meta: &RaftMeta) -> Self {
        let time = GroupTimeState { at_boot: meta.time_at_boot, ..GroupTimeState::default() };
        Self { time, ..Self::default() }
    }
}

/// The latest report of each member. A member without one is assumed to support only the minimum
/// versions.
#[derive(Debug, Default)]
pub(crate) struct PeerReports(PeerMap<ReportEntry>);

#[derive(Clone, Copy, Debug)]
struct ReportEntry {
    report: MemberReport,
    /// When the report arrived. `None` if the member has not reported to this leader yet, and
    /// `report` only holds the versions that the previous leader announced.
    receipt: Option<Receipt>,
}

#[derive(Clone, Copy, Debug)]
struct Receipt {
    at: MonoTime,
    /// The offset of the member's wall clock from the local monotonic clock, in microseconds.
    /// `None` if the member did not report its clock.
    clock_offset: Option<i64>,
}

/// The versions that one member supports, or is assumed to support until it responds.
struct MemberVersions<'a> {
    peer: &'a PeerId,
    versions: SupportedVersions,
    has_responded: bool,
}

impl PeerReports {
    /// Creates the initial reports of a new leader. Each of `members` is assumed to support
    /// `versions`, which the previous leader announced as supported by all of them.
    pub(crate) fn inherited(members: Vec<PeerId>, versions: SupportedVersions) -> Self {
        let report = MemberReport { versions, ..MemberReport::default() };
        let entry = ReportEntry { report, receipt: None };
        Self(members.into_iter().map(|peer| (peer, entry)).collect())
    }

    /// Stores a member's report, which arrived in the response to a request sent at `sent_at`.
    /// Assumes that the member read its clock halfway through the round trip, so the error of the
    /// clock offset is at most half the round-trip time.
    pub(crate) fn record(
        &mut self,
        peer: PeerId,
        report: MemberReport,
        sent_at: MonoTime,
        now: MonoTime,
    ) {
        let read_at = sent_at + now.since(sent_at) / 2;
        let clock_offset =
            (report.wall_ms != 0).then(|| wall_clock_offset(report.wall_ms, read_at));
        let receipt = Receipt { at: now, clock_offset };
        self.0.insert(peer, ReportEntry { report, receipt: Some(receipt) });
    }

    /// Adds `newer_reports`, replacing any existing reports of the same members. A new leader adds
    /// the reports from the vote responses of its election.
    pub(crate) fn merge(&mut self, newer_reports: Self) {
        for (peer, entry) in newer_reports.0.iter() {
            self.0.insert(peer.clone(), *entry);
        }
    }

    /// Returns the log index at which the member's state machine halted, if the member reported a
    /// halt.
    pub(crate) fn halted_at(&self, peer: &PeerId) -> Option<LogIndex> {
        self.0.get(peer)?.report.halted_at
    }

    /// Returns whether the member reported a halt or a lost database.
    pub(crate) fn cannot_apply(&self, peer: &PeerId) -> bool {
        self.halted_at(peer).is_some() || self.has_lost_database(peer)
    }

    pub(crate) fn is_low_on_space(&self, peer: &PeerId) -> bool {
        self.0.get(peer).is_some_and(|entry| entry.report.is_low_on_space)
    }

    pub(crate) fn fitness(&self, peer: &PeerId) -> Option<Fitness> {
        self.0.get(peer)?.report.fitness
    }

    pub(crate) fn is_quarantined(&self, peer: &PeerId) -> bool {
        self.0.get(peer).is_some_and(|entry| entry.report.is_quarantined)
    }

    pub(crate) fn needs_repair(&self, peer: &PeerId) -> bool {
        self.0.get(peer).is_some_and(|entry| entry.report.needs_repair)
    }

    pub(crate) fn has_lost_database(&self, peer: &PeerId) -> bool {
        self.0.get(peer).is_some_and(|entry| entry.report.lost_checkpoint.is_some())
    }

    /// Returns the member's versions, if it has reported them to this leader.
    pub(crate) fn reported_versions(&self, peer: &PeerId) -> Option<SupportedVersions> {
        self.0.get(peer).filter(|entry| entry.receipt.is_some()).map(|entry| entry.report.versions)
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(&PeerId) -> bool) {
        self.0.retain(|peer, _| keep(peer));
    }

    /// Returns the highest versions that this node and all of `members` support, and the member
    /// that prevents higher ones, if any.
    pub(crate) fn common_version(
        &self,
        members: &[PeerId],
        me: &PeerId,
        own_versions: SupportedVersions,
    ) -> CommonVersion {
        let mut member_versions = Vec::new();
        for peer in members {
            member_versions.push(if peer == me {
                MemberVersions { peer, versions: own_versions, has_responded: true }
            } else {
                self.member_versions(peer)
            });
        }
        let all_versions = || member_versions.iter().map(|member| member.versions);
        let min_versions = all_versions().fold(own_versions, SupportedVersions::min);
        let mut common_version = CommonVersion::new(min_versions, /* limiting_member */ None);
        let reported = member_versions.iter().filter(|member| member.has_responded);
        common_version.reported_app_version = reported
            .map(|member| member.versions.app_version)
            .fold(own_versions.app_version, u32::min);

        let lowest = member_versions.iter().min_by_key(|member| {
            (member.versions.app_version, member.versions.protocol_version, !member.has_responded)
        });
        let Some(lowest) = lowest else { return common_version };
        // `min` is taken field by field, so this asks whether another member supports a higher
        // protocol version or a higher application version.
        let is_limiting = all_versions().any(|versions| versions.min(lowest.versions) != versions);
        if !lowest.has_responded {
            // Its versions are only assumed, and it may support higher ones.
            common_version.unreported_member = Some(lowest.peer.clone());
        } else if is_limiting {
            common_version.limiting_member = Some(lowest.peer.clone());
        }
        common_version
    }

    fn member_versions<'a>(&self, peer: &'a PeerId) -> MemberVersions<'a> {
        let entry = self.0.get(peer);
        MemberVersions {
            peer,
            versions: entry.map_or(SupportedVersions::MIN, |entry| entry.report.versions),
            has_responded: entry.is_some_and(|entry| entry.receipt.is_some()),
        }
    }

    /// Returns the offset of the member's wall clock, if the member has reported it.
    pub(crate) fn wall_offset(&self, peer: &PeerId) -> Option<i64> {
        self.0.get(peer)?.receipt?.clock_offset
    }

    /// Returns the members' estimates of the group time, advanced to `now`.
    pub(crate) fn time_estimates(&self, now: MonoTime) -> impl Iterator<Item = TimeEstimate> {
        self.0.values().filter_map(move |entry| {
            let TimeEstimate { term, micros } = entry.report.group_time?;
            // Add only the time since the report arrived, so that the estimate remains a lower
            // bound.
            Some(GroupClock::new(term, micros, entry.receipt?.at).lower_bound(now))
        })
    }
}
