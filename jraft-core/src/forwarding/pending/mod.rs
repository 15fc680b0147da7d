//! A member's commands that have no result yet. A command waits in the [`queue`] until the sender
//! task takes it, and in the [`tracker`] from when it is sent until it is applied.

pub(super) mod queue;
pub(super) mod tracker;
