//! Fault injection. `inject` executes the actions of a plan (the description of a run's options and
//! faults), and the other modules implement the more complex faults. `armed` has the faults that
//! take effect only when a node reaches a trigger, such as a disk operation or one of the crash
//! points listed in `points`.

pub mod armed;
pub(crate) mod corruption;
pub(crate) mod database;
pub mod disconnect;
pub(crate) mod foreign_group;
pub(crate) mod inject;
pub(crate) mod membership;
mod old_directory;
pub mod points;
pub(crate) mod stale_backup;
pub(crate) mod transfer;
