//! TODO

pub(crate) mod change;
pub(crate) mod cluster_id;
pub(crate) mod data_loss;
pub(crate) mod divergence;
pub(crate) mod incarnation;
pub(crate) mod version;
