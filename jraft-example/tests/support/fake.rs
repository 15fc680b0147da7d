//! A group without sockets: a real counter, and a network that does what the test says.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jraft_core::env::BoxFuture;
use jraft_core::members::Endpoint;
use jraft_core::rpc::{RpcError, UserMessage};
use jraft_core::{App, RequestId};
use jraft_example::client::{CounterClient, Transport};
use jraft_example::counter::{Add, Counter, NAME, NotAcked, Request, Wish};
use jraft_example::real_time;
use serde_json::{Value, json};

/// What becomes of one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// Applied and answered.
    Applied,
    /// Applied, and the answer is lost.
    AnswerLost,
    /// Neither applied nor answered in time.
    Silence,
    /// Not even sent.
    NotConnected,
    /// Answered with this, and not applied.
    Says(NotAcked),
}

/// The network and the group behind it.
pub(crate) struct Fake {
    inside: Mutex<Inside>,
}

type Decide = Box<dyn FnMut(&str) -> Fate + Send>;

struct Inside {
    counter: Counter,
    /// What was answered to each addition.
    answers: BTreeMap<RequestId, Option<i64>>,
    asked: Vec<(String, Wish)>,
    decide: Decide,
}

impl Inside {
    fn apply(&mut self, wish: &Wish) -> Value {
        let Wish::Add { id, delta } = *wish else { return json!(self.counter.value) };
        let answer = self.answers.entry(id).or_insert_with(|| self.counter.apply(Add { delta }));
        json!(answer)
    }
}

impl Fake {
    /// `decide` is asked for each request, with the node that it goes to.
    pub(crate) fn new(decide: impl FnMut(&str) -> Fate + Send + 'static) -> Arc<Self> {
        let (counter, answers) = (Counter::default(), BTreeMap::new());
        let inside = Inside { counter, answers, asked: Vec::new(), decide: Box::new(decide) };
        Arc::new(Self { inside: Mutex::new(inside) })
    }

    /// Fates in order, then the last one for ever.
    pub(crate) fn script(fates: &[Fate]) -> Arc<Self> {
        let last = fates.last().cloned().unwrap();
        let mut fates = VecDeque::from(fates.to_vec());
        Self::new(move |_| fates.pop_front().unwrap_or_else(|| last.clone()))
    }

    pub(crate) fn client(self: &Arc<Self>, limit: Duration) -> CounterClient {
        let transport: Arc<dyn Transport> = Arc::clone(self) as _;
        CounterClient::new(transport, "counter".parse().unwrap(), &PEERS.parse().unwrap(), limit)
    }

    pub(crate) fn value(&self) -> i64 {
        self.inside.lock().unwrap().counter.value
    }

    /// The nodes that the requests went to, in order.
    pub(crate) fn asked(&self) -> Vec<String> {
        self.inside.lock().unwrap().asked.iter().map(|(to, _)| to.clone()).collect()
    }

    /// What was asked, in order.
    pub(crate) fn wishes(&self) -> Vec<Wish> {
        self.inside.lock().unwrap().asked.iter().map(|(_, wish)| wish.clone()).collect()
    }

    fn handle(
        &self,
        to: &Endpoint,
        request: &UserMessage,
    ) -> Result<Result<Value, NotAcked>, Fate> {
        let Request { wish, .. } = serde_json::from_slice(&request.body).unwrap();
        let mut inside = self.inside.lock().unwrap();
        inside.asked.push((to.to_string(), wish.clone()));
        match (inside.decide)(&to.to_string()) {
            Fate::Applied => Ok(Ok(inside.apply(&wish))),
            Fate::AnswerLost => {
                inside.apply(&wish);
                Err(Fate::AnswerLost)
            }
            Fate::Says(why) => Ok(Err(why)),
            fate => Err(fate),
        }
    }
}

impl Transport for Fake {
    fn invoke(
        &self,
        to: Endpoint,
        request: UserMessage,
        limit: Duration,
    ) -> BoxFuture<'_, Result<UserMessage, RpcError>> {
        Box::pin(async move {
            match self.handle(&to, &request) {
                Ok(answer) => Ok(UserMessage::new(NAME, json!(answer).to_string())),
                Err(Fate::NotConnected) => {
                    Err(RpcError::NotConnected { to, reason: "refused".to_owned() })
                }
                Err(Fate::Silence) => {
                    real_time::sleep(limit).await;
                    Err(RpcError::TimedOut { to, after: limit })
                }
                Err(_) => Err(RpcError::ConnectionLost { to, reason: "reset".to_owned() }),
            }
        })
    }
}

pub(crate) const PEERS: &str = "a:1,b:1,c:1";
