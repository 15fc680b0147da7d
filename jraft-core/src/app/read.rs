//! Linearizable, read-your-writes and stale reads of an application.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use jraft_consensus::Rejection;
use jraft_spi::env::SpawnTarget;
use jraft_spi::{LogIndex, RaftError, Status};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::state::{State, TryReadError};
use super::{AppHandle, Application};
use crate::command::watch::ReadKind;
use crate::error::Error;
use crate::node::CallName;
use crate::rejection;
use crate::state_machine::ApplyError;
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicBool, Ordering};

/// The number of reads of one database that can run at a time. Each takes a thread and a view.
const MAX_DATABASE_READS: usize = 32;
/// The number of batches of watches that can run beside them.
const MAX_WATCH_BATCHES: usize = 8;

/// Limits the concurrent reads of one database.
pub(super) struct Permits {
    callers: Arc<Semaphore>,
    watch_batches: Arc<Semaphore>,
}

/// Opens a view of a database. Only the FSM worker may call it, so that it never sees a snapshot
/// that is half loaded.
type OpenView<V> = Arc<dyn Fn() -> Result<(V, Interrupt), Status> + Send + Sync>;

/// Fails if the result of a read of this view must not be used.
type EndRead<V> = fn(&V) -> Result<(), Status>;

/// Returns the statement in which the read of this view has spent the most time.
type SlowestStatement<V> = fn(&V) -> Option<String>;

/// Makes the current and all later operations of one view fail. It is called from another thread,
/// possibly after the view has been dropped, and must then have no effect. It must not block.
#[cfg_attr(not(feature = "wal"), allow(unreachable_pub, reason = "a store needs a directory"))]
pub type Interrupt = Box<dyn FnOnce() + Send>;

/// Interrupts a read of a database when its caller stops waiting for it.
#[derive(Default)]
struct Cancellation(Mutex<CancellationState>);

#[derive(Default)]
enum CancellationState {
    #[default]
    NotStarted,
    Running(Interrupt),
    Ended,
}

impl Cancellation {
    /// Records that the read starts. Returns `false` if its caller has already left.
    fn start(&self, interrupt: Interrupt) -> bool {
        let mut state = self.0.lock();
        let has_caller = matches!(*state, CancellationState::NotStarted);
        if has_caller {
            *state = CancellationState::Running(interrupt);
        }
        has_caller
    }

    /// Ends the read. Returns its interrupt if it was running.
    fn end(&self) -> Option<Interrupt> {
        let previous = std::mem::replace(&mut *self.0.lock(), CancellationState::Ended);
        match previous {
            CancellationState::Running(interrupt) => Some(interrupt),
            CancellationState::NotStarted | CancellationState::Ended => None,
        }
    }
}

/// Held by the future of a read.
struct InterruptOnDrop(Arc<Cancellation>);

impl Drop for InterruptOnDrop {
    fn drop(&mut self) {
        if let Some(interrupt) = self.0.end() {
            interrupt();
        }
    }
}

/// The access of a handle to the state.
pub(super) enum Reader<V> {
    Memory(State<V>),
    Database {
        open_view: OpenView<V>,
        end_read: EndRead<V>,
        slowest_statement: SlowestStatement<V>,
        permits: Arc<Permits>,
        /// Whether the database had a schema when it was opened. A local read must not wait for a
        /// leader, and after a crash the version in the log is unknown until there is one.
        was_migrated: Arc<AtomicBool>,
    },
}

impl<V> Clone for Reader<V> {
    fn clone(&self) -> Self {
        match self {
            Self::Memory(state) => Self::Memory(state.clone()),
            Self::Database { open_view, end_read, slowest_statement, permits, was_migrated } => {
                Self::Database {
                    open_view: Arc::clone(open_view),
                    end_read: *end_read,
                    slowest_statement: *slowest_statement,
                    permits: Arc::clone(permits),
                    was_migrated: Arc::clone(was_migrated),
                }
            }
        }
    }
}

impl<V> Reader<V> {
    #[cfg_attr(not(feature = "wal"), expect(dead_code, reason = "a store needs a directory"))]
    pub(super) fn database(
        was_migrated: Arc<AtomicBool>,
        open: impl Fn() -> Result<(V, Interrupt), Status> + Send + Sync + 'static,
        end_read: EndRead<V>,
        slowest_statement: SlowestStatement<V>,
    ) -> Self {
        let permits = Arc::new(Permits {
            callers: Arc::new(Semaphore::new(MAX_DATABASE_READS)),
            watch_batches: Arc::new(Semaphore::new(MAX_WATCH_BATCHES)),
        });
        Self::Database {
            open_view: Arc::new(open),
            end_read,
            slowest_statement,
            permits,
            was_migrated,
        }
    }

    pub(super) fn end_read(&self) -> EndRead<V> {
        match self {
            Self::Memory(_) => |_| Ok(()),
            Self::Database { end_read, .. } => *end_read,
        }
    }

    /// Fails with `EINVAL` if the calling thread has locked the state.
    pub(super) fn check_not_reentrant(&self) -> Result<(), Status> {
        match self {
            Self::Memory(state) => state.check_not_reentrant(),
            Self::Database { .. } => Ok(()),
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
    /// If the state is in memory and not locked, `f` runs on the calling thread.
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
            Err(TryReadError::Locked(f)) => {
                self.read_when_applied(index, ReadKind::Caller, name, f).await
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
        let (open_view, slowest_statement, permits, was_migrated) = match &self.reader {
            Reader::Database { open_view, slowest_statement, permits, was_migrated, .. } => {
                (open_view, *slowest_statement, permits, was_migrated)
            }
            Reader::Memory(state) => {
                let state = state.clone();
                let query = move || state.lock().timed_read(name, f);
                return shared.query_when_applied(index, shared.read_limit(), query).result().await;
            }
        };

        // The database may be wrong, unless that entry now has the leader's result.
        let index = index.max(shared.replay_differed_at);
        // A read that waits for its index must not hold a permit.
        if self.node().applied() < index {
            shared.read_at(index, || ()).await?;
        }
        if !was_migrated.load(Ordering::Relaxed) {
            self.raw.wait_for_schema().await?;
        }
        let permit = self.read_permit(permits, kind).await?;

        let open_view = Arc::clone(open_view);
        let end_read = self.reader.end_read();
        let calls = Arc::clone(shared.calls());
        let f = move |view: &A::View| {
            let value = calls.time_concurrent_read(name, || f(view), || slowest_statement(view));
            // A batch checks the view after each watch, so that a bad page fails only that one.
            match kind {
                ReadKind::WatchBatch => Ok(value),
                ReadKind::Caller => end_read(view).map(|()| value),
            }
        };
        self.read_in_pool(index, open_view, permit, f).await
    }

    /// Opens a view once this node has applied the entry at `index`, and runs `f` on it.
    async fn read_in_pool<T: Send + 'static>(
        &self,
        index: LogIndex,
        open_view: OpenView<A::View>,
        permit: OwnedSemaphorePermit,
        f: impl FnOnce(&A::View) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Rejection> {
        let shared = self.node().inner();
        let spawner = Arc::clone(&shared.env.spawn);
        let (sender, receiver) = oneshot::channel();
        let cancellation = Arc::new(Cancellation::default());
        let _interrupt_on_drop = InterruptOnDrop(Arc::clone(&cancellation));
        let start = move || {
            let (view, interrupt) = open_view()?;
            if !cancellation.start(interrupt) {
                return Ok(());
            }
            let task = async move {
                let result = catch_unwind(AssertUnwindSafe(move || f(&view)));
                drop(cancellation.end());
                // The caller may have dropped its future.
                drop(sender.send(result));
                drop(permit);
            };
            spawner.spawn("read", &SpawnTarget::Pool, Box::pin(task));
            Ok(())
        };

        // Awaiting the start as well would wake the caller twice.
        let started = shared.query_when_applied(index, shared.read_limit(), start);
        match receiver.await {
            Ok(result) => {
                result.unwrap_or_else(|panic| resume_unwind(panic)).map_err(Rejection::Failed)
            }
            Err(_) => {
                started.result().await?;
                Err(rejection::shutting_down())
            }
        }
    }

    async fn read_permit(
        &self,
        permits: &Permits,
        kind: ReadKind,
    ) -> Result<OwnedSemaphorePermit, Rejection> {
        let (permits, limit, holders) = match kind {
            ReadKind::Caller => (&permits.callers, MAX_DATABASE_READS, "other reads"),
            ReadKind::WatchBatch => (&permits.watch_batches, MAX_WATCH_BATCHES, "watches"),
        };
        let shared = self.node().inner();
        let timeout = Duration::from_millis(shared.options.request_timeout_ms);
        tokio::select! {
            biased;
            Ok(permit) = Arc::clone(permits).acquire_owned() => Ok(permit),
            () = async { shared.env.sleep(timeout).await } => {
                let message = format!("{limit} {holders} are still running");
                Err(Rejection::Timeout(Status::new(RaftError::ETIMEDOUT, message)))
            }
        }
    }
}
