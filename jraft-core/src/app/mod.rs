//! `App`: a replicated value of one serde type. Routing and encoding come with it.

mod codec;
#[cfg(feature = "sim")]
mod standalone;

mod handle;
mod machine;
mod read;
mod shape;
mod start;
mod state;
#[cfg(test)]
pub(crate) mod tests;
mod watch;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::handle::{AppHandle, AppProposal};
#[cfg(feature = "sim")]
pub use self::standalone::{StandaloneApp, encode_command};
use crate::fsm::{ApplyContext, GroupTime};

/// A replicated application in one method.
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
///     Bring(String, u32),
///     Take(String),
/// }
///
/// impl App for Stock {
///     type Cmd = Order;
///     type Out = bool;
///
///     fn apply(&mut self, order: Order) -> bool {
///         match order {
///             Order::Bring(what, count) => *self.0.entry(what).or_default() += count,
///             Order::Take(what) => match self.0.get_mut(&what) {
///                 Some(count) if *count > 0 => *count -= 1,
///                 _ => return false,
///             },
///         }
///         true
///     }
/// }
/// ```
///
/// Deterministic: only `self` and `cmd` count; no clock, randomness, environment, hash order. Every replica, the leader
/// too, applies the *decoded* command. Commands and replies are MessagePack with field names: a field with
/// `#[serde(default)]` may be added in a rolling upgrade.
pub trait App: Serialize + DeserializeOwned + Send + 'static {
    /// What is proposed. Up to 128 lists and maps within each other.
    type Cmd: Serialize + DeserializeOwned + Send + 'static;
    /// What the proposer gets back: what MessagePack keeps of it, and the same on every member. The leader's own proposers
    /// get the decoded reply, too, so that `Some(())` and `Some(None)` become `None` and skipped fields their defaults
    /// wherever one asks. A reply without an encoding, or one that cannot be read back, leaves the proposer with
    /// [`InvalidReply`](crate::ProposeError::InvalidReply), although the command is applied. It is encoded only where somebody waits for it.
    type Out: Serialize + DeserializeOwned + Send + 'static;

    /// Applies a committed command.
    fn apply(&mut self, cmd: Self::Cmd) -> Self::Out;

    /// Called before each command, and when the time of [`Self::wake_at`] has come: keep here what `apply` wants to know of the time or of its place
    /// in the log. It is the same on every member, so it may change the state:
    ///
    /// ```
    /// # use jraft_core::{App, GroupTime, ApplyContext};
    /// # use std::collections::BTreeMap;
    /// # use std::time::Duration;
    /// #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// struct Locks {
    ///     now: GroupTime,
    ///     until: BTreeMap<String, GroupTime>,
    /// }
    ///
    /// impl App for Locks {
    ///     type Cmd = String;
    ///     type Out = bool;
    ///
    ///     fn apply(&mut self, name: String) -> bool {
    ///         let is_free = !self.until.contains_key(&name);
    ///         self.until.entry(name).or_insert(self.now + Duration::from_secs(10));
    ///         is_free
    ///     }
    ///
    ///     fn on_time(&mut self, now: &ApplyContext) {
    ///         self.now = now.time;
    ///         self.until.retain(|_, until| *until > now.time);
    ///     }
    ///
    ///     fn wake_at(&self) -> Option<GroupTime> {
    ///         self.until.values().min().copied()
    ///     }
    /// }
    /// ```
    fn on_time(&mut self, _now: &ApplyContext) {}

    /// When the state changes by itself next: something in it ends. Asked after each batch of commands. The leader sees to it that
    /// [`Self::on_time`] is called then, some 100 ms later at most, also if nobody sends a command.
    fn wake_at(&self) -> Option<GroupTime> {
        None
    }

    /// A snapshot has replaced the state `old`, also when the node starts. Take over from it what belongs to the process and not to the state:
    /// channels, caches.
    fn on_restored(&mut self, _old: Self) {}

    /// A cheap copy of the state, if there is one. Then commands do not wait while a snapshot is encoded.
    fn fork(&self) -> Option<Self> {
        None
    }

    /// The version of this program. Raise it when you add a command, and say so in [`Self::required_version`]: until every member runs that version, the group
    /// refuses the new command, and names the member that is to be upgraded.
    const VERSION: u32 = 1;

    /// The version that a member needs to apply this command.
    fn required_version(_cmd: &Self::Cmd) -> u32 {
        1
    }
}
