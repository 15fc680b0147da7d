//! An in-memory log engine.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use jraft_spi::storage::{
    LogEngine, LogReader, LogStorage, OpenedLog, RaftMetaStorage, ReadLimit, Recovered,
    StorageError, SyncCallback,
};
use jraft_spi::{GroupId, LogEntry, LogIndex};

use crate::sync::Mutex;

/// A [`LogEngine`] that keeps logs in memory and reports writes as durable immediately.
///
/// The entries and the Raft metadata are kept until the engine is dropped, so a group that is
/// closed and reopened recovers them.
#[derive(Debug, Default)]
pub struct MemoryLogEngine {
    logs: BTreeMap<GroupId, Arc<MemoryLog>>,
}

impl MemoryLogEngine {
    /// Creates an engine with no logs.
    pub fn new() -> Self {
        Self::default()
    }
}

impl LogEngine for MemoryLogEngine {
    fn open(&mut self, group: &GroupId) -> Result<OpenedLog, StorageError> {
        let log = Arc::clone(self.logs.entry(group.clone()).or_default());
        let recovered = log.recovered();
        let writer = Writer { log: Arc::clone(&log) };
        Ok(OpenedLog::new(Box::new(writer), log, recovered))
    }

    fn groups(&mut self) -> Result<Vec<GroupId>, StorageError> {
        Ok(self.logs.keys().cloned().collect())
    }

    fn remove(&mut self, group: &GroupId) -> Result<(), StorageError> {
        self.logs.remove(group);
        Ok(())
    }

    fn sync(&mut self, done: SyncCallback) {
        // There is nothing to fsync, so report success immediately.
        done.succeed();
    }

    fn may_block(&self) -> bool {
        false
    }
}

#[derive(Debug, Default)]
struct MemoryLog {
    entries: Mutex<Entries>,
}

#[derive(Debug)]
struct Entries {
    first: LogIndex,
    entries: VecDeque<LogEntry>,
    meta: Option<Bytes>,
}

impl Default for Entries {
    fn default() -> Self {
        Self { first: LogIndex(1), entries: VecDeque::new(), meta: None }
    }
}

impl Entries {
    fn offset(&self, index: LogIndex) -> usize {
        index.0.saturating_sub(self.first.0) as usize
    }
}

impl MemoryLog {
    fn recovered(&self) -> Recovered {
        let log = self.entries.lock();
        let mut recovered = Recovered::empty();
        recovered.first = log.first;
        recovered.last = log.first.prev();
        for entry in &log.entries {
            recovered.push(entry);
        }
        recovered
    }
}

struct Writer {
    log: Arc<MemoryLog>,
}

impl RaftMetaStorage for Writer {
    fn load_meta(&self) -> Result<Option<Bytes>, StorageError> {
        Ok(self.log.entries.lock().meta.clone())
    }

    fn save_meta(&mut self, meta: &[u8]) -> Result<(), StorageError> {
        self.log.entries.lock().meta = Some(Bytes::copy_from_slice(meta));
        Ok(())
    }
}

impl LogStorage for Writer {
    fn append(&mut self, entries: &[LogEntry]) -> Result<(), StorageError> {
        let mut log = self.log.entries.lock();
        for entry in entries {
            let next_index = LogIndex(log.first.0 + log.entries.len() as u64);
            if entry.id.index != next_index {
                let actual = entry.id.index;
                return Err(StorageError::Other(format!(
                    "non-contiguous entries: expected index {next_index}, got {actual}"
                )));
            }
            log.entries.push_back(entry.clone());
        }
        Ok(())
    }

    fn truncate_prefix(&mut self, first_kept: LogIndex) -> Result<(), StorageError> {
        let mut log = self.log.entries.lock();
        let count = log.offset(first_kept).min(log.entries.len());
        log.entries.drain(..count);
        log.first = log.first.max(first_kept);
        Ok(())
    }

    fn truncate_suffix(&mut self, last_kept: LogIndex) -> Result<(), StorageError> {
        let mut log = self.log.entries.lock();
        let count = log.offset(last_kept.next());
        log.entries.truncate(count);
        Ok(())
    }

    fn reset(&mut self, next_index: LogIndex) -> Result<(), StorageError> {
        let mut log = self.log.entries.lock();
        log.first = next_index;
        log.entries = VecDeque::new();
        Ok(())
    }
}

impl LogReader for MemoryLog {
    fn read(
        &self,
        from: LogIndex,
        limit: ReadLimit,
        out: &mut Vec<LogEntry>,
    ) -> Result<(), StorageError> {
        let log = self.entries.lock();
        if from < log.first {
            return Ok(());
        }
        let mut bytes = 0;
        for entry in log.entries.iter().skip(log.offset(from)).take(limit.entries.max(1)) {
            out.push(entry.clone());
            bytes += entry.data.len();
            if bytes >= limit.bytes {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use jraft_spi::{LogId, Term};

    use super::*;

    fn entry(index: u64) -> LogEntry {
        LogEntry::data(LogId::new(LogIndex(index), Term(1)), vec![1, 2, 3].into())
    }

    #[test]
    fn reopened_log_keeps_its_entries() {
        let (mut engine, group) = (MemoryLogEngine::new(), "g".try_into().unwrap());
        let mut opened = engine.open(&group).unwrap();
        opened.storage.append(&[entry(1), entry(2), entry(3)]).unwrap();
        opened.storage.truncate_suffix(LogIndex(2)).unwrap();
        assert!(opened.storage.append(&[entry(4)]).is_err(), "a gap must be rejected");
        let reopened = engine.open(&group).unwrap();
        assert_eq!((reopened.recovered.first, reopened.recovered.last), (LogIndex(1), LogIndex(2)));
        let mut out = Vec::new();
        reopened.reader.read(LogIndex(2), ReadLimit { entries: 9, bytes: 99 }, &mut out).unwrap();
        assert_eq!(out, [entry(2)]);
    }

    #[test]
    fn keeps_metadata_until_group_is_removed() {
        let (mut engine, group) = (MemoryLogEngine::new(), "g".try_into().unwrap());
        let mut storage = engine.open(&group).unwrap().storage;
        storage.save_meta(b"vote").unwrap();
        storage.reset(LogIndex(5)).unwrap();
        assert_eq!(engine.open(&group).unwrap().storage.load_meta().unwrap().unwrap(), "vote");
        assert_eq!(engine.groups().unwrap(), std::slice::from_ref(&group));
        engine.remove(&group).unwrap();
        assert_eq!(engine.groups().unwrap(), []);
        let opened = engine.open(&group).unwrap();
        assert_eq!(
            (opened.storage.load_meta().unwrap(), opened.recovered),
            (None, Recovered::empty())
        );
    }
}
