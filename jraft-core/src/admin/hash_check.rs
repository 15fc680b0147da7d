//! The state hash check on an operator's request. `command::hash_check` describes the protocol.

use jraft_consensus::Rejection;
use jraft_spi::env::BoxFuture;
use jraft_spi::{Configuration, GroupId, RaftError};

use super::cli_service::CliService;
use crate::command::hash_check::checker::{
    HASH_TIMEOUT, HashCheckRequest, HashChecker, POLL_INTERVAL,
};
use crate::command::hash_check::result::HashCheck;
use crate::rejection;
use crate::service::admin::REQUEST_TIMEOUT;

impl CliService {
    /// Compares the state hashes of all members at one log index.
    ///
    /// Each member of an `App` encodes its state as for a snapshot. It applies no commands
    /// meanwhile, unless the `App` implements `fork`. As after its own checks, the leader repairs
    /// the members that are known to be wrong; see `docs/tasks/divergence.md`.
    ///
    /// # Errors
    /// Returns `ENOENT` if the group was not started with `start_app` or `start_stored`,
    /// `EAGAIN` if there is no leader, and `EHOSTDOWN` or `ETIMEDOUT` if the leader is unreachable.
    /// Failures of other members appear in the result as
    /// [`StateHash::Unavailable`](super::StateHash::Unavailable).
    ///
    /// # Cancel safety
    /// Once the check has started, the leader completes it even if the future is dropped.
    pub async fn check_hash(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<HashCheck, Rejection> {
        self.check_hash_boxed(group, conf).await
    }

    #[inline(never)]
    fn check_hash_boxed<'a>(
        &'a self,
        group: &'a GroupId,
        conf: &'a Configuration,
    ) -> BoxFuture<'a, Result<HashCheck, Rejection>> {
        Box::pin(async move {
            let members = self.members(group, conf).await?;
            let checker = HashChecker { env: &self.env, client: self.transport(), group };
            let deadline = self.env.clock.now() + REQUEST_TIMEOUT;
            let index = loop {
                let leader = self.get_leader(group, conf).await?;
                match checker.call(&leader, &HashCheckRequest::Start).await {
                    // A new leader returns `EBUSY` until it knows the group time.
                    Err(error) if error.is(RaftError::EBUSY) && self.env.clock.now() < deadline => {
                        self.env.sleep(POLL_INTERVAL).await;
                    }
                    result => break result.map_err(rejection::from_remote_status)?,
                }
            };
            let members = members.peers().iter().chain(members.learners());
            Ok(checker.collect(members.collect::<Vec<_>>(), index, HASH_TIMEOUT).await)
        })
    }
}
