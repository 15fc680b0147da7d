//! A node's metrics and flight recorder. The metrics correspond to SOFAJRaft's `NodeMetrics`.

pub(crate) mod leader_change;
pub(crate) mod load_sample;
pub(crate) mod load_sampler;
pub(crate) mod node_metrics;
pub(crate) mod recorder;
pub(crate) mod records;
