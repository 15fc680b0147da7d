//! Minimizes a failing plan. A plan describes one run: its settings, workload and fault events.
//!
//! Random decisions are independent of each other (see `rng.rs`), so removing part of a plan leaves
//! the rest of the run similar. A simplified plan is kept if it violates the same invariant as the
//! original, even if the time and the message of the violation differ.

use super::{Action, CrashMode, Plan};
use crate::executor::scheduler::Policy;
use crate::net::links::NetProfile;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The message.
    pub text: String,
    /// The simulated time in nanoseconds.
    pub at: u64,
}

impl Violation {
    /// Returns the name of the invariant, such as `state_machine_safety`.
    pub fn invariant(&self) -> String {
        invariant_name(&self.text)
    }
}

/// Extracts the invariant name from a message: the text before the first colon, with spaces
/// replaced by hyphens.
pub fn invariant_name(text: &str) -> String {
    let invariant = text.split(':').next().unwrap_or(text);
    invariant.split_whitespace().collect::<Vec<_>>().join("-")
}

/// The result of [`shrink`].
#[derive(Clone, Debug)]
pub struct ShrinkResult {
    /// The minimized plan. Its `comments` describe the violation, and its `expect` field names the
    /// violated invariant.
    pub plan: Plan,
    /// The violation that the minimized plan causes.
    pub violation: Violation,
    /// The number of runs used.
    pub runs: usize,
}

/// Runs a plan and returns its violation.
type RunPlan<'a> = &'a mut dyn FnMut(&Plan) -> Option<Violation>;

/// Minimizes `plan` in at most `budget` runs, and calls `report` after each improvement.
///
/// # Errors
/// Returns an error if the plan causes no violation.
pub fn shrink(
    plan: &Plan,
    budget: usize,
    run: RunPlan<'_>,
    report: &mut dyn FnMut(&str),
) -> Result<ShrinkResult, String> {
    let violation = run(plan).ok_or("the plan causes no violation, so it cannot be shrunk")?;
    let mut shrinker = Shrinker {
        best: plan.clone(),
        invariant: violation.invariant(),
        violation,
        rejected_plans: Vec::new(),
        runs: 1,
        budget,
        run,
        report,
    };
    shrinker.minimize();

    let Shrinker { mut best, violation, invariant, runs, .. } = shrinker;
    let events_before = plan.events.len();
    let events_after = best.events.len();
    best.comments = vec![
        violation.text.clone(),
        format!("Shrunk from {events_before} events to {events_after} in {runs} runs."),
    ];
    best.expect = Some(invariant);
    Ok(ShrinkResult { plan: best, violation, runs })
}

struct Shrinker<'a> {
    best: Plan,
    violation: Violation,
    invariant: String,
    /// Plans that did not reproduce the violation. Different steps can produce the same plan.
    rejected_plans: Vec<Plan>,
    runs: usize,
    budget: usize,
    run: RunPlan<'a>,
    report: &'a mut dyn FnMut(&str),
}

/// A description, and a function that simplifies one of a plan's settings.
type Simplification = (&'static str, fn(&mut Plan));

const SIMPLIFICATIONS: [Simplification; 36] = [
    ("no shortage", |plan| plan.shortage = None),
    ("no sustained load", |plan| {
        plan.sustained_load = false;
        plan.shortage = None;
    }),
    ("no exit on errors", |plan| plan.exit_on_error = false),
    ("no healthy-quorum phase", |plan| plan.healthy_quorum = false),
    ("no rolling restart", |plan| plan.rolling_restart = false),
    ("no permanent quorum loss", |plan| plan.survivors = 0), // 0 disables it
    ("no restores", |plan| plan.restore_steps = 0),
    ("one restore step less", |plan| plan.restore_steps = plan.restore_steps.saturating_sub(1)),
    ("no per-node options", |plan| plan.node_overrides.clear()),
    ("no learners", |plan| plan.learners = 0),
    ("no non-members", |plan| plan.non_members = 0),
    ("no priorities", |plan| plan.priorities.clear()),
    ("no SOFAJRaft members", |plan| plan.sofajraft.clear()),
    ("no watchers", |plan| plan.watchers = false),
    ("no abuse of request IDs", |plan| plan.id_abuse = false),
    ("no pipelining", |plan| plan.pipelining = false),
    ("one remote client less", |plan| plan.remote_clients = plan.remote_clients.saturating_sub(1)),
    ("one client", |plan| plan.load.clients = 1),
    ("half of the clients", |plan| plan.load.clients = plan.load.clients.div_ceil(2)),
    ("one key", |plan| plan.load.keys = 1),
    ("no padding in commands", |plan| plan.load.payload = 0),
    ("default think time", |plan| plan.load.think_time = Plan::default().load.think_time),
    ("default client timeout", |plan| plan.load.timeout_ms = Plan::default().load.timeout_ms),
    ("reads through the log", |plan| plan.load.read_index = false),
    ("default network", |plan| plan.net = NetProfile::default()),
    ("no loss", |plan| plan.net.loss = 0),
    ("no duplicates", |plan| plan.net.duplicate = 0),
    ("no extra delays", |plan| plan.net.tail = NetProfile::default().tail),
    ("default delays", |plan| plan.net.delay = NetProfile::default().delay),
    ("messages in order", |plan| plan.net.in_order = true),
    ("no bandwidth limit", |plan| plan.net.uplink = 0),
    ("separate heartbeat connection", |plan| plan.net.shares_one_connection = false),
    ("default disk latency", |plan| plan.disk = Plan::default().disk),
    ("default segment size", |plan| plan.segment_bytes = Plan::default().segment_bytes),
    ("fair scheduling", |plan| plan.policy = Policy::Fair),
    ("clocks without drift", |plan| plan.drifts.clear()),
];

impl Shrinker<'_> {
    fn minimize(&mut self) {
        loop {
            let previous = self.best.clone();
            self.remove_events_after_violation();
            self.remove_events();
            // Do this early, since fewer nodes make all later runs faster.
            self.remove_nodes();
            self.remove_groups();
            self.shorten_fault_phase();
            self.simplify_settings();
            if self.best == previous || self.runs >= self.budget {
                break;
            }
        }
        self.simplify_events();
    }

    /// Runs `plan`, and makes it the best plan if it violates the same invariant as the original.
    /// Returns whether it did. `step` describes the simplification in the progress report.
    fn try_plan(&mut self, step: &str, plan: Plan) -> bool {
        if plan == self.best || self.rejected_plans.contains(&plan) || self.runs >= self.budget {
            return false;
        }
        self.runs += 1;
        let Some(violation) =
            (self.run)(&plan).filter(|violation| violation.invariant() == self.invariant)
        else {
            self.rejected_plans.push(plan);
            return false;
        };

        self.best = plan;
        self.violation = violation;
        let Plan { nodes, events, fault_ms, .. } = &self.best;
        let events = events.len();
        (self.report)(&format!(
            "run {}: {events} events, {nodes} nodes, {fault_ms} ms ({step})",
            self.runs
        ));
        true
    }

    /// Applies `change` to the best plan so far, and returns whether the result was kept.
    fn try_change(&mut self, step: &str, change: impl FnOnce(&mut Plan)) -> bool {
        let mut plan = self.best.clone();
        change(&mut plan);
        self.try_plan(step, plan)
    }

    /// Removes the events after the violation, and ends the fault phase there.
    fn remove_events_after_violation(&mut self) {
        let at = self.violation.at;
        self.try_change("nothing after the violation", |plan| {
            // Event times are in microseconds, and the violation's time is in nanoseconds.
            plan.events.retain(|event| event.at * 1000 <= at);
            plan.fault_ms = plan.fault_ms.min((at / 1_000_000).saturating_add(1));
        });
    }

    /// Removes chunks of events, the largest first (delta debugging).
    fn remove_events(&mut self) {
        let mut size = self.best.events.len();
        while size > 0 {
            let mut from = 0;
            while from < self.best.events.len() {
                let to = (from + size).min(self.best.events.len());
                if !self.try_change("fewer events", |plan| drop(plan.events.drain(from..to))) {
                    from = to;
                }
            }
            size /= 2;
        }
    }

    fn shorten_fault_phase(&mut self) {
        for (numerator, denominator) in [(1, 2), (1, 2), (1, 2), (3, 4), (3, 4), (9, 10)] {
            self.try_change("shorter fault phase", |plan| {
                plan.fault_ms = plan.fault_ms * numerator / denominator;
                let end = plan.fault_ms * 1000;
                plan.events.retain(|event| event.at < end);
            });
        }
    }

    fn remove_nodes(&mut self) {
        let min_nodes = if self.best.sustained_load { 3 } else { 1 };
        for nodes in min_nodes..self.best.nodes {
            if self.try_change("fewer nodes", |plan| keep_nodes(plan, nodes)) {
                return;
            }
        }
    }

    /// Removes one group at a time, the last first.
    fn remove_groups(&mut self) {
        for group in (0..self.best.groups).rev() {
            if self.best.groups > 1 {
                self.try_change("fewer groups", |plan| remove_group(plan, group));
            }
        }
    }

    fn simplify_settings(&mut self) {
        for (step, change) in SIMPLIFICATIONS {
            self.try_change(step, change);
        }
        for (name, _) in self.best.options.clone() {
            let step = format!("default {name}");
            self.try_change(&step, |plan| plan.options.retain(|(option, _)| *option != name));
        }
        for (name, _) in self.best.thresholds.clone() {
            let step = format!("default {name}");
            self.try_change(&step, |plan| {
                plan.thresholds.retain(|(threshold, _)| *threshold != name)
            });
        }
    }

    fn simplify_events(&mut self) {
        for index in 0..self.best.events.len() {
            for action in simpler_actions(&self.best.events[index].action) {
                if self.try_change("a simpler event", |plan| plan.events[index].action = action) {
                    break;
                }
            }
            self.round_event_time(index);
        }
    }

    /// Rounds the time of an event down to a whole second, or else to 100 ms, 10 ms or 1 ms.
    fn round_event_time(&mut self, index: usize) {
        let at = self.best.events[index].at;
        let previous_at = index.checked_sub(1).map_or(0, |previous| self.best.events[previous].at);
        for granularity in [1_000_000, 100_000, 10_000, 1_000] {
            // Preserve the order of events.
            let rounded = (at / granularity * granularity).max(previous_at);
            if self.try_change("rounded event time", |plan| plan.events[index].at = rounded) {
                return;
            }
        }
    }
}

/// Removes `group` with its events, and renumbers the later groups.
fn remove_group(plan: &mut Plan, group: usize) {
    plan.quiet_groups -= usize::from(plan.is_quiet(group));
    plan.groups -= 1;
    plan.quiet_groups = plan.quiet_groups.min(plan.groups - 1);
    plan.events.retain(|event| event.action.group() != Some(group));
    for event in &mut plan.events {
        if let Action::RestartMember(_, number, _)
        | Action::RecreateMember(_, number, _)
        | Action::StallCallback(_, number, ..) = &mut event.action
            && *number > group
        {
            *number -= 1;
        }
    }
}

/// Keeps only the first `nodes` nodes.
fn keep_nodes(plan: &mut Plan, nodes: usize) {
    plan.nodes = nodes;
    plan.learners = plan.learners.min(nodes - 1);
    plan.non_members = plan.non_members.min(nodes - 1);
    plan.drifts.truncate(nodes);
    plan.priorities.truncate(nodes);
    plan.sofajraft.retain(|&node| node < nodes);
    plan.node_overrides.retain(|(node, ..)| *node < nodes);
    // The voters that survive a permanent quorum loss must remain a minority.
    plan.survivors = plan.survivors.min((nodes - plan.learners - 1) / 2);
    if matches!(plan.policy, Policy::StarveNode(node, _) if node >= nodes) {
        plan.policy = Policy::Fair;
    }
    plan.events.retain(|event| event.action.nodes().into_iter().all(|node| node < nodes));
    for event in &mut plan.events {
        // `mask` has one bit for each node, which selects that node's side of the partition.
        if let Action::Split(mask) | Action::UnmountDatabases(mask, _) = &mut event.action {
            *mask &= (1 << nodes) - 1;
        }
    }
}

/// Returns simpler alternatives to `action`. Among crashes, a process kill is simpler than a power
/// failure, which is simpler than a power failure with torn writes (`Tear`). An immediate crash is
/// simpler than one that waits until the node reaches a crash point (`CrashAt`) or a disk operation
/// (`CrashAtOp`) for the `nth` time.
fn simpler_actions(action: &Action) -> Vec<Action> {
    match action {
        Action::Crash(node, mode) => with_simpler_modes(*mode, |mode| Action::Crash(*node, mode)),
        // A blackout crashes all nodes at once.
        Action::Blackout(mode) => with_simpler_modes(*mode, Action::Blackout),
        Action::CrashAt(node, mode, nth, point) => {
            let crash_at = |mode, nth| Action::CrashAt(*node, mode, nth, point.clone());
            let mut actions = vec![Action::Crash(*node, *mode)];
            actions.extend(with_simpler_modes(*mode, |mode| crash_at(mode, *nth)));
            actions.push(crash_at(*mode, 1));
            actions
        }
        Action::CrashAtOp(node, mode, nth) => {
            let mut actions = vec![Action::Crash(*node, *mode)];
            actions.extend(with_simpler_modes(*mode, |mode| Action::CrashAtOp(*node, mode, *nth)));
            actions
        }
        Action::Stop(node) => vec![Action::Crash(*node, CrashMode::Kill)],
        _ => Vec::new(),
    }
}

/// Returns the result of `crash` for each mode that is simpler than `mode`, the simplest first.
fn with_simpler_modes(mode: CrashMode, crash: impl Fn(CrashMode) -> Action) -> Vec<Action> {
    match mode {
        CrashMode::Kill => Vec::new(),
        CrashMode::Power => vec![crash(CrashMode::Kill)],
        CrashMode::Tear(_) => vec![crash(CrashMode::Kill), crash(CrashMode::Power)],
    }
}

#[cfg(test)]
mod tests {
    use super::super::Event;
    use super::super::swarm::generate_plan;
    use super::*;

    fn event(time: u64, action: Action) -> Event {
        Event { at: time, action }
    }

    /// Stands in for the simulator. The run fails if it has at least two clients, node 1 crashes,
    /// and node 0 loses power afterwards.
    fn fake_run(plan: &Plan) -> Option<Violation> {
        let find =
            |predicate: fn(&Action) -> bool| plan.events.iter().find(|e| predicate(&e.action));
        let first = find(|action| matches!(action, Action::Crash(1, _)))?;
        let second = find(|action| matches!(action, Action::Crash(0, CrashMode::Power)))?;
        let text = format!("durable_ack: broken after {} us", second.at);
        (first.at < second.at && plan.load.clients >= 2)
            .then(|| Violation { text, at: second.at * 1000 })
    }

    fn long_plan() -> Plan {
        let noise = (0..200).map(|n| event(n * 31, Action::Pause(n as usize % 5, 7)));
        let mut events: Vec<Event> = noise.collect();
        events.push(event(2_345_678, Action::Crash(1, CrashMode::Tear(9))));
        events.push(event(2_900_123, Action::Heal));
        events.push(event(3_456_789, Action::Crash(0, CrashMode::Power)));
        events.push(event(4_000_000, Action::Boot(0)));
        events.sort_by_key(|event| event.at);
        let mut plan = Plan { nodes: 5, events, ..generate_plan(77) };
        plan.load.clients = 8;
        plan
    }

    #[test]
    fn removes_irrelevant_groups() {
        let restart = |group| event(group as u64, Action::RestartMember(0, group, group as u64));
        let events = (0..18).map(restart).collect();
        let plan = Plan { groups: 18, quiet_groups: 12, events, ..Plan::default() };
        // The pause identifies the group that was originally the eleventh, which is quiet.
        let mut run = |plan: &Plan| {
            plan.check().unwrap();
            let is_cause = |event: &Event| matches!(event.action, Action::RestartMember(_, group, 10) if plan.is_quiet(group));
            plan.events
                .iter()
                .any(is_cause)
                .then(|| Violation { text: "healing".into(), at: 20_000 })
        };
        let shrunk = shrink(&plan, 500, &mut run, &mut |_| ()).unwrap().plan;
        assert_eq!((shrunk.groups, shrunk.quiet_groups), (2, 1));
        assert_eq!(shrunk.events, [event(0, Action::RestartMember(0, 1, 10))]);
    }

    #[test]
    fn removes_irrelevant_events_and_settings() {
        let plan = long_plan();
        let mut reports = 0;
        let result = shrink(&plan, 500, &mut fake_run, &mut |_| reports += 1).unwrap();
        let defaults = Plan::default();
        assert_eq!(result.plan.events.len(), 2, "{}", result.plan);
        assert_eq!(result.plan.events[0], event(2_000_000, Action::Crash(1, CrashMode::Kill)));
        assert_eq!(result.plan.events[1], event(3_000_000, Action::Crash(0, CrashMode::Power)));
        assert_eq!((result.plan.nodes, result.plan.load.clients), (2, 2));
        assert_eq!((result.plan.net, result.plan.disk), (defaults.net, defaults.disk));
        assert!(result.plan.options.is_empty() && result.plan.seed == 77);
        assert_eq!(result.plan.expect.as_deref(), Some("durable_ack"));
        assert!(reports > 5 && result.runs <= 500);
        let parsed: Plan = result.plan.to_string().parse().unwrap();
        assert_eq!(parsed, result.plan);
    }

    #[test]
    fn never_runs_same_plan_twice() {
        let mut tried_plans = Vec::new();
        let mut run = |plan: &Plan| {
            assert!(!tried_plans.contains(plan), "{plan}");
            tried_plans.push(plan.clone());
            fake_run(plan)
        };
        shrink(&long_plan(), 500, &mut run, &mut |_| {}).unwrap();
    }

    #[test]
    fn respects_budget_and_ignores_other_invariants() {
        let mut runs = 0;
        let mut counting_run = |plan: &Plan| {
            runs += 1;
            fake_run(plan)
                .or_else(|| Some(Violation { text: "log_matching: other".to_owned(), at: 0 }))
        };
        let result = shrink(&long_plan(), 9, &mut counting_run, &mut |_| {}).unwrap();
        assert_eq!((runs, result.runs), (9, 9));
        assert_eq!(result.violation.invariant(), "durable_ack");
    }

    #[test]
    fn rejects_plan_without_violation() {
        assert!(shrink(&Plan::default(), 9, &mut fake_run, &mut |_| {}).is_err());
    }

    #[test]
    fn extracts_invariant_name() {
        let names = ["state_machine_safety: two: leaders", "a panic: x", "no colon here"]
            .map(invariant_name);
        assert_eq!(names, ["state_machine_safety", "a-panic", "no-colon-here"]);
    }
}
