//! The transport of `--round-trip-ms`: TCP that delays each request, as a distant network would.

use std::io;
use std::time::Duration;

use jraft_core::env::BoxFuture;
use jraft_core::members::Endpoint;
use jraft_core::rpc::{Accept, Net, Stream, TcpNet};
use jraft_example::real_time;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, copy, duplex, split};
use tokio::sync::mpsc;

const BUFFER_BYTES: usize = 64 << 10;
/// The most reads that can be delayed at once.
const MAX_CHUNKS: usize = 1024;

pub(super) struct DelayedNet(pub(super) Duration);

impl Net for DelayedNet {
    fn connect(&self, to: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let socket = TcpNet.connect(to);
        let delay = self.0;
        Box::pin(async move {
            let (stream, pipe) = duplex(BUFFER_BYTES);
            real_time::spawn(forward(pipe, socket.await?, delay));
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }

    fn listen(&self, endpoint: &Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Accept>>> {
        TcpNet.listen(endpoint)
    }
}

/// Copies in both directions, until either ends.
async fn forward(pipe: DuplexStream, socket: Box<dyn Stream>, delay: Duration) {
    let (mut from_client, mut to_client) = split(pipe);
    let (mut from_server, mut to_server) = split(socket);
    let (queue, mut delayed) = mpsc::channel(MAX_CHUNKS);
    let read_requests = async {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let Ok(len @ 1..) = from_client.read(&mut buffer).await {
            drop(queue.send((real_time::now(), buffer[..len].to_vec())).await);
        }
    };
    let write_requests = async {
        while let Some((read_at, chunk)) = delayed.recv().await {
            if let Some(rest) = delay.checked_sub(read_at.elapsed()) {
                real_time::sleep(rest).await;
            }
            to_server.write_all(&chunk).await?;
        }
        io::Result::Ok(())
    };
    tokio::select! {
        biased;
        () = read_requests => {}
        _ = write_requests => {}
        _ = copy(&mut from_server, &mut to_client) => {}
    }
}
