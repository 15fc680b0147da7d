//! Computes the commit index: the highest index that a quorum has persisted.
//!
//! SOFAJRaft's `BallotBox` keeps one ballot per entry. This keeps one range per configuration and
//! the match index of each peer, which is equivalent because acknowledgements are cumulative.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use jraft_spi::{Configuration, ConfigurationEntry, LogIndex, PeerId};

/// Uncommitted entries that share a configuration.
#[derive(Debug)]
struct Range {
    last: LogIndex,
    conf: Arc<ConfigurationEntry>,
}

/// Counts the acknowledgements that a leader receives in its term.
#[derive(Debug)]
pub(crate) struct BallotBox {
    /// The first uncommitted index of this term. Entries of earlier terms commit with it, never by
    /// counting replicas (Raft thesis 3.6.2).
    pending: LogIndex,
    ranges: VecDeque<Range>,
    acknowledged: BTreeMap<PeerId, LogIndex>,
}

impl BallotBox {
    /// Creates a ballot box for the entries starting at `pending`.
    pub(crate) const fn new(pending: LogIndex) -> Self {
        Self { pending, ranges: VecDeque::new(), acknowledged: BTreeMap::new() }
    }

    /// Adds the entries up to `last`, which need a quorum of `conf`.
    pub(crate) fn append_pending(&mut self, last: LogIndex, conf: &Arc<ConfigurationEntry>) {
        match self.ranges.back_mut() {
            Some(range) if Arc::ptr_eq(&range.conf, conf) => range.last = last,
            _ => self.ranges.push_back(Range { last, conf: Arc::clone(conf) }),
        }
    }

    /// Records that `peer` has persisted the log up to `last`. Returns the commit index if it
    /// advanced.
    pub(crate) fn commit_at(&mut self, last: LogIndex, peer: &PeerId) -> Option<LogIndex> {
        match self.acknowledged.get_mut(peer) {
            Some(known) if *known >= last => return None,
            Some(known) => *known = last,
            None => drop(self.acknowledged.insert(peer.clone(), last)),
        }
        if last < self.pending { None } else { self.advance() }
    }

    /// Commits everything up to the highest index that has a quorum in its own configuration.
    fn advance(&mut self) -> Option<LogIndex> {
        let mut first = self.pending;
        let mut granted = None;
        for range in &self.ranges {
            let reached = self.quorum_index(&range.conf).min(range.last);
            if reached >= first {
                granted = Some(reached);
            }
            first = range.last.next();
        }
        // A pending index is always above the commit index.
        let committed = granted?;
        self.pending = committed.next();
        while self.ranges.front().is_some_and(|range| range.last <= committed) {
            self.ranges.pop_front();
        }
        Some(committed)
    }

    /// Returns the highest index persisted by a quorum, which in a joint configuration is a
    /// majority of both the old and the new voters.
    fn quorum_index(&self, conf: &ConfigurationEntry) -> LogIndex {
        let new = self.majority_index(&conf.conf);
        if conf.is_stable() { new } else { new.min(self.majority_index(&conf.old_conf)) }
    }

    fn majority_index(&self, conf: &Configuration) -> LogIndex {
        let mut known = [LogIndex::ZERO; 15];
        let peers = conf.peers();
        let of = |peer| self.acknowledged.get(peer).copied().unwrap_or_default();
        if peers.is_empty() {
            return LogIndex::ZERO;
        }
        let place = peers.len() - conf.quorum();
        if peers.len() <= known.len() {
            let known = &mut known[..peers.len()];
            known.iter_mut().zip(peers).for_each(|(slot, peer)| *slot = of(peer));
            known.sort_unstable();
            return known[place];
        }
        let mut known: Vec<LogIndex> = peers.iter().map(of).collect();
        known.sort_unstable();
        known[place]
    }
}

#[cfg(test)]
mod tests;
