//! The calls with which members that have seeds create and join a group. The rules are in
//! [`jraft_consensus::membership::join`].

use jraft_consensus::Rejection;
use jraft_consensus::event::Event;
use jraft_consensus::membership::join::{JoinDecision, JoinRequest};
use jraft_consensus::node_state::NodeState;
use jraft_spi::{Configuration, HistoryId, PeerId, Status};
use serde::{Deserialize, Serialize};

use super::handle::Node;

/// The leader's final response to a [`JoinRequest`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum JoinResponse {
    Member,
    Removed,
}

impl Node {
    pub(crate) fn has_seeds(&self) -> bool {
        self.inner().with_state(NodeState::has_seeds)
    }

    pub(crate) fn join_request(&self) -> JoinRequest {
        let now = self.inner().env.clock.now();
        self.inner().with_state(|state| state.join_request(now))
    }

    pub(crate) fn is_without_group(&self) -> bool {
        self.inner().with_state(NodeState::is_without_group)
    }

    /// See [`NodeState::rejected_leaders`].
    pub(crate) fn rejected_leaders(&self) -> Vec<(PeerId, HistoryId)> {
        let now = self.inner().env.clock.now();
        self.inner().with_state(|state| {
            state.rejected_leaders(now).map(|(leader, history)| (leader.clone(), history)).collect()
        })
    }

    /// Returns the member beside which this node's directory has run as a copy, in any group.
    pub(crate) fn copy_of(&self) -> Option<PeerId> {
        let own = self.inner().with_state(|state| state.copy_of().cloned());
        own.or_else(|| self.inner().storage.log.copy_of.lock().clone())
    }

    /// Returns whether this node cannot serve until it has joined.
    pub(crate) fn is_waiting_to_join(&self) -> bool {
        self.inner().with_state(|state| state.join_problem().is_some())
    }

    /// Makes this node take part in the bootstrap of `members`, if it has the given `incarnation`.
    pub(crate) async fn serve_init(
        &self,
        members: Configuration,
        incarnation: u64,
    ) -> Result<(), Rejection> {
        self.check_running()?;
        let event = |responder| Event::Init { members, incarnation, responder };
        self.inner().request_from_driver(event).await
    }

    /// Makes the sender of `request` a member if necessary. Resolves once that has committed.
    pub(crate) async fn serve_join(&self, request: &JoinRequest) -> Result<JoinResponse, Status> {
        // A deposed leader would decide by an outdated configuration.
        self.read_index().await?;
        let node = self.inner();
        let now = node.env.clock.now();
        let decision = node.with_state(|state| state.decide_join(request, now).map_err(Box::new));
        match decision.map_err(|reason| reason.status())? {
            JoinDecision::Member => Ok(JoinResponse::Member),
            JoinDecision::Removed => Ok(JoinResponse::Removed),
            JoinDecision::Change(change) => {
                let caller = request.peer.to_string();
                self.record_command(caller, change.to_string(), /* step_down */ None);
                self.change_members(change).await?;
                Ok(JoinResponse::Member)
            }
        }
    }
}
