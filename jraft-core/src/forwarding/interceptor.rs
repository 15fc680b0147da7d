//! The simulator's hook between a client and its member.

use bytes::Bytes;
use jraft_spi::LogIndex;

use super::request_id::RequestId;
use crate::closure::Rejection;
use crate::node::ProposeError;

/// Delivers the result of a command to the client. Dropping it makes the outcome unknown.
pub type ProposalCallback = Box<dyn FnOnce(Result<(Bytes, LogIndex), ProposeError>) + Send>;

/// Observes a client's calls on its handle and delivers its commands to the member.
pub trait ClientInterceptor: Send + Sync {
    /// Called when the client proposes a command that requires application version `version`.
    fn propose(
        &self,
        id: Option<RequestId>,
        command: &[u8],
        version: u32,
        callback: ProposalCallback,
    );

    /// Called when a command is rejected before it is sent: it cannot be encoded, or was proposed
    /// from within the state machine.
    fn rejected(&self, reason: &Rejection);

    /// Called when a linearizable read starts. The returned callback runs when the read observes
    /// the state.
    fn read(&self) -> Box<dyn FnOnce() + Send>;
}
