//! The message level: requests and answers travel as values, each with a fate of its own.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use jraft_core::PeerId;
use jraft_core::env::{BoxFuture, Env, MonoTime, ready};
use jraft_core::members::Endpoint;
use jraft_core::message::{RaftRequest, RaftResponse};
use jraft_core::rpc::{
    RaftClientService, RaftRpcFactory, RaftServerService, RpcError, RpcListener, UserMessage,
    UserProcessors,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::cargo::{ENVELOPE, Request, Response, Services};
use super::line::Lines;
use super::links::{Fate, Links, Travel};
use crate::sim::hub::{Hub, Life};

type Answer = Result<Response, RpcError>;

/// Where the answer to a request goes: the first one that arrives counts.
type ReplySlot = Arc<Mutex<Option<oneshot::Sender<Answer>>>>;

/// A request on its way, with what is needed to answer it.
#[derive(Clone)]
struct Parcel {
    travel: Travel,
    request: Request,
    /// How long it is on the wire.
    bytes: u64,
    caller: Life,
    reply: ReplySlot,
}

/// A request or an answer that a script holds back.
pub struct HeldMessage {
    /// Its way.
    pub travel: Travel,
    /// What an answer says; nothing for a request.
    pub says: &'static str,
    deliver: Box<dyn Fn() + Send>,
}

impl HeldMessage {
    /// Delivers it now; a script may keep a copy and do so again.
    pub fn deliver(&self) {
        (self.deliver)();
    }
}

/// See the [module](self).
pub struct MessageNet {
    hub: Arc<Hub>,
    /// The links.
    pub links: Arc<Mutex<Links>>,
    /// The lines of the nodes.
    pub lines: Vec<Lines>,
    peers: Vec<PeerId>,
    ports: Mutex<Vec<Option<Port>>>,
    /// What a script holds back, in the order in which it was sent.
    pub held: Mutex<VecDeque<HeldMessage>>,
}

#[derive(Clone)]
struct Port {
    life: Life,
    inbox: Arc<Inbox>,
}

#[derive(Default)]
struct Inbox(Mutex<(VecDeque<Parcel>, Option<Waker>)>);

impl Inbox {
    fn push(&self, parcel: Parcel) {
        let mut inbox = self.0.lock();
        inbox.0.push_back(parcel);
        let waker = inbox.1.take();
        drop(inbox);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// The next parcel; between two of them other tasks may run.
    async fn take(&self) -> Parcel {
        let mut first = true;
        std::future::poll_fn(|context| {
            let mut inbox = self.0.lock();
            if std::mem::take(&mut first) && !inbox.0.is_empty() {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if let Some(parcel) = inbox.0.pop_front() {
                return Poll::Ready(parcel);
            }
            inbox.1 = Some(context.waker().clone());
            Poll::Pending
        })
        .await
    }
}

impl MessageNet {
    /// A network between nodes of these names.
    pub fn new(hub: &Arc<Hub>, peers: Vec<PeerId>, links: Arc<Mutex<Links>>) -> Arc<Self> {
        let ports = Mutex::new(peers.iter().map(|_| None).collect());
        let lines = peers.iter().map(|_| Lines::new(hub)).collect();
        Arc::new(Self { hub: Arc::clone(hub), links, lines, peers, ports, held: Mutex::default() })
    }

    /// The transport of one process.
    pub fn factory(self: &Arc<Self>, life: Life, env: &Env) -> Arc<dyn RaftRpcFactory> {
        Arc::new(Factory { net: Arc::clone(self), life, env: env.clone() })
    }

    /// Whether the machine of a node refuses connections, since no process listens.
    fn refuses(&self, from: usize, to: usize) -> bool {
        let links = self.links.lock();
        let last = self.ports.lock()[to].as_ref().map(|port| port.life);
        let is_off = last.is_some_and(|life| links.is_off(life, &self.hub));
        let is_cut = links.is_cut(from, to) || links.is_cut(to, from);
        drop(links);
        !is_cut && !is_off && self.port(to).is_none()
    }

    fn node_at(&self, to: &Endpoint) -> Option<usize> {
        self.peers.iter().position(|peer| peer.endpoint() == to)
    }

    fn port(&self, node: usize) -> Option<Port> {
        let port = self.ports.lock()[node].clone();
        port.filter(|port| self.hub.is_alive(port.life))
    }

    /// On which connection a message travels to a node, or from it.
    fn connection(&self, peer: usize, travel: &Travel) -> u64 {
        let is_apart = travel.kind.is_urgent() && !self.links.lock().pace.one_queue;
        2 * peer as u64 + u64::from(is_apart)
    }

    /// It leaves its node, as soon as the line is free for it. Nothing flows into a cut.
    fn post(self: &Arc<Self>, parcel: Parcel) {
        let Travel { from, to, .. } = parcel.travel;
        if self.links.lock().is_cut(from, to) {
            return self.send(parcel);
        }
        let connection = self.connection(to, &parcel.travel);
        let net = Arc::clone(self);
        self.lines[from].up.carry(connection, parcel.bytes, move || net.send(parcel));
    }

    fn send(self: &Arc<Self>, parcel: Parcel) {
        let now = self.hub.now();
        let travel = parcel.travel;
        self.hub.note(travel.term ^ (travel.index << 20) ^ ((travel.kind as u64) << 56));
        let fate = {
            let mut links = self.links.lock();
            links.traffic.entry_bytes += parcel.request.entry_bytes();
            links.fate(travel, now)
        };
        match fate {
            Fate::Lost => self.tell_loss(&parcel, "the message was lost"),
            Fate::Held => {
                let net = Arc::clone(self);
                let deliver = Box::new(move || net.arrive(parcel.clone()));
                self.held.lock().push_back(HeldMessage { travel, says: "", deliver });
            }
            Fate::Arrives(first, second) => {
                for delay in [Some(first), second].into_iter().flatten() {
                    let (net, parcel) = (Arc::clone(self), parcel.clone());
                    self.hub.after(delay, move || net.arrive(parcel));
                }
            }
        }
    }

    fn arrive(self: &Arc<Self>, parcel: Parcel) {
        let Travel { from, to, .. } = parcel.travel;
        let connection = self.connection(from, &parcel.travel);
        let net = Arc::clone(self);
        self.lines[to].down.carry(connection, parcel.bytes, move || net.hand_in(parcel));
    }

    fn hand_in(self: &Arc<Self>, parcel: Parcel) {
        let Travel { from, to, .. } = parcel.travel;
        if self.links.lock().is_cut(from, to) {
            return self.tell_loss(&parcel, "the link was cut");
        }
        match self.port(to) {
            Some(port) => port.inbox.push(parcel),
            None => self.tell_loss(&parcel, "nobody listens"),
        }
    }

    /// The caller learns that its connection is gone, if the network is of that kind.
    fn tell_loss(self: &Arc<Self>, parcel: &Parcel, why: &str) {
        let travel = parcel.travel;
        let links = self.links.lock();
        if !links.pace.tells || links.is_cut(travel.from, travel.to) {
            return;
        }
        let delay = links.pace.delay.1 * 1000;
        drop(links);
        let to = self.peers[travel.to].endpoint().clone();
        let error = RpcError::ConnectionLost { to, reason: why.to_owned() };
        let (net, parcel) = (Arc::clone(self), parcel.clone());
        self.hub.after(delay, move || net.hand_over(&parcel, Err(error)));
    }

    fn answer(self: &Arc<Self>, parcel: Parcel, answer: Answer) {
        let back = parcel.travel.back();
        let connection = self.connection(back.to, &back);
        let net = Arc::clone(self);
        self.lines[back.from].up.carry(connection, ENVELOPE, move || net.send_back(parcel, answer));
    }

    fn send_back(self: &Arc<Self>, parcel: Parcel, answer: Answer) {
        let back = parcel.travel.back();
        let fate = self.links.lock().fate(back, self.hub.now());
        match fate {
            Fate::Lost => {}
            Fate::Held => {
                let says = answer.as_ref().map_or("an error", Response::in_a_word);
                let net = Arc::clone(self);
                let deliver = Box::new(move || net.hand_over(&parcel, answer.clone()));
                self.held.lock().push_back(HeldMessage { travel: back, says, deliver });
            }
            Fate::Arrives(delay, _) => {
                let net = Arc::clone(self);
                self.hub.after(delay, move || {
                    let cut = net.links.lock().is_cut(back.from, back.to);
                    if !cut {
                        net.hand_over(&parcel, answer);
                    }
                });
            }
        }
    }

    fn hand_over(&self, parcel: &Parcel, answer: Answer) {
        if self.hub.is_alive(parcel.caller)
            && let Some(reply) = parcel.reply.lock().take()
        {
            // The caller may have given up.
            drop(reply.send(answer));
        }
    }
}

/// The task of a port: hands one request after the other to the node.
async fn serve(net: Arc<MessageNet>, port: Port, services: Services) {
    loop {
        let parcel = port.inbox.take().await;
        let answer = services.ask(parcel.request.clone());
        let (net, life) = (Arc::clone(&net), port.life);
        let hub = Arc::clone(&net.hub);
        let task = async move {
            let answer = answer.await;
            if net.hub.is_alive(life) {
                net.answer(parcel, answer.map_err(RpcError::Remote));
            }
        };
        hub.spawn(Some(life), "serve", Box::pin(task));
    }
}

struct Factory {
    net: Arc<MessageNet>,
    life: Life,
    env: Env,
}

impl RaftRpcFactory for Factory {
    fn client(&self) -> Arc<dyn RaftClientService> {
        Arc::new(Client { net: Arc::clone(&self.net), life: self.life, env: self.env.clone() })
    }

    fn listen(
        &self,
        at: &Endpoint,
        raft: Arc<dyn RaftServerService>,
        user: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>> {
        let port = Port { life: self.life, inbox: Arc::default() };
        self.net.ports.lock()[self.life.node] = Some(port.clone());
        let task = serve(Arc::clone(&self.net), port, Services { raft, user });
        self.net.hub.spawn(Some(self.life), "port", Box::pin(task));
        ready(Ok(Box::new(OpenPort(at.clone()))))
    }
}

/// Open as long as its process lives.
struct OpenPort(Endpoint);

impl RpcListener for OpenPort {
    fn endpoint(&self) -> &Endpoint {
        &self.0
    }

    fn close(&self) -> BoxFuture<'static, ()> {
        ready(())
    }
}

struct Client {
    net: Arc<MessageNet>,
    life: Life,
    env: Env,
}

impl Client {
    fn ask(
        &self,
        to: &Endpoint,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Answer> {
        let Some(node) = self.net.node_at(to).filter(|_| self.net.hub.is_alive(self.life)) else {
            let why = "no such node".to_owned();
            return ready(Err(RpcError::NotConnected { to: to.clone(), reason: why }));
        };
        let (sender, answer) = oneshot::channel();
        let travel = request.travel(self.life.node, node);
        let reply = Arc::new(Mutex::new(Some(sender)));
        let bytes = request.length();
        self.net.post(Parcel { travel, request, bytes, caller: self.life, reply });
        let late = self.net.hub.sleep(Some(self.life.node), timeout);
        let to = to.clone();
        Box::pin(async move {
            let timed_out = RpcError::TimedOut { to, after: timeout };
            tokio::select! {
                biased;
                Ok(answer) = answer => answer,
                () = late => Err(timed_out),
            }
        })
    }
}

impl RaftClientService for Client {
    fn call(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RaftResponse, RpcError>> {
        let answer = self.ask(to, Request::Raft(request), timeout);
        Box::pin(async move {
            match answer.await? {
                Response::Raft(answer) => Ok(answer),
                Response::User(_) => unreachable!("an answer is of the kind of its request"),
            }
        })
    }

    fn invoke(
        &self,
        to: &Endpoint,
        request: UserMessage,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>> {
        let answer = self.ask(to, Request::User(request), timeout);
        Box::pin(async move {
            match answer.await? {
                Response::User(answer) => Ok(answer),
                Response::Raft(_) => unreachable!("an answer is of the kind of its request"),
            }
        })
    }

    fn probe_port_closed(&self, to: &Endpoint) -> BoxFuture<'static, Option<MonoTime>> {
        let tried = self.env.clock.now();
        let refused = self.net.node_at(to).is_some_and(|to| self.net.refuses(self.life.node, to));
        let answered = self.env.sleep(Duration::from_millis(1));
        Box::pin(async move {
            answered.await;
            refused.then_some(tried)
        })
    }
}
