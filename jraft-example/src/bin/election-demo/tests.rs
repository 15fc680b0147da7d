//! Runs the demo on virtual time, where the load of the machine cannot cause an election.

use std::cell::Cell;
use std::io::{Read, Seek};
use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use jraft_core::{Runtime, Term};
use jraft_test_support::tokio_env;
use slog::{Discard, Logger, o};

use crate::scenario::{Demo, Isolation};
use crate::timeline::Timeline;

/// Returns the results of the parts 2 and 3, and the output of each part.
async fn run_demo(seed: u64) -> ([Isolation; 2], Vec<String>) {
    let next_seed = Cell::new(seed * 100);
    let new_runtime = || {
        // With equal seeds, all nodes would have equal timeouts.
        let seed = next_seed.replace(next_seed.get() + 1);
        let log = Logger::root(Discard, o!());
        Runtime::builder().env(tokio_env(seed, SystemTime::UNIX_EPOCH, log))
    };
    let mut file = tempfile::tempfile().unwrap();
    let demo = Demo {
        timeline: Timeline::new(file.try_clone().unwrap()),
        election_timeout: Duration::from_millis(300),
        new_runtime: &new_runtime,
        interrupt: std::future::pending().boxed_local().shared(),
    };
    let results = demo.run().await.unwrap();
    let mut output = String::new();
    file.rewind().unwrap();
    file.read_to_string(&mut output).unwrap();
    (results, output.split("\nPart ").skip(1).map(str::to_owned).collect())
}

#[tokio::test(start_paused = true)]
async fn isolated_candidate_deposes_leader_only_without_step_down_when_vote_timedout() {
    for seed in 0..5 {
        let ([enabled, disabled], parts) = run_demo(seed).await;
        let context = format!("seed {seed}:\n{}", parts.concat());

        assert_eq!(enabled.candidate_term_at_return, enabled.candidate_term_at_start, "{context}");
        assert_eq!(
            enabled.leader_term_after_return, enabled.leader_term_before_return,
            "{context}"
        );
        let (_, after_return) = parts[1].rsplit_once("==> reconnecting").unwrap();
        assert!(!after_return.contains("role changed from leader"), "{context}");

        assert!(
            disabled.candidate_term_at_return.0 >= disabled.candidate_term_at_start.0 + 2,
            "{context}"
        );
        assert!(disabled.leader_term_after_return > disabled.candidate_term_at_return, "{context}");
        let (_, after_return) = parts[2].rsplit_once("==> reconnecting").unwrap();
        assert!(after_return.contains("role changed from leader"), "{context}");

        assert!(enabled.summary().contains("stays the leader"), "{context}");
        assert!(disabled.summary().contains("steps down"), "{context}");
    }
}

#[tokio::test(start_paused = true)]
async fn new_leader_logs_each_step_of_its_election_in_order() {
    let (_, parts) = run_demo(1).await;
    let (_, after_isolation) = parts[0].split_once("==> isolating the leader").unwrap();
    let elected = after_isolation.lines().find(|line| line.contains("to leader (term 2)")).unwrap();
    let name = elected.split_whitespace().nth(2).unwrap().trim_end_matches(':');
    let prefix = format!(" ms  {name}: ");
    let mut lines = after_isolation.lines().filter_map(|line| Some(line.split_once(&prefix)?.1));
    for step in [
        "election timeout",
        "requesting pre-votes term=2 ballot=1/2",
        "received pre-vote",
        "stopped election timer",
        "role changed from follower (term 1) to candidate (term 2)",
        "started vote timer",
        &format!("persisted term and vote term=2 voted_for={name}"),
        "requesting votes term=2 ballot=1/2",
        "received vote",
        "stopped vote timer",
        "role changed from candidate (term 2) to leader (term 2)",
        "started step-down timer",
    ] {
        assert!(lines.any(|line| line.starts_with(step)), "`{step}` is missing in:\n{}", parts[0]);
    }
}

#[test]
fn summary_does_not_blame_candidate_without_higher_term() {
    let isolation = Isolation {
        candidate_term_at_start: Term(2),
        candidate_term_at_return: Term(2),
        leader_term_before_return: Term(2),
        leader_term_after_return: Term(3),
    };
    assert!(isolation.summary().contains("unknown"), "{}", isolation.summary());
}
