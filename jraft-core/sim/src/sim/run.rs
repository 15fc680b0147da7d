//! A run of a plan, in up to three phases: the faults of the plan; a healthy majority (`partial.rs`); no faults. At the end logs and
//! states must be equal, and one order of all operations must explain every answer. `tests/sim/SIMULATOR.md` tells more.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::sim;
use jraft_core::status::Role;
use jraft_core::storage::LogIndex;

use super::client;
use super::faults::FaultCount;
use super::guest::{Guests, Program};
use super::history::OperationCounts;
use super::hub::running;
use super::members;
use super::panics;
use super::partial;
use super::plan::Plan;
use super::reach::Reach;
use super::requests::Requests;
use super::survivors;
use super::timeline::Timeline;
use super::trace::Trace;
use super::transfers;
use super::world::World;
use crate::checks::coverage::Coverage;
use crate::checks::disk_log::DiskLog;
use crate::checks::progress::settled;

/// So many nanoseconds clients of an application work on when the faults are over.
const GUESTS_GO_ON: u64 = 500_000_000;

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The violation, if there was one.
    pub broken: Option<String>,
    /// A hash of all events. The same plan gives the same digest, on any machine.
    pub digest: u64,
    /// Simulated nanoseconds.
    pub time: u64,
    /// Messages sent.
    pub messages: u64,
    /// Polls.
    pub polls: u64,
    /// Operations of clients, by outcome.
    pub operations: OperationCounts,
    /// How often each kind of fault happened.
    pub faults: FaultCount,
    /// How often dangerous situations were reached.
    pub coverage: Coverage,
    /// How often each `sim_point!` was passed.
    pub points: BTreeMap<&'static str, u64>,
    /// What the state machine of an application has done.
    pub reach: Reach,
    /// The events, for a person to read.
    pub timeline: Timeline,
}

/// Runs a plan.
///
/// # Errors
/// The plan cannot be run: for example, it names an option that does not exist.
pub fn run(plan: &Plan, with_timeline: bool) -> Result<Report, String> {
    run_traced(plan, with_timeline, &Trace::off())
}

/// The same, and writes a trace. [`Trace::finish`] tells whether it is whole.
///
/// # Errors
/// As [`run`].
pub fn run_traced(plan: &Plan, with_timeline: bool, trace: &Trace) -> Result<Report, String> {
    play(World::new(plan, with_timeline, trace.clone())?, plan)
}

/// The same with the state machine of an application.
///
/// # Errors
/// As [`run`].
pub fn run_guests(
    plan: &Plan,
    with_timeline: bool,
    program: &Arc<Program>,
) -> Result<Report, String> {
    let world = World::new(plan, with_timeline, Trace::off())?;
    world.watch.guests.get_or_init(|| Guests::new(program));
    play(world, plan)
}

fn play(world: Arc<World>, plan: &Plan) -> Result<Report, String> {
    let _guard = Hooks::set(&world);
    if plan.kills_only() {
        world.watch.judge.lock().facts.only_kills();
    }
    hurt(&world, plan);
    if plan.changes_members() && world.hub.broken().is_none() {
        members::gather(&world);
    }
    if plan.partial && world.hub.broken().is_none() {
        partial::hold_out(&world, plan.load);
    }
    if world.hub.broken().is_none() {
        heal(&world);
    }
    Hooks::hear(&world);
    let report = report(&world);
    world.watch.trace.ends(report.time, report.broken.clone());
    world.end();
    Ok(report)
}

fn report(world: &World) -> Report {
    if let Some(broken) = world.hub.broken() {
        world.watch.timeline.note(world.hub.now(), None, || broken);
    }
    let traffic = world.net.links.lock().traffic;
    let mut faults = world.faults.lock().clone();
    let counts = [
        ("message lost", traffic.lost),
        ("message cut", traffic.cut),
        ("message twice", traffic.twice),
        ("message late", traffic.late),
    ];
    for (kind, count) in counts {
        *faults.0.entry(kind).or_default() += count;
    }
    world.nodes.iter().for_each(|node| faults.add(&node.armed.lock().happened));
    let operations = world.history.counts();
    let mut coverage = world.watch.judge.lock().scout.coverage.clone();
    let closures = world.history.closures();
    coverage.committed += operations.answered;
    coverage.unknown += closures.unknown;
    coverage.refused += closures.refused;
    Report {
        broken: world.hub.broken(),
        digest: world.hub.digest(),
        time: world.hub.now(),
        messages: traffic.sent,
        polls: world.hub.polls(),
        operations,
        faults,
        coverage,
        points: world.passed.lock().clone(),
        reach: world.watch.guests.get().map(Guests::reach).unwrap_or_default(),
        timeline: world.watch.timeline.clone(),
    }
}

/// Sets the hooks of this thread for planted bugs, points and strict locks. Dropping it removes them.
pub(super) struct Hooks;

impl Hooks {
    /// Reports a panic of the code under test as a violation.
    pub(super) fn hear(world: &World) {
        if let Some(panic) = panics::take() {
            world.hub.fail(format!("a panic: {panic}"));
        }
    }

    pub(super) fn set(world: &Arc<World>) -> Self {
        panics::listen();
        panics::take();
        let world = Arc::downgrade(world);
        sim::set_point_hook(Some(Rc::new(move |name| {
            let Some((world, life)) = world.upgrade().zip(running()) else { return };
            world.pass(life, name);
        })));
        sim::set_strict(true);
        Self
    }
}

impl Drop for Hooks {
    fn drop(&mut self) {
        sim::set_point_hook(None);
        sim::set_strict(false);
    }
}

/// The first phase: the faults of the plan, while clients work.
fn hurt(world: &Arc<World>, plan: &Plan) {
    for event in &plan.events {
        let (weak, action) = (Arc::downgrade(world), event.action.clone());
        world.hub.after(event.at * 1000, move || {
            if let Some(world) = weak.upgrade() {
                world.act(&action);
            }
        });
    }
    (0..plan.nodes).for_each(|node| world.boot(node));
    client::start(&world.watch, &world.history, plan.load);
    let end = plan.hurt * 1_000_000;
    world.run_until(end, |_| false);
    world.history.calm_down();
}

/// The last phase: all faults end. Clients work on, then stop, and the group must come to rest.
fn heal(world: &Arc<World>) {
    world.heal();
    // Clients must get answers now: `checks/progress.rs` judges that. Most bugs of an application have shown before.
    let has_guests = world.watch.guests.get().is_some();
    let whole = world.patience() + 2_000_000_000;
    let goes_on = if has_guests { GUESTS_GO_ON } else { whole };
    world.run_until(world.hub.now() + goes_on, |world| keep_up(world, is_halted(world)));
    world.history.stop();
    // Where the faults have just ended, a member may still wait for a message that was lost.
    if let Some(requests) = world.watch.requests.as_ref().filter(|_| !has_guests) {
        requests.all_is_well(world.hub.now());
    }
    if is_halted(world) {
        // No majority has an undamaged disk. The group has stopped, as it must.
        return check_history(world);
    }
    // A message that was lost before is sent again after seconds.
    if !comes_to_rest(world, 2 * world.patience() + whole - goes_on) {
        let state = describe(world);
        return world.hub.fail(format!(
            "I-27: all faults have ended, but the nodes do not agree on a leader and a state: {state}"
        ));
    }
    if !has_guests {
        transfers::hand_over(world);
    }
    conclude(world);
}

/// Checks a group at rest, and shuts it down.
pub(super) fn conclude(world: &Arc<World>) {
    let settled = settled(&world.watch.judge.lock().facts);
    if let Err(wrong) = settled.and_then(|()| same_state(world)) {
        return world.hub.fail(wrong);
    }
    check_history(world);
    // The meters of a node use its own clock: the same plan must give the same numbers.
    for node in (0..world.nodes.len()).filter_map(|node| world.watch.node(node)) {
        let report = node.report();
        if let Some(differ) = &report.states_differ {
            return world.hub.fail(format!("I-5: {} says: {differ}", report.node));
        }
        format!("{report:?}").bytes().for_each(|byte| world.hub.note(byte.into()));
    }
    // A forgotten closure must be found now: the shutdown would run it.
    let alive = |life| world.hub.is_alive(life);
    if let Some(number) = world.history.never_closed(alive) {
        world.hub.fail(format!("I-29: the closure of operation {number} does not run"));
    }
    survivors::go_on(world);
    end(world);
}

/// Starts the nodes that were still shutting down when the faults ended.
pub(super) fn keep_up(world: &Arc<World>, answer: bool) -> bool {
    up(world).for_each(|node| world.boot(node));
    answer
}

/// Runs until the group is at rest. It may take as long as it wants, but must apply an entry in each `patience`.
pub(super) fn comes_to_rest(world: &Arc<World>, patience: u64) -> bool {
    let applied = |world: &World| {
        let nodes = (0..world.nodes.len()).filter_map(|node| world.watch.node(node));
        nodes.map(|node| node.status().applied.0).sum::<u64>()
    };
    loop {
        let before = applied(world);
        let until = world.hub.now() + patience;
        // A majority is enough to commit and apply, so the last disk may be a little late.
        let rests = |world: &World| {
            let clients = world.history.is_finished() && !has_open_requests(world);
            clients && is_even(world) && same_state(world).is_ok()
        };
        let done = |world: &Arc<World>| keep_up(world, rests(world));
        if world.run_until(until, done) {
            return true;
        }
        if world.hub.broken().is_some() || applied(world) <= before {
            return false;
        }
    }
}

/// Whether members of a routed group have not answered yet.
fn has_open_requests(world: &World) -> bool {
    let is_open = |requests: &Requests| requests.open(|life| world.hub.is_alive(life)).is_some();
    world.watch.requests.as_ref().is_some_and(is_open)
}

/// Whether the voters with undamaged disks are too few: no majority, or not all of them while there is no group yet.
fn is_halted(world: &World) -> bool {
    let voters = world.voters();
    let is_founded = world.watch.judge.lock().facts.truth(LogIndex(1)).is_some();
    let needed = if is_founded { voters / 2 + 1 } else { voters };
    up(world).filter(|&node| node < voters).count() < needed
}

/// Runs until `done`. If that takes longer than `patience`, it is a violation.
pub(super) fn is_up_to(
    world: &Arc<World>,
    patience: u64,
    done: impl FnMut(&Arc<World>) -> bool,
    wrong: impl FnOnce() -> String,
) -> bool {
    let is_done = world.run_until(world.hub.now() + patience, done);
    if !is_done && world.hub.broken().is_none() {
        world.hub.fail(format!("{}: {}", wrong(), describe(world)));
    }
    is_done
}

fn check_history(world: &World) {
    if let Err(wrong) = world.history.check(world.watch.requests.as_ref()) {
        world.hub.fail(wrong);
    }
}

fn up(world: &World) -> impl Iterator<Item = usize> + '_ {
    (0..world.nodes.len()).filter(|&node| !world.is_refused(node))
}

/// Whether there is one leader, and all nodes have committed and applied the same log.
pub(super) fn is_even(world: &World) -> bool {
    let mut leaders = 0;
    let mut last = None;
    for node in up(world) {
        let Some(handle) = world.watch.node(node) else { return false };
        let status = handle.status();
        leaders += u32::from(status.role == Role::Leader);
        let all = status.committed == status.last_log.index && status.applied == status.committed;
        // The leader will tell the time.
        let all = all && !world.nodes[node].table.lock().bell.is_set();
        if !all || *last.get_or_insert(status.last_log) != status.last_log {
            return false;
        }
    }
    leaders == 1 && last.is_some_and(|last| last.index > LogIndex::ZERO)
}

pub(super) fn describe(world: &World) -> String {
    let one = |node: usize| match world.watch.node(node) {
        None => format!("node {node} is down"),
        Some(handle) => {
            let status = handle.status();
            format!(
                "node {node} is {} of term {}, last entry {}, committed {}, applied {}",
                status.role, status.term, status.last_log.index, status.committed, status.applied
            )
        }
    };
    let mut text = (0..world.nodes.len()).map(one).collect::<Vec<_>>().join("; ");
    if !world.history.is_finished() {
        text.push_str("; clients still wait");
    }
    if has_open_requests(world) {
        text.push_str("; members still try to find out about requests");
    }
    if world.nodes.iter().any(|node| node.table.lock().bell.is_set()) {
        text.push_str("; a state machine waits for its time");
    }
    if let Err(differs) = same_state(world) {
        text.push_str("; ");
        text.push_str(&differs);
    }
    text
}

/// Equal state machines, equal logs on the disks (I-27).
fn same_state(world: &World) -> Result<(), String> {
    let mut first = None;
    for node in up(world) {
        let table = world.nodes[node].table.lock().clone();
        let mut record = world.nodes[node].record.lock();
        let answerable = world.watch.judge.lock().facts.is_answerable();
        let log = if answerable {
            let log = record.durable_log();
            DiskLog::new(log.first, log.marks.to_vec())
        } else {
            record.written()
        };
        drop(record);
        match &first {
            None => first = Some((node, table, log)),
            Some((other, state, entries)) => {
                if *state != table {
                    return Err(format!("I-27: {other} and {node} are in different states"));
                }
                if let Some(index) = entries.part().differs_at(log.part()) {
                    let (a, b) = (entries.part().get(index), log.part().get(index));
                    return Err(format!(
                        "I-27: the logs of {other} and {node} differ on disk: {a:?}, {b:?}"
                    ));
                }
            }
        }
    }
    Ok(())
}

/// Shuts all nodes down. All closures must have run then (I-29).
fn end(world: &Arc<World>) {
    (0..world.nodes.len()).for_each(|node| world.stop(node));
    let until = world.hub.now() + Duration::from_secs(30).as_nanos() as u64;
    let gone =
        |world: &Arc<World>| (0..world.nodes.len()).all(|node| world.hub.life(node).is_none());
    world.run_until(until, gone);
    if world.hub.broken().is_none() && !gone(world) {
        world.hub.fail("a node does not shut down");
    }
    let crashed = world.crashed.lock().clone();
    if let Some(number) = world.history.never_closed(|life| !crashed.contains(&life)) {
        world.hub.fail(format!("I-29: the closure of operation {number} never ran"));
    }
}
