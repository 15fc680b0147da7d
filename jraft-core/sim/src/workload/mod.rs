//! The workload: simulated clients, the state machine that they use, and the history of their
//! operations.

pub mod client;
pub mod command;
pub(crate) mod forwarding;
pub mod history;
pub(crate) mod hostile;
pub(crate) mod id_abuse;
pub mod machine;
pub(crate) mod pipeline;
pub(crate) mod remote;
pub mod requests;
pub mod state;
pub(crate) mod steady;
pub(crate) mod watcher;
