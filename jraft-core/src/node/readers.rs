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
    pub(super) pending: Arc<AtomicUsize>,
    /// Reads that wait for their read index to be applied, ordered by deadline. The FSM worker owns
    /// the batches, so the reads fail if the worker stops.
    pub(super) parked: Mutex<VecDeque<(MonoTime, LogIndex, Weak<Batch>)>>,
}

/// Reads with the same read index. Emptied by the FSM worker or on timeout.
pub(super) type Batch = Mutex<Vec<Reader>>;

impl Readers {
    pub(super) fn new(max_pending: usize) -> Self {
        Self { max_pending, pending: Arc::default(), parked: Mutex::default() }
    }
}
