//! Tests of how the log worker records a data loss.

use super::*;

/// A log and a metadata storage whose saves stay pending until the test completes them.
#[derive(Clone, Default)]
struct Storage {
    pending_save: Arc<Mutex<Option<SyncCallback>>>,
    is_loss_cleared: Arc<Mutex<bool>>,
}

impl RaftMetaStorage for Storage {
    fn load(&mut self) -> Result<Option<RaftMeta>, StorageError> {
        Ok(None)
    }

    fn save(&mut self, _: &RaftMeta, done: SyncCallback) {
        *self.pending_save.lock() = Some(done);
    }
}

impl LogStorage for Storage {
    fn append(&mut self, _: &[LogEntry]) -> Result<(), StorageError> {
        Ok(())
    }

    fn truncate_prefix(&mut self, _: LogIndex) -> Result<(), StorageError> {
        Ok(())
    }

    fn truncate_suffix(&mut self, _: LogIndex) -> Result<(), StorageError> {
        Ok(())
    }

    fn reset(&mut self, _: LogIndex) -> Result<(), StorageError> {
        Ok(())
    }

    fn clear_data_loss(&mut self) -> Result<(), StorageError> {
        *self.is_loss_cleared.lock() = true;
        Ok(())
    }
}

#[test]
fn loss_is_cleared_only_after_metadata_is_durable() {
    for is_saved in [true, false] {
        let (mut worker, _) = worker(&SlowEngine::default());
        let storage = Storage::default();
        let group = worker.groups.get_mut(&0).unwrap();
        group.storage = Box::new(storage.clone());
        group.meta = Some(Box::new(storage.clone()));
        let (meta, mut context) = (RaftMeta::default(), Context::from_waker(Waker::noop()));
        let mut recording = pin!(worker.record_data_loss(/* slot */ 0, &meta));
        assert!(recording.as_mut().poll(&mut context).is_pending());
        assert!(!*storage.is_loss_cleared.lock());
        let save = storage.pending_save.lock().take().unwrap();
        save.finish(if is_saved { Ok(()) } else { Err(closed_error()) });
        let result = recording.poll(&mut context).map(|result| result.is_ok());
        assert_eq!(result, Poll::Ready(is_saved));
        assert_eq!(*storage.is_loss_cleared.lock(), is_saved);
    }
}
