//! Group membership: configurations, configuration entries and membership changes.
//!
//! Corresponds to SOFAJRaft's `conf` package.

mod change;
mod cluster_id;
mod configuration;
mod entry;
mod error;

pub use change::ConfigurationChange;
pub use cluster_id::ClusterId;
pub use configuration::Configuration;
pub use entry::ConfigurationEntry;
pub use error::ConfigurationError;
