//! In-memory storage for Raft metadata.

use std::sync::Arc;

use jraft_spi::storage::{RaftMeta, RaftMetaStorage, StorageError, SyncCallback};

use crate::sync::Mutex;

/// A [`RaftMetaStorage`] that keeps one node's [`RaftMeta`] in memory.
///
/// Clones share the stored value, so a test can restart a node with its previous metadata.
#[derive(Clone, Debug, Default)]
pub struct MemoryMetaStorage(Arc<Mutex<Option<RaftMeta>>>);

impl MemoryMetaStorage {
    /// Creates an empty storage.
    pub fn new() -> Self {
        Self::default()
    }
}

impl RaftMetaStorage for MemoryMetaStorage {
    fn load(&mut self) -> Result<Option<RaftMeta>, StorageError> {
        Ok(self.0.lock().clone())
    }

    fn save(&mut self, meta: &RaftMeta, done: SyncCallback) {
        *self.0.lock() = Some(meta.clone());
        done.succeed();
    }
}
