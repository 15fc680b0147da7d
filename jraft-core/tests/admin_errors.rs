//! Tests that the error of an administrative operation shows whether the operation may have taken
//! effect.

use jraft_core::members::ConfigurationChange;
use jraft_core::{Error, PeerId, RaftError, Rejection};

use crate::support::cluster::Cluster;
use crate::support::recorder::Recorder;
use crate::support::{PEERS, TEST_TIMEOUT, in_virtual_time, wait_until};

/// Starts a cluster whose node 1 is stopped and lacks an entry, so that a leadership transfer to
/// that node stays pending. Returns the cluster and the ID of node 1.
async fn cluster_with_stopped_target() -> (Cluster<Recorder>, PeerId) {
    let mut cluster = Cluster::recording(|_| {}).await;
    cluster.stop(1).await;
    cluster.commit(0..1).await; // One entry.
    (cluster, PEERS[1].parse().unwrap())
}

#[test]
fn transfer_reports_unexpected_new_leader() {
    in_virtual_time(async {
        let (mut cluster, target) = cluster_with_stopped_target().await;
        let old_leader = cluster.node(0).clone();
        let (result, ()) = tokio::join!(
            old_leader.transfer_leadership(Some(target.clone()), TEST_TIMEOUT),
            async {
                // Stopping node 2 as well costs the leader its quorum, so it steps down.
                cluster.stop(2).await;
                wait_until(|| !old_leader.is_leader()).await;
                cluster.start(2).await;
            }
        );
        assert_ne!(result.unwrap(), target);
    });
}

#[test]
fn shutdown_after_step_down_makes_transfer_outcome_unknown() {
    in_virtual_time(async {
        let (mut cluster, target) = cluster_with_stopped_target().await;
        let old_leader = cluster.node(0).clone();
        let (result, ()) =
            tokio::join!(old_leader.transfer_leadership(Some(target), TEST_TIMEOUT), async {
                // Stopping node 2 as well costs the leader its quorum, so it steps down.
                cluster.stop(2).await;
                wait_until(|| !old_leader.is_leader()).await;
                cluster.stop(0).await;
            });
        assert!(matches!(result, Err(Error::Unknown(_))), "{result:?}");
    });
}

#[test]
fn operations_after_shutdown_are_rejected() {
    in_virtual_time(async {
        let mut cluster = Cluster::recording(|_| {}).await;
        let node = cluster.node(0).clone();
        cluster.stop(0).await;
        for result in [
            node.transfer_leadership(None, TEST_TIMEOUT).await.map(drop),
            node.add_peer("d:1".parse().unwrap()).await.map(drop),
            node.snapshot().await.map(drop),
            node.reset_peers(PEERS[0].parse().unwrap()).await,
            node.cancel_change().await,
        ] {
            let is_rejected = matches!(result, Err(Error::Rejected(Rejection::ShuttingDown(_))));
            assert!(is_rejected, "{result:?}");
        }
    });
}

#[test]
fn failed_condition_has_other_code_than_invalid_change() {
    in_virtual_time(async {
        let cluster = Cluster::recording(|_| {}).await;
        let leader = cluster.node(0);
        let remove_unknown = || ConfigurationChange::remove_peers(["d:1".parse().unwrap()]);
        for (expected, code) in [
            (PEERS[0].parse().unwrap(), RaftError::ESTALE),
            (leader.status().conf, RaftError::EINVAL),
        ] {
            let error =
                leader.change_members(remove_unknown().only_if(expected)).await.unwrap_err();
            assert!(error.is_rejected() && error.status().is(code), "{error}");
        }
    });
}
