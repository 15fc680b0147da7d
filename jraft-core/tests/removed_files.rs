//! A running node detects that its files were removed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::{PEERS, Sum, number, quick, runtime, within};
use jraft_core::members::GroupId;
use jraft_core::memory::{MemoryLogEngine, Network};
use jraft_core::status::Role;
use jraft_core::storage::{Durable, LogEngine, OpenedLog, SharedLogEngine, StorageError};
use jraft_core::{PeerId, RaftError, RaftGroupService};

/// A log that can simulate the removal of its files.
#[derive(Default)]
struct Files {
    log: MemoryLogEngine,
    removed: Arc<AtomicBool>,
}

impl LogEngine for Files {
    fn open(&mut self, group: &GroupId) -> Result<OpenedLog, StorageError> {
        self.log.open(group)
    }

    fn sync(&mut self, done: Durable) {
        self.log.sync(done);
    }

    fn check_files(&mut self) -> Result<(), StorageError> {
        match self.removed.load(Ordering::SeqCst) {
            true => Err(StorageError::Other("the files were removed".to_owned())),
            false => Ok(()),
        }
    }
}

#[test]
fn leader_steps_down_and_stops_if_its_files_are_removed() {
    within(async {
        let (runtime, network) = (runtime(), Network::new());
        let (mut services, mut removed) = (Vec::new(), Vec::new());
        for me in PEERS {
            let files = Files::default();
            removed.push(Arc::clone(&files.removed));
            let builder = RaftGroupService::builder("g", me).initial_conf(PEERS.join(","));
            let builder = builder.runtime(&runtime).in_memory(&network).options(quick());
            let builder = builder.log_engine(&SharedLogEngine::new(files));
            services.push(builder.start(Sum::default()).await.unwrap());
        }
        let mut watch = services[0].node().watch();
        let leader = watch.until(|status| status.leader.is_some()).await.leader.unwrap();
        let at = services.iter().position(|one| *one.node().id() == leader).unwrap();
        let node = services[at].node();
        node.watch().until(|status| status.role == Role::Leader).await;
        assert_eq!(node.propose::<i64>(number(1)).await.unwrap(), 1);
        removed[at].store(true, Ordering::SeqCst);
        // The node detects the removal without any write or request.
        let reason = services[at].stopped().await;
        assert!(reason.is(RaftError::EIO) && reason.message().contains("were removed"), "{reason}");
        let mut watch = services[(at + 1) % PEERS.len()].node().watch();
        let is_new = |next: &PeerId| *next != leader;
        let next = watch.until(|status| status.leader.as_ref().is_some_and(is_new)).await;
        assert_ne!(next.role, Role::Error);
    });
}
