//! A deterministic simulator. It runs whole groups of the real library on one thread, with virtual
//! time, network and disks, all derived from one seed.
//!
//! Start with [`plan`], which describes a run, and [`run`], which executes it in a [`world`].
//! `tests/sim/SIMULATOR.md` is the user guide.
//!
//! | Module | Contents |
//! | - | - |
//! | [`executor`], [`net`], [`storage`], [`rng`] | The simulated environment |
//! | [`workload`] | Clients and the state machine |
//! | [`fault`] | Fault injection |
//! | [`group`] | The members, the checks and the client history of one group |
//! | [`timeline`] | The events of a run, for people to read |
//! | [`app`] | Testing the state machine of an application |

pub mod app;
pub mod executor;
pub mod fault;
pub mod group;
pub mod net;
pub mod plan;
pub mod rng;
pub mod run;
pub mod storage;
pub mod timeline;
pub mod workload;
pub mod world;
