//! Runs a sharded application on a whole cluster.
//!
//! `world` has the processes, and `operator`, `restore` and `disaster` the episodes of a run. The
//! checks that apply at all times are in `histories`, for Raft, and in `observer`, for the cluster.

mod disaster;
mod histories;
mod observer;
mod operator;
mod restore;
mod simulation;
#[cfg(test)]
mod tests;
mod world;

pub use self::simulation::ClusterSim;
