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
//! | [`observer`], [`trace`] | Passing events to the checks, the timeline and external tools |
//! | [`app`] | Testing the state machine of an application |
//! | [`script`] | Scenarios written step by step |
//! | [`causes`] | Testing the diagnosis of leader changes |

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
