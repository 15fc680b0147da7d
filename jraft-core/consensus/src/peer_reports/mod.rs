//! What each member last reported to the leader: the versions that it supports, its clocks, and
//! whether its state machine has halted.

pub mod group_clock;
pub(crate) mod group_time;
pub mod versions;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{MemberReport, SupportedVersions, TimeEstimate};
use jraft_spi::{LogIndex, PeerId, PeerMap};

use self::group_clock::{GroupClock, wall_clock_offset};
use self::versions::ClusterVersion;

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

impl PeerReports {
    /// Creates the initial reports of a new leader. Each of `members` is assumed to support
    /// `versions`, which the previous leader announced as supported by all of them.
    pub(crate) fn inherited(members: Vec<PeerId>, versions: SupportedVersions) -> Self {
        let report = MemberReport { versions, ..MemberReport::default() };
        Self(
            members.into_iter().map(|peer| (peer, ReportEntry { report, receipt: None })).collect(),
        )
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
        self.0
            .insert(peer, ReportEntry { report, receipt: Some(Receipt { at: now, clock_offset }) });
    }

    /// Adds `newer_reports`, replacing any existing reports of the same members. A new leader adds
    /// the reports from the vote responses of its election.
    pub(crate) fn merge(&mut self, newer_reports: Self) {
        newer_reports.0.iter().for_each(|(peer, entry)| self.0.insert(peer.clone(), *entry));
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
    pub(crate) fn cluster_version(
        &self,
        members: &[PeerId],
        me: &PeerId,
        own_versions: SupportedVersions,
    ) -> ClusterVersion {
        let member_versions = members.iter().map(|peer| {
            let report = self.0.get(peer);
            let has_responded = peer == me || report.is_some_and(|report| report.receipt.is_some());
            let versions = report.map_or(SupportedVersions::MIN, |report| report.report.versions);
            (if peer == me { own_versions } else { versions }, has_responded, peer)
        });
        let member_versions: Vec<_> = member_versions.collect();
        let min_versions = member_versions
            .iter()
            .fold(own_versions, |min_versions, (versions, ..)| min_versions.min(*versions));
        let lowest_member = member_versions.iter().min_by_key(|(versions, has_responded, _)| {
            (versions.app_version, versions.protocol_version, !has_responded)
        });
        // Name a member as limiting only once it has responded. Until then its versions are
        // assumed, and it may support higher ones.
        let limiting_member = lowest_member.filter(|(versions, has_responded, _)| {
            // `min` is taken field by field, so this asks whether another member supports a higher
            // protocol version or a higher application version.
            let is_limiting =
                member_versions.iter().any(|(other, ..)| other.min(*versions) != *other);
            *has_responded && is_limiting
        });
        let unreported_member = lowest_member
            .filter(|(_, has_responded, _)| !has_responded)
            .map(|(.., peer)| (*peer).clone());
        ClusterVersion {
            unreported_member,
            ..ClusterVersion::new(min_versions, limiting_member.map(|(.., peer)| (*peer).clone()))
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
