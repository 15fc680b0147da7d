//! A pending ReadIndex request of a local caller.

use std::fmt;
use std::sync::Arc;

use jraft_spi::{LogIndex, ReadOnlyOption, Status};
use tokio::sync::oneshot;

use crate::sync::atomic::{AtomicUsize, Ordering};

/// The result of a read: the read index, which this node has already applied, or the reason why the
/// read failed.
pub(crate) type ReadResult = Result<LogIndex, Status>;

/// A pending read. It counts against the node's limit on pending reads until it is completed or
/// dropped.
pub(crate) struct Reader {
    sender: oneshot::Sender<ReadResult>,
    option: ReadOnlyOption,
    _permit: Permit,
}

/// One unit of the limit on pending reads, released on drop.
struct Permit(Arc<AtomicUsize>);

impl Reader {
    /// Creates a read and counts it in `pending`. Returns `sender` as the error if `max_pending`
    /// reads are already pending.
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

    /// Returns how the leader confirms its leadership for this read: by quorum or by lease.
    pub(crate) const fn option(&self) -> ReadOnlyOption {
        self.option
    }

    /// Completes the read. This wakes an application task, so do not call it under a lock.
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
