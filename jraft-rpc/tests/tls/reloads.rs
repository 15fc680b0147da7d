//! Reloading certificates while connections are open.

use rcgen::date_time_ymd;

use super::*;
use crate::support::certificates::{request, write};

/// Slightly longer than the reload interval of 10 s.
const RELOAD_MS: u64 = 11_000;

#[test]
fn reloads_only_consistent_files() {
    run_paused(async {
        let fixture = TlsFixture::new();
        let mut port = fixture.port(fixture.files(&["server"])).await;
        let client = fixture.client(fixture.files(&["b"]));
        ping(&client, &port.at).await.unwrap();
        let path = fixture.path("server");
        let reloads = |port: &Port| {
            let tls = port.listening.stats().tls.unwrap();
            (tls.reloads, tls.failed_reloads)
        };

        // The key no longer matches, as when only one of the two files has been copied.
        let [certificate, key] = fixture.authority.sign(&request(&["server"]));
        std::fs::write(path.join("own.pem"), &certificate).unwrap();
        wait_ms(3 * RELOAD_MS).await;
        port.expect_log("own.key: key does not match").await;
        assert_eq!(reloads(&port), (0, 1), "the failure must be counted once");
        ping(&fixture.client(fixture.files(&["c"])), &port.at).await.unwrap();

        std::fs::write(path.join("own.key"), &key).unwrap();
        wait_ms(RELOAD_MS).await;
        port.expect_log("reloaded TLS certificates").await;
        assert_eq!(reloads(&port), (1, 1));
        ping(&fixture.client(fixture.files(&["d"])), &port.at).await.unwrap();
        // The existing connection is unaffected.
        ping(&client, &port.at).await.unwrap();
        assert_eq!(client.stats()[0].lost, 0);
    });
}

#[test]
fn revokes_connections_of_removed_ca_or_name() {
    run_paused(async {
        let fixture = TlsFixture::new();
        let new = Authority::new("second");
        let both = fixture.authority.pem() + &new.pem();
        let pair = fixture.authority.sign(&request(&["server"]));
        let files = write(&fixture.path("server"), &pair, &both);
        let net = fixture.net(&env(), files.clone());
        let shared = Arc::clone(&net);
        let mut port = Port::open(|_| shared).await;
        let old_client = fixture.client(write(
            &fixture.path("old"),
            &fixture.authority.sign(&request(&["b"])),
            &both,
        ));
        let new_client =
            fixture.client(write(&fixture.path("new"), &new.sign(&request(&["c"])), &both));
        for client in [&old_client, &new_client] {
            ping(client, &port.at).await.unwrap();
        }
        // The server switches to the new CA, and stops trusting the old one.
        let _same = write(&fixture.path("server"), &new.sign(&request(&["server"])), &new.pem());
        wait_ms(RELOAD_MS).await;
        ping(&new_client, &port.at).await.unwrap();
        let error = ping(&old_client, &port.at).await.unwrap_err();
        assert!(error.contains("does not trust the CA of our certificate"), "{error}");
        assert_eq!(port.listening.stats().connections.clients, 1);

        net.change(files.clone().members(["c"])).unwrap();
        wait_ms(1).await;
        ping(&new_client, &port.at).await.unwrap();
        net.change(files.members(["d"])).unwrap();
        wait_ms(1).await;
        let rejected =
            new_client.call(&port.at, vote("g", 5), TIMEOUT).await.unwrap_err().to_string();
        assert!(rejected.contains("only members may send this request"), "{rejected}");
        port.expect_log("rejected a connection").await;
    });
}

#[test]
fn closes_connection_when_certificate_expires() {
    run_paused(async {
        let fixture = TlsFixture::new();
        let files = fixture.files(&["server"]);
        let mut wall_clock = None;
        let port = Port::open(|env| {
            wall_clock = Some(FakeWallClock::install(env, 2030));
            fixture.net(env, files)
        });
        let mut port = port.await;
        let mut wanted = request(&["b"]);
        wanted.not_after = date_time_ymd(2050, 1, 1);
        let pair = fixture.authority.sign(&wanted);
        let client = fixture.client(write(&fixture.path("b"), &pair, &fixture.authority.pem()));
        ping(&client, &port.at).await.unwrap();
        wait_ms(RELOAD_MS).await;
        ping(&client, &port.at).await.unwrap();
        assert_eq!(port.listening.stats().tls.unwrap().handshakes, 1);
        wall_clock.unwrap().set_year(2050);
        wait_ms(RELOAD_MS).await;
        assert!(ping(&client, &port.at).await.is_err());
        port.expect_log("has expired").await;
    });
}
