//! Calls of a state machine that outlast the shutdown of their node.

use std::time::Duration;

use jraft_core::{RaftError, Runtime};

use super::*;
use crate::support::{in_virtual_time, poll_once};

impl Cluster {
    async fn start_c_on(&mut self, runtime: &Runtime) -> Result<(), String> {
        self.try_start(C, self.builder(C).runtime(runtime)).await
    }
}

/// Blocks `call` on C, and shuts C down. Checks that nothing else can use C's database or data
/// directory until the call has returned.
async fn check_stalled_call(call: &'static str) {
    let mut cluster = Cluster::with_count(0).await;
    let runtime = cluster.blocking_runtime();
    cluster.checkpoint().await;
    cluster.add(A, 1).await;
    cluster.stop(&[C]).await;
    if call == "load" {
        cluster.machine(C).set_rows(Rows::default());
    }
    cluster.start_c_on(&runtime).await.unwrap();
    let database = cluster.machine(C).clone();
    let stall = database.stall(call);
    cluster.add(A, 4).await;
    if call == "save" {
        cluster.make_leader(C).await;
        // The download is abandoned, but the export that it has started keeps running.
        let backup = cluster.back_up("backup");
        assert!(runtime.env().timeout(Duration::from_secs(1), backup).await.is_none());
    }
    let service = cluster.take(C);
    let handle = service.handle().clone();
    if call == "read" {
        let mut read = Box::pin(handle.read_local(move || database.block_if_stalled(call)));
        assert!(poll_once(read.as_mut()).is_pending());
        sleep_ms(10).await;
    }
    sleep_ms(2000).await;
    assert!(service.shutdown().await.unwrap_err().is(RaftError::ETIMEDOUT));
    assert!(cluster.machine(C).lock().stall.is_none(), "{call} must have been called");

    let error = cluster.start_c_on(&runtime).await.expect_err(call);
    assert!(error.contains("has not stopped"), "{error}");
    let error = cluster.refused_start(C).await;
    assert!(error.contains("is in use"), "{error}");
    let destroyed = runtime.destroy_stored_group(cluster.dir(C), handle.node().group()).await;
    assert!(destroyed.unwrap_err().to_string().contains("running"));

    drop(stall);
    cluster.start_c_on(&runtime).await.unwrap();
    cluster.assert_sum(5).await;
}

#[test]
fn stalled_apply_excludes_second_writer() {
    in_virtual_time(check_stalled_call("apply"));
}

#[test]
fn stalled_snapshot_load_excludes_second_writer() {
    in_virtual_time(check_stalled_call("load"));
}

#[test]
fn stalled_export_excludes_second_writer() {
    in_virtual_time(check_stalled_call("save"));
}

#[test]
fn stalled_sync_excludes_second_writer() {
    in_virtual_time(check_stalled_call("sync"));
}

#[test]
fn stalled_read_excludes_second_writer() {
    in_virtual_time(check_stalled_call("read"));
}

#[test]
fn stalled_destructor_excludes_second_writer() {
    in_virtual_time(check_stalled_call("drop"));
}

#[test]
fn cancelled_start_excludes_second_instance_while_it_runs() {
    in_virtual_time(async {
        let runtime = crate::support::blocking_runtime();
        let builder = || {
            let builder = RaftGroupService::builder("sum", PEERS[A]).initial_conf(PEERS[A]);
            builder.runtime(&runtime).in_memory()
        };
        let database = Database::default();
        // The call never returns.
        std::mem::forget(database.stall("open"));
        let mut start = Box::pin(database.start_member(builder()));
        assert!(poll_once(start.as_mut()).is_pending());
        drop(start);
        let error = database.start_member(builder()).await.unwrap_err();
        assert!(error.to_string().contains("has not stopped"), "{error}");
        let error = runtime.shutdown().await.unwrap_err();
        assert!(error.message().contains("is being started"), "{error}");
    });
}

#[test]
fn export_for_peer_does_not_delay_checkpoints() {
    in_virtual_time(async {
        let mut cluster = Cluster::stopped("sum");
        cluster.options.snapshot_interval_secs = 1;
        cluster.start(&[A, B]).await;
        cluster
            .try_start(C, cluster.builder(C).runtime(&cluster.blocking_runtime()))
            .await
            .unwrap();
        cluster.make_leader(C).await;
        cluster.stop(&[B]).await;
        cluster.add(C, 1).await;
        sleep_ms(5000).await;
        let stall = cluster.machine(C).stall("save");
        cluster.start(&[B]).await;
        wait_until(|| cluster.machine(C).lock().stall.is_none()).await;

        for _ in 0..2 {
            cluster.add(C, 1).await;
            let applied = cluster.node(C).status().applied;
            wait_until(|| cluster.node(C).status().snapshot.index >= applied).await;
        }
        drop(stall);
        cluster.assert_sum(3).await;
        assert_eq!((cluster.machine(C).lock().saves, cluster.machine(B).lock().loads), (1, 1));
    });
}
