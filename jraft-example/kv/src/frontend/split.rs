//! Splits a command among several shards, and merges their replies. It is not atomic across them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;

use crate::api::{Read, Write};
use crate::command;
use crate::memory::{Account, Charge};
use crate::resp::Reply;
use crate::router::{self, Response, Router};

/// The approximate memory of a queued operation, apart from its arguments.
pub(super) const OPERATION_BYTES: usize = 256;

type Result<T = Reply> = std::result::Result<T, Reply>;

pub(super) fn cross_slot() -> Reply {
    Reply::Error("CROSSSLOT Keys in request don't hash to the same slot".into())
}

pub(super) async fn read(router: &Router, read: Read, charge: Charge) -> Result {
    let account = &charge.account;
    match read {
        Read::Exists(keys) => {
            let responses = send_reads(router, account, &keys, Read::Exists);
            sum(responses.into_values()).await.map(Reply::Integer)
        }
        Read::GetMany(keys) => {
            let responses = send_reads(router, account, &keys, Read::GetMany);
            merge_values(router, &keys, responses).await
        }
        _ => Err(cross_slot()),
    }
}

pub(super) async fn write(router: &Router, write: Write, charge: Charge) -> Result {
    let account = &charge.account;
    match write {
        Write::Delete(keys) => {
            let parts = group_by_shard(router, &keys, /* words_per_key */ 1);
            let responses = send_writes(router, account, parts, Write::Delete);
            sum_writes(responses).await.map(Reply::Integer)
        }
        Write::SetMany { pairs, only_if_absent: false } => {
            let words: Vec<_> = pairs.into_iter().flat_map(|(key, value)| [key, value]).collect();
            let parts = group_by_shard(router, &words, /* words_per_key */ 2);
            let responses = send_writes(router, account, parts, set_many);
            sum_writes(responses).await.map(|_| Reply::Ok)
        }
        // `EXEC` reports the error, as it does for keys that were watched one by one.
        Write::Watch(_) => Ok(Reply::Ok),
        _ => Err(cross_slot()),
    }
}

pub(super) async fn count_keys(router: &Router, account: &Arc<Account>) -> Result<i64> {
    let mut responses = Vec::new();
    for shard in &router.shards {
        responses.push(shard.reads.push(Read::Count, account.charge(OPERATION_BYTES)));
    }
    sum(responses).await
}

pub(super) async fn flush(router: &Router, account: &Arc<Account>) -> Result {
    let mut responses = Vec::new();
    for shard in &router.shards {
        responses.push(shard.writes.push(Write::Flush, account.charge(OPERATION_BYTES)));
    }
    sum_writes(responses).await.map(|_| Reply::Ok)
}

/// Returns the `MSET` of alternating keys and values.
fn set_many(words: Vec<Bytes>) -> Write {
    let (pairs, _) = words.as_chunks::<2>();
    let pairs = pairs.iter().cloned().map(|[key, value]| (key, value)).collect();
    Write::SetMany { pairs, only_if_absent: false }
}

fn shard_of(router: &Router, key: &[u8]) -> usize {
    router.shard_of(resp_rs::cluster::hash_slot(key))
}

/// Returns the words of each shard. A key is the first of `words_per_key` words that stay together.
fn group_by_shard(
    router: &Router,
    words: &[Bytes],
    words_per_key: usize,
) -> BTreeMap<usize, Vec<Bytes>> {
    let mut parts = BTreeMap::<usize, Vec<Bytes>>::new();
    for chunk in words.chunks(words_per_key) {
        let shard = shard_of(router, &chunk[0]);
        parts.entry(shard).or_default().extend_from_slice(chunk);
    }
    parts
}

/// Queues a read of its keys for each shard that has any, and returns the responses by shard.
fn send_reads(
    router: &Router,
    account: &Arc<Account>,
    keys: &[Bytes],
    to_read: fn(Vec<Bytes>) -> Read,
) -> BTreeMap<usize, Response> {
    let mut responses = BTreeMap::new();
    for (shard, keys) in group_by_shard(router, keys, /* words_per_key */ 1) {
        let charge = account.charge(OPERATION_BYTES + command::size(&keys));
        responses.insert(shard, router.shards[shard].reads.push(to_read(keys), charge));
    }
    responses
}

/// Queues a write of its words for each shard in `parts`.
fn send_writes(
    router: &Router,
    account: &Arc<Account>,
    parts: BTreeMap<usize, Vec<Bytes>>,
    to_write: fn(Vec<Bytes>) -> Write,
) -> Vec<Response> {
    let mut responses = Vec::new();
    for (shard, words) in parts {
        let charge = account.charge(OPERATION_BYTES + command::size(&words));
        responses.push(router.shards[shard].writes.push(to_write(words), charge));
    }
    responses
}

async fn merge_values(
    router: &Router,
    keys: &[Bytes],
    responses: BTreeMap<usize, Response>,
) -> Result {
    let mut values = BTreeMap::new();
    let mut bytes = 0;
    for (shard, mut response) in responses {
        let reply = router::reply(&mut response).await;
        let Reply::Array(part) = reply else { return Err(reply) };
        for value in &part {
            value.add_to_array_size(&mut bytes)?;
        }
        values.insert(shard, part.into_iter());
    }

    let mut merged = Vec::new();
    for key in keys {
        if let Some(part) = values.get_mut(&shard_of(router, key)) {
            merged.extend(part.next());
        }
    }
    Ok(Reply::Array(merged))
}

/// Returns the integer in each reply, or 0 for `OK`.
async fn numbers(responses: impl IntoIterator<Item = Response>) -> Vec<Result<i64>> {
    let number = async |mut response| match router::reply(&mut response).await.into_result()? {
        Reply::Integer(number) => Ok(number),
        _ => Ok(0),
    };
    // Waits for all, so that no write is still queued when the next command starts.
    join_all(responses.into_iter().map(number)).await
}

async fn sum(responses: impl IntoIterator<Item = Response>) -> Result<i64> {
    numbers(responses).await.into_iter().sum()
}

async fn sum_writes(responses: Vec<Response>) -> Result<i64> {
    let results = numbers(responses).await;
    let are_all_rejected = results.iter().all(is_rejected);
    let total: Result<i64> = results.into_iter().sum();
    match total {
        Err(Reply::Error(reason)) if !are_all_rejected => {
            Err(Reply::Error(format!("UNKNOWN only some shards may have been written: {reason}")))
        }
        total => total,
    }
}

/// Returns whether a write has certainly had no effect.
fn is_rejected(result: &Result<i64>) -> bool {
    matches!(result, Err(Reply::Error(message)) if !message.starts_with("UNKNOWN"))
}
