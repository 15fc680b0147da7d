//! `Reader`: who waits for the index of a read, and counts until it is told.

use std::fmt;
use std::sync::Arc;

use jraft_spi::{LogIndex, ReadOnlyOption, Status};
use tokio::sync::oneshot;

use crate::sync::atomic::{AtomicUsize, Ordering};

/// What a reader is told: what this node has applied, or why it cannot know what to apply.
pub(crate) type ReadResult = Result<LogIndex, Status>;

/// One read that waits.
pub(crate) struct Reader {
    sender: oneshot::Sender<ReadResult>,
    option: ReadOnlyOption,
    _permit: Permit,
}

/// A place among the reads that may wait at a node. Given back when dropped.
struct Permit(Arc<AtomicUsize>);

impl Reader {
    /// A reader. If `most` wait already, its answer is given back.
    pub(crate) fn new(
        sender: oneshot::Sender<ReadResult>,
        option: ReadOnlyOption,
        pending: &Arc<AtomicUsize>,
        max_pending: usize,
    ) -> Result<Self, oneshot::Sender<ReadResult>> {
        let permit = Permit(Arc::clone(pending));
        if pending.fetch_add(1, Ordering::Relaxed) < max_pending {
            Ok(Self { sender, option, _permit: permit })
        } else {
            Err(sender)
        }
    }

    pub(crate) const fn option(&self) -> ReadOnlyOption {
        self.option
    }

    /// Tells the reader, who may have given up. Wakes a task of the application: not under a lock.
    pub(crate) fn complete(self, result: ReadResult) {
        drop(self.sender.send(result));
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reader")
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
