//! The typed API: an `App` replicates a serde value, and a `StoredApp` a database.
//!
//! Either runs as the state machine of a forwarding group, in which every member accepts commands
//! and forwards them to the leader. SOFAJRaft has no equivalent.

pub(crate) mod codec;
#[cfg(feature = "sim")]
mod standalone;

mod handle;
mod machine;
mod read;
mod start;
mod state;
mod state_digest;
#[cfg(feature = "wal")]
mod stored;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod variant;
mod views;
mod watch;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::codec::without_marks;
pub use self::handle::{AppHandle, AppProposal};
#[cfg(feature = "sim")]
pub use self::standalone::{
    StandaloneApp, command_error_in, decode_replicated, encode_command, required_version,
};
#[cfg(feature = "wal")]
pub use self::stored::{
    Backup, Call, CallKind, Interrupt, Recording, Store, Stored, StoredApp, StoredHandle, TestApp,
    TransactionOf, ViewOf,
};
#[cfg(feature = "wal")]
pub(crate) use self::stored::{backup::last_entry_without_members, database::parse_header};
use crate::command::{CommandRequirements, Requirements};
use crate::state_machine::{ApplyContext, GroupTime};

/// A replicated state machine whose state, commands and replies are serde types.
///
/// Only [`apply`](Self::apply) is required. Start a group with
/// [`start_app`](crate::RaftGroupBuilder::start_app).
///
/// ```
/// use std::collections::BTreeMap;
///
/// use jraft_core::App;
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct Stock(BTreeMap<String, u32>);
///
/// #[derive(Serialize, Deserialize)]
/// enum Order {
///     Restock(String, u32),
///     Take(String),
/// }
///
/// impl App for Stock {
///     type Command = Order;
///     type Reply = bool;
///
///     fn apply(&mut self, order: Order) -> bool {
///         match order {
///             Order::Restock(item, count) => *self.0.entry(item).or_default() += count,
///             Order::Take(item) => match self.0.get_mut(&item) {
///                 Some(count) if *count > 0 => *count -= 1,
///                 _ => return false,
///             },
///         }
///         true
///     }
/// }
/// ```
///
/// `apply` must be deterministic. It may depend only on `self` and `cmd`, not on clocks,
/// randomness, the environment or the iteration order of a hash map. Every replica, including
/// the leader, applies the command as *decoded* from the log, not the value that was proposed.
///
/// The state, commands and replies are encoded as MessagePack with field names. The state may be
/// nested up to 1,023 levels deep; `docs/develop/encoding.md` has all limits. A command or snapshot
/// with an unknown field is an error. Read `docs/develop/upgrades.md` before you change these types
/// or the behavior of `apply`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not implement `App`",
    note = "`start_app` replicates an `App`, whose state is in memory",
    note = "for a `StoredApp`, call `start_stored`; for a `StateMachine`, call `start`"
)]
pub trait App: Serialize + DeserializeOwned + Send + 'static {
    /// The command type.
    ///
    /// A command is rejected if `apply` would not receive it unchanged: if it is nested more than
    /// 128 levels deep, or if serde would decode it as another variant of an untagged enum.
    type Command: Serialize + DeserializeOwned + Send + 'static;
    /// The reply type.
    ///
    /// The proposer always receives the reply after a MessagePack round trip, even on the leader.
    /// That keeps values such as `Some(())` and `Some(None)`, but fields marked `#[serde(skip)]`
    /// get their defaults. A reply has the limits of a [command](Self::Command). If it would not
    /// arrive unchanged, the command is still applied and the proposer gets
    /// [`ReplyUnavailable`](crate::Error::ReplyUnavailable). A member encodes a reply only if it
    /// has to return it to the proposer, or store it for a retry of the request.
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// Applies a committed command and returns its reply.
    fn apply(&mut self, cmd: Self::Command) -> Self::Reply;

    /// Receives the current [group time](GroupTime) and log position. The group time is stored in
    /// the log, so it is the same on every member. Called before each command, and when the time
    /// returned by [`Self::wake_at`] is reached.
    ///
    /// Use this method to store the parts of the context that `apply` needs. Every member makes the
    /// same sequence of calls with the same arguments, so this method may modify the state.
    ///
    /// ```
    /// # use jraft_core::{App, GroupTime, ApplyContext};
    /// # use std::collections::BTreeMap;
    /// # use std::time::Duration;
    /// #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// struct Locks {
    ///     now: GroupTime,
    ///     expiries: BTreeMap<String, GroupTime>,
    /// }
    ///
    /// impl App for Locks {
    ///     type Command = String;
    ///     type Reply = bool;
    ///
    ///     fn apply(&mut self, name: String) -> bool {
    ///         let is_free = !self.expiries.contains_key(&name);
    ///         self.expiries.entry(name).or_insert(self.now + Duration::from_secs(10));
    ///         is_free
    ///     }
    ///
    ///     fn on_time(&mut self, context: &ApplyContext) {
    ///         self.now = context.time;
    ///         self.expiries.retain(|_, expiry| *expiry > context.time);
    ///     }
    ///
    ///     fn wake_at(&self) -> Option<GroupTime> {
    ///         self.expiries.values().min().copied()
    ///     }
    /// }
    /// ```
    fn on_time(&mut self, _context: &ApplyContext) {}

    /// Returns the next time at which the state must change without a command, such as the earliest
    /// expiry.
    ///
    /// Called after each batch of commands. The leader ensures that [`Self::on_time`] runs within
    /// about 100 ms after the returned time, even if the group is idle. Default: `None`.
    fn wake_at(&self) -> Option<GroupTime> {
        None
    }

    /// Called on the state that was loaded from a snapshot, including at startup. The argument is
    /// the state that it replaces.
    ///
    /// Implement it to move process-local fields, such as channels and caches, from the old state
    /// into `self`. It must not change any field that is serialized.
    fn on_restored(&mut self, _old: Self) {}

    /// Returns a cheap copy of the state, so that a snapshot can be encoded in the background. With
    /// the default, `None`, no commands are applied while a snapshot is being encoded.
    ///
    /// Later commands must not change the copy, so it must not share mutable data with `self`.
    fn fork(&self) -> Option<Self> {
        None
    }

    /// The application version of this binary, at least 1. Default: 1.
    ///
    /// Increase the version when you add a command or a field, or change the effect of a command.
    /// Return the new version from [`Self::required_version`] for each command that uses an
    /// addition. Until every member runs the new version, the group rejects such a command with an
    /// error that names a member that is not upgraded yet. See `docs/develop/upgrades.md`.
    const VERSION: u32 = 1;

    /// Returns the lowest [`VERSION`](Self::VERSION) that can apply the command. Default: 1.
    fn required_version(_cmd: &Self::Command) -> u32 {
        1
    }
}

/// An application that has an [`AppHandle`]: any [`App`], or `Stored<A>` for a `StoredApp`.
///
/// Use it as a bound in code that works with both. It cannot be implemented outside this crate.
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not implement `App`",
    note = "the handle of a `StoredApp` is `StoredHandle<{Self}>`, and its `Application` is \
            `Stored<{Self}>`"
)]
pub trait Application: CommandRequirements<<Self as Application>::Command> + 'static {
    /// The command type.
    type Command: Serialize + DeserializeOwned + Send + 'static;
    /// The reply type.
    type Reply: Serialize + DeserializeOwned + Send + 'static;
    /// What a read receives: the `App` itself, or a view of the database.
    type View: Send + 'static;

    /// Returns the application version of this binary.
    fn version() -> u32;
}

impl<A: App> Application for A {
    type Command = A::Command;
    type Reply = A::Reply;
    type View = Self;

    fn version() -> u32 {
        const { assert!(A::VERSION >= 1, "`App::VERSION` must be at least 1") };
        A::VERSION
    }
}

impl<A: App> CommandRequirements<A::Command> for A {
    fn requirements(command: &A::Command) -> Requirements {
        Requirements::version(A::required_version(command))
    }
}
