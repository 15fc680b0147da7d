//! Schedules of threads, chosen by a test: the kit of all such tests, and those of the queue of a lane.

pub(crate) mod support;
mod threads;
