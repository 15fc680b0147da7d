//! Tracks the candidate that this node last granted a pre-vote to, to avoid split votes.

use std::time::Duration;

use jraft_spi::PeerId;
use jraft_spi::env::MonoTime;

/// While a grant is active, the pre-votes of other candidates are rejected.
#[derive(Debug)]
pub(crate) struct PreVoteGrant {
    /// The candidate, which may be this node, and the time of the grant.
    candidate: Option<(PeerId, MonoTime)>,
    duration: Duration,
}

impl PreVoteGrant {
    /// A grant lasts from the pre-vote until the candidate's RequestVote should have arrived, which
    /// takes one fsync and a few messages. If the candidate fails, the others lose only this time.
    pub(crate) fn new(election_timeout: Duration) -> Self {
        Self { candidate: None, duration: election_timeout / 10 }
    }

    pub(crate) fn grant(&mut self, candidate: &PeerId, now: MonoTime) {
        self.candidate = Some((candidate.clone(), now));
    }

    pub(crate) fn withdraw(&mut self) {
        self.candidate = None;
    }

    /// Returns the candidate whose grant is still active.
    pub(crate) fn candidate(&self, now: MonoTime) -> Option<&PeerId> {
        let (candidate, granted_at) = self.candidate.as_ref()?;
        (now.since(*granted_at) < self.duration).then_some(candidate)
    }
}
