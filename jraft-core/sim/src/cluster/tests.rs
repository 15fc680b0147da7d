//! Runs clusters whose shards record each write.

mod addresses;
mod archives;
mod automation;
mod backups;
mod more_shards;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use jraft_cluster::admin::{InitOptions, Recovery, RestoreOptions};
use jraft_cluster::{BoxError, ClusterClient, Error, InMemory, Replica, Sharded};
use jraft_core::client::Api;
use jraft_core::{App, ApplyContext, LogId};
use jraft_storage::sim_disk::SimDisk;
use parking_lot::Mutex;

use super::ClusterSim;
use super::disks::RESERVE_BYTES;
use super::simulation::Summary;
use super::world::{Check, Invariant, Loss, World, address};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Ledger(BTreeSet<u64>, LogId);

impl App for Ledger {
    type Command = u64;
    type Reply = LogId;

    fn on_time(&mut self, context: &ApplyContext) {
        self.1 = context.id;
    }

    fn apply(&mut self, value: u64) -> LogId {
        assert!(self.0.insert(value), "{value} is applied twice");
        self.1
    }
}

impl Api for Ledger {
    type Command = u64;
    type Reply = LogId;
    type Query = ();
    type Answer = BTreeSet<u64>;
}

impl Sharded for Ledger {
    type State = InMemory;
    type Api = Self;

    async fn query(replica: Replica<Self>, (): ()) -> Result<BTreeSet<u64>, BoxError> {
        Ok(replica.read_local(|ledger| ledger.0.clone()).await?)
    }
}

/// The shard, the entry and the value of each acknowledged write.
type Writes = Arc<Mutex<Vec<(usize, LogId, u64)>>>;

async fn has_writes(
    cluster: ClusterClient<Ledger>,
    writes: Writes,
    losses: Vec<Loss>,
) -> Result<bool, BoxError> {
    let mut values = Vec::new();
    for shard in cluster.shards() {
        values.push(shard.query(()).await?);
    }
    let may_be_lost =
        |shard, id| losses.iter().any(|loss| loss.shard == shard && loss.entries.contains(&id));
    let lost = writes
        .lock()
        .iter()
        .copied()
        .find(|it| !values[it.0].contains(&it.2) && !may_be_lost(it.0, it.1));
    lost.map_or(Ok(true), |write| Err(format!("{write:?} is lost").into()))
}

fn run(seed: u64, script: fn(&mut World<Ledger>) -> Check) -> Summary {
    let writes = Writes::default();
    let (recorded, checked) = (Arc::clone(&writes), Arc::clone(&writes));
    let mut sim = ClusterSim::<Ledger>::new(move |cluster, mut rng| {
        let (writes, value) = (Arc::clone(&recorded), rng.below(u64::MAX));
        async move {
            let shard = cluster.shard_for(value.to_be_bytes());
            let id = shard.propose(value).await;
            writes.lock().extend(id.map(|id| (shard.number(), id, value)));
        }
    });
    let check = move |cluster, losses| has_writes(cluster, Arc::clone(&checked), losses).boxed();
    sim.workload.invariants.push(Invariant { name: "surviving_writes", check: Arc::new(check) });
    let result = sim.run_script(seed, script);
    assert!(writes.lock().len() > 10);
    result
}

/// `JRAFT_SIM_SEEDS=1..160` covers more than ten hours.
#[test]
#[ignore = "slow"]
fn random_episodes() {
    let seeds = crate::settings::seeds().unwrap_or(1..5);
    println!(
        "simulated {} s",
        seeds.map(|seed| run(seed, World::run_episodes).seconds).sum::<u64>()
    );
}

#[test]
fn seed_determines_run() {
    let create = |world: &mut World<Ledger>| world.create(2, 2);
    for seed in [1, 2] {
        assert_eq!(run(seed, create), run(seed, create));
    }
}

#[test]
fn even_seeds_run_over_bolt() {
    // Both transports count what they send, but only the one without bolt sees Raft requests.
    run(1, |world| {
        world.create(3, 2)?;
        assert_ne!(world.site.net.links.lock().stats.requests, [0; 7]);
        Ok(())
    });
    run(2, |world| {
        world.create(3, 2)?;
        world.lose(&[0, 1]);
        world.recover(&[0, 1])?;
        world.converge()?;
        let stats = world.site.net.links.lock().stats;
        assert!(stats.sent > 1000 && stats.requests == [0; 7], "{stats:?}");
        Ok(())
    });
}

/// Runs `script`, and returns the violation that it must cause.
fn violation(seed: u64, script: fn(&mut World<Ledger>) -> Check) -> String {
    let panic = std::panic::catch_unwind(|| run(seed, script)).unwrap_err();
    panic.downcast_ref::<String>().unwrap().lines().next().unwrap().to_owned()
}

/// Stops a cluster of three machines with one shard. Machine 1 lacks the latest entries of both
/// groups, so it cannot win an election. Returns a copy of each disk.
///
/// Raft does not tolerate that a quorum returns to such copies, so the tests use them to cause real
/// violations.
fn stop_and_copy_disks(world: &mut World<Ledger>) -> Check<[SimDisk; 3]> {
    world.create(3, 1)?;
    world.crash(1);
    world.sleep_ms(5000, 5000)?;
    world.set_replace_after(Some(Duration::from_secs(3600)))?;
    let _paused = world.block_on(Arc::clone(&world.clients).write_owned())?;
    world.sleep_ms(1000, 1000)?;
    world.crash(0);
    world.crash(2);
    Ok([0, 1, 2].map(|node| world.machines[node].disk.fork()))
}

/// Runs `machines` on their copies of `disks` for `millis`, and stops them.
fn run_from(
    world: &mut World<Ledger>,
    disks: &[SimDisk],
    machines: &[usize],
    millis: u64,
) -> Check {
    for &node in machines {
        world.machines[node].disk.restore(&disks[node]);
        world.start(node);
    }
    world.sleep_ms(millis, millis)?;
    for &node in machines {
        world.crash(node);
    }
    Ok(())
}

#[test]
fn reports_two_leaders_of_one_term() {
    for seed in [1, 2] {
        let violation = violation(seed, |world| {
            let disks = stop_and_copy_disks(world)?;
            run_from(world, &disks, &[0, 1], 8000)?;
            // Machine 1 has forgotten its vote.
            run_from(world, &disks, &[1, 2], 8000)
        });
        assert!(violation.starts_with("election_safety: nodes "), "{violation}");
    }
}

#[test]
fn reports_different_entries_with_one_id() {
    for seed in [1, 2] {
        let violation = violation(seed, |world| {
            let disks = stop_and_copy_disks(world)?;
            run_from(world, &disks, &[0, 1], 8000)?;
            // Machine 0 leads the same term again, and the clients write other values.
            run_from(world, &disks, &[0, 1], 8000)
        });
        assert!(violation.starts_with("log_matching: entry "), "{violation}");
        assert!(violation.contains("differs"), "{violation}");
    }
}

/// A group with one member sends no requests, so only the inspection of its log can find this.
#[test]
fn reports_different_terms_before_one_entry() {
    let violation = violation(1, |world| {
        world.members = vec![0];
        world.start(0);
        world.sleep_ms(2000, 2000)?;
        let mut options = InitOptions::default();
        options.min_machines = Some(1);
        world.admin(async move |admin| admin.init(1, options).await)?.unwrap();
        world.crash(0);
        let disks = [world.machines[0].disk.fork()];
        // The second term after the copy begins at a lower index in the second round.
        for millis in [5000, 1000] {
            run_from(world, &disks, &[0], millis)?;
            world.start(0);
            world.sleep_ms(10_000, 10_000)?;
            world.crash(0);
        }
        Ok(())
    });
    assert!(violation.starts_with("log_matching: entry "), "{violation}");
    assert!(violation.contains("follows term"), "{violation}");
}

#[test]
fn recovery_from_lagging_machine_keeps_machine_that_it_does_not_know() {
    run(1, |world| {
        world.create(3, 4)?;
        let d = world.join();
        world.converge()?;
        world.crash(2);
        let e = world.join();
        world.drain(d)?;
        world.lose(&[0, 1]);
        world.recover(&[0, 1])?;
        world.converge()?;
        assert!(world.members.contains(&e) && world.has_log(e));
        world.bring_back(&[0, 1])
    });
}

#[test]
#[ignore = "takes several seconds"]
fn wiped_machines_create_no_second_cluster() {
    run(1, |world| {
        world.create(3, 4)?;
        let added = [world.join(), world.join(), world.join()];
        world.converge()?;
        // The wiped machines have only each other as seeds.
        world.members.truncate(3);
        (0..3).for_each(|node| drop(world.wipe(node)));
        world.set_partition(&added, /* is_cut */ true);
        (0..3).for_each(|node| world.start(node));
        world.sleep_ms(10_000, 10_000)?;
        assert!(world.status()?.groups.is_empty());
        world.set_partition(&added, /* is_cut */ false);
        world.sleep_ms(10_000, 10_000)?;
        let status = world.status()?;
        assert!(status.machines.len() == 6 && !status.is_healthy());
        assert_eq!(
            world.admin(async |it| it.init(4, InitOptions::default()).await)?,
            Err(Error::Exists)
        );
        world.members.extend(added);
        world.recover(&[])?;
        world.fill_missing(None)?;
        world.converge()
    });
}

#[test]
#[ignore = "takes several seconds"]
fn lost_machines_that_have_quorum_stop_when_partition_heals() {
    run(1, |world| {
        world.create(3, 2)?;
        world.set_partition(&[1, 2], /* is_cut */ true);
        (1..3).for_each(|node| world.dismiss(node, Error::Lost));
        let refused = world.admin(async |it| it.plan_recovery(&[address(1)]).await)?;
        assert!(refused.unwrap_err().to_string().contains("down: m2:1"));
        world.recover(&[1, 2])?;
        world.converge()?;
        world.bring_back(&[1, 2])?;
        world.converge()
    });
}

#[test]
fn member_keeps_replica_while_its_move_is_blocked() {
    run(1, |world| {
        world.create(3, 8)?;
        let new = world.join();
        world.eventually("a move must start", 10, |it| {
            let is_moving = it.status()?.groups.iter().any(|it| !it.joining.is_empty());
            Ok(is_moving.then_some(()).ok_or("nothing moves"))
        })?;
        world.crash(new);
        world.sleep_ms(20_000, 20_000)?;
        world.start(new);
        world.converge()
    });
}

#[test]
fn machine_that_crashes_while_joining_stops_after_its_drain() {
    run(1, |world| {
        world.create(3, 2)?;
        let mut was_drained = false;
        // One of these crashes is after the registration, and before the machine has recorded it.
        for delay in [200, 400] {
            let node = world.join();
            world.sleep_ms(delay, delay)?;
            world.crash(node);
            world.sleep_ms(1000, 1000)?;
            if world.status()?.machines.len() == 4 {
                world.drain(node)?;
                was_drained = true;
            } else {
                world.members.pop();
                world.wipe(node);
            }
        }
        assert!(was_drained, "no machine registered before it crashed");
        world.converge()
    });
}

/// Loses every replica of one shard, except that of machine 0, which was drained while down.
fn leave_last_copy_on_drained_machine(world: &mut World<Ledger>) -> Check {
    world.create(3, 2)?;
    world.crash(0);
    world.join();
    world.sleep_ms(5000, 5000)?;
    world.admin(async |it| it.drain(&[address(0)]).await)?.unwrap();
    world.dismiss(0, Error::Drained);
    // This machine receives one of the two shards, and the record of the drain.
    world.join();
    world.converge()?;
    world.lose(&[1, 2, 3]);
    Ok(())
}

#[test]
fn recovery_uses_last_copy_on_machine_that_was_drained_while_down() {
    run(1, |world| {
        leave_last_copy_on_drained_machine(world)?;
        world.members.push(0);
        world.recover(&[1, 2, 3]).and_then(|()| world.converge())
    });
}

#[test]
#[ignore = "takes several seconds"]
fn copy_with_lost_entries_survives_second_recovery() {
    run(1, |world| {
        leave_last_copy_on_drained_machine(world)?;
        world.recover(&[1, 2, 3])?;
        world.fill_missing(None)?;
        world.converge()?;
        world.lose(&[5, 6]);
        world.recover(&[5, 6])?;
        world.converge()?;
        world.start(0);
        world.sleep_ms(30_000, 30_000)?;
        assert!(world.has_log(0));
        Ok(())
    });
}

#[test]
fn recovery_is_repeated_after_survivor_is_lost_during_it() {
    run(1, |world| {
        world.settings.replicas = 5;
        world.create(5, 2)?;
        world.lose(&[0, 1, 2]);
        let plan =
            world.admin(async |it| it.plan_recovery(&[0, 1, 2].map(address)).await)?.unwrap();
        let result =
            world.admin(async move |it| it.timeout(Duration::ZERO).recover(&plan).await)?;
        assert!(matches!(result, Err(Error::Incomplete(_))));
        world.lose(&[3]);
        world.recover(&[0, 1, 2, 3]).and_then(|()| world.converge())
    });
}

#[test]
fn replica_with_data_from_before_two_recoveries_starts_again() {
    run(1, |world| {
        world.settings.replicas = 5;
        world.create(5, 1)?;
        world.sleep_ms(20_000, 20_000)?;
        // Without writes, the snapshot of the first history remains the newest.
        let paused = world.block_on(Arc::clone(&world.clients).write_owned())?;
        let first_history = history_of_shard(world, 4);
        world.lose(&[0, 1, 2]);
        world.recover(&[0, 1, 2])?;
        world.end_faults();

        crash_joining_machine_at(world, first_history);
        world.lose(&[3]);
        world.sleep_ms(5000, 5000)?;
        world.recover(&[3])?;
        world.end_faults();
        world.bring_back(&[0, 1, 2, 3])?;

        // Unlike the first, this replica stays assigned to its machine.
        let joining = crash_joining_machine_at(world, first_history);
        world.start(joining);
        drop(paused);
        world.converge()
    });
}

/// Adds a machine, and stops it as soon as it has data, which must belong to `history`.
fn crash_joining_machine_at(world: &mut World<Ledger>, history: Option<u64>) -> usize {
    let joining = world.join();
    let deadline = (world.now() + Duration::from_secs(60)).as_nanos() as u64;
    while history_of_shard(world, joining).is_none() && world.site.executor.now() < deadline {
        world.site.executor.step(deadline);
    }
    assert_eq!(history_of_shard(world, joining), history);
    world.crash(joining);
    joining
}

/// Returns the history ID in the log of a machine's replica of the only shard.
fn history_of_shard(world: &World<Ledger>, machine: usize) -> Option<u64> {
    let nodes = world.machines[machine].runtime.as_ref()?.nodes();
    let shard = nodes.iter().find(|node| node.group().as_str().ends_with("-000"))?;
    Some(shard.status().history_id.latest()).filter(|history| *history != 0)
}

#[test]
fn machine_with_full_disk_can_be_drained() {
    run(1, |world| {
        world.create(4, 4)?;
        world.machines[0].disk.set_capacity(Some(0));
        world.drain(0).and_then(|()| world.converge())
    });
}

#[test]
fn reports_disk_without_its_reserve() {
    let violation = violation(1, |world| {
        world.create(3, 1)?;
        world.limit_disks([0; _], Duration::from_secs(60))?;
        (0..3).for_each(|node| world.shrink_disk(node));
        world.sleep_ms(100, 100)
    });
    assert!(violation.starts_with("room_for_moves: "), "{violation}");
}

#[test]
fn status_warns_if_replicas_could_not_be_rebuilt() {
    run(1, |world| {
        world.create(4, 4)?;
        assert_eq!(world.status()?.warnings, [""; 0]);
        assert!(world.status()?.has_spare_room);
        // No disk is low on space, but none has the margin that a move needs.
        for machine in &world.machines {
            machine.disk.set_capacity(Some(RESERVE_BYTES * 17 / 16));
        }
        world.sleep_ms(5000, 5000)?;
        let warnings = world.status()?.warnings.join("\n");
        assert!(warnings.starts_with("the loss of any of 4 machines"), "{warnings}");
        assert!(!world.status()?.has_spare_room);

        world.crash(3);
        world.sleep_ms(5000, 5000)?;
        let warnings = world.status()?.warnings.join("\n");
        assert!(warnings.starts_with("the replicas of m3:1 cannot be rebuilt"), "{warnings}");
        Ok(())
    });
}

#[test]
fn pending_call_ends_once_its_shard_counts_as_down() {
    run(1, |world| {
        world.create(3, 1)?;
        world.crash(1);
        world.crash(2);
        let lost_at = world.now();
        world.sleep_ms(9000, 9000)?;
        let shard = world.client().shard(0);
        world.block_on(async move { shard.propose(1).await })?.unwrap_err();
        // Its own timeout would end it after 19 s.
        assert!(world.now() - lost_at < Duration::from_secs(15), "{:?}", world.now() - lost_at);

        let down_for = world.status()?.machines[1].down_for.unwrap();
        assert!(down_for.abs_diff(world.now() - lost_at) < Duration::from_secs(5), "{down_for:?}");
        Ok(())
    });
}

#[test]
fn cancelled_drain_keeps_its_machine() {
    run(1, |world| {
        world.create(4, 4)?;
        // No replica can move to a machine that is down.
        world.crash(1);
        world.sleep_ms(5000, 5000)?;
        let machines = [address(0)];
        let drain_and_cancel = async move |admin: jraft_cluster::admin::Admin| {
            let cancel = async {
                while !admin.status().await?.machines[0].is_draining {}
                admin.cancel_drain(&machines).await
            };
            tokio::join!(biased; admin.drain(&machines), cancel)
        };
        let (drained, cancelled) = world.admin(drain_and_cancel)?;
        cancelled.unwrap();
        assert_eq!(drained.unwrap_err().to_string(), "the drain of m0:1 was cancelled");

        world.start(1);
        world.converge()?;
        assert_eq!(world.status()?.machines[0].shards, 3);
        Ok(())
    });
}

#[test]
fn recovers_from_two_of_four_machines() {
    run(1, |world| {
        world.create(4, 4)?;
        world.lose(&[0, 1]);
        world.recover(&[0, 1]).and_then(|()| world.converge())
    });
}

#[test]
fn interrupted_restore_continues_with_same_backup_only() {
    run(1, |world| {
        world.create(3, 4)?;
        world.sleep_ms(5000, 5000)?;
        let (old, paused) = (world.back_up()?, Arc::clone(&world.clients).write_owned());
        let (paused, new) = (world.block_on(paused)?, world.back_up()?);
        (0..3).for_each(|node| drop(world.wipe(node)));
        (0..3).for_each(|node| world.start(node));
        let mut restore = |dir: &str, seconds| {
            let (dir, limit) = (dir.to_owned(), Duration::from_secs(seconds));
            world.sleep_ms(3000, 3000)?;
            world.admin(async move |admin| {
                admin.timeout(limit).restore(dir, RestoreOptions::default()).await
            })
        };
        assert!(matches!(restore(&new, 0)?, Err(Error::Incomplete(_))));
        assert!(restore(&old, 60)?.unwrap_err().to_string().contains("restoring another backup"));
        assert_eq!(restore(&new, 60)?.unwrap().shards, 4);
        drop(paused);
        world.connect().and_then(|()| world.converge())
    });
}

#[test]
fn recovery_keeps_newest_copy() {
    run(1, |world| {
        world.settings.replicas = 5;
        world.create(5, 2)?;
        world.crash(3);
        world.sleep_ms(8000, 8000)?;
        world.lose(&[0, 1, 2]);
        world.recover(&[0, 1, 2])?;
        world.converge()?;
        let plan = world.admin(async |it| it.plan_recovery(&[]).await)?;
        assert_eq!(plan, Ok(Recovery::default()));
        Ok(())
    });
}

#[test]
fn shard_without_quorum_fails_at_once_while_others_serve() {
    run(1, |world| world.create(5, 5).and_then(|()| world.outage()));
}

#[test]
fn finds_violated_invariant() {
    let sim = ClusterSim::<Ledger>::new(async |cluster, mut rng| {
        drop(cluster.shard(0).propose(rng.below(u64::MAX)).await)
    });
    let sim =
        sim.invariant("empty", async |cluster| Ok(cluster.shard(0).query(()).await?.is_empty()));
    let run = std::panic::AssertUnwindSafe(|| sim.run_script(1, |world| world.create(3, 1)));
    let panic = std::panic::catch_unwind(run).unwrap_err();
    assert!(panic.downcast_ref::<String>().unwrap().starts_with("empty: invariant violated"));
}
