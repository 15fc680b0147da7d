//! Client behaviour when the server is slow, unresponsive, down or restarted.
//!
//! `run_paused` runs a test in virtual time. `append(first_index, count)` builds an AppendEntries
//! request, and the fake node responds to it with `append_response(first_index)`.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::support::mock_server::*;
use crate::support::*;
use bytes::Bytes;
use jraft_rpc::TcpNet;
use jraft_rpc::internal::{BoltRpcFactory, PipeNet};
use jraft_rpc::{Accept, Net, Stream};
use jraft_spi::env::{BoxFuture, ready};
use jraft_spi::message::*;
use jraft_spi::rpc::*;
use jraft_spi::{Endpoint, RuntimeOptions};
use parking_lot::Mutex;
use tokio::time::Instant;

#[test]
fn first_calls_wait_for_connection() {
    run_paused(async {
        let fixture = ClientFixture::new();
        let mut listener = fixture.listen().await;
        let (first_call, second_call) = (fixture.ping(), fixture.ping());
        let mut server = MockServer::accept(&mut *listener).await;
        for _ in 0..2 {
            let id = server.next_request_id().await;
            server.pong(id).await;
        }
        assert_eq!(
            (first_call.await, second_call.await),
            (Ok(RaftResponse::Ping), Ok(RaftResponse::Ping))
        );
    });
}

// SOFAJRaft: AbstractClientServiceTest.testConnect, AbstractClientServiceTest.testConnectFailure,
// AbstractClientServiceTest.testConnectException, DefaultRaftClientServiceTest.testPreVote
#[test]
fn calls_fail_fast_while_reconnecting_in_background() {
    run_paused(async {
        let fixture = ClientFixture::new();
        let error = fixture.ping().await.unwrap_err();
        assert!(error.is_not_sent(), "{error}");
        assert_eq!(error.to_string(), "not connected to a:1: connection refused");
        let started = Instant::test_now();
        for _ in 0..100 {
            assert!(fixture.ping().await.unwrap_err().is_not_sent());
        }
        assert_eq!(started.elapsed(), Duration::ZERO, "calls must not wait for the next attempt");
        wait_ms(4000).await;
        fixture.assert_retry_delays(&[50, 100, 200, 400, 800, 1000]);
        // Once the server listens, a background retry connects to it, even though no call is made.
        let mut listener = fixture.listen().await;
        let mut server = MockServer::accept(&mut *listener).await;
        let response = fixture.ping();
        let id = server.next_request_id().await;
        server.pong(id).await;
        assert_eq!(response.await, Ok(RaftResponse::Ping));
    });
}

// SOFAJRaft: ConnectionRefreshTest
#[test]
fn lost_connection_fails_calls_and_reconnects() {
    run_paused(async {
        let fixture = ClientFixture::new();
        let mut listener = fixture.listen().await;
        let (first_call, second_call) = (fixture.ping(), fixture.ping());
        let mut server = MockServer::accept(&mut *listener).await;
        let id = server.next_request_id().await;
        server.pong(id).await;
        assert_eq!(first_call.await, Ok(RaftResponse::Ping));
        drop(server);
        let error = second_call.await.unwrap_err();
        assert!(
            matches!(error, RpcError::ConnectionLost { .. }) && !error.is_not_sent(),
            "{error}"
        );
        // Calls wait for the new connection.
        let third_call = fixture.ping();
        let mut server = MockServer::accept(&mut *listener).await;
        let id = server.next_request_id().await;
        server.pong(id).await;
        assert_eq!(third_call.await, Ok(RaftResponse::Ping));
        fixture.assert_retry_delays(&[50]);
    });
}

#[test]
fn calls_wait_only_for_first_reconnect_attempt() {
    run_paused(async {
        let fixture = ClientFixture::new();
        fixture.net.state.lock().is_connect_slow = true;
        let mut listener = fixture.listen().await;
        let first_call = fixture.ping();
        let mut server = MockServer::accept(&mut *listener).await;
        let id = server.next_request_id().await;
        server.pong(id).await;
        first_call.await.unwrap();
        drop(server);
        // With virtual time, the client has detected the lost connection when this sleep ends.
        wait_ms(1).await;
        let second_call = fixture.ping();
        let mut server = MockServer::accept(&mut *listener).await;
        let id = server.next_request_id().await;
        server.pong(id).await;
        assert_eq!(second_call.await, Ok(RaftResponse::Ping));
        drop((server, listener));
        // Two attempts have succeeded and the third is refused. The start of a fourth attempt shows
        // that the client has recorded the failure of the third.
        wait_until("the reconnect is refused", || fixture.connect_attempt_times_ms().len() == 4)
            .await;
        let started = Instant::test_now();
        assert!(fixture.ping().await.unwrap_err().is_not_sent());
        assert_eq!(started.elapsed(), Duration::ZERO);
    });
}

#[test]
fn immediately_closed_connections_count_as_failures() {
    run_paused(async {
        let fixture = ClientFixture::new();
        let mut listener = fixture.listen().await;
        let call = fixture.ping();
        for _ in 0..5 {
            drop(listener.accept().await.unwrap());
        }
        assert!(call.await.is_err());
        fixture.assert_retry_delays(&[50, 100, 200, 400]);
    });
}

/// A different service on the same port may send a banner, or an error in its own protocol. Such
/// bytes must not count as a successful connection, which would reset the backoff.
#[test]
fn backs_off_from_non_bolt_server() {
    run_paused(async {
        let fixture = ClientFixture::new();
        let mut listener = fixture.listen().await;
        let _call = fixture.ping();
        for _ in 0..5 {
            let mut server = MockServer::accept(&mut *listener).await;
            wait_ms(1).await;
            server.send(b"SSH-2.0-OpenSSH_9.6\r\n").await;
        }
        fixture.assert_retry_delays(&[50, 100, 200, 400]);
    });
}

#[test]
fn idle_connection_reconnects_on_next_call() {
    run_paused(async {
        let fixture = ClientFixture::new();
        let mut listener = fixture.listen().await;
        for attempts in 1..=3 {
            let call = fixture.ping();
            let mut server = MockServer::accept(&mut *listener).await;
            let id = server.next_request_id().await;
            server.pong(id).await;
            assert_eq!(call.await, Ok(RaftResponse::Ping));
            wait_ms(2000).await;
            drop(server);
            wait_ms(20_000).await;
            assert_eq!(fixture.connect_attempt_times_ms().len(), attempts);
        }
    });
}

#[test]
fn stops_retrying_unused_endpoint() {
    run_paused(async {
        let fixture = ClientFixture::new();
        assert!(fixture.ping().await.is_err());
        wait_ms(70_000).await;
        let attempts = fixture.connect_attempt_times_ms().len();
        wait_ms(600_000).await;
        assert_eq!(fixture.connect_attempt_times_ms().len(), attempts);
        let mut listener = fixture.listen().await;
        let call = fixture.ping();
        let mut server = MockServer::accept(&mut *listener).await;
        let id = server.next_request_id().await;
        server.pong(id).await;
        assert_eq!(call.await, Ok(RaftResponse::Ping), "the next call must reconnect");
    });
}

#[test]
fn connect_times_out_and_bounds_queued_calls() {
    run_paused(async {
        let fixture = ClientFixture::new();
        fixture.net.state.lock().should_connect_hang = true;
        let started = Instant::test_now();
        let short_call =
            fixture.client.call(&fixture.endpoint, RaftRequest::Ping, Duration::from_millis(300));
        let long_call = fixture.ping();
        assert!(matches!(short_call.await, Err(RpcError::TimedOut { .. })));
        assert_eq!(started.elapsed().as_millis(), 300);
        let error = long_call.await.unwrap_err();
        assert_eq!(error.to_string(), "not connected to a:1: connect timed out after 1s");
        assert_eq!(started.elapsed().as_millis(), 1000);
        // While the client is connecting, it queues at most 4 MiB, so 6 of these 10 calls are
        // rejected.
        let fixture = ClientFixture::new();
        fixture.net.state.lock().should_connect_hang = true;
        let body = Bytes::from(vec![0; 1 << 20]);
        let calls: Vec<_> = (0..10)
            .map(|_| {
                fixture.client.invoke(
                    &fixture.endpoint,
                    UserMessage::new("x", body.clone()),
                    TIMEOUT,
                )
            })
            .collect();
        let mut overflows = 0;
        for call in calls {
            let error = call.await.unwrap_err();
            assert!(error.is_not_sent());
            overflows += usize::from(error.to_string().contains("write queue is full"));
        }
        assert_eq!(overflows, 6);
    });
}

// SOFAJRaft: AbstractClientServiceTest.testInvokeWithDoneOnException
#[test]
fn calls_time_out_individually_ignoring_late_responses() {
    run_paused(async {
        let fixture = ClientFixture::new();
        let mut listener = fixture.listen().await;
        let started = Instant::test_now();
        let call = |ms| {
            fixture.client.call(&fixture.endpoint, RaftRequest::Ping, Duration::from_millis(ms))
        };
        let calls = [call(5000), call(500), call(1500), call(70_000)];
        let mut server = MockServer::accept(&mut *listener).await;
        let mut ids = Vec::new();
        for _ in 0..4 {
            ids.push(server.next_request_id().await);
        }
        let [slow_call, fast_call, medium_call, longest_call] = calls;
        let timed_out = |ms| RpcError::TimedOut {
            to: "a:1".parse().unwrap(),
            after: Duration::from_millis(ms),
        };
        assert_eq!(fast_call.await, Err(timed_out(500)));
        assert_eq!(started.elapsed().as_millis(), 500);
        assert_eq!(medium_call.await, Err(timed_out(1500)));
        server.pong(ids[1]).await;
        // A response to an unknown request ID is ignored too.
        server.pong(4711).await;
        assert_eq!(slow_call.await, Err(timed_out(5000)));
        assert_eq!(started.elapsed().as_millis(), 5000);
        server.pong(ids[3]).await;
        assert_eq!(longest_call.await, Ok(RaftResponse::Ping));
        // A new call times out punctually even if its deadline precedes that of a pending call.
        let (_slow_call, started) = (call(5000), Instant::test_now());
        wait_ms(10).await;
        assert_eq!(call(300).await, Err(timed_out(300)));
        assert_eq!(started.elapsed().as_millis(), 310);
    });
}

#[test]
fn preserves_call_order_from_any_thread() {
    run(async {
        let net: Arc<dyn Net> = Arc::new(PipeNet::new());
        let server = Server::start(net, Arc::default(), RuntimeOptions::default()).await;
        let client = server.factory.client();
        let mut calls = Vec::new();
        for first_index in 1..=2000 {
            calls.push(client.call(
                &server.endpoint,
                append(first_index, 1 + first_index % 3),
                TIMEOUT,
            ));
            if first_index % 500 == 0 {
                wait_ms(1).await;
            }
        }
        for (i, call) in calls.into_iter().enumerate() {
            assert_eq!(call.await, Ok(append_response(i as u64 + 1)));
        }
        let requests = server.node.first_indexes();
        assert_eq!(requests, (1..=2000).collect::<Vec<_>>());

        let (other_client, endpoint) = (Arc::clone(&client), server.endpoint.clone());
        #[allow(
            clippy::disallowed_methods,
            reason = "the test needs a thread outside the event loop"
        )]
        let thread = std::thread::spawn(move || {
            (3001..=3500)
                .map(|first_index| other_client.call(&endpoint, append(first_index, 1), TIMEOUT))
                .collect::<Vec<_>>()
        });
        let calls = loop {
            if thread.is_finished() {
                break thread.join().unwrap();
            }
            wait_ms(1).await;
        };
        for (i, call) in calls.into_iter().enumerate() {
            assert_eq!(call.await, Ok(append_response(i as u64 + 3001)));
        }
        assert_eq!(server.node.first_indexes()[2000..], (3001..=3500).collect::<Vec<_>>());
    });
}

#[test]
fn stalled_server_causes_backpressure() {
    run_paused(async {
        let fixture = ClientFixture::new();
        let mut listener = fixture.listen().await;
        let first_call =
            fixture.client.invoke(&fixture.endpoint, UserMessage::new("x", ""), TIMEOUT);
        let mut server = MockServer::accept(&mut *listener).await;
        let id = server.next_request_id().await;
        server.pong(id).await;
        first_call.await.unwrap();
        let body = Bytes::from(vec![0; 1 << 20]);
        let calls: Vec<_> = (0..200)
            .map(|_| {
                fixture.client.invoke(
                    &fixture.endpoint,
                    UserMessage::new("x", body.clone()),
                    TIMEOUT,
                )
            })
            .collect();
        let (mut overflows, mut timeouts) = (0, 0);
        for call in calls {
            match call.await.unwrap_err() {
                RpcError::NotConnected { reason, .. } if reason.contains("write queue is full") => {
                    overflows += 1
                }
                RpcError::TimedOut { .. } => timeouts += 1,
                error => panic!("{error}"),
            }
        }
        // The write queue holds 64 MiB, so 64 calls are queued and time out, and the rest are
        // rejected.
        assert_eq!((overflows, timeouts), (136, 64));
        // The client recovers once the server reads again.
        for _ in 0..64 {
            server.next_request_id().await;
        }
        let response = fixture.client.invoke(&fixture.endpoint, UserMessage::new("x", ""), TIMEOUT);
        let id = server.next_request_id().await;
        server.pong(id).await;
        assert!(response.await.is_ok());
    });
}

// SOFAJRaft: AbstractClientServiceTest.testInvokeWithDoneException
#[test]
fn oversized_request_is_not_sent() {
    run_paused(async {
        let mut options = RuntimeOptions::default();
        options.max_frame_bytes = 2000;
        let net: Arc<dyn Net> = Arc::new(PipeNet::new());
        let server = Server::start(net, Arc::default(), options).await;
        let client = server.factory.client();
        let send = |len| {
            client.invoke(&server.endpoint, UserMessage::new("test.Echo", vec![7; len]), TIMEOUT)
        };
        assert!(send(2000).await.is_ok());
        let error = send(2001).await.unwrap_err();
        assert!(error.is_not_sent() && error.to_string().contains("max_frame_bytes"), "{error}");
        // The frame header stores the length of the name in a signed 16-bit integer.
        let name = "x".repeat(32_768);
        let error =
            client.invoke(&server.endpoint, UserMessage::new(name, ""), TIMEOUT).await.unwrap_err();
        assert!(error.is_not_sent(), "{error}");
        assert!(send(1).await.is_ok());
    });
}

#[test]
fn malformed_response_closes_connection() {
    run_paused(async {
        // Another protocol, an unsupported Bolt version, and a request instead of a response.
        for bytes in [&b"HTTP/1.1 400 Bad Request\r\n"[..], &[2, 1], &[1, 1, 0, 1]] {
            let fixture = ClientFixture::new();
            let mut listener = fixture.listen().await;
            let call = fixture.ping();
            let mut server = MockServer::accept(&mut *listener).await;
            server.next_request_id().await;
            server.send(bytes).await;
            assert!(matches!(call.await, Err(RpcError::ConnectionLost { .. })), "{bytes:?}");
        }
    });
}

// SOFAJRaft: AbstractClientServiceTest.testDisconnect
#[test]
fn dropping_client_closes_connections_and_fails_calls() {
    run_paused(async {
        let fixture = ClientFixture::new();
        let mut listener = fixture.listen().await;
        let call = fixture.ping();
        let mut server = MockServer::accept(&mut *listener).await;
        server.next_request_id().await;
        drop(fixture.client);
        assert!(matches!(call.await, Err(RpcError::ConnectionLost { .. })));
        assert_eq!(server.frame().await, None);
    });
}

/// The client must not log while it shuts down: the application's logger may already have stopped,
/// in which case logging would panic.
#[test]
fn shutdown_is_not_logged() {
    let (sender, mut log_lines) = tokio::sync::mpsc::unbounded_channel();
    let event_loop = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let clients = event_loop.block_on(async {
        let log = slog::Logger::root(slog::Drain::fuse(ChannelDrain(sender)), slog::o!());
        let net = PipeNet::new();
        let (endpoint, dyn_net): (_, Arc<dyn Net>) =
            ("a:1".parse().unwrap(), Arc::new(net.clone()));
        let factory = BoltRpcFactory::new(env_with_log(log), dyn_net, RuntimeOptions::default());
        let node: Arc<FakeNode> = Arc::default();
        let _listener = factory.listen(&endpoint, node, echo_processors()).await.unwrap();
        let clients = [factory.client(), factory.client()];
        for client in &clients {
            assert!(client.call(&endpoint, RaftRequest::Ping, TIMEOUT).await.is_ok());
            assert!(client.call(&endpoint, append(1, 1), TIMEOUT).await.is_ok());
            let expected =
                ["heartbeats", "entries"].map(|kind| format!("connected kind={kind} to=a:1"));
            assert_eq!([log_lines.try_recv().unwrap(), log_lines.try_recv().unwrap()], expected);
        }
        clients
    });
    let [first_client, second_client] = clients;
    drop(first_client);
    drop(event_loop);
    drop(second_client);
    assert!(log_lines.try_recv().is_err());
}

#[test]
fn stopping_event_loop_fails_calls() {
    let event_loop = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (fixture, call, server) = event_loop.block_on(async {
        let fixture = ClientFixture::new();
        let mut listener = fixture.listen().await;
        let call = fixture.ping();
        let mut server = MockServer::accept(&mut *listener).await;
        server.next_request_id().await;
        (fixture, call, server)
    });
    drop(event_loop);
    run(async {
        assert!(matches!(call.await, Err(RpcError::ConnectionLost { .. })));
        drop(server);
        for _ in 0..2 {
            let error = fixture.ping().await.unwrap_err();
            assert!(error.is_not_sent(), "{error}");
            assert!(error.to_string().ends_with("the client's event loop has stopped"), "{error}");
        }
    });
}

#[test]
fn closing_listener_drops_connections_and_frees_port() {
    for net in [Arc::new(PipeNet::new()) as Arc<dyn Net>, Arc::new(TcpNet)] {
        run(async {
            // This socket is bound but not listening, so that no other process gets the port while
            // the server is closed.
            let port_reservation = tokio::net::TcpSocket::new_v4().unwrap();
            port_reservation.set_reuseaddr(true).unwrap();
            port_reservation.bind(([0, 0, 0, 0], 0).into()).unwrap();
            let endpoint = format!("127.0.0.1:{}", port_reservation.local_addr().unwrap().port());
            let node = FakeNode::holding_append_responses();
            let server =
                Server::start_at(&endpoint, Arc::clone(&net), node, RuntimeOptions::default())
                    .await;
            let client = server.factory.client();
            let call = client.call(&server.endpoint, append(1, 1), TIMEOUT);
            wait_until("the request arrives", || server.node.held_replies.lock().len() == 1).await;
            let node: Arc<FakeNode> = Arc::default();
            let second_listen =
                server.factory.listen(&server.endpoint, node, echo_processors()).await;
            let error = second_listen.err().unwrap().to_string();
            let expected =
                format!("cannot listen on {endpoint}: address is in use by another process");
            assert!(error.starts_with(&expected), "{error}");
            server.listener.close().await;
            assert!(matches!(call.await, Err(RpcError::ConnectionLost { .. })));
            assert!(client.call(&server.endpoint, RaftRequest::Ping, TIMEOUT).await.is_err());
            let reopened_server =
                Server::start_at(&endpoint, net, Arc::default(), RuntimeOptions::default()).await;
            while let Err(error) =
                client.call(&reopened_server.endpoint, RaftRequest::Ping, TIMEOUT).await
            {
                assert!(error.is_not_sent(), "{error}");
                wait_ms(10).await;
            }
        });
    }
}

/// A network in which every host name resolves to `address`.
struct SingleAddressNet {
    pipes: PipeNet,
    address: Mutex<&'static str>,
}

impl Net for SingleAddressNet {
    fn connect(&self, _: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        self.pipes.connect(&self.address.lock().parse().unwrap())
    }

    fn addresses(&self, _: &Endpoint) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        ready(Ok(vec![self.address.lock().parse().unwrap()]))
    }

    fn listen(&self, endpoint: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Accept>>> {
        self.pipes.listen(endpoint)
    }
}

/// Restarted containers can swap addresses while DNS still returns the old ones. The client then
/// reaches the wrong process, and must resolve the name again.
#[test]
fn reconnects_after_dns_change() {
    run_paused(async {
        let [old_addr, new_addr] = ["127.0.0.1:1", "127.0.0.2:1"];
        let net =
            Arc::new(SingleAddressNet { pipes: PipeNet::new(), address: Mutex::new(old_addr) });
        let start = async |endpoint| {
            let net = Arc::clone(&net) as Arc<dyn Net>;
            Server::start_at(endpoint, net, Arc::default(), RuntimeOptions::default()).await
        };
        let (old_server, new_server) = (start(old_addr).await, start(new_addr).await);
        let client = old_server.factory.client();
        let member = "member:1".parse().unwrap();
        let call = async || drop(client.call(&member, vote("g", /* term */ 7), TIMEOUT).await);
        call().await;
        *net.address.lock() = new_addr;
        wait_ms(1500).await;
        call().await;
        assert_eq!(new_server.node.requests.lock().len(), 1);
        let request_count = old_server.node.requests.lock().len();
        call().await;
        assert_eq!(old_server.node.requests.lock().len(), request_count);
    });
}

/// A restarted container has a new address, while its name still resolves to the old, unreachable
/// one. A node that receives a vote request from the container can then reach it at the source
/// address of that request.
#[test]
fn reaches_candidate_at_its_observed_address() {
    run(async {
        let net: Arc<dyn Net> = Arc::new(TcpNet);
        let server = Server::start(net, Arc::default(), RuntimeOptions::default()).await;
        let client = server.factory.client();
        let member: Endpoint =
            format!("member.invalid:{}", server.endpoint.port()).parse().unwrap();
        let ping = || client.call(&member, RaftRequest::Ping, TIMEOUT);
        assert!(ping().await.unwrap_err().is_not_sent());
        let RaftRequest::RequestVote(mut request) = vote("counter", /* term */ 7) else {
            unreachable!()
        };
        request.server = member.clone().into();
        client.call(&server.endpoint, RaftRequest::RequestVote(request), TIMEOUT).await.unwrap();
        while let Err(error) = ping().await {
            assert!(error.is_not_sent(), "{error}");
            wait_ms(10).await;
        }
    });
}

#[test]
fn tls_alert_after_response_does_not_mean_not_sent() {
    run_paused(async {
        let fixture = ClientFixture::new();
        let mut listener = fixture.listen().await;
        let (first, second) = (fixture.ping(), fixture.ping());
        let mut server = MockServer::accept(&mut *listener).await;
        let id = server.next_request_id().await;
        server.next_request_id().await;
        server.pong(id).await;
        first.await.unwrap();
        server.send(&[0x15, 3, 3, 0, 2, 2, 70]).await;
        assert!(!second.await.unwrap_err().is_not_sent());
    });
}
