//! A bounded pool for connections that have not authenticated yet.
//!
//! A port never stops accepting connections. If it stopped while the pool is full, legitimate
//! clients would queue behind an attacker in the kernel's backlog. Instead, when the pool is full,
//! each new connection evicts an old one.
//!
//! The tests `full_pool_waits_for_evicted_connection_to_close` and
//! `silent_connection_flood_does_not_affect_clients` check the bound and the eviction.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use super::{Accepted, Stream, address_host};

/// The connections of one port that have not authenticated yet.
///
/// Each connection is in one of three stages: nothing received, data received, or response sent.
/// When the pool is full, it selects the stage with the most connections, then the source host with
/// the most connections in that stage, and evicts that host's oldest connection. A flood therefore
/// evicts its own connections, but not those of clients on another host or in another stage.
pub struct PendingConnections {
    table: Arc<Mutex<Table>>,
    permits: Arc<Semaphore>,
}

impl std::fmt::Debug for PendingConnections {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PendingConnections").finish_non_exhaustive()
    }
}

/// A connection's slot in a [`PendingConnections`] pool. The slot is released on drop.
pub struct PendingSlot(Arc<Entry>);

impl std::fmt::Debug for PendingSlot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PendingSlot").finish_non_exhaustive()
    }
}

struct Entry {
    id: u64,
    host: String,
    table: Arc<Mutex<Table>>,
    evicted: Notify,
    permit: Mutex<Option<OwnedSemaphorePermit>>,
}

/// How far a connection has progressed. Indexes [`Table::stages`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Silent,
    Received,
    Responded,
}

/// Connections by ID. IDs are assigned in order of arrival.
type ConnectionsById = BTreeMap<u64, Arc<Entry>>;

#[derive(Default)]
struct Table {
    next_id: u64,
    /// For each stage, the connections by source host. No host has an empty map.
    stages: [BTreeMap<String, ConnectionsById>; 3],
}

impl PendingConnections {
    /// Returns the pool size of a port that may use `max_connections` file descriptors: a quarter
    /// of them, and at most 1,024.
    pub fn capacity_for(max_connections: usize) -> usize {
        (max_connections / 4).clamp(1, MAX_CAPACITY)
    }

    /// Creates an empty pool for up to `capacity` connections.
    pub fn new(capacity: usize) -> Self {
        Self { table: Arc::default(), permits: Arc::new(Semaphore::new(capacity)) }
    }

    /// Returns `true` if the next [`add`](Self::add) evicts a connection.
    pub fn is_full(&self) -> bool {
        self.permits.available_permits() == 0
    }

    /// Adds a new connection. Returns its slot, and the connection with its stream wrapped so that
    /// the pool can track its stage.
    ///
    /// If the pool is full, evicts another connection, and waits until the task that serves the
    /// evicted connection has closed it.
    pub async fn add(&self, Accepted { stream, from }: Accepted) -> (Accepted, PendingSlot) {
        if self.is_full() {
            self.evict();
        }
        // This cannot fail, because the semaphore is never closed.
        let permit = Arc::clone(&self.permits).acquire_owned().await.ok();
        let mut table = self.table.lock();
        table.next_id += 1;
        let entry = Arc::new(Entry {
            id: table.next_id,
            host: address_host(&from).to_owned(),
            table: Arc::clone(&self.table),
            evicted: Notify::new(),
            permit: Mutex::new(permit),
        });
        table.insert(Stage::Silent, Arc::clone(&entry));
        let stream =
            Box::new(TrackedStream { stream, stage: Stage::Silent, entry: Arc::clone(&entry) });
        (Accepted { stream, from }, PendingSlot(entry))
    }

    /// Evicts one connection. Returns `false` if the pool is empty.
    pub fn evict(&self) -> bool {
        let mut table = self.table.lock();
        let Some(victim) = table.victim() else { return false };
        table.remove(&victim);
        victim.evicted.notify_one();
        true
    }
}

impl PendingSlot {
    /// Resolves when the connection is evicted. The task that serves the connection must then close
    /// it and drop this slot.
    pub async fn evicted(&self) {
        self.0.evicted.notified().await;
    }

    /// Takes the connection out of the pool, so that it is no longer a candidate for eviction.
    pub fn release(&self) {
        self.0.table.lock().remove(&self.0);
        self.0.permit.lock().take();
    }
}

impl Drop for PendingSlot {
    fn drop(&mut self) {
        self.release();
    }
}

impl Table {
    fn insert(&mut self, stage: Stage, entry: Arc<Entry>) {
        self.stages[stage as usize].entry(entry.host.clone()).or_default().insert(entry.id, entry);
    }

    fn remove(&mut self, entry: &Entry) -> Option<Arc<Entry>> {
        for hosts in &mut self.stages {
            let Some(connections) = hosts.get_mut(&entry.host) else { continue };
            let Some(removed_entry) = connections.remove(&entry.id) else { continue };
            if connections.is_empty() {
                hosts.remove(&entry.host);
            }
            return Some(removed_entry);
        }
        None
    }

    fn victim(&self) -> Option<Arc<Entry>> {
        // `max_by_key` returns the last of equal maxima. Iterate in reverse, so that a tie selects
        // the earlier stage.
        let stages = self.stages.iter().rev();
        let hosts =
            stages.max_by_key(|hosts| hosts.values().map(ConnectionsById::len).sum::<usize>())?;
        let connections = hosts
            .values()
            .max_by_key(|connections| (connections.len(), Reverse(connections.keys().next())))?;
        connections.values().next().cloned()
    }
}

/// A stream that advances the stage of its connection on the first read and the first write.
struct TrackedStream {
    stream: Box<dyn Stream>,
    stage: Stage,
    entry: Arc<Entry>,
}

impl TrackedStream {
    fn advance(&mut self, stage: Stage) {
        if self.stage < stage {
            self.stage = stage;
            let mut table = self.entry.table.lock();
            if let Some(entry) = table.remove(&self.entry) {
                table.insert(stage, entry);
            }
        }
    }
}

impl AsyncRead for TrackedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        self.advance(Stage::Received);
        Poll::Ready(result)
    }
}

impl AsyncWrite for TrackedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.advance(Stage::Responded);
        Pin::new(&mut self.stream).poll_write(context, buffer)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.advance(Stage::Responded);
        Pin::new(&mut self.stream).poll_write_vectored(context, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

const MAX_CAPACITY: usize = 1024;

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn fake_connection(from: &str) -> Accepted {
        let stream = tokio::io::join(tokio::io::repeat(0), tokio::io::sink());
        Accepted { stream: Box::new(stream), from: from.to_owned() }
    }

    fn add(pool: &PendingConnections, from: &str, stage: Stage) -> PendingSlot {
        let (mut connection, slot) = pool.add(fake_connection(from)).now_or_never().unwrap();
        if stage >= Stage::Received {
            connection.stream.read_u8().now_or_never().unwrap().unwrap();
        }
        if stage == Stage::Responded {
            connection.stream.write_u8(0).now_or_never().unwrap().unwrap();
        }
        slot
    }

    /// Returns the indexes of the first `count` connections that are evicted.
    fn eviction_order(connections: &[(&str, Stage)], count: usize) -> Vec<usize> {
        let pool = PendingConnections::new(connections.len());
        let slots: Vec<_> =
            connections.iter().map(|(from, stage)| add(&pool, from, *stage)).collect();
        let evict = |_| {
            assert!(pool.evict());
            slots.iter().position(|slot| slot.evicted().now_or_never().is_some()).unwrap()
        };
        (0..count).map(evict).collect()
    }

    #[test]
    fn single_host_flood_does_not_evict_other_hosts() {
        let hosts = ["member:1", "flood:1", "flood:2", "flood:3"];
        assert_eq!(eviction_order(&hosts.map(|from| (from, Stage::Silent)), 3), [1, 2, 0]);
    }

    #[test]
    fn single_stage_flood_does_not_evict_other_stages() {
        let stages = [Stage::Silent, Stage::Received, Stage::Responded];
        for flood_stage in stages {
            for other_stage in stages.into_iter().filter(|other_stage| *other_stage != flood_stage)
            {
                let connections = [
                    ("a:1", other_stage),
                    ("a:2", other_stage),
                    ("a:3", flood_stage),
                    ("b:1", flood_stage),
                    ("c:1", flood_stage),
                ];
                assert_eq!(eviction_order(&connections, 1), [2]);
            }
        }
    }

    #[test]
    fn full_pool_waits_for_evicted_connection_to_close() {
        let pool = PendingConnections::new(1);
        let first = add(&pool, "a:1", Stage::Silent);
        let mut second = pin!(pool.add(fake_connection("a:2")));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(first.evicted().now_or_never().is_some());
        drop(first);
        assert!(second.now_or_never().is_some());
    }

    #[test]
    fn released_connection_is_not_evicted() {
        let pool = PendingConnections::new(1);
        let (mut connection, slot) = pool.add(fake_connection("a:1")).now_or_never().unwrap();
        slot.release();
        connection.stream.read_u8().now_or_never().unwrap().unwrap();
        assert!(!pool.is_full() && !pool.evict());
    }
}
