//! The statistics of servers and clients.

use std::sync::Arc;
use std::time::Duration;

use crate::support::*;
use bytes::Bytes;
use jraft_rpc::bolt::{Frame, RequestFrame};
use jraft_rpc::internal::PipeNet;
use jraft_spi::RuntimeOptions;
use jraft_spi::rpc::*;

fn request_frame(class: &'static [u8], content: Vec<u8>) -> Vec<u8> {
    // Codec 1 is Hessian2, which SOFAJRaft uses for all requests. The ID is arbitrary.
    let [class, header] = [class, b""].map(Bytes::from_static);
    let (id, one_way, codec, timeout_ms, content) = (7, false, 1, 1000, content.into());
    encode(Frame::Request(RequestFrame { id, one_way, codec, timeout_ms, class, header, content }))
}

#[test]
fn counts_bytes_and_bad_requests() {
    run_paused(async {
        let mut options = RuntimeOptions::default();
        options.max_frame_bytes = 1024;
        let server = Server::start(Arc::new(PipeNet::new()), Arc::default(), options).await;
        let client = server.factory.client();
        client
            .call(&server.endpoint, append(/* first_index */ 1, /* count */ 1), TIMEOUT)
            .await
            .unwrap();
        let port_stats = server.listener.stats();
        // The client has one entry per endpoint, and has contacted only this server.
        let peer_stats = client.stats().remove(0);
        assert!(port_stats.received_bytes > 100 && port_stats.sent_bytes > 50, "{port_stats:?}");
        assert_eq!(
            (peer_stats.sent_bytes, peer_stats.received_bytes),
            (port_stats.received_bytes, port_stats.sent_bytes)
        );
        // `members` counts the connections from group members. The accepted AppendEntries request
        // identifies this connection as one of them.
        assert_eq!((port_stats.connections.members, port_stats.connections.unidentified), (1, 0));

        let mut raw_client = server.connect_raw().await;
        raw_client.send(&request_frame(b"test.Unknown", Vec::new())).await;
        raw_client.response().await;
        raw_client.send(&request_frame(b"x", vec![0; 1025])).await;
        assert_eq!(raw_client.frame().await, None);
        let mut http_client = server.connect_raw().await;
        http_client.send(b"GET / HTTP/1.1\r\n\r\n").await;
        assert_eq!(http_client.frame().await, None);
        let bad_requests = server.listener.stats().bad_requests;
        // `unknown` counts unknown request classes, and `frame` counts malformed frames, such as
        // the HTTP request.
        assert_eq!(
            (
                bad_requests.unknown,
                bad_requests.too_large,
                bad_requests.frame,
                bad_requests.stalled
            ),
            (1, 1, 1, 0)
        );
    });
}

#[test]
fn counts_failed_calls_by_reason() {
    run_paused(async {
        let net = Arc::new(PipeNet::new());
        let server =
            Server::start(net, FakeNode::holding_append_responses(), RuntimeOptions::default())
                .await;
        let client = server.factory.client();
        let short_timeout = Duration::from_millis(20);
        client.call(&server.endpoint, append(1, 1), short_timeout).await.unwrap_err();
        let lost_call = client.call(&server.endpoint, append(2, 1), TIMEOUT);
        wait_until("the request arrives", || server.node.held_replies.lock().len() == 2).await;
        server.listener.close().await;
        assert!(matches!(lost_call.await, Err(RpcError::ConnectionLost { .. })));
        client.call(&server.endpoint, append(3, 1), TIMEOUT).await.unwrap_err();
        let peer_stats = client.stats().remove(0);
        assert_eq!(
            (peer_stats.timed_out, peer_stats.lost, peer_stats.not_connected),
            (1, 1, 1),
            "{peer_stats:?}"
        );
    });
}
