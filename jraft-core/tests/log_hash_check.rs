//! The log hash check finds a member whose log returns altered entries with valid checksums.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{PEERS, Sum, number, quick, runtime, tick, within};
use jraft_core::members::GroupId;
use jraft_core::memory::{MemoryLogEngine, MemoryMetaStorage, Network};
use jraft_core::storage::{
    Durable, LogEngine, LogEntry, LogIndex, LogReader, OpenedLog, ReadLimit, SharedLogEngine,
    StorageError,
};
use jraft_core::{RaftGroupBuilder, RaftGroupService};

/// More entries than one hash range covers.
const ENTRIES: i64 = 5000;
const CHANGED: LogIndex = LogIndex(1234);

/// An in-memory log that alters one entry on read.
struct Forged(MemoryLogEngine);

struct ForgedReader(Arc<dyn LogReader>);

impl LogEngine for Forged {
    fn open(&mut self, group: &GroupId) -> Result<OpenedLog, StorageError> {
        let OpenedLog { storage, reader, recovered, .. } = self.0.open(group)?;
        Ok(OpenedLog::new(storage, Arc::new(ForgedReader(reader)), recovered))
    }

    fn sync(&mut self, done: Durable) {
        self.0.sync(done);
    }
}

impl LogReader for ForgedReader {
    fn read(
        &self,
        from: LogIndex,
        limit: ReadLimit,
        out: &mut Vec<LogEntry>,
    ) -> Result<(), StorageError> {
        self.0.read(from, limit, out)?;
        for entry in out.iter_mut().filter(|entry| entry.id.index == CHANGED) {
            entry.data = number(2).into();
            entry.checksum = Some(entry.compute_checksum());
        }
        Ok(())
    }
}

#[test]
fn log_hash_check_identifies_divergent_member() {
    within(async {
        let (runtime, network) = (runtime(), Network::new());
        let builder = |me: &str| -> RaftGroupBuilder {
            let builder = RaftGroupService::builder("g", me).initial_conf(PEERS.join(","));
            builder.runtime(&runtime).in_memory(&network).options(quick())
        };
        let disk = SharedLogEngine::new(Forged(MemoryLogEngine::new()));
        let meta = MemoryMetaStorage::new();
        let odd = || builder("c:1").log_engine(&disk).meta_storage(meta.clone());
        let a = builder("a:1").start(Sum::default()).await.unwrap();
        let b = builder("b:1").start(Sum::default()).await.unwrap();
        let c = odd().start(Sum::default()).await.unwrap();
        a.node().wait_for_leader(Duration::from_secs(30)).await.unwrap();
        let leader = [&a, &b, &c].into_iter().find(|one| one.node().is_leader()).unwrap();
        let tasks: Vec<_> = (0..ENTRIES).map(|_| leader.node().propose::<i64>(number(1))).collect();
        for task in tasks {
            task.await.unwrap();
        }
        let finds = || {
            let reports = [&a, &b].map(|one| one.node().report());
            reports.into_iter().find_map(|report| report.state_divergence)
        };
        // The member received correct entries. It reads them from its log only after a restart.
        c.shutdown().await;
        assert_eq!(finds(), None);
        let c = odd().start(Sum::default()).await.unwrap();
        let found = loop {
            match finds() {
                Some(found) => break found,
                None => tick(20).await,
            }
        };
        assert_eq!(
            found,
            "c:1 applied different entries than the leader between indexes 0 and 4096"
        );
        for service in [a, b, c] {
            service.shutdown().await;
        }
    });
}
