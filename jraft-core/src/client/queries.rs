//! Runs the queries of one request on a member, and decides when their answers are sent.
//!
//! The queries run concurrently, so that reads of a database share a view. The response has several
//! parts if some take longer than others. A slow query therefore delays no other, and runs only
//! once. The tests in `jraft-core/tests/client/slow_queries.rs` check this.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use jraft_spi::env::Env;

use super::protocol::{MAX_PART_BYTES, RequestHeader};
use super::results::{Results, response_limit_reached};
use crate::command::CommandResult;

/// The number of queries of one request that run at first. After an answer, it is the number of
/// answers that would fit into a response, which limits the memory for large ones.
const FIRST_RUNNING: usize = 8;
const MAX_RUNNING: usize = 256;
/// The time after which no further query starts, for a client that accepts no parts.
const MAX_SEQUENTIAL_TIME: Duration = Duration::from_millis(100);

/// The result of the query at a position of the request.
pub(super) type Answer = (usize, CommandResult);

/// The queries of one request that have no result in a response yet.
pub(super) struct Queries<W, F> {
    /// Starts one query for each item, the oldest first.
    waiting: W,
    running: FuturesUnordered<F>,
    /// An answer that belongs into the next part.
    unsent: Option<Answer>,
    /// The size of the largest answer so far, if there was one.
    largest_answer: Option<usize>,
    /// The size of `unsent` at the end of the last part.
    announced_bytes: usize,
    /// The number of waits without an answer. Each lets one more query run beside the slow ones.
    stalls: usize,
}

impl<W: Iterator<Item = F>, F: Future<Output = Answer>> Queries<W, F> {
    pub(super) fn new(waiting: W) -> Self {
        Self {
            waiting,
            running: FuturesUnordered::new(),
            unsent: None,
            largest_answer: None,
            announced_bytes: 0,
            stalls: 0,
        }
    }

    /// Returns the size of the answer that did not fit into the last part, or 0.
    pub(super) const fn announced_bytes(&self) -> usize {
        self.announced_bytes
    }

    /// Adds answers to `results`, until the next response is due.
    pub(super) async fn collect(
        &mut self,
        results: &mut Results,
        header: RequestHeader,
        env: &Env,
    ) {
        let Some(parts) = header.parts else {
            self.collect_in_sequence(results, env).await;
            return results.reject_pending(&response_limit_reached());
        };
        let collection_time = Duration::from_millis(parts.collection_ms.into());
        let respond_at = env.clock.now() + collection_time;
        let mut time_limit = pin!(async { env.clock.sleep_until(respond_at).await });
        let max_bytes = MAX_PART_BYTES + std::mem::take(&mut self.announced_bytes);
        loop {
            let next = tokio::select! {
                biased;
                next = self.next_answer(results.limit()) => next,
                () = &mut time_limit => None,
            };
            let Some((position, result)) = next else { return };
            if !results.try_add(position, &result, max_bytes) {
                self.announced_bytes = answer_len(&result).unwrap_or_default();
                self.unsent = Some((position, result));
                return;
            }
            // Queries that never wait would keep the timer from being polled.
            if env.clock.now() > respond_at {
                return;
            }
        }
    }

    /// Waits until the next part has an answer, for at most `timeout`.
    pub(super) async fn wait_for_answer(
        &mut self,
        results: &Results,
        timeout: Duration,
        env: &Env,
    ) {
        match env.timeout(timeout, self.next_answer(results.limit())).await {
            Some(answer) => self.unsent = answer,
            None => self.stalls += 1,
        }
    }

    /// Returns the next answer, or `None` after the last. `limit` is the size that a response may
    /// have. Cancel safe.
    async fn next_answer(&mut self, limit: usize) -> Option<Answer> {
        if self.unsent.is_some() {
            return self.unsent.take();
        }
        let fitting = self.largest_answer.map_or(FIRST_RUNNING, |len| limit / len.max(1));
        let room =
            (fitting.max(1) + self.stalls).min(MAX_RUNNING).saturating_sub(self.running.len());
        self.running.extend(self.waiting.by_ref().take(room));

        let (position, result) = self.running.next().await?;
        self.largest_answer = self.largest_answer.max(answer_len(&result));
        Some((position, result))
    }

    /// Runs one query at a time, so that none has to be dropped. The client sends the others again.
    async fn collect_in_sequence(&mut self, results: &mut Results, env: &Env) {
        let respond_at = env.clock.now() + MAX_SEQUENTIAL_TIME;
        for query in &mut self.waiting {
            let (position, result) = query.await;
            if !results.try_add(position, &result, results.limit()) || env.clock.now() >= respond_at
            {
                return;
            }
        }
    }
}

const fn answer_len(result: &CommandResult) -> Option<usize> {
    match result {
        CommandResult::Committed(_, answer) => Some(answer.len()),
        _ => None,
    }
}
