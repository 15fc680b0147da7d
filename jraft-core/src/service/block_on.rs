//! Waits for a future without an async runtime.

/// Runs a future to completion, blocking the current thread.
///
/// This is sufficient for every future of this library, because none depends on the caller's
/// executor. Do not call it on the event loop, in a state machine, or in an async task.
pub fn block_on<F: Future>(future: F) -> F::Output {
    pollster::block_on(future)
}
