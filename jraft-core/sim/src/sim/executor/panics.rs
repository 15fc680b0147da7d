//! Panics of the code under test. It catches them itself, so they are written down first.

use std::cell::Cell;
use std::sync::Once;

use super::running;

/// What a state machine says that panics because it was told to.
pub const INJECTED_PANIC: &str = "told to panic";

thread_local! {
    /// The message of the first panic of the code under test.
    static PANIC: Cell<Option<String>> = const { Cell::new(None) };
}

/// What the first panic said since this was called last, and where it was.
pub fn take() -> Option<String> {
    PANIC.take()
}

/// From now on panics of the code under test are written down, in all threads.
pub fn install_hook() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if running().is_none() {
                return previous(panic);
            }
            if panic.payload_as_str() == Some(INJECTED_PANIC) {
                return;
            }
            let place = panic.location().map(ToString::to_string).unwrap_or_default();
            let text = panic.payload_as_str().unwrap_or("no text");
            let text = format!("{text} ({place})");
            let known = PANIC.take();
            PANIC.set(known.or(Some(text)));
        }));
    });
}
