//! Intercepts the calls of the application's own clients. Each command is numbered before it is
//! proposed, so that the checks know where and how often it was applied, and which result its
//! client received.

use std::sync::Arc;

use jraft_core::sim::{ClientInterceptor, ProposalCallback};
use jraft_core::task::{RawHandle, RawProposal};
use jraft_core::{ProposeError, Rejection, RequestId};
use parking_lot::Mutex;

use super::checker::hash_of;
use crate::checks::linear::Completion;
use crate::sim::executor::ProcessId;
use crate::sim::observer::Observer;
use crate::sim::workload::command::{Call, Command, Output};
use crate::sim::workload::forwarding::{AttemptChecker, AttemptOutcome};
use crate::sim::workload::history::History;
use crate::sim::workload::requests::Attempt;

/// The interceptor of one client.
#[derive(Clone)]
pub(crate) struct Interceptor {
    pub(crate) observer: Arc<Observer>,
    pub(crate) history: Arc<History>,
    pub(crate) pid: ProcessId,
    /// The number of the client.
    pub(crate) client: u32,
    pub(crate) member: RawHandle,
    /// The executor poll of the client's last call, and the number of calls in that poll.
    pub(crate) calls: Arc<Mutex<(u64, u32)>>,
}

/// A client that makes this many calls in one poll is assumed to be in a busy loop.
const MAX_CALLS_PER_POLL: u32 = 10_000;

impl Interceptor {
    /// Counts a call, and panics in a busy loop, which would hang the simulation.
    fn count(&self) {
        let (poll, mut calls) = (self.observer.executor.polls(), self.calls.lock());
        *calls = if calls.0 == poll { (poll, calls.1 + 1) } else { (poll, 1) };
        assert!(calls.1 < MAX_CALLS_PER_POLL, "{MAX_CALLS_PER_POLL} calls without yielding");
    }

    fn begin(&self, call: Call) -> u64 {
        self.history.begin(self.client, 0, call, self.observer.executor.now())
    }

    /// Waits for the result of a proposal, passes it to the client, and checks it.
    async fn await_result(self, proposal: RawProposal, proposed: Proposed, tell: ProposalCallback) {
        let Self { observer, history, pid, client, member, .. } = self;
        let Proposed { number, attempt, has_id } = proposed;
        let result = proposal.with_index().await;
        let at = observer.executor.now();
        if let Err(error) = &result {
            observer
                .timeline
                .note(at, Some(pid.node), || format!("client {client} receives an error: {error}"));
        }
        let outcome = result.clone().map(|(reply, at)| (Output::app_reply(&reply), at));
        observer.executor.note(outcome.as_ref().map_or(0, |(answer, _)| hash_of(answer)));
        tell(outcome);
        if has_id && result.as_ref().is_err_and(is_client_error) {
            return observer.requests.iter().for_each(|requests| requests.ended(attempt));
        }
        let checker = AttemptChecker {
            observer,
            history: Arc::clone(&history),
            attempt,
            pid,
            number,
            member,
        };
        match checker.check(result).await {
            AttemptOutcome::Answered(answer) => {
                history.end(number, Completion::Returned { at, response: answer })
            }
            AttemptOutcome::Refused if !has_id => history.end(number, Completion::Failed),
            // The client may retry.
            AttemptOutcome::Refused | AttemptOutcome::Unknown => {}
        }
    }
}

/// A command that has been proposed to a member.
struct Proposed {
    number: u64,
    attempt: Attempt,
    has_id: bool,
}

impl ClientInterceptor for Interceptor {
    fn propose(&self, id: Option<RequestId>, command: &[u8], version: u32, tell: ProposalCallback) {
        let (executor, Some(requests)) = (&self.observer.executor, &self.observer.requests) else {
            return;
        };
        self.count();
        // Include the command in the digest, which exposes nondeterministic clients.
        executor.note(hash_of(command));
        let begin = || self.begin(Call::App);
        // A retry is the same operation.
        let number = id.map_or_else(begin, |id| requests.number_of(id, begin));
        let command = Command { number, key: 0, call: Call::App }.encode_with(command);
        let attempt = requests.begin(number, id, self.pid, executor.now());
        let proposal = self.member.propose_version(id, &command, version);
        let proposed = Proposed { number, attempt, has_id: id.is_some() };
        let task = self.clone().await_result(proposal, proposed, tell);
        executor.spawn(Some(self.pid), "request", Box::pin(task));
    }

    /// Panics: an invalid command is a bug in the client, which might otherwise retry forever.
    fn rejected(&self, error: &Rejection) {
        panic!("invalid command: {error}");
    }

    fn read(&self) -> Box<dyn FnOnce() + Send> {
        self.count();
        let (number, Self { observer, history, pid, .. }) =
            (self.begin(Call::AppRead), self.clone());
        Box::new(move || {
            if let Some(answer) = observer.table(pid).and_then(|table| table.read(0, Call::AppRead))
            {
                history.end(
                    number,
                    Completion::Returned { at: observer.executor.now(), response: answer },
                );
            }
        })
    }
}

/// Returns whether a retry failed because of the client: the reply was too large for the dedup
/// table, or the request ID was reused for another command.
fn is_client_error(error: &ProposeError) -> bool {
    matches!(error, ProposeError::ReplyEvicted { .. } | ProposeError::RequestIdReused { .. })
}
