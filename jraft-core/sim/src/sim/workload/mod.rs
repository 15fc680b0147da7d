//! The workload: simulated clients, the state machine that they use, and the history of their
//! operations.

pub mod client;
pub mod command;
pub(crate) mod forwarding;
pub mod history;
pub mod machine;
pub mod requests;
