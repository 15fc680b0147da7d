//! Sends a batch of reads, writes or programs to a shard.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use jraft_core::{Error, Rejection};

use super::worker::{Queued, Sender, not_executed};
use crate::api::{Answer, Batch, Evaluation, Program, Query, Read, Reserve, ShardApi, Write};
use crate::limits::MAX_SCRIPT_TIME;
use crate::resp::Reply;
use crate::script::TIME_SLICE;

type Shard = jraft_cluster::Shard<ShardApi>;
type Replies = Result<Vec<Reply>, Reply>;

/// A reservation lasts for twice the time of an attempt, within these bounds.
const MIN_RESERVATION: Duration = Duration::from_millis(100);
const MAX_RESERVATION: Duration = Duration::from_secs(2);
/// The number of connections whose time in scripts a worker remembers.
const MAX_CONNECTIONS: usize = 16_384;

fn operations<O: Clone>(batch: &[Queued<O>]) -> Vec<O> {
    batch.iter().map(|queued| queued.operation.clone()).collect()
}

pub(super) struct Reads(pub(super) Shard);

impl Sender<Read> for Reads {
    async fn send(&mut self, batch: &[Queued<Read>]) -> Replies {
        match self.0.query(Query::Read(operations(batch))).await.map_err(not_executed)? {
            Answer::Read(replies) => Ok(replies),
            Answer::Evaluate(_) => Err(not_executed("the answer is of the wrong kind")),
        }
    }
}

pub(super) struct Writes(pub(super) Shard);

impl Sender<Write> for Writes {
    async fn send(&mut self, batch: &[Queued<Write>]) -> Replies {
        Ok(propose(&self.0, operations(batch), /* reserve */ None).await)
    }
}

/// Returns the replies to a prefix of `writes`.
async fn propose(shard: &Shard, writes: Vec<Write>, reserve: Option<Reserve>) -> Vec<Reply> {
    let deletions = writes.iter().enumerate().filter(|(_, write)| write.frees_space());
    let (positions, deletions) = deletions.map(|(position, it)| (position, it.clone())).unzip();
    let len = writes.len();
    let result = match shard.propose(Batch(writes, reserve)).await {
        Err(Error::Rejected(Rejection::NoSpace(reason))) => {
            let error = Reply::Error(format!("OOM the command was not executed: {reason}"));
            propose_deletions(shard, Batch(deletions, reserve), positions, vec![error; len]).await
        }
        result => result,
    };
    let error_reply = |error| match error {
        Error::Rejected(rejection) => not_executed(rejection),
        // Even an evicted reply leaves it open how much of the batch was executed.
        other => Reply::Error(format!("UNKNOWN the write may or may not take effect: {other}")),
    };
    result.unwrap_or_else(|error| vec![error_reply(error); len])
}

/// Sends the deletions of a batch that was rejected for lack of space. Each has a position in
/// `replies`. Returns the replies up to the first deletion that was not executed.
async fn propose_deletions(
    shard: &Shard,
    deletions: Batch,
    positions: Vec<usize>,
    mut replies: Vec<Reply>,
) -> Result<Vec<Reply>, Error> {
    let executed = if positions.is_empty() { Vec::new() } else { shard.propose(deletions).await? };
    replies.truncate(positions.get(executed.len()).copied().unwrap_or(usize::MAX));
    positions.into_iter().zip(executed).for_each(|(position, reply)| replies[position] = reply);
    Ok(replies)
}

/// Evaluates programs, and commits their commands.
///
/// The connection that has used the least time goes first. Until it has used a [`TIME_SLICE`], its
/// programs get no more than that, and start again if it is not enough. So short scripts do not
/// wait for a whole queue of endless ones.
pub(super) struct Programs {
    shard: Shard,
    owner: u64,
    /// The time in scripts since the queue was last empty, by the ID of the connection.
    used: HashMap<i64, Duration>,
    last_commit_time: Duration,
    /// Whether the last commit was incomplete, so that the shard may be reserved.
    may_have_reservation: bool,
}

impl Programs {
    pub(super) fn new(shard: Shard) -> Self {
        let owner = fastrand::u64(..);
        Self {
            shard,
            owner,
            used: HashMap::new(),
            last_commit_time: Duration::ZERO,
            may_have_reservation: false,
        }
    }

    fn used_by(&self, queued: &Queued<Program>) -> Duration {
        self.used.get(&queued.charge.account.id).copied().unwrap_or_default()
    }

    /// Evaluates a prefix of `batch`. Each of the results has a reply.
    async fn evaluate(&mut self, batch: &[Queued<Program>]) -> Result<Vec<Evaluation>, Reply> {
        let limit = |it| if self.used_by(it) < TIME_SLICE { TIME_SLICE } else { MAX_SCRIPT_TIME };
        let limits: Vec<_> = batch.iter().map(limit).collect();
        let query = Query::Evaluate(operations(batch).into_iter().zip(limits.clone()).collect());
        let Answer::Evaluate(mut evaluations) =
            self.shard.query(query).await.map_err(not_executed)?
        else {
            return Err(not_executed("the answer is of the wrong kind"));
        };
        for ((queued, evaluation), limit) in batch.iter().zip(&mut evaluations).zip(limits) {
            *self.used.entry(queued.charge.account.id).or_default() += evaluation.elapsed;
            if evaluation.reply.is_none() && limit == MAX_SCRIPT_TIME {
                let message = format!("the script exceeds the time limit of {MAX_SCRIPT_TIME:?}");
                evaluation.reply = Some(Reply::error(message));
            }
        }
        evaluations.pop_if(|it| it.reply.is_none());
        Ok(evaluations)
    }
}

impl Sender<Program> for Programs {
    fn prioritize(&mut self, waiting: &mut [Queued<Program>]) {
        if self.used.len() > MAX_CONNECTIONS {
            self.used.clear();
        }
        // The sort is stable, so each connection keeps its order.
        waiting.sort_by_cached_key(|it| self.used_by(it).div_duration_f32(TIME_SLICE / 10) as u32);
    }

    fn on_idle(&mut self) {
        self.used.clear();
    }

    async fn send(&mut self, batch: &[Queued<Program>]) -> Replies {
        let (started_at, mut replies, mut writes) = (Instant::now(), Vec::new(), Vec::new());
        for evaluation in self.evaluate(batch).await? {
            replies.extend(evaluation.reply);
            writes.extend(evaluation.replay.map(Write::Replay));
        }
        // An empty commit releases the reservation.
        if writes.is_empty() && !self.may_have_reservation {
            return Ok(replies);
        }
        // The programs that need a commit are the last ones.
        let tentative = replies.split_off(replies.len() - writes.len());
        let evaluation_time = started_at.elapsed();
        let time = 2 * (evaluation_time + self.last_commit_time);
        let ms = time.clamp(MIN_RESERVATION, MAX_RESERVATION).as_millis() as u64;
        let results = propose(&self.shard, writes, Some(Reserve { owner: self.owner, ms })).await;
        self.last_commit_time = started_at.elapsed() - evaluation_time;
        self.may_have_reservation = results.len() < tentative.len();
        let confirm = |(result, reply)| if result == Reply::Ok { reply } else { result };
        replies.extend(results.into_iter().zip(tentative).map(confirm));
        Ok(replies)
    }
}
