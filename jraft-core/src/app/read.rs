//! Linearizable, read-your-writes and stale reads of an application.

use std::sync::Arc;

use jraft_consensus::Rejection;
use jraft_spi::{LogIndex, RaftError, Status};

use super::state::{State, TryReadError};
use super::views::Views;
use super::{AppHandle, Application};
use crate::command::watch::ReadKind;
use crate::error::Error;
use crate::node::CallName;
use crate::state_machine::ApplyError;
use crate::sync::atomic::Ordering;
use crate::worker::fsm::waiters::Awaited;

/// The access of a handle to the state.
pub(super) enum Reader<V> {
    Memory(State<V>),
    Database(Arc<Views<V>>),
}

impl<V> Clone for Reader<V> {
    fn clone(&self) -> Self {
        match self {
            Self::Memory(state) => Self::Memory(state.clone()),
            Self::Database(views) => Self::Database(Arc::clone(views)),
        }
    }
}

impl<V> Reader<V> {
    /// Returns the function that fails if the result of a read must not be used.
    pub(super) fn end_read(&self) -> fn(&V) -> Result<(), Status> {
        match self {
            Self::Memory(_) => |_| Ok(()),
            Self::Database(views) => views.source.end_read,
        }
    }

    /// Fails with `EINVAL` if the calling thread has locked the state.
    pub(super) fn check_not_reentrant(&self) -> Result<(), Status> {
        match self {
            Self::Memory(state) => state.check_not_reentrant(),
            Self::Database(_) => Ok(()),
        }
    }
}

impl<A: Application> AppHandle<A> {
    /// Runs `f` on the state as a linearizable read, on any member.
    ///
    /// The state includes every command acknowledged before the call. The read uses
    /// [`Node::read_index`](crate::Node::read_index) and does not write to the log.
    ///
    /// With an `App`, keep `f` short, because no command can be applied while it runs. With a
    /// `StoredApp`, `f` runs on a worker thread and may block. Commands continue meanwhile, and up
    /// to 32 reads run at a time.
    ///
    /// ```
    #[doc = include_str!("example.txt")]
    /// counter.propose(5).await?;
    /// assert_eq!(counter.read(|counter| counter.0).await?, 5);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Returns a [`Rejection`] if no leader is found within `request_timeout_ms`; if this node has
    /// failed, is shutting down or is not a member; if its state machine has
    /// [halted](crate::status::NodeStatus::halted); if `f` meets a corrupt page of a database; or
    /// if called from within `apply` or another read.
    ///
    /// # Cancel safety
    /// Cancel safe. Dropping the future drops `f`, unless the state machine is about to run it. If
    /// `f` is already reading a database, its queries fail from then on.
    pub async fn read<T: Send + 'static>(
        &self,
        f: impl FnOnce(&A::View) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        self.read_as(CallName::of_function(&f), f).await
    }

    /// Like [`read`](Self::read), with the name under which the metrics show it.
    pub(super) async fn read_as<T: Send + 'static>(
        &self,
        name: CallName,
        f: impl FnOnce(&A::View) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        self.reader.check_not_reentrant().map_err(|error| self.rejection(error))?;
        // The simulator records when the read starts and when it observes the state.
        #[cfg(feature = "sim")]
        let f = {
            let on_read = self.raw.begin_read();
            move |app: &A::View| {
                on_read();
                f(app)
            }
        };
        // Wait until this node has applied the log up to the read index.
        let index = self.raw.read_index().await?;
        self.read_current_state(index, name, f).await
    }

    /// Like [`read`](Self::read), for a closure that can fail, such as an SQL query.
    ///
    /// It has the same error type as [`propose`](Self::propose), so a handler that reads and writes
    /// needs only one conversion.
    ///
    /// ```
    #[doc = include_str!("example.txt")]
    /// counter.propose(300).await?;
    /// let error = counter.try_read(|counter| u8::try_from(counter.0)).await.unwrap_err();
    /// assert_eq!(error.http_status(), 500);
    /// assert!(error.to_string().contains(&u8::try_from(300_i64).unwrap_err().to_string()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] with an error of `read`, or with [`Rejection::Query`] if `f`
    /// fails. For an error that callers need to match, use `read`, or return it inside `Ok`.
    ///
    /// # Cancel safety
    /// The same as for `read`.
    pub async fn try_read<T: Send + 'static, E: Into<ApplyError>>(
        &self,
        f: impl FnOnce(&A::View) -> Result<T, E> + Send + 'static,
    ) -> Result<T, Error> {
        let name = CallName::of_function(&f);
        let result = self.read_as(name, |view| f(view).map_err(Into::into)).await?;
        result.map_err(|error| {
            let status = Status::new(RaftError::EINVAL, format!("the query has failed: {error}"));
            Error::Rejected(Rejection::Query(status))
        })
    }

    /// Runs `f` on the state once this node has applied the entry at `index`.
    ///
    /// With an index from [`with_index`](super::AppProposal::with_index), obtained on any member,
    /// this provides read-your-writes consistency without contacting other members.
    ///
    /// ```
    #[doc = include_str!("example.txt")]
    /// let (_, index) = counter.propose(5).with_index().await?;
    /// assert_eq!(counter.read_after(index, |counter| counter.0).await?, 5);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Returns [`Rejection::Timeout`] if the entry is not applied within `request_timeout_ms`, or
    /// an error of [`Self::read_local`].
    ///
    /// # Cancel safety
    /// Cancel safe. Dropping the future drops `f`, unless the state machine is about to run it. If
    /// `f` is already reading a database, its queries fail from then on.
    pub async fn read_after<T: Send + 'static>(
        &self,
        index: LogIndex,
        f: impl FnOnce(&A::View) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        if self.node().applied() >= index {
            return self.read_local(f).await;
        }
        self.reader.check_not_reentrant().map_err(|error| self.rejection(error))?;
        self.read_when_applied(index, ReadKind::Caller, CallName::of_function(&f), f).await
    }

    /// Runs `f` on this node's current state, which may be stale.
    ///
    /// Contacts no other member. If the state machine is applying commands, the read waits for it
    /// to finish, without blocking the calling thread.
    ///
    /// ```
    #[doc = include_str!("example.txt")]
    /// counter.propose(5).await?;
    /// let total = counter.read_local(|counter| counter.0).await?;
    /// # assert_eq!(total, 5);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the state machine has [halted](crate::status::NodeStatus::halted)
    /// or stays busy for `request_timeout_ms`, or if called from within `apply` or another
    /// read.
    ///
    /// # Cancel safety
    /// Cancel safe. Dropping the future drops `f`, unless the state machine is about to run it. If
    /// `f` is already reading a database, its queries fail from then on.
    pub async fn read_local<T: Send + 'static>(
        &self,
        f: impl FnOnce(&A::View) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        self.read_current_state(LogIndex::ZERO, CallName::of_function(&f), f).await
    }

    /// Runs `f` on the state. This node must already have applied the entry at `index`.
    ///
    /// If the state is in memory and not locked, a short read runs on the calling thread.
    pub(crate) async fn read_current_state<T: Send + 'static>(
        &self,
        index: LogIndex,
        name: CallName,
        f: impl FnOnce(&A::View) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        if let Some(error) = self.node().inner().view.halt_reason() {
            return Err(self.rejection(error));
        }
        let Reader::Memory(state) = &self.reader else {
            return self.read_when_applied(index, ReadKind::Caller, name, f).await;
        };
        match state.try_read(name, f) {
            Err(TryReadError::Locked(f)) => self.read_on_fsm_worker(state, index, name, f).await,
            Err(TryReadError::Long(f)) => {
                self.read_on_fsm_worker(state, Awaited::LongReadTurn, name, f).await
            }
            Err(TryReadError::Rejected(error)) => Err(self.rejection(error)),
            Ok(result) => Ok(result),
        }
    }

    pub(super) fn rejection(&self, error: Status) -> Rejection {
        self.node().inner().rejection(error)
    }

    /// Runs `f` on a worker, once this node has applied the entry at `index`.
    pub(super) async fn read_when_applied<T: Send + 'static>(
        &self,
        index: LogIndex,
        kind: ReadKind,
        name: CallName,
        f: impl FnOnce(&A::View) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        let shared = self.node().inner();
        let views = match &self.reader {
            Reader::Database(views) => views,
            Reader::Memory(state) => return self.read_on_fsm_worker(state, index, name, f).await,
        };

        // The database may be wrong, unless that entry now has the leader's result.
        let index = index.max(shared.replay_differed_at);
        // A read that waits for its index must not take room in the queue.
        if self.node().applied() < index {
            shared.read_at(index, || ()).await?;
        }
        if !views.was_migrated.load(Ordering::Relaxed) {
            self.raw.wait_for_schema().await?;
        }
        views.read(shared, kind, name, f).await
    }

    async fn read_on_fsm_worker<T: Send + 'static>(
        &self,
        state: &State<A::View>,
        awaited: impl Into<Awaited>,
        name: CallName,
        f: impl FnOnce(&A::View) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        let shared = self.node().inner();
        let state = state.clone();
        let query = move || state.lock().timed_read(name, f);
        shared.query_when_applied(awaited, shared.read_limit(), query).result().await
    }
}
