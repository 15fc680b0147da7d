//! An upper bound for the throughput of many groups: TiKV's raft-rs in a minimal durable loop.
//!
//! It has no snapshots, recovery, retries, timeouts, limits or metrics, so it is not a peer. This
//! file implements the worker protocol of `jraft-bench app`, and `member` the loop.

mod member;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use member::Member;
use serde_json::{Value, json};

fn argument(name: &str) -> Option<String> {
    let arguments =
        std::env::args().flat_map(|it| it.split('=').map(str::to_owned).collect::<Vec<_>>());
    arguments.skip_while(|argument| argument != name).nth(1)
}

#[tokio::main]
async fn main() {
    let groups = argument("--groups").map_or(1, |groups| groups.parse().unwrap());
    let start = |me: String| {
        Member::start(&me, &argument("--peers").unwrap(), argument("--data").unwrap(), groups)
    };
    // Without `--self`, the worker is a remote client, which supports no load.
    let member = argument("--self").map(start);
    for line in std::io::stdin().lines() {
        let request: Value = serde_json::from_str(&line.unwrap()).unwrap();
        let is_supported_load = request["call"] == "propose" && request["rate"].is_null();
        let response = match (&member, request["request"].as_str().unwrap()) {
            (Some(member), "is_leader") => json!(member.leads_first_group.load(Relaxed)),
            (Some(member), "leaders") => json!(member.leaders.load(Relaxed)),
            (Some(member), "counter") => json!(sum_of_counters(member).await),
            (Some(member), "load") if is_supported_load => generate(member, &request).await,
            _ => Value::Null,
        };
        println!("{response}");
    }
    std::process::exit(0);
}

/// Reads each counter by adding 0. A proposal is lost if its group has no leader yet.
async fn sum_of_counters(member: &Member) -> u64 {
    let mut sum = 0;
    for group in 0..member.groups {
        sum += loop {
            let read = tokio::time::timeout(Duration::from_secs(1), member.propose(group, 0));
            if let Ok(counter) = read.await {
                break counter;
            }
        };
    }
    sum
}

/// Runs a closed loop, and times the calls of at most 32 callers.
async fn generate(member: &Arc<Member>, load: &Value) -> Value {
    let [callers, warmup_ms, measure_ms] =
        ["callers", "warmup_ms", "measure_ms"].map(|key| load[key].as_u64().unwrap());
    let start = Instant::now() + Duration::from_millis(warmup_ms);
    let end = start + Duration::from_millis(measure_ms);
    let call_repeatedly = |caller, member: Arc<Member>| async move {
        let (mut acknowledged, mut measured, mut latencies) = (0, 0, Vec::new());
        let mut sent_at = Instant::now();
        while sent_at < end {
            member.propose(fastrand::usize(..member.groups), 1).await;
            let now = Instant::now();
            acknowledged += 1;
            measured += u64::from((start..end).contains(&now));
            if caller < 32 && sent_at >= start {
                latencies.push((now - sent_at).as_micros() as u64);
            }
            sent_at = now;
        }
        (acknowledged, measured, latencies)
    };
    let spawn = |caller| tokio::spawn(call_repeatedly(caller, Arc::clone(member)));
    let (mut acknowledged, mut measured, mut latencies) = (0_u64, 0, BTreeMap::<u64, u64>::new());
    for caller in (0..callers).map(spawn).collect::<Vec<_>>() {
        let result = caller.await.unwrap();
        (acknowledged, measured) = (acknowledged + result.0, measured + result.1);
        result.2.into_iter().for_each(|micros| *latencies.entry(micros).or_default() += 1);
    }
    json!({
        "acknowledged": acknowledged,
        "rejected": 0,
        "unknown": 0,
        "ops_per_s": measured as f64 * 1000.0 / measure_ms as f64,
        "latencies": Vec::from_iter(latencies),
    })
}
