//! Certificates that must not do, each with a sentence of its own.

use rcgen::{BasicConstraints, ExtendedKeyUsagePurpose, IsCa, date_time_ymd};
use tokio::io::AsyncReadExt;
use tokio_rustls::rustls::{
    ClientConfig, RootCertStore, pki_types::CertificateDer, pki_types::pem::PemObject,
};

use super::*;
use crate::support::certificates::{request, write};

#[test]
fn both_sides_know_each_other_and_the_application_hears_who_asks() {
    run(async {
        let world = World::new();
        let port = world.port(world.files(&["server"])).await;
        let client = world.client(world.files(&["b.example", "spiffe://prod/b"]));
        assert_eq!(ping(&client, &port.at).await, Ok(RaftResponse::Ping));
        let who =
            client.invoke(&port.at, UserMessage::new("test.Echo", "who"), LONG).await.unwrap();
        assert_eq!(who.body, "spiffe://prod/b, b.example");
        let tls = port.listening.stats().tls.unwrap();
        assert_eq!((tls.handshakes, tls.failed_handshakes, tls.plaintext), (2, 0, 0));
        assert_eq!(tls.cert_expires, 67_090_118_400, "the first of January 4096");
    });
}

#[test]
fn a_client_says_why_it_does_not_trust_a_server() {
    run(async {
        let world = World::new();
        let port = world.port(world.files(&["other.example"])).await;
        let error = ping(&world.client(world.files(&["b"])), &port.at).await.unwrap_err();
        assert!(
            error.contains("is not valid for server") && error.contains("other.example"),
            "{error}"
        );
        // One name for all members will do.
        let client = world.client(world.files(&["b"]).server_name("other.example"));
        assert_eq!(ping(&client, &port.at).await, Ok(RaftResponse::Ping));

        let stranger = Authority::new("stranger");
        let files = stranger.equip(&world.path("stranger"), &["b"]);
        let error = ping(&world.client(files), &port.at).await.unwrap_err();
        assert!(error.contains("comes from no authority that is trusted here"), "{error}");
    });
}

#[test]
fn a_server_says_why_it_does_not_trust_a_client_and_the_client_hears_it() {
    run(async {
        let world = World::new();
        let mut port = world.port(world.files(&["server"])).await;

        let stranger = Authority::new("stranger");
        let both = stranger.pem() + &world.authority.pem();
        let files = write(&world.path("stranger"), &stranger.sign(&request(&["b"])), &both);
        for failed in 1..=2 {
            let error = ping(&world.client(files.clone()), &port.at).await.unwrap_err();
            assert!(error.contains("does not trust the authority of our certificate"), "{error}");
            // The client hears of it first.
            while port.listening.stats().tls.unwrap().failed_handshakes < failed {
                wait_ms(1).await;
            }
        }
        port.logs("comes from no authority that is trusted here").await;
        assert_eq!(port.listening.stats().tls.unwrap().failed_handshakes, 2);

        // By its own clock, the certificate of the client is valid.
        for (year, from, to, line) in
            [(2001, 2000, 2002, "has expired"), (3001, 3000, 3002, "is not valid yet")]
        {
            // Another port, since each logs one such line a second.
            let world = World::new();
            let mut port = world.port(world.files(&["server"])).await;
            let mut wanted = request(&["b"]);
            wanted.not_before = date_time_ymd(from, 1, 1);
            wanted.not_after = date_time_ymd(to, 1, 1);
            let pair = world.authority.sign(&wanted);
            let files = write(&world.path("late"), &pair, &world.authority.pem());
            let mut env = env();
            Calendar::hang_up(&mut env, year);
            let error = ping(&client(&env, world.net(&env, files)), &port.at).await.unwrap_err();
            assert!(error.contains("our certificate is not valid now"), "{error}");
            port.logs(line).await;
        }
    });
}

/// The commands of the documents make an authority of the same name again.
#[test]
fn an_authority_that_was_made_anew_is_told_from_the_old_one() {
    run(async {
        let world = World::new();
        let mut port = world.port(world.files(&["server"])).await;
        let anew = Authority::new("first");
        let client = world.client(anew.equip(&world.path("anew"), &["b"]));
        let error = ping(&client, &port.at).await.unwrap_err();
        let why = "comes from another authority of the same name as one that is trusted here";
        assert!(error.contains(why), "{error}");

        let both = anew.pem() + &world.authority.pem();
        let files = write(&world.path("both"), &anew.sign(&request(&["b"])), &both);
        let error = ping(&world.client(files), &port.at).await.unwrap_err();
        let told = "it trusts another authority of the same name as that of our certificate";
        assert!(error.contains(told), "{error}");
        port.logs(why).await;
    });
}

#[test]
fn a_client_without_a_certificate_is_refused() {
    run(async {
        let world = World::new();
        let mut port = world.port(world.files(&["server"])).await;
        let mut roots = RootCertStore::empty();
        let authority = CertificateDer::from_pem_slice(world.authority.pem().as_bytes());
        roots.add(authority.unwrap()).unwrap();
        let provider = Arc::new(rustls_graviola::default_provider());
        let config = ClientConfig::builder_with_provider(provider);
        let config = config.with_safe_default_protocol_versions().unwrap();
        let config = config.with_root_certificates(roots).with_no_client_auth();
        let stream = world.pipes.connect(&port.at).await.unwrap();
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        let mut stream = connector.connect("server".try_into().unwrap(), stream).await.unwrap();
        let error = stream.read(&mut [0]).await.unwrap_err().to_string();
        assert!(error.contains("CertificateRequired"), "{error}");
        port.logs("the other side shows no certificate").await;
    });
}

/// Why a process does not start with these files.
fn complaint(files: TlsFiles) -> String {
    TlsNet::new(&env(), Arc::new(PipeNet::new()), files).err().unwrap().to_string()
}

#[test]
fn files_that_do_not_fit_together_are_named_at_the_start() {
    run(async {
        let world = World::new();
        let path = world.path("node");
        let pem = world.authority.pem();
        let good = world.authority.sign(&request(&["a"]));
        let mut leaf_of_ca = request(&["a"]);
        leaf_of_ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let mut for_servers = request(&["a"]);
        for_servers.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let mut old = request(&["a"]);
        old.not_after = date_time_ymd(2020, 1, 1);
        let other_key = [good[0].clone(), world.authority.sign(&request(&["a"]))[1].clone()];
        let none = String::new();
        for (pair, authorities, expected) in [
            (other_key, &pem, "own.key: this is not the key of "),
            (world.authority.sign(&leaf_of_ca), &pem, "own.pem is that of an authority"),
            (world.authority.sign(&for_servers), &pem, "own.pem is made for another purpose"),
            (world.authority.sign(&old), &pem, "own.pem has expired"),
            (Authority::new("x").sign(&request(&["a"])), &pem, "own.pem comes from no authority"),
            ([none.clone(), good[1].clone()], &pem, "own.pem: it holds no certificate"),
            ([good[0].clone(), none.clone()], &pem, "own.key: it holds no private key"),
            (good.clone(), &none, "ca.pem: it holds no certificate"),
            (good.clone(), &pem[..pem.len() / 2].to_owned(), "ca.pem: "),
            ([good[0].clone(), "x".repeat(2 << 20)], &pem, "own.key: it is longer than"),
        ] {
            let error = complaint(write(&path, &pair, authorities));
            assert!(error.contains(expected), "{expected:?} is not in {error:?}");
        }
        let files = write(&path, &good, &pem);
        let error = complaint(files.clone().members(["orders_0 or so"]));
        assert!(error.contains("neither a DNS name nor a URI"), "{error}");
        assert!(complaint(files.server_name("a b")).contains("no DNS name"));
        let folder = TlsFiles::new(&path, path.join("own.key"), path.join("ca.pem"));
        assert!(complaint(folder).contains("this is no file"));
        let missing =
            TlsFiles::new(path.join("nothing"), path.join("own.key"), path.join("ca.pem"));
        assert!(complaint(missing).contains("nothing: "));
    });
}

#[test]
fn a_member_learns_which_name_others_miss_in_its_certificate() {
    run(async {
        let world = World::new();
        let files = world.files(&["node1", "group"]);
        let net = world.net(&env(), files.clone());
        assert_eq!(net.missing_name("node1"), None);
        assert_eq!(net.missing_name("127.0.0.1").as_deref(), Some("127.0.0.1"));
        net.change(files.server_name("group")).unwrap();
        assert_eq!(net.missing_name("127.0.0.1"), None);
    });
}
