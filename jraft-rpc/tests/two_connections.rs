//! How a client routes requests over its two connections, and shares liveness between them.

use std::time::Duration;

use crate::support::mock_server::*;
use crate::support::*;
use bytes::Bytes;
use jraft_rpc::bolt::Frame;
use jraft_spi::message::*;
use jraft_spi::rpc::*;
use tokio::time::Instant;

/// Opens both connections. Returns the listener, the bulk connection and the urgent one.
async fn connect(setup: &Setup) -> (Box<dyn jraft_rpc::io::Accept>, MockServer, MockServer) {
    let mut accept = setup.listen().await;
    let mut both = Vec::new();
    for kind in [CallKind::Entries, CallKind::Ping] {
        let call = setup.send(kind, TIMEOUT);
        let mut server = MockServer::accept(&mut *accept).await;
        let id = server.request_id().await;
        server.respond(kind, id).await;
        assert_eq!(call.await, Ok(()));
        both.push(server);
    }
    let [entries, heartbeats] = <[MockServer; 2]>::try_from(both).ok().unwrap();
    (accept, entries, heartbeats)
}

#[test]
fn heartbeats_and_votes_do_not_wait_behind_entries() {
    run_paused(async {
        let setup = Setup::new();
        let (_accept, mut entries, mut heartbeats) = connect(&setup).await;
        let call = |request| setup.client.call(&setup.at, request, TIMEOUT);
        // The server does not read this yet, so it fills the bulk connection.
        let large = call(append_of(1, vec![Bytes::from(vec![7; 8 << 20])]));
        let RaftRequest::AppendEntries(mut probe) = append(3, 0) else { unreachable!() };
        probe.kind = AppendKind::Probe;
        let probe = call(RaftRequest::AppendEntries(probe));
        let user = setup.client.invoke(&setup.at, UserMessage::new("x", ""), TIMEOUT);
        let started = Instant::test_now();
        let heartbeat = append(9, 0);
        let get_leader = GetLeaderRequest { group: "counter".parse().unwrap(), peer: None };
        for request in [heartbeat, vote("counter", 7), RaftRequest::GetLeader(get_leader)] {
            let name = request.name();
            let response = call(request);
            let id = heartbeats.request_id().await;
            heartbeats.pong(id).await;
            // The response has the wrong class, but it shows that the request arrived.
            assert!(matches!(response.await, Err(RpcError::Unexpected { .. })), "{name}");
        }
        assert_eq!(started.elapsed(), Duration::ZERO);
        for response in [large, probe] {
            let id = entries.request_id().await;
            entries.respond(CallKind::Entries, id).await;
            assert_eq!(response.await, Ok(appended(1)));
        }
        let id = entries.request_id().await;
        entries.pong(id).await;
        assert!(user.await.is_ok());
        assert_eq!(setup.attempts_ms(), [0, 0]);
    });
}

#[test]
fn opens_each_connection_lazily() {
    run_paused(async {
        for kind in [CallKind::User, CallKind::Ping] {
            let setup = Setup::new();
            let mut accept = setup.listen().await;
            let call = setup.send(kind, TIMEOUT);
            let mut server = MockServer::accept(&mut *accept).await;
            let id = server.request_id().await;
            server.respond(kind, id).await;
            assert_eq!(call.await, Ok(()));
            wait_ms(10_000).await;
            assert_eq!(setup.attempts_ms(), [0]);
        }
    });
}

#[test]
fn silence_on_one_connection_triggers_heartbeat_on_the_other() {
    run_paused(async {
        for (silent, dies) in
            [(CallKind::Ping, true), (CallKind::Entries, true), (CallKind::Ping, false)]
        {
            let setup = Setup::new();
            let (_accept, mut entries, mut heartbeats) = connect(&setup).await;
            let (stalled, other) = match silent {
                CallKind::Entries => (&mut entries, &mut heartbeats),
                _ => (&mut heartbeats, &mut entries),
            };
            let started = Instant::test_now();
            let call = setup.send(silent, Duration::from_secs(60));
            stalled.request_id().await;
            let Some(Frame::Heartbeat { id }) = other.frame().await else { panic!() };
            assert_eq!(started.elapsed().as_millis(), 3000);
            if !dies {
                other.ack(id).await;
            }
            assert!(matches!(call.await, Err(RpcError::ConnectionLost { .. })));
            assert_eq!(started.elapsed().as_millis(), 4000);
            wait_ms(1).await;
            // The idle connection reconnects only on its next call.
            assert_eq!(setup.attempts_ms(), [0, 0, 4000]);
            if dies {
                assert_eq!(other.frame().await, None);
            }
            drop(setup.send(
                if silent == CallKind::Ping { CallKind::Entries } else { CallKind::Ping },
                TIMEOUT,
            ));
            wait_ms(1).await;
            assert_eq!(setup.attempts_ms().len(), if dies { 4 } else { 3 });
        }
    });
}

/// A member's host died, and the member restarted at a new address. An idle connection would not
/// detect this.
#[test]
fn response_on_new_connection_triggers_check_of_old_one() {
    run_paused(async {
        let setup = Setup::new();
        let (mut accept, mut entries, heartbeats) = connect(&setup).await;
        wait_ms(5000).await;
        drop(heartbeats);
        wait_ms(1).await;
        let call = setup.send(CallKind::Ping, TIMEOUT);
        let mut heartbeats = MockServer::accept(&mut *accept).await;
        let id = heartbeats.request_id().await;
        let started = Instant::test_now();
        heartbeats.pong(id).await;
        assert_eq!(call.await, Ok(()));
        assert!(matches!(entries.frame().await, Some(Frame::Heartbeat { .. })));
        assert_eq!(entries.frame().await, None);
        assert_eq!(started.elapsed().as_millis(), 1000);
    });
}

#[test]
fn partition_closes_both_connections_despite_data_in_flight() {
    run_paused(async {
        for sibling_responds in [false, true] {
            let setup = Setup::new();
            setup.net.state.lock().buffer = 4 << 20;
            let (_accept, _entries, mut heartbeats) = connect(&setup).await;
            let started = Instant::test_now();
            let entry = vec![Bytes::from(vec![7; 16 << 20])];
            let entries =
                setup.client.call(&setup.at, append_of(1, entry), Duration::from_secs(60));
            let acks = spawn(async move {
                while let Some(Frame::Heartbeat { id }) = heartbeats.frame().await {
                    if sibling_responds {
                        heartbeats.ack(id).await;
                    }
                }
            });
            assert!(matches!(entries.await, Err(RpcError::ConnectionLost { .. })));
            // If the sibling responds, the link may only be slow.
            let expected = if sibling_responds { 8000..=10_000 } else { 4000..=4000 };
            assert!(expected.contains(&started.elapsed().as_millis()), "{:?}", started.elapsed());
            acks.abort();
        }
    });
}

#[test]
fn response_on_one_connection_ends_backoff_of_the_other() {
    run_paused(async {
        let setup = Setup::new();
        // Let both connections reach a long backoff.
        assert!(setup.send(CallKind::Entries, TIMEOUT).await.is_err());
        wait_ms(500).await;
        assert!(setup.send(CallKind::Ping, TIMEOUT).await.is_err());
        wait_ms(4000).await;
        let before = setup.attempts_ms().len();
        let mut accept = setup.listen().await;
        let mut first = MockServer::accept(&mut *accept).await;
        assert_eq!(setup.attempts_ms().len(), before + 1);
        // One of these calls fails, because its connection is still down.
        drop((setup.send(CallKind::Ping, TIMEOUT), setup.send(CallKind::Entries, TIMEOUT)));
        let id = first.request_id().await;
        first.pong(id).await;
        let started = Instant::test_now();
        MockServer::accept(&mut *accept).await;
        assert_eq!(started.elapsed(), Duration::ZERO);
    });
}

/// A leader sends TimeoutNow as soon as a restarted member has acknowledged its entries.
#[test]
fn after_a_response_on_one_connection_calls_wait_for_the_other_to_reconnect() {
    run_paused(async {
        let setup = Setup::new();
        // The second connection is in its backoff when the first one connects.
        assert!(setup.send(CallKind::Ping, TIMEOUT).await.is_err());
        let mut accept = setup.listen().await;
        let call = setup.send(CallKind::Entries, TIMEOUT);
        let mut entries = MockServer::accept(&mut *accept).await;
        let id = entries.request_id().await;
        entries.respond(CallKind::Entries, id).await;
        assert_eq!(call.await, Ok(()));

        let call = setup.send(CallKind::Ping, TIMEOUT);
        let server = spawn(async move {
            let mut heartbeats = MockServer::accept(&mut *accept).await;
            let id = heartbeats.request_id().await;
            heartbeats.pong(id).await;
        });
        assert_eq!(call.await, Ok(()));

        // After the next failed attempt, calls fail immediately again.
        server.await.unwrap();
        wait_ms(100).await;
        let started = Instant::test_now();
        assert!(setup.send(CallKind::Ping, TIMEOUT).await.unwrap_err().is_not_sent());
        assert_eq!(started.elapsed(), Duration::ZERO);
    });
}
