//! Stores the Raft log in a custom backend. Any ordered key-value store works, including one with
//! blocking calls. One engine serves all groups of a process, so they share each fsync.
//!
//! ```sh
//! cargo run --example custom_log      # proposes three entries to a single-node group
//! ```
//!
//! The trait documentation states what each method must guarantee.
#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use jraft_core::storage::{
    LogEngine, LogEntry, LogReader, LogStorage, OpenedLog, RaftMetaStorage, ReadLimit, Recovered,
    SharedLogEngine, StorageError, SyncCallback,
};
use jraft_core::{ApplyError, Entries, GroupId, LogIndex, RaftGroupService, StateMachine};

/// Opens the log of each group and makes writes durable.
struct KvEngine {
    kv: Arc<Kv>,
}

impl LogEngine for KvEngine {
    fn open(&mut self, group: &GroupId) -> Result<OpenedLog, StorageError> {
        let log = KvLog { kv: Arc::clone(&self.kv), group: group.clone() };
        let (first, last) = self.kv.bounds(group);
        // Reads the stored entries to build the summary of the log that a node needs at startup.
        let recovered = Recovered::scan(&log, first, last)?;
        Ok(OpenedLog::new(Box::new(log.clone()), Arc::new(log), recovered))
    }

    fn sync(&mut self, done: SyncCallback) {
        // Blocking is allowed: the engine runs on a dedicated thread.
        done.finish(self.kv.fsync());
    }
}

/// The log of one group.
#[derive(Clone)]
struct KvLog {
    kv: Arc<Kv>,
    group: GroupId,
}

/// The key of the term and the vote. The log starts at index 1.
const META: LogIndex = LogIndex(0);

impl RaftMetaStorage for KvLog {
    fn load_meta(&self) -> Result<Option<Bytes>, StorageError> {
        Ok(self.kv.entries().get(&(self.group.clone(), META)).cloned().map(Bytes::from))
    }

    fn save_meta(&mut self, meta: &[u8]) -> Result<(), StorageError> {
        Ok(self.kv.put(&self.group, META, meta)?)
    }
}

impl LogStorage for KvLog {
    fn append(&mut self, entries: &[LogEntry]) -> Result<(), StorageError> {
        for entry in entries {
            self.kv.put(&self.group, entry.id.index, &entry.encode())?;
        }
        Ok(())
    }

    fn truncate_prefix(&mut self, first_kept: LogIndex) -> Result<(), StorageError> {
        Ok(self.kv.remove(&self.group, META.next()..first_kept)?)
    }

    fn truncate_suffix(&mut self, last_kept: LogIndex) -> Result<(), StorageError> {
        Ok(self.kv.remove(&self.group, last_kept.next()..)?)
    }

    fn reset(&mut self, _next: LogIndex) -> Result<(), StorageError> {
        Ok(self.kv.remove(&self.group, META.next()..)?)
    }
}

impl LogReader for KvLog {
    fn read(
        &self,
        from: LogIndex,
        limit: ReadLimit,
        out: &mut Vec<LogEntry>,
    ) -> Result<(), StorageError> {
        for bytes in self.kv.scan(&self.group, from, limit.entries) {
            out.push(LogEntry::decode(&bytes)?);
        }
        Ok(())
    }
}

/// An in-memory stand-in for a persistent key-value store.
#[derive(Default)]
struct Kv(Mutex<BTreeMap<(GroupId, LogIndex), Vec<u8>>>);

impl Kv {
    fn put(&self, group: &GroupId, index: LogIndex, bytes: &[u8]) -> io::Result<()> {
        self.entries().insert((group.clone(), index), bytes.to_vec());
        Ok(())
    }

    fn remove(&self, group: &GroupId, range: impl RangeBounds<LogIndex>) -> io::Result<()> {
        self.entries().retain(|(key_group, index), _| key_group != group || !range.contains(index));
        Ok(())
    }

    fn scan(&self, group: &GroupId, from: LogIndex, max: usize) -> Vec<Vec<u8>> {
        let from = Bound::Included((group.clone(), from));
        let to = Bound::Included((group.clone(), LogIndex(u64::MAX)));
        self.entries().range((from, to)).take(max).map(|(_, bytes)| bytes.clone()).collect()
    }

    /// Returns the first and last index, or `(1, 0)` if the log is empty.
    fn bounds(&self, group: &GroupId) -> (LogIndex, LogIndex) {
        let entries = self.entries();
        let keys = entries.keys().filter(|(key_group, index)| key_group == group && *index != META);
        let mut indices = keys.map(|(_, index)| *index);
        match indices.next() {
            Some(first) => (first, indices.next_back().unwrap_or(first)),
            None => (LogIndex(1), LogIndex(0)),
        }
    }

    fn fsync(&self) -> io::Result<()> {
        Ok(())
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<(GroupId, LogIndex), Vec<u8>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A state machine that treats each entry as a line of text, and counts the lines.
#[derive(Default)]
struct LineCounter {
    lines: usize,
}

impl StateMachine for LineCounter {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            self.lines += 1;
            entry.reply(self.lines);
        }
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let kv = Arc::new(Kv::default());
    let me = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:8081".to_owned());
    let service = RaftGroupService::builder("lines", me.as_str())
        .initial_conf(me.as_str())
        .log_engine(&SharedLogEngine::new(KvEngine { kv: Arc::clone(&kv) }))
        .start(LineCounter::default())
        .await?;

    service.node().watch().until(|status| status.leader.is_some()).await?;
    for line in ["one", "two", "three"] {
        let count: usize = service.node().propose(line).await?;
        println!("{line} is line {count}");
    }

    service.shutdown().await?;
    let (first, last) = kv.bounds(&"lines".parse()?);
    println!("the store holds entries {first} to {last}");
    Ok(())
}
