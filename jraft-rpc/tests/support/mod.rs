//! Shared test support: a tokio environment, a fake node and a raw client.
#![allow(dead_code, unreachable_pub, reason = "each test binary uses a part of it")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

pub mod mock_server;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use jraft_rpc::bolt::{Accepts, BoltCodec, Frame, FrameError, ResponseFrame};
use jraft_rpc::internal::BoltRpcFactory;
use jraft_rpc::{Accept, Net, Stream};
use jraft_spi::env::{BoxFuture, Env};
use jraft_spi::identity::Access;
use jraft_spi::message::*;
use jraft_spi::rpc::*;
use jraft_spi::{Endpoint, LogEntry, LogId, LogIndex, RaftError, RuntimeOptions, Status, Term};
use jraft_test_support::{pace_clock, tokio_env};
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tokio_util::codec::{Decoder, Encoder, Framed};

/// Returns an environment on the current tokio runtime. It uses virtual time if the runtime is
/// paused.
#[allow(clippy::disallowed_methods, reason = "tests use tokio's clock directly")]
pub fn env() -> Env {
    env_with_log(slog::Logger::root(slog::Discard, slog::o!()))
}

#[allow(clippy::disallowed_methods, reason = "tests use tokio's clock directly")]
pub fn env_with_log(log: slog::Logger) -> Env {
    let seed = 1;
    tokio_env(seed, SystemTime::now(), log)
}

/// Runs a test that may use sockets, on one thread. The test's clock stops while that thread is
/// descheduled or blocked, so a heavily loaded machine does not cause spurious timeouts.
pub fn run<T>(test: impl Future<Output = T>) -> T {
    run_with_timeout(Duration::from_secs(10), async {
        pace_clock();
        test.await
    })
}

/// Runs a test on virtual time, which advances only when no task can run.
pub fn run_paused<T>(test: impl Future<Output = T>) -> T {
    run_with_timeout(Duration::from_secs(86_400), test)
}

/// Runs a test with a paused clock. Panics if it does not finish within `timeout`.
fn run_with_timeout<T>(timeout: Duration, test: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().start_paused(true).build().unwrap();
    runtime.block_on(async { with_timeout(timeout, test).await }).expect("the test timed out")
}

pub fn wait_ms(ms: u64) -> impl Future<Output = ()> {
    #[allow(clippy::disallowed_methods, reason = "tests use tokio's clock directly")]
    tokio::time::sleep(Duration::from_millis(ms))
}

/// Awaits a future with a timeout.
pub fn with_timeout<T>(
    timeout: Duration,
    future: impl Future<Output = T>,
) -> impl Future<Output = Result<T, tokio::time::error::Elapsed>> {
    #[allow(clippy::disallowed_methods, reason = "tests use tokio's clock directly")]
    tokio::time::timeout(timeout, future)
}

/// Polls until `condition` returns `true`. Panics after ten seconds.
pub async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..10_000 {
        if condition() {
            return;
        }
        wait_ms(1).await;
    }
    panic!("timed out waiting until {description}");
}

/// A node that records all requests and responds to them, optionally after a delay.
#[derive(Default)]
pub struct FakeNode {
    pub requests: Mutex<Vec<RaftRequest>>,
    /// Whether responses to requests with entries are held until [`Self::release`].
    pub holds_append_responses: Mutex<bool>,
    pub held_replies: Mutex<Vec<(u64, Replier<RaftResponse>)>>,
}

impl FakeNode {
    /// Creates a node that holds its responses to requests with entries.
    pub fn holding_append_responses() -> Arc<Self> {
        let node = Self::default();
        *node.holds_append_responses.lock() = true;
        Arc::new(node)
    }

    /// Responds to the held request whose first entry has this index.
    pub fn release(&self, first_index: u64) {
        let mut held_replies = self.held_replies.lock();
        let position = held_replies.iter().position(|(index, _)| *index == first_index).unwrap();
        let (index, reply) = held_replies.remove(position);
        reply.send(Ok(append_response(index)));
    }

    /// Returns the first index of each AppendEntries request received so far.
    pub fn first_indexes(&self) -> Vec<u64> {
        let requests = self.requests.lock();
        requests
            .iter()
            .filter_map(|request| match request {
                RaftRequest::AppendEntries(append) => Some(append.prev.index.0 + 1),
                _ => None,
            })
            .collect()
    }
}

/// Returns a successful AppendEntries response. Unlike in a real response, `last_log_index` is the
/// first index of the request, so that tests can match responses to requests.
pub fn append_response(first_index: u64) -> RaftResponse {
    RaftResponse::AppendEntries(AppendEntriesResponse {
        term: Term(1),
        success: true,
        last_log_index: Some(LogIndex(first_index)),
        incarnation: 0,
        lease: 0,
        report: Default::default(),
        state_machine: Default::default(),
    })
}

impl RaftServerService for FakeNode {
    fn handle(&self, request: RaftRequest, reply: Replier<RaftResponse>) {
        self.requests.lock().push(request.clone());
        let result = match request {
            RaftRequest::Ping => Ok(RaftResponse::Ping),
            RaftRequest::RequestVote(vote) if vote.group.as_str() == "unknown" => {
                Err(Status::new(RaftError::ENOENT, "no such group"))
            }
            RaftRequest::RequestVote(vote) => Ok(RaftResponse::RequestVote(RequestVoteResponse {
                term: vote.term,
                granted: !vote.pre_vote,
                incarnation: 0,
                rejection: None,
                report: Default::default(),
            })),
            RaftRequest::AppendEntries(append) if append.group.as_str() == "unknown" => {
                Err(Status::new(RaftError::ENOENT, "no such group"))
            }
            RaftRequest::AppendEntries(append) => {
                let first_index = append.prev.index.0 + 1;
                if append.kind == AppendKind::Entries && *self.holds_append_responses.lock() {
                    return self.held_replies.lock().push((first_index, reply));
                }
                Ok(append_response(first_index))
            }
            RaftRequest::TimeoutNow(timeout_now) => {
                Ok(RaftResponse::TimeoutNow(TimeoutNowResponse {
                    term: timeout_now.term.next(),
                    success: true,
                }))
            }
            RaftRequest::ReadIndex(_) => {
                let (index, success) = (LogIndex(7), true);
                Ok(RaftResponse::ReadIndex(ReadIndexResponse { index, success }))
            }
            RaftRequest::InstallSnapshot(install) => {
                let (term, success) = (install.term, true);
                Ok(RaftResponse::InstallSnapshot(InstallSnapshotResponse { term, success }))
            }
            RaftRequest::GetFile(message) => {
                let data = Bytes::from(message.name.repeat(message.count as usize));
                Ok(RaftResponse::GetFile(GetFileResponse { data, eof: message.offset > 0 }))
            }
            RaftRequest::Cli(_) => Ok(RaftResponse::Cli(CliResponse::Done)),
            RaftRequest::GetLeader(message) => message
                .peer
                .map(RaftResponse::GetLeader)
                .ok_or_else(|| Status::new(RaftError::EAGAIN, "Unknown leader")),
        };
        reply.send(result);
    }
}

/// Application processors, by request name.
#[derive(Default)]
pub struct Processors(pub BTreeMap<String, Arc<dyn UserProcessor>>);

impl UserProcessors for Processors {
    fn find(&self, name: &str) -> Option<Arc<dyn UserProcessor>> {
        self.0.get(name).cloned()
    }
    fn names(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }
}

/// Echoes the request body, except for these bodies:
///
/// - `reject`: responds with an error.
/// - `drop`: drops the replier without responding.
/// - `keep`: never responds.
/// - `large`: responds with more than 64 MiB.
/// - `2 MiB`: responds with that many bytes.
/// - `who`: responds with the client's identity.
pub struct Echo;

impl UserProcessor for Echo {
    fn request_name(&self) -> &'static str {
        "test.Echo"
    }
    fn access(&self) -> Access {
        Access::Anyone
    }
    fn max_body_bytes(&self) -> usize {
        usize::MAX
    }
    fn handle(&self, request: UserRequest, reply: Replier) {
        match &request.body[..] {
            b"reject" => reply.send(Err(Status::new(RaftError::EPERM, "rejected"))),
            b"drop" => drop(reply),
            b"keep" => std::mem::forget(reply),
            b"large" => reply.send(Ok(UserMessage::new("x", vec![0; (64 << 20) + 1]))),
            b"2 MiB" => reply.send(Ok(UserMessage::new("x", vec![0; 2 << 20]))),
            b"who" => {
                let name =
                    request.identity.map_or_else(String::new, |identity| identity.to_string());
                reply.send(Ok(UserMessage::new("test.Echoed", name)));
            }
            _ => reply.send(Ok(UserMessage::new("test.Echoed", request.body))),
        }
    }
}

pub fn echo_processors() -> Arc<Processors> {
    let echo: Arc<dyn UserProcessor> = Arc::new(Echo);
    Arc::new(Processors(BTreeMap::from([(echo.request_name().to_owned(), echo)])))
}

/// A listening port with a [`FakeNode`] and the [`Echo`] processor.
pub struct Server {
    pub node: Arc<FakeNode>,
    pub endpoint: Endpoint,
    pub listener: Box<dyn RpcListener>,
    pub net: Arc<dyn Net>,
    pub factory: BoltRpcFactory,
}

impl Server {
    pub async fn start(net: Arc<dyn Net>, node: Arc<FakeNode>, options: RuntimeOptions) -> Self {
        Self::start_at("127.0.0.1:0", net, node, options).await
    }

    pub async fn start_at(
        endpoint: &str,
        net: Arc<dyn Net>,
        node: Arc<FakeNode>,
        options: RuntimeOptions,
    ) -> Self {
        let factory = BoltRpcFactory::new(env(), Arc::clone(&net), options);
        let endpoint: Endpoint = endpoint.parse().unwrap();
        let raft = Arc::clone(&node) as Arc<dyn RaftServerService>;
        let listener = factory.listen(&endpoint, raft, echo_processors()).await.unwrap();
        let endpoint = listener.endpoint().clone();
        Self { node, endpoint, listener, net, factory }
    }

    pub async fn connect_raw(&self) -> RawClient {
        RawClient::new(self.net.connect(&self.endpoint).await.unwrap())
    }

    /// Returns a client, and a network that counts its connections.
    pub fn client_with_connection_counter(&self) -> (Arc<dyn RaftClientService>, Arc<CountingNet>) {
        let net = Arc::new(CountingNet {
            inner: Arc::clone(&self.net),
            connections: AtomicUsize::new(0),
        });
        let factory =
            BoltRpcFactory::new(env(), Arc::clone(&net) as Arc<dyn Net>, RuntimeOptions::default());
        (factory.client(), net)
    }
}

/// Counts connection attempts.
pub struct CountingNet {
    inner: Arc<dyn Net>,
    pub connections: AtomicUsize,
}

impl Net for CountingNet {
    fn connect(&self, to: &Endpoint) -> BoxFuture<'static, std::io::Result<Box<dyn Stream>>> {
        self.connections.fetch_add(1, Ordering::Relaxed);
        self.inner.connect(to)
    }

    fn listen(&self, endpoint: &Endpoint) -> BoxFuture<'static, std::io::Result<Box<dyn Accept>>> {
        self.inner.listen(endpoint)
    }
}

/// Returns the next frame, or `None` if the peer closes the connection.
pub async fn next_frame(frames: &mut Framed<Box<dyn Stream>, BoltCodec>) -> Option<Frame> {
    match frames.next().await? {
        Err(error) if error.kind() == std::io::ErrorKind::InvalidData => panic!("{error}"),
        frame => frame.ok(),
    }
}

/// Decodes the first frame in `bytes`.
pub fn decode(
    accepts: Accepts,
    max_content: usize,
    bytes: &[u8],
) -> Result<Option<Frame>, FrameError> {
    let decoded = BoltCodec::new(accepts, max_content).decode(&mut BytesMut::from(bytes));
    decoded.map_err(|error| error.downcast().unwrap())
}

pub fn encode(frame: Frame) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    BoltCodec::new(Accepts::Requests, 64 << 20).encode(frame, &mut bytes).unwrap();
    bytes.to_vec()
}

/// A client connection that sends raw bytes.
pub struct RawClient {
    pub frames: Framed<Box<dyn Stream>, BoltCodec>,
}

impl RawClient {
    pub fn new(stream: Box<dyn Stream>) -> Self {
        Self { frames: Framed::new(stream, BoltCodec::new(Accepts::Responses, 64 << 20)) }
    }

    pub async fn send(&mut self, bytes: &[u8]) {
        self.frames.get_mut().write_all(bytes).await.unwrap();
    }

    /// Returns the next frame, or `None` if the server closes the connection.
    pub async fn frame(&mut self) -> Option<Frame> {
        next_frame(&mut self.frames).await
    }

    pub async fn response(&mut self) -> ResponseFrame {
        match self.frame().await {
            Some(Frame::Response(response)) => response,
            other => panic!("expected a response, got {other:?}"),
        }
    }
}

pub const TIMEOUT: Duration = Duration::from_secs(5);

pub fn vote(group: &str, term: u64) -> RaftRequest {
    RaftRequest::RequestVote(RequestVoteRequest {
        history_id: Default::default(),
        group: group.parse().unwrap(),
        server: "127.0.0.1:8081".parse().unwrap(),
        peer: "127.0.0.1:8082".parse().unwrap(),
        term: Term(term),
        last_log: LogId::new(LogIndex(3), Term(2)),
        pre_vote: false,
        needs_all_votes: false,
        initial_conf: None,
        voter_incarnation: None,
    })
}

/// Returns a request with `count` entries starting at `first_index`, or a heartbeat if `count` is
/// 0.
pub fn append(first_index: u64, count: u64) -> RaftRequest {
    append_with_payloads(
        first_index,
        (0..count).map(|_| Bytes::from_static(b"0123456789abcdef")).collect(),
    )
}

pub fn append_with_payloads(first_index: u64, payloads: Vec<Bytes>) -> RaftRequest {
    let kind = if payloads.is_empty() { AppendKind::Heartbeat } else { AppendKind::Entries };
    let entry =
        |(i, data)| LogEntry::data(LogId::new(LogIndex(first_index + i as u64), Term(1)), data);
    RaftRequest::AppendEntries(AppendEntriesRequest {
        history_id: Default::default(),
        group: "counter".parse().unwrap(),
        server: "127.0.0.1:8081".parse().unwrap(),
        peer: "127.0.0.1:8082".parse().unwrap(),
        term: Term(1),
        prev: LogId::new(LogIndex(first_index - 1), Term(1)),
        committed: LogIndex(first_index - 1),
        kind,
        entries: EntryBatch::new(payloads.into_iter().enumerate().map(entry).collect()),
        is_peer_unhealthy: false,
        is_voter_of_other_history: false,
        term_ids: Default::default(),
        offers_repair: false,
        commit_latency_ms: 0,
        lease: None,
        versions: Default::default(),
        group_time_us: None,
        start_method: Default::default(),
    })
}

/// A log drain that sends each record to a channel.
pub struct ChannelDrain(pub mpsc::UnboundedSender<String>);

impl slog::Drain for ChannelDrain {
    type Ok = ();
    type Err = slog::Never;
    fn log(
        &self,
        record: &slog::Record<'_>,
        values: &slog::OwnedKVList,
    ) -> Result<(), slog::Never> {
        struct LineSerializer(String);
        impl slog::Serializer for LineSerializer {
            fn emit_arguments(
                &mut self,
                key: slog::Key,
                value: &std::fmt::Arguments<'_>,
            ) -> slog::Result {
                self.0 += &format!(" {key}={value}");
                Ok(())
            }
        }
        use slog::KV;
        let mut text = LineSerializer(record.msg().to_string());
        record.kv().serialize(record, &mut text).ok();
        values.serialize(record, &mut text).ok();
        drop(self.0.send(text.0));
        Ok(())
    }
}

/// Spawns a background task.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> tokio::task::JoinHandle<()> {
    #[allow(clippy::disallowed_methods, reason = "tests spawn directly on tokio")]
    tokio::spawn(task)
}
