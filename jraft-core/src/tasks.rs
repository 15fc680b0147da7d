//! [`Task`], a command with its completion callback, and the error that returns it to the caller.
//!
//! Corresponds to SOFAJRaft's `Task` and `Closure`.

use std::fmt;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use jraft_consensus::completion::{Done, ProposedTask};
use jraft_consensus::{Outcome, Rejection};
use jraft_spi::Term;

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

    /// Makes the node reject the task unless it is the leader in exactly `term`.
    pub const fn expected_term(mut self, term: Term) -> Self {
        self.0.expected_term = Some(term);
        self
    }

    /// Attaches a value that the local state machine can read with
    /// [`Entry::context`](crate::Entry::context). The value is not replicated.
    pub fn context<T: Send + 'static>(mut self, value: T) -> Self {
        self.0.context = Some(Box::new(value));
        self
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
