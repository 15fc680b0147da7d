//! When entries reach the database, and what a failed replay leaves.

use std::time::Duration;

use jraft_core::{Error, GroupTime, Rejection};

use super::*;
use crate::support::disk::Disk;
use crate::support::{FAIL, in_virtual_time, runtime};

#[test]
fn change_by_time_alone_is_stored_once() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(1).await;
        let now = GroupTime(cluster.node(A).report().group_time_ms.unwrap());
        cluster.machine(A).lock().wake_at = Some(now + Duration::from_secs(5));
        cluster.add(A, 1).await;
        let before = cluster.read(B).await;
        sleep_ms(6000).await;
        let after = cluster.read(B).await;
        assert_eq!(after.ticks, before.ticks + 1);
        assert_eq!(after.position.id(), cluster.node(B).status().last_log);
        cluster.kill(&[B]).await;
        cluster.start(&[B]).await;
        cluster.add(A, 1).await;
        assert_eq!(cluster.read(B).await.ticks, cluster.read(C).await.ticks);
    });
}

#[test]
fn failed_replay_halts_at_its_entry_and_keeps_those_before() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(1).await;
        [A, C].iter().for_each(|&i| cluster.machine(i).lock().accepts_all_commands = true);
        let id = cluster.handle(B).new_request_id();
        let before = cluster.handle(B).propose(encode_number(10));
        let failing = cluster.handle(B).propose_once(id, encode_number(FAIL));
        let (_, index_before) = before.with_index().await.unwrap();
        let result = failing.await;
        assert!(matches!(result, Err(Error::Unknown(_))), "{result:?}");
        wait_until(|| cluster.node(B).status().halted.is_some()).await;
        assert_eq!(cluster.node(B).status().halted.unwrap().index, index_before.next());
        assert_eq!(cluster.machine(B).rows().sum, 11);

        cluster.stop(&[B]).await;
        assert!(cluster.saved(B, "checkpoint_").is_empty());
        cluster.machine(B).lock().accepts_all_commands = true;
        cluster.start(&[B]).await;
        let reply = cluster.handle(B).propose_once(id, encode_number(FAIL)).await.unwrap();
        assert_eq!(reply, encode_number(11 + FAIL));
        cluster.assert_sum(11 + FAIL).await;
    });
}

#[test]
fn leader_with_stalled_log_applies_nothing_and_steps_down() {
    in_virtual_time(async {
        let runtime = runtime();
        let (disks, databases): ([Disk; 3], [Database; 3]) = Default::default();
        let start = async |i: usize| {
            let builder = RaftGroupService::builder("sum", PEERS[i]).initial_conf(PEERS.join(","));
            let builder = disks[i].attach(builder.runtime(&runtime).in_memory());
            databases[i].start_member(builder).await.unwrap()
        };
        let mut services = vec![start(A).await, start(B).await, start(C).await];
        wait_until(|| services.iter().all(|service| service.node().report().is_ready())).await;
        let leader = services.iter().position(|service| service.node().is_leader()).unwrap();
        let node = services[leader].node().clone();
        *disks[leader].faults.stalled_syncs.lock().unwrap() = Some(Vec::new());
        let _proposal = services[leader].handle().propose(encode_number(1));
        sleep_ms(2500).await;
        assert!(!node.is_leader());
        assert_eq!(ALL.map(|i| databases[i].rows().sum), ALL.map(|i| i64::from(i != leader)));

        let stalled = disks[leader].faults.stalled_syncs.lock().unwrap().take().unwrap();
        stalled.into_iter().for_each(|sync| sync.succeed());
        services.remove(leader).shutdown().await.unwrap();
        let service = start(leader).await;
        wait_until(|| service.node().report().is_ready()).await;
        let database = databases[leader].clone();
        assert_eq!(service.handle().read(move || database.rows().sum).await.unwrap(), 1);
    });
}

#[test]
fn local_read_needs_no_leader_but_fails_after_shutdown() {
    in_virtual_time(async {
        let mut cluster = Cluster::with_count(2).await;
        cluster.stop(&[A, C]).await;
        wait_until(|| cluster.node(B).leader().is_none()).await;
        let (handle, database) = (cluster.handle(B).clone(), cluster.machine(B).clone());
        handle.read(|| ()).await.unwrap_err();
        assert_eq!(handle.read_local(move || database.rows().sum).await.unwrap(), 2);
        cluster.stop(&[B]).await;
        let result = handle.read_local(|| ()).await;
        assert!(matches!(result, Err(Rejection::ShuttingDown(_))), "{result:?}");
    });
}

#[test]
fn local_read_fails_after_halt() {
    in_virtual_time(async {
        let cluster = Cluster::with_count(1).await;
        [A, C].iter().for_each(|&i| cluster.machine(i).lock().accepts_all_commands = true);
        cluster.handle(A).propose(encode_number(FAIL)).await.unwrap();
        wait_until(|| cluster.node(B).status().halted.is_some()).await;
        let result = cluster.handle(B).read_local(|| ()).await;
        assert!(matches!(result, Err(Rejection::Failed(_))), "{result:?}");
    });
}
