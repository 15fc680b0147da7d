//! A group that serves remote clients over in-memory pipes, and a client transport with faults.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jraft_core::client::{Api, Client, GroupClient, Request};
use jraft_core::env::{BoxFuture, ready};
use jraft_core::members::Endpoint;
use jraft_core::option::RuntimeOptions;
use jraft_core::{App, AppHandle, Error, RaftGroupBuilder, RaftGroupService};
use jraft_core::{Runtime, RuntimeBuilder, Status};
use jraft_rpc::BoltRpcFactory;
use jraft_rpc::io::PipeNet;
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::rpc::{RaftClientService, RaftRpcFactory, RpcError, UserMessage};
use serde::{Deserialize, Serialize};

use crate::support::{runtime, runtime_builder, sleep_ms, wait_until};

pub(super) const MAX_FRAME_BYTES: usize = 1 << 20;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Counter(i64);

#[derive(Serialize, Deserialize)]
pub(super) enum Command {
    Add(i64),
    /// Adds 1, and replies with a text of this length.
    Text(usize),
    Ignore(String),
    PanicInAccessCheck,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Query {
    /// Answers with the total and a text of this length.
    Text(usize),
    Panic,
}

impl App for Counter {
    type Command = Command;
    type Reply = (i64, String);

    fn apply(&mut self, command: Command) -> Self::Reply {
        let (amount, len) = match command {
            Command::Add(amount) => (amount, 0),
            Command::Text(len) => (1, len),
            Command::Ignore(_) | Command::PanicInAccessCheck => (0, 0),
        };
        self.0 += amount;
        (self.0, "x".repeat(len))
    }
}

impl Api for Counter {
    type Command = Command;
    type Reply = (i64, String);
    type Query = Query;
    type Answer = (i64, String);
}

pub(super) async fn add(client: &GroupClient<Counter>, amount: i64) -> Result<i64, Error> {
    client.propose(Command::Add(amount)).await.map(|(total, _)| total)
}

pub(super) async fn total(client: &GroupClient<Counter>) -> i64 {
    client.query(Query::Text(0)).await.unwrap().0
}

/// The members, whose storage outlives their restarts, and the client's transport.
pub(super) struct Group {
    pub(super) pipes: PipeNet,
    /// Holds the data directories. Unlike memory storage, they give a group a cluster ID.
    pub(super) dirs: tempfile::TempDir,
    pub(super) members: BTreeMap<String, RaftGroupService<AppHandle<Counter>>>,
    pub(super) transport: Arc<Transport>,
}

impl Group {
    /// Starts all members of `conf`, which may be empty, and waits until they are ready.
    pub(super) async fn start(conf: &str) -> Self {
        let pipes = PipeNet::new();
        let inner = bolt(&runtime(), &pipes).client();
        let faults = Mutex::new(Box::new(|_: &Sent| Fault::None) as ChooseFault);
        let transport = Arc::new(Transport { inner, faults, sent: Mutex::default() });
        let mut group =
            Self { pipes, dirs: tempfile::tempdir().unwrap(), members: BTreeMap::new(), transport };
        for address in conf.split_terminator(',') {
            group.start_member(address, conf).await;
        }
        wait_until(|| group.members.values().all(|member| member.node().report().is_ready())).await;
        group
    }

    pub(super) async fn start_three() -> Self {
        Self::start("a:1,b:1,c:1").await
    }

    /// Returns the builder of a member's runtime.
    pub(super) fn runtime(&self) -> RuntimeBuilder {
        let mut options = RuntimeOptions::default();
        (options.max_frame_bytes, options.wal_segment_bytes) = (MAX_FRAME_BYTES as u32, 1 << 16);
        runtime_builder().transport(Arc::new(self.pipes.clone())).options(options)
    }

    pub(super) fn builder(&self, address: &str, conf: &str) -> RaftGroupBuilder {
        RaftGroupService::builder("g", address)
            .initial_conf(conf)
            .runtime(&self.runtime().build().unwrap())
            .data_dir(self.dirs.path().join(address))
            .configure(|options| {
                options.raft.sync = false;
                (options.raft.log_retention_bytes, options.raft.log_retention_for_peer_bytes) =
                    (0, 0);
            })
    }

    pub(super) async fn start_member(&mut self, address: &str, conf: &str) {
        self.start_with(address, self.builder(address, conf)).await;
    }

    pub(super) async fn start_with(&mut self, address: &str, builder: RaftGroupBuilder) {
        let service = builder.start_app(Counter::default()).await.unwrap();
        let query = |counter: &Counter, query| match query {
            Query::Text(len) => (counter.0, "x".repeat(len)),
            Query::Panic => panic!("injected panic"),
        };
        let served = service.serve::<Counter>(
            |_, request| {
                assert!(!matches!(request, Request::Command(Command::PanicInAccessCheck)));
                true
            },
            query,
        );
        served.unwrap();
        self.members.insert(address.to_owned(), service);
    }

    pub(super) async fn stop(&mut self, address: &str) {
        self.members.remove(address).unwrap().shutdown().await.unwrap();
    }

    pub(super) fn leader(&self) -> String {
        self.members.iter().find(|(_, member)| member.node().is_leader()).unwrap().0.clone()
    }

    pub(super) fn follower(&self) -> String {
        self.members.iter().find(|(_, member)| !member.node().is_leader()).unwrap().0.clone()
    }

    /// Reads the total without the client.
    pub(super) async fn total(&self) -> i64 {
        self.members[&self.leader()].handle().read(|counter| counter.0).await.unwrap()
    }

    pub(super) fn connect(&self, addresses: &str) -> Client {
        Client::with_rpc_client(&runtime(), Arc::clone(&self.transport) as _, addresses).unwrap()
    }

    pub(super) fn client(&self, addresses: &str) -> GroupClient<Counter> {
        self.connect(addresses).group("g").unwrap()
    }
}

fn bolt(runtime: &Runtime, pipes: &PipeNet) -> BoltRpcFactory {
    let mut options = RuntimeOptions::default();
    options.max_frame_bytes = MAX_FRAME_BYTES as u32;
    BoltRpcFactory::new(runtime.env(), Arc::new(pipes.clone()), options)
}

/// A request of the client.
pub(super) struct Sent {
    pub(super) to: String,
    /// Whether it has no calls, and only asks for the members and a session.
    pub(super) is_probe: bool,
}

/// What happens to a request.
#[derive(Clone)]
pub(super) enum Fault {
    None,
    Refuse,
    LoseRequest,
    LoseResponse,
    DelayResponseMs(u64),
    /// The member responds with this error, without handling the request.
    Fail(Status),
}

type ChooseFault = Box<dyn FnMut(&Sent) -> Fault + Send>;

/// Records the requests of a client, and injects faults.
pub(super) struct Transport {
    inner: Arc<dyn RaftClientService>,
    faults: Mutex<ChooseFault>,
    sent: Mutex<Vec<Sent>>,
}

impl Transport {
    pub(super) fn set_faults(&self, faults: impl FnMut(&Sent) -> Fault + Send + 'static) {
        *self.faults.lock().unwrap() = Box::new(faults);
    }

    /// Applies `first` to the next request with calls, and `later` to all requests after it.
    pub(super) fn fail_next_call(&self, first: Fault, later: Fault) {
        let mut first = Some(first);
        self.set_faults(move |sent| match first {
            Some(_) if sent.is_probe => Fault::None,
            _ => first.take().unwrap_or_else(|| later.clone()),
        });
    }

    /// Lets requests reach only `address`.
    pub(super) fn allow_only(&self, address: &str) {
        let address = address.to_owned();
        self.set_faults(move |sent| if sent.to == address { Fault::None } else { Fault::Refuse });
    }

    /// Returns the requests since the last call of this method.
    pub(super) fn take_requests(&self) -> Vec<Sent> {
        std::mem::take(&mut self.sent.lock().unwrap())
    }

    /// Like `take_requests`, but returns only the targets of the requests with calls.
    pub(super) fn take_targets(&self) -> Vec<String> {
        self.take_requests().into_iter().filter(|sent| !sent.is_probe).map(|sent| sent.to).collect()
    }
}

impl RaftClientService for Transport {
    fn call(
        &self,
        _: &Endpoint,
        _: RaftRequest,
        _: Duration,
    ) -> BoxFuture<'static, Result<RaftResponse, RpcError>> {
        unreachable!("a client must send no Raft requests")
    }

    fn invoke(
        &self,
        to: &Endpoint,
        request: UserMessage,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>> {
        let sent = Sent { to: to.to_string(), is_probe: request.body.len() == 10 };
        let fault = (self.faults.lock().unwrap())(&sent);
        let mut history = self.sent.lock().unwrap();
        history.push(sent);
        // A client without backoff would keep the virtual time from advancing.
        assert!(history.len() < 10_000, "too many requests");
        let (to, timeout_ms) = (to.clone(), timeout.as_millis() as u64);
        let (response, delay_ms) = match fault {
            Fault::None => return self.inner.invoke(&to, request, timeout),
            Fault::Refuse => {
                return ready(Err(RpcError::NotConnected { to, reason: "refused".into() }));
            }
            Fault::Fail(status) => return ready(Err(RpcError::Remote(status))),
            Fault::LoseRequest => (None, u64::MAX),
            Fault::LoseResponse => (Some(self.inner.invoke(&to, request, timeout)), u64::MAX),
            Fault::DelayResponseMs(ms) => (Some(self.inner.invoke(&to, request, timeout)), ms),
        };
        Box::pin(async move {
            let response = async { Some(response?.await) };
            let (response, ()) = tokio::join!(response, sleep_ms(delay_ms.min(timeout_ms)));
            let timed_out = Err(RpcError::TimedOut { to, after: timeout });
            response.filter(|_| delay_ms < timeout_ms).unwrap_or(timed_out)
        })
    }
}
