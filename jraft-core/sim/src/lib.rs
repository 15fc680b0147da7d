//! Tests the state machine of your application in simulated groups: members die, restart from snapshots, are cut off, and lose their leader, while
//! clients send commands. Each run is the real library in one thread, with simulated time, network and disks. So a failure can be repeated exactly.
//!
//! ```toml
//! [dev-dependencies]
//! jraft-sim = { path = "../jraft-rs/jraft-core/sim" }
//!
//! [profile.dev.package."*"]
//! opt-level = 1       # tests run eight times as fast
//! ```
//!
//! Say how the state begins, and which commands clients send. That is a test:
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
//!     type Cmd = Order;
//!     type Out = bool;
//!
//!     fn apply(&mut self, order: Order) -> bool {
//!         match order {
//!             Order::Bring(what, count) => *self.0.entry(what).or_default() += count,
//!             Order::Take(what, count) => match self.0.get_mut(&what) {
//!                 Some(there) if *there >= count => *there -= count,
//!                 _ => return false,
//!             },
//!         }
//!         true
//!     }
//! }
//!
//! // #[test]
//! fn stock_holds_under_faults() {
//!     Sim::new(Stock::default, |rng| {
//!         let what = rng.choose(&["tea", "rice"]).to_owned();
//!         let count = rng.within(1, 9);
//!         if rng.chance(500) { Order::Bring(what, count) } else { Order::Take(what, count) }
//!     })
//!     .always("nothing is endless", |stock| stock.0.values().all(|count| *count < 1_000_000))
//! #   .seeds(1..2)
//!     .run();
//! }
//! # stock_holds_under_faults();
//! ```
//!
//! [`Sim::client`] runs code of your service instead: what it does for a request, and how it repeats what failed.
//!
//! [`check_old_commands`] tests a new version of your program: does it do the same with old commands?
//!
//! # What it checks
//!
//! | what is wrong | an example |
//! | ------------- | ---------- |
//! | The state machine asks for the clock, for random numbers or for environment variables. | `SystemTime::now()` in `apply` |
//! | Two members have applied the same commands, and differ in state or answer. | the order of a `HashMap` |
//! | A member differs after a restart, or after a snapshot of its leader. | a field with `#[serde(skip)]` that counts |
//! | The state machine panics or fails. | an index that is too large |
//! | A rule of yours does not hold: [`Sim::always`]. | an account below zero |
//! | Code of a client panics ([`Sim::client`]). | a payment that is repeated without an id, and counts twice |
//! | A command is lost or counts twice, or a read is too old. | a bug of this library |
//!
//! The last row stands for all rules that the library itself is tested with: `tests/sim/INVARIANTS.md` in its repository.
//!
//! # When it fails
//!
//! The test prints the broken rule, who led, which faults there were, and a *plan*. The plan repeats the failure, without everything that does not matter for it. In
//! `target/jraft-sim` the test leaves the plan, and a page for your browser: a column for each member, with each command and what it returned.
//!
//! | variable | what it does |
//! | -------- | ------------ |
//! | `JRAFT_SIM_PLAN=target/jraft-sim/my_test.plan` | runs this plan again |
//! | `JRAFT_SIM_SEEDS=1..5000` | runs more seeds, for example at night. Each seed is another group with other faults |
//!
//! To keep a failure as a test, copy its plan, and give it to [`Sim::plan`].
//!
//! # What it does not do
//!
//! Your server and your files are not simulated, only the state machine, and code that uses nothing but an `AppHandle`. The clock, random numbers and environment variables are noticed on Linux only. Nobody notices
//! if `apply` asks for something else of its machine, such as its name, its files or the number of its processors: all simulated members have the same.

#[doc(hidden)]
pub mod checks;
mod failure;
mod guests;
mod old_commands;
mod page;
mod settings;
#[doc(hidden)]
pub mod sim;
mod simulation;
mod story;
#[doc(hidden)]
pub mod value;

pub use old_commands::check_old_commands;
pub use settings::Plan;
pub use sim::rng::SimRng;
pub use simulation::Sim;
