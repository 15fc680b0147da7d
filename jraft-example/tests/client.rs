//! Tests the client's member selection, retries and exit status against a fake transport.

use std::sync::Arc;
use std::time::Duration;

use crate::support::fake::{Behavior, FakeTransport, PEERS};
use clap::Parser;
use jraft_core::env::{Rng, SeededRng};
use jraft_example::client::commands::{self, ACKED, ClientArgs, REJECTED, UNKNOWN};
use jraft_example::client::new_request_id;
use jraft_example::cluster::verify;
use jraft_example::counter::{NotAcked, Operation};
use jraft_example::load::UnresolvedWrite;

/// Runs `counter-client counter a:1,b:1,c:1 ARGUMENTS`. Returns the exit status, stdout and stderr.
async fn run(fake: &Arc<FakeTransport>, arguments: &[&str]) -> (u8, String, String) {
    let line = ["counter-client", "counter", PEERS].iter().chain(arguments);
    let args = ClientArgs::try_parse_from(line).unwrap();
    let (mut out, mut err) = (Vec::new(), Vec::new());
    let status = commands::run(args, Arc::clone(fake) as _, &mut out, &mut err).await.unwrap();
    (status, String::from_utf8(out).unwrap(), String::from_utf8(err).unwrap())
}

fn rejection() -> Behavior {
    Behavior::Fails(NotAcked::Rejected("no leader is known".to_owned()))
}

fn unknown_outcome() -> Behavior {
    Behavior::Fails(NotAcked::Unknown("the node has shut down".to_owned()))
}

#[tokio::test(start_paused = true)]
async fn prints_only_value_to_stdout() {
    // `script` uses the listed behaviors for successive requests, then repeats the last one.
    let fake = FakeTransport::script(&[Behavior::Applied]);
    assert_eq!(run(&fake, &["add", "5"]).await, (ACKED, "5\n".into(), String::new()));
    assert_eq!(run(&fake, &["add", "-7"]).await, (ACKED, "-2\n".into(), String::new()));
    assert_eq!(run(&fake, &["get"]).await, (ACKED, "-2\n".into(), String::new()));
}

#[tokio::test(start_paused = true)]
async fn skips_unreachable_or_slow_node() {
    for (behavior, case) in [(Behavior::NotConnected, "refused"), (Behavior::Timeout, "slow")] {
        let fake =
            FakeTransport::new(
                move |to| if to == "a:1" { behavior.clone() } else { Behavior::Applied },
            );
        let mut client = fake.client(Duration::from_secs(10));
        assert_eq!(client.add(5).await, Ok(5), "{case}");
        assert_eq!(client.get().await, Ok(5), "{case}");
        assert_eq!(
            fake.request_targets(),
            ["a:1", "b:1", "b:1"],
            "must stay with the responsive node"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn add_is_rejected_without_leader() {
    for behavior in [rejection(), Behavior::NotConnected] {
        let fake = FakeTransport::script(&[behavior]);
        let (status, out, err) = run(&fake, &["add", "5", "--timeout-ms", "500"]).await;
        assert_eq!((status, out.as_str()), (REJECTED, ""));
        assert!(err.contains("nothing was changed"), "{err}");
        assert!(
            err.ends_with(
                "run `jraft-admin counter a:1,b:1,c:1 why` to check whether the group has a \
                 leader\n"
            ),
            "{err}"
        );
        assert!(fake.request_targets().len() > 5, "the client must retry until the timeout");
        assert!(fake.request_targets().len() < 100, "the client must back off between retries");
    }
}

#[tokio::test(start_paused = true)]
async fn add_without_response_has_unknown_outcome() {
    for behavior in [Behavior::Timeout, Behavior::ResponseLost, unknown_outcome()] {
        let fake = FakeTransport::script(&[behavior]);
        let (status, out, err) = run(&fake, &["add", "5", "--timeout-ms", "500"]).await;
        assert_eq!((status, out.as_str()), (UNKNOWN, ""));
        assert!(err.contains("may have been applied"), "{err}");
        // A read changes nothing, so its outcome is never unknown.
        assert_eq!(run(&fake, &["get", "--timeout-ms", "500"]).await.0, REJECTED);
    }
}

#[tokio::test(start_paused = true)]
async fn retries_with_same_id_after_lost_response() {
    let fake = FakeTransport::script(&[
        Behavior::ResponseLost,
        Behavior::Timeout,
        Behavior::ResponseLost,
        Behavior::NotConnected,
        Behavior::Applied,
    ]);
    assert_eq!(run(&fake, &["add", "5"]).await, (ACKED, "5\n".into(), String::new()));
    assert_eq!(fake.value(), 5);
    let operations = fake.operations();
    assert_eq!(operations.len(), 5);
    assert!(operations.iter().all(|operation| *operation == operations[0]), "{operations:?}");
    assert_eq!(run(&fake, &["add", "5"]).await.1, "10\n", "a new request must be applied");
}

#[tokio::test(start_paused = true)]
async fn later_rejection_keeps_outcome_unknown() {
    let fake = FakeTransport::script(&[Behavior::ResponseLost, rejection()]);
    assert_eq!(run(&fake, &["add", "5", "--timeout-ms", "500"]).await.0, UNKNOWN);
}

#[tokio::test(start_paused = true)]
async fn overflow_is_rejected_without_retry() {
    let fake = FakeTransport::script(&[Behavior::Applied]);
    let max = i64::MAX.to_string();
    assert_eq!(run(&fake, &["add", &max]).await.1, format!("{max}\n"));
    let (status, _, err) = run(&fake, &["add", "1"]).await;
    assert_eq!(status, REJECTED);
    assert!(err.contains("would overflow") && !err.contains("jraft-admin"), "{err}");
    assert_eq!((fake.value(), fake.request_targets().len()), (i64::MAX, 2));
}

#[tokio::test(start_paused = true)]
async fn contacts_only_node_given_by_to_option() {
    let fake = FakeTransport::script(&[Behavior::NotConnected, Behavior::Applied]);
    assert_eq!(run(&fake, &["--to", "b:1", "add", "5"]).await.1, "5\n");
    assert_eq!(fake.request_targets(), ["b:1", "b:1"]);
}

#[tokio::test(start_paused = true)]
async fn load_prints_one_line_of_json() {
    let mut requests = 0;
    let fake = FakeTransport::new(move |_| {
        requests += 1;
        // Occasional timeouts let the paused clock advance, which happens only while all tasks are
        // idle. Without them, the load would never end.
        if requests % 100 == 0 { Behavior::Timeout } else { Behavior::Applied }
    });
    let load = ["load", "--concurrency", "3", "--seconds", "5", "--reads", "50"];
    let (status, out, _) = run(&fake, &load).await;
    assert_eq!(status, ACKED);
    assert_eq!(out.lines().count(), 1);
    let line: serde_json::Value = serde_json::from_str(&out).unwrap();
    let keys: Vec<&str> = line.as_object().unwrap().keys().map(String::as_str).collect();
    assert_eq!(
        keys,
        [
            "acked",
            "failed",
            "longest_gap_ms",
            "ops_per_s",
            "p50_us",
            "p99_us",
            "read_p50_us",
            "reads_per_s",
            "unknown"
        ]
    );
    assert_eq!(line["acked"], fake.value());
    assert_eq!((&line["unknown"], &line["failed"]), (&0.into(), &0.into()));
    assert!(line["ops_per_s"].as_u64().unwrap() > 10);
    let (reads, adds) = (line["reads_per_s"].as_u64(), line["ops_per_s"].as_u64());
    assert!(reads.unwrap().abs_diff(adds.unwrap()) <= 2, "{line}");
}

#[test]
fn rejects_invalid_arguments() {
    for arguments in [
        &["counter", PEERS][..],
        &["counter", "a", "get"],
        &["9", PEERS, "get"], // Invalid group name.
        &["counter", PEERS, "add"],
        &["counter", PEERS, "add", "x"],
        &["counter", PEERS, "load", "--concurrency", "0"],
        &["counter", PEERS, "load", "--concurrency", "1025"],
        &["counter", PEERS, "--to", "b", "get"],
    ] {
        let line = ["counter-client"].iter().chain(arguments);
        assert!(ClientArgs::try_parse_from(line).is_err(), "{arguments:?}");
    }
}

/// Under random faults, each acknowledged write is applied exactly once. So is each write with an
/// unknown outcome, after `verify` has retried it.
#[tokio::test(start_paused = true)]
async fn applies_adds_exactly_once_under_random_faults() {
    let mut unresolved_count = 0;
    for seed in 0..50 {
        let mut rng = SeededRng::new(seed).stream("outcomes");
        let fake = FakeTransport::new(move |_| match rng() % 8 {
            0 => Behavior::ResponseLost,
            1 => Behavior::Timeout,
            2 => Behavior::NotConnected,
            3 => rejection(),
            4 => unknown_outcome(),
            _ => Behavior::Applied,
        });
        // `acked` is the sum of the acknowledged deltas.
        let (mut acked, mut unresolved) = (0, Vec::new());
        let mut clients: Vec<_> = (0..3).map(|_| fake.client(Duration::from_millis(10))).collect();
        for iteration in 0..90 {
            let (id, delta) = (new_request_id(), 1 + iteration as i64 % 7);
            match clients[iteration % 3].add_once(id, delta).await {
                Ok(_) => acked += delta,
                Err(NotAcked::Unknown(_)) => unresolved.push(UnresolvedWrite { id, delta }),
                Err(NotAcked::Rejected(_)) => {}
            }
        }
        unresolved_count += unresolved.len();
        let mut client = fake.client(Duration::from_secs(1000));
        let initial_value = 0;
        let verdict = verify(&mut client, initial_value, acked, &unresolved).await.unwrap();
        assert!(verdict.is_consistent(), "seed {seed}: {verdict:?}");
        assert!(acked > 0 && verdict.growth == fake.value(), "seed {seed}: {verdict:?}");
        let mismatch = verify(&mut client, initial_value, acked + 1, &unresolved).await.unwrap();
        assert!(!mismatch.is_consistent(), "seed {seed}: {mismatch:?}");
    }
    assert!(unresolved_count > 100, "only {unresolved_count} writes had an unknown outcome");
}

#[tokio::test(start_paused = true)]
async fn verify_fails_if_outcome_stays_unknown() {
    let fake = FakeTransport::script(&[Behavior::Timeout]);
    let write = UnresolvedWrite { id: new_request_id(), delta: 1 };
    let mut client = fake.client(Duration::from_secs(1));
    let (initial_value, acked) = (0, 0);
    let error = verify(&mut client, initial_value, acked, &[write]).await.unwrap_err();
    assert!(matches!(error, NotAcked::Unknown(_)));
    assert!(matches!(fake.operations()[0], Operation::Add { id, .. } if id == write.id));
}
