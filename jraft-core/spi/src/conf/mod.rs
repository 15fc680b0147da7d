//! The members of a group: configurations, the entries of the log that hold them, and the history of both.

mod change;
mod cluster_id;
mod configuration;
mod entry;
mod manager;

pub use change::ConfigurationChange;
pub use cluster_id::ClusterId;
pub use configuration::Configuration;
pub use entry::ConfigurationEntry;
pub use manager::ConfigurationManager;
