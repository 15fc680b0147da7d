//! `ClientInterceptor`: what a simulator puts between a client and its member.

use bytes::Bytes;
use jraft_spi::LogIndex;

use super::request_id::RequestId;
use crate::closure::Rejection;
use crate::node::ProposeError;

/// Tells a client what became of its command. If it is dropped, the outcome is *unknown*.
pub type ProposalCallback = Box<dyn FnOnce(Result<(Bytes, LogIndex), ProposeError>) + Send>;

/// Sees what a client does with its handle, and brings its commands to the member.
pub trait ClientInterceptor: Send + Sync {
    /// The client proposes a command, which needs this version of the application.
    fn propose(&self, id: Option<RequestId>, command: &[u8], version: u32, callback: ProposalCallback);

    /// The command of a client cannot be proposed: its encoding is wrong, or the client stands within the state machine.
    fn rejected(&self, reason: &Rejection);

    /// The client begins a linearizable read. What is returned is called when it sees the state.
    fn read(&self) -> Box<dyn FnOnce() + Send>;
}
