//! Records panics of the code under test. This needs a panic hook, because the library catches its
//! own panics before they reach the simulator.

use std::cell::Cell;
use std::sync::Once;

use super::current_process;

/// The message of a state machine panic that the simulator injects on purpose. Such a panic does
/// not fail the run.
pub const INJECTED_PANIC: &str = "injected panic";

thread_local! {
    /// The message of the first panic of the code under test.
    static PANIC: Cell<Option<String>> = const { Cell::new(None) };
}

/// Returns the message and location of the first panic since the last call.
pub fn take() -> Option<String> {
    PANIC.take()
}

/// Runs `call` without recording the panics that it catches.
pub fn ignore<T>(call: impl FnOnce() -> T) -> T {
    let earlier = PANIC.take();
    let result = call();
    PANIC.set(earlier);
    result
}

/// Installs the process-wide panic hook, once.
pub fn install_hook() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if current_process().is_none() {
                previous_hook(panic);
                return;
            }
            if panic.payload_as_str() == Some(INJECTED_PANIC) {
                return;
            }
            let location = panic.location().map(ToString::to_string).unwrap_or_default();
            let message = panic.payload_as_str().unwrap_or("no message");
            let message = format!("{message} ({location})");
            let first_message = PANIC.take();
            PANIC.set(first_message.or(Some(message)));
        }));
    });
}
