//! The bounded FIFO queue between a member's handles and its sender task.
//!
//! A command counts towards the limits from its call until its result, so they also bound the
//! commands that are in flight. The tests `full_queue_rejects_commands_until_results_arrive` and
//! `queue_is_bounded_in_bytes` check the limits, and
//! `blocked_commands_keep_their_order_unless_their_futures_are_dropped` checks the order.
//!
//! While the group is overloaded, a lower limit applies ([`LoadLimit`]).

use std::collections::BTreeMap;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::sim::threshold;
use jraft_spi::{ApplyTaskMode, RaftError, Status};
use smallvec::SmallVec;
use tokio::sync::oneshot;

use crate::command::envelope;
use crate::command::load_limit::{Completed, LoadLimit};
use crate::command::requirements::Requirements;
use crate::command::result::{AppliedReply, CommandResult};
use crate::error::Error;
use crate::node::{Charge, NodeImpl};
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicUsize, Ordering};

/// The maximum total size of a member's pending commands. The last one may exceed it.
pub(crate) const MAX_PENDING_BYTES: usize = 64 << 20;

/// The memory that a pending command takes besides its bytes: its slots in the queues, the channel
/// for its result, and the unused capacity of a short envelope.
const COMMAND_OVERHEAD_BYTES: usize = 256;

pub(crate) type ProposeResult = Result<AppliedReply, Error>;
/// With many groups, most commands complete alone.
pub(crate) type CommandResults = SmallVec<(Command, ProposeResult), 1>;

/// A command whose caller has no result yet.
pub(crate) struct Command {
    /// The position in the order of calls, from 1. Assigned by the queue.
    pub(crate) number: u64,
    /// The command, in an envelope without a timestamp or forward ID.
    pub(crate) envelope: Vec<u8>,
    pub(crate) requirements: Requirements,
    pub(crate) queued_at: MonoTime,
    /// When retries end for the command of a remote client, which then retries by itself.
    pub(crate) retry_until: Option<MonoTime>,
    /// How long that client can wait for the commands before this one.
    pub(crate) max_queue_time: Option<Duration>,
    delivery: Delivery,
    result: oneshot::Sender<ProposeResult>,
}

/// How far the attempts to send a command have come. A retry does not reset it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Delivery {
    NeverSent,
    Sent,
    /// While the command was in flight, this member loaded a snapshot that may include it.
    MayBeApplied,
}

impl Command {
    pub(crate) const fn new(
        envelope: Vec<u8>,
        requirements: Requirements,
        queued_at: MonoTime,
        result: oneshot::Sender<ProposeResult>,
    ) -> Self {
        Self {
            number: 0,
            envelope,
            requirements,
            queued_at,
            retry_until: None,
            max_queue_time: None,
            delivery: Delivery::NeverSent,
            result,
        }
    }

    pub(crate) fn was_sent(&self) -> bool {
        self.delivery != Delivery::NeverSent
    }

    /// Returns whether this member has loaded a snapshot that may include the command.
    pub(crate) fn may_be_applied(&self) -> bool {
        self.delivery == Delivery::MayBeApplied
    }

    /// Converts the result of this command's log entry to the result of the attempt that sent it.
    ///
    /// The group skips a command whose session it has evicted, and cannot say whether it applied an
    /// earlier copy. This member knows whether it has sent one, and so does the client. If neither
    /// has, the client repeats the command in a new session.
    pub(crate) fn result_of_attempt(&self, result: CommandResult) -> CommandResult {
        match result {
            CommandResult::Unknown(status)
                if status.is(RaftError::ESTALE)
                    && envelope::has_session(&self.envelope)
                    && !self.may_be_applied() =>
            {
                let message = "the group no longer stores the session of this call";
                CommandResult::Rejected(Status::new(RaftError::ESTALE, message))
            }
            result => result,
        }
    }

    pub(crate) fn mark_sent(&mut self) {
        if !self.was_sent() {
            self.delivery = Delivery::Sent;
        }
    }

    pub(crate) const fn mark_may_be_applied(&mut self) {
        self.delivery = Delivery::MayBeApplied;
    }

    const fn bytes(&self) -> usize {
        self.envelope.len() + COMMAND_OVERHEAD_BYTES
    }
}

/// The result of [`CommandQueue::push`].
pub(crate) enum Pushed {
    Queued,
    /// The command with this number waits for capacity.
    Blocked(u64),
    Full,
    /// This many commands are pending, and the group would take too long to complete more.
    Overloaded(usize),
    Closed,
}

/// The commands that the sender task has not taken yet, and the size of all pending commands.
#[derive(Default)]
pub(crate) struct CommandQueue {
    state: Mutex<State>,
    /// The length of `State::ready`. It can be read without the lock, which is contended.
    ready_len: AtomicUsize,
}

#[derive(Default)]
struct State {
    ready: Vec<Command>,
    /// Commands that wait for capacity, by number. Each is removed when its future is dropped, so
    /// this map grows only with the number of futures that the callers keep.
    blocked: BTreeMap<u64, Command>,
    last_number: u64,
    pending_commands: usize,
    pending_bytes: usize,
    load: LoadLimit,
    /// When a command was last rejected because of `load`.
    last_shed_at: Option<MonoTime>,
    /// Charges `pending_bytes` to the runtime's memory budget. Set by the first command.
    charge: Option<Charge>,
    sender_waker: Option<Waker>,
    is_closed: bool,
}

impl State {
    fn has_capacity(&self, node: &NodeImpl) -> bool {
        self.pending_commands < node.options.raft.disruptor_buffer_size as usize
            && self.pending_bytes < threshold("pending_command_bytes", MAX_PENDING_BYTES)
            && node.event_loop.limits.memory.share().is_none_or(|share| self.pending_bytes <= share)
    }

    fn admit(&mut self, command: Command, node: &NodeImpl) {
        self.load.record_pending(command.queued_at);
        self.pending_commands += 1;
        self.set_pending_bytes(self.pending_bytes + command.bytes(), node);
        self.ready.push(command);
    }

    fn set_pending_bytes(&mut self, bytes: usize, node: &NodeImpl) {
        self.pending_bytes = bytes;
        self.charge.get_or_insert_with(|| node.event_loop.limits.memory.charge()).set(bytes);
    }
}

impl CommandQueue {
    /// Queues a command behind all earlier ones. If the queue is full, `mode` determines whether
    /// the command is dropped or waits.
    pub(crate) fn push(
        &self,
        mut command: Command,
        mode: ApplyTaskMode,
        node: &NodeImpl,
    ) -> Pushed {
        self.update(|state| {
            assert!(
                state.pending_commands > 0 || state.pending_bytes == 0,
                "only pending commands may count towards `pending_bytes`"
            );
            state.last_number += 1;
            command.number = state.last_number;
            let is_overloaded = state.load.is_exceeded(
                state.pending_commands,
                command.max_queue_time,
                command.queued_at,
            );
            if state.is_closed {
                Pushed::Closed
            } else if state.blocked.is_empty() && !is_overloaded && state.has_capacity(node) {
                state.admit(command, node);
                node.record_pending_commands(state.pending_commands);
                Pushed::Queued
            } else if mode == ApplyTaskMode::Blocking {
                state.blocked.insert(command.number, command);
                Pushed::Blocked(state.last_number)
            } else if is_overloaded {
                state.last_shed_at = Some(command.queued_at);
                Pushed::Overloaded(state.pending_commands)
            } else {
                Pushed::Full
            }
        })
    }

    /// Withdraws a command if it still waits for capacity.
    pub(crate) fn cancel_if_blocked(&self, number: u64) {
        let command = self.state.lock().blocked.remove(&number);
        drop(command);
    }

    /// Frees the capacity of the commands, and then delivers their results, so that a caller that
    /// proposes again finds room. The timeout of a blocked command starts once it has room.
    pub(crate) fn complete(&self, results: CommandResults, node: &NodeImpl) {
        let bytes: usize = results.iter().map(|(command, _)| command.bytes()).sum();
        let now = node.env.clock.now();
        let mut completed = Completed::none(node.view.commit_latency(), node.view.member_count());
        for (command, result) in &results {
            if let Ok(AppliedReply { index, .. }) = result {
                completed.add(now.since(command.queued_at), *index);
            }
        }
        self.update(|state| {
            state.pending_commands -= results.len();
            state.load.record_completed(&completed, state.pending_commands, now);
            state.set_pending_bytes(state.pending_bytes - bytes, node);
            let max_pending = state.load.max_pending(now).unwrap_or(usize::MAX);
            while state.pending_commands < max_pending
                && state.has_capacity(node)
                && let Some((_, command)) = state.blocked.pop_first()
            {
                state.admit(Command { queued_at: now, ..command }, node);
            }
            node.record_pending_commands(state.pending_commands);
        });

        for (command, result) in results {
            // The caller may have dropped its future.
            drop(command.result.send(result));
        }
    }

    /// Rejects further commands. The blocked ones become ready, so that they get a result.
    pub(crate) fn close(&self, node: &NodeImpl) {
        self.update(|state| {
            state.is_closed = true;
            while let Some((_, command)) = state.blocked.pop_first() {
                state.admit(command, node);
            }
        });
    }

    /// Swaps the ready commands into `out`, which must be empty.
    pub(crate) fn take(&self, out: &mut Vec<Command>) {
        if self.ready_len() > 0 {
            self.update(|state| std::mem::swap(&mut state.ready, out));
        }
    }

    /// See [`LoadLimit::queue_allowance`].
    pub(crate) fn queue_allowance(&self, now: MonoTime) -> Duration {
        self.state.lock().load.queue_allowance(now)
    }

    /// Returns whether a command has been rejected because of an overload since `time`.
    pub(crate) fn has_shed_since(&self, time: MonoTime) -> bool {
        self.state.lock().last_shed_at >= Some(time)
    }

    pub(crate) fn shrink_to_fit(&self) {
        self.state.lock().ready.shrink_to_fit();
    }

    pub(crate) fn ready_len(&self) -> usize {
        self.ready_len.load(Ordering::Acquire)
    }

    /// Waits until a command is ready.
    pub(crate) fn poll_ready(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if !state.ready.is_empty() {
            return Poll::Ready(());
        }
        state.sender_waker.get_or_insert_with(|| context.waker().clone());
        Poll::Pending
    }

    /// Runs `change` under the lock, and then wakes the sender task if a command is ready.
    fn update<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let mut state = self.state.lock();
        let result = change(&mut state);
        self.ready_len.store(state.ready.len(), Ordering::Release);
        let waker = if state.ready.is_empty() { None } else { state.sender_waker.take() };
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        result
    }
}
