//! Tests that a node does not hold its lock across an RPC. See `docs/concepts/election.md`.

use std::sync::Arc;

use jraft_spi::env::ready;
use jraft_spi::message::{
    RaftRequest, RaftResponse, RequestVoteRequest, RequestVoteResponse, VoteRejection,
};
use jraft_spi::rpc::RpcError;
use jraft_spi::{PeerId, Term};
use tokio::sync::{Barrier, mpsc};

use crate::support::transport::{TestTransport, not_connected};
use crate::support::{Sum, in_virtual_time, runtime_with_rpc};
use crate::{Node, RaftGroupService};

/// Two nodes campaign at the same moment. If each held its lock until it had a response, neither
/// could handle the request of the other, and the group would never elect a leader.
#[test]
fn two_candidates_respond_to_each_other_while_their_own_requests_are_in_flight() {
    in_virtual_time(async {
        let a = Candidate::start("a:1").await;
        let b = Candidate::start("b:1").await;
        let both_in_flight = Arc::new(Barrier::new(2));
        let (sender, mut exchanges) = mpsc::channel(2);
        a.send_votes_to(&b, Arc::clone(&both_in_flight), sender.clone());
        b.send_votes_to(&a, both_in_flight, sender);

        for _ in 0..2 {
            let exchange = exchanges.recv().await.unwrap();
            assert!(exchange.was_sent_without_lock, "{exchange:?}");
            let RaftResponse::RequestVote(response) = exchange.response else {
                panic!("expected a response to RequestVote, got {exchange:?}");
            };
            // Each has voted for itself.
            assert_eq!(response.term, Term(1));
            assert_eq!(response.rejection, Some(VoteRejection::AlreadyVoted));
        }
    });
}

/// A RequestVote of one candidate, and the response of the other.
#[derive(Debug)]
struct Exchange {
    was_sent_without_lock: bool,
    response: RaftResponse,
}

struct Candidate {
    service: RaftGroupService,
    transport: TestTransport,
}

impl Candidate {
    async fn start(me: &str) -> Self {
        let transport = TestTransport::default();
        let runtime = runtime_with_rpc(transport.clone());
        let builder = RaftGroupService::builder("g", me).initial_conf("a:1,b:1,c:1");
        let service = builder.runtime(&runtime).in_memory().start(Sum::default()).await.unwrap();
        Self { service, transport }
    }

    /// Grants all pre-votes of this node, so that it campaigns. Delivers its RequestVote to `other`
    /// once `other` has sent one too. The third member is down.
    fn send_votes_to(&self, other: &Self, barrier: Arc<Barrier>, done: mpsc::Sender<Exchange>) {
        let node: Node = self.service.node().clone();
        let other_id: PeerId = other.service.node().id().clone();
        let other_transport = other.transport.clone();
        self.transport.set_handler(move |to, request| match request {
            RaftRequest::RequestVote(request) if request.pre_vote => ready(Ok(grant(&request))),
            RaftRequest::RequestVote(_) if to == other_id.endpoint() => {
                let was_sent_without_lock = node.inner().try_with_state(|_| ()).is_some();
                let barrier = Arc::clone(&barrier);
                let other_transport = other_transport.clone();
                let done = done.clone();
                Box::pin(async move {
                    barrier.wait().await;
                    let response = other_transport.send_request(request).await;
                    let response = response.map_err(RpcError::Remote)?;
                    let exchange = Exchange { was_sent_without_lock, response: response.clone() };
                    done.send(exchange).await.unwrap();
                    Ok(response)
                })
            }
            _ => ready(Err(not_connected(to))),
        });
    }
}

fn grant(pre_vote: &RequestVoteRequest) -> RaftResponse {
    RaftResponse::RequestVote(RequestVoteResponse {
        // A pre-vote carries the candidate's next term.
        term: Term(pre_vote.term.0 - 1),
        granted: true,
        incarnation: 0,
        rejection: None,
        report: Default::default(),
    })
}
