//! Elections in groups whose fsyncs or round trips take about as long as the election timeout,
//! which is one second, or longer.

use crate::script::run_script;

const FSYNC_MS: [u64; 3] = [600, 1200, 3000];
const ROUND_TRIP_MS: [u64; 2] = [600, 1000];
const SEEDS: u64 = 3;

/// Kills the members `killed`, among them the leader `L`, and expects a leader within four terms.
fn failover(killed: &str) -> String {
    format!(
        "mark
crash {killed} kill
leader as L within 40s
propose L 1
outcomes within 20s
run 10s
status L role
new-terms at-most 4
----
one leader
1 committed
L leader
at most 4 new terms"
    )
}

/// Runs `commands` in groups of `size` members, with several seeds and with both
/// values of `step_down_when_vote_timedout`. The leader is `L`, and the others are `F1`, `F2`
/// and so on.
fn run_in_groups(size: usize, commands: &str) {
    for steps_down in [true, false] {
        for seed in 1..=SEEDS {
            let script = format!(
                "group {size} seed {seed} raft.step_down_when_vote_timedout={steps_down}
leader as L
until-converged
----
one leader
converged

{commands}
"
            );
            run_script(&script).unwrap_or_else(|error| panic!("{error}\n{script}"));
        }
    }
}

fn check_failover_with_slow_disks(size: usize, slow: &str, killed: &str) {
    for fsync_ms in FSYNC_MS {
        // The simulator waits both before an fsync and before it reports the completion.
        let latency = fsync_ms / 2;
        let fault = format!("disk {slow} log {latency}ms meta {latency}ms");
        run_in_groups(size, &format!("{fault}\n{}", failover(killed)));
    }
}

/// Lengthens all links at once, and expects the idle leader to stay. Then kills it.
fn check_long_links(size: usize) {
    for round_trip_ms in ROUND_TRIP_MS {
        let delay = round_trip_ms / 2;
        let idle = format!(
            "mark
net delay={delay}ms..{}ms
run 60s
status L role
term-change
----
L leader
term unchanged",
            delay + 5
        );
        run_in_groups(size, &format!("{idle}\n\n{}", failover("L")));
    }
}

#[test]
fn three_slow_members_replace_their_leader() {
    check_failover_with_slow_disks(3, "all", "L");
}

#[test]
fn five_slow_members_replace_their_leader() {
    check_failover_with_slow_disks(5, "all", "L");
}

#[test]
fn three_members_replace_their_leader_with_one_slow_survivor() {
    check_failover_with_slow_disks(3, "F1", "L");
}

#[test]
fn five_members_replace_their_leader_with_one_slow_survivor_in_the_quorum() {
    check_failover_with_slow_disks(5, "F2", "L F1");
}

#[test]
fn three_distant_members_keep_and_replace_their_leader() {
    check_long_links(3);
}

#[test]
fn five_distant_members_keep_and_replace_their_leader() {
    check_long_links(5);
}
