//! The addresses that a TCP port binds.

use std::sync::Arc;

use crate::support::*;
use jraft_rpc::{Net, TcpNet};
use jraft_spi::message::*;
use jraft_spi::rpc::*;
use jraft_spi::{Endpoint, RuntimeOptions};

async fn listen(endpoint: &str) -> Server {
    let net: Arc<dyn Net> = Arc::new(TcpNet);
    Server::start_at(endpoint, net, Arc::default(), RuntimeOptions::default()).await
}

async fn ping(server: &Server, host: &str) -> Result<RaftResponse, RpcError> {
    let to = Endpoint::new(host, server.endpoint.port());
    server.factory.client().call(&to, RaftRequest::Ping, TIMEOUT).await
}

#[test]
#[cfg_attr(target_os = "macos", ignore = "macOS has no address 127.0.0.2")]
fn binds_only_given_address() {
    run(async {
        let first_server = listen("127.0.0.1:0").await;
        assert_eq!(first_server.endpoint.host(), "127.0.0.1");
        assert!(ping(&first_server, "127.0.0.2").await.unwrap_err().is_not_sent());
        let second_server = listen(&format!("127.0.0.2:{}", first_server.endpoint.port())).await;
        assert_eq!(ping(&first_server, "127.0.0.1").await, Ok(RaftResponse::Ping));
        assert_eq!(ping(&second_server, "127.0.0.2").await, Ok(RaftResponse::Ping));
    });
}

#[test]
#[cfg_attr(target_os = "macos", ignore = "macOS has no address 127.0.0.2")]
fn binds_addresses_of_host_name() {
    run(async {
        let server = listen("localhost:0").await;
        assert_eq!(ping(&server, "localhost").await, Ok(RaftResponse::Ping));
        assert_eq!(ping(&server, "127.0.0.1").await, Ok(RaftResponse::Ping));
        assert!(ping(&server, "127.0.0.2").await.unwrap_err().is_not_sent());
    });
}

#[test]
#[cfg_attr(target_os = "macos", ignore = "macOS has no address 127.0.0.2")]
fn wildcard_binds_all_addresses() {
    run(async {
        for endpoint in ["0.0.0.0:0", "[::]:0"] {
            let server = listen(endpoint).await;
            assert_eq!(ping(&server, "127.0.0.1").await, Ok(RaftResponse::Ping), "{endpoint}");
            assert_eq!(ping(&server, "127.0.0.2").await, Ok(RaftResponse::Ping), "{endpoint}");
        }
    });
}

#[test]
fn unavailable_address_fails_with_hint() {
    run(async {
        let factory = listen("127.0.0.1:0").await.factory;
        // 203.0.113.0/24 is reserved for documentation, and names in `.invalid` never resolve.
        for (endpoint, reason) in [
            ("203.0.113.7:0", "not a local address: 203.0.113.7"),
            ("node.invalid:0", "cannot resolve host name"),
        ] {
            let node: Arc<FakeNode> = Arc::default();
            let error = factory
                .listen(&endpoint.parse().unwrap(), node, echo_processors())
                .await
                .err()
                .unwrap();
            let message = error.to_string();
            assert!(
                message.contains(reason) && message.contains("`RaftGroupBuilder::listen`"),
                "{message}"
            );
        }
    });
}

#[test]
fn rejects_out_of_range_ports() {
    run(async {
        let server = listen("127.0.0.1:0").await;
        for endpoint in ["127.0.0.1:65536", "127.0.0.1:-1"] {
            let endpoint: Endpoint = endpoint.parse().unwrap();
            let node: Arc<FakeNode> = Arc::default();
            let error =
                server.factory.listen(&endpoint, node, echo_processors()).await.err().unwrap();
            assert!(error.to_string().contains("invalid port"), "{error}");
            let client = server.factory.client();
            let error = client.call(&endpoint, RaftRequest::Ping, TIMEOUT).await.unwrap_err();
            assert!(error.is_not_sent() && error.to_string().contains("invalid port"), "{error}");
        }
    });
}
