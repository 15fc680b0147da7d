//! Round trips between a client and a server, over TCP and over pipes.

use std::sync::Arc;

use crate::support::*;
use jraft_rpc::io::{Net, PipeNet, TcpNet};
use jraft_spi::message::*;
use jraft_spi::rpc::*;
use jraft_spi::{RaftError, RpcOptions, Status, Term};

fn nets() -> [Arc<dyn Net>; 2] {
    [Arc::new(TcpNet), Arc::new(PipeNet::new())]
}

#[test]
fn raft_requests_round_trip() {
    for net in nets() {
        run(async {
            let server = Server::start(net, Arc::default(), RpcOptions::default()).await;
            let client = server.factory.client();
            let call = |request| client.call(&server.at, request, TIMEOUT);
            assert_eq!(call(RaftRequest::Ping).await, Ok(RaftResponse::Ping));
            let granted = RequestVoteResponse {
                term: Term(7),
                granted: true,
                incarnation: 0,
                rejection: None,
                report: Default::default(),
            };
            assert_eq!(call(vote("counter", 7)).await, Ok(RaftResponse::RequestVote(granted)));
            let rejected = Status::new(RaftError::ENOENT, "no such group");
            assert_eq!(call(vote("unknown", 7)).await, Err(RpcError::Remote(rejected)));
            assert_eq!(call(append(5, 0)).await, Ok(appended(5)));
            assert_eq!(call(append(5, 3)).await, Ok(appended(5)));
            let now = RaftRequest::TimeoutNow(TimeoutNowRequest {
                cluster_id: Default::default(),
                cause: Default::default(),
                group: "counter".parse().unwrap(),
                server: "127.0.0.1:8081".parse().unwrap(),
                peer: "127.0.0.1:8082".parse().unwrap(),
                term: Term(3),
            });
            let started = TimeoutNowResponse { term: Term(4), success: true };
            assert_eq!(call(now).await, Ok(RaftResponse::TimeoutNow(started)));
            let leader = GetLeaderRequest {
                group: "counter".parse().unwrap(),
                peer: Some("127.0.0.1:8082::7".parse().unwrap()),
            };
            let result = call(RaftRequest::GetLeader(leader)).await;
            assert_eq!(result, Ok(RaftResponse::GetLeader("127.0.0.1:8082".parse().unwrap())));
            let seen = server.node.seen.lock();
            assert_eq!(seen[3], append(5, 0));
            assert_eq!(seen[4], append(5, 3));
            assert_eq!(seen.len(), 7);
        });
    }
}

#[test]
fn dispatches_user_requests_by_name() {
    for net in nets() {
        run(async {
            let server = Server::start(net, Arc::default(), RpcOptions::default()).await;
            let client = server.factory.client();
            let invoke = |name: &str, body: &'static [u8]| {
                client.invoke(&server.at, UserMessage::new(name, body), TIMEOUT)
            };
            let echoed = UserMessage::new("test.Echoed", &b"hello"[..]);
            assert_eq!(invoke("test.Echo", b"hello").await, Ok(echoed));
            let empty = UserMessage::new("test.Echoed", &b""[..]);
            assert_eq!(invoke("test.Echo", b"").await, Ok(empty));
            let rejected = Status::new(RaftError::EPERM, "rejected");
            assert_eq!(invoke("test.Echo", b"reject").await, Err(RpcError::Remote(rejected)));
            let error = invoke("test.Echo", b"drop").await.unwrap_err();
            assert!(error.to_string().contains("was dropped without a response"), "{error}");
            let error = invoke("test.Echo", b"large").await.unwrap_err();
            assert!(error.to_string().contains("exceeds `max_frame_bytes`"), "{error}");
            let error = invoke("test.Unknown", b"").await.unwrap_err();
            let RpcError::Remote(status) = error else { panic!("{error}") };
            assert!(status.is(RaftError::ENOENT), "expected ENOENT: {status}");
            assert!(status.message().contains("SERVER_EXCEPTION"), "{status}");
        });
    }
}

#[test]
fn append_responses_are_ordered_and_heartbeats_bypass_them() {
    for net in nets() {
        run(async {
            let server = Server::start(net, FakeNode::holding(), RpcOptions::default()).await;
            let client = server.factory.client();
            let order = Arc::new(parking_lot::Mutex::new(Vec::new()));
            let mut waits = Vec::new();
            for first in [1, 2, 3] {
                let (result, order) =
                    (client.call(&server.at, append(first, 1), TIMEOUT), order.clone());
                waits.push(spawn(async move {
                    assert_eq!(result.await, Ok(appended(first)));
                    order.lock().push(first);
                }));
            }
            wait_until("all requests arrive", || server.node.held.lock().len() == 3).await;
            assert_eq!(server.node.seen_indexes(), [1, 2, 3]);
            assert_eq!(client.call(&server.at, append(9, 0), TIMEOUT).await, Ok(appended(9)));
            server.node.release(3);
            server.node.release(2);
            wait_ms(20).await;
            assert!(order.lock().is_empty());
            server.node.release(1);
            wait_until("all responses arrive", || order.lock().len() == 3).await;
            assert_eq!(*order.lock(), [1, 2, 3]);
            drop(waits);
        });
    }
}
