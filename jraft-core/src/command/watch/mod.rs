//! Watches: waits for a condition on the state of one member.
//!
//! The library cannot know what a condition depends on, so it has to check every watch again after
//! a write. To keep that cheap, one task per member checks them in *batches*, each on one view of
//! the state. A batch ends after [`MAX_BATCH_TIME`], and the task then pauses for 19 times as
//! long as the batch took. Watches thus use about 5% of the state machine's time, and the more
//! there are, the more writes one check covers. `queue.rs` tracks which watches are due.
//!
//! With a database, a batch runs on a thread of its own. If one check is slow, the task does not
//! wait for it, and the next batch continues with the other watches.
//!
//! A watch starts with a read barrier, so it never sees a state that is older than its start. It
//! has no deadline. To avoid waiting forever, it fails when its member can no longer keep up with
//! the committed log. The member's status does not show that reliably: a lagging member still
//! receives heartbeats, and an isolated learner keeps its leader. The task therefore repeats the
//! read barrier while there are watches.

mod queue;

use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use jraft_consensus::Rejection;
use jraft_spi::env::Clock;
use jraft_spi::{LogIndex, RaftError, Status};
use tokio::sync::{Notify, oneshot};

pub(crate) use self::queue::Watches;
use self::queue::{Condition, Outcome};
use super::handle::RawHandle;
use crate::rejection;
use crate::sync::panic_text;
use crate::worker::fsm::waiters::Limit;

/// After this time, a batch starts no further check. With an `App`, commands wait for a batch.
const MAX_BATCH_TIME: Duration = Duration::from_millis(5);
/// A pause lasts this many times as long as the work before it.
const PAUSE_FACTOR: u32 = 19;
/// A batch may only seem slow, because its process was paused.
const MAX_PAUSE: Duration = Duration::from_millis(900);

/// Whom a read serves. A database limits each kind on its own, so that neither starves the other.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReadKind {
    Caller,
    WatchBatch,
}

/// The state of a member, as watches see it.
pub(crate) trait WatchedState: Clone + Send + Sync + 'static {
    /// What a condition receives.
    type View: 'static;

    fn member(&self) -> &RawHandle;

    /// Returns whether no command is applied while a read runs.
    fn reads_block_commands(&self) -> bool;

    /// Returns the function that fails if what was read from a view must not be used.
    fn end_read(&self) -> fn(&Self::View) -> Result<(), Status> {
        |_| Ok(())
    }

    /// Runs `f` on a worker thread, once the member has applied the entry at `index`.
    fn read_at<T: Send + 'static>(
        &self,
        index: LogIndex,
        kind: ReadKind,
        f: impl FnOnce(&Self::View) -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, Rejection>> + Send;
}

/// Calls `condition` until it returns `Some`: first after a read barrier, and then after writes.
pub(crate) async fn wait_for<S: WatchedState, T: Send + 'static>(
    state: &S,
    watches: &Arc<Watches<S::View>>,
    mut condition: impl FnMut(&S::View) -> Option<T> + Send + 'static,
) -> Result<T, Rejection> {
    let member = state.member();
    let read_index = member.confirm_up_to_date().await?;
    member.wait_for_schema().await?;
    let index = member.node().applied().max(read_index);
    let first_check = move |view: &S::View| (condition(view), condition);
    let (value, mut condition) = state.read_at(index, ReadKind::Caller, first_check).await?;
    if let Some(value) = value {
        return Ok(value);
    }

    let condition = Condition::new(move |view| Some(Box::new(condition(view)?)), index);
    let watch = watches.insert(condition);
    if watch.needs_task {
        member.node().inner().env.spawn_on_loop("watches", Task::new(state, watches).run());
    }
    match watch.outcome().await {
        Outcome::Value(value) => Ok(*value.downcast().expect("a watch has one type")),
        Outcome::Failed(error) => Err(error),
        Outcome::Panicked(panic) => resume_unwind(panic),
    }
}

/// Serves the watches of one member, for as long as there are any.
struct Task<S: WatchedState> {
    state: S,
    watches: Arc<Watches<S::View>>,
    /// What the remaining watches get when this value is dropped, as also happens if the event loop
    /// stops. `None` once a successor may have started.
    error: Option<Rejection>,
}

impl<S: WatchedState> Task<S> {
    fn new(state: &S, watches: &Arc<Watches<S::View>>) -> Self {
        let error = Some(rejection::shutting_down());
        Self { state: state.clone(), watches: Arc::clone(watches), error }
    }

    async fn run(mut self) {
        self.error = tokio::select! {
            biased;
            error = self.check_after_writes() => Some(error),
            result = self.confirm_up_to_date_until_idle() => result.err(),
        };
    }

    /// Repeats the read barrier once per election timeout. More watches do not cause more reads.
    async fn confirm_up_to_date_until_idle(&self) -> Result<(), Rejection> {
        let member = self.state.member();
        let shared = member.node().inner();
        loop {
            shared.env.sleep(shared.election_timeout()).await;
            if self.watches.stop_if_idle() {
                return Ok(());
            }
            member.confirm_up_to_date().await?;
        }
    }

    /// Runs batches until the member stops applying entries, and returns why it has.
    async fn check_after_writes(&self) -> Rejection {
        let env = &self.state.member().node().inner().env;
        loop {
            if let Err(error) = self.wait_until_due().await {
                return error;
            }
            let duration = self.run_batch().await;
            env.sleep((duration * PAUSE_FACTOR).min(MAX_PAUSE)).await;
        }
    }

    async fn wait_until_due(&self) -> Result<(), Rejection> {
        let node = self.state.member().node();
        while let Some(index) = self.watches.awaited_index(node.applied()) {
            let applied = node.inner().query_when_applied(index, Limit::None, || Ok(()));
            tokio::select! {
                biased;
                result = applied.result() => result?,
                () = self.watches.became_due() => {}
            }
        }
        Ok(())
    }

    /// Starts a batch, and returns how long it has waited for its checks.
    async fn run_batch(&self) -> Duration {
        let node = self.state.member().node();
        let env = &node.inner().env;
        let (on_start, started) = oneshot::channel();
        let (on_end, ended) = oneshot::channel();
        let batch = Batch {
            watches: Arc::clone(&self.watches),
            clock: Arc::clone(&env.clock),
            index: node.applied(),
            cancelled: Arc::default(),
            end_read: self.state.end_read(),
        };
        env.spawn_on_loop("watch batch", batch.run(self.state.clone(), on_start, on_end));

        // The batch may first wait for the state machine. If it fails, it drops both senders.
        started.await.ok();
        tokio::select! {
            biased;
            duration = ended => duration.unwrap_or_default(),
            () = env.sleep(MAX_BATCH_TIME), if !self.state.reads_block_commands() => MAX_BATCH_TIME,
        }
    }
}

impl<S: WatchedState> Drop for Task<S> {
    fn drop(&mut self) {
        if let Some(error) = &self.error {
            self.watches.stop_and_fail_all(error);
        }
    }
}

/// Checks the watches that are due on one view of the state.
struct Batch<V> {
    watches: Arc<Watches<V>>,
    clock: Arc<dyn Clock>,
    /// The view includes the entry at this index.
    index: LogIndex,
    /// Notified if the watch that is being checked ends meanwhile.
    cancelled: Arc<Notify>,
    end_read: fn(&V) -> Result<(), Status>,
}

impl<V: 'static> Batch<V> {
    async fn run(
        self,
        state: impl WatchedState<View = V>,
        on_start: oneshot::Sender<()>,
        on_end: oneshot::Sender<Duration>,
    ) {
        let watches = Arc::clone(&self.watches);
        let cancelled = Arc::clone(&self.cancelled);
        let read = state.read_at(self.index, ReadKind::WatchBatch, move |view| {
            // The task may have stopped waiting for either event.
            on_start.send(()).ok();
            on_end.send(self.check_due(view)).ok();
        });
        // Dropping the read interrupts the queries of a database.
        tokio::select! {
            biased;
            result = fail_on_panic(read) => result.unwrap_or_else(|error| watches.fail_all(&error)),
            () = cancelled.notified() => {}
        }
    }

    /// Checks watches until none is due or the time is up, and returns how long that took.
    fn check_due(&self, view: &V) -> Duration {
        let start = self.clock.now();
        let elapsed = || self.clock.now().since(start);
        while elapsed() < MAX_BATCH_TIME
            && let Some((id, mut condition)) = self.watches.start_check(self.index, &self.cancelled)
        {
            let outcome = condition.check(view, self.index);
            if let Err(status) = (self.end_read)(view) {
                self.watches.end(id, Outcome::Failed(Rejection::Failed(status)));
                break;
            }
            let has_caller = match outcome {
                Some(outcome) => self.watches.end(id, outcome),
                None => self.watches.end_check(id, condition),
            };
            // The view may have been interrupted, and would then fail the next check.
            if !has_caller {
                break;
            }
        }
        elapsed()
    }
}

/// Turns a panic into an error. A read continues the panic of a store in its caller, but the read
/// of a batch has none.
async fn fail_on_panic(read: impl Future<Output = Result<(), Rejection>>) -> Result<(), Rejection> {
    let mut read = pin!(read);
    poll_fn(|context| {
        let result = catch_unwind(AssertUnwindSafe(|| read.as_mut().poll(context)));
        result.unwrap_or_else(|panic| {
            let message = format!("reading the state has panicked: {}", panic_text(&*panic));
            Poll::Ready(Err(Rejection::Failed(Status::new(RaftError::EINTERNAL, message))))
        })
    })
    .await
}

impl RawHandle {
    /// Runs a [read barrier](Self::read_index). Every error that was retried until the timeout is
    /// returned as [`Rejection::Timeout`], so that a caller can distinguish it from final errors.
    pub(crate) async fn confirm_up_to_date(&self) -> Result<LogIndex, Rejection> {
        self.read_index().await.map_err(|error| {
            super::read::final_error(self.node(), &error).unwrap_or_else(|| {
                let message = format!("{} cannot follow the log: {error}", self.node().id());
                Rejection::Timeout(Status::new(RaftError::ETIMEDOUT, message))
            })
        })
    }
}
