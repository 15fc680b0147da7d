//! Bookkeeping for pending read requests.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use jraft_spi::LogIndex;
use jraft_spi::env::MonoTime;

use crate::closure::Reader;
use crate::sync::Mutex;
use crate::sync::atomic::AtomicUsize;

/// The reads that are pending at a node.
pub(super) struct Readers {
    pub(super) max_pending: usize,
    /// The number of reads that have not completed yet. New reads are rejected at `max_pending`.
    pub(super) pending: Arc<AtomicUsize>,
    /// Batches of reads that wait for their read index to be applied, as
    /// `(deadline, read index, batch)`, ordered by deadline. The references are weak because the
    /// state machine (FSM) worker owns the batches. If the worker stops, the batches are dropped
    /// and their reads fail.
    pub(super) parked: Mutex<VecDeque<(MonoTime, LogIndex, Weak<Batch>)>>,
}

/// Reads with the same read index. The FSM worker removes and completes them when that index is
/// applied, unless they have timed out first.
pub(super) type Batch = Mutex<Vec<Reader>>;

impl Readers {
    pub(super) fn new(max_pending: usize) -> Self {
        Self { max_pending, pending: Arc::default(), parked: Mutex::default() }
    }
}
