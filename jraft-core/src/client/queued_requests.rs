//! Lets a client keep waiting for a member that is slow only because it works through a queue.
//!
//! A client that gave up on such a member would send its commands again, through another one. They
//! would wait in the same queue, and lengthen it, so that further requests time out.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::Endpoint;
use jraft_spi::env::{BoxFuture, Env, MonoTime};
use jraft_spi::rpc::{RpcError, UserMessage};

use crate::sync::Mutex;

type Response = BoxFuture<'static, Result<UserMessage, RpcError>>;

/// The latest response to commands. The futures of the requests in flight share it.
#[derive(Clone, Default)]
pub(super) struct LastResponse(Arc<Mutex<Option<Received>>>);

struct Received {
    from: Endpoint,
    at: MonoTime,
    /// When the latest request of which a command was applied had been sent.
    applied_request_sent_at: MonoTime,
}

impl LastResponse {
    /// Records a response that shows a working queue: its commands were applied, or rejected
    /// because of an overload. `applied_request_sent_at` is `None` in the second case.
    pub(super) fn record(
        &self,
        from: &Endpoint,
        applied_request_sent_at: Option<MonoTime>,
        now: MonoTime,
    ) {
        let mut last = self.0.lock();
        let previous = last.as_ref().map(|last| last.applied_request_sent_at);
        let applied_request_sent_at = previous.max(applied_request_sent_at).unwrap_or_default();
        *last = Some(Received { from: from.clone(), at: now, applied_request_sent_at });
    }

    /// Makes `response` fail after `timeout`, but extends that for as long as the request seems to
    /// wait in the queue of `member`.
    pub(super) fn limit_wait(
        &self,
        mut response: Response,
        member: Endpoint,
        timeout: Duration,
        env: &Env,
    ) -> Response {
        let last = self.clone();
        let clock = Arc::clone(&env.clock);
        let sent_at = clock.now();
        Box::pin(async move {
            let mut waiting_since = sent_at;
            loop {
                tokio::select! {
                    biased;
                    result = &mut response => return result,
                    () = clock.sleep_until(waiting_since + timeout) => {}
                }
                match last.latest_progress_before(&member, sent_at) {
                    Some(at) if at > waiting_since => waiting_since = at,
                    _ => return Err(RpcError::TimedOut { to: member, after: timeout }),
                }
            }
        })
    }

    /// Returns when `member` last responded, unless it has applied a request that was sent after
    /// `sent_at`. Its queue is in order, so the request of that time is then lost.
    fn latest_progress_before(&self, member: &Endpoint, sent_at: MonoTime) -> Option<MonoTime> {
        let last = self.0.lock();
        let last = last.as_ref()?;
        (last.from == *member && last.applied_request_sent_at <= sent_at).then_some(last.at)
    }
}
