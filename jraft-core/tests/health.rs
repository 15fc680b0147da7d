//! Readiness, the failure tolerance and `jraft-admin status` agree on which members are healthy.

use jraft_core::admin::CliService;
use jraft_core::internal::CliServiceExt;
use jraft_core::internal::health::{Inventory, assess};
use jraft_core::status::ReplicationState;

use crate::support::cluster::Cluster;
use crate::support::recorder::Recorder;
use crate::support::{PEERS, TEST_TIMEOUT, in_virtual_time, sleep_ms, wait_until};

/// What the three health signals show.
#[derive(Debug, PartialEq)]
struct Signals {
    /// The result of `/readyz` on each member.
    ready: [bool; 3],
    failure_tolerance: Option<u64>,
    /// The members that `status` does not flag.
    healthy: Vec<bool>,
    /// Whether the summary of `status` states that a member may fail.
    tolerates_failure: bool,
}

impl Signals {
    fn with_healthy(members: [bool; 3]) -> Self {
        let are_all_healthy = members == [true; 3];
        Self {
            ready: members,
            failure_tolerance: Some(are_all_healthy.into()),
            healthy: members.to_vec(),
            tolerates_failure: are_all_healthy,
        }
    }

    async fn read(cluster: &Cluster<Recorder>) -> Self {
        let cli = CliService::new(&cluster.runtime);
        let seeds = PEERS.map(|peer| peer.parse().unwrap());
        let inventory = cli.discover(Inventory::default(), &seeds, TEST_TIMEOUT).await;
        let health = assess(&inventory, /* previous */ None);
        let reports = [0, 1, 2].map(|i| cluster.node(i).report());
        Self {
            ready: reports.each_ref().map(|report| report.is_ready()),
            failure_tolerance: reports[0].failure_tolerance,
            healthy: health.groups[0].members.iter().map(|row| !row.unhealthy).collect(),
            tolerates_failure: health.summary.contains("tolerates 1 failure"),
        }
    }
}

#[test]
fn member_that_installs_snapshot_is_unhealthy() {
    in_virtual_time(async {
        let mut cluster =
            Cluster::recording(|options| options.raft.snapshot_bytes_per_sec = 100).await;
        sleep_ms(1000).await;
        assert_eq!(Signals::read(&cluster).await, Signals::with_healthy([true; 3]));
        cluster.stop(2).await;
        cluster.commit(0..200).await;
        cluster.compact(0).await;
        cluster.start(2).await;
        let is_installing = || {
            cluster.node(0).report().peers[cluster.node(2).id()].state
                == ReplicationState::InstallingSnapshot
        };
        wait_until(is_installing).await;
        sleep_ms(1000).await;
        assert!(is_installing());
        assert_eq!(Signals::read(&cluster).await, Signals::with_healthy([true, true, false]));
        cluster.wait_for_commands(200).await;
        sleep_ms(1000).await;
        assert_eq!(Signals::read(&cluster).await, Signals::with_healthy([true; 3]));
    });
}

/// The member has a complete log. If it were elected, it could not serve clients until it has
/// applied that log.
#[test]
fn member_that_replays_its_log_is_unhealthy() {
    in_virtual_time(async {
        let mut cluster = Cluster::recording(|_| {}).await;
        cluster.commit(0..5).await;
        cluster.wait_for_commands(5).await;
        cluster.stop(2).await;
        cluster.hosts[2].disk.faults.block_reads.send_replace(true);
        cluster.start(2).await;
        sleep_ms(1000).await;
        let during_replay = Signals::read(&cluster).await;
        cluster.hosts[2].disk.faults.block_reads.send_replace(false);
        assert_eq!(during_replay, Signals::with_healthy([true, true, false]));
        sleep_ms(1000).await;
        assert_eq!(Signals::read(&cluster).await, Signals::with_healthy([true; 3]));
    });
}

#[test]
fn member_that_was_down_during_its_removal_detects_it() {
    in_virtual_time(async {
        let mut cluster = Cluster::recording(|_| {}).await;
        cluster.stop(2).await;
        cluster.node(0).remove_peer(PEERS[2].parse().unwrap()).await.unwrap();
        cluster.start(2).await;
        wait_until(|| cluster.node(2).report().removed).await;
        cluster.node(0).add_peer(PEERS[2].parse().unwrap()).await.unwrap();
        wait_until(|| cluster.node(2).report().is_ready()).await;
    });
}

/// The log that the new member receives ends with the removal of an earlier one at its address.
#[test]
fn new_member_that_catches_up_is_not_removed() {
    in_virtual_time(async {
        let mut cluster = Cluster::recording(|_| {}).await;
        cluster.stop(2).await;
        cluster.node(0).remove_peer(PEERS[2].parse().unwrap()).await.unwrap();
        cluster.hosts[2].disk = Default::default();
        cluster.start(2).await;
        *cluster.hosts[2].disk.faults.stalled_syncs.lock().unwrap() = Some(Vec::new());
        let catching_up = async {
            // The first fsync persists the term, without which the member does not respond.
            let stalled = &cluster.hosts[2].disk.faults.stalled_syncs;
            let pop = || stalled.lock().unwrap().as_mut().unwrap().pop();
            wait_until(|| pop().map(|sync| sync.succeed()).is_some()).await;
            wait_until(|| cluster.node(2).status().conf.peers().len() == 2).await;
            sleep_ms(3000).await;
            cluster.node(2).report()
        };
        tokio::select! {
            biased;
            result = cluster.node(0).add_peer(PEERS[2].parse().unwrap()) => panic!("{result:?}"),
            report = catching_up => assert!(!report.removed && !report.is_ready(), "{report:?}"),
        }
    });
}

#[test]
fn member_that_has_shut_down_says_so_while_its_process_runs() {
    in_virtual_time(async {
        let mut cluster = Cluster::recording(|_| {}).await;
        cluster.start_other("other", 2, PEERS[2]).await;
        cluster.stop(2).await;
        sleep_ms(2000).await;
        let error = cluster.node(0).report().peers[&PEERS[2].parse().unwrap()].error.clone();
        assert!(error.as_ref().unwrap().contains("has shut down"), "{error:?}");
    });
}
