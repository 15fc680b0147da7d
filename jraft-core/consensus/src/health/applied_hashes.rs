//! Computes and retains hashes of the applied entries. The leader compares them with those of the
//! other members to detect a member that applied different entries.

use std::collections::VecDeque;

use jraft_spi::message::AppliedHash;
use jraft_spi::sim::threshold;
use jraft_spi::{LogEntry, LogIndex};

/// The hasher reports its running sum at every log index that is a multiple of this interval.
const REPORT_INTERVAL: u64 = 4096;

/// The number of hashes retained. If a member lags by more reporting intervals than this, its hash
/// cannot be checked.
const MAX_HASHES: usize = 64;

/// The most recent hashes of this node.
#[derive(Debug, Default)]
pub(crate) struct AppliedHashes(VecDeque<AppliedHash>);

impl AppliedHashes {
    pub(crate) fn add(&mut self, hash: AppliedHash) {
        // A hash is the sum of the checksums of the entries in `(after, last]`. A new `after` means
        // that the sum restarted at a snapshot, so the retained hashes are obsolete.
        if self.latest().is_some_and(|latest| latest.after != hash.after) {
            self.0.clear();
        }
        self.0.push_back(hash);
        if self.0.len() > MAX_HASHES {
            self.0.pop_front();
        }
    }

    pub(crate) fn latest(&self) -> Option<AppliedHash> {
        self.0.back().copied()
    }

    /// Returns the hash of the range of entries that ends at `index`.
    pub(crate) fn hash_at(&self, index: LogIndex) -> Option<&AppliedHash> {
        self.0.iter().rev().find(|hash| hash.last == index)
    }
}

/// Computes the wrapping sum of the checksums of applied entries.
#[derive(Debug, Default)]
pub struct AppliedHasher(AppliedHash);

impl AppliedHasher {
    /// Restarts the sum after a snapshot that ends at `after`.
    pub const fn restart(&mut self, after: LogIndex) {
        self.0 = AppliedHash { after, last: after, hash: 0 };
    }

    /// Adds applied entries, and calls `report` at each index that is a multiple of the reporting
    /// interval.
    pub fn add(&mut self, entries: &[LogEntry], mut report: impl FnMut(AppliedHash)) {
        let interval = threshold("applied_hash_interval", REPORT_INTERVAL);
        for entry in entries {
            // If the entry has no checksum, use its term. Conflicting entries at the same index
            // have different terms, so they are still detected.
            let checksum = entry.checksum.unwrap_or(entry.id.term.0);
            self.0.hash = self.0.hash.wrapping_add(checksum);
            self.0.last = entry.id.index;
            if entry.id.index.0 % interval == 0 {
                report(self.0);
            }
        }
    }
}
