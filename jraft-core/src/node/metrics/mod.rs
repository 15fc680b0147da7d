//! A node's metrics, which correspond to SOFAJRaft's `NodeMetrics`, and its flight recorder, which
//! keeps recent protocol events.

mod activity;
pub(crate) mod calls;
pub(crate) mod leader_change;
pub(crate) mod load_sample;
pub(crate) mod load_sampler;
pub(crate) mod node_metrics;
pub(crate) mod recorder;
pub(crate) mod records;
pub(crate) mod sum;
