//! Calls of a state machine that outlast the shutdown of their node.

use jraft_core::{RaftError, Runtime};
use tokio::sync::oneshot;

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
    let (stall, end) = oneshot::channel();
    let database = cluster.machine(C).clone();
    database.lock().stall = Some((call, end));
    cluster.add(A, 4).await;
    let service = cluster.take(C);
    let handle = service.handle().clone();
    match call {
        "save" => drop(poll_once(Box::pin(handle.node().snapshot()).as_mut())),
        "read" => {
            let mut read = Box::pin(handle.read_local(move || database.block_if_stalled(call)));
            assert!(poll_once(read.as_mut()).is_pending());
            sleep_ms(10).await;
        }
        _ => {}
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
fn stalled_snapshot_save_excludes_second_writer() {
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
fn snapshot_for_peer_does_not_delay_checkpoints() {
    in_virtual_time(async {
        let mut cluster = FileCluster::stopped("sum");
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
        let (stall, end) = oneshot::channel();
        cluster.machine(C).lock().stall = Some(("save", end));
        cluster.start(&[B]).await;
        wait_until(|| cluster.machine(C).lock().stall.is_none()).await;
        let mut backup = Box::pin(cluster.node(C).snapshot());
        assert!(poll_once(backup.as_mut()).is_pending());

        for _ in 0..2 {
            cluster.add(C, 1).await;
            let applied = cluster.node(C).status().applied;
            wait_until(|| cluster.node(C).status().snapshot.index >= applied).await;
        }
        drop(stall);
        cluster.assert_sum(3).await;
        assert!(backup.await.unwrap() < cluster.node(C).status().snapshot);
        assert_eq!((cluster.machine(C).lock().saves, cluster.machine(B).lock().loads), (1, 1));
    });
}
