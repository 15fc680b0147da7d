//! Batching, and requests that are invalid, large or fail in application code.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use jraft_core::client::{Api, Client, Request};
use jraft_core::sim::ForwardingStateMachine;
use jraft_core::{ApplyError, Entries, StateMachine};
use jraft_core::{Error, RaftError, RaftGroupService, Rejection, StartError, Status};
use jraft_spi::rpc::{RaftClientService, RpcError, UserMessage};
use tokio::time::Instant;

use super::fixture::{
    ClientTransport, Command, Counter, Group, MAX_FRAME_BYTES, Query, add, total,
};
use crate::support::{TEST_TIMEOUT, in_real_time, in_virtual_time};

#[track_caller]
fn assert_error(error: impl Into<Status>, code: RaftError, text: &str) {
    let status = error.into();
    assert!(status.is(code) && status.message().contains(text), "{status}");
}

#[test]
fn concurrent_calls_are_batched() {
    in_virtual_time(async {
        let group = Group::start_three().await;
        let client = group.client(&group.leader_address());
        let results = join_all((0..1000).map(|_| add(&client, 1))).await;
        let mut totals = Vec::from_iter(results.into_iter().map(Result::unwrap));
        totals.sort_unstable();
        assert_eq!(totals, Vec::from_iter(1..=1000));
        assert_eq!(join_all((0..1000).map(|_| total(&client))).await, [1000; 1000]);
        let requests = group.transport.take_targets().len();
        assert!(requests <= 50, "{requests} requests for 2,000 calls");
    });
}

#[test]
fn error_names_group_that_is_not_served() {
    in_virtual_time(async {
        let group = Group::with_members("a:1").await;
        let _not_serving =
            group.builder_with_conf("b:1", "b:1").start_app(Counter::default()).await.unwrap();
        for (address, name) in [("a:1", "other"), ("b:1", "g")] {
            let client = group.connect(&format!("{address},down:1")).group(name).unwrap();
            let text = format!("{address} serves no clients of group {name}");
            let started = Instant::now();
            let error = add(&client, 1).await.unwrap_err();
            assert!(error.is_rejected(), "{error}");
            assert_error(error, RaftError::ENOENT, &text);
            assert_error(client.query(Query::Text(0)).await.unwrap_err(), RaftError::ENOENT, &text);
            assert!(started.elapsed() < Duration::from_secs(4), "{:?}", started.elapsed());
        }
        let result = group.service("a:1").serve::<Counter>(|_, _| true, |_, _| (0, String::new()));
        assert!(matches!(result, Err(StartError::Duplicate { .. })), "{result:?}");
    });
}

#[test]
fn malformed_request_is_rejected_as_a_whole() {
    in_virtual_time(async {
        let group = Group::with_members("a:1").await;
        let id = u128::from(group.handle("a:1").new_request_id()).to_be_bytes();
        // The encoding version, no history ID, no wait, and the command `Add(5)` with an ID.
        let valid =
            [&b"\x01\0\0\0\0\0\0\0\0\0\x01"[..], &id, b"\0\0\0\x06\x81\xa3Add\x05"].concat();
        let send = |body: Vec<u8>| {
            let request = UserMessage::new("jraft.Client/g", body);
            group.transport.invoke(&"a:1".parse().unwrap(), request, Duration::from_secs(1))
        };
        let mut malformed = vec![Vec::new(), vec![2], valid[..valid.len() - 1].to_vec()];
        // An unknown kind, a length of 4 GiB, an ID that is not a UUIDv7, and too many calls.
        for suffix in [&[9][..], &[0, 255, 255, 255, 255], &[1; 17], &[3; 1024]] {
            malformed.push([&valid, suffix].concat());
        }
        for body in malformed {
            let Err(RpcError::Remote(status)) = send(body.clone()).await else {
                panic!("{body:?}")
            };
            assert_error(status, RaftError::EINVAL, "cannot decode the request");
        }
        assert_eq!(group.total().await, 0);
        send(valid).await.unwrap();
        assert_eq!(group.total().await, 5);
    });
}

/// An API whose types are all `u8`.
struct Numbers;

impl Api for Numbers {
    type Command = u8;
    type Reply = u8;
    type Query = u8;
    type Answer = u8;
}

#[test]
fn call_of_wrong_type_is_rejected_without_retry() {
    in_virtual_time(async {
        let group = Group::start_three().await;
        let client = group.connect("a:1").group::<Numbers>("g").unwrap();
        let error = client.propose(100).await.unwrap_err();
        assert!(error.is_rejected(), "{error}");
        assert_error(error, RaftError::EINVAL, "command as `all::client::fixture::Command`");
        let error = client.query(100).await.unwrap_err();
        assert_error(error, RaftError::EINVAL, "query as `all::client::fixture::Query`");
        assert_eq!(group.transport.take_targets().len(), 2);
        assert_eq!(add(&group.client("a:1"), 1).await.unwrap(), 1);
    });
}

#[test]
fn large_call_is_decoded_outside_the_event_loop() {
    // Only a runtime with threads has a pool.
    in_real_time(async {
        let runtime = crate::support::in_memory_runtime();
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1").runtime(&runtime);
        let service = builder.in_memory().start_app(Counter::default()).await.unwrap();
        let served = service.serve::<Counter>(
            |_, request| {
                let is_on_loop = std::thread::current().name().unwrap().starts_with("jraft-loop");
                !(is_on_loop && matches!(request, Request::Command(_)))
            },
            |_, _| (0, String::new()),
        );
        served.unwrap();
        let client = Client::new(&runtime, "a:1").unwrap().timeout(TEST_TIMEOUT);
        let client = client.group::<Counter>("g").unwrap();
        client.propose(Command::Ignore("x".repeat(1_000_000))).await.unwrap();
        let error = client.propose(Command::Ignore("x".repeat(1 << 20))).await.unwrap_err();
        assert_error(error, RaftError::EINVAL, "limit 1048576 (option `max_call_bytes`)");
        assert_error(add(&client, 1).await.unwrap_err(), RaftError::EACCES, "does not allow");
        runtime.shutdown().await.unwrap();
    });
}

#[test]
fn ids_do_not_reveal_other_ids() {
    in_virtual_time(async {
        let group = Group::with_members("a:1").await;
        let client = group.client("a:1");
        let ids = join_all((0..100).map(|_| client.new_request_id())).await;
        let ids = Vec::from_iter(ids.into_iter().map(|id| u128::from(id.unwrap())));
        let varying = ids.iter().fold(0, |bits, id| bits | (id ^ ids[0]));
        assert_eq!(varying.count_ones(), 74, "all bits except the time, version and variant");
    });
}

#[test]
fn oversized_call_fails_alone() {
    in_virtual_time(async {
        let group = Group::start_three().await;
        let (client, too_large) = (group.client(&group.leader_address()), MAX_FRAME_BYTES / 2 + 1);
        let (command, answer, reply, small_command, small_query) = tokio::join!(
            client.propose(Command::Ignore("x".repeat(too_large))),
            client.query(Query::Text(too_large)),
            client.propose(Command::Text(too_large)),
            add(&client, 10),
            client.query(Query::Text(1)),
        );
        assert!(command.as_ref().is_err_and(Error::is_rejected));
        assert_error(command.unwrap_err(), RaftError::EINVAL, "bytes");
        assert_error(answer.unwrap_err(), RaftError::EINVAL, "answer is too large");
        assert!(matches!(reply, Err(Error::ReplyUnavailable { .. })));
        small_command.unwrap();
        small_query.unwrap();
        assert_eq!(total(&client).await, 11);

        group.transport.take_requests();
        let error = client.propose(Command::Ignore("x".repeat(32 << 20))).await.unwrap_err();
        assert!(matches!(error, Error::Rejected(Rejection::TooLarge(_))), "{error}");
        assert!(group.transport.take_targets().is_empty());
    });
}

#[test]
fn large_results_of_one_batch_arrive_in_order_without_backoff() {
    in_virtual_time(async {
        let group = Group::with_members("a:1").await;
        // Eight results fit into one response, and the group stores replies of this size.
        let (client, len) = (group.client("a:1"), 60_000);
        let (started, completed) = (Instant::now(), AtomicU8::new(0));
        let query = async |_| {
            assert_eq!(client.query(Query::Text(len)).await.unwrap().1.len(), len);
            completed.fetch_add(1, Ordering::Relaxed)
        };
        let order = join_all((0..80).map(query)).await;
        assert!(order[0] < 8 && order[79] >= 72, "{order:?}");
        let replies = join_all((0..80).map(|_| client.propose(Command::Text(len)))).await;
        assert!(replies.into_iter().all(|reply| reply.unwrap().1.len() == len));
        assert_eq!(total(&client).await, 80);
        assert!(started.elapsed() < Duration::from_millis(100), "{:?}", started.elapsed());
    });
}

#[test]
fn panic_in_closure_fails_only_its_call() {
    in_virtual_time(async {
        let group = Group::with_members("a:1").await;
        let client = group.client("a:1");
        let (before, command, query, after) = tokio::join!(
            add(&client, 1),
            client.propose(Command::PanicInAccessCheck),
            client.query(Query::Panic),
            add(&client, 10),
        );
        assert_eq!(group.transport.take_targets().len(), 2, "the commands must share a request");
        assert_eq!((before.unwrap(), after.unwrap()), (1, 11));
        assert!(command.as_ref().is_err_and(Error::is_rejected));
        assert_error(command.unwrap_err(), RaftError::EINVAL, "panicked");
        assert_error(query.unwrap_err(), RaftError::EINVAL, "panicked");
        assert_eq!(total(&client).await, 11);
    });
}

/// Sums numbers below 128, which MessagePack encodes as one byte.
struct Sum(Arc<AtomicU8>);

impl StateMachine for Sum {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            let amount = entry.data()[0];
            let total = self.0.fetch_add(amount, Ordering::Relaxed) + amount;
            entry.reply(Bytes::from(vec![total]));
        }
        Ok(())
    }
}

impl ForwardingStateMachine for Sum {}

#[test]
fn forwarding_state_machine_serves_clients() {
    in_virtual_time(async {
        let (group, mut services) = (Group::with_members("").await, Vec::new());
        for address in ["a:1", "b:1", "c:1"] {
            let (sum, builder) = (Arc::default(), group.builder_with_conf(address, "a:1,b:1,c:1"));
            let service = builder.start_raw(Sum(Arc::clone(&sum))).await.unwrap();
            let query = move |factor: u8| ready(Ok(factor * sum.load(Ordering::Relaxed)));
            service.serve::<Numbers, _>(|_, _| true, query).unwrap();
            services.push(service);
        }
        let client =
            |address| group.connect(address).discovery(false).group::<Numbers>("g").unwrap();
        for (writer, reader, total) in [("a:1", "b:1", 5), ("b:1", "c:1", 10), ("c:1", "a:1", 15)] {
            assert_eq!(client(writer).propose(5).await.unwrap(), total);
            assert_eq!(client(reader).query(2).await.unwrap(), 2 * total);
        }
    });
}
