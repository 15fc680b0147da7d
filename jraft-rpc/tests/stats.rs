//! The statistics of servers and clients.

use std::sync::Arc;
use std::time::Duration;

use crate::support::*;
use bytes::Bytes;
use jraft_rpc::bolt::{Frame, RequestFrame};
use jraft_rpc::io::PipeNet;
use jraft_spi::RpcOptions;
use jraft_spi::rpc::*;

fn request(class: &'static [u8], content: Vec<u8>) -> Vec<u8> {
    let [class, header] = [class, b""].map(Bytes::from_static);
    let (id, one_way, codec, timeout_ms, content) = (7, false, 1, 1000, content.into());
    encode(Frame::Request(RequestFrame { id, one_way, codec, timeout_ms, class, header, content }))
}

#[test]
fn counts_bytes_and_bad_requests() {
    run_paused(async {
        let mut options = RpcOptions::default();
        options.max_frame_bytes = 1024;
        let server = Server::start(Arc::new(PipeNet::new()), Arc::default(), options).await;
        let client = server.factory.client();
        client.call(&server.at, append(1, 1), TIMEOUT).await.unwrap();
        let port = server.listening.stats();
        let peer = client.stats().remove(0);
        assert!(port.received_bytes > 100 && port.sent_bytes > 50, "{port:?}");
        assert_eq!((peer.sent_bytes, peer.received_bytes), (port.received_bytes, port.sent_bytes));
        assert_eq!((port.connections.members, port.connections.unidentified), (1, 0));

        let mut raw = server.raw().await;
        raw.send(&request(b"test.Unknown", Vec::new())).await;
        raw.response().await;
        raw.send(&request(b"x", vec![0; 1025])).await;
        assert_eq!(raw.frame().await, None);
        let mut other = server.raw().await;
        other.send(b"GET / HTTP/1.1\r\n\r\n").await;
        assert_eq!(other.frame().await, None);
        let bad = server.listening.stats().bad_requests;
        assert_eq!((bad.unknown, bad.too_large, bad.frame, bad.stalled), (1, 1, 1, 0));
    });
}

#[test]
fn counts_failed_calls_by_reason() {
    run_paused(async {
        let net = Arc::new(PipeNet::new());
        let server = Server::start(net, FakeNode::holding(), RpcOptions::default()).await;
        let client = server.factory.client();
        let short = Duration::from_millis(20);
        client.call(&server.at, append(1, 1), short).await.unwrap_err();
        let lost = client.call(&server.at, append(2, 1), TIMEOUT);
        wait_until("the request arrives", || server.node.held.lock().len() == 2).await;
        server.listening.close().await;
        assert!(matches!(lost.await, Err(RpcError::ConnectionLost { .. })));
        client.call(&server.at, append(3, 1), TIMEOUT).await.unwrap_err();
        let peer = client.stats().remove(0);
        assert_eq!((peer.timed_out, peer.lost, peer.not_connected), (1, 1, 1), "{peer:?}");
    });
}
