//! Group membership: configurations, configuration entries and membership changes.
//!
//! Corresponds to SOFAJRaft's `conf` package.

mod change;
mod configuration;
mod entry;
mod error;
mod history_id;

pub use change::ConfigurationChange;
pub use configuration::Configuration;
pub use entry::ConfigurationEntry;
pub use error::ConfigurationError;
pub use history_id::HistoryId;
