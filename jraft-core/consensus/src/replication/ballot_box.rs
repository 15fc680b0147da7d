//! Computes the commit index: the highest index that a quorum has persisted.
//!
//! SOFAJRaft's `BallotBox` keeps one ballot per entry. This implementation keeps one range of
//! entries per configuration, and the match index of each peer. The two are equivalent, because
//! acknowledging an entry also acknowledges all earlier ones.

use std::collections::VecDeque;
use std::sync::Arc;

use jraft_spi::{Configuration, ConfigurationEntry, LogIndex, PeerId, PeerMap};

/// Uncommitted entries that share a configuration.
#[derive(Debug)]
struct PendingRange {
    last: LogIndex,
    conf: Arc<ConfigurationEntry>,
}

/// Counts the acknowledgements that a leader receives in its term.
#[derive(Debug)]
pub(crate) struct BallotBox {
    /// The first uncommitted index of this term. Entries of earlier terms are never committed by
    /// counting their replicas. They are committed only together with an entry of this term (Raft
    /// thesis 3.6.2).
    pending_index: LogIndex,
    /// The last result of [`Self::commit_at`], or zero.
    committed: LogIndex,
    ranges: VecDeque<PendingRange>,
    match_indexes: PeerMap<LogIndex>,
}

impl BallotBox {
    /// Creates a ballot box for the entries starting at `pending_index`.
    pub(crate) const fn new(pending_index: LogIndex) -> Self {
        let committed = LogIndex::ZERO;
        Self { pending_index, committed, ranges: VecDeque::new(), match_indexes: PeerMap::new() }
    }

    /// Returns the last entry of this term that a quorum has persisted, or zero.
    pub(crate) const fn committed(&self) -> LogIndex {
        self.committed
    }

    fn last_index(&self) -> LogIndex {
        self.ranges.back().map_or_else(|| self.pending_index.prev(), |range| range.last)
    }

    /// Adds the entries up to `last`, which need a quorum of `conf`.
    pub(crate) fn append_pending(&mut self, last: LogIndex, conf: &Arc<ConfigurationEntry>) {
        assert!(last > self.last_index(), "pending entries must be added in index order");
        match self.ranges.back_mut() {
            Some(range) if Arc::ptr_eq(&range.conf, conf) => range.last = last,
            _ => self.ranges.push_back(PendingRange { last, conf: Arc::clone(conf) }),
        }
    }

    /// Records that `peer` has persisted the log up to `last`. Returns the commit index if it
    /// advanced. The name is from SOFAJRaft's `BallotBox#commitAt`.
    pub(crate) fn commit_at(&mut self, last: LogIndex, peer: &PeerId) -> Option<LogIndex> {
        assert!(last <= self.last_index(), "an acknowledged entry must be in the leader's log");
        match self.match_indexes.get_mut(peer) {
            Some(match_index) if *match_index >= last => return None,
            Some(match_index) => *match_index = last,
            None => self.match_indexes.insert(peer.clone(), last),
        }
        if last < self.pending_index { None } else { self.advance() }
    }

    /// Commits all entries up to the highest one that a quorum has persisted. Each entry needs a
    /// quorum of the configuration of its range.
    fn advance(&mut self) -> Option<LogIndex> {
        let mut first = self.pending_index;
        let mut commit_index = None;
        for range in &self.ranges {
            let quorum_index = self.quorum_index(&range.conf).min(range.last);
            if quorum_index >= first {
                commit_index = Some(quorum_index);
            }
            first = range.last.next();
        }

        let committed = commit_index?;
        self.committed = committed;
        self.pending_index = committed.next();
        while self.ranges.front().is_some_and(|range| range.last <= committed) {
            self.ranges.pop_front();
        }
        Some(committed)
    }

    /// Returns the highest index persisted by a quorum, which in a joint configuration is a
    /// majority of both the old and the new voters.
    fn quorum_index(&self, conf: &ConfigurationEntry) -> LogIndex {
        let new_majority_index = self.majority_index(&conf.conf);
        if conf.is_stable() {
            new_majority_index
        } else {
            new_majority_index.min(self.majority_index(&conf.old_conf))
        }
    }

    /// Returns the highest index that a majority of the voters of `conf` has persisted.
    fn majority_index(&self, conf: &Configuration) -> LogIndex {
        let peers = conf.peers();
        if peers.is_empty() {
            return LogIndex::ZERO;
        }

        // A stack buffer avoids an allocation for groups of up to 15 voters.
        let mut on_stack = [LogIndex::ZERO; 15];
        let mut on_heap;
        let match_indexes = if peers.len() <= on_stack.len() {
            &mut on_stack[..peers.len()]
        } else {
            on_heap = vec![LogIndex::ZERO; peers.len()];
            &mut on_heap[..]
        };
        for (match_index, peer) in match_indexes.iter_mut().zip(peers) {
            *match_index = self.match_indexes.get(peer).copied().unwrap_or_default();
        }

        // In ascending order, the voters from this position on are a majority.
        match_indexes.sort_unstable();
        let position = peers.len() - conf.quorum();
        match_indexes[position]
    }
}

#[cfg(test)]
mod tests;
