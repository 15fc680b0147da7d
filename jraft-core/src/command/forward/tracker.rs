//! Tracks the commands that this member has sent, until the log shows their result.
//!
//! Every member applies the whole log, so it eventually sees either its command or proof that the
//! command will never commit: an entry of a later term, or its own fence. The tracker needs no
//! response from the leader, so it works even if the leader crashes.
//!
//! The sender task adds commands, and the FSM worker removes those that it has applied.
//!
//! The simulator checks that every command gets its result, and that no command is reported as
//! dropped although it commits (the invariants `definite_outcome`, `rejection` and `at_most_once`).

use std::collections::VecDeque;
use std::ops::RangeBounds;
use std::task::{Context, Poll, Waker};

use jraft_spi::env::MonoTime;
use jraft_spi::{Status, Term};

use super::queue::{Command, CommandQueue, CommandResults};
use crate::command::result::CommandResult;
use crate::node::NodeImpl;
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicU64, Ordering};

/// This member's commands in flight. All of them were sent in the same term and epoch.
#[derive(Default)]
pub(crate) struct Tracker {
    /// The random ID that this member generated at startup. It is written to each of the member's
    /// entries, so that the member can recognize them. 0 until the node starts.
    origin: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Ordered by number.
    commands: VecDeque<Command>,
    progress: Progress,
    /// Whether `progress` has changed since the sender task read it.
    has_progressed: bool,
    sender_waker: Option<Waker>,
    should_wake_when_empty: bool,
}

/// What the applied log shows about the commands that it does not contain.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Progress {
    /// The term of the last applied entry. Commands of earlier terms can no longer commit.
    pub(crate) term: Term,
    /// The epoch of this member's last applied fence. Commands of earlier epochs can no longer
    /// commit.
    pub(crate) fence_epoch: Option<u64>,
    pub(crate) snapshots_loaded: u64,
    /// Why the state machine has stopped applying entries, if it has.
    pub(crate) error: Option<Status>,
}

/// What the FSM worker has found in a batch of applied entries.
#[derive(Default)]
pub(crate) struct Applied {
    /// The commands of this member, in log order.
    pub(crate) commands: Vec<AppliedCommand>,
    /// The epoch of this member's last applied fence.
    pub(crate) fence_epoch: Option<u64>,
}

/// A command of this member that the FSM worker has applied.
pub(crate) struct AppliedCommand {
    pub(crate) number: u64,
    pub(crate) result: CommandResult,
}

/// The methods for the FSM worker.
impl Tracker {
    /// Sets the origin, with its lowest bit set so that it is never 0. The caller picks a new
    /// origin after each restart, so entries from before the restart are not mistaken for pending
    /// commands.
    pub(crate) fn set_origin(&self, origin: u64) {
        self.origin.store(origin | 1, Ordering::Relaxed);
    }

    pub(crate) fn origin(&self) -> u64 {
        self.origin.load(Ordering::Relaxed)
    }

    /// Delivers the results of applied commands to their callers.
    pub(crate) fn complete(&self, applied: &mut Applied, queue: &CommandQueue, node: &NodeImpl) {
        let mut results = CommandResults::with_capacity(applied.commands.len());
        self.update(|state| {
            for AppliedCommand { number, result } in applied.commands.drain(..) {
                // A command is missing if its caller has timed out.
                if let Some(command) = state.remove(number) {
                    let result = command.result_of_attempt(result);
                    results.push((command, result.into_result(|status| node.rejection(status))));
                }
            }
        });
        if let Some((first, _)) = results.first() {
            node.record_applied_commands(results.len(), first.queued_at);
        }
        queue.complete(results, node);
    }

    /// Records that entries of `term` and this member's fence for `fence_epoch` are applied. The
    /// commands before those entries must already be [complete](Self::complete).
    pub(crate) fn on_applied(&self, term: Term, fence_epoch: Option<u64>) {
        self.update(|State { progress, has_progressed, .. }| {
            if term > progress.term || fence_epoch > progress.fence_epoch {
                *has_progressed = true;
            }
            progress.term = progress.term.max(term);
            progress.fence_epoch = progress.fence_epoch.max(fence_epoch);
        });
    }

    /// Records that a snapshot has replaced entries, which may include commands in flight. A state
    /// machine that had halted now runs again.
    pub(crate) fn on_snapshot_loaded(&self) {
        self.update(|state| {
            for command in &mut state.commands {
                command.mark_may_be_applied();
            }
            state.progress.snapshots_loaded += 1;
            state.progress.error = None;
            state.has_progressed = true;
        });
    }

    /// Records that the state machine applies no more entries.
    pub(crate) fn on_error(&self, reason: &Status) {
        self.update(|state| {
            state.progress.error = Some(reason.clone());
            state.has_progressed = true;
        });
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        let waker = if state.is_sender_ready() { state.sender_waker.take() } else { None };
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// The methods for the sender task.
impl Tracker {
    /// Adds commands that are about to be sent. Their numbers must exceed those in flight.
    pub(crate) fn add(&self, commands: impl Iterator<Item = Command>) {
        let in_flight = &mut self.state.lock().commands;
        for mut command in commands {
            // An unordered command would not be found when it is applied, and would be resent.
            assert!(
                in_flight.back().is_none_or(|last| last.number < command.number),
                "commands must be sent in the order of their calls"
            );
            command.mark_sent();
            in_flight.push_back(command);
        }
    }

    /// Returns the progress if it has changed since the last call.
    pub(crate) fn take_progress(&self) -> Option<Progress> {
        let mut state = self.state.lock();
        if !state.has_progressed {
            return None;
        }
        state.has_progressed = false;
        Some(state.progress.clone())
    }

    /// Removes the commands with these numbers.
    pub(crate) fn take(&self, numbers: impl RangeBounds<u64>) -> Vec<Command> {
        let commands = &mut self.state.lock().commands;
        let is_selected = |command: &Command| numbers.contains(&command.number);
        let start = commands.iter().position(is_selected).unwrap_or(commands.len());
        let len = commands.range(start..).take_while(|command| is_selected(command)).count();
        commands.drain(start..start + len).collect()
    }

    /// Returns the number and the queue time of the first command after the number `last_skipped`.
    /// With `None`, no command is skipped.
    pub(crate) fn first_after(&self, last_skipped: Option<u64>) -> Option<(u64, MonoTime)> {
        let commands = &self.state.lock().commands;
        let position = commands.partition_point(|command| Some(command.number) <= last_skipped);
        commands.get(position).map(|command| (command.number, command.queued_at))
    }

    pub(crate) fn shrink_to_fit(&self) {
        self.state.lock().commands.shrink_to_fit();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().commands.is_empty()
    }

    /// Waits for new progress or, if `until_empty` is set, until no command is in flight.
    pub(crate) fn poll_changed(&self, context: &Context<'_>, until_empty: bool) -> Poll<()> {
        let mut state = self.state.lock();
        state.should_wake_when_empty = until_empty;
        if state.is_sender_ready() {
            return Poll::Ready(());
        }
        state.sender_waker.get_or_insert_with(|| context.waker().clone());
        Poll::Pending
    }
}

impl State {
    fn remove(&mut self, number: u64) -> Option<Command> {
        if self.commands.front()?.number == number {
            return self.commands.pop_front();
        }
        let position = self.commands.binary_search_by_key(&number, |command| command.number);
        self.commands.remove(position.ok()?)
    }

    fn is_sender_ready(&self) -> bool {
        self.has_progressed || (self.should_wake_when_empty && self.commands.is_empty())
    }
}
