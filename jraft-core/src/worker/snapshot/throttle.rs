//! Throttles background I/O so that it does not starve the log of disk bandwidth and CPU.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::{Clock, MonoTime};

use crate::sync::Mutex;
use crate::worker::log::LogThread;

/// Limits the rate of one or more downloads.
pub(crate) struct RateLimit {
    /// 0 means unlimited.
    bytes_per_sec: u64,
    /// The time by which the limit allows all bytes that were recorded so far.
    allowed_at: Mutex<MonoTime>,
}

impl RateLimit {
    pub(crate) fn new(bytes_per_sec: u64) -> Self {
        Self { bytes_per_sec, allowed_at: Mutex::default() }
    }

    /// Records `bytes` that were requested at `requested_at`, and returns when the next ones may be
    /// requested.
    pub(super) fn record(&self, bytes: usize, requested_at: MonoTime) -> MonoTime {
        let Some(nanos) = (bytes as u64 * 1_000_000_000).checked_div(self.bytes_per_sec) else {
            return requested_at;
        };
        let mut allowed_at = self.allowed_at.lock();
        *allowed_at = requested_at.max(*allowed_at) + Duration::from_nanos(nanos);
        *allowed_at
    }
}

/// Pauses a worker after each MiB of I/O, but only if the Raft log was fsynced during that I/O. An
/// idle log needs no disk bandwidth.
pub(in crate::worker) struct Throttle {
    clock: Arc<dyn Clock>,
    /// The worker that writes the Raft log.
    log: Arc<LogThread>,
    /// The length of a pause, as a multiple of the time spent on the I/O before it.
    pause_factor: u32,
    /// When the last pause ended. A skipped pause counts as a pause of zero length.
    last_pause_end: MonoTime,
    /// The log's fsync count at `last_pause_end`.
    fsync_count: u64,
    /// Bytes of I/O since `last_pause_end`.
    bytes: usize,
}

impl Throttle {
    /// Creates a throttle for writing snapshots.
    pub(super) fn for_writes(clock: Arc<dyn Clock>, log: Arc<LogThread>) -> Self {
        Self::new(clock, log, /* pause_factor */ 4)
    }

    /// Creates a throttle for reads on behalf of lagging peers. Its pauses are shorter than those
    /// for writes, so that the peers can still catch up.
    pub(in crate::worker) fn for_reads(clock: Arc<dyn Clock>, log: Arc<LogThread>) -> Self {
        Self::new(clock, log, /* pause_factor */ 1)
    }

    fn new(clock: Arc<dyn Clock>, log: Arc<LogThread>, pause_factor: u32) -> Self {
        let last_pause_end = clock.now();
        let fsync_count = log.fsync_count();
        Self { clock, log, pause_factor, last_pause_end, fsync_count, bytes: 0 }
    }

    /// Records `bytes` of I/O, and blocks the thread if a pause is due.
    pub(in crate::worker) fn record_io(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes < PAUSE_INTERVAL_BYTES {
            return;
        }
        let fsync_count = self.log.fsync_count();
        if fsync_count > self.fsync_count {
            let work_time = self.clock.now().since(self.last_pause_end);
            self.clock.sleep_blocking((work_time * self.pause_factor).min(MAX_PAUSE));
        }
        self.last_pause_end = self.clock.now();
        self.fsync_count = self.log.fsync_count();
        self.bytes = 0;
    }
}

const PAUSE_INTERVAL_BYTES: usize = 1 << 20;
const MAX_PAUSE: Duration = Duration::from_millis(200);
