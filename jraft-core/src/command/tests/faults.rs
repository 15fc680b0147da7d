//! A group of three whose requests a test can lose, delay and count.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::{BoxFuture, Env, Rng, SeededRng, ready};
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::rpc::{
    RaftClientService, RaftRpcFactory, RaftServerService, RpcError, RpcListener, UserMessage,
    UserProcessors,
};
use jraft_spi::{Endpoint, NodeOptions, RaftError, Status};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::app::tests::TestHost;
use crate::app::{App, AppHandle};
use crate::harness::{network, runtime, runtime_with_rpc};
use crate::service::RaftGroupService;

/// Lists its commands, and replies with the length of the list.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct List(Vec<u64>);

impl App for List {
    type Command = u64;
    type Reply = usize;

    fn apply(&mut self, number: u64) -> usize {
        self.0.push(number);
        self.0.len()
    }
}

/// What happens to an application request (a call of `invoke`).
#[derive(Clone, Copy)]
pub(super) enum Fault {
    None,
    /// The caller sees a lost connection, and the request is delivered after this many
    /// milliseconds.
    DeliverLate(u64),
    NotSent,
    NoProcessor,
    /// The server rejects the request, because its connection is nearly full.
    Busy,
}

/// Returns faults for a random quarter of the requests.
pub(super) fn lossy() -> impl FnMut(&str) -> Fault + Send {
    let mut random = SeededRng::new(1).stream("faults");
    move |_| match random() % 12 {
        0 => Fault::DeliverLate(random() % 60),
        1 => Fault::DeliverLate(0),
        2 => Fault::NotSent,
        _ => Fault::None,
    }
}

/// Which Raft requests reach a member.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Link {
    Up,
    OnlyHeartbeats,
    Down,
}

type ChooseFault = Box<dyn FnMut(&str) -> Fault + Send>;

#[derive(Default)]
struct Faults {
    choose: Option<ChooseFault>,
    follower_link: Option<(Endpoint, Link)>,
    request_counts: BTreeMap<String, usize>,
}

/// Three members. The first one is the initial leader.
pub(super) struct Group {
    pub(super) host: TestHost,
    pub(super) members: Vec<RaftGroupService<AppHandle<List>>>,
    faults: Arc<Mutex<Faults>>,
}

impl Group {
    pub(super) async fn start(configure: fn(&mut NodeOptions)) -> Self {
        let (env, faults) = (runtime().env(), Arc::default());
        let factory = Faulty { inner: network().factory(&env), env, faults: Arc::clone(&faults) };
        let host = TestHost { runtime: runtime_with_rpc(factory) };
        let mut members = Vec::new();
        for address in ["a:1", "b:1", "c:1"] {
            let builder = host.builder(address, "a:1,b:1,c:1");
            members.push(builder.configure(configure).start_app(List::default()).await.unwrap());
        }
        // Wait for a leader, and for the entry that records the protocol version.
        host.runtime.env().sleep(Duration::from_secs(3)).await;
        members.sort_by_key(|member| !member.node().is_leader());
        assert!(members[0].node().is_leader());
        Self { host, members, faults }
    }

    pub(super) fn leader(&self) -> &AppHandle<List> {
        self.members[0].handle()
    }

    pub(super) fn follower(&self) -> &AppHandle<List> {
        self.members[1].handle()
    }

    /// Sets the function that chooses the fault for a request, given the first part of its name.
    pub(super) fn inject(&self, choose: impl FnMut(&str) -> Fault + Send + 'static) {
        self.faults.lock().choose = Some(Box::new(choose));
    }

    pub(super) fn set_follower_link(&self, link: Link) {
        let endpoint = self.follower().node().id().endpoint();
        self.faults.lock().follower_link = Some((endpoint.clone(), link));
    }

    /// Makes the leader discard the entries that the follower lacks. The follower's link must be
    /// down.
    pub(super) async fn compact_leader_log(&self) {
        let env = self.host.runtime.env();
        env.sleep(Duration::from_millis(100)).await;
        let last = self.leader().node().snapshot().await.unwrap();
        while self.leader().node().metrics().log.first.0 <= last.index.0 {
            env.sleep(Duration::from_millis(100)).await;
        }
    }

    pub(super) fn request_count(&self, name: &str) -> usize {
        self.faults.lock().request_counts.get(name).copied().unwrap_or_default()
    }

    pub(super) async fn applied(&self) -> Vec<u64> {
        self.members.last().unwrap().handle().read(|list| list.0.clone()).await.unwrap()
    }
}

struct Faulty<T: ?Sized> {
    inner: Arc<T>,
    env: Env,
    faults: Arc<Mutex<Faults>>,
}

impl RaftRpcFactory for Faulty<dyn RaftRpcFactory> {
    fn client(&self) -> Arc<dyn RaftClientService> {
        let (env, faults) = (self.env.clone(), Arc::clone(&self.faults));
        Arc::new(Faulty { inner: self.inner.client(), env, faults })
    }

    fn listen(
        &self,
        endpoint: &Endpoint,
        raft: Arc<dyn RaftServerService>,
        user: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>> {
        self.inner.listen(endpoint, raft, user)
    }
}

fn not_connected<T: Send + 'static>(to: &Endpoint) -> BoxFuture<'static, Result<T, RpcError>> {
    ready(Err(RpcError::NotConnected { to: to.clone(), reason: "injected".to_owned() }))
}

impl RaftClientService for Faulty<dyn RaftClientService> {
    fn call(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RaftResponse, RpcError>> {
        let has_data = match &request {
            RaftRequest::AppendEntries(append) => !append.entries.is_empty(),
            request => matches!(request, RaftRequest::InstallSnapshot(_)),
        };
        let link = self.faults.lock().follower_link.clone().filter(|(member, _)| member == to);
        let link = link.map_or(Link::Up, |(_, link)| link);
        if link == Link::Down || (link == Link::OnlyHeartbeats && has_data) {
            return not_connected(to);
        }
        self.inner.call(to, request, timeout)
    }

    fn invoke(
        &self,
        to: &Endpoint,
        request: UserMessage,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>> {
        let name = request.name.split('/').next().unwrap();
        let mut faults = self.faults.lock();
        *faults.request_counts.entry(name.to_owned()).or_default() += 1;
        let fault = faults.choose.as_mut().map_or(Fault::None, |choose| choose(name));
        drop(faults);
        match fault {
            Fault::None => self.inner.invoke(to, request, timeout),
            Fault::NotSent => not_connected(to),
            Fault::NoProcessor => ready(Err(RpcError::Remote(Status::new(RaftError::ENOENT, "")))),
            Fault::Busy => ready(Err(RpcError::Remote(Status::new(RaftError::EBUSY, "")))),
            Fault::DeliverLate(millis) => {
                let (inner, address) = (Arc::clone(&self.inner), to.clone());
                let delay = self.env.sleep(Duration::from_millis(millis));
                self.env.spawn_on_loop("delayed request", async move {
                    delay.await;
                    drop(inner.invoke(&address, request, timeout).await);
                });
                let reason = "injected".to_owned();
                ready(Err(RpcError::ConnectionLost { to: to.clone(), reason }))
            }
        }
    }
}
