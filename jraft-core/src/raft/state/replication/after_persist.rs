//! The gate for promises: nothing that a node promises leaves before what it promises is on the disk.
//!
//! A promise is a granted vote, a `success = true` to AppendEntries (heartbeats too), and our own RequestVotes. Whatever goes to
//! the disk gets a ticket, and reaches the disk in the order of the tickets. A promise waits for the newest ticket of what it
//! stands on. There is no exception for repeats: a second append of a new term waits like the first.

use std::collections::VecDeque;

use jraft_spi::storage::LogDivergence;
use jraft_spi::{LogId, LogIndex, PeerId, Term};

use crate::raft::state::effect::ReplyTo;
use crate::raft::state::ids::{JobId, WriteId};

/// How many promises may wait. A full gate drops its oldest one: the peer asks again.
pub(crate) const MAX_DEFERRED: usize = 8192;

/// What leaves once its ticket is durable, if it still fits then.
#[derive(Debug)]
pub(crate) enum Deferred {
    /// A granted vote.
    Vote { term: Term, candidate: PeerId, reply: ReplyTo },
    /// Entries accepted, or an empty request that matched.
    Accept(Accept),
    /// Our RequestVotes of a term.
    RequestVotes { term: Term, last_log: LogId },
    /// A complete draft becomes the newest snapshot.
    Publish { number: JobId, installed: bool },
    /// An installed snapshot and the log behind it fit together.
    ClearMarker(JobId),
    /// A leader is told that this node has everything up to the end of its snapshot.
    Installed { term: Term, reply: ReplyTo },
    /// The node ends, and will know why.
    Fail(LogDivergence),
}

/// See [`Deferred::Accept`].
#[derive(Debug)]
pub(crate) struct Accept {
    pub(crate) term: Term,
    /// What may be committed once this is durable.
    pub(crate) commit: LogIndex,
    /// Named in the answer to a request without entries.
    pub(crate) last_log_index: Option<LogIndex>,
    /// Whether it answers a heartbeat: then the node says more of itself.
    pub(crate) is_heartbeat: bool,
    /// The number of the lease that is granted with it.
    pub(crate) lease: u64,
    pub(crate) reply: ReplyTo,
}

/// Tickets, and the promises that wait for them.
#[derive(Debug, Default)]
pub(crate) struct AfterPersist {
    issued: WriteId,
    durable: WriteId,
    /// Of the last change of term or vote.
    meta: WriteId,
    /// In the order of their tickets.
    held: VecDeque<(WriteId, Deferred)>,
}

impl AfterPersist {
    /// The ticket of the next write.
    pub(crate) const fn issue(&mut self) -> WriteId {
        self.issued.0 += 1;
        self.issued
    }

    /// The same for a change of term or vote.
    pub(crate) const fn issue_meta(&mut self) -> WriteId {
        self.meta = self.issue();
        self.meta
    }

    /// What stands on term and vote alone waits for this, and not for entries that came later.
    pub(crate) const fn meta_write_id(&self) -> WriteId {
        self.meta
    }

    /// What stands on the log waits for this.
    pub(crate) const fn last_write_id(&self) -> WriteId {
        self.issued
    }

    /// Everything up to `ticket` is on the disk. False if that was known.
    pub(crate) fn mark_durable(&mut self, write_id: WriteId) -> bool {
        assert!(
            write_id <= self.issued,
            "{write_id:?} was never handed out, the last is {:?}",
            self.issued
        );
        let advanced = write_id > self.durable;
        self.durable = self.durable.max(write_id);
        advanced
    }

    /// Whether everything up to `ticket` is on the disk.
    pub(crate) fn is_durable(&self, write_id: WriteId) -> bool {
        write_id <= self.durable
    }

    /// Holds a promise. What is given back did not fit and must be refused.
    #[must_use]
    pub(crate) fn hold(&mut self, after: WriteId, deferred: Deferred) -> Option<Deferred> {
        let place = self.held.partition_point(|&(write_id, _)| write_id <= after);
        self.held.insert(place, (after, deferred));
        if self.held.len() > MAX_DEFERRED {
            self.held.pop_front().map(|(_, oldest)| oldest)
        } else {
            None
        }
    }

    /// A promise that may leave now.
    pub(crate) fn release(&mut self) -> Option<Deferred> {
        let durable = self.durable;
        self.held.pop_front_if(|(after, _)| *after <= durable).map(|(_, deferred)| deferred)
    }

    /// Drops everything held: the node failed, or is going down.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = Deferred> {
        std::mem::take(&mut self.held).into_iter().map(|(_, deferred)| deferred)
    }

    /// How many promises wait.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn held(&self) -> usize {
        self.held.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request_votes(term: u64) -> Deferred {
        Deferred::RequestVotes { term: Term(term), last_log: LogId::NONE }
    }

    fn term_of(deferred: Option<Deferred>) -> Option<u64> {
        match deferred? {
            Deferred::RequestVotes { term, .. } => Some(term.0),
            _ => None,
        }
    }

    #[test]
    fn promises_leave_in_the_order_of_their_tickets() {
        let mut writes = AfterPersist::default();
        let (meta, log) = (writes.issue_meta(), writes.issue());
        assert_eq!((writes.meta_write_id(), writes.last_write_id()), (meta, log));
        assert!(writes.hold(log, request_votes(1)).is_none());
        // It promises no entries, and does not wait behind one that does.
        assert!(writes.hold(meta, request_votes(2)).is_none());
        assert!(writes.hold(meta, request_votes(3)).is_none());
        assert!(writes.release().is_none());
        assert!(writes.mark_durable(meta));
        assert_eq!([term_of(writes.release()), term_of(writes.release())], [Some(2), Some(3)]);
        assert!(writes.release().is_none() && writes.held() == 1);
        assert!(
            writes.mark_durable(log) && !writes.mark_durable(meta) && !writes.mark_durable(log),
            "nothing new"
        );
        assert_eq!(term_of(writes.release()), Some(1));
        assert_eq!(writes.held(), 0);
    }

    #[test]
    fn a_full_gate_gives_the_oldest_promise_back() {
        let mut writes = AfterPersist::default();
        let write_id = writes.issue();
        for term in 0..MAX_DEFERRED as u64 {
            assert!(writes.hold(write_id, request_votes(term)).is_none());
        }
        assert_eq!(term_of(writes.hold(write_id, request_votes(9999))), Some(0));
        assert_eq!(writes.held(), MAX_DEFERRED);
    }

    #[test]
    #[should_panic(expected = "was never handed out")]
    fn a_ticket_from_nowhere_is_a_broken_invariant() {
        AfterPersist::default().mark_durable(WriteId(1));
    }
}
