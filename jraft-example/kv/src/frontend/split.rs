//! Splits a command among several shards, and merges their replies. It is not atomic across them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;

use crate::api::{Read, Write};
use crate::command;
use crate::memory::{Account, Charge};
use crate::resp::Reply;
use crate::router::{self, Queues, Response, Router};

/// The approximate memory of a queued operation, apart from its arguments.
pub(super) const OPERATION_BYTES: usize = 256;

type Result<T = Reply> = std::result::Result<T, Reply>;

pub(super) fn cross_slot() -> Reply {
    Reply::Error("CROSSSLOT Keys in request don't hash to the same slot".into())
}

pub(super) async fn read(router: &Router, read: Read, charge: Charge) -> Result {
    let account = &charge.account;
    let send = |keys: &[Bytes], read: fn(_) -> Read| {
        split(router, account, keys.chunks(1), |it, keys, charge| it.reads.push(read(keys), charge))
    };
    match read {
        Read::Exists(keys) => {
            sum(send(&keys, Read::Exists).into_values()).await.map(Reply::Integer)
        }
        Read::GetMany(keys) => merge_values(router, &keys, send(&keys, Read::GetMany)).await,
        _ => Err(cross_slot()),
    }
}

pub(super) async fn write(router: &Router, write: Write, charge: Charge) -> Result {
    let account = &charge.account;
    let send = |words: &[Bytes], per_key, write: fn(Vec<Bytes>) -> Write| {
        let push = |it: &Queues, words, charge| it.writes.push(write(words), charge);
        sum_writes(split(router, account, words.chunks(per_key), push).into_values().collect())
    };
    let set_many = |words: Vec<Bytes>| {
        let pairs = words.as_chunks().0.iter().cloned().map(|[key, value]| (key, value)).collect();
        Write::SetMany { pairs, only_if_absent: false }
    };
    match write {
        Write::Delete(keys) => send(&keys, 1, Write::Delete).await.map(Reply::Integer),
        Write::SetMany { pairs, only_if_absent: false } => {
            let words = Vec::from_iter(pairs.into_iter().flat_map(<[_; 2]>::from));
            send(&words, 2, set_many).await.map(|_| Reply::Ok)
        }
        // `EXEC` reports the error, as it does for keys that were watched one by one.
        Write::Watch(_) => Ok(Reply::Ok),
        _ => Err(cross_slot()),
    }
}

pub(super) async fn count_keys(router: &Router, account: &Arc<Account>) -> Result<i64> {
    let send = |it: &Queues| it.reads.push(Read::Count, account.charge(OPERATION_BYTES));
    sum(Vec::from_iter(router.shards.iter().map(send))).await
}

pub(super) async fn flush(router: &Router, account: &Arc<Account>) -> Result {
    let send = |it: &Queues| it.writes.push(Write::Flush, account.charge(OPERATION_BYTES));
    sum_writes(router.shards.iter().map(send).collect()).await.map(|_| Reply::Ok)
}

fn shard_of(router: &Router, key: &[u8]) -> usize {
    router.shard_of(resp_rs::cluster::hash_slot(key))
}

/// Calls `send` for each shard, with those of `arguments` that start with one of its keys.
fn split<'a>(
    router: &Router,
    account: &Arc<Account>,
    arguments: impl Iterator<Item = &'a [Bytes]>,
    send: impl Fn(&Queues, Vec<Bytes>, Charge) -> Response,
) -> BTreeMap<usize, Response> {
    let mut parts = BTreeMap::<_, Vec<_>>::new();
    arguments
        .for_each(|it| parts.entry(shard_of(router, &it[0])).or_default().extend_from_slice(it));
    let send = |(shard, words): (usize, Vec<_>)| {
        let charge = account.charge(OPERATION_BYTES + command::size(&words));
        (shard, send(&router.shards[shard], words, charge))
    };
    parts.into_iter().map(send).collect()
}

async fn merge_values(
    router: &Router,
    keys: &[Bytes],
    responses: BTreeMap<usize, Response>,
) -> Result {
    let (mut values, mut bytes) = (BTreeMap::new(), 0);
    for (shard, mut response) in responses {
        let reply = router::reply(&mut response).await;
        let Reply::Array(part) = reply else { return Err(reply) };
        part.iter().try_for_each(|it| it.add_to_array_size(&mut bytes))?;
        values.insert(shard, part.into_iter());
    }
    let next = |key: &Bytes| values.get_mut(&shard_of(router, key))?.next();
    Ok(Reply::Array(keys.iter().filter_map(next).collect()))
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
    let is_rejected = |it: &_| matches!(it, Err(Reply::Error(it)) if !it.starts_with("UNKNOWN"));
    match (results.iter().all(is_rejected), results.into_iter().sum()) {
        (false, Err(Reply::Error(reason))) => {
            Err(Reply::Error(format!("UNKNOWN only some shards may have been written: {reason}")))
        }
        (_, result) => result,
    }
}
