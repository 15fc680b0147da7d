//! Forms batches from a queue of operations, and delivers their replies.
//!
//! If expensive operations cut batches short, every second batch starts with the cheapest
//! connections, and the others with the oldest operations. So no connection can starve another.
//! The tests `cheap_command_overtakes_pipeline_of_expensive_ones` and
//! `short_script_overtakes_queue_of_endless_ones` check this.

use std::collections::{HashMap, VecDeque};
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use jraft_core::Runtime;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval};

use crate::memory::Charge;
use crate::resp::Reply;

/// The maximum number of operations in a batch, and their size. A larger operation is sent alone.
const MAX_BATCH_LEN: usize = 1024;
const MAX_BATCH_BYTES: usize = 512 << 10;
/// How often the operations of closed connections are dropped while a batch is in flight.
const CLEANUP_INTERVAL: Duration = Duration::from_millis(500);
/// The attempts for which an operation stays first, so that it can use its reservation.
const MAX_ATTEMPTS: u32 = 4;
/// The number of connections whose cost a worker remembers, and the cost of all others.
const MAX_CONNECTIONS: usize = 16_384;
const UNKNOWN_COST: Duration = Duration::from_millis(30);
/// How long a worker waits for the clients of the last batch. See [`Backlog::linger`].
const LINGER_TIME: Duration = Duration::from_millis(1);
/// It waits only if the next batch can reach the lower of these lengths, and not beyond the higher.
const MIN_LINGER_LEN: usize = 8;
const MAX_LINGER_LEN: usize = 64;

/// The reply to an operation, with the memory that it occupies.
pub(crate) type Response = oneshot::Receiver<(Reply, Charge)>;

/// Waits for the reply to an operation, and releases its memory.
pub(crate) async fn reply(response: &mut Response) -> Reply {
    match response.await {
        Ok((reply, _charge)) => reply,
        Err(_) => Reply::Error("UNKNOWN the server is shutting down".into()),
    }
}

/// Returns the error for a command that is safe to retry. Cluster clients do so by themselves.
pub(crate) fn not_executed(reason: impl std::fmt::Display) -> Reply {
    Reply::Error(format!("CLUSTERDOWN the command was not executed: {reason}"))
}

/// Sends the batches of one kind of operation to one shard.
pub(super) trait Sender<O>: Send + 'static {
    /// Returns the replies to a prefix of `batch`, or the error for all of it.
    fn send(
        &mut self,
        batch: &[Queued<O>],
        costs: &mut Costs,
    ) -> impl Future<Output = Result<Vec<Reply>, Reply>> + Send;
}

/// How long the operations of each connection occupy a shard, by the ID of the connection.
#[derive(Default)]
pub(super) struct Costs(HashMap<i64, Duration>);

impl Costs {
    pub(super) fn get<O>(&self, queued: &Queued<O>) -> Duration {
        self.0.get(&queued.charge.account.id).copied().unwrap_or(UNKNOWN_COST)
    }

    pub(super) fn set<O>(&mut self, queued: &Queued<O>, cost: Duration) {
        if self.0.len() >= MAX_CONNECTIONS {
            self.0.clear();
        }
        self.0.insert(queued.charge.account.id, cost);
    }
}

/// Each operation holds a [`Charge`], so the memory budget bounds the queue.
pub(crate) struct Queue<O>(mpsc::UnboundedSender<Queued<O>>);

pub(super) struct Queued<O> {
    pub(super) operation: O,
    charge: Charge,
    queued_at: Instant,
    reply: oneshot::Sender<(Reply, Charge)>,
}

impl<O: Send + Sync + 'static> Queue<O> {
    pub(super) fn start(sender: impl Sender<O>, timeout: Duration, runtime: &Runtime) -> Self {
        let (queue, receiver) = mpsc::unbounded_channel();
        tokio::spawn(run(sender, Backlog::new(receiver, timeout), runtime.clone()));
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

async fn run<O>(mut sender: impl Sender<O>, mut backlog: Backlog<O>, runtime: Runtime) {
    let mut costs = Costs::default();
    let mut max_len = MAX_BATCH_LEN;
    let mut failed_attempts = 0;
    let mut is_sorted_by_cost = false;
    let mut was_responsive = true;
    let mut cleanups = interval(CLEANUP_INTERVAL);
    cleanups.set_missed_tick_behavior(MissedTickBehavior::Delay);

    while let Some(batch) = backlog.next_batch(max_len).await {
        let sent_at = Instant::now();
        let result = {
            let mut send = pin!(sender.send(&batch, &mut costs));
            loop {
                tokio::select! {
                    biased;
                    result = &mut send => break result,
                    _ = cleanups.tick() => backlog.update(),
                }
            }
        };
        // If the shard has not responded, that explains the wait, and the status says why.
        let had_timeouts = std::mem::take(&mut backlog.has_timeouts);
        if had_timeouts && was_responsive && result.is_ok() {
            runtime.record_overload();
        }
        was_responsive = result.is_ok();
        let replies = result.unwrap_or_else(|error| vec![error; batch.len()]);

        let executed = replies.len();
        let expected_len = executed + backlog.waiting.len() + backlog.receiver.len();
        let is_partial = executed < batch.len();
        let mut rest = batch.into_iter();
        for (reply, queued) in replies.into_iter().zip(&mut rest) {
            queued.complete(reply);
        }
        for queued in rest.rev() {
            backlog.waiting.push_front(queued);
        }

        // The rest of a batch is sent again, so keep it short.
        let next_len = if is_partial && executed > 0 { 2 * executed + 32 } else { 2 * max_len };
        max_len = MAX_BATCH_LEN.min(next_len);
        failed_attempts = if executed == 0 { (failed_attempts + 1) % MAX_ATTEMPTS } else { 0 };
        if is_partial && failed_attempts == 0 {
            is_sorted_by_cost = !is_sorted_by_cost;
            backlog.sort(is_sorted_by_cost.then_some(&costs));
        }
        // Waiting pays only if it takes less time than another batch would.
        if !is_partial && sent_at.elapsed() >= 2 * LINGER_TIME {
            backlog.linger(expected_len).await;
        }
    }
}

/// The operations that are not in flight.
struct Backlog<O> {
    receiver: mpsc::UnboundedReceiver<Queued<O>>,
    waiting: VecDeque<Queued<O>>,
    timeout: Duration,
    /// Whether an operation has waited too long since the last batch.
    has_timeouts: bool,
}

impl<O> Backlog<O> {
    const fn new(receiver: mpsc::UnboundedReceiver<Queued<O>>, timeout: Duration) -> Self {
        Self { receiver, waiting: VecDeque::new(), timeout, has_timeouts: false }
    }

    fn update(&mut self) {
        self.waiting.extend(std::iter::from_fn(|| self.receiver.try_recv().ok()));
        self.waiting.retain(|queued| !queued.charge.account.is_closed.load(Relaxed));
    }

    /// Sorts by cost, if given, and then by age. Each connection keeps its order.
    fn sort(&mut self, costs: Option<&Costs>) {
        self.update();
        self.waiting.make_contiguous().sort_by_cached_key(|queued| {
            let rounded_cost = costs.map(|costs| costs.get(queued).as_millis() / 10);
            (rounded_cost, queued.queued_at)
        });
    }

    /// Waits briefly until `expected_len` operations are queued, like PostgreSQL's `commit_delay`.
    ///
    /// Busy clients send their next commands as soon as they have their replies. The first of those
    /// would otherwise take a log entry and an fsync for itself, while the others wait.
    async fn linger(&mut self, expected_len: usize) {
        if expected_len < MIN_LINGER_LEN {
            return;
        }
        let receive = async {
            while self.waiting.len() < expected_len.min(MAX_LINGER_LEN)
                && let Some(queued) = self.receiver.recv().await
            {
                self.waiting.push_back(queued);
            }
        };
        drop(tokio::time::timeout(LINGER_TIME, receive).await);
    }

    /// Waits for a batch, and rejects the operations that have waited too long.
    async fn next_batch(&mut self, max_len: usize) -> Option<Vec<Queued<O>>> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.is_empty() {
            if self.waiting.is_empty() {
                self.waiting.shrink_to(MAX_BATCH_LEN);
                self.waiting.push_back(self.receiver.recv().await?);
            }
            self.waiting.extend(std::iter::from_fn(|| self.receiver.try_recv().ok()).take(max_len));

            let now = Instant::now();
            while batch.len() < max_len
                && let Some(next) = self.waiting.pop_front_if(|next| next.fits_after(bytes))
            {
                if now - next.queued_at < self.timeout {
                    bytes += next.charge.bytes();
                    batch.push(next);
                } else {
                    self.has_timeouts = true;
                    next.complete(not_executed("the shard is overloaded, or does not respond"));
                }
            }
        }
        Some(batch)
    }
}

impl<O> Queued<O> {
    /// Returns whether this operation may be added to a batch of the given size.
    const fn fits_after(&self, batch_bytes: usize) -> bool {
        batch_bytes == 0 || batch_bytes + self.charge.bytes() <= MAX_BATCH_BYTES
    }

    fn complete(mut self, reply: Reply) {
        self.charge.set(reply.size());
        // The connection may have closed.
        drop(self.reply.send((reply, self.charge)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::{Account, Budget};

    /// Returns how long a worker waits for `expected_len` operations, of which some have arrived.
    async fn linger_time(expected_len: usize, arrived: usize) -> Duration {
        let account = Account::new(&Budget::new(1 << 20), 1);
        let (sender, receiver) = mpsc::unbounded_channel();
        let queue = Queue(sender);
        let mut backlog = Backlog::new(receiver, Duration::MAX);
        for _ in 0..arrived {
            drop(queue.push((), account.charge(1)));
        }
        let start = tokio::time::Instant::now();
        backlog.linger(expected_len).await;
        assert_eq!(backlog.next_batch(MAX_BATCH_LEN).await.unwrap().len(), arrived);
        start.elapsed()
    }

    /// Takes 30 ms for each batch, and executes its first operation if it responds.
    struct SlowShard {
        responds: bool,
    }

    impl Sender<()> for SlowShard {
        async fn send(&mut self, _: &[Queued<()>], _: &mut Costs) -> Result<Vec<Reply>, Reply> {
            tokio::time::sleep(Duration::from_millis(30)).await;
            if self.responds { Ok(vec![Reply::Ok]) } else { Err(not_executed("no leader")) }
        }
    }

    #[tokio::test]
    async fn long_wait_is_an_overload_only_if_the_shard_responds() {
        for responds in [true, false] {
            let log = jraft_test_support::logs::Messages::default();
            let runtime = Runtime::builder().logger(log.logger()).build().unwrap();
            let account = Account::new(&Budget::new(1 << 20), 1);
            let queue = Queue::start(SlowShard { responds }, Duration::from_millis(20), &runtime);
            // The later operations of a batch wait too long, and the next call starts a batch.
            for _ in 0..3 {
                let mut responses = [(); 3].map(|()| queue.push((), account.charge(1)));
                futures_util::future::join_all(responses.iter_mut().map(reply)).await;
            }
            slog::warn!(runtime.env().log, "the last line");
            log.wait_for("the last line");
            assert_eq!(log.containing("overloaded").len(), usize::from(responds));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn worker_waits_only_for_a_short_batch_of_many_clients() {
        assert_eq!(linger_time(20, 19).await, LINGER_TIME);
        assert_eq!(linger_time(20, 20).await, Duration::ZERO, "all have arrived");
        assert_eq!(linger_time(MIN_LINGER_LEN - 1, 1).await, Duration::ZERO, "few clients");
        assert_eq!(linger_time(500, MAX_LINGER_LEN).await, Duration::ZERO, "a long batch");
    }
}
