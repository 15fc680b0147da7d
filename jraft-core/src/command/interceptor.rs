//! A hook through which the simulator intercepts a client's proposals and reads. A client makes
//! these calls on a member's *handle*, which forwards proposals to the leader.

use bytes::Bytes;
use jraft_consensus::Rejection;
use jraft_spi::LogIndex;

use super::dedup::request_id::RequestId;
use crate::error::Error;

/// Delivers the result of a command to the client: the reply and the index of the command's log
/// entry, or an error. If the callback is dropped without being called, the client receives an
/// unknown outcome.
pub type ProposalCallback = Box<dyn FnOnce(Result<(Bytes, LogIndex), Error>) + Send>;

/// Observes the calls that a client makes on a member's handle. Proposed commands reach the member
/// only if the interceptor passes them on.
pub trait ClientInterceptor: Send + Sync {
    /// Called when the client proposes a command that requires application version `version`.
    fn propose(
        &self,
        id: Option<RequestId>,
        command: &[u8],
        version: u32,
        callback: ProposalCallback,
    );

    /// Called when a command is rejected before it is sent, because it cannot be encoded or was
    /// proposed from within the state machine.
    fn rejected(&self, reason: &Rejection);

    /// Called when a linearizable read starts. The returned callback runs when the read observes
    /// the state.
    fn read(&self) -> Box<dyn FnOnce() + Send>;
}
