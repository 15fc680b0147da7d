//! Lost and swapped databases, combined with a recovery of the group or a halt.

use jraft_core::members::ConfigurationChange;

use super::startup::corrupt_checkpoint;
use super::*;
use crate::support::{FAIL, in_virtual_time};

impl Cluster {
    /// Deletes the data directory and the database of member `i`.
    fn wipe(&self, i: usize) {
        fs::remove_dir_all(self.dir(i)).unwrap();
        self.machine(i).set_rows(Rows::default());
    }
}

#[test]
fn database_from_before_restore_is_replaced_only_if_backup_covers_it() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(2).await;
        let (backup, covered_rows) = (cluster.back_up("backup").await, cluster.machine(B).rows());
        cluster.add(A, 5).await;
        cluster.stop(&ALL).await;
        let later_rows = cluster.machine(B).rows();
        for i in ALL {
            cluster.wipe(i);
            cluster.try_start(i, cluster.builder(i).recover_from(&backup)).await.unwrap();
        }
        // The restored group passes the index of the old databases, so both look stale.
        cluster.add(A, 20).await;
        cluster.checkpoint().await;
        cluster.stop(&[B]).await;
        cluster.machine(B).set_rows(later_rows);
        let error = cluster.refused_start(B).await;
        assert!(error.contains("they are from different histories"), "{error}");
        cluster.machine(B).set_rows(covered_rows);
        cluster.start(&[B]).await;
        cluster.assert_sum(22).await;
    });
}

#[test]
fn restores_newest_backup_although_other_members_have_older_data() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(2).await;
        let old_backup = cluster.back_up("old").await;
        cluster.stop(&[C]).await;
        cluster.add(A, 3).await;
        let new_backup = cluster.back_up("new").await;
        cluster.stop(&[A, B]).await;
        for (i, backup) in [(A, new_backup), (B, old_backup)] {
            cluster.wipe(i);
            cluster.try_start(i, cluster.builder(i).recover_from(backup)).await.unwrap();
        }
        // A checkpoint replaces the restored snapshot before the group has a leader.
        wait_until(|| cluster.saved(A, "snapshot_").is_empty()).await;
        cluster.kill(&[A]).await;
        cluster.start(&[A, C]).await;
        cluster.assert_sum(5).await;
    });
}

#[test]
fn snapshot_does_not_replace_database_with_writes_that_reset_peers_lost() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(2).await;
        cluster.checkpoint().await;
        cluster.stop(&[C]).await;
        cluster.add(A, 5).await;
        cluster.stop(&[B, A]).await;
        // Without its log, B has no reason to reject the recovered group.
        corrupt_checkpoint(&cluster, B);
        cluster.start(&[C]).await;
        cluster.node(C).reset_peers(PEERS[C].parse().unwrap()).await.unwrap();
        cluster.add(C, 20).await;
        cluster.start(&[B]).await;
        let error = cluster.node(C).add_peer(PEERS[B].parse().unwrap()).await.unwrap_err();
        assert!(error.to_string().contains("they are from different histories"), "{error}");
        cluster.stop(&[B]).await;
        let error = cluster.refused_start(B).await;
        assert!(error.contains("they are from different histories"), "{error}");
        assert_eq!(cluster.machine(B).rows().sum, 7);
    });
}

#[test]
fn halted_member_without_checkpoint_recovers_after_its_data_is_discarded() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(5).await;
        [A, C].iter().for_each(|&i| cluster.machine(i).lock().accepts_all_commands = true);
        cluster.handle(A).propose(encode_number(FAIL)).await.unwrap();
        wait_until(|| cluster.node(B).status().halted.is_some()).await;
        cluster.stop(&[B]).await;
        cluster.wipe(B);
        cluster.start(&[B]).await;
        cluster.assert_sum(5 + FAIL).await;
    });
}

#[test]
fn empty_members_do_not_bootstrap_beside_lost_database() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(2).await;
        cluster.stop(&ALL).await;
        [A, C].iter().for_each(|&i| cluster.wipe(i));
        cluster.machine(B).set_rows(Rows::default());
        cluster.start(&ALL).await;
        sleep_ms(10_000).await;
        assert_eq!(ALL.map(|i| cluster.node(i).leader()), [None, None, None]);
    });
}

/// The export for B's repair does not end. B is needed for the quorum meanwhile, with or without
/// its database.
#[test]
fn member_persists_entries_again_after_its_stream_has_stalled() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(2).await;
        cluster.checkpoint().await;
        cluster.stop(&[A]).await;
        let builder = cluster.builder(A).runtime(&cluster.blocking_runtime());
        cluster.try_start(A, builder).await.unwrap();
        cluster.make_leader(A).await;
        cluster.stop(&[B]).await;
        let rows = cluster.machine(B).rows();
        let stall = cluster.machine(A).stall("save");
        cluster.machine(B).set_rows(Rows::default());
        cluster.start(&[B]).await;
        cluster.add(A, 1).await;
        wait_until(|| cluster.machine(A).lock().stall.is_none()).await;
        cluster.stop(&[C]).await;
        sleep_ms(45_000).await;
        cluster.add(A, 3).await;

        cluster.stop(&[B]).await;
        cluster.machine(B).set_rows(rows);
        cluster.start(&[B, C]).await;
        cluster.assert_sum(6).await;
        drop(stall);
        sleep_ms(5000).await;
        assert_eq!(cluster.machine(B).lock().loads, 0);
    });
}

/// B and C could commit the change, but neither could then become leader.
#[test]
fn only_voter_with_database_is_not_removed() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(2).await;
        cluster.checkpoint().await;
        cluster.machine(A).lock().fails_to_save = true;
        for i in [B, C] {
            cluster.stop(&[i]).await;
            cluster.machine(i).set_rows(Rows::default());
            cluster.start(&[i]).await;
            cluster.add(A, 1).await;
        }
        sleep_ms(1000).await;
        let change = ConfigurationChange::remove_peers([cluster.node(A).id().clone()]);
        let error = cluster.node(A).change_members(change).await.unwrap_err().to_string();
        assert!(error.contains("its database is lost"), "{error}");
    });
}
