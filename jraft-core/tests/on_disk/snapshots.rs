//! Checkpoints, streams to peers, and backups.

use jraft_core::members::ConfigurationChange;

use super::*;
use crate::support::{in_virtual_time, runtime};

#[test]
fn log_growth_causes_checkpoints_but_no_snapshots() {
    in_virtual_time(async {
        let mut cluster = Cluster::stopped("sum");
        for i in ALL {
            let builder = cluster.builder(i).configure(|o| o.raft.snapshot_log_bytes = 2000);
            cluster.try_start(i, builder).await.unwrap();
        }
        for _ in 0..10 {
            cluster.add(A, 30).await;
        }
        for i in ALL {
            let (log, contents) = (cluster.node(i).metrics().log, cluster.machine(i).lock());
            assert!(log.first.0 > 150, "{log:?}");
            assert!(contents.synced.position.id().index.0 + 1 >= log.first.0);
            assert_eq!(contents.saves, 0);
        }
    });
}

#[test]
fn idle_leader_exports_only_for_responsive_peer_and_keeps_no_copy() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(1).await;
        cluster.stop(&[C]).await;
        cluster.add(A, 4).await;
        cluster.stop(&[B, A]).await;
        cluster.options.snapshot_interval_secs = 2;
        cluster.start(&[A, B]).await;
        cluster.make_leader(A).await;
        // The next checkpoint covers the whole log, so the snapshot must have the same index.
        sleep_ms(5000).await;
        let status = cluster.node(A).status();
        assert_eq!((status.snapshot, cluster.machine(A).lock().saves), (status.last_log, 0));
        cluster.start(&[C]).await;
        cluster.assert_sum(5).await;
        sleep_ms(1000).await;
        assert_eq!(cluster.machine(C).lock().synced.sum, 5);
        assert_eq!(ALL.map(|i| cluster.saved(i, "").len()), [1; 3]);
        assert_eq!(ALL.map(|i| cluster.saved(i, "checkpoint_").len()), [1; 3]);
        cluster.checkpoint().await;
        cluster.assert_sum(5).await;
        assert_eq!((cluster.machine(A).lock().saves, cluster.machine(C).lock().loads), (1, 1));
    });
}

#[test]
fn backup_restores_group_but_checkpoint_does_not() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(5).await;
        let backup = cluster.back_up("backup").await;
        cluster.add(A, 2).await;
        cluster.checkpoint().await;
        let checkpoint = cluster.dir(8);
        copy_dir(&cluster.saved(B, "checkpoint_")[0], &checkpoint);
        cluster.stop(&ALL).await;

        ALL.iter().for_each(|&i| fs::remove_dir_all(cluster.dir(i)).unwrap());
        let result = cluster.try_start(A, cluster.builder(A).recover_from(&checkpoint)).await;
        assert!(result.as_ref().unwrap_err().contains("is a checkpoint"), "{result:?}");
        // The database is newer than the backup.
        let result = cluster.try_start(A, cluster.builder(A).recover_from(&backup)).await;
        assert!(result.as_ref().unwrap_err().contains("Nothing was deleted"), "{result:?}");
        assert_eq!(cluster.machine(A).rows().sum, 7);
        for i in ALL {
            cluster.machine(i).set_rows(Rows::default());
            cluster.try_start(i, cluster.builder(i).recover_from(&backup)).await.unwrap();
        }
        cluster.assert_sum(5).await;
        cluster.add(A, 1).await;
        cluster.stop(&ALL).await;

        for i in ALL {
            cluster.try_start(i, cluster.builder(i).recover_from(&backup)).await.unwrap();
        }
        cluster.assert_sum(6).await;
    });
}

#[test]
fn requested_snapshot_of_state_in_memory_outlives_later_ones_until_next_request() {
    in_virtual_time(async {
        let mut cluster = Cluster::stopped("sum");
        cluster.options.snapshot_interval_secs = 1;
        ALL.iter().for_each(|&i| cluster.machine(i).lock().is_in_memory = true);
        cluster.start(&ALL).await;
        cluster.make_leader(A).await;
        cluster.add(A, 1).await;
        cluster.stop(&[C]).await;
        cluster.node(A).snapshot().await.unwrap();
        let backup = cluster.saved(A, "snapshot_").remove(0);
        cluster.add(A, 4).await;
        sleep_ms(5000).await;
        cluster.start(&[C]).await;
        cluster.assert_sum(5).await;
        sleep_ms(70_000).await;
        assert!(backup.join("rows").exists());
        cluster.node(A).snapshot().await.unwrap();
        wait_until(|| !backup.exists()).await;
    });
}

#[test]
fn failed_sync_stops_node_before_compaction() {
    in_virtual_time(async {
        let mut cluster = Cluster::stopped("sum");
        cluster.options.snapshot_interval_secs = 5;
        cluster.start(&ALL).await;
        cluster.add(A, 5).await;
        cluster.machine(B).lock().fails_to_sync = true;
        sleep_ms(11_000).await;
        let error = cluster.node(B).status().error.unwrap().to_string();
        assert!(error.contains("injected fsync error"), "{error}");
        assert_eq!(
            (cluster.saved(B, "checkpoint_").len(), cluster.node(B).metrics().log.first.0),
            (0, 1)
        );
        assert!(cluster.node(C).metrics().log.first.0 > 5);
    });
}

#[test]
fn failing_exports_for_peer_do_not_stop_checkpoints() {
    in_virtual_time(async {
        let mut cluster = Cluster::stopped("sum");
        cluster.options.snapshot_interval_secs = 1;
        cluster.start(&ALL).await;
        cluster.make_leader(A).await;
        cluster.add(A, 1).await;
        cluster.stop(&[C]).await;
        cluster.add(A, 1).await;
        sleep_ms(3000).await;
        cluster.machine(A).lock().fails_to_save = true;
        cluster.start(&[C]).await;
        for _ in 0..5 {
            cluster.add(A, 1).await;
            sleep_ms(5000).await;
            let status = cluster.node(A).status();
            assert_eq!(status.snapshot, status.last_log);
        }
        assert_eq!(cluster.machine(A).lock().saves, 3, "one attempt every 10 s");
        cluster.machine(A).lock().fails_to_save = false;
        cluster.assert_sum(7).await;
    });
}

#[test]
fn groups_export_only_as_their_transfers_start() {
    in_virtual_time(async {
        let runtime = runtime();
        let start = async |group: usize, i: usize, conf: &str, database: &Database| {
            let builder = RaftGroupService::builder(format!("g{group}"), PEERS[i]);
            let builder = builder.initial_conf(conf).in_memory().configure(|options| {
                options.snapshot_interval_secs = 1;
                options.raft.log_retention_bytes = 0;
                // A transfer then takes a few seconds.
                options.raft.snapshot_bytes_per_sec = 100;
            });
            database.start_member(builder.runtime(&runtime)).await.unwrap()
        };
        let (databases, copies): ([Database; 8], [Database; 8]) = Default::default();
        let mut services = Vec::new();
        for group in 0..8 {
            let leader = start(group, A, PEERS[A], &databases[group]).await;
            leader.node().wait_for_leader(TEST_TIMEOUT).await.unwrap();
            leader.handle().propose(encode_number(1)).await.unwrap();
            services.push((leader, start(group, B, "", &copies[group]).await));
        }
        sleep_ms(3000).await;
        for (leader, _) in &services {
            let change = ConfigurationChange::add_learners([PEERS[B].parse().unwrap()]);
            leader.node().change_members(change).await.unwrap();
        }
        while copies.iter().any(|copy| copy.rows().sum == 0) {
            let saves: usize = databases.iter().map(|database| database.lock().saves).sum();
            let loads: usize = copies.iter().map(|copy| copy.lock().loads).sum();
            assert!(saves <= loads + 1, "{saves} saves, {loads} loads");
            sleep_ms(100).await;
        }
        assert_eq!(copies.each_ref().map(|copy| copy.lock().loads), [1; 8]);
    });
}
