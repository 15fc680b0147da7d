//! `Contact`: whether a peer answers its leader, follows it, and grants it a lease.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::rpc::RpcError;

/// So many reasons of failures are told apart.
const MAX_FAILURE_KINDS: usize = 16;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Contact {
    /// When the peer's last answer of this term arrived, however old the question was: it was alive then.
    last_response: MonoTime,
    /// The leader has noticed that it does not answer.
    reported_unresponsive: bool,
    /// When the newest request left that the peer has answered in this term: it followed this leader then, or later.
    followed: Option<MonoTime>,
    /// When the newest request left with which the peer has granted the lease of now, or has taken it back.
    leased: Option<MonoTime>,
    /// Whether it is known to keep leases. Members that run SOFAJRaft keep none, and have no incarnation.
    supports_leases: bool,
    /// When the newest request left.
    last_sent: Option<MonoTime>,
    /// Whether no request has failed since.
    reachable: bool,
    /// Why the last request failed, if none was answered since.
    last_error: Option<RpcError>,
    /// How often requests have failed since the peer last took entries, for each reason.
    pub(crate) reasons: BTreeMap<String, u32>,
}

impl Contact {
    /// Nothing is known yet: the peer counts as alive for one lease.
    pub(crate) const fn new(now: MonoTime) -> Self {
        Self {
            last_response: now,
            reported_unresponsive: false,
            followed: None,
            leased: None,
            supports_leases: false,
            last_sent: None,
            reachable: true,
            last_error: None,
            reasons: BTreeMap::new(),
        }
    }

    pub(crate) const fn last_response(&self) -> MonoTime {
        self.last_response
    }

    /// Whether it has answered not longer ago than this.
    pub(crate) fn has_responded_within(&self, limit: Duration, now: MonoTime) -> bool {
        now.since(self.last_response) <= limit
    }

    /// An answer of this term arrived. How long the peer was silent, if the leader had noticed that.
    pub(crate) fn on_response(&mut self, now: MonoTime) -> Option<Duration> {
        let silent = now.since(self.last_response);
        self.last_response = now;
        self.reachable = true;
        self.last_error = None;
        std::mem::take(&mut self.reported_unresponsive).then_some(silent)
    }

    /// How long the peer has been silent, if that is longer than `limit`, and was not noticed before.
    pub(crate) fn detect_unresponsive(
        &mut self,
        limit: Duration,
        now: MonoTime,
    ) -> Option<Duration> {
        let is_new = !self.reported_unresponsive && !self.has_responded_within(limit, now);
        self.reported_unresponsive |= is_new;
        is_new.then(|| now.since(self.last_response))
    }

    /// What keeps this leader from reaching the peer.
    pub(crate) fn last_error(&self) -> Option<RpcError> {
        self.last_error.clone()
    }

    /// A request that left at `sent` was answered in this term, by a member with this incarnation.
    pub(crate) fn followed_at(&mut self, sent: MonoTime, incarnation: u64) {
        self.followed = self.followed.max(Some(sent));
        self.supports_leases |= incarnation != 0;
    }

    pub(crate) const fn followed(&self) -> Option<MonoTime> {
        self.followed
    }

    /// A request that left at `sent` was answered with the number of the lease of now.
    pub(crate) fn leased_at(&mut self, sent: MonoTime) {
        self.leased = self.leased.max(Some(sent));
        self.supports_leases = true;
    }

    /// Since when the peer has kept no lease, after the leader has given it back.
    pub(crate) const fn lease_released(&self) -> Option<MonoTime> {
        if self.supports_leases { self.leased } else { self.followed }
    }

    pub(crate) const fn leased(&self) -> Option<MonoTime> {
        self.leased
    }

    /// Whether it may stand for election when it has given its lease back. A member that has just started may be bound by one that it has
    /// forgotten: then its newest answer grants none.
    pub(crate) fn can_campaign(&self) -> bool {
        self.lease_released() >= self.followed
    }

    /// The leader wants something else.
    pub(crate) const fn forget_lease(&mut self) {
        self.leased = None;
    }

    /// A request leaves.
    pub(crate) const fn on_request_sent(&mut self, now: MonoTime) {
        self.last_sent = Some(now);
    }

    /// Whether a request has left at `time` or later.
    pub(crate) fn was_sent_since(&self, time: MonoTime) -> bool {
        self.last_sent >= Some(time)
    }

    /// A request has failed.
    pub(crate) fn on_failure(&mut self, error: Option<&RpcError>) {
        self.reachable = false;
        self.last_error = error.cloned();
    }

    pub(crate) const fn is_reachable(&self) -> bool {
        self.reachable
    }

    /// How often requests have failed like this since the peer last took entries. Other numbers in the text make no other reason.
    pub(crate) fn count_failure(&mut self, message: &str) -> u32 {
        let mut reason = message.replace(|c: char| c.is_ascii_digit(), "");
        if self.reasons.len() >= MAX_FAILURE_KINDS && !self.reasons.contains_key(&reason) {
            reason.clear();
        }
        let times = self.reasons.entry(reason).or_default();
        *times = times.saturating_add(1);
        *times
    }
}
