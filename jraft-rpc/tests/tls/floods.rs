//! Unauthenticated connections cannot starve members or clients.

use super::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The start of a `ClientHello` that is never completed.
const PARTIAL_HELLO: [u8; 9] = [0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc];

#[test]
fn silent_connection_flood_does_not_affect_clients() {
    check_flood(&[]);
}

#[test]
fn stalled_handshake_flood_does_not_affect_clients() {
    check_flood(&PARTIAL_HELLO);
}

/// Floods a port with connections that send only `first_bytes`. Checks that new clients are not
/// delayed and that an idle client is not evicted.
fn check_flood(first_bytes: &'static [u8]) {
    run_paused(async {
        let fixture = TlsFixture::new();
        // `issue_certificate` issues a certificate for the given names, and returns its TLS
        // configuration.
        let port = fixture.start_server(fixture.issue_certificate(&["server"])).await;
        let idle_client = fixture.client(fixture.issue_certificate(&["idle"]));
        ping(&idle_client, &port.endpoint).await.unwrap();
        for _ in 0..2000 {
            spawn(keep_open(fixture.pipes.clone(), port.endpoint.clone(), first_bytes));
        }
        let files = fixture.issue_certificate(&["new"]);
        for _ in 0..5 {
            wait_ms(430).await;
            // The server has 1024 slots for unidentified connections, which are those that have not
            // completed a handshake. The flood fills them all. One slot may be free, because the
            // client of the previous iteration took it and then released it.
            let unidentified_count = port.listener.stats().connections.unidentified;
            assert!((1023..=1024).contains(&unidentified_count), "{unidentified_count}");
            let started = tokio::time::Instant::now();
            ping(&fixture.client(files.clone()), &port.endpoint).await.unwrap();
            assert!(started.elapsed() < Duration::from_millis(10), "{:?}", started.elapsed());
        }
        ping(&idle_client, &port.endpoint).await.unwrap();
        assert_eq!(
            port.listener.stats().tls.unwrap().handshakes,
            6,
            "each of the six clients must perform exactly one handshake"
        );
    });
}

/// Holds one connection open, and reopens it 1 s after the server closes it.
async fn keep_open(net: PipeNet, to: Endpoint, first_bytes: &[u8]) {
    loop {
        // Retry, because unlike a TCP connection, an in-memory connection fails at once if the
        // listener's backlog is full.
        let Ok(mut stream) = net.connect(&to).await else {
            wait_ms(1).await;
            continue;
        };
        drop(stream.write_all(first_bytes).await);
        drop(stream.read(&mut [0]).await);
        wait_ms(1000).await;
    }
}

/// A peer whose certificate name is in the server's list of members is admitted even if active
/// clients occupy all `max_connections` slots.
#[test]
fn listed_member_connects_despite_busy_clients() {
    run_paused(async {
        let fixture = TlsFixture::new();
        let net = fixture.net(&env(), fixture.issue_certificate(&["server"]).members(["member"]));
        let mut options = RuntimeOptions::default();
        options.max_connections = 1;
        let server = Server::start_at("server:1", net, Arc::default(), options).await;
        let (busy_client, to) =
            (fixture.client(fixture.issue_certificate(&["busy"])), server.endpoint.clone());
        ping(&busy_client, &to).await.unwrap();
        spawn(async move {
            while ping(&busy_client, &to).await.is_ok() {
                wait_ms(100).await;
            }
        });
        ping(&fixture.client(fixture.issue_certificate(&["other"])), &server.endpoint)
            .await
            .unwrap_err();
        ping(&fixture.client(fixture.issue_certificate(&["member"])), &server.endpoint)
            .await
            .unwrap();
    });
}
