//! Routed groups: every member takes commands, and brings them to the leader.
//!
//! Their commands are in an envelope ([`envelope`]), which tells the members what became of a command ([`fates`]), which request of a client it
//! answers ([`remembered`]), and what time it is ([`clock`]). The state machine sees what is in the envelope only. An [`App`](crate::App) is
//! such a state machine.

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
pub(crate) use self::envelope::begin;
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
