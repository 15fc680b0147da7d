//! Certificate verification, and the error message for each kind of invalid certificate.

use rcgen::{BasicConstraints, ExtendedKeyUsagePurpose, IsCa, date_time_ymd};
use tokio::io::AsyncReadExt;
use tokio_rustls::rustls::{
    ClientConfig, RootCertStore, pki_types::CertificateDer, pki_types::pem::PemObject,
};

use super::*;
use crate::support::certificates::{request, write};

#[test]
fn mutual_tls_passes_identity_to_processor() {
    run(async {
        let fixture = TlsFixture::new();
        let port = fixture.port(fixture.files(&["server"])).await;
        let client = fixture.client(fixture.files(&["b.example", "spiffe://prod/b"]));
        assert_eq!(ping(&client, &port.at).await, Ok(RaftResponse::Ping));
        let identity =
            client.invoke(&port.at, UserMessage::new("test.Echo", "who"), TIMEOUT).await.unwrap();
        assert_eq!(identity.body, "spiffe://prod/b, b.example");
        let tls = port.listening.stats().tls.unwrap();
        assert_eq!((tls.handshakes, tls.failed_handshakes, tls.plaintext), (2, 0, 0));
        assert_eq!(tls.cert_expires, 67_090_118_400, "4096-01-01");
    });
}

#[test]
fn client_reports_untrusted_server() {
    run(async {
        let fixture = TlsFixture::new();
        let port = fixture.port(fixture.files(&["other.example"])).await;
        let error = ping(&fixture.client(fixture.files(&["b"])), &port.at).await.unwrap_err();
        assert!(
            error.contains("is not valid for server") && error.contains("other.example"),
            "{error}"
        );
        // A shared server name replaces the host name.
        let client = fixture.client(fixture.files(&["b"]).server_name("other.example"));
        assert_eq!(ping(&client, &port.at).await, Ok(RaftResponse::Ping));

        let untrusted = Authority::new("untrusted");
        let files = untrusted.issue_files(&fixture.path("untrusted"), &["b"]);
        let error = ping(&fixture.client(files), &port.at).await.unwrap_err();
        assert!(error.contains("is not signed by a trusted CA"), "{error}");
    });
}

#[test]
fn certificate_failures_have_their_own_error_variant() {
    use jraft_spi::message::RaftRequest;
    use jraft_spi::rpc::RpcError;

    run(async {
        let fixture = TlsFixture::new();
        let port = fixture.port(fixture.files(&["server"])).await;
        let untrusted = Authority::new("untrusted");
        let both = untrusted.pem() + &fixture.authority.pem();
        let rejects_server = untrusted.issue_files(&fixture.path("server_ca"), &["b"]);
        let rejected = write(&fixture.path("client_ca"), &untrusted.sign(&request(&["b"])), &both);
        for files in [rejects_server, rejected] {
            let client = fixture.client(files);
            // The second call fails with the stored error of the first connection attempt.
            for _ in 0..2 {
                let timeout = Duration::from_secs(5);
                let result = client.call(&port.at, RaftRequest::Ping, timeout).await;
                assert!(matches!(result, Err(RpcError::Certificate { .. })), "{result:?}");
            }
        }
    });
}

#[test]
fn both_sides_report_untrusted_client() {
    run(async {
        let fixture = TlsFixture::new();
        let mut port = fixture.port(fixture.files(&["server"])).await;

        let untrusted = Authority::new("untrusted");
        let both = untrusted.pem() + &fixture.authority.pem();
        let files = write(&fixture.path("untrusted"), &untrusted.sign(&request(&["b"])), &both);
        for failed in 1..=2 {
            let error = ping(&fixture.client(files.clone()), &port.at).await.unwrap_err();
            assert!(error.contains("does not trust the CA of our certificate"), "{error}");
            // The client may see the failure before the server counts it.
            while port.listening.stats().tls.unwrap().failed_handshakes < failed {
                wait_ms(1).await;
            }
        }
        port.expect_log("is not signed by a trusted CA").await;
        assert_eq!(port.listening.stats().tls.unwrap().failed_handshakes, 2);

        // By its own clock, the certificate of the client is valid.
        for (year, from, to, line) in
            [(2001, 2000, 2002, "has expired"), (3001, 3000, 3002, "is not valid yet")]
        {
            // Use a new port, because each one rate-limits its warnings.
            let fixture = TlsFixture::new();
            let mut port = fixture.port(fixture.files(&["server"])).await;
            let mut wanted = request(&["b"]);
            wanted.not_before = date_time_ymd(from, 1, 1);
            wanted.not_after = date_time_ymd(to, 1, 1);
            let pair = fixture.authority.sign(&wanted);
            let files = write(&fixture.path("late"), &pair, &fixture.authority.pem());
            let mut env = env();
            FakeWallClock::install(&mut env, year);
            let error = ping(&client(&env, fixture.net(&env, files)), &port.at).await.unwrap_err();
            assert!(error.contains("our certificate is expired or not yet valid"), "{error}");
            port.expect_log(line).await;
        }
    });
}

/// Running the documented commands twice creates a second CA with the same name.
#[test]
fn reports_recreated_ca_with_same_name() {
    run(async {
        let fixture = TlsFixture::new();
        let mut port = fixture.port(fixture.files(&["server"])).await;
        let recreated = Authority::new("first");
        let client = fixture.client(recreated.issue_files(&fixture.path("recreated"), &["b"]));
        let error = ping(&client, &port.at).await.unwrap_err();
        let reason = "is signed by a different CA with the same name as a trusted CA";
        assert!(error.contains(reason), "{error}");

        let both = recreated.pem() + &fixture.authority.pem();
        let files = write(&fixture.path("both"), &recreated.sign(&request(&["b"])), &both);
        let error = ping(&fixture.client(files), &port.at).await.unwrap_err();
        let alert = "it trusts a different CA with the same name as our certificate's CA";
        assert!(error.contains(alert), "{error}");
        port.expect_log(reason).await;
    });
}

#[test]
fn rejects_client_without_certificate() {
    run(async {
        let fixture = TlsFixture::new();
        let mut port = fixture.port(fixture.files(&["server"])).await;
        let mut roots = RootCertStore::empty();
        let authority = CertificateDer::from_pem_slice(fixture.authority.pem().as_bytes());
        roots.add(authority.unwrap()).unwrap();
        let provider = Arc::new(rustls_graviola::default_provider());
        let config = ClientConfig::builder_with_provider(provider);
        let config = config.with_safe_default_protocol_versions().unwrap();
        let config = config.with_root_certificates(roots).with_no_client_auth();
        let stream = fixture.pipes.connect(&port.at).await.unwrap();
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
        let path = fixture.path("node");
        let pem = fixture.authority.pem();
        let good = fixture.authority.sign(&request(&["a"]));
        let mut leaf_of_ca = request(&["a"]);
        leaf_of_ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let mut for_servers = request(&["a"]);
        for_servers.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let mut old = request(&["a"]);
        old.not_after = date_time_ymd(2020, 1, 1);
        let other_key = [good[0].clone(), fixture.authority.sign(&request(&["a"]))[1].clone()];
        let none = String::new();
        for (pair, authorities, expected) in [
            (other_key, &pem, "own.key: key does not match the certificate in "),
            (fixture.authority.sign(&leaf_of_ca), &pem, "own.pem is a CA certificate"),
            (
                fixture.authority.sign(&for_servers),
                &pem,
                "own.pem has the wrong extended key usage",
            ),
            (fixture.authority.sign(&old), &pem, "own.pem has expired"),
            (
                Authority::new("x").sign(&request(&["a"])),
                &pem,
                "own.pem is not signed by a trusted CA",
            ),
            ([none.clone(), good[1].clone()], &pem, "own.pem: no PEM certificate found"),
            (
                [good[0].clone(), none.clone()],
                &pem,
                "own.key: no unencrypted PEM private key found",
            ),
            (good.clone(), &none, "ca.pem: no PEM certificate found"),
            (good.clone(), &pem[..pem.len() / 2].to_owned(), "ca.pem: "),
            ([good[0].clone(), "x".repeat(2 << 20)], &pem, "own.key: file is larger than"),
        ] {
            let error = startup_error(write(&path, &pair, authorities));
            assert!(error.contains(expected), "{expected:?} is not in {error:?}");
        }
        let files = write(&path, &good, &pem);
        let error = startup_error(files.clone().members(["orders_0 or so"]));
        assert!(error.contains("neither a DNS name nor a URI"), "{error}");
        assert!(startup_error(files.server_name("a b")).contains("not a valid DNS name"));
        let folder = TlsFiles::new(&path, path.join("own.key"), path.join("ca.pem"));
        assert!(startup_error(folder).contains("not a regular file"));
        let missing =
            TlsFiles::new(path.join("nothing"), path.join("own.key"), path.join("ca.pem"));
        assert!(startup_error(missing).contains("nothing: "));
    });
}

#[test]
fn reports_name_missing_from_own_certificate() {
    run(async {
        let fixture = TlsFixture::new();
        let files = fixture.files(&["node1", "group"]);
        let net = fixture.net(&env(), files.clone());
        assert_eq!(net.missing_name("node1"), None);
        assert_eq!(net.missing_name("127.0.0.1").as_deref(), Some("127.0.0.1"));
        net.change(files.server_name("group")).unwrap();
        assert_eq!(net.missing_name("127.0.0.1"), None);
    });
}
