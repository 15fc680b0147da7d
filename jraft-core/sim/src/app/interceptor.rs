//! Intercepts the proposals and reads of the client code under test. Each command is numbered
//! before it is proposed, so that the checks know at which index and how often it was applied, and
//! which result its client received.

use std::sync::Arc;

use jraft_core::sim::{ClientInterceptor, ProposalCallback, RawHandle, RawProposal};
use jraft_core::{Error, RaftError, Rejection, RequestId};
use parking_lot::Mutex;

use super::checker::hash_bytes;
use crate::checks::linear::Completion;
use crate::executor::ProcessId;
use crate::group::SimGroup;
use crate::timeline::columns::LineKind;
use crate::workload::command::{Call, Command, OUTPUT_BYTES, Output};
use crate::workload::forwarding::{AttemptChecker, AttemptOutcome};
use crate::workload::requests::Attempt;

/// The interceptor of one client.
#[derive(Clone)]
pub(crate) struct Interceptor {
    pub(crate) group: Arc<SimGroup>,
    pub(crate) pid: ProcessId,
    /// The number of the client.
    pub(crate) client: u32,
    /// The member to which the client submits its proposals.
    pub(crate) member: RawHandle,
    pub(crate) calls_in_poll: Arc<Mutex<CallsInPoll>>,
}

/// Counts the proposals and reads that a client makes without yielding.
#[derive(Default)]
pub(crate) struct CallsInPoll {
    /// The number of the executor poll during which the client last proposed or read.
    poll: u64,
    count: u32,
}

/// A client that makes this many calls in one poll is assumed to be in a busy loop.
const MAX_CALLS_PER_POLL: u32 = 10_000;
/// The key under which the history records every operation of the application. Keys matter only in
/// the register and counter workloads.
const UNUSED_KEY: u64 = 0;
/// The length of the longest reply that a group stores for retries.
const MAX_STORED_REPLY_BYTES: usize = 64 << 10;
/// Replies of this total length always fit. IDs that are ahead of the group time may use only a
/// quarter of the simulator's `reply_bytes`.
const MIN_REPLY_CAPACITY: usize = 1_000_000;

impl Interceptor {
    /// Counts a proposal or read. Panics if the client is in a busy loop, which would otherwise
    /// hang the simulation.
    fn count_call(&self) {
        let poll = self.group.executor.polls();
        let mut calls = self.calls_in_poll.lock();
        if calls.poll != poll {
            *calls = CallsInPoll { poll, count: 0 };
        }
        calls.count += 1;
        assert!(calls.count < MAX_CALLS_PER_POLL, "{MAX_CALLS_PER_POLL} calls without yielding");
    }

    fn begin_operation(&self, call: Call) -> u64 {
        self.group.history.begin(self.client, UNUSED_KEY, call, self.group.executor.now())
    }

    /// Waits for the result of a proposal, passes it to the client, and checks it.
    async fn await_result(
        self,
        proposal: RawProposal,
        pending: PendingProposal,
        callback: ProposalCallback,
    ) {
        let Self { group, pid, client, member, .. } = self;
        let PendingProposal { number, attempt, has_request_id } = pending;
        let result = proposal.with_index().await;
        let now = group.executor.now();
        if let Err(error) = &result {
            group.timeline.record_event(now, Some(pid.node), LineKind::Other, || {
                format!("client {client} receives an error: {error}")
            });
        }

        let outcome = result.clone().map(|(reply, index)| (Output::app_reply(&reply), index));
        let reply_hash = outcome.as_ref().map_or(0, |(reply, _)| hash_bytes(reply));
        group.executor.add_to_digest(reply_hash);
        callback(outcome);

        // The checks do not apply to an error that the client caused, so only record that the
        // attempt has ended.
        if has_request_id
            && result.as_ref().is_err_and(|error| is_client_error(&group, number, error))
        {
            if let Some(requests) = &group.request_tracker {
                requests.end_attempt(attempt);
            }
            return;
        }
        let checker = AttemptChecker { group: Arc::clone(&group), attempt, pid, number, member };
        match checker.check(result).await {
            AttemptOutcome::Succeeded(response) => {
                group.history.end(number, Completion::Returned { at: now, response })
            }
            AttemptOutcome::Rejected if !has_request_id => {
                group.history.end(number, Completion::Failed)
            }
            // Leave the operation open in the history: it may still be applied, or the client may
            // retry it with the same request ID.
            AttemptOutcome::Rejected | AttemptOutcome::Unknown => {}
        }
    }
}

/// A command that has been proposed to a member.
struct PendingProposal {
    /// The number of the operation in the history.
    number: u64,
    attempt: Attempt,
    /// Whether the client supplied a request ID.
    has_request_id: bool,
}

impl ClientInterceptor for Interceptor {
    fn propose(
        &self,
        id: Option<RequestId>,
        command: &[u8],
        version: u32,
        callback: ProposalCallback,
    ) {
        let Some(requests) = &self.group.request_tracker else { return };
        let executor = &self.group.executor;
        self.count_call();
        // Include the command in the run's digest. If the client is nondeterministic, two runs with
        // the same seed then have different digests.
        executor.add_to_digest(hash_bytes(command));

        let begin_operation = || self.begin_operation(Call::App);
        // A retry with the same request ID reuses the operation number of the first attempt.
        let number =
            id.map_or_else(begin_operation, |id| requests.operation_number(id, begin_operation));
        requests.record_command(number, hash_bytes(command));
        let command =
            Command { number, key: UNUSED_KEY, call: Call::App }.encode_with_app_command(command);

        let attempt = requests.begin(number, id, self.pid, executor.now());
        let proposal = self.member.propose_requiring_version(id, &command, version);
        let pending = PendingProposal { number, attempt, has_request_id: id.is_some() };
        let task = self.clone().await_result(proposal, pending, callback);
        executor.spawn(Some(self.pid), "request", Box::pin(task));
    }

    /// Panics, because an invalid command is a bug in the client, which might otherwise retry
    /// forever.
    fn rejected(&self, error: &Rejection) {
        panic!("invalid command: {error}");
    }

    /// Records the start of a linearizable read. The returned callback must be called when the read
    /// observes the state, and records that state as the read's result.
    fn read(&self) -> Box<dyn FnOnce() + Send> {
        self.count_call();
        let number = self.begin_operation(Call::AppRead);
        let Self { group, pid, .. } = self.clone();
        Box::new(move || {
            let Some(state) = group.machine_state(pid) else { return };
            if let Some(response) = state.read(UNUSED_KEY, Call::AppRead) {
                let at = group.executor.now();
                group.history.end(number, Completion::Returned { at, response });
            }
        })
    }
}

/// Returns whether a retry failed because of the client: the reply was too large for the dedup
/// table, or the request ID was reused for another command.
fn is_client_error(group: &SimGroup, request: u64, error: &Error) -> bool {
    match error {
        // Guarantee: "An ID that is reused for other command bytes fails with `RequestIdReused`".
        Error::Rejected(Rejection::RequestIdReused { .. }) => {
            group.request_tracker.as_ref().is_some_and(|requests| requests.is_id_reused(request))
        }
        // Guarantee: "The group stores replies of up to 64 KiB for retries" (`clients.md`), and
        // "After an eviction, a reply becomes `ReplyUnavailable`".
        Error::ReplyUnavailable { index, reason } if reason.is(RaftError::ENOENT) => {
            let Some(checker) = group.app_checker.get() else { return false };
            let Some(len) = checker.reply_len(*index) else { return false };
            OUTPUT_BYTES + len > MAX_STORED_REPLY_BYTES
                || checker.total_reply_len() > MIN_REPLY_CAPACITY
        }
        _ => false,
    }
}
