//! Groups that are slow, badly connected or overloaded must serve while that lasts.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use jraft_sim::plan::Plan;
use jraft_sim::plan::degradations::{Degradation, plan_with_degradation};
use jraft_sim::run::run;

/// Runs `plan`, and returns its violation together with the plan.
fn violation(plan: &Plan) -> Option<String> {
    let parsed: Plan = plan.to_string().parse().unwrap();
    assert_eq!(parsed, *plan);
    let report = run(plan, /* with_timeline */ false).unwrap();
    report.violation.map(|violation| format!("{violation}\nin this plan:\n{plan}"))
}

/// Returns the plans with a state in memory and in a database, as far as `degradation` applies.
fn plans(degradation: Degradation, nodes: usize, seed: u64) -> impl Iterator<Item = Plan> {
    let states = [true, false].into_iter();
    let states = states.filter(move |on_disk| *on_disk || degradation != Degradation::StalledStore);
    states.map(move |on_disk| plan_with_degradation(degradation, nodes, on_disk, seed))
}

/// Makes the first member the preferred leader, so that it has the degradation.
fn with_priorities(mut plan: Plan) -> Plan {
    let mut priorities = vec![50; plan.nodes];
    priorities[0] = 100;
    plan.options.push(("raft.prefer_higher_priority".to_owned(), "true".to_owned()));
    Plan { priorities, ..plan }
}

fn assert_no_violations(plans: impl Iterator<Item = Plan>) {
    let violations: Vec<String> = plans.filter_map(|plan| violation(&plan)).collect();
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

macro_rules! degradation_tests {
    ($($name:ident: $degradation:ident,)+) => {$(
        #[test]
        fn $name() {
            assert_no_violations(plans(Degradation::$degradation, 3, 1));
        }
    )+};
}

degradation_tests! {
    leader_whose_large_packets_are_lost_hands_over: LostLargePackets,
    slow_disk_of_leader_does_not_slow_the_group: SlowLeaderDisk,
    leader_with_stalled_store_hands_over: StalledStore,
    all_members_serve_despite_cut_link: CutLink,
    leadership_rests_despite_two_cut_links: TwoCutLinks,
    leader_with_blocked_port_hands_over: BlockedPort,
    leader_with_slow_links_hands_over: SlowLeaderLinks,
    starved_leader_hands_over: StarvedLeader,
    throttled_leader_hands_over: ThrottledLeader,
    calls_outlast_a_long_election_timeout: HungLeader,
    equally_slow_disks_move_no_leader: SlowDisks,
    equally_long_links_move_no_leader: LongLinks,
    members_shed_overload: Overload,
    client_sheds_overload: ClientOverload,
    retries_of_many_clients_do_not_prolong_overload: PauseInOverload,
    clients_with_short_timeout_are_served_during_overload: OverloadWithShortTimeout,
    members_shed_overload_of_link: LinkOverload,
    bursts_are_admitted_after_an_overload: Bursts,
    import_does_not_make_other_callers_fail: Import,
}

#[test]
fn priority_does_not_return_leadership_to_unfit_member() {
    let degradations =
        [Degradation::LostLargePackets, Degradation::CutLink, Degradation::SlowLeaderLinks];
    let plan = |degradation| plan_with_degradation(degradation, 3, /* on_disk */ false, 1);
    assert_no_violations(degradations.map(plan).into_iter().map(with_priorities));
}

#[test]
#[ignore = "takes minutes"]
fn three_and_five_members_serve_during_every_degradation() {
    let mut all_plans = Vec::new();
    for degradation in Degradation::ALL {
        for nodes in [3, 5] {
            all_plans.extend((2..=8).flat_map(|seed| plans(degradation, nodes, seed)));
            all_plans.extend(plans(degradation, nodes, 4).map(with_priorities));
        }
    }
    assert_no_violations(all_plans.into_iter());
}
