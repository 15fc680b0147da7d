//! Handshakes that are slow or never start.

use super::*;
use tokio::io::AsyncWriteExt;

/// The start of a `ClientHello` that is never completed.
const PARTIAL_HELLO: [u8; 9] = [0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc];

#[test]
fn slow_handshake_times_out() {
    run_paused(async {
        let fixture = TlsFixture::new();
        let mut port = fixture.start_server(fixture.issue_certificate(&["server"])).await;
        let started = tokio::time::Instant::now();
        let mut stream = fixture.pipes.connect(&port.endpoint).await.unwrap();
        // Send one byte per second. The server's timeout covers the whole handshake, so it closes
        // the connection although bytes keep arriving.
        for byte in PARTIAL_HELLO {
            if stream.write_all(&[byte]).await.is_err() {
                break;
            }
            wait_ms(1000).await;
        }
        assert!((5..=6).contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
        port.expect_log("TLS handshake timed out after 5s").await;
    });
}

#[test]
fn port_probe_is_not_counted_as_failure() {
    run(async {
        let fixture = TlsFixture::new();
        let port = fixture.start_server(fixture.issue_certificate(&["server"])).await;
        let client = fixture.client(fixture.issue_certificate(&["b"]));
        // `probe_port_closed` opens a connection to test whether anything listens on the port. It
        // returns the time of the attempt if the connection is refused, and `None` otherwise.
        assert_eq!(
            client.probe_port_closed(&port.endpoint).await,
            None,
            "the port must be seen as open"
        );
        drop(fixture.pipes.connect(&port.endpoint).await.unwrap());
        wait_ms(20).await;
        assert_eq!(port.listener.stats().tls.unwrap().failed_handshakes, 0);
        port.listener.close().await;
        assert!(
            client.probe_port_closed(&port.endpoint).await.is_some(),
            "the port must be seen as closed"
        );
    });
}
