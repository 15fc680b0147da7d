//! The calls that wait for an answer, by id and by deadline (`InvokeFuture`s of a `Connection`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::RaftResponse;
use jraft_spi::rpc::{RpcError, UserMessage};
use jraft_spi::{Endpoint, RaftError};
use tokio::sync::oneshot::Sender;

use crate::bolt::ResponseFrame;
use crate::convert::{Expected, ResponseError, decode_response, decode_user_response};

/// The caller that waits for an answer.
#[derive(Debug)]
pub(super) enum Waiter {
    Raft(Expected, Sender<Result<RaftResponse, RpcError>>),
    User(Sender<Result<UserMessage, RpcError>>),
}

impl Waiter {
    const fn is_of_protocol(&self) -> bool {
        matches!(self, Self::Raft(..))
    }

    /// Ends the call. It is no error if the caller has stopped waiting.
    pub(super) fn fail(self, error: RpcError) {
        match self {
            Self::Raft(_, to) => drop(to.send(Err(error))),
            Self::User(to) => drop(to.send(Err(error))),
        }
    }

    /// Hands over what arrived. Tells whether the process there has no node for the request.
    pub(super) fn answer(self, from: &Endpoint, frame: &ResponseFrame) -> bool {
        let explain = |error| match error {
            ResponseError::Remote(status) => RpcError::Remote(status),
            ResponseError::Unexpected(what) => {
                RpcError::Unexpected { to: from.clone(), response: what }
            }
        };
        match self {
            Self::Raft(expected, to) => tell(to, decode_response(expected, frame).map_err(explain)),
            Self::User(to) => tell(to, decode_user_response(frame).map_err(explain)),
        }
    }
}

/// Tells whether the answer says that there is no node, or no processor, for the request.
fn tell<T>(to: Sender<Result<T, RpcError>>, answer: Result<T, RpcError>) -> bool {
    let is_unknown = matches!(&answer, Err(RpcError::Remote(why)) if why.is(RaftError::ENOENT));
    // The caller may have stopped waiting.
    drop(to.send(answer));
    is_unknown
}

#[derive(Debug)]
pub(super) struct Call {
    pub(super) sent: MonoTime,
    pub(super) timeout: Duration,
    pub(super) waiter: Waiter,
}

impl Call {
    fn deadline(&self) -> MonoTime {
        self.sent + self.timeout
    }
}

/// The open calls of one connection.
#[derive(Debug, Default)]
pub(super) struct Table {
    calls: BTreeMap<i32, Call>,
    deadlines: BTreeSet<(MonoTime, i32)>,
    /// How many of them are requests of the protocol, which a living peer answers soon.
    of_protocol: usize,
    /// Since when these are without an answer, also if they have expired: the first one since something was last read.
    asked: Option<MonoTime>,
}

impl Table {
    pub(super) fn len(&self) -> usize {
        self.calls.len()
    }

    pub(super) fn contains(&self, id: i32) -> bool {
        self.calls.contains_key(&id)
    }

    /// Adds a call; tells whether [`Self::next_times`] became earlier.
    pub(super) fn insert(
        &mut self,
        id: i32,
        now: MonoTime,
        timeout: Duration,
        waiter: Waiter,
    ) -> bool {
        let is_first = waiter.is_of_protocol() && self.asked.is_none();
        if is_first {
            self.asked = Some(now);
        }
        self.of_protocol += usize::from(waiter.is_of_protocol());
        let call = Call { sent: now, timeout, waiter };
        let deadline = call.deadline();
        let replaced = self.calls.insert(id, call);
        assert!(replaced.is_none(), "the caller picks an id that is free");
        self.deadlines.insert((deadline, id));
        is_first || self.deadlines.first() == Some(&(deadline, id))
    }

    /// Takes out the call that an answer belongs to; none if it has expired, or never was.
    pub(super) fn remove(&mut self, id: i32) -> Option<Waiter> {
        let call = self.calls.remove(&id)?;
        self.deadlines.remove(&(call.deadline(), id));
        self.of_protocol -= usize::from(call.waiter.is_of_protocol());
        Some(call.waiter)
    }

    /// Something was read, and the answers in it are taken out.
    pub(super) fn heard(&mut self, now: MonoTime) {
        self.asked = (self.of_protocol > 0).then_some(now);
    }

    /// When the next call expires, and since when requests of the protocol wait in silence.
    pub(super) fn next_times(&self) -> (Option<MonoTime>, Option<MonoTime>) {
        (self.deadlines.first().map(|(deadline, _)| *deadline), self.asked)
    }

    /// Takes out one call that has expired.
    pub(super) fn expire(&mut self, now: MonoTime) -> Option<Call> {
        let (deadline, id) = *self.deadlines.first()?;
        if deadline > now {
            return None;
        }
        self.deadlines.pop_first();
        let call = self.calls.remove(&id)?;
        self.of_protocol -= usize::from(call.waiter.is_of_protocol());
        Some(call)
    }

    /// Takes out all calls, in the order in which they were made unless ids have wrapped around.
    pub(super) fn drain(&mut self) -> Vec<Waiter> {
        std::mem::take(self).calls.into_values().map(|call| call.waiter).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answered_calls_leave_nothing_behind_and_the_others_expire_in_order() {
        let mut table = Table::default();
        let at = |secs: u64| MonoTime::from_nanos(secs * 1_000_000_000);
        let insert = |table: &mut Table, id, secs| {
            let waiter = Waiter::User(tokio::sync::oneshot::channel().0);
            table.insert(id, at(0), Duration::from_secs(secs), waiter)
        };
        assert!(insert(&mut table, 1, 5));
        assert!(!insert(&mut table, 2, 7));
        assert!(insert(&mut table, -3, 2));
        assert!(table.remove(-3).is_some() && table.remove(-3).is_none());
        assert_eq!(table.next_times(), (Some(at(5)), None));
        assert!(table.expire(at(4)).is_none());
        assert_eq!(table.expire(at(9)).map(|call| call.timeout.as_secs()), Some(5));
        assert_eq!(table.len(), 1);
        assert_eq!(table.drain().len(), 1);
        assert_eq!((table.len(), table.next_times()), (0, (None, None)));
    }

    #[test]
    fn silence_counts_from_the_first_request_that_nothing_was_read_after() {
        let mut table = Table::default();
        let at = |secs: u64| MonoTime::from_nanos(secs * 1_000_000_000);
        let ask = |table: &mut Table, id, secs, timeout| {
            let waiter = Waiter::Raft(Expected::Ping, tokio::sync::oneshot::channel().0);
            table.insert(id, at(secs), Duration::from_secs(timeout), waiter)
        };
        assert!(ask(&mut table, 1, 1, 5));
        assert!(!ask(&mut table, 2, 2, 60));
        assert_eq!(table.next_times().1, Some(at(1)));
        table.heard(at(3));
        assert_eq!(table.next_times().1, Some(at(3)), "two still wait");
        assert!(table.expire(at(6)).is_some() && table.remove(2).is_some());
        assert_eq!(table.next_times(), (None, Some(at(3))), "expired is not answered");
        table.heard(at(7));
        assert_eq!(table.next_times(), (None, None));
    }
}
