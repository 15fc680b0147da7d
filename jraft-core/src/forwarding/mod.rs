//! Forwarding groups, in which every member accepts commands and forwards them to the leader.
//!
//! Each log entry has an [`envelope`]. It lets the sender find its command in the log ([`tracker`],
//! [`fences`]), identifies client retries ([`dedup`]) and carries the group time ([`clock`]). The
//! application's state machine sees only the command inside. An [`App`](crate::App) is such a state
//! machine. SOFAJRaft has no equivalent.
//!
//! # Exactly-once forwarding
//!
//! A forwarded request names the leader's term and the sender's *epoch*, and the leader appends the
//! request only if both are current. The sender starts a new epoch with a *fence*, a log entry that
//! invalidates its earlier requests. If the response is lost, the sender watches its own applied
//! log for one of:
//!
//! - the command, which yields the reply;
//! - an entry of a later term, or the sender's own fence, which proves that the command will never
//!   commit, so it is retried;
//! - a snapshot, which may include the command, so only the leader's response can give the result.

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
pub(crate) use self::command_result::AppliedReply;
#[cfg(feature = "app")]
pub(crate) use self::envelope::header as envelope_header;
pub use self::handle::RawHandle;
#[cfg(feature = "sim")]
pub use self::interceptor::{ClientInterceptor, ProposalCallback};
#[cfg(feature = "app")]
pub(crate) use self::member::AppInfo;
#[cfg(feature = "app")]
pub(crate) use self::proposal::Delivery;
pub use self::proposal::RawProposal;
pub use self::request_id::{ParseRequestIdError, RequestId};
#[cfg(feature = "sim")]
pub use self::standalone::{apply_standalone, state_hash};
