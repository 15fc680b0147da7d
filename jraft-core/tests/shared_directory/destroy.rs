//! Removing a group from a directory.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use jraft_core::memory::MemoryLogEngine;
use jraft_core::storage::SharedLogEngine;
use jraft_storage::sim_disk::{Crash, HookAction};

use super::*;
use crate::support::{in_virtual_time, wait_until};

/// Starts a group with a total of 3, of which its snapshot has 1.
async fn start_with_snapshot(host: &Host, group: &str) -> RaftGroupService {
    let service = host.start(group).await;
    add(&service, 1).await;
    service.node().snapshot().await.unwrap();
    add(&service, 2).await;
    service
}

#[test]
fn deletes_one_group_which_can_be_created_again() {
    in_virtual_time(async {
        let host = Host::alone(SimDisk::new(1));
        let kept = start_with_snapshot(&host, "kept").await;
        start_with_snapshot(&host, "gone").await.destroy().await.unwrap();
        assert_eq!(host.stored_groups().await, ["kept"]);
        assert!(host.files("-gone/").is_empty() && !host.files("-kept/").is_empty());
        let created_again = host.start("gone").await;
        assert_eq!((add(&created_again, 10).await, add(&kept, 10).await), (10, 13));
        // The last group closes the directory.
        kept.destroy().await.unwrap();
        created_again.destroy().await.unwrap();
        assert!(Host::alone(host.disk.clone()).stored_groups().await.is_empty());
    });
}

#[test]
fn destroys_stored_group_whether_or_not_directory_is_open() {
    in_virtual_time(async {
        let (host, gone) = (Host::alone(SimDisk::new(1)), "gone".parse().unwrap());
        host.runtime.destroy_stored_group(DIR, &gone).await.unwrap();
        assert!(host.disk.files().is_empty());
        start_with_snapshot(&host, "kept").await.shutdown().await.unwrap();
        for is_open in [false, true] {
            let _kept = if is_open { Some(host.start("kept").await) } else { None };
            let service = start_with_snapshot(&host, "gone").await;
            let error = host.runtime.destroy_stored_group(DIR, &gone).await.unwrap_err();
            assert!(error.to_string().ends_with("shut it down first"), "{error}");
            assert_eq!(add(&service, 1).await, 4);
            service.shutdown().await.unwrap();
            host.runtime.destroy_stored_group(DIR, &gone).await.unwrap();
            assert!(host.files("-gone/").is_empty());
            let restarted = Host::alone(host.disk.fork().crash(Crash::LoseUnsynced));
            assert_eq!(restarted.stored_groups().await, ["kept"]);
            assert_eq!(add(&restarted.start("kept").await, 1).await, 4);
        }
    });
}

#[test]
fn crash_at_any_step_leaves_group_intact_or_removed() {
    in_virtual_time(async {
        let mut outcomes = Vec::new();
        for steps in 0.. {
            let host = Host::alone(SimDisk::new(1));
            let _kept = start_with_snapshot(&host, "kept").await;
            let service = start_with_snapshot(&host, "gone").await;
            let step = Arc::new(AtomicUsize::new(0));
            let counter = Arc::clone(&step);
            host.disk.set_hook(Some(Arc::new(move |_, _| {
                let is_due = counter.fetch_add(1, Ordering::Relaxed) == steps;
                if is_due { HookAction::Kill } else { HookAction::Proceed }
            })));
            let is_confirmed = service.destroy().await.is_ok();
            for crash in [Crash::Kill, Crash::LoseUnsynced, Crash::Tear(steps as u64)] {
                let host = Host::alone(host.disk.current_handle().fork().crash(crash));
                let is_removed = host.stored_groups().await == ["kept"];
                assert!(is_removed || !is_confirmed, "step {steps}, {crash:?}");
                assert_eq!(host.files("-gone/").is_empty(), is_removed, "step {steps}, {crash:?}");
                let services = [host.start("kept").await, host.start("gone").await];
                let totals = (add(&services[0], 1).await, add(&services[1], 1).await);
                assert_eq!(totals, (4, if is_removed { 1 } else { 4 }), "step {steps}, {crash:?}");
                outcomes.push((is_confirmed, is_removed));
                host.runtime.shutdown().await.unwrap();
            }
            let has_crashed = step.load(Ordering::Relaxed) > steps;
            host.runtime.shutdown().await.unwrap();
            if !has_crashed {
                break;
            }
        }
        outcomes.sort_unstable();
        outcomes.dedup();
        assert_eq!(outcomes, [(false, false), (false, true), (true, true)]);
    });
}

/// Only A and B have the last write. If B's empty log counted, B and C could discard that write.
#[test]
fn member_created_again_counts_as_having_lost_its_data() {
    in_virtual_time(async {
        let net = PipeNet::new();
        let hosts = [("a:1", 1), ("b:1", 2), ("c:1", 3)].map(|(address, seed)| {
            Host::new((address, "a:1,b:1,c:1"), SimDisk::new(seed), &net, &runtime())
        });
        // These keep the directories open.
        let _others = join_all(hosts.iter().map(|host| host.start("other"))).await;
        let [a, b, c] =
            [hosts[0].start("g").await, hosts[1].start("g").await, hosts[2].start("g").await];
        add(leader(&[&a, &b, &c]).await, 1).await;
        sleep_ms(1000).await;
        c.shutdown().await.unwrap();
        sleep_ms(2000).await;
        assert_eq!(add(leader(&[&a, &b]).await, 10).await, 11);
        a.shutdown().await.unwrap();
        b.destroy().await.unwrap();

        let (b, c) = (hosts[1].start("g").await, hosts[2].start("g").await);
        c.node().wait_for_leader(Duration::from_secs(5)).await.unwrap_err();
        let a = hosts[0].start("g").await;
        wait_until(|| [&a, &b, &c].iter().all(|member| member.node().report().is_ready())).await;
        a.shutdown().await.unwrap();
        assert_eq!(add(leader(&[&b, &c]).await, 100).await, 111);
    });
}

#[test]
fn works_with_memory_engine() {
    in_virtual_time(async {
        let (runtime, engine) = (runtime(), SharedLogEngine::new(MemoryLogEngine::new()));
        for _ in 0..2 {
            let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1");
            let builder = builder.runtime(&runtime).in_memory().log_engine(&engine);
            let service = builder.start(ByteCount::default()).await.unwrap();
            assert_eq!(add(&service, 1).await, 1);
            service.destroy().await.unwrap();
        }
    });
}

#[test]
fn deletes_nothing_after_runtime_shutdown() {
    in_virtual_time(async {
        let host = Host::alone(SimDisk::new(1));
        let service = host.start("b").await;
        host.runtime.shutdown().await.unwrap();
        let error = service.destroy().await.unwrap_err();
        assert!(error.to_string().ends_with("its runtime has been shut down"), "{error}");
        assert_eq!(host.stored_groups().await, ["b"]);
    });
}
