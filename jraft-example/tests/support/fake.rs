//! A fake transport for client tests. It applies requests to a local `Counter`, and the test
//! chooses which requests fail.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jraft_core::env::BoxFuture;
use jraft_core::members::Endpoint;
use jraft_core::rpc::{RpcError, UserMessage};
use jraft_core::{App, RequestId};
use jraft_example::client::{CounterClient, Transport};
use jraft_example::counter::{Add, Counter, NAME, NotAcked, Operation, Request};
use jraft_example::real_time;
use serde_json::{Value, json};

/// How the fake handles one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Behavior {
    /// The request is applied and the response is delivered.
    Applied,
    /// The request is applied, but the response is lost.
    ResponseLost,
    /// The request times out without being applied.
    Timeout,
    /// The request is never sent.
    NotConnected,
    /// The request fails with this error without being applied.
    Fails(NotAcked),
}

/// A fake network and group.
pub(crate) struct FakeTransport {
    state: Mutex<State>,
}

type BehaviorFn = Box<dyn FnMut(&str) -> Behavior + Send>;

struct State {
    counter: Counter,
    /// The response to each write, for deduplication.
    responses: BTreeMap<RequestId, Option<i64>>,
    requests: Vec<(String, Operation)>,
    choose_behavior: BehaviorFn,
}

impl State {
    fn apply(&mut self, operation: &Operation) -> Value {
        let Operation::Add { id, delta } = *operation else { return json!(self.counter.value) };
        let response =
            self.responses.entry(id).or_insert_with(|| self.counter.apply(Add { delta }));
        json!(response)
    }
}

impl FakeTransport {
    /// Creates a fake that calls `choose_behavior` with the target address of each request.
    pub(crate) fn new(choose_behavior: impl FnMut(&str) -> Behavior + Send + 'static) -> Arc<Self> {
        let (counter, responses) = (Counter::default(), BTreeMap::new());
        let state = State {
            counter,
            responses,
            requests: Vec::new(),
            choose_behavior: Box::new(choose_behavior),
        };
        Arc::new(Self { state: Mutex::new(state) })
    }

    /// Creates a fake that follows `behaviors` in order, then repeats the last one.
    pub(crate) fn script(behaviors: &[Behavior]) -> Arc<Self> {
        let last = behaviors.last().cloned().unwrap();
        let mut behaviors = VecDeque::from(behaviors.to_vec());
        Self::new(move |_| behaviors.pop_front().unwrap_or_else(|| last.clone()))
    }

    pub(crate) fn client(self: &Arc<Self>, timeout: Duration) -> CounterClient {
        let transport: Arc<dyn Transport> = Arc::clone(self) as _;
        CounterClient::new(transport, "counter".parse().unwrap(), &PEERS.parse().unwrap(), timeout)
    }

    pub(crate) fn value(&self) -> i64 {
        self.state.lock().unwrap().counter.value
    }

    /// Returns the target of each request, in order.
    pub(crate) fn request_targets(&self) -> Vec<String> {
        self.state.lock().unwrap().requests.iter().map(|(to, _)| to.clone()).collect()
    }

    /// Returns the operation of each request, in order.
    pub(crate) fn operations(&self) -> Vec<Operation> {
        self.state.lock().unwrap().requests.iter().map(|(_, operation)| operation.clone()).collect()
    }

    /// Handles one request. The outer error is a network failure, and the inner one is an error
    /// response from the server.
    fn handle(
        &self,
        to: &Endpoint,
        request: &UserMessage,
    ) -> Result<Result<Value, NotAcked>, Behavior> {
        let Request { operation, .. } = serde_json::from_slice(&request.body).unwrap();
        let mut state = self.state.lock().unwrap();
        state.requests.push((to.to_string(), operation.clone()));
        match (state.choose_behavior)(&to.to_string()) {
            Behavior::Applied => Ok(Ok(state.apply(&operation))),
            Behavior::ResponseLost => {
                state.apply(&operation);
                Err(Behavior::ResponseLost)
            }
            Behavior::Fails(reason) => Ok(Err(reason)),
            behavior => Err(behavior),
        }
    }
}

impl Transport for FakeTransport {
    fn invoke(
        &self,
        to: Endpoint,
        request: UserMessage,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<UserMessage, RpcError>> {
        Box::pin(async move {
            match self.handle(&to, &request) {
                Ok(response) => Ok(UserMessage::new(NAME, json!(response).to_string())),
                Err(Behavior::NotConnected) => {
                    Err(RpcError::NotConnected { to, reason: "refused".to_owned() })
                }
                Err(Behavior::Timeout) => {
                    real_time::sleep(timeout).await;
                    Err(RpcError::TimedOut { to, after: timeout })
                }
                Err(_) => Err(RpcError::ConnectionLost { to, reason: "reset".to_owned() }),
            }
        })
    }
}

pub(crate) const PEERS: &str = "a:1,b:1,c:1";
