//! Connections on which only one side uses TLS.

use jraft_rpc::{Accept, Stream};

use super::*;
use jraft_rpc::PlaintextPolicy;

#[test]
fn both_sides_report_tls_mismatch() {
    run(async {
        let fixture = TlsFixture::new();
        let mut port = fixture.start_server(fixture.issue_certificate(&["server"])).await;
        let error = ping(&fixture.plain_client(), &port.endpoint).await.unwrap_err();
        assert!(error.contains("the server requires TLS"), "{error}");
        port.expect_log("this port requires TLS, but received a plaintext Bolt RPC request").await;
        let request = append(/* first_index */ 1, /* count */ 3);
        let call = fixture.plain_client().call(&port.endpoint, request, TIMEOUT).await;
        assert!(
            matches!(call, Err(RpcError::Certificate { maybe_sent: false, .. })),
            "the call must fail as not sent: {call:?}"
        );

        // Start a new server. The first server would suppress a second warning due to rate
        // limiting.
        let fixture = TlsFixture::new();
        let mut port = fixture.start_server(fixture.issue_certificate(&["server"])).await;
        let mut browser = RawClient::new(fixture.pipes.connect(&port.endpoint).await.unwrap());
        browser.send(b"GET / HTTP/1.1\r\n\r\n").await;
        port.expect_log("this port requires TLS, but received an HTTP request").await;

        let fixture = TlsFixture::new();
        let pipes = Arc::new(fixture.pipes.clone());
        let mut port = TestServer::open(|_| pipes).await;
        let error = ping(&fixture.client(fixture.issue_certificate(&["b"])), &port.endpoint)
            .await
            .unwrap_err();
        assert!(
            error.contains("TLS connection to server:1 failed: peer does not use TLS"),
            "{error}"
        );
        port.expect_log("a TLS handshake, but TLS is not enabled on this port").await;
    });
}

/// Resolves every name to a loopback address, as `/etc/hosts` often does for a host's own name.
struct OwnNameIsLoopback;

impl Net for OwnNameIsLoopback {
    fn connect(&self, to: &Endpoint) -> BoxFuture<'static, std::io::Result<Box<dyn Stream>>> {
        jraft_rpc::TcpNet.connect(to)
    }

    fn listen(&self, _: &Endpoint) -> BoxFuture<'static, std::io::Result<Box<dyn Accept>>> {
        jraft_rpc::TcpNet.listen(&Endpoint::new("127.0.0.1", 0))
    }
}

#[test]
fn name_that_resolves_to_loopback_causes_a_warning_with_and_without_tls() {
    run(async {
        let fixture = TlsFixture::new();
        let files = fixture.issue_certificate(&["server"]);
        let with_tls =
            |env: &mut Env| Arc::new(TlsNet::new(env, Arc::new(OwnNameIsLoopback), files).unwrap());
        TestServer::open(with_tls).await.expect_log("listening on loopback only").await;
        let plain = |_: &mut Env| Arc::new(OwnNameIsLoopback);
        TestServer::open(plain).await.expect_log("listening on loopback only").await;
    });
}

#[test]
fn accepts_tls_and_plaintext_during_migration() {
    run(async {
        let fixture = TlsFixture::new();
        let tls_settings = fixture.issue_certificate(&["server"]);
        let net = fixture.net(&env(), tls_settings.clone().plain(PlaintextPolicy::Accept));
        let port_net = Arc::clone(&net);
        let mut port = TestServer::open(|_| port_net).await;
        port.expect_log("PLAINTEXT CONNECTIONS HAVE FULL ACCESS").await;
        let clients = [
            fixture.client(fixture.issue_certificate(&["b"])),
            fixture.client(fixture.issue_certificate(&["b"]).connect_plain(true)),
            fixture.plain_client(),
        ];
        for client in &clients {
            assert_eq!(
                client.call(&port.endpoint, append(1, 3), TIMEOUT).await,
                Ok(append_response(1))
            );
        }
        let tls = port.listener.stats().tls.unwrap();
        assert_eq!((tls.handshakes, tls.plaintext, tls.failed_handshakes), (1, 2, 0));

        // End the migration by restoring the original `tls_settings`, which do not accept
        // plaintext.
        net.change(tls_settings).unwrap();
        wait_until("plaintext connections are closed", || {
            // `members` counts connections from group members. A client counts as a member once
            // its AppendEntries request is accepted. Only the TLS client is still connected.
            port.listener.stats().connections.members == 1
        })
        .await;
        ping(&clients[0], &port.endpoint).await.unwrap();
        ping(&clients[2], &port.endpoint).await.unwrap_err();
    });
}
