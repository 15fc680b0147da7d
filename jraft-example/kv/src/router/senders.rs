//! Sends a batch of reads, writes or programs to a shard.

use std::time::{Duration, Instant};

use jraft_core::{Error, Rejection};

use super::worker::{Costs, Queued, Sender, not_executed};
use crate::api::{Answer, Batch, Evaluation, Program, Query, Read, SenderId, ShardApi, Write};
use crate::limits::MAX_SCRIPT_TIME;
use crate::resp::Reply;

type Shard = jraft_cluster::Shard<ShardApi>;
type Replies = Result<Vec<Reply>, Reply>;

/// A script that takes this long is *slow*.
const TIME_SLICE: Duration = Duration::from_millis(100);
/// How long a batch waits for a reserved shard, until the worker checks its timeouts again.
const MAX_WAIT: Duration = Duration::from_secs(5);
/// The longest pause before a batch is sent again to a shard that is reserved.
const MAX_BACKOFF: Duration = Duration::from_millis(10);

fn operations<O: Clone>(batch: &[Queued<O>]) -> Vec<O> {
    batch.iter().map(|queued| queued.operation.clone()).collect()
}

/// Attributes a batch that was executed in part to the operation that has used up its budget.
fn record_cost<O>(batch: &[Queued<O>], replies: Vec<Reply>, costs: &mut Costs) -> Vec<Reply> {
    if (1..batch.len()).contains(&replies.len()) {
        let last = &batch[replies.len() - 1];
        costs.set(last, costs.get(last) + TIME_SLICE);
    }
    replies
}

pub(super) struct Reads(pub(super) Shard);

impl Sender<Read> for Reads {
    async fn send(&mut self, batch: &[Queued<Read>], costs: &mut Costs) -> Replies {
        match self.0.query(Query::Read(operations(batch))).await.map_err(not_executed)? {
            Answer::Read(replies) => Ok(record_cost(batch, replies, costs)),
            Answer::Evaluate(_) => Err(not_executed("the answer is of the wrong kind")),
        }
    }
}

pub(super) struct Writes {
    shard: Shard,
    id: SenderId,
}

impl Sender<Write> for Writes {
    async fn send(&mut self, batch: &[Queued<Write>], costs: &mut Costs) -> Replies {
        Ok(record_cost(
            batch,
            self.propose(batch.len(), |len| operations(&batch[..len])).await,
            costs,
        ))
    }
}

impl Writes {
    pub(super) fn new(shard: Shard) -> Self {
        Self { shard, id: fastrand::u32(1..) }
    }

    /// Returns the replies to a prefix of `len` writes. `prefix` returns that many of them. Waits
    /// for the reservations of other senders.
    async fn propose(&self, mut len: usize, prefix: impl Fn(usize) -> Vec<Write>) -> Vec<Reply> {
        let started_at = Instant::now();
        while started_at.elapsed() < MAX_WAIT {
            let mut result = self.shard.propose(Batch(prefix(len), self.id)).await;
            if let Err(Error::Rejected(Rejection::NoSpace(reason))) = result {
                let error = Reply::Error(format!("OOM the command was not executed: {reason}"));
                result = self.propose_deletions(prefix(len), error).await;
            }
            match result {
                Ok(Some(replies)) => return replies,
                // Each attempt adds an entry to the log.
                Ok(None) => tokio::time::sleep((started_at.elapsed() / 8).min(MAX_BACKOFF)).await,
                // The whole batch was undone. Only the write that has caused that should fail.
                Err(Error::Command(_)) if len > 1 => len /= 2,
                Err(error) => return vec![error_reply(error); len],
            }
        }
        Vec::new()
    }

    /// Sends only the writes that free space, and replies to the others with `error`. Returns the
    /// replies up to the first deletion that was not executed.
    async fn propose_deletions(
        &self,
        writes: Vec<Write>,
        error: Reply,
    ) -> Result<Option<Vec<Reply>>, Error> {
        let mut replies = vec![error; writes.len()];
        let deletions = writes.into_iter().enumerate().filter(|(_, write)| write.frees_space());
        let (positions, deletions): (Vec<usize>, Vec<Write>) = deletions.unzip();
        if positions.is_empty() {
            return Ok(Some(replies));
        }

        let Some(executed) = self.shard.propose(Batch(deletions, self.id)).await? else {
            return Ok(None);
        };
        let first_unexecuted = positions.get(executed.len()).copied();
        for (position, reply) in positions.into_iter().zip(executed) {
            replies[position] = reply;
        }
        if let Some(position) = first_unexecuted {
            replies.truncate(position);
        }
        Ok(Some(replies))
    }
}

fn error_reply(error: Error) -> Reply {
    match error {
        Error::Rejected(rejection) => not_executed(rejection),
        Error::Command(error) => {
            Reply::error(format!("the command failed, and had no effect: {error}"))
        }
        // Even an evicted reply leaves it open how much of the batch was executed.
        other => Reply::Error(format!("UNKNOWN the write may or may not take effect: {other}")),
    }
}

/// Evaluates programs, and commits their commands.
///
/// A program first gets one [`TIME_SLICE`], unless the last one of its connection took longer. If
/// that is not enough, it starts again with the full limit.
pub(super) struct Programs {
    commits: Writes,
    /// Whether the last commit was incomplete, so that the shard may be reserved.
    may_have_reservation: bool,
}

impl Programs {
    pub(super) fn new(shard: Shard) -> Self {
        Self { commits: Writes::new(shard), may_have_reservation: false }
    }

    /// Evaluates a prefix of `batch`. Each of the results has a reply.
    async fn evaluate(
        &self,
        batch: &[Queued<Program>],
        costs: &mut Costs,
    ) -> Result<Vec<Evaluation>, Reply> {
        // A slow program runs alone, because the results of others would become outdated.
        let fast_len = batch.iter().take_while(|queued| costs.get(queued) < TIME_SLICE).count();
        let batch = &batch[..fast_len.max(1)];
        let limit = if fast_len == 0 { MAX_SCRIPT_TIME } else { TIME_SLICE };

        let query = Query::Evaluate(operations(batch), limit);
        let answer = self.commits.shard.query(query).await.map_err(not_executed)?;
        let Answer::Evaluate(mut evaluations) = answer else {
            return Err(not_executed("the answer is of the wrong kind"));
        };

        for (queued, evaluation) in batch.iter().zip(&mut evaluations) {
            costs.set(queued, evaluation.elapsed);
            if evaluation.reply.is_none() && limit == MAX_SCRIPT_TIME {
                let message = format!("the script exceeds the time limit of {MAX_SCRIPT_TIME:?}");
                evaluation.reply = Some(Reply::error(message));
            }
        }
        evaluations.pop_if(|last| last.reply.is_none());
        Ok(evaluations)
    }
}

impl Sender<Program> for Programs {
    async fn send(&mut self, batch: &[Queued<Program>], costs: &mut Costs) -> Replies {
        let mut replies = Vec::new();
        let mut writes = Vec::new();
        for evaluation in self.evaluate(batch, costs).await? {
            replies.extend(evaluation.reply);
            writes.extend(evaluation.replay.map(Write::Replay));
        }
        // An empty commit releases the reservation.
        if writes.is_empty() && !self.may_have_reservation {
            return Ok(replies);
        }

        // The programs that need a commit are the last ones.
        let tentative = replies.split_off(replies.len() - writes.len());
        let results = self.commits.propose(writes.len(), |len| writes[..len].to_vec()).await;
        self.may_have_reservation = results.len() < tentative.len();
        for (result, reply) in results.into_iter().zip(tentative) {
            let is_committed = result == Reply::Ok;
            replies.push(if is_committed { reply } else { result });
        }
        Ok(replies)
    }
}
