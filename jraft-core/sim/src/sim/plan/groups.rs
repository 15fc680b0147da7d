//! Generates plans with several groups per node.

use super::on_disk::enable_on_disk;
use super::{Action, CrashMode, Damage, Event, Plan, Workload};
use crate::sim::executor::scheduler::Policy;
use crate::sim::fault::points::SNAPSHOT_POINTS;
use crate::sim::net::links::NetProfile;
use crate::sim::rng::SimRng;
use crate::sim::storage::log::DiskLatency;

const GROUPS: usize = 5;

/// Generates the plan for `seed` in which each node runs a member of five groups.
pub fn plan_with_groups(seed: u64) -> Plan {
    let mut rng = SimRng::new(seed, "groups");
    let latency = rng.choose(&[(0, 0), (0, 300), (0, 3_000), (0, 15_000)]);
    let mut plan = Plan {
        seed,
        nodes: rng.choose(&[3, 3, 3, 5]),
        groups: GROUPS,
        real_transport: true,
        policy: [Policy::Fair, Policy::Uniform, Policy::Lifo, Policy::Pct][rng.index(4)].clone(),
        net: NetProfile {
            delay: rng.choose(&[(50, 200), (100, 1_000), (1_000, 5_000)]),
            tail: (rng.choose(&[0, 0, 2]), 200_000),
            loss: rng.choose(&[0, 0, 4]),
            ..NetProfile::default()
        },
        disk: DiskLatency { log: latency, meta: latency },
        snapshots: true,
        segment_bytes: rng.choose(&[16 << 10, 16 << 10, 32 << 10]),
        options: generate_options(&mut rng),
        load: Workload {
            think_time: rng.choose(&[(1_000, 40_000), (10_000, 60_000)]),
            payload: rng.choose(&[600, 2_000]),
            ..Plan::default().load
        },
        fault_ms: rng.choose(&[6_000, 10_000]),
        ..Plan::default()
    };
    let mut at = rng.choose(&[0, 1_000_000, 1_000_000]);
    while at < plan.fault_ms * 1000 {
        let steps = generate_fault(&mut rng, plan.nodes).into_iter();
        plan.events.extend(steps.map(|(offset, action)| Event { at: at + offset, action }));
        at += rng.within(50_000, 1_300_000);
    }
    plan.events.sort_by_key(|event| event.at);
    enable_on_disk(&mut plan);
    plan
}

fn generate_options(rng: &mut SimRng) -> Vec<(String, String)> {
    let options = [
        ("election_timeout_ms", 300),
        ("raft.max_election_delay_ms", rng.choose(&[100, 300])),
        ("raft.election_heartbeat_factor", rng.choose(&[4, 10])),
        ("rpc_default_timeout", 1_000),
        ("request_timeout_ms", 1_000),
        ("runtime.rpc_connect_timeout_ms", 300),
        ("raft.snapshot_log_bytes", rng.choose(&[4_000, 12_000])),
        ("raft.log_retention_bytes", rng.choose(&[0, 4_000])),
        ("raft.log_retention_for_peer_bytes", rng.choose(&[0, 20_000])),
        ("raft.max_byte_count_per_rpc", rng.choose(&[500, 100_000])),
    ];
    options.map(|(name, value): (&str, u64)| (name.to_owned(), value.to_string())).into()
}

/// Returns the actions of one fault, each with its time offset in microseconds.
fn generate_fault(rng: &mut SimRng, nodes: usize) -> Vec<(u64, Action)> {
    let (node, group) = (rng.index(nodes), rng.index(GROUPS));
    let outage = rng.choose(&[20_000, 200_000, 700_000, 1_500_000]);
    let tear = CrashMode::Tear(rng.below(1 << 20));
    let mode = rng.choose(&[CrashMode::Kill, CrashMode::Power, tear, tear]);
    let crash_soon = Action::CrashAtOp(node, mode, rng.within(1, 40));
    let with_restart = |action| vec![(0, action), (100_000 + outage, Action::Boot(node))];
    let with_heal = |action| vec![(0, action), (outage, Action::Heal)];
    match rng.below(20) {
        0 => with_restart(Action::Crash(node, mode)),
        1 | 2 => with_restart(crash_soon),
        3 => with_restart(Action::CrashAt(node, mode, 1, rng.choose(&SNAPSHOT_POINTS).to_owned())),
        4 => {
            let restarts = (0..nodes).map(|node| (rng.below(outage), Action::Boot(node)));
            [(0, Action::Blackout(mode))].into_iter().chain(restarts).collect()
        }
        5 => with_heal(Action::Isolate(node)),
        6 if rng.chance(500) => with_heal(Action::Split(rng.within(1, (1 << nodes) - 2))),
        6 => with_heal(Action::Cut(node, (node + 1) % nodes)),
        7 => vec![(0, Action::StallDisk(node, outage))],
        8 => vec![
            (0, Action::LimitFreeSpace(node, rng.choose(&[0, 10_000]))),
            (2 * outage, Action::LimitFreeSpace(node, 1 << 30)),
            (2 * outage, Action::Boot(node)),
        ],
        9 if rng.chance(300) => with_restart(Action::FailWrite(node)),
        9 => with_restart(Action::FailSync(node, rng.chance(500))),
        10 => vec![(0, Action::StallMachine(node, group, outage))],
        11 => vec![(0, Action::RestartMember(node, group, outage))],
        12 | 13 => vec![(0, Action::RecreateMember(node, group, outage))],
        // A crash during or soon after the removal.
        14 | 15 => {
            let removal = (0, Action::RecreateMember(node, group, 200_000));
            let before_cleanup = Action::CrashAt(node, mode, 1, "group removed".to_owned());
            let crash = if rng.chance(300) { before_cleanup } else { crash_soon };
            [vec![removal], with_restart(crash)].concat()
        }
        16 => vec![(0, Action::Wipe(node))],
        _ => {
            let corrupt = Action::Corrupt(node, rng.choose(&Damage::ALL), rng.below(1 << 30));
            // The second start follows a failure that the corruption causes later.
            let boots = [700_000, 1_500_000].map(|offset| (offset, Action::Boot(node)));
            [[(0, Action::Stop(node)), (650_000, corrupt)], boots].concat()
        }
    }
}
