//! Generates a plan from a seed by swarm testing: each plan omits most kinds of faults, because one
//! kind can mask another.

use super::{Action, CrashMode, DiskLatency, Event, Plan, Workload};
use crate::executor::scheduler::Policy;
use crate::net::links::NetProfile;
use crate::rng::SimRng;

/// Generates the plan for `seed`.
pub fn generate_plan(seed: u64) -> Plan {
    generate_plan_for_groups(seed, 1)
}

/// Generates the plan for `seed` with this number of groups.
pub(super) fn generate_plan_for_groups(seed: u64, groups: usize) -> Plan {
    let mut rng = SimRng::new(seed, "plan");
    let nodes = rng.choose(&[1, 2, 3, 3, 3, 3, 5, 5, 5, 7]);
    let fault_phase_ms = rng.choose(&[5_000, 10_000, 10_000, 20_000]);
    let mut plan = Plan {
        seed,
        nodes,
        groups,
        learners: generate_learners(seed, nodes),
        fault_ms: fault_phase_ms,
        // `chance` takes a probability in per mille.
        real_transport: rng.chance(150),
        policy: generate_policy(&mut rng, nodes),
        net: generate_net(&mut rng),
        disk: generate_disk(&mut rng),
        segment_bytes: rng.choose(&[16 << 10, 64 << 10, 64 << 10, 256 << 10]),
        drifts: generate_drifts(&mut rng, nodes),
        options: generate_options(&mut rng),
        load: generate_load(&mut rng),
        // Whether the run has a phase in which only a quorum is healthy. Use a separate random
        // stream, so that this draw does not change the rest of the plan.
        healthy_quorum: SimRng::new(seed, "partial").chance(500),
        rolling_restart: SimRng::new(seed, "rolling restart").chance(500),
        ..Plan::default()
    };
    plan.load.clients = plan.load.clients.div_ceil(groups as u64);

    let voters = nodes - plan.learners;
    let faults = FaultWeights::new(&mut rng, nodes, voters);
    if faults.crash_kind == CrashKind::Kill && SimRng::new(seed, "sync").chance(300) {
        // This plan has no power failures, so writes survive in the page cache without fsync.
        plan.options.push(("raft.sync".to_owned(), "false".to_owned()));
    }
    plan.events = faults.generate_events(&mut rng, fault_phase_ms * 1000);
    super::rare_faults::add_rare_faults(&mut plan);
    super::old_directories::add_old_directories(&mut plan);
    plan
}

/// Generates the plan for `seed`, and adds membership changes that continue throughout the faults.
pub fn plan_with_membership_changes(seed: u64) -> Plan {
    let mut plan = generate_plan(seed);
    super::rare_faults::add_continuous_membership_changes(&mut plan);
    plan
}

/// Returns the number of learners: usually none, and never so many that fewer than two voters
/// remain. Uses a separate random stream, so that it does not change the rest of the plan.
fn generate_learners(seed: u64, nodes: usize) -> usize {
    let mut rng = SimRng::new(seed, "learners");
    let has_learners = nodes > 2 && rng.chance(150);
    if has_learners { rng.choose(&[1, 1, 2]).min(nodes - 2) } else { 0 }
}

fn generate_policy(rng: &mut SimRng, nodes: usize) -> Policy {
    const TASKS: [&str; 8] =
        ["groups", "fsm", "log", "log disk", "log files", "timer", "rpc response", "port"];
    // The `Starve` policies delay each poll of the chosen tasks by a number of microseconds.
    match rng.below(10) {
        0 | 1 => Policy::Fair,
        2..=4 => Policy::Uniform,
        5 => Policy::Lifo,
        // Probabilistic concurrency testing: tasks have random priorities.
        6 | 7 => Policy::Pct,
        8 => Policy::StarveTask(rng.choose(&TASKS).to_owned(), rng.choose(&[200, 2_000, 20_000])),
        _ => Policy::StarveNode(rng.index(nodes), rng.choose(&[100, 1_000, 5_000])),
    }
}

/// Generates the network's behaviour. Times are in microseconds, and probabilities in per mille.
fn generate_net(rng: &mut SimRng) -> NetProfile {
    let delay = rng.choose(&[(50, 200), (100, 1_000), (1_000, 10_000), (500, 50_000)]);
    let choose_or_zero = |rng: &mut SimRng, values: &[u64]| {
        if rng.chance(500) { rng.choose(values) } else { 0 }
    };
    NetProfile {
        delay,
        // The probability of an extra delay, and the maximum length of that delay.
        tail: (choose_or_zero(rng, &[2, 10, 50]), rng.choose(&[20_000, 300_000, 4_000_000])),
        loss: choose_or_zero(rng, &[1, 10, 50, 200]),
        duplicate: choose_or_zero(rng, &[5, 50, 300]),
        in_order: rng.chance(600),
        // Whether a lost request fails with a connection error instead of a timeout.
        reports_loss: rng.chance(600),
        ..NetProfile::default()
    }
}

/// Chooses the minimum and maximum fsync latency, in microseconds, for the log and the metadata.
fn generate_disk(rng: &mut SimRng) -> DiskLatency {
    const LATENCIES: [(u64, u64); 6] =
        [(0, 0), (50, 200), (100, 2_000), (1_000, 10_000), (5_000, 60_000), (0, 300_000)];
    DiskLatency { log: rng.choose(&LATENCIES), meta: rng.choose(&LATENCIES) }
}

/// Returns each node's clock drift in parts per million, or an empty list for no drift.
fn generate_drifts(rng: &mut SimRng, nodes: usize) -> Vec<i64> {
    if rng.chance(600) {
        return Vec::new();
    }
    let max_drift = rng.choose(&[1_000, 20_000, 300_000]);
    (0..nodes).map(|_| rng.within(0, 2 * max_drift) as i64 - max_drift as i64).collect()
}

fn generate_options(rng: &mut SimRng) -> Vec<(String, String)> {
    let mut options = Vec::new();
    let mut set = |name: &str, value: u64| options.push((name.to_owned(), value.to_string()));
    let timeout = rng.choose(&[200, 500, 1000, 1000]);
    set("election_timeout_ms", timeout);
    set("raft.max_election_delay_ms", rng.choose(&[timeout / 4, timeout, timeout]));
    if rng.chance(400) {
        set("raft.max_entries_size", rng.choose(&[1, 2, 7]));
    }
    if rng.chance(400) {
        set("raft.max_replicator_inflight_msgs", rng.choose(&[1, 2, 8]));
    }
    if rng.chance(200) {
        set("raft.disruptor_buffer_size", rng.choose(&[1, 2, 16]));
    }
    if rng.chance(300) {
        set("raft.max_logs_in_memory_bytes", rng.choose(&[2_000, 20_000]));
    }
    let mut set_flag = |name: &str, value: bool| options.push((name.to_owned(), value.to_string()));
    if rng.chance(300) {
        set_flag("raft.step_down_when_vote_timedout", false);
    }
    if rng.chance(200) {
        set_flag("raft.replicator_pipeline", false);
    }
    if rng.chance(300) {
        set_flag("raft.enable_log_entry_checksum", false);
    }
    options
}

fn generate_load(rng: &mut SimRng) -> Workload {
    Workload {
        clients: rng.choose(&[1, 3, 5, 8]),
        keys: rng.choose(&[1, 2, 4]),
        think_time: rng.choose(&[
            (1_000, 8_000),
            (10_000, 40_000),
            (20_000, 200_000),
            (50_000, 400_000),
        ]),
        payload: rng.choose(&[0, 0, 8, 100, 300]),
        read_index: true,
        timeout_ms: rng.choose(&[500, 3_000]),
    }
}

/// How the nodes of one plan crash.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CrashKind {
    Kill,
    Power,
    Tear,
    /// Each crash has one of the other kinds.
    Mixed,
}

impl CrashKind {
    fn choose_mode(self, rng: &mut SimRng) -> CrashMode {
        match self {
            Self::Kill => CrashMode::Kill,
            Self::Power => CrashMode::Power,
            Self::Tear => CrashMode::Tear(rng.below(1 << 20)),
            Self::Mixed => rng.choose(&[Self::Kill, Self::Power, Self::Tear]).choose_mode(rng),
        }
    }
}

/// A kind of fault that a plan either omits or injects repeatedly.
#[derive(Clone, Copy)]
enum FaultKind {
    Crash,
    /// A crash when the node reaches one of the named points in `CRASH_POINTS`.
    CrashAtPoint,
    CrashAtDiskOp,
    /// A crash of all nodes at once.
    Blackout,
    /// A graceful shutdown.
    Stop,
    Pause,
    Partition,
    LinkFlaps,
    Disk,
    Clock,
    BitFlip,
}

/// The relative frequency of each kind of fault in one plan, and the settings for generating the
/// faults.
struct FaultWeights {
    nodes: usize,
    voters: usize,
    /// The kinds that the plan injects, each with its weight.
    weights: Vec<(FaultKind, u64)>,
    /// The typical time between two faults, in microseconds.
    interval: u64,
    crash_kind: CrashKind,
}

impl FaultWeights {
    fn new(rng: &mut SimRng, nodes: usize, voters: usize) -> Self {
        let mut weights = Vec::new();
        for (kind, per_mille_of_plans, weight) in [
            (FaultKind::Crash, 500, 10),
            (FaultKind::CrashAtPoint, 400, 10),
            (FaultKind::CrashAtDiskOp, 400, 10),
            (FaultKind::Blackout, 200, 2),
            (FaultKind::Stop, 200, 3),
            (FaultKind::Pause, 300, 6),
            (FaultKind::Partition, 500, 10),
            (FaultKind::LinkFlaps, 300, 10),
            (FaultKind::Disk, 250, 4),
            (FaultKind::Clock, 200, 4),
            (FaultKind::BitFlip, 100, 2),
        ] {
            if rng.chance(per_mille_of_plans) {
                weights.push((kind, weight));
            }
        }
        let interval = rng.choose(&[100_000, 400_000, 1_500_000]);
        let crash_kind =
            rng.choose(&[CrashKind::Kill, CrashKind::Power, CrashKind::Tear, CrashKind::Mixed]);
        Self { nodes, voters, weights, interval, crash_kind }
    }

    fn generate_events(&self, rng: &mut SimRng, end: u64) -> Vec<Event> {
        let mut events = Vec::new();
        // Usually start the faults after the first election, since earlier faults might prevent any
        // leader from being elected.
        let mut at = if rng.chance(800) { rng.within(500_000, 4_000_000) } else { 0 };
        while at < end {
            let add = &mut |offset: u64, action: Action| {
                events.push(Event { at: at + offset, action });
            };
            self.add_fault(rng, add);
            at += rng.within(self.interval / 10, self.interval * 2);
        }
        events.retain(|event| event.at < end);
        events.sort_by_key(|event| event.at);
        events
    }

    /// Chooses a kind of fault by weight. Returns `None` if the plan omits all kinds.
    fn choose_kind(&self, rng: &mut SimRng) -> Option<FaultKind> {
        let total_weight = self.weights.iter().map(|(_, weight)| weight).sum();
        let mut remaining = rng.below(total_weight);
        for &(kind, weight) in &self.weights {
            if remaining < weight {
                return Some(kind);
            }
            remaining -= weight;
        }
        None
    }

    /// Chooses a fault by weight, and calls `add` with each of its actions and that action's delay
    /// in microseconds.
    fn add_fault(&self, rng: &mut SimRng, add: &mut impl FnMut(u64, Action)) {
        let kind = self.choose_kind(rng);
        let node = rng.index(self.nodes);
        let outage_micros = rng.choose(&[500, 5_000, 30_000, 300_000, 2_000_000]);
        let Some(kind) = kind else { return };

        match kind {
            FaultKind::Crash => {
                add(0, Action::Crash(node, self.crash_kind.choose_mode(rng)));
                add(outage_micros, Action::Boot(node));
            }
            FaultKind::CrashAtPoint => {
                let point = rng.choose(&crate::fault::points::CRASH_POINTS).to_owned();
                let nth = rng.choose(&[1, 1, 2, 5, 20]);
                add(0, Action::CrashAt(node, self.crash_kind.choose_mode(rng), nth, point));
                add(outage_micros + 200_000, Action::Boot(node));
            }
            FaultKind::CrashAtDiskOp => {
                add(
                    0,
                    Action::CrashAtOp(node, self.crash_kind.choose_mode(rng), rng.within(1, 30)),
                );
                add(outage_micros + 200_000, Action::Boot(node));
            }
            FaultKind::Blackout => {
                add(0, Action::Blackout(self.crash_kind.choose_mode(rng)));
                for node in 0..self.nodes {
                    add(outage_micros + rng.below(outage_micros), Action::Boot(node));
                }
            }
            FaultKind::Stop => {
                add(0, Action::Stop(node));
                add(outage_micros + 500_000, Action::Boot(node));
            }
            FaultKind::Pause => {
                add(0, Action::Pause(node, rng.choose(&[5_000, 200_000, 1_500_000])))
            }
            FaultKind::Partition => self.add_partition(rng, outage_micros, add),
            FaultKind::LinkFlaps => self.add_link_flaps(rng, outage_micros, add),
            FaultKind::Disk => self.add_disk_fault(rng, node, outage_micros, add),
            FaultKind::Clock if rng.chance(500) => {
                add(0, Action::Drift(node, rng.within(0, 600_000) as i64 - 300_000));
            }
            FaultKind::Clock => {
                add(0, Action::ClockJump(node, rng.choose(&[10_000, 1_000_000, 60_000_000])))
            }
            // Always corrupt node 0, so that the other voters remain an intact quorum.
            FaultKind::BitFlip if self.voters > 2 => {
                add(0, Action::Stop(0));
                add(400_000, Action::FlipBit(0, "log".to_owned(), rng.below(1 << 30)));
                add(600_000, Action::Boot(0));
            }
            FaultKind::BitFlip => {}
        }
    }

    fn add_partition(
        &self,
        rng: &mut SimRng,
        outage_micros: u64,
        add: &mut impl FnMut(u64, Action),
    ) {
        let node = rng.index(self.nodes);
        let partition = match rng.below(4) {
            // The number is a bit mask of the nodes on one side of the partition.
            0 => Action::Split(rng.within(1, (1 << self.nodes) - 1)),
            // Two partitions, with only `node` connected to both.
            1 => Action::Bridge(node),
            _ => Action::Isolate(node),
        };
        add(0, partition);
        add(outage_micros + 300_000, Action::Heal);
    }

    fn add_link_flaps(
        &self,
        rng: &mut SimRng,
        outage_micros: u64,
        add: &mut impl FnMut(u64, Action),
    ) {
        let from = rng.index(self.nodes);
        let to = rng.index(self.nodes);
        if from == to {
            return;
        }
        let flaps = rng.choose(&[1, 1, 3, 8]);
        for flap in 0..flaps {
            add(flap * 2 * outage_micros, Action::Cut(from, to));
            add((flap * 2 + 1) * outage_micros, Action::Reconnect(from, to));
        }
    }

    fn add_disk_fault(
        &self,
        rng: &mut SimRng,
        node: usize,
        outage_micros: u64,
        add: &mut impl FnMut(u64, Action),
    ) {
        match rng.below(4) {
            0 => add(0, Action::FailSync(node, /* loses data */ rng.chance(500))),
            1 => add(0, Action::FailWrite(node)),
            2 => add(0, Action::LimitFreeSpace(node, rng.choose(&[0, 1_000, 20_000]))),
            _ => {
                add(0, Action::SlowDisk(node, rng.choose(&[20_000, 200_000, 1_000_000])));
                return;
            }
        }
        // Restart the node in case it failed.
        add(outage_micros + 400_000, Action::Boot(node));
    }
}
