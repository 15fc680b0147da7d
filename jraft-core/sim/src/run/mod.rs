//! Executes a plan in phases. The first injects the plan's faults. In the optional ones that
//! follow, the groups must heal under load, isolate a shortage, serve during a degradation, and
//! serve with only a quorum. In the last, all faults end. Afterwards, the members of each group
//! must have the same log and state, and its client history must be linearizable. See
//! `tests/sim/SIMULATOR.md`.

pub mod convergence;
mod degraded;
mod health;
mod healthy_quorum;
mod quorum_loss;
mod restores;
mod under_load;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::LogIndex;
use jraft_core::sim::NodeView;
use jraft_core::status::ProblemKind;

use self::convergence::{await_convergence, check_same_state};
use super::app::checker::{AppChecker, AppKind, AppSpec};
use super::app::stats::AppStats;
use super::fault::armed::FaultCounts;
use super::fault::transfer;
use super::group::SimGroup;
use super::plan::Plan;
use super::timeline::Timeline;
use super::timeline::columns::LineKind;
use super::workload::history::OperationCounts;
use super::workload::{client, id_abuse, pipeline, remote};
use super::world::{HookGuard, World};
use crate::checks::coverage::Coverage;
use crate::checks::facts::Facts;
use crate::checks::progress::check_converged;

/// How long clients keep running after the faults end, in a run that tests a user's application
/// (see [`run_app`]).
const APP_RECOVERY_NANOS: u64 = 500_000_000;
/// The library retries a failed snapshot after 10 s. This adds a second for the save.
const SAVE_RETRY_NANOS: u64 = 11_000_000_000;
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
    Ok(run_phases(&World::new(plan, with_timeline)?, plan))
}

/// Runs a plan with an application under test.
///
/// # Errors
/// Returns an error if the plan is invalid, for example because it sets an unknown option.
pub fn run_app(plan: &Plan, with_timeline: bool, spec: &Arc<AppSpec>) -> Result<Report, String> {
    if plan.on_disk == (spec.kind == AppKind::InMemory) {
        return Err("a plan must have the line `on-disk` exactly if the state is on disk".into());
    }
    if !plan.forwarding {
        return Err("the plan of an application must have the line `forwarding`".into());
    }
    if plan.groups > 1 {
        return Err("an application is tested with one group".to_owned());
    }
    let app_checker = AppChecker::new(spec);
    let world = World::new(plan, with_timeline)?;
    world.groups[0].app_checker.get_or_init(|| app_checker);
    Ok(run_phases(&world, plan))
}

fn run_phases(world: &Arc<World>, plan: &Plan) -> Report {
    let _guard = HookGuard::install(world);
    if plan.crashes_keep_unsynced_data() {
        world.update_facts(Facts::assume_no_power_loss);
    }
    fault_phase(world, plan);
    if plan.sustained_load && world.is_ok() {
        under_load::run(world);
    }
    for group in &world.groups {
        group.history.throttle_clients();
    }
    if let Some(degradation) = plan.degradation
        && world.is_ok()
    {
        degraded::run(world, degradation);
    }
    if plan.changes_members() && world.is_ok() {
        // Make all nodes members again. This also tests restoring a node from a stale backup.
        world.restore_membership();
    }
    world.await_repair();
    if plan.healthy_quorum && world.is_ok() {
        healthy_quorum::run(world, plan.load);
    }
    if world.is_ok() {
        recovery_phase(world);
    }

    world.executor.report_panic();
    let report = report(world);
    world.tear_down();
    report
}

fn report(world: &World) -> Report {
    if let Some(violation) = world.executor.violation() {
        world.record_event(None, LineKind::Violation, || violation);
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
    for node in &world.nodes {
        faults.add(&node.armed_faults.lock().injected);
    }

    let mut operations = OperationCounts::default();
    let mut coverage = Coverage::default();
    for group in &world.groups {
        faults.add(&group.fault_counts.lock());
        operations += group.history.counts();
        coverage.add(&group.checker.lock().coverage_tracker.coverage);
        if let Some(requests) = &group.request_tracker {
            coverage.add(&requests.coverage());
        }
        coverage.unknown += group.history.callback_outcomes().unknown;
        coverage.rejected += group.history.callback_outcomes().rejected;
    }
    coverage.committed += operations.succeeded;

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
        stats: world.groups[0].app_checker.get().map(AppChecker::stats).unwrap_or_default(),
        timeline: world.timeline.clone(),
    }
}

/// Runs the first phase: the actions of the plan, under client load.
fn fault_phase(world: &Arc<World>, plan: &Plan) {
    // A later event would run during the next phase, and disturb the faults that it sets up.
    for event in plan.events.iter().filter(|event| event.at < plan.fault_ms * 1000) {
        let weak_world = Arc::downgrade(world);
        let action = event.action.clone();
        world.executor.schedule_after(event.at * NANOS_PER_MICRO, move || {
            if let Some(world) = weak_world.upgrade() {
                world.inject(&action);
            }
        });
    }

    for node in 0..plan.nodes {
        world.ensure_running(node);
    }
    for group in &world.groups {
        if plan.is_quiet(group.number) {
            client::start(group, plan.load.quiet());
            continue;
        }
        client::start(group, plan.load);
        if plan.id_abuse {
            id_abuse::start(group, plan);
        }
        if plan.pipelining {
            pipeline::start(group, plan);
        }
        remote::start(group, &world.transport, plan);
    }
    world.run_until(plan.fault_ms * 1_000_000, |_| false);
}

/// Runs the last phase: all faults end, clients continue and then stop, and the groups must
/// converge.
fn recovery_phase(world: &Arc<World>) {
    world.heal();
    // During this phase, `checks/progress.rs` checks that client requests succeed. A run that tests
    // an application shortens the phase, since most application bugs appear during the faults.
    let has_app = world.groups[0].app_checker.get().is_some();
    let limit = world.election_and_commit_limit_nanos();
    let full_phase_nanos = limit + 2_000_000_000;
    let client_run_nanos = if has_app { APP_RECOVERY_NANOS } else { full_phase_nanos };
    world.run_until(world.executor.now() + client_run_nanos, |world| {
        let should_stop = has_lost_quorum(world);
        world.restart_down_nodes();
        should_stop
    });
    await_retry_of_failed_saves(world);

    for group in &world.groups {
        group.history.stop_clients();
        // Once the group is marked healthy, the checks no longer allow a new request to end with an
        // unknown outcome. A run that tests an application is not marked, because its recovery
        // phase is so short that a member may still be waiting for a message that was lost.
        if let Some(requests) = &group.request_tracker
            && !has_app
        {
            requests.mark_healthy(world.executor.now());
        }
    }
    if has_lost_quorum(world) {
        // Too few voters have intact disks, so the groups cannot converge. Check only the history.
        for group in &world.groups {
            check_history(group);
        }
        return;
    }

    // Allow extra time, because a lost message may be retried only after several seconds.
    if !await_convergence(world, 2 * limit + full_phase_nanos - client_run_nanos) {
        let difference = world
            .groups
            .iter()
            .find_map(|group| check_same_state(world, group).err())
            .unwrap_or_default();
        let state = world.describe();
        world.executor.fail(format!(
            "progress: the nodes did not converge after all faults ended: {state}; {difference}"
        ));
        return;
    }

    if world.plan().rolling_restart {
        health::check_all_healthy(world);
        await_convergence(world, limit);
    }
    if !has_app {
        // The converged groups must also be able to transfer leadership.
        for group in &world.groups {
            transfer::check_transfer(world, group);
        }
        await_convergence(world, 2 * limit);
    }
    run_final_checks(world);
}

/// Waits while a member whose disk has failed rejects entries until it has saved a snapshot. A save
/// that failed just before the faults ended may not have been retried yet.
///
/// Guarantee: "A full disk accepts writes again once entries are compacted". `tasks/disk.md` has
/// the delay.
fn await_retry_of_failed_saves(world: &Arc<World>) {
    let had_disk_fault = |node: &usize| world.nodes[*node].armed_faults.lock().may_fail_to_start();
    let all_accept_entries = |world: &Arc<World>| {
        world.all_groups(|group| {
            let nodes = (0..world.nodes.len()).filter(had_disk_fault);
            let mut members = nodes.filter_map(|node| group.node(node));
            members.all(|member| member.inspect(|view| !view.exceeds_log_share()))
        })
    };
    if world.is_ok() && !all_accept_entries(world) {
        world.run_until(world.executor.now() + SAVE_RETRY_NANOS, all_accept_entries);
    }
}

/// Runs the final checks on the converged groups, and shuts them down.
pub fn run_final_checks(world: &Arc<World>) {
    for group in &world.groups {
        check_final_state(world, group);
    }
    if world.is_ok() {
        // If the plan asks for it, kill a majority and test recovery with a forced configuration.
        quorum_loss::run(world);
        shut_down_all(world);
        restores::run(world);
    }
}

fn check_final_state(world: &World, group: &SimGroup) {
    let convergence = check_converged(&group.checker.lock().facts);
    if let Err(error) = convergence.and_then(|()| check_same_state(world, group)) {
        group.fail(error);
        return;
    }
    check_history(group);

    // Add each node's report to the digest. Metrics use the simulated clock, so they must be as
    // deterministic as the rest of the run.
    for node in (0..world.nodes.len()).filter_map(|node| group.node(node)) {
        let report = node.report();
        if let Some(divergence) = report.faults_of(ProblemKind::Diverged).next() {
            group.fail(format!("state_machine_safety: {} reports: {divergence}", report.status.id));
            return;
        }
        for byte in format!("{report:?}").bytes() {
            world.executor.add_to_digest(byte.into());
        }
    }

    // Check that no proposal still waits for its completion callback. This must precede the
    // shutdown, which would run such a callback and hide the leak.
    if let Some(operation) =
        group.history.first_with_pending_callback(|pid| world.executor.is_alive(pid))
    {
        group.fail(format!(
            "task_completion: the callback of operation {operation} is still pending"
        ));
    }
}

/// Returns whether too few voters have intact disks. Progress requires a quorum, and bootstrap
/// requires all voters. Guarantee: "With too few intact voters there is no leader".
fn has_lost_quorum(world: &World) -> bool {
    let voters = world.voter_count();
    let is_bootstrapped =
        world.all_groups(|group| group.checker.lock().facts.committed_at(LogIndex(1)).is_some());
    let required = if is_bootstrapped { voters / 2 + 1 } else { voters };
    // The voters have the lowest node numbers.
    world.nodes_with_intact_disks().filter(|&node| node < voters).count() < required
}

fn check_history(group: &SimGroup) {
    if let Err(error) = group.history.check(group.request_tracker.as_ref()) {
        group.fail(error);
    }
}

/// Shuts all nodes down, and checks that the completion callback of every accepted proposal has run
/// (`task_completion`).
fn shut_down_all(world: &Arc<World>) {
    for node in 0..world.nodes.len() {
        world.stop(node);
    }
    let all_down =
        |world: &Arc<World>| (0..world.nodes.len()).all(|node| world.executor.pid(node).is_none());
    let timeout = Duration::from_secs(30).as_nanos() as u64;
    world.await_or_fail(timeout, all_down, || "progress: a node did not shut down".to_owned());

    let crashed = world.crashed.lock().clone();
    for group in &world.groups {
        if let Some(operation) =
            group.history.first_with_pending_callback(|pid| !crashed.contains(&pid))
        {
            group.fail(format!("task_completion: the callback of operation {operation} never ran"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every node refers to the executor, and the hooks of a disk refer to its armed faults.
    #[test]
    fn run_frees_crashed_nodes_and_disks() {
        let plan: Plan = "seed 1\nfault-ms 500\nat 400000 crash 0 kill".parse().unwrap();
        let world = World::new(&plan, /* with_timeline */ false).unwrap();
        let executor = Arc::downgrade(&world.executor);
        let faults = Arc::downgrade(&world.nodes[0].armed_faults);
        drop((run_phases(&world, &plan), world));
        assert_eq!((executor.strong_count(), faults.strong_count()), (0, 0));
    }
}
