//! Clients that are hostile or wrongly configured. None of their calls may have an effect
//! (`hostile_client`), and all other invariants must hold meanwhile.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use jraft_core::client::Api;
use jraft_core::members::Endpoint;
use jraft_core::rpc::UserMessage;
use jraft_rpc::Net;
use jraft_spi::message::RaftRequest;
use tokio::io::AsyncWriteExt;

use super::command::Call;
use super::remote::{SimApi, connect};
use crate::executor::env::client_env;
use crate::group::SimGroup;
use crate::net::transport::Transport;
use crate::rng::SimRng;

/// The number of malformed requests or connections in one attack.
const ATTEMPTS: usize = 30;

/// The types of another application.
struct OtherApi;

impl Api for OtherApi {
    type Command = String;
    type Reply = String;
    type Query = String;
    type Answer = String;
}

/// Sends malformed requests to the member of `group` at `to`. Also calls the group with the types
/// of another application, and under a wrong name.
pub(crate) fn send_requests(
    group: &Arc<SimGroup>,
    transport: &Transport,
    to: &Endpoint,
    rng: &mut SimRng,
) {
    let env = client_env(&group.executor, group.seed, /* rate_percent */ 100, Duration::ZERO);
    let rpc_client = transport.for_remote_client(rng.index(group.members.len()), &env);
    let send = |_| {
        // A valid header lets some requests reach the decoder of the calls.
        let header: &[u8] = rng.choose(&[&[][..], &[1, 0, 0, 0, 0, 0, 0, 0, 0, 50]]);
        let body = [header, &random_bytes(rng)].concat();
        let request = UserMessage::new(format!("jraft.Client/{}", group.id), body);
        rpc_client.invoke(to, request, Duration::from_secs(1))
    };
    let malformed = join_all((0..ATTEMPTS).map(send));

    let (client, _) = connect(group, transport, rng);
    let wrong_types = client.group::<OtherApi>(group.id.as_str()).expect("the name must be valid");
    let wrong_name = client.group::<SimApi>("other").expect("the name must be valid");
    let executor = &group.executor;
    let group = Arc::clone(group);
    let task = async move {
        let (_, command, query, misdirected) = tokio::join!(
            biased;
            malformed,
            wrong_types.propose("command".to_owned()),
            wrong_types.query("query".to_owned()),
            wrong_name.query((0, Call::Read)),
        );
        if command.is_ok() || query.is_ok() || misdirected.is_ok() {
            group.fail(format!(
                "hostile_client: a wrong call succeeded: {command:?}, {query:?}, {misdirected:?}"
            ));
        }
    };
    executor.spawn(/* pid */ None, "client", Box::pin(task));
}

/// Opens connections to `to`, and sends a ping on each, so that they count towards the server's
/// `max_connections`. The connections stay open for `duration`.
pub(crate) fn occupy_connections(
    group: &SimGroup,
    transport: &Transport,
    to: &Endpoint,
    duration: Duration,
    rng: &mut SimRng,
) {
    let env = client_env(&group.executor, group.seed, /* rate_percent */ 100, Duration::ZERO);
    let host = rng.index(group.members.len());
    let mut rpc_clients = Vec::new();
    for _ in 0..ATTEMPTS {
        let rpc_client = transport.for_remote_client(host, &env);
        // The request is sent although nothing awaits its response.
        drop(rpc_client.call(to, RaftRequest::Ping, duration));
        rpc_clients.push(rpc_client);
    }
    let close = env.sleep(duration);
    env.spawn_on_loop("client", async move {
        close.await;
        drop(rpc_clients);
    });
}

/// Opens connections to `to`, and sends bytes that are not valid frames. The connections
/// stay open until `close` completes.
pub(crate) async fn send_bytes(
    net: Arc<dyn Net>,
    to: Endpoint,
    mut rng: SimRng,
    close: impl Future<Output = ()>,
) {
    let mut streams = Vec::new();
    for _ in 0..ATTEMPTS {
        let Ok(mut stream) = net.connect(&to).await else { continue };
        // The protocol code and the type of a request, or nothing.
        let header: &[u8] = rng.choose(&[&[][..], &[1, 1]]);
        drop(stream.write_all(&[header, &random_bytes(&mut rng)].concat()).await);
        streams.push(stream);
    }
    close.await;
}

fn random_bytes(rng: &mut SimRng) -> Vec<u8> {
    let length = rng.choose(&[0, 1, 8, 30, 400]);
    // Small values are more often valid tags and lengths.
    let limit = rng.choose(&[4, 256]);
    (0..length).map(|_| rng.below(limit) as u8).collect()
}
