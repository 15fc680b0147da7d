//! The commands that involve all shards or all machines. They are not atomic across shards.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::server::Server;
use super::session::REDIS_VERSION;
use super::topology::{Topology, node_id};
use crate::command::Global;
use crate::limits::MAX_MESSAGE_BYTES;
use crate::memory::Charge;
use crate::resp::Reply;
use crate::router::{self, Response, Router};
use crate::shard::HASH_BITS;
use crate::shard::api::{Read, Write};

/// The approximate memory of a queued operation without keys.
const OPERATION_BYTES: usize = 256;

pub(super) async fn execute(server: &Server, router: &Router, command: Global) -> Reply {
    let shards = Shards { server, router };
    let topology = |format: fn(&Topology<'_>) -> Reply| {
        Ok(format(&Topology::new(&router.cluster.topology(), &server.config.me)))
    };
    match command {
        Global::Scan { cursor, count, pattern } => shards.scan(cursor, count, pattern).await,
        Global::Keys(pattern) => shards.keys(pattern).await,
        Global::DbSize => shards.count().await.map(Reply::Integer),
        Global::FlushAll => shards.flush().await,
        Global::Info(sections) => Ok(info(&shards, &sections).await),
        Global::ClusterMyId => Ok(Reply::string(node_id(&server.config.me))),
        Global::ClusterInfo => topology(|it| it.info()),
        Global::ClusterNodes => topology(|it| it.nodes()),
        Global::ClusterShards => topology(|it| it.shards()),
        Global::ClusterSlots => topology(|it| it.slots()),
    }
    .unwrap_or_else(|error| error)
}

struct Shards<'a> {
    server: &'a Server,
    router: &'a Router,
}

impl Shards<'_> {
    fn charge(&self) -> Charge {
        self.server.budget.charge(OPERATION_BYTES)
    }

    /// Sends an operation to all shards at once, and returns the replies or the first error.
    async fn broadcast(&self, send: impl Fn(usize) -> Response) -> Result<Vec<Reply>, Reply> {
        let responses: Vec<_> = (0..self.router.shards()).map(send).collect();
        // Waits for all, so that no write is still queued when the next command starts.
        futures_util::future::join_all(responses.into_iter().map(receive))
            .await
            .into_iter()
            .collect()
    }

    async fn count(&self) -> Result<i64, Reply> {
        let counts = self.broadcast(|shard| self.router.read(shard, Read::Count, self.charge()));
        let number = |reply: &Reply| if let Reply::Integer(count) = reply { *count } else { 0 };
        Ok(counts.await?.iter().map(number).sum())
    }

    async fn flush(&self) -> Result<Reply, Reply> {
        match self.broadcast(|shard| self.router.write(shard, Write::Flush, self.charge())).await {
            Err(Reply::Error(reason)) => {
                Err(Reply::Error(format!("UNKNOWN only some shards may be flushed: {reason}")))
            }
            result => result.map(|_| Reply::Ok),
        }
    }

    /// Returns the cursor of the next page, or 0 at the end, and the keys of this one. A cursor is
    /// the shard followed by the hash of a key.
    async fn page(
        &self,
        cursor: u64,
        count: u64,
        pattern: Option<Bytes>,
    ) -> Result<(u64, Vec<Reply>), Reply> {
        let (shard, from) = (cursor >> HASH_BITS, cursor & ((1 << HASH_BITS) - 1));
        let shards = self.router.shards() as u64;
        if shard >= shards {
            return Ok((0, Vec::new()));
        }
        let read = Read::Scan { from, count, pattern };
        let reply = receive(self.router.read(shard as usize, read, self.charge())).await?;
        let Reply::Array(mut keys) = reply else { return Err(reply) };
        let next = match keys.drain(..keys.len().min(1)).next() {
            Some(Reply::Integer(hash @ 1..)) => shard << HASH_BITS | hash.unsigned_abs(),
            _ => ((shard + 1) % shards) << HASH_BITS,
        };
        Ok((next, keys))
    }

    async fn scan(
        &self,
        mut cursor: u64,
        count: u64,
        pattern: Option<Bytes>,
    ) -> Result<Reply, Reply> {
        let (mut keys, mut bytes) = (Vec::new(), 0);
        // Continue past the end of a shard, so that a small data set takes one call, as in Redis.
        loop {
            let (next, page) =
                self.page(cursor, count - keys.len() as u64, pattern.clone()).await?;
            let is_next_shard = next >> HASH_BITS > cursor >> HASH_BITS;
            bytes += page.iter().map(Reply::size).sum::<usize>();
            keys.extend(page);
            cursor = next;
            if !is_next_shard || keys.len() as u64 >= count || bytes > MAX_MESSAGE_BYTES / 8 {
                return Ok(Reply::Array(vec![Reply::string(cursor), Reply::Array(keys)]));
            }
        }
    }

    async fn keys(&self, pattern: Bytes) -> Result<Reply, Reply> {
        let (mut cursor, mut keys, mut charge) = (0, Vec::new(), self.charge());
        loop {
            let (next, page) = self.page(cursor, u64::MAX, Some(pattern.clone())).await?;
            charge.set(charge.bytes() + page.iter().map(Reply::size).sum::<usize>());
            if charge.bytes() > MAX_MESSAGE_BYTES {
                return Err(Reply::error("too many keys match: use SCAN"));
            }
            keys.extend(page);
            cursor = next;
            if cursor == 0 {
                return Ok(Reply::Array(keys));
            }
        }
    }
}

async fn receive(mut response: Response) -> Result<Reply, Reply> {
    match router::reply(&mut response).await {
        error @ Reply::Error(_) => Err(error),
        reply => Ok(reply),
    }
}

async fn info(shards: &Shards<'_>, wanted: &[Bytes]) -> Reply {
    let Shards { server, .. } = shards;
    let is_named = |name: &str| wanted.iter().any(|it| it.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = wanted.is_empty() || ["all", "default", "everything"].into_iter().any(is_named);
    let about = format!(
        "redis_version:{REDIS_VERSION}\njraft_kv_version:{}\nredis_mode:cluster\nprocess_id:{}\n\
         uptime_in_seconds:{}\n",
        env!("CARGO_PKG_VERSION"),
        std::process::id(),
        server.started_at.elapsed().as_secs(),
    );
    let clients = format!(
        "connected_clients:{}\nmaxclients:{}\nclient_memory_bytes:{}\n",
        server.clients.load(Ordering::Relaxed),
        server.config.max_clients,
        server.budget.used(),
    );
    let mut sections = vec![
        ("Server", about),
        ("Clients", clients),
        ("Persistence", "loading:0\n".into()),
        ("Replication", "role:master\n".into()),
        ("Cluster", "cluster_enabled:1\n".into()),
    ];
    // Only on request, because clients send `INFO` when they connect, and this needs every shard.
    if is_named("keyspace")
        && let Ok(keys) = shards.count().await
    {
        sections.push(("Keyspace", format!("db0:keys={keys}\n")));
    }
    sections.retain(|(name, _)| wants_all || is_named(name));
    let text: Vec<_> = sections.iter().map(|(name, lines)| format!("# {name}\n{lines}")).collect();
    Reply::Text(text.join("\n").replace('\n', "\r\n"))
}
