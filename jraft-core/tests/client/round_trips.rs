//! Counts the round trips that a call takes over a long link, while many callers share a member.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::fixture::{Command, Group, add, total};
use crate::support::cluster::ALL;
use crate::support::in_virtual_time;

const ROUND_TRIP: Duration = Duration::from_millis(80);
const CALLERS: u32 = 64;
const CALLS_PER_CALLER: u32 = 20;
/// How many round trips the median call may take beyond those that the protocol needs.
const TOLERANCE: f64 = 0.25;

const LEADER: usize = 0;
const FOLLOWER: usize = 1;

async fn distant_group() -> Group {
    let group = Group::new();
    let bolt = group.bolt();
    let mut group = group.with_faults(bolt);
    group.start(&ALL).await;
    group.make_leader(LEADER).await;
    group.wait_until_ready().await;
    group.transport.set_round_trip(ROUND_TRIP);
    group
}

/// Asserts that the median call takes about `needed` round trips. The callers pause for different
/// times, so that their calls do not all fit into one batch.
async fn assert_round_trips(needed: u32, call: impl AsyncFn()) {
    let call = &call;
    let callers = (0..CALLERS).map(|caller| async move {
        let mut latencies = Vec::new();
        for number in 1..=CALLS_PER_CALLER {
            let pause_ms = (caller * 37 + number * 11) % 80;
            sleep(Duration::from_millis(pause_ms.into())).await;
            let started = Instant::now();
            call().await;
            latencies.push(started.elapsed());
        }
        latencies
    });
    let mut latencies = join_all(callers).await.concat();
    latencies.sort();

    let median = latencies[latencies.len() / 2].div_duration_f64(ROUND_TRIP);
    let expected = f64::from(needed)..f64::from(needed) + TOLERANCE;
    assert!(expected.contains(&median), "the median call took {median:.2} round trips");
}

#[test]
fn write_on_follower_takes_two_round_trips() {
    in_virtual_time(async {
        let group = distant_group().await;
        let follower = group.handle(FOLLOWER);
        assert_round_trips(2, async || drop(follower.propose(Command::Add(1)).await.unwrap()))
            .await;
    });
}

#[test]
fn write_through_client_takes_two_round_trips() {
    in_virtual_time(async {
        let group = distant_group().await;
        let client = group.client(&group.leader_address());
        assert_round_trips(2, async || assert!(add(&client, 1).await.unwrap() > 0)).await;
    });
}

#[test]
fn read_on_leader_takes_one_round_trip() {
    in_virtual_time(async {
        let group = distant_group().await;
        let leader = group.handle(LEADER);
        assert_round_trips(1, async || leader.read(|_| ()).await.unwrap()).await;
    });
}

/// These members have no data directories, so the follower's request cannot confirm the leader.
#[test]
fn read_on_follower_takes_two_round_trips() {
    in_virtual_time(async {
        let group = distant_group().await;
        let follower = group.handle(FOLLOWER);
        assert_round_trips(2, async || follower.read(|_| ()).await.unwrap()).await;
    });
}

#[test]
fn read_through_client_takes_two_round_trips() {
    in_virtual_time(async {
        let group = distant_group().await;
        let client = group.client(&group.leader_address());
        assert_round_trips(2, async || assert_eq!(total(&client).await, 0)).await;
    });
}

#[test]
fn read_on_follower_succeeds_although_round_trip_takes_election_timeout() {
    in_virtual_time(async {
        let group = distant_group().await;
        for round_trip_ms in [500, 1020] {
            group.transport.set_round_trip(Duration::from_millis(round_trip_ms));
            sleep(Duration::from_secs(5)).await;
        }
        group.handle(FOLLOWER).read(|_| ()).await.unwrap();
    });
}
