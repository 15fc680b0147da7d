//! Generates a plan from a seed by swarm testing: each plan omits most kinds of faults, because one
//! kind can mask another.

use super::{Action, CrashMode, Event, Load, Plan};
use crate::sim::executor::scheduler::Policy;
use crate::sim::net::links::NetProfile;
use crate::sim::rng::SimRng;
use crate::sim::storage::log::DiskLatency;

/// Generates the plan for `seed`.
pub fn plan_of(seed: u64) -> Plan {
    let mut rng = SimRng::new(seed, "plan");
    let nodes = rng.choose(&[1, 2, 3, 3, 3, 3, 5, 5, 5, 7]);
    let fault_ms = rng.choose(&[5_000, 10_000, 10_000, 20_000]);
    let mut plan = Plan {
        seed,
        nodes,
        learners: learners(seed, nodes),
        fault_ms,
        wire: rng.chance(150),
        policy: policy(&mut rng, nodes),
        net: net(&mut rng),
        disk: disk(&mut rng),
        segment: rng.choose(&[16 << 10, 64 << 10, 64 << 10, 256 << 10]),
        drifts: drifts(&mut rng, nodes),
        options: options(&mut rng),
        load: load(&mut rng),
        // A separate stream, so that this setting does not change the rest of the plan.
        healthy_quorum: SimRng::new(seed, "partial").chance(500),
        ..Plan::default()
    };
    let voters = nodes - plan.learners;
    let faults = Faults::new(&mut rng, nodes, voters);
    if faults.mode == KILL && SimRng::new(seed, "sync").chance(300) {
        // Without power failures, data in the page cache is safe.
        plan.options.push(("raft.sync".to_owned(), "false".to_owned()));
    }
    plan.events = faults.events(&mut rng, fault_ms * 1000);
    super::rare_faults::add_to(&mut plan);
    plan
}

/// Generates the plan for `seed`, with continuous membership changes.
pub fn plan_with_changes(seed: u64) -> Plan {
    let mut plan = plan_of(seed);
    super::rare_faults::change_members_always(&mut plan);
    plan
}

/// Returns the number of learners: usually none, and never so many that fewer than two voters
/// remain. A separate stream leaves the rest of the plan unchanged.
fn learners(seed: u64, nodes: usize) -> usize {
    let mut rng = SimRng::new(seed, "learners");
    let some = nodes > 2 && rng.chance(150);
    if some { rng.choose(&[1, 1, 2]).min(nodes - 2) } else { 0 }
}

fn policy(rng: &mut SimRng, nodes: usize) -> Policy {
    const TASKS: [&str; 8] =
        ["node", "fsm", "log", "log disk", "meta disk", "timer", "rpc response", "port"];
    match rng.below(10) {
        0 | 1 => Policy::Fair,
        2..=4 => Policy::Uniform,
        5 => Policy::Lifo,
        6 | 7 => Policy::Pct,
        8 => Policy::StarveTask(rng.choose(&TASKS).to_owned(), rng.choose(&[200, 2_000, 20_000])),
        _ => Policy::StarveNode(rng.index(nodes), rng.choose(&[100, 1_000, 5_000])),
    }
}

fn net(rng: &mut SimRng) -> NetProfile {
    let delay = rng.choose(&[(50, 200), (100, 1_000), (1_000, 10_000), (500, 50_000)]);
    let maybe = |rng: &mut SimRng, values: &[u64]| {
        if rng.chance(500) { rng.choose(values) } else { 0 }
    };
    NetProfile {
        delay,
        tail: (maybe(rng, &[2, 10, 50]), rng.choose(&[20_000, 300_000, 4_000_000])),
        loss: maybe(rng, &[1, 10, 50, 200]),
        duplicate: maybe(rng, &[5, 50, 300]),
        in_order: rng.chance(600),
        reports_loss: rng.chance(600),
        ..NetProfile::default()
    }
}

fn disk(rng: &mut SimRng) -> DiskLatency {
    const LATENCIES: [(u64, u64); 6] =
        [(0, 0), (50, 200), (100, 2_000), (1_000, 10_000), (5_000, 60_000), (0, 300_000)];
    DiskLatency { log: rng.choose(&LATENCIES), meta: rng.choose(&LATENCIES) }
}

fn drifts(rng: &mut SimRng, nodes: usize) -> Vec<i64> {
    if rng.chance(600) {
        return Vec::new();
    }
    let max_drift = rng.choose(&[1_000, 20_000, 300_000]);
    (0..nodes).map(|_| rng.within(0, 2 * max_drift) as i64 - max_drift as i64).collect()
}

fn options(rng: &mut SimRng) -> Vec<(String, String)> {
    let mut options = Vec::new();
    let mut set = |name: &str, value: u64| options.push((name.to_owned(), value.to_string()));
    let timeout = rng.choose(&[200, 500, 1000, 1000]);
    set("election_timeout_ms", timeout);
    set("raft.max_election_delay_ms", rng.choose(&[timeout / 4, timeout, timeout]));
    if rng.chance(400) {
        set("raft.apply_batch", rng.choose(&[1, 2, 32]));
    }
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
    let mut flag = |name: &str, value: bool| options.push((name.to_owned(), value.to_string()));
    if rng.chance(300) {
        flag("raft.step_down_when_vote_timedout", false);
    }
    if rng.chance(200) {
        flag("raft.replicator_pipeline", false);
    }
    if rng.chance(300) {
        flag("raft.enable_log_entry_checksum", false);
    }
    options
}

fn load(rng: &mut SimRng) -> Load {
    Load {
        clients: rng.choose(&[1, 3, 5, 8]),
        keys: rng.choose(&[1, 2, 4]),
        think: rng.choose(&[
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

/// The value of [`Faults::mode`] for plans with process kills but no power failures.
const KILL: u64 = 0;

/// The weight of each kind of fault. Most are 0.
struct Faults {
    nodes: usize,
    voters: usize,
    crash: u64,
    at_point: u64,
    at_op: u64,
    blackout: u64,
    stop: u64,
    pause: u64,
    partition: u64,
    link: u64,
    disk: u64,
    clock: u64,
    flip: u64,
    /// The typical time between two faults, in microseconds.
    gap: u64,
    mode: u64,
}

impl Faults {
    fn new(rng: &mut SimRng, nodes: usize, voters: usize) -> Self {
        let mut maybe =
            |per_mille: u64, weight: u64| if rng.chance(per_mille) { weight } else { 0 };
        Self {
            nodes,
            voters,
            crash: maybe(500, 10),
            at_point: maybe(400, 10),
            at_op: maybe(400, 10),
            blackout: maybe(200, 2),
            stop: maybe(200, 3),
            pause: maybe(300, 6),
            partition: maybe(500, 10),
            link: maybe(300, 10),
            disk: maybe(250, 4),
            clock: maybe(200, 4),
            flip: maybe(100, 2),
            gap: rng.choose(&[100_000, 400_000, 1_500_000]),
            mode: rng.below(4),
        }
    }

    fn events(&self, rng: &mut SimRng, end: u64) -> Vec<Event> {
        let mut events = Vec::new();
        // Usually wait for the first election, which early faults might prevent entirely.
        let mut at = if rng.chance(800) { rng.within(500_000, 4_000_000) } else { 0 };
        while at < end {
            let add = &mut |after: u64, action: Action| {
                events.push(Event { at: at + after, action });
            };
            self.add_fault(rng, add);
            at += rng.within(self.gap / 10, self.gap * 2);
        }
        events.retain(|event| event.at < end);
        events.sort_by_key(|event| event.at);
        events
    }

    fn mode(&self, rng: &mut SimRng) -> CrashMode {
        match self.mode {
            KILL => CrashMode::Kill,
            1 => CrashMode::Power,
            2 => CrashMode::Tear(rng.below(1 << 20)),
            _ => match rng.below(3) {
                0 => CrashMode::Kill,
                1 => CrashMode::Power,
                _ => CrashMode::Tear(rng.below(1 << 20)),
            },
        }
    }

    fn add_fault(&self, rng: &mut SimRng, add: &mut impl FnMut(u64, Action)) {
        let weights = [
            self.crash,
            self.at_point,
            self.at_op,
            self.blackout,
            self.stop,
            self.pause,
            self.partition,
            self.link,
            self.disk,
            self.clock,
            self.flip,
        ];
        let mut left = rng.below(weights.iter().sum());
        let kind = weights.iter().position(|&weight| {
            let hit = left < weight;
            left = left.saturating_sub(weight);
            hit
        });
        let node = rng.index(self.nodes);
        let recovery = rng.choose(&[500, 5_000, 30_000, 300_000, 2_000_000]);
        match kind {
            Some(0) => {
                add(0, Action::Crash(node, self.mode(rng)));
                add(recovery, Action::Boot(node));
            }
            Some(1) => {
                let point = rng.choose(&crate::sim::fault::points::POINTS).to_owned();
                let nth = rng.choose(&[1, 1, 2, 5, 20]);
                add(0, Action::CrashAt(node, self.mode(rng), nth, point));
                add(recovery + 200_000, Action::Boot(node));
            }
            Some(2) => {
                add(0, Action::CrashAtOp(node, self.mode(rng), rng.within(1, 30)));
                add(recovery + 200_000, Action::Boot(node));
            }
            Some(3) => {
                add(0, Action::Blackout(self.mode(rng)));
                (0..self.nodes)
                    .for_each(|node| add(recovery + rng.below(recovery), Action::Boot(node)));
            }
            Some(4) => {
                add(0, Action::Stop(node));
                add(recovery + 500_000, Action::Boot(node));
            }
            Some(5) => add(0, Action::Pause(node, rng.choose(&[5_000, 200_000, 1_500_000]))),
            Some(6) => self.partition(rng, recovery, add),
            Some(7) => self.link(rng, recovery, add),
            Some(8) => self.disk_fault(rng, node, recovery, add),
            Some(9) if rng.chance(500) => {
                add(0, Action::Drift(node, rng.within(0, 600_000) as i64 - 300_000));
            }
            Some(9) => {
                add(0, Action::ClockJump(node, rng.choose(&[10_000, 1_000_000, 60_000_000])))
            }
            // Corrupt only one disk, since a quorum must stay intact.
            Some(10) if self.voters > 2 => {
                add(0, Action::Stop(0));
                add(400_000, Action::FlipBit(0, "log".to_owned(), rng.below(1 << 30)));
                add(600_000, Action::Boot(0));
            }
            _ => {}
        }
    }

    fn partition(&self, rng: &mut SimRng, recovery: u64, add: &mut impl FnMut(u64, Action)) {
        let node = rng.index(self.nodes);
        add(
            0,
            match rng.below(4) {
                0 => Action::Split(rng.within(1, (1 << self.nodes) - 1)),
                1 => Action::Bridge(node),
                _ => Action::Isolate(node),
            },
        );
        add(recovery + 300_000, Action::Heal);
    }

    fn link(&self, rng: &mut SimRng, recovery: u64, add: &mut impl FnMut(u64, Action)) {
        let (from, to) = (rng.index(self.nodes), rng.index(self.nodes));
        if from == to {
            return;
        }
        let flaps = rng.choose(&[1, 1, 3, 8]);
        for flap in 0..flaps {
            add(flap * 2 * recovery, Action::Cut(from, to));
            add((flap * 2 + 1) * recovery, Action::Reconnect(from, to));
        }
    }

    fn disk_fault(
        &self,
        rng: &mut SimRng,
        node: usize,
        recovery: u64,
        add: &mut impl FnMut(u64, Action),
    ) {
        match rng.below(4) {
            0 => add(0, Action::FailSync(node, rng.chance(500))),
            1 => add(0, Action::FailWrite(node)),
            2 => add(0, Action::FreeSpace(node, rng.choose(&[0, 1_000, 20_000]))),
            _ => return add(0, Action::SlowDisk(node, rng.choose(&[20_000, 200_000, 1_000_000]))),
        }
        // Restart the node in case it failed.
        add(recovery + 400_000, Action::Boot(node));
    }
}
