//! Runs the reads of a database on views, which they share.
//!
//! Opening a view takes a step on the FSM worker and a transaction, and costs many times as much as
//! a small read. Reads therefore wait in a [`ReadQueue`], and one view serves many of them.

mod queue;
mod read;

use std::panic::resume_unwind;
use std::sync::{Arc, OnceLock};

use jraft_consensus::Rejection;
use jraft_spi::Status;
use tokio::sync::oneshot;

use self::queue::ReadQueue;
use self::read::{CancelOnDrop, Failure, Read};
use crate::command::watch::ReadKind;
use crate::node::{CallName, Calls, NodeImpl};
use crate::rejection;
use crate::sync::atomic::AtomicBool;

/// The number of reads of one database that can run at a time. Each takes a thread and a view.
const MAX_RUNNING_READS: usize = 32;
/// The number of batches of watches that can run beside them.
const MAX_RUNNING_WATCH_BATCHES: usize = 8;

/// Makes the current and all later operations of one view fail. It is called from another thread,
/// possibly after the view has been dropped, and must then have no effect. It must not block.
#[cfg_attr(not(feature = "wal"), allow(unreachable_pub, reason = "a store needs a directory"))]
pub type Interrupt = Box<dyn FnOnce() + Send>;

/// The functions of a `Store` that concern reads.
pub(super) struct ViewSource<V> {
    /// Only the FSM worker may call this, so that it never sees a snapshot that is half loaded.
    pub(super) open: Box<dyn Fn() -> Result<V, Status> + Send + Sync>,
    pub(super) start_read: fn(&V) -> Interrupt,
    /// Fails if the result of a read must not be used.
    pub(super) end_read: fn(&V) -> Result<(), Status>,
    pub(super) is_reusable: fn(&V) -> bool,
    pub(super) slowest_query: fn(&V) -> Option<String>,
}

/// The access of the handles to one database.
pub(super) struct Views<V> {
    pub(super) source: Arc<ViewSource<V>>,
    /// Whether the database had a schema when it was opened. A local read must not wait for a
    /// leader, and after a crash the version in the log is unknown until there is one.
    pub(super) was_migrated: Arc<AtomicBool>,
    /// Created by the first read, so that an idle group has none.
    callers: OnceLock<Arc<ReadQueue<V>>>,
    watch_batches: OnceLock<Arc<ReadQueue<V>>>,
}

impl<V: Send + 'static> Views<V> {
    #[cfg_attr(not(feature = "wal"), expect(dead_code, reason = "a store needs a directory"))]
    pub(super) fn new(source: ViewSource<V>, was_migrated: Arc<AtomicBool>) -> Self {
        let source = Arc::new(source);
        Self { source, was_migrated, callers: OnceLock::new(), watch_batches: OnceLock::new() }
    }

    /// Runs `f` on a view that is opened after this call. A panic continues in the caller.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        node: &Arc<NodeImpl>,
        kind: ReadKind,
        name: CallName,
        f: impl FnOnce(&V) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        let (sender, receiver) = oneshot::channel();
        let read = Read::new(move |session| {
            let result = session.and_then(|session| session.run(kind, name, f));
            let has_succeeded = result.is_ok();
            // The caller may have dropped its future.
            drop(sender.send(result));
            has_succeeded
        });
        let cancel_on_drop = CancelOnDrop::new(&read);
        self.queue(node, kind).push(read, node).await.map_err(|status| node.rejection(status))?;
        let result = receiver.await;
        cancel_on_drop.disarm();

        match result.map_err(|_| rejection::shutting_down())? {
            Ok(value) => Ok(value),
            Err(Failure::NotStarted(status)) => Err(node.rejection(status)),
            Err(Failure::Invalidated(status)) => Err(Rejection::Failed(status)),
            Err(Failure::Panicked(panic)) => resume_unwind(panic),
        }
    }

    fn queue(&self, node: &Arc<NodeImpl>, kind: ReadKind) -> &Arc<ReadQueue<V>> {
        let (queue, max_workers, holders) = match kind {
            ReadKind::Caller => (&self.callers, MAX_RUNNING_READS, "other reads"),
            ReadKind::WatchBatch => (&self.watch_batches, MAX_RUNNING_WATCH_BATCHES, "watches"),
        };
        queue.get_or_init(|| ReadQueue::new(node, &self.source, max_workers, holders))
    }
}

/// An open view, and what a read needs to use it.
struct Session<'a, V> {
    view: &'a V,
    source: &'a ViewSource<V>,
    calls: &'a Calls,
}
