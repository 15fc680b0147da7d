//! A typed client for programs that are not members of a group.
//!
//! Declare the commands and queries of a group in an [`Api`], in a crate that the client and the
//! server share. Each member calls [`serve`](crate::RaftGroupService::serve), and a program then
//! calls the group through a [`Client`].
//!
//! ```
//! use jraft_core::client::{Api, Client};
//! use jraft_core::{App, RaftGroupService, Runtime, block_on, memory::Network};
//!
//! struct CounterApi;
//!
//! impl Api for CounterApi {
//!     type Command = i64;
//!     type Reply = i64;
//!     type Query = ();
//!     type Answer = i64;
//! }
//! # #[derive(Default, serde::Serialize, serde::Deserialize)]
//! # struct Counter(i64);
//! # impl App for Counter {
//! #     type Command = i64;
//! #     type Reply = i64;
//! #     fn apply(&mut self, add: i64) -> i64 { self.0 += add; self.0 }
//! # }
//! # block_on(async {
//! # let runtime = Runtime::builder().in_memory(&Network::new()).build()?;
//! # let builder = RaftGroupService::builder("counter", "a:1").initial_conf("a:1");
//! # let builder = builder.runtime(&runtime).in_memory();
//!
//! // On each member:
//! let service = builder.start_app(Counter::default()).await?;
//! service.serve::<CounterApi>(|_identity, _request| true, |counter, ()| counter.0)?;
//!
//! // In another program. Use `Client::new` for members that communicate over TCP.
//! let client = Client::new(&runtime, "a:1")?;
//! let counter = client.group::<CounterApi>("counter")?;
//! assert_eq!(counter.propose(5).await?, 5);
//! assert_eq!(counter.query(()).await?, 5);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # }).unwrap();
//! ```
//!
//! The client finds the leader, follows membership changes, and sends concurrent calls in batches.
//! If its runtime has a member of the group that is ready, it calls that member without an RPC.
//! After a failure it retries on another member, and the group applies the command only once
//! (sessions, Raft thesis 6.3). The client never reads its wall clock.
//! `docs/develop/clients.md` covers errors, limits and access control.

// The simulator checks that a command is applied only once (the invariant `at_most_once`). These
// tests in `jraft-core/tests/client` check the other guarantees above:
//
// - `finds_leader_and_follows_leader_changes`
// - `busy_client_survives_replacement_of_all_members`
// - `concurrent_calls_are_batched`
// - `client_calls_member_in_own_runtime_without_rpc_until_it_stops`
// - `client_does_not_depend_on_its_wall_clock`

mod api;
mod call;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod handle;
mod load;
mod local;
mod protocol;
mod queries;
mod queued_requests;
mod results;
pub(crate) mod route;
mod sender;
mod server;
mod tickets;
mod timeout;

pub use self::api::{Api, Request};
pub use self::handle::{Client, GroupClient};
