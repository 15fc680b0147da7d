//! Simulations with several groups per node. `tests/suites/sim.rs` runs more seeds.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use jraft_sim::plan::Plan;
use jraft_sim::plan::groups::plan_with_groups;
use jraft_sim::run::{Report, run};

fn run_without_violation(plan: &Plan) -> Report {
    let report = run(plan, /* with_timeline */ false).unwrap();
    assert_eq!(report.violation, None, "in this plan:\n{plan}");
    report
}

/// Returns the plan of `seed` with three nodes and a shorter fault phase.
fn short_plan(seed: u64) -> Plan {
    let mut plan = Plan { nodes: 3, fault_ms: 3_000, ..plan_with_groups(seed) };
    plan.events.retain(|event| event.action.nodes().iter().all(|&node| node < 3));
    plan
}

#[test]
#[ignore = "takes several seconds"]
fn groups_that_share_a_log_tolerate_random_faults() {
    for seed in [1, 2] {
        let report = run_without_violation(&short_plan(seed));
        assert!(report.faults.0.contains_key("shutdown"), "{:?}", report.faults);
    }
}

#[test]
#[ignore = "takes several seconds"]
fn run_is_determined_by_the_text_of_its_plan() {
    let plan = short_plan(3);
    let parsed: Plan = plan.to_string().parse().unwrap();
    assert_eq!(parsed, plan);
    assert_eq!(run_without_violation(&parsed).digest, run_without_violation(&plan).digest);
}
