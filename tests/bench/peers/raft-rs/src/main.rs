//! An upper bound for the throughput of many groups: TiKV's raft-rs in a minimal durable loop.
//!
//! It has no snapshots, recovery, retries, timeouts, limits or metrics, so it is not a peer. This
//! file implements the worker protocol of `jraft-bench app`, and `member` the loop.

#[path = "../../load.rs"]
mod load;
mod member;

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use load::{argument, generate, is_supported};
use member::Member;
use serde_json::{Value, json};

const CALLS: [&str; 1] = ["propose"];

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
        let response = match (&member, request["request"].as_str().unwrap()) {
            (Some(member), "is_leader") => json!(member.leads_first_group.load(Relaxed)),
            (Some(member), "leaders") => json!(member.leaders.load(Relaxed)),
            (Some(member), "counter") => json!(sum_of_counters(member).await),
            (Some(member), "load") if is_supported(&request) => generate(member, &request).await,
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

async fn call(member: &Member, _call: &str) {
    member.propose(fastrand::usize(..member.groups), 1).await;
}
