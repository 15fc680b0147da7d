//! How a client routes requests over its connections to a server, and how those connections share
//! liveness information. The *bulk* connection carries log entries, the *urgent* one heartbeats and
//! votes, and a third one user requests. They are *siblings* of each other.

use std::time::Duration;

use crate::support::mock_server::*;
use crate::support::*;
use bytes::Bytes;
use jraft_rpc::bolt::Frame;
use jraft_spi::message::*;
use jraft_spi::rpc::*;
use tokio::time::Instant;

/// Opens both connections. Returns the listener, the bulk connection and the urgent one.
async fn connect(fixture: &ClientFixture) -> (Box<dyn jraft_rpc::Accept>, MockServer, MockServer) {
    let mut listener = fixture.listen().await;
    let mut connections = Vec::new();
    for kind in [CallKind::Entries, CallKind::Ping] {
        let call = fixture.send(kind, TIMEOUT);
        let mut server = MockServer::accept(&mut *listener).await;
        let id = server.next_request_id().await;
        server.respond(kind, id).await;
        assert_eq!(call.await, Ok(()));
        connections.push(server);
    }
    let [bulk_connection, urgent_connection] =
        <[MockServer; 2]>::try_from(connections).ok().unwrap();
    (listener, bulk_connection, urgent_connection)
}

#[test]
fn heartbeats_votes_and_user_requests_bypass_entries() {
    run_paused(async {
        let fixture = ClientFixture::new();
        let (mut listener, mut bulk_connection, mut urgent_connection) = connect(&fixture).await;
        let call = |request| fixture.client.call(&fixture.endpoint, request, TIMEOUT);
        // The server does not read this request yet, so it fills the bulk connection.
        let large_call = call(append_with_payloads(1, vec![Bytes::from(vec![7; 8 << 20])]));
        let RaftRequest::AppendEntries(mut probe) = append(3, /* count */ 0) else {
            unreachable!()
        };
        probe.kind = AppendKind::Probe;
        let probe = call(RaftRequest::AppendEntries(probe));
        let user_call =
            fixture.client.invoke(&fixture.endpoint, UserMessage::new("x", ""), TIMEOUT);
        let started = Instant::test_now();
        let heartbeat = append(9, /* count */ 0);
        let get_leader = GetLeaderRequest { group: "counter".parse().unwrap(), peer: None };
        for request in [heartbeat, vote("counter", 7), RaftRequest::GetLeader(get_leader)] {
            let name = request.name();
            let response = call(request);
            let id = urgent_connection.next_request_id().await;
            urgent_connection.pong(id).await;
            // A pong is the wrong type of response to this request. The resulting error still shows
            // that the request arrived.
            assert!(matches!(response.await, Err(RpcError::Unexpected { .. })), "{name}");
        }
        let mut user_connection = MockServer::accept(&mut *listener).await;
        let id = user_connection.next_request_id().await;
        user_connection.pong(id).await;
        assert!(user_call.await.is_ok());
        assert_eq!(started.elapsed(), Duration::ZERO);
        for response in [large_call, probe] {
            let id = bulk_connection.next_request_id().await;
            bulk_connection.respond(CallKind::Entries, id).await;
            assert_eq!(response.await, Ok(append_response(1)));
        }
        assert_eq!(fixture.connect_attempt_times_ms(), [0, 0, 0]);
    });
}

#[test]
fn opens_each_connection_lazily() {
    run_paused(async {
        for kind in [CallKind::User, CallKind::Ping] {
            let fixture = ClientFixture::new();
            let mut listener = fixture.listen().await;
            let call = fixture.send(kind, TIMEOUT);
            let mut server = MockServer::accept(&mut *listener).await;
            let id = server.next_request_id().await;
            server.respond(kind, id).await;
            assert_eq!(call.await, Ok(()));
            wait_ms(10_000).await;
            assert_eq!(fixture.connect_attempt_times_ms(), [0]);
        }
    });
}

#[test]
fn silent_connection_triggers_heartbeat_on_sibling() {
    run_paused(async {
        for (stalled_kind, is_other_dead) in
            [(CallKind::Ping, true), (CallKind::Entries, true), (CallKind::Ping, false)]
        {
            let fixture = ClientFixture::new();
            let (_listener, mut bulk_connection, mut urgent_connection) = connect(&fixture).await;
            let (stalled_connection, other_connection) = match stalled_kind {
                CallKind::Entries => (&mut bulk_connection, &mut urgent_connection),
                _ => (&mut urgent_connection, &mut bulk_connection),
            };
            let started = Instant::test_now();
            let call = fixture.send(stalled_kind, Duration::from_secs(60));
            stalled_connection.next_request_id().await;
            let Some(Frame::Heartbeat { id }) = other_connection.frame().await else {
                panic!("unexpected frame")
            };
            assert_eq!(started.elapsed().as_millis(), 3000);
            if !is_other_dead {
                other_connection.ack_heartbeat(id).await;
            }
            assert!(matches!(call.await, Err(RpcError::ConnectionLost { .. })));
            assert_eq!(started.elapsed().as_millis(), 4000);
            wait_ms(1).await;
            // Only the stalled connection has reconnected. The other one is idle: if it was closed,
            // it reconnects only when the next call needs it.
            assert_eq!(fixture.connect_attempt_times_ms(), [0, 0, 4000]);
            if is_other_dead {
                assert_eq!(other_connection.frame().await, None);
            }
            drop(fixture.send(
                if stalled_kind == CallKind::Ping { CallKind::Entries } else { CallKind::Ping },
                TIMEOUT,
            ));
            wait_ms(1).await;
            assert_eq!(fixture.connect_attempt_times_ms().len(), if is_other_dead { 4 } else { 3 });
        }
    });
}

/// Scenario: a member's host fails, and the member restarts at a new address. An idle connection to
/// the old host would not detect this by itself.
#[test]
fn response_on_new_connection_triggers_sibling_check() {
    run_paused(async {
        let fixture = ClientFixture::new();
        let (mut listener, mut bulk_connection, urgent_connection) = connect(&fixture).await;
        wait_ms(5000).await;
        drop(urgent_connection);
        wait_ms(1).await;
        let call = fixture.send(CallKind::Ping, TIMEOUT);
        let mut urgent_connection = MockServer::accept(&mut *listener).await;
        let id = urgent_connection.next_request_id().await;
        let started = Instant::test_now();
        urgent_connection.pong(id).await;
        assert_eq!(call.await, Ok(()));
        assert!(matches!(bulk_connection.frame().await, Some(Frame::Heartbeat { .. })));
        assert_eq!(bulk_connection.frame().await, None);
        assert_eq!(started.elapsed().as_millis(), 1000);
    });
}

#[test]
fn partition_closes_both_connections_despite_data_in_flight() {
    run_paused(async {
        for sibling_responds in [false, true] {
            let fixture = ClientFixture::new();
            fixture.net.state.lock().send_buffer_bytes = 4 << 20;
            let (_listener, _bulk_connection, mut urgent_connection) = connect(&fixture).await;
            let started = Instant::test_now();
            let entry = vec![Bytes::from(vec![7; 16 << 20])];
            let append_call = fixture.client.call(
                &fixture.endpoint,
                append_with_payloads(1, entry),
                Duration::from_secs(60),
            );
            let ack_task = spawn(async move {
                while let Some(Frame::Heartbeat { id }) = urgent_connection.frame().await {
                    if sibling_responds {
                        urgent_connection.ack_heartbeat(id).await;
                    }
                }
            });
            assert!(matches!(append_call.await, Err(RpcError::ConnectionLost { .. })));
            // If the urgent connection acknowledges heartbeats, the link may merely be slow, so the
            // bulk connection waits longer before it closes.
            let expected = if sibling_responds { 8000..=10_000 } else { 4000..=4000 };
            assert!(expected.contains(&started.elapsed().as_millis()), "{:?}", started.elapsed());
            ack_task.abort();
        }
    });
}

#[test]
fn response_on_one_connection_ends_backoff_of_sibling() {
    run_paused(async {
        let fixture = ClientFixture::new();
        // Nothing is listening yet, so both connections keep failing until their reconnect backoff
        // is long.
        assert!(fixture.send(CallKind::Entries, TIMEOUT).await.is_err());
        wait_ms(500).await;
        assert!(fixture.send(CallKind::Ping, TIMEOUT).await.is_err());
        wait_ms(4000).await;
        let attempts_before = fixture.connect_attempt_times_ms().len();
        let mut listener = fixture.listen().await;
        let mut first_connection = MockServer::accept(&mut *listener).await;
        assert_eq!(fixture.connect_attempt_times_ms().len(), attempts_before + 1);
        // One of these calls fails, because its connection is still down.
        drop((fixture.send(CallKind::Ping, TIMEOUT), fixture.send(CallKind::Entries, TIMEOUT)));
        let id = first_connection.next_request_id().await;
        first_connection.pong(id).await;
        let started = Instant::test_now();
        MockServer::accept(&mut *listener).await;
        assert_eq!(started.elapsed(), Duration::ZERO);
    });
}

/// A restarted member acknowledges entries on the bulk connection, and the leader immediately sends
/// it TimeoutNow on the urgent connection. That call must not fail just because the urgent
/// connection has not reconnected yet.
#[test]
fn calls_wait_for_reconnect_once_sibling_receives_response() {
    run_paused(async {
        let fixture = ClientFixture::new();
        // This failed call leaves the urgent connection in its backoff while the bulk one connects.
        assert!(fixture.send(CallKind::Ping, TIMEOUT).await.is_err());
        let mut listener = fixture.listen().await;
        let call = fixture.send(CallKind::Entries, TIMEOUT);
        let mut bulk_connection = MockServer::accept(&mut *listener).await;
        let id = bulk_connection.next_request_id().await;
        bulk_connection.respond(CallKind::Entries, id).await;
        assert_eq!(call.await, Ok(()));

        let call = fixture.send(CallKind::Ping, TIMEOUT);
        let server = spawn(async move {
            let mut urgent_connection = MockServer::accept(&mut *listener).await;
            let id = urgent_connection.next_request_id().await;
            urgent_connection.pong(id).await;
        });
        assert_eq!(call.await, Ok(()));

        // Once the server is gone and a reconnect attempt has failed, calls fail immediately again.
        server.await.unwrap();
        wait_ms(100).await;
        let started = Instant::test_now();
        assert!(fixture.send(CallKind::Ping, TIMEOUT).await.unwrap_err().is_not_sent());
        assert_eq!(started.elapsed(), Duration::ZERO);
    });
}
