//! Forms batches from a queue of operations, and delivers their replies.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, oneshot};

use crate::memory::Charge;
use crate::resp::Reply;

/// The maximum number of operations in a batch, and their size. A larger operation is sent alone.
const MAX_BATCH_LEN: usize = 1024;
const MAX_BATCH_BYTES: usize = 512 << 10;
/// The longest pause before a batch is sent again to a shard that is reserved.
const MAX_BACKOFF: Duration = Duration::from_millis(20);

/// The reply to an operation, with the memory that it occupies.
pub(crate) type Response = oneshot::Receiver<(Reply, Charge)>;

/// Waits for the reply to an operation, and releases its memory.
pub(crate) async fn reply(response: &mut Response) -> Reply {
    let stopped = |_| Reply::Error("UNKNOWN the server is shutting down".into());
    response.await.map_or_else(stopped, |(reply, _)| reply)
}

/// Returns the error for a command that is safe to retry. Cluster clients do so by themselves.
pub(crate) fn not_executed(reason: impl std::fmt::Display) -> Reply {
    Reply::Error(format!("CLUSTERDOWN the command was not executed: {reason}"))
}

/// Sends the batches of one kind of operation to one shard.
pub(super) trait Sender<O>: Send + 'static {
    /// May reorder the operations of different connections before each batch.
    fn prioritize(&mut self, _waiting: &mut [Queued<O>]) {}

    /// Called when no operation is left.
    fn on_idle(&mut self) {}

    /// Returns the replies to a prefix of `batch`, or the error for all of it.
    fn send(
        &mut self,
        batch: &[Queued<O>],
    ) -> impl Future<Output = Result<Vec<Reply>, Reply>> + Send;
}

/// Each operation holds a [`Charge`], so the memory budget bounds the queue.
pub(crate) struct Queue<O>(mpsc::UnboundedSender<Queued<O>>);

pub(super) struct Queued<O> {
    pub(super) operation: O,
    pub(super) charge: Charge,
    queued_at: Instant,
    reply: oneshot::Sender<(Reply, Charge)>,
}

impl<O: Send + Sync + 'static> Queue<O> {
    pub(super) fn start(sender: impl Sender<O>, timeout: Duration) -> Self {
        let (queue, receiver) = mpsc::unbounded_channel();
        tokio::spawn(run(sender, timeout, receiver));
        Self(queue)
    }

    /// Queues an operation. `charge` must cover its size.
    pub(crate) fn push(&self, operation: O, charge: Charge) -> Response {
        let (reply, response) = oneshot::channel();
        // If the worker has ended, the caller sees that `reply` was dropped.
        drop(self.0.send(Queued { operation, charge, queued_at: Instant::now(), reply }));
        response
    }

    /// Queues an operation, and waits for its reply.
    pub(crate) async fn call(&self, operation: O, charge: Charge) -> Result<Reply, Reply> {
        reply(&mut self.push(operation, charge)).await.into_result()
    }
}

async fn run<O>(
    mut sender: impl Sender<O>,
    timeout: Duration,
    mut queue: mpsc::UnboundedReceiver<Queued<O>>,
) {
    let (mut waiting, mut max_len, mut failed_attempts) = (VecDeque::new(), MAX_BATCH_LEN, 0);
    loop {
        if waiting.is_empty() {
            sender.on_idle();
            waiting.shrink_to(MAX_BATCH_LEN);
            let Some(first) = queue.recv().await else { return };
            waiting.push_back(first);
        }
        waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()));
        sender.prioritize(waiting.make_contiguous());
        while let Some(late) = waiting.pop_front_if(|it| it.queued_at.elapsed() >= timeout) {
            late.complete(not_executed(
                "the shard is busy with other commands, or does not respond",
            ));
        }
        let batch = next_batch(waiting.make_contiguous(), max_len, timeout);
        if batch.is_empty() {
            continue;
        }
        let replies = sender.send(batch).await.unwrap_or_else(|error| vec![error; batch.len()]);
        let executed = replies.len().min(batch.len());
        if executed == 0 {
            failed_attempts += 1;
            back_off(failed_attempts).await;
            continue;
        }
        // The rest of a batch that was executed in part is sent again, so keep that rest short.
        max_len =
            (2 * if executed < batch.len() { executed + 16 } else { max_len }).min(MAX_BATCH_LEN);
        failed_attempts = 0;
        waiting.drain(..executed).zip(replies).for_each(|(queued, reply)| queued.complete(reply));
    }
}

fn next_batch<O>(waiting: &[Queued<O>], max_len: usize, timeout: Duration) -> &[Queued<O>] {
    let (mut bytes, now) = (0, Instant::now());
    let fits = |queued: &&Queued<O>| {
        bytes += queued.charge.bytes();
        bytes <= MAX_BATCH_BYTES && now - queued.queued_at < timeout
    };
    let len = waiting.iter().take(max_len).take_while(fits).count();
    &waiting[..len.max(1).min(waiting.len())]
}

/// Most reservations end within a few attempts. Each attempt adds an entry to the log.
async fn back_off(failed_attempts: u64) {
    let delay = Duration::from_millis(failed_attempts / 4).min(MAX_BACKOFF);
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
}

impl<O> Queued<O> {
    fn complete(mut self, reply: Reply) {
        self.charge.set(reply.size());
        // The connection may have closed.
        drop(self.reply.send((reply, self.charge)));
    }
}
