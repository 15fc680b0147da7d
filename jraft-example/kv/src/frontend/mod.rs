//! The port for Redis clients.

mod connection;
mod global;
mod pipeline;
mod server;
mod session;
mod topology;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slog::warn;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub use self::server::{Config, Server};

/// Accepts connections until `stop` resolves. Then lets each connection finish the commands that it
/// has started, and returns when all are closed.
pub async fn serve(server: Arc<Server>, listener: TcpListener, stop: impl Future<Output = ()>) {
    let (stopping, _) = watch::channel(false);
    let (mut connections, mut stop) = (JoinSet::new(), std::pin::pin!(stop));
    for id in 1.. {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = connections.join_next() => continue,
            () = &mut stop => break,
        };
        match accepted {
            Ok((socket, _)) if connections.len() >= server.config.max_clients => {
                // The socket's buffer is empty, so this does not block.
                let message = b"-ERR max number of clients reached\r\n";
                drop(socket.into_std().and_then(|mut it| std::io::Write::write(&mut it, message)));
            }
            Ok((socket, _)) => {
                let (server, stopping) = (Arc::clone(&server), stopping.subscribe());
                connections.spawn(async move {
                    server.clients.fetch_add(1, Ordering::Relaxed);
                    // An I/O error means that the client is gone.
                    drop(connection::run(&server, socket, id, stopping).await);
                    server.clients.fetch_sub(1, Ordering::Relaxed);
                });
            }
            Err(error) => {
                warn!(server.log, "Cannot accept a connection"; "error" => %error);
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
    drop(listener);
    stopping.send_replace(true);
    while connections.join_next().await.is_some() {}
}
