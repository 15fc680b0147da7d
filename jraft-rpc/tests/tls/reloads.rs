//! Reloading certificates while connections are open.

use jraft_test_support::certificates::{certificate_params, write_tls_files};
use rcgen::{ExtendedKeyUsagePurpose, date_time_ymd};

use super::*;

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
        let files = write_tls_files(&fixture.create_dir("server"), &cert_and_key, &both_cas)
            .convert(TlsFiles::new);
        let net = fixture.net(&env(), files.clone());
        let server_net = Arc::clone(&net);
        let mut server = TestServer::open(|_| server_net).await;
        let old_client = fixture.client(
            write_tls_files(
                &fixture.create_dir("old"),
                &fixture.authority.sign(&certificate_params(&["b"])),
                &both_cas,
            )
            .convert(TlsFiles::new),
        );
        let new_client = fixture.client(
            write_tls_files(
                &fixture.create_dir("new"),
                &new_ca.sign(&certificate_params(&["c"])),
                &both_cas,
            )
            .convert(TlsFiles::new),
        );
        for client in [&old_client, &new_client] {
            ping(client, &server.endpoint).await.unwrap();
        }
        // The server switches to the new CA, and stops trusting the old one.
        write_tls_files(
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
        let client = fixture.client(
            write_tls_files(&fixture.create_dir("b"), &cert_and_key, &fixture.authority.pem())
                .convert(TlsFiles::new),
        );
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

/// Issues a certificate for `name` from an intermediate CA that expires at the start of 2050.
fn issue_with_intermediate(fixture: &TlsFixture, name: &str) -> TlsFiles {
    let intermediate = fixture.authority.intermediate(2050);
    let [certificate, key] = intermediate.sign(&certificate_params(&[name]));
    let chain_and_key = [certificate + &intermediate.pem(), key];
    write_tls_files(&fixture.create_dir(name), &chain_and_key, &fixture.authority.pem())
        .convert(TlsFiles::new)
}

#[test]
fn reports_earliest_expiry_in_chain() {
    run_paused(async {
        let fixture = TlsFixture::new();
        let server = fixture.start_server(issue_with_intermediate(&fixture, "server")).await;
        let expiry = date_time_ymd(2050, 1, 1).unix_timestamp().cast_unsigned();
        assert_eq!(server.listener.stats().tls.unwrap().cert_expires, expiry);
    });
}

#[test]
fn reports_lifetime_of_certificate() {
    run_paused(async {
        let fixture = TlsFixture::new();
        let mut params = certificate_params(&["server"]);
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(2050, 1, 1);
        let cert_and_key = fixture.authority.sign(&params);
        let dir = fixture.create_dir("server");
        let files = write_tls_files(&dir, &cert_and_key, &fixture.authority.pem());
        let server = fixture.start_server(files.convert(TlsFiles::new)).await;
        let stats = server.listener.stats().tls.unwrap();
        let lifetime = params.not_after - params.not_before;
        assert_eq!(stats.cert_lifetime_secs, lifetime.whole_seconds().cast_unsigned());
        let ca_start = date_time_ymd(1975, 1, 1).unix_timestamp().cast_unsigned();
        assert_eq!(stats.ca_lifetime_secs, stats.ca_expires - ca_start);
    });
}

#[test]
fn closes_connection_when_intermediate_expires() {
    run_paused(async {
        let fixture = TlsFixture::new();
        let mut wall_clock = None;
        let server = TestServer::open(|env| {
            wall_clock = Some(FakeWallClock::install(env, /* year */ 2030));
            fixture.net(env, fixture.issue_certificate(&["server"]))
        });
        let server = server.await;
        let client = fixture.client(issue_with_intermediate(&fixture, "b"));
        ping(&client, &server.endpoint).await.unwrap();
        wall_clock.unwrap().set_year(2050);
        wait_ms(RELOAD_WAIT_MS).await;
        assert!(ping(&client, &server.endpoint).await.is_err());
    });
}

#[test]
fn keeps_old_certificate_if_renewed_one_cannot_serve() {
    const MEMBER: &str = "spiffe://orders/a";
    let mut client_only = certificate_params(&["server", MEMBER]);
    client_only.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    for (params, reason) in [
        (certificate_params(&["other", MEMBER]), "has no subjectAltName server"),
        (certificate_params(&["server"]), "is not listed in `members`"),
        (client_only, "has the wrong extended key usage"),
    ] {
        run_paused(async {
            let fixture = TlsFixture::new();
            let dir = fixture.create_dir("server");
            let files = fixture
                .authority
                .issue_certificate(&dir, &["server", MEMBER])
                .convert(TlsFiles::new);
            let files = files.members([MEMBER]);
            let mut server_net = None;
            let server = TestServer::open(|env| {
                Arc::clone(server_net.insert(fixture.net(env, files.clone())))
            });
            let (mut server, net) = (server.await, server_net.unwrap());
            assert_eq!(net.register_host("server"), None);

            let ca = fixture.authority.pem();
            write_tls_files(&dir, &fixture.authority.sign(&params), &ca);
            wait_ms(RELOAD_WAIT_MS).await;
            let client = fixture.client(fixture.issue_certificate(&["b"]).members([MEMBER]));
            ping(&client, &server.endpoint).await.unwrap();
            server.expect_log(reason).await;
            assert!(net.change(files).unwrap_err().to_string().contains(reason));

            fixture.authority.issue_certificate(&dir, &["server", MEMBER, "extra"]);
            wait_ms(RELOAD_WAIT_MS).await;
            let stats = server.listener.stats().tls.unwrap();
            assert_eq!((stats.reloads, stats.failed_reloads), (1, 1));
        });
    }
}
