//! Concurrency tests that use the `shuttle` crate to explore thread schedules. `support` has the
//! helpers for all such tests, and `threads` tests `WorkQueue`.

pub(crate) mod support;
mod threads;
