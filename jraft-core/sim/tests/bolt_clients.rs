//! Remote clients on the real bolt transport. `tests/suites/sim.rs` runs more seeds.

use jraft_sim::plan::Plan;
use jraft_sim::plan::groups::plan_with_groups;
use jraft_sim::plan::swarm::generate_plan;
use jraft_sim::run::{Report, run};

fn has_bolt_clients(plan: &Plan) -> bool {
    plan.real_transport && plan.remote_clients > 0
}

fn sets_option(plan: &Plan, option: &str) -> bool {
    plan.options.iter().any(|(name, _)| name == option)
}

fn run_without_violation(plan: &Plan) -> Report {
    let report = run(plan, /* with_timeline */ true).unwrap();
    assert_eq!(report.violation, None, "in this plan:\n{plan}");
    report
}

/// Returns whether a node has logged a message that contains all `parts`.
fn has_logged(report: &Report, parts: &[&str]) -> bool {
    let (_, lines) = report.timeline.lines();
    lines.iter().any(|line| parts.iter().all(|part| line.text.contains(part)))
}

#[test]
fn both_generators_put_remote_clients_on_bolt_and_lower_its_limits() {
    for generate in [generate_plan, plan_with_groups] {
        let plans: Vec<Plan> = (1..500).map(generate).filter(has_bolt_clients).collect();
        for option in ["runtime.max_connections", "runtime.max_open_requests_per_connection"] {
            assert!(plans.iter().any(|plan| sets_option(plan, option)), "none sets {option}");
            assert!(!plans.iter().all(|plan| sets_option(plan, option)), "all set {option}");
        }
        for plan in plans {
            assert_eq!(plan.to_string().parse(), Ok(plan));
        }
    }
}

#[test]
#[ignore = "takes several seconds"]
fn generated_plan_with_bolt_clients_is_deterministic() {
    let plan = (1..).map(generate_plan).find(has_bolt_clients).unwrap();
    let report = run_without_violation(&plan);
    assert_eq!(report.faults.0["remote client on bolt"], plan.remote_clients as u64);
    assert_eq!(report.digest, run_without_violation(&plan).digest);
}

/// A group with two remote clients on bolt.
const PLAN: &str = "seed 1
forwarding
wire
remote-clients 2
option election_timeout_ms 200
option raft.max_election_delay_ms 100
load clients 1 keys 1 think 50000..100000 payload 0 timeout 500
fault-ms 4000";

#[test]
fn remote_clients_meet_limit_on_requests_in_flight() {
    // Nothing commits while the disks are stalled, so the requests accumulate.
    let plan = format!(
        "{PLAN}
        option runtime.max_open_requests_per_connection 4
        at 1500000 stall-disk 0 2000000
        at 1500000 stall-disk 1 2000000
        at 1500000 stall-disk 2 2000000"
    );
    let report = run_without_violation(&plan.parse().unwrap());
    assert!(has_logged(&report, &["a remote client", "too many requests are in flight"]));
}

#[test]
fn remote_clients_meet_limit_on_connections() {
    let plan = format!(
        "{PLAN}
        option runtime.max_connections 11
        at 1000000 hostile-client 0"
    );
    let report = run_without_violation(&plan.parse().unwrap());
    assert!(has_logged(&report, &["a remote client", "evicted for a new connection"]));
}
