//! Tests round trips between a client and a server, over TCP and over in-memory pipes.

use std::sync::Arc;

use crate::support::*;
use jraft_rpc::internal::PipeNet;
use jraft_rpc::{Net, TcpNet};
use jraft_spi::message::*;
use jraft_spi::rpc::*;
use jraft_spi::{RaftError, RuntimeOptions, Status, Term};

/// Returns each network with the options of each protocol.
fn transports() -> Vec<(Arc<dyn Net>, RuntimeOptions)> {
    let mut transports: Vec<(Arc<dyn Net>, _)> = Vec::new();
    for options in [
        RuntimeOptions::default(),
        #[cfg(feature = "grpc")]
        crate::grpc::options(),
    ] {
        transports.push((Arc::new(TcpNet), options.clone()));
        transports.push((Arc::new(PipeNet::new()), options));
    }
    transports
}

// SOFAJRaft: AbstractClientServiceTest.testInvokeWithDoneOK,
// AbstractClientServiceTest.testInvokeWithDOneOnErrorResponse, NodeRequestProcessorTest.testOK,
// NodeRequestProcessorTest.testInvalidPeerId, NodeRequestProcessorTest.testPeerIdNotFound
// SOFAJRaft: PingRequestProcessorTest
#[test]
fn raft_requests_round_trip() {
    for (net, options) in transports() {
        run(async {
            let server = Server::start(net, Arc::default(), options).await;
            let client = server.factory.client();
            let call = |request| client.call(&server.endpoint, request, TIMEOUT);
            assert_eq!(call(RaftRequest::Ping).await, Ok(RaftResponse::Ping));
            let response = RequestVoteResponse {
                term: Term(7),
                granted: true,
                incarnation: 0,
                rejection: None,
                report: Default::default(),
            };
            assert_eq!(
                call(vote("counter", /* term */ 7)).await,
                Ok(RaftResponse::RequestVote(response))
            );
            let rejection = Status::new(RaftError::ENOENT, "no such group");
            assert_eq!(call(vote("unknown", 7)).await, Err(RpcError::Remote(rejection)));
            // The arguments of `append` are the first index and the number of entries.
            assert_eq!(call(append(5, 0)).await, Ok(append_response(5)));
            assert_eq!(call(append(5, 3)).await, Ok(append_response(5)));
            let timeout_now = RaftRequest::TimeoutNow(TimeoutNowRequest {
                history_id: Default::default(),
                cause: Default::default(),
                group: "counter".parse().unwrap(),
                server: "127.0.0.1:8081".parse().unwrap(),
                peer: "127.0.0.1:8082".parse().unwrap(),
                term: Term(3),
            });
            let response = TimeoutNowResponse { term: Term(4), success: true };
            assert_eq!(call(timeout_now).await, Ok(RaftResponse::TimeoutNow(response)));
            let get_leader = GetLeaderRequest {
                group: "counter".parse().unwrap(),
                peer: Some("127.0.0.1:8082::7".parse().unwrap()),
            };
            // The fake node responds with the request's `peer`. `::7` is an election priority,
            // which is ignored when peer IDs are compared.
            let result = call(RaftRequest::GetLeader(get_leader)).await;
            assert_eq!(result, Ok(RaftResponse::GetLeader("127.0.0.1:8082".parse().unwrap())));
            let requests = server.node.requests.lock();
            assert_eq!(requests[3], append(5, 0));
            assert_eq!(requests[4], append(5, 3));
            assert_eq!(requests.len(), 7);
        });
    }
}

#[test]
fn dispatches_user_requests_by_name() {
    for (net, options) in transports() {
        run(async {
            let server = Server::start(net, Arc::default(), options).await;
            let client = server.factory.client();
            let invoke = |name: &str, body: &'static [u8]| {
                client.invoke(&server.endpoint, UserMessage::new(name, body), TIMEOUT)
            };
            let expected = UserMessage::new("test.Echoed", &b"hello"[..]);
            assert_eq!(invoke("test.Echo", b"hello").await, Ok(expected));
            let expected_empty = UserMessage::new("test.Echoed", &b""[..]);
            assert_eq!(invoke("test.Echo", b"").await, Ok(expected_empty));
            // The bodies `reject`, `drop` and `large` make the test's handler return an error, drop
            // the request, and send an oversized response, respectively.
            let rejection = Status::new(RaftError::EPERM, "rejected");
            assert_eq!(invoke("test.Echo", b"reject").await, Err(RpcError::Remote(rejection)));
            let error = invoke("test.Echo", b"drop").await.unwrap_err();
            assert!(error.to_string().contains("was dropped without a response"), "{error}");
            let error = invoke("test.Echo", b"large").await.unwrap_err();
            assert!(error.to_string().contains("exceeds `max_frame_bytes`"), "{error}");
            let error = invoke("test.Unknown", b"").await.unwrap_err();
            let RpcError::Remote(status) = error else { panic!("{error}") };
            assert!(status.is(RaftError::ENOENT), "expected ENOENT: {status}");
            assert!(status.message().contains("has no processor"), "{status}");
        });
    }
}

#[test]
fn append_responses_are_ordered_except_heartbeats() {
    for (net, options) in transports() {
        run(async {
            let server = Server::start(net, FakeNode::holding_append_responses(), options).await;
            let client = server.factory.client();
            let order = Arc::new(parking_lot::Mutex::new(Vec::new()));
            let mut tasks = Vec::new();
            for first_index in [1, 2, 3] {
                let (result, order) =
                    (client.call(&server.endpoint, append(first_index, 1), TIMEOUT), order.clone());
                tasks.push(spawn(async move {
                    assert_eq!(result.await, Ok(append_response(first_index)));
                    order.lock().push(first_index);
                }));
            }
            wait_until("all requests arrive", || server.node.held_replies.lock().len() == 3).await;
            assert_eq!(server.node.first_indexes(), [1, 2, 3]);
            // A heartbeat (a request with no entries) is answered while the other three are held.
            assert_eq!(
                client.call(&server.endpoint, append(9, 0), TIMEOUT).await,
                Ok(append_response(9))
            );
            // `release` lets the server's handler respond to a held request. Responses 2 and 3 must
            // still wait for response 1.
            server.node.release(3);
            server.node.release(2);
            wait_ms(20).await;
            assert!(order.lock().is_empty());
            server.node.release(1);
            wait_until("all responses arrive", || order.lock().len() == 3).await;
            assert_eq!(*order.lock(), [1, 2, 3]);
            drop(tasks);
        });
    }
}

#[test]
fn condition_of_membership_change_reaches_node() {
    run_paused(async {
        let net = Arc::new(PipeNet::new());
        let server = Server::start(net, Arc::default(), RuntimeOptions::default()).await;
        let command = CliCommand::ChangePeersIf {
            peers: vec!["c:1".parse().unwrap()],
            expected: "b:1,a:1,l:1/learner".parse().unwrap(),
        };
        let (group, peer) = ("g".parse().unwrap(), Some("a:1".parse().unwrap()));
        let request = CliRequest { group, peer, command: command.clone(), caller: String::new() };
        let client = server.factory.client();
        drop(client.call(&server.endpoint, RaftRequest::Cli(request), TIMEOUT).await);
        let requests = server.node.requests.lock();
        assert!(matches!(&requests[..], [RaftRequest::Cli(cli)] if cli.command == command));
    });
}
