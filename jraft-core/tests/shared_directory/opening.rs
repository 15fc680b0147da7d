//! Starting and listing the groups of a directory, and the fsyncs that they share.

use std::sync::Mutex;

use futures_util::future::join_all;
use jraft_core::StartError;
use jraft_core::internal::RaftGroupBuilderExt;
use jraft_core::memory::MemoryLogEngine;
use jraft_core::storage::SharedLogEngine;
use jraft_storage::sim_disk::{Crash, HookAction, Op};

use super::*;
use crate::support::{block, blocking_runtime, in_virtual_time, runtime_builder, wait_until};

#[test]
fn groups_are_listed_and_restart_after_power_loss() {
    in_virtual_time(async {
        let host = Host::alone(SimDisk::new(1));
        assert!(host.stored_groups().await.is_empty() && host.disk.files().is_empty());
        let services = join_all(["c", "a", "b"].map(|group| host.start(group))).await;
        for (service, bytes) in services.iter().zip([3, 1, 2]) {
            add(service, bytes).await;
        }
        services[1].node().snapshot().await.unwrap();
        assert_eq!(add(&services[1], 10).await, 11);
        assert_eq!(host.stored_groups().await, ["a", "b", "c"]);

        let host = Host::alone(host.disk.fork().crash(Crash::LoseUnsynced));
        assert_eq!(host.stored_groups().await, ["a", "b", "c"]);
        let has_default_size = host.disk.files().iter().any(|(_, len)| *len > 64 << 10);
        assert!(!has_default_size, "listing must not create a segment of the default size");
        for (group, total) in [("b", 102), ("a", 111), ("c", 103)] {
            let service = host.start(group).await;
            assert_eq!(add(&service, 100).await, total);
            service.shutdown().await.unwrap();
        }
    });
}

#[test]
#[cfg_attr(windows, ignore = "Windows needs a privilege for symbolic links")]
fn all_spellings_of_new_directory_share_its_log() {
    in_virtual_time(async {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("real")).unwrap();
        jraft_test_support::files::symlink("real", root.path().join("link"));
        let runtime = runtime_builder().transport(Arc::new(PipeNet::new()));
        let host = Host { runtime: runtime.build().unwrap(), ..Host::alone(SimDisk::new(1)) };
        let start = |(group, path)| {
            host.builder(group).shared_data_dir(root.path().join(path)).start(ByteCount::default())
        };
        let paths = [("a", "real/x/data"), ("b", "link/./x/data/"), ("c", "link/x/../x/data")];
        let mut services = join_all(paths.map(start)).await;
        services.push(start(("d", "link/x/data")).await);
        for service in &services {
            assert_eq!(add(service.as_ref().unwrap(), 1).await, 1);
        }
        host.runtime.shutdown().await.unwrap();
    });
}

#[test]
fn start_waits_until_previous_log_has_closed() {
    in_virtual_time(async {
        let host = Host::new(("a:1", "a:1"), SimDisk::new(1), &PipeNet::new(), &blocking_runtime());
        let first = host.start("first").await;
        add(&first, 1).await;
        let is_closing = Arc::new(Mutex::new(false));
        let (flag, env) = (Arc::clone(&is_closing), host.runtime.env());
        host.disk.set_hook(Some(Arc::new(move |op, _| {
            // Closing the log records its end.
            let is_end = matches!(op, Op::Sync(path) if path.ends_with("END"));
            if is_end && !std::mem::replace(&mut *flag.lock().unwrap(), true) {
                block(env.sleep(std::time::Duration::from_millis(200)));
            }
            HookAction::Proceed
        })));
        drop(first);
        wait_until(|| *is_closing.lock().unwrap()).await;
        assert_eq!(add(&host.start("first").await, 1).await, 2);
    });
}

#[test]
fn rejects_second_member() {
    in_virtual_time(async {
        let host = Host::alone(SimDisk::new(1));
        let service = host.start("g").await;
        let error = host.builder("g").start(ByteCount::default()).await.unwrap_err();
        assert!(matches!(error, StartError::Duplicate(_)), "{error}");
        for group in ["g", "h"] {
            let builder = RaftGroupService::builder(group, "b:1").runtime(&host.runtime);
            let error = builder.shared_data_dir(DIR).start(ByteCount::default()).await.unwrap_err();
            assert!(matches!(error, StartError::Identity { .. }), "{error}");
            assert!(error.to_string().contains("/data is in use by the member at a:1"), "{error}");
        }
        assert_eq!((add(&service, 1).await, host.stored_groups().await), (1, vec!["g".into()]));
    });
}

/// Collects log messages.
#[derive(Clone, Default)]
pub(super) struct Lines(pub(super) Arc<Mutex<Vec<String>>>);

impl slog::Drain for Lines {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
        self.0.lock().unwrap().push(record.msg().to_string());
        Ok(())
    }
}

/// Returns the number of fsyncs of files and directories since the disk began recording.
fn fsyncs(disk: &SimDisk) -> usize {
    disk.ops().iter().filter(|op| matches!(op, Op::Sync(_) | Op::SyncDir(_))).count()
}

#[test]
fn concurrent_starts_elections_and_shutdowns_share_fsyncs() {
    in_virtual_time(async {
        let host = Host::alone(SimDisk::new(1))
            .with_options(|options| options.wal_segment_bytes = 1 << 20);
        let start = |number| {
            // Otherwise each group would first listen for a leader, for a random time.
            let builder = host.builder(&format!("g{number}")).bootstrap_on_request();
            async { builder.start(ByteCount::default()).await.unwrap() }
        };
        // Do not count the creation of the directory.
        let _first = start(0).await;
        sleep_ms(2000).await;
        host.disk.start_recording();
        let services = join_all((1..=300).map(start)).await;
        join_all(services.iter().map(|service| add(service, 1))).await;
        join_all(services.into_iter().map(RaftGroupService::shutdown)).await;
        assert!((3..=20).contains(&fsyncs(&host.disk)), "{} fsyncs", fsyncs(&host.disk));
    });
}

#[test]
fn vote_costs_one_fsync() {
    in_virtual_time(async {
        let net = PipeNet::new();
        let hosts = [("a:1", 1), ("b:1", 2)].map(|(address, seed)| {
            Host::new((address, "a:1,b:1"), SimDisk::new(seed), &net, &runtime())
        });
        let services = join_all(hosts.iter().map(|host| host.start("g"))).await;
        let old_leader = leader(&[&services[0], &services[1]]).await;
        let voter = &hosts[usize::from(std::ptr::eq(old_leader, &services[1]))];
        sleep_ms(3000).await;
        voter.disk.start_recording();
        old_leader.node().transfer_leadership(None, TEST_TIMEOUT).await.unwrap();
        sleep_ms(3000).await;
        let is_log_fsync = |op: &Op| matches!(op, Op::Sync(path) if !path.ends_with("END"));
        let ops = voter.disk.ops();
        // One for the term and the vote, and one for the first entry of the new leader.
        assert_eq!(ops.iter().filter(|op| is_log_fsync(op)).count(), 2, "{ops:?}");
        assert!(!ops.iter().any(|op| matches!(op, Op::SyncDir(_))), "{ops:?}");
    });
}

#[test]
fn groups_of_custom_engine_keep_separate_snapshots() {
    in_virtual_time(async {
        let (host, engine) = (Host::alone(SimDisk::new(1)), MemoryLogEngine::new());
        let engine = SharedLogEngine::new(engine);
        for round in 1..=2 {
            for (group, bytes) in [("a", 1), ("b", 10)] {
                let builder = host.builder(group).log_engine(&engine);
                let service = builder.start(ByteCount::default()).await.unwrap();
                assert_eq!(add(&service, bytes).await, round * bytes);
                service.node().snapshot().await.unwrap();
                service.shutdown().await.unwrap();
            }
        }
        assert!(!host.files("/data/groups/b/snapshot/snapshot_").is_empty());
    });
}
