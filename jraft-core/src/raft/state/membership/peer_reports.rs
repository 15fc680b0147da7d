//! `PeerReports`: what each member has said of itself in its last answer to a heartbeat.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{MemberReport, SupportedVersions};
use jraft_spi::{LogIndex, PeerId};

use crate::raft::state::membership::cluster_version::ClusterVersion;
use crate::raft::state::membership::group_clock::{GroupClock, offset};

/// See the [module](self). Who is missing here counts as one that can read the least.
#[derive(Debug, Default)]
pub(crate) struct PeerReports(BTreeMap<PeerId, Reported>);

#[derive(Clone, Copy, Debug)]
struct Reported {
    report: MemberReport,
    /// Nothing if it has not answered this leader yet: then the leader before has said it.
    receipt: Option<Receipt>,
}

#[derive(Clone, Copy, Debug)]
struct Receipt {
    at: MonoTime,
    /// How far its wall clock is ahead of this node's monotonic one, if it tells.
    offset: Option<i64>,
}

impl PeerReports {
    /// Nobody has answered yet. The leader before has said of these members that all can read this.
    pub(crate) fn inherited(members: Vec<PeerId>, readable: SupportedVersions) -> Self {
        let report = MemberReport { versions: readable, ..MemberReport::default() };
        Self(members.into_iter().map(|peer| (peer, Reported { report, receipt: None })).collect())
    }

    /// A member answers a heartbeat that left at `sent`. It read its clock at some time since then: the middle is wrong by half a round trip at most.
    pub(crate) fn record(
        &mut self,
        peer: PeerId,
        report: MemberReport,
        sent: MonoTime,
        now: MonoTime,
    ) {
        let read_at = sent + now.since(sent) / 2;
        let offset = (report.wall_ms != 0).then(|| offset(report.wall_ms, read_at));
        self.0.insert(peer, Reported { report, receipt: Some(Receipt { at: now, offset }) });
    }

    /// Newer ones, of voters for example.
    pub(crate) fn add(&mut self, newer: Self) {
        self.0.extend(newer.0);
    }

    /// The entry at which the state machine of a member has halted, as far as it has told.
    pub(crate) fn halted_at(&self, peer: &PeerId) -> Option<LogIndex> {
        self.0.get(peer)?.report.halted_at
    }

    /// Forgets the others.
    pub(crate) fn retain(&mut self, keep: impl Fn(&PeerId) -> bool) {
        self.0.retain(|peer, _| keep(peer));
    }

    /// What these members and this node can read.
    pub(crate) fn cluster_version(
        &self,
        members: &[PeerId],
        me: &PeerId,
        own: SupportedVersions,
    ) -> ClusterVersion {
        let each = members.iter().map(|peer| {
            let report = self.0.get(peer);
            let has_responded = peer == me || report.is_some_and(|report| report.receipt.is_some());
            let report = report.map_or(SupportedVersions::MIN, |report| report.report.versions);
            (if peer == me { own } else { report }, has_responded, peer)
        });
        let all: Vec<_> = each.collect();
        let common = all.iter().fold(own, |common, (readable, ..)| common.min(*readable));
        let lowest = all.iter().min_by_key(|(readable, has_responded, _)| {
            (readable.app_version, readable.protocol_version, !has_responded)
        });
        // One that has not answered yet may read more than that.
        let last = lowest.filter(|(readable, has_responded, _)| {
            let holds_back = all.iter().any(|(other, ..)| other.min(*readable) != *other);
            *has_responded && holds_back
        });
        let silent =
            lowest.filter(|(_, has_responded, _)| !has_responded).map(|(.., peer)| (*peer).clone());
        ClusterVersion {
            silent,
            ..ClusterVersion::new(common, last.map(|(.., peer)| (*peer).clone()))
        }
    }

    /// The clock of these voters. Nothing until a majority of them, with this node, has told what its clocks show, not longer ago than
    /// `patience`: a new leader must not take its own clock for that of the group.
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
        let others: Vec<i64> =
            voters.iter().filter(|peer| *peer != me).filter_map(offset).collect();
        (2 * (others.len() + 1) > voters.len()).then(|| GroupClock::new(others))
    }
}
