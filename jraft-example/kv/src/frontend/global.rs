//! The commands that involve all shards or all machines. They are not atomic across shards.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::server::Server;
use super::session::REDIS_VERSION;
use super::split::{self, OPERATION_BYTES};
use super::topology::{Topology, node_id};
use crate::api::{Read, Scan};
use crate::command::Global;
use crate::keyspace::HASH_BITS;
use crate::limits::MAX_MESSAGE_BYTES;
use crate::memory::{Account, Charge};
use crate::resp::Reply;
use crate::router::Router;

type Result<T = Reply> = std::result::Result<T, Reply>;

pub(super) async fn execute(
    server: &Server,
    router: &Router,
    command: Global,
    charge: Charge,
) -> Result {
    let describe = |format: fn(&Topology<'_>) -> Reply| {
        Ok(format(&Topology::new(&router.cluster.topology(), &server.config.me)))
    };
    let account = &charge.account;
    match command {
        Global::Scan(options) => scan(router, account, options).await,
        Global::Keys(pattern) => keys(router, pattern, charge).await,
        Global::DbSize => split::count_keys(router, account).await.map(Reply::Integer),
        Global::FlushAll => split::flush(router, account).await,
        Global::Info(sections) => Ok(info(server, router, account, &sections).await),
        Global::ClusterMyId => Ok(Reply::string(node_id(&server.config.me))),
        Global::ClusterInfo => describe(|topology| topology.info()),
        Global::ClusterNodes => describe(|topology| topology.nodes()),
        Global::ClusterShards => describe(|topology| topology.shards()),
        Global::ClusterSlots => describe(|topology| topology.slots()),
        Global::ScriptLoad(script) => server.scripts.load(router, script, charge).await,
        Global::ScriptExists(shas) => Ok(server.scripts.exists(router, account, shas).await),
        Global::ScriptFlush => server.scripts.flush(router, charge).await,
    }
}

/// Returns the keys of a page, and advances the cursor. At the end, that is 0.
async fn next_page(router: &Router, account: &Arc<Account>, scan: &mut Scan) -> Result<Vec<Reply>> {
    let cursor = std::mem::take(&mut scan.cursor);
    let shard = cursor >> HASH_BITS;
    let Some(queues) = router.shards.get(shard as usize) else { return Ok(Vec::new()) };
    let first_hash = cursor & ((1 << HASH_BITS) - 1);
    let read = Read::Scan(Scan { cursor: first_hash, ..scan.clone() });
    let reply = queues.reads.call(read, account.charge(OPERATION_BYTES)).await?;
    let Reply::Array(mut keys) = reply else { return Err(reply) };

    let next_hash = if keys.is_empty() { None } else { Some(keys.remove(0)) };
    scan.cursor = match next_hash {
        Some(Reply::Integer(hash @ 1..)) => shard << HASH_BITS | hash.unsigned_abs(),
        _ => ((shard + 1) % router.shards.len() as u64) << HASH_BITS,
    };
    Ok(keys)
}

async fn scan(router: &Router, account: &Arc<Account>, mut scan: Scan) -> Result {
    let mut keys = Vec::new();
    let mut bytes = 0;
    // Continue past the end of a shard, so that a small data set takes one call, as in Redis.
    loop {
        let shard = scan.cursor >> HASH_BITS;
        let page = next_page(router, account, &mut scan).await?;
        bytes += page.iter().map(Reply::size).sum::<usize>();
        scan.count = scan.count.saturating_sub(page.len() as u64);
        keys.extend(page);
        let has_reached_next_shard = scan.cursor >> HASH_BITS > shard;
        if !has_reached_next_shard || scan.count == 0 || bytes > MAX_MESSAGE_BYTES / 8 {
            return Ok(Reply::Array(vec![Reply::string(scan.cursor), Reply::Array(keys)]));
        }
    }
}

async fn keys(router: &Router, pattern: Bytes, mut charge: Charge) -> Result {
    let mut scan = Scan { count: u64::MAX, pattern: Some(pattern), ..Scan::default() };
    let mut keys = Vec::new();
    loop {
        let page = next_page(router, &charge.account, &mut scan).await?;
        charge.set(charge.bytes() + page.iter().map(Reply::size).sum::<usize>());
        if charge.bytes() > MAX_MESSAGE_BYTES {
            return Err(Reply::error("too many keys match: use SCAN"));
        }
        keys.extend(page);
        if scan.cursor == 0 {
            return Ok(Reply::Array(keys));
        }
    }
}

async fn info(server: &Server, router: &Router, account: &Arc<Account>, wanted: &[Bytes]) -> Reply {
    let is_named =
        |name: &str| wanted.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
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
        server.metrics.connections.load(Ordering::Relaxed),
        server.config.max_clients,
        server.budget.used(),
    );
    let mut sections = vec![
        ("Server", about),
        ("Clients", clients),
        ("Memory", format!("number_of_cached_scripts:{}\n", server.scripts.len())),
        ("Persistence", "loading:0\n".into()),
        ("Replication", "role:master\n".into()),
        ("Cluster", "cluster_enabled:1\n".into()),
    ];
    // Only on request, because clients send `INFO` when they connect, and this needs every shard.
    if is_named("keyspace")
        && let Ok(keys) = split::count_keys(router, account).await
    {
        sections.push(("Keyspace", format!("db0:keys={keys}\n")));
    }

    sections.retain(|(name, _)| wants_all || is_named(name));
    let text: Vec<_> = sections.iter().map(|(name, lines)| format!("# {name}\n{lines}")).collect();
    Reply::Text(text.join("\n").replace('\n', "\r\n"))
}
