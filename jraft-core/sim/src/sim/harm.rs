//! What plans do to a world, and how all of it is taken back.

use std::sync::Arc;
use std::time::Duration;

use jraft_core::GroupTime;

use super::net::links::NetPace;
use super::plan::Action;
use super::policy::Policy;
use super::store::DiskPace;
use super::world::World;
use crate::checks::Seen;

/// Nobody waits longer at once.
const LONGEST_WAIT: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
const HOUR: Duration = Duration::from_secs(3600);

impl World {
    /// Does what a plan says.
    pub fn act(self: &Arc<Self>, action: &Action) {
        self.note(None, || action.to_string());
        match action {
            Action::Crash(node, death) => self.crash(*node, *death),
            Action::CrashAt(node, death, nth, point) => {
                let armed = (point.clone(), (*nth).max(1), *death);
                self.nodes[*node].armed.lock().points.push(armed);
            }
            Action::CrashAtOp(node, death, nth) => {
                self.nodes[*node].armed.lock().at_op = Some(((*nth).max(1), *death));
            }
            Action::Boot(node) => self.boot(*node),
            Action::Stop(node) => self.stop(*node),
            Action::Pause(node, micros) => self.pause(*node, *micros),
            Action::Hang(node, micros) => self.hang(*node, *micros),
            Action::Empty(node) => self.empty(*node),
            Action::Backup(node) => self.back_up(*node),
            Action::Flip(node, part, number) => self.flip(*node, part, *number),
            Action::LosePart(node, part) => self.lose_part(*node, part),
            Action::Meet(node) => self.meet(*node),
            Action::Snapshot(node) => self.ask_for_snapshot(*node),
            Action::Transfer(node) => self.ask_for_transfer(*node),
            Action::HangUp(node) => {
                self.faults.lock().count("hang-up");
                self.hang_up(*node);
            }
            Action::Members(voters, learners) => self.ask_for_members(voters, learners),
            Action::Blackout(death) => {
                (0..self.nodes.len()).for_each(|node| self.crash(node, *death));
            }
            Action::Drift(node, drift) => {
                self.hub.clock(Some(*node), |clock, now| clock.set_drift(now, *drift));
                self.faults.lock().count("drift");
            }
            Action::Jump(node, micros) => {
                self.hub.clock(Some(*node), |clock, now| clock.jump(now, micros * 1000));
                self.watch.see(&Seen::Jumps { node: *node });
                self.faults.lock().count("clock jump");
            }
            Action::Date(node, millis) => {
                self.hub.clock(Some(*node), |clock, _| clock.mistake_date(millis * 1_000_000));
                self.faults.lock().count("wrong date");
            }
            Action::UntilWake => self.pass_until_wake(),
            Action::FailMachine(node, panics) => {
                self.nodes[*node].armed.lock().fail_machine = Some(*panics);
            }
            Action::FailSync(..)
            | Action::FailWrite(_)
            | Action::FailRead(..)
            | Action::Room(..)
            | Action::SlowDisk(..) => self.hurt_disk(action),
            _ => self.hurt_net(action),
        }
    }

    /// The dates of all nodes move to the time at which the state machine wants to be woken, or by an hour. A run is too short to wait for it.
    fn pass_until_wake(&self) {
        let Some((guests, latest)) = self.watch.guests.get().zip(self.hub.latest_date()) else {
            return;
        };
        let now = GroupTime(latest / 1_000_000);
        let left = guests.wake_at().map_or(HOUR, |alarm| (alarm - now).min(LONGEST_WAIT));
        if left.is_zero() {
            return;
        }
        for node in 0..self.nodes.len() {
            self.hub.clock(Some(node), |clock, _| clock.pass(left));
        }
        self.faults.lock().count("time passes");
    }

    fn ask_for_snapshot(&self, node: usize) {
        let Some((life, handle)) = self.hub.life(node).zip(self.watch.node(node)) else { return };
        // It may refuse, or die before it answers.
        let task = async move { drop(handle.snapshot().await) };
        self.hub.spawn(Some(life), "caller", Box::pin(task));
    }

    fn pause(self: &Arc<Self>, node: usize, micros: u64) {
        let Some(life) = self.hub.life(node).filter(|_| !self.hub.is_paused(node)) else { return };
        self.faults.lock().count("pause");
        self.hub.pause(node);
        let hub = Arc::clone(&self.hub);
        self.hub.after(micros * 1000, move || {
            if hub.is_alive(life) {
                hub.resume(node);
            }
        });
    }

    /// Its disk answers nothing for so long, unless all is healed before.
    fn hang(self: &Arc<Self>, node: usize, micros: u64) {
        self.faults.lock().count("disk hangs");
        let (since, hub) = (self.hub.hang_disk(node), Arc::clone(&self.hub));
        self.hub.after(micros * 1000, move || {
            // It may have been freed, and hang again.
            if hub.hangs_since(node) == Some(since) {
                hub.free_disk(node);
            }
        });
    }

    fn hurt_net(&self, action: &Action) {
        let mut links = self.net.links.lock();
        let nodes = self.nodes.len();
        let all = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
        let cut: Box<dyn Fn(usize, usize) -> bool> = match action {
            Action::Heal => return links.heal(),
            Action::Join(from, to) => return links.set_cut(*from, *to, false),
            Action::Cut(from, to) => {
                links.set_cut(*from, *to, true);
                return self.faults.lock().count("link cut");
            }
            Action::Isolate(node) => Box::new(move |from, to| from == *node || to == *node),
            Action::Split(side) => Box::new(move |from, to| (side >> from ^ side >> to) & 1 == 1),
            Action::Bridge(node) => {
                let side = move |one: usize| (one < nodes / 2, one == *node);
                Box::new(move |from, to| {
                    let ((from, bridge), (to, also)) = (side(from), side(to));
                    from != to && !bridge && !also
                })
            }
            _ => return,
        };
        for (from, to) in all.filter(|&(from, to)| from != to && cut(from, to)) {
            links.set_cut(from, to, true);
        }
        drop(links);
        self.faults.lock().count("partition");
    }

    fn hurt_disk(&self, action: &Action) {
        let kind = match *action {
            Action::FailSync(node, lose) => {
                self.nodes[node].armed.lock().fail_sync = Some(lose);
                return;
            }
            Action::FailWrite(node) => {
                self.nodes[node].armed.lock().fail_write = true;
                return;
            }
            Action::FailRead(node, nth) => {
                self.nodes[node].armed.lock().fail_read = nth;
                return;
            }
            Action::Room(node, bytes) => {
                let disk = &self.nodes[node].disk;
                let used: u64 = disk.files().iter().map(|(_, length)| length).sum();
                disk.set_capacity(Some(used + bytes));
                self.nodes[node].armed.lock().has_little_room();
                "little room"
            }
            Action::SlowDisk(node, micros) => {
                let pace = (micros / 2, micros);
                *self.nodes[node].pace.lock() = DiskPace { log: pace, meta: pace };
                "slow disk"
            }
            _ => return,
        };
        self.faults.lock().count(kind);
    }

    /// Everything is well from now on, and everybody up.
    pub fn heal(self: &Arc<Self>) {
        self.note(None, || "all is healed".to_owned());
        self.ease();
        (0..self.nodes.len()).for_each(|node| self.mend(node));
        self.watch.see(&Seen::Healed);
    }

    /// All links are whole and quiet, and no task waits for its turn longer than others.
    pub(super) fn ease(&self) {
        self.hub.set_policy(Policy::Fair);
        self.net.links.lock().heal();
        self.set_net(NetPace::default());
        self.net.lines.iter().for_each(|lines| lines.down.set_rate(0));
        let last = self.net.links.lock().last_arrival;
        self.watch.judge.lock().facts.quiet_at = last;
    }

    /// Lines are as slow as the plan has them, and all else about the network is well.
    pub(super) fn keep_slow_lines(&self) {
        let NetPace { uplink, one_queue, .. } = self.plan().net;
        self.set_net(NetPace { uplink, one_queue, ..NetPace::default() });
    }

    /// A node is well from now on, and up unless its disk is damaged.
    pub(super) fn mend(self: &Arc<Self>, node: usize) {
        let machinery = &self.nodes[node];
        machinery.armed.lock().disarm();
        *machinery.pace.lock() = DiskPace { log: (100, 400), meta: (100, 400) };
        machinery.disk.set_capacity(None);
        let date = self.hub.latest_date().filter(|_| self.plan().routed);
        self.hub.clock(Some(node), |clock, now| {
            clock.set_drift(now, 0);
            // Somebody sets it by a better one. Else the time of the group might stand still until this one has caught up.
            date.inspect(|date| clock.set_date(now, date.cast_signed()));
        });
        self.hub.free_disk(node);
        if self.hub.is_paused(node) {
            self.hub.resume(node);
        }
        if machinery.refused.lock().is_none() {
            self.boot(node);
        }
    }
}
