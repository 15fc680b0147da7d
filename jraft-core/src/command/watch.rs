//! Watches: waits for a condition on the state machine of one member.
//!
//! A watch starts with a read barrier, so it never sees a state that is older than its start. It
//! has no deadline. To avoid waiting forever, it fails when its member can no longer keep up with
//! the committed log. The member's status does not show that reliably: a lagging member still
//! receives heartbeats, and an isolated learner keeps its leader. The member therefore repeats the
//! read barrier while it has watches.
//!
//! The tests `watch_on_restarted_member_waits_for_replay` and
//! `watch_fails_on_isolated_learner_and_on_lagging_member` check these two guarantees.

use jraft_consensus::Rejection;
use jraft_spi::{LogIndex, RaftError, Status};

use super::handle::RawHandle;
use crate::worker::fsm::waiters::{Limit, Monitor};

impl RawHandle {
    /// Calls `check` on the FSM worker until it returns `Some` or an error: first after a read
    /// barrier, and then whenever the applied index has advanced.
    pub(crate) async fn watch_state<T: Send + 'static>(
        &self,
        mut check: impl FnMut() -> Result<Option<T>, Status> + Send + 'static,
    ) -> Result<T, Rejection> {
        let shared = self.node().inner();
        let mut index = self.confirm_up_to_date().await?;
        self.wait_for_schema().await?;
        // The index is applied, but the FSM worker may be blocked in another call.
        let mut limit = shared.read_limit();
        loop {
            let node = self.node().clone();
            let query = move || Ok((check()?, check, node.applied()));
            let wait = shared.query_when_applied(index, limit, query);
            if wait.needs_monitor && matches!(limit, Limit::WhileUpToDate) {
                shared.env.spawn_on_loop("watch monitor", self.clone().monitor_watches());
            }
            let (value, returned_check, applied) = wait.result().await?;
            if let Some(value) = value {
                return Ok(value);
            }

            check = returned_check;
            index = applied.next();
            limit = Limit::WhileUpToDate;
        }
    }

    /// Repeats the read barrier once per election timeout, and fails all watches if it fails. One
    /// task serves all watches of a member, so more watches do not cause more reads.
    async fn monitor_watches(self) {
        let shared = self.node().inner();
        loop {
            shared.env.sleep(shared.election_timeout()).await;
            if shared.fsm.waiters.stop_monitor_if_idle(Monitor::Watches) {
                return;
            }
            if let Err(error) = self.confirm_up_to_date().await {
                shared.fsm.waiters.fail_watches(error.status());
            }
        }
    }

    /// Runs a [read barrier](Self::read_index). Every error that was retried until the timeout is
    /// returned as [`Rejection::Timeout`], so that a caller can distinguish it from final errors.
    pub(crate) async fn confirm_up_to_date(&self) -> Result<LogIndex, Rejection> {
        self.read_index().await.map_err(|error| {
            super::read::final_error(self.node(), &error).unwrap_or_else(|| {
                let message = format!("{} cannot follow the log: {error}", self.node().id());
                Rejection::Timeout(Status::new(RaftError::ETIMEDOUT, message))
            })
        })
    }
}
