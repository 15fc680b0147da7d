//! Computes the commit index: the highest index that a quorum has persisted.
//!
//! Every uncommitted entry needs a quorum of the leader's *latest* configuration (Raft thesis 4.1).
//! SOFAJRaft's `BallotBox` instead keeps one ballot per entry, with the configuration at that
//! entry. That is unsafe here: a [readmitted](crate::recovery) voter would count for entries whose
//! configuration names its previous incarnation, which can still elect a leader without them.

use jraft_spi::{Configuration, ConfigurationEntry, LogIndex, PeerId, PeerMap};

/// Counts the acknowledgements that a leader receives in its term.
#[derive(Debug)]
pub(crate) struct BallotBox {
    /// The first uncommitted index of this term. Entries of earlier terms are never committed by
    /// counting their replicas. They are committed only together with an entry of this term (Raft
    /// thesis 3.6.2).
    pending_index: LogIndex,
    /// The last result of [`Self::commit_at`], or zero.
    committed: LogIndex,
    match_indexes: PeerMap<LogIndex>,
}

impl BallotBox {
    /// Creates a ballot box for the entries starting at `pending_index`.
    pub(crate) const fn new(pending_index: LogIndex) -> Self {
        let committed = LogIndex::ZERO;
        Self { pending_index, committed, match_indexes: PeerMap::new() }
    }

    /// Returns the last entry of this term that a quorum has persisted, or zero.
    pub(crate) const fn committed(&self) -> LogIndex {
        self.committed
    }

    /// Records that `peer` has persisted the log up to `last`. Returns the commit index if it
    /// advanced. `conf` is the latest configuration. The name is from SOFAJRaft's
    /// `BallotBox#commitAt`.
    pub(crate) fn commit_at(
        &mut self,
        last: LogIndex,
        peer: &PeerId,
        conf: &ConfigurationEntry,
    ) -> Option<LogIndex> {
        match self.match_indexes.get_mut(peer) {
            Some(match_index) if *match_index >= last => return None,
            Some(match_index) => *match_index = last,
            None => self.match_indexes.insert(peer.clone(), last),
        }
        if last < self.pending_index {
            return None;
        }

        let quorum_index = self.quorum_index(conf);
        if quorum_index < self.pending_index {
            return None;
        }
        self.committed = quorum_index;
        self.pending_index = quorum_index.next();
        Some(quorum_index)
    }

    /// Discards the acknowledgements of `peer`, because another incarnation has sent them.
    pub(crate) fn forget(&mut self, peer: &PeerId) {
        self.match_indexes.retain(|other, _| other != peer);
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
