//! Tests groups that use TLS: access control, certificate rotation and migration from plaintext.
//!
//! `jraft-rpc/tests/tls` tests individual connections.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use jraft_core::admin::CliService;
use jraft_core::env::{BoxFuture, Clock, Env, MonoTime};
use jraft_core::members::Endpoint;
use jraft_core::option::PlaintextPolicy;
use jraft_core::status::StatusPort;
use jraft_core::{Configuration, Runtime, TlsFiles, block_on};
use jraft_rpc::internal::TlsNet;
use jraft_rpc::{Net, TcpNet};
use jraft_spi::message::RaftRequest;
use jraft_test_support::certificates::{Authority, certificate_params, write_tls_files};
use jraft_tests::cluster::{self, TestCluster};
use jraft_tests::tls::{
    Certificates, ELECTION_TIMEOUT_MS, HOST, runtime_in, start_group, start_group_in,
};
use jraft_tests::until;
use jraft_tests::wire::request_frame;
use jraft_tests::world::World;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Rotates the certificates, and then the CA in three steps: trust both CAs, sign with the new one,
/// and trust only the new one. Every connection is replaced, and no proposal fails.
#[test]
#[ignore = "takes several seconds"]
fn certificates_and_cas_rotate_under_load() {
    let (world, certificates) = (World::with_virtual_time(), Certificates::default());
    let name = |index: usize| format!("m{index}");
    let (mut cluster, runtimes) =
        start_group_in(&world, "reload", |index| certificates.issue(&name(index)));
    // Commits a command whose payload is the number 1.
    cluster.commit_value(1);
    let leader = cluster.await_leader();
    let term = cluster.node(leader).status().term;
    let mut count = 1;
    let mut propose = || {
        count += 1;
        let proposal = cluster.node(leader).propose::<usize>(vec![0; 8]);
        let reply = world.timeout(Duration::from_secs(1), proposal);
        assert_eq!(reply.expect("a proposal must take less than a second").unwrap(), count);
    };
    let first = &certificates.authority;
    let second = Authority::new("second");
    let both_cas = first.pem() + &second.pem();
    for (signer, trusted) in [
        (first, first.pem()), // New certificates from the same CA.
        (first, both_cas.clone()),
        (&second, both_cas),
        (&second, second.pem()),
    ] {
        for (index, runtime) in runtimes.iter().enumerate() {
            let cert_and_key = signer.sign(&certificate_params(&[HOST, &name(index)]));
            let files = write_tls_files(&certificates.path(&name(index)), &cert_and_key, &trusted)
                .convert(TlsFiles::new);
            // Reload now. Otherwise the runtime reloads the files within 10 s.
            runtime.change_tls(files).unwrap();
            for _ in 0..5 {
                propose();
                world.wait(Duration::from_millis(20));
            }
        }
    }
    // Wait long enough for an election to occur if heartbeats have stopped.
    world.wait(Duration::from_secs(3));
    propose();
    let status = cluster.node(leader).status();
    assert_eq!(
        (cluster.leader(), status.term),
        (Some(leader), term),
        "the leader and term must not change"
    );
    // Wait until all members have stored, committed and applied the same entries.
    cluster.await_equal_indexes_at_least(1);
    cluster.shutdown();
}

#[test]
#[ignore = "takes several seconds"]
fn group_migrates_to_tls_without_downtime() {
    let (world, certificates) = (World::with_virtual_time(), Certificates::default());
    let mut cluster =
        TestCluster::start_in(&world, "migration", &cluster::options(ELECTION_TIMEOUT_MS));
    cluster.commit_value(1);
    // Step 1: members accept both TLS and plaintext, but still connect in plaintext. Step 2: they
    // connect with TLS. Step 3: they reject plaintext.
    let steps: [fn(TlsFiles) -> TlsFiles; 3] = [
        |files| files.plain(PlaintextPolicy::Accept).connect_plain(true),
        |files| files.plain(PlaintextPolicy::Accept),
        |files| files,
    ];
    let mut number = 1;
    for step in steps {
        for index in 0..3 {
            cluster.stop(index);
            cluster.commit_value(number + 1);
            let files = step(certificates.issue(&index.to_string()));
            cluster.start_node_on(
                &runtime_in(&world, files),
                index,
                &cluster::options(ELECTION_TIMEOUT_MS),
            );
            number += 2;
            cluster.commit_value(number);
            // Wait for this member to catch up before stopping the next one.
            let last = cluster.node(cluster.await_leader()).status().last_log.index;
            world
                .until("the member has caught up", || cluster.node(index).status().applied >= last);
        }
    }
    let mut response = Vec::new();
    world.block_on(async {
        let mut plain = world.net().connect(&cluster.address(0).parse().unwrap()).await.unwrap();
        plain.write_all(&request_frame(&RaftRequest::Ping, 1)).await.unwrap();
        plain.read_to_end(&mut response).await.unwrap();
    });
    // 0x15 is the record type of an alert, and 3 is the major version of TLS.
    assert_eq!(response[..2], [0x15, 3], "expected a TLS alert");
    cluster.shutdown();
}

#[test]
fn only_admins_can_transfer_leadership() {
    let (world, certificates) = (World::with_virtual_time(), Certificates::default());
    let (mut cluster, runtimes) = start_group_in(&world, "access", |index| {
        certificates.issue(&format!("m{index}")).members(["m0", "m1", "m2"]).admins(["admin"])
    });
    cluster.commit_value(1);
    let peers = [0, 1, 2].map(|index| cluster.address(index).to_owned()).join(",");
    let peers: Configuration = peers.parse().unwrap();
    let group = cluster.group().parse().unwrap();
    let [admin, outsider] = ["admin", "x"].map(|name| runtime_in(&world, certificates.issue(name)));
    world.block_on(async {
        for (runtime, is_admin, is_member) in
            [(&admin, true, false), (&runtimes[0], false, true), (&outsider, false, false)]
        {
            let cli = CliService::new(runtime);
            cli.get_leader(&group, &peers).await.unwrap();
            let peer = &peers.peers()[0];
            let is_denied = |error: String| error.contains("may send this request");
            let transfer = cli.transfer_leader(&group, &peers, None).await;
            let transfer = transfer.map_err(|error| error.to_string());
            assert_eq!(transfer.is_err_and(is_denied), !is_admin);
            let status = cli.node_report(&group, peer).await;
            assert_eq!(status.is_ok(), is_admin || is_member, "{status:?}");
        }
    });
    cluster.commit_value(2);
    cluster.await_convergence();
    cluster.shutdown();
}

/// A flood of handshakes must not delay heartbeats by a second or more, because the followers would
/// then campaign.
///
/// Handshakes take no virtual time, so this test does not cover their CPU usage. The tests of
/// `HandshakeLimiter` do.
#[test]
#[ignore = "takes several seconds"]
fn handshake_flood_causes_no_election() {
    let (world, certificates) = (World::with_virtual_time(), Certificates::default());
    let (mut cluster, _runtimes) =
        start_group_in(&world, "flood", |index| certificates.issue(&format!("m{index}")));
    cluster.commit_value(1);
    let leader = cluster.await_leader();
    let term = cluster.node(leader).status().term;
    let handshakes = flood(&cluster, &certificates, world.env(), Duration::from_secs(1));
    for number in 2..52 {
        world.wait(Duration::from_millis(100));
        let start = world.now();
        cluster.commit_value(number);
        assert!(world.now().since(start) < Duration::from_secs(1), "{number}");
    }
    assert!(handshakes.load(Ordering::Relaxed) >= 200, "{handshakes:?}");
    assert_eq!((cluster.leader(), cluster.node(leader).status().term), (Some(leader), term));
    cluster.shutdown();
}

/// Runs in real time on default runtimes, where handshakes compete with the nodes for the CPU.
#[test]
#[ignore = "takes several seconds"]
fn group_commits_during_handshake_flood() {
    let certificates = Certificates::default();
    let (mut cluster, _runtimes) =
        start_group("flood", |index| certificates.issue(&format!("m{index}")));
    let attacker = cluster::runtime_without_logging().build().unwrap();
    let handshakes = flood(&cluster, &certificates, &attacker.env(), Duration::ZERO);
    until("the flood reaches 200 handshakes", TIMEOUT, || {
        cluster.commit_value(1);
        handshakes.load(Ordering::Relaxed) >= 200
    });
    cluster.await_convergence();
    cluster.shutdown();
}

/// Floods each member with clients that run in `env`. 300 clients stall in the handshake. Another
/// 20 repeatedly attempt a handshake with a certificate from an untrusted CA, and sleep for `pause`
/// in between. Returns a counter of those attempts.
fn flood(
    cluster: &TestCluster,
    certificates: &Certificates,
    env: &Env,
    pause: Duration,
) -> Arc<AtomicU64> {
    let untrusted = Authority::new("untrusted");
    let both_cas = untrusted.pem() + &certificates.authority.pem();
    let files = write_tls_files(
        &certificates.path("untrusted"),
        &untrusted.sign(&certificate_params(&["x"])),
        &both_cas,
    )
    .convert(TlsFiles::new);
    let net = TlsNet::new(env, cluster.world().net(), files).unwrap();
    let handshakes = Arc::new(AtomicU64::new(0));
    for (index, client) in (0..3).flat_map(|index| (0..320).map(move |client| (index, client))) {
        let endpoint: Endpoint = cluster.address(index).parse().unwrap();
        let (net, task_env, handshakes) = (net.clone(), env.clone(), Arc::clone(&handshakes));
        env.spawn_on_loop("flood", async move {
            loop {
                let Ok(mut stream) = net.connect(&endpoint).await else {
                    // The listen backlog is full, or the member has shut down.
                    task_env.sleep(Duration::from_millis(10)).await;
                    continue;
                };
                if client < 300 {
                    // Send only the first bytes of a ClientHello.
                    drop(stream.write_all(&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc]).await);
                    return std::future::pending().await;
                }
                drop(net.client_handshake(stream, &endpoint).await);
                handshakes.fetch_add(1, Ordering::Relaxed);
                task_env.sleep(pause).await;
            }
        });
    }
    handshakes
}

/// Requests `path` over TLS with the given client certificate, and returns the response.
fn get(files: TlsFiles, port: &StatusPort, path: &'static str) -> String {
    let client = cluster::runtime_without_logging().build().unwrap();
    let net = TlsNet::new(&client.env(), Arc::new(TcpNet), files).unwrap();
    let endpoint = port.address().clone();
    let (sender, response) = std::sync::mpsc::channel();
    client.env().spawn_on_loop("browser", async move {
        let stream = net.connect(&endpoint).await.unwrap();
        let mut response = String::new();
        if let Ok(mut stream) = net.client_handshake(stream, &endpoint).await {
            let request = format!("GET {path} HTTP/1.1\r\nHost: {endpoint}\r\n\r\n");
            drop(stream.write_all(request.as_bytes()).await);
            drop(stream.read_to_string(&mut response).await);
        }
        sender.send(response).unwrap();
    });
    response.recv_timeout(TIMEOUT).unwrap()
}

/// Like [`get`], but without a client certificate, as in a Kubernetes probe.
fn get_without_certificate(authority: &Authority, address: &str, path: &str) -> String {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.pem().as_bytes()).unwrap()).unwrap();
    let provider = Arc::new(rustls_graviola::default_provider());
    let config = ClientConfig::builder_with_provider(provider);
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = Arc::new(config.with_root_certificates(roots).with_no_client_auth());
    let session = ClientConnection::new(config, HOST.try_into().unwrap()).unwrap();
    let socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut stream = StreamOwned::new(session, socket);
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn status_port_requires_member_or_admin_certificate() {
    let (world, certificates) = (World::with_tcp(), Certificates::default());
    let runtime = runtime_in(&world, certificates.issue("m0").members(["m0"]).admins(["admin"]));
    let port = block_on(runtime.serve_status_with_tls("127.0.0.1:0")).unwrap();
    assert!(port.url().starts_with("https://127.0.0.1:"), "{}", port.url());
    for path in ["/", "/metrics", "/status.json", "/livez", "/readyz"] {
        let authorized = ["m0", "admin"].map(|name| get(certificates.issue(name), &port, path));
        let unauthorized = [
            get(certificates.issue("x"), &port, path),
            get_without_certificate(&certificates.authority, &port.address().to_string(), path),
        ];
        let status = match path {
            "/readyz" => 503, // There is no node yet.
            _ => 200,
        };
        for response in authorized {
            assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{path}: {response}");
        }
        for response in unauthorized {
            let (head, body) = response.split_once("\r\n\r\n").unwrap();
            let (status, text) = match path {
                "/livez" => (200, "ok\n"),
                "/readyz" => (503, "not ok: details require a monitor's certificate\n"),
                _ => (403, "a monitor's certificate is required\n"),
            };
            assert!(head.starts_with(&format!("HTTP/1.1 {status} ")), "{path}: {response}");
            assert_eq!(body, text, "{path}");
        }
    }
    let plain_runtime = cluster::runtime_without_logging().build().unwrap();
    assert!(block_on(plain_runtime.serve_status_with_tls("127.0.0.1:0")).is_err());
}

/// A clock whose timers never fire.
struct FrozenClock(Arc<dyn Clock>);

impl Clock for FrozenClock {
    fn now(&self) -> MonoTime {
        MonoTime::ZERO
    }

    fn wall(&self) -> SystemTime {
        self.0.wall()
    }

    fn sleep_until(&self, _: MonoTime) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }
}

/// The frozen clock disables timeouts, so a probe that had to wait for an idle connection to time
/// out would never be served.
#[test]
fn silent_connections_do_not_block_health_probes() {
    let certificates = Certificates::default();
    let host_runtime = cluster::runtime_without_logging().build().unwrap();
    let mut env = host_runtime.env();
    env.clock = Arc::new(FrozenClock(env.clock));
    let runtime = Runtime::builder().env(env).tls(certificates.issue("m0")).build().unwrap();
    let port = block_on(runtime.serve_status_with_tls("127.0.0.1:0")).unwrap();
    let address = port.address().to_string();
    let _silent: Vec<_> = (0..64).map(|_| TcpStream::connect(&address).unwrap()).collect();
    let response = get_without_certificate(&certificates.authority, &address, "/livez");
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    let response = get(certificates.issue("m1"), &port, "/metrics");
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
}
