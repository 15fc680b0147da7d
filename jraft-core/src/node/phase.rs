//! `Life`: how far a node is on its way from open to closed.

use std::sync::Arc;

use jraft_spi::env::MonoTime;

use crate::sync::Mutex;
use crate::sync::atomic::{AtomicBool, AtomicU64};
use crate::sync::thread::ThreadId;

/// See the [module](self).
#[derive(Default)]
pub(super) struct Life {
    /// Whether the turn runs, or has run.
    pub(super) has_turn: AtomicBool,
    /// Whether this node has handed over what it can, before it shuts down. Held meanwhile.
    pub(super) handed_over: tokio::sync::Mutex<bool>,
    pub(super) stopping: AtomicBool,
    /// A node that shuts down applies nothing after this time, in nanoseconds of its clock; 0 before that.
    pub(super) applies_until: AtomicU64,
    pub(super) own_threads: Arc<Mutex<Vec<ThreadId>>>,
    /// The method of the application in which the lane of the state machine is, and since when.
    pub(super) call: Mutex<Option<(&'static str, MonoTime)>>,
}
