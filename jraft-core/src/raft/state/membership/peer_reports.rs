//! The versions, clock and halt status that each member last reported to the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{MemberReport, SupportedVersions};
use jraft_spi::{LogIndex, PeerId};

use crate::raft::state::membership::cluster_version::ClusterVersion;
use crate::raft::state::membership::group_clock::{GroupClock, offset};

/// The latest report of each member. A member without one is assumed to support only the minimum
/// versions.
#[derive(Debug, Default)]
pub(crate) struct PeerReports(BTreeMap<PeerId, Reported>);

#[derive(Clone, Copy, Debug)]
struct Reported {
    report: MemberReport,
    /// `None` if the report is inherited from the previous leader's announcement.
    receipt: Option<Receipt>,
}

#[derive(Clone, Copy, Debug)]
struct Receipt {
    at: MonoTime,
    /// The offset of the member's wall clock from the local monotonic clock, if it reported one.
    offset: Option<i64>,
}

impl PeerReports {
    /// Creates reports from the previous leader's announcement that `members` support these
    /// versions.
    pub(crate) fn inherited(members: Vec<PeerId>, versions: SupportedVersions) -> Self {
        let report = MemberReport { versions, ..MemberReport::default() };
        Self(members.into_iter().map(|peer| (peer, Reported { report, receipt: None })).collect())
    }

    /// Records the response to a request sent at `sent_at`. Assumes that the member read its clock
    /// halfway through the round trip, so the error is at most half the round-trip time.
    pub(crate) fn record(
        &mut self,
        peer: PeerId,
        report: MemberReport,
        sent_at: MonoTime,
        now: MonoTime,
    ) {
        let read_at = sent_at + now.since(sent_at) / 2;
        let offset = (report.wall_ms != 0).then(|| offset(report.wall_ms, read_at));
        self.0.insert(peer, Reported { report, receipt: Some(Receipt { at: now, offset }) });
    }

    /// Merges newer reports, such as those in vote responses.
    pub(crate) fn add(&mut self, newer_reports: Self) {
        self.0.extend(newer_reports.0);
    }

    /// Returns the index at which the member reported that its state machine halted.
    pub(crate) fn halted_at(&self, peer: &PeerId) -> Option<LogIndex> {
        self.0.get(peer)?.report.halted_at
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(&PeerId) -> bool) {
        self.0.retain(|peer, _| keep(peer));
    }

    /// Returns the minimum versions over `members` and this node.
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
        // A member that has not responded yet may support more than is assumed.
        let limiting_member = lowest_member.filter(|(versions, has_responded, _)| {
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

    /// Returns the group clock, or `None` unless a majority of `voters`, including this node, has
    /// reported its clock within `max_age`. A new leader must not use its own clock alone.
    pub(crate) fn clock(
        &self,
        voters: &[PeerId],
        me: &PeerId,
        now: MonoTime,
        max_age: Duration,
    ) -> Option<GroupClock> {
        let offset = |peer: &PeerId| {
            let receipt = self.0.get(peer)?.receipt?;
            receipt.offset.filter(|_| now.since(receipt.at) <= max_age)
        };
        let offsets: Vec<i64> =
            voters.iter().filter(|peer| *peer != me).filter_map(offset).collect();
        (2 * (offsets.len() + 1) > voters.len()).then(|| GroupClock::new(offsets))
    }
}
