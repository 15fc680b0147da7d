//! TODO

pub(crate) mod cluster_version;
pub(crate) mod data_loss;
pub(crate) mod group_clock;
pub(crate) mod incarnations;
pub(crate) mod peer_reports;
