//! Fault injection. `inject.rs` executes the actions of a plan; the other files implement the more
//! involved faults.

pub mod armed;
pub(crate) mod corruption;
pub mod disconnect;
pub(crate) mod foreign_group;
pub(crate) mod inject;
pub(crate) mod membership;
pub mod points;
pub(crate) mod stale_backup;
pub(crate) mod transfer;
