//! Authorization of requests by certificate.

use super::*;
use jraft_rpc::PlaintextPolicy;
use jraft_spi::RaftError;

/// Returns three lists of requests: those that only members may send, those that only admins may
/// send, and those that anyone may send.
fn requests_by_access() -> [Vec<RaftRequest>; 3] {
    let peer = || "server:1".parse().unwrap();
    let cli = |command| {
        let (group, caller) = ("g".parse().unwrap(), String::new());
        RaftRequest::Cli(CliRequest { group, peer: Some(peer()), command, caller })
    };
    let get_file = GetFileRequest { reader_id: 7, name: "x".to_owned(), offset: 0, count: 1 };
    let read_index = ReadIndexRequest {
        group: "g".parse().unwrap(),
        server: peer(),
        peer: None,
        option: Default::default(),
        history_id: Default::default(),
        term: Default::default(),
        incarnation: 0,
    };
    let get_leader = GetLeaderRequest { group: "g".parse().unwrap(), peer: Some(peer()) };
    let member_requests = vec![
        vote("g", /* term */ 5),
        append(1, 0), // A heartbeat.
        append(1, 1), // One entry.
        RaftRequest::GetFile(get_file),
        RaftRequest::ReadIndex(read_index),
    ];
    let admin_requests = vec![
        cli(CliCommand::AddPeer(peer())),
        cli(CliCommand::RemovePeer(peer())),
        cli(CliCommand::ChangePeers(vec![peer()])),
        cli(CliCommand::AddLearners(vec![peer()])),
        cli(CliCommand::RemoveLearners(vec![peer()])),
        cli(CliCommand::ResetLearners(vec![peer()])),
        cli(CliCommand::TransferLeader(Some(peer()))),
        cli(CliCommand::ResetPeer(vec![peer()])),
        cli(CliCommand::Snapshot),
    ];
    let public_requests = vec![
        RaftRequest::Ping,
        RaftRequest::GetLeader(get_leader),
        cli(CliCommand::GetPeers { only_alive: false }),
    ];
    [member_requests, admin_requests, public_requests]
}

/// Sends each request, and returns whether it was authorized. Other errors are ignored.
async fn authorization_results(
    client: &Arc<dyn RaftClientService>,
    server: &TestServer,
    requests: &[RaftRequest],
) -> Vec<bool> {
    let mut results = Vec::new();
    for request in requests {
        let request_count = server.node.requests.lock().len();
        let result = client.call(&server.endpoint, request.clone(), TIMEOUT).await;
        let is_forbidden =
            matches!(&result, Err(RpcError::Remote(reason)) if reason.error() == RaftError::EACCES);
        let has_arrived =
            server.node.requests.lock().len() > request_count || *request == RaftRequest::Ping;
        assert_ne!(has_arrived, is_forbidden, "{request:?}: {result:?}");
        results.push(has_arrived);
    }
    results
}

#[test]
fn certificate_names_determine_access() {
    run(async {
        let fixture = TlsFixture::new();
        // `files` holds the paths of the certificate files and the TLS settings.
        let files = fixture.issue_certificate(&["server"]);
        let files = files.members(["spiffe://prod/orders/*", "c"]).admins(["root", "boss"]);
        let mut server = fixture.start_server(files).await;
        server.expect_log("members: spiffe://prod/orders/*, c; admins: root, boss").await;
        for (names, is_member, is_admin) in [
            (&["spiffe://prod/orders/a"][..], true, false),
            (&["c"], true, false),
            (&["root"], false, true),
            (&["c", "boss"], true, true),
            (&["client"], false, false),
            (&["spiffe://prod/order", "d.c"], false, false),
            (&[], false, false),
        ] {
            let client = fixture.client(fixture.issue_certificate(names));
            let [member_requests, admin_requests, public_requests] = requests_by_access();
            let counts = [&member_requests, &admin_requests, &public_requests].map(Vec::len);
            let expected =
                [vec![is_member; counts[0]], vec![is_admin; counts[1]], vec![true; counts[2]]];
            assert_eq!(
                authorization_results(&client, &server, &member_requests).await,
                expected[0],
                "{names:?}"
            );
            assert_eq!(
                authorization_results(&client, &server, &admin_requests).await,
                expected[1],
                "{names:?}"
            );
            assert_eq!(
                authorization_results(&client, &server, &public_requests).await,
                expected[2],
                "{names:?}"
            );
        }
        server
            .expect_log(
                "only admins may send this request, but the sender is spiffe://prod/orders/a",
            )
            .await;
        assert!(server.listener.stats().bad_requests.forbidden > 20);
    });
}

#[test]
fn every_certificate_has_full_access_by_default() {
    run(async {
        let fixture = TlsFixture::new();
        let server = fixture.start_server(fixture.issue_certificate(&["server"])).await;
        let client = fixture.client(fixture.issue_certificate(&["b"]));
        for requests in requests_by_access() {
            assert!(
                authorization_results(&client, &server, &requests)
                    .await
                    .iter()
                    .all(|is_authorized| *is_authorized)
            );
        }
    });
}

/// With `bind_names`, a member's certificate must be valid for the host in its peer ID.
#[test]
fn bind_names_prevents_impersonation() {
    run(async {
        let fixture = TlsFixture::new();
        let server =
            fixture.start_server(fixture.issue_certificate(&["server"]).bind_names(true)).await;
        // The requests below claim to come from 127.0.0.1.
        let genuine_client = fixture.client(fixture.issue_certificate(&["a", "127.0.0.1"]));
        let impostor_client = fixture.client(fixture.issue_certificate(&["a", "127.0.0.2"]));
        for request in [vote("g", 5), append(1, 0), append(1, 1)] {
            genuine_client.call(&server.endpoint, request.clone(), TIMEOUT).await.unwrap();
            let error = impostor_client
                .call(&server.endpoint, request, TIMEOUT)
                .await
                .unwrap_err()
                .to_string();
            assert!(error.contains("has no certificate for 127.0.0.1:8081"), "{error}");
        }
        let RaftRequest::RequestVote(mut hostless) = vote("g", 5) else { unreachable!() };
        hostless.server = Endpoint::new("", 8081).into();
        let call =
            impostor_client.call(&server.endpoint, RaftRequest::RequestVote(hostless), TIMEOUT);
        assert!(call.await.unwrap_err().to_string().contains("no host"));
        assert_eq!(ping(&impostor_client, &server.endpoint).await, Ok(RaftResponse::Ping));
    });
}

#[test]
fn names_are_compared_literally() {
    run_paused(async {
        for (listed_name, name, is_admin) in [
            ("admin.corp.test", "*.corp.test", false),
            ("*.corp.test", "admin.corp.test", false),
            ("*.corp.test", "*.corp.test", true),
            ("Admin.Corp.Test.", "admin.corp.test", true),
            ("10.0.0.1", "10.0.0.1", true),
            ("10.0.0.1", "10.0.0.2", false),
        ] {
            let fixture = TlsFixture::new();
            let server = fixture
                .start_server(fixture.issue_certificate(&["server"]).admins([listed_name]))
                .await;
            let [_, admin_requests, _] = requests_by_access();
            let results = authorization_results(
                &fixture.client(fixture.issue_certificate(&[name])),
                &server,
                &admin_requests[..1],
            )
            .await;
            assert_eq!(results, [is_admin], "{name} for {listed_name}");
        }
    });
}

#[test]
fn sends_nothing_to_non_member_server() {
    run_paused(async {
        let fixture = TlsFixture::new();
        let server = fixture.start_server(fixture.issue_certificate(&["server"])).await;
        let client = fixture.client(fixture.issue_certificate(&["a"]).members(["a", "b"]));
        let error = client.call(&server.endpoint, append(1, 1), TIMEOUT).await.unwrap_err();
        assert!(error.is_not_sent(), "{error}");
        assert!(error.to_string().contains("(server) is not listed in `members`"), "{error}");
        assert_eq!(*server.node.requests.lock(), []);
    });
}

#[test]
fn bind_names_checks_host_even_if_server_name_is_set() {
    run_paused(async {
        for (host, is_accepted) in [("server", true), ("other", false)] {
            let fixture = TlsFixture::new();
            let server = fixture.start_server(fixture.issue_certificate(&["orders", host])).await;
            let client = fixture
                .client(fixture.issue_certificate(&["a"]).server_name("orders").bind_names(true));
            assert_eq!(ping(&client, &server.endpoint).await.is_ok(), is_accepted, "{host}");
        }
    });
}

#[test]
fn disabling_connect_plain_closes_plaintext_connections() {
    run_paused(async {
        let fixture = TlsFixture::new();
        let server = fixture
            .start_server(fixture.issue_certificate(&["server"]).plain(PlaintextPolicy::Accept))
            .await;
        let files = fixture.issue_certificate(&["a"]).members(["a"]);
        let net = fixture.net(&env(), files.clone().connect_plain(true));
        let client = client(&env(), Arc::clone(&net) as _);
        ping(&client, &server.endpoint).await.unwrap();
        // Switch to the same TLS settings without `connect_plain`.
        net.change(files).unwrap();
        wait_ms(100).await;
        let error = ping(&client, &server.endpoint).await.unwrap_err();
        assert!(error.contains("is not listed in `members`"), "{error}");
    });
}
