//! Plans for the state machine of an application. What can hurt it happens often: processes that die, snapshots, new leaders. Faults that
//! only hurt the library are left out; `swarm.rs` has them.

use super::dice::Dice;
use super::net::links::NetPace;
use super::plan::{Action, Death, Event, Load, Plan};
use super::points::SNAPSHOT_POINTS;
use super::policy::Policy;

/// The plan of a seed.
pub fn guest_plan(seed: u64) -> Plan {
    let mut dice = Dice::new(seed, "guest");
    let nodes = dice.one(&[3, 3, 3, 3, 5]);
    let hurt = dice.one(&[1_500, 3_000]);
    let mut plan = Plan {
        seed,
        nodes,
        routed: true,
        snapshots: true,
        policy: if dice.chance(500) { Policy::Fair } else { Policy::Uniform },
        net: NetPace { loss: dice.one(&[0, 10, 50]), ..NetPace::default() },
        options: options(&mut dice),
        load: Load {
            clients: dice.one(&[2, 4]),
            keys: 1,
            think: dice.one(&[(10_000, 40_000), (20_000, 100_000)]),
            payload: 0,
            patience: 1_000,
            read_index: true,
        },
        hurt,
        ..Plan::default()
    };
    let only_kills = dice.chance(500);
    let mut at = dice.within(300_000, 1_000_000);
    while at < hurt * 1000 {
        add_fault(&mut plan, &mut dice, at, only_kills);
        at += dice.within(50_000, 800_000);
    }
    let mut dice = Dice::new(seed, "time");
    for _ in 0..dice.below(4) {
        let at = dice.within(200_000, hurt * 1000);
        plan.events.push(Event { at, action: Action::UntilWake });
    }
    plan.events.retain(|event| event.at < hurt * 1000);
    plan.events.sort_by_key(|event| event.at);
    plan
}

/// The plan of a seed for clients that run code of their application, one on each member. In many groups members soon give a command up. So clients
/// are often told that nobody knows what became of it: their code must be right then, too.
pub fn session_plan(seed: u64) -> Plan {
    let mut plan = guest_plan(seed);
    let mut dice = Dice::new(seed, "sessions");
    plan.load.clients = plan.nodes as u64;
    plan.load.think = dice.one(&[(100_000, 300_000), (200_000, 600_000)]);
    let patience: u64 = dice.one(&[100, 100, 1_000]);
    plan.options.push(("rpc.rpc_default_timeout".to_owned(), patience.to_string()));
    plan
}

/// Snapshots are frequent, and the log is short: who restarts or lags behind gets a snapshot.
fn options(dice: &mut Dice) -> Vec<(String, String)> {
    let all = [
        ("election_timeout_ms", 200),
        ("raft.max_election_delay_ms", 100),
        ("raft.snapshot_log_bytes", dice.one(&[1_000, 4_000])),
        ("raft.log_retention_bytes", 0),
        ("snapshot_interval_secs", 1),
        ("raft.apply_batch", dice.one(&[1, 32])),
    ];
    all.map(|(name, value)| (name.to_owned(), value.to_string())).into()
}

fn add_fault(plan: &mut Plan, dice: &mut Dice, at: u64, only_kills: bool) {
    let nodes = plan.nodes;
    let node = dice.place(nodes);
    let death = if only_kills {
        Death::Kill
    } else {
        dice.one(&[Death::Kill, Death::Power, Death::Tear(at)])
    };
    let back = at + dice.one(&[5_000, 100_000, 1_000_000]);
    let mut add = |at: u64, action: Action| plan.events.push(Event { at, action });
    match dice.below(10) {
        0..=3 => {
            add(at, Action::Crash(node, death));
            add(back, Action::Boot(node));
        }
        4 => {
            add(at, Action::CrashAt(node, death, 1, dice.one(&SNAPSHOT_POINTS).to_owned()));
            add(back + 500_000, Action::Boot(node));
        }
        5 => {
            add(at, Action::Blackout(death));
            (0..nodes).for_each(|node| add(back, Action::Boot(node)));
        }
        6 | 7 if nodes > 1 => {
            add(at, Action::Isolate(node));
            add(back + 300_000, Action::Heal);
        }
        8 => add(at, Action::Pause(node, dice.one(&[5_000, 500_000]))),
        _ => add(at, Action::Transfer(node)),
    }
}
