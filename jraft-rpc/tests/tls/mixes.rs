//! One side speaks TLS, the other one does not.

use super::*;
use jraft_rpc::io::tls::PlainRule;

#[test]
fn both_sides_say_that_only_one_of_them_speaks_tls() {
    run(async {
        let world = World::new();
        let mut port = world.port(world.files(&["server"])).await;
        let error = ping(&world.plain_client(), &port.at).await.unwrap_err();
        assert!(error.contains("TLS. That port takes nothing else"), "{error}");
        port.logs("it speaks bolt without TLS, and this port takes nothing but TLS").await;
        let call = world.plain_client().call(&port.at, append(1, 3), LONG).await;
        assert!(matches!(call, Err(RpcError::NotConnected { .. })), "not handled: {call:?}");

        // Another port, since each logs one such line a second.
        let world = World::new();
        let mut port = world.port(world.files(&["server"])).await;
        let mut browser = Raw::new(world.pipes.connect(&port.at).await.unwrap());
        browser.send(b"GET / HTTP/1.1\r\n\r\n").await;
        port.logs("it speaks an HTTP request").await;

        let world = World::new();
        let pipes = Arc::new(world.pipes.clone());
        let mut port = Port::open(|_| pipes).await;
        let error = ping(&world.client(world.files(&["b"])), &port.at).await.unwrap_err();
        assert!(error.contains("does the other side speak TLS?"), "{error}");
        port.logs("a TLS handshake, and this port has no certificate").await;
    });
}

#[test]
fn during_a_migration_a_port_takes_both() {
    run(async {
        let world = World::new();
        let files = world.files(&["server"]);
        let net = world.net(&env(), files.clone().plain(PlainRule::Accept));
        let shared = Arc::clone(&net);
        let mut port = Port::open(|_| shared).await;
        port.logs("WITHOUT TLS, EVERYBODY MAY DO EVERYTHING").await;
        let clients = [
            world.client(world.files(&["b"])),
            world.client(world.files(&["b"]).connect_plain(true)),
            world.plain_client(),
        ];
        for client in &clients {
            assert_eq!(client.call(&port.at, append(1, 3), LONG).await, Ok(appended(1)));
        }
        let tls = port.listening.stats().tls.unwrap();
        assert_eq!((tls.handshakes, tls.plaintext, tls.failed_handshakes), (1, 2, 0));

        net.change(files).unwrap();
        until("both without TLS are closed", || port.listening.stats().connections.members == 1)
            .await;
        ping(&clients[0], &port.at).await.unwrap();
        ping(&clients[2], &port.at).await.unwrap_err();
    });
}
