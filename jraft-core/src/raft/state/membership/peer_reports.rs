//! `Reports`: what each member has said of itself in its last answer to a heartbeat.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{MemberReport, SupportedVersions};
use jraft_spi::{LogIndex, PeerId};

use crate::raft::state::membership::cluster_version::ClusterVersion;
use crate::raft::state::membership::group_clock::{GroupClock, ahead};

/// See the [module](self). Who is missing here counts as one that can read the least.
#[derive(Debug, Default)]
pub(crate) struct Reports(BTreeMap<PeerId, Report>);

#[derive(Clone, Copy, Debug)]
struct Report {
    said: MemberReport,
    /// Nothing if it has not answered this leader yet: then the leader before has said it.
    heard: Option<Heard>,
}

#[derive(Clone, Copy, Debug)]
struct Heard {
    at: MonoTime,
    /// How far its wall clock is ahead of this node's monotonic one, if it tells.
    ahead: Option<i64>,
}

impl Reports {
    /// Nobody has answered yet. The leader before has said of these members that all can read this.
    pub(crate) fn told(members: Vec<PeerId>, readable: SupportedVersions) -> Self {
        let said = MemberReport { versions: readable, ..MemberReport::default() };
        Self(members.into_iter().map(|peer| (peer, Report { said, heard: None })).collect())
    }

    /// A member answers a heartbeat that left at `sent`. It read its clock at some time since then: the middle is wrong by half a round trip at most.
    pub(crate) fn hear(&mut self, peer: PeerId, said: MemberReport, sent: MonoTime, now: MonoTime) {
        let read_at = sent + now.since(sent) / 2;
        let ahead = (said.wall_ms != 0).then(|| ahead(said.wall_ms, read_at));
        self.0.insert(peer, Report { said, heard: Some(Heard { at: now, ahead }) });
    }

    /// Newer ones, of voters for example.
    pub(crate) fn add(&mut self, newer: Self) {
        self.0.extend(newer.0);
    }

    /// The entry at which the state machine of a member has halted, as far as it has told.
    pub(crate) fn halted_at(&self, peer: &PeerId) -> Option<LogIndex> {
        self.0.get(peer)?.said.halted_at
    }

    /// Forgets the others.
    pub(crate) fn keep(&mut self, stays: impl Fn(&PeerId) -> bool) {
        self.0.retain(|peer, _| stays(peer));
    }

    /// What these members and this node can read.
    pub(crate) fn common(
        &self,
        members: &[PeerId],
        me: &PeerId,
        own: SupportedVersions,
    ) -> ClusterVersion {
        let each = members.iter().map(|peer| {
            let report = self.0.get(peer);
            let is_heard = peer == me || report.is_some_and(|report| report.heard.is_some());
            let said = report.map_or(SupportedVersions::MIN, |report| report.said.versions);
            (if peer == me { own } else { said }, is_heard, peer)
        });
        let all: Vec<_> = each.collect();
        let common = all.iter().fold(own, |common, (readable, ..)| common.min(*readable));
        let lowest = all.iter().min_by_key(|(readable, is_heard, _)| {
            (readable.app_version, readable.protocol_version, !is_heard)
        });
        // One that has not answered yet may read more than that.
        let last = lowest.filter(|(readable, is_heard, _)| {
            let holds_back = all.iter().any(|(other, ..)| other.min(*readable) != *other);
            *is_heard && holds_back
        });
        let silent = lowest.filter(|(_, is_heard, _)| !is_heard).map(|(.., peer)| (*peer).clone());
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
        patience: Duration,
    ) -> Option<GroupClock> {
        let ahead = |peer: &PeerId| {
            let heard = self.0.get(peer)?.heard?;
            heard.ahead.filter(|_| now.since(heard.at) <= patience)
        };
        let others: Vec<i64> = voters.iter().filter(|peer| *peer != me).filter_map(ahead).collect();
        (2 * (others.len() + 1) > voters.len()).then(|| GroupClock::new(others))
    }
}
