//! Sends a command to several shards, and merges their replies. It is not atomic across them.

use std::sync::Arc;

use futures_util::future::join_all;

use crate::api::{Read, Write};
use crate::memory::Account;
use crate::resp::Reply;
use crate::router::{self, Response, Router};

/// The approximate memory of a queued operation, apart from its arguments.
pub(super) const OPERATION_BYTES: usize = 256;

type Result<T = Reply> = std::result::Result<T, Reply>;

pub(super) fn cross_slot() -> Reply {
    Reply::Error("CROSSSLOT Keys in request don't hash to the same slot".into())
}

pub(super) async fn count_keys(
    router: &Router,
    account: &Arc<Account>,
    shards: impl IntoIterator<Item = usize>,
) -> Result<i64> {
    let mut responses = Vec::new();
    for shard in shards {
        let reads = &router.shards[shard].reads;
        responses.push(reads.push(Read::Count, account.charge(OPERATION_BYTES)));
    }
    numbers(responses).await.into_iter().sum()
}

pub(super) async fn flush(router: &Router, account: &Arc<Account>) -> Result {
    let mut responses = Vec::new();
    for shard in &router.shards {
        responses.push(shard.writes.push(Write::Flush, account.charge(OPERATION_BYTES)));
    }
    sum_writes(responses).await.map(|_| Reply::Ok)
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
