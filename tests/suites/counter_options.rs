//! Checks that `--set step_down_when_vote_timedout=false` changes the behavior of `counter-server`.

use std::sync::{Arc, Mutex};

use clap::Parser;
use jraft_core::env::ready;
use jraft_core::internal::RuntimeBuilderExt;
use jraft_core::{NodeOptions, Term};
use jraft_example::counter::Counter;
use jraft_example::server::{self, ServerArgs};
use jraft_spi::message::{RaftRequest, RaftResponse, RequestVoteResponse};
use jraft_test_support::transport::{TestTransport, not_connected};
use jraft_tests::world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SentRequest {
    PreVote,
    Vote(Term),
}

/// Returns a transport on which the other members grant every pre-vote and reject every vote.
fn pre_vote_only_peers(sent: Arc<Mutex<Vec<SentRequest>>>) -> TestTransport {
    let transport = TestTransport::default();
    transport.set_handler(move |to, request| {
        let vote = match request {
            RaftRequest::RequestVote(vote) => vote,
            RaftRequest::Ping => return ready(Ok(RaftResponse::Ping)),
            _ => return ready(Err(not_connected(to))),
        };
        // Both peers receive the same requests, so record only those sent to `b:2`.
        if to.port() == 2 {
            let request =
                if vote.pre_vote { SentRequest::PreVote } else { SentRequest::Vote(vote.term) };
            sent.lock().unwrap().push(request);
        }
        ready(Ok(RaftResponse::RequestVote(RequestVoteResponse {
            // A pre-vote carries the candidate's next term, so the peer's current term is one less.
            term: Term(vote.term.0 - u64::from(vote.pre_vote)),
            granted: vote.pre_vote,
            incarnation: 0,
            rejection: None,
            report: Default::default(),
        })))
    });
    transport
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
    let sent = Arc::default();
    let runtime = world.runtime().rpc_factory(Arc::new(pre_vote_only_peers(Arc::clone(&sent))));
    let builder = server::builder(&args, options, &runtime.build().unwrap());
    let service = world.block_on(builder.start_app(Counter::default())).unwrap();
    let count_votes =
        |sent: &[SentRequest]| sent.iter().filter(|sent| **sent != SentRequest::PreVote).count();
    world.until("three vote requests are sent", || count_votes(&sent.lock().unwrap()) >= 3);
    world.block_on(service.shutdown()).unwrap();
    sent.lock().unwrap().clone()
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
