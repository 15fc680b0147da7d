//! `BallotBox`: who has which entries on disk, and what is therefore committed.
//!
//! The reference keeps a ballot per entry; here one per range of one configuration, and per peer the last
//! acknowledged index, which says the same, since acknowledgements of one peer have no holes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use jraft_spi::{Configuration, ConfigurationEntry, LogIndex, PeerId};

/// Entries of one configuration that wait for their quorum.
#[derive(Debug)]
struct Range {
    last: LogIndex,
    conf: Arc<ConfigurationEntry>,
}

/// Of one leadership.
#[derive(Debug)]
pub(crate) struct BallotBox {
    /// The first entry that is not committed. Entries of earlier terms lie before it: they are committed with it, never by
    /// counting (Raft thesis 3.6.2).
    pending: LogIndex,
    ranges: VecDeque<Range>,
    acknowledged: BTreeMap<PeerId, LogIndex>,
}

impl BallotBox {
    /// Counts entries from `pending` on.
    pub(crate) const fn new(pending: LogIndex) -> Self {
        Self { pending, ranges: VecDeque::new(), acknowledged: BTreeMap::new() }
    }

    /// Adds entries up to `last`, to be judged by `conf`.
    pub(crate) fn append_pending(&mut self, last: LogIndex, conf: &Arc<ConfigurationEntry>) {
        match self.ranges.back_mut() {
            Some(range) if Arc::ptr_eq(&range.conf, conf) => range.last = last,
            _ => self.ranges.push_back(Range { last, conf: Arc::clone(conf) }),
        }
    }

    /// `peer` has everything up to `last` on its disk. The new commit index, if it rose.
    pub(crate) fn commit_at(&mut self, last: LogIndex, peer: &PeerId) -> Option<LogIndex> {
        match self.acknowledged.get_mut(peer) {
            Some(known) if *known >= last => return None,
            Some(known) => *known = last,
            None => drop(self.acknowledged.insert(peer.clone(), last)),
        }
        if last < self.pending { None } else { self.advance() }
    }

    /// The highest index that has its quorum commits everything up to it.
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
        // Above the commit index, as whatever is pending.
        let committed = granted?;
        self.pending = committed.next();
        while self.ranges.front().is_some_and(|range| range.last <= committed) {
            self.ranges.pop_front();
        }
        Some(committed)
    }

    /// The highest index that a majority of each part of the configuration has.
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
