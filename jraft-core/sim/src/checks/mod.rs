//! The invariant checks, one module per invariant or related group. `tests/sim/INVARIANTS.md` lists
//! them.
//!
//! The checks inspect a node after each poll of one of its tasks and whenever it sends a message.
//!
//! Where a fault makes a check allow what it otherwise forbids, a comment with "Guarantee:" quotes
//! the statement of the book that permits this. It is in `docs/concepts/guarantees.md`, at the foot
//! of the page about its topic, or on the page that the comment names.

pub mod acceptance;
pub mod append_only;
pub mod bounds;
pub mod changes;
pub mod commit_rule;
pub mod completeness;
pub mod confs;
pub mod corruption;
pub mod coverage;
pub mod database;
pub mod disk_log;
pub mod election_safety;
pub mod evaluation;
pub mod facts;
pub mod failure;
pub mod fresh_leader;
pub mod group_time;
pub mod installs;
pub mod learners;
pub mod linear;
pub mod log_matching;
pub mod machine_safety;
pub mod membership;
pub mod new_term;
pub mod order;
pub mod pre_votes;
pub mod progress;
pub mod record;
pub mod recovery;
pub mod replication;
pub mod snapshots;
#[cfg(test)]
mod support;
pub mod time_rate;
pub mod transfer;
pub mod truncation;
pub mod votes;
pub mod write_order;

use jraft_core::members::ConfigurationEntry;
use jraft_core::sim::NodeView;
use jraft_core::storage::LogEntry;
use jraft_core::{Configuration, GroupTime, LogId, LogIndex, Term};
use jraft_spi::message::{RaftRequest, RaftResponse};

use self::coverage::CoverageTracker;
use self::disk_log::Fingerprint;
use self::facts::Facts;

/// An event that the simulator reports to the checks. While they examine it, the [`Facts`] (their
/// shared knowledge about the group) still describe the state before the event.
pub enum Observation<'a> {
    /// A member starts, in a new process or in a running one.
    Started {
        /// The node.
        node: usize,
    },
    /// A member has shut down, or its process has crashed.
    Exited {
        /// The node.
        node: usize,
    },
    /// The disk of a stopped node was replaced with an empty one, an earlier one or a backup.
    Wiped {
        /// The node.
        node: usize,
    },
    /// A file of a stopped node is about to be corrupted.
    Corrupted {
        /// The node.
        node: usize,
    },
    /// The database of a stopped node was emptied, or replaced with a stale copy.
    DatabaseReplaced {
        /// The node.
        node: usize,
    },
    /// A node that streams its snapshots has captured its state.
    Captures {
        /// The node.
        node: usize,
        /// A hash of that state.
        state_hash: u64,
    },
    /// A node's database has persisted everything that its new checkpoint covers.
    PersistsDatabase {
        /// The node.
        node: usize,
    },
    /// A node has emptied its database, to import that of a streamed snapshot.
    DiscardsDatabase {
        /// The node.
        node: usize,
    },
    /// A node has opened its database.
    OpensDatabase {
        /// The node.
        node: usize,
        /// The last entry that the database holds.
        last: LogId,
    },
    /// The database of a node commits a transaction.
    Stores {
        /// The node.
        node: usize,
        /// The last entry that the database then holds.
        last: LogId,
    },
    /// A node has opened or published a snapshot.
    HasSnapshot {
        /// The node.
        node: usize,
        /// The last included index.
        last: LogIndex,
        /// Whether it is a checkpoint, which lacks the application's files.
        is_checkpoint: bool,
    },
    /// A node has published a snapshot from its leader. Unlike `Publishes`, this does not depend on
    /// reading the snapshot back, which an injected disk fault can prevent.
    ReceivesSnapshot {
        /// The node.
        node: usize,
    },
    /// A new configuration is forced on the survivors of a quorum loss. This is outside Raft's
    /// guarantees.
    ForcedConfiguration {
        /// The new configuration.
        conf: &'a Configuration,
    },
    /// This node probed a peer's port and found it closed, so it may assume that the peer's process
    /// has exited. The simulator also injects false positives.
    ConnectionRefused {
        /// The node.
        node: usize,
    },
    /// The simulator inspects a node's state: after polling one of its tasks, or before the node
    /// sends a message that was waiting for an fsync.
    Inspected {
        /// The node.
        node: usize,
        /// Its current in-memory state.
        view: &'a dyn NodeView,
    },
    /// A node sends a request.
    Sends {
        /// The node.
        node: usize,
        /// The request.
        request: &'a RaftRequest,
    },
    /// A node receives a request.
    Receives {
        /// The node.
        node: usize,
        /// The request.
        request: &'a RaftRequest,
    },
    /// A node sends a response.
    Responds {
        /// The node.
        node: usize,
        /// The request.
        request: &'a RaftRequest,
        /// When the request arrived, in simulated nanoseconds. The response may be sent much later,
        /// after an fsync.
        received_at: u64,
        /// The response.
        response: &'a RaftResponse,
    },
    /// A node receives the response to its request.
    ResponseReceived {
        /// The node.
        node: usize,
        /// The request.
        request: &'a RaftRequest,
        /// The response.
        response: &'a RaftResponse,
    },
    /// A node submits entries to its log storage.
    Appends {
        /// The node.
        node: usize,
        /// The term of the log entry that precedes `entries`, if it is known.
        prev_term: Option<Term>,
        /// The entries.
        entries: &'a [LogEntry],
    },
    /// A node truncates the end of its log.
    Truncates {
        /// The node.
        node: usize,
        /// The last retained index.
        last_kept: LogIndex,
    },
    /// A node compacts the prefix of its log that a snapshot covers.
    Compacts {
        /// The node.
        node: usize,
        /// The first retained index.
        first_kept: LogIndex,
    },
    /// A node discards its whole log. The new log begins after the last entry of a snapshot.
    Resets {
        /// The node.
        node: usize,
        /// The index of the next entry.
        next: LogIndex,
    },
    /// A node writes its term and vote to its log.
    SavesMeta {
        /// The node.
        node: usize,
    },
    /// A node's state machine applies a user entry.
    Applies {
        /// The node.
        node: usize,
        /// The entry.
        fingerprint: Fingerprint,
        /// A hash of the resulting state.
        state_hash: u64,
    },
    /// A node's state machine receives the group time, a timestamp that is replicated through the
    /// log.
    TimeDelivered {
        /// The node.
        node: usize,
        /// The entry that carries the time.
        at: LogId,
        /// The group time.
        time: GroupTime,
        /// When a client first sent the entry's command, in simulated nanoseconds. `None` if the
        /// time is delivered without a command.
        sent_at: Option<u64>,
    },
    /// A node publishes a snapshot, that is, makes a completely written snapshot its current one.
    Publishes {
        /// The node.
        node: usize,
        /// The snapshot's last included entry and the configuration at that entry.
        last: &'a ConfigurationEntry,
        /// A hash of the state in its files.
        state_hash: u64,
        /// Whether it was received from a leader.
        is_from_leader: bool,
    },
    /// A node's state machine has loaded a snapshot.
    LoadsSnapshot {
        /// The node.
        node: usize,
        /// The last entry included in the snapshot.
        last: LogId,
        /// A hash of the new state.
        state_hash: u64,
    },
    /// A node's clock jumps forward.
    ClockJumps {
        /// The node.
        node: usize,
    },
    /// Faults have ended for a quorum of voters, which are now healthy and connected.
    HealthyQuorum {
        /// The nodes of that quorum.
        members: &'a [usize],
    },
    /// The healthy quorum has a stable leader, and no message from the fault phase is still in
    /// flight.
    StableLeader,
    /// Faults have ended for all nodes.
    Healed,
    /// New faults begin, during which the group need not make progress.
    FaultsResume,
}

/// The result of a check. The error describes the violation.
pub type Verdict = Result<(), String>;

/// A check of one or more invariants.
pub trait Check {
    /// Checks an observation against the facts as they were before it.
    ///
    /// # Errors
    ///
    /// Returns the violation, prefixed with the invariant's name, as in `election_safety: ...`.
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict;
}

/// All checks, and the facts that they share.
pub struct Checker {
    /// The state shared by the checks.
    pub facts: Facts,
    /// Counts the rare states that the run reached.
    pub coverage_tracker: CoverageTracker,
    checks: Vec<Box<dyn Check + Send>>,
}

impl Checker {
    /// Creates a checker with all checks.
    pub fn new(facts: Facts) -> Self {
        Self {
            coverage_tracker: CoverageTracker::default(),
            checks: all_checks(facts.nodes.len()),
            facts,
        }
    }

    /// Runs all checks on an observation, then updates the facts.
    ///
    /// # Errors
    ///
    /// Returns the first violation.
    pub fn observe(&mut self, observation: &Observation<'_>) -> Verdict {
        for check in &mut self.checks {
            check.observe(observation, &self.facts)?;
        }
        self.coverage_tracker.observe(observation, &self.facts);
        self.facts.update(observation);
        Ok(())
    }
}

/// Creates all checks for a group of `nodes` nodes. Only the first violation is reported, so checks
/// that detect a root cause precede those that detect its consequences.
fn all_checks(nodes: usize) -> Vec<Box<dyn Check + Send>> {
    vec![
        Box::new(recovery::Recovery::new(nodes)),
        Box::new(corruption::Corruption::new(nodes)),
        Box::new(database::Databases::new(nodes)),
        Box::new(failure::StopOnDiskFailure::new(nodes)),
        Box::new(membership::Membership),
        Box::new(changes::Changes),
        Box::new(votes::Votes::default()),
        Box::new(new_term::NewTerm),
        Box::new(acceptance::Acceptance::new(nodes)),
        Box::new(write_order::WriteOrder),
        Box::new(snapshots::Snapshots),
        Box::new(order::Order::new(nodes)),
        Box::new(truncation::Truncation::new(nodes)),
        Box::new(log_matching::LogMatching::default()),
        Box::new(election_safety::ElectionSafety::default()),
        Box::new(learners::Learners::new(nodes)),
        Box::new(append_only::AppendOnly),
        Box::new(replication::Replication::new(nodes)),
        Box::new(commit_rule::CommitRule::new(nodes)),
        Box::new(completeness::Completeness::new(nodes)),
        Box::new(machine_safety::MachineSafety),
        Box::new(evaluation::Replays::default()),
        Box::new(group_time::GroupTimes::new(nodes)),
        Box::new(time_rate::TimeRate::default()),
        Box::new(bounds::Bounds::default()),
        Box::new(installs::Installs::default()),
        Box::new(transfer::Transfer),
        Box::new(fresh_leader::FreshLeader::new(nodes)),
        Box::new(pre_votes::PreVotes::new(nodes)),
        Box::new(progress::Progress::default()),
    ]
}
