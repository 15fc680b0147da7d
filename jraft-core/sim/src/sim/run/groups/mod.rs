//! Runs a plan with several groups per node. The groups of a node share its log, its port and its
//! connections, so a fault affects all of them at once.
//!
//! The checks of a single group observe every message and disk write, and assume one group per
//! node. This run instead uses the library as an application does, and checks what the state
//! machines, the clients and the members' states show.

mod cluster;
mod ledger;
mod member;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::{LogId, Node};

use self::cluster::{Cluster, QUIET_GROUP, Stop};
use crate::sim::fault::database::BEFORE_CREATION;
use crate::sim::observer::columns::LineKind;
use crate::sim::plan::{Action, CrashMode};
use crate::sim::rng::SimRng;
use crate::sim::storage::log::log_dir;
use crate::sim::workload::history::OperationCounts;
use crate::sim::world::World;

/// The interval at which the operator looks at the nodes.
const POLL_NANOS: u64 = 20_000_000;
/// The time limit for progress, in election timeouts. It allows for the readmission of members.
const MAX_ELECTION_TIMEOUTS: u64 = 60;

/// Runs all phases of a plan with `groups`, and returns the numbers of client operations.
pub(crate) fn run(world: &Arc<World>) -> OperationCounts {
    let mut operator = Operator {
        world: Arc::clone(world),
        cluster: Cluster::new(world),
        is_intact: vec![false; world.plan().groups],
        pinned_segments: vec![None; world.nodes.len()],
        copy_counts: vec![0; world.nodes.len()],
        next_poll: 0,
    };
    operator.inject_faults();
    operator.heal();
    operator.check_isolation();
    operator.heal();
    operator.check_space_is_reclaimed();
    operator.shut_down();
    operator.cluster.state.lock().operations
}

struct Operator {
    world: Arc<World>,
    cluster: Arc<Cluster>,
    /// For each group, whether all members have persisted each other's incarnations since the last
    /// data loss. Only then can the group tolerate another loss.
    is_intact: Vec<bool>,
    /// For each node, the newest segment at a time when the quiet group had durable entries.
    pinned_segments: Vec<Option<PathBuf>>,
    /// For each node, how often the pinned segment was recycled while those entries were live.
    copy_counts: Vec<u64>,
    next_poll: u64,
}

impl Operator {
    fn nodes(&self) -> std::ops::Range<usize> {
        0..self.world.nodes.len()
    }

    fn groups(&self) -> std::ops::Range<usize> {
        0..self.is_intact.len()
    }

    /// Returns all members, as node and group.
    fn members(&self) -> impl Iterator<Item = (usize, usize)> + use<> {
        let groups = self.groups();
        self.nodes().flat_map(move |node| groups.clone().map(move |group| (node, group)))
    }

    fn inject_faults(&mut self) {
        let world = Arc::clone(&self.world);
        let plan = world.plan();
        for node in self.nodes() {
            self.slow_down_disk(node, plan.disk.log.1);
            self.cluster.boot(node);
        }
        for event in plan.events.iter().filter(|event| event.at < plan.fault_ms * 1000) {
            self.run_until(event.at * 1000, |_| false);
            self.inject(&event.action);
        }
        self.run_until(plan.fault_ms * 1_000_000, |_| false);
    }

    fn inject(&mut self, action: &Action) {
        if self.world.executor.violation().is_some() {
            return;
        }
        let (cluster, pause) = (Arc::clone(&self.cluster), Duration::from_micros);
        match *action {
            Action::Boot(node) => cluster.boot(node),
            Action::Stop(node) => {
                self.groups().for_each(|group| cluster.request(node, group, Stop::Exit));
            }
            Action::RestartMember(node, group, micros) => {
                cluster.request(node, group, Stop::Restart(pause(micros)));
            }
            Action::RecreateMember(node, group, micros) => {
                if cluster.node(node, group).is_some() && self.may_lose(node, group..group + 1) {
                    cluster.request(node, group, Stop::Recreate(pause(micros)));
                }
            }
            Action::StallMachine(node, group, micros) => {
                cluster.histories[group].set_stalled(node, true);
                let resume = move || cluster.histories[group].set_stalled(node, false);
                self.world.executor.schedule_after(micros * 1000, resume);
            }
            Action::Wipe(node) => {
                if self.may_lose(node, self.groups()) {
                    self.world.crash(node, CrashMode::Power);
                    cluster.clear_disk(node);
                    self.world.fault_counts.lock().increment("disk wiped");
                    cluster.boot(node);
                }
            }
            Action::LoseDatabase(node) => self.revert_databases(node, BEFORE_CREATION),
            Action::StaleDatabase(node, age) => self.revert_databases(node, age),
            Action::Corrupt(node, damage, selector) => {
                // After a crash, corruption of the last writes looks like a torn write.
                let has_exited_cleanly = cluster.state.lock().has_exited_cleanly[node];
                if has_exited_cleanly && self.may_lose(node, self.groups()) {
                    self.world.damage_any_file(node, damage, selector);
                    let mut state = cluster.state.lock();
                    state.corrupt_node = Some(node);
                    state.members[node].iter_mut().for_each(|member| member.record.on_corrupted());
                }
            }
            Action::SlowDisk(node, micros) => {
                self.slow_down_disk(node, micros);
                return self.world.inject(action);
            }
            _ => return self.world.inject(action),
        }
        self.world.record_event(None, LineKind::Action(action.clone()), || action.to_string());
    }

    /// Restarts `node` with copies of its databases that are `age` syncs old.
    fn revert_databases(&mut self, node: usize, age: u64) {
        if self.may_lose(node, self.groups()) {
            self.world.crash(node, CrashMode::Kill);
            self.cluster.databases[node].iter().for_each(|database| database.revert(age));
            self.world.count_database_loss(age);
            self.cluster.boot(node);
        }
    }

    /// Delays the disk workers of `node`. The simulated disk itself has no latency.
    fn slow_down_disk(&self, node: usize, micros: u64) {
        for task in ["log", "snapshots"] {
            self.world.executor.slow_down(node, task, micros);
        }
    }

    /// Returns whether `groups` tolerate that `node` loses their data. If so, records the loss.
    fn may_lose(&mut self, node: usize, groups: std::ops::Range<usize>) -> bool {
        let is_tolerated = self.is_intact[groups.clone()].iter().all(|is_intact| *is_intact)
            && self.cluster.state.lock().corrupt_node.is_none_or(|corrupt| corrupt == node);
        if is_tolerated {
            self.is_intact[groups].fill(false);
            self.pinned_segments[node] = None;
        }
        is_tolerated
    }

    /// Ends all faults. Every member must then be readmitted and serve clients (`progress`,
    /// `corruption_repair`).
    fn heal(&mut self) {
        if self.world.executor.violation().is_some() {
            return;
        }
        self.world.record_event(None, LineKind::Healed, || "all faults healed".to_owned());
        self.world.heal_network();
        self.nodes().for_each(|node| self.world.end_node_faults(node));
        for (node, group) in self.members() {
            self.cluster.histories[group].set_stalled(node, false);
        }
        self.await_progress("progress: not all members serve clients", 2, |_, _| true);
        self.wait_for("corruption_repair: not all members were readmitted", |operator| {
            operator.groups().all(|group| operator.are_incarnations_recorded(group))
        });
    }

    /// Stalls the state machines of one group, or the disk of one node, or fills that disk. All
    /// other members must keep serving clients (`stall_isolation`).
    fn check_isolation(&mut self) {
        let mut rng = SimRng::new(self.world.executor.seed, "isolation");
        let (faulty_node, faulty_group) =
            (rng.index(self.nodes().len()), rng.index(self.groups().len()));
        // Until `heal` ends it.
        let micros = 3_600_000_000;
        let fault = match rng.below(4) {
            0 => Action::StallDisk(faulty_node, micros),
            1 => Action::LimitFreeSpace(faulty_node, 0),
            _ => {
                for node in self.nodes() {
                    self.inject(&Action::StallMachine(node, faulty_group, micros));
                }
                let violation = "stall_isolation: a stalled state machine blocks other groups";
                return self.await_progress(violation, 4, |_, group| group != faulty_group);
            }
        };
        self.inject(&fault);
        let violation = format!("stall_isolation: `{fault}` blocks other nodes");
        self.await_progress(&violation, 4, |node, _| node != faulty_node);
    }

    /// Checks that the quiet group does not keep segments in use (`segment_recycling`).
    fn check_space_is_reclaimed(&mut self) {
        for node in self.nodes() {
            let violation =
                format!("segment_recycling: node {node} does not recycle its oldest segment");
            self.wait_for(&violation, |operator| {
                operator.copy_counts[node] > 0 || operator.pinned_segments[node].is_none()
            });
        }
    }

    /// Checks that all members converge and shut down (`progress`).
    fn shut_down(&mut self) {
        self.cluster.state.lock().are_clients_stopped = true;
        self.wait_for("progress: the members did not converge", |operator| {
            operator.members().all(|(node, group)| {
                let status = |node| Some(operator.cluster.node(node, group)?.status());
                status(node).zip(status(0)).is_some_and(|(status, first)| {
                    status.last_log == first.last_log && status.applied == status.last_log.index
                })
            })
        });
        for history in &self.cluster.histories {
            self.world.executor.add_to_digest(history.applied() as u64);
        }
        self.nodes().for_each(|node| self.inject(&Action::Stop(node)));
        let are_down = |it: &Self| it.nodes().all(|node| it.world.executor.pid(node).is_none());
        if !self.run_until(self.deadline(), are_down) {
            self.world.executor.fail("progress: a node did not shut down");
        }
    }

    /// Waits until the selected members have each served `count` more writes and reads.
    fn await_progress(
        &mut self,
        violation: &str,
        count: u64,
        is_selected: impl Fn(usize, usize) -> bool,
    ) {
        let successes = |operator: &Self| -> Vec<u64> {
            let state = operator.cluster.state.lock();
            let members = operator.members().filter(|&(node, group)| is_selected(node, group));
            members.flat_map(|(node, group)| state.members[node][group].successes).collect()
        };
        let before = successes(self);
        self.wait_for(violation, |operator| {
            successes(operator).iter().zip(&before).all(|(now, before)| *now >= before + count)
        });
    }

    fn deadline(&self) -> u64 {
        let timeout = self.world.max_election_timeout().as_nanos() as u64;
        self.world.executor.now() + MAX_ELECTION_TIMEOUTS * timeout
    }

    /// Runs until `condition` holds, and starts the nodes that are down meanwhile. Reports
    /// `violation` if that takes too long.
    fn wait_for(&mut self, violation: &str, condition: impl Fn(&Self) -> bool) {
        let is_done = self.run_until(self.deadline(), |operator| {
            operator.nodes().for_each(|node| operator.cluster.boot(node));
            condition(operator)
        });
        if !is_done && self.world.executor.violation().is_none() {
            let describe = |(node, group)| {
                let text = self.cluster.node(node, group).as_ref().map(describe_member);
                format!("; group {group}, node {node}: {}", text.as_deref().unwrap_or("down"))
            };
            let members: String = self.members().map(describe).collect();
            self.world.executor.fail(format!("{violation}{members}"));
        }
    }

    /// Runs until the time `until` or a violation, and then returns `false`. Returns `true` as soon
    /// as `is_done` does.
    fn run_until(&mut self, until: u64, is_done: impl Fn(&Self) -> bool) -> bool {
        let executor = Arc::clone(&self.world.executor);
        while executor.now() < until && executor.violation().is_none() {
            let polls = executor.polls();
            self.world.step(until.min(self.next_poll));
            if executor.polls() != polls {
                self.cluster.inspect_members();
            }
            if executor.now() >= self.next_poll {
                self.next_poll = executor.now() + POLL_NANOS;
                self.poll();
                if is_done(self) {
                    return true;
                }
            }
        }
        false
    }

    fn poll(&mut self) {
        for (node, group) in self.members() {
            let process = self.world.executor.pid(node).zip(self.cluster.node(node, group));
            let Some((pid, member)) = process else { continue };
            let status = member.status();
            if status.snapshot_progress.is_some_and(|progress| progress.is_install) {
                self.world.fault_counts.lock().increment("snapshot install");
            }
            let halted = status.halted.map(|halted| halted.reason.to_string());
            if let Some(reason) = status.error.map(|error| error.to_string()).or(halted) {
                let has_disk_fault = self.world.nodes[node].armed_faults.lock().has_disk_fault();
                self.cluster.on_failure(pid, &format!("group {group}: {reason}"), has_disk_fault);
            }
        }
        for group in self.groups() {
            if !self.is_intact[group] && self.are_incarnations_recorded(group) {
                self.is_intact[group] = true;
            }
        }
        self.nodes().for_each(|node| self.count_copies(node));
    }

    /// Returns whether all members of `group` are running with their databases, and each has
    /// persisted a committed configuration with the current incarnations of all of them.
    fn are_incarnations_recorded(&self, group: usize) -> bool {
        let members = self.nodes().map(|node| self.cluster.node(node, group));
        let Some(members) = members.collect::<Option<Vec<Node>>>() else { return false };
        let incarnations: Vec<u64> =
            members.iter().map(|member| member.inspect(|view| view.incarnation())).collect();
        members.iter().all(|member| {
            member.inspect(|view| {
                let (conf, mut peers) = (view.conf(), self.world.peers().iter().zip(&incarnations));
                conf.is_stable()
                    && !view.has_lost_database()
                    && conf.id.index <= view.committed().min(view.durable())
                    && peers.all(|(peer, incarnation)| conf.incarnation(peer) == Some(*incarnation))
            })
        })
    }

    /// Detects that the log of `node` has copied entries forward: the quiet group still has its
    /// first entry, but all segments that could have contained the original are gone.
    fn count_copies(&mut self, node: usize) {
        let Some(member) = self.cluster.node(node, QUIET_GROUP) else { return };
        let has_first_entry =
            member.inspect(|view| view.snapshot() == LogId::NONE && view.durable().0 > 0);
        let files = self.world.nodes[node].disk.files().into_iter().map(|(path, _)| path);
        let is_segment = |path: &PathBuf| {
            path.starts_with(log_dir()) && path.extension().is_some_and(|kind| kind == "wal")
        };
        let segments: Vec<PathBuf> = files.filter(is_segment).collect();
        let pinned = &mut self.pinned_segments[node];
        if !has_first_entry {
            *pinned = None;
        } else if pinned.is_none() || segments.first() > pinned.as_ref() {
            if pinned.is_some() {
                self.copy_counts[node] += 1;
                self.world.fault_counts.lock().increment("copy forward");
            }
            *pinned = segments.last().cloned();
        }
    }
}

fn describe_member(member: &Node) -> String {
    let report = member.report();
    let (status, first) = (&report.status, member.inspect(|view| view.first_log_index()));
    format!(
        "{} of term {}, entries {first} to {}, committed {}, applied {}, {:?}",
        status.role,
        status.term,
        status.last_log.index,
        status.committed,
        status.applied,
        report.warnings
    )
}
