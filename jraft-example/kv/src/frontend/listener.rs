//! Accepts connections, and closes the largest when memory runs out.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slog::warn;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{AbortHandle, Id, JoinSet};
use tokio::time::{Instant, timeout_at};

use super::connection::{self, STALL_TIMEOUT};
use super::server::Server;
use crate::memory::Account;

type Clients = HashMap<Id, (Arc<Account>, AbortHandle)>;

/// Accepts connections until `stop` resolves. Then lets each connection finish the commands that it
/// has started, and returns when all are closed.
pub async fn serve(server: Arc<Server>, listener: TcpListener, stop: impl Future<Output = ()>) {
    let (stopping, _) = watch::channel(false);
    let (mut tasks, mut clients, mut stop) = (JoinSet::new(), Clients::new(), std::pin::pin!(stop));
    for id in 1.. {
        server.metrics.connections.store(tasks.len(), Relaxed);
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((socket, _)) if tasks.len() >= server.config.max_clients => reject(&server, socket),
                Ok((socket, _)) => {
                    let (server, account) = (Arc::clone(&server), Account::new(&server.budget, id));
                    let task = run(server, socket, Arc::clone(&account), stopping.subscribe());
                    let task = tasks.spawn(task);
                    clients.insert(task.id(), (account, task));
                }
                Err(error) => {
                    warn!(server.log, "cannot accept a connection"; "error" => %error);
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            },
            // An I/O error means that the client is gone.
            Some(ended) = tasks.join_next_with_id() => {
                clients.remove(&ended.map_or_else(|error| error.id(), |(id, _)| id));
            }
            () = server.budget.exceeded.notified() => evict(&server, &mut clients),
            () = &mut stop => break,
        }
    }
    drop(listener);
    stopping.send_replace(true);
    while tasks.join_next().await.is_some() {}
}

fn reject(server: &Server, socket: TcpStream) {
    server.metrics.rejected.fetch_add(1, Relaxed);
    // The socket's buffer is empty, so this does not block.
    let message = b"-ERR max number of clients reached\r\n";
    drop(socket.into_std().and_then(|mut it| io::Write::write(&mut it, message)));
}

async fn run(
    server: Arc<Server>,
    mut socket: TcpStream,
    account: Arc<Account>,
    stopping: watch::Receiver<bool>,
) -> io::Result<()> {
    socket.set_nodelay(true)?;
    // Frees the connections of clients whose machine is gone.
    rustix::net::sockopt::set_socket_keepalive(&socket, true)?;
    let login_deadline = Instant::now() + STALL_TIMEOUT;
    let Some(tls) = &server.config.tls else {
        return connection::run(&server, socket.split(), account, login_deadline, stopping).await;
    };
    let stream = timeout_at(login_deadline, tls.acceptor(&server.log).accept(socket)).await??;
    connection::run(&server, tokio::io::split(stream), account, login_deadline, stopping).await
}

/// Closes connections until the rest fit into the budget: those that have not authenticated, and
/// then the largest.
fn evict(server: &Server, clients: &mut Clients) {
    let rank = |it: &Account| (it.is_authenticated.load(Relaxed), Reverse(it.used()));
    let mut ranked = Vec::from_iter(clients.iter().map(|(id, (account, _))| (rank(account), *id)));
    ranked.retain(|((_, bytes), _)| bytes.0 > 0);
    ranked.sort_by_key(|(rank, _)| *rank);
    let mut used: usize = ranked.iter().map(|((_, bytes), _)| bytes.0).sum();
    for ((_, Reverse(bytes)), id) in ranked {
        if used <= server.budget.limit {
            break;
        }
        used -= bytes;
        clients.remove(&id).into_iter().for_each(|(_, task)| task.abort());
        let count = server.metrics.evicted.fetch_add(1, Relaxed) + 1;
        if count.is_power_of_two() {
            warn!(server.log, "closed a connection, because clients exceed --client-memory-mib";
                "its_bytes" => bytes, "closed_so_far" => count);
        }
    }
}
