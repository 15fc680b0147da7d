//! A group that serves remote clients over in-memory pipes.

use std::sync::Arc;

use jraft_core::RuntimeBuilder;
use jraft_core::client::{Api, Client, GroupClient, Request};
use jraft_core::internal::ClientExt;
use jraft_core::option::RuntimeOptions;
use jraft_core::{App, AppHandle, Error, RaftGroupBuilder};
use serde::{Deserialize, Serialize};

use crate::support::cluster::{Cluster, Machine, Started};
pub(super) use crate::support::transport::Fault;
use crate::support::transport::{Sent, TestTransport};
use crate::support::{runtime, runtime_builder};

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
    PanicInApply,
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
            Command::PanicInApply => panic!("injected panic"),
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

/// Runs a [`Counter`] that serves clients.
#[derive(Default)]
pub(super) struct Server;

impl Machine for Server {
    type Handle = AppHandle<Counter>;

    async fn start(&mut self, builder: RaftGroupBuilder) -> Started<Self::Handle> {
        let service = builder.start_app(Counter::default()).await?;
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
        Ok(service)
    }
}

/// The members have data directories, which give a group a history ID. Only the clients use
/// `transport`.
pub(super) type Group = Cluster<Server>;

fn runtime_options() -> RuntimeOptions {
    let mut options = RuntimeOptions::default();
    (options.max_frame_bytes, options.wal_segment_bytes) = (MAX_FRAME_BYTES as i32, 1 << 16);
    options
}

impl Group {
    /// Starts all members of `conf`, which may be empty, and waits until they are ready.
    pub(super) async fn with_members(conf: &str) -> Self {
        let mut group = Self::with_directories(runtime_options());
        group.transport = Arc::new(TestTransport::wrap(group.bolt()));
        let raft = &mut group.options.raft;
        (raft.sync, raft.log_retention_bytes, raft.log_retention_for_peer_bytes) = (false, 0, 0);
        group.start_with_conf(conf, conf).await;
        group.wait_until_ready().await;
        group
    }

    pub(super) async fn start_three() -> Self {
        Self::with_members("a:1,b:1,c:1").await
    }

    /// Returns the builder of a member's runtime.
    pub(super) fn runtime_builder(&self) -> RuntimeBuilder {
        runtime_builder().transport(Arc::new(self.pipes.clone())).options(runtime_options())
    }

    /// Returns the addresses of the running members.
    pub(super) fn addresses(&self) -> Vec<String> {
        self.nodes().map(|node| node.id().to_string()).collect()
    }

    pub(super) fn leader_address(&self) -> String {
        self.nodes().find(|node| node.is_leader()).unwrap().id().to_string()
    }

    pub(super) fn follower(&self) -> String {
        self.nodes().find(|node| !node.is_leader()).unwrap().id().to_string()
    }

    /// Reads the total without the client.
    pub(super) async fn total(&self) -> i64 {
        self.handle(&self.leader_address()).read(|counter| counter.0).await.unwrap()
    }

    pub(super) fn connect(&self, addresses: &str) -> Client {
        Client::with_rpc_client(&runtime(), Arc::clone(&self.transport) as _, addresses).unwrap()
    }

    pub(super) fn client(&self, addresses: &str) -> GroupClient<Counter> {
        self.connect(addresses).group("g").unwrap()
    }
}

/// Returns whether the request has no calls, and only asks for the members and a session.
pub(super) fn is_probe(sent: &Sent) -> bool {
    sent.request.body.len() == 10
}

/// Controls and inspects the requests of a remote client.
pub(super) trait ClientTransport {
    /// Applies `first` to the next request with calls, and `later` to all requests after it.
    fn fail_next_call(&self, first: Fault, later: Fault);

    /// Lets requests reach only `address`.
    fn allow_only(&self, address: &str);

    /// Like `take_requests`, but returns only the targets of the requests with calls.
    fn take_targets(&self) -> Vec<String>;
}

impl ClientTransport for TestTransport {
    fn fail_next_call(&self, first: Fault, later: Fault) {
        let mut first = Some(first);
        self.set_faults(move |sent| match first {
            Some(_) if is_probe(sent) => Fault::None,
            _ => first.take().unwrap_or_else(|| later.clone()),
        });
    }

    fn allow_only(&self, address: &str) {
        let address = address.to_owned();
        self.set_faults(move |sent| if sent.to == address { Fault::None } else { Fault::Refuse });
    }

    fn take_targets(&self) -> Vec<String> {
        self.take_requests()
            .into_iter()
            .filter(|sent| !is_probe(sent))
            .map(|sent| sent.to)
            .collect()
    }
}
