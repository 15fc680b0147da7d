//! Runs `kill-loop` for a few rounds.

use std::fs::read_to_string;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_kill-loop");

/// Runs `kill-loop` with short election timeouts. Returns the exit status, stdout and the final
/// JSON.
fn kill(arguments: &[&str]) -> (Option<i32>, String, serde_json::Value) {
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
const GENEROUS_LIMITS: [&str; 6] = ["--max-ms", "60000", "--p50-ms", "60000", "--p99-ms", "60000"];

#[test]
#[ignore = "takes half a minute"]
fn next_run_shrinks_to_three_after_membership_changes() {
    let folder = tempfile::tempdir().unwrap();
    let data = ["--data", folder.path().to_str().unwrap()];
    let peers = || read_to_string(folder.path().join("peers")).unwrap().split(',').count();
    let members = ["--how", "members", "--rounds", "6"];
    let (status, lines, line) = kill(&[&members, &data[..], &GENEROUS_LIMITS].concat());
    assert_eq!(status, Some(0), "{lines}");
    let changes = ["added", "removed", "replaced"].map(|kind| line["changes"][kind].as_u64());
    assert_eq!(changes.into_iter().flatten().sum::<u64>(), 6, "{line}");
    assert_eq!((&line["rounds"], &line["kept"]), (&6.into(), &true.into()), "{line}");
    assert_eq!(peers(), 5);

    let (status, lines, _) = kill(&[&["--rounds", "1"], &data[..], &GENEROUS_LIMITS].concat());
    assert_eq!(status, Some(0), "{lines}");
    assert_eq!(peers(), 3);
}

#[test]
#[ignore = "takes half a minute"]
fn prints_a_distribution_and_a_line_of_json() {
    for how in [&["--leader"][..], &["--random"], &["--how", "stop"], &["--how", "transfer"]] {
        let (status, lines, line) = kill(&[&["--rounds", "2"], how, &GENEROUS_LIMITS].concat());
        assert_eq!(status, Some(0), "{lines}");
        assert_eq!((&line["rounds"], &line["seed"]), (&2.into(), &5.into()));
        assert_eq!((&line["kept"], &line["in_time"]), (&true.into(), &true.into()), "{line}");
        assert!(line["acked"].as_u64().unwrap() > 0);
        if how != ["--random"] {
            assert_eq!(line["fail_overs"], 2);
            assert!(lines.contains(" ms    "), "{lines}");
        }
        if how[0] == "--how" {
            assert_eq!((&line["unknown"], &line["failed"]), (&0.into(), &0.into()), "{line}");
        }
    }
}

#[test]
#[ignore = "takes some seconds"]
fn a_fail_over_that_takes_too_long_is_a_failure() {
    let (status, lines, line) = kill(&["--rounds", "1", "--max-ms", "1"]);
    assert_eq!(status, Some(1), "{lines}");
    assert_eq!((&line["kept"], &line["in_time"]), (&true.into(), &false.into()), "{line}");
}
