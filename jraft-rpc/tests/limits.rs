//! Server behaviour at its limits on requests, memory and file descriptors.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::support::mock_server::TestNow;
use crate::support::*;
use jraft_rpc::bolt::{Accepts, BoltCodec, Frame, RequestFrame};
use jraft_rpc::convert::{encode_request, encode_user_request};
use jraft_rpc::internal::PipeNet;
use jraft_rpc::{Accept, Accepted, Net, Stream};
use jraft_spi::env::BoxFuture;
use jraft_spi::identity::Access;
use jraft_spi::message::*;
use jraft_spi::rpc::*;
use jraft_spi::{Endpoint, RaftError, RuntimeOptions};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::codec::Decoder;

/// Returns the frame of a ping with request ID `id` and a timeout of 1000 ms.
fn ping_frame(id: i32) -> Vec<u8> {
    encode_request(&RaftRequest::Ping, /* wall_ms */ 1).to_frame(id, 1000).to_vec()
}

#[test]
fn expired_user_requests_free_capacity() {
    run_paused(async {
        let mut options = RuntimeOptions::default();
        options.max_open_requests_per_connection = 2;
        let server = Server::start(Arc::new(PipeNet::new()), Arc::default(), options).await;
        let mut raw_client = server.connect_raw().await;
        for id in 1..=4 {
            // The payload `keep` makes the echo processor hold the request without responding. Each
            // request has a timeout of 500 ms.
            let request = encode_user_request(UserMessage::new("test.Echo", "keep"));
            raw_client.send(&request.to_frame(id, 500)).await;
        }
        let started = Instant::test_now();
        raw_client.send(&ping_frame(5)).await;
        assert_eq!(raw_client.response().await.id, 5, "expired requests must get no response");
        // The server checks for expired requests every 5 s, and it admits only two of the four
        // requests at a time.
        assert!((5..=15).contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
    });
}

#[test]
fn connection_awaiting_responses_is_not_idle() {
    run_paused(async {
        let mut options = RuntimeOptions::default();
        options.max_open_requests_per_connection = 1;
        let server =
            Server::start(Arc::new(PipeNet::new()), FakeNode::holding_append_responses(), options)
                .await;
        let mut raw_client = server.connect_raw().await;
        let request =
            encode_request(&append(/* first_index */ 1, /* count */ 1), /* wall_ms */ 1);
        raw_client.send(&request.to_frame(/* id */ 1, /* timeout_ms */ 300_000)).await;
        raw_client.send(&ping_frame(2)).await;
        wait_ms(120_000).await;
        // Respond to the AppendEntries request, whose first entry has index 1.
        server.node.release(1);
        assert_eq!((raw_client.response().await.id, raw_client.response().await.id), (1, 2));
    });
}

/// A processor whose response the test sends later.
#[derive(Default)]
struct DeferredProcessor(Mutex<Option<Replier>>);

impl UserProcessor for DeferredProcessor {
    fn request_name(&self) -> &'static str {
        "test.Later"
    }
    fn access(&self) -> Access {
        Access::Anyone
    }
    fn handle(&self, _: UserRequest, reply: Replier) {
        *self.0.lock() = Some(reply);
    }
}

/// A processor that never responds, like a group that cannot commit.
#[derive(Default)]
struct StalledProcessor(Mutex<Vec<Replier>>);

impl UserProcessor for StalledProcessor {
    fn request_name(&self) -> &'static str {
        "test.Stalled"
    }
    fn access(&self) -> Access {
        Access::Anyone
    }
    fn handle(&self, _: UserRequest, reply: Replier) {
        self.0.lock().push(reply);
    }
}

#[test]
fn stalled_processors_do_not_block_other_requests_of_connection() {
    // Each case exceeds the limit on either the number or the size of requests.
    for (names, requests, len) in [(1, 200, 0), (10, 20, 0), (1, 30, 100_000), (30, 1, 100_000)] {
        run_paused(async move {
            let mut options = RuntimeOptions::default();
            (options.max_open_requests_per_connection, options.max_frame_bytes) = (100, 1 << 20);
            let stalled = Arc::<StalledProcessor>::default();
            let names: Vec<_> = (0..names).map(|group| format!("test.Stalled/{group}")).collect();
            let mut processors = echo_processors().0.clone();
            processors.extend(names.iter().map(|name| (name.clone(), Arc::clone(&stalled) as _)));
            let factory =
                jraft_rpc::internal::BoltRpcFactory::new(env(), Arc::new(PipeNet::new()), options);
            let (node, processors) = (Arc::<FakeNode>::default(), Arc::new(Processors(processors)));
            let listener = factory.listen(&"a:1".parse().unwrap(), node, processors).await.unwrap();
            let client = factory.client();
            let invoke = |name: &str, len| {
                client.invoke(listener.endpoint(), UserMessage::new(name, vec![0; len]), TIMEOUT)
            };
            let calls = names.iter().flat_map(|name| (0..requests).map(move |_| name));
            let calls: Vec<_> = calls.map(|name| invoke(name, len)).collect();
            invoke("test.Echo", 1000).await.unwrap();

            // Dropping the repliers fails the accepted requests with `EINTERNAL`.
            let (sent, accepted) = (calls.len(), std::mem::take(&mut *stalled.0.lock()).len());
            let mut rejected = 0;
            for call in calls {
                let Err(RpcError::Remote(status)) = call.await else { panic!("no rejection") };
                rejected += usize::from(status.is(RaftError::EBUSY));
            }
            assert_eq!(accepted + rejected, sent, "a rejected request must not be processed");
            invoke("test.Echo", 1 << 20).await.unwrap();
        });
    }
}

#[test]
fn frame_paused_by_backpressure_does_not_time_out() {
    run_paused(async {
        let (deferred_processor, net, node) =
            (Arc::<DeferredProcessor>::default(), PipeNet::new(), Arc::<FakeNode>::default());
        let dyn_net: Arc<dyn Net> = Arc::new(net.clone());
        let factory =
            jraft_rpc::internal::BoltRpcFactory::new(env(), dyn_net, RuntimeOptions::default());
        let processor = Arc::clone(&deferred_processor) as Arc<dyn UserProcessor>;
        let processors = Arc::new(Processors([("test.Later".to_owned(), processor)].into()));
        let listener = factory.listen(&"a:1".parse().unwrap(), node, processors).await.unwrap();
        let mut raw_client = RawClient::new(net.connect(listener.endpoint()).await.unwrap());
        let request = encode_user_request(UserMessage::new("test.Later", ""));
        raw_client.send(&request.to_frame(1, 300_000)).await;
        // The server reads the start of the second request. It then pauses reading, because the
        // client does not read the large response to the first. That pause must not count as a
        // stalled frame.
        let second_frame = ping_frame(2);
        raw_client.send(&second_frame[..30]).await;
        wait_ms(10).await;
        let reply = deferred_processor.0.lock().take().unwrap();
        reply.send(Ok(UserMessage::new("x", vec![0; 6 << 20])));
        raw_client.send(&second_frame[30..]).await;
        wait_ms(60_000).await;
        assert_eq!((raw_client.response().await.id, raw_client.response().await.id), (1, 2));
    });
}

#[test]
fn limits_memory_across_connections() {
    run_paused(async {
        let mut options = RuntimeOptions::default();
        options.max_frame_bytes = 1 << 20;
        let server = Server::start(Arc::new(PipeNet::new()), Arc::default(), options).await;
        let frame = encode_user_request(UserMessage::new("test.Echo", vec![0; 1 << 20]));
        let frame = frame.to_frame(/* id */ 7, /* timeout_ms */ 1);
        let started = Instant::test_now();
        let mut senders = Vec::new();
        for _ in 0..40 {
            let mut raw_client = server.connect_raw().await;
            // Send all but the last byte, so that the server must keep an accepted frame in memory.
            raw_client.send(&frame[..frame.len() - 1]).await;
            senders.push(raw_client);
        }
        // The budget is 32 MiB.
        assert_eq!(server.listener.stats().bad_requests.busy, 40 - 32);
        // Small requests and requests from members are still accepted.
        let client = server.factory.client();
        let echo = |len| {
            client.invoke(&server.endpoint, UserMessage::new("test.Echo", vec![0; len]), TIMEOUT)
        };
        assert!(echo(1000).await.is_ok());
        assert_eq!(
            client.call(&server.endpoint, append(1, 1), TIMEOUT).await,
            Ok(append_response(1))
        );
        let entry = append_with_payloads(2, vec![vec![0; 1 << 19].into()]);
        assert_eq!(client.call(&server.endpoint, entry, TIMEOUT).await, Ok(append_response(2)));
        // The server closes the connections with stalled frames, which frees the memory.
        for sender in &mut senders[..32] {
            assert_eq!(sender.frame().await, None);
        }
        assert!((30..=70).contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
        assert!(
            server
                .factory
                .client()
                .invoke(&server.endpoint, UserMessage::new("test.Echo", vec![0; 1 << 19]), TIMEOUT)
                .await
                .is_ok()
        );
    });
}

/// Sends `frames` on each of 16 connections in turn, and reads the responses afterwards. The
/// connections stay open. Asserts that the peak memory use is that of a few connections only.
#[track_caller]
fn assert_idle_connections_hold_little(frames: &[Vec<u8>]) {
    let bytes = frames.concat();
    let scenario = async {
        let options = RuntimeOptions::default();
        let server = Server::start(Arc::new(PipeNet::new()), Arc::default(), options).await;
        let mut idle_streams = Vec::new();
        for _ in 0..16 {
            let mut raw_client = server.connect_raw().await;
            raw_client.send(&bytes).await;
            for _ in frames {
                raw_client.response().await;
            }
            idle_streams.push(raw_client.frames.into_inner());
        }
        assert_eq!(server.listener.stats().bad_requests, Default::default());
    };
    let peak_bytes = allocation_counter::measure(|| run_paused(scenario)).bytes_max;
    assert!(peak_bytes < 8 * bytes.len() as u64, "{peak_bytes} bytes");
}

fn echo_frame(len: usize) -> Vec<u8> {
    let request = encode_user_request(UserMessage::new("test.Echo", vec![0; len]));
    request.to_frame(/* id */ 7, /* timeout_ms */ 1000).to_vec()
}

#[test]
fn idle_connections_release_the_buffer_of_a_large_request() {
    assert_idle_connections_hold_little(&[echo_frame(1_000_000)]);
}

#[test]
fn idle_connections_release_the_buffer_of_their_responses() {
    assert_idle_connections_hold_little(&vec![echo_frame(2000); 500]);
}

#[test]
fn idle_connections_release_the_headers_of_rejected_appends() {
    let RaftRequest::AppendEntries(mut request) = append(1, 1) else { unreachable!() };
    request.group = "unknown".parse().unwrap();
    let request = encode_request(&RaftRequest::AppendEntries(request), /* wall_ms */ 1);
    let mut bytes = request.to_frame(/* id */ 7, /* timeout_ms */ 1000)[..].into();
    let frame = BoltCodec::new(Accepts::Requests, 1 << 20).decode(&mut bytes).unwrap();
    let Some(Frame::Request(frame)) = frame else { unreachable!() };
    let with_padded_header = |number| {
        // An unknown field of 16 KiB.
        let header = [&frame.header, &b"\x22\x80\x80\x01"[..], &[number; 16 << 10]].concat().into();
        encode(Frame::Request(RequestFrame { header, ..frame.clone() }))
    };
    assert_idle_connections_hold_little(&(0..60).map(with_padded_header).collect::<Vec<_>>());
}

/// A network whose listeners return the queued errors from `accept` before they accept a
/// connection.
#[derive(Clone)]
struct FailingNet(PipeNet, Arc<Mutex<VecDeque<io::Error>>>);

impl Net for FailingNet {
    fn connect(&self, to: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        self.0.connect(to)
    }
    fn listen(&self, endpoint: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Accept>>> {
        let (listen_future, errors) = (self.0.listen(endpoint), Arc::clone(&self.1));
        Box::pin(async move { Ok(Box::new(FailingAccept(listen_future.await?, errors)) as _) })
    }
}

struct FailingAccept(Box<dyn Accept>, Arc<Mutex<VecDeque<io::Error>>>);

impl Accept for FailingAccept {
    fn port(&self) -> i32 {
        self.0.port()
    }
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        let next_error = self.1.lock().pop_front();
        match next_error {
            Some(error) => Box::pin(std::future::ready(Err(error))),
            None => self.0.accept(),
        }
    }
}

#[test]
fn aborted_connection_does_not_delay_accept() {
    run_paused(async {
        // Error 24 is EMFILE (too many open files). After each of three such errors, the server
        // pauses for 100 ms before it calls `accept` again. After an aborted connection, it does
        // not pause.
        let descriptor_error = || io::Error::from_raw_os_error(24);
        let aborted_error = || io::Error::from(io::ErrorKind::ConnectionAborted);
        for (error, pause_ms) in [(aborted_error as fn() -> io::Error, 0), (descriptor_error, 300)]
        {
            let net =
                FailingNet(PipeNet::new(), Arc::new(Mutex::new((0..3).map(|_| error()).collect())));
            let server =
                Server::start(Arc::new(net), Arc::default(), RuntimeOptions::default()).await;
            let started = Instant::test_now();
            let mut raw_client = server.connect_raw().await;
            raw_client.send(&ping_frame(1)).await;
            assert_eq!(raw_client.response().await.id, 1);
            assert_eq!(started.elapsed(), Duration::from_millis(pause_ms));
        }
    });
}

#[test]
fn evicts_silent_connection_when_out_of_descriptors() {
    run_paused(async {
        let net = FailingNet(PipeNet::new(), Arc::default());
        let server =
            Server::start(Arc::new(net.clone()), Arc::default(), RuntimeOptions::default()).await;
        let (mut silent_client, mut busy_client) =
            (server.connect_raw().await, server.connect_raw().await);
        wait_ms(2000).await;
        busy_client.send(&ping_frame(1)).await;
        assert_eq!(busy_client.response().await.id, 1);
        // Queue an EMFILE error. The pending `accept` call has already checked the queue, so a new
        // connection is needed to complete that call. The next call then returns the error.
        net.1.lock().push_back(io::Error::from_raw_os_error(24));
        let started = Instant::test_now();
        drop(server.connect_raw().await);
        // `None` means that the server has closed the connection.
        assert_eq!(silent_client.frame().await, None);
        assert!(started.elapsed().as_secs() < 1, "{:?}", started.elapsed());
        busy_client.send(&ping_frame(2)).await;
        assert_eq!(busy_client.response().await.id, 2);
    });
}
