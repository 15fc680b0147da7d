//! A guest, whose certificate is valid but not a member's, cannot starve members or other guests.

use super::*;
use jraft_rpc::bolt::{Class, ResponseFrame};
use jraft_rpc::convert::{encode_request, encode_user_request};
use tokio::io::AsyncWriteExt;

const MIB: usize = 1 << 20;

async fn start(fixture: &TlsFixture, options: RuntimeOptions) -> Server {
    let net = fixture.net(&env(), fixture.issue_certificate(&["server"]).members(["member"]));
    Server::start_at("server:1", net, Arc::default(), options).await
}

async fn connect(fixture: &TlsFixture, server: &Server, name: &str, count: u8) -> Vec<RawClient> {
    let net = fixture.net(&env(), fixture.issue_certificate(&[name]));
    let mut clients = Vec::new();
    for _ in 0..count {
        let stream = net.connect(&server.endpoint).await.unwrap();
        clients.push(RawClient::new(net.client_handshake(stream, &server.endpoint).await.unwrap()));
    }
    clients
}

async fn send(client: &mut RawClient, bytes: &[u8]) {
    client.send(bytes).await;
    client.frames.get_mut().flush().await.unwrap();
}

fn user_frame(name: &str, body: impl Into<bytes::Bytes>) -> bytes::Bytes {
    encode_user_request(UserMessage::new(name, body)).to_frame(1, 60_000)
}

fn has_text(response: &ResponseFrame, text: &str) -> bool {
    String::from_utf8_lossy(&response.content).contains(text)
}

#[test]
fn request_is_rejected_before_its_body_arrives() {
    run_paused(async {
        let fixture = TlsFixture::new();
        let server = start(&fixture, RuntimeOptions::default()).await;
        let guest = &mut connect(&fixture, &server, "guest", 1).await[0];
        let long_name = "x".repeat(30_000);
        let names = Class::ALL.iter().map(|class| class.name()).chain(["unknown", &long_name]);
        for name in names {
            let frame = user_frame(name, vec![0; 100_000]);
            let (start, rest) = frame.split_at(2000);
            send(guest, start).await;
            let response = with_timeout(TIMEOUT, guest.response()).await.expect(name);
            let reasons = ["may send this request", "request is too large"];
            let is_unknown = response.content.is_empty();
            assert!(is_unknown || reasons.iter().any(|it| has_text(&response, it)), "{response:?}");
            send(guest, rest).await;
        }
        assert_eq!(*server.node.requests.lock(), []);
        send(guest, &user_frame("test.Echo", "still open")).await;
        assert_eq!(guest.response().await.content, "still open");
    });
}

/// Checks that a guest with another certificate can send and receive a large message.
async fn assert_serves_other_guest(fixture: &TlsFixture, server: &Server) {
    let other = fixture.client(fixture.issue_certificate(&["other"]));
    let request = UserMessage::new("test.Echo", vec![0; MIB]);
    assert_eq!(other.invoke(&server.endpoint, request, TIMEOUT).await.unwrap().body.len(), MIB);
}

#[test]
fn incomplete_requests_of_one_guest_take_half_of_the_budget() {
    run_paused(async {
        let fixture = TlsFixture::new();
        let server = start(&fixture, RuntimeOptions::default()).await;
        let mut guests = connect(&fixture, &server, "guest", 40).await;
        let frame = user_frame("test.Echo", vec![0; MIB]);
        for guest in &mut guests {
            send(guest, &frame[..1000]).await;
        }
        wait_ms(10).await;
        assert_eq!(server.listener.stats().bad_requests.busy, 40 - 16);
        assert!(has_text(&guests[30].response().await, "retry later"));
        assert_serves_other_guest(&fixture, &server).await;

        drop(guests);
        wait_ms(10).await;
        send(&mut connect(&fixture, &server, "guest", 1).await[0], &frame).await;
        assert_eq!(server.listener.stats().bad_requests.busy, 40 - 16, "memory must be released");
    });
}

#[test]
fn unread_responses_of_one_guest_take_half_of_the_budget() {
    run_paused(async {
        let fixture = TlsFixture::new();
        let server = start(&fixture, RuntimeOptions::default()).await;
        let mut guests = connect(&fixture, &server, "guest", 20).await;
        for guest in &mut guests {
            send(guest, &user_frame("test.Echo", "2 MiB")).await;
        }
        wait_ms(10).await;
        assert_serves_other_guest(&fixture, &server).await;
        let mut bytes = 0;
        for guest in &mut guests {
            bytes += guest.response().await.content.len();
        }
        assert_eq!(bytes / MIB, 16);
    });
}

#[test]
fn guest_with_all_connections_does_not_lock_out_others() {
    run_paused(async {
        let fixture = TlsFixture::new();
        let mut options = RuntimeOptions::default();
        options.max_connections = 8;
        let server = start(&fixture, options).await;
        // Four of these wait for a slot.
        let mut guests = connect(&fixture, &server, "guest", 12).await;
        for guest in &mut guests {
            send(guest, &user_frame("test.Echo", "keep")).await;
        }
        assert_serves_other_guest(&fixture, &server).await;
    });
}

#[test]
fn flood_of_small_requests_delays_others_by_a_bounded_number() {
    for (name, request) in [("member", vote("g", 5)), ("other", get_leader())] {
        run_paused(async {
            let fixture = TlsFixture::new();
            let server = start(&fixture, RuntimeOptions::default()).await;
            let client = fixture.client(fixture.issue_certificate(&[name]));
            client.call(&server.endpoint, request.clone(), TIMEOUT).await.unwrap();
            let mut guests = connect(&fixture, &server, "guest", 40).await;
            let mut one_way_ping = encode_request(&RaftRequest::Ping, 1).to_frame(1, 1).to_vec();
            one_way_ping[1] = 2;
            wait_ms(10).await;
            // Fill all pipes without yielding to the server.
            for guest in &mut guests {
                tokio::task::unconstrained(send(guest, &one_way_ping.repeat(500))).await;
            }
            client.call(&server.endpoint, request.clone(), TIMEOUT).await.unwrap();
            wait_until("all requests arrive", || server.node.requests.lock().len() == 20_002).await;
            let position = server.node.requests.lock().iter().rposition(|it| *it == request);
            assert!(position.unwrap() < 5000, "{name} waited for {position:?} requests");
        });
    }
}

fn get_leader() -> RaftRequest {
    let (group, peer) = ("g".parse().unwrap(), "server:1".parse().ok());
    RaftRequest::GetLeader(GetLeaderRequest { group, peer })
}
