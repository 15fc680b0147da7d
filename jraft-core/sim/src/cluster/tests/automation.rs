//! What the cluster does by itself about faults, and which recoveries it obeys.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use jraft_cluster::admin::{ClusterStatus, ProblemKind, Verdict};
use jraft_cluster::{ClusterClient, Error};
use jraft_storage::sim_disk::{HookAction, HookPhase, Op};

use super::{Ledger, run};
use crate::cluster::lasting_faults::LastingFault;
use crate::cluster::world::{Check, MACHINES, World, address};

fn create_with_replacement(world: &mut World<Ledger>, machines: usize, shards: usize) -> Check {
    world.create(machines, shards)?;
    world.set_replace_after(Some(Duration::from_secs(10)))
}

fn wait_for_status(
    world: &mut World<Ledger>,
    condition: impl Fn(&ClusterStatus) -> bool,
) -> Check<ClusterStatus> {
    world.eventually("the status must match", 90, |world| {
        world.sleep_ms(1000, 1000)?;
        let status = world.status()?;
        Ok(if condition(&status) { Ok(status) } else { Err(format!("{status:?}")) })
    })
}

fn kinds(status: &ClusterStatus) -> Vec<ProblemKind> {
    status.problems.iter().map(|problem| problem.kind).collect()
}

#[test]
fn machine_that_placement_leader_cannot_reach_stays_a_member() {
    run(1, |world| {
        create_with_replacement(world, 4, 4)?;
        let leader = world.status()?.groups[0].leader.clone().unwrap();
        let from = (0..4).find(|node| address(*node) == leader).unwrap();
        let fault = LastingFault::OneWayLink { from, to: (from + 1) % 4 };
        world.set_fault(&fault, /* is_active */ true);
        world.sleep_ms(40_000, 40_000)?;
        let status = world.status()?;
        assert!(
            status.machines.len() == 4
                && status.machines.iter().all(|machine| !machine.is_draining)
        );
        assert_eq!(kinds(&status), [ProblemKind::BrokenLink], "{status:?}");
        world.set_fault(&fault, /* is_active */ false);
        world.converge()
    });
}

#[test]
fn zone_gets_its_replicas_back_after_outage() {
    run(1, |world| {
        world.zones = 3;
        create_with_replacement(world, 6, 2)?;
        world.set_partition(&[0, 3], /* is_cut */ true);
        let status = wait_for_status(world, |status| {
            let has_none =
                |node| status.groups.iter().all(|group| !group.replicas.contains(&address(node)));
            has_none(0) && has_none(3) && status.moves().count() == 0
        })?;
        assert_eq!(kinds(&status), [ProblemKind::Down, ProblemKind::QuorumInZone], "{status:?}");
        world.set_partition(&[0, 3], /* is_cut */ false);
        world.converge()?;
        assert!(world.status()?.is_healthy());
        Ok(())
    });
}

#[test]
fn replicas_on_hung_disk_are_rebuilt_elsewhere() {
    run(1, |world| {
        create_with_replacement(world, 4, 4)?;
        // An idle machine must notice it too.
        let paused = world.block_on(world.clients.clone().write_owned())?;
        world.set_fault(&LastingFault::HungDisk(1), /* is_active */ true);
        let status = wait_for_status(world, |status| status.machines[1].shards == 0)?;
        assert_eq!(kinds(&status), [ProblemKind::DiskStalled], "{status:?}");
        drop(paused);
        world.set_fault(&LastingFault::HungDisk(1), /* is_active */ false);
        world.converge()
    });
}

#[test]
fn status_reports_outage_while_quorum_of_disks_hangs() {
    run(1, |world| {
        world.create(3, 3)?;
        world.set_fault(&LastingFault::HungDisk(1), /* is_active */ true);
        world.set_fault(&LastingFault::HungDisk(2), /* is_active */ true);
        world.watch_status(30)?;
        assert!(world.outages.checked > 0);

        let mut status = world.status()?;
        status.overview.verdict = Verdict::AtRisk;
        let violation = world.outages.check(&status, world.now()).unwrap_err();
        assert!(violation.starts_with("truthful_status"), "{violation}");
        Ok(())
    });
}

#[test]
fn slow_machine_gets_leaders_only_after_it_has_been_healthy_for_a_while() {
    run(1, |world| {
        world.create(3, 6)?;
        world.set_fault(&LastingFault::Slow(1), /* is_active */ true);
        let count_led = |world: &World<Ledger>| {
            let nodes = world.machines[1].runtime.as_ref().unwrap().nodes();
            nodes.iter().filter(|node| node.is_leader()).count()
        };
        wait_for_status(world, |status| kinds(status) == [ProblemKind::Slow])?;
        world.eventually("its leaders must move", 60, |world| {
            Ok((count_led(world) == 0).then_some(()).ok_or("it leads"))
        })?;
        for second in 0..45 {
            if second == 30 {
                world.set_fault(&LastingFault::Slow(1), /* is_active */ false);
            }
            world.sleep_ms(1000, 1000)?;
            assert_eq!(count_led(world), 0, "after {second} s");
        }
        wait_for_status(world, |status| status.machines[1].leaders > 0).map(drop)
    });
}

#[test]
fn new_client_fails_at_once_on_shard_that_has_long_had_no_quorum() {
    run(1, |world| {
        world.create(3, 1)?;
        world.crash(1);
        world.crash(2);
        world.sleep_ms(15_000, 15_000)?;
        let runtime = world.operator();
        let started_at = world.now();
        let result = world.block_on(async move {
            let client = ClusterClient::<Ledger>::connect_with(&runtime, "m0:1").await.unwrap();
            client.shard(0).query(()).await
        })?;
        assert!(result.unwrap_err().to_string().contains("has no quorum"));
        assert!(world.now() - started_at < Duration::from_millis(500));
        Ok(())
    });
}

#[test]
fn recovery_is_refused_while_survivor_reaches_lost_machine() {
    run(1, |world| {
        world.create(3, 1)?;
        world.set_fault(
            &LastingFault::OneWayLink { from: MACHINES, to: 2 },
            /* is_active */ true,
        );
        let result = world.admin(async |admin| admin.plan_recovery(&[address(2)]).await)?;
        assert_eq!(result.unwrap_err().to_string(), "m0:1 still reaches m2:1, so that is not lost");
        Ok(())
    });
}

/// Recovers the stopped machine 2 in isolation, and reconnects it. Only that machine may stop.
fn recover_outdated_machine(world: &mut World<Ledger>) -> Check {
    let others = [0, 1, 3];
    let _paused = world.block_on(world.clients.clone().write_owned())?;
    world.set_partition(&others, /* is_cut */ true);
    world.members = vec![0, 2];
    world.start(2);
    world.sleep_ms(8000, 8000)?;
    let recovery = world.admin(async move |admin| {
        admin.recover(&admin.plan_recovery(&others.map(address)).await?).await
    });
    recovery?.unwrap();

    let reason = "this machine descends from a recovery of outdated machines, but m0:1 still serves \
                  the cluster. To read its data, use `jraft-admin backup --from`. To join again, \
                  move its data directory aside";
    world.members = others.into();
    world.dismiss(2, Error::OtherCluster(reason.into()));
    world.set_partition(&others, /* is_cut */ false);
    world.wait_for_exit("the outdated machine must stop", 2, 10)?;
    assert!(world.has_log(2));
    world.sleep_ms(5000, 5000)
}

#[test]
fn cluster_continues_after_recovery_of_drained_machine() {
    run(1, |world| {
        world.create(4, 4)?;
        world.crash(2);
        world.admin(async |admin| admin.drain(&[address(2)]).await)?.unwrap();
        recover_outdated_machine(world)?;
        world.converge()
    });
}

#[test]
fn cluster_continues_after_recovery_of_machine_whose_replicas_were_rebuilt() {
    run(1, |world| {
        create_with_replacement(world, 4, 4)?;
        world.crash(2);
        wait_for_status(world, |status| status.machines[2].shards == 0)?;
        recover_outdated_machine(world)?;
        world.admin(async |admin| admin.drain(&[address(2)]).await)?.unwrap();
        world.converge()
    });
}

#[test]
fn both_sides_continue_if_each_has_declared_the_other_lost() {
    run(1, |world| {
        world.create(3, 1)?;
        let _paused = world.block_on(world.clients.clone().write_owned())?;
        world.lose(&[2]);
        world.recover(&[2])?;
        world.end_faults();

        world.set_partition(&[0, 1], /* is_cut */ true);
        world.members = vec![0, 1, 2];
        world.start(2);
        world.sleep_ms(8000, 8000)?;
        let lost = [0, 1].map(address);
        world
            .admin(async move |admin| admin.recover(&admin.plan_recovery(&lost).await?).await)?
            .unwrap();
        world.set_partition(&[0, 1], /* is_cut */ false);
        world.sleep_ms(10_000, 10_000)?;
        assert!(matches!(world.try_status()?, Err(Error::OtherCluster(_))));
        Ok(())
    });
}

#[test]
fn cluster_continues_after_recovery_of_machine_without_shards() {
    run(1, |world| {
        world.create(4, 1)?;
        let spare =
            world.status()?.machines.iter().position(|machine| machine.shards == 0).unwrap();
        let others: Vec<_> = (0..4).filter(|node| *node != spare).collect();
        world.set_partition(&others, /* is_cut */ true);
        let lost: Vec<_> = others.iter().copied().map(address).collect();
        world
            .admin(async move |admin| admin.recover(&admin.plan_recovery(&lost).await?).await)?
            .unwrap();
        world.set_partition(&others, /* is_cut */ false);
        world.sleep_ms(10_000, 10_000)?;
        let shard = world.client().shard(0);
        world.block_on(async move { shard.query(()).await })?.unwrap();
        Ok(())
    });
}

#[test]
fn machines_are_not_blocked_while_missing_shard_waits_for_restore() {
    run(1, |world| {
        world.create(4, 4)?;
        // These machines start empty replicas of the shard that only they stored.
        for node in 0..3 {
            world.wipe(node);
        }
        world.recover(&[])?;
        world.end_faults();

        // A machine reports a step only after it has failed for some time.
        world.sleep_ms(30_000, 30_000)?;
        let status = world.status()?;
        assert_eq!(kinds(&status), [ProblemKind::Missing], "{status:?}");
        Ok(())
    });
}

/// Makes the disk of `node` refuse to rename its Raft directory `count` times, as Windows does
/// while a file in it is open.
fn refuse_renames(world: &World<Ledger>, node: usize, count: usize) {
    let renames = AtomicUsize::new(0);
    world.machines[node].disk.set_hook(Some(Arc::new(move |op, phase| {
        let is_rename = matches!(op, Op::Rename(from, _) if from.ends_with("raft"));
        if is_rename && phase == HookPhase::Before && renames.fetch_add(1, Relaxed) < count {
            return HookAction::Fail(io::ErrorKind::PermissionDenied);
        }
        HookAction::Proceed
    })));
}

#[test]
fn drained_machine_repeats_failed_deletion_of_its_data() {
    run(1, |world| {
        world.create(4, 1)?;
        refuse_renames(world, 3, /* count */ 5);
        world.drain(3)
    });
}

#[test]
fn drained_machine_reports_lasting_failure_of_deletion_and_deletes_at_next_start() {
    run(1, |world| {
        world.create(4, 1)?;
        refuse_renames(world, 3, /* count */ usize::MAX);
        let violation = world.drain(3).unwrap_err();
        let exit = "m3 has stopped: this machine is drained, but cannot delete its data";
        assert!(violation.contains(exit), "{violation}");
        assert!(world.has_log(3));

        world.crash(3);
        refuse_renames(world, 3, /* count */ 0);
        world.expect_drained(3)
    });
}

#[test]
fn shards_that_cannot_commit_do_not_delay_repair_of_others() {
    run(1, |world| {
        create_with_replacement(world, 5, 8)?;
        let placement_hosts = world.status()?.groups[0].replicas.clone();
        let others: Vec<_> =
            (0..5).filter(|node| !placement_hosts.contains(&address(*node))).collect();
        world.crash(others[0]);
        world.set_fault(&LastingFault::HungDisk(others[1]), /* is_active */ true);
        world.sleep_ms(15_000, 15_000)?;
        let status = wait_for_status(world, |status| status.count_shards(Verdict::AtRisk) == 0)?;
        assert_eq!(status.verdict, Verdict::Unavailable);
        Ok(())
    });
}
