//! The calls in flight on a connection, indexed by ID and by deadline. A call corresponds to an
//! `InvokeFuture` in SOFABolt.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jraft_spi::Endpoint;
use jraft_spi::env::MonoTime;
use jraft_spi::message::RaftResponse;
use jraft_spi::rpc::{ResponseCallback, RpcError, UserMessage};
use rustc_hash::FxHashMap;

use crate::bolt::ResponseFrame;
use crate::convert::{Expected, ResponseError, decode_response, decode_user_response};

/// The caller that awaits a response.
pub(super) enum Waiter {
    /// A Raft call, with the type of response that it expects.
    Raft(Expected, ResponseCallback),
    /// An application call.
    User(ResponseCallback<UserMessage>),
}

impl Waiter {
    const fn is_raft(&self) -> bool {
        matches!(self, Self::Raft(..))
    }

    /// Fails the call.
    pub(super) fn fail(self, error: RpcError) {
        match self {
            Self::Raft(_, on_response) => on_response(Err(error)),
            Self::User(on_response) => on_response(Err(error)),
        }
    }

    /// Decodes and delivers the response. `inspect` sees a Raft response before the caller does.
    pub(super) fn complete(
        self,
        server: &Endpoint,
        frame: &ResponseFrame,
        inspect: impl FnOnce(&RaftResponse),
    ) {
        let to_rpc_error = |error| match error {
            ResponseError::Remote(status) => RpcError::Remote(status),
            ResponseError::Unexpected(response) => {
                RpcError::Unexpected { to: server.clone(), response }
            }
        };
        match self {
            Self::Raft(expected, on_response) => {
                let result = decode_response(expected, frame);
                if let Ok(response) = &result {
                    inspect(response);
                }
                on_response(result.map_err(to_rpc_error));
            }
            Self::User(on_response) => {
                on_response(decode_user_response(frame).map_err(to_rpc_error));
            }
        }
    }
}

pub(super) struct Call {
    pub(super) sent_at: MonoTime,
    pub(super) timeout: Duration,
    pub(super) waiter: Waiter,
}

impl Call {
    fn deadline(&self) -> MonoTime {
        self.sent_at + self.timeout
    }
}

/// The calls in flight on one connection.
#[derive(Default)]
pub(super) struct PendingCalls {
    calls: FxHashMap<i32, Call>,
    deadlines: BTreeSet<(MonoTime, i32)>,
    /// The number of Raft calls. A live peer responds to these promptly, whereas an application
    /// call may take arbitrarily long. Only Raft calls are therefore used to detect an unresponsive
    /// peer.
    raft_calls: usize,
    /// The start of the current wait for a Raft response. Any received data ends or restarts the
    /// wait. The expiry of a call does not, because the wait's length is used to detect an
    /// unresponsive peer.
    awaiting_response_since: Option<MonoTime>,
}

impl PendingCalls {
    pub(super) fn len(&self) -> usize {
        self.calls.len()
    }

    pub(super) fn contains(&self, id: i32) -> bool {
        self.calls.contains_key(&id)
    }

    /// Adds a call. Returns whether the connection's timer must be rescheduled, because the call
    /// has the earliest deadline or sets `awaiting_response_since`.
    pub(super) fn insert(
        &mut self,
        id: i32,
        now: MonoTime,
        timeout: Duration,
        waiter: Waiter,
    ) -> bool {
        let starts_wait = waiter.is_raft() && self.awaiting_response_since.is_none();
        if starts_wait {
            self.awaiting_response_since = Some(now);
        }
        self.raft_calls += usize::from(waiter.is_raft());
        let call = Call { sent_at: now, timeout, waiter };
        let deadline = call.deadline();
        let previous_call = self.calls.insert(id, call);
        assert!(previous_call.is_none(), "request ID is already in use");
        self.deadlines.insert((deadline, id));
        starts_wait || self.deadlines.first() == Some(&(deadline, id))
    }

    /// Removes the call with this ID. Returns `None` if it has expired or is unknown.
    pub(super) fn remove(&mut self, id: i32) -> Option<Waiter> {
        let call = self.calls.remove(&id)?;
        self.deadlines.remove(&(call.deadline(), id));
        self.raft_calls -= usize::from(call.waiter.is_raft());
        Some(call.waiter)
    }

    /// Records that data was received. Resets `awaiting_response_since` to `now` if Raft calls are
    /// still pending, and clears it otherwise. The calls whose responses were in that data must
    /// already have been removed.
    pub(super) fn record_data_received(&mut self, now: MonoTime) {
        self.awaiting_response_since = (self.raft_calls > 0).then_some(now);
    }

    /// Returns the earliest deadline and `awaiting_response_since`.
    pub(super) fn next_deadline_and_awaiting_since(&self) -> (Option<MonoTime>, Option<MonoTime>) {
        (self.deadlines.first().map(|(deadline, _)| *deadline), self.awaiting_response_since)
    }

    /// Removes and returns one expired call.
    pub(super) fn pop_expired(&mut self, now: MonoTime) -> Option<Call> {
        let (deadline, id) = *self.deadlines.first()?;
        if deadline > now {
            return None;
        }
        self.deadlines.pop_first();
        let call = self.calls.remove(&id)?;
        self.raft_calls -= usize::from(call.waiter.is_raft());
        Some(call)
    }

    /// Removes all calls. They are returned in call order, unless the IDs have wrapped around.
    pub(super) fn drain(&mut self) -> Vec<Waiter> {
        let calls: BTreeMap<_, _> = std::mem::take(self).calls.into_iter().collect();
        calls.into_values().map(|call| call.waiter).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_completed_calls_and_expires_overdue_ones() {
        let mut pending = PendingCalls::default();
        let at = |secs: u64| MonoTime::from_nanos(secs * 1_000_000_000);
        let insert = |pending: &mut PendingCalls, id, secs| {
            let waiter = Waiter::User(Box::new(drop));
            pending.insert(id, at(0), Duration::from_secs(secs), waiter)
        };
        // The arguments are the call's ID and its timeout in seconds. The result is `true` if the
        // timer must be rescheduled.
        assert!(insert(&mut pending, 1, 5));
        assert!(!insert(&mut pending, 2, 7));
        assert!(insert(&mut pending, -3, 2));
        assert!(pending.remove(-3).is_some() && pending.remove(-3).is_none());
        assert_eq!(pending.next_deadline_and_awaiting_since(), (Some(at(5)), None));
        assert!(pending.pop_expired(at(4)).is_none());
        assert_eq!(pending.pop_expired(at(9)).map(|call| call.timeout.as_secs()), Some(5));
        assert_eq!(pending.len(), 1);
        assert_eq!(pending.drain().len(), 1);
        assert_eq!((pending.len(), pending.next_deadline_and_awaiting_since()), (0, (None, None)));
    }

    #[test]
    fn wait_starts_at_first_raft_call_and_restarts_when_data_arrives() {
        let mut pending = PendingCalls::default();
        let at = |secs: u64| MonoTime::from_nanos(secs * 1_000_000_000);
        let send = |pending: &mut PendingCalls, id, secs, timeout| {
            let waiter = Waiter::Raft(Expected::Ping, Box::new(drop));
            pending.insert(id, at(secs), Duration::from_secs(timeout), waiter)
        };
        // The arguments are the call's ID, its send time in seconds, and its timeout in seconds.
        assert!(send(&mut pending, 1, 1, 5));
        assert!(!send(&mut pending, 2, 2, 60));
        assert_eq!(pending.next_deadline_and_awaiting_since().1, Some(at(1)));
        pending.record_data_received(at(3));
        assert_eq!(
            pending.next_deadline_and_awaiting_since().1,
            Some(at(3)),
            "the wait must restart while calls are pending"
        );
        assert!(pending.pop_expired(at(6)).is_some() && pending.remove(2).is_some());
        assert_eq!(
            pending.next_deadline_and_awaiting_since(),
            (None, Some(at(3))),
            "expiry must not reset the wait"
        );
        pending.record_data_received(at(7));
        assert_eq!(pending.next_deadline_and_awaiting_since(), (None, None));
    }
}
