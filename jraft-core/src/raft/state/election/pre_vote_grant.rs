//! Remembers which candidate last received this node's pre-vote, in order to avoid split votes.

use std::time::Duration;

use jraft_spi::PeerId;
use jraft_spi::env::MonoTime;

/// The latest pre-vote that this node granted. Until the grant expires, the node rejects pre-vote
/// requests from other candidates.
#[derive(Debug)]
pub(crate) struct PreVoteGrant {
    /// The candidate, which may be this node, and the time of the grant.
    candidate: Option<(PeerId, MonoTime)>,
    duration: Duration,
}

impl PreVoteGrant {
    /// Creates the state with no grant.
    ///
    /// A grant lasts a tenth of the election timeout. That is enough for the candidate's
    /// RequestVote to arrive, which takes one fsync and a few messages. If the candidate fails,
    /// other candidates are delayed by no more than this duration.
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
