//! Clients that are slow with their handshake keep nobody out.

use super::*;
use tokio::io::AsyncWriteExt;

/// How a greeting of TLS begins that never ends.
const HELLO: [u8; 9] = [0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc];

#[test]
fn a_greeting_in_single_bytes_ends_after_five_seconds() {
    run_paused(async {
        let world = World::new();
        let mut port = world.port(world.files(&["server"])).await;
        let began = tokio::time::Instant::now();
        let mut stream = world.pipes.connect(&port.at).await.unwrap();
        for byte in HELLO {
            if stream.write_all(&[byte]).await.is_err() {
                break;
            }
            wait_ms(1000).await;
        }
        assert!((5..=6).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
        port.logs("no TLS handshake within 5s").await;
    });
}

#[test]
fn who_leaves_without_a_word_has_only_looked() {
    run(async {
        let world = World::new();
        let port = world.port(world.files(&["server"])).await;
        let client = world.client(world.files(&["b"]));
        assert_eq!(client.probe_port_closed(&port.at).await, None, "somebody listens there");
        drop(world.pipes.connect(&port.at).await.unwrap());
        wait_ms(20).await;
        assert_eq!(port.listening.stats().tls.unwrap().failed_handshakes, 0);
        port.listening.close().await;
        assert!(client.probe_port_closed(&port.at).await.is_some(), "nobody listens there");
    });
}
