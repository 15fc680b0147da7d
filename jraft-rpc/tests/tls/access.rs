//! Authorization of requests by certificate.

use super::*;
use jraft_rpc::io::tls::PlainRule;
use jraft_spi::RaftError;

/// Returns the requests that are for members, for admins and for anyone.
fn requests() -> [Vec<RaftRequest>; 3] {
    let peer = || "server:1".parse().unwrap();
    let cli = |command| {
        let (group, by) = ("g".parse().unwrap(), String::new());
        RaftRequest::Cli(CliRequest { group, peer: Some(peer()), command, caller: by })
    };
    let file = GetFileRequest { reader_id: 7, name: "x".to_owned(), offset: 0, count: 1 };
    let read = ReadIndexRequest {
        group: "g".parse().unwrap(),
        server: peer(),
        peer: None,
        option: Default::default(),
    };
    let leader = GetLeaderRequest { group: "g".parse().unwrap(), peer: Some(peer()) };
    let member_requests = vec![
        vote("g", 5),
        append(1, 0),
        append(1, 1),
        RaftRequest::GetFile(file),
        RaftRequest::ReadIndex(read),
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
        RaftRequest::GetLeader(leader),
        cli(CliCommand::GetPeers { only_alive: false }),
    ];
    [member_requests, admin_requests, public_requests]
}

/// Sends each request, and returns whether it passed authorization. Other errors are ignored.
async fn accepted(
    client: &Arc<dyn RaftClientService>,
    port: &Port,
    requests: &[RaftRequest],
) -> Vec<bool> {
    let mut passed = Vec::new();
    for request in requests {
        let before = port.node.seen.lock().len();
        let result = client.call(&port.at, request.clone(), TIMEOUT).await;
        let forbidden =
            matches!(&result, Err(RpcError::Remote(reason)) if reason.error() == RaftError::EACCES);
        let arrived = port.node.seen.lock().len() > before || *request == RaftRequest::Ping;
        assert_ne!(arrived, forbidden, "{request:?}: {result:?}");
        passed.push(arrived);
    }
    passed
}

#[test]
fn certificate_names_determine_access() {
    run(async {
        let fixture = TlsFixture::new();
        let files = fixture.files(&["server"]);
        let files = files.members(["spiffe://prod/orders/*", "c"]).admins(["root", "boss"]);
        let mut port = fixture.port(files).await;
        port.expect_log("members: spiffe://prod/orders/*, c; admins: root, boss").await;
        for (names, member, admin) in [
            (&["spiffe://prod/orders/a"][..], true, false),
            (&["c"], true, false),
            (&["root"], false, true),
            (&["c", "boss"], true, true),
            (&["client"], false, false),
            (&["spiffe://prod/order", "d.c"], false, false),
            (&[], false, false),
        ] {
            let client = fixture.client(fixture.files(names));
            let [member_requests, admin_requests, public_requests] = requests();
            let counts = [&member_requests, &admin_requests, &public_requests].map(Vec::len);
            let expected = [vec![member; counts[0]], vec![admin; counts[1]], vec![true; counts[2]]];
            assert_eq!(accepted(&client, &port, &member_requests).await, expected[0], "{names:?}");
            assert_eq!(accepted(&client, &port, &admin_requests).await, expected[1], "{names:?}");
            assert_eq!(accepted(&client, &port, &public_requests).await, expected[2], "{names:?}");
        }
        port.expect_log(
            "only admins may send this request, but the sender is spiffe://prod/orders/a",
        )
        .await;
        assert!(port.listening.stats().bad_requests.forbidden > 20);
    });
}

#[test]
fn every_certificate_has_full_access_by_default() {
    run(async {
        let fixture = TlsFixture::new();
        let port = fixture.port(fixture.files(&["server"])).await;
        let client = fixture.client(fixture.files(&["b"]));
        for requests in requests() {
            assert!(accepted(&client, &port, &requests).await.iter().all(|passed| *passed));
        }
    });
}

#[test]
fn bind_names_prevents_impersonation() {
    run(async {
        let fixture = TlsFixture::new();
        let port = fixture.port(fixture.files(&["server"]).bind_names(true)).await;
        // The requests below claim to come from 127.0.0.1.
        let own = fixture.client(fixture.files(&["a", "127.0.0.1"]));
        let other = fixture.client(fixture.files(&["a", "127.0.0.2"]));
        for request in [vote("g", 5), append(1, 0), append(1, 1)] {
            own.call(&port.at, request.clone(), TIMEOUT).await.unwrap();
            let rejected = other.call(&port.at, request, TIMEOUT).await.unwrap_err().to_string();
            assert!(rejected.contains("has no certificate for 127.0.0.1:8081"), "{rejected}");
        }
        assert_eq!(ping(&other, &port.at).await, Ok(RaftResponse::Ping));
    });
}

#[test]
fn names_are_compared_literally() {
    run_paused(async {
        for (listed, name, is_admin) in [
            ("admin.corp.test", "*.corp.test", false),
            ("*.corp.test", "admin.corp.test", false),
            ("*.corp.test", "*.corp.test", true),
            ("Admin.Corp.Test.", "admin.corp.test", true),
            ("10.0.0.1", "10.0.0.1", true),
            ("10.0.0.1", "10.0.0.2", false),
        ] {
            let fixture = TlsFixture::new();
            let port = fixture.port(fixture.files(&["server"]).admins([listed])).await;
            let [_, admin_requests, _] = requests();
            let passed =
                accepted(&fixture.client(fixture.files(&[name])), &port, &admin_requests[..1])
                    .await;
            assert_eq!(passed, [is_admin], "{name} for {listed}");
        }
    });
}

#[test]
fn nothing_is_sent_to_a_server_that_is_not_a_member() {
    run_paused(async {
        let fixture = TlsFixture::new();
        let port = fixture.port(fixture.files(&["server"])).await;
        let client = fixture.client(fixture.files(&["a"]).members(["a", "b"]));
        let error = client.call(&port.at, append(1, 1), TIMEOUT).await.unwrap_err();
        assert!(error.is_not_sent(), "{error}");
        assert!(error.to_string().contains("(server) is not listed in `members`"), "{error}");
        assert_eq!(*port.node.seen.lock(), []);
    });
}

#[test]
fn bind_names_checks_the_host_of_a_server_despite_a_shared_server_name() {
    run_paused(async {
        for (host, is_accepted) in [("server", true), ("other", false)] {
            let fixture = TlsFixture::new();
            let port = fixture.port(fixture.files(&["orders", host])).await;
            let client =
                fixture.client(fixture.files(&["a"]).server_name("orders").bind_names(true));
            assert_eq!(ping(&client, &port.at).await.is_ok(), is_accepted, "{host}");
        }
    });
}

#[test]
fn outgoing_plaintext_connections_close_when_connect_plain_is_turned_off() {
    run_paused(async {
        let fixture = TlsFixture::new();
        let port = fixture.port(fixture.files(&["server"]).plain(PlainRule::Accept)).await;
        let files = fixture.files(&["a"]).members(["a"]);
        let net = fixture.net(&env(), files.clone().connect_plain(true));
        let client = client(&env(), Arc::clone(&net) as _);
        ping(&client, &port.at).await.unwrap();
        net.change(files).unwrap();
        wait_ms(100).await;
        let error = ping(&client, &port.at).await.unwrap_err();
        assert!(error.contains("is not listed in `members`"), "{error}");
    });
}
