//! The application of a shard: its state machine, and its queries.

use std::ops::RangeInclusive;
use std::sync::Arc;

use jraft_cluster::{BoxError, InDatabase, Sharded};
use jraft_core::{ApplyContext, ApplyError, GroupTime, StoredApp, StoredHandle};
use jraft_core::{RaftError, Rejection, Status};
use jraft_db::rows::{self, Rows};

use crate::api::{Answer, Batch, Query, Read, ShardApi, Write};
use crate::keyspace::{Header, Keyspace};
use crate::resp::Reply;
use crate::script;

/// The application that the Raft group of a shard replicates.
#[derive(Default)]
pub struct Shard;

impl StoredApp for Shard {
    type Store = Rows;
    type Command = Batch;
    type Reply = Option<Vec<Reply>>;

    fn apply(
        &self,
        db: &rows::Transaction,
        context: &ApplyContext,
        batch: Batch,
    ) -> Result<Self::Reply, ApplyError> {
        Ok(Keyspace::update(db, |keyspace| {
            // This does nothing unless `on_time` has failed.
            keyspace.advance_time(context.time.0)?;
            keyspace.write_batch(batch)
        })?)
    }

    fn frees_space(Batch(writes, _): &Batch) -> bool {
        writes.iter().all(Write::frees_space)
    }

    fn on_time(&self, db: &rows::Transaction, context: &ApplyContext) -> Result<(), ApplyError> {
        Ok(Keyspace::update(db, |keyspace| keyspace.advance_time(context.time.0))?)
    }

    fn wake_at(
        &self,
        db: &rows::Transaction,
        _version: u32,
    ) -> Result<Option<GroupTime>, ApplyError> {
        Ok(Header::read(db)?.next_deadline.map(GroupTime))
    }
}

type Replica = StoredHandle<Shard>;

impl Sharded for Shard {
    type State = InDatabase;
    type Api = ShardApi;

    async fn query(replica: Replica, query: Query) -> Result<Answer, BoxError> {
        let now = replica.node().group_time().map(|time| time.0);
        match query {
            // Without an estimate, assume that any key may have expired.
            Query::Read(batch) => {
                Ok(Answer::Read(read(&replica, batch, now.unwrap_or(u64::MAX)).await?))
            }
            Query::Evaluate(programs, time_limit) => {
                let now = now.ok_or_else(|| failed("the replica does not know the group time"))?;
                let db = replica.read_local(rows::View::fork).await?;
                let evaluations = script::evaluate(db, now, programs, time_limit).await;
                Ok(Answer::Evaluate(evaluations.map_err(failed)?))
            }
        }
    }

    fn prune(keep: RangeInclusive<usize>, previous: Option<Option<Vec<Reply>>>) -> Option<Batch> {
        let cursor = match previous.flatten().as_deref() {
            Some([Reply::Integer(0)]) => return None,
            Some([Reply::Integer(next)]) => next.cast_unsigned(),
            // If the shard was reserved for a script at the time of the backup, the first page is
            // repeated until that reservation has expired.
            _ => 0,
        };
        Some(Batch(vec![Write::Prune { keep, cursor }], /* sender */ 0))
    }
}

async fn read(replica: &Replica, batch: Vec<Read>, now: u64) -> Result<Vec<Reply>, Rejection> {
    let batch = Arc::new(batch);
    let read_at = |now| {
        let batch = Arc::clone(&batch);
        replica.read_local(move |view| {
            let db = view.fork();
            let mut keyspace = Keyspace::new(&db, now)?;
            keyspace.read_batch(&batch).map(|replies| (replies, keyspace.is_outdated))
        })
    };
    let (replies, is_outdated) = read_at(now).await?.map_err(failed)?;
    if !is_outdated {
        return Ok(replies);
    }
    // This entry gets a timestamp from after the start of the query, so one is enough.
    replica.propose(Batch::default()).await.map_err(failed)?;
    let (replies, _) = read_at(/* now */ 0).await?.map_err(failed)?;
    Ok(replies)
}

/// Returns an error after which the client tries another replica.
fn failed(error: impl ToString) -> Rejection {
    Rejection::Failed(Status::new(RaftError::EIO, error.to_string()))
}
