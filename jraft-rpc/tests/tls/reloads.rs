//! Reloading certificates while connections are open.

use rcgen::date_time_ymd;

use super::*;
use crate::support::certificates::{certificate_params, write_tls_files};

/// Slightly longer than the reload interval of 10 s.
const RELOAD_WAIT_MS: u64 = 11_000;

#[test]
fn reloads_only_consistent_files() {
    run_paused(async {
        let fixture = TlsFixture::new();
        let mut server = fixture.start_server(fixture.issue_certificate(&["server"])).await;
        let client = fixture.client(fixture.issue_certificate(&["b"]));
        ping(&client, &server.endpoint).await.unwrap();
        let path = fixture.create_dir("server");
        let reloads = |server: &TestServer| {
            let tls = server.listener.stats().tls.unwrap();
            (tls.reloads, tls.failed_reloads)
        };

        // Replace the server's certificate (`own.pem`) but not its key (`own.key`), as when an
        // operator has copied only one of the two files so far.
        let [certificate, key] = fixture.authority.sign(&certificate_params(&["server"]));
        std::fs::write(path.join("own.pem"), &certificate).unwrap();
        wait_ms(3 * RELOAD_WAIT_MS).await;
        server.expect_log("own.key: key does not match").await;
        assert_eq!(reloads(&server), (0, 1), "the failure must be counted once");
        ping(&fixture.client(fixture.issue_certificate(&["c"])), &server.endpoint).await.unwrap();

        std::fs::write(path.join("own.key"), &key).unwrap();
        wait_ms(RELOAD_WAIT_MS).await;
        server.expect_log("reloaded TLS certificates").await;
        assert_eq!(reloads(&server), (1, 1));
        ping(&fixture.client(fixture.issue_certificate(&["d"])), &server.endpoint).await.unwrap();
        // The existing connection is unaffected.
        ping(&client, &server.endpoint).await.unwrap();
        assert_eq!(client.stats()[0].lost, 0, "no call may lose its connection");
    });
}

#[test]
fn revokes_connections_of_removed_ca_or_name() {
    run_paused(async {
        let fixture = TlsFixture::new();
        let new_ca = Authority::new("second");
        let both_cas = fixture.authority.pem() + &new_ca.pem();
        let cert_and_key = fixture.authority.sign(&certificate_params(&["server"]));
        let files = write_tls_files(&fixture.create_dir("server"), &cert_and_key, &both_cas);
        let net = fixture.net(&env(), files.clone());
        let server_net = Arc::clone(&net);
        let mut server = TestServer::open(|_| server_net).await;
        let old_client = fixture.client(write_tls_files(
            &fixture.create_dir("old"),
            &fixture.authority.sign(&certificate_params(&["b"])),
            &both_cas,
        ));
        let new_client = fixture.client(write_tls_files(
            &fixture.create_dir("new"),
            &new_ca.sign(&certificate_params(&["c"])),
            &both_cas,
        ));
        for client in [&old_client, &new_client] {
            ping(client, &server.endpoint).await.unwrap();
        }
        // The server switches to the new CA, and stops trusting the old one.
        let _files = write_tls_files(
            &fixture.create_dir("server"),
            &new_ca.sign(&certificate_params(&["server"])),
            &new_ca.pem(),
        );
        wait_ms(RELOAD_WAIT_MS).await;
        ping(&new_client, &server.endpoint).await.unwrap();
        let error = ping(&old_client, &server.endpoint).await.unwrap_err();
        assert!(error.contains("does not trust the CA of our certificate"), "{error}");
        assert_eq!(server.listener.stats().connections.clients, 1);

        // Change the server's TLS settings. The new client's certificate is for `c`, so the client
        // keeps its access while `c` is listed as a member, and loses it when only `d` is.
        net.change(files.clone().members(["c"])).unwrap();
        wait_ms(1).await;
        ping(&new_client, &server.endpoint).await.unwrap();
        net.change(files.members(["d"])).unwrap();
        wait_ms(1).await;
        let error =
            new_client.call(&server.endpoint, vote("g", 5), TIMEOUT).await.unwrap_err().to_string();
        assert!(error.contains("only members may send this request"), "{error}");
        server.expect_log("rejected a connection").await;
    });
}

#[test]
fn closes_connection_when_certificate_expires() {
    run_paused(async {
        let fixture = TlsFixture::new();
        let files = fixture.issue_certificate(&["server"]);
        let mut wall_clock = None;
        let server = TestServer::open(|env| {
            wall_clock = Some(FakeWallClock::install(env, /* year */ 2030));
            fixture.net(env, files)
        });
        let mut server = server.await;
        let mut params = certificate_params(&["b"]);
        params.not_after = date_time_ymd(2050, 1, 1);
        let cert_and_key = fixture.authority.sign(&params);
        let client = fixture.client(write_tls_files(
            &fixture.create_dir("b"),
            &cert_and_key,
            &fixture.authority.pem(),
        ));
        ping(&client, &server.endpoint).await.unwrap();
        wait_ms(RELOAD_WAIT_MS).await;
        ping(&client, &server.endpoint).await.unwrap();
        assert_eq!(server.listener.stats().tls.unwrap().handshakes, 1);
        wall_clock.unwrap().set_year(2050);
        wait_ms(RELOAD_WAIT_MS).await;
        assert!(ping(&client, &server.endpoint).await.is_err());
        server.expect_log("has expired").await;
    });
}
