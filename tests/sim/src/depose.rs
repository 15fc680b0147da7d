//! Tests the diagnosis of leader changes. Each run deposes a leader with one fault, collects every
//! member's flight recorder (its history of recent events), and checks that `explain` identifies
//! that fault as the cause.

use std::sync::Arc;

use jraft_core::admin::{Cause, Diagnosis, Record, explain, explain_no_leader};

use jraft_sim::net::links::NetProfile;
use jraft_sim::plan::{Action, CrashMode, Plan, Workload};
use jraft_sim::workload::client;
use jraft_sim::world::HookGuard;
use jraft_sim::world::World;
use jraft_sim::{KeyedRng, SimRng};

/// A fault that deposes the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// A write or fsync on the leader fails.
    FailDisk,
    /// The leader's state machine fails.
    FailMachine,
    /// The leader's disk fills up.
    FillDisk,
    /// The leader's disk stalls.
    HangDisk,
    /// The leader's clock jumps forward.
    ClockJump,
    /// The leader's process is paused.
    Pause,
    /// A leadership transfer is requested.
    Transfer,
    /// A member with a higher priority starts.
    HigherPriority,
    /// The leader shuts down.
    Stop,
    /// The leader is removed from the group.
    Remove,
    /// The leader's process is killed.
    Kill,
    /// Messages to the leader are dropped.
    BlockInbound,
    /// Messages from the leader are dropped.
    BlockOutbound,
    /// Messages are dropped in both directions.
    Isolate,
    /// A majority of the voters is killed, but not the leader.
    KillOthers,
    /// The leader's host loses power.
    PowerOff,
}

/// Every fault, with the cause that must be reported for it.
pub(crate) const FAULTS: [(Fault, Cause); 16] = [
    (Fault::FailDisk, Cause::StorageFailed),
    (Fault::FailMachine, Cause::StateMachineFailed),
    (Fault::FillDisk, Cause::DiskFull),
    (Fault::HangDisk, Cause::DiskHung),
    (Fault::ClockJump, Cause::ClockJumped),
    (Fault::Pause, Cause::Paused),
    (Fault::Transfer, Cause::Transfer),
    (Fault::HigherPriority, Cause::Priority),
    (Fault::Stop, Cause::ShutDown),
    (Fault::Remove, Cause::Removed),
    (Fault::Kill, Cause::Killed),
    (Fault::BlockInbound, Cause::AsymmetricPartition),
    (Fault::BlockOutbound, Cause::AsymmetricPartition),
    (Fault::Isolate, Cause::Partitioned),
    (Fault::KillOthers, Cause::QuorumLost),
    (Fault::PowerOff, Cause::Unresponsive),
];

/// The result of one seed.
#[derive(Debug)]
pub(crate) struct CauseResult {
    /// The injected fault.
    pub(crate) fault: Fault,
    /// The cause that should be reported.
    pub(crate) expected: Cause,
    /// The reported diagnosis, or `None` if the leader did not change.
    pub(crate) reported: Option<Diagnosis>,
    /// Why the group has no leader during the fault: first the expected cause, then the reported
    /// one. `None` means that the group has a leader.
    pub(crate) no_leader_causes: [Option<Cause>; 2],
}

impl CauseResult {
    /// Returns whether an incorrect cause was reported. Reporting [`Cause::Unknown`] for the leader
    /// change does not count as incorrect.
    pub(crate) fn is_misdiagnosed(&self) -> bool {
        let reported = self.reported.as_ref().map_or(self.expected, |diagnosis| diagnosis.code);
        let [expected, reported_no_leader] = self.no_leader_causes;
        reported != self.expected && reported != Cause::Unknown || reported_no_leader != expected
    }

    /// Returns whether the cause was reported as unknown.
    pub(crate) fn is_unknown(&self) -> bool {
        self.reported.as_ref().is_some_and(|diagnosis| diagnosis.code == Cause::Unknown)
    }
}

/// One second, in nanoseconds.
const SECOND: u64 = 1_000_000_000;

/// Deposes a leader with the fault that `seed` selects, and diagnoses the change.
///
/// # Errors
/// Returns a message if no leader is elected before the fault, or an invariant is violated.
pub(crate) fn run_seed(seed: u64) -> Result<CauseResult, String> {
    let (fault, expected) = FAULTS[seed as usize % FAULTS.len()];
    let mut rng = SimRng::new(seed, "causes");
    let plan = generate_plan(seed, fault, &mut rng);
    let with_timeline = false;
    let world = World::new(&plan, with_timeline)?;
    // Connect the crash points in the code under test to this simulation.
    let hooks = HookGuard::install(&world);
    let diagnoses = depose_leader(&world, fault, &mut rng);
    world.executor.report_panic();
    let violation = world.executor.violation();
    drop(hooks);
    world.tear_down();
    match violation {
        Some(violation) => Err(violation),
        None => {
            let (reported, no_leader_causes) = diagnoses?;
            Ok(CauseResult { fault, expected, reported, no_leader_causes })
        }
    }
}

fn generate_plan(seed: u64, fault: Fault, rng: &mut SimRng) -> Plan {
    let nodes = rng.choose(&[3, 3, 5]);
    let priorities = match fault {
        Fault::HigherPriority => (0..nodes).map(|node| if node == 0 { 100 } else { 10 }).collect(),
        _ => Vec::new(),
    };
    // Delays are in microseconds, and the loss rate is per mille. With `reports_loss`, a request to
    // a node that is down fails with a connection error instead of timing out.
    let net = NetProfile {
        delay: rng.choose(&[(50, 200), (100, 1_000), (1_000, 10_000)]),
        loss: rng.choose(&[0, 0, 5]),
        reports_loss: fault != Fault::PowerOff,
        ..NetProfile::default()
    };
    let timeout = rng.choose(&["500", "1000", "1000"]);
    let mut options = vec![("election_timeout_ms".to_owned(), timeout.to_owned())];
    if fault == Fault::HigherPriority {
        options.push(("raft.prefer_higher_priority".to_owned(), "true".to_owned()));
    }
    // A full disk has no effect on an idle group, so that fault needs client load.
    let is_idle = fault != Fault::FillDisk && rng.chance(/* per_mille */ 500);
    // The range of a client's pause between operations, in microseconds.
    let think_time = if is_idle { (300_000, 900_000) } else { (5_000, 20_000) };
    let load =
        Workload { clients: rng.choose(&[1, 3]), think_time, payload: 300, ..Plan::default().load };
    // Each node's clock drifts by up to 1,000 ppm in either direction.
    let drifts = (0..nodes).map(|_| rng.within(0, 2000) as i64 - 1000).collect();
    // The real transport cannot establish a connection over a one-way link, so if it were used,
    // blocking the leader's outbound messages would block its inbound messages too.
    let real_transport = fault != Fault::BlockOutbound && rng.chance(/* per_mille */ 250);
    Plan { seed, nodes, priorities, real_transport, net, drifts, options, load, ..Plan::default() }
}

/// The diagnosis of the leader change, and [`CauseResult::no_leader_causes`].
type Diagnoses = (Option<Diagnosis>, [Option<Cause>; 2]);

/// Elects a leader, injects `fault`, and returns the resulting diagnoses.
fn depose_leader(world: &Arc<World>, fault: Fault, rng: &mut SimRng) -> Result<Diagnoses, String> {
    let timeout_ns = world.max_election_timeout().as_nanos() as u64;
    // Bootstrap needs the votes of all members.
    (0..world.nodes.len()).for_each(|node| world.ensure_running(node));
    client::start(&world.groups[0], world.plan().load);
    world
        .run_until(world.executor.now() + 20 * timeout_ns, |world| current_leader(world).is_some());
    if fault == Fault::HigherPriority {
        // Let the first entry replicate before killing node 0, which has the highest priority.
        // Nodes with empty logs would need its vote to elect a new leader.
        world.run_until(world.executor.now() + timeout_ns, |_| false);
        world.inject(&Action::Crash(0, CrashMode::Kill));
        world.run_until(world.executor.now() + 20 * timeout_ns, |world| {
            current_leader(world).is_some()
        });
    }
    let fault_at = world.executor.now() + 3 * timeout_ns + rng.within(0, SECOND);
    world.run_until(fault_at, |_| false);
    let old_leader = current_leader(world)
        .ok_or_else(|| format!("no leader before the fault: {}", world.describe()))?;
    let fault_at_ms = global_time_ms(world);
    for action in fault_actions(fault, old_leader, world, rng) {
        world.inject(&action);
    }
    let has_new_leader = |world: &Arc<World>| {
        current_leader(world).is_some_and(|new_leader| new_leader != old_leader)
    };
    world.run_until(world.executor.now() + 15 * timeout_ns, has_new_leader);
    // Keep running, because some symptoms, such as an unresponsive member, are recorded only after
    // the leader change.
    world.run_until(world.executor.now() + 2 * timeout_ns, |_| false);
    let expected_no_leader = (fault == Fault::KillOthers).then_some(Cause::NoQuorum);
    let reported_no_leader =
        explain_no_leader(&collect_records(world)).map(|diagnosis| diagnosis.code);
    world.heal();
    world.run_until(world.executor.now() + 3 * timeout_ns, |_| false);
    // Take the first leader change since the fault, with 500 ms of tolerance for clock errors.
    let reported = explain(&collect_records(world))
        .into_iter()
        .find(|diagnosis| diagnosis.at + 500 >= fault_at_ms);
    Ok((reported, [expected_no_leader, reported_no_leader]))
}

fn fault_actions(fault: Fault, leader: usize, world: &World, rng: &mut SimRng) -> Vec<Action> {
    let timeout_us = world.max_election_timeout().as_micros() as u64;
    let others: Vec<usize> = (0..world.nodes.len()).filter(|node| *node != leader).collect();
    let target = others[rng.index(others.len())];
    match fault {
        Fault::FailDisk if rng.chance(500) => {
            let loses_unsynced_data = false;
            vec![Action::FailSync(leader, loses_unsynced_data)]
        }
        Fault::FailDisk => vec![Action::FailWrite(leader)],
        Fault::FailMachine => {
            let panics = rng.chance(500);
            vec![Action::FailStateMachine(leader, panics)]
        }
        Fault::FillDisk => vec![Action::LimitFreeSpace(leader, rng.choose(&[0, 1_000]))],
        Fault::HangDisk => vec![Action::StallDisk(leader, 20 * timeout_us)],
        Fault::ClockJump => {
            vec![Action::ClockJump(leader, rng.within(timeout_us, 60 * timeout_us))]
        }
        Fault::Pause => vec![Action::Pause(leader, rng.within(timeout_us, 8 * timeout_us))],
        Fault::Transfer => vec![Action::Transfer(target)],
        Fault::HigherPriority => vec![Action::Boot(0)],
        Fault::Stop => vec![Action::Stop(leader)],
        Fault::Remove => {
            let (voters, learners) = (others, Vec::new());
            vec![Action::Members(voters, learners)]
        }
        Fault::Kill => vec![Action::Crash(leader, CrashMode::Kill)],
        Fault::PowerOff => vec![Action::Crash(leader, CrashMode::Power)],
        Fault::BlockInbound => others.iter().map(|other| Action::Cut(*other, leader)).collect(),
        Fault::BlockOutbound => others.iter().map(|other| Action::Cut(leader, *other)).collect(),
        Fault::Isolate => vec![Action::Isolate(leader)],
        Fault::KillOthers => {
            let kill_count = others.len() / 2 + 1;
            others
                .iter()
                .rev()
                .take(kill_count)
                .map(|node| Action::Crash(*node, CrashMode::Kill))
                .collect()
        }
    }
}

fn current_leader(world: &Arc<World>) -> Option<usize> {
    let leaders = (0..world.nodes.len()).filter_map(|node| {
        let status = world.groups[0].node(node)?.status();
        (status.role == jraft_core::status::Role::Leader).then_some((status.term, node))
    });
    leaders.max().map(|(_, node)| node)
}

/// Returns the simulator's global time in milliseconds. `collect_records` converts each timestamp
/// from the recording node's clock to this time.
fn global_time_ms(world: &World) -> u64 {
    world.executor.now() / 1_000_000 + EPOCH_MS
}

/// The global time at the start of a run, as Unix time in milliseconds (September 2001).
const EPOCH_MS: u64 = 1_000_000_000_000;

/// Collects the flight recorder records of all running members.
fn collect_records(world: &World) -> Vec<Record> {
    let global_ms = global_time_ms(world);
    let mut records = Vec::new();
    for node in 0..world.nodes.len() {
        let Some(handle) = world.groups[0].node(node) else { continue };
        let node_clock_ms =
            world.executor.with_clock(Some(node), |clock, now| clock.wall_time(now)) / 1_000_000;
        // A real tool can only estimate the clock offset, so add up to 20 ms of error. The 5 is an
        // arbitrary key that makes this random value independent of others.
        let offset_error = KeyedRng::new(world.executor.seed, 5).with(node as u64).within(0, 20);
        records.extend(handle.recorder().into_iter().map(|mut record| {
            record.at = (record.at + global_ms + offset_error).saturating_sub(node_clock_ms);
            record
        }));
    }
    records
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs one seed per fault. The `causes` subcommand of the `sim` binary runs many more.
    #[test]
    #[ignore = "slow in a debug build"]
    fn diagnoses_each_fault() {
        for seed in 0..FAULTS.len() as u64 {
            let result = run_seed(seed).unwrap();
            assert!(!result.is_misdiagnosed(), "seed {seed}: {result:#?}");
        }
    }
}
