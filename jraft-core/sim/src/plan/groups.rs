//! Generates plans with several groups per node.
//!
//! The argument of `chance` is a probability per mille, and event times are in microseconds.

use super::bolt_clients::add_bolt_clients;
use super::member_faults::{generate_member_fault, lower_thresholds};
use super::on_disk::enable_on_disk;
use super::steps::{Steps, add_steps};
use super::swarm::generate_plan_for_groups;
use super::{Action, CrashMode, Damage, DiskLatency, Plan, Shortage, Workload};
use crate::executor::scheduler::Policy;
use crate::fault::points::SNAPSHOT_POINTS;
use crate::net::links::NetProfile;
use crate::rng::SimRng;

/// Generates a plan with several groups for `seed`. A quarter are ordinary plans. In the others,
/// the groups compete for disk space, memory and snapshot transfers, under a load that does not
/// stop.
pub fn plan_with_groups(seed: u64) -> Plan {
    let rng = &mut SimRng::new(seed, "groups");
    if rng.chance(250) {
        return generate_plan_for_groups(seed, rng.choose(&[2, 3]));
    }

    let mut plan = generate_settings(seed, rng);
    // `add_bolt_clients` adds the remote clients of the other plans.
    if plan.forwarding && !plan.real_transport {
        plan.remote_clients = rng.choose(&[0, 1, 1, if plan.groups == 2 { 10 } else { 1 }]);
    }
    limit_resources(&mut plan, rng);
    lower_thresholds(&mut plan, rng);

    let mut at = rng.choose(&[0, 1_000_000, 1_000_000]);
    while at < plan.fault_ms * 1000 {
        let steps = if rng.chance(400) {
            generate_member_fault(&plan, rng, /* may_lose_data */ true)
        } else {
            generate_node_fault(rng, plan.nodes)
        };
        add_steps(&mut plan, at, steps);
        at += rng.within(50_000, 1_300_000);
    }
    if rng.chance(300) {
        // This repair takes place after the faults have ended.
        let at = plan.fault_ms * 1000 - 1;
        let wipe = Action::Wipe(rng.index(plan.nodes));
        add_steps(&mut plan, at, vec![(0, wipe)]);
    }
    plan.events.sort_by_key(|event| event.at);
    enable_on_disk(&mut plan);
    add_bolt_clients(&mut plan);
    plan
}

fn generate_settings(seed: u64, rng: &mut SimRng) -> Plan {
    let latency = rng.choose(&[(0, 0), (0, 300), (0, 3_000), (0, 15_000)]);
    let sizes = [(2, 1), (2, 1), (3, 2), (3, 2), (5, 4), (7, 6), (7, 6), (18, 4)];
    let (groups, busy_groups) = rng.choose(&sizes);
    let forwarding = rng.chance(600);
    Plan {
        seed,
        nodes: rng.choose(&[3, 3, 3, 3, 5]),
        groups,
        quiet_groups: groups - busy_groups,
        forwarding,
        watchers: forwarding && groups < 5 && rng.chance(300),
        real_transport: rng.chance(400),
        exit_on_error: rng.chance(500),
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
        options: generate_options(rng),
        load: Workload {
            clients: if busy_groups < 3 { 2 } else { 1 },
            think_time: rng.choose(&[(1_000, 40_000), (10_000, 60_000)]),
            payload: rng.choose(&[600, 2_000]),
            timeout_ms: 1_000,
            read_index: true,
            ..Plan::default().load
        },
        fault_ms: rng.choose(&[6_000, 10_000]),
        sustained_load: true,
        shortage: Some(rng.choose(&Shortage::ALL)),
        healthy_quorum: rng.chance(150),
        rolling_restart: rng.chance(500),
        ..Plan::default()
    }
}

fn generate_options(rng: &mut SimRng) -> Vec<(String, String)> {
    let options = [
        ("election_timeout_ms", 300),
        ("raft.max_election_delay_ms", rng.choose(&[100, 300])),
        ("raft.election_heartbeat_factor", rng.choose(&[4, 10])),
        ("rpc_default_timeout", 1_000),
        ("request_timeout_ms", rng.choose(&[1_000, 3_000])),
        ("shutdown_timeout_ms", rng.choose(&[200, 1_000])),
        ("runtime.rpc_connect_timeout_ms", 300),
        ("raft.max_body_size", 8_000),
        ("raft.snapshot_log_bytes", rng.choose(&[4_000, 12_000])),
        ("raft.log_retention_bytes", rng.choose(&[0, 4_000])),
        ("raft.log_retention_for_peer_bytes", rng.choose(&[20_000, 40_000, 60_000])),
        ("raft.max_byte_count_per_rpc", rng.choose(&[500, 100_000])),
    ];
    options.map(|(name, value): (&str, u64)| (name.to_owned(), value.to_string())).into()
}

/// Makes the disk budget small, or the snapshot transfers slow.
fn limit_resources(plan: &mut Plan, rng: &mut SimRng) {
    let mut thresholds = vec![("shutdown_stall_ms", 500)];
    if rng.chance(500) {
        plan.options.push(("runtime.log_dir_bytes".to_owned(), "40000".to_owned()));
        thresholds.extend([("min_log_share_bytes", 8_000), ("min_log_margin_bytes", 8_000)]);
    } else {
        // With these rates, a transfer takes up to a second.
        plan.load.payload = 600;
        let mut rate = if plan.forwarding { 20_000 } else { 8_000 };
        // The retained log must outlast one transfer, but not the queue of all groups.
        if rng.chance(500) && plan.groups - plan.quiet_groups > 4 {
            rate /= 4;
            set_retention_for_peer(plan, 60_000);
        } else if plan.remote_clients > 1 {
            // These clients write more during one transfer than the usual limits retain.
            set_retention_for_peer(plan, 200_000);
        }
        thresholds.push(("snapshot_bytes_per_sec", rate));
        thresholds.push(("snapshot_transfers", 1));
    }
    plan.thresholds =
        thresholds.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
}

fn set_retention_for_peer(plan: &mut Plan, bytes: u64) {
    let option = "raft.log_retention_for_peer_bytes";
    plan.options.retain(|(name, _)| name != option);
    plan.options.push((option.to_owned(), bytes.to_string()));
}

fn generate_node_fault(rng: &mut SimRng, nodes: usize) -> Steps {
    let node = rng.index(nodes);
    let outage = rng.choose(&[20_000, 200_000, 700_000, 1_500_000]);
    let tear = CrashMode::Tear(rng.below(1 << 20));
    let mode = rng.choose(&[CrashMode::Kill, CrashMode::Power, tear, tear]);
    let with_restart = |action| vec![(0, action), (100_000 + outage, Action::Boot(node))];
    let with_heal = |action| vec![(0, action), (outage, Action::Heal)];

    match rng.below(16) {
        0 => with_restart(Action::Crash(node, mode)),
        1 | 2 => with_restart(Action::CrashAtOp(node, mode, rng.within(1, 40))),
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
            (0, Action::LimitFreeSpace(node, rng.choose(&[0, 10_000, 100_000]))),
            (3 * outage, Action::LimitFreeSpace(node, 1 << 30)),
            (3 * outage, Action::Boot(node)),
        ],
        9 if rng.chance(300) => with_restart(Action::FailWrite(node)),
        9 => with_restart(Action::FailSync(node, rng.chance(500))),
        10 => with_restart(Action::FailRead(node, rng.choose(&[1, 2, 5, 20]))),
        11 => vec![(0, Action::Wipe(node))],
        12 => vec![(0, Action::ZeroSector(node, rng.below(1 << 30)))],
        // The restart replays the log, and may read the corrupt sector.
        13 => [
            vec![(0, Action::ZeroSector(node, rng.below(1 << 30)))],
            with_restart(Action::Crash(node, mode)),
        ]
        .concat(),
        _ => {
            let corrupt = Action::Corrupt(node, rng.choose(&Damage::ALL), rng.below(1 << 30));
            // The second start follows a failure that the corruption causes later.
            let boots = [700_000, 1_500_000].map(|offset| (offset, Action::Boot(node)));
            [[(0, Action::Stop(node)), (650_000, corrupt)], boots].concat()
        }
    }
}
