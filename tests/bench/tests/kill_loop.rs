//! Runs `kill-loop` for a few rounds.

use std::fs::read_to_string;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_kill-loop");

/// Runs `kill-loop` with short election timeouts. Returns the exit status, stdout and the final
/// JSON.
fn run_kill_loop(arguments: &[&str]) -> (Option<i32>, String, serde_json::Value) {
    let options =
        ["election_timeout_ms=300", "max_election_delay_ms=200", "wal_segment_bytes=1048576"];
    let set = options.iter().flat_map(|option| ["--set", option]);
    let (status, lines, err) =
        crate::run(PROGRAM, &[arguments, &["--seed", "5"], &set.collect::<Vec<_>>()].concat());
    let last = lines.lines().last().unwrap_or_default();
    let line = serde_json::from_str(last).unwrap_or_else(|_| panic!("{lines}{err}"));
    (status, lines, line)
}

/// Disables the failover time limits, which these tests do not check.
const RELAXED_LIMITS: [&str; 6] = ["--max-ms", "60000", "--p50-ms", "60000", "--p99-ms", "60000"];

#[test]
#[ignore = "takes half a minute"]
fn next_run_shrinks_back_to_three_members() {
    let dir = tempfile::tempdir().unwrap();
    let data = ["--data", dir.path().to_str().unwrap()];
    let peers = || read_to_string(dir.path().join("peers")).unwrap().split(',').count();
    let members = ["--mode", "members", "--rounds", "6"];
    let (status, lines, line) = run_kill_loop(&[&members, &data[..], &RELAXED_LIMITS].concat());
    assert_eq!(status, Some(0), "{lines}");
    let changes = ["added", "removed", "replaced"].map(|kind| line["changes"][kind].as_u64());
    assert_eq!(changes.into_iter().flatten().sum::<u64>(), 6, "{line}");
    assert_eq!((&line["rounds"], &line["consistent"]), (&6.into(), &true.into()), "{line}");
    assert_eq!(peers(), 5);

    let (status, lines, _) =
        run_kill_loop(&[&["--rounds", "1"], &data[..], &RELAXED_LIMITS].concat());
    assert_eq!(status, Some(0), "{lines}");
    assert_eq!(peers(), 3);
}

#[test]
#[ignore = "takes half a minute"]
fn prints_histogram_and_json_report() {
    for mode in [&["--leader"][..], &["--random"], &["--mode", "stop"], &["--mode", "transfer"]] {
        let (status, lines, line) =
            run_kill_loop(&[&["--rounds", "2"], mode, &RELAXED_LIMITS].concat());
        assert_eq!(status, Some(0), "{lines}");
        assert_eq!((&line["rounds"], &line["seed"]), (&2.into(), &5.into()));
        assert_eq!(
            (&line["consistent"], &line["within_limits"]),
            (&true.into(), &true.into()),
            "{line}"
        );
        assert!(line["acked"].as_u64().unwrap() > 0);
        if mode != ["--random"] {
            assert_eq!(line["failovers"], 2);
            assert!(lines.contains(" ms    "), "{lines}");
        }
        if mode[0] == "--mode" {
            assert_eq!((&line["unknown"], &line["failed"]), (&0.into(), &0.into()), "{line}");
        }
    }
}

#[test]
#[ignore = "takes several seconds"]
fn slow_failover_exits_with_1() {
    let (status, lines, line) = run_kill_loop(&["--rounds", "1", "--max-ms", "1"]);
    assert_eq!(status, Some(1), "{lines}");
    assert_eq!(
        (&line["consistent"], &line["within_limits"]),
        (&true.into(), &false.into()),
        "{line}"
    );
}
