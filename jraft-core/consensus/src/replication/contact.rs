//! A leader's record of its contact with one peer: liveness, leadership confirmation and leases.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::rpc::RpcError;

use crate::reason::HISTORY_ID_MISMATCH;

/// Maximum number of distinct errors that are counted separately.
const MAX_FAILURE_KINDS: usize = 16;

/// The times and results of the latest requests to one peer.
#[derive(Debug)]
pub(crate) struct Contact {
    /// When the last response of this term arrived. The peer was alive at that time, regardless of
    /// when the request was sent.
    last_response: MonoTime,
    /// Whether [`Self::detect_unresponsive`] has reported the peer since its last response.
    reported_unresponsive: bool,
    /// The send time of the latest request that the peer responded to in this term. The response
    /// proves that the peer still recognized this leader at that time.
    leadership_confirmed_at: Option<MonoTime>,
    /// The send time of the latest request whose response confirmed the current lease number. The
    /// leader increments the lease number each time it releases its lease or requests a new one. A
    /// peer that confirms the current number has seen the latest of these changes: after a release
    /// it is no longer bound by the lease, and after a request it has granted the lease.
    lease_confirmed_at: Option<MonoTime>,
    /// Whether the peer is known to honor leases. SOFAJRaft members do not. They are recognized by
    /// their responses, which carry no incarnation.
    supports_leases: bool,
    /// The send time of the latest heartbeat that the peer responded to, with its report. `None`
    /// after a lost connection, because the next response may be from another process.
    reported_at: Option<MonoTime>,
    /// The send time of the latest request.
    last_sent: Option<MonoTime>,
    /// Whether no request has failed since the last response.
    reachable: bool,
    /// The error of the last request, unless a response has arrived since.
    last_error: Option<RpcError>,
    /// The number of failures of each kind since the peer last accepted entries.
    failure_counts: BTreeMap<String, u32>,
    /// The error of the last failed replication request, unless the peer has persisted entries or a
    /// snapshot since. Unlike `last_error`, it outlasts the response to a heartbeat.
    pub(crate) replication_error: Option<RpcError>,
}

impl Contact {
    /// Creates the record as if the peer had responded at `now`, so that the peer has time to
    /// respond before it counts as unresponsive.
    pub(crate) const fn new(now: MonoTime) -> Self {
        Self {
            last_response: now,
            reported_unresponsive: false,
            leadership_confirmed_at: None,
            lease_confirmed_at: None,
            supports_leases: false,
            reported_at: None,
            last_sent: None,
            reachable: true,
            last_error: None,
            failure_counts: BTreeMap::new(),
            replication_error: None,
        }
    }

    pub(crate) const fn last_response(&self) -> MonoTime {
        self.last_response
    }

    pub(crate) fn has_responded_within(&self, limit: Duration, now: MonoTime) -> bool {
        now.since(self.last_response) <= limit
    }

    /// Records a response of this term. If the peer was reported as unresponsive, returns the time
    /// since its previous response.
    pub(crate) fn on_response(&mut self, now: MonoTime) -> Option<Duration> {
        let since_contact = now.since(self.last_response);
        self.last_response = now;
        self.reachable = true;
        self.last_error = None;
        std::mem::take(&mut self.reported_unresponsive).then_some(since_contact)
    }

    /// Returns the time since the last response if it exceeds `limit`. Reports this only once, and
    /// then returns `None` until the peer has responded and become unresponsive again.
    pub(crate) fn detect_unresponsive(
        &mut self,
        limit: Duration,
        now: MonoTime,
    ) -> Option<Duration> {
        if self.reported_unresponsive || self.has_responded_within(limit, now) {
            return None;
        }
        self.reported_unresponsive = true;
        Some(now.since(self.last_response))
    }

    pub(crate) fn last_error(&self) -> Option<RpcError> {
        self.last_error.clone()
    }

    /// Records a response in this term to a request sent at `sent_at`. `incarnation` is 0 if the
    /// response carries none.
    pub(crate) fn record_leadership_confirmation(&mut self, sent_at: MonoTime, incarnation: u64) {
        self.leadership_confirmed_at = self.leadership_confirmed_at.max(Some(sent_at));
        self.supports_leases |= incarnation != 0;
    }

    pub(crate) const fn leadership_confirmed_at(&self) -> Option<MonoTime> {
        self.leadership_confirmed_at
    }

    /// Records that the response to a request sent at `sent_at` confirmed the current lease number.
    pub(crate) fn record_lease_confirmation(&mut self, sent_at: MonoTime) {
        self.lease_confirmed_at = self.lease_confirmed_at.max(Some(sent_at));
        self.supports_leases = true;
    }

    /// Returns when the peer last confirmed the current lease number, or `None` if it has not. For
    /// a peer without lease support, any response counts. If the leader has released its lease, the
    /// peer was no longer bound by the lease at that time.
    pub(crate) const fn lease_state_confirmed_at(&self) -> Option<MonoTime> {
        if self.supports_leases { self.lease_confirmed_at } else { self.leadership_confirmed_at }
    }

    pub(crate) const fn lease_confirmed_at(&self) -> Option<MonoTime> {
        self.lease_confirmed_at
    }

    /// Returns whether the peer could campaign once this leader releases its lease. A recently
    /// restarted peer cannot campaign until any lease that it may have granted before the restart
    /// has expired. Until then, its responses confirm the leadership but not the lease number, so
    /// the lease confirmation is older than the leadership confirmation.
    pub(crate) fn can_campaign(&self) -> bool {
        self.lease_state_confirmed_at() >= self.leadership_confirmed_at
    }

    /// Discards the peer's confirmation of the lease number. Called when that number changes.
    pub(crate) const fn forget_lease_confirmation(&mut self) {
        self.lease_confirmed_at = None;
    }

    pub(crate) const fn on_request_sent(&mut self, now: MonoTime) {
        self.last_sent = Some(now);
    }

    /// Returns whether a request was sent at or after `time`.
    pub(crate) fn was_request_sent_since(&self, time: MonoTime) -> bool {
        self.last_sent >= Some(time)
    }

    pub(crate) fn on_failure(&mut self, error: Option<&RpcError>) {
        self.reachable = false;
        self.last_error = error.cloned();
        if error.is_some_and(|error| !matches!(error, RpcError::Remote(_))) {
            self.reported_at = None;
        }
    }

    /// Records the response to a heartbeat that was sent at `sent_at`.
    pub(crate) fn on_report(&mut self, sent_at: MonoTime) {
        self.reported_at = self.reported_at.max(Some(sent_at));
    }

    pub(crate) const fn reported_at(&self) -> Option<MonoTime> {
        self.reported_at
    }

    /// Records that the peer has persisted entries or a snapshot.
    pub(crate) fn on_persisted(&mut self) {
        self.failure_counts.clear();
        self.replication_error = None;
    }

    /// Returns whether the peer has responded to the last entries with an error.
    pub(crate) const fn rejects_entries(&self) -> bool {
        matches!(self.replication_error, Some(RpcError::Remote(_)))
    }

    /// Returns whether the peer has rejected the last request because it has another history.
    pub(crate) fn rejects_history(&self) -> bool {
        matches!(&self.last_error, Some(RpcError::Remote(error)) if error.is(HISTORY_ID_MISMATCH))
    }

    pub(crate) const fn is_reachable(&self) -> bool {
        self.reachable
    }

    /// Counts a failure, and returns how many of its kind occurred since the peer last accepted
    /// entries. Error messages that differ only in their digits are of the same kind. The count is
    /// only used to rate-limit log messages.
    pub(crate) fn count_failure_of_same_kind(&mut self, message: &str) -> u32 {
        let mut kind = message.replace(|character: char| character.is_ascii_digit(), "");
        if self.failure_counts.len() >= MAX_FAILURE_KINDS
            && !self.failure_counts.contains_key(&kind)
        {
            // All further kinds share one counter, whose key is the empty string.
            kind.clear();
        }
        let count = self.failure_counts.entry(kind).or_default();
        *count = count.saturating_add(1);
        *count
    }
}
