//! Sends malformed input to a running server. A healthy connection to it must be unaffected.
//!
//! The helpers take these arguments:
//! - `append(first_index, entry_count)` and `vote(group, term)` build requests.
//! - `append_response(first_index)` is the fake node's response to `append(first_index, _)`.
//! - `encode_request(request, wall_ms).to_frame(request_id, timeout_ms)` encodes a request.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::support::*;
use bytes::Bytes;
use jraft_rpc::bolt::{Class, Frame, RequestFrame, ResponseFrame, ResponseStatus};
use jraft_rpc::convert::{decode_request, encode_request};
use jraft_rpc::internal::PipeNet;
use jraft_rpc::{Net, TcpNet};
use jraft_spi::RuntimeOptions;
use jraft_spi::message::*;
use jraft_spi::rpc::*;
use tokio::sync::mpsc;

/// Runs `test` over a pipe and over TCP. Checks that a well-behaved client keeps its connection and
/// can make calls before and after the test.
fn run_with_healthy_client<F: Future<Output = ()>>(
    options: RuntimeOptions,
    test: impl Fn(Arc<Server>) -> F,
) {
    let nets: [Arc<dyn Net>; 2] = [Arc::new(PipeNet::new()), Arc::new(TcpNet)];
    for net in nets {
        run(async {
            let server = Arc::new(Server::start(net, Arc::default(), options.clone()).await);
            let (client, net) = server.client_with_connection_counter();
            assert_eq!(
                client.call(&server.endpoint, append(1, 1), TIMEOUT).await,
                Ok(append_response(1))
            );
            test(Arc::clone(&server)).await;
            assert_eq!(
                client.call(&server.endpoint, append(2, 1), TIMEOUT).await,
                Ok(append_response(2))
            );
            assert_eq!(
                net.connections.load(Ordering::Relaxed),
                1,
                "the healthy client must keep its connection"
            );
        });
    }
}

/// Encodes a request frame with request ID 7.
fn frame(class: &[u8], header: &[u8], content: &[u8], timeout_ms: i32) -> Vec<u8> {
    let [class, header, content] = [class, header, content].map(Bytes::copy_from_slice);
    let (id, one_way, codec) = (7, false, 1);
    encode(Frame::Request(RequestFrame { id, one_way, codec, timeout_ms, class, header, content }))
}

fn ping(id: i32) -> Vec<u8> {
    encode_request(&RaftRequest::Ping, /* wall_ms */ 1).to_frame(id, /* timeout_ms */ 1000).to_vec()
}

/// Asserts that the server responds to a ping on this connection.
async fn assert_alive(raw_client: &mut RawClient) {
    // The request ID is arbitrary. The expected content is error code 0 with the message "OK".
    raw_client.send(&ping(4711)).await;
    let pong = raw_client.response().await;
    assert_eq!((pong.id, &pong.content[..]), (4711, &b"\x08\0\x12\x02OK"[..]));
}

#[test]
fn garbage_closes_only_its_own_connection() {
    let cases: Vec<Vec<u8>> = vec![
        vec![0],
        vec![0xff; 100],
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(),
        // The start of a TLS handshake.
        vec![0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3],
        b"SSH-2.0-OpenSSH_9.6\r\n".to_vec(),
        // Bolt protocol version 2.
        vec![2, 1, 1, 0, 0, 1],
        // An unknown frame type.
        vec![1, 3],
        // A response frame.
        vec![1, 0, 0, 2, 1, 0, 0, 0, 7, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
        // An unknown command code.
        vec![1, 1, 0, 9],
        // Negative lengths. The three length fields start at byte 14.
        frame(b"x", b"", b"", 1)[..14].iter().copied().chain([0xff; 8]).collect(),
        // Content lengths (bytes 18 to 21) above the limit: `i32::MAX`, then 64 MiB + 1.
        frame(b"x", b"", b"", 1)[..18].iter().copied().chain([0x7f, 0xff, 0xff, 0xff]).collect(),
        frame(b"x", b"", b"", 1)[..18].iter().copied().chain([4, 0, 0, 1]).collect(),
        [ping(1), b"garbage after a valid frame".to_vec()].concat(),
    ];
    run_with_healthy_client(RuntimeOptions::default(), |server| {
        let cases = cases.clone();
        async move {
            for bytes in cases {
                let mut raw_client = server.connect_raw().await;
                raw_client.send(&bytes).await;
                // The valid frame before the garbage still gets a response. So does a TLS client,
                // which then knows that the port has no TLS.
                let response = raw_client.frame().await;
                let is_answered = bytes.starts_with(&ping(1)) || bytes[0] == 0x16;
                assert_eq!(response.is_some(), is_answered, "{bytes:02x?}");
                assert_eq!(raw_client.frame().await, None, "{bytes:02x?}");
            }
        }
    });
}

#[test]
fn unknown_class_returns_server_exception() {
    let ping = Class::PingRequest.name();
    let names: Vec<Vec<u8>> = vec![
        vec![],
        b"x".to_vec(),
        vec![b'y'; 32767],
        vec![0xff, 0xfe, b'a'],
        format!("{ping}\0").into(),
        b"../../etc/passwd".to_vec(),
        b"org.apache.commons.collections.functors.InvokerTransformer".to_vec(),
        ping.to_lowercase().into(),
        Class::ErrorResponse.name().into(),
        Class::LearnersOpResponse.name().into(),
    ];
    run_with_healthy_client(RuntimeOptions::default(), |server| {
        let names = names.clone();
        async move {
            let mut raw_client = server.connect_raw().await;
            for name in names {
                raw_client.send(&frame(&name, b"", b"body", 1000)).await;
                let response = raw_client.response().await;
                assert_eq!(response.status, ResponseStatus::SERVER_EXCEPTION);
                assert!(response.class.is_empty() && response.content.is_empty());
                assert_eq!(response.id, 7);
            }
            assert_alive(&mut raw_client).await;
        }
    });
}

#[test]
fn unparsable_content_returns_deserial_exception() {
    run_with_healthy_client(RuntimeOptions::default(), |server| async move {
        let mut raw_client = server.connect_raw().await;
        for (class, content) in [
            (Class::PingRequest, &b""[..]),
            (Class::PingRequest, b"\xff\xff\xff"),
            (Class::RequestVoteRequest, b"\x0a\x01g"),
            (Class::TimeoutNowRequest, b""),
            (Class::GetLeaderRequest, b""),
            (Class::TransferLeaderRequest, b""),
            (Class::AppendEntriesRequest, b"\x08"),
            // Trailing bytes after a valid message.
            (Class::PingRequest, b"\x08\x01\x00"),
        ] {
            raw_client.send(&frame(class.name().as_bytes(), b"h", content, 1000)).await;
            let response = raw_client.response().await;
            assert_eq!(response.status, ResponseStatus::SERVER_DESERIAL_EXCEPTION, "{class:?}");
            assert!(response.class.is_empty() && response.content.is_empty());
        }
        assert_alive(&mut raw_client).await;
    });
}

/// Asserts that the frame is an `ErrorResponse` with EINVAL, whose message ends with `text`.
fn assert_einval(response: &ResponseFrame, text: &str) {
    assert_eq!(
        (response.status, &response.class[..]),
        (ResponseStatus::SUCCESS, Class::ErrorResponse.name().as_bytes())
    );
    assert!(response.content.ends_with(text.as_bytes()), "{response:?}");
    assert_eq!(response.content[..3], [8, 0xf7, 7], "the error code must be EINVAL");
}

/// For each CLI request: its class, the field that names the target node, and whether that field is
/// required.
const CLI_REQUESTS: [(Class, &str, bool); 10] = [
    (Class::GetPeersRequest, "leader_id", false),
    (Class::AddPeerRequest, "leader_id", true),
    (Class::RemovePeerRequest, "leader_id", true),
    (Class::ChangePeersRequest, "leader_id", true),
    (Class::AddLearnersRequest, "leader_id", true),
    (Class::RemoveLearnersRequest, "leader_id", true),
    (Class::ResetLearnersRequest, "leader_id", true),
    (Class::TransferLeaderRequest, "leader_id", true),
    (Class::ResetPeerRequest, "peer_id", true),
    (Class::SnapshotRequest, "peer_id", false),
];

// SOFAJRaft: BaseCliRequestProcessorTest.testInvalidPeerId
#[test]
fn rejects_invalid_cli_requests() {
    run_with_healthy_client(RuntimeOptions::default(), |server| async move {
        let mut raw_client = server.connect_raw().await;
        for (class, target_field, is_target_required) in CLI_REQUESTS {
            let mut request = async |content: &[u8]| {
                raw_client.send(&frame(class.name().as_bytes(), b"", content, 1000)).await;
                raw_client.response().await
            };
            for garbage in [&b"\xff\xff\xff"[..], b"\x0a\x05g", b"\x12\x01\xff"] {
                let response = request(garbage).await;
                assert_eq!(response.status, ResponseStatus::SERVER_DESERIAL_EXCEPTION, "{class:?}");
            }
            // A request with only a group ID.
            let response = request(b"\x0a\x01g").await;
            if is_target_required {
                assert_eq!(response.status, ResponseStatus::SERVER_DESERIAL_EXCEPTION, "{class:?}");
            } else {
                assert_eq!(response.status, ResponseStatus::SUCCESS, "{class:?}");
            }
            // Field 2, the target node, is invalid. Field 3 holds a valid peer, except in
            // `GetPeersRequest`, which has no peer there.
            let invalid_target = [
                &b"\x0a\x01g\x12\x03bad"[..],
                if class == Class::GetPeersRequest { b"" } else { b"\x1a\x03a:1" },
            ]
            .concat();
            assert_einval(
                &request(&invalid_target).await,
                &format!("{target_field}: peer id \"bad\": no port, expected host:port"),
            );
            // About a million empty peer names. Each takes 2 bytes on the wire but would take 24
            // bytes in memory, so the server must reject the message before decoding it.
            let limit = if class == Class::GetPeersRequest { 4096 } else { 65_536 };
            let oversized_content = [&b"\x0a\x01g"[..], &b"\x22\x00".repeat(1 << 20)].concat();
            assert_einval(
                &request(&oversized_content).await,
                &format!("request is too large: 2097155 bytes, limit {limit}"),
            );
        }
        let cli_request_count = server
            .node
            .requests
            .lock()
            .iter()
            .filter(|request| matches!(request, RaftRequest::Cli(_)))
            .count();
        assert_eq!(
            cli_request_count, 2,
            "only requests with an optional target may reach the node"
        );
        assert_alive(&mut raw_client).await;
    });
}

#[test]
fn one_way_request_and_append_without_header_get_no_response() {
    run_with_healthy_client(RuntimeOptions::default(), |server| async move {
        let mut raw_client = server.connect_raw().await;
        let request = encode_request(&append(50, 0), 1).to_frame(1, 1);
        // Skip the fixed header (22 bytes), the class name (58) and the variable-length `header`
        // field (41). The server ignores an AppendEntries request whose `header` is empty.
        let content = &request[22 + 58 + 41..];
        let class = Class::AppendEntriesRequest.name().as_bytes();
        raw_client.send(&frame(class, b"", content, 1000)).await;
        let mut one_way_frame = ping(3);
        // Byte 1 is the frame type, and type 2 is a one-way request.
        one_way_frame[1] = 2;
        raw_client.send(&one_way_frame).await;
        let mut one_way_frame = encode_request(&vote("counter", 9), 1).to_frame(1, 1).to_vec();
        one_way_frame[1] = 2;
        raw_client.send(&one_way_frame).await;
        assert_alive(&mut raw_client).await;
        let requests = server.node.requests.lock();
        assert!(requests.contains(&vote("counter", 9)), "a one-way request must be handled");
        assert!(!requests.contains(&append(50, 0)));
    });
}

#[test]
fn tolerates_unusual_header_fields() {
    run_with_healthy_client(RuntimeOptions::default(), |server| async move {
        let mut raw_client = server.connect_raw().await;
        for timeout in [0, -1, i32::MAX, i32::MIN] {
            let request = encode_request(&vote("counter", 3), 1).to_frame(9, timeout);
            raw_client.send(&request).await;
            assert_eq!(raw_client.response().await.class, Class::RequestVoteResponse.name());
        }
        for codec in [0, 1, 11, 0xff] {
            let mut request = ping(5);
            // Byte 9 is the serializer code.
            request[9] = codec;
            raw_client.send(&request).await;
            assert_eq!(raw_client.response().await.codec, codec);
        }
        raw_client.send(&encode(Frame::Heartbeat { id: 12 })).await;
        assert_eq!(raw_client.frame().await, Some(Frame::HeartbeatAck { id: 12 }));
        // A heartbeat with a body. Byte 3 is the low byte of the command code, which is 0 for
        // heartbeats.
        let mut heartbeat = frame(b"class", b"header", b"content", 0);
        heartbeat[3] = 0;
        raw_client.send(&heartbeat).await;
        assert_eq!(raw_client.frame().await, Some(Frame::HeartbeatAck { id: 7 }));
        assert_alive(&mut raw_client).await;
    });
}

#[test]
fn responds_to_ten_thousand_pipelined_pings() {
    run_with_healthy_client(RuntimeOptions::default(), |server| async move {
        let mut raw_client = server.connect_raw().await;
        let pings: Vec<u8> = (0..10_000).flat_map(ping).collect();
        let (read_half, mut write_half) = tokio::io::split(raw_client.frames.into_inner());
        let writer_task = spawn(async move {
            tokio::io::AsyncWriteExt::write_all(&mut write_half, &pings).await.unwrap();
        });
        raw_client = RawClient::new(Box::new(tokio::io::join(read_half, tokio::io::sink())));
        for id in 0..10_000 {
            assert_eq!(raw_client.response().await.id, id);
        }
        writer_task.await.unwrap();
    });
}

// SOFAJRaft: AppendEntriesRequestProcessorTest.testTooManyPendingResponses
#[test]
fn stops_reading_at_in_flight_limit() {
    let mut options = RuntimeOptions::default();
    options.max_open_requests_per_connection = 4;
    run_with_healthy_client(options, |server| async move {
        *server.node.holds_append_responses.lock() = true;
        let mut raw_client = server.connect_raw().await;
        for first_index in 11..=30 {
            let request =
                encode_request(&append(first_index, 1), 1).to_frame(first_index as i32, 60_000);
            raw_client.send(&request).await;
        }
        wait_until("four requests arrive", || server.node.held_replies.lock().len() == 4).await;
        wait_ms(50).await;
        assert_eq!(server.node.held_replies.lock().len(), 4);
        for first_index in 11..=30 {
            wait_until("the next request arrives", || !server.node.held_replies.lock().is_empty())
                .await;
            assert!(server.node.held_replies.lock().len() <= 4);
            server.node.release(first_index);
            assert_eq!(raw_client.response().await.id, first_index as i32);
        }
        *server.node.holds_append_responses.lock() = false;
    });
}

#[test]
fn closes_stalled_and_idle_connections() {
    run_paused(async {
        let net: Arc<dyn Net> = Arc::new(PipeNet::new());
        let server = Server::start(net, Arc::default(), RuntimeOptions::default()).await;
        let started = tokio::time::Instant::now();
        let mut idle_client = server.connect_raw().await;
        assert_eq!(idle_client.frame().await, None);
        assert!((90..=100).contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());

        let started = tokio::time::Instant::now();
        let mut slow_client = server.connect_raw().await;
        let bytes = ping(1);
        let mut offset = 0;
        // Send one byte per second, so the frame would take more than a minute. The loop ends when
        // the server closes the connection.
        while tokio::io::AsyncWriteExt::write_all(
            slow_client.frames.get_mut(),
            &bytes[offset..=offset],
        )
        .await
        .is_ok()
        {
            offset += 1;
            wait_ms(1000).await;
        }
        assert!((30..=40).contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());

        // A connection with traffic stays open.
        let mut active_client = server.connect_raw().await;
        for _ in 0..10 {
            wait_ms(60_000).await;
            assert_alive(&mut active_client).await;
        }
    });
}

#[test]
fn stalled_frames_do_not_affect_other_connections() {
    run_with_healthy_client(RuntimeOptions::default(), |server| async move {
        let mut stalled_clients = Vec::new();
        for _ in 0..500 {
            let mut raw_client = server.connect_raw().await;
            let frame_bytes = frame(b"x", b"", b"", 1);
            // Declare 64 MiB of content in the length field at byte 18, and send none of it.
            raw_client.send(&frame_bytes[..18]).await;
            raw_client.send(&(64_u32 << 20).to_be_bytes()).await;
            stalled_clients.push(raw_client);
        }
        wait_ms(20).await;
        assert_alive(&mut server.connect_raw().await).await;
    });
}

#[test]
fn expired_raft_request_frees_capacity() {
    run_paused(async {
        let mut options = RuntimeOptions::default();
        options.max_open_requests_per_connection = 2;
        let net: Arc<dyn Net> = Arc::new(PipeNet::new());
        let server = Server::start(net, FakeNode::holding_append_responses(), options).await;
        let mut raw_client = server.connect_raw().await;
        for first_index in 1..=2 {
            raw_client
                .send(&encode_request(&append(first_index, 1), 1).to_frame(first_index as i32, 500))
                .await;
        }
        wait_until("both requests arrive", || server.node.held_replies.lock().len() == 2).await;
        *server.node.holds_append_responses.lock() = false;
        raw_client.send(&encode_request(&append(3, 1), 1).to_frame(3, 500)).await;
        // The expired requests get no response and do not block the third.
        assert_eq!(raw_client.response().await.id, 3);
    });
}

#[test]
fn logs_foreign_protocols_with_rate_limit() {
    run_paused(async {
        let (sender, mut log_lines) = mpsc::unbounded_channel();
        let log = slog::Logger::root(slog::Drain::fuse(ChannelDrain(sender)), slog::o!());
        let net: Arc<dyn Net> = Arc::new(PipeNet::new());
        let endpoint = "a:1".parse().unwrap();
        let options = RuntimeOptions::default();
        let factory =
            jraft_rpc::internal::BoltRpcFactory::new(env_with_log(log), Arc::clone(&net), options);
        let node: Arc<FakeNode> = Arc::default();
        let _listener = factory.listen(&endpoint, node, echo_processors()).await.unwrap();
        for _ in 0..100 {
            let mut raw_client = RawClient::new(net.connect(&endpoint).await.unwrap());
            raw_client.send(b"GET / HTTP/1.1\r\n\r\n").await;
            assert_eq!(raw_client.frame().await, None);
        }
        wait_ms(1500).await;
        let mut raw_client = RawClient::new(net.connect(&endpoint).await.unwrap());
        raw_client.send(&[0x16, 3, 1]).await;
        assert!(raw_client.frame().await.is_some());
        assert_eq!(raw_client.frame().await, None);
        let mut warnings = Vec::new();
        while let Ok(line) = log_lines.try_recv() {
            warnings.extend(Some(line).filter(|line| line.contains("closed a connection")));
        }
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].contains("an HTTP request"), "{warnings:?}");
        assert!(warnings[1].contains("a TLS handshake"), "{warnings:?}");
        assert!(warnings[1].contains("suppressed=99"), "{warnings:?}");
    });
}

/// Returns a request from `a:1` for the group `g`, in which `field` occurs `count` times.
fn with_repeated_field(field: &[u8], count: usize) -> Bytes {
    [&b"\x0a\x01g\x12\x03a:1"[..], &field.repeat(count)].concat().into()
}

#[test]
fn lists_of_read_index_request_take_no_memory() {
    let (read_context, history_id) = (&b"\x1a\x03abc"[..], &b"\xc8\x06\x01"[..]);
    for field in [read_context, history_id] {
        let content = with_repeated_field(field, 400_000);
        let decode = || drop(decode_request(Class::ReadIndexRequest, b"", &content).unwrap());
        let allocated = allocation_counter::measure(decode).bytes_total;
        assert!(allocated < 4096, "decoding allocated {allocated} bytes");
    }
}

#[test]
fn limits_total_size_of_entry_metas() {
    // A configuration entry with one long peer ID.
    let meta = [b"\x3a\xcf\x01\x08\x01\x10\x03\x1a\xc8\x01", &[b'a'; 198][..], b":1"].concat();
    let content = with_repeated_field(&meta, 41_000);
    let error = decode_request(Class::AppendEntriesRequest, b"", &content).unwrap_err();
    assert!(format!("{error:?}").contains("metas exceed"), "{error:?}");
}
