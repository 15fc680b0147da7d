//! Forwarding groups, in which every member accepts commands and forwards them to the leader.
//!
//! Each command in the log is wrapped in an [`envelope`]. The envelope lets the *sender*, the
//! member that accepted the command, find that command in the log. It also identifies client
//! retries ([`dedup`]) and carries the group time, a timestamp on which all members
//! agree ([`time`]). The application's state machine sees only the command inside. Every
//! `App` and `StoredApp` runs in a forwarding group. SOFAJRaft has no equivalent.
//!
//! # The path of a command
//!
//! 1. A handle pushes the command onto the member's bounded FIFO queue ([`forward::queue`]).
//! 2. The member's [`forward::sender`] sends everything that is queued to the leader as one batch.
//!    It keeps several batches in flight. The leader's own commands take the same path, without the
//!    RPC.
//! 3. The [`forward::leader`] validates the batch and appends it as a whole. It responds once the
//!    batch is committed, which advances the sender's commit index.
//! 4. The sender's own state machine applies the command and produces the reply ([`apply`],
//!    [`forward::tracker`]).
//!
//! With a `StoredApp`, the leader first evaluates the commands of step 3, and appends their writes
//! and replies instead ([`stored`]). It may then append a batch in several parts.
//!
//! # Order and exactly-once forwarding
//!
//! A batch names the leader's term, the sender's *epoch*, and its position in that epoch. The
//! leader appends it only if the term is current, and the batch directly follows the previous one
//! or starts a later epoch. The log therefore holds a prefix of the commands of each epoch.
//!
//! After any failure the sender stops, and waits until each command in flight is rejected or until
//! it applies one of the following:
//!
//! - The command itself.
//! - An entry of a later term, or its own *fence*: an entry that starts a later epoch, which the
//!   sender requests if a response is lost. Either proves that the command will never commit.
//! - A snapshot, followed by such a proof. The snapshot may include the command, so the outcome is
//!   unknown unless the command has a request ID or session, which makes it safe to resend.
//!
//! The sender then starts a new epoch and resends the remaining commands before any newer ones.
//!
//! The simulator checks these guarantees as the invariants `call_order` and `at_most_once`. So do
//! the tests `commands_apply_once_and_in_call_order_despite_lost_requests_and_transfers` and
//! `only_idempotent_commands_are_resent_after_snapshot`.
#![cfg_attr(not(feature = "sim"), allow(unreachable_pub, reason = "the simulator exports these"))]

mod apply;
mod backoff;
mod dedup;
mod envelope;
mod forward;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod handle;
pub(crate) mod hash_check;
#[cfg(feature = "sim")]
mod interceptor;
mod library_state;
mod load_limit;
mod member;
mod metadata;
mod payload;
mod proposal;
#[cfg(any(test, feature = "sim"))]
mod raw;
mod read;
mod remote_wait;
mod requirements;
mod result;
pub(crate) mod sql;
#[cfg(feature = "sim")]
mod standalone;
mod start;
mod stored;
#[cfg(test)]
pub(crate) mod tests;
mod time;
mod versions;
mod wake_timer;
pub(crate) mod watch;
pub(crate) mod wire;

pub(crate) use self::backoff::Backoff;
pub(crate) use self::dedup::owner::Owner;
pub(crate) use self::dedup::request_id::RandomIds;
pub use self::dedup::request_id::RequestId;
#[cfg(feature = "wal")]
pub(crate) use self::dedup::request_table::{Fingerprint, MAX_REPLY_LEN, fingerprint};
pub(crate) use self::envelope::{RequestKey, SessionCall, header as envelope_header};
pub use self::handle::RawHandle;
#[cfg(feature = "sim")]
pub use self::interceptor::{ClientInterceptor, ProposalCallback};
#[cfg(feature = "wal")]
pub(crate) use self::library_state::catch_panic;
pub(crate) use self::load_limit::{Completed, LoadLimit};
pub(crate) use self::member::AppInfo;
#[cfg(feature = "wal")]
pub(crate) use self::metadata::{app_version_of, initial_library_state, versions_in};
pub use self::payload::{Payload, decode_payload};
pub(crate) use self::proposal::ReplyFuture;
#[cfg(feature = "sim")]
pub use self::raw::RawProposal;
pub(crate) use self::remote_wait::RemoteWait;
pub(crate) use self::requirements::{CommandRequirements, MARKS_SINCE, MarkUse, Requirements};
pub(crate) use self::result::{AppliedReply, CommandResult, FAILURE_PREFIX};
#[cfg(feature = "sim")]
pub use self::standalone::{apply_standalone, state_hash};
#[cfg(feature = "sim")]
pub use self::stored::entry::{time_in, writes_in};
pub(crate) use self::wake_timer::WakeTimer;
