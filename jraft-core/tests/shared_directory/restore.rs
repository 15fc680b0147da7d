//! Restoring one group of a directory from a backup.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use jraft_core::StartError;
use jraft_core::internal::RaftGroupBuilderExt;
use jraft_core::memory::MemoryLogEngine;
use jraft_core::storage::SharedLogEngine;
use jraft_storage::Disk;
use jraft_storage::sim_disk::{Crash, HookAction, Op};

use super::*;
use crate::support::in_virtual_time;

const BACKUP: &str = "/backup";

/// Returns a host that runs the group `other`, and has a backup of the group `g` with a total of 5.
async fn host_with_backup() -> (Host, RaftGroupService) {
    let host = Host::alone(SimDisk::new(1));
    let create = |group| host.builder(group).bootstrap_on_request().start(ByteCount::default());
    let (other, lost) = (create("other").await.unwrap(), create("g").await.unwrap());
    add(&other, 100).await;
    add(&lost, 5).await;
    back_up(&host, &lost, BACKUP).await;
    lost.destroy().await.unwrap();
    (host, other)
}

/// Saves a snapshot of the group `g`, and copies it to `backup`.
async fn back_up(host: &Host, service: &RaftGroupService, backup: &str) {
    let last = service.node().snapshot().await.unwrap();
    host.disk.create_dir_all(backup.as_ref()).unwrap();
    host.disk.sync_dir("/".as_ref()).unwrap();
    for path in host.files(&format!("-g/snapshot_{}/", last.index)) {
        let copy = PathBuf::from(backup).join(path.file_name().unwrap());
        host.disk.put_file(&copy, &host.disk.bytes(&path));
    }
}

async fn restore(host: &Host, group: &str, backup: &str) -> Result<RaftGroupService, StartError> {
    host.builder(group).recover_from(backup).start(ByteCount::default()).await
}

#[test]
fn one_group_is_restored_while_another_runs() {
    in_virtual_time(async {
        let (host, other) = host_with_backup().await;
        let restored = restore(&host, "g", BACKUP).await.unwrap();
        assert_eq!((add(&restored, 1).await, add(&other, 2).await), (6, 102));
        assert!(restore(&host, "g", BACKUP).await.is_err(), "a running group must not be restored");
        restored.shutdown().await.unwrap();
        assert_eq!(add(&host.start("g").await, 1).await, 7);

        let builder = host.builder("custom").recover_from(BACKUP);
        let builder = builder.log_engine(&SharedLogEngine::new(MemoryLogEngine::new()));
        let error = builder.start(ByteCount::default()).await.unwrap_err();
        assert!(error.to_string().starts_with("`recover_from` requires"), "{error}");
    });
}

#[test]
fn rejects_backup_of_group_with_other_name() {
    in_virtual_time(async {
        let (host, _other) = host_with_backup().await;
        let error = restore(&host, "h", BACKUP).await.unwrap_err().to_string();
        assert_eq!(error, "cannot restore group h from /backup: it is a snapshot of group g");
        assert_eq!(host.stored_groups().await, ["other"]);
    });
}

#[test]
fn rejects_restore_without_members() {
    in_virtual_time(async {
        let (host, _other) = host_with_backup().await;
        let builder = host.builder("g").initial_conf("-").recover_from(BACKUP);
        let error = builder.start(ByteCount::default()).await.unwrap_err().to_string();
        assert!(error.contains("members of an initial configuration"), "{error}");
    });
}

#[test]
fn group_with_entries_is_restored_only_after_it_is_destroyed() {
    in_virtual_time(async {
        let (host, _other) = host_with_backup().await;
        let service = host.start("g").await;
        add(&service, 30).await;
        service.shutdown().await.unwrap();
        let error = restore(&host, "g", BACKUP).await.unwrap_err().to_string();
        assert!(error.contains("`Runtime::destroy_stored_group`"), "{error}");
        host.runtime.destroy_stored_group(DIR, &"g".parse().unwrap()).await.unwrap();
        assert_eq!(add(&restore(&host, "g", BACKUP).await.unwrap(), 1).await, 6);
    });
}

#[test]
fn start_fails_unless_it_restores_the_backup() {
    in_virtual_time(async {
        let host = Host::alone(SimDisk::new(1));
        let assert_rejected = async |backup| {
            let error = restore(&host, "g", backup).await.unwrap_err().to_string();
            assert!(error.contains("has data that is not from this backup"), "{error}");
        };
        let service = host.start("g").await;
        for backup in ["/monday", "/tuesday"] {
            add(&service, 5).await;
            back_up(&host, &service, backup).await;
        }
        add(&service, 100).await;
        service.shutdown().await.unwrap();
        assert_rejected("/tuesday").await;
        assert_rejected("/typo").await;

        host.runtime.destroy_stored_group(DIR, &"g".parse().unwrap()).await.unwrap();
        let service = restore(&host, "g", "/tuesday").await.unwrap();
        assert_eq!(add(&service, 1).await, 11);
        service.shutdown().await.unwrap();
        assert_rejected("/monday").await;
        for (backup, sum) in [("/tuesday", 12), ("/deleted", 13)] {
            let service = restore(&host, "g", backup).await.unwrap();
            assert_eq!(add(&service, 1).await, sum);
            service.shutdown().await.unwrap();
        }
    });
}

#[test]
fn failed_restore_leaves_no_group() {
    in_virtual_time(async {
        let (host, _other) = host_with_backup().await;
        host.disk.set_hook(Some(Arc::new(|op, _| match op {
            Op::Sync(path) if path.ends_with("state") => HookAction::Fail(ErrorKind::Other),
            _ => HookAction::Proceed,
        })));
        for backup in ["/typo", BACKUP] {
            restore(&host, "g", backup).await.unwrap_err();
            let restarted = Host::alone(host.disk.fork().crash(Crash::LoseUnsynced));
            assert_eq!(restarted.stored_groups().await, ["other"], "{backup}");
        }
    });
}

#[test]
fn interrupted_restore_can_be_retried_and_never_bootstraps_empty_group() {
    in_virtual_time(async {
        let mut waiting_members = 0;
        for steps in 0.. {
            let (host, _other) = host_with_backup().await;
            let step = Arc::new(AtomicUsize::new(0));
            host.disk.set_hook(Some(Arc::new(move |_, _| {
                let is_due = step.fetch_add(1, Ordering::Relaxed) == steps;
                if is_due { HookAction::Kill } else { HookAction::Proceed }
            })));
            let is_complete = restore(&host, "g", BACKUP).await.is_ok();
            for crash in [Crash::Kill, Crash::LoseUnsynced] {
                let restart = || Host::alone(host.disk.current_handle().fork().crash(crash));
                let host = restart();
                let restored = restore(&host, "g", BACKUP).await.unwrap();
                assert_eq!(add(&restored, 1).await, 6, "step {steps}, {crash:?}");
                host.runtime.shutdown().await.unwrap();

                let host = restart();
                if host.stored_groups().await.contains(&"g".into())
                    && let Ok(service) = host.builder("g").start(ByteCount::default()).await
                {
                    match service.node().wait_for_leader(Duration::from_secs(1)).await {
                        Ok(_) => assert_eq!(add(&service, 1).await, 6, "step {steps}, {crash:?}"),
                        Err(_) => waiting_members += 1,
                    }
                }
                host.runtime.shutdown().await.unwrap();
            }
            host.runtime.shutdown().await.unwrap();
            if is_complete {
                break;
            }
        }
        assert!(waiting_members > 0);
    });
}
