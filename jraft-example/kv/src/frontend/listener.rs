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

/// The open connections, by the IDs of their tasks.
type Clients = HashMap<Id, Client>;

struct Client {
    account: Arc<Account>,
    task: AbortHandle,
}

/// Accepts connections until `stop` resolves. Then lets each connection finish the commands that it
/// has started, and returns when all are closed.
pub async fn serve(server: Arc<Server>, listener: TcpListener, stop: impl Future<Output = ()>) {
    let (stopping, _) = watch::channel(false);
    let mut tasks = JoinSet::new();
    let mut clients = Clients::new();
    let mut stop = std::pin::pin!(stop);

    for id in 1.. {
        server.metrics.connections.store(tasks.len(), Relaxed);
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((socket, _)) if tasks.len() >= server.config.max_clients => {
                    reject(&server, socket);
                }
                Ok((socket, _)) => {
                    let server = Arc::clone(&server);
                    let account = Account::new(&server.budget, id);
                    let task = run(server, socket, Arc::clone(&account), stopping.subscribe());
                    let task = tasks.spawn(task);
                    clients.insert(task.id(), Client { account, task });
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
    if let Ok(mut socket) = socket.into_std() {
        drop(io::Write::write(&mut socket, message));
    }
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
    /// A copy of the values of an account, which must not change during the sort.
    struct Usage {
        id: Id,
        is_authenticated: bool,
        bytes: usize,
    }

    let mut usages = Vec::new();
    for (id, client) in clients.iter() {
        let is_authenticated = client.account.is_authenticated.load(Relaxed);
        let bytes = client.account.used();
        if bytes > 0 {
            usages.push(Usage { id: *id, is_authenticated, bytes });
        }
    }
    usages.sort_by_key(|usage| (usage.is_authenticated, Reverse(usage.bytes)));

    let mut used: usize = usages.iter().map(|usage| usage.bytes).sum();
    for Usage { id, bytes, .. } in usages {
        if used <= server.budget.limit {
            break;
        }
        used -= bytes;
        if let Some(client) = clients.remove(&id) {
            client.task.abort();
        }
        let count = server.metrics.evicted.fetch_add(1, Relaxed) + 1;
        if count.is_power_of_two() {
            warn!(server.log, "closed a connection, because clients exceed --client-memory-mib";
                "its_bytes" => bytes, "closed_so_far" => count);
        }
    }
}
