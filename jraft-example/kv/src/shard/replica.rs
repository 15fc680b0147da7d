//! The application of a shard: its state machine, and its queries.

use std::sync::Arc;

use jraft_cluster::Sharded;
use jraft_core::store::Stored;
use jraft_core::{ApplyContext, ApplyError, GroupTime, StoredApp, StoredHandle};
use jraft_core::{RaftError, RaftGroupBuilder, RaftGroupService, Rejection, StartError, Status};
use jraft_db::rows::{self, Rows};

use super::api::{Read, ShardApi, Write};
use super::layout::Header;
use super::transaction::Transaction;
use super::view::View;
use crate::resp::Reply;

/// The application that the Raft group of a shard replicates.
pub struct Shard;

impl StoredApp for Shard {
    type Store = Rows;
    type Command = Vec<Write>;
    type Reply = Vec<Reply>;

    fn apply(
        db: &rows::Transaction,
        _: &ApplyContext,
        batch: Vec<Write>,
    ) -> Result<Vec<Reply>, ApplyError> {
        Ok(Transaction::run(db, |it| it.execute_batch(batch))?)
    }

    fn frees_space(batch: &Vec<Write>) -> bool {
        batch.iter().all(Write::frees_space)
    }

    fn on_time(db: &rows::Transaction, context: &ApplyContext) -> Result<(), ApplyError> {
        Ok(Transaction::run(db, |it| it.advance_time(context.time.0))?)
    }

    fn wake_at(db: &rows::Transaction, _version: u32) -> Result<Option<GroupTime>, ApplyError> {
        // The library wakes less often if the time stays the same, as it would while many keys with
        // one deadline are deleted.
        let Header { time, next_deadline, .. } = Header::read(db)?;
        Ok(next_deadline.map(|next| GroupTime(next.max(time.saturating_add(1)))))
    }
}

type Replica = StoredHandle<Shard>;

impl Sharded for Shard {
    type App = Stored<Self>;
    type Api = ShardApi;

    async fn start(builder: RaftGroupBuilder) -> Result<RaftGroupService<Replica>, StartError> {
        builder.start_stored().await
    }

    async fn query(replica: Replica, batch: Vec<Read>) -> Result<Vec<Reply>, Rejection> {
        let batch = Arc::new(batch);
        let read_at = |now| {
            let batch = Arc::clone(&batch);
            replica.read_local(move |db| View::new(db)?.execute_batch(&batch, now))
        };
        // Without an estimate, assume that any key may have expired.
        let now = replica.node().group_time().map_or(u64::MAX, |time| time.0);
        let (replies, is_outdated) = read_at(now).await?.map_err(failed)?;
        if !is_outdated {
            return Ok(replies);
        }
        // This entry gets a timestamp from after the start of the query, so one is enough.
        replica.propose(Vec::new()).await.map_err(failed)?;
        Ok(read_at(/* now */ 0).await?.map_err(failed)?.0)
    }
}

/// Returns an error after which the client tries another replica.
fn failed(error: impl ToString) -> Rejection {
    Rejection::Failed(Status::new(RaftError::EIO, error.to_string()))
}
