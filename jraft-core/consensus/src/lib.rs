//! The Raft protocol of jraft, as a deterministic state machine that performs no I/O.
//!
//! Read this crate to learn how jraft elects a leader and replicates a log. To use jraft, depend on
//! `jraft-core`, which runs this state machine with a disk, a network and timers. This crate has no
//! stable API of its own, except for the types at its root, which `jraft-core` re-exports.
//!
//! # How it runs
//!
//! [`NodeState`](node_state::NodeState) is the whole Raft state of one node. Its input is an
//! [`Event`](event::Event): a request, a response, a timeout or a completed disk write. Its output
//! is a list of [`Effect`](effect::Effect)s: send this message, persist these entries, apply up to
//! that index. The same state, event and time always produce the same effects.
//!
//! ```text
//!                  Event, and the current time
//!     node driver ----------------------------> NodeState::handle_event
//!    (jraft-core) <----------------------------       (this crate)
//!         |                  Effects
//!         v
//!   disk, network, timers, state machine: each reports back with another Event
//! ```
//!
//! The *node driver* in `jraft-core` works in *steps*. In each step it takes the node's lock,
//! passes in all queued events and proposals, releases the lock, and executes the effects. It
//! calls the state through [`admission`], an extension that may delay proposals.
//!
//! A *handler* is a method of `NodeState` that processes one kind of event. A handler never waits:
//! if it needs the disk or a peer, it emits an effect, and another handler continues when the
//! result arrives. Handling an event cannot fail either, because a rejection is an effect too.
//!
//! Handlers assert what they assume and what they establish, and invariants are checked after every
//! event, in release builds too. A violation stops the node, but not the process, and the driver
//! discards the effects that it has not executed yet. An assertion is therefore only for a bug of
//! this node. A handler checks what a peer has sent, and rejects it.
//!
//! # Reading order
//!
//! Each module starts with an explanation of its part of the protocol, and a folder's module lists
//! its files. Most handlers are private, so read them in the source, or build this documentation
//! with `cargo doc -p jraft-consensus --document-private-items`. Section numbers refer to Diego
//! Ongaro's thesis, *Consensus: Bridging Theory and Practice*.
//!
//! ## 1. The state machine
//!
//! 1. [`node_state`] defines the state, and the operations that all handlers share.
//! 2. [`event`] and [`effect`] list the inputs and the outputs.
//! 3. [`dispatch`] routes each event to its handler. Use it as the index of this crate.
//!
//! ## 2. The core of Raft
//!
//! 1. [`election`] elects a leader (3.4), with a pre-vote (9.6), and transfers leadership (3.10).
//!    Read `campaign.rs` for the candidate, `vote.rs` for the voter, and `become_leader.rs` for the
//!    winner.
//! 2. [`role`] has the transition back to follower, and those at startup, failure and shutdown.
//! 3. [`log`] holds the recent entries in memory, and tracks which of them are durable.
//! 4. [`leadership`] has the state that only a leader keeps.
//! 5. [`replication`] copies entries to the followers and commits them (3.5, 3.6), and persists
//!    the term, the vote and the log before the node responds (3.8). Follow one entry through
//!    `propose.rs`, `sender.rs`, `append.rs` and `responses.rs` to the commit rule in
//!    `ballot_box.rs`.
//! 6. [`membership`] changes the set of voters, by joint consensus (4.3).
//! 7. [`snapshot`] compacts the log, and sends snapshots to followers that lag (5.1). It also
//!    supports state in a database (5.2).
//! 8. [`read`] serves linearizable reads without a log entry (6.4), optionally with leases (6.4.1).
//!
//! ## 3. Extensions
//!
//! These go beyond the thesis, and the core can be understood without them. In the files of the
//! core, Raft's handlers come first. Each extension is a single call in a handler, and is defined
//! further down or in its own module.
//!
//! - [`election`] also has SOFAJRaft's election priorities, and an early campaign after the
//!   leader's process has exited.
//! - [`admission`] decides which commands the leader appends, and when. In a *forwarding group*,
//!   members forward their commands to the leader, and admission keeps them in order. It also
//!   queues commands that the leader must evaluate first, and pauses commands for a backup. It is a
//!   caller of `NodeState`, and no other module depends on it.
//! - [`health`] handles full and stalled disks, and state machines that have *halted* because they
//!   cannot apply an entry. It also decides whether a member is ready, and keeps the node within
//!   its shares of the memory and the log of its process.
//! - [`recovery`] keeps a member that has lost its data from breaking Raft's guarantees, and
//!   detects members of another history. The handlers of the core use two of its IDs: an
//!   *incarnation* identifies a member's data, and a *history ID* the history of a group. They are
//!   in the field `data` of the state.
//! - [`peer_reports`] adds application versions and a shared clock to heartbeats and votes. They
//!   are in the field `shared`.
//!
//! The remaining modules contain plain data. [`setup`] has the settings that the protocol derives
//! from the options, and [`completion`] the callbacks of proposals and reads. [`reason`] and
//! [`log_event`] describe rejections and log lines, and [`ids`] pairs effects with the events that
//! complete them.
//!
//! # Tests
//!
//! The tests in `src/tests` run whole groups of `NodeState`s, with a network, disks and a clock
//! that the test controls. After every event, `tests/invariants.rs` checks Raft's safety
//! properties. The modules name the tests of their other rules, relative to that folder.
//! `tests/replay` compares the nodes with a model of the protocol, which is checked exhaustively.

#![warn(missing_debug_implementations)]

pub mod admission;
mod call_metrics;
pub mod completion;
pub mod dispatch;
pub mod effect;
pub mod election;
pub mod event;
pub mod health;
pub mod ids;
#[cfg(feature = "sim")]
pub mod inspect;
pub mod leadership;
pub mod log;
pub mod log_event;
pub mod membership;
pub mod node_state;
mod node_status;
mod outcome;
pub mod peer_reports;
pub mod read;
pub mod reason;
pub mod recovery;
mod rejection;
pub mod replication;
mod report;
pub mod role;
pub mod setup;
pub mod snapshot;
#[cfg(test)]
mod tests;

// `jraft-core` re-exports these types, so they are a stable API. Keep their methods to those that
// applications need, and write what only the node needs as a function in another module.
pub use call_metrics::{CallKind, CallMetrics, SlowCall};
pub use node_status::{Halted, LeaderChange, NodeStatus, Role, SnapshotProgress};
pub use outcome::{Committed, Outcome, Reply};
pub use rejection::Rejection;
pub use report::{
    Check, ElectionMetrics, LogMetrics, NodeMetrics, NodeReport, PeerReport, ProposalMetrics,
    ReadMetrics, ReplicationState, TransferKind, TransferReport,
};
