//! [`Task`], a command with its completion callback, and the error that returns it to the caller.
//!
//! Corresponds to SOFAJRaft's `Task`, `Closure` and `TaskClosure`.

use std::fmt;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use jraft_consensus::completion::{AcceptedTask, Context, Done, ProposedTask};
use jraft_consensus::{Outcome, Rejection};
use jraft_spi::{LogId, Term};

/// A command to replicate with [`Node::apply`](crate::Node::apply), and its completion callback.
///
/// If a task is dropped before a node accepts it, its callback does not run. Corresponds to
/// SOFAJRaft's `Task`.
#[must_use = "a task does nothing until it is passed to `Node::apply`"]
pub struct Task(pub(crate) ProposedTask);

impl Task {
    /// Creates a task with the payload `data`.
    pub fn new(data: impl Into<Bytes>) -> Self {
        Self(ProposedTask::new(data.into()))
    }

    /// Sets the callback that receives the [`Outcome`], exactly once.
    ///
    /// The callback runs on the state machine's thread. Keep it short, because no further entry is
    /// applied until it returns.
    pub fn done(mut self, callback: impl FnOnce(Outcome) + Send + 'static) -> Self {
        self.0.done = Some(Done::new(callback));
        self
    }

    /// Sets a callback that runs after the task's entry is committed, and before it is applied.
    ///
    /// Use it to acknowledge a write whose reply the client does not need, without waiting for its
    /// own call of [`on_apply`](crate::StateMachine::on_apply). The callback receives the index and
    /// term of the entry. A linearizable read that starts afterwards sees the write. Corresponds to
    /// SOFAJRaft's `TaskClosure.onCommitted`.
    ///
    /// The callback runs on the state machine's thread, once all earlier batches are applied. Keep
    /// it short, because it delays its own batch. If it panics, the panic is logged.
    ///
    /// It always runs before [`done`](Self::done) receives [`Outcome::Committed`], and never for a
    /// rejected task. With [`Outcome::Unknown`], it may or may not have run.
    ///
    /// # Examples
    /// ```
    /// # use jraft_core::task::Task;
    /// let task = Task::new("increment")
    ///     .on_committed(|id| println!("committed at {id}"))
    ///     .done(|outcome| println!("completed: {outcome:?}"));
    /// ```
    pub fn on_committed(mut self, callback: impl FnOnce(LogId) + Send + 'static) -> Self {
        let context = self.application_context().take();
        let callback = Box::new(callback);
        self.0.context = Some(Box::new(ContextWithCommitCallback { context, callback }));
        self
    }

    /// Makes the node reject the task unless it is the leader in exactly `term`.
    pub const fn expected_term(mut self, term: Term) -> Self {
        self.0.expected_term = Some(term);
        self
    }

    /// Attaches a value that the local state machine can read with
    /// [`Entry::context`](crate::Entry::context). The value is not replicated.
    pub fn context<T: Send + 'static>(mut self, value: T) -> Self {
        *self.application_context() = Some(Box::new(value));
        self
    }

    fn application_context(&mut self) -> &mut Option<Context> {
        let context = &mut self.0.context;
        if !context.as_ref().is_some_and(has_commit_callback) {
            return context;
        }
        let wrapper = context
            .as_mut()
            .and_then(|context| context.downcast_mut::<ContextWithCommitCallback>());
        &mut wrapper.expect("the type of the context was checked").context
    }

    /// Like [`done`](Self::done), for a callback that is already wrapped in a [`Done`].
    pub(crate) fn with_done(mut self, done: Done) -> Self {
        self.0.done = Some(done);
        self
    }
}

impl fmt::Debug for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

type CommitCallback = Box<dyn FnOnce(LogId) + Send>;

/// The context of a task that uses [`Task::on_committed`].
///
/// A separate field would make every task larger. As part of the context, a callback that does not
/// run is also dropped like one: never under the node's lock.
struct ContextWithCommitCallback {
    context: Option<Context>,
    callback: CommitCallback,
}

fn has_commit_callback(context: &Context) -> bool {
    context.is::<ContextWithCommitCallback>()
}

/// Removes the callback of [`Task::on_committed`], and leaves the application's context.
pub(crate) fn take_commit_callback(task: &mut AcceptedTask) -> Option<CommitCallback> {
    let context = task.context.take_if(|context| has_commit_callback(context))?;
    let wrapper = context.downcast::<ContextWithCommitCallback>().ok()?;
    task.context = wrapper.context;
    Some(wrapper.callback)
}

/// The error of [`Node::apply`](crate::Node::apply): the task was not queued and can be retried.
#[must_use = "the task's callback does not run unless the task is retried or `run_callback` is called"]
pub struct RejectedTask {
    /// Never locked. The mutex makes this error `Sync`, as `anyhow` and most boxed errors require.
    task: Box<Mutex<Task>>,
    /// Why the task was rejected.
    pub reason: Rejection,
}

impl RejectedTask {
    pub(crate) fn new(task: Task, reason: Rejection) -> Self {
        Self { task: Box::new(Mutex::new(task)), reason }
    }

    /// Returns the unchanged task, for a retry.
    pub fn into_task(self) -> Task {
        self.task.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the task's callback with [`Outcome::Rejected`] on the current thread, as SOFAJRaft
    /// does.
    pub fn run_callback(self) {
        let reason = self.reason.clone();
        let Task(task) = self.into_task();
        if let Some(done) = task.done {
            done.run(Outcome::Rejected(reason));
        }
    }
}

impl fmt::Debug for RejectedTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RejectedTask({})", self.reason)
    }
}

impl fmt::Display for RejectedTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "task rejected: {}", self.reason)
    }
}

impl std::error::Error for RejectedTask {}
