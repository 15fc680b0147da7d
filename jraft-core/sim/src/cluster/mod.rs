//! Runs a sharded application on a whole cluster.
//!
//! `world` has the processes, and `operator`, `lasting_faults`, `restore` and `disaster` the
//! episodes of a run. The checks that apply at all times are in `histories`, for Raft, and in
//! `observer`, `outages` and `disks`, for the cluster.

mod disaster;
mod disks;
pub(crate) mod histories;
mod lasting_faults;
mod observer;
mod operator;
mod outages;
mod restore;
mod simulation;
#[cfg(test)]
mod tests;
mod world;

pub use self::simulation::ClusterSim;
