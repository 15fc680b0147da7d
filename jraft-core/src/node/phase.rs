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
    /// The thread of the node's event loop. A blocking call to the node would deadlock there.
    pub(super) loop_thread: Mutex<Option<ThreadId>>,
    /// The thread on which the FSM worker is running right now, which must not block either.
    pub(super) fsm_thread: Arc<Mutex<Option<ThreadId>>>,
    /// The name of the state machine method that the FSM worker is running, and when the call
    /// started.
    pub(super) running_fsm_call: Mutex<Option<(&'static str, MonoTime)>>,
}
