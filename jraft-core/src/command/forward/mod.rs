//! Forwards a member's commands to the leader.
//!
//! A command waits in the [`queue`] until the [`sender`] takes it. The sender groups commands into
//! a [`batch`], numbers it in a [`stream`], and sends it as a [`request`]. The [`leader`] validates
//! the batch, and turns it into log entries. The [`tracker`] holds a command until it is applied.

pub(crate) mod batch;
pub(crate) mod leader;
pub(crate) mod queue;
pub(crate) mod request;
pub(crate) mod sender;
pub(crate) mod stream;
pub(crate) mod tracker;
