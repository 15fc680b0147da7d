//! Per-peer flow control: applies backpressure by limiting the bytes in flight.
//!
//! SOFAJRaft limits only the number of requests in flight. On a slow link, that many requests take
//! many seconds to transmit, so they time out and delay all other traffic. Here the limit in bytes,
//! called the window, is `throughput * (round-trip time + 200 ms)`. Throughput is measured from the
//! peer's acknowledgements, so it reflects both the link and the peer's disk.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::sim::threshold;

/// The minimum and initial window, in bytes.
const MIN_WINDOW: usize = 256 << 10;
/// The maximum window, in bytes.
const MAX_WINDOW: usize = 16 << 20;
/// The minimum target size of a request, in bytes.
const MIN_REQUEST_BYTES: usize = 64 << 10;
/// How much work may queue at the peer, measured as the time to process it. The queue keeps the
/// peer busy while its response is in flight.
const QUEUE_TIME: Duration = Duration::from_millis(200);
/// The minimum duration of a throughput sample.
const RATE_INTERVAL: Duration = Duration::from_millis(200);
/// The minimum duration of a sample of the peak throughput. A link with a rate limit lets a short
/// burst pass much faster.
const PEAK_RATE_INTERVAL: Duration = Duration::from_secs(3);
/// The period of a [`WindowedFilter`]. A sample counts during the period in which it was recorded,
/// and during the next one.
const FILTER_PERIOD: Duration = Duration::from_secs(5);
/// The lowest throughput that request timeouts allow for.
const MIN_BYTES_PER_SEC: usize = 1 << 20;
/// The throughput that every link is assumed to reach, in bytes per second.
const MIN_PEAK_RATE: u64 = 32 << 10;

/// Estimates the throughput and round-trip time of one peer.
#[derive(Debug)]
pub(crate) struct FlowControl {
    /// The minimum recent round-trip time of a heartbeat, in nanoseconds.
    round_trip: WindowedFilter,
    /// The maximum recent throughput, in acknowledged bytes per second.
    rate: WindowedFilter,
    rate_sample: RateSample,
    /// The highest throughput that the peer has ever sustained, in bytes per second.
    peak_rate: u64,
    peak_rate_sample: RateSample,
}

/// The bytes that were acknowledged since `start`.
#[derive(Debug)]
struct RateSample {
    start: MonoTime,
    bytes: u64,
}

impl RateSample {
    const fn new(start: MonoTime) -> Self {
        Self { start, bytes: 0 }
    }

    /// Adds `bytes`. After `interval`, returns the bytes per second, and starts the next sample.
    fn add(&mut self, bytes: usize, interval: Duration, now: MonoTime) -> Option<u64> {
        self.bytes += bytes as u64;
        let elapsed = now.since(self.start);
        if elapsed < interval {
            return None;
        }
        let micros = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        let rate = self.bytes.saturating_mul(1_000_000) / micros;
        *self = Self::new(now);
        Some(rate)
    }
}

impl FlowControl {
    pub(crate) const fn new(now: MonoTime) -> Self {
        Self {
            round_trip: WindowedFilter::new(now, u64::min),
            rate: WindowedFilter::new(now, u64::max),
            rate_sample: RateSample::new(now),
            peak_rate: MIN_PEAK_RATE,
            peak_rate_sample: RateSample::new(now),
        }
    }

    /// Records the round-trip time of a heartbeat.
    pub(crate) fn record_round_trip(&mut self, round_trip: Duration, now: MonoTime) {
        self.round_trip.record(u64::try_from(round_trip.as_nanos()).unwrap_or(u64::MAX), now);
        self.rate.expire(now);
    }

    /// Records that the peer has persisted `bytes` of entries.
    pub(crate) fn record_acknowledged(&mut self, bytes: usize, now: MonoTime) {
        if let Some(rate) = self.rate_sample.add(bytes, RATE_INTERVAL, now) {
            self.rate.record(rate, now);
        }
        if let Some(rate) = self.peak_rate_sample.add(bytes, PEAK_RATE_INTERVAL, now) {
            self.peak_rate = self.peak_rate.max(rate);
        }
    }

    /// Returns the minimum recent round-trip time of a heartbeat, in nanoseconds.
    pub(crate) fn round_trip(&self) -> Option<u64> {
        self.round_trip.best()
    }

    /// Returns how long `bytes` take at the highest throughput that the peer has sustained. They
    /// cannot delay other messages for longer than that, unless the link has become slower.
    pub(crate) fn max_queueing_delay(&self, bytes: usize) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.peak_rate as f64)
    }

    /// Returns the maximum bytes of entries in flight.
    pub(crate) fn window(&self) -> usize {
        let min_window = threshold("min_window_bytes", MIN_WINDOW);
        let Some(rate) = self.rate.best() else { return min_window };
        let time = QUEUE_TIME + Duration::from_nanos(self.round_trip.best().unwrap_or(0));
        let millis = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let bytes = rate.saturating_mul(millis) / 1000;
        usize::try_from(bytes).unwrap_or(MAX_WINDOW).clamp(min_window, MAX_WINDOW)
    }

    /// Returns the target size of a request: the bytes that the peer acknowledges in about 2 ms.
    /// With small requests, the peer can write one request to disk while it receives the next. The
    /// size is rounded up to a power of two, so that peers of similar speed get the same size and
    /// the leader can send them the same batch of entries.
    pub(crate) fn request_bytes(&self) -> usize {
        let bytes = usize::try_from(self.rate.best().unwrap_or(0) / 512).unwrap_or(MAX_WINDOW);
        let min_bytes = threshold("min_request_bytes", MIN_REQUEST_BYTES);
        bytes.min(MAX_WINDOW).next_power_of_two().max(min_bytes)
    }
}

/// Returns how long `bytes` take to transmit at [`MIN_BYTES_PER_SEC`].
pub(crate) const fn transmission_timeout(bytes: usize) -> Duration {
    Duration::from_millis((bytes as u64).saturating_mul(1000) / MIN_BYTES_PER_SEC as u64)
}

/// The minimum or maximum of recent samples.
#[derive(Debug)]
struct WindowedFilter {
    pick_best: fn(u64, u64) -> u64,
    period_start: MonoTime,
    current_best: Option<u64>,
    previous_best: Option<u64>,
}

impl WindowedFilter {
    const fn new(now: MonoTime, pick_best: fn(u64, u64) -> u64) -> Self {
        Self { pick_best, period_start: now, current_best: None, previous_best: None }
    }

    fn record(&mut self, value: u64, now: MonoTime) {
        self.expire(now);
        self.current_best =
            Some(self.current_best.map_or(value, |best| (self.pick_best)(best, value)));
    }

    /// Discards expired samples.
    fn expire(&mut self, now: MonoTime) {
        let age = now.since(self.period_start);
        if age >= FILTER_PERIOD {
            self.previous_best = if age < 2 * FILTER_PERIOD { self.current_best } else { None };
            self.current_best = None;
            self.period_start = now;
        }
    }

    fn best(&self) -> Option<u64> {
        match (self.current_best, self.previous_best) {
            (Some(current), Some(previous)) => Some((self.pick_best)(current, previous)),
            (current, previous) => current.or(previous),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: MonoTime = MonoTime::from_nanos(1_000_000_000);

    fn time_at(millis: u64) -> MonoTime {
        START + Duration::from_millis(millis)
    }

    /// Acknowledges `rate` bytes per second for `millis`, once every 10 ms.
    fn acknowledge_at_rate(
        flow_control: &mut FlowControl,
        start_ms: u64,
        millis: u64,
        rate: usize,
    ) {
        for time_ms in (start_ms..start_ms + millis).step_by(10) {
            flow_control.record_acknowledged(rate / 100, time_at(time_ms + 10));
        }
    }

    #[test]
    fn burst_does_not_hide_the_queue_of_a_limited_link() {
        let mut flow_control = FlowControl::new(START);
        // The link lets the data of one second pass at once.
        acknowledge_at_rate(&mut flow_control, 0, 200, 500_000);
        acknowledge_at_rate(&mut flow_control, 200, 10_000, 100_000);
        let delay = flow_control.max_queueing_delay(100_000);
        assert!(delay > Duration::from_millis(750), "{delay:?}");
    }

    #[test]
    fn window_follows_throughput_and_round_trip() {
        let mut flow_control = FlowControl::new(START);
        assert_eq!(flow_control.window(), MIN_WINDOW, "the initial window must be the minimum");
        acknowledge_at_rate(&mut flow_control, 0, 1000, 5_000_000);
        assert_eq!(flow_control.window(), 1_000_000);
        flow_control.record_round_trip(Duration::from_millis(300), time_at(1000));
        assert_eq!(flow_control.window(), 2_500_000);
        flow_control.record_round_trip(Duration::from_millis(100), time_at(1100));
        flow_control.record_round_trip(Duration::from_millis(900), time_at(1200));
        assert_eq!(
            flow_control.window(),
            1_500_000,
            "a delayed heartbeat must not raise the round-trip estimate"
        );
        assert_eq!(flow_control.request_bytes(), MIN_REQUEST_BYTES);
    }

    #[test]
    fn clamps_window_and_request_size() {
        let mut flow_control = FlowControl::new(START);
        acknowledge_at_rate(&mut flow_control, 0, 1000, 10_000);
        assert_eq!(flow_control.window(), MIN_WINDOW);
        acknowledge_at_rate(&mut flow_control, 1000, 1000, 60_000_000);
        assert_eq!((flow_control.window(), flow_control.request_bytes()), (12_000_000, 128 << 10));
        acknowledge_at_rate(&mut flow_control, 2000, 1000, 1 << 40);
        assert_eq!((flow_control.window(), flow_control.request_bytes()), (MAX_WINDOW, MAX_WINDOW));
    }

    #[test]
    fn window_shrinks_when_samples_expire() {
        let mut flow_control = FlowControl::new(START);
        acknowledge_at_rate(&mut flow_control, 0, 1000, 50_000_000);
        acknowledge_at_rate(&mut flow_control, 1000, 4000, 5_000_000);
        assert_eq!(
            flow_control.window(),
            10_000_000,
            "the faster sample must not have expired yet"
        );
        acknowledge_at_rate(&mut flow_control, 5000, 10_000, 5_000_000);
        assert_eq!(flow_control.window(), 1_000_000);
        // An idle link produces no new throughput samples, so heartbeats must expire the old ones.
        flow_control.record_round_trip(Duration::ZERO, time_at(40_000));
        assert_eq!(flow_control.window(), MIN_WINDOW);
    }

    #[test]
    fn transmission_timeout_grows_with_size() {
        assert_eq!(transmission_timeout(0), Duration::ZERO);
        assert_eq!(transmission_timeout(32 << 20), Duration::from_secs(32));
    }
}
