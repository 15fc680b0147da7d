//! TODO

pub(crate) mod applied_hashes;
pub(crate) mod disk_watchdog;
pub(crate) mod fsm_watchdog;
pub(crate) mod halt;
pub(crate) mod log_hash_check;
pub(crate) mod peer_health;
