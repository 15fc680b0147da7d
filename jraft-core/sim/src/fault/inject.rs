//! Executes the actions of a fault plan, and heals all faults afterwards.

use std::sync::Arc;
use std::time::Duration;

use jraft_core::GroupTime;

use super::armed::{ArmedCrash, StateMachineFault};
use super::database::BEFORE_CREATION;
use crate::checks::Observation;
use crate::checks::facts::MAX_ACCURATE_DRIFT;
use crate::checks::time_rate::START_WALL_NANOS;
use crate::executor::scheduler::Policy;
use crate::group::Stall;
use crate::net::links::NetProfile;
use crate::net::transport::Transport;
use crate::plan::{Action, Callback, CrashMode, DiskLatency};
use crate::rng::SimRng;
use crate::timeline::columns::LineKind;
use crate::workload::hostile;
use crate::world::World;

/// The maximum duration by which one action advances the wall clocks.
const MAX_ADVANCE: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
const HOUR: Duration = Duration::from_secs(3600);
/// How long a hostile client keeps its connections open.
const ATTACK_DURATION: Duration = Duration::from_secs(2);

impl World {
    /// Executes one action of a plan.
    pub fn inject(self: &Arc<Self>, action: &Action) {
        self.record_event(None, LineKind::Action(action.clone()), || action.to_string());
        match action {
            Action::Crash(node, mode) => self.crash(*node, *mode),
            Action::CrashAt(node, mode, nth, point) => {
                let crash = ArmedCrash { remaining: (*nth).max(1), mode: *mode };
                self.nodes[*node].armed_faults.lock().crash_points.push((point.clone(), crash));
            }
            Action::CrashAtOp(node, mode, nth) => {
                let crash = ArmedCrash { remaining: (*nth).max(1), mode: *mode };
                self.nodes[*node].armed_faults.lock().crash_at_op = Some(crash);
            }
            Action::Boot(node) => self.ensure_running(*node),
            Action::Stop(node) => self.stop(*node),
            Action::Upgrade(node) => self.restart_with_version(*node, /* is_upgraded */ true),
            Action::RollBack(node) => {
                self.restart_with_version(*node, /* is_upgraded */ false)
            }
            Action::Pause(node, micros) => self.pause(*node, *micros),
            Action::StallDisk(node, micros) => self.stall_disk_for(*node, *micros),
            Action::StallCallback(node, group, callback, micros) => {
                self.stall_callback(*node, *group, *callback, *micros)
            }
            Action::RestartMember(node, group, micros) => {
                let pause = Duration::from_micros(*micros);
                self.restart_member(*node, &self.groups[*group], pause, /* destroys */ false);
            }
            // The node receives requests from a different group that has the same name.
            Action::ForeignGroup(node) => self.send_foreign_requests(*node),
            Action::HostileClient(node) => self.start_hostile_client(*node),
            Action::Snapshot(node) => {
                // Ignore the result: the node may reject the request, or crash before it responds.
                for group in &self.groups {
                    group.call(*node, async |handle| drop(handle.snapshot().await));
                }
            }
            Action::Transfer(node) => self.request_transfer(*node),
            Action::Disconnect(node) => {
                self.fault_counts.lock().increment("disconnect");
                self.disconnect(*node);
            }
            Action::Members(voters, learners) => self.request_membership_change(voters, learners),
            Action::Blackout(mode) => {
                for node in 0..self.nodes.len() {
                    self.crash(node, *mode);
                }
            }
            Action::Drift(node, drift) => {
                self.executor.with_clock(Some(*node), |clock, now| clock.set_drift(now, *drift));
                self.update_facts(|facts| {
                    facts.has_inaccurate_clock |= drift.abs() > MAX_ACCURATE_DRIFT
                });
                self.fault_counts.lock().increment("clock drift");
            }
            Action::ClockJump(node, micros) => {
                self.executor.with_clock(Some(*node), |clock, now| clock.jump(now, micros * 1000));
                self.observe(&Observation::ClockJumps { node: *node });
                self.fault_counts.lock().increment("clock jump");
            }
            Action::SkewWallClock(node, millis) => self.skew_wall_clock(*node, *millis),
            Action::AdvanceToWakeup => self.advance_to_wakeup(),
            Action::FailStateMachine(node, is_panic) => {
                let fault =
                    if *is_panic { StateMachineFault::Panic } else { StateMachineFault::Error };
                self.nodes[*node].armed_faults.lock().fail_state_machine = Some(fault);
            }
            _ => {
                // Each of these ignores the actions of the others.
                self.inject_data_loss(action);
                self.inject_disk_fault(action);
                self.inject_net_fault(action);
            }
        }
    }

    fn inject_data_loss(self: &Arc<Self>, action: &Action) {
        match *action {
            Action::Wipe(node) => self.wipe(node),
            Action::OldDirectory(node) => self.return_old_directory(node),
            Action::RecreateMember(node, group, micros) => {
                self.recreate_member(node, &self.groups[group], Duration::from_micros(micros));
            }
            Action::Backup(node) => self.back_up(node),
            Action::LoseDatabase(node) => self.revert_databases(node, BEFORE_CREATION),
            Action::StaleDatabase(node, age) => self.revert_databases(node, age),
            Action::UnmountDatabases(mask, micros) => self.unmount_databases(mask, micros),
            Action::FlipBit(node, ref part, selector) => self.flip_bit(node, part, selector),
            Action::Corrupt(node, damage, selector) => self.corrupt_file(node, damage, selector),
            Action::ZeroSector(node, selector) => self.zero_old_sector(node, selector),
            Action::DeletePart(node, ref part) => self.delete_part(node, part),
            _ => {}
        }
    }

    /// Makes `callback` block on one member, for `micros` or until the process ends.
    pub(crate) fn stall_callback(
        self: &Arc<Self>,
        node: usize,
        group: usize,
        callback: Callback,
        micros: Option<u64>,
    ) {
        if self.executor.pid(node).is_none() {
            return;
        }
        let stall =
            Stall { callback, until: micros.map(|micros| self.executor.now() + micros * 1000) };
        self.groups[group].members[node].stalls.lock().push(stall);
        self.update_stalls(node);
        if let Some(micros) = micros {
            let world = Arc::clone(self);
            self.executor.schedule_after(micros * 1000, move || {
                world.groups[group].members[node].stalls.lock().retain(|other| *other != stall);
                world.update_stalls(node);
            });
        }
    }

    /// Ends the stalls of a node's callbacks. If one never returns, the operator kills the process.
    pub(crate) fn end_stalls(&self, node: usize) {
        for member in self.members(node) {
            member.stalls.lock().retain(|stall| stall.until.is_none());
        }
        self.update_stalls(node);

        if self.executor.has_blocked_task(node) {
            self.fault_counts.lock().increment("endless callback");
            self.crash(node, CrashMode::Kill);
        }
        for member in self.members(node) {
            member.stalls.lock().clear();
        }
        self.update_stalls(node);
    }

    /// Attacks `node` with malformed requests, or with malformed frames on the real transport. If
    /// the plan has remote clients on that transport, does both, and also opens many connections.
    fn start_hostile_client(&self, node: usize) {
        let mut rng =
            SimRng::new(self.executor.seed, &format!("attack at {}", self.executor.now()));
        let to = self.peers()[node].endpoint();
        self.fault_counts.lock().increment("hostile client");
        let Transport::Bolt(byte_net) = &self.transport else {
            let group = &self.groups[rng.index(self.groups.len())];
            hostile::send_requests(group, &self.transport, to, &mut rng);
            return;
        };
        if self.plan().remote_clients > 0 {
            let group = &self.groups[rng.index(self.groups.len())];
            hostile::send_requests(group, &self.transport, to, &mut rng);
            // A full port delays the new connections of members too, so this ends with the faults.
            let now = Duration::from_nanos(self.executor.now());
            let remaining = Duration::from_millis(self.plan().fault_ms).saturating_sub(now);
            let duration = remaining.min(ATTACK_DURATION);
            hostile::occupy_connections(group, &self.transport, to, duration, &mut rng);
        }
        // Connections originate in a process, so borrow that of another node.
        if let Some(pid) = self.executor.pid((node + 1) % self.nodes.len()) {
            let close = self.executor.sleep(Some(pid.node), ATTACK_DURATION);
            let task = hostile::send_bytes(byte_net.for_process(pid), to.clone(), rng, close);
            self.executor.spawn(Some(pid), "client", Box::pin(task));
        }
    }

    fn skew_wall_clock(&self, node: usize, millis: i64) {
        let skew_nanos = self.executor.with_clock(Some(node), |clock, now| {
            clock.skew_wall_time(millis * 1_000_000);
            clock.wall_time(now).cast_signed() - now.cast_signed() - START_WALL_NANOS
        });
        self.update_facts(|facts| {
            let max_skew_ms = &mut facts.nodes[node].max_wall_skew_ms;
            *max_skew_ms = (*max_skew_ms).max(skew_nanos / 1_000_000);
        });
        self.fault_counts.lock().increment("wall clock skew");
    }

    /// Advances the group time and all wall clocks to the application's next scheduled wakeup
    /// (`wake_at`), or by an hour if none is scheduled. Without this jump, a run would usually end
    /// before the wakeup.
    fn advance_to_wakeup(&self) {
        let Some(app_checker) = self.groups[0].app_checker.get() else { return };
        let Some(latest_nanos) = self.executor.max_wall_time() else { return };
        let now = GroupTime(latest_nanos / 1_000_000);
        let advance = app_checker.wake_at().map_or(HOUR, |wakeup| (wakeup - now).min(MAX_ADVANCE));
        if advance.is_zero() {
            return;
        }
        for node in 0..self.nodes.len() {
            self.executor.with_clock(Some(node), |clock, _| clock.advance_wall_time(advance));
            if let Some((_, member)) = self.groups[0].forwarder(node) {
                member.advance_group_time(now + advance);
            }
        }
        self.update_facts(|facts| facts.has_inaccurate_clock = true);
        self.fault_counts.lock().increment("wall clock advance");
    }

    /// Restarts a node with the new or the old version of the application.
    fn restart_with_version(self: &Arc<Self>, node: usize, is_upgraded: bool) {
        let Some(app_checker) = self.groups[0].app_checker.get() else { return };
        if !is_upgraded && app_checker.upgraded_count() == self.nodes.len() {
            return;
        }
        self.crash(node, CrashMode::Kill);
        app_checker.set_upgraded(node, is_upgraded);
        self.start_soon(node);
    }

    fn pause(self: &Arc<Self>, node: usize, micros: u64) {
        let Some(pid) = self.executor.pid(node) else { return };
        if self.executor.is_paused(node) {
            return;
        }
        self.fault_counts.lock().increment("pause");
        self.executor.pause(node);
        let executor = Arc::clone(&self.executor);
        self.executor.schedule_after(micros * 1000, move || {
            if executor.is_alive(pid) {
                executor.resume(node);
            }
        });
    }

    /// Stalls the disk for `micros`, unless the node is healed earlier.
    fn stall_disk_for(self: &Arc<Self>, node: usize, micros: u64) {
        self.fault_counts.lock().increment("disk stall");
        let stalled_at = self.executor.stall_disk(node);
        let executor = Arc::clone(&self.executor);
        self.executor.schedule_after(micros * 1000, move || {
            // If this stall has ended and another one has begun, do not end the newer stall early.
            if executor.stalled_since(node) == Some(stalled_at) {
                executor.resume_disk(node);
            }
        });
    }

    fn inject_net_fault(&self, action: &Action) {
        let mut links = self.net.links.lock();
        let nodes = self.nodes.len();
        let pairs = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
        let should_cut: Box<dyn Fn(usize, usize) -> bool> = match action {
            Action::Heal => {
                links.heal();
                return;
            }
            Action::Reconnect(from, to) => {
                links.set_cut(*from, *to, false);
                return;
            }
            Action::Cut(from, to) => {
                links.set_cut(*from, *to, true);
                self.fault_counts.lock().increment("link cut");
                return;
            }
            Action::Isolate(node) => Box::new(move |from, to| from == *node || to == *node),
            // Separates the nodes whose bit is set in `mask` from the other nodes.
            Action::Split(mask) => Box::new(move |from, to| (mask >> from ^ mask >> to) & 1 == 1),
            // Splits the group into two halves. Only `node` stays connected to both.
            Action::Bridge(node) => {
                let is_in_first_half = move |index: usize| index < nodes / 2;
                Box::new(move |from, to| {
                    is_in_first_half(from) != is_in_first_half(to) && from != *node && to != *node
                })
            }
            _ => return,
        };
        for (from, to) in pairs.filter(|&(from, to)| from != to && should_cut(from, to)) {
            links.set_cut(from, to, true);
        }
        drop(links);
        self.fault_counts.lock().increment("partition");
    }

    fn inject_disk_fault(&self, action: &Action) {
        let kind = match *action {
            Action::FailSync(node, loses_data) => {
                self.nodes[node].armed_faults.lock().fail_sync = Some(loses_data);
                return;
            }
            Action::FailDatabaseSync(node) => {
                self.nodes[node].armed_faults.lock().fail_database_sync = true;
                return;
            }
            Action::FailWrite(node) => {
                self.nodes[node].armed_faults.lock().fail_write = true;
                return;
            }
            Action::FailOp(node, nth) => {
                self.nodes[node].armed_faults.lock().ops_until_failure = Some(nth);
                return;
            }
            Action::FailRead(node, nth) => {
                self.nodes[node].armed_faults.lock().reads_until_failure = Some(nth);
                return;
            }
            Action::LimitFreeSpace(node, bytes) => {
                let disk = &self.nodes[node].disk;
                let used: u64 = disk.files().iter().map(|(_, length)| length).sum();
                disk.set_capacity(Some(used + bytes));
                self.nodes[node].armed_faults.lock().mark_disk_full();
                "disk full"
            }
            Action::SlowDisk(node, micros) => {
                let latency = (micros / 2, micros);
                *self.nodes[node].latency.lock() = DiskLatency { log: latency, meta: latency };
                "slow disk"
            }
            _ => return,
        };
        self.fault_counts.lock().increment(kind);
    }

    /// Ends all faults and starts all nodes.
    pub fn heal(self: &Arc<Self>) {
        self.record_event(None, LineKind::Healed, || "all faults healed".to_owned());
        self.heal_network();
        for node in 0..self.nodes.len() {
            self.heal_node(node);
        }
        self.observe(&Observation::Healed);
    }

    /// Restores all links and the default network profile, and switches to fair scheduling.
    pub(crate) fn heal_network(&self) {
        self.executor.set_policy(Policy::Fair);
        self.net.links.lock().heal();
        self.set_net_profile(NetProfile::default());
        // A rate of 0 removes the bandwidth limit.
        for bandwidth in &self.net.bandwidth {
            bandwidth.downlink.set_rate(0);
        }
        // Messages that were delayed before the network healed can arrive until this time.
        let last_arrival = self.net.links.lock().last_arrival;
        self.update_facts(|facts| facts.last_delayed_arrival = last_arrival);
    }

    /// Resets the network to its default profile, but keeps the plan's bandwidth limit.
    pub(crate) fn reset_net_except_bandwidth(&self) {
        let NetProfile { uplink, shares_one_connection, .. } = self.plan().net;
        self.set_net_profile(NetProfile { uplink, shares_one_connection, ..NetProfile::default() });
    }

    /// Ends all faults of a node. Also starts the node, unless an earlier start failed because its
    /// disk is corrupt.
    pub(crate) fn heal_node(self: &Arc<Self>, node: usize) {
        self.end_node_faults(node);
        if !self.failed_to_start(node) {
            self.ensure_running(node);
        }
    }

    /// Ends the faults of a node's disk, clock and process.
    fn end_node_faults(&self, node: usize) {
        self.end_stalls(node);
        self.remount_databases(node);
        let sim_node = &self.nodes[node];
        sim_node.armed_faults.lock().disarm();
        // The minimum and maximum latency of a healthy disk, in microseconds.
        *sim_node.latency.lock() = DiskLatency { log: (100, 400), meta: (100, 400) };
        sim_node.disk.set_capacity(None);
        // A skewed wall clock stays wrong, because the group must work regardless.
        self.executor.with_clock(Some(node), |clock, now| clock.set_drift(now, 0));
        self.executor.resume_disk(node);
        if self.executor.is_paused(node) {
            self.executor.resume(node);
        }
    }
}
