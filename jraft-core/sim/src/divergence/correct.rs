//! A correct application raises no alarm, whatever its operator does.

use std::sync::atomic::Ordering;
use std::time::Duration;

use jraft_core::sim::copy_state;
use jraft_core::status::ProblemKind::Repaired;
use tokio::sync::oneshot;

use super::PERIODIC_CHECK_SECONDS;
use super::world::{Kind, World};
use crate::storage::backup::write_backup;

#[derive(Clone, Copy, Debug)]
enum Action {
    Restart,
    Crash,
    Wipe,
    Repair,
    Restore,
    /// Of the application and of SQLite, and then of the protocol.
    Upgrade,
}

impl World {
    fn take(&mut self, action: Action) {
        let host = self.rng.index(self.hosts.len());
        match action {
            Action::Restart => self.shut_down(host),
            Action::Crash => self.crash(host),
            Action::Wipe => self.wipe(host),
            Action::Repair => return self.repair_follower(),
            Action::Restore => return self.restore(host),
            Action::Upgrade => return self.upgrade(),
        }
        let seconds = self.rng.below(90);
        self.run_for(seconds);
        self.start(host);
    }

    /// Causes one real divergence. The other members must not be suspected.
    fn repair_follower(&mut self) {
        let victim = self.follower();
        self.is_correct = false;
        self.diverge_once(victim);
        self.run_for(PERIODIC_CHECK_SECONDS);
        self.check(self.has_fault(victim, Repaired), "the member must be repaired");
        self.check(self.repair_count() == 1, "no other member must be repaired");
        self.is_correct = true;
    }

    fn restore(&mut self, source: usize) {
        self.seen.lock().is_paused = true;
        self.run_for(6);
        let node = self.node(source).expect("all members run");
        let (sender, mut receiver) = oneshot::channel();
        let copy = async move { drop(sender.send(copy_state(&node).await)) };
        self.hosts[source].env().spawn_on_loop("backup", copy);
        self.run_for(1);
        let backup = receiver.try_recv().expect("the backup ends").expect("the backup succeeds");

        for host in self.all() {
            self.wipe(host);
            self.hosts[host].backup = Some(write_backup(&self.hosts[host].disk, &*backup).unwrap());
        }
        self.all().for_each(|host| self.start(host));
        self.seen.lock().is_paused = false;
    }

    fn upgrade(&mut self) {
        for host in self.all() {
            self.shut_down(host);
            self.hosts[host].release = 2;
            self.start(host);
            let seconds = self.rng.within(5, 80);
            self.run_for(seconds);
        }
        self.version_limit.store(u32::MAX, Ordering::Relaxed);
    }
}

/// Takes each action once, in a random order. Returns the simulated time.
fn run(seed: u64) -> Duration {
    use Action::{Crash, Repair, Restart, Restore, Upgrade, Wipe};
    let kind = if seed % 4 < 2 { Kind::App } else { Kind::Sqlite };
    let mut world = World::new(kind, if seed.is_multiple_of(3) { 5 } else { 3 }, seed);
    world.is_correct = true;
    // A group that is held below its release has the protocol version of the first build.
    let is_held = seed % 2 == 1;
    if is_held {
        world.version_limit.store(1, Ordering::Relaxed);
        world.hosts.iter_mut().for_each(|host| host.release = 2);
    }
    world.all().for_each(|host| world.start(host));

    let mut actions = vec![Restart, Crash, Wipe, Restore, Upgrade];
    let mut has_repair = false;
    while !actions.is_empty() {
        let seconds = world.rng.within(10, 100);
        world.run_for(seconds);
        world.within(60, "all members must be ready", World::is_ready);
        let action = actions.swap_remove(world.rng.index(actions.len()));
        world.take(action);
        if (!is_held || matches!(action, Upgrade)) && !std::mem::replace(&mut has_repair, true) {
            actions.push(Repair);
        }
    }
    world.run_for(PERIODIC_CHECK_SECONDS);
    world.check_equal();
    world.site.now()
}

fn run_for(time: Duration) {
    let mut simulated = Duration::ZERO;
    for seed in crate::settings::seeds().unwrap_or(1..u64::MAX) {
        simulated += run(seed);
        if seed >= 4 && simulated >= time {
            return println!("{seed} seeds, {simulated:?}");
        }
    }
}

#[test]
fn correct_applications_raise_no_alarm() {
    run_for(Duration::ZERO);
}

#[test]
#[ignore = "takes minutes"]
fn correct_applications_raise_no_alarm_for_ten_hours() {
    run_for(Duration::from_secs(10 * 3600));
}
