//! Transient failures of the operating system during snapshot operations.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use jraft_core::members::ConfigurationChange;
use jraft_storage::sim_disk::{HookAction, HookPhase, Op};
use jraft_test_support::files::with_slashes;

use super::*;
use crate::support::{in_virtual_time, wait_until};

/// Makes the snapshot operation number `failing` on `disk` fail. Returns the number of operations.
fn fail_once(disk: &SimDisk, failing: usize) -> Arc<AtomicUsize> {
    let count = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&count);
    let fails = move |text: String| {
        with_slashes(text).contains("/snapshot")
            && counter.fetch_add(1, Ordering::SeqCst) == failing
    };
    let read_fails = fails.clone();
    disk.set_read_fault(Some(Arc::new(move |path: &Path, _, _| {
        read_fails(format!("{path:?}")).then_some(ErrorKind::Other)
    })));
    disk.set_hook(Some(Arc::new(move |op: &Op, phase| {
        match phase == HookPhase::Before && fails(format!("{op:?}")) {
            true if matches!(op, Op::Write(..)) => HookAction::Fail(ErrorKind::StorageFull),
            true => HookAction::Fail(ErrorKind::Other),
            false => HookAction::Proceed,
        }
    })));
    count
}

/// Saves a snapshot and transfers it, while one operation on the disk of the host with the number
/// `faulty` fails. Returns `false` if there are not that many operations.
async fn transfer_with_failure(faulty: usize, failing: usize) -> bool {
    let net = PipeNet::new();
    let hosts = [(("a:1", "a:1"), 1), (("b:1", ""), 2)]
        .map(|(addresses, seed)| Host::new(addresses, SimDisk::new(seed), &net, &runtime()));
    let leader = hosts[0].builder("g").configure(|options| {
        (options.snapshot_interval_secs, options.raft.log_retention_bytes) = (1, 0);
    });
    let leader = leader.start(ByteCount::default()).await.unwrap();
    let follower = hosts[1].start("g").await;
    let count = fail_once(&hosts[faulty].disk, failing);
    add(&leader, 5).await;
    wait_until(|| leader.node().metrics().log.first.0 > 1).await;
    let change = ConfigurationChange::add_learners([follower.node().id().clone()]);
    leader.node().change_members(change).await.unwrap();
    let status = || follower.node().status();
    wait_until(|| status().applied == leader.node().status().applied || status().halted.is_some())
        .await;
    for status in [leader.node().status(), status()] {
        assert_eq!((status.error, status.halted), (None, None), "{faulty}, {failing}");
    }
    count.load(Ordering::SeqCst) > failing
}

#[test]
fn retries_any_failed_operation_of_a_save_transfer_or_load() {
    for faulty in [0, 1] {
        let operations =
            (0..).take_while(|&failing| in_virtual_time(transfer_with_failure(faulty, failing)));
        assert!(operations.count() > 10);
    }
}
