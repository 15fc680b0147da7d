//! Shuttle tests of the FSM worker.

mod threads;
