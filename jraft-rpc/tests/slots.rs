//! Tests for admission and eviction at a port's connection limit. A port has `max_connections`
//! *slots* for clients, and each admitted client occupies one. A connection stops counting towards
//! the limit once the server recognizes it as a group member's. A *silent* connection has sent
//! nothing, and is not admitted yet.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::support::*;
use jraft_rpc::Net;
use jraft_rpc::bolt::{Class, Frame};
use jraft_rpc::convert::{encode_request, encode_user_request};
use jraft_rpc::internal::PipeNet;
use jraft_spi::RuntimeOptions;
use jraft_spi::message::*;
use jraft_spi::rpc::*;

async fn server(max_connections: u32, net: Arc<dyn Net>) -> Server {
    let mut options = RuntimeOptions::default();
    options.max_connections = max_connections;
    Server::start(net, Arc::default(), options).await
}

fn to_frame(request: &RaftRequest, timeout_ms: i32) -> Vec<u8> {
    encode_request(request, /* wall_ms */ 1).to_frame(/* id */ 1, timeout_ms).to_vec()
}

fn heartbeat() -> Vec<u8> {
    to_frame(&append(/* first_index */ 1, /* count */ 0), /* timeout_ms */ 1000)
}

fn ping() -> Vec<u8> {
    to_frame(&RaftRequest::Ping, /* timeout_ms */ 1000)
}

/// Returns a request that stays in flight: the test application never responds to a request whose
/// body is `keep`.
fn unanswered_request() -> Vec<u8> {
    encode_user_request(UserMessage::new("test.Echo", "keep"))
        .to_frame(/* id */ 2, /* timeout_ms */ 60_000)
        .to_vec()
}

/// Sends a request. Returns the Java class name that identifies the response's type, or `None` if
/// the connection is closed.
async fn call(raw_client: &mut RawClient, request: &[u8]) -> Option<String> {
    tokio::io::AsyncWriteExt::write_all(raw_client.frames.get_mut(), request).await.ok()?;
    match raw_client.frame().await? {
        Frame::Response(response) => Some(String::from_utf8(response.class.to_vec()).unwrap()),
        other => panic!("{other:?}"),
    }
}

/// Sends a ping, and returns whether the server responded instead of closing the connection.
async fn is_open(raw_client: &mut RawClient) -> bool {
    call(raw_client, &ping()).await.is_some()
}

#[test]
fn evicts_longest_idle_client_and_ignores_silent_connections() {
    run_paused(async {
        let server = server(/* max_connections */ 7, Arc::new(PipeNet::new())).await;
        let mut member = server.connect_raw().await;
        // The server treats a connection as a member's once it has accepted a heartbeat from it.
        let heartbeat = heartbeat();
        assert!(call(&mut member, &heartbeat).await.is_some());
        let mut busy_client = server.connect_raw().await;
        busy_client.send(&unanswered_request()).await;
        let mut clients =
            [server.connect_raw().await, server.connect_raw().await, server.connect_raw().await];
        for client in &mut clients {
            wait_ms(10).await;
            assert!(is_open(client).await);
        }
        let _silent_clients =
            [server.connect_raw().await, server.connect_raw().await, server.connect_raw().await];
        wait_ms(2000).await;
        // Four clients occupy four of the seven slots; the member needs none. Three new clients get
        // the free slots, and a fourth evicts the client that has been idle longest.
        for _ in 0..4 {
            let mut new_client = server.connect_raw().await;
            assert!(is_open(&mut new_client).await);
            assert!(is_open(&mut new_client).await);
            std::mem::forget(new_client); // keeps the connection open
        }
        // The three silent connections are still open. `unidentified` counts the connections that
        // are not admitted yet.
        assert_eq!(server.listener.stats().connections.unidentified, 3);
        let [oldest_client, other_clients @ ..] = &mut clients;
        assert!(!is_open(oldest_client).await);
        for client in other_clients {
            assert!(is_open(client).await);
        }
        assert!(is_open(&mut member).await && is_open(&mut busy_client).await);
    });
}

#[test]
fn new_client_waits_while_all_slots_are_busy() {
    run_paused(async {
        let server = server(/* max_connections */ 2, Arc::new(PipeNet::new())).await;
        *server.node.holds_append_responses.lock() = true;
        let mut busy_clients = [server.connect_raw().await, server.connect_raw().await];
        for (first_index, busy_client) in (1..).zip(&mut busy_clients) {
            busy_client
                .send(&to_frame(&append(first_index, /* count */ 1), /* timeout_ms */ 60_000))
                .await;
        }
        let mut waiting_client = server.connect_raw().await;
        waiting_client.send(&ping()).await;
        let waiting_client = spawn(async move {
            // `frame` waits for the next frame, and returns `None` if the connection is closed.
            assert!(waiting_client.frame().await.is_some());
        });
        wait_ms(30_000).await;
        assert!(!waiting_client.is_finished(), "the connection must be neither served nor closed");
        for busy_client in &mut busy_clients {
            assert!(is_open(busy_client).await);
        }
        drop(busy_clients);
        waiting_client.await.unwrap();
    });
}

#[test]
fn waiting_clients_are_admitted_in_order() {
    run_paused(async {
        let server = server(/* max_connections */ 1, Arc::new(PipeNet::new())).await;
        let mut busy_client = server.connect_raw().await;
        busy_client.send(&unanswered_request()).await;
        let mut waiting_clients = Vec::new();
        // The port polls for a free slot every 100 ms. The delays are chosen so that, if it polled
        // separately for each waiting client, the poll for the second client would find the slot
        // first.
        for _ in 0..2 {
            wait_ms(60).await;
            let mut raw_client = server.connect_raw().await;
            raw_client.send(&ping()).await;
            waiting_clients.push(raw_client);
        }
        wait_ms(60).await;
        drop(busy_client);
        let timeout = std::time::Duration::from_millis(500);
        assert!(with_timeout(timeout, waiting_clients[0].frame()).await.is_ok());
        assert!(with_timeout(timeout, waiting_clients[1].frame()).await.is_err());
    });
}

#[test]
fn members_do_not_count_towards_max_connections() {
    run_paused(async {
        let server = server(/* max_connections */ 2, Arc::new(PipeNet::new())).await;
        let heartbeat = heartbeat();
        let mut members = Vec::new();
        for _ in 0..50 {
            let mut member = server.connect_raw().await;
            assert!(call(&mut member, &heartbeat).await.is_some());
            members.push(member);
        }
        let mut clients = [server.connect_raw().await, server.connect_raw().await];
        for client in &mut clients {
            assert!(is_open(client).await);
        }
        wait_ms(2000).await;
        assert!(is_open(&mut server.connect_raw().await).await);
        assert!(!is_open(&mut clients[0]).await);
        for member in &mut members {
            assert!(is_open(member).await);
        }
    });
}

#[test]
fn busy_clients_leave_slots_for_members() {
    run_paused(async {
        let server = server(/* max_connections */ 8, Arc::new(PipeNet::new())).await;
        let mut busy_clients = Vec::new();
        // At most 7 of the 8 slots may have an application request in flight. The last slot stays
        // available, because a member's new connection needs one until it is recognized.
        for _ in 0..7 {
            let mut raw_client = server.connect_raw().await;
            raw_client.send(&unanswered_request()).await;
            busy_clients.push(raw_client);
        }
        wait_ms(2000).await;
        for _ in 0..3 {
            let mut client = server.connect_raw().await;
            let response_class = call(&mut client, &unanswered_request()).await;
            assert_eq!(response_class.as_deref(), Some(Class::ErrorResponse.name()));
            wait_ms(2000).await;
            let mut member = server.connect_raw().await;
            let vote = to_frame(&vote("counter", /* term */ 7), /* timeout_ms */ 1000);
            assert!(call(&mut member, &vote).await.is_some());
            assert_eq!(client.frame().await, None, "the idle client must be evicted");
        }
        // After a busy connection is closed, a new client may have an application request in
        // flight.
        drop(busy_clients.pop());
        wait_ms(100).await;
        let mut client = server.connect_raw().await;
        client.send(&unanswered_request()).await;
        wait_ms(100).await;
        assert!(is_open(&mut client).await);
    });
}

#[test]
fn silent_connections_do_not_delay_calls() {
    run_paused(async {
        let server = server(/* max_connections */ 1024, Arc::new(PipeNet::new())).await;
        let (member, net) = server.client_with_connection_counter();
        assert_eq!(
            member
                .call(&server.endpoint, append(/* first_index */ 1, /* count */ 1), TIMEOUT)
                .await,
            Ok(append_response(1))
        );
        let started = tokio::time::Instant::now();
        let mut silent_clients = Vec::new();
        for round in 2..=30 {
            for _ in 0..100 {
                silent_clients.push(server.connect_raw().await);
            }
            let client = server.factory.client();
            let result =
                client.invoke(&server.endpoint, UserMessage::new("test.Echo", "x"), TIMEOUT).await;
            assert!(result.is_ok(), "{result:?}");
            let vote =
                client.call(&server.endpoint, vote("counter", /* term */ round), TIMEOUT).await;
            assert!(vote.is_ok(), "{vote:?}");
            assert_eq!(
                member.call(&server.endpoint, append(round, 1), TIMEOUT).await,
                Ok(append_response(round))
            );
        }
        assert_eq!(started.elapsed(), std::time::Duration::ZERO);
        assert_eq!(silent_clients[0].frame().await, None, "the oldest connection must be evicted");
        assert_eq!(
            net.connections.load(Ordering::Relaxed),
            1,
            "the member must keep its connection"
        );
    });
}
