//! Certificate verification, and the error message for each kind of invalid certificate.
//!
//! `issue_certificate(names)` creates a certificate with these subject names, and returns the
//! `TlsFiles` (TLS settings) that use it. `sign` returns a `[certificate, key]` pair in PEM format,
//! which `write_tls_files` stores as `own.pem` and `own.key`, with the trusted CAs in `ca.pem`.
//! `start_server` returns a listening server, called `port` in the tests.

use jraft_test_support::certificates::{certificate_params, write_tls_files};
use rcgen::{BasicConstraints, ExtendedKeyUsagePurpose, IsCa, date_time_ymd};
use tokio::io::AsyncReadExt;
use tokio_rustls::rustls::{
    ClientConfig, RootCertStore, pki_types::CertificateDer, pki_types::pem::PemObject,
};

use super::*;

#[test]
fn mutual_tls_passes_identity_to_processor() {
    run(async {
        let fixture = TlsFixture::new();
        let port = fixture.start_server(fixture.issue_certificate(&["server"])).await;
        let client = fixture.client(fixture.issue_certificate(&["b.example", "spiffe://prod/b"]));
        assert_eq!(ping(&client, &port.endpoint).await, Ok(RaftResponse::Ping));
        // The echo processor responds to "who" with the caller's identity.
        let identity = client
            .invoke(&port.endpoint, UserMessage::new("test.Echo", "who"), TIMEOUT)
            .await
            .unwrap();
        assert_eq!(identity.body, "spiffe://prod/b, b.example");
        let tls = port.listener.stats().tls.unwrap();
        // The ping and the application request use separate connections.
        assert_eq!((tls.handshakes, tls.failed_handshakes, tls.plaintext), (2, 0, 0));
        assert_eq!(tls.cert_expires, 67_090_118_400, "the expiry must be 4096-01-01");
    });
}

#[test]
fn client_reports_untrusted_server() {
    run(async {
        let fixture = TlsFixture::new();
        let port = fixture.start_server(fixture.issue_certificate(&["other.example"])).await;
        let error = ping(&fixture.client(fixture.issue_certificate(&["b"])), &port.endpoint)
            .await
            .unwrap_err();
        assert!(
            error.contains("is not valid for server") && error.contains("other.example"),
            "{error}"
        );
        // With `server_name`, the client expects that name in the certificate instead of the host
        // name.
        let client = fixture.client(fixture.issue_certificate(&["b"]).server_name("other.example"));
        assert_eq!(ping(&client, &port.endpoint).await, Ok(RaftResponse::Ping));

        let untrusted_ca = Authority::new("untrusted");
        let files = untrusted_ca
            .issue_certificate(&fixture.create_dir("untrusted"), &["b"])
            .convert(TlsFiles::new);
        let error = ping(&fixture.client(files), &port.endpoint).await.unwrap_err();
        assert!(error.contains("is not signed by a trusted CA"), "{error}");
    });
}

#[test]
fn certificate_failures_use_certificate_error_variant() {
    use jraft_spi::message::RaftRequest;
    use jraft_spi::rpc::RpcError;

    run(async {
        let fixture = TlsFixture::new();
        let port = fixture.start_server(fixture.issue_certificate(&["server"])).await;
        let untrusted_ca = Authority::new("untrusted");
        let both_cas = untrusted_ca.pem() + &fixture.authority.pem();
        let files_rejecting_server = untrusted_ca
            .issue_certificate(&fixture.create_dir("server_ca"), &["b"])
            .convert(TlsFiles::new);
        let files_rejected_by_server = write_tls_files(
            &fixture.create_dir("client_ca"),
            &untrusted_ca.sign(&certificate_params(&["b"])),
            &both_cas,
        )
        .convert(TlsFiles::new);
        for files in [files_rejecting_server, files_rejected_by_server] {
            let client = fixture.client(files);
            // The second call fails with the stored error of the first connection attempt.
            for _ in 0..2 {
                let timeout = Duration::from_secs(5);
                let result = client.call(&port.endpoint, RaftRequest::Ping, timeout).await;
                assert!(matches!(result, Err(RpcError::Certificate { .. })), "{result:?}");
            }
        }
    });
}

#[test]
fn both_sides_report_untrusted_client() {
    run(async {
        let fixture = TlsFixture::new();
        let mut port = fixture.start_server(fixture.issue_certificate(&["server"])).await;

        let untrusted_ca = Authority::new("untrusted");
        let both_cas = untrusted_ca.pem() + &fixture.authority.pem();
        let files = write_tls_files(
            &fixture.create_dir("untrusted"),
            &untrusted_ca.sign(&certificate_params(&["b"])),
            &both_cas,
        )
        .convert(TlsFiles::new);
        for failure_count in 1..=2 {
            let error = ping(&fixture.client(files.clone()), &port.endpoint).await.unwrap_err();
            assert!(error.contains("does not trust the CA of our certificate"), "{error}");
            // The client may see the failure before the server counts it.
            while port.listener.stats().tls.unwrap().failed_handshakes < failure_count {
                wait_ms(1).await;
            }
        }
        port.expect_log("is not signed by a trusted CA").await;
        assert_eq!(port.listener.stats().tls.unwrap().failed_handshakes, 2);

        // The client's certificate is valid by the client's clock, but not by the server's.
        for (client_year, start_year, end_year, expected_log) in
            [(2001, 2000, 2002, "has expired"), (3001, 3000, 3002, "is not valid yet")]
        {
            // Start a new server for each case, because a server rate-limits its warnings.
            let fixture = TlsFixture::new();
            let mut port = fixture.start_server(fixture.issue_certificate(&["server"])).await;
            let mut params = certificate_params(&["b"]);
            params.not_before = date_time_ymd(start_year, 1, 1);
            params.not_after = date_time_ymd(end_year, 1, 1);
            let pair = fixture.authority.sign(&params);
            let files =
                write_tls_files(&fixture.create_dir("client"), &pair, &fixture.authority.pem())
                    .convert(TlsFiles::new);
            let mut env = env();
            FakeWallClock::install(&mut env, client_year);
            let error =
                ping(&client(&env, fixture.net(&env, files)), &port.endpoint).await.unwrap_err();
            assert!(error.contains("our certificate is expired or not yet valid"), "{error}");
            port.expect_log(expected_log).await;
        }
    });
}

/// An operator may run the documented commands for creating certificates twice. The result is two
/// different CAs with the same name.
#[test]
fn reports_recreated_ca_with_same_name() {
    run(async {
        let fixture = TlsFixture::new();
        let mut port = fixture.start_server(fixture.issue_certificate(&["server"])).await;
        // The fixture's CA is also named "first".
        let recreated_ca = Authority::new("first");
        let client = fixture.client(
            recreated_ca
                .issue_certificate(&fixture.create_dir("recreated"), &["b"])
                .convert(TlsFiles::new),
        );
        let error = ping(&client, &port.endpoint).await.unwrap_err();
        let reason = "is signed by a different CA with the same name as a trusted CA";
        assert!(error.contains(reason), "{error}");

        let both_cas = recreated_ca.pem() + &fixture.authority.pem();
        let files = write_tls_files(
            &fixture.create_dir("both"),
            &recreated_ca.sign(&certificate_params(&["b"])),
            &both_cas,
        )
        .convert(TlsFiles::new);
        let error = ping(&fixture.client(files), &port.endpoint).await.unwrap_err();
        let alert = "it trusts a different CA with the same name as our certificate's CA";
        assert!(error.contains(alert), "{error}");
        port.expect_log(reason).await;
    });
}

#[test]
fn rejects_client_without_certificate() {
    run(async {
        let fixture = TlsFixture::new();
        let mut port = fixture.start_server(fixture.issue_certificate(&["server"])).await;
        let mut roots = RootCertStore::empty();
        let authority = CertificateDer::from_pem_slice(fixture.authority.pem().as_bytes());
        roots.add(authority.unwrap()).unwrap();
        let provider = Arc::new(rustls_graviola::default_provider());
        let config = ClientConfig::builder_with_provider(provider);
        let config = config.with_safe_default_protocol_versions().unwrap();
        let config = config.with_root_certificates(roots).with_no_client_auth();
        let stream = fixture.pipes.connect(&port.endpoint).await.unwrap();
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        let mut stream = connector.connect("server".try_into().unwrap(), stream).await.unwrap();
        let error = stream.read(&mut [0]).await.unwrap_err().to_string();
        assert!(error.contains("CertificateRequired"), "{error}");
        port.expect_log("peer presented no certificate").await;
    });
}

/// Returns the error from loading these files.
fn startup_error(files: TlsFiles) -> String {
    TlsNet::new(&env(), Arc::new(PipeNet::new()), files).err().unwrap().to_string()
}

#[test]
fn startup_errors_name_the_invalid_file() {
    run(async {
        let fixture = TlsFixture::new();
        let path = fixture.create_dir("node");
        let ca_pem = fixture.authority.pem();
        let valid_pair = fixture.authority.sign(&certificate_params(&["a"]));
        let mut ca_params = certificate_params(&["a"]);
        ca_params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let mut server_only_params = certificate_params(&["a"]);
        server_only_params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let mut expired_params = certificate_params(&["a"]);
        expired_params.not_after = date_time_ymd(2020, 1, 1);
        let mismatched_pair =
            [valid_pair[0].clone(), fixture.authority.sign(&certificate_params(&["a"]))[1].clone()];
        let empty_file = String::new();
        for (pair, ca_certs, expected) in [
            (mismatched_pair, &ca_pem, "own.key: key does not match the certificate in "),
            (fixture.authority.sign(&ca_params), &ca_pem, "own.pem is a CA certificate"),
            (
                fixture.authority.sign(&server_only_params),
                &ca_pem,
                "own.pem has the wrong extended key usage",
            ),
            (fixture.authority.sign(&expired_params), &ca_pem, "own.pem has expired"),
            (
                Authority::new("x").sign(&certificate_params(&["a"])),
                &ca_pem,
                "own.pem is not signed by a trusted CA",
            ),
            (
                [empty_file.clone(), valid_pair[1].clone()],
                &ca_pem,
                "own.pem: no PEM certificate found",
            ),
            (
                [valid_pair[0].clone(), empty_file.clone()],
                &ca_pem,
                "own.key: no PEM private key found",
            ),
            (valid_pair.clone(), &empty_file, "ca.pem: no PEM certificate found"),
            (valid_pair.clone(), &ca_pem[..ca_pem.len() / 2].to_owned(), "ca.pem: "),
            ([valid_pair[0].clone(), "x".repeat(2 << 20)], &ca_pem, "own.key: file is larger than"),
        ] {
            let error =
                startup_error(write_tls_files(&path, &pair, ca_certs).convert(TlsFiles::new));
            assert!(error.contains(expected), "{expected:?} is not in {error:?}");
        }
        let files = write_tls_files(&path, &valid_pair, &ca_pem).convert(TlsFiles::new);
        // A DNS name cannot contain spaces.
        let error = startup_error(files.clone().members(["orders_0 or so"]));
        assert!(error.contains("neither a DNS name nor a URI"), "{error}");
        assert!(startup_error(files.server_name("a b")).contains("not a valid DNS name"));
        let dir_as_certificate = TlsFiles::new(&path, path.join("own.key"), path.join("ca.pem"));
        assert!(startup_error(dir_as_certificate).contains("not a regular file"));
        let missing_certificate =
            TlsFiles::new(path.join("nothing"), path.join("own.key"), path.join("ca.pem"));
        assert!(startup_error(missing_certificate).contains("nothing: "));
    });
}

#[test]
fn reports_name_missing_from_own_certificate() {
    run(async {
        let fixture = TlsFixture::new();
        let files = fixture.issue_certificate(&["node1", "group"]);
        let net = fixture.net(&env(), files.clone());
        // `register_host(host)` returns `None` if our certificate has the name that clients expect
        // when they connect to `host`. Otherwise it returns the expected name.
        assert_eq!(net.register_host("node1"), None);
        assert_eq!(net.register_host("127.0.0.1").as_deref(), Some("127.0.0.1"));
        net.change(files.server_name("group")).unwrap();
        assert_eq!(net.register_host("127.0.0.1"), None);
    });
}
