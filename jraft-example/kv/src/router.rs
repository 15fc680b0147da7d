//! Sends operations to their shards, in batches.
//!
//! Each shard has one worker for writes and one for reads. A worker has one batch in flight, and
//! the operations that arrive meanwhile form the next. So operations take effect in the order in
//! which they were queued, and those of all connections share a log entry or a read barrier.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jraft_cluster::placement::Placement;
use jraft_cluster::{ClusterClient, Shard};
use jraft_core::{Error, Rejection};
use tokio::sync::{mpsc, oneshot};

use crate::memory::Charge;
use crate::resp::Reply;
use crate::shard::api::{Read, ShardApi, Write};

/// The maximum number of operations in a batch, and their size. A larger operation is sent alone.
const MAX_BATCH_LEN: usize = 1024;
const MAX_BATCH_BYTES: usize = 512 << 10;

/// The reply to an operation, with the memory that it occupies.
pub type Response = oneshot::Receiver<(Reply, Charge)>;

/// Waits for the reply to an operation, and releases its memory.
pub async fn reply(response: &mut Response) -> Reply {
    let stopped = |_| Reply::Error("UNKNOWN the server is shutting down".into());
    response.await.map_or_else(stopped, |(reply, _)| reply)
}

/// The workers of all shards.
pub struct Router {
    pub(crate) cluster: ClusterClient<ShardApi>,
    /// Maps slots to shards, which never changes.
    first_placement: Arc<Placement>,
    writes: Vec<Queue<Write>>,
    reads: Vec<Queue<Read>>,
}

/// Each operation holds a [`Charge`], so the memory budget bounds the queue.
type Queue<O> = mpsc::UnboundedSender<Queued<O>>;

struct Queued<O> {
    operation: O,
    charge: Charge,
    queued_at: Instant,
    reply: oneshot::Sender<(Reply, Charge)>,
}

impl Router {
    /// Spawns the workers. A batch fails if its shard does not respond within `timeout`.
    pub fn start(cluster: &ClusterClient<ShardApi>, timeout: Duration) -> Self {
        let cluster = cluster.with_timeout(timeout);
        Self {
            writes: cluster.shards().into_iter().map(|it| spawn_worker(it, timeout)).collect(),
            reads: cluster.shards().into_iter().map(|it| spawn_worker(it, timeout)).collect(),
            first_placement: cluster.topology().placement,
            cluster,
        }
    }

    /// Returns the number of shards.
    pub const fn shards(&self) -> usize {
        self.writes.len()
    }

    /// Returns the shard that stores a hash slot.
    pub fn shard_of(&self, slot: u16) -> usize {
        self.first_placement.shard_of(slot.into())
    }

    /// Queues a write. `charge` must cover its size.
    pub fn write(&self, shard: usize, write: Write, charge: Charge) -> Response {
        enqueue(&self.writes[shard], write, charge)
    }

    /// Queues a read. It is not ordered with queued writes.
    pub fn read(&self, shard: usize, read: Read, charge: Charge) -> Response {
        enqueue(&self.reads[shard], read, charge)
    }
}

fn enqueue<O>(queue: &Queue<O>, operation: O, charge: Charge) -> Response {
    let (reply, response) = oneshot::channel();
    // If the worker has ended, the caller sees that `reply` was dropped.
    drop(queue.send(Queued { operation, charge, queued_at: Instant::now(), reply }));
    response
}

fn spawn_worker<O: Operation>(shard: Shard<ShardApi>, timeout: Duration) -> Queue<O> {
    let (queue, receiver) = mpsc::unbounded_channel();
    tokio::spawn(run_worker(shard, timeout, receiver));
    queue
}

async fn run_worker<O: Operation>(
    shard: Shard<ShardApi>,
    timeout: Duration,
    mut queue: mpsc::UnboundedReceiver<Queued<O>>,
) {
    let (mut waiting, mut max_len) = (VecDeque::new(), MAX_BATCH_LEN);
    loop {
        if waiting.is_empty() {
            let Some(first) = queue.recv().await else { return };
            waiting.push_back(first);
        }
        waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(max_len));
        while let Some(late) = waiting.pop_front_if(|it| it.queued_at.elapsed() >= timeout) {
            late.complete(not_executed("the shard did not respond to earlier commands"));
        }
        let batch = next_batch(&waiting, max_len);
        let len = batch.len();
        if len == 0 {
            continue;
        }
        let replies = O::send(&shard, batch).await.unwrap_or_else(|error| vec![error; len]);
        // The rest of a batch that was executed in part is sent again, so keep that rest short.
        max_len =
            (2 * if replies.len() < len { replies.len() } else { max_len }).clamp(1, MAX_BATCH_LEN);
        for (queued, reply) in waiting.drain(..len.min(replies.len())).zip(replies) {
            queued.complete(reply);
        }
    }
}

fn next_batch<O: Clone>(waiting: &VecDeque<Queued<O>>, max_len: usize) -> Vec<O> {
    let (mut batch, mut bytes) = (Vec::with_capacity(waiting.len().min(max_len)), 0);
    for queued in waiting.iter().take(max_len) {
        bytes += queued.charge.bytes();
        if bytes > MAX_BATCH_BYTES && !batch.is_empty() {
            break;
        }
        batch.push(queued.operation.clone());
    }
    batch
}

impl<O> Queued<O> {
    fn complete(mut self, mut reply: Reply) {
        /// A reply of this size is always delivered.
        const SMALL_REPLY_BYTES: usize = 1024;
        if reply.size() > SMALL_REPLY_BYTES && self.charge.budget().is_exhausted() {
            let message = "OOM the command was executed, but there is no memory for its reply";
            reply = Reply::Error(message.into());
        }
        self.charge.set(reply.size());
        // The connection may have closed.
        drop(self.reply.send((reply, self.charge)));
    }
}

/// A kind of operation, and how a batch of them is sent.
trait Operation: Clone + Send + Sync + 'static {
    /// Returns the replies to a prefix of `batch`, or the error for all of it.
    fn send(
        client: &Shard<ShardApi>,
        batch: Vec<Self>,
    ) -> impl Future<Output = Result<Vec<Reply>, Reply>> + Send;
}

impl Operation for Write {
    async fn send(client: &Shard<ShardApi>, batch: Vec<Self>) -> Result<Vec<Reply>, Reply> {
        let deletions = batch.iter().enumerate().filter(|(_, write)| write.frees_space());
        let deletions: Vec<_> = deletions.map(|(position, it)| (position, it.clone())).collect();
        let len = batch.len();
        let result = match client.propose(batch).await {
            Err(Error::Rejected(Rejection::NoSpace(reason))) => {
                let error = Reply::Error(format!("OOM the command was not executed: {reason}"));
                send_deletions(client, deletions, vec![error; len]).await
            }
            result => result,
        };
        result.map_err(|error| match error {
            Error::Rejected(rejection) => not_executed(rejection),
            // Even an evicted reply leaves it open how much of the batch was executed.
            other => Reply::Error(format!("UNKNOWN the write may or may not take effect: {other}")),
        })
    }
}

/// Sends the deletions of a batch that was rejected for lack of space, each with its position in
/// `replies`. Returns the replies up to the first deletion that was not executed.
async fn send_deletions(
    client: &Shard<ShardApi>,
    deletions: Vec<(usize, Write)>,
    mut replies: Vec<Reply>,
) -> Result<Vec<Reply>, Error> {
    let (positions, batch): (Vec<_>, Vec<_>) = deletions.into_iter().unzip();
    let executed = if batch.is_empty() { Vec::new() } else { client.propose(batch).await? };
    replies.truncate(positions.get(executed.len()).copied().unwrap_or(usize::MAX));
    positions.into_iter().zip(executed).for_each(|(position, reply)| replies[position] = reply);
    Ok(replies)
}

impl Operation for Read {
    async fn send(client: &Shard<ShardApi>, batch: Vec<Self>) -> Result<Vec<Reply>, Reply> {
        client.query(batch).await.map_err(not_executed)
    }
}

/// Returns the error for a command that is safe to retry. Cluster clients do so by themselves.
fn not_executed(reason: impl std::fmt::Display) -> Reply {
    Reply::Error(format!("CLUSTERDOWN the command was not executed: {reason}"))
}
