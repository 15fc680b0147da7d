//! The sender's side of forwarding. A command moves from the [`queue`] to the sender [`task`],
//! which sends it to the leader in a [`request`], and then to the [`tracker`] until it is applied.

pub(super) mod queue;
mod request;
mod stream;
pub(super) mod task;
pub(super) mod tracker;
