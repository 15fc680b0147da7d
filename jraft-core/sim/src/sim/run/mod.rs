//! A run of a plan, in up to three phases: the faults of the plan; a healthy majority (`partial.rs`); no faults. At the end logs and
//! states must be equal, and one order of all operations must explain every answer. `tests/sim/SIMULATOR.md` tells more.

pub(crate) mod healthy_quorum;
pub(crate) mod quorum_loss;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::sim;
use jraft_core::status::Role;
use jraft_core::storage::LogIndex;

use super::app::checker::{AppChecker, AppSpec};
use super::app::stats::AppStats;
use super::executor::panics;
use super::executor::running;
use super::fault::armed::FaultCounts;
use super::fault::membership;
use super::fault::transfer;
use super::observer::timeline::Timeline;
use super::plan::Plan;
use super::trace::Trace;
use super::workload::client;
use super::workload::history::OperationCounts;
use super::workload::requests::Requests;
use super::world::World;
use crate::checks::coverage::Coverage;
use crate::checks::disk_log::DiskLog;
use crate::checks::progress::settled;

/// So many nanoseconds clients of an application work on when the faults are over.
const APP_RECOVERY_NANOS: u64 = 500_000_000;

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The violation, if there was one.
    pub violation: Option<String>,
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
    pub faults: FaultCounts,
    /// How often dangerous situations were reached.
    pub coverage: Coverage,
    /// How often each `sim_point!` was passed.
    pub points: BTreeMap<&'static str, u64>,
    /// What the state machine of an application has done.
    pub stats: AppStats,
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
    run_phases(World::new(plan, with_timeline, trace.clone())?, plan)
}

/// The same with the state machine of an application.
///
/// # Errors
/// As [`run`].
pub fn run_app(plan: &Plan, with_timeline: bool, spec: &Arc<AppSpec>) -> Result<Report, String> {
    let world = World::new(plan, with_timeline, Trace::off())?;
    world.observer.app_checker.get_or_init(|| AppChecker::new(spec));
    run_phases(world, plan)
}

fn run_phases(world: Arc<World>, plan: &Plan) -> Result<Report, String> {
    let _guard = Hooks::set(&world);
    if plan.kills_only() {
        world.observer.checker.lock().facts.only_kills();
    }
    fault_phase(&world, plan);
    if plan.changes_members() && world.executor.violation().is_none() {
        membership::restore_membership(&world);
    }
    if plan.healthy_quorum && world.executor.violation().is_none() {
        healthy_quorum::run(&world, plan.load);
    }
    if world.executor.violation().is_none() {
        heal(&world);
    }
    Hooks::report_panic(&world);
    let report = report(&world);
    world.observer.trace.write_footer(report.time, report.violation.clone());
    world.end();
    Ok(report)
}

fn report(world: &World) -> Report {
    if let Some(violation) = world.executor.violation() {
        world.observer.timeline.note(world.executor.now(), None, || violation);
    }
    let stats = world.net.links.lock().stats;
    let mut faults = world.faults.lock().clone();
    let counts = [
        ("message lost", stats.lost),
        ("message cut", stats.cut),
        ("message twice", stats.duplicate),
        ("message late", stats.late),
    ];
    for (kind, count) in counts {
        *faults.0.entry(kind).or_default() += count;
    }
    world.nodes.iter().for_each(|node| faults.add(&node.armed.lock().injected));
    let operations = world.history.counts();
    let mut coverage = world.observer.checker.lock().scout.coverage.clone();
    let closures = world.history.closures();
    coverage.committed += operations.answered;
    coverage.unknown += closures.unknown;
    coverage.refused += closures.refused;
    Report {
        violation: world.executor.violation(),
        digest: world.executor.digest(),
        time: world.executor.now(),
        messages: stats.sent,
        polls: world.executor.polls(),
        operations,
        faults,
        coverage,
        points: world.passed.lock().clone(),
        stats: world.observer.app_checker.get().map(AppChecker::stats).unwrap_or_default(),
        timeline: world.observer.timeline.clone(),
    }
}

/// Sets the hooks of this thread for planted bugs, points and strict locks. Dropping it removes them.
pub(crate) struct Hooks;

impl Hooks {
    /// Reports a panic of the code under test as a violation.
    pub(crate) fn report_panic(world: &World) {
        if let Some(panic) = panics::take() {
            world.executor.fail(format!("a panic: {panic}"));
        }
    }

    pub(crate) fn set(world: &Arc<World>) -> Self {
        panics::install_hook();
        panics::take();
        let world = Arc::downgrade(world);
        sim::set_point_hook(Some(Rc::new(move |name| {
            let Some((world, pid)) = world.upgrade().zip(running()) else { return };
            world.reach_point(pid, name);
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
fn fault_phase(world: &Arc<World>, plan: &Plan) {
    for event in &plan.events {
        let (weak, action) = (Arc::downgrade(world), event.action.clone());
        world.executor.after(event.at * 1000, move || {
            if let Some(world) = weak.upgrade() {
                world.inject(&action);
            }
        });
    }
    (0..plan.nodes).for_each(|node| world.boot(node));
    client::start(&world.observer, &world.history, plan.load);
    let end = plan.fault_ms * 1_000_000;
    world.run_until(end, |_| false);
    world.history.throttle();
}

/// The last phase: all faults end. Clients work on, then stop, and the group must come to rest.
fn heal(world: &Arc<World>) {
    world.heal();
    // Clients must get answers now: `checks/progress.rs` judges that. Most bugs of an application have shown before.
    let has_app = world.observer.app_checker.get().is_some();
    let total = world.election_bound() + 2_000_000_000;
    let client_time = if has_app { APP_RECOVERY_NANOS } else { total };
    world.run_until(world.executor.now() + client_time, |world| {
        restart_down_nodes(world, has_lost_quorum(world))
    });
    world.history.stop();
    // Where the faults have just ended, a member may still wait for a message that was lost.
    if let Some(requests) = world.observer.requests.as_ref().filter(|_| !has_app) {
        requests.mark_healthy(world.executor.now());
    }
    if has_lost_quorum(world) {
        // No majority has an undamaged disk. The group has stopped, as it must.
        return check_history(world);
    }
    // A message that was lost before is sent again after seconds.
    if !await_convergence(world, 2 * world.election_bound() + total - client_time) {
        let state = describe(world);
        return world.executor.fail(format!(
            "I-27: all faults have ended, but the nodes do not agree on a leader and a state: {state}"
        ));
    }
    if !has_app {
        transfer::check_transfer(world);
    }
    conclude(world);
}

/// Checks a group at rest, and shuts it down.
pub(crate) fn conclude(world: &Arc<World>) {
    let settled = settled(&world.observer.checker.lock().facts);
    if let Err(error) = settled.and_then(|()| check_same_state(world)) {
        return world.executor.fail(error);
    }
    check_history(world);
    // The meters of a node use its own clock: the same plan must give the same numbers.
    for node in (0..world.nodes.len()).filter_map(|node| world.observer.node(node)) {
        let report = node.report();
        if let Some(differ) = &report.states_differ {
            return world.executor.fail(format!("I-5: {} says: {differ}", report.node));
        }
        format!("{report:?}").bytes().for_each(|byte| world.executor.note(byte.into()));
    }
    // A forgotten closure must be found now: the shutdown would run it.
    let alive = |pid| world.executor.is_alive(pid);
    if let Some(number) = world.history.first_without_closure(alive) {
        world.executor.fail(format!("I-29: the closure of operation {number} does not run"));
    }
    quorum_loss::run(world);
    end(world);
}

/// Starts the nodes that were still shutting down when the faults ended.
pub(crate) fn restart_down_nodes(world: &Arc<World>, result: bool) -> bool {
    up(world).for_each(|node| world.boot(node));
    result
}

/// Runs until the group is at rest. It may take as long as it wants, but must apply an entry in each `patience`.
pub(crate) fn await_convergence(world: &Arc<World>, timeout: u64) -> bool {
    let applied = |world: &World| {
        let nodes = (0..world.nodes.len()).filter_map(|node| world.observer.node(node));
        nodes.map(|node| node.status().applied.0).sum::<u64>()
    };
    loop {
        let before = applied(world);
        let until = world.executor.now() + timeout;
        // A majority is enough to commit and apply, so the last disk may be a little late.
        let is_idle = |world: &World| {
            let clients = world.history.is_finished() && !has_open_requests(world);
            clients && is_converged(world) && check_same_state(world).is_ok()
        };
        let done = |world: &Arc<World>| restart_down_nodes(world, is_idle(world));
        if world.run_until(until, done) {
            return true;
        }
        if world.executor.violation().is_some() || applied(world) <= before {
            return false;
        }
    }
}

/// Whether members of a routed group have not answered yet.
fn has_open_requests(world: &World) -> bool {
    let is_open = |requests: &Requests| requests.open(|pid| world.executor.is_alive(pid)).is_some();
    world.observer.requests.as_ref().is_some_and(is_open)
}

/// Whether the voters with undamaged disks are too few: no majority, or not all of them while there is no group yet.
fn has_lost_quorum(world: &World) -> bool {
    let voters = world.voters();
    let is_bootstrapped = world.observer.checker.lock().facts.truth(LogIndex(1)).is_some();
    let needed = if is_bootstrapped { voters / 2 + 1 } else { voters };
    up(world).filter(|&node| node < voters).count() < needed
}

/// Runs until `done`. If that takes longer than `patience`, it is a violation.
pub(crate) fn await_or_fail(
    world: &Arc<World>,
    timeout: u64,
    done: impl FnMut(&Arc<World>) -> bool,
    error: impl FnOnce() -> String,
) -> bool {
    let is_done = world.run_until(world.executor.now() + timeout, done);
    if !is_done && world.executor.violation().is_none() {
        world.executor.fail(format!("{}: {}", error(), describe(world)));
    }
    is_done
}

fn check_history(world: &World) {
    if let Err(error) = world.history.check(world.observer.requests.as_ref()) {
        world.executor.fail(error);
    }
}

fn up(world: &World) -> impl Iterator<Item = usize> + '_ {
    (0..world.nodes.len()).filter(|&node| !world.failed_to_start(node))
}

/// Whether there is one leader, and all nodes have committed and applied the same log.
pub(crate) fn is_converged(world: &World) -> bool {
    let mut leaders = 0;
    let mut last = None;
    for node in up(world) {
        let Some(handle) = world.observer.node(node) else { return false };
        let status = handle.status();
        leaders += u32::from(status.role == Role::Leader);
        let all = status.committed == status.last_log.index && status.applied == status.committed;
        // The leader will tell the time.
        let all = all && !world.nodes[node].table.lock().alarm.is_set();
        if !all || *last.get_or_insert(status.last_log) != status.last_log {
            return false;
        }
    }
    leaders == 1 && last.is_some_and(|last| last.index > LogIndex::ZERO)
}

pub(crate) fn describe(world: &World) -> String {
    let one = |node: usize| match world.observer.node(node) {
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
    if world.nodes.iter().any(|node| node.table.lock().alarm.is_set()) {
        text.push_str("; a state machine waits for its time");
    }
    if let Err(differs) = check_same_state(world) {
        text.push_str("; ");
        text.push_str(&differs);
    }
    text
}

/// Equal state machines, equal logs on the disks (I-27).
fn check_same_state(world: &World) -> Result<(), String> {
    let mut first = None;
    for node in up(world) {
        let table = world.nodes[node].table.lock().clone();
        let mut record = world.nodes[node].record.lock();
        let answerable = world.observer.checker.lock().facts.is_answerable();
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
    let until = world.executor.now() + Duration::from_secs(30).as_nanos() as u64;
    let all_down =
        |world: &Arc<World>| (0..world.nodes.len()).all(|node| world.executor.pid(node).is_none());
    world.run_until(until, all_down);
    if world.executor.violation().is_none() && !all_down(world) {
        world.executor.fail("a node does not shut down");
    }
    let crashed = world.crashed.lock().clone();
    if let Some(number) = world.history.first_without_closure(|pid| !crashed.contains(&pid)) {
        world.executor.fail(format!("I-29: the closure of operation {number} never ran"));
    }
}
