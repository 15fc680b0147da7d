//! The rows that compare jraft with other systems. Each member is a process of its own, so other
//! programs measure them: `jraft-bench app`, and `bench.py` of jraft-kv.

use std::path::Path;
use std::process::{Command, Stdio};

use jraft_cluster::BoxError;
use serde::Deserialize;

use crate::table::Row;
use crate::{Args, sibling};

const KV_SCRIPT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../jraft-example/kv/scripts/bench.py");
/// The labels and the cases of `bench.py`.
const KV_CASES: [(&str, &str); 3] = [
    ("kv set-pipeline x64 peer", "set:64:16"),
    ("kv set-long-pipeline x64 peer", "set:64:256"),
    ("kv get-pipeline x64 peer", "get:64:16"),
];

/// One run of `jraft-bench app`.
struct Comparison {
    peer: &'static str,
    /// The peer's program in `--peers`, and its arguments.
    worker: &'static str,
    flags: &'static [&'static str],
    /// The labels, and the cases of `jraft-bench app`.
    cases: &'static [(&'static str, &'static str)],
}

const COMPARISONS: [Comparison; 4] = [
    Comparison {
        peer: "dragonboat",
        worker: "dragonboat --worker --tuned --timeout 500ms",
        flags: &[],
        cases: &[
            ("app add x1024 peer", "propose:leader:1024"),
            ("app read x1024 peer", "read:leader:1024"),
        ],
    },
    Comparison {
        peer: "hiqlite",
        worker: "hiqlite-worker",
        flags: &["--sqlite"],
        cases: &[
            ("sqlite insert x256 peer", "propose:leader:256"),
            ("sqlite get-one x256 peer", "get:leader:256"),
            ("sqlite get-local x256 peer", "local:follower:256"),
        ],
    },
    Comparison {
        peer: "raft-rs",
        worker: "raft-rs-loop",
        flags: &["--groups=100", "--idle=0"],
        cases: &[("app 100-groups x1023 peer", "propose:all:1023")],
    },
    Comparison {
        peer: "raft-rs",
        worker: "raft-rs-loop",
        flags: &["--groups=1000", "--idle=0"],
        cases: &[("app 1000-groups x1023 peer", "propose:all:1023")],
    },
];

/// Prints the selected rows.
pub(crate) fn run(args: &Args) -> Result<(), BoxError> {
    let results = tempfile::tempdir()?;
    for comparison in COMPARISONS {
        compare_libraries(args, &comparison, &results.path().join("app.csv"))?;
    }
    for (label, case) in KV_CASES.into_iter().filter(|(label, _)| args.selects(label)) {
        compare_with_redis(args, label, case, &results.path().join("kv.json"))?;
    }
    Ok(())
}

fn compare_libraries(args: &Args, comparison: &Comparison, csv: &Path) -> Result<(), BoxError> {
    let Comparison { peer, worker, flags, cases } = *comparison;
    if !cases.iter().any(|(label, _)| args.selects(label)) {
        return Ok(());
    }
    let peers = args.peers.as_ref().ok_or("the rows `peer` need `--peers`, or `--skip peer`")?;
    let mut command = Command::new(sibling("jraft-bench")?);
    // The reads need the rows that the first case writes.
    command.arg("app").args(cases.iter().map(|(_, case)| case)).args(flags);
    command.arg(format!("--compare={peer}={}", peers.join(worker).display()));
    run_round(command.arg("--csv").arg(csv), args)?;

    let csv = fs_err::read_to_string(csv)?;
    let rate = |library: &str, case: &str| -> Result<f64, BoxError> {
        let start = format!("{library},{case},");
        let rest = csv.lines().find_map(|line| line.strip_prefix(&start)?.split(',').next());
        Ok(rest.ok_or_else(|| format!("{library} has no result for {case}"))?.parse()?)
    };
    for (label, case) in cases.iter().filter(|(label, _)| args.selects(label)) {
        print_row(label, rate("jraft", case)?, peer, rate(peer, case)?)?;
    }
    Ok(())
}

fn compare_with_redis(args: &Args, label: &str, case: &str, json: &Path) -> Result<(), BoxError> {
    #[derive(Deserialize)]
    struct Report {
        results: [Rate; 2],
    }
    #[derive(Deserialize)]
    struct Rate {
        ops_per_s: f64,
    }

    let mut command = Command::new(KV_SCRIPT);
    command.env("JRAFT_KV_BIN", sibling("jraft-kv")?).args([case, "--systems=kv,redis"]);
    run_round(command.arg(format!("--keys={}", args.records)).arg("--json").arg(json), args)?;
    let Report { results: [kv, redis] } = serde_json::from_slice(&fs_err::read(json)?)?;
    print_row(label, kv.ops_per_s, "Redis", redis.ops_per_s)
}

fn run_round(command: &mut Command, args: &Args) -> Result<(), BoxError> {
    command.args(["--rounds=1", &format!("--seconds={}", args.seconds.as_secs_f64())]);
    let program = command.get_program().display().to_string();
    let output = command.stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("cannot run {program}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{program} has failed: {}", String::from_utf8_lossy(&output.stderr)).into())
}

fn print_row(label: &str, rate: f64, peer: &str, peer_rate: f64) -> Result<(), BoxError> {
    let mut row = Row { label: label.to_owned(), calls_per_s: Some(rate), ..Row::default() };
    row.set_rates(rate, peer, peer_rate);
    row.print_json()
}
