//! Runs clusters whose shards record each write.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use jraft_cluster::admin::{InitOptions, Recovery};
use jraft_cluster::{BoxError, ClusterClient, Error, Sharded};
use jraft_core::client::Api;
use jraft_core::{
    App, AppHandle, ApplyContext, LogId, RaftGroupBuilder, RaftGroupService, Rejection, StartError,
};
use parking_lot::Mutex;

use super::ClusterSim;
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
    type App = Self;
    type Api = Self;

    async fn start(
        builder: RaftGroupBuilder,
    ) -> Result<RaftGroupService<AppHandle<Self>>, StartError> {
        builder.start_app(Self::default()).await
    }

    async fn query(replica: AppHandle<Self>, (): ()) -> Result<BTreeSet<u64>, Rejection> {
        replica.read_local(|ledger| ledger.0.clone()).await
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

/// `JRAFT_SIM_SEEDS=1..300` covers more than ten hours.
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
    assert_eq!(run(1, create), run(1, create));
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
        world.set_partition(&added, true);
        (0..3).for_each(|node| world.start(node));
        world.sleep_ms(10_000, 10_000)?;
        let error = world.admin(async |it| it.status().await)?.unwrap_err();
        assert!(error.to_string().contains("waits for `cluster init`"));
        world.set_partition(&added, false);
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
        world.set_partition(&[1, 2], true);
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
fn machine_with_full_disk_can_be_drained() {
    run(1, |world| {
        world.create(4, 4)?;
        world.machines[0].disk.set_capacity(Some(0));
        world.drain(0).and_then(|()| world.converge())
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
            world
                .admin(async move |it| it.timeout(limit).restore(dir, InitOptions::default()).await)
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
