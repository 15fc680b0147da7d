//! Waits for a future without an async runtime.

/// Runs a future to completion, blocking the current thread.
///
/// It works for every future of this library, except those for signals and for the application's
/// own port, which need tokio. Do not call it on the event loop, in a state machine, or in an async
/// task.
pub fn block_on<F: Future>(future: F) -> F::Output {
    pollster::block_on(future)
}
