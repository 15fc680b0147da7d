//! The client against a group without sockets: which nodes it asks, what it repeats, how it ends.

use std::sync::Arc;
use std::time::Duration;

use crate::support::fake::{Fake, Fate, PEERS};
use clap::Parser;
use jraft_core::env::{Rng, SeededRng};
use jraft_example::client::commands::{self, ACKED, ClientArgs, REFUSED, UNKNOWN};
use jraft_example::client::new_request_id;
use jraft_example::cluster::verify;
use jraft_example::counter::{NotAcked, Wish};
use jraft_example::load::Doubt;

/// Runs `counter-client counter a:1,b:1,c:1 ARGUMENTS`: exit status, standard output, standard error.
async fn run(fake: &Arc<Fake>, arguments: &[&str]) -> (u8, String, String) {
    let line = ["counter-client", "counter", PEERS].iter().chain(arguments);
    let args = ClientArgs::try_parse_from(line).unwrap();
    let (mut out, mut err) = (Vec::new(), Vec::new());
    let status = commands::run(args, Arc::clone(fake) as _, &mut out, &mut err).await.unwrap();
    (status, String::from_utf8(out).unwrap(), String::from_utf8(err).unwrap())
}

fn refusal() -> Fate {
    Fate::Says(NotAcked::Refused("no leader is known".to_owned()))
}

fn doubt() -> Fate {
    Fate::Says(NotAcked::Unknown("the node has ended".to_owned()))
}

#[tokio::test(start_paused = true)]
async fn the_value_stands_alone_on_standard_output() {
    let fake = Fake::script(&[Fate::Applied]);
    assert_eq!(run(&fake, &["add", "5"]).await, (ACKED, "5\n".into(), String::new()));
    assert_eq!(run(&fake, &["add", "-7"]).await, (ACKED, "-2\n".into(), String::new()));
    assert_eq!(run(&fake, &["get"]).await, (ACKED, "-2\n".into(), String::new()));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_down_or_slow_is_passed_over() {
    for (fate, status) in [(Fate::NotConnected, "refused"), (Fate::Silence, "slow")] {
        let fake = Fake::new(move |to| if to == "a:1" { fate.clone() } else { Fate::Applied });
        let mut client = fake.client(Duration::from_secs(10));
        assert_eq!(client.add(5).await, Ok(5), "{status}");
        assert_eq!(client.get().await, Ok(5), "{status}");
        assert_eq!(fake.asked(), ["a:1", "b:1", "b:1"], "the one that answers is asked again");
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_leader_it_is_refused_for_certain() {
    for fate in [refusal(), Fate::NotConnected] {
        let fake = Fake::script(&[fate]);
        let (status, out, err) = run(&fake, &["add", "5", "--timeout-ms", "500"]).await;
        assert_eq!((status, out.as_str()), (REFUSED, ""));
        assert!(err.contains("nothing was changed"), "{err}");
        assert!(
            err.ends_with(
                "`jraft-admin counter a:1,b:1,c:1 why` says whether the group has a leader\n"
            ),
            "{err}"
        );
        assert!(fake.asked().len() > 5, "it has tried until the time was over");
        assert!(fake.asked().len() < 100, "and not without a pause");
    }
}

#[tokio::test(start_paused = true)]
async fn an_addition_that_is_never_answered_is_unknown() {
    for fate in [Fate::Silence, Fate::AnswerLost, doubt()] {
        let fake = Fake::script(&[fate]);
        let (status, out, err) = run(&fake, &["add", "5", "--timeout-ms", "500"]).await;
        assert_eq!((status, out.as_str()), (UNKNOWN, ""));
        assert!(err.contains("perhaps applied"), "{err}");
        // A read changes nothing, so its outcome is never unknown.
        assert_eq!(run(&fake, &["get", "--timeout-ms", "500"]).await.0, REFUSED);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_answer_is_asked_for_again_and_nothing_is_added_twice() {
    let fake = Fake::script(&[
        Fate::AnswerLost,
        Fate::Silence,
        Fate::AnswerLost,
        Fate::NotConnected,
        Fate::Applied,
    ]);
    assert_eq!(run(&fake, &["add", "5"]).await, (ACKED, "5\n".into(), String::new()));
    assert_eq!(fake.value(), 5);
    let wishes = fake.wishes();
    assert_eq!(wishes.len(), 5);
    assert!(wishes.iter().all(|wish| *wish == wishes[0]), "{wishes:?}");
    assert_eq!(run(&fake, &["add", "5"]).await.1, "10\n", "another one counts, too");
}

#[tokio::test(start_paused = true)]
async fn a_refusal_does_not_end_an_earlier_doubt() {
    let fake = Fake::script(&[Fate::AnswerLost, refusal()]);
    assert_eq!(run(&fake, &["add", "5", "--timeout-ms", "500"]).await.0, UNKNOWN);
}

#[tokio::test(start_paused = true)]
async fn what_does_not_fit_is_refused_at_once() {
    let fake = Fake::script(&[Fate::Applied]);
    let most = i64::MAX.to_string();
    assert_eq!(run(&fake, &["add", &most]).await.1, format!("{most}\n"));
    let (status, _, err) = run(&fake, &["add", "1"]).await;
    assert_eq!(status, REFUSED);
    assert!(err.contains("do not fit") && !err.contains("jraft-admin"), "{err}");
    assert_eq!((fake.value(), fake.asked().len()), (i64::MAX, 2));
}

#[tokio::test(start_paused = true)]
async fn to_asks_one_node_only() {
    let fake = Fake::script(&[Fate::NotConnected, Fate::Applied]);
    assert_eq!(run(&fake, &["--to", "b:1", "add", "5"]).await.1, "5\n");
    assert_eq!(fake.asked(), ["b:1", "b:1"]);
}

#[tokio::test(start_paused = true)]
async fn load_prints_one_line_of_json() {
    let mut requests = 0;
    let fake = Fake::new(move |_| {
        requests += 1;
        // Virtual time stands still while any task can run.
        if requests % 100 == 0 { Fate::Silence } else { Fate::Applied }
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
fn what_makes_no_sense_is_not_understood() {
    for arguments in [
        &["counter", PEERS][..],
        &["counter", "a", "get"],
        &["9", PEERS, "get"],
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

/// Any mixture of fates: what was acknowledged is there once, and so is what was in doubt when it is repeated.
#[tokio::test(start_paused = true)]
async fn under_any_mixture_every_promise_is_kept() {
    let mut in_doubt = 0;
    for seed in 0..50 {
        let mut chance = SeededRng::new(seed).stream("fates");
        let fake = Fake::new(move |_| match chance() % 8 {
            0 => Fate::AnswerLost,
            1 => Fate::Silence,
            2 => Fate::NotConnected,
            3 => refusal(),
            4 => doubt(),
            _ => Fate::Applied,
        });
        let (mut acked, mut doubts) = (0, Vec::new());
        let mut clients: Vec<_> = (0..3).map(|_| fake.client(Duration::from_millis(10))).collect();
        for turn in 0..90 {
            let (id, delta) = (new_request_id(), 1 + turn as i64 % 7);
            match clients[turn % 3].add_once(id, delta).await {
                Ok(_) => acked += delta,
                Err(NotAcked::Unknown(_)) => doubts.push(Doubt { id, delta }),
                Err(NotAcked::Refused(_)) => {}
            }
        }
        in_doubt += doubts.len();
        let mut client = fake.client(Duration::from_secs(1000));
        let verdict = verify(&mut client, 0, acked, &doubts).await.unwrap();
        assert!(verdict.is_kept(), "seed {seed}: {verdict:?}");
        assert!(acked > 0 && verdict.growth == fake.value(), "seed {seed}: {verdict:?}");
        let lost = verify(&mut client, 0, acked + 1, &doubts).await.unwrap();
        assert!(!lost.is_kept(), "seed {seed}: {lost:?}");
    }
    assert!(in_doubt > 100, "only {in_doubt} additions were in doubt");
}

#[tokio::test(start_paused = true)]
async fn a_doubt_that_stays_is_no_verdict() {
    let fake = Fake::script(&[Fate::Silence]);
    let doubt = Doubt { id: new_request_id(), delta: 1 };
    let mut client = fake.client(Duration::from_secs(1));
    let error = verify(&mut client, 0, 0, &[doubt]).await.unwrap_err();
    assert!(matches!(error, NotAcked::Unknown(_)));
    assert!(matches!(fake.wishes()[0], Wish::Add { id, .. } if id == doubt.id));
}
