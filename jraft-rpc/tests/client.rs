//! Client behaviour when the server is slow, unresponsive, down or restarted.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::support::mock_server::*;
use crate::support::*;
use bytes::Bytes;
use jraft_rpc::BoltRpcFactory;
use jraft_rpc::io::{Accept, Net, PipeNet, Stream, TcpNet};
use jraft_spi::env::{BoxFuture, ready};
use jraft_spi::message::*;
use jraft_spi::rpc::*;
use jraft_spi::{Endpoint, RpcOptions};
use parking_lot::Mutex;
use tokio::time::Instant;

#[test]
fn the_first_calls_wait_for_the_connection() {
    run_paused(async {
        let setup = Setup::new();
        let mut accept = setup.listen().await;
        let (first, second) = (setup.ping(), setup.ping());
        let mut server = MockServer::accept(&mut *accept).await;
        for _ in 0..2 {
            let id = server.request_id().await;
            server.pong(id).await;
        }
        assert_eq!((first.await, second.await), (Ok(RaftResponse::Ping), Ok(RaftResponse::Ping)));
    });
}

#[test]
fn calls_fail_fast_while_reconnecting_in_background() {
    run_paused(async {
        let setup = Setup::new();
        let error = setup.ping().await.unwrap_err();
        assert!(error.is_not_sent(), "{error}");
        assert_eq!(error.to_string(), "not connected to a:1: connection refused");
        let started = Instant::test_now();
        for _ in 0..100 {
            assert!(setup.ping().await.unwrap_err().is_not_sent());
        }
        assert_eq!(started.elapsed(), Duration::ZERO, "calls do not wait for the next attempt");
        wait_ms(4000).await;
        setup.assert_retry_delays(&[50, 100, 200, 400, 800, 1000]);
        // Once the server starts, the client connects within a second, without a call.
        let mut accept = setup.listen().await;
        let mut server = MockServer::accept(&mut *accept).await;
        let response = setup.ping();
        let id = server.request_id().await;
        server.pong(id).await;
        assert_eq!(response.await, Ok(RaftResponse::Ping));
    });
}

#[test]
fn lost_connection_fails_calls_and_reconnects() {
    run_paused(async {
        let setup = Setup::new();
        let mut accept = setup.listen().await;
        let (first, second) = (setup.ping(), setup.ping());
        let mut server = MockServer::accept(&mut *accept).await;
        let id = server.request_id().await;
        server.pong(id).await;
        assert_eq!(first.await, Ok(RaftResponse::Ping));
        drop(server);
        let lost = second.await.unwrap_err();
        assert!(matches!(lost, RpcError::ConnectionLost { .. }) && !lost.is_not_sent(), "{lost}");
        // Calls wait for the new connection.
        let third = setup.ping();
        let mut server = MockServer::accept(&mut *accept).await;
        let id = server.request_id().await;
        server.pong(id).await;
        assert_eq!(third.await, Ok(RaftResponse::Ping));
        setup.assert_retry_delays(&[50]);
    });
}

#[test]
fn calls_wait_only_for_first_reconnect_attempt() {
    run_paused(async {
        let setup = Setup::new();
        setup.net.state.lock().slow = true;
        let mut accept = setup.listen().await;
        let first = setup.ping();
        let mut server = MockServer::accept(&mut *accept).await;
        let id = server.request_id().await;
        server.pong(id).await;
        first.await.unwrap();
        drop(server);
        // On virtual time, the client has detected the loss by the time this returns.
        wait_ms(1).await;
        let second = setup.ping();
        let mut server = MockServer::accept(&mut *accept).await;
        let id = server.request_id().await;
        server.pong(id).await;
        assert_eq!(second.await, Ok(RaftResponse::Ping));
        drop((server, accept));
        wait_until("the reconnect is refused", || setup.attempts_ms().len() == 4).await;
        let started = Instant::test_now();
        assert!(setup.ping().await.unwrap_err().is_not_sent());
        assert_eq!(started.elapsed(), Duration::ZERO);
    });
}

#[test]
fn connections_that_are_closed_at_once_count_as_failures() {
    run_paused(async {
        let setup = Setup::new();
        let mut accept = setup.listen().await;
        let call = setup.ping();
        for _ in 0..5 {
            drop(accept.accept().await.unwrap());
        }
        assert!(call.await.is_err());
        setup.assert_retry_delays(&[50, 100, 200, 400]);
    });
}

/// Another service on the port may send a banner, or respond with its own error.
#[test]
fn backs_off_from_non_bolt_server() {
    run_paused(async {
        let setup = Setup::new();
        let mut accept = setup.listen().await;
        let _call = setup.ping();
        for _ in 0..5 {
            let mut server = MockServer::accept(&mut *accept).await;
            wait_ms(1).await;
            server.send(b"SSH-2.0-OpenSSH_9.6\r\n").await;
        }
        setup.assert_retry_delays(&[50, 100, 200, 400]);
    });
}

#[test]
fn idle_connection_reconnects_on_next_call() {
    run_paused(async {
        let setup = Setup::new();
        let mut accept = setup.listen().await;
        for attempts in 1..=3 {
            let call = setup.ping();
            let mut server = MockServer::accept(&mut *accept).await;
            let id = server.request_id().await;
            server.pong(id).await;
            assert_eq!(call.await, Ok(RaftResponse::Ping));
            wait_ms(2000).await;
            drop(server);
            wait_ms(20_000).await;
            assert_eq!(setup.attempts_ms().len(), attempts);
        }
    });
}

#[test]
fn stops_retrying_unused_endpoint() {
    run_paused(async {
        let setup = Setup::new();
        assert!(setup.ping().await.is_err());
        wait_ms(70_000).await;
        let attempts = setup.attempts_ms().len();
        wait_ms(600_000).await;
        assert_eq!(setup.attempts_ms().len(), attempts);
        let mut accept = setup.listen().await;
        let call = setup.ping();
        let mut server = MockServer::accept(&mut *accept).await;
        let id = server.request_id().await;
        server.pong(id).await;
        assert_eq!(call.await, Ok(RaftResponse::Ping), "the next call must reconnect");
    });
}

#[test]
fn connect_times_out_and_bounds_queued_calls() {
    run_paused(async {
        let setup = Setup::new();
        setup.net.state.lock().hangs = true;
        let started = Instant::test_now();
        let short = setup.client.call(&setup.at, RaftRequest::Ping, Duration::from_millis(300));
        let long = setup.ping();
        assert!(matches!(short.await, Err(RpcError::TimedOut { .. })));
        assert_eq!(started.elapsed().as_millis(), 300);
        let error = long.await.unwrap_err();
        assert_eq!(error.to_string(), "not connected to a:1: connect timed out after 1s");
        assert_eq!(started.elapsed().as_millis(), 1000);
        // The queue of waiting calls is bounded.
        let setup = Setup::new();
        setup.net.state.lock().hangs = true;
        let body = Bytes::from(vec![0; 1 << 20]);
        let calls: Vec<_> = (0..10)
            .map(|_| setup.client.invoke(&setup.at, UserMessage::new("x", body.clone()), TIMEOUT))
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

#[test]
fn calls_time_out_individually_and_late_responses_are_dropped() {
    run_paused(async {
        let setup = Setup::new();
        let mut accept = setup.listen().await;
        let started = Instant::test_now();
        let call = |ms| setup.client.call(&setup.at, RaftRequest::Ping, Duration::from_millis(ms));
        let calls = [call(5000), call(500), call(1500), call(70_000)];
        let mut server = MockServer::accept(&mut *accept).await;
        let mut ids = Vec::new();
        for _ in 0..4 {
            ids.push(server.request_id().await);
        }
        let [slow, fast, middle, longest] = calls;
        let timed_out = |ms| RpcError::TimedOut {
            to: "a:1".parse().unwrap(),
            after: Duration::from_millis(ms),
        };
        assert_eq!(fast.await, Err(timed_out(500)));
        assert_eq!(started.elapsed().as_millis(), 500);
        assert_eq!(middle.await, Err(timed_out(1500)));
        server.pong(ids[1]).await;
        server.pong(4711).await;
        assert_eq!(slow.await, Err(timed_out(5000)));
        assert_eq!(started.elapsed().as_millis(), 5000);
        server.pong(ids[3]).await;
        assert_eq!(longest.await, Ok(RaftResponse::Ping));
        // A later call with an earlier deadline.
        let (_slow, started) = (call(5000), Instant::test_now());
        wait_ms(10).await;
        assert_eq!(call(300).await, Err(timed_out(300)));
        assert_eq!(started.elapsed().as_millis(), 310);
    });
}

#[test]
fn sends_requests_in_call_order_from_any_thread() {
    run(async {
        let net: Arc<dyn Net> = Arc::new(PipeNet::new());
        let server = Server::start(net, Arc::default(), RpcOptions::default()).await;
        let client = server.factory.client();
        let mut calls = Vec::new();
        for first in 1..=2000 {
            calls.push(client.call(&server.at, append(first, 1 + first % 3), TIMEOUT));
            if first % 500 == 0 {
                wait_ms(1).await;
            }
        }
        for (at, call) in calls.into_iter().enumerate() {
            assert_eq!(call.await, Ok(appended(at as u64 + 1)));
        }
        let seen = server.node.seen_indexes();
        assert_eq!(seen, (1..=2000).collect::<Vec<_>>());

        let (other_client, at) = (Arc::clone(&client), server.at.clone());
        #[allow(
            clippy::disallowed_methods,
            reason = "the test needs a thread outside the event loop"
        )]
        let thread = std::thread::spawn(move || {
            (3001..=3500)
                .map(|first| other_client.call(&at, append(first, 1), TIMEOUT))
                .collect::<Vec<_>>()
        });
        let calls = loop {
            if thread.is_finished() {
                break thread.join().unwrap();
            }
            wait_ms(1).await;
        };
        for (at, call) in calls.into_iter().enumerate() {
            assert_eq!(call.await, Ok(appended(at as u64 + 3001)));
        }
        assert_eq!(server.node.seen_indexes()[2000..], (3001..=3500).collect::<Vec<_>>());
    });
}

#[test]
fn stalled_server_causes_backpressure() {
    run_paused(async {
        let setup = Setup::new();
        let mut accept = setup.listen().await;
        let connected = setup.client.invoke(&setup.at, UserMessage::new("x", ""), TIMEOUT);
        let mut server = MockServer::accept(&mut *accept).await;
        let id = server.request_id().await;
        server.pong(id).await;
        connected.await.unwrap();
        let body = Bytes::from(vec![0; 1 << 20]);
        let calls: Vec<_> = (0..200)
            .map(|_| setup.client.invoke(&setup.at, UserMessage::new("x", body.clone()), TIMEOUT))
            .collect();
        let (mut overflows, mut others) = (0, 0);
        for call in calls {
            match call.await.unwrap_err() {
                RpcError::NotConnected { reason, .. } if reason.contains("write queue is full") => {
                    overflows += 1
                }
                RpcError::TimedOut { .. } => others += 1,
                error => panic!("{error}"),
            }
        }
        assert_eq!((overflows, others), (136, 64));
        // The client recovers once the server reads again.
        for _ in 0..64 {
            server.request_id().await;
        }
        let response = setup.client.invoke(&setup.at, UserMessage::new("x", ""), TIMEOUT);
        let id = server.request_id().await;
        server.pong(id).await;
        assert!(response.await.is_ok());
    });
}

#[test]
fn oversized_request_is_not_sent() {
    run_paused(async {
        let mut options = RpcOptions::default();
        options.max_frame_bytes = 2000;
        let net: Arc<dyn Net> = Arc::new(PipeNet::new());
        let server = Server::start(net, Arc::default(), options).await;
        let client = server.factory.client();
        let send =
            |len| client.invoke(&server.at, UserMessage::new("test.Echo", vec![7; len]), TIMEOUT);
        assert!(send(2000).await.is_ok());
        let error = send(2001).await.unwrap_err();
        assert!(error.is_not_sent() && error.to_string().contains("max_frame_bytes"), "{error}");
        let name = "x".repeat(32_768);
        let error =
            client.invoke(&server.at, UserMessage::new(name, ""), TIMEOUT).await.unwrap_err();
        assert!(error.is_not_sent(), "{error}");
        assert!(send(1).await.is_ok());
    });
}

#[test]
fn malformed_response_closes_connection() {
    run_paused(async {
        for bytes in [&b"HTTP/1.1 400 Bad Request\r\n"[..], &[2, 1], &[1, 1, 0, 1]] {
            let setup = Setup::new();
            let mut accept = setup.listen().await;
            let call = setup.ping();
            let mut server = MockServer::accept(&mut *accept).await;
            server.request_id().await;
            server.send(bytes).await;
            assert!(matches!(call.await, Err(RpcError::ConnectionLost { .. })), "{bytes:?}");
        }
    });
}

#[test]
fn dropping_client_closes_connections_and_fails_calls() {
    run_paused(async {
        let setup = Setup::new();
        let mut accept = setup.listen().await;
        let call = setup.ping();
        let mut server = MockServer::accept(&mut *accept).await;
        server.request_id().await;
        drop(setup.client);
        assert!(matches!(call.await, Err(RpcError::ConnectionLost { .. })));
        assert_eq!(server.frame().await, None);
    });
}

/// The logger may already have stopped, in which case logging would panic.
#[test]
fn shutdown_is_not_logged() {
    let (lines, mut logged) = tokio::sync::mpsc::unbounded_channel();
    let event_loop = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let clients = event_loop.block_on(async {
        let log = slog::Logger::root(slog::Drain::fuse(Lines(lines)), slog::o!());
        let net = PipeNet::new();
        let (at, shared): (_, Arc<dyn Net>) = ("a:1".parse().unwrap(), Arc::new(net.clone()));
        let factory = BoltRpcFactory::new(env_with_log(log), shared, RpcOptions::default());
        let node: Arc<FakeNode> = Arc::default();
        let _listening = factory.listen(&at, node, users()).await.unwrap();
        let clients = [factory.client(), factory.client()];
        for client in &clients {
            assert!(client.call(&at, RaftRequest::Ping, TIMEOUT).await.is_ok());
            assert!(client.call(&at, append(1, 1), TIMEOUT).await.is_ok());
            let expected =
                ["heartbeats", "entries"].map(|it| format!("connected kind={it} to=a:1"));
            assert_eq!([logged.try_recv().unwrap(), logged.try_recv().unwrap()], expected);
        }
        clients
    });
    let [client, server] = clients;
    drop(client);
    drop(event_loop);
    drop(server);
    assert!(logged.try_recv().is_err());
}

#[test]
fn stopping_event_loop_fails_calls() {
    let event_loop = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (setup, call, server) = event_loop.block_on(async {
        let setup = Setup::new();
        let mut accept = setup.listen().await;
        let call = setup.ping();
        let mut server = MockServer::accept(&mut *accept).await;
        server.request_id().await;
        (setup, call, server)
    });
    drop(event_loop);
    run(async {
        assert!(matches!(call.await, Err(RpcError::ConnectionLost { .. })));
        drop(server);
        for _ in 0..2 {
            let error = setup.ping().await.unwrap_err();
            assert!(error.is_not_sent(), "{error}");
            assert!(error.to_string().ends_with("the client's event loop has stopped"), "{error}");
        }
    });
}

#[test]
fn a_closed_port_closes_its_connections_and_can_be_opened_again() {
    for net in [Arc::new(PipeNet::new()) as Arc<dyn Net>, Arc::new(TcpNet)] {
        run(async {
            // Bound but not listening, so that no other process gets the port while it is closed.
            let reserved = tokio::net::TcpSocket::new_v4().unwrap();
            reserved.set_reuseaddr(true).unwrap();
            reserved.bind(([0, 0, 0, 0], 0).into()).unwrap();
            let at = format!("127.0.0.1:{}", reserved.local_addr().unwrap().port());
            let node = FakeNode::holding();
            let server = Server::start_at(&at, Arc::clone(&net), node, RpcOptions::default()).await;
            let client = server.factory.client();
            let call = client.call(&server.at, append(1, 1), TIMEOUT);
            wait_until("the request arrives", || server.node.held.lock().len() == 1).await;
            let node: Arc<FakeNode> = Arc::default();
            let twice = server.factory.listen(&server.at, node, users()).await;
            let error = twice.err().unwrap().to_string();
            let text = format!("cannot listen on {at}: address is in use by another process");
            assert!(error.starts_with(&text), "{error}");
            server.listening.close().await;
            assert!(matches!(call.await, Err(RpcError::ConnectionLost { .. })));
            assert!(client.call(&server.at, RaftRequest::Ping, TIMEOUT).await.is_err());
            let again = Server::start_at(&at, net, Arc::default(), RpcOptions::default()).await;
            while let Err(error) = client.call(&again.at, RaftRequest::Ping, TIMEOUT).await {
                assert!(error.is_not_sent(), "{error}");
                wait_ms(10).await;
            }
        });
    }
}

/// A network in which every host name resolves to `address`.
struct SingleNameNet {
    pipes: PipeNet,
    address: Mutex<&'static str>,
}

impl Net for SingleNameNet {
    fn connect(&self, _: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        self.pipes.connect(&self.address.lock().parse().unwrap())
    }

    fn addresses(&self, _: &Endpoint) -> BoxFuture<'static, Vec<SocketAddr>> {
        ready(vec![self.address.lock().parse().unwrap()])
    }

    fn listen(&self, at: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Accept>>> {
        self.pipes.listen(at)
    }
}

/// Restarted containers can swap addresses, while DNS returns the old ones for some time.
#[test]
fn reconnects_when_node_is_missing_and_dns_changed() {
    run_paused(async {
        let [old, new] = ["127.0.0.1:1", "127.0.0.2:1"];
        let net = Arc::new(SingleNameNet { pipes: PipeNet::new(), address: Mutex::new(old) });
        let start = async |at| {
            let net = Arc::clone(&net) as Arc<dyn Net>;
            Server::start_at(at, net, Arc::default(), RpcOptions::default()).await
        };
        let (other, right) = (start(old).await, start(new).await);
        let client = other.factory.client();
        let member = "member:1".parse().unwrap();
        // Both servers respond with ENOENT for this group.
        let call = async || client.call(&member, vote("unknown", 7), TIMEOUT).await.unwrap_err();
        call().await;
        *net.address.lock() = new;
        while right.node.seen.lock().is_empty() {
            call().await;
            wait_ms(10).await;
        }
        let before = other.node.seen.lock().len();
        call().await;
        assert_eq!(other.node.seen.lock().len(), before);
    });
}

/// A restarted container has a new address, while its name still resolves to the old, unreachable
/// one.
#[test]
fn reaches_candidate_at_its_observed_address() {
    run(async {
        let net: Arc<dyn Net> = Arc::new(TcpNet);
        let server = Server::start(net, Arc::default(), RpcOptions::default()).await;
        let client = server.factory.client();
        let member: Endpoint = format!("member.invalid:{}", server.at.port()).parse().unwrap();
        let ping = || client.call(&member, RaftRequest::Ping, TIMEOUT);
        assert!(ping().await.unwrap_err().is_not_sent());
        let RaftRequest::RequestVote(mut request) = vote("counter", 7) else { unreachable!() };
        request.server = member.clone().into();
        client.call(&server.at, RaftRequest::RequestVote(request), TIMEOUT).await.unwrap();
        while let Err(error) = ping().await {
            assert!(error.is_not_sent(), "{error}");
            wait_ms(10).await;
        }
    });
}
