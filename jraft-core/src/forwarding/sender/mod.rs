//! The sender's side of forwarding: the [`task`] groups a member's commands into batches, numbers
//! them in a [`stream`], and sends each one to the leader as a [`request`].

mod request;
mod stream;
pub(super) mod task;
