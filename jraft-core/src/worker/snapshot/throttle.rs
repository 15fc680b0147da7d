//! `Throttle`: what can wait leaves the disk and the processors to the log while entries come in.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::{Clock, MonoTime};

use crate::worker::log::LogThread;

/// Follows the bytes that a lane writes or reads, and pauses between them if the log is synced meanwhile.
pub(in crate::worker) struct Throttle {
    clock: Arc<dyn Clock>,
    log: Arc<LogThread>,
    /// A pause is so many times as long as the work before it.
    share: u32,
    /// When the last pause ended, and how often the log had been synced by then.
    since: MonoTime,
    syncs: u64,
    bytes: usize,
}

impl Throttle {
    /// For a lane that writes a snapshot.
    pub(super) fn of_writes(clock: Arc<dyn Clock>, log: Arc<LogThread>) -> Self {
        Self::new(clock, log, 4)
    }

    /// For a lane that reads for peers that are far behind. They must still come nearer.
    pub(in crate::worker) fn of_reads(clock: Arc<dyn Clock>, log: Arc<LogThread>) -> Self {
        Self::new(clock, log, 1)
    }

    fn new(clock: Arc<dyn Clock>, log: Arc<LogThread>, share: u32) -> Self {
        let since = clock.now();
        let syncs = log.syncs();
        Self { clock, log, share, since, syncs, bytes: 0 }
    }

    /// So many more bytes were written or read.
    pub(in crate::worker) fn moved(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes < PART {
            return;
        }
        let syncs = self.log.syncs();
        if syncs > self.syncs {
            let taken = self.clock.now().since(self.since);
            self.clock.sleep_blocking((taken * self.share).min(LONGEST));
        }
        (self.since, self.syncs, self.bytes) = (self.clock.now(), self.log.syncs(), 0);
    }
}

/// Bytes between two pauses.
const PART: usize = 1 << 20;
/// The longest pause.
const LONGEST: Duration = Duration::from_millis(200);
