//! Runs a few rounds of `kill-loop`, the program that repeatedly disrupts a cluster under load and
//! measures the failover time.

use std::fs::read_to_string;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_kill-loop");

/// Runs `kill-loop` with short election timeouts. Returns the exit status, stdout, and the JSON
/// report from the last line of stdout.
fn run_kill_loop(arguments: &[&str]) -> (Option<i32>, String, serde_json::Value) {
    let options =
        ["election_timeout_ms=300", "max_election_delay_ms=200", "wal_segment_bytes=1048576"];
    let set = options.iter().flat_map(|option| ["--set", option]);
    let (status, stdout, err) =
        crate::run(PROGRAM, &[&set.collect::<Vec<_>>()[..], &["--seed", "5"], arguments].concat());
    let last = stdout.lines().last().unwrap_or_default();
    let report = serde_json::from_str(last).unwrap_or_else(|_| panic!("{stdout}{err}"));
    (status, stdout, report)
}

/// Arguments that raise the failover time limits to one minute, for tests that do not check them.
const RELAXED_LIMITS: [&str; 6] = ["--max-ms", "60000", "--p50-ms", "60000", "--p99-ms", "60000"];

/// With the fixed seed that `run_kill_loop` uses, the first run, which changes the membership, ends
/// with five members. The next run on the same data directory, in the default mode, must reduce the
/// group to three.
#[test]
#[ignore = "takes half a minute"]
fn next_run_shrinks_back_to_three_members() {
    let dir = tempfile::tempdir().unwrap();
    let data = ["--data", dir.path().to_str().unwrap()];
    let member_count = || read_to_string(dir.path().join("peers")).unwrap().split(',').count();
    let members = ["--mode", "members", "--rounds", "6"];
    let (status, stdout, report) = run_kill_loop(&[&members, &data[..], &RELAXED_LIMITS].concat());
    assert_eq!(status, Some(0), "{stdout}");
    let changes = ["added", "removed", "replaced"].map(|kind| report["changes"][kind].as_u64());
    assert_eq!(changes.into_iter().flatten().sum::<u64>(), 6, "{report}");
    assert_eq!((&report["rounds"], &report["consistent"]), (&6.into(), &true.into()), "{report}");
    assert_eq!(member_count(), 5);

    let (status, stdout, _) =
        run_kill_loop(&[&["--rounds", "1"], &data[..], &RELAXED_LIMITS].concat());
    assert_eq!(status, Some(0), "{stdout}");
    assert_eq!(member_count(), 3);
}

#[test]
#[ignore = "takes half a minute"]
fn prints_histogram_and_json_report() {
    // `--leader` kills the leader in each round, and `--random` kills a random node.
    for mode in [&["--leader"][..], &["--random"], &["--mode", "stop"], &["--mode", "transfer"]] {
        let (status, stdout, report) =
            run_kill_loop(&[&["--rounds", "2"], mode, &RELAXED_LIMITS].concat());
        assert_eq!(status, Some(0), "{stdout}");
        assert_eq!((&report["rounds"], &report["seed"]), (&2.into(), &5.into()));
        assert_eq!(
            (&report["consistent"], &report["within_limits"]),
            (&true.into(), &true.into()),
            "{report}"
        );
        assert!(report["acked"].as_u64().unwrap() > 0);
        if mode != ["--random"] {
            assert_eq!(report["failovers"], 2);
            // A histogram must be printed. Each of its rows contains this string.
            assert!(stdout.contains(" ms    "), "{stdout}");
        }
        if mode[0] == "--mode" {
            assert_eq!((&report["unknown"], &report["failed"]), (&0.into(), &0.into()), "{report}");
        }
    }
}

/// A paused leader refuses no connection, so it is replaced only after an election timeout. The
/// clients retry on the new leader, and see no error.
#[test]
#[ignore = "takes several seconds"]
fn paused_leader_is_replaced_after_election_timeout() {
    let (status, stdout, report) =
        run_kill_loop(&[&["--mode", "pause", "--rounds", "2"][..], &RELAXED_LIMITS].concat());
    assert_eq!(status, Some(0), "{stdout}");
    assert_eq!(report["failovers"], 2, "{stdout}");
    assert_eq!((&report["unknown"], &report["failed"]), (&0.into(), &0.into()), "{report}");
    // The election timeout of 300 ms starts with the last heartbeat, a little before the pause.
    assert!(report["max_ms"].as_u64().unwrap() >= 250, "{report}");
}

#[test]
#[ignore = "takes several seconds"]
fn slow_failover_exits_with_1() {
    let (status, stdout, report) = run_kill_loop(&["--rounds", "1", "--max-ms", "1"]);
    assert_eq!(status, Some(1), "{stdout}");
    assert_eq!(
        (&report["consistent"], &report["within_limits"]),
        (&true.into(), &false.into()),
        "{report}"
    );
}

/// The servers take frequent snapshots and retain no log, so a node that has lost its disk needs a
/// snapshot for each group that has taken one.
#[test]
#[ignore = "takes 20 seconds"]
fn many_groups_survive_kills_and_lost_disks() {
    // With the short timeout of the other tests, a busy machine would cause constant elections.
    let groups =
        ["--groups", "20", "--rounds", "3", "--random", "--set", "election_timeout_ms=1000"];
    for mode in ["kill", "wipe"] {
        let (status, stdout, report) =
            run_kill_loop(&[&["--mode", mode], &groups[..], &RELAXED_LIMITS].concat());
        assert_eq!(status, Some(0), "{stdout}");
        assert_eq!((&report["consistent"], &report["unknown"]), (&true.into(), &0.into()));
        assert_eq!(report["failovers"], 3);
    }
}
