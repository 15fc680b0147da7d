//! `PreVoteGrant`: the candidate that this node helps. Two candidates at a time would take votes from each other.

use std::time::Duration;

use jraft_spi::PeerId;
use jraft_spi::env::MonoTime;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct PreVoteGrant {
    /// That may be this node itself.
    candidate: Option<(PeerId, MonoTime)>,
    duration: Duration,
}

impl PreVoteGrant {
    /// A node helps a candidate from its pre-vote until its request for votes is there: that takes one write to a disk, which may be slow, and some
    /// messages. If the candidate fails, others lose only this time.
    pub(crate) fn new(election_timeout: Duration) -> Self {
        Self { candidate: None, duration: election_timeout / 10 }
    }

    /// Helps this candidate from now on.
    pub(crate) fn grant(&mut self, candidate: &PeerId, now: MonoTime) {
        self.candidate = Some((candidate.clone(), now));
    }

    pub(crate) fn withdraw(&mut self) {
        self.candidate = None;
    }

    /// The candidate that this node helps now.
    pub(crate) fn candidate(&self, now: MonoTime) -> Option<&PeerId> {
        let (candidate, since) = self.candidate.as_ref()?;
        (now.since(*since) < self.duration).then_some(candidate)
    }
}
