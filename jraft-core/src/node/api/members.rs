//! The methods of `Node` that list and change the members of the group.

use std::sync::Arc;
use std::time::Duration;

use jraft_consensus::Rejection;
use jraft_consensus::effect::{ChangeError, ChangeResponder};
use jraft_consensus::event::Event;
use jraft_consensus::node_state::NodeState;
use jraft_consensus::reason::Reason;
use jraft_spi::env::BoxFuture;
use jraft_spi::{Configuration, ConfigurationChange, PeerId, RaftError, Status};
use tokio::sync::oneshot;

use super::handle::Node;
use crate::error::Error;
use crate::rejection::NODE_SHUT_DOWN;

/// How often a membership change checks whether it can start; see `wait_until_conf_committed`.
const CONF_COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Node {
    /// Returns the voters and learners, as far as this node knows them.
    ///
    /// A follower learns of a change when it receives the entry, so its result can be outdated.
    /// During a change, the result is the new configuration, which may not be committed yet. It is
    /// empty until a node that waits to be added has received a configuration.
    #[doc(alias("listPeers", "listLearners"))]
    pub fn members(&self) -> Configuration {
        self.status().conf
    }

    /// Returns this leader, and the voters and learners that have responded to it recently.
    ///
    /// # Errors
    /// Returns [`Rejection::NotLeader`] or [`Rejection::NotMember`] if this node is not the leader.
    #[doc(alias("listAlivePeers", "listAliveLearners"))]
    pub fn alive_members(&self) -> Result<Configuration, Rejection> {
        self.list_members(/* only_alive */ true)
    }

    pub(crate) fn list_members(&self, only_alive: bool) -> Result<Configuration, Rejection> {
        let now = self.inner().env.clock.now();
        let members =
            self.inner().with_state(|state| state.list_members(only_alive, now).map_err(Box::new));
        members.map_err(|reason| self.rejection(&reason))
    }

    /// Changes the membership, and returns the new configuration once it is committed.
    ///
    /// Call this on the leader. New voters first receive and apply the log, and only then count
    /// towards the quorum. The group keeps serving meanwhile. Only one change can run at a time.
    ///
    /// # Examples
    /// ```
    /// # use jraft_core::{Node, PeerId, members::ConfigurationChange};
    /// # async fn example(node: &Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let learner: PeerId = "node4.example:8081".parse()?;
    /// let conf = node.change_members(ConfigurationChange::add_learners([learner])).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`Error::Rejected`] if the change was not made, because this node is not the leader,
    ///   another change is in progress, the change is invalid, or a new voter did not catch up. The
    ///   change is also rejected if no quorum of the new voters accepts entries, if a new voter's
    ///   state machine halts, or if only halted voters would remain. The error includes the reason.
    /// - [`Error::Unknown`] if this node lost leadership or shut down. The next leader
    ///   completes the change if its log contains the change.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a change that has started. Use
    /// [`cancel_change`](Self::cancel_change) for that.
    #[doc(alias("addLearners", "removeLearners", "resetLearners"))]
    pub async fn change_members(
        &self,
        change: ConfigurationChange,
    ) -> Result<Configuration, Error> {
        self.change_members_boxed(change).await
    }

    #[inline(never)]
    fn change_members_boxed(
        &self,
        change: ConfigurationChange,
    ) -> BoxFuture<'_, Result<Configuration, Error>> {
        Box::pin(async move {
            self.check_running()?;
            self.wait_until_conf_committed().await;
            let (sender, receiver) = oneshot::channel();
            self.inner().inbox.send(Event::ChangeMembers(change, ChangeResponder(sender)));
            match receiver.await {
                Ok(Ok(conf)) => Ok(conf),
                Ok(Err(ChangeError::Rejected(reason))) => {
                    Err(Error::Rejected(self.rejection(&reason)))
                }
                Ok(Err(ChangeError::Unknown(reason))) => Err(Error::Unknown(reason.status())),
                Err(_) => {
                    let status = Status::new(RaftError::ESHUTDOWN, NODE_SHUT_DOWN);
                    Err(Error::Unknown(status))
                }
            }
        })
    }

    /// Waits up to one election timeout until this leader's first entry and the entry of the
    /// previous change are committed. Before that, for example right after a leadership transfer,
    /// the leader would reject a membership change.
    async fn wait_until_conf_committed(&self) {
        if !self.inner().with_state(NodeState::is_waiting_for_conf_commit) {
            return;
        }
        let node = Arc::clone(self.inner());
        let timeout = node.election_timeout();
        let wait = self.inner().run_on_event_loop(async move {
            let deadline = node.env.clock.now() + timeout;
            while node.env.clock.now() < deadline
                && node.with_state(NodeState::is_waiting_for_conf_commit)
            {
                node.env.sleep(CONF_COMMIT_POLL_INTERVAL).await;
            }
            Ok(())
        });
        // Ignore the result: after a timeout or a shutdown, the membership change that follows
        // fails with a more specific error.
        drop(wait.await);
    }

    /// Adds a voter with [`change_members`](Self::change_members), and returns the new
    /// configuration.
    ///
    /// # Examples
    /// ```
    /// # async fn example(node: &jraft_core::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let conf = node.add_peer("node4.example:8081".parse()?).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if the change was not made, for example on a follower.
    /// Returns [`Error::Unknown`] if leadership was lost; the change may still commit.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a change that has started.
    pub async fn add_peer(&self, peer: PeerId) -> Result<Configuration, Error> {
        self.change_members(ConfigurationChange::add_peers([peer])).await
    }

    /// Removes a voter with [`change_members`](Self::change_members), and returns the new
    /// configuration. A leader that removes itself transfers its leadership.
    ///
    /// # Examples
    /// ```
    /// # async fn example(node: &jraft_core::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let conf = node.remove_peer("node1.example:8081".parse()?).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if the change was not made, for example on a follower.
    /// Returns [`Error::Unknown`] if leadership was lost; the change may still commit.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a change that has started.
    pub async fn remove_peer(&self, peer: PeerId) -> Result<Configuration, Error> {
        self.change_members(ConfigurationChange::remove_peers([peer])).await
    }

    /// Replaces the voters with [`change_members`](Self::change_members), and returns the new
    /// configuration. The learners are kept.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if the change was not made, for example on a follower.
    /// Returns [`Error::Unknown`] if leadership was lost; the change may still commit.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a change that has started.
    pub async fn change_peers(&self, peers: Vec<PeerId>) -> Result<Configuration, Error> {
        self.change_members(ConfigurationChange::set_peers(peers)).await
    }

    /// Cancels a membership change that is still waiting for new voters to catch up.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if this node is not the leader, or the change is already in
    /// the log. Returns [`Error::Unknown`] if the node shuts down during the call.
    ///
    /// # Cancel safety
    /// The request is submitted on the first poll. Dropping the future does not withdraw it.
    pub async fn cancel_change(&self) -> Result<(), Error> {
        self.check_running()?;
        self.inner()
            .request_from_driver(Event::CancelChange)
            .await
            .map_err(Error::from_submitted_request)
    }

    /// Forces a new configuration on this node, without consensus.
    ///
    /// **Use this only after permanent quorum loss.** Acknowledged writes are lost if they were
    /// stored only on the failed members. If those members come back and elect a leader, the result
    /// is a split brain.
    ///
    /// # Examples
    /// ```
    /// # async fn example(survivor: &jraft_core::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// survivor.reset_peers("node1.example:8081".parse()?).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`Error::Rejected`] if the group has a live leader (use
    ///   [`change_members`](Self::change_members) instead), `conf` is invalid or does not contain
    ///   this node, or the node has failed.
    /// - [`Error::Unknown`] if the node shuts down during the call.
    ///
    /// # Cancel safety
    /// The request is submitted on the first poll. Dropping the future does not withdraw it.
    pub async fn reset_peers(&self, conf: Configuration) -> Result<(), Error> {
        self.check_running()?;
        let conf = conf
            .validate_ports()
            .map_err(|reason| self.rejection(&Reason::InvalidChange(reason.to_string())))?;
        self.inner()
            .request_from_driver(|responder| Event::ResetPeers(conf, responder))
            .await
            .map_err(Error::from_submitted_request)
    }

    fn rejection(&self, reason: &Reason) -> Rejection {
        self.inner().rejection_for(reason)
    }
}
