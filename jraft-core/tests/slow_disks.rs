//! Groups in which every fsync of every member takes longer than the election timeout.
#![cfg(all(feature = "wal", feature = "bolt"))]

use std::sync::Arc;

use futures_util::future::join_all;
use jraft_core::Error;

use crate::on_disk::database::Database;
use crate::support::cluster::{Cluster, Machine, Typed, address};
use crate::support::counter::Counter;
use crate::support::disk::Faults;
use crate::support::{encode_number, in_virtual_time, sleep_ms};

const LEADER: usize = 0;
const FOLLOWER: usize = 1;
const CALLERS: u64 = 8;
const CALLS_PER_CALLER: u64 = 10;

/// Completes each fsync of a disk after `fsync_ms`, one at a time.
async fn delay_fsyncs(disk: Arc<Faults>, fsync_ms: u64) {
    loop {
        let syncs = disk.stalled_syncs.lock().unwrap().replace(Vec::new()).unwrap_or_default();
        sleep_ms(if syncs.is_empty() { 1 } else { fsync_ms }).await;
        for sync in syncs {
            sync.succeed();
        }
    }
}

/// Asserts that all writes on a follower succeed, and that the leader stays.
async fn check_writes<M: Machine>(
    size: usize,
    write: impl AsyncFn(&M::Handle) -> Result<(), Error>,
) {
    let members: Vec<usize> = (0..size).collect();
    let mut cluster = Cluster::<M>::new();
    cluster.conf = members.iter().copied().map(address).collect::<Vec<_>>().join(",");
    cluster.start(&members[..]).await;
    cluster.make_leader(LEADER).await;
    cluster.wait_until_ready().await;
    let term = cluster.node(LEADER).status().term;

    // The disks differ slightly, so that their fsyncs overlap in every possible way.
    let hosts = cluster.hosts[..size].iter().zip([1600, 1500, 1400, 1450, 1550]);
    let disks = hosts.map(|(host, fsync_ms)| delay_fsyncs(Arc::clone(&host.disk.faults), fsync_ms));
    let (write, follower) = (&write, cluster.handle(FOLLOWER));
    let callers = (1..=CALLERS).map(|caller| async move {
        for _ in 0..CALLS_PER_CALLER {
            sleep_ms(caller * 170).await;
            write(follower).await.unwrap();
        }
    });
    tokio::select! {
        biased;
        _ = join_all(disks) => unreachable!("the disks stay slow"),
        _ = join_all(callers) => {}
    }
    assert_eq!(cluster.node(LEADER).status().term, term, "the leader must stay");
}

#[test]
fn app_serves_with_equally_slow_disks() {
    for size in [3, 5] {
        let write = async |app: &jraft_core::AppHandle<Counter>| app.propose(1).await.map(drop);
        in_virtual_time(check_writes::<Typed<Counter>>(size, write));
    }
}

#[test]
fn database_serves_with_equally_slow_disks() {
    for size in [3, 5] {
        in_virtual_time(check_writes::<Database>(size, async |database| {
            database.propose(encode_number(1)).await.map(drop)
        }));
    }
}
