//! Checks that `--set step_down_when_vote_timedout=false` changes the behavior of `counter-server`.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use clap::Parser;
use jraft_core::env::BoxFuture;
use jraft_core::members::Endpoint;
use jraft_core::{NodeOptions, Term};
use jraft_example::counter::Counter;
use jraft_example::server::{self, ServerArgs};
use jraft_spi::message::{RaftRequest, RaftResponse, RequestVoteResponse};
use jraft_spi::rpc::{
    RaftClientService, RaftRpcFactory, RaftServerService, RpcError, RpcListener, UserMessage,
    UserProcessors,
};
use jraft_tests::world::World;

/// A fake network in which the other members grant every pre-vote and reject every vote.
#[derive(Default)]
struct PreVoteOnlyPeers {
    sent: Mutex<Vec<SentRequest>>,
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
        endpoint: &Endpoint,
        _raft: Arc<dyn RaftServerService>,
        _user: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>> {
        let listener: Box<dyn RpcListener> = Box::new(NullListener(endpoint.clone()));
        Box::pin(async { Ok(listener) })
    }
}

struct NullListener(Endpoint);

impl RpcListener for NullListener {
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
        let response = match request {
            RaftRequest::RequestVote(vote) => {
                let sent_request =
                    if vote.pre_vote { SentRequest::PreVote } else { SentRequest::Vote(vote.term) };
                let mut sent = self.sent.lock().unwrap();
                // Both peers receive the same requests, so record only those sent to `b:2`.
                if to.port() == 2 {
                    sent.push(sent_request);
                }
                // A pre-vote carries the candidate's next term, so the peer's current term is one
                // less.
                let response_term = if vote.pre_vote { vote.term.0 - 1 } else { vote.term.0 };
                let (term, granted) = (Term(response_term), vote.pre_vote);
                Ok(RaftResponse::RequestVote(RequestVoteResponse {
                    term,
                    granted,
                    incarnation: 0,
                    rejection: None,
                    report: Default::default(),
                }))
            }
            RaftRequest::Ping => Ok(RaftResponse::Ping),
            _ => Err(RpcError::NotConnected { to: to.clone(), reason: "unsupported".to_owned() }),
        };
        Box::pin(async { response })
    }

    fn invoke(
        &self,
        to: &Endpoint,
        _request: UserMessage,
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>> {
        let error = RpcError::NotConnected { to: to.clone(), reason: "unsupported".to_owned() };
        Box::pin(async { Err(error) })
    }
}

/// Runs a server with the extra arguments `settings` until it has sent three vote requests. Returns
/// the pre-vote and vote requests that it sent.
fn vote_requests_sent(settings: &[&str]) -> Vec<SentRequest> {
    let world = World::with_virtual_time();
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().to_str().unwrap();
    let command_line =
        [&["counter-server", data, "counter", "a:1", "a:1,b:2,c:3"], settings].concat();
    let args = ServerArgs::parse_from(command_line);
    let options = args.settings.apply_to(NodeOptions::default()).unwrap();
    let peer_stub = Arc::new(PreVoteOnlyPeers::default());
    let runtime = world.runtime().rpc_factory(Arc::new(Factory(Arc::clone(&peer_stub))));
    let builder = server::builder(&args, options, &runtime.build().unwrap());
    let service = world.block_on(builder.start_app(Counter::default())).unwrap();
    let count_votes =
        |sent: &[SentRequest]| sent.iter().filter(|sent| **sent != SentRequest::PreVote).count();
    world.until("three vote requests are sent", || {
        count_votes(&peer_stub.sent.lock().unwrap()) >= 3
    });
    world.block_on(service.shutdown()).unwrap();
    peer_stub.sent.lock().unwrap().clone()
}

const SHORT_TIMEOUTS: [&str; 4] =
    ["--set", "election_timeout_ms=100", "--set", "max_election_delay_ms=50"];

#[test]
fn lost_election_returns_to_pre_vote_by_default() {
    let sent = vote_requests_sent(&SHORT_TIMEOUTS);
    let has_consecutive_votes = sent.windows(2).any(|pair| !pair.contains(&SentRequest::PreVote));
    assert!(!has_consecutive_votes, "{sent:?}");
}

#[test]
fn lost_election_skips_pre_vote_if_step_down_is_disabled() {
    let settings = [&SHORT_TIMEOUTS[..], &["--set", "step_down_when_vote_timedout=false"]].concat();
    let sent = vote_requests_sent(&settings);
    let first = sent.iter().position(|sent| *sent != SentRequest::PreVote).unwrap();
    let SentRequest::Vote(term) = sent[first] else { unreachable!() };
    let next = [
        SentRequest::Vote(term),
        SentRequest::Vote(term.next()),
        SentRequest::Vote(term.next().next()),
    ];
    assert_eq!(sent[first..first + 3], next, "{sent:?}");
}
