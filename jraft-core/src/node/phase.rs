//! Start and shutdown state of a node.

use std::sync::Arc;

use jraft_spi::env::MonoTime;
use tokio::sync::oneshot;

use crate::sync::Mutex;
use crate::sync::atomic::{AtomicBool, AtomicU64};
use crate::sync::thread::ThreadId;

/// Lifecycle flags shared between threads.
#[derive(Default)]
pub(super) struct Lifecycle {
    /// Whether the node driver, the task that handles the node's events, has been started.
    pub(super) driver_started: AtomicBool,
    /// Whether `prepare_shutdown` has run, which may save a final snapshot and transfer leadership.
    /// That method holds this lock for its whole duration.
    pub(super) is_shutdown_prepared: tokio::sync::Mutex<bool>,
    /// The task that completes the pending commands of a forwarding group before a shutdown.
    pub(super) drain_subscriber: Mutex<Option<oneshot::Sender<oneshot::Sender<()>>>>,
    pub(super) is_stopping: AtomicBool,
    /// Monotonic time in nanoseconds after which no more entries are applied. 0 until shutdown.
    pub(super) shutdown_deadline_nanos: AtomicU64,
    /// The threads of the node's event loop and FSM worker. Code on these threads must not make a
    /// blocking call to the node, because that would deadlock.
    pub(super) loop_and_fsm_threads: Arc<Mutex<Vec<ThreadId>>>,
    /// The name of the state machine method that the FSM worker is running, and when the call
    /// started.
    pub(super) running_fsm_call: Mutex<Option<(&'static str, MonoTime)>>,
}
