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

/// The latest responses to commands. The futures of the requests in flight share them.
#[derive(Clone, Default)]
pub(super) struct LastResponse(Arc<Mutex<Option<Received>>>);

/// The responses of one member. A time is zero if there has been no such response.
struct Received {
    from: Endpoint,
    applied_at: MonoTime,
    /// When the latest request of which a command was applied had been sent.
    applied_request_sent_at: MonoTime,
    overloaded_at: MonoTime,
}

impl LastResponse {
    /// Records that `from` has applied commands of the request that was sent at `sent_at`.
    pub(super) fn record_applied(&self, from: &Endpoint, sent_at: MonoTime, now: MonoTime) {
        self.update(from, |last| {
            last.applied_at = now;
            last.applied_request_sent_at = last.applied_request_sent_at.max(sent_at);
        });
    }

    /// Records that `from` has reported an overload.
    pub(super) fn record_overload(&self, from: &Endpoint, now: MonoTime) {
        self.update(from, |last| last.overloaded_at = now);
    }

    /// Returns whether `member` has both applied commands and reported an overload after `since`.
    pub(super) fn shows_moving_queue(&self, member: &Endpoint, since: MonoTime) -> bool {
        let last = self.0.lock();
        let of_member = last.as_ref().filter(|last| last.from == *member);
        of_member.is_some_and(|last| last.applied_at.min(last.overloaded_at) > since)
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
        let is_queued = last.from == *member && last.applied_request_sent_at <= sent_at;
        is_queued.then(|| last.applied_at.max(last.overloaded_at))
    }

    fn update(&self, from: &Endpoint, change: impl FnOnce(&mut Received)) {
        let mut last = self.0.lock();
        last.take_if(|last| last.from != *from);
        change(last.get_or_insert_with(|| Received {
            from: from.clone(),
            applied_at: MonoTime::ZERO,
            applied_request_sent_at: MonoTime::ZERO,
            overloaded_at: MonoTime::ZERO,
        }));
    }
}
