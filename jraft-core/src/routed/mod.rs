//! Routed groups: every member takes commands, and brings them to the leader.
//!
//! Their commands are in an envelope ([`envelope`]), which tells the members what became of a command ([`fates`]), which request of a client it
//! answers ([`remembered`]), and what time it is ([`clock`]). The state machine sees what is in the envelope only. An [`App`](crate::App) is
//! such a state machine.

#[cfg(feature = "sim")]
mod alone;
mod clock;
mod comparing;
mod digests;
mod endings;
mod envelope;
#[cfg(feature = "sim")]
mod escort;
#[cfg(test)]
#[cfg(feature = "app")]
mod fate_tests;
mod fates;
mod fences;
mod forward;
mod handle;
mod machine;
mod proposal;
mod remembered;
mod request_id;
mod routing;
mod start;
#[cfg(test)]
#[cfg(feature = "app")]
pub(crate) mod tests;
mod versions;

#[cfg(feature = "sim")]
pub use self::alone::{apply_alone, state_alone};
#[cfg(feature = "app")]
pub(crate) use self::endings::Answer;
#[cfg(feature = "app")]
pub(crate) use self::envelope::begin;
#[cfg(feature = "sim")]
pub use self::escort::{Escort, Tell};
#[cfg(feature = "app")]
pub(crate) use self::forward::{FIRST_PAUSE, LONGEST_PAUSE};
pub use self::handle::MachineHandle;
#[cfg(feature = "app")]
pub(crate) use self::proposal::Delivery;
pub use self::proposal::MachineProposal;
pub use self::request_id::{ParseRequestIdError, RequestId};
#[cfg(feature = "app")]
pub(crate) use self::routing::Program;
