//! Concurrency tests of the state machine worker. They use `shuttle` to explore thread schedules.

mod threads;
