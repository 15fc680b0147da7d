//! The RPC client (SOFAJRaft's `BoltRpcClient`).
//!
//! The client keeps up to three connections per endpoint, one for each class of traffic
//! (module `peer`). It reconnects in the background (module `connection`), and detects dead
//! connections with timeouts and with the heartbeats of bolt, SOFAJRaft's wire protocol (module
//! `session`).

mod backoff;
mod channel;
mod connection;
mod failure;
#[cfg(feature = "grpc")]
mod grpc;
mod peer;
mod pending_calls;
mod probe;
mod resolver;
mod session;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicI32;
use std::time::Duration;

use jraft_spi::env::{BoxFuture, Env, MonoTime};
use jraft_spi::message::{RaftRequest, RaftResponse};
use jraft_spi::rpc::{RaftClientService, ResponseCallback, RpcError, UserMessage};
use jraft_spi::stats::PeerStats;
use jraft_spi::{Endpoint, RuntimeOptions};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::convert::{Expected, encode_request, encode_user_request};
use crate::io::Net;
use crate::member_names::MemberNames;
use crate::observed_addrs::ObservedAddrs;
use connection::Shared;
use peer::{Peer, TrafficClass};
use pending_calls::Waiter;

/// A client that owns its connections. Dropping it closes them.
pub(crate) struct BoltClient {
    shared: Arc<Shared>,
    peers: Mutex<BTreeMap<Endpoint, Arc<Peer>>>,
}

impl BoltClient {
    /// Creates a client. `observed_addrs` holds the IP addresses from which members recently sent
    /// vote requests. To connect to such a member, the client tries its observed address before its
    /// host name.
    pub(crate) fn new(
        env: Env,
        net: Arc<dyn Net>,
        options: RuntimeOptions,
        observed_addrs: ObservedAddrs,
        member_names: MemberNames,
        calls_only_members: bool,
    ) -> Self {
        let next_id = AtomicI32::new(1);
        let shared =
            Shared { env, net, options, observed_addrs, member_names, calls_only_members, next_id };
        Self { shared: Arc::new(shared), peers: Mutex::default() }
    }

    fn peer(&self, to: &Endpoint) -> Arc<Peer> {
        let mut peers = self.peers.lock();
        if let Some(peer) = peers.get(to) {
            return Arc::clone(peer);
        }
        if peers.len() >= PEER_CLEANUP_THRESHOLD {
            peers.retain(|_, peer| !peer.is_idle());
        }
        let peer = Arc::new(Peer::new(&self.shared, to));
        peers.insert(to.clone(), Arc::clone(&peer));
        peer
    }
}

impl RaftClientService for BoltClient {
    fn call(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RaftResponse, RpcError>> {
        let (sender, receiver) = oneshot::channel();
        // The caller may have stopped waiting.
        let on_response = Box::new(move |result| drop(sender.send(result)));
        self.call_then(to, request, timeout, &self.shared.env, on_response);
        await_response(to.clone(), receiver)
    }

    fn call_then(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        timeout: Duration,
        _: &Env,
        on_response: ResponseCallback,
    ) {
        let class = TrafficClass::for_request(&request);
        let is_ping = matches!(request, RaftRequest::Ping);
        let wall_ms = if is_ping { self.shared.env.wall_ms().cast_signed() } else { 0 };
        let waiter = Waiter::Raft(Expected::for_request(&request), on_response);
        self.peer(to).send(class, encode_request(&request, wall_ms), waiter, timeout);
    }

    fn invoke(
        &self,
        to: &Endpoint,
        request: UserMessage,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>> {
        let (sender, receiver) = oneshot::channel();
        let on_response = Box::new(move |result| drop(sender.send(result)));
        self.invoke_then(to, request, timeout, &self.shared.env, on_response);
        await_response(to.clone(), receiver)
    }

    fn invoke_then(
        &self,
        to: &Endpoint,
        request: UserMessage,
        timeout: Duration,
        _: &Env,
        on_response: ResponseCallback<UserMessage>,
    ) {
        let encoded = encode_user_request(request);
        self.peer(to).send(TrafficClass::Requests, encoded, Waiter::User(on_response), timeout);
    }

    fn probe_port_closed(&self, to: &Endpoint) -> BoxFuture<'static, Option<MonoTime>> {
        Box::pin(probe::detect_closed_port(Arc::clone(&self.shared), to.clone()))
    }

    fn addresses(&self, name: &Endpoint) -> BoxFuture<'static, Vec<SocketAddr>> {
        let peer = self.peer(name);
        let (sender, receiver) = oneshot::channel();
        // A lookup needs the event loop, whereas the caller may be on any executor.
        self.shared
            .env
            .spawn_on_loop("lookup", async move { drop(sender.send(peer.addresses().await)) });
        Box::pin(async move { receiver.await.unwrap_or_default() })
    }

    fn stats(&self) -> Vec<PeerStats> {
        self.peers.lock().values().map(|peer| peer.stats()).collect()
    }
}

impl Drop for BoltClient {
    fn drop(&mut self) {
        let peers = self.peers.lock();
        for peer in peers.values() {
            peer.close();
        }
    }
}

fn await_response<T: Send + 'static>(
    to: Endpoint,
    receiver: oneshot::Receiver<Result<T, RpcError>>,
) -> BoxFuture<'static, Result<T, RpcError>> {
    Box::pin(async move {
        let on_dropped = |_| {
            Err(RpcError::ConnectionLost {
                to,
                reason: "the client's event loop has stopped".to_owned(),
            })
        };
        receiver.await.unwrap_or_else(on_dropped)
    })
}

/// Once the client tracks this many peers, it removes the idle ones before it adds another.
const PEER_CLEANUP_THRESHOLD: usize = 256;
