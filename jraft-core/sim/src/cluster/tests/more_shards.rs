//! Restores a backup with more shards, and injects faults while they are pruned.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use jraft_cluster::admin::{BackupInfo, RestoreOptions};
use jraft_cluster::placement::{Group, SLOTS};
use jraft_cluster::{BoxError, ClusterClient, Error, InMemory, Leader, Replica, Sharded};
use jraft_core::client::Api;
use jraft_core::{App, ApplyContext, GroupTime, LogId, Runtime};
use serde::{Deserialize, Serialize};

use crate::ClusterSim;
use crate::cluster::world::{Check, World, address};

// Each run has its own thread.
thread_local! {
    /// Makes the second command of each attempt to prune fail, so that pruning takes minutes.
    static IS_PRUNING_SLOW: Cell<bool> = const { Cell::new(false) };
    /// The number of slots in each snapshot that a replica has loaded.
    static SNAPSHOT_SIZES: RefCell<Vec<usize>> = const { RefCell::new(Vec::new()) };
}

const STORED_SLOTS: usize = 4096;
const SLOTS_PER_STEP: usize = 16;

fn stored_slots() -> impl Iterator<Item = usize> {
    (0..SLOTS).step_by(SLOTS / STORED_SLOTS)
}

/// A set of slots, and a timer that counts them.
#[derive(Clone, Default, Serialize, Deserialize)]
struct SlotSet {
    slots: BTreeSet<usize>,
    now: GroupTime,
    timer: Option<GroupTime>,
    count_at_timer: Option<usize>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    FillAndSetTimer,
    Prune(RangeInclusive<usize>),
    Unsupported,
}

impl App for SlotSet {
    type Command = Command;
    /// Whether any slot was deleted.
    type Reply = bool;

    fn apply(&mut self, command: Command) -> bool {
        if let Command::Prune(keep) = command {
            let others = self.slots.extract_if(.., |slot| !keep.contains(slot));
            return others.take(SLOTS_PER_STEP).count() > 0;
        }
        self.slots = stored_slots().collect();
        self.timer = Some(self.now + Duration::from_secs(5));
        false
    }

    fn required_version(command: &Command) -> u32 {
        if matches!(command, Command::Unsupported) { 2 } else { 1 }
    }

    fn on_time(&mut self, context: &ApplyContext) {
        self.now = context.time;
        if self.timer.take_if(|time| *time <= context.time).is_some() {
            self.count_at_timer = Some(self.slots.len());
        }
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.timer
    }

    fn on_restored(&mut self, _old: Self) {
        SNAPSHOT_SIZES.with_borrow_mut(|sizes| sizes.push(self.slots.len()));
    }
}

impl Api for SlotSet {
    type Command = Command;
    type Reply = bool;
    type Query = ();
    type Answer = Self;
}

impl Sharded for SlotSet {
    type State = InMemory;
    type Api = Self;

    async fn query(replica: Replica<Self>, (): ()) -> Result<Self, BoxError> {
        Ok(replica.read_local(Self::clone).await?)
    }

    async fn lead(leader: &Leader<Self>) -> Result<(), BoxError> {
        assert_pruned(&leader.cluster, leader.shard, &leader.replica.read(Self::clone).await?);
        Ok(())
    }

    fn prune(keep: RangeInclusive<usize>, has_deleted: Option<bool>) -> Option<Command> {
        match has_deleted {
            Some(false) => None,
            Some(true) if IS_PRUNING_SLOW.get() => Some(Command::Unsupported),
            _ => Some(Command::Prune(keep)),
        }
    }
}

fn assert_pruned(cluster: &ClusterClient<SlotSet>, shard: usize, state: &SlotSet) {
    let own = cluster.topology().placement.slots(shard);
    assert!(state.slots.iter().all(|slot| own.contains(slot)), "shard {shard} is not pruned");
}

fn run(script: fn(&mut World<SlotSet>) -> Check) {
    let sim = ClusterSim::<SlotSet>::new(async |cluster, mut rng| {
        let shard = rng.index(cluster.shards().len());
        if let Ok(state) = cluster.shard(shard).query(()).await {
            assert_pruned(&cluster, shard, &state);
        }
    });
    for seed in crate::settings::seeds().unwrap_or(1..2) {
        sim.run_script(seed, script);
    }
}

/// Backs up a cluster with one shard, and restarts its machines with empty disks.
fn back_up_and_wipe(world: &mut World<SlotSet>) -> Check<String> {
    let shard = world.client().shard(0);
    world.block_on(async move { shard.propose(Command::FillAndSetTimer).await })?.unwrap();
    let backup = world.back_up()?;
    for node in world.members.clone() {
        world.wipe(node);
    }
    for node in world.members.clone() {
        world.start(node);
    }
    Ok(backup)
}

fn restore(
    world: &mut World<SlotSet>,
    backup: &str,
    shards: Option<usize>,
) -> Check<Result<BackupInfo, Error>> {
    let backup = backup.to_owned();
    let mut options = RestoreOptions::default();
    options.shards = shards;
    let limit = Duration::from_secs(if IS_PRUNING_SLOW.get() { 6 } else { 60 });
    world.admin(async move |admin| admin.timeout(limit).restore(backup, options).await)
}

/// Starts a restore on three machines, which times out during the pruning. Returns the backup.
fn interrupt_restore(world: &mut World<SlotSet>, shards: usize) -> Check<String> {
    world.create(3, 1)?;
    let backup = back_up_and_wipe(world)?;
    IS_PRUNING_SLOW.set(true);
    assert_fails(restore(world, &backup, Some(shards))?, "being loaded and pruned");
    world.connect()?;
    Ok(backup)
}

#[track_caller]
fn assert_fails(result: Result<BackupInfo, Error>, reason: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(reason), "{error}");
}

/// Returns the number of shards of which a machine has data.
fn count_copies(world: &World<SlotSet>, node: usize) -> usize {
    let replicas = world.machines[node].runtime.iter().flat_map(Runtime::nodes);
    let shards = replicas.filter(|replica| !replica.group().as_str().contains("placement"));
    shards.filter(|replica| replica.status().last_log != LogId::NONE).count()
}

/// Checks that each slot exists once, and that each timer fires only after the pruning.
fn check_restored(world: &mut World<SlotSet>) -> Check {
    world.converge()?;
    let mut slots = Vec::new();
    for number in 0..world.client().shards().len() {
        let state = world.eventually("the timer must fire", 30, |world| {
            let shard = world.client().shard(number);
            let state = world.block_on(async move { shard.query(()).await })?;
            Ok(state.ok().filter(|state| state.timer.is_none()).ok_or("it has not"))
        })?;
        assert_pruned(&world.client(), number, &state);
        assert_eq!(state.count_at_timer, Some(state.slots.len()));
        slots.extend(state.slots);
    }
    assert!(slots.into_iter().eq(stored_slots()));
    Ok(())
}

#[test]
#[ignore = "takes several seconds"]
fn interrupted_restore_keeps_one_unpruned_shard_per_machine() {
    run(|world| {
        let backup = interrupt_restore(world, 5)?;
        assert_fails(restore(world, &backup, Some(4))?, "exists with 5 shards, not 4");
        assert_fails(restore(world, &backup, Some(5))?, "cannot prune its data");
        let refused = world.admin(async |admin| admin.backup("/unpruned").await)?;
        assert_fails(refused, "still pruning shards 0-2");
        for node in 0..3 {
            assert_eq!(count_copies(world, node), 1);
            let files = world.machines[node].disk.files();
            assert!(!files.iter().any(|(path, _)| path.iter().any(|part| part == "restore")));
            world.crash(node);
            world.start(node);
        }

        IS_PRUNING_SLOW.set(false);
        assert_eq!(restore(world, &backup, None)?.unwrap().shards, 5);
        check_restored(world)
    });
}

#[test]
fn shard_is_pruned_before_it_moves_off_draining_machine() {
    run(|world| {
        interrupt_restore(world, 2)?;
        world.join();
        world.eventually("the drain must start", 30, |world| {
            let drain = world
                .admin(async |admin| admin.timeout(Duration::ZERO).drain(&[address(0)]).await)?;
            Ok(matches!(drain, Err(Error::Incomplete(_))).then_some(()).ok_or("it has not"))
        })?;
        world.sleep_ms(3000, 3000)?;
        assert_eq!([0, 1, 2, 3].map(|node| count_copies(world, node)), [1, 1, 0, 0]);

        SNAPSHOT_SIZES.take();
        IS_PRUNING_SLOW.set(false);
        world.drain(0)?;
        check_restored(world)?;
        assert_eq!(BTreeSet::from_iter(SNAPSHOT_SIZES.take()), [STORED_SLOTS / 2].into());
        Ok(())
    });
}

#[test]
#[ignore = "takes several seconds"]
fn pruning_continues_after_recovery_and_lost_shard_is_filled_again() {
    run(|world| {
        let backup = interrupt_restore(world, 2)?;
        world.lose(&[1, 2]);
        let plan = world.admin(async |admin| admin.plan_recovery(&[1, 2].map(address)).await)?;
        let plan = plan.unwrap();
        assert_eq!(plan.missing, [Group::Shard(1)]);
        let limit = Duration::from_secs(3);
        let result = world.admin(async move |admin| admin.timeout(limit).recover(&plan).await)?;
        assert!(matches!(result, Err(Error::Incomplete(_))), "{result:?}");

        IS_PRUNING_SLOW.set(false);
        world.fill_missing(Some(backup))?;
        check_restored(world)
    });
}

#[test]
#[ignore = "takes several seconds"]
fn restore_completes_despite_random_faults() {
    run(|world| {
        let backup = interrupt_restore(world, 8)?;
        world.faults_until = world.now() + Duration::from_secs(40);
        world.sleep_ms(0, 5000)?;
        IS_PRUNING_SLOW.set(false);
        world.fill_missing(Some(backup))?;
        check_restored(world)
    });
}

#[test]
fn status_recommends_restore_which_keeps_settings() {
    run(|world| {
        world.settings.replicas = 5;
        world.settings.replace_after = Some(Duration::from_secs(600));
        world.create(6, 1)?;
        let warnings = world.status()?.warnings.join("; ");
        assert!(warnings.contains("only 5 of 6 machines can store data"), "{warnings}");
        assert!(warnings.contains("`cluster restore DIR --shards 24`"), "{warnings}");

        let backup = back_up_and_wipe(world)?;
        restore(world, &backup, Some(2))?.unwrap();
        let status = world.status()?;
        assert_eq!(status.settings, world.settings);
        assert!(status.warnings.is_empty(), "{status:?}");
        Ok(())
    });
}
