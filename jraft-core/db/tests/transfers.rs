//! The disk space that a transfer takes on its sender and on its receiver.

use std::collections::BTreeMap;
use std::sync::{Arc, Once};

use jraft_core::backup::{BackupError, Target};
use jraft_core::option::RuntimeOptions;
use jraft_core::status::{TransferKind, TransferReport};
use jraft_core::{Node, RaftError, Runtime, block_on};
use jraft_storage::sim_disk::SimDisk;

use crate::backups::{LARGE_BYTES, assert_has_no_copy, restore};
use crate::groups::{runtime, start};
use crate::notes::{Cluster, Command, Notes, ORIGINAL, Table, add, on_each_table, put};
use crate::support::{MIB, assert_contains, used_bytes, wait_until};

on_each_table!(
    export_closes_its_view_while_backup_is_stalled,
    backup_fails_before_a_write_does,
    repair_takes_the_space_of_a_spilled_backup,
    receiver_keeps_its_database_until_it_has_the_new_one,
);

const RESERVE_BYTES: u64 = 1 << 30;

/// Takes a backup into the directory 9, which stalls after its first chunk while `stall` runs.
fn back_up_with_stall(cluster: &Cluster, stall: impl FnOnce()) -> Result<(), BackupError> {
    let runtime = runtime(&cluster.network, /* is_low_on_space */ false);
    let barrier = Arc::new(std::sync::Barrier::new(2));
    let (other_side, first_chunk) = (Arc::clone(&barrier), Once::new());
    let on_bytes = move |_| {
        first_chunk.call_once(|| {
            other_side.wait();
            other_side.wait();
        });
    };
    let target = block_on(Target::create(&runtime, cluster.data_dir(9)))?;
    let target = target.on_bytes(Arc::new(on_bytes));
    let members = cluster.conf.parse().unwrap();
    #[allow(clippy::disallowed_methods, reason = "the backup blocks its thread")]
    let download = std::thread::spawn(move || {
        block_on(target.download_group(&"g".parse().unwrap(), &members))?;
        block_on(target.complete())
    });
    barrier.wait();
    stall();
    barrier.wait();
    download.join().unwrap()
}

fn transfer_of(node: &Node) -> Option<TransferReport> {
    node.report().transfers.pop()
}

fn export_closes_its_view_while_backup_is_stalled<S: Table>() {
    let cluster = Cluster::of_one::<S>();
    let leader = cluster.member(0);
    leader.propose(Command::Fill(LARGE_BYTES)).unwrap();
    let contents = cluster.contents();
    let stall = || {
        wait_until(|| !transfer_of(leader.node()).unwrap().holds_view);
        let transfer = transfer_of(leader.node()).unwrap();
        assert_eq!(transfer.kind, TransferKind::Backup);
        assert!(transfer.sent_bytes < 2 * MIB && transfer.spilled_bytes > MIB, "{transfer:?}");
        assert!(transfer.total_bytes > LARGE_BYTES as u64, "{transfer:?}");
        let names = std::fs::read_dir(cluster.data_dir(0).join("database/jraft-spill")).unwrap();
        // Windows may list a deleted file until it is closed, which a crash also does.
        assert!(cfg!(windows) || names.count() == 0, "a crash would leave a file that has a name");
        leader.propose(Command::Fill(1)).unwrap();
    };
    assert_eq!(leader.node().report().activity.last_backup_age_ms, None);
    back_up_with_stall(&cluster, stall).unwrap();
    let activity = leader.node().report().activity;
    assert!(activity.last_backup_age_ms.is_some(), "{activity:?}");
    wait_until(|| leader.node().report().activity.database_bytes > Some(LARGE_BYTES as u64));
    assert!(restore::<S, 1>(&cluster.data_dir(9)).contents() == contents);
}

/// Starts member 0 on a disk of twice the reserve. The store measures that disk, although its files
/// are elsewhere.
fn start_on_simulated_disk<S: Table>(cluster: &mut Cluster) -> SimDisk {
    let disk = SimDisk::new(1);
    disk.set_capacity(Some(2 * RESERVE_BYTES));
    let mut options = RuntimeOptions::default();
    options.wal_segment_bytes = MIB;
    options.min_free_disk_bytes = RESERVE_BYTES.cast_signed();
    let host = Runtime::builder().in_memory(&cluster.network).disk(Arc::new(disk.clone()));
    let builder = cluster.builder(0).runtime(&host.options(options).build().unwrap());
    cluster.start_with::<S, 1, ORIGINAL>(0, builder);
    disk
}

fn backup_fails_before_a_write_does<S: Table>() {
    let mut cluster = Cluster::stopped("a:1");
    let disk = start_on_simulated_disk::<S>(&mut cluster);
    let leader = cluster.member(0);
    leader.propose(Command::Fill(LARGE_BYTES)).unwrap();

    let stall = || {
        let held_bytes = RESERVE_BYTES + RESERVE_BYTES / 6;
        disk.set_external_files(BTreeMap::from([("/changed rows".into(), held_bytes)]));
        wait_until(|| {
            leader.propose(put("during the backup", "")).unwrap();
            transfer_of(leader.node()).is_none()
        });
        leader.propose(add("while the space is released")).unwrap();
    };
    assert_ended_for_space(back_up_with_stall(&cluster, stall));
    assert!(used_bytes(&cluster.data_dir(9)) < MIB);
}

fn assert_ended_for_space(result: Result<(), BackupError>) {
    let Err(BackupError::Remote(error)) = result else { panic!("the leader must end the backup") };
    assert!(error.is(RaftError::ENOSPC), "{error}");
    assert_contains(error, "the clients need the disk space");
}

fn repair_takes_the_space_of_a_spilled_backup<S: Table>() {
    let mut cluster = Cluster::stopped("a:1,b:1,c:1");
    let disk = start_on_simulated_disk::<S>(&mut cluster);
    cluster.start::<S, 1, ORIGINAL>(&[1, 2]);
    cluster.make_leader(0);
    cluster.member(0).propose(Command::Fill(LARGE_BYTES)).unwrap();
    cluster.contents();
    cluster.stop(&[2]);
    std::fs::remove_dir_all(cluster.data_dir(2).join("database")).unwrap();

    let leader = cluster.member(0).node();
    let stall = || {
        wait_until(|| !transfer_of(leader).unwrap().holds_view);
        // The clients still have their reserve, but no further transfer can spill.
        let other_bytes = RESERVE_BYTES - RESERVE_BYTES / 10;
        disk.set_external_files(BTreeMap::from([("/other".into(), other_bytes)]));
        let slow = cluster.builder(2).configure(|options| {
            options.raft.snapshot_bytes_per_sec = MIB / 16;
        });
        let _receiver = start::<Notes<S, 1, ORIGINAL>>(slow);
        let is_backup = |transfer: &TransferReport| transfer.kind == TransferKind::Backup;
        wait_until(|| !leader.report().transfers.iter().any(is_backup));
    };
    assert_ended_for_space(back_up_with_stall(&cluster, stall));
}

fn receiver_keeps_its_database_until_it_has_the_new_one<S: Table>() {
    let mut cluster = Cluster::stopped("a:1,b:1,c:1");
    let start = |cluster: &mut Cluster, i, bytes_per_sec| {
        let builder = cluster.builder(i).configure(move |options| {
            options.raft.log_retention_bytes = 0;
            options.raft.log_retention_for_peer_bytes = 0;
            options.raft.snapshot_bytes_per_sec = bytes_per_sec;
        });
        cluster.start_with::<S, 1, ORIGINAL>(i, builder);
    };
    (0..3).for_each(|i| start(&mut cluster, i, 0));
    cluster.make_leader(0);
    cluster.member(0).propose(add("old")).unwrap();
    let old_contents = cluster.contents();
    cluster.stop(&[2]);
    cluster.member(0).propose(Command::Fill(LARGE_BYTES)).unwrap();
    let contents = cluster.contents();
    // A shutdown saves a checkpoint, after which the log is compacted.
    cluster.stop(&[0, 1]);
    (0..2).for_each(|i| start(&mut cluster, i, 0));
    wait_until(|| cluster.members().all(|member| member.node().metrics().log.first.0 > 1));

    start(&mut cluster, 2, MIB / 4);
    wait_until(|| used_bytes(&cluster.data_dir(2).join("snapshot")) > MIB / 4);
    cluster.stop(&[0, 1, 2]);
    start(&mut cluster, 2, 0);
    assert!(!cluster.member(2).node().report().lost_database);
    assert_eq!(cluster.member(2).read_local().unwrap(), old_contents);

    (0..2).for_each(|i| start(&mut cluster, i, 0));
    assert!(cluster.contents() == contents);
    wait_until(|| used_bytes(&cluster.data_dir(2).join("snapshot")) < MIB);
    (0..3).for_each(|i| assert_has_no_copy(&cluster, i));
}
