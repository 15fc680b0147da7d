//! Each row of the table in `node/startup/database.rs`.

use std::time::Duration;

use super::*;
use crate::support::{Sum, in_virtual_time};
use jraft_core::internal::ClientExt;

#[test]
fn resumes_at_checkpoint_that_ends_after_last_command() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(5).await;
        for _ in 0..3 {
            cluster.checkpoint().await;
            cluster.assert_sum(5).await;
        }
        for i in ALL {
            let (status, contents) = (cluster.node(i).status(), cluster.machine(i).lock());
            assert!(contents.synced.position.id().index < status.snapshot.index);
            assert!(cluster.node(i).metrics().log.first.0 > 5, "the log must be compacted");
            assert_eq!((contents.saves, contents.loads), (0, 0));
            assert_eq!(cluster.saved(i, "").len(), 1);
        }
    });
}

#[test]
fn restores_request_ids_replies_and_time_from_log() {
    for (has_checkpoint, loses_power) in [(false, false), (true, false), (true, true)] {
        in_virtual_time(async {
            let mut cluster = Cluster::with_count(0).await;
            let old_id = cluster.handle(A).new_request_id();
            assert_eq!(cluster.add_once(A, old_id).await.unwrap(), 1);
            if has_checkpoint {
                cluster.checkpoint().await;
            }
            let new_id = cluster.handle(A).new_request_id();
            assert_eq!(cluster.add_once(B, new_id).await.unwrap(), 2);
            cluster.add(A, 3).await;
            let synced = cluster.machine(B).lock().synced.clone();
            cluster.kill(&[B]).await;
            if loses_power {
                cluster.machine(B).set_rows(synced);
            }
            cluster.start(&[B]).await;
            assert_eq!(cluster.add_once(B, old_id).await.unwrap(), 1);
            assert_eq!(cluster.add_once(B, new_id).await.unwrap(), 2);
            cluster.assert_sum(5).await;
            let (restarted, other) = (cluster.read(B).await, cluster.read(C).await);
            assert_eq!((restarted.ticks, restarted.position), (other.ticks, other.position));
            assert_eq!(cluster.machine(B).lock().loads, 0);
        });
    }
}

#[test]
fn remote_client_gets_reply_that_member_has_recovered_from_log() {
    use jraft_core::client::{Api, Client};
    use jraft_spi::rpc::RaftRpcFactory;

    /// In MessagePack, seven small numbers are the eight bytes that the state machine expects.
    struct EightBytes;
    impl Api for EightBytes {
        type Command = [u8; 7];
        type Reply = [u8; 7];
        type Query = ();
        type Answer = ();
    }

    in_virtual_time(async {
        let mut cluster = Cluster::with_count(0).await;
        let (id, command) = (cluster.handle(B).new_request_id(), [1, 2, 3, 4, 5, 6, 7]);
        let encoded = rmp_serde::to_vec(&command).unwrap();
        cluster.handle(B).propose_once(id, encoded).await.unwrap();
        cluster.kill(&[B]).await;
        cluster.start(&[B]).await;
        cluster.make_leader(B).await;
        cluster.service(B).serve::<EightBytes, _>(|_, _| true, async |()| Ok(())).unwrap();

        let (runtime, net) =
            (crate::support::runtime(), std::sync::Arc::new(cluster.pipes.clone()));
        let rpc = jraft_rpc::internal::BoltRpcFactory::new(runtime.env(), net, Default::default());
        let client = Client::with_rpc_client(&runtime, rpc.client(), PEERS[B]).unwrap();
        let client = client.discovery(false).group::<EightBytes>("sum").unwrap();
        let reply = client.propose_once(id, command).await.unwrap();
        assert_eq!(reply, command, "the sum must equal one command");
    });
}

#[test]
fn refuses_database_of_other_group_or_history() {
    for (group, expected) in [("other", "belongs to another group"), ("sum", "it is in history")] {
        for has_checkpoint in [false, true] {
            in_virtual_time(async {
                // The other database holds an index and a term that this log has too.
                let mut cluster = Cluster::with_count(9).await;
                let mut other = Cluster::stopped(group);
                other.start(&ALL).await;
                other.make_leader(A).await;
                other.add(A, 3).await;
                if has_checkpoint {
                    cluster.stop(&[B]).await
                } else {
                    cluster.kill(&[B]).await
                }
                let own_rows = cluster.machine(B).rows();
                cluster.machine(B).set_rows(other.machine(B).rows());
                let error = cluster.refused_start(B).await;
                assert!(error.contains(expected), "{error}");
                cluster.machine(B).set_rows(own_rows);
                cluster.start(&[B]).await;
                cluster.assert_sum(9).await;
            });
        }
    }
}

#[test]
fn refuses_database_that_is_ahead_of_data_directory() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(2).await;
        let old_dir = cluster.root().join("old");
        copy_dir(&cluster.dir(B), &old_dir);
        cluster.add(A, 3).await;
        cluster.stop(&[B]).await;
        let position = cluster.machine(B).rows().position.to_string();
        for has_old_copy in [true, false] {
            fs::remove_dir_all(cluster.dir(B)).unwrap();
            if has_old_copy {
                copy_dir(&old_dir, &cluster.dir(B));
            }
            let error = cluster.refused_start(B).await;
            assert!(error.contains(&position) && error.contains("the log ends at"), "{error}");
        }
        cluster.machine(B).set_rows(Rows::default());
        cluster.start(&[B]).await;
        cluster.assert_sum(5).await;
    });
}

#[test]
fn leader_repairs_lost_or_stale_database() {
    for is_stale in [false, true] {
        in_virtual_time(async {
            let mut cluster = Cluster::with_count(2).await;
            let stale_rows = cluster.machine(B).rows();
            let id = cluster.handle(A).new_request_id();
            assert_eq!(cluster.add_once(A, id).await.unwrap(), 3);
            cluster.checkpoint().await;
            cluster.stop(&[B]).await;
            cluster.machine(B).set_rows(if is_stale { stale_rows } else { Rows::default() });
            cluster.start(&[B]).await;
            cluster.assert_sum(3).await;
            assert_eq!(cluster.add_once(B, id).await.unwrap(), 3);
            assert_eq!(cluster.machine(B).lock().loads, 1);
            // The repaired member counts toward the quorum.
            cluster.stop(&[A]).await;
            cluster.add(B, 1).await;
        });
    }
}

#[test]
fn group_recovers_when_databases_of_both_followers_return() {
    for does_snapshot_arrive in [false, true] {
        in_virtual_time(async {
            let mut cluster = Cluster::with_count(5).await;
            cluster.checkpoint().await;
            cluster.machine(A).lock().fails_to_save = !does_snapshot_arrive;
            cluster.stop(&[B, C]).await;
            let rows = ALL.map(|i| cluster.machine(i).rows());
            [B, C].iter().for_each(|&i| cluster.machine(i).set_rows(Rows::default()));
            cluster.start(&[B, C]).await;
            sleep_ms(3000).await;
            cluster.stop(&[B, C]).await;
            wait_until(|| !cluster.node(A).is_leader()).await;
            [B, C].iter().for_each(|&i| cluster.machine(i).set_rows(rows[i].clone()));
            cluster.start(&[B, C]).await;
            cluster.assert_sum(5).await;
            assert_eq!(cluster.machine(B).lock().loads > 0, does_snapshot_arrive);
        });
    }
}

#[test]
fn members_that_start_without_their_databases_lose_nothing() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(5).await;
        cluster.stop(&ALL).await;
        let rows = ALL.map(|i| cluster.machine(i).rows());
        ALL.iter().for_each(|&i| cluster.machine(i).set_rows(Rows::default()));
        cluster.start(&ALL).await;
        assert!(cluster.node(A).wait_for_leader(Duration::from_secs(20)).await.is_err());
        let reason = cluster.node(B).status().no_leader.unwrap().to_string();
        assert!(reason.contains("database is lost, stale or corrupt"), "{reason}");
        let checks = format!("{:?}", cluster.node(B).report().failed_checks);
        let positions = format!("holds no entry, but it has held {}", rows[B].position);
        assert!(checks.contains(&positions), "{checks}");
        assert!(cluster.handle(B).read(|| ()).await.is_err());
        assert!(cluster.node(B).reset_peers(PEERS[B].parse().unwrap()).await.is_err());
        assert!(cluster.node(B).snapshot().await.is_err());
        cluster.stop(&ALL).await;
        [B, C].iter().for_each(|&i| cluster.machine(i).set_rows(rows[i].clone()));
        cluster.start(&[B, C]).await;
        assert_eq!(cluster.read(B).await.sum, 5);
        assert_eq!(cluster.machine(B).lock().loads, 0);
    });
}

#[test]
fn member_with_last_database_repairs_others() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(5).await;
        cluster.stop(&[B, C, A]).await;
        [B, C].iter().for_each(|&i| cluster.machine(i).set_rows(Rows::default()));
        cluster.start(&ALL).await;
        cluster.assert_sum(5).await;
        cluster.add(A, 1).await;
        cluster.assert_sum(6).await;
        cluster.checkpoint().await;
        cluster.assert_sum(6).await;
    });
}

#[test]
fn member_without_database_votes_and_replicates() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(5).await;
        cluster.stop(&[B, C, A]).await;
        let rows = cluster.machine(B).rows();
        cluster.machine(B).set_rows(Rows::default());
        cluster.machine(A).lock().fails_to_save = true;
        cluster.start(&[A, B]).await;
        cluster.add(A, 2).await;
        assert_eq!(cluster.machine(B).rows(), Rows::default());
        // Only B has the last two commands now.
        cluster.stop(&[A, B]).await;
        cluster.machine(B).set_rows(rows);
        cluster.start(&[B, C]).await;
        assert_eq!(cluster.read(C).await.sum, 7);
    });
}

pub(super) fn corrupt_checkpoint(cluster: &Cluster, i: usize) {
    fs::write(cluster.saved(i, "checkpoint_")[0].join("jraft.checkpoint"), [1; 32]).unwrap();
}

#[test]
fn leader_repairs_member_whose_database_is_ahead_of_its_remaining_data() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(5).await;
        cluster.checkpoint().await;
        cluster.add(A, 1).await;
        cluster.kill(&[B]).await;
        corrupt_checkpoint(&cluster, B);
        cluster.start(&[B]).await;
        assert!(cluster.node(B).report().lost_data);
        cluster.assert_sum(6).await;
    });
}

#[test]
fn member_is_repaired_again_after_failed_load() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(5).await;
        cluster.checkpoint().await;
        cluster.stop(&[B]).await;
        cluster.machine(B).set_rows(Rows::default());
        cluster.machine(B).lock().fails_to_load = true;
        cluster.start(&[B]).await;
        wait_until(|| cluster.node(B).status().halted.is_some()).await;
        sleep_ms(10_000).await;
        assert_eq!(cluster.node(A).report().failure_tolerance, Some(0));
        assert!(cluster.handle(B).read(|| ()).await.is_err());
        cluster.stop(&[B]).await;
        cluster.machine(B).lock().fails_to_load = false;
        cluster.start(&[B]).await;
        cluster.assert_sum(5).await;
    });
}

#[test]
fn loads_restored_snapshot_from_local_files_after_failed_load() {
    in_virtual_time(async {
        let backup_cluster = Cluster::with_count(5).await;
        let backup = backup_cluster.back_up("backup").await;
        let mut cluster = Cluster::stopped("sum");
        cluster.conf = PEERS[B].to_owned();
        cluster.machine(B).lock().fails_to_load = true;
        let error =
            cluster.try_start(B, cluster.builder(B).recover_from(backup)).await.unwrap_err();
        assert!(error.contains("injected load error"), "{error}");
        cluster.machine(B).lock().fails_to_load = false;
        cluster.start(&[B]).await;
        assert_eq!(cluster.machine(B).rows().sum, 5);
    });
}

#[test]
fn refuses_unsafe_setups() {
    in_virtual_time(async {
        let cluster = Cluster::stopped("sum");
        let builder = || cluster.builder_with_conf(B, PEERS[B]);
        let database = cluster.machine(B);
        let service = database.start_member(builder()).await.unwrap();
        service.handle().propose(encode_number(1)).await.unwrap();
        service.shutdown().await.unwrap();

        let error = builder().start(Sum::default()).await.unwrap_err().to_string();
        assert!(error.contains("start it with `start_stored`"), "{error}");
        let without_sync = builder().configure(|options| options.raft.sync = false);
        let error = database.start_member(without_sync).await.unwrap_err().to_string();
        assert!(error.contains("needs the option `sync`"), "{error}");
    });
}
