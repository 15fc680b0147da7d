//! One fault deposes a leader. Then all members are asked what they remember, and the explanation must name that fault.

use std::sync::Arc;

use jraft_core::admin::{Cause, Diagnosis, Record, explain, explain_no_leader};

use super::client;
use super::dice::{Dice, Key};
use super::net::links::NetPace;
use super::plan::{Action, Death, Load, Plan};
use super::run::Hooks;
use super::trace::Trace;
use super::world::World;

/// What is done to a leader, and the cause that must be found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A write or a sync of its disk fails.
    FailDisk,
    /// Its state machine fails.
    FailMachine,
    /// Its disk has little room.
    FillDisk,
    /// Its disk finishes nothing.
    HangDisk,
    /// Its clock jumps ahead.
    Jump,
    /// Its process stands still.
    Pause,
    /// Somebody wants another leader.
    Transfer,
    /// A member of higher priority starts.
    Outrank,
    /// It is shut down.
    Stop,
    /// It is removed.
    Remove,
    /// Its process is killed.
    Kill,
    /// It does not hear the others.
    Deafen,
    /// The others do not hear it.
    Mute,
    /// Both.
    Isolate,
    /// Most of the others are killed.
    KillOthers,
    /// Its machine loses power.
    PowerOff,
}

/// All of them.
pub const FAULTS: [(Fault, Cause); 16] = [
    (Fault::FailDisk, Cause::StorageFailed),
    (Fault::FailMachine, Cause::StateMachineFailed),
    (Fault::FillDisk, Cause::DiskFull),
    (Fault::HangDisk, Cause::DiskHung),
    (Fault::Jump, Cause::ClockJumped),
    (Fault::Pause, Cause::Paused),
    (Fault::Transfer, Cause::Transfer),
    (Fault::Outrank, Cause::Priority),
    (Fault::Stop, Cause::ShutDown),
    (Fault::Remove, Cause::Removed),
    (Fault::Kill, Cause::Killed),
    (Fault::Deafen, Cause::AsymmetricPartition),
    (Fault::Mute, Cause::AsymmetricPartition),
    (Fault::Isolate, Cause::Partitioned),
    (Fault::KillOthers, Cause::QuorumLost),
    (Fault::PowerOff, Cause::Unresponsive),
];

/// What came of a seed.
#[derive(Debug)]
pub struct Verdict {
    /// What was done.
    pub fault: Fault,
    /// What should be told.
    pub expected: Cause,
    /// What is told; nothing if the leader did not change.
    pub told: Option<Diagnosis>,
    /// Why nobody leads, while the fault lasts: what is true, and what is told. Nothing if somebody leads.
    pub no_leader: [Option<Cause>; 2],
}

impl Verdict {
    /// Whether another cause is told than the one that is true.
    pub fn is_wrong(&self) -> bool {
        let told = self.told.as_ref().map_or(self.expected, |story| story.code);
        let [expected, told_now] = self.no_leader;
        told != self.expected && told != Cause::Unknown || told_now != expected
    }

    /// Whether it is told that nobody knows.
    pub fn is_unknown(&self) -> bool {
        self.told.as_ref().is_some_and(|story| story.code == Cause::Unknown)
    }
}

const SECOND: u64 = 1_000_000_000;

/// Deposes a leader in the way of this seed.
///
/// # Errors
/// The group has no leader, or breaks a rule.
pub fn judge(seed: u64) -> Result<Verdict, String> {
    let (fault, expected) = FAULTS[seed as usize % FAULTS.len()];
    let mut dice = Dice::new(seed, "causes");
    let plan = plan(seed, fault, &mut dice);
    let world = World::new(&plan, false, Trace::off())?;
    let hooks = Hooks::set(&world);
    let told = depose(&world, fault, &mut dice);
    Hooks::hear(&world);
    let broken = world.hub.broken();
    drop(hooks);
    world.end();
    match broken {
        Some(broken) => Err(broken),
        None => {
            let (told, no_leader) = told?;
            Ok(Verdict { fault, expected, told, no_leader })
        }
    }
}

fn plan(seed: u64, fault: Fault, dice: &mut Dice) -> Plan {
    let nodes = dice.one(&[3, 3, 5]);
    let priorities = match fault {
        Fault::Outrank => (0..nodes).map(|node| if node == 0 { 100 } else { 10 }).collect(),
        _ => Vec::new(),
    };
    let net = NetPace {
        delay: dice.one(&[(50, 200), (100, 1_000), (1_000, 10_000)]),
        loss: dice.one(&[0, 0, 5]),
        tells: fault != Fault::PowerOff,
        ..NetPace::default()
    };
    let timeout = dice.one(&["500", "1000", "1000"]);
    let mut options = vec![("election_timeout_ms".to_owned(), timeout.to_owned())];
    if fault == Fault::Outrank {
        options.push(("raft.prefer_higher_priority".to_owned(), "true".to_owned()));
    }
    // In an idle group a full disk stays as it is.
    let idle = fault != Fault::FillDisk && dice.chance(500);
    let think = if idle { (300_000, 900_000) } else { (5_000, 20_000) };
    let load = Load { clients: dice.one(&[1, 3]), think, payload: 300, ..Plan::default().load };
    let drifts = (0..nodes).map(|_| dice.within(0, 2000) as i64 - 1000).collect();
    // Over a line that works in one direction no connection is made, so a mute leader would hear nobody either.
    let wire = fault != Fault::Mute && dice.chance(250);
    Plan { seed, nodes, priorities, wire, net, drifts, options, load, ..Plan::default() }
}

/// What is told in the end, and what is true and told of the time without a leader.
type Told = (Option<Diagnosis>, [Option<Cause>; 2]);

fn depose(world: &Arc<World>, fault: Fault, dice: &mut Dice) -> Result<Told, String> {
    let timeout = world.election_timeout().as_nanos() as u64;
    // All have to vote for the first leader.
    (0..world.nodes.len()).for_each(|node| world.boot(node));
    client::start(&world.watch, &world.history, world.plan().load);
    world.run_until(world.hub.now() + 20 * timeout, |world| leader(world).is_some());
    if fault == Fault::Outrank {
        // The others must have its first entry: without a log they would wait for all.
        world.run_until(world.hub.now() + timeout, |_| false);
        world.act(&Action::Crash(0, Death::Kill));
        world.run_until(world.hub.now() + 20 * timeout, |world| leader(world).is_some());
    }
    let settled = world.hub.now() + 3 * timeout + dice.within(0, SECOND);
    world.run_until(settled, |_| false);
    let old = leader(world)
        .ok_or_else(|| format!("nobody leads before the fault: {}", super::run::describe(world)))?;
    let begin = wall_ms(world);
    for action in actions(fault, old, world, dice) {
        world.act(&action);
    }
    let changes = |world: &Arc<World>| leader(world).is_some_and(|new| new != old);
    world.run_until(world.hub.now() + 15 * timeout, changes);
    // Others notice some things later, such as a member that answers nothing.
    world.run_until(world.hub.now() + 2 * timeout, |_| false);
    let true_now = (fault == Fault::KillOthers).then_some(Cause::NoQuorum);
    let told_now = explain_no_leader(&records(world)).map(|story| story.code);
    world.heal();
    world.run_until(world.hub.now() + 3 * timeout, |_| false);
    let told = explain(&records(world)).into_iter().find(|story| story.at + 500 >= begin);
    Ok((told, [true_now, told_now]))
}

fn actions(fault: Fault, leader: usize, world: &World, dice: &mut Dice) -> Vec<Action> {
    let micros = world.election_timeout().as_micros() as u64;
    let others: Vec<usize> = (0..world.nodes.len()).filter(|node| *node != leader).collect();
    let next = others[dice.place(others.len())];
    match fault {
        Fault::FailDisk if dice.chance(500) => vec![Action::FailSync(leader, false)],
        Fault::FailDisk => vec![Action::FailWrite(leader)],
        Fault::FailMachine => vec![Action::FailMachine(leader, dice.chance(500))],
        Fault::FillDisk => vec![Action::Room(leader, dice.one(&[0, 1_000]))],
        Fault::HangDisk => vec![Action::Hang(leader, 20 * micros)],
        Fault::Jump => vec![Action::Jump(leader, dice.within(micros, 60 * micros))],
        Fault::Pause => vec![Action::Pause(leader, dice.within(micros, 8 * micros))],
        Fault::Transfer => vec![Action::Transfer(next)],
        Fault::Outrank => vec![Action::Boot(0)],
        Fault::Stop => vec![Action::Stop(leader)],
        Fault::Remove => vec![Action::Members(others, Vec::new())],
        Fault::Kill => vec![Action::Crash(leader, Death::Kill)],
        Fault::PowerOff => vec![Action::Crash(leader, Death::Power)],
        Fault::Deafen => others.iter().map(|other| Action::Cut(*other, leader)).collect(),
        Fault::Mute => others.iter().map(|other| Action::Cut(leader, *other)).collect(),
        Fault::Isolate => vec![Action::Isolate(leader)],
        Fault::KillOthers => {
            let most = others.len() / 2 + 1;
            others.iter().rev().take(most).map(|node| Action::Crash(*node, Death::Kill)).collect()
        }
    }
}

fn leader(world: &Arc<World>) -> Option<usize> {
    let leaders = (0..world.nodes.len()).filter_map(|node| {
        let status = world.watch.node(node)?.status();
        (status.role == jraft_core::status::Role::Leader).then_some((status.term, node))
    });
    leaders.max().map(|(_, node)| node)
}

/// The time to which all records are moved.
fn wall_ms(world: &World) -> u64 {
    world.hub.now() / 1_000_000 + EPOCH
}

/// The simulated world begins in 2001. Clocks of its nodes begin anywhere.
const EPOCH: u64 = 1_000_000_000_000;

/// What all members together can tell.
fn records(world: &World) -> Vec<Record> {
    let here = wall_ms(world);
    let mut records = Vec::new();
    for node in 0..world.nodes.len() {
        let Some(handle) = world.watch.node(node) else { continue };
        let there = world.hub.clock(Some(node), |clock, now| clock.date(now)) / 1_000_000;
        // A tool does not know their clocks better.
        let error = Key::new(world.hub.seed, 5).with(node as u64).within(0, 20);
        records.extend(handle.recorder().into_iter().map(|mut record| {
            record.at = (record.at + here + error).saturating_sub(there);
            record
        }));
    }
    records
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `sim causes` judges many more.
    #[test]
    #[ignore = "takes long in a debug build"]
    fn each_fault_is_named_as_the_cause() {
        for seed in 0..FAULTS.len() as u64 {
            let verdict = judge(seed).unwrap();
            assert!(!verdict.is_wrong(), "seed {seed}: {verdict:#?}");
        }
    }
}
