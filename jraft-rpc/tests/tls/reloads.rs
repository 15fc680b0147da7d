//! Files change while connections are open.

use rcgen::date_time_ymd;

use super::*;
use crate::support::certificates::{request, write};

/// The files are looked at every 10 s.
const LOOK_MS: u64 = 11_000;

#[test]
fn new_files_are_taken_if_they_fit_together() {
    run_paused(async {
        let world = World::new();
        let mut port = world.port(world.files(&["server"])).await;
        let client = world.client(world.files(&["b"]));
        ping(&client, &port.at).await.unwrap();
        let path = world.path("server");
        let reloads = |port: &Port| {
            let tls = port.listening.stats().tls.unwrap();
            (tls.reloads, tls.failed_reloads)
        };

        // The key of another certificate, for example because only one of two files was copied yet.
        let [certificate, key] = world.authority.sign(&request(&["server"]));
        std::fs::write(path.join("own.pem"), &certificate).unwrap();
        wait_ms(3 * LOOK_MS).await;
        port.logs("own.key: this is not the key of").await;
        assert_eq!(reloads(&port), (0, 1), "it is said once");
        ping(&world.client(world.files(&["c"])), &port.at).await.unwrap();

        std::fs::write(path.join("own.key"), &key).unwrap();
        wait_ms(LOOK_MS).await;
        port.logs("took new certificates").await;
        assert_eq!(reloads(&port), (1, 1));
        ping(&world.client(world.files(&["d"])), &port.at).await.unwrap();
        // The old connection did not notice.
        ping(&client, &port.at).await.unwrap();
        assert_eq!(client.stats()[0].lost, 0);
    });
}

#[test]
fn connections_end_when_their_authority_or_name_is_taken_off_the_list() {
    run_paused(async {
        let world = World::new();
        let new = Authority::new("second");
        let both = world.authority.pem() + &new.pem();
        let pair = world.authority.sign(&request(&["server"]));
        let files = write(&world.path("server"), &pair, &both);
        let net = world.net(&env(), files.clone());
        let shared = Arc::clone(&net);
        let mut port = Port::open(|_| shared).await;
        let old_client =
            world.client(write(&world.path("old"), &world.authority.sign(&request(&["b"])), &both));
        let new_client =
            world.client(write(&world.path("new"), &new.sign(&request(&["c"])), &both));
        for client in [&old_client, &new_client] {
            ping(client, &port.at).await.unwrap();
        }
        // The port shows a certificate of the new authority, and trusts no other one.
        let _same = write(&world.path("server"), &new.sign(&request(&["server"])), &new.pem());
        wait_ms(LOOK_MS).await;
        ping(&new_client, &port.at).await.unwrap();
        let error = ping(&old_client, &port.at).await.unwrap_err();
        assert!(error.contains("does not trust the authority of our certificate"), "{error}");
        assert_eq!(port.listening.stats().connections.clients, 1);

        net.change(files.clone().members(["c"])).unwrap();
        wait_ms(1).await;
        ping(&new_client, &port.at).await.unwrap();
        net.change(files.members(["d"])).unwrap();
        wait_ms(1).await;
        let refused = new_client.call(&port.at, vote("g", 5), LONG).await.unwrap_err().to_string();
        assert!(refused.contains("this is for members only"), "{refused}");
        port.logs("refused").await;
    });
}

#[test]
fn a_connection_ends_with_its_certificate() {
    run_paused(async {
        let world = World::new();
        let files = world.files(&["server"]);
        let mut calendar = None;
        let port = Port::open(|env| {
            calendar = Some(Calendar::hang_up(env, 2030));
            world.net(env, files)
        });
        let mut port = port.await;
        let mut wanted = request(&["b"]);
        wanted.not_after = date_time_ymd(2050, 1, 1);
        let pair = world.authority.sign(&wanted);
        let client = world.client(write(&world.path("b"), &pair, &world.authority.pem()));
        ping(&client, &port.at).await.unwrap();
        wait_ms(LOOK_MS).await;
        ping(&client, &port.at).await.unwrap();
        assert_eq!(port.listening.stats().tls.unwrap().handshakes, 1);
        calendar.unwrap().turn_to(2050);
        wait_ms(LOOK_MS).await;
        assert!(ping(&client, &port.at).await.is_err());
        port.logs("has expired").await;
    });
}
