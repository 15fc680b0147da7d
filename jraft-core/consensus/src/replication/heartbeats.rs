//! A leader's record of its heartbeats to one peer, which decides when it may send another.
//!
//! A response counts however late it is, up to `Timing::round_trip_timeout`. The leader does not
//! wait that long for it, so several heartbeats can be in flight.

use std::collections::VecDeque;
use std::time::Duration;

use jraft_spi::env::MonoTime;

use super::window::RequestWindow;
use crate::setup::Timing;

/// The heartbeats in flight to one peer.
#[derive(Debug)]
pub(crate) struct Heartbeats {
    /// When they were sent, in ascending order.
    in_flight: VecDeque<MonoTime>,
    window: RequestWindow,
    /// How long the last response took.
    pub(crate) round_trip: Duration,
    /// When the latest of the completed heartbeats was sent.
    last_completed: MonoTime,
}

impl Heartbeats {
    pub(crate) const fn new() -> Self {
        let window = RequestWindow::new(/* burst */ 1);
        Self {
            in_flight: VecDeque::new(),
            window,
            round_trip: Duration::ZERO,
            last_completed: MonoTime::ZERO,
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Returns whether to send the periodic heartbeat. A peer that has not responded to the last
    /// one may be overloaded, so it gets only as many as it needs to keep following this leader.
    pub(crate) fn is_due(&self, timing: &Timing, now: MonoTime) -> bool {
        let max_pause = timing.election_timeout / 4;
        self.in_flight.back().is_none_or(|sent_at| now.since(*sent_at) >= max_pause)
    }

    /// Returns whether a heartbeat may be sent now, for reads that wait for its response.
    ///
    /// More heartbeats help over a long link, but not if the peer is late. Those of many groups
    /// would then fill its connection.
    pub(crate) fn has_room(&self, now: MonoTime) -> bool {
        let is_overdue = |sent_at: &MonoTime| now.since(*sent_at) > 2 * self.round_trip;
        !self.in_flight.front().is_some_and(is_overdue)
            && self.window.is_open(self.in_flight.len(), now)
    }

    pub(crate) fn record_sent(&mut self, now: MonoTime) {
        self.in_flight.push_back(now);
        self.window.record_sent(now);
    }

    /// Records the response to the heartbeat sent at `sent_at`.
    pub(crate) fn record_response(&mut self, sent_at: MonoTime, now: MonoTime) {
        self.round_trip = now.since(sent_at);
    }

    /// Records that the heartbeat sent at `sent_at` has completed. Earlier ones are probably lost,
    /// so they no longer delay the next.
    pub(crate) fn record_completed(&mut self, sent_at: MonoTime) {
        self.in_flight.retain(|other| *other > sent_at);
        self.last_completed = self.last_completed.max(sent_at);
    }

    /// Returns whether a heartbeat that was sent after `sent_at` has completed.
    pub(crate) fn is_overtaken(&self, sent_at: MonoTime) -> bool {
        sent_at < self.last_completed
    }
}
