//! Simulates groups whose members diverge, and correct ones that must raise no alarm.
//!
//! The invariants of a plan fail at the first divergence, so these runs have their own `world`.
//! Every member proposes and reads throughout. `programs` has the application.

mod correct;
mod engine;
mod programs;
mod world;

use std::cell::Cell;
use std::rc::Rc;

use jraft_core::status::ProblemKind::{AwaitsRepair, Diverged, Repaired, RepliesDiffer};
use jraft_spi::sim::{set_point_hook, set_thresholds};

use self::programs::Flaw;
use self::world::{Kind, TICK, World};
use crate::fault::points::DIVERGENCE_POINTS;

/// A periodic check comes within a minute, and its result a few seconds later.
const PERIODIC_CHECK_SECONDS: u64 = 70;

fn worlds(kinds: &[Kind]) -> impl Iterator<Item = World> {
    let cases = kinds.iter().flat_map(|kind| [(*kind, 3), (*kind, 5)]);
    cases.zip(1..).map(|((kind, size), seed)| World::running(kind, size, seed))
}

impl World {
    fn current_leader(&self) -> usize {
        self.leader().expect("the group must have a leader")
    }

    fn follower(&self) -> usize {
        (self.current_leader() + 1) % self.hosts.len()
    }

    /// Has `host` compute another fee for the next number.
    fn diverge_once(&self, host: usize) {
        self.set_flaw(host, Flaw::OtherFeeFor(self.seen.lock().last_number + 1));
    }

    fn make_leader(&self, host: usize) {
        self.within(60, "all members must be ready", Self::is_ready);
        let leader = self.current_leader();
        let node = self.node(leader).expect("the leader runs");
        let target = self.node(host).map(|node| node.id().clone());
        let transfer = async move { drop(node.transfer_leadership(target, TICK * 50).await) };
        self.hosts[leader].env().spawn_on_loop("transfer", transfer);
        self.within(10, "the transfer must succeed", |world| world.leader() == Some(host));
    }

    fn repaired_hosts(&self) -> Vec<usize> {
        self.all().filter(|host| self.has_fault(*host, Repaired)).collect()
    }

    fn repair_count(&self) -> usize {
        self.site.log().matches("replaced the state that had diverged").count()
    }

    /// Restarts the members with a fixed binary, the leader last.
    fn roll_out_fix(&mut self) {
        let leader = self.current_leader();
        for host in self.all().filter(|host| *host != leader).chain([leader]) {
            self.shut_down(host);
            self.set_flaw(host, Flaw::None);
            self.start(host);
            self.run_for(10);
        }
    }
}

#[test]
fn follower_with_changed_function_is_repaired_within_seconds() {
    for world in worlds(&[Kind::App, Kind::Sqlite]) {
        let victim = world.follower();
        world.diverge_once(victim);
        world.within(10, "the member must be repaired", |world| world.has_fault(victim, Repaired));
        world.check_equal();
        assert_eq!(world.repaired_hosts(), [victim]);
        assert!(!world.any_has(&[Diverged, RepliesDiffer]), "the repair must end the report");
    }
}

#[test]
fn leader_of_app_hands_over_and_is_repaired() {
    for world in worlds(&[Kind::App]) {
        let victim = world.current_leader();
        world.diverge_once(victim);
        world.within(10, "the leader must be repaired", |world| world.has_fault(victim, Repaired));
        world.check_equal();
        assert_eq!(world.repaired_hosts(), [victim]);
    }
}

#[test]
fn followers_of_database_get_values_that_leader_has_acknowledged() {
    for world in worlds(&[Kind::Sqlite]) {
        let leader = world.current_leader();
        world.diverge_once(leader);
        let follower_count = world.hosts.len() - 1;
        world.within(20, "the followers must be repaired", |world| {
            world.repaired_hosts().len() == follower_count
        });
        world.check_equal();
        assert_eq!(world.current_leader(), leader);
    }
}

#[test]
fn changed_row_is_repaired_after_periodic_check() {
    for mut world in worlds(&[Kind::App, Kind::Sqlite]) {
        let victim = world.follower();
        if world.kind == Kind::App {
            world.hosts[victim].process.change_state.notify_one();
        } else {
            world.shut_down(victim);
            world.hosts[victim].binary.change_row().unwrap();
            world.start(victim);
        }
        let is_repaired = |world: &World| world.has_fault(victim, Repaired);
        world.within(PERIODIC_CHECK_SECONDS, "the member must be repaired", is_repaired);
        world.check_equal();
        assert_eq!(world.repaired_hosts(), [victim]);
    }
}

#[test]
fn follower_with_changed_row_is_repaired_even_if_it_has_become_leader() {
    let mut world = World::running(Kind::Sqlite, 3, /* seed */ 1);
    let victim = world.follower();
    world.shut_down(victim);
    world.hosts[victim].binary.change_row().unwrap();
    world.start(victim);
    world.make_leader(victim);
    let is_repaired = |world: &World| world.has_fault(victim, Repaired);
    world.within(PERIODIC_CHECK_SECONDS, "the leader must be repaired", is_repaired);
    world.check_equal();
    assert_eq!(world.repaired_hosts(), [victim]);
}

#[test]
fn halted_follower_changes_no_acknowledged_value_after_restart_of_all() {
    for seed in 1..=4 {
        let mut world = World::running(Kind::Sqlite, 3, seed);
        let victim = world.follower();
        world.set_flaw(victim, Flaw::OtherFee);
        world.run_for(10);
        world.seen.lock().is_paused = true;
        world.run_for(2);
        world.all().for_each(|host| world.crash(host));
        // The member that starts first usually wins the election.
        world.start(victim);
        world.run_for(1);
        let has_served = world.hosts[victim].process.contents.lock().is_some();
        world.check(!has_served, "the member must serve no read before it has passed that entry");
        world.all().filter(|host| *host != victim).for_each(|host| world.start(host));
        world.run_for(PERIODIC_CHECK_SECONDS);
        world.check_equal();
    }
}

#[test]
fn voter_that_returns_decides_mismatch_within_seconds() {
    let world = World::running(Kind::App, 3, /* seed */ 1);
    let victim = world.follower();
    let absent = (victim + 1) % 3;
    world.site.set_partition(&[absent], /* is_cut */ true);
    world.diverge_once(victim);
    world.within(20, "the tie must be reported", |world| world.any_has(&[Diverged]));
    world.site.set_partition(&[absent], /* is_cut */ false);
    world.within(20, "the member must be repaired", |world| world.has_fault(victim, Repaired));
}

#[test]
fn copy_of_diverged_leader_makes_no_majority() {
    let mut world = World::running(Kind::App, 3, /* seed */ 1);
    let wiped = world.follower();
    world.hosts[world.current_leader()].process.change_state.notify_one();
    world.wipe(wiped);
    world.start(wiped);
    world.within(PERIODIC_CHECK_SECONDS, "it must be reported", |world| world.any_has(&[Diverged]));
    world.run_for(PERIODIC_CHECK_SECONDS);
    assert_eq!(world.repair_count(), 0);
}

#[test]
fn member_that_returns_to_idle_group_is_checked() {
    for mut world in worlds(&[Kind::App, Kind::Sqlite]).step_by(2) {
        let victim = world.follower();
        world.seen.lock().is_paused = true;
        world.run_for(PERIODIC_CHECK_SECONDS);
        world.shut_down(victim);
        if world.kind == Kind::Sqlite {
            world.hosts[victim].binary.change_row().unwrap();
        }
        world.start(victim);
        world.hosts[victim].process.change_state.notify_one();
        let is_repaired = |world: &World| world.has_fault(victim, Repaired);
        world.within(PERIODIC_CHECK_SECONDS, "the member must be repaired", is_repaired);
    }
}

#[test]
fn report_without_majority_outlasts_restarts_until_members_are_equal() {
    let mut world = World::running(Kind::App, 3, /* seed */ 1);
    world.all().for_each(|host| world.set_flaw(host, Flaw::Clock(host as u32)));
    let is_reported = |world: &World| world.any_has(&[Diverged]);
    world.within(PERIODIC_CHECK_SECONDS, "the clock must be reported", is_reported);
    world.seen.lock().is_paused = true;
    world.roll_out_fix();
    world.check(is_reported(&world), "a fixed binary alone must not end the report");

    world.run_for(PERIODIC_CHECK_SECONDS);
    let leader = world.current_leader();
    for host in world.all().filter(|host| *host != leader) {
        world.wipe(host);
        world.start(host);
        world.run_for(10);
    }
    world.within(PERIODIC_CHECK_SECONDS, "the report must end", |world| !is_reported(world));
    world.check_equal();
}

#[test]
fn check_is_not_postponed_by_changes_of_leader() {
    let world = World::running(Kind::App, 5, /* seed */ 1);
    let victim = world.follower();
    world.hosts[victim].process.change_state.notify_one();
    for _ in 0..PERIODIC_CHECK_SECONDS / 10 {
        let leader = world.current_leader();
        world.site.set_partition(&[leader], /* is_cut */ true);
        world.run_for(4);
        world.site.set_partition(&[leader], /* is_cut */ false);
        world.run_for(6);
    }
    world.within(PERIODIC_CHECK_SECONDS, "the member must be repaired", |world| {
        world.has_fault(victim, Repaired)
    });
}

#[test]
fn app_with_clock_is_reported_and_all_members_serve() {
    for world in worlds(&[Kind::App]) {
        world.all().for_each(|host| world.set_flaw(host, Flaw::Clock(host as u32)));
        let is_reported = |world: &World| world.any_has(&[Diverged]);
        world.within(PERIODIC_CHECK_SECONDS, "the clock must be reported", is_reported);
        for _ in 0..20 {
            world.run_for(10);
            world.check(is_reported(&world) && world.is_ready(), "all must serve, and say why");
        }
        assert_eq!(world.repair_count(), 0);
    }
}

#[test]
fn any_job_of_hash_map_is_reported_within_seconds() {
    for world in worlds(&[Kind::App]) {
        world.all().for_each(|host| world.set_flaw(host, Flaw::AnyJob));
        let is_reported = |world: &World| world.any_has(&[Diverged, AwaitsRepair, Repaired]);
        world.within(10, "the order must be reported", is_reported);
    }
}

#[test]
fn group_with_permanent_cause_serves_until_fix_is_rolled_out() {
    for mut world in worlds(&[Kind::App, Kind::Sqlite]) {
        let victim = world.follower();
        match world.kind {
            Kind::App => world.set_flaw(victim, Flaw::OtherFee),
            Kind::Sqlite => {
                world.all().for_each(|host| world.set_flaw(host, Flaw::Clock(host as u32)))
            }
        }
        world.run_for(10);
        for _ in 0..20 {
            let before = world.acknowledged_count();
            world.run_for(20);
            world.check(world.acknowledged_count() > before + 10, "the group must serve");
            let says_why =
                [AwaitsRepair, Repaired].iter().any(|kind| world.has_fault(victim, *kind));
            world.check(says_why, "the status must name the member");
        }
        let flawed_count = if world.kind == Kind::App { 1 } else { world.hosts.len() - 1 };
        world.check(world.repair_count() <= 3 * flawed_count, "repairs must be rare");
        assert!(world.seen.lock().refusals > 100, "the member must have been out of service");

        world.roll_out_fix();
        world.run_for(PERIODIC_CHECK_SECONDS);
        world.check_equal();
        assert!(!world.any_has(&[Diverged, AwaitsRepair, RepliesDiffer]));
    }
}

/// No replay reproduces such a value, so a leader that compared its own would halt too.
#[test]
fn leader_of_database_survives_function_that_never_repeats() {
    let mut world = World::running(Kind::Sqlite, 3, /* seed */ 1);
    world.all().for_each(|host| world.set_flaw(host, Flaw::Counter(1_000_000 * host as u32)));
    for _ in 0..3 {
        let before = world.acknowledged_count();
        world.run_for(20);
        world.check(world.acknowledged_count() > before + 10, "the group must serve");
        world.all().for_each(|host| world.crash(host));
        world.all().for_each(|host| world.start(host));
    }
    world.run_for(10);
    world.roll_out_fix();
    world.run_for(PERIODIC_CHECK_SECONDS);
    world.check_equal();
}

/// Two members return to old copies of their disks, and use the indexes and the term of the third
/// member's entries again. Raft itself cannot notice that.
#[test]
fn member_with_different_entries_is_never_repaired() {
    // The term IDs would stop the third member first, unless they are too old or of an old build.
    set_thresholds(vec![("kept_term_ids".to_owned(), 0)]);
    let mut world = World::running(Kind::App, 3, /* seed */ 1);
    world.all().for_each(|host| world.crash(host));
    let old_disks = [0, 1].map(|host| world.hosts[host].disk.fork());
    world.all().for_each(|host| world.start(host));
    world.run_for(8);
    world.all().for_each(|host| world.crash(host));

    world.seen.lock().checks_linearizability = false;
    for (host, disk) in old_disks.into_iter().enumerate() {
        world.hosts[host].disk = disk;
        world.start(host);
    }
    world.run_for(14);
    world.start(2);
    world.within(10, "the entries must be reported", |world| world.any_has(&[Diverged]));
    world.run_for(3 * PERIODIC_CHECK_SECONDS);

    let contents = world.contents_when_idle();
    let [first, third] = [0, 2].map(|host| &contents[host].as_ref().expect("all serve").fees);
    assert!(third.keys().any(|number| !first.contains_key(number)), "it must keep its writes");
    let report = world.node(world.current_leader()).unwrap().report();
    assert!(report.faults_of(Diverged).all(|fault| fault.detail.contains("different entries")));
    assert!(report.has_fault(Diverged) && world.repair_count() == 0);
}

/// The steps of a repair, in their order. The leader and the member each take some of them.
const REPAIR_POINTS: [&str; 9] = [
    DIVERGENCE_POINTS[0],
    "before snapshot capture",
    "snapshot files written",
    DIVERGENCE_POINTS[1],
    "after send snapshot",
    "snapshot file fetched",
    "snapshot written",
    "after snapshot publish",
    "after snapshot load",
];

/// Runs until any member has reached `point`, after the first of [`REPAIR_POINTS`].
fn run_until_point(world: &World, point: &'static str) {
    let has_halted = Cell::new(false);
    let is_reached = Rc::new(Cell::new(false));
    let reached = Rc::clone(&is_reached);
    set_point_hook(Some(Rc::new(move |name| {
        has_halted.set(has_halted.get() || name == REPAIR_POINTS[0]);
        reached.set(reached.get() || (has_halted.get() && name == point));
    })));
    let deadline = world.site.now() + TICK * 10 * PERIODIC_CHECK_SECONDS as u32;
    while !is_reached.get() && world.site.now() < deadline {
        world.site.executor.step(deadline.as_nanos() as u64);
    }
    set_point_hook(None);
    world.check(is_reached.get(), format_args!("the repair must reach {point:?}"));
}

fn kill_at_each_step(kind: Kind) {
    let cases = REPAIR_POINTS.into_iter().flat_map(|point| [(point, false), (point, true)]);
    for ((point, kills_leader), seed) in cases.zip(1..) {
        let size = if seed % 3 == 0 { 5 } else { 3 };
        let mut world = World::running(kind, size, seed);
        let victim = world.follower();
        let killed = if kills_leader { world.current_leader() } else { victim };
        world.diverge_once(victim);
        run_until_point(&world, point);
        world.crash(killed);
        world.run_for(3);
        world.start(killed);
        world.run_for(15);
        world.check_equal();
    }
}

#[test]
fn kill_at_any_step_of_repair_of_app_loses_no_write() {
    kill_at_each_step(Kind::App);
}

#[test]
fn kill_at_any_step_of_repair_of_database_loses_no_write() {
    kill_at_each_step(Kind::Sqlite);
}
