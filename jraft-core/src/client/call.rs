//! A call of a client, from when it is made until its caller has a result.

use jraft_spi::env::MonoTime;
use jraft_spi::{Endpoint, LogIndex, RaftError, Status};
use tokio::sync::oneshot;

use super::protocol::{Call, too_large_message};
use crate::command::{CommandResult, RequestId, RequestKey, SessionCall};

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
    pub(super) result: oneshot::Sender<CommandResult>,
}

impl PendingCall {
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

    /// Fails a call that is in flight to `member` at its deadline. The request continues for the
    /// other calls of its batch.
    pub(super) fn time_out_in_flight(&mut self, member: &Endpoint) {
        let status = Status::new(RaftError::ETIMEDOUT, format!("{member} did not respond in time"));
        let result = match self.evicted_at {
            Some(index) => CommandResult::ReplyEvicted(index),
            None if self.is_command() => CommandResult::Unknown(status),
            None => CommandResult::Rejected(status),
        };
        let (closed, _) = oneshot::channel();
        drop(std::mem::replace(&mut self.result, closed).send(result));
    }

    /// Fails a call that does not fit into a request.
    pub(super) fn reject_size(self, limit: usize) {
        let message = too_large_message(self.body.len(), limit);
        self.complete(CommandResult::Rejected(Status::new(RaftError::EINVAL, message)));
    }

    /// Delivers the final result. A rejection does not rule out an earlier attempt.
    pub(super) fn complete(self, result: CommandResult) {
        let evicted_at = self.evicted_at.filter(|_| error_of(&result).is_some());
        let result = evicted_at.map_or(result, CommandResult::ReplyEvicted);
        let result = match (result, self.uncertainty) {
            (CommandResult::Rejected(last), Some(status)) => {
                let message = format!("{}; then {}", status.message(), last.message());
                CommandResult::Unknown(Status::new(status.error(), message))
            }
            (result, _) => result,
        };
        // The caller may have dropped its future.
        drop(self.result.send(result));
    }
}

/// Returns the error in `result` if another attempt may succeed.
pub(super) fn retry_reason(result: &CommandResult) -> Option<&Status> {
    let is_final = [RaftError::EINVAL, RaftError::EACCES, RaftError::ESTALE, RaftError::ENOSPC];
    error_of(result).filter(|status| !is_final.contains(&status.error()))
}

pub(super) const fn error_of(result: &CommandResult) -> Option<&Status> {
    match result {
        CommandResult::Rejected(status) | CommandResult::Unknown(status) => Some(status),
        _ => None,
    }
}
