//! Checkpoints, full snapshots on demand, and backups.

use super::*;
use crate::support::in_virtual_time;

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
            let (log, contents) = (cluster.node(i).report().log, cluster.databases[i].lock());
            assert!(log.first > 150, "{log:?}");
            assert!(contents.synced.position.id().index.0 + 1 >= log.first);
            assert_eq!(contents.saves, 0);
            assert!(contents.synced.replies.len() < 150, "old replies must be deletable");
        }
    });
}

#[test]
fn idle_leader_saves_snapshot_only_for_responsive_peer_and_then_deletes_it() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(1).await;
        cluster.stop(&[C]).await;
        cluster.add(A, 4).await;
        cluster.stop(&[B, A]).await;
        cluster.checkpoint_interval_secs = 2;
        cluster.start(&[A, B]).await;
        cluster.make_leader(A).await;
        // The next checkpoint covers the whole log, so the snapshot must have the same index.
        sleep_ms(5000).await;
        let status = cluster.node(A).status();
        assert_eq!((status.snapshot, cluster.databases[A].lock().saves), (status.last_log, 0));
        cluster.start(&[C]).await;
        cluster.assert_sum(5).await;
        sleep_ms(1000).await;
        assert_eq!(cluster.databases[C].lock().synced.sum, 5);
        assert_eq!(ALL.map(|i| cluster.saved(i, "snapshot_").len()), [1, 0, 0]);
        sleep_ms(61_000).await;
        assert_eq!(ALL.map(|i| cluster.saved(i, "").len()), [1; 3]);
        assert_eq!(ALL.map(|i| cluster.saved(i, "checkpoint_").len()), [1; 3]);
        cluster.checkpoint().await;
        cluster.assert_sum(5).await;
        assert_eq!((cluster.databases[A].lock().saves, cluster.databases[C].lock().loads), (1, 1));
    });
}

#[test]
fn leader_replaces_corrupt_snapshot() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(1).await;
        cluster.stop(&[C]).await;
        cluster.add(A, 4).await;
        sleep_ms(1000).await;
        cluster.node(A).snapshot().await.unwrap();
        sleep_ms(1000).await;
        fs::write(cluster.saved(A, "snapshot_")[0].join("rows"), [9; 16]).unwrap();
        cluster.start(&[C]).await;
        cluster.assert_sum(5).await;
        assert_eq!(cluster.databases[A].lock().saves, 2);
    });
}

#[test]
fn backup_outlives_checkpoints_and_restores_group() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(5).await;
        let last = cluster.node(B).snapshot().await.unwrap();
        assert_eq!(cluster.node(B).snapshot().await.unwrap(), last);
        cluster.add(A, 2).await;
        sleep_ms(70_000).await;
        let (backup, checkpoint) = (cluster.dir(7), cluster.dir(8));
        copy_dir(&cluster.saved(B, "snapshot_")[0], &backup);
        copy_dir(&cluster.saved(B, "checkpoint_")[0], &checkpoint);
        cluster.stop(&ALL).await;

        ALL.iter().for_each(|&i| fs::remove_dir_all(cluster.dir(i)).unwrap());
        let result = cluster.try_start(A, cluster.builder(A).recover_from(&checkpoint)).await;
        assert!(result.as_ref().unwrap_err().contains("is a checkpoint"), "{result:?}");
        // The database is newer than the backup.
        let result = cluster.try_start(A, cluster.builder(A).recover_from(&backup)).await;
        assert!(result.as_ref().unwrap_err().contains("Nothing was deleted"), "{result:?}");
        assert_eq!(cluster.databases[A].rows().sum, 7);
        for _ in 0..2 {
            for i in ALL {
                if cluster.databases[i].rows().sum == 7 {
                    cluster.databases[i].set_rows(Rows::default());
                }
                cluster.try_start(i, cluster.builder(i).recover_from(&backup)).await.unwrap();
            }
            cluster.assert_sum(5).await;
            cluster.stop(&ALL).await;
        }
        assert_eq!(ALL.map(|i| cluster.databases[i].lock().loads), [1; 3]);
    });
}

#[test]
fn failed_sync_stops_node_before_compaction() {
    in_virtual_time(async {
        let mut cluster = Cluster::stopped("sum");
        cluster.checkpoint_interval_secs = 5;
        cluster.start(&ALL).await;
        cluster.add(A, 5).await;
        cluster.databases[B].lock().fails_to_sync = true;
        sleep_ms(11_000).await;
        let error = cluster.node(B).status().error.unwrap().to_string();
        assert!(error.contains("injected fsync error"), "{error}");
        assert_eq!(
            (cluster.saved(B, "checkpoint_").len(), cluster.node(B).report().log.first),
            (0, 1)
        );
        assert!(cluster.node(C).report().log.first > 5);
    });
}

#[test]
fn load_without_position_halts() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(5).await;
        cluster.checkpoint().await;
        cluster.stop(&[B]).await;
        cluster.databases[B].set_rows(Rows::default());
        cluster.databases[B].lock().ignores_positions = true;
        cluster.start(&[B]).await;
        wait_until(|| cluster.node(B).status().halted.is_some()).await;
        let reason = cluster.node(B).status().halted.unwrap().reason.to_string();
        assert!(reason.contains("did not call `snapshot.position()`"), "{reason}");
    });
}
