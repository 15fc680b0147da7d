//! The checks of the invariants, a small file for each one or for a few that belong together. `tests/sim/INVARIANTS.md` lists them.
//!
//! They look at a node after each poll of one of its tasks, and whenever a message leaves it.

pub mod acceptance;
pub mod append_only;
pub mod bounds;
pub mod changes;
pub mod commit_rule;
pub mod completeness;
pub mod confs;
pub mod coverage;
pub mod disk_log;
pub mod election_safety;
pub mod facts;
pub mod failure;
pub mod fresh_leader;
pub mod group_time;
pub mod hand_over;
pub mod installs;
pub mod learners;
pub mod linear;
pub mod log_matching;
pub mod look;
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
pub mod truncation;
pub mod votes;
pub mod write_order;

use jraft_core::GroupTime;
use jraft_core::members::ConfigurationEntry;
use jraft_core::rpc::message::{RaftRequest, RaftResponse};
use jraft_core::storage::{LogEntry, LogId, LogIndex, Term};

use self::coverage::Scout;
use self::facts::Facts;
use self::look::Look;
use self::record::Mark;

/// An event that the checks judge. The [`Facts`] still show the state before the event.
pub enum Seen<'a> {
    /// A process of a node starts.
    Started {
        /// The node.
        node: usize,
        /// 1 for its first process, 2 for the next one.
        epoch: u64,
    },
    /// The process of a node ended: by a crash, or in good order.
    Died {
        /// The node.
        node: usize,
    },
    /// A node that is down lost its disk, and has an empty one now.
    Emptied {
        /// The node.
        node: usize,
    },
    /// Most members are lost, and the others are told to go on without them. That is no step of Raft.
    GoesOn,
    /// The machine of a peer refused a connection of this node, or seemed to: the process there may have ended.
    Refused {
        /// The node.
        node: usize,
    },
    /// A node was looked at: after a poll, or before a promise leaves.
    Looked {
        /// The node.
        node: usize,
        /// What it decides with now.
        inside: &'a dyn Look,
    },
    /// A request leaves a node.
    Sends {
        /// The node.
        node: usize,
        /// The request.
        request: &'a RaftRequest,
    },
    /// A request reaches a node.
    Hears {
        /// The node.
        node: usize,
        /// The request.
        request: &'a RaftRequest,
    },
    /// The answer to a request leaves a node.
    Answers {
        /// The node.
        node: usize,
        /// The request.
        request: &'a RaftRequest,
        /// When the request arrived, in simulated nanoseconds. The answer may leave much later, when the disk is ready.
        heard: u64,
        /// The answer.
        answer: &'a RaftResponse,
    },
    /// The answer to a request has reached the node that sent it.
    Answered {
        /// That node.
        node: usize,
        /// The request.
        request: &'a RaftRequest,
        /// The answer.
        answer: &'a RaftResponse,
    },
    /// Entries are handed to the disk of a node.
    Appends {
        /// The node.
        node: usize,
        /// The term of the entry before the first, if it is known.
        before: Option<Term>,
        /// The entries.
        entries: &'a [LogEntry],
    },
    /// A node forgets the end of its log.
    Truncates {
        /// The node.
        node: usize,
        /// The last entry that stays.
        last_kept: LogIndex,
    },
    /// A node forgets the beginning of its log: a snapshot holds that.
    Compacts {
        /// The node.
        node: usize,
        /// The first entry that stays.
        first_kept: LogIndex,
    },
    /// A node forgets all of its log, which goes on behind a snapshot.
    Resets {
        /// The node.
        node: usize,
        /// The index of the next entry.
        next: LogIndex,
    },
    /// The state machine of a node applies an entry of a user.
    Applies {
        /// The node.
        node: usize,
        /// The entry.
        mark: Mark,
        /// A hash of its state after that.
        state: u64,
    },
    /// The state machine of a node hears the time of its group.
    Tells {
        /// The node.
        node: usize,
        /// At this entry.
        at: LogId,
        /// The time.
        time: GroupTime,
        /// What the latest clock shows now that nobody has set wrong.
        latest: GroupTime,
    },
    /// A node has a new snapshot.
    Publishes {
        /// The node.
        node: usize,
        /// The last entry that it holds, and the members after that.
        last: &'a ConfigurationEntry,
        /// A hash of the state in its files.
        state: u64,
        /// It comes from a leader.
        installed: bool,
    },
    /// The state machine of a node has replaced its state by that of a snapshot.
    Loads {
        /// The node.
        node: usize,
        /// The last entry that the snapshot holds.
        last: LogId,
        /// A hash of the new state.
        state: u64,
    },
    /// The clock of a node jumps ahead.
    Jumps {
        /// The node.
        node: usize,
    },
    /// The faults are over for a majority of the voters. These nodes are healthy and connected to each other.
    Core {
        /// Those nodes.
        members: &'a [usize],
    },
    /// That majority has a stable leader, and no message from the time of the faults is on its way any more.
    Calm,
    /// The faults are over for all nodes.
    Healed,
}

/// What a check says.
pub type Verdict = Result<(), String>;

/// One thing that must hold.
pub trait Check {
    /// Judges what was seen, with the facts of before.
    ///
    /// # Errors
    /// What is wrong, beginning with the name of the invariant, as in `I-1: two leaders ...`.
    fn see(&mut self, seen: &Seen<'_>, facts: &Facts) -> Verdict;
}

/// All checks, and the facts that they share.
pub struct Judge {
    /// The facts.
    pub facts: Facts,
    /// Counts the dangerous states that were reached.
    pub scout: Scout,
    checks: Vec<Box<dyn Check + Send>>,
}

impl Judge {
    /// All checks.
    pub fn new(facts: Facts) -> Self {
        Self { scout: Scout::default(), checks: all(facts.nodes.len()), facts }
    }

    /// Shows something to all checks, then takes it over into the facts.
    ///
    /// # Errors
    /// The first thing that is wrong.
    pub fn see(&mut self, seen: &Seen<'_>) -> Verdict {
        for check in &mut self.checks {
            check.see(seen, &self.facts)?;
        }
        self.scout.see(seen, &self.facts);
        self.facts.take_over(seen);
        Ok(())
    }
}

/// A check of every kind, for so many nodes. Those that find the cause come before those that find the damage.
fn all(nodes: usize) -> Vec<Box<dyn Check + Send>> {
    vec![
        Box::new(recovery::Recovery::new(nodes)),
        Box::new(failure::Failure::new(nodes)),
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
        Box::new(commit_rule::CommitRule),
        Box::new(completeness::Completeness::new(nodes)),
        Box::new(machine_safety::MachineSafety),
        Box::new(group_time::GroupTimes::new(nodes)),
        Box::new(bounds::Bounds::default()),
        Box::new(installs::Installs::default()),
        Box::new(hand_over::HandOver),
        Box::new(fresh_leader::FreshLeader::new(nodes)),
        Box::new(pre_votes::PreVotes::new(nodes)),
        Box::new(progress::Progress::default()),
    ]
}
