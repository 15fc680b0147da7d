//! A client on an unreliable network, and a mock server whose frames are scripted by the test.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use jraft_rpc::bolt::{Accepts, BoltCodec, Class, Frame, ResponseFrame, ResponseStatus};
use jraft_rpc::convert::encode_response;
use jraft_rpc::internal::{BoltRpcFactory, PipeNet};
use jraft_rpc::{Accept, Net, Stream};
use jraft_spi::env::BoxFuture;
use jraft_spi::message::*;
use jraft_spi::rpc::*;
use jraft_spi::{Endpoint, RuntimeOptions};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::codec::Framed;

use super::{TIMEOUT, append, append_response, encode, env, next_frame, spawn, wait_ms};

/// A network whose connection attempts are recorded, and can be slow or hang.
#[derive(Clone, Default)]
pub struct UnreliableNet {
    pipes: PipeNet,
    pub state: Arc<Mutex<NetState>>,
}

#[derive(Default)]
pub struct NetState {
    /// The time of each connection attempt, relative to the first.
    attempts: Vec<Duration>,
    first_attempt_at: Option<Instant>,
    /// Whether connection attempts never complete.
    pub should_connect_hang: bool,
    pub is_connect_slow: bool,
    /// The errors with which the next connection attempts fail, last first.
    pub connect_errors: Vec<io::ErrorKind>,
    /// The size of a simulated socket send buffer in bytes. 0 disables it.
    pub send_buffer_bytes: usize,
}

impl Net for UnreliableNet {
    #[allow(clippy::disallowed_methods, reason = "tests use tokio's clock directly")]
    fn connect(&self, to: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let mut state = self.state.lock();
        let first_attempt_at = *state.first_attempt_at.get_or_insert_with(Instant::now);
        state.attempts.push(first_attempt_at.elapsed());
        if let Some(kind) = state.connect_errors.pop() {
            return Box::pin(std::future::ready(Err(kind.into())));
        }
        if state.should_connect_hang {
            return Box::pin(std::future::pending());
        }
        let (connect_future, is_connect_slow, send_buffer_bytes) =
            (self.pipes.connect(to), state.is_connect_slow, state.send_buffer_bytes);
        Box::pin(async move {
            if is_connect_slow {
                wait_ms(100).await;
            }
            let mut stream = connect_future.await?;
            if send_buffer_bytes == 0 {
                return Ok(stream);
            }
            let (client_end, mut relay_end) = tokio::io::duplex(send_buffer_bytes);
            drop(spawn(async move {
                drop(tokio::io::copy_bidirectional(&mut relay_end, &mut stream).await);
            }));
            Ok(Box::new(client_end) as Box<dyn Stream>)
        })
    }
    fn listen(&self, endpoint: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Accept>>> {
        self.pipes.listen(endpoint)
    }
}

/// A client, and the endpoint on which a test may listen.
pub struct ClientFixture {
    pub net: UnreliableNet,
    pub client: Arc<dyn RaftClientService>,
    pub endpoint: Endpoint,
}

impl ClientFixture {
    pub fn new() -> Self {
        let net = UnreliableNet::default();
        let dyn_net: Arc<dyn Net> = Arc::new(net.clone());
        let client = BoltRpcFactory::new(env(), dyn_net, RuntimeOptions::default()).client();
        Self { net, client, endpoint: "a:1".parse().unwrap() }
    }

    pub async fn listen(&self) -> Box<dyn Accept> {
        self.net.listen(&self.endpoint).await.unwrap()
    }

    pub fn ping(&self) -> BoxFuture<'static, Result<RaftResponse, RpcError>> {
        self.client.call(&self.endpoint, RaftRequest::Ping, TIMEOUT)
    }

    /// Sends a small request of the given kind.
    pub fn send(
        &self,
        kind: CallKind,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<(), RpcError>> {
        let request = match kind {
            CallKind::Ping => RaftRequest::Ping,
            CallKind::Entries => append(/* first_index */ 1, /* count */ 1),
            CallKind::User => {
                let result = self.client.invoke(&self.endpoint, UserMessage::new("x", ""), timeout);
                return Box::pin(async move { result.await.map(drop) });
            }
        };
        let result = self.client.call(&self.endpoint, request, timeout);
        Box::pin(async move { result.await.map(drop) })
    }

    /// Asserts that the delays between consecutive connection attempts start with `expected_ms`.
    /// Each delay may be up to 25% longer because of jitter.
    pub fn assert_retry_delays(&self, expected_ms: &[u128]) {
        let attempts = self.connect_attempt_times_ms();
        assert!(attempts.len() > expected_ms.len(), "{attempts:?}");
        for (pair, expected) in attempts.windows(2).zip(expected_ms) {
            let delay = pair[1] - pair[0];
            assert!((*expected..=expected * 5 / 4 + 1).contains(&delay), "{attempts:?}");
        }
    }

    pub fn connect_attempt_times_ms(&self) -> Vec<u128> {
        self.net.state.lock().attempts.iter().map(Duration::as_millis).collect()
    }
}

/// The type of a test request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    Ping,
    Entries,
    User,
}

/// The server side of one connection.
pub struct MockServer {
    pub frames: Framed<Box<dyn Stream>, BoltCodec>,
}

impl MockServer {
    pub async fn accept(listener: &mut dyn Accept) -> Self {
        let stream = listener.accept().await.unwrap().stream;
        Self { frames: Framed::new(stream, BoltCodec::new(Accepts::Requests, 64 << 20)) }
    }

    /// Waits for the next frame. Returns `None` if the connection is closed.
    pub async fn frame(&mut self) -> Option<Frame> {
        next_frame(&mut self.frames).await
    }

    /// Returns the ID of the next request, ignoring heartbeats.
    pub async fn next_request_id(&mut self) -> i32 {
        loop {
            match self.frame().await {
                Some(Frame::Request(request)) => return request.id,
                Some(Frame::Heartbeat { .. }) => {}
                other => panic!("expected a request, got {other:?}"),
            }
        }
    }

    /// Acknowledges a heartbeat frame of the Bolt protocol (not a Raft heartbeat).
    pub async fn ack_heartbeat(&mut self, id: i32) {
        self.send(&encode(Frame::HeartbeatAck { id })).await;
    }

    pub async fn send(&mut self, bytes: &[u8]) {
        tokio::io::AsyncWriteExt::write_all(self.frames.get_mut(), bytes).await.unwrap();
    }

    /// Responds to a request from [`ClientFixture::send`].
    pub async fn respond(&mut self, kind: CallKind, id: i32) {
        if kind != CallKind::Entries {
            return self.pong(id).await;
        }
        let mut out = BytesMut::new();
        encode_response(&mut out, id, /* codec */ 1, &append_response(/* first_index */ 1));
        self.send(&out).await;
    }

    /// Sends the successful response to a ping: an `ErrorResponse` whose error code is 0, which
    /// protobuf encodes as `[8, 0]`.
    pub async fn pong(&mut self, id: i32) {
        self.send(&encode(success_frame(id, Class::ErrorResponse.name(), &[8, 0]))).await;
    }
}

/// Builds a successful response frame.
pub fn success_frame(id: i32, class: &'static str, content: &[u8]) -> Frame {
    let (class, content) = (Bytes::from_static(class.as_bytes()), Bytes::copy_from_slice(content));
    let (status, header) = (ResponseStatus::SUCCESS, Bytes::new());
    Frame::Response(ResponseFrame { id, codec: 1, status, class, header, content })
}

/// Provides `Instant::now` under another name, because the project's lints forbid calling it
/// directly.
pub trait TestNow {
    fn test_now() -> Self;
}

impl TestNow for Instant {
    #[allow(clippy::disallowed_methods, reason = "tests use tokio's clock directly")]
    fn test_now() -> Self {
        Self::now()
    }
}
