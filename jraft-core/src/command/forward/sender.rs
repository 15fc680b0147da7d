//! The sender task, which takes a member's commands from its queue and sends them to the leader.
//!
//! It keeps one [`Stream`] at a time. After a failure or a leader change it closes the stream, and
//! waits until every command in flight is applied, rejected or dropped. It then opens a new stream
//! and resends the rejected and dropped commands, in order and before any newer ones.
//! [`Tracker::add`](super::tracker::Tracker::add) asserts that order, and the test
//! `lost_and_rejected_batches_are_resent_in_order` checks it.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use jraft_consensus::admission::batch::{BatchHeader, BatchOutcome};
use jraft_consensus::{NodeStatus, Rejection, Role};
use jraft_spi::env::MonoTime;
use jraft_spi::{LogIndex, RaftError, Status, Term};
use tokio::sync::oneshot;

use super::batch::{BatchResponse, InvalidCommand};
use super::queue::{Command, CommandResults};
use super::request::{Sent, request_timeout};
use super::stream::Stream;
use super::tracker::Progress;
use crate::command::backoff::Backoff;
use crate::command::envelope;
use crate::command::member::Member;
use crate::command::wake_timer::WakeTimer;
use crate::error::Error;
use crate::rejection;
use crate::worker::fsm::{replaced_by_snapshot_status, shutdown_status};

/// Spawns the sender task of a started member. It runs until the node has shut down.
pub(crate) fn spawn_sender(member: Member) {
    let event_loop = Arc::clone(&member.node.inner().event_loop);
    let mut sender = Sender::new(member);
    event_loop.spawn(async move { sender.run().await });
}

struct Sender {
    member: Member,
    /// The node's status. It is refreshed in every step without an open stream.
    status: NodeStatus,
    progress: Progress,
    /// The commands that are not in flight, ordered by number.
    unsent: VecDeque<Command>,
    /// At most the earliest `retry_until` in `unsent`.
    first_retry_until: Option<MonoTime>,
    /// Empty between steps, and kept only to reuse the allocation.
    taken: Vec<Command>,
    stream: Option<Stream>,
    /// The highest epoch that a stream or a fence has used.
    last_epoch: u64,
    backoff: Backoff,
    /// No stream is opened and no fence is sent before this time.
    retry_at: Option<MonoTime>,
    /// Why the last attempt failed, unless a batch has committed since.
    last_error: Option<Status>,
    /// The commands up to this number do not time out, because they are committed on this member
    /// and only wait for its state machine.
    last_committed_number: Option<u64>,
    timer: WakeTimer,
    drain: Drain,
}

/// The progress of a graceful shutdown, which lets the pending commands complete first.
enum Drain {
    NotRequested(oneshot::Receiver<oneshot::Sender<()>>),
    /// The shutdown continues when the guard is dropped.
    InProgress {
        _guard: oneshot::Sender<()>,
    },
    Done,
}

impl Sender {
    fn new(member: Member) -> Self {
        Self {
            status: member.node.status(),
            progress: Progress::default(),
            unsent: VecDeque::new(),
            first_retry_until: None,
            taken: Vec::new(),
            stream: None,
            last_epoch: 0,
            backoff: Backoff::default(),
            retry_at: None,
            last_error: None,
            last_committed_number: None,
            timer: WakeTimer::default(),
            drain: Drain::NotRequested(member.node.inner().subscribe_to_drain()),
            member,
        }
    }

    async fn run(&mut self) {
        let mut leadership = self.member.node.watch_leader();
        loop {
            let change = tokio::select! {
                biased;
                change = leadership.changed() => change,
                never = poll_fn(|context| self.poll(context)) => match never {},
            };
            // An error means that the node has shut down.
            let Ok(status) = change else { return };
            self.status = status;
            self.close_stream();
            self.backoff = Backoff::default();
            self.retry_at = None;
        }
    }

    /// Takes one step per poll, so that a busy sender cannot starve the node driver.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Infallible> {
        self.poll_events(context);
        self.step();
        if self.poll_events(context) || self.poll_shared_state(context) {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Handles responses, the timer and a shutdown request. Returns whether there were any.
    fn poll_events(&mut self, context: &mut Context<'_>) -> bool {
        let mut has_events = false;
        let needs_room = !self.unsent.is_empty();
        while let Some(stream) = &mut self.stream
            && let Poll::Ready((sent, response)) = stream.poll_response(context, needs_room)
        {
            self.on_response(sent, response);
            has_events = true;
        }

        if let Drain::NotRequested(request) = &mut self.drain
            && let Poll::Ready(result) = request.poll_unpin(context)
        {
            self.drain = match result {
                Ok(guard) => Drain::InProgress { _guard: guard },
                Err(_) => Drain::Done,
            };
            self.member.forwarding.queue.close(self.member.node.inner());
            has_events = true;
        }

        let has_fired = self.timer.poll_fired(context);
        // The timer stays armed for the deadline of a command that has long completed.
        if has_fired && self.is_idle() {
            self.release_buffers();
        }
        has_events || has_fired
    }

    /// Frees the memory of the last burst of commands, which no budget is charged for.
    fn release_buffers(&mut self) {
        self.unsent = VecDeque::new();
        self.taken = Vec::new();
        self.member.forwarding.queue.shrink_to_fit();
        self.member.forwarding.tracker.shrink_to_fit();
    }

    /// Returns whether the queue or the tracker has a change that needs a step.
    fn poll_shared_state(&self, context: &Context<'_>) -> bool {
        let forwarding = &self.member.forwarding;
        let until_empty = if self.unsent.is_empty() {
            self.is_draining()
        } else {
            !self.is_stream_open() && self.status.leader.is_some() && self.is_retry_due(self.now())
        };
        // While older commands wait for room in the stream, new ones need not wake this task.
        let needs_commands = self.unsent.is_empty() || !self.is_stream_open();
        forwarding.tracker.poll_changed(context, until_empty).is_ready()
            || (needs_commands && forwarding.queue.poll_ready(context).is_ready())
    }

    fn step(&mut self) {
        self.take_commands();
        if let Some(progress) = self.member.forwarding.tracker.take_progress() {
            self.on_progress(progress);
        }

        let now = self.now();
        if !self.is_stream_open() {
            self.status = self.member.node.status();
            self.fail_if_unavailable();
        }
        let unsent_deadline = self.expire_unsent(now);
        let in_flight_deadline = self.expire_in_flight(now);

        if !self.is_stream_open() && self.is_retry_due(now) {
            self.recover(now);
        }
        let next_batch_at = self.send_batches(now);

        let retry_deadline = if self.is_stream_open() { None } else { self.end_retries(now) };
        let deadlines = [unsent_deadline, in_flight_deadline, retry_deadline, next_batch_at];
        self.set_timer(deadlines.into_iter().flatten().min(), now);

        if self.is_draining() && (self.status.leader.is_none() || self.is_idle()) {
            self.drain = Drain::Done;
        }
    }

    /// Sends as many commands as the stream has room for. Returns when it has room for more.
    fn send_batches(&mut self, now: MonoTime) -> Option<MonoTime> {
        // A new member of an `App` first gets a snapshot. If that included a command, the member
        // would not apply it, and so have no reply.
        if self.progress.term == Term::ZERO && !self.member.forwarding.app_info.has_store {
            return None;
        }
        let stream = self.stream.as_mut()?;
        while !self.unsent.is_empty() {
            let next_batch_at = stream.next_batch_at()?;
            if next_batch_at > now {
                return Some(next_batch_at);
            }
            stream.send_batch(&self.member, &mut self.unsent, now);
        }
        None
    }

    /// Moves the queued commands to `unsent`.
    fn take_commands(&mut self) {
        self.member.forwarding.queue.take(&mut self.taken);
        self.first_retry_until = earliest_retry_until(self.first_retry_until, &self.taken);
        self.unsent.extend(self.taken.drain(..));
    }

    fn on_response(&mut self, sent: Sent, response: BatchResponse) {
        let now = self.now();
        match response {
            BatchResponse::Outcome(BatchOutcome::Committed(last)) => {
                self.on_committed(&sent, last.index, now);
            }
            BatchResponse::Outcome(BatchOutcome::Rejected(status)) => {
                self.on_failure(&sent, status, now);
                if let Sent::Batch { numbers, .. } = sent {
                    let commands = self.member.forwarding.tracker.take(numbers);
                    self.requeue(commands);
                }
            }
            BatchResponse::Outcome(BatchOutcome::Unknown(status)) => {
                self.on_failure(&sent, status, now);
                if let Some(stream) = &mut self.stream {
                    stream.close_until_fenced();
                }
            }
            BatchResponse::Invalid(invalid) => {
                // A fence has no commands.
                let Sent::Batch { numbers, .. } = sent else { return };
                let commands = self.member.forwarding.tracker.take(numbers);
                self.on_invalid_commands(commands, invalid);
            }
        }
    }

    /// Handles a request that the leader has committed up to `last_index`.
    fn on_committed(&mut self, sent: &Sent, last_index: LogIndex, now: MonoTime) {
        let Some(stream) = &mut self.stream else { return };
        match sent {
            Sent::Batch { numbers, .. } => stream.confirm(*numbers.end(), last_index),
            // Leave time for this member to apply the fence.
            Sent::Fence => self.retry_at = Some(now + request_timeout(&self.member)),
        }
        self.backoff = Backoff::default();
        self.last_error = None;
    }

    /// Closes the stream after a failed request, and delays the next attempt.
    fn on_failure(&mut self, sent: &Sent, status: Status, now: MonoTime) {
        // The batches behind a failed one fail only because of it.
        if self.is_stream_open() || matches!(sent, Sent::Fence) {
            self.retry_at = Some(now + self.backoff.next_delay());
            self.last_error = Some(status);
        }
        self.close_stream();
    }

    /// Fails the `invalid` commands of a rejected batch, and requeues the others.
    fn on_invalid_commands(&mut self, mut commands: Vec<Command>, invalid: Vec<InvalidCommand>) {
        self.close_stream();
        for InvalidCommand { number, status } in invalid {
            let command = commands.extract_if(.., |command| command.number == number).collect();
            self.reject(command, &self.member.node.inner().rejection(status));
        }
        self.requeue(commands);
    }

    fn on_progress(&mut self, progress: Progress) {
        let has_loaded_snapshot = progress.snapshots_loaded > self.progress.snapshots_loaded;
        self.progress = progress;
        let Some(stream) = &mut self.stream else { return };
        if has_loaded_snapshot {
            stream.on_snapshot_loaded();
            self.last_committed_number = None;
            self.retry_at = None;
        }
        if self.progress.error.is_some() {
            stream.close();
        }
        if stream.is_superseded(&self.progress) {
            self.drop_stream();
        }
    }

    /// Drops a stream whose commands in flight will never commit, and requeues those commands.
    fn drop_stream(&mut self) {
        self.stream = None;
        self.retry_at = None;

        let mut dropped = self.member.forwarding.tracker.take(..);
        let unknown = dropped.extract_if(.., |command| is_unsafe_to_resend(command)).collect();
        self.abandon(unknown, &replaced_by_snapshot_status());
        self.requeue(dropped);
    }

    /// Fails the commands that no retry on this member can help.
    fn fail_if_unavailable(&mut self) {
        if let Some(error) = &self.progress.error {
            self.abandon(self.member.forwarding.tracker.take(..), error);
        }
        let status = &self.status;
        let rejection = if matches!(status.role, Role::ShuttingDown | Role::Shutdown) {
            Some(rejection::shutting_down())
        } else {
            let error = status.error.as_ref().or(self.progress.error.as_ref());
            rejection::if_not_member(status).or_else(|| error.cloned().map(Rejection::Failed))
        };
        if let Some(rejection) = rejection {
            let commands = self.unsent.drain(..).collect();
            self.reject(commands, &rejection);
        }
    }

    /// Rejects the unsent commands that have timed out, and returns the next deadline.
    fn expire_unsent(&mut self, now: MonoTime) -> Option<MonoTime> {
        let send_timeout = self.member.start_timeout();
        let send_deadline = |command: &Command| command.queued_at + send_timeout;
        let expired =
            self.unsent.iter().take_while(|command| send_deadline(command) <= now).count();
        if expired > 0 {
            let commands = self.unsent.drain(..expired).collect();
            self.reject(commands, &self.member.node.inner().rejection(self.timeout_reason()));
        }
        self.unsent.front().map(send_deadline)
    }

    /// Abandons the commands in flight that have timed out, and returns the next deadline.
    fn expire_in_flight(&mut self, now: MonoTime) -> Option<MonoTime> {
        let timeout = self.command_timeout();
        let tracker = &self.member.forwarding.tracker;
        while let Some((number, queued_at)) = tracker.first_after(self.last_committed_number) {
            let deadline = queued_at + timeout;
            if deadline > now {
                return Some(deadline);
            }
            if let Some(confirmed) = self.stream.as_ref().and_then(Stream::confirmed)
                && number <= confirmed.number
                && confirmed.index <= self.member.node.status().committed
            {
                self.last_committed_number = Some(confirmed.number);
            } else {
                let message =
                    format!("the command was not committed on this member in {timeout:?}");
                let timed_out = || Status::new(RaftError::ETIMEDOUT, message);
                let status = self.last_error.clone().unwrap_or_else(timed_out);
                self.abandon(tracker.take(number..=number), &status);
            }
        }
        None
    }

    /// Rejects the commands whose `retry_until` has passed, and returns the next such time.
    fn end_retries(&mut self, now: MonoTime) -> Option<MonoTime> {
        if self.first_retry_until? <= now {
            let has_ended = |command: &Command| command.retry_until.is_some_and(|at| at <= now);
            let (ended, rest): (Vec<_>, Vec<_>) = self.unsent.drain(..).partition(has_ended);
            self.first_retry_until = earliest_retry_until(None, &rest);
            self.unsent = rest.into();
            self.reject(ended, &self.member.node.inner().rejection(self.timeout_reason()));
        }
        self.first_retry_until
    }

    /// Returns why commands could not be sent before their deadline.
    fn timeout_reason(&self) -> Status {
        match (&self.status.leader, &self.last_error) {
            (None, _) => Status::new(RaftError::EPERM, "no leader is known"),
            (Some(_), Some(error)) => error.clone(),
            (Some(_), None) => {
                Status::new(RaftError::EBUSY, "earlier commands of this member are still in flight")
            }
        }
    }

    /// Opens a new stream if no command is in flight. Otherwise sends a fence, if one is needed and
    /// the leader has not changed.
    fn recover(&mut self, now: MonoTime) {
        let Some(leader) = &self.status.leader else { return };
        let term = self.status.term;
        let tracker = &self.member.forwarding.tracker;
        if !tracker.is_empty() {
            if let Some(stream) = &mut self.stream
                && stream.has_leader(leader, term)
                && stream.needs_fence()
            {
                self.last_epoch += 1;
                stream.send_fence(&self.member, self.last_epoch, now);
            }
        } else if !self.unsent.is_empty() {
            self.last_epoch += 1;
            let header = BatchHeader {
                term,
                history_id: self.status.history_id,
                sender: self.member.node.id().clone(),
                origin: tracker.origin(),
                epoch: self.last_epoch,
                sequence: 0,
            };
            self.stream = Some(Stream::open(&self.member, leader.clone(), header));
        }
    }

    /// Arms the timer for the next deadline or retry.
    fn set_timer(&mut self, deadline: Option<MonoTime>, now: MonoTime) {
        let retry_at = self.retry_at.filter(|at| *at > now && !self.is_stream_open());
        if let Some(wake_at) = deadline.into_iter().chain(retry_at).min() {
            self.timer.wake_by(wake_at, &*self.member.node.inner().env.clock);
        }
    }

    /// Returns commands that are certain not to be appended to `unsent`.
    fn requeue(&mut self, commands: Vec<Command>) {
        if !commands.is_empty() {
            self.first_retry_until = earliest_retry_until(self.first_retry_until, &commands);
            self.unsent.extend(commands);
            // Rejected and dropped batches can alternate. This sort merges sorted runs in linear
            // time.
            self.unsent.make_contiguous().sort_by_key(|command| command.number);
        }
    }

    /// Fails commands that are not in flight.
    fn reject(&self, commands: Vec<Command>, rejection: &Rejection) {
        self.fail(commands, |command| {
            if command.may_be_applied() {
                Error::Unknown(replaced_by_snapshot_status())
            } else {
                Error::Rejected(rejection.clone())
            }
        });
    }

    /// Completes commands with an unknown outcome.
    fn abandon(&self, commands: Vec<Command>, status: &Status) {
        self.fail(commands, |_| Error::Unknown(status.clone()));
    }

    fn fail(&self, commands: Vec<Command>, to_error: impl Fn(&Command) -> Error) {
        let node = self.member.node.inner();
        let mut results = CommandResults::with_capacity(commands.len());
        for command in commands {
            let error = to_error(&command);
            node.record_failed_command(&error);
            results.push((command, Err(error)));
        }
        self.member.forwarding.queue.complete(results, node);
    }

    fn close_stream(&mut self) {
        if let Some(stream) = &mut self.stream {
            stream.close();
        }
    }

    fn is_stream_open(&self) -> bool {
        self.stream.as_ref().is_some_and(Stream::is_open)
    }

    fn is_retry_due(&self, now: MonoTime) -> bool {
        self.retry_at.is_none_or(|at| at <= now)
    }

    const fn is_draining(&self) -> bool {
        matches!(self.drain, Drain::InProgress { .. })
    }

    fn is_idle(&self) -> bool {
        self.unsent.is_empty() && self.member.forwarding.tracker.is_empty()
    }

    fn command_timeout(&self) -> Duration {
        self.member.node.inner().request_timeout()
    }

    fn now(&self) -> MonoTime {
        self.member.node.inner().env.clock.now()
    }
}

/// A command that a snapshot may include can be resent only if the group detects the duplicate.
fn is_unsafe_to_resend(command: &Command) -> bool {
    command.may_be_applied() && !envelope::is_idempotent(&command.envelope)
}

fn earliest_retry_until(earliest: Option<MonoTime>, commands: &[Command]) -> Option<MonoTime> {
    commands.iter().filter_map(|command| command.retry_until).chain(earliest).min()
}

impl Drop for Sender {
    /// Fails the remaining commands once the node has shut down, or its event loop has stopped.
    fn drop(&mut self) {
        let forwarding = &self.member.forwarding;
        forwarding.queue.close(self.member.node.inner());
        forwarding.queue.take(&mut self.taken);
        self.abandon(forwarding.tracker.take(..), &shutdown_status());
        let unsent = self.unsent.drain(..).chain(self.taken.drain(..)).collect();
        self.reject(unsent, &rejection::shutting_down());
    }
}
