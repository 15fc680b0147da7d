//! Checks that `--set step_down_when_vote_timedout=false` changes the behavior of `counter-server`.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use clap::Parser;
use jraft_core::NodeOptions;
use jraft_core::env::BoxFuture;
use jraft_core::members::Endpoint;
use jraft_core::rpc::message::{RaftRequest, RaftResponse, RequestVoteResponse};
use jraft_core::rpc::{
    RaftClientService, RaftRpcFactory, RaftServerService, RpcError, RpcListener, UserMessage,
    UserProcessors,
};
use jraft_core::storage::Term;
use jraft_example::counter::Counter;
use jraft_example::server::{self, ServerArgs};
use jraft_tests::world::World;

/// A network whose other members grant every pre-vote and reject every vote.
#[derive(Default)]
struct Tease {
    asked: Mutex<Vec<Asked>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asked {
    Whether,
    ToVote(Term),
}

struct Factory(Arc<Tease>);

impl RaftRpcFactory for Factory {
    fn client(&self) -> Arc<dyn RaftClientService> {
        Arc::clone(&self.0) as _
    }

    fn listen(
        &self,
        at: &Endpoint,
        _raft: Arc<dyn RaftServerService>,
        _user: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>> {
        let port: Box<dyn RpcListener> = Box::new(Port(at.clone()));
        Box::pin(async { Ok(port) })
    }
}

struct Port(Endpoint);

impl RpcListener for Port {
    fn endpoint(&self) -> &Endpoint {
        &self.0
    }

    fn close(&self) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}

impl RaftClientService for Tease {
    fn call(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<RaftResponse, RpcError>> {
        let answer = match request {
            RaftRequest::RequestVote(vote) => {
                let what = if vote.pre_vote { Asked::Whether } else { Asked::ToVote(vote.term) };
                let mut asked = self.asked.lock().unwrap();
                // Both peers receive the same requests, so recording one of them is enough.
                if to.port() == 2 {
                    asked.push(what);
                }
                let own = if vote.pre_vote { vote.term.0 - 1 } else { vote.term.0 };
                let (term, granted) = (Term(own), vote.pre_vote);
                Ok(RaftResponse::RequestVote(RequestVoteResponse {
                    term,
                    granted,
                    incarnation: 0,
                    rejection: None,
                    report: Default::default(),
                }))
            }
            RaftRequest::Ping => Ok(RaftResponse::Ping),
            _ => Err(RpcError::NotConnected { to: to.clone(), reason: "never".to_owned() }),
        };
        Box::pin(async { answer })
    }

    fn invoke(
        &self,
        to: &Endpoint,
        _request: UserMessage,
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>> {
        let error = RpcError::NotConnected { to: to.clone(), reason: "never".to_owned() };
        Box::pin(async { Err(error) })
    }
}

/// Returns the requests that a server sends, up to its third vote request.
fn asked_by_a_server(set: &[&str]) -> Vec<Asked> {
    let world = World::with_virtual_time();
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().to_str().unwrap();
    let line = [&["counter-server", data, "counter", "a:1", "a:1,b:2,c:3"], set].concat();
    let args = ServerArgs::parse_from(line);
    let options = args.settings.apply_to(NodeOptions::default()).unwrap();
    let tease = Arc::new(Tease::default());
    let builder = server::builder(&args, options, &world.runtime().build().unwrap())
        .rpc(Arc::new(Factory(Arc::clone(&tease))));
    let service = world.block_on(builder.start_app(Counter::default())).unwrap();
    let votes = |asked: &[Asked]| asked.iter().filter(|asked| **asked != Asked::Whether).count();
    world.until("three votes", || votes(&tease.asked.lock().unwrap()) >= 3);
    world.block_on(service.shutdown());
    tease.asked.lock().unwrap().clone()
}

const QUICK: [&str; 4] = ["--set", "election_timeout_ms=100", "--set", "max_election_delay_ms=50"];

#[test]
fn by_default_a_lost_vote_leads_back_to_asking_whether() {
    let asked = asked_by_a_server(&QUICK);
    let in_a_row = asked.windows(2).any(|two| !two.contains(&Asked::Whether));
    assert!(!in_a_row, "{asked:?}");
}

#[test]
fn told_not_to_step_down_it_votes_again_at_once_in_the_next_term() {
    let set = [&QUICK[..], &["--set", "step_down_when_vote_timedout=false"]].concat();
    let asked = asked_by_a_server(&set);
    let first = asked.iter().position(|asked| *asked != Asked::Whether).unwrap();
    let Asked::ToVote(term) = asked[first] else { unreachable!() };
    let next = [Asked::ToVote(term), Asked::ToVote(term.next()), Asked::ToVote(term.next().next())];
    assert_eq!(asked[first..first + 3], next, "{asked:?}");
}
