//! The commands that involve several shards or all machines. They are not atomic across shards.
//!
//! A cluster client sends `DBSIZE`, `KEYS` and `SCAN` to every master, and merges the replies. As
//! in Redis Cluster, a machine therefore answers them only for its own slots.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::server::Server;
use super::session::REDIS_VERSION;
use super::shards::{self, OPERATION_BYTES};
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
        Global::Scan(options) => scan(server, router, account, options).await,
        Global::Keys(pattern) => keys(server, router, pattern, charge).await,
        Global::DbSize => count_own_keys(server, router, account).await.map(Reply::Integer),
        Global::FlushAll => shards::flush(router, account).await,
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

/// Returns the shards whose keys this machine counts and lists, in ascending order.
fn own_shards(server: &Server, router: &Router) -> Vec<usize> {
    // The other machines appear as replicas of a single shard, and a replica has all its keys.
    if router.shards.len() == 1 {
        return vec![0];
    }
    let slots = Topology::new(&router.cluster.topology(), &server.config.me).first_own_slots();
    slots.into_iter().map(|slot| router.shard_of(slot)).collect()
}

async fn count_own_keys(server: &Server, router: &Router, account: &Arc<Account>) -> Result<i64> {
    shards::count_keys(router, account, own_shards(server, router)).await
}

/// Returns the slot of all keys that match `pattern`, if it has a hash tag before any wildcard.
fn slot_of_pattern(pattern: &[u8]) -> Option<u16> {
    let literal = pattern.split(|byte| b"*?[\\".contains(byte)).next()?;
    let open = literal.iter().position(|byte| *byte == b'{')?;
    let tag_len = literal[open + 1..].iter().position(|byte| *byte == b'}')?;
    (tag_len > 0).then(|| resp_rs::cluster::hash_slot(literal))
}

/// Returns the keys of a page of `shards`, and advances the cursor. At the end, that is 0.
async fn next_page(
    router: &Router,
    account: &Arc<Account>,
    shards: &[usize],
    scan: &mut Scan,
) -> Result<Vec<Reply>> {
    let start_of_next = |first: usize| {
        shards.iter().find(|shard| **shard >= first).map(|shard| (*shard as u64) << HASH_BITS)
    };
    let cursor = std::mem::take(&mut scan.cursor);
    // A later cursor is followed even if its shard has moved, so that no key of it is missed.
    let cursor = if cursor == 0 { start_of_next(0) } else { Some(cursor) };
    let Some(cursor) = cursor else { return Ok(Vec::new()) };
    let shard = cursor >> HASH_BITS;
    let Some(queues) = router.shards.get(shard as usize) else { return Ok(Vec::new()) };
    let first_hash = cursor & ((1 << HASH_BITS) - 1);
    let read = Read::Scan(Scan { cursor: first_hash, ..scan.clone() });
    let reply = queues.reads.call(read, account.charge(OPERATION_BYTES)).await?;
    let Reply::Array(mut keys) = reply else { return Err(reply) };

    let next_hash = if keys.is_empty() { None } else { Some(keys.remove(0)) };
    scan.cursor = match next_hash {
        Some(Reply::Integer(hash @ 1..)) => shard << HASH_BITS | hash.unsigned_abs(),
        _ => start_of_next(shard as usize + 1).unwrap_or(0),
    };
    Ok(keys)
}

async fn scan(server: &Server, router: &Router, account: &Arc<Account>, mut scan: Scan) -> Result {
    // A plain client must find the keys of a hash tag on any machine. A cluster client then gets
    // them several times, which `SCAN` permits.
    let shards = match scan.pattern.as_deref().and_then(slot_of_pattern) {
        Some(slot) => vec![router.shard_of(slot)],
        None => own_shards(server, router),
    };
    let mut keys = Vec::new();
    let mut bytes = 0;
    // Continue past the end of a shard, so that a small data set takes one call, as in Redis.
    loop {
        let page = next_page(router, account, &shards, &mut scan).await?;
        bytes += page.iter().map(Reply::size).sum::<usize>();
        scan.count = scan.count.saturating_sub(page.len() as u64);
        keys.extend(page);
        let has_reached_next_shard = scan.cursor > 0 && scan.cursor.trailing_zeros() >= HASH_BITS;
        if !has_reached_next_shard || scan.count == 0 || bytes > MAX_MESSAGE_BYTES / 8 {
            return Ok(Reply::Array(vec![Reply::string(scan.cursor), Reply::Array(keys)]));
        }
    }
}

async fn keys(server: &Server, router: &Router, pattern: Bytes, mut charge: Charge) -> Result {
    let shards = own_shards(server, router);
    let mut scan = Scan { count: u64::MAX, pattern: Some(pattern), ..Scan::default() };
    let mut keys = Vec::new();
    loop {
        let page = next_page(router, &charge.account, &shards, &mut scan).await?;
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
    // Only on request, because clients send `INFO` when they connect, and this needs the shards.
    if is_named("keyspace")
        && let Ok(keys) = count_own_keys(server, router, account).await
    {
        sections.push(("Keyspace", format!("db0:keys={keys}\n")));
    }

    sections.retain(|(name, _)| wants_all || is_named(name));
    let text: Vec<_> = sections.iter().map(|(name, lines)| format!("# {name}\n{lines}")).collect();
    Reply::Text(text.join("\n").replace('\n', "\r\n"))
}

#[cfg(test)]
mod tests {
    use super::slot_of_pattern;

    #[test]
    fn pattern_has_slot_only_if_all_its_keys_have_that_hash_tag() {
        for pattern in ["{foo}*", ":1:{foo}a?", "}{foo}{b}", "{foo}"] {
            assert_eq!(slot_of_pattern(pattern.as_bytes()), Some(12182), "{pattern}");
        }
        for pattern in ["*{foo}", "{f*o}", "{}{foo}*", "[{]foo}", r"{fo\o}", "{foo*", "foo", ""] {
            assert_eq!(slot_of_pattern(pattern.as_bytes()), None, "{pattern}");
        }
    }
}
