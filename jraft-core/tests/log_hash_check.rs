//! Tests the log hash check, which compares a hash of each member's applied entries with the
//! leader's. It must detect a member whose log returns altered entries with valid checksums.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{PEERS, Sum, encode_number, in_virtual_time, runtime, sleep_ms, test_options};
use jraft_core::memory::MemoryLogEngine;
use jraft_core::status::ProblemKind;
use jraft_core::storage::{
    LogEngine, LogEntry, LogReader, OpenedLog, ReadLimit, SharedLogEngine, StorageError,
    SyncCallback,
};
use jraft_core::{GroupId, LogIndex, RaftGroupBuilder, RaftGroupService};

/// The number of entries to propose. The check hashes ranges of 4,096 entries, and this number is
/// enough to complete the first range.
const ENTRY_COUNT: i64 = 5000;
const ALTERED_INDEX: LogIndex = LogIndex(1234);

/// An in-memory log that alters one entry on read.
struct AlteringEngine(MemoryLogEngine);

struct AlteringReader(Arc<dyn LogReader>);

impl LogEngine for AlteringEngine {
    fn open(&mut self, group: &GroupId) -> Result<OpenedLog, StorageError> {
        let OpenedLog { storage, reader, recovered, .. } = self.0.open(group)?;
        Ok(OpenedLog::new(storage, Arc::new(AlteringReader(reader)), recovered))
    }

    fn sync(&mut self, done: SyncCallback) {
        self.0.sync(done);
    }
}

impl LogReader for AlteringReader {
    fn read(
        &self,
        from: LogIndex,
        limit: ReadLimit,
        out: &mut Vec<LogEntry>,
    ) -> Result<(), StorageError> {
        self.0.read(from, limit, out)?;
        for entry in out.iter_mut().filter(|entry| entry.id.index == ALTERED_INDEX) {
            entry.data = encode_number(2).into();
            entry.checksum = Some(entry.compute_checksum());
        }
        Ok(())
    }
}

#[test]
fn log_hash_check_identifies_divergent_member() {
    in_virtual_time(async {
        let runtime = runtime();
        let builder = |address: &str| -> RaftGroupBuilder {
            let builder = RaftGroupService::builder("g", address).initial_conf(PEERS.join(","));
            builder.runtime(&runtime).in_memory().options(test_options())
        };
        let disk = SharedLogEngine::new(AlteringEngine(MemoryLogEngine::new()));
        let faulty_builder = || builder("c:1").log_engine(&disk);
        let a = builder("a:1").start(Sum::default()).await.unwrap();
        let b = builder("b:1").start(Sum::default()).await.unwrap();
        let c = faulty_builder().start(Sum::default()).await.unwrap();
        a.node().wait_for_leader(Duration::from_secs(30)).await.unwrap();
        let leader = [&a, &b, &c].into_iter().find(|service| service.node().is_leader()).unwrap();
        let tasks: Vec<_> =
            (0..ENTRY_COUNT).map(|_| leader.node().propose::<i64>(encode_number(1))).collect();
        for task in tasks {
            task.await.unwrap();
        }
        let find_divergence = || {
            let reports = [&a, &b].map(|service| service.node().report());
            let mut faults =
                reports.iter().flat_map(|report| report.faults_of(ProblemKind::Diverged));
            faults.next().map(ToString::to_string)
        };
        // So far, `c` has applied the correct entries, which it still had in memory. Only after a
        // restart does it read them from its log, and so apply the altered one.
        c.shutdown().await.unwrap();
        assert_eq!(find_divergence(), None);
        let c = faulty_builder().start(Sum::default()).await.unwrap();
        let divergence = loop {
            match find_divergence() {
                Some(divergence) => break divergence,
                None => sleep_ms(20).await,
            }
        };
        assert_eq!(
            divergence,
            "c:1 applied different entries than the leader between indexes 0 and 4096"
        );
        for service in [a, b, c] {
            service.shutdown().await.unwrap();
        }
    });
}
