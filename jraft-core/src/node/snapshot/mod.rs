//! The parts of snapshots that wait: slots, transfers to peers, backups, and the serving of files.

pub(crate) mod export;
pub(crate) mod file_service;
pub(crate) mod progress;
pub(crate) mod served;
pub(crate) mod slots;
pub(crate) mod transfer;
