//! The metadata of snapshot files reaches the state machine on every path that a snapshot takes.
#![cfg(all(feature = "bolt", feature = "wal"))]

use std::io::ErrorKind;
use std::path::Path;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use jraft_core::backup::Target;
use jraft_core::internal::{Part, StoppedDirectory, TargetExt};
use jraft_core::snapshot::{FileMeta, SaveSnapshot, SnapshotReader, SnapshotWriter};
use jraft_core::{ApplyError, Entries, StateMachine};

use crate::support::cluster::ALL;
use crate::support::{Cluster, blocking_runtime, in_virtual_time, runtime_options, wait_until};

const FILE: &str = "state";
const CHECKSUM: &str = "1f2e";
const MAX_VALUE_BYTES: usize = SnapshotWriter::MAX_FILE_META_BYTES - FILE.len() - CHECKSUM.len();

/// Saves its last command as the metadata of a file whose content never changes.
#[derive(Clone, Default)]
struct Register {
    value: Bytes,
    loaded: Arc<Mutex<Option<FileMeta>>>,
}

impl StateMachine for Register {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            self.value = entry.data().clone();
        }
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let meta = meta_with(&self.value);
        Some(SaveSnapshot::new(move |writer| {
            let too_early = writer.set_file_meta(FILE, meta.clone());
            assert_eq!(too_early.unwrap_err().kind(), ErrorKind::NotFound);
            writer.write("plain", b"")?;
            writer.write(FILE, b"constant")?;
            writer.set_file_meta(FILE, meta_with(b"replaced, so it does not count"))?;
            Ok(writer.set_file_meta(FILE, meta)?)
        }))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        assert!(snapshot.file_meta("plain")?.is_empty());
        assert_eq!(snapshot.file_meta("missing").unwrap_err().kind(), ErrorKind::NotFound);
        let meta = snapshot.file_meta(FILE)?;
        self.value = meta.user_meta.clone().unwrap_or_default();
        *self.loaded.lock().unwrap() = Some(meta.clone());
        Ok(())
    }
}

fn meta_with(value: &[u8]) -> FileMeta {
    FileMeta { user_meta: Some(Bytes::copy_from_slice(value)), checksum: Some(CHECKSUM.into()) }
}

impl Cluster<Register> {
    async fn single_register() -> Self {
        let mut cluster = Self::with_directories(runtime_options());
        cluster.hosts[0].runtime = Some(blocking_runtime());
        cluster.conf = "a:1".to_owned();
        cluster.start(0).await;
        cluster.leader().await;
        cluster
    }

    async fn save_value(&self, value: &[u8]) {
        self.node(0).propose::<()>(value.to_vec()).await.unwrap();
        self.node(0).snapshot().await.unwrap();
    }

    fn has_loaded(&self, member: usize, value: &[u8]) -> bool {
        *self.machine(member).loaded.lock().unwrap() == Some(meta_with(value))
    }

    /// Starts member 1 as the only voter of a new group.
    async fn restore_register(&mut self, backup: &Path) {
        let builder = self.builder_with_conf(1, "b:1").recover_from(backup);
        self.try_start(1, builder).await.unwrap();
    }
}

#[test]
fn survives_restart() {
    in_virtual_time(async {
        let mut cluster = Cluster::single_register().await;
        for value in [&b"\0\xff"[..], b""] {
            cluster.save_value(value).await;
            cluster.stop(0).await;
            cluster.start(0).await;
            assert!(cluster.has_loaded(0, value));
            cluster.leader().await;
        }
    });
}

#[test]
fn follower_gets_current_metadata_of_downloaded_and_reused_file() {
    in_virtual_time(async {
        let mut cluster = Cluster::<Register>::with_directories(runtime_options());
        cluster.options.filter_before_copy_remote = true;
        cluster.options.raft.log_retention_bytes = 0;
        cluster.options.raft.log_retention_for_peer_bytes = 0;
        cluster.start(&ALL).await;
        cluster.make_leader(0).await;
        for value in [vec![1], vec![2; MAX_VALUE_BYTES]] {
            cluster.stop(2).await;
            cluster.save_value(&value).await;
            let last = cluster.node(0).status().snapshot.index;
            wait_until(|| cluster.node(0).metrics().log.first > last).await;
            cluster.start(2).await;
            wait_until(|| cluster.node(2).status().applied >= last).await;
            assert!(cluster.has_loaded(2, &value));
        }
    });
}

#[test]
fn largest_metadata_survives_backup_of_running_group() {
    in_virtual_time(async {
        let mut cluster = Cluster::single_register().await;
        let value = vec![7; MAX_VALUE_BYTES];
        cluster.save_value(&value).await;
        let backup = cluster.root().join("backup");
        let target = Target::create(&cluster.runtime_of(0), &backup).await.unwrap();
        target.download_group(&"g".parse().unwrap(), &"a:1".parse().unwrap()).await.unwrap();
        target.complete().await.unwrap();

        cluster.restore_register(&backup).await;
        assert!(cluster.has_loaded(1, &value));
    });
}

#[test]
fn survives_backup_of_stopped_member() {
    in_virtual_time(async {
        let mut cluster = Cluster::single_register().await;
        cluster.save_value(b"saved").await;
        cluster.node(0).propose::<()>("only in the log").await.unwrap();
        cluster.stop(0).await;

        let directory = StoppedDirectory::open(&cluster.dir(0), |_| unreachable!("no database"));
        let mut directories = [directory.unwrap()];
        let part = Part { group: "g".parse().unwrap(), subdir: None };
        let replica = StoppedDirectory::newest_replica(&mut directories, &part.group).unwrap();
        let backup = cluster.root().join("backup");
        let target = Target::create(&cluster.runtime, &backup).await.unwrap();
        target.copy(replica, &part).await.unwrap();
        target.complete().await.unwrap();

        cluster.restore_register(&backup).await;
        assert!(cluster.has_loaded(1, b"saved"));
    });
}

#[test]
fn metadata_above_limit_fails_save() {
    in_virtual_time(async {
        let cluster = Cluster::single_register().await;
        cluster.node(0).propose::<()>(vec![7; MAX_VALUE_BYTES + 1]).await.unwrap();
        let error = cluster.node(0).snapshot().await.unwrap_err().to_string();
        let expected = "2097153 bytes of file metadata, and the limit is 2097152";
        assert!(error.contains(expected), "{error}");
    });
}
