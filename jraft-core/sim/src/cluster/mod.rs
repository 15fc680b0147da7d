//! Runs a sharded application on a whole cluster.
//!
//! `world` has the processes, `operator` the episodes that make up a run, and `observer` the checks
//! that apply at all times.

mod disaster;
mod observer;
mod operator;
mod simulation;
#[cfg(test)]
mod tests;
mod world;

pub use self::simulation::ClusterSim;
