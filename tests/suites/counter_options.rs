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
struct PreVoteOnlyPeers {
    asked: Mutex<Vec<SentRequest>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SentRequest {
    PreVote,
    Vote(Term),
}

struct Factory(Arc<PreVoteOnlyPeers>);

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

impl RaftClientService for PreVoteOnlyPeers {
    fn call(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<RaftResponse, RpcError>> {
        let answer = match request {
            RaftRequest::RequestVote(vote) => {
                let what =
                    if vote.pre_vote { SentRequest::PreVote } else { SentRequest::Vote(vote.term) };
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
fn vote_requests_sent(set: &[&str]) -> Vec<SentRequest> {
    let world = World::with_virtual_time();
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().to_str().unwrap();
    let line = [&["counter-server", data, "counter", "a:1", "a:1,b:2,c:3"], set].concat();
    let args = ServerArgs::parse_from(line);
    let options = args.settings.apply_to(NodeOptions::default()).unwrap();
    let peer_stub = Arc::new(PreVoteOnlyPeers::default());
    let builder = server::builder(&args, options, &world.runtime().build().unwrap())
        .rpc(Arc::new(Factory(Arc::clone(&peer_stub))));
    let service = world.block_on(builder.start_app(Counter::default())).unwrap();
    let votes = |asked: &[SentRequest]| {
        asked.iter().filter(|asked| **asked != SentRequest::PreVote).count()
    };
    world.until("three votes", || votes(&peer_stub.asked.lock().unwrap()) >= 3);
    world.block_on(service.shutdown());
    peer_stub.asked.lock().unwrap().clone()
}

const QUICK: [&str; 4] = ["--set", "election_timeout_ms=100", "--set", "max_election_delay_ms=50"];

#[test]
fn lost_election_returns_to_pre_vote_by_default() {
    let asked = vote_requests_sent(&QUICK);
    let in_a_row = asked.windows(2).any(|two| !two.contains(&SentRequest::PreVote));
    assert!(!in_a_row, "{asked:?}");
}

#[test]
fn lost_election_skips_pre_vote_if_step_down_is_disabled() {
    let set = [&QUICK[..], &["--set", "step_down_when_vote_timedout=false"]].concat();
    let asked = vote_requests_sent(&set);
    let first = asked.iter().position(|asked| *asked != SentRequest::PreVote).unwrap();
    let SentRequest::Vote(term) = asked[first] else { unreachable!() };
    let next = [
        SentRequest::Vote(term),
        SentRequest::Vote(term.next()),
        SentRequest::Vote(term.next().next()),
    ];
    assert_eq!(asked[first..first + 3], next, "{asked:?}");
}
