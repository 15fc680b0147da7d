//! Replays either side of the recorded requests to one address and their responses.
//!
//! A recording is the two files `NAME.requests` and `NAME.responses`. Each is a sequence of bolt
//! frames, and frames at the same position belong together.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use bytes::BytesMut;
use futures_util::{SinkExt, StreamExt};
use jraft_rpc::Stream;
use jraft_rpc::bolt::{Accepts, BoltCodec, Frame, RequestFrame, ResponseFrame};
use jraft_tests::wire::codec;
use jraft_tests::world::World;
use parking_lot::Mutex;
use tokio_util::codec::{Decoder, Framed};

type Connection = Framed<Box<dyn Stream>, BoltCodec>;

#[derive(Clone)]
pub(super) struct Recording(Arc<Mutex<Vec<(RequestFrame, ResponseFrame)>>>);

impl Recording {
    pub(super) fn load(path: &Path) -> Self {
        let read = |extension, accepts| {
            let mut bytes = BytesMut::from_iter(fs::read(path.with_extension(extension)).unwrap());
            std::iter::from_fn(move || codec(accepts).decode_eof(&mut bytes).unwrap())
        };
        let frames = read("requests", Accepts::Requests).zip(read("responses", Accepts::Responses));
        let exchanges = frames.map(|frames| match frames {
            (Frame::Request(request), Frame::Response(response)) => (request, response),
            other => panic!("expected a request and a response, got {other:?}"),
        });
        Self(Arc::new(Mutex::new(exchanges.collect())))
    }

    /// Sends the requests to `address`. Each response must be of the recorded type.
    pub(super) fn replay_requests(&self, world: &World, address: &str) {
        let stream = world.block_on(world.net().connect(&address.parse().unwrap())).unwrap();
        let (exchanges, mut server) =
            (self.0.lock().clone(), codec(Accepts::Responses).framed(stream));
        for (request, recorded) in exchanges {
            let response = world.block_on(call(&mut server, &request)).unwrap();
            assert_eq!(response.class, recorded.class, "{request:?} got {response:?}");
        }
    }

    /// Listens on `address`, and answers the requests of each type with its responses, in order.
    /// The last of them is repeated.
    pub(super) fn replay_responses(self, world: &World, address: &str) {
        listen(world, address, move |mut client| {
            let this = self.clone();
            async move {
                loop {
                    let Frame::Request(request) = client.next().await?.ok()? else { continue };
                    client.send(Frame::Response(this.next_response(&request)?)).await.ok()?;
                }
            }
        });
    }

    fn next_response(&self, request: &RequestFrame) -> Option<ResponseFrame> {
        let mut exchanges = self.0.lock();
        let mut positions =
            (0..exchanges.len()).filter(|it| exchanges[*it].0.class == request.class);
        let (_, response) = match (positions.next()?, positions.next()) {
            (last, None) => exchanges[last].clone(),
            (first, Some(_)) => exchanges.remove(first),
        };
        Some(ResponseFrame { id: request.id, ..response })
    }
}

/// Listens on `address`, and forwards each request to `server` after `change`.
pub(super) fn relay(world: &World, address: &str, server: &str, change: fn(&mut RequestFrame)) {
    let net = world.net();
    let server = server.parse().unwrap();
    listen(world, address, move |mut client| {
        let server = net.connect(&server);
        async move {
            let mut server = codec(Accepts::Responses).framed(server.await.ok()?);
            loop {
                let Frame::Request(mut request) = client.next().await?.ok()? else { continue };
                change(&mut request);
                client.send(Frame::Response(call(&mut server, &request).await?)).await.ok()?;
            }
        }
    });
}

async fn call(server: &mut Connection, request: &RequestFrame) -> Option<ResponseFrame> {
    server.send(Frame::Request(request.clone())).await.ok()?;
    if let Frame::Response(response) = server.next().await?.ok()? { Some(response) } else { None }
}

#[expect(clippy::disallowed_methods, reason = "the tasks run on the runtime of the world")]
fn listen<F>(world: &World, address: &str, serve: impl Fn(Connection) -> F + Send + 'static)
where
    F: Future<Output = Option<()>> + Send + 'static,
{
    world.block_on(async {
        let mut listener = world.net().listen(&address.parse().unwrap()).await.unwrap();
        tokio::spawn(async move {
            while let Ok(accepted) = listener.accept().await {
                tokio::spawn(serve(codec(Accepts::Requests).framed(accepted.stream)));
            }
        });
    });
}
