//! Forwarding groups, in which every member accepts commands and forwards them to the leader.
//!
//! Each command in the log is wrapped in an [`envelope`]. The envelope lets the *sender*, the
//! member that accepted the command, find that command in the log ([`tracker`], [`fences`]). It
//! also identifies client retries ([`dedup`]) and carries the group time, a timestamp on which all
//! members agree ([`clock`]). The application's state machine sees only the command inside. Every
//! [`App`](crate::App) runs in a forwarding group. SOFAJRaft has no equivalent.
//!
//! # Exactly-once forwarding
//!
//! A forwarded request contains the leader's term and the sender's *epoch*, and the leader appends
//! the request only if both are current. The sender starts a new epoch with a *fence*, a log entry
//! that invalidates the sender's earlier requests. If the response to a request is lost, the sender
//! waits until it applies one of the following:
//!
//! - The command itself. Applying it produces the reply.
//! - An entry of a later term, or the sender's own fence. Either proves that the command will never
//!   commit, so the sender retries it.
//! - A snapshot. The sender cannot determine whether the snapshot includes the command, so the
//!   outcome is unknown unless the leader's response still arrives.

mod clock;
mod command_result;
mod dedup;
mod envelope;
mod fences;
mod forward;
#[cfg(fuzzing)]
pub(crate) mod fuzz;
mod handle;
pub(crate) mod hash_check;
#[cfg(feature = "sim")]
mod interceptor;
mod machine;
mod member;
mod metadata;
mod proposal;
mod read;
mod request_id;
#[cfg(feature = "sim")]
mod standalone;
mod start;
#[cfg(test)]
#[cfg(feature = "app")]
pub(crate) mod tests;
mod tracker;
mod versions;
#[cfg(feature = "app")]
mod watch;

#[cfg(feature = "app")]
pub(crate) use self::command_result::AppliedReply;
#[cfg(feature = "app")]
pub(crate) use self::envelope::proposal_header as envelope_header;
pub use self::handle::RawHandle;
#[cfg(feature = "sim")]
pub use self::interceptor::{ClientInterceptor, ProposalCallback};
#[cfg(feature = "app")]
pub(crate) use self::member::AppInfo;
pub use self::proposal::RawProposal;
#[cfg(feature = "app")]
pub(crate) use self::proposal::ReplyFuture;
pub use self::request_id::{ParseRequestIdError, RequestId};
#[cfg(feature = "sim")]
pub use self::standalone::{apply_standalone, state_hash};
