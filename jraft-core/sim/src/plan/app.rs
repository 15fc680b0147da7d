//! Generates plans (the options and faults of a run) for testing an application. Crashes, snapshots
//! and leader changes are frequent. These plans omit the faults that would exercise only the
//! library and not the application; `swarm.rs` generates those.
//!
//! The names of the random streams are arbitrary, and must not change (see `rng.rs`). The argument
//! of `chance` is a probability per mille, and event times are in microseconds.

use super::{Action, CrashMode, Event, Plan, Workload};
use crate::executor::scheduler::Policy;
use crate::fault::points::SNAPSHOT_POINTS;
use crate::net::links::NetProfile;
use crate::rng::SimRng;

/// Generates the plan for `seed`.
pub fn app_plan(seed: u64) -> Plan {
    let mut rng = SimRng::new(seed, "guest");
    let nodes = rng.choose(&[3, 3, 3, 3, 5]);
    let fault_phase_ms = rng.choose(&[1_500, 3_000]);
    let mut plan = Plan {
        seed,
        nodes,
        forwarding: true,
        snapshots: true,
        policy: if rng.chance(500) { Policy::Fair } else { Policy::Uniform },
        net: NetProfile { loss: rng.choose(&[0, 10, 50]), ..NetProfile::default() },
        options: generate_options(&mut rng),
        load: Workload {
            clients: rng.choose(&[2, 4]),
            keys: 1,
            think_time: rng.choose(&[(10_000, 40_000), (20_000, 100_000)]),
            payload: 0,
            timeout_ms: 1_000,
            read_index: true,
        },
        fault_ms: fault_phase_ms,
        ..Plan::default()
    };

    let kills_only = rng.chance(500);
    let mut at = rng.within(300_000, 1_000_000);
    while at < fault_phase_ms * 1000 {
        add_fault(&mut plan, &mut rng, at, kills_only);
        at += rng.within(50_000, 800_000);
    }

    // Schedule up to three forward jumps of the group time. Each jumps to the next wakeup time
    // that the application has requested.
    let mut rng = SimRng::new(seed, "time");
    for _ in 0..rng.below(4) {
        let at = rng.within(200_000, fault_phase_ms * 1000);
        plan.events.push(Event { at, action: Action::AdvanceToWakeup });
    }

    plan.events.retain(|event| event.at < fault_phase_ms * 1000);
    plan.events.sort_by_key(|event| event.at);
    plan
}

/// Generates the plan for `seed`, for a test that runs the application's own client code on each
/// member. Most of these plans have a short RPC timeout, so the clients must often handle unknown
/// outcomes.
pub fn custom_client_plan(seed: u64) -> Plan {
    let mut plan = app_plan(seed);
    let mut rng = SimRng::new(seed, "sessions");
    plan.load.clients = plan.nodes as u64;
    plan.load.think_time = rng.choose(&[(100_000, 300_000), (200_000, 600_000)]);
    let timeout_ms: u64 = rng.choose(&[100, 100, 1_000]);
    plan.options.push(("rpc_default_timeout".to_owned(), timeout_ms.to_string()));
    plan.options.push(("request_timeout_ms".to_owned(), timeout_ms.to_string()));
    plan
}

/// Adapts `plan` to a `StoredApp`. Most crashes become power failures with torn
/// writes, because only those can split a transaction.
pub fn on_disk_plan(mut plan: Plan) -> Plan {
    plan.on_disk = true;
    let mut rng = SimRng::new(plan.seed, "power failures");
    for Event { at, action } in &mut plan.events {
        if let Action::Crash(_, mode) | Action::CrashAt(_, mode, ..) | Action::Blackout(mode) =
            action
        {
            let tear = CrashMode::Tear(*at);
            *mode = rng.choose(&[CrashMode::Kill, CrashMode::Power, tear, tear, tear]);
        }
    }
    plan
}

/// Generates the plan for `seed`, for a rolling upgrade. The upgrade does not wait for the other
/// faults to end, so members are often down or lagging during it.
pub fn upgrade_plan(seed: u64) -> Plan {
    let mut plan = app_plan(seed);
    let mut rng = SimRng::new(seed, "upgrade");
    let first = rng.index(plan.nodes);
    let mut steps: Vec<_> =
        (0..plan.nodes).map(|offset| Action::Upgrade((first + offset) % plan.nodes)).collect();
    if rng.chance(500) {
        // Roll the first node back and upgrade it again, before the last node is upgraded.
        let position = 1 + rng.index(plan.nodes - 1);
        steps.splice(position..position, [Action::RollBack(first), Action::Upgrade(first)]);
    }

    let mut at = 300_000;
    for action in steps {
        at += rng.within(200_000, 500_000);
        let node = action.nodes()[0];
        if rng.chance(700) {
            plan.events.push(Event { at: at - 150_000, action: Action::Snapshot(node) });
        }
        if rng.chance(500) {
            let downtime = rng.within(5_000, 120_000);
            plan.events.push(Event { at: at - downtime, action: Action::Stop(node) });
        }
        plan.events.push(Event { at, action });
    }

    // Leave time for the commands that require the new version.
    plan.fault_ms = plan.fault_ms.max(at / 1000 + 1000);
    plan.events.sort_by_key(|event| event.at);
    plan
}

/// Returns options with frequent snapshots and no log retention. A restarted or lagging member
/// therefore has to install a snapshot.
fn generate_options(rng: &mut SimRng) -> Vec<(String, String)> {
    let options = [
        ("election_timeout_ms", 200),
        ("raft.max_election_delay_ms", 100),
        ("raft.snapshot_log_bytes", rng.choose(&[1_000, 4_000])),
        ("raft.log_retention_bytes", 0),
        ("snapshot_interval_secs", 1),
    ];
    options.map(|(name, value)| (name.to_owned(), value.to_string())).into()
}

/// Adds a random fault at time `at`, in microseconds. With `kills_only`, a crash only kills the
/// process, and is never a power failure.
fn add_fault(plan: &mut Plan, rng: &mut SimRng, at: u64, kills_only: bool) {
    let nodes = plan.nodes;
    let node = rng.index(nodes);
    let mode = if kills_only {
        CrashMode::Kill
    } else {
        // `Tear` is a power failure with torn writes. `at` serves only as its random seed.
        rng.choose(&[CrashMode::Kill, CrashMode::Power, CrashMode::Tear(at)])
    };
    let restart_at = at + rng.choose(&[5_000, 100_000, 1_000_000]);
    let mut add = |at: u64, action: Action| plan.events.push(Event { at, action });
    match rng.below(10) {
        0..=3 => {
            add(at, Action::Crash(node, mode));
            add(restart_at, Action::Boot(node));
        }
        4 => {
            // Crash the first time that the node reaches this crash point in the snapshot code.
            add(at, Action::CrashAt(node, mode, 1, rng.choose(&SNAPSHOT_POINTS).to_owned()));
            add(restart_at + 500_000, Action::Boot(node));
        }
        5 => {
            // Crash all nodes at once.
            add(at, Action::Blackout(mode));
            for node in 0..nodes {
                add(restart_at, Action::Boot(node));
            }
        }
        6 | 7 if nodes > 1 => {
            add(at, Action::Isolate(node));
            add(restart_at + 300_000, Action::Heal);
        }
        8 => add(at, Action::Pause(node, rng.choose(&[5_000, 500_000]))),
        _ => add(at, Action::Transfer(node)),
    }
}
