//! Changing the election timeout of running nodes.
#![cfg(feature = "bolt")]

use std::time::Duration;

use jraft_core::{Error, Node, Rejection};

use crate::support::cluster::ALL;
use crate::support::transport::Link;
use crate::support::{
    Cluster, Sum, in_virtual_time, runtime, sleep_ms, start_single_voter, test_options,
};

/// Starts three members with a timeout of 1 s, of which the first is the leader.
async fn start_cluster() -> Cluster<Sum> {
    let cluster = Cluster::new();
    let bolt = cluster.bolt();
    let mut cluster = cluster.with_faults(bolt);
    cluster.start(&ALL).await;
    cluster.make_leader(0).await;
    cluster.wait_until_ready().await;
    cluster
}

async fn reset_all(cluster: &Cluster<Sum>, timeout: Duration) {
    for node in cluster.nodes() {
        node.reset_election_timeout(timeout).await.unwrap();
        assert_eq!(node.election_timeout(), timeout);
    }
}

fn leaders(cluster: &Cluster<Sum>) -> Vec<bool> {
    cluster.nodes().map(Node::is_leader).collect()
}

#[test]
fn raised_timeout_delays_failover() {
    in_virtual_time(async {
        let cluster = start_cluster().await;
        reset_all(&cluster, Duration::from_secs(10)).await;
        cluster.transport.set_link("a:1", Link::Isolated);
        sleep_ms(8000).await;
        assert_eq!(leaders(&cluster), [true, false, false]);
        sleep_ms(4000).await;
        assert!(leaders(&cluster)[1..].contains(&true));
    });
}

#[test]
fn lowered_timeout_keeps_healthy_leader_and_speeds_up_failover() {
    in_virtual_time(async {
        let cluster = start_cluster().await;
        let term = cluster.node(0).status().term;
        // This is shorter than the previous heartbeat interval.
        let timeout = Duration::from_millis(50);
        // Repeated calls must not postpone the heartbeats.
        for _ in 0..500 {
            reset_all(&cluster, timeout).await;
            sleep_ms(2).await;
        }
        assert_eq!(leaders(&cluster), [true, false, false]);
        assert_eq!(cluster.node(0).status().term, term);

        cluster.transport.set_link("a:1", Link::Isolated);
        for _ in 0..200 {
            reset_all(&cluster, timeout).await;
            sleep_ms(2).await;
        }
        assert!(!cluster.node(0).is_leader());
        assert!(leaders(&cluster).contains(&true));
    });
}

#[test]
fn timeout_out_of_range_is_rejected() {
    in_virtual_time(async {
        let service = start_single_voter(&runtime(), test_options()).await;
        for timeout in [Duration::ZERO, Duration::from_millis(9), Duration::MAX] {
            let error = service.node().reset_election_timeout(timeout).await.unwrap_err();
            assert!(matches!(error, Error::Rejected(Rejection::Invalid(_))), "{error}");
            assert!(error.to_string().contains("election_timeout_ms"), "{error}");
        }
        assert_eq!(service.node().election_timeout(), Duration::from_secs(2));
    });
}
