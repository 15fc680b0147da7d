//! A transport that shows all messages of a node to the checks and the trace. Another transport carries them.

use std::sync::Arc;
use std::time::Duration;

use jraft_core::env::{BoxFuture, Clock, MonoTime};
use jraft_core::members::Endpoint;
use jraft_core::message::{RaftRequest, RaftResponse};
use jraft_core::rpc::{
    RaftClientService, RaftRpcFactory, RaftServerService, Replier, RpcError, RpcListener,
    UserMessage, UserProcessors,
};
use parking_lot::Mutex;

use super::plain::{plain_answer, plain_request, plainly_heard};
use crate::checks::Seen;
use crate::sim::another_group::Ear;
use crate::sim::dice::Key;
use crate::sim::hub::Life;
use crate::sim::watch::Watch;

/// The transport of one process.
pub struct Watched {
    /// Carries the messages.
    pub inner: Arc<dyn RaftRpcFactory>,
    /// Is shown the messages.
    pub watch: Arc<Watch>,
    /// The process.
    pub life: Life,
    /// Its clock.
    pub clock: Arc<dyn Clock>,
    /// Whether it neither sends nor reads the fields that SOFAJRaft lacks.
    pub is_plain: bool,
    /// Where it leaves what answers its requests.
    pub(in crate::sim) ear: Arc<Mutex<Option<Ear>>>,
}

impl RaftRpcFactory for Watched {
    fn client(&self) -> Arc<dyn RaftClientService> {
        let (watch, life, is_plain) = (Arc::clone(&self.watch), self.life, self.is_plain);
        let clock = Arc::clone(&self.clock);
        Arc::new(Client { inner: self.inner.client(), clock, watch, life, is_plain })
    }

    fn listen(
        &self,
        at: &Endpoint,
        raft: Arc<dyn RaftServerService>,
        user: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>> {
        let (watch, life, is_plain) = (Arc::clone(&self.watch), self.life, self.is_plain);
        *self.ear.lock() = Some(Arc::downgrade(&raft));
        self.inner.listen(at, Arc::new(Server { inner: raft, watch, life, is_plain }), user)
    }
}

struct Client {
    inner: Arc<dyn RaftClientService>,
    clock: Arc<dyn Clock>,
    watch: Arc<Watch>,
    life: Life,
    is_plain: bool,
}

impl RaftClientService for Client {
    fn call(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RaftResponse, RpcError>> {
        let request = if self.is_plain { plain_request(request) } else { request };
        self.watch.sends(self.life, &request);
        let (watch, life, is_plain) = (Arc::clone(&self.watch), self.life, self.is_plain);
        let answer = self.inner.call(to, request.clone(), timeout);
        Box::pin(async move {
            let answer = answer.await;
            let answer = if is_plain { answer.map(plain_answer) } else { answer };
            if let Ok(answer) = &answer {
                watch.answered(life, &request, answer);
            }
            answer
        })
    }

    fn invoke(
        &self,
        to: &Endpoint,
        request: UserMessage,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>> {
        self.inner.invoke(to, request, timeout)
    }

    /// One of ten answers is a refusal, though the process lives: a proxy or a firewall may say so.
    fn probe_port_closed(&self, to: &Endpoint) -> BoxFuture<'static, Option<MonoTime>> {
        let (watch, node, tried) = (Arc::clone(&self.watch), self.life.node, self.clock.now());
        let is_false = Key::new(watch.hub.seed, 78).with(node as u64).with(watch.hub.now());
        let refusal = self.inner.probe_port_closed(to);
        Box::pin(async move {
            let refused = refusal.await.or_else(|| is_false.chance(100).then_some(tried));
            if refused.is_some() {
                watch.see(&Seen::Refused { node });
            }
            refused
        })
    }
}

struct Server {
    inner: Arc<dyn RaftServerService>,
    watch: Arc<Watch>,
    life: Life,
    is_plain: bool,
}

impl RaftServerService for Server {
    fn on_leader_disconnected(&self, leader: &Endpoint) {
        self.inner.on_leader_disconnected(leader);
    }

    fn handle(&self, request: RaftRequest, reply: Replier<RaftResponse>) {
        let request = if self.is_plain { plainly_heard(request) } else { request };
        self.watch.hears(self.life, &request);
        let heard = self.watch.hub.now();
        let (watch, life, is_plain) = (Arc::clone(&self.watch), self.life, self.is_plain);
        let asked = request.clone();
        let watched = Replier::new(move |answer| {
            let answer = if is_plain { answer.map(plain_answer) } else { answer };
            if let Ok(answer) = &answer {
                watch.answers(life, &asked, heard, answer);
            }
            reply.send(answer);
        });
        self.inner.handle(request, watched);
    }
}
