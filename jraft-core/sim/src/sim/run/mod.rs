//! Executes a plan in up to three phases. The first injects the plan's faults. In the second, which
//! is optional, a quorum of the nodes is healthy while the others stay faulty. In the third, all
//! faults end. Afterwards, all nodes must have the same log and state, and the client history must
//! be linearizable. See `tests/sim/SIMULATOR.md`.

mod groups;
mod health;
pub(crate) mod healthy_quorum;
pub(crate) mod quorum_loss;
mod restores;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::status::Role;
use jraft_core::{LogIndex, sim};

use super::app::checker::{AppChecker, AppSpec};
use super::app::stats::AppStats;
use super::executor::{current_process, panics};
use super::fault::armed::FaultCounts;
use super::fault::{corruption, membership, transfer};
use super::observer::columns::LineKind;
use super::observer::timeline::Timeline;
use super::plan::Plan;
use super::workload::history::OperationCounts;
use super::workload::requests::RequestTracker;
use super::workload::{client, id_abuse, pipeline, remote};
use super::world::{GROUP, World};
use crate::checks::coverage::Coverage;
use crate::checks::disk_log::DiskLog;
use crate::checks::progress::check_converged;

/// How long clients keep running after the faults end, in a run that tests a user's application
/// (see [`run_app`]).
const APP_RECOVERY_NANOS: u64 = 500_000_000;
const NANOS_PER_MICRO: u64 = 1000;

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The violation, if there was one.
    pub violation: Option<String>,
    /// A hash of all events. Running the same plan gives the same digest on any machine.
    pub digest: u64,
    /// The simulated duration in nanoseconds.
    pub time: u64,
    /// Messages sent.
    pub messages: u64,
    /// Task polls.
    pub polls: u64,
    /// Client operations by outcome.
    pub operations: OperationCounts,
    /// Injected faults by kind.
    pub faults: FaultCounts,
    /// How often each rare protocol state was reached.
    pub coverage: Coverage,
    /// How often each crash point was reached. A crash point is a named place in the code at which
    /// the simulator can crash a node.
    pub crash_point_hits: BTreeMap<&'static str, u64>,
    /// Statistics of the application under test.
    pub stats: AppStats,
    /// The human-readable events.
    pub timeline: Timeline,
}

/// Runs a plan. A violation is returned in the report.
///
/// # Errors
/// Returns an error if the plan is invalid, for example because it sets an unknown option.
pub fn run(plan: &Plan, with_timeline: bool) -> Result<Report, String> {
    run_phases(World::new(plan, with_timeline)?, plan)
}

/// Runs a plan with an application under test.
///
/// # Errors
/// Returns an error if the plan is invalid, for example because it sets an unknown option.
pub fn run_app(plan: &Plan, with_timeline: bool, spec: &Arc<AppSpec>) -> Result<Report, String> {
    if plan.on_disk != spec.is_on_disk {
        return Err("the line `on-disk` belongs in the plans of `Sim::on_disk` only".to_owned());
    }
    let app_checker = AppChecker::new(spec)?;
    let world = World::new(plan, with_timeline)?;
    world.observer.app_checker.get_or_init(|| app_checker);
    run_phases(world, plan)
}

fn run_phases(world: Arc<World>, plan: &Plan) -> Result<Report, String> {
    let _guard = HookGuard::install(&world);
    let operations = if plan.groups > 0 {
        groups::run(&world)
    } else {
        run_single_group(&world, plan);
        world.history.counts()
    };
    HookGuard::report_panic(&world);
    let report = report(&world, operations);

    world.tear_down();
    Ok(report)
}

fn run_single_group(world: &Arc<World>, plan: &Plan) {
    if plan.crashes_keep_unsynced_data() {
        world.observer.checker.lock().facts.assume_no_power_loss();
    }
    fault_phase(world, plan);
    if plan.changes_members() && world.executor.violation().is_none() {
        // Make all nodes members again. This also tests restoring a node from a stale backup.
        membership::restore_membership(world);
    }
    if world.executor.violation().is_none() {
        corruption::await_repair(world);
    }
    if plan.healthy_quorum && world.executor.violation().is_none() {
        healthy_quorum::run(world, plan.load);
    }
    if world.executor.violation().is_none() {
        recovery_phase(world);
    }
}

fn report(world: &World, operations: OperationCounts) -> Report {
    if let Some(violation) = world.executor.violation() {
        world.observer.timeline.record_event(
            world.executor.now(),
            None,
            LineKind::Violation,
            || violation,
        );
    }
    let stats = world.net.links.lock().stats;
    let mut faults = world.fault_counts.lock().clone();
    let counts = [
        ("message lost", stats.lost),
        ("message on cut link", stats.cut),
        ("message duplicated", stats.duplicate),
        ("message delayed", stats.late),
    ];
    for (kind, count) in counts {
        *faults.0.entry(kind).or_default() += count;
    }
    world.nodes.iter().for_each(|node| faults.add(&node.armed_faults.lock().injected));
    let mut coverage = world.observer.checker.lock().coverage_tracker.coverage.clone();
    let callback_outcomes = world.history.callback_outcomes();
    world.observer.request_tracker.iter().for_each(|requests| coverage.add(&requests.coverage()));
    coverage.committed += operations.succeeded;
    coverage.unknown += callback_outcomes.unknown;
    coverage.rejected += callback_outcomes.rejected;
    Report {
        violation: world.executor.violation(),
        digest: world.executor.digest(),
        time: world.executor.now(),
        messages: stats.sent,
        polls: world.executor.polls(),
        operations,
        faults,
        coverage,
        crash_point_hits: world.crash_point_hits.lock().clone(),
        stats: world.observer.app_checker.get().map(AppChecker::stats).unwrap_or_default(),
        timeline: world.observer.timeline.clone(),
    }
}

/// While this guard exists, crash points on this thread call into the simulator, and blocking on a
/// lock panics. Blocking would deadlock, because the simulation is single-threaded.
pub struct HookGuard;

impl HookGuard {
    /// Reports a panic of the code under test as a violation.
    pub fn report_panic(world: &World) {
        if let Some(panic) = panics::take() {
            world.executor.fail(format!("panic: {panic}"));
        }
    }

    pub fn install(world: &Arc<World>) -> Self {
        panics::install_hook();
        panics::take();
        let world = Arc::downgrade(world);
        sim::set_point_hook(Some(Rc::new(move |name| {
            let Some((world, pid)) = world.upgrade().zip(current_process()) else { return };
            world.on_crash_point_reached(pid, name);
        })));
        // In strict mode, blocking on a lock panics.
        sim::set_strict(true);
        Self
    }
}

impl Drop for HookGuard {
    fn drop(&mut self) {
        sim::set_point_hook(None);
        sim::set_strict(false);
    }
}

/// Runs the first phase: the actions of the plan, under client load.
fn fault_phase(world: &Arc<World>, plan: &Plan) {
    // A later event would run during the next phase, and disturb the faults that it sets up.
    for event in plan.events.iter().filter(|event| event.at < plan.fault_ms * 1000) {
        let (weak_world, action) = (Arc::downgrade(world), event.action.clone());
        world.executor.schedule_after(event.at * NANOS_PER_MICRO, move || {
            if let Some(world) = weak_world.upgrade() {
                world.inject(&action);
            }
        });
    }
    (0..plan.nodes).for_each(|node| world.ensure_running(node));
    client::start(&world.observer, &world.history, plan.load);
    if plan.id_abuse {
        id_abuse::start(&world.observer, plan);
    }
    if plan.pipelining {
        pipeline::start(&world.observer, &world.history, plan);
    }
    let addresses: Vec<_> = world.peers().iter().map(|peer| peer.endpoint().to_string()).collect();
    remote::start(&world.observer, &world.history, &world.net, plan, (GROUP, &addresses.join(",")));
    let end = plan.fault_ms * 1_000_000;
    world.run_until(end, |_| false);
    world.history.throttle_clients();
}

/// Runs the last phase: all faults end, clients continue and then stop, and the group must
/// converge.
fn recovery_phase(world: &Arc<World>) {
    world.heal();
    // During this phase, `checks/progress.rs` checks that client requests succeed. A run that tests
    // an application shortens the phase, since most application bugs appear during the faults.
    let has_app = world.observer.app_checker.get().is_some();
    let full_phase_nanos = world.election_and_commit_limit_nanos() + 2_000_000_000;
    let client_run_nanos = if has_app { APP_RECOVERY_NANOS } else { full_phase_nanos };
    world.run_until(world.executor.now() + client_run_nanos, |world| {
        let should_stop = has_lost_quorum(world);
        restart_down_nodes(world);
        should_stop
    });
    world.history.stop_clients();
    // Once the group is marked healthy, the checks no longer allow a new request to end with an
    // unknown outcome. A run that tests an application is not marked, because its recovery phase is
    // so short that a member may still be waiting for a message that was lost during the faults.
    if let Some(requests) = world.observer.request_tracker.as_ref().filter(|_| !has_app) {
        requests.mark_healthy(world.executor.now());
    }
    if has_lost_quorum(world) {
        // Too few voters have intact disks, so the group cannot converge. Check only the history.
        return check_history(world);
    }
    // Allow extra time, because a lost message may be retried only after several seconds.
    if !await_convergence(
        world,
        2 * world.election_and_commit_limit_nanos() + full_phase_nanos - client_run_nanos,
    ) {
        let state = describe_world(world);
        return world
            .executor
            .fail(format!("progress: the nodes did not converge after all faults ended: {state}"));
    }
    if world.plan().rolling_restart {
        health::check_all_healthy(world);
        await_convergence(world, world.election_and_commit_limit_nanos());
    }
    if !has_app {
        // The converged group must also be able to transfer leadership.
        transfer::check_transfer(world);
    }
    run_final_checks(world);
}

/// Runs the final checks on a converged group, and shuts it down.
pub fn run_final_checks(world: &Arc<World>) {
    let convergence = check_converged(&world.observer.checker.lock().facts);
    if let Err(error) = convergence.and_then(|()| check_same_state(world)) {
        return world.executor.fail(error);
    }
    check_history(world);
    // Add each node's report to the digest. Metrics use the simulated clock, so they must be as
    // deterministic as the rest of the run.
    for node in (0..world.nodes.len()).filter_map(|node| world.observer.node(node)) {
        let report = node.report();
        if let Some(divergence) = &report.state_divergence {
            return world
                .executor
                .fail(format!("state_machine_safety: {} reports: {divergence}", report.status.id));
        }
        format!("{report:?}").bytes().for_each(|byte| world.executor.add_to_digest(byte.into()));
    }
    // Check that no proposal still waits for its completion callback. This must precede the
    // shutdown, which would run such a callback and hide the leak.
    let is_alive = |pid| world.executor.is_alive(pid);
    if let Some(operation) = world.history.first_with_pending_callback(is_alive) {
        world.executor.fail(format!(
            "task_completion: the callback of operation {operation} is still pending"
        ));
    }
    // If the plan asks for it, kill a majority and test recovery with a forced configuration.
    quorum_loss::run(world);
    shut_down_all(world);
    restores::run(world);
}

/// Starts every node that is down, unless its disk is corrupt. Call this function repeatedly while
/// waiting for the group to recover, because a node that was still shutting down when the faults
/// ended can only be started later.
pub(crate) fn restart_down_nodes(world: &Arc<World>) {
    nodes_with_intact_disks(world).for_each(|node| world.ensure_running(node));
}

/// Runs until the group has converged. Returns `false` after a violation, or if `timeout`
/// nanoseconds elapse without any node applying an entry.
pub fn await_convergence(world: &Arc<World>, timeout: u64) -> bool {
    let applied_sum = |world: &World| {
        let nodes = (0..world.nodes.len()).filter_map(|node| world.observer.node(node));
        nodes.map(|node| node.status().applied.0).sum::<u64>()
    };
    loop {
        let applied_before = applied_sum(world);
        let deadline = world.executor.now() + timeout;
        // A node can apply committed entries before it has persisted them itself. Therefore, also
        // wait until the logs on disk are equal.
        let is_idle = |world: &World| {
            let are_clients_done =
                world.history.all_clients_finished() && !has_requests_in_flight(world);
            are_clients_done && is_converged(world) && check_same_state(world).is_ok()
        };
        let is_done = |world: &Arc<World>| {
            let was_idle = is_idle(world);
            restart_down_nodes(world);
            was_idle
        };
        if world.run_until(deadline, is_done) {
            return true;
        }
        if world.executor.violation().is_some() || applied_sum(world) <= applied_before {
            return false;
        }
    }
}

/// Returns whether a running member has a client request in flight. Requests are tracked only if
/// members forward proposals to the leader.
fn has_requests_in_flight(world: &World) -> bool {
    let has_request_in_flight = |requests: &RequestTracker| {
        requests.first_in_flight(|pid| world.executor.is_alive(pid)).is_some()
    };
    world.observer.request_tracker.as_ref().is_some_and(has_request_in_flight)
}

/// Returns whether too few voters have intact disks. Progress requires a quorum, and bootstrap
/// requires all voters.
fn has_lost_quorum(world: &World) -> bool {
    let voters = world.voter_count();
    let is_bootstrapped = world.observer.checker.lock().facts.committed_at(LogIndex(1)).is_some();
    let required = if is_bootstrapped { voters / 2 + 1 } else { voters };
    // The voters have the lowest node numbers.
    nodes_with_intact_disks(world).filter(|&node| node < voters).count() < required
}

/// Runs until `condition` returns `true`. After `timeout` nanoseconds, reports `error` as a
/// violation and returns `false`.
pub(crate) fn await_or_fail(
    world: &Arc<World>,
    timeout: u64,
    condition: impl FnMut(&Arc<World>) -> bool,
    error: impl FnOnce() -> String,
) -> bool {
    let is_done = world.run_until(world.executor.now() + timeout, condition);
    if !is_done && world.executor.violation().is_none() {
        world.executor.fail(format!("{}: {}", error(), describe_world(world)));
    }
    is_done
}

fn check_history(world: &World) {
    if let Err(error) = world.history.check(world.observer.request_tracker.as_ref()) {
        world.executor.fail(error);
    }
}

/// Returns all nodes except those that failed to start because their disk is corrupt.
fn nodes_with_intact_disks(world: &World) -> impl Iterator<Item = usize> + '_ {
    (0..world.nodes.len()).filter(|&node| !world.failed_to_start(node))
}

/// Returns whether there is one leader, and all nodes have committed and applied the same log.
pub fn is_converged(world: &World) -> bool {
    let mut leaders = 0;
    let mut last_log_id = None;
    for node in nodes_with_intact_disks(world) {
        let Some(handle) = world.observer.node(node) else { return false };
        let status = handle.status();
        leaders += u32::from(status.role == Role::Leader);
        let is_caught_up =
            status.committed == status.last_log.index && status.applied == status.committed;
        // If the state machine has scheduled a wakeup (`alarm`), the leader will append one more
        // entry to trigger it, so the log is not final yet.
        let is_caught_up = is_caught_up && !world.nodes[node].machine_state.lock().alarm.is_set();
        if !is_caught_up || *last_log_id.get_or_insert(status.last_log) != status.last_log {
            return false;
        }
    }
    leaders == 1 && last_log_id.is_some_and(|last_log_id| last_log_id.index > LogIndex::ZERO)
}

/// Describes the state of all nodes and clients, for a violation message.
pub fn describe_world(world: &World) -> String {
    let describe_node = |node: usize| match world.observer.node(node) {
        None => format!("node {node} is down"),
        Some(handle) => {
            let status = handle.status();
            format!(
                "node {node} is {} of term {}, last entry {}, committed {}, applied {}",
                status.role, status.term, status.last_log.index, status.committed, status.applied
            )
        }
    };
    let mut text = (0..world.nodes.len()).map(describe_node).collect::<Vec<_>>().join("; ");
    if !world.history.all_clients_finished() {
        text.push_str("; clients are still waiting");
    }
    if has_requests_in_flight(world) {
        text.push_str("; forwarded requests are in flight");
    }
    if world.nodes.iter().any(|node| node.machine_state.lock().alarm.is_set()) {
        text.push_str("; a state machine has a pending wakeup");
    }
    if let Err(difference) = check_same_state(world) {
        text.push_str("; ");
        text.push_str(&difference);
    }
    text
}

/// Checks that all nodes have the same state and the same log on disk (`progress`).
fn check_same_state(world: &World) -> Result<(), String> {
    let mut first = None;
    for node in nodes_with_intact_disks(world) {
        let machine_state = world.nodes[node].machine_state.lock().clone();
        let mut durability = world.nodes[node].durability.lock();
        let is_durability_guaranteed = world.observer.checker.lock().facts.guarantees_durability();
        let log = if is_durability_guaranteed {
            let log = durability.durable_log();
            DiskLog::new(log.first, log.fingerprints.to_vec())
        } else {
            durability.written_log()
        };
        drop(durability);
        match &first {
            None => first = Some((node, machine_state, log)),
            Some((other, state, entries)) => {
                if *state != machine_state {
                    return Err(format!(
                        "progress: nodes {other} and {node} have different states"
                    ));
                }
                if let Some(index) = entries.as_slice().first_differing_index(log.as_slice()) {
                    let (a, b) = (entries.as_slice().get(index), log.as_slice().get(index));
                    return Err(format!(
                        "progress: the logs of {other} and {node} differ on disk: {a:?}, {b:?}"
                    ));
                }
            }
        }
    }
    Ok(())
}

/// Shuts all nodes down, and checks that the completion callback of every accepted proposal has run
/// (`task_completion`).
fn shut_down_all(world: &Arc<World>) {
    (0..world.nodes.len()).for_each(|node| world.stop(node));
    let deadline = world.executor.now() + Duration::from_secs(30).as_nanos() as u64;
    let all_down =
        |world: &Arc<World>| (0..world.nodes.len()).all(|node| world.executor.pid(node).is_none());
    world.run_until(deadline, all_down);
    if world.executor.violation().is_none() && !all_down(world) {
        world.executor.fail("a node did not shut down");
    }
    let crashed = world.crashed.lock().clone();
    if let Some(operation) =
        world.history.first_with_pending_callback(|pid| !crashed.contains(&pid))
    {
        world
            .executor
            .fail(format!("task_completion: the callback of operation {operation} never ran"));
    }
}
