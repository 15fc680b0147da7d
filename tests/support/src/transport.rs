//! A transport that injects faults, records requests, and lets a test act as the peers of a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::{BoxFuture, ready};
use jraft_spi::message::{AppendKind, RaftRequest, RaftResponse};
use jraft_spi::rpc::{
    RaftClientService, RaftRpcFactory, RaftServerService, RpcError, RpcListener, UserMessage,
    UserProcessors,
};
use jraft_spi::{Endpoint, Status};
use parking_lot::Mutex;
use tokio::time::sleep;

/// The outcome of a Raft request.
pub type RpcResult = Result<RaftResponse, RpcError>;
type Handler = dyn Fn(&Endpoint, RaftRequest) -> BoxFuture<'static, RpcResult> + Send + Sync;
type ChooseFault = dyn FnMut(&Sent) -> Fault + Send;

/// An application request, such as a forwarded command or the request of a client.
pub struct Sent {
    /// The address of the receiver.
    pub to: String,
    /// The request.
    pub request: UserMessage,
}

/// What happens to an application request.
#[derive(Clone)]
pub enum Fault {
    /// The request and its response are delivered.
    None,
    /// The connection fails before the request is sent.
    Refuse,
    /// The request is not delivered, and the call times out.
    LoseRequest,
    /// The request is delivered, but the call times out.
    LoseResponse,
    /// The response arrives no sooner than after this delay.
    DelayResponseMs(u64),
    /// The caller sees a lost connection, and the request is delivered after this delay.
    DeliverLateMs(u64),
    /// The server responds with this error, without handling the request.
    Fail(Status),
}

/// Which requests reach a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    /// The member receives all requests.
    Up,
    /// The member receives no entries and no snapshots.
    OnlyHeartbeats,
    /// The member receives no Raft requests.
    Down,
    /// The member can neither send nor receive any request.
    Isolated,
}

/// A transport whose clones share their faults. By default, it reaches no peer and has no sockets.
#[derive(Clone, Default)]
pub struct TestTransport {
    inner: Option<(Arc<dyn RaftRpcFactory>, Arc<dyn RaftClientService>)>,
    sender: Option<String>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    links: BTreeMap<String, Link>,
    choose_fault: Option<Box<ChooseFault>>,
    round_trip: Duration,
    sent: Vec<Sent>,
    handler: Option<Arc<Handler>>,
    /// The server that listened last.
    server: Option<Arc<dyn RaftServerService>>,
}

impl TestTransport {
    /// Creates a transport that passes requests to `inner`.
    pub fn wrap(inner: Arc<dyn RaftRpcFactory>) -> Self {
        Self { inner: Some((Arc::clone(&inner), inner.client())), ..Self::default() }
    }

    /// Returns a clone for the member at `address`, which [`Link::Isolated`] keeps from sending.
    pub fn for_sender(&self, address: &str) -> Self {
        Self { sender: Some(address.to_owned()), ..self.clone() }
    }

    /// Sets which requests reach the member at `address`.
    pub fn set_link(&self, address: &str, link: Link) {
        self.state.lock().links.insert(address.to_owned(), link);
    }

    /// Sets all links to [`Link::Up`].
    pub fn heal(&self) {
        self.state.lock().links.clear();
    }

    /// Delays each request without a fault, and its response, by half of `round_trip`.
    pub fn set_round_trip(&self, round_trip: Duration) {
        self.state.lock().round_trip = round_trip;
    }

    /// Sets the function that chooses the fault of each application request.
    pub fn set_faults(&self, choose: impl FnMut(&Sent) -> Fault + Send + 'static) {
        self.state.lock().choose_fault = Some(Box::new(choose));
    }

    /// Returns the application requests since the last call of this method.
    pub fn take_requests(&self) -> Vec<Sent> {
        std::mem::take(&mut self.state.lock().sent)
    }

    /// Lets `handler` respond to all Raft requests, in place of their receivers.
    pub fn set_handler(
        &self,
        handler: impl Fn(&Endpoint, RaftRequest) -> BoxFuture<'static, RpcResult>
        + Send
        + Sync
        + 'static,
    ) {
        self.state.lock().handler = Some(Arc::new(handler));
    }

    /// Delivers a request to the listening node immediately, and returns a future for the response.
    pub fn send_request(
        &self,
        request: RaftRequest,
    ) -> BoxFuture<'static, Result<RaftResponse, Status>> {
        let server = self.state.lock().server.clone();
        server.expect("the node must be listening").handle_async(request)
    }

    fn link_to(&self, to: &Endpoint) -> Link {
        let link = |address: &String| self.state.lock().links.get(address).copied();
        let own = self.sender.as_ref().and_then(link).filter(|link| *link == Link::Isolated);
        own.or_else(|| link(&to.to_string())).unwrap_or(Link::Up)
    }

    /// Runs `call` as if its receiver were half a round trip away.
    fn call_over_link<T: Send + 'static>(
        &self,
        to: &Endpoint,
        timeout: Duration,
        call: impl FnOnce(&Endpoint) -> BoxFuture<'static, Result<T, RpcError>> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, RpcError>> {
        let delay = self.state.lock().round_trip / 2;
        if delay.is_zero() {
            return call(to);
        }
        // The task keeps the order of the requests, whenever their futures are first polled.
        let (arrival, address) = (sleep(delay), to.clone());
        let task = tokio::spawn(async move {
            arrival.await;
            let response = call(&address).await;
            sleep(delay).await;
            response
        });
        with_timeout(to, timeout, async { task.await.expect("a call must not panic") })
    }

    fn record_and_choose_fault(&self, sent: Sent) -> Fault {
        let mut state = self.state.lock();
        let fault = state.choose_fault.as_mut().map_or(Fault::None, |choose| choose(&sent));
        state.sent.push(sent);
        // A sender without backoff would keep the virtual time from advancing.
        assert!(state.sent.len() < 10_000, "too many requests");
        fault
    }
}

/// Returns the error of a call to an unreachable peer.
pub fn not_connected(to: &Endpoint) -> RpcError {
    RpcError::NotConnected { to: to.clone(), reason: "the peer is unreachable".into() }
}

fn with_timeout<T: 'static>(
    to: &Endpoint,
    timeout: Duration,
    response: impl Future<Output = Result<T, RpcError>> + Send + 'static,
) -> BoxFuture<'static, Result<T, RpcError>> {
    let timed_out = RpcError::TimedOut { to: to.clone(), after: timeout };
    Box::pin(async move { tokio::time::timeout(timeout, response).await.unwrap_or(Err(timed_out)) })
}

impl RaftRpcFactory for TestTransport {
    fn client(&self) -> Arc<dyn RaftClientService> {
        Arc::new(self.clone())
    }

    fn listen(
        &self,
        endpoint: &Endpoint,
        raft: Arc<dyn RaftServerService>,
        user: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>> {
        if let Some((inner, _)) = &self.inner {
            return inner.listen(endpoint, raft, user);
        }
        self.state.lock().server = Some(raft);
        let listener: Box<dyn RpcListener> = Box::new(NullListener(endpoint.clone()));
        ready(Ok(listener))
    }
}

impl RaftClientService for TestTransport {
    fn call(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, RpcResult> {
        let has_data = match &request {
            RaftRequest::AppendEntries(request) => request.kind == AppendKind::Entries,
            request => matches!(request, RaftRequest::InstallSnapshot(_)),
        };
        let link = self.link_to(to);
        let is_delivered = link == Link::Up || link == Link::OnlyHeartbeats && !has_data;
        let handler = self.state.lock().handler.clone();
        match (handler, &self.inner) {
            (Some(handler), _) if is_delivered => with_timeout(to, timeout, handler(to, request)),
            (None, Some((_, inner))) if is_delivered => {
                let inner = Arc::clone(inner);
                self.call_over_link(to, timeout, move |to| inner.call(to, request, timeout))
            }
            _ => ready(Err(not_connected(to))),
        }
    }

    fn invoke(
        &self,
        to: &Endpoint,
        request: UserMessage,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>> {
        let fault =
            self.record_and_choose_fault(Sent { to: to.to_string(), request: request.clone() });
        let inner = self.inner.clone().filter(|_| self.link_to(to) != Link::Isolated);
        let Some((_, inner)) = inner else { return ready(Err(not_connected(to))) };
        let delay = match fault {
            Fault::None => {
                return self
                    .call_over_link(to, timeout, move |to| inner.invoke(to, request, timeout));
            }
            Fault::Refuse => return ready(Err(not_connected(to))),
            Fault::Fail(status) => return ready(Err(RpcError::Remote(status))),
            Fault::LoseRequest => return with_timeout(to, timeout, std::future::pending()),
            Fault::DeliverLateMs(millis) => {
                let (to, address) = (to.clone(), to.clone());
                tokio::spawn(async move {
                    sleep(Duration::from_millis(millis)).await;
                    drop(inner.invoke(&address, request, timeout).await);
                });
                return ready(Err(RpcError::ConnectionLost { to, reason: "injected".into() }));
            }
            Fault::LoseResponse => timeout * 2,
            Fault::DelayResponseMs(millis) => Duration::from_millis(millis),
        };
        let response = inner.invoke(to, request, timeout);
        with_timeout(to, timeout, async move { tokio::join!(response, sleep(delay)).0 })
    }
}

/// A listener without a socket.
struct NullListener(Endpoint);

impl RpcListener for NullListener {
    fn endpoint(&self) -> &Endpoint {
        &self.0
    }

    fn close(&self) -> BoxFuture<'static, ()> {
        ready(())
    }
}
