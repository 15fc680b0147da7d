//! Tests of `jraft-bench app`.

use std::fs;

use crate::bench::PROGRAM;
use crate::run;

const BRIEF: [&str; 7] = ["app", "--rounds", "1", "--seconds", "0.2", "--warmup", "0"];

#[test]
#[ignore = "takes several seconds"]
fn measures_each_call_in_each_place() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("results.csv");
    let cases = ["propose,once,read:leader,follower,all,client:4", "propose:all,client:4@300"];
    let arguments = [&BRIEF[..], &cases, &["--csv", path.to_str().unwrap()]].concat();
    let (status, out, err) = run(PROGRAM, &arguments);
    assert_eq!(status, Some(0), "{err}");
    let csv = fs::read_to_string(path).unwrap();
    assert_eq!((out.lines().count(), csv.lines().count()), (15, 15), "{out}{csv}");
    let open_loop = csv.lines().filter(|row| row.contains("@300"));
    let rates: Vec<u64> =
        open_loop.map(|row| row.split(',').nth(2).unwrap().parse().unwrap()).collect();
    assert!(rates.len() == 2 && rates.iter().all(|rate| (1..=300).contains(rate)), "{csv}");
}

/// One call at a time cannot keep up with 20,000 per second. Each call then waits for all earlier
/// ones, so the median latency is about 30 times the interval between two completions. With 60
/// calls, the program never compares the delay with its limit, so the speed of the disk is
/// irrelevant.
#[test]
#[ignore = "takes several seconds"]
fn open_loop_latency_includes_the_delay_before_a_call() {
    let case = "propose:follower:1@20000";
    let arguments = ["app", case, "--rounds", "1", "--seconds", "0.003", "--warmup", "0"];
    let (status, out, err) = run(PROGRAM, &arguments);
    assert_eq!(status, Some(0), "{err}");
    let row: Vec<_> = out.lines().last().unwrap().split_whitespace().collect();
    let [ops_per_s, p50_us] = [row[2], row[4]].map(|number| number.parse::<u64>().unwrap());
    assert!(p50_us > 10 * 1_000_000 / ops_per_s, "{out}");
}

#[test]
#[ignore = "takes several seconds"]
fn lost_write_exits_with_1() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("worker.sh");
    let script = r#"while read -r request; do case $request in
        *is_leader*) echo true ;;
        *counter*) echo 0 ;;
        *) echo '{"acknowledged":1,"rejected":0,"unknown":0,"ops_per_s":1,"latencies":[]}' ;;
    esac; done"#;
    fs::write(&path, script).unwrap();
    let compare = format!("lossy=sh {}", path.display());
    let arguments = [&BRIEF[..], &["propose:leader:1", "--compare", &compare]].concat();
    let (status, _, err) = run(PROGRAM, &arguments);
    assert_eq!(status, Some(1), "{err}");
    assert!(err.contains("lossy: wrong counter: expected 1, got 0"), "{err}");
}

#[test]
#[ignore = "takes several seconds"]
fn reports_leaders_and_failover_of_many_groups() {
    let groups = ["propose:all,client:6", "--groups", "12", "--idle", "0.2", "--kill"];
    let (status, out, err) = run(PROGRAM, &[&BRIEF[..], &groups].concat());
    assert_eq!(status, Some(0), "{err}");
    let row: Vec<_> = out.lines().last().unwrap().split_whitespace().collect();
    let leaders: u32 = row[3].split('/').map(|count| count.parse::<u32>().unwrap()).sum();
    assert_eq!(leaders, 12, "{out}");
    assert!(row[2].parse::<u32>().is_ok(), "no failover time: {out}");
}
