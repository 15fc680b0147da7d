//! A call of a client, from when it is made until its caller has a result.

use jraft_spi::env::MonoTime;
use jraft_spi::{LogIndex, RaftError, Status};
use tokio::sync::oneshot;

use super::protocol::{Call, MAX_CALLS, MAX_QUERY_BATCH_BYTES, too_large_message};
use crate::command::{CommandResult, RequestId, RequestKey, SessionCall};

/// The payload of one request. A larger call is sent on its own.
pub(super) const MAX_REQUEST_BYTES: usize = 256 << 10;

/// What a caller asks for.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Query,
    NewRequestId,
    CommandWithId(RequestId),
    /// A command that has not been sent yet. It then becomes a `SessionCommand`.
    NewCommand,
    SessionCommand {
        session: RequestId,
        sequence: u64,
    },
}

/// Commands and queries have separate queues and requests, so that queries continue while commands
/// wait.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Category {
    Commands,
    Queries,
}

impl Category {
    /// Returns the maximum number of calls in a request.
    pub(super) const fn max_calls(self) -> usize {
        match self {
            Self::Commands => MAX_CALLS,
            // To a member of 00c3e06d, the header's `Parts` are one more call.
            Self::Queries => MAX_CALLS - 1,
        }
    }

    /// Returns the maximum payload of a request that has several calls.
    pub(super) const fn max_bytes(self) -> usize {
        match self {
            Self::Commands => MAX_REQUEST_BYTES,
            Self::Queries => MAX_QUERY_BATCH_BYTES,
        }
    }
}

/// A call whose caller has no result yet.
pub(super) struct PendingCall {
    pub(super) kind: Kind,
    pub(super) body: Vec<u8>,
    pub(super) deadline: MonoTime,
    /// Why an earlier attempt may have applied the command, if one may have.
    pub(super) uncertainty: Option<Status>,
    /// The index of the command, if a member has applied it but lacks the reply.
    pub(super) evicted_at: Option<LogIndex>,
    /// Why the last attempt failed.
    pub(super) last_error: Option<Status>,
    /// `None` once the call has timed out in flight.
    result: Option<oneshot::Sender<CommandResult>>,
}

impl PendingCall {
    pub(super) const fn new(
        kind: Kind,
        body: Vec<u8>,
        deadline: MonoTime,
        result: oneshot::Sender<CommandResult>,
    ) -> Self {
        Self {
            kind,
            body,
            deadline,
            uncertainty: None,
            evicted_at: None,
            last_error: None,
            result: Some(result),
        }
    }

    /// Returns `false` if the caller already has a result, or has dropped its future.
    pub(super) fn is_awaited(&self) -> bool {
        self.result.as_ref().is_some_and(|sender| !sender.is_closed())
    }

    pub(super) const fn sequence(&self) -> Option<u64> {
        if let Kind::SessionCommand { sequence, .. } = self.kind { Some(sequence) } else { None }
    }

    pub(super) fn to_call(&self, first_pending: u64) -> Call<'_> {
        match self.kind {
            Kind::Query => Call::Query(&self.body),
            Kind::NewRequestId => Call::NewRequestId,
            Kind::CommandWithId(id) => Call::Command(RequestKey::Id(id), &self.body),
            Kind::SessionCommand { session, sequence } => {
                let call = SessionCall { session, sequence, first_pending };
                Call::Command(RequestKey::Call(call), &self.body)
            }
            Kind::NewCommand => unreachable!("a command must have a session before it is sent"),
        }
    }

    pub(super) const fn category(&self) -> Category {
        match self.kind {
            Kind::Query | Kind::NewRequestId => Category::Queries,
            _ => Category::Commands,
        }
    }

    pub(super) fn is_command(&self) -> bool {
        self.category() == Category::Commands
    }

    /// Fails a call that is in flight at its deadline. The request continues for the other calls of
    /// its batch.
    pub(super) fn time_out_in_flight(&mut self, reason: String) {
        let status = Status::new(RaftError::ETIMEDOUT, reason);
        let result = match self.evicted_at {
            Some(index) => CommandResult::ReplyEvicted(index),
            None if self.is_command() => CommandResult::Unknown(status),
            None => CommandResult::Rejected(status),
        };
        self.deliver(result);
    }

    /// Fails a call that does not fit into a request.
    pub(super) fn reject_size(self, limit: usize) {
        let message = too_large_message(self.body.len(), limit);
        self.complete(CommandResult::Rejected(Status::new(RaftError::EINVAL, message)));
    }

    /// Delivers the final result. A rejection does not rule out an earlier attempt.
    pub(super) fn complete(mut self, result: CommandResult) {
        let result = if let Some(index) = self.evicted_at
            && error_of(&result).is_some()
        {
            CommandResult::ReplyEvicted(index)
        } else if let CommandResult::Rejected(last) = &result
            && let Some(status) = &self.uncertainty
        {
            let message = if last.message().contains(status.message()) {
                last.message().to_owned()
            } else {
                format!("{}; then {}", status.message(), last.message())
            };
            // After `ESTALE`, no retry can find the result.
            let code = if last.is(RaftError::ESTALE) { last.error() } else { status.error() };
            CommandResult::Unknown(Status::new(code, message))
        } else {
            result
        };
        self.deliver(result);
    }

    /// Sends `result` to the caller, unless that already has one.
    fn deliver(&mut self, result: CommandResult) {
        if let Some(sender) = self.result.take() {
            // The caller may have dropped its future.
            drop(sender.send(result));
        }
    }
}

/// Returns the error in `result` if another attempt may succeed.
pub(super) fn retry_reason(result: &CommandResult) -> Option<&Status> {
    use RaftError::{EACCES, EINVAL, ENOSPC, ESTALE, EVERSION};
    // An upgrade outlasts a call, whose retries would delay the calls behind it.
    let final_errors = [EINVAL, EACCES, ESTALE, ENOSPC, EVERSION];
    error_of(result).filter(|status| !final_errors.contains(&status.error()))
}

pub(super) const fn error_of(result: &CommandResult) -> Option<&Status> {
    match result {
        CommandResult::Rejected(status) | CommandResult::Unknown(status) => Some(status),
        _ => None,
    }
}
