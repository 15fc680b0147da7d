//! Deterministic simulation testing for your application's state machine.
//!
//! While clients send commands, members crash, restart from snapshots, get partitioned and elect
//! new leaders. Each run executes the real library on one thread with simulated time, network and
//! disks, so every failure can be reproduced exactly.
//!
//! ```toml
//! [dev-dependencies]
//! jraft-sim = { path = "../jraft-rs/jraft-core/sim" }
//!
//! [profile.dev.package."*"]
//! opt-level = 1       # tests run eight times as fast
//! ```
//!
//! A test supplies the initial state and a command generator:
//!
//! ```
//! use std::collections::BTreeMap;
//!
//! use jraft_core::App;
//! use jraft_sim::Sim;
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize)]
//! struct Stock(BTreeMap<String, u64>);
//!
//! #[derive(serde::Serialize, serde::Deserialize)]
//! enum Order {
//!     Bring(String, u64),
//!     Take(String, u64),
//! }
//!
//! impl App for Stock {
//!     type Command = Order;
//!     type Reply = bool;
//!
//!     fn apply(&mut self, order: Order) -> bool {
//!         match order {
//!             Order::Bring(item, count) => *self.0.entry(item).or_default() += count,
//!             Order::Take(item, count) => match self.0.get_mut(&item) {
//!                 Some(stock) if *stock >= count => *stock -= count,
//!                 _ => return false,
//!             },
//!         }
//!         true
//!     }
//! }
//!
//! // #[test]
//! fn stock_is_bounded_under_faults() {
//!     Sim::new(Stock::default, |rng| {
//!         let item = rng.choose(&["tea", "rice"]).to_owned();
//!         let count = rng.within(1, 9);
//!         // `chance` takes a probability per mille, so 500 is one half.
//!         if rng.chance(500) { Order::Bring(item, count) } else { Order::Take(item, count) }
//!     })
//!     .always("stock is bounded", |stock| stock.0.values().all(|count| *count < 1_000_000))
//! #   .seeds(1..2)
//!     .run();
//! }
//! # stock_is_bounded_under_faults();
//! ```
//!
//! [`Sim::client`] runs your own client code instead, such as request handlers and retry loops.
//!
//! [`Sim::stored`] runs a `StoredApp` on its real database. Only the leader runs its code, so that
//! code may be nondeterministic, fail and panic.
//!
//! [`ClusterSim`] runs a sharded application on a whole cluster.
//!
//! [`Sim::machine`] runs a `StateMachine`.
//!
//! [`Sim::upgrade`] runs a rolling upgrade between two versions of your application.
//! [`check_old_commands`] needs only the new version: it tests that recorded commands still have
//! the same effect.
//!
//! # What it checks
//!
//! | Problem | Example |
//! | ------- | ------- |
//! | The state machine reads the clock, entropy or the environment. | `SystemTime::now()` |
//! | Members diverge in state or replies after the same commands. | `HashMap` iteration order |
//! | A member diverges after loading a snapshot. | a `#[serde(skip)]` field that affects results |
//! | The state machine panics or fails. | an index out of bounds |
//! | An invariant given to [`Sim::always`] is violated. | a negative balance |
//! | Two versions disagree ([`Sim::upgrade`]). | a new field without a new `App::VERSION` |
//! | Members replay the same writes differently ([`Sim::stored`]). | a SQL function with state |
//! | Client code panics ([`Sim::client`]). | a payment retried without an ID is applied twice |
//! | A command is lost or duplicated, or a read is stale. | a bug in jraft |
//!
//! The last row summarizes the invariants that jraft itself is tested against. They are listed in
//! `tests/sim/INVARIANTS.md` in the jraft repository.
//!
//! # When a test fails
//!
//! The test prints the violation, the leader changes and faults before it, and a *plan*: a
//! minimized description of the run that reproduces the failure. It also writes the plan and an
//! HTML timeline to `target/jraft-sim`. The timeline has a column per member and shows each command
//! with its reply.
//!
//! | Variable | Effect |
//! | -------- | ------ |
//! | `JRAFT_SIM_PLAN=target/jraft-sim/my_test.plan` | Replays this plan. |
//! | `JRAFT_SIM_SEEDS=1..5000` | Runs these seeds, each with a different group and faults. |
//!
//! To keep a failure as a regression test, pass a copy of its plan to [`Sim::plan`].
//!
//! # Limitations
//!
//! The simulation covers the state machine, and client code that depends only on an `AppHandle`. It
//! does not cover your server, or files that your code opens itself. Access to the clock, entropy
//! and environment variables is detected on Linux only. If `apply` depends on other properties of
//! the host, such as its name, files or CPU count, this goes undetected, because all simulated
//! members share one host.

// The API for applications.
mod adapters;
mod cluster;
#[cfg(test)]
mod divergence;
mod failure;
mod file;
#[cfg(test)]
mod life_cycle;
mod old_commands;
mod page;
mod rng;
mod rows;
mod settings;
mod simulation;
mod stored;

// The simulator itself. It runs whole groups of the real library on one thread, with virtual time,
// network and disks, all derived from one seed. `tests/sim/SIMULATOR.md` is its guide. These
// modules are public for jraft's own test programs, and are not a stable API.
//
// Start with `plan`, which describes a run, and `run`, which executes it in a `world`.
//
// - `executor`, `net` and `storage` are the simulated environment.
// - `process` builds the runtime of a process in that environment.
// - `workload` has the clients and the state machine, and `app` runs an application's instead.
// - `fault` injects the faults, and `checks` verifies the invariants.
// - `group` has the members, the checks and the client history of one group.
// - `timeline` presents the events of a run for people to read.
#[doc(hidden)]
pub mod app;
#[doc(hidden)]
pub mod checks;
#[doc(hidden)]
pub mod executor;
#[doc(hidden)]
pub mod fault;
#[doc(hidden)]
pub mod group;
#[doc(hidden)]
pub mod net;
#[doc(hidden)]
pub mod plan;
mod process;
#[doc(hidden)]
pub mod run;
#[doc(hidden)]
pub mod storage;
#[doc(hidden)]
pub mod timeline;
#[doc(hidden)]
pub mod value;
#[doc(hidden)]
pub mod workload;
#[doc(hidden)]
pub mod world;

pub use cluster::ClusterSim;
pub use old_commands::check_old_commands;
pub use rng::SimRng;
#[doc(hidden)]
pub use rng::{Digest, KeyedRng};
pub use settings::Plan;
pub use simulation::Sim;
