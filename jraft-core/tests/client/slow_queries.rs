//! Queries that take long, beside others of the same client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::join_all;
use jraft_core::client::{Api, Client, GroupClient};
use jraft_core::internal::ClientExt;
use jraft_core::option::RuntimeOptions;
use jraft_core::{AppHandle, RaftError, RaftGroupBuilder, Status};
use jraft_spi::rpc::{RaftClientService, UserMessage};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::fixture::{Command, Counter, Fault, MAX_FRAME_BYTES};
use crate::support::cluster::{ALL, Cluster, Machine, Started};
use crate::support::transport::{Sent, TestTransport};
use crate::support::{in_virtual_time, runtime, sleep_ms};

#[derive(Default, Serialize, Deserialize)]
struct Query {
    duration_ms: u64,
    answer_len: usize,
    padding: String,
}

struct SlowApi;

impl Api for SlowApi {
    type Command = Command;
    type Reply = (i64, String);
    type Query = Query;
    /// The query's duration, and a text of its length.
    type Answer = (u64, String);
}

#[derive(Default)]
struct Server {
    starts: Arc<AtomicUsize>,
    /// Each running query has a clone.
    running: Arc<()>,
    is_stuck: Arc<AtomicBool>,
}

impl Machine for Server {
    type Handle = AppHandle<Counter>;

    async fn start(&mut self, builder: RaftGroupBuilder) -> Started<Self::Handle> {
        let service = builder.start_app(Counter::default()).await?;
        let starts = Arc::clone(&self.starts);
        let is_stuck = Arc::clone(&self.is_stuck);
        let running = Arc::downgrade(&self.running);
        let query = move |query: Query| {
            starts.fetch_add(1, Relaxed);
            let running = running.upgrade();
            let duration_ms = if is_stuck.load(Relaxed) { 3_600_000 } else { query.duration_ms };
            async move {
                if duration_ms > 0 {
                    sleep_ms(duration_ms).await;
                }
                drop(running);
                Ok((query.duration_ms, "x".repeat(query.answer_len)))
            }
        };
        service.serve_async::<SlowApi, _>(|_, _| true, query).unwrap();
        Ok(service)
    }
}

type Group = Cluster<Server>;

/// Returns a group that `a:1` leads, and a client that is connected to that member.
async fn start() -> (Group, GroupClient<SlowApi>) {
    let mut options = RuntimeOptions::default();
    options.max_frame_bytes = 4 * MAX_FRAME_BYTES as i32;
    options.wal_segment_bytes = 1 << 16;
    let mut group = Group::with_directories(options);
    group.transport = Arc::new(TestTransport::wrap(group.bolt()));
    group.options.raft.sync = false;
    group.start(&ALL).await;
    group.make_leader(0).await;
    group.wait_until_ready().await;

    let transport = Arc::clone(&group.transport);
    let client = Client::with_rpc_client(&runtime(), transport, "a:1").unwrap().group("g").unwrap();
    time_query(&client, 0).await;
    take_starts(&group);
    (group, client)
}

/// Returns how many queries each member has started since the last call.
fn take_starts(group: &Group) -> [usize; 3] {
    ALL.map(|member| group.machine(member).starts.swap(0, Relaxed))
}

/// Runs a query of this duration, and returns how many milliseconds the call took.
async fn time_query(client: &GroupClient<SlowApi>, duration_ms: u64) -> u128 {
    time(client, Query { duration_ms, ..Query::default() }).await
}

async fn time(client: &GroupClient<SlowApi>, query: Query) -> u128 {
    let started_at = Instant::now();
    let expected = (query.duration_ms, "x".repeat(query.answer_len));
    assert!(client.query(query).await.unwrap() == expected, "the answer of another query");
    started_at.elapsed().as_millis()
}

/// Returns the longest call among 40 small queries at a time, for `total_ms`.
async fn slowest_small_query(client: &GroupClient<SlowApi>, total_ms: u64) -> u128 {
    let mut slowest = 0;
    for _ in 0..total_ms / 100 {
        let times = join_all((0..40).map(|_| time_query(client, 0))).await;
        slowest = times.into_iter().fold(slowest, u128::max);
        sleep_ms(100).await;
    }
    slowest
}

/// Returns whether the request has only its header and the query with a ticket.
fn asks_for_next_part(sent: &Sent) -> bool {
    sent.request.body.len() == 34
}

#[test]
fn slow_query_runs_once_and_delays_no_other() {
    in_virtual_time(async {
        let (group, client) = start().await;
        let (slow, small) =
            tokio::join!(biased; time_query(&client, 9000), slowest_small_query(&client, 9000));
        assert!(small <= 5 && slow <= 9010, "{small} and {slow} ms");
        assert_eq!(take_starts(&group), [1 + 90 * 40, 0, 0]);
    });
}

#[test]
fn each_query_of_batch_takes_only_its_own_time() {
    in_virtual_time(async {
        let (group, client) = start().await;
        let durations = [4000, 1, 800, 0, 2, 60, 2500, 0];
        let times = join_all(durations.map(|duration_ms| time_query(&client, duration_ms))).await;
        let is_prompt = |(time, duration_ms): (&u128, u64)| *time <= u128::from(duration_ms) + 10;
        assert!(times.iter().zip(durations).all(is_prompt), "{times:?}");
        assert_eq!(take_starts(&group), [durations.len(), 0, 0]);
    });
}

#[test]
fn queries_of_one_request_run_concurrently() {
    in_virtual_time(async {
        let (group, client) = start().await;
        let times = join_all((0..1000).map(|_| time_query(&client, 60))).await;
        assert!(times.iter().all(|time| *time < 400), "{:?}", times.iter().max());
        assert_eq!(take_starts(&group), [1000, 0, 0]);
    });
}

#[test]
fn slow_queries_in_many_requests_delay_no_other() {
    in_virtual_time(async {
        let (_group, client) = start().await;
        // Each shares its request with 30 kB of small queries.
        let slow = async |number: u64| {
            sleep_ms(number * 10).await;
            let padded =
                |duration_ms| Query { duration_ms, padding: "x".repeat(3000), answer_len: 0 };
            let small = join_all((0..10).map(|_| time(&client, padded(0))));
            tokio::join!(time_query(&client, 3000), small);
        };
        let (_, small) =
            tokio::join!(join_all((0..100).map(slow)), slowest_small_query(&client, 3000));
        assert!(small <= 5, "{small} ms");
    });
}

#[test]
fn slow_query_with_large_request_delays_no_other() {
    in_virtual_time(async {
        let (_group, client) = start().await;
        let large = Query { duration_ms: 1000, padding: "x".repeat(1_048_500), answer_len: 0 };
        let padded = || Query { padding: "x".repeat(5000), ..Query::default() };
        let small = async {
            sleep_ms(10).await;
            join_all((0..30).map(|_| time(&client, padded()))).await
        };
        let (_, times) = tokio::join!(time(&client, large), small);
        assert!(times.iter().all(|time| *time <= 5), "{times:?}");
    });
}

#[test]
fn answers_that_need_several_responses_are_computed_once() {
    in_virtual_time(async {
        let (group, client) = start().await;
        let query = || Query { duration_ms: 1, answer_len: 300_000, ..Query::default() };
        join_all((0..50).map(|_| time(&client, query()))).await;
        assert_eq!(take_starts(&group), [50, 0, 0]);
    });
}

#[test]
fn few_queries_with_large_answers_run_at_a_time() {
    in_virtual_time(async {
        let (group, client) = start().await;
        let running = || Arc::strong_count(&group.machine(0).running) - 1;
        let query = || Query { duration_ms: 50, answer_len: 1_000_000, ..Query::default() };
        let samples = async {
            sleep_ms(25).await;
            let first = running();
            sleep_ms(200).await;
            [first, running()]
        };
        let (_, samples) = tokio::join!(join_all((0..20).map(|_| time(&client, query()))), samples);
        assert_eq!(samples, [8, 2]);
    });
}

#[test]
fn small_query_behind_many_slow_ones_of_its_request_does_not_wait_for_them() {
    in_virtual_time(async {
        let (_group, client) = start().await;
        let durations = std::iter::repeat_n(5000, 10).chain([0]);
        let times = join_all(durations.map(|duration_ms| time_query(&client, duration_ms))).await;
        assert!(times[10] < 400, "{times:?}");
    });
}

#[test]
fn large_answer_that_takes_long_to_arrive_is_computed_once() {
    const LEN: usize = 2_000_000;
    in_virtual_time(async {
        let (group, client) = start().await;
        // Each of the two answers has a part of its own, which takes longer than a ticket lasts.
        let delay = Fault::DelayResponseMs(3000);
        group.transport.set_faults(move |sent| {
            if asks_for_next_part(sent) { delay.clone() } else { Fault::None }
        });
        let query = || Query { answer_len: LEN, ..Query::default() };
        tokio::join!(time(&client, query()), time(&client, query()));
        assert_eq!(take_starts(&group), [2, 0, 0]);
    });
}

#[test]
fn query_that_is_shorter_than_round_trip_needs_only_one() {
    in_virtual_time(async {
        let (group, client) = start().await;
        group.transport.set_round_trip(Duration::from_millis(80));
        // An idle client measures the round trip again.
        sleep_ms(3000).await;
        let time = time_query(&client, 50).await;
        assert!((130..140).contains(&time), "{time} ms");
    });
}

#[test]
fn slow_query_starts_again_after_lost_or_late_request_for_its_result() {
    for fault in
        [Fault::Refuse, Fault::LoseRequest, Fault::LoseResponse, Fault::DeliverLateMs(2500)]
    {
        in_virtual_time(async {
            let (group, client) = start().await;
            let mut fault = Some(fault);
            group.transport.set_faults(move |sent| {
                fault.take_if(|_| asks_for_next_part(sent)).unwrap_or(Fault::None)
            });
            tokio::join!(time_query(&client, 3000), time_query(&client, 0));
            assert_eq!(take_starts(&group), [2, 1, 0]);
            assert_eq!(Arc::strong_count(&group.machine(0).running), 1);
        });
    }
}

#[test]
fn slow_query_survives_its_member() {
    in_virtual_time(async {
        let (mut group, client) = start().await;
        let stop = async {
            sleep_ms(1000).await;
            group.stop(0).await;
        };
        let (time, ()) = tokio::join!(time_query(&client, 3000), stop);
        assert!(time < 6000, "{time} ms");
    });
}

#[test]
fn slow_query_ends_soon_after_its_caller_has_stopped_waiting() {
    in_virtual_time(async {
        let (group, client) = start().await;
        let running = || Arc::strong_count(&group.machine(0).running) - 1;
        let call = tokio::time::timeout(Duration::from_millis(500), time_query(&client, 60_000));
        assert!(call.await.is_err());
        assert_eq!(running(), 1);
        sleep_ms(2500).await;
        assert_eq!(running(), 0);
    });
}

#[test]
fn client_leaves_member_that_answers_no_query() {
    in_virtual_time(async {
        let (group, client) = start().await;
        group.machine(0).is_stuck.store(true, Relaxed);
        let later = async {
            sleep_ms(1700).await;
            slowest_small_query(&client, 5000).await
        };
        let (stuck, small) = tokio::join!(client.query(Query::default()), later);
        let status = Status::from(stuck.unwrap_err());
        assert!(status.is(RaftError::ETIMEDOUT), "{status}");
        assert!(status.message().contains("did not complete the query"), "{status}");
        assert!(small <= 5, "{small} ms");
    });
}

/// A client of 00c3e06d sends the queries again that a response has rejected.
#[test]
fn client_without_parts_gets_answer_to_its_oldest_query_in_each_response() {
    in_virtual_time(async {
        let (group, _client) = start().await;
        // The version, no history ID and a wait of 100 ms. Each query takes 127 ms.
        let header = b"\x01\0\0\0\0\0\0\0\0\x64";
        let query = b"\0\0\0\0\x04\x93\x7f\x01\xa0";
        let request = UserMessage::new("jraft.Client/g", [&header[..], query, query].concat());
        let member = "a:1".parse().unwrap();
        let response = group.transport.invoke(&member, request, Duration::from_secs(1)).await;

        let body = response.unwrap().body;
        let position = |part: &[u8]| body.windows(part.len()).position(|window| window == part);
        let answer = position(b"\x92\x7f\xa1x").unwrap();
        assert!(position(b"too much space or time") > Some(answer));
        assert_eq!(take_starts(&group), [1, 0, 0]);
    });
}
