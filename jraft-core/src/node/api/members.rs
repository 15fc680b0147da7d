//! Who belongs to the group, and changing that: the part of `Node` that administrators use.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::{Configuration, ConfigurationChange, PeerId, RaftError, Status};
use tokio::sync::oneshot;

use super::handle::Node;
use crate::closure::{Rejection, NODE_SHUT_DOWN};
use crate::raft::state::effect::{ChangeError, ChangeResponder};
use crate::raft::state::event::Event;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;
use super::admin_error::AdminError;

/// How often it looks whether a change can begin.
const SETTLE_POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Node {
    /// The members that are in force, or only those that have answered this leader lately.
    ///
    /// # Errors
    /// This node does not lead.
    pub fn list_members(&self, only_alive: bool) -> Result<Configuration, Rejection> {
        let now = self.inner().env.clock.now();
        let members = self.inner().peek(|state| state.list_members(only_alive, now));
        members.map_err(|reason| self.refusal(&reason))
    }

    /// Changes the members, and resolves with the new ones when that is committed. Leaders only.
    ///
    /// New voters get the log first, and count when they have caught up. The group goes on meanwhile. One change at a time.
    ///
    /// # Errors
    /// Refused: the members stay as they are. Unknown: this node leads no longer; the next leader finishes what is in its log.
    pub async fn change_members(
        &self,
        change: ConfigurationChange,
    ) -> Result<Configuration, AdminError> {
        self.check_running()?;
        self.wait_until_settled().await;
        let (sender, receiver) = oneshot::channel();
        self.inner().inbox.offer(Event::ChangeMembers(change, ChangeResponder(sender)));
        match receiver.await {
            Ok(Ok(conf)) => Ok(conf),
            Ok(Err(ChangeError::Rejected(reason))) => Err(AdminError::Rejected(self.refusal(&reason))),
            Ok(Err(ChangeError::Unknown(reason))) => {
                Err(AdminError::Unknown { status: reason.status() })
            }
            Err(_) => {
                let status = Status::new(RaftError::ESHUTDOWN, NODE_SHUT_DOWN);
                Err(AdminError::Unknown { status })
            }
        }
    }

    /// A leader changes no members before its first entry is committed. Callers who have just moved the leadership need not know that.
    async fn wait_until_settled(&self) {
        if !self.inner().peek(NodeState::is_conf_settling) {
            return;
        }
        let node = Arc::clone(self.inner());
        let timeout = Duration::from_millis(node.options.election_timeout_ms);
        let settled = self.inner().wait_on_loop(async move {
            let deadline = node.env.clock.now() + timeout;
            while node.env.clock.now() < deadline && node.peek(NodeState::is_conf_settling) {
                node.env.sleep(SETTLE_POLL_INTERVAL).await;
            }
            Ok(())
        });
        // If it does not settle, or the node ends, the change is refused with a reason.
        drop(settled.await);
    }

    /// Adds a voter. See [`Self::change_members`].
    ///
    /// # Errors
    /// As there.
    pub async fn add_peer(&self, peer: PeerId) -> Result<Configuration, AdminError> {
        self.change_members(ConfigurationChange::add_peers([peer])).await
    }

    /// Removes a voter. A leader that removes itself hands over. See [`Self::change_members`].
    ///
    /// # Errors
    /// As there.
    pub async fn remove_peer(&self, peer: PeerId) -> Result<Configuration, AdminError> {
        self.change_members(ConfigurationChange::remove_peers([peer])).await
    }

    /// Makes these the voters; the learners stay. See [`Self::change_members`].
    ///
    /// # Errors
    /// As there.
    pub async fn change_peers(&self, peers: Vec<PeerId>) -> Result<Configuration, AdminError> {
        self.change_members(ConfigurationChange::set_peers(peers)).await
    }

    /// Gives up a change whose new voters do not catch up.
    ///
    /// # Errors
    /// This node does not lead, or the change is in the log already: then it takes its course.
    pub async fn cancel_change(&self) -> Result<(), AdminError> {
        self.check_running()?;
        self.inner().ask(Event::CancelChange).await.map_err(AdminError::after_submit)
    }

    /// Makes these the members without asking the others. **Only if most of the members are lost for ever.** What only they had is lost,
    /// though it was acknowledged. If some of them live on and elect a leader, there are two groups.
    ///
    /// # Errors
    /// The group has a living leader, which can change the members; or this node is not among them, or does not take part.
    pub async fn reset_peers(&self, conf: Configuration) -> Result<(), AdminError> {
        self.check_running()?;
        let conf = conf
            .validate_ports()
            .map_err(|reason| self.refusal(&Reason::InvalidChange(reason.to_string())))?;
        self.inner()
            .ask(|caller| Event::ResetPeers(conf, caller))
            .await
            .map_err(AdminError::after_submit)
    }

    fn refusal(&self, reason: &Reason) -> Rejection {
        self.inner().refusal(reason.status())
    }
}
