//! Synchronization primitives and the work queue.
//!
//! All locks in this crate are imported from here, which `tests/tidy/layering.rs` enforces. The
//! implementation depends on the features:
//!
//! - By default, the locks are those of `parking_lot`.
//! - With `sim` (module `strict`), a lock that would block during a simulation panics instead.
//! - With `shuttle` (module `model_checked`), the test controls how threads are scheduled.

#[cfg(feature = "shuttle")]
mod model_checked;
#[cfg(all(feature = "sim", not(feature = "shuttle")))]
mod strict;
#[cfg(test)]
#[cfg(feature = "shuttle")]
pub(crate) mod tests;
mod work_queue;

#[cfg(feature = "shuttle")]
pub(crate) use model_checked::{Condvar, Mutex, MutexGuard, Notify, RwLock, atomic, thread};
#[cfg(not(feature = "shuttle"))]
pub(crate) use parking_lot::MutexGuard;
#[cfg(not(any(feature = "sim", feature = "shuttle")))]
pub(crate) use parking_lot::{Condvar, Mutex, RwLock};
#[cfg(not(feature = "shuttle"))]
pub(crate) use std::sync::atomic;
#[cfg(not(feature = "shuttle"))]
pub(crate) use std::thread;
#[cfg(all(feature = "sim", not(feature = "shuttle")))]
pub(crate) use strict::{Condvar, Mutex, RwLock};
#[cfg(not(feature = "shuttle"))]
pub(crate) use tokio::sync::Notify;

pub(crate) use work_queue::WorkQueue;

/// Returns the message of a panic payload.
pub(crate) fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    if let Some(text) = panic.downcast_ref::<&str>() {
        (*text).to_owned()
    } else if let Some(text) = panic.downcast_ref::<String>() {
        text.clone()
    } else {
        "panic with a non-string payload".to_owned()
    }
}
