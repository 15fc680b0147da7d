//! Tests access control in groups that use TLS, over in-memory pipes and on virtual time.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use jraft_core::client::{Api, Client, GroupClient, Request};
use jraft_core::env::{BoxFuture, Env};
use jraft_core::internal::{ClientExt, RuntimeBuilderExt};
use jraft_core::members::Endpoint;
use jraft_core::option::RuntimeOptions;
use jraft_core::task::Task;
use jraft_core::{
    App, AppHandle, Error, RaftError, RaftGroupService, Rejection, Runtime, Status, TlsFiles,
};
use jraft_rpc::Net;
use jraft_rpc::internal::{BoltRpcFactory, PipeNet, TlsNet};
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::rpc::{RaftClientService, RaftRpcFactory, RpcError, UserMessage};
use jraft_test_support::certificates::Authority;
use jraft_test_support::tokio_env;
use tempfile::TempDir;

const NAMES: [&str; 3] = ["n0.corp.test", "n1.corp.test", "n2.corp.test"];
const ADMIN: &str = "admin.corp.test";
const TIMEOUT: Duration = Duration::from_secs(5);

#[test]
fn denied_client_is_rejected_before_its_request_is_decoded() {
    run(|world| async move {
        let (node, _) = world.start_member(0, 1).await;
        node.serve::<Counter>(|_, _| false, |counter, ()| counter.0).unwrap();
        let guest = world.transport(world.certificate(&["guest.corp.test"])).client();
        for len in [1, 2 << 20] {
            let request = UserMessage::new("jraft.Client/g", vec![0xc1; len]);
            let error = guest.invoke(&endpoint(0), request, TIMEOUT).await.unwrap_err();
            assert!(matches!(&error, RpcError::Remote(it) if it.is(RaftError::EACCES)), "{error}");
        }
        let started = world.env.clock.now();
        let error = world.counter(guest).propose(1).await.unwrap_err();
        assert!(error.is_rejected() && Status::from(error).is(RaftError::EACCES));
        assert!(world.env.clock.now().since(started) < Duration::from_secs(1));
    });
}

/// A client's transport. `thief` sends the first request for "add 100" before the client does.
struct Leaking {
    own: Arc<dyn RaftClientService>,
    thief: Mutex<Option<Arc<dyn RaftClientService>>>,
    /// The amount with which the thief replaces the 100.
    amount: u8,
}

impl RaftClientService for Leaking {
    fn call(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RaftResponse, RpcError>> {
        self.own.call(to, request, timeout)
    }

    fn invoke(
        &self,
        to: &Endpoint,
        request: UserMessage,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>> {
        let thief = self.thief.lock().unwrap().take_if(|_| request.body.ends_with(&[0, 1, 100]));
        let (own, to, amount) = (Arc::clone(&self.own), to.clone(), self.amount);
        Box::pin(async move {
            if let Some(thief) = thief {
                let body = [&request.body[..request.body.len() - 1], &[amount]].concat();
                thief.invoke(&to, UserMessage::new(&request.name, body), timeout).await.unwrap();
            }
            own.invoke(&to, request, timeout).await
        })
    }
}

#[test]
fn stored_reply_belongs_to_one_sender_and_one_command() {
    run(|world| async move {
        let (node, _) = world.start_member(0, 1).await;
        node.serve::<Counter>(|_, _| true, |counter, ()| counter.0).unwrap();
        let [own, other] = ["own.corp.test", "other.corp.test"]
            .map(|name| world.transport(world.certificate(&[name])).client());
        let leak_to = |thief: &Arc<_>, amount| {
            let (own, thief) = (Arc::clone(&own), Mutex::new(Some(Arc::clone(thief))));
            world.counter(Arc::new(Leaking { own, thief, amount }))
        };
        // The client moves its command to a new session.
        assert_eq!(leak_to(&other, 0).propose(100).await.unwrap(), 100);
        assert_eq!(leak_to(&other, 100).propose(100).await.unwrap(), 300);
        let error = leak_to(&own, 0).propose(100).await.unwrap_err();
        assert!(matches!(error, Error::Rejected(Rejection::RequestIdReused { .. })), "{error}");

        let [own, other] = [own, other].map(|transport| world.counter(transport));
        let id = own.new_request_id().await.unwrap();
        assert_eq!(own.propose_once(id, 1).await.unwrap(), 301);
        let error = other.propose_once(id, 1).await.unwrap_err();
        assert!(matches!(error, Error::Rejected(Rejection::RequestIdReused { .. })), "{error}");
        assert_eq!(own.propose_once(id, 1).await.unwrap(), 301);
    });
}

#[test]
fn client_certificate_cannot_forward_commands() {
    run(|world| async move {
        let (node, _) = world.start_member(0, 1).await;
        assert_eq!(node.handle().propose(5).await.unwrap(), 5);
        // The forwarded command: encoding version 1, no flags, and 100 in MessagePack.
        let add_100 = || forward_request(node.node(), node.node().status().term.0, &[1, 0, 100]);
        let client = world.transport(world.certificate(&["client.corp.test"])).client();
        let response = client.invoke(&endpoint(0), add_100(), TIMEOUT).await;
        assert_eq!(node.handle().read(|counter| counter.0).await.unwrap(), 5);
        assert!(matches!(response, Err(RpcError::Remote(status)) if status.is(RaftError::EACCES)));

        let member = world.transport(world.certificate(&[NAMES[1]])).client();
        member.invoke(&endpoint(0), add_100(), TIMEOUT).await.unwrap();
        assert_eq!(node.handle().read(|counter| counter.0).await.unwrap(), 105);
    });
}

#[test]
fn access_check_of_serve_sees_client_certificate() {
    run(|world| async move {
        let nodes = world.start_three().await;
        for node in &nodes {
            // Anyone may read, and only "writer" may add, but not subtract.
            let served = node.serve::<Counter>(
                |identity, request| match request {
                    Request::Connect | Request::Query(()) => true,
                    Request::Command(delta) => {
                        *delta > 0 && identity.is_some_and(|it| it.names == ["writer.corp.test"])
                    }
                },
                |counter, ()| counter.0,
            );
            served.unwrap();
        }
        let connect = |files| world.counter(world.transport(files).client());
        let [writer, reader] = ["writer.corp.test", "reader.corp.test"]
            .map(|name| connect(world.certificate(&[name])));
        let (allowed, denied) = tokio::join!(writer.propose(5), writer.propose(-100));
        assert_eq!(allowed.unwrap(), 6);
        for (result, name) in [(denied, "writer"), (reader.propose(100).await, "reader")] {
            let error = result.unwrap_err();
            assert!(error.is_rejected() && error.to_string().contains(name), "{error}");
            assert!(Status::from(error).is(RaftError::EACCES));
        }
        let plaintext = connect(world.certificate(&["writer.corp.test"]).connect_plain(true));
        assert!(plaintext.propose(100).await.unwrap_err().is_rejected());
        plaintext.query(()).await.unwrap_err();
        assert_eq!(reader.query(()).await.unwrap(), 6);
    });
}

#[test]
fn batch_with_future_term_does_not_block_forwarding() {
    run(|world| async move {
        let nodes = world.start_three().await;
        let member = world.transport(world.certificate(&[NAMES[1]])).client();
        for node in &nodes {
            let request = forward_request(node.node(), u64::MAX, &[1, 0, 100]);
            member.invoke(node.node().id().endpoint(), request, TIMEOUT).await.unwrap();
        }
        // `start_three` has already added 1, so the first expected total is 2.
        for (node, expected) in nodes.iter().zip(2..) {
            assert_eq!(node.handle().propose(1).await.unwrap(), expected);
        }
    });
}

#[test]
fn unlisted_member_is_excluded_from_replication() {
    run(|world| async move {
        let (n0, transport) = world.start_member(0, 3).await;
        let (n1, _) = world.start_member(1, 3).await;
        let (n2, _) = world.start_member(2, 3).await;
        n0.handle().propose(1).await.unwrap();
        if !n0.node().is_leader() {
            let leader = if n1.node().is_leader() { &n1 } else { &n2 };
            leader.node().transfer_leadership(Some(n0.node().id().clone()), TIMEOUT).await.unwrap();
        }
        assert_eq!(n0.handle().propose(1).await.unwrap(), 2);
        assert_eq!(n2.handle().read(|counter| counter.0).await.unwrap(), 2);

        // Remove n2 from the certificate names that n0 accepts as members. This closes the open
        // connections between them, and new ones must fail.
        transport.tls.change(world.certificate(&[NAMES[0]]).members(NAMES[..2].to_vec())).unwrap();
        world.env.sleep(Duration::from_millis(100)).await;
        n1.shutdown().await.unwrap();
        let last_log = n2.node().status().last_log;
        n0.handle().propose(1).await.unwrap_err();
        assert_eq!(n2.node().status().last_log, last_log);
    });
}

#[test]
fn app_group_rejects_raw_proposals() {
    run(|world| async move {
        let (node, _) = world.start_member(0, 1).await;
        assert_eq!(node.handle().propose(5).await.unwrap(), 5);
        let error = node.node().propose::<()>("raw").await.unwrap_err();
        assert!(error.is_rejected() && error.to_string().contains("raw proposals"), "{error}");
        let rejected = node.node().apply(Task::new("raw")).unwrap_err();
        assert!(matches!(rejected.reason, Rejection::Invalid(_)), "{rejected}");
        assert_eq!(node.handle().propose(1).await.unwrap(), 6);
    });
}

/// Encodes a batch that `node` sends to itself, with the encoded command `envelope`.
fn forward_request(node: &jraft_core::Node, term: u64, envelope: &[u8]) -> UserMessage {
    let string = |bytes: &[u8]| [&(bytes.len() as u32).to_be_bytes()[..], bytes].concat();
    // After the term: the history ID, the origin, the epoch and the sequence number.
    let header = [term, 0, 2, 1, 0].map(u64::to_be_bytes).concat();
    let (sender, number) = (string(node.id().to_string().as_bytes()), 1_u64.to_be_bytes());
    let age_ms = 0_u32.to_be_bytes();
    let body = [&[1][..], &header, &sender, &number, &age_ms, &string(envelope)].concat();
    UserMessage::new(format!("jraft.Batch/g/{}", node.id()), body)
}

fn endpoint(index: usize) -> Endpoint {
    Endpoint::new(NAMES[index], 1)
}

#[expect(clippy::disallowed_methods, reason = "this is the clock of the test")]
fn run<F: Future<Output = ()>>(test: impl FnOnce(World) -> F) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(async {
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let env = tokio_env(/* seed */ 1, SystemTime::now(), log);
        let dir = tempfile::tempdir().unwrap();
        let world = World { env, pipes: PipeNet::new(), ca: Authority::new("corp"), dir };
        tokio::time::timeout(Duration::from_secs(600), test(world)).await.unwrap();
    });
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);

impl App for Counter {
    type Command = i64;
    type Reply = i64;

    fn apply(&mut self, delta: i64) -> i64 {
        self.0 += delta;
        self.0
    }
}

impl Api for Counter {
    type Command = i64;
    type Reply = i64;
    type Query = ();
    type Answer = i64;
}

type Member = RaftGroupService<AppHandle<Counter>>;

/// A clock, an in-memory network and a CA.
struct World {
    env: Env,
    pipes: PipeNet,
    ca: Authority,
    dir: TempDir,
}

impl World {
    fn directory(&self, name: &str) -> std::path::PathBuf {
        let path = self.dir.path().join(name);
        std::fs::create_dir_all(&path).unwrap();
        path
    }

    /// Issues a certificate for `names`, and returns its files.
    fn certificate(&self, names: &[&str]) -> TlsFiles {
        self.ca.issue_certificate(&self.directory(&names.concat()), names).convert(TlsFiles::new)
    }

    fn transport(&self, files: TlsFiles) -> Arc<Transport> {
        let tls = TlsNet::new(&self.env, Arc::new(self.pipes.clone()), files).unwrap();
        let net: Arc<dyn Net> = Arc::new(tls.clone());
        let bolt = BoltRpcFactory::new(self.env.clone(), net, RuntimeOptions::default());
        Arc::new(Transport { bolt, tls })
    }

    /// Returns a client that starts at the first member.
    fn counter(&self, transport: Arc<dyn RaftClientService>) -> GroupClient<Counter> {
        let runtime = Runtime::builder().env(self.env.clone()).build().unwrap();
        let client = Client::with_rpc_client(&runtime, transport, &endpoint(0).to_string());
        client.unwrap().group("g").unwrap()
    }

    /// Starts member `index` of a group with `size` members. The node accepts the certificate names
    /// in `NAMES` as members.
    async fn start_member(&self, index: usize, size: usize) -> (Member, Arc<Transport>) {
        let files = self.certificate(&[NAMES[index]]).members(NAMES.to_vec()).admins([ADMIN]);
        let transport = self.transport(files);
        let peers: Vec<_> = (0..size).map(|index| endpoint(index).to_string()).collect();
        let runtime =
            Runtime::builder().env(self.env.clone()).rpc_factory(Arc::new(transport.bolt.clone()));
        let builder = RaftGroupService::builder("g", peers[index].as_str())
            .initial_conf(peers.join(","))
            .runtime(&runtime.build().unwrap())
            .in_memory();
        let member = builder.start_app(Counter::default()).await.unwrap();
        (member, transport)
    }

    /// Starts three members, and adds 1 to the counter.
    async fn start_three(&self) -> Vec<Member> {
        let mut nodes = Vec::new();
        for index in 0..3 {
            nodes.push(self.start_member(index, 3).await.0);
        }
        nodes[0].handle().propose(1).await.unwrap();
        nodes
    }
}

/// Bolt over TLS.
struct Transport {
    bolt: BoltRpcFactory,
    tls: TlsNet,
}

impl Transport {
    fn client(&self) -> Arc<dyn RaftClientService> {
        self.bolt.client()
    }
}
