//! A specification of jraft's protocol, and an exhaustive check of its guarantees.
//!
//! jraft extends Raft with incarnations, readmission, history IDs and forced configurations. No
//! paper proves these, so this crate describes them as a state machine that is small enough to
//! visit every state within given [`Bounds`]. The tests of `jraft-consensus` replay the model's
//! traces on the real code, which shows whether the two agree. `docs/concepts/testing.md` has the
//! results.
//!
//! # What jraft adds to Raft
//!
//! - An *incarnation* identifies the data of a member, and changes when the member loses any. A
//!   configuration records one for each voter, and only the votes and acknowledgements of that
//!   incarnation count.
//! - A *readmission* is the configuration change that records another incarnation. It needs a
//!   majority of the other voters.
//! - A *forced configuration* is one that an operator sets without a quorum. Like a bootstrap, it
//!   begins a new *history*, whose first leader needs the votes of all voters.
//! - A *history ID* identifies a history. A member rejects the requests of another one, unless that
//!   continues its own log.
//!
//! `docs/concepts/data-loss.md` explains these for users.
//!
//! # Reading order
//!
//! 1. `actions` has one function per step, which names the handler of `jraft-consensus` that it
//!    models. Start with `election.rs` and `replication.rs`, which follow figure 2 of the paper.
//! 2. `guarantees.rs` says what must hold in every state, and the exceptions.
//! 3. `state.rs`, `member.rs` and `log.rs` define the state, and the rules for history IDs.
//! 4. `search.rs` runs the search, and `tests.rs` lists the bounds that are checked.
//!
//! # What the model leaves out
//!
//! The model allows more than the code does, so the guarantees do not rest on what it omits: there
//! is no time, no pre-vote and no catching up before a change.
//!
//! There are no message queues either. Whatever a leader has appended can reach any member at any
//! later time, even after that leader has failed. A vote or an acknowledgement stays available
//! until its recipient counts it, even after its sender has lost its disk. This covers messages
//! that are lost, late, reordered or duplicated. Only a vote request ends with its campaign: a vote
//! for it could no longer count, and its term can still arrive, with `StepDown`.
//!
//! A step persists its changes at once. The simulator checks crashes during a write.

mod actions;
mod guarantees;
mod log;
mod member;
mod search;
mod state;
mod symmetry;
#[cfg(test)]
mod tests;

pub use actions::{Action, Kind};
pub use guarantees::{Exception, Guarantee};
pub use log::{
    Address, Addresses, Conf, Entry, HistoryId, Incarnation, Incarnations, Index, Log, LogId,
    MAX_INCARNATION, Payload, Term,
};
pub use member::{Candidacy, Directory, Member, Role};
pub use search::{Bounds, Counterexample, Report};
pub use state::{Group, Leadership, LeadershipId, State};
