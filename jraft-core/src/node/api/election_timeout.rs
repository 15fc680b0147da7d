//! Implements the `Node` methods that read and change the election timeout.

use std::time::Duration;

use jraft_consensus::Rejection;
use jraft_consensus::event::Event;
use jraft_consensus::setup::Timing;
use jraft_spi::{RaftError, Status};

use crate::error::Error;
use crate::node::{Node, NodeImpl};

impl Node {
    /// Returns the election timeout that is in effect.
    ///
    /// This is the option `election_timeout_ms`, unless
    /// [`reset_election_timeout`](Self::reset_election_timeout) has changed it.
    pub fn election_timeout(&self) -> Duration {
        self.inner().election_timeout()
    }

    /// Changes the election timeout of this node without a restart.
    ///
    /// Use this, for example, to avoid elections while the network is slow. `timeout` is rounded
    /// down to milliseconds. The heartbeat interval and the leader lease change in proportion, and
    /// the running timers restart. The value is not persisted, so the option `election_timeout_ms`
    /// applies again after a restart. Corresponds to SOFAJRaft's `Node.resetElectionTimeoutMs`.
    ///
    /// Call this on every member. To raise the timeout, change the leader last, and to lower it,
    /// change the leader first. A follower whose timeout is shorter than the leader's may campaign
    /// between two heartbeats. It also grants no lease, so lease reads may fall back to ReadIndex.
    ///
    /// Reads from a Rust leader remain linearizable in any order. A SOFAJRaft leader assumes its
    /// lease without asking, so its lease reads can be stale if a follower has a shorter timeout.
    ///
    /// # Errors
    /// - [`Error::Rejected`] if the node is shutting down, or with [`Rejection::Invalid`] if
    ///   `timeout` is not between 10 and [`i32::MAX`] milliseconds.
    /// - [`Error::Unknown`] if the node shuts down during the call.
    ///
    /// # Cancel safety
    /// The request is submitted on the first poll. Dropping the future does not withdraw it.
    #[doc(alias = "resetElectionTimeoutMs")]
    pub async fn reset_election_timeout(&self, timeout: Duration) -> Result<(), Error> {
        self.check_running()?;
        let timing = Box::new(self.timing_with(timeout)?);
        self.inner()
            .request_from_driver(|responder| Event::ResetTiming(timing, responder))
            .await
            .map_err(Error::from_submitted_request)
    }

    fn timing_with(&self, election_timeout: Duration) -> Result<Timing, Rejection> {
        let mut options = self.options().clone();
        options.election_timeout_ms = election_timeout.as_millis().try_into().unwrap_or(u64::MAX);
        match options.validate() {
            Ok(()) => Ok(Timing::new(&options)),
            Err(error) => {
                Err(Rejection::Invalid(Status::new(RaftError::EINVAL, error.to_string())))
            }
        }
    }
}

impl NodeImpl {
    pub(crate) fn election_timeout(&self) -> Duration {
        self.timers.election_timeout()
    }

    /// Returns the timeout that the option `request_timeout_ms` currently stands for.
    pub(crate) fn request_timeout(&self) -> Duration {
        self.options.request_timeout(self.election_timeout())
    }

    pub(in crate::node) fn reset_timers(&self, timing: Timing) {
        self.timers.reset(timing, &self.id, &self.options, &self.event_loop);
        let timeout_ms = timing.election_timeout_ms();
        slog::info!(self.env.log, "election timeout changed"; "timeout_ms" => timeout_ms);
    }
}
