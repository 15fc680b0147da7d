//! Server behaviour at its limits on requests, memory and file descriptors.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::support::mock_server::TestNow;
use crate::support::*;
use jraft_rpc::convert::{encode_request, encode_user_request};
use jraft_rpc::io::{Accept, Accepted, Net, PipeNet, Stream};
use jraft_spi::env::BoxFuture;
use jraft_spi::identity::Access;
use jraft_spi::message::*;
use jraft_spi::rpc::*;
use jraft_spi::{Endpoint, RpcOptions};
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

fn ping(id: i32) -> Vec<u8> {
    encode_request(&RaftRequest::Ping, 1).to_frame(id, 1000).to_vec()
}

#[test]
fn expired_user_requests_free_capacity() {
    run_paused(async {
        let mut options = RpcOptions::default();
        options.max_open_requests_per_connection = 2;
        let server = Server::start(Arc::new(PipeNet::new()), Arc::default(), options).await;
        let mut raw = server.raw().await;
        for id in 1..=4 {
            let held_request = encode_user_request(UserMessage::new("test.Echo", "keep"));
            raw.send(&held_request.to_frame(id, 500)).await;
        }
        let started = Instant::test_now();
        raw.send(&ping(5)).await;
        assert_eq!(raw.response().await.id, 5, "expired requests must get no response");
        assert!((5..=15).contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
    });
}

#[test]
fn connection_awaiting_responses_is_not_idle() {
    run_paused(async {
        let mut options = RpcOptions::default();
        options.max_open_requests_per_connection = 1;
        let server = Server::start(Arc::new(PipeNet::new()), FakeNode::holding(), options).await;
        let mut raw = server.raw().await;
        raw.send(&encode_request(&append(1, 1), 1).to_frame(1, 300_000)).await;
        raw.send(&ping(2)).await;
        wait_ms(120_000).await;
        server.node.release(1);
        assert_eq!((raw.response().await.id, raw.response().await.id), (1, 2));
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

#[test]
fn backpressured_frame_is_not_stuck() {
    run_paused(async {
        let (deferred, net, node) =
            (Arc::<DeferredProcessor>::default(), PipeNet::new(), Arc::<FakeNode>::default());
        let shared: Arc<dyn Net> = Arc::new(net.clone());
        let factory = jraft_rpc::BoltRpcFactory::new(env(), shared, RpcOptions::default());
        let processor = Arc::clone(&deferred) as Arc<dyn UserProcessor>;
        let users = Arc::new(Processors([("test.Later".to_owned(), processor)].into()));
        let listening = factory.listen(&"a:1".parse().unwrap(), node, users).await.unwrap();
        let mut raw = RawClient::new(net.connect(listening.endpoint()).await.unwrap());
        let request = encode_user_request(UserMessage::new("test.Later", ""));
        raw.send(&request.to_frame(1, 300_000)).await;
        // The server reads the start of a request, then pauses reading because a large response is
        // unsent.
        let second = ping(2);
        raw.send(&second[..30]).await;
        wait_ms(10).await;
        let reply = deferred.0.lock().take().unwrap();
        reply.send(Ok(UserMessage::new("x", vec![0; 6 << 20])));
        raw.send(&second[30..]).await;
        wait_ms(60_000).await;
        assert_eq!((raw.response().await.id, raw.response().await.id), (1, 2));
    });
}

#[test]
fn limits_memory_across_connections() {
    run_paused(async {
        let mut options = RpcOptions::default();
        options.max_frame_bytes = 1 << 20;
        let server = Server::start(Arc::new(PipeNet::new()), Arc::default(), options).await;
        let content_len = 1 << 20;
        let large = encode_user_request(UserMessage::new("test.Echo", vec![0; content_len]));
        let large = large.to_frame(7, 1);
        let head = large.slice(..large.len() - content_len);
        let taken = Arc::new(Mutex::new(0));
        let started = Instant::test_now();
        let mut senders = Vec::new();
        for _ in 0..40 {
            let (mut raw, head, taken) = (server.raw().await, head.clone(), Arc::clone(&taken));
            senders.push(spawn(async move {
                raw.send(&head).await;
                // All but the last byte.
                let mut left = content_len - 1;
                while left > 0 {
                    let piece = vec![0; left.min(10_000)];
                    let Ok(sent) = raw.frames.get_mut().write(&piece).await else { return };
                    left -= sent;
                    *taken.lock() += sent;
                }
                assert_eq!(raw.frame().await, None);
            }));
        }
        wait_ms(1000).await;
        // In addition to the limit, each pipe buffers 64 KiB and each reader holds one read.
        let (limit, pipes) = (8 << 20, 40 * (64 << 10));
        let taken = *taken.lock();
        assert!((limit..limit + 2 * pipes).contains(&taken), "{taken}");
        // Small requests and requests from members are still accepted.
        let client = server.factory.client();
        let echo =
            |len| client.invoke(&server.at, UserMessage::new("test.Echo", vec![0; len]), TIMEOUT);
        assert!(echo(1000).await.is_ok());
        assert_eq!(client.call(&server.at, append(1, 1), TIMEOUT).await, Ok(appended(1)));
        let entry = append_of(2, vec![vec![0; 1 << 19].into()]);
        assert_eq!(client.call(&server.at, entry, TIMEOUT).await, Ok(appended(2)));
        // Stuck frames close their connections, which frees the memory.
        for sender in senders {
            sender.await.unwrap();
        }
        assert!((30..=70).contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
        assert!(
            server
                .factory
                .client()
                .invoke(&server.at, UserMessage::new("test.Echo", vec![0; 1 << 19]), TIMEOUT)
                .await
                .is_ok()
        );
    });
}

/// A network whose ports return the queued errors before any connection.
#[derive(Clone)]
struct FailingNet(PipeNet, Arc<Mutex<VecDeque<io::Error>>>);

impl Net for FailingNet {
    fn connect(&self, to: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        self.0.connect(to)
    }
    fn listen(&self, at: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Accept>>> {
        let (opened, errors) = (self.0.listen(at), Arc::clone(&self.1));
        Box::pin(async move { Ok(Box::new(FailingAccept(opened.await?, errors)) as _) })
    }
}

struct FailingAccept(Box<dyn Accept>, Arc<Mutex<VecDeque<io::Error>>>);

impl Accept for FailingAccept {
    fn port(&self) -> i32 {
        self.0.port()
    }
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        let next = self.1.lock().pop_front();
        match next {
            Some(error) => Box::pin(std::future::ready(Err(error))),
            None => self.0.accept(),
        }
    }
}

#[test]
fn aborted_connection_does_not_delay_accept() {
    run_paused(async {
        // Error 24 is EMFILE, after which the server pauses.
        let out_of_files = || io::Error::from_raw_os_error(24);
        let aborted = || io::Error::from(io::ErrorKind::ConnectionAborted);
        for (error, pause_ms) in [(aborted as fn() -> io::Error, 0), (out_of_files, 300)] {
            let net =
                FailingNet(PipeNet::new(), Arc::new(Mutex::new((0..3).map(|_| error()).collect())));
            let server = Server::start(Arc::new(net), Arc::default(), RpcOptions::default()).await;
            let started = Instant::test_now();
            let mut raw = server.raw().await;
            raw.send(&ping(1)).await;
            assert_eq!(raw.response().await.id, 1);
            assert_eq!(started.elapsed(), Duration::from_millis(pause_ms));
        }
    });
}

#[test]
fn evicts_silent_connection_when_out_of_descriptors() {
    run_paused(async {
        let net = FailingNet(PipeNet::new(), Arc::default());
        let server =
            Server::start(Arc::new(net.clone()), Arc::default(), RpcOptions::default()).await;
        let (mut silent, mut busy) = (server.raw().await, server.raw().await);
        wait_ms(2000).await;
        busy.send(&ping(1)).await;
        assert_eq!(busy.response().await.id, 1);
        // The pending `accept` has already polled the queue, so the next one returns this error.
        net.1.lock().push_back(io::Error::from_raw_os_error(24));
        let started = Instant::test_now();
        drop(server.raw().await);
        assert_eq!(silent.frame().await, None);
        assert!(started.elapsed().as_secs() < 1, "{:?}", started.elapsed());
        busy.send(&ping(2)).await;
        assert_eq!(busy.response().await.id, 2);
    });
}
