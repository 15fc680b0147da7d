//! The arguments and the load of the Rust workers of `jraft-bench app`. Each has its own `Member`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::Member;

/// Returns the value of the option `name`, which follows it after a space or `=`.
pub fn argument(name: &str) -> Option<String> {
    let arguments: Vec<String> = std::env::args().collect();
    let mut words = arguments.iter().flat_map(|argument| argument.split('='));
    words.find(|word| *word == name)?;
    words.next().map(str::to_owned)
}

pub fn is_supported(load: &Value) -> bool {
    crate::CALLS.iter().any(|call| load["call"] == *call) && load["rate"].is_null()
}

/// Runs a closed loop, and times the calls of at most 32 callers.
pub async fn generate(member: &Arc<Member>, load: &Value) -> Value {
    let [callers, warmup_ms, measure_ms] =
        ["callers", "warmup_ms", "measure_ms"].map(|key| load[key].as_u64().unwrap());
    let start = Instant::now() + Duration::from_millis(warmup_ms);
    let end = start + Duration::from_millis(measure_ms);
    let call = *crate::CALLS.iter().find(|call| load["call"] == **call).unwrap();
    let call_repeatedly = |caller, member: Arc<Member>| async move {
        let mut acknowledged = 0;
        let mut measured = 0;
        let mut latencies = Vec::new();
        let mut sent_at = Instant::now();
        while sent_at < end {
            crate::call(&member, call).await;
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
    let mut acknowledged = 0_u64;
    let mut measured = 0;
    let mut latencies = BTreeMap::<u64, u64>::new();
    for caller in (0..callers).map(spawn).collect::<Vec<_>>() {
        let (caller_acknowledged, caller_measured, caller_latencies) = caller.await.unwrap();
        acknowledged += caller_acknowledged;
        measured += caller_measured;
        for micros in caller_latencies {
            *latencies.entry(micros).or_default() += 1;
        }
    }
    json!({
        "acknowledged": acknowledged,
        "rejected": 0,
        "unknown": 0,
        "ops_per_s": measured as f64 * 1000.0 / measure_ms as f64,
        "latencies": Vec::from_iter(latencies),
    })
}
