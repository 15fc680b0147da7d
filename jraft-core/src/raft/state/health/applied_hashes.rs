//! `AppliedHashes`: what this node has applied, in a few numbers that other members can compare with theirs.

use std::collections::VecDeque;

use jraft_spi::message::AppliedHash;
use jraft_spi::{LogEntry, LogIndex};

/// The state machine tells the sum after each entry whose index is a multiple of this.
const REPORT_INTERVAL: u64 = 4096;
/// In simulated groups, which apply some hundred entries.
#[cfg(feature = "sim")]
const SIM_REPORT_INTERVAL: u64 = 32;

/// A member that is further behind is not compared.
const MAX_HASHES: usize = 64;

/// The last sums of this node.
#[derive(Debug, Default)]
pub(crate) struct AppliedHashes(VecDeque<AppliedHash>);

impl AppliedHashes {
    pub(crate) fn add(&mut self, sum: AppliedHash) {
        if self.newest().is_some_and(|newest| newest.after != sum.after) {
            self.0.clear();
        }
        self.0.push_back(sum);
        if self.0.len() > MAX_HASHES {
            self.0.pop_front();
        }
    }

    pub(crate) fn newest(&self) -> Option<AppliedHash> {
        self.0.back().copied()
    }

    /// The one that ends there.
    pub(crate) fn upto(&self, index: LogIndex) -> Option<&AppliedHash> {
        self.0.iter().rev().find(|sum| sum.last == index)
    }
}

/// Adds entries up, as they are applied.
#[derive(Debug, Default)]
pub(crate) struct AppliedHasher(AppliedHash);

impl AppliedHasher {
    /// The state machine goes on behind a snapshot.
    pub(crate) const fn begin(&mut self, after: LogIndex) {
        self.0 = AppliedHash { after, last: after, hash: 0 };
    }

    /// These entries are applied. Tells the sums that others can compare.
    pub(crate) fn add(&mut self, entries: &[LogEntry], mut report: impl FnMut(AppliedHash)) {
        let interval = interval();
        for entry in entries {
            // Without a checksum, entries of two histories still have other terms.
            let sum = entry.checksum.unwrap_or(entry.id.term.0);
            self.0.hash = self.0.hash.wrapping_add(sum);
            self.0.last = entry.id.index;
            if entry.id.index.0 % interval == 0 {
                report(self.0);
            }
        }
    }
}

#[cfg(feature = "sim")]
fn interval() -> u64 {
    if jraft_spi::sim::is_strict() { SIM_REPORT_INTERVAL } else { REPORT_INTERVAL }
}

#[cfg(not(feature = "sim"))]
const fn interval() -> u64 {
    REPORT_INTERVAL
}
