//! The gRPC protocol: what SOFAJRaft needs on the wire, and hostile clients. `calls.rs` tests round
//! trips.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use jraft_rpc::bolt::{Accepts, Frame};
use jraft_rpc::convert::encode_request;
use jraft_rpc::internal::{BoltRpcFactory, PipeNet};
use jraft_rpc::{Accept, Net, Stream};
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::rpc::{RaftClientService, RaftRpcFactory, RpcError, UserMessage};
use jraft_spi::{Endpoint, RpcProtocol, RuntimeOptions};
use jraft_test_support::http2::*;
use slog::Drain;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

use crate::support::*;

pub(crate) fn options() -> RuntimeOptions {
    let mut options = RuntimeOptions::default();
    options.rpc_protocol = RpcProtocol::Grpc;
    options
}

async fn start_server(node: Arc<FakeNode>) -> Server {
    Server::start(Arc::new(PipeNet::new()), node, options()).await
}

/// Returns the gRPC body of a request.
fn body_of(request: &RaftRequest) -> Vec<u8> {
    let bytes =
        encode_request(request, /* wall_ms */ 0).to_frame(/* id */ 1, /* timeout_ms */ 0);
    let Ok(Some(Frame::Request(request))) = decode(Accepts::Requests, usize::MAX, &bytes) else {
        panic!("not a request");
    };
    [&message_prefix(request.content.len()), &request.content[..]].concat()
}

fn append_of_size(index: u64, bytes: usize) -> RaftRequest {
    append_with_payloads(index, vec![vec![7; bytes].into()])
}

struct Http2Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

/// Returns the next frame, or `None` once the connection is closed.
async fn read_frame(socket: &mut (impl AsyncRead + Unpin)) -> Option<Http2Frame> {
    let len_and_kind = socket.read_u32().await.ok()?;
    let flags = socket.read_u8().await.ok()?;
    let stream = socket.read_u32().await.ok()?;
    let mut payload = vec![0; len_and_kind as usize >> 8];
    socket.read_exact(&mut payload).await.ok()?;
    Some(Http2Frame { kind: len_and_kind as u8, flags, stream, payload })
}

async fn next_of_kind(socket: &mut Box<dyn Stream>, kind: u8) -> Http2Frame {
    loop {
        let received = read_frame(socket).await.expect("the connection was closed");
        if received.kind == kind {
            return received;
        }
    }
}

async fn connect_and_send(server: &Server, frames: &[Vec<u8>]) -> Box<dyn Stream> {
    let mut socket = server.net.connect(&server.endpoint).await.unwrap();
    socket.write_all(&[client_handshake(), frames.concat()].concat()).await.unwrap();
    socket
}

/// A port on which the test itself reads and writes frames, and a client of it.
struct RawServer {
    endpoint: Endpoint,
    port: Box<dyn Accept>,
    client: Arc<dyn RaftClientService>,
}

impl RawServer {
    async fn start() -> Self {
        let net = Arc::new(PipeNet::new());
        let endpoint = Endpoint::new("127.0.0.1", 1);
        let port = net.listen(&endpoint).await.unwrap();
        Self { endpoint, port, client: BoltRpcFactory::new(env(), net, options()).client() }
    }

    async fn accept(&mut self) -> Box<dyn Stream> {
        let mut socket = self.port.accept().await.unwrap().stream;
        socket.read_exact(&mut [0; PREFACE.len()]).await.unwrap();
        socket.write_all(&frame(SETTINGS, 0, 0, &[])).await.unwrap();
        socket
    }
}

#[test]
fn client_writes_bodies_one_after_the_other() {
    run_paused(async {
        let mut server = RawServer::start().await;
        let sizes = [40_000, 10, 40_000, 10, 300_000, 10];
        let _calls = sizes
            .map(|size| server.client.call(&server.endpoint, append_of_size(1, size), TIMEOUT));
        let mut socket = server.accept().await;
        // Each stream may send 16 KiB at a time, while the connection has room for the others.
        socket.write_all(&frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0x40, 0])).await.unwrap();

        for stream in (1..).step_by(2).take(sizes.len()) {
            loop {
                let data = next_of_kind(&mut socket, DATA).await;
                assert_eq!(data.stream, stream);
                let increment = (data.payload.len() as u32).to_be_bytes();
                for window in [0, stream] {
                    socket.write_all(&frame(WINDOW_UPDATE, 0, window, &increment)).await.unwrap();
                }
                if data.flags == END_STREAM {
                    break;
                }
            }
        }
    });
}

#[test]
fn server_dispatches_in_stream_order() {
    run_paused(async {
        let server = start_server(Arc::default()).await;
        let first = body_of(&append(1, 1));
        let interleaved = [
            open_call(1, APPEND_ENTRIES),
            frame(DATA, 0, 1, &first[..3]),
            open_call(3, APPEND_ENTRIES),
            frame(DATA, END_STREAM, 3, &body_of(&append(2, 1))),
        ];
        let mut socket = connect_and_send(&server, &interleaved).await;
        wait_ms(100).await;
        socket.write_all(&frame(DATA, END_STREAM, 1, &first[3..])).await.unwrap();
        wait_until("both have arrived", || server.node.first_indexes().len() == 2).await;
        assert_eq!(server.node.first_indexes(), [1, 2]);
    });
}

#[test]
fn idle_connection_is_checked_with_ping_requests() {
    run_paused(async {
        let server = start_server(Arc::default()).await;
        let client = server.factory.client();
        client.call(&server.endpoint, vote("counter", 1), TIMEOUT).await.unwrap();
        wait_ms(100_000).await;
        assert_eq!(server.node.requests.lock()[1..], [const { RaftRequest::Ping }; 6]);
    });
}

#[test]
fn client_resets_expired_call_and_sends_no_http2_ping() {
    run_paused(async {
        let mut server = RawServer::start().await;
        let call = server.client.call(&server.endpoint, vote("counter", 1), Duration::from_secs(1));
        let mut socket = server.accept().await;
        assert!(matches!(call.await, Err(RpcError::TimedOut { .. })));

        // The client closes the connection after a heartbeat without a response.
        let mut frames = Vec::new();
        while let Some(received) = read_frame(&mut socket).await {
            assert_ne!(received.kind, PING);
            frames.push((received.kind, received.stream));
        }
        assert!(frames.contains(&(RST_STREAM, 1)), "{frames:?}");
        assert!(frames.contains(&(HEADERS, 3)), "{frames:?}");
    });
}

#[test]
fn pings_of_the_server_do_not_keep_an_unresponsive_connection() {
    run_paused(async {
        let mut server = RawServer::start().await;
        // This request exceeds the window, so the heartbeat waits behind it.
        let request = append_of_size(1, 100_000);
        let call = server.client.call(&server.endpoint, request, Duration::from_secs(60));
        let mut socket = server.accept().await;
        spawn(async move {
            while socket.write_all(&frame(PING, 0, 0, &[0; 8])).await.is_ok() {
                while read_frame(&mut socket).await.is_some_and(|ack| ack.kind != PING) {}
                wait_ms(300).await;
            }
        });
        assert!(matches!(call.await, Err(RpcError::ConnectionLost { .. })));
    });
}

#[test]
fn client_bounds_incomplete_responses() {
    run_paused(async {
        let mut server = RawServer::start().await;
        let calls =
            [(); 6].map(|()| server.client.call(&server.endpoint, RaftRequest::Ping, TIMEOUT));
        let socket = server.port.accept().await.unwrap().stream;
        spawn(async move {
            let mut connection = h2::server::handshake(socket).await.unwrap();
            let part = Bytes::from([message_prefix(4 << 20), vec![0; 3 << 20]].concat());
            let mut open_bodies = Vec::new();
            while let Some(Ok((_, mut stream))) = connection.accept().await {
                let mut body = stream.send_response(http::Response::new(()), false).unwrap();
                body.send_data(part.clone(), false).unwrap();
                open_bodies.push(body);
            }
        });
        let [.., last_call] = calls;
        let error = last_call.await.unwrap_err();
        assert!(error.to_string().contains("too many responses are incomplete"), "{error}");
    });
}

#[test]
fn goaway_is_a_lost_connection() {
    run_paused(async {
        let mut server = RawServer::start().await;
        let call = server.client.call(&server.endpoint, vote("counter", 1), TIMEOUT);
        let mut socket = server.accept().await;
        next_of_kind(&mut socket, DATA).await;
        socket.write_all(&frame(GOAWAY, 0, 0, &[0; 8])).await.unwrap();
        assert!(matches!(call.await, Err(RpcError::ConnectionLost { .. })));
    });
}

#[test]
fn raft_error_is_field_99_after_the_required_fields() {
    run_paused(async {
        let server = start_server(Arc::default()).await;
        let call = [
            open_call(1, "com.alipay.sofa.jraft.rpc.RpcRequests$RequestVoteRequest"),
            frame(DATA, END_STREAM, 1, &body_of(&vote("unknown", 1))),
        ];
        let mut socket = connect_and_send(&server, &call).await;
        let body = next_of_kind(&mut socket, DATA).await.payload;
        assert_eq!(&body[5..], b"\x08\x00\x10\x00\x9a\x06\x12\x08\xf4\x07\x12\x0dno such group");
    });
}

#[test]
fn both_sides_name_the_other_protocol() {
    for (server_options, client_options, client_error, server_log) in [
        (options(), RuntimeOptions::default(), "peer uses gRPC", "received a bolt request"),
        (RuntimeOptions::default(), options(), "peer may use bolt", "peer uses gRPC"),
    ] {
        run_paused(async {
            let net = PipeNet::new();
            let (sender, mut lines) = tokio::sync::mpsc::unbounded_channel();
            let log = slog::Logger::root(
                std::sync::Mutex::new(ChannelDrain(sender)).ignore_res(),
                slog::o!(),
            );
            let factory =
                BoltRpcFactory::new(env_with_log(log), Arc::new(net.clone()), server_options);
            let endpoint = Endpoint::new("127.0.0.1", 1);
            let node = Arc::new(FakeNode::default());
            let _listener = factory.listen(&endpoint, node, echo_processors()).await.unwrap();

            let client = BoltRpcFactory::new(env(), Arc::new(net), client_options).client();
            let error = client.call(&endpoint, RaftRequest::Ping, TIMEOUT).await.unwrap_err();
            assert!(error.is_not_sent() && error.to_string().contains(client_error), "{error}");
            let line = lines.recv().await.unwrap();
            assert!(line.contains(server_log), "{line}");
        });
    }
}

#[test]
fn invalid_calls_get_a_status_and_keep_the_connection() {
    run_paused(async {
        let server = start_server(Arc::default()).await;
        let socket = server.net.connect(&server.endpoint).await.unwrap();
        let (mut client, connection) = h2::client::handshake(socket).await.unwrap();
        spawn(async { drop(connection.await) });
        let cases: [(&str, &[u8], &str, &str); _] = [
            ("test.Echo", b"", "13", "ends before"),
            ("test.Echo", b"\0\0\0\0\x02a", "13", "ends before"),
            ("test.Echo", b"\0\0\0\0\x01ab", "13", "continues after"),
            ("test.Echo", b"\x01\0\0\0\x01a", "13", "compressed"),
            ("test.Echo", b"\0\0\x40\0\x01", "8", "exceeds `max_frame_bytes` (4194304)"),
            ("test.Echo", b"\0\0\0\0\x06reject", "2", "rejected"),
            ("test.Echo", b"\0\0\0\0\x04keep", "4", "timed out"),
            ("test.Unknown", b"\0\0\0\0\0", "12", "no processor"),
            (APPEND_ENTRIES, b"\0\0\0\0\0", "13", "must start with"),
            (APPEND_ENTRIES, b"\0\0\0\0\x07\x0a\0\x12\0\x1a\0\xff", "13", "cannot parse"),
        ];
        for (class, body, status, text) in cases {
            let request = http::Request::post(format!("http://host/{class}/_call"))
                .header("content-type", "application/grpc")
                .header("grpc-timeout", "1S");
            let (response, mut stream) =
                client.send_request(request.body(()).unwrap(), false).unwrap();
            stream.send_data(Bytes::from(body), true).unwrap();
            let response = response.await.unwrap();
            let message = response.headers()["grpc-message"].to_str().unwrap().replace("%20", " ");
            assert_eq!(response.headers()["grpc-status"], status, "{message}");
            assert!(message.contains(text), "{message}");
        }
    });
}

#[test]
fn slow_follower_applies_backpressure_without_errors() {
    run_paused(async {
        let server = start_server(FakeNode::holding_append_responses()).await;
        let client = server.factory.client();
        let call =
            |index, size| client.call(&server.endpoint, append_of_size(index, size), TIMEOUT);
        let mut calls = vec![call(1, 1)];
        wait_until("the client has connected", || server.node.first_indexes() == [1]).await;
        calls.extend((2..=40).map(|index| call(index, 1 << 20)));
        wait_ms(500).await;
        assert!(server.listener.stats().received_bytes < 10 << 20);

        for index in 1..=40 {
            wait_until("it has arrived", || server.node.first_indexes().contains(&index)).await;
            server.node.release(index);
        }
        let expected: Vec<_> = (1..=40).map(|index| Ok(append_response(index))).collect();
        assert_eq!(join_all(calls).await, expected);
    });
}

#[test]
fn calls_wait_for_the_stream_limit_and_for_windows() {
    run_paused(async {
        let mut options = options();
        options.max_open_requests_per_connection = 4;
        let server = Server::start(Arc::new(PipeNet::new()), Arc::default(), options).await;
        let client = server.factory.client();
        let request = UserMessage::new("test.Echo", &b"2 MiB"[..]);
        let calls = (0..20).map(|_| client.invoke(&server.endpoint, request.clone(), TIMEOUT));
        for response in join_all(calls).await {
            assert_eq!(response.unwrap().body.len(), 2 << 20);
        }
    });
}

#[test]
fn stalled_body_closes_the_connection() {
    run_paused(async {
        let server = start_server(Arc::default()).await;
        let mut socket = connect_and_send(&server, &[open_call(1, APPEND_ENTRIES)]).await;
        while read_frame(&mut socket).await.is_some() {}
        assert_eq!(server.listener.stats().bad_requests.stalled, 1);
    });
}

#[test]
fn floods_take_bounded_memory() {
    for (name, flood) in floods() {
        let scenario = async {
            let server = start_server(Arc::default()).await;
            let attacks = join_all((0..64).map(|_| gets_error(&server, &flood)));
            let other_call = async {
                wait_ms(500).await;
                server.factory.client().call(&server.endpoint, RaftRequest::Ping, TIMEOUT).await
            };
            let (errors, response) = tokio::join!(attacks, other_call);
            assert_eq!(errors, [true; 64], "{name}");
            assert_eq!(response, Ok(RaftResponse::Ping), "{name}");
        };
        let peak_bytes = allocation_counter::measure(|| run_paused(scenario)).bytes_max;
        assert!(peak_bytes < 64 << 20, "{name}: {peak_bytes} bytes");
    }
}

/// Sends `flood`, and keeps the connection for a second. Returns whether an error has arrived.
async fn gets_error(server: &Server, flood: &[u8]) -> bool {
    let socket = server.net.connect(&server.endpoint).await.unwrap();
    let (mut reader, mut writer) = tokio::io::split(socket);
    let mut has_error = false;
    let read = async {
        while let Some(received) = read_frame(&mut reader).await {
            // No request of a flood is complete, so any response is an error.
            has_error |= [HEADERS, RST_STREAM, GOAWAY].contains(&received.kind);
        }
    };
    let attack = async { tokio::join!(read, writer.write_all(flood)) };
    drop(with_timeout(Duration::from_secs(1), attack).await);
    has_error
}
