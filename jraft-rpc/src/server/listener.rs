//! The accept loop and connection admission of a port. Corresponds to SOFABolt's `RpcServer`.
//!
//! A new connection starts in the pending pool, where it does not count towards `max_connections`.
//! Once it has authenticated, it is *admitted*: it takes one of the port's limited *slots*. If no
//! slot is free, it takes that of an idle client or of the guest with the most connections, or it
//! waits. A `PendingSlot` is not one of these slots, but a connection's place in the pending pool.
//!
//! The tests `evicts_longest_idle_client_and_ignores_silent_connections`,
//! `guest_with_all_connections_does_not_lock_out_others` and
//! `new_client_waits_while_all_slots_are_busy` check these three cases.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::Endpoint;
use jraft_spi::env::{BoxFuture, Env};
use jraft_spi::rpc::{RpcError, RpcListener};
use jraft_spi::stats::PortStats;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use super::connection::Connection;
use super::context::Context;
use super::slots::{ConnectionKind, Slot, slot_usage};
use crate::io::{Accept, Accepted, PendingConnections, PendingSlot};

/// The handle of a listening port. Dropping it closes the port and its connections.
pub(crate) struct Listener {
    endpoint: Endpoint,
    shared: Arc<Shared>,
}

struct Shared {
    context: Arc<Context>,
    pending: PendingConnections,
    /// Makes clients wait for a slot in FIFO order. Only the client that holds the single permit
    /// searches for a connection to evict.
    client_queue: Semaphore,
    state: Mutex<State>,
    /// Stops the accept loop.
    stop_signal: Notify,
    /// Notified when the accept loop or a connection has ended.
    task_ended: Notify,
}

/// What the accept loop owns, and passes from one event loop to the next.
struct OpenPort {
    socket: Box<dyn Accept>,
    /// Reports the end of the accept loop when it is dropped, after `socket` has been closed.
    _guard: Box<dyn Send>,
}

#[derive(Default)]
struct State {
    is_closing: bool,
    has_accept_loop_ended: bool,
    next_id: u64,
    connections: BTreeMap<u64, Arc<Connection>>,
}

impl State {
    /// Returns the connections that are not being evicted, each with its slot.
    fn slots(&self) -> impl Iterator<Item = (&Arc<Connection>, Slot)> {
        self.connections.values().filter_map(|connection| Some((connection, connection.slot()?)))
    }

    /// Returns the least active connection of the guest with the most connections, if that guest
    /// has at least two more than the client of `newcomer`.
    fn excess_connection(&self, newcomer: &Connection) -> Option<&Arc<Connection>> {
        let mut by_guest = BTreeMap::<_, Vec<_>>::new();
        for (connection, slot) in self.slots() {
            if slot.kind == ConnectionKind::Client
                && let Some(names) = connection.guest_names()
            {
                by_guest.entry(names).or_default().push((connection, slot));
            }
        }

        let own_count =
            newcomer.guest_names().and_then(|names| by_guest.get(names)).map_or(0, Vec::len);
        let most = by_guest.into_values().max_by_key(Vec::len)?;
        if most.len() < own_count + 2 {
            return None;
        }
        let least_active =
            most.into_iter().min_by_key(|(_, slot)| (slot.is_busy, slot.last_active_at));
        least_active.map(|(connection, _)| connection)
    }
}

impl Listener {
    /// Starts the accept loop. `endpoint` is the requested endpoint, whose port may be 0.
    pub(crate) fn start(endpoint: &Endpoint, socket: Box<dyn Accept>, context: Context) -> Self {
        let endpoint = Endpoint::new(endpoint.host(), socket.port());
        let shared = Arc::new(Shared {
            pending: PendingConnections::new(context.limits.max_pending),
            client_queue: Semaphore::new(1),
            context: Arc::new(context),
            state: Mutex::default(),
            stop_signal: Notify::new(),
            task_ended: Notify::new(),
        });
        let shared_for_guard = Arc::clone(&shared);
        // The guard reports the end of the loop even if its task is dropped before it finishes.
        let guard = OnDrop(move || shared_for_guard.on_accept_ended());
        Arc::clone(&shared).accept_on_loop(0, OpenPort { socket, _guard: Box::new(guard) });
        Self { endpoint, shared }
    }
}

impl RpcListener for Listener {
    fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    fn close(&self) -> BoxFuture<'static, ()> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            shared.close();
            loop {
                let task_ended = shared.task_ended.notified();
                if shared.is_closed() {
                    return;
                }
                task_ended.await;
            }
        })
    }

    fn stats(&self) -> PortStats {
        let Context { metrics, acceptor, .. } = &*self.shared.context;
        let mut stats = {
            let state = self.shared.state.lock();
            metrics.stats(state.slots().map(|(_, slot)| slot.kind))
        };
        stats.tls = acceptor.as_ref().map(|acceptor| acceptor.stats());
        stats
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.shared.close();
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listener").field("endpoint", &self.endpoint).finish_non_exhaustive()
    }
}

impl Shared {
    /// Accepts connections on the event loops in turn, starting with loop `number`. A socket
    /// belongs to the loop that accepted it, so it is served there.
    fn accept_on_loop(self: Arc<Self>, number: usize, mut port: OpenPort) {
        let env = self.context.loops[number].clone();
        env.spawn_on_loop("rpc-accept", async move {
            let next = (number + 1) % self.context.loops.len();
            while let Some((accepted, pending_slot)) = self.next_connection(&mut *port.socket).await
            {
                self.spawn_connection(&self.context.loops[number], accepted, pending_slot);
                if next != number {
                    self.accept_on_loop(next, port);
                    return;
                }
            }
        });
    }

    /// Returns `None` once the port is closing.
    async fn next_connection(&self, socket: &mut dyn Accept) -> Option<(Accepted, PendingSlot)> {
        loop {
            let accepted = tokio::select! {
                biased;
                () = self.stop_signal.notified() => return None,
                accepted = self.accept_one(socket) => accepted,
            };
            match accepted {
                Ok(accepted) => return Some(accepted),
                Err(error) if is_connection_error(&error) => {}
                Err(error) => {
                    self.warn("cannot accept a connection", &error.to_string());
                    // The process is most likely out of file descriptors, which the Raft log needs
                    // too. Free one by evicting a connection, and pause so that the retries do not
                    // spin.
                    let now = self.context.env.clock.now();
                    if !self.pending.evict()
                        && let Some(connection) =
                            slot_usage(now, self.state.lock().slots()).longest_idle_client
                    {
                        connection.evict();
                    }
                    let stopped = self.stop_signal.notified();
                    if self.context.env.timeout(RETRY_INTERVAL, stopped).await.is_some() {
                        return None;
                    }
                }
            }
        }
    }

    async fn accept_one(&self, socket: &mut dyn Accept) -> io::Result<(Accepted, PendingSlot)> {
        Ok(self.pending.add(socket.accept().await?).await)
    }

    fn spawn_connection(
        self: &Arc<Self>,
        env: &Env,
        Accepted { stream, from }: Accepted,
        pending_slot: PendingSlot,
    ) {
        let (id, connection) = {
            let mut state = self.state.lock();
            if state.is_closing {
                return;
            }
            let id = state.next_id;
            state.next_id += 1;
            let connection = Connection::new(Arc::clone(&self.context), from);
            state.connections.insert(id, Arc::clone(&connection));
            (id, connection)
        };
        let shared = Arc::clone(self);
        env.spawn_on_loop("rpc-connection", async move {
            let _guard = OnDrop(|| shared.on_connection_ended(id));
            tokio::select! {
                biased;
                () = pending_slot.evicted() => connection.warn(
                    "closed an unauthenticated connection",
                    "too many connections have not authenticated",
                ),
                // `serve` authenticates the client first, and only then awaits `admit`.
                () = connection.serve(stream, shared.admit(&connection, &pending_slot)) => {}
            }
        });
    }

    /// Waits for a free slot, and moves the connection from the pending pool to that slot.
    async fn admit(&self, connection: &Connection, pending_slot: &PendingSlot) {
        // A *listed* member has a certificate whose name is in the configured list of members.
        let is_member = connection.client_identity.get().is_some_and(|peer| peer.is_listed_member);
        let kind = if is_member { ConnectionKind::Member } else { ConnectionKind::Client };
        // The queue may be full of connections of a guest that already has too many.
        if connection.guest.get().is_some() && self.try_admit(connection, kind) {
            pending_slot.release();
            return;
        }
        let _queue_permit = if is_member { None } else { self.client_queue.acquire().await.ok() };
        while !self.try_admit(connection, kind) {
            self.warn(
                "delaying new connections",
                "`max_connections` reached, and no connection is idle",
            );
            self.context.env.sleep(RETRY_INTERVAL).await;
        }
        pending_slot.release();
    }

    /// Admits the connection if a slot is free or another connection can be evicted. Returns
    /// whether it was admitted.
    ///
    /// Connections of group members are exempt from `max_connections` (`limits.max_clients`),
    /// because a process with a thousand groups has thousands of such connections. They are bounded
    /// only by `limits.max_admitted`, which is derived from the file descriptor limit.
    fn try_admit(&self, connection: &Connection, kind: ConnectionKind) -> bool {
        let Context { env, limits, .. } = &*self.context;
        let state = self.state.lock();
        // With at most `max_clients` connections, including pending ones, a slot is certainly free.
        if state.connections.len() > limits.max_clients {
            let usage = slot_usage(env.clock.now(), state.slots());
            let fits = usage.clients + usage.members < limits.max_admitted
                && (kind == ConnectionKind::Member || usage.clients < limits.max_clients);
            if !fits {
                let evicted =
                    usage.longest_idle_client.or_else(|| state.excess_connection(connection));
                let Some(evicted) = evicted else { return false };
                evicted.evict();
            }
        }
        connection.admit(kind);
        true
    }

    fn close(&self) {
        let mut state = self.state.lock();
        state.is_closing = true;
        self.stop_signal.notify_one();
        for connection in state.connections.values() {
            connection.stop();
        }
    }

    fn is_closed(&self) -> bool {
        let state = self.state.lock();
        state.has_accept_loop_ended && state.connections.is_empty()
    }

    fn on_accept_ended(&self) {
        self.state.lock().has_accept_loop_ended = true;
        self.task_ended.notify_waiters();
    }

    fn on_connection_ended(&self, id: u64) {
        let removed_connection = self.state.lock().connections.remove(&id);
        if let Some(connection) = removed_connection {
            connection.on_closed();
        }
        self.task_ended.notify_waiters();
    }

    fn warn(&self, message: &str, detail: &str) {
        let Context { env, log_limit, .. } = &*self.context;
        if let Some(suppressed) = log_limit.try_acquire(env.clock.now()) {
            slog::warn!(env.log, "{}", message; "detail" => detail, "suppressed" => suppressed);
        }
    }
}

/// Calls a closure when dropped.
struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

/// Returns whether an `accept` error affects only one connection, so that no pause is needed.
fn is_connection_error(error: &io::Error) -> bool {
    use std::io::ErrorKind::{
        ConnectionAborted, ConnectionReset, HostUnreachable, Interrupted, NetworkUnreachable,
    };
    matches!(
        error.kind(),
        ConnectionAborted | ConnectionReset | HostUnreachable | Interrupted | NetworkUnreachable
    )
}

const ADDRESS_IN_USE_MESSAGE: &str = "address is in use by another process or another `Runtime`; groups can share a port only if \
 they share a `Runtime`";

/// Converts a bind error into an [`RpcError::Listen`].
pub(crate) fn listen_error(endpoint: &Endpoint, error: &io::Error) -> RpcError {
    let reason = match error.kind() {
        io::ErrorKind::AddrInUse => ADDRESS_IN_USE_MESSAGE.to_owned(),
        _ => error.to_string(),
    };
    RpcError::Listen { endpoint: endpoint.clone(), reason }
}

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
