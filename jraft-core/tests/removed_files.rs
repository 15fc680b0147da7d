//! Tests that a running node detects the removal of its files.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::{PEERS, Sum, encode_number, in_virtual_time, runtime, test_options};
use jraft_core::memory::MemoryLogEngine;
use jraft_core::status::Role;
use jraft_core::storage::{LogEngine, OpenedLog, SharedLogEngine, StorageError, SyncCallback};
use jraft_core::{GroupId, PeerId, RaftError, RaftGroupService};

/// A log that can simulate the removal of its files.
#[derive(Default)]
struct RemovableLog {
    log: MemoryLogEngine,
    is_removed: Arc<AtomicBool>,
}

impl LogEngine for RemovableLog {
    fn open(&mut self, group: &GroupId) -> Result<OpenedLog, StorageError> {
        self.log.open(group)
    }

    fn sync(&mut self, done: SyncCallback) {
        self.log.sync(done);
    }

    fn check_files(&mut self) -> Result<(), StorageError> {
        match self.is_removed.load(Ordering::SeqCst) {
            true => Err(StorageError::Other("the files were removed".to_owned())),
            false => Ok(()),
        }
    }
}

#[test]
fn leader_stops_if_its_files_are_removed() {
    in_virtual_time(async {
        let runtime = runtime();
        let (mut services, mut removal_flags) = (Vec::new(), Vec::new());
        for address in PEERS {
            let engine = RemovableLog::default();
            removal_flags.push(Arc::clone(&engine.is_removed));
            let builder = RaftGroupService::builder("g", address).initial_conf(PEERS.join(","));
            let builder = builder.runtime(&runtime).in_memory().options(test_options());
            let builder = builder.log_engine(&SharedLogEngine::new(engine));
            services.push(builder.start(Sum::default()).await.unwrap());
        }
        let mut watch = services[0].node().watch();
        let leader = watch.until(|status| status.leader.is_some()).await.unwrap().leader.unwrap();
        let leader_position =
            services.iter().position(|service| *service.node().id() == leader).unwrap();
        let node = services[leader_position].node();
        node.watch().until(|status| status.role == Role::Leader).await.unwrap();
        assert_eq!(node.propose::<i64>(encode_number(1)).await.unwrap(), 1);
        removal_flags[leader_position].store(true, Ordering::SeqCst);
        // The node detects the removal without any write or request.
        let reason = services[leader_position].stopped().await;
        assert!(reason.is(RaftError::EIO) && reason.message().contains("were removed"), "{reason}");
        let mut watch = services[(leader_position + 1) % PEERS.len()].node().watch();
        let is_new_leader = |peer: &PeerId| *peer != leader;
        let status =
            watch.until(|status| status.leader.as_ref().is_some_and(is_new_leader)).await.unwrap();
        assert_ne!(status.role, Role::Error);
    });
}
