//! A deterministic simulator: whole groups of the real library in one thread, with virtual time, network and disks, from
//! one seed.

pub mod app;
pub mod causes;
pub mod executor;
pub mod fault;
pub mod net;
pub mod observer;
pub mod plan;
pub mod rng;
pub mod run;
pub mod script;
pub mod storage;
pub mod trace;
pub mod workload;
pub mod world;
