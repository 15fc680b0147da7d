//! Applies a retried command only once.
//!
//! The `request_table` recognizes a [`RequestId`](crate::RequestId), which can outlive its client.
//! The `sessions` recognize the calls of a remote client, at any rate. Both are replicated state,
//! and `budget` limits their memory.

pub(crate) mod budget;
pub(crate) mod owner;
pub(crate) mod request_id;
pub(crate) mod request_table;
pub(crate) mod sessions;
pub(crate) mod sorted_deque;
mod stored_reply;
