//! Completes or requeues the calls of a request, and decides whether its member has failed.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::rpc::{RpcError, UserMessage};
use jraft_spi::{Endpoint, RaftError, Status};

use super::{Attempt, Failures, SESSION_LIFETIME, Sender, Session, Unresponsive};
use crate::client::call::{Category, Kind, PendingCall, error_of, retry_reason};
use crate::client::local::LocalMembers;
use crate::client::protocol::{self, GroupInfo, Response};
use crate::command::{CommandResult, Completed};

/// How long the client stays away from a member that has not responded to calls. Such a member may
/// still respond to probes.
const AVOID_MEMBER_FOR: Duration = Duration::from_secs(10);
/// A command that is this old when an overload begins is part of a burst.
const BURST_AGE: Duration = Duration::from_millis(100);
/// An overload has ended if no member has reported it for this long.
const OVERLOAD_GAP: Duration = Duration::from_secs(5);

/// What a member knows about its group, and a result for each call.
type Decoded = (GroupInfo, Vec<CommandResult>);

impl Sender {
    pub(super) fn on_response(
        &mut self,
        mut attempt: Attempt,
        response: Result<UserMessage, RpcError>,
    ) {
        let category = attempt.category();
        let has_timed_out =
            matches!(response, Err(RpcError::TimedOut { .. })) && category.is_some();
        // Another member would add the retries to the same queue, and has no limit yet.
        let is_queued =
            has_timed_out && self.last_response.shows_moving_queue(&attempt.to, attempt.sent_at);
        if has_timed_out && !is_queued {
            self.avoid(&attempt.to);
        }

        let response = self.decode_response(&attempt, response);
        let decoded = response.map(|response| self.keep_pending_calls(&mut attempt, response));
        let has_only_pending_calls = category.is_some() && attempt.calls.is_empty();
        if !has_only_pending_calls {
            self.on_outcome(attempt, decoded, is_queued);
        }
    }

    /// Moves the calls that have no result yet from `attempt` to a request for the next part.
    /// Returns the results of the others.
    fn keep_pending_calls(&mut self, attempt: &mut Attempt, response: Response) -> Decoded {
        let Response { info, results, ticket, announced_bytes } = response;
        let is_answer = |result: &CommandResult| matches!(result, CommandResult::Committed(..));
        if attempt.has_parts() && results.iter().flatten().any(is_answer) {
            self.last_answer_at = self.env.clock.now();
        }
        if let Some(ticket) = ticket {
            let mut is_pending = results.iter().map(Option::is_none);
            let pending: Vec<_> =
                attempt.calls.extract_if(.., |_| is_pending.next() == Some(true)).collect();
            let calls_sent_at = attempt.calls_sent_at.unwrap_or(attempt.sent_at);
            self.leave_if_stuck(&attempt.to, calls_sent_at);
            if pending.iter().any(PendingCall::is_awaited) {
                let member = attempt.to.clone();
                self.request_next_part(member, ticket, announced_bytes, pending, calls_sent_at);
            }
        }
        (info, results.into_iter().flatten().collect())
    }

    /// Sends new calls elsewhere if `member` has answered no query for the time of an attempt. Its
    /// queries may only be slow, so they continue, but its disk may also hang.
    fn leave_if_stuck(&mut self, member: &Endpoint, calls_sent_at: MonoTime) {
        let waiting_since = calls_sent_at.max(self.last_answer_at);
        if self.env.clock.now().since(waiting_since) > self.timeout.first_attempt() {
            self.avoid(member);
            self.route.on_failure(member);
        }
    }

    /// Handles the results of the calls of `attempt`, or the failure that is the result of each.
    /// `is_queued` is whether the request has timed out in the queue of a member that works.
    fn on_outcome(
        &mut self,
        attempt: Attempt,
        mut decoded: Result<Decoded, CommandResult>,
        is_queued: bool,
    ) {
        let category = attempt.category();
        let Attempt { to, sent_at, history_id, mut calls, .. } = attempt;
        let is_command = category == Some(Category::Commands);
        let is_overloaded =
            is_command && decoded.as_ref().is_ok_and(|(info, _)| info.is_overloaded);
        if let Ok((info, results)) = &mut decoded {
            self.measure_load(&to, info, category, &calls, results, sent_at);
            if is_overloaded {
                self.shed_rejected(&mut calls, results);
            }
        }
        let is_leader_disk_full = decoded.as_ref().is_ok_and(|(info, _)| info.is_leader_disk_full);
        let request_timeout_ms = decoded.as_ref().map_or(0, |(info, _)| info.request_timeout_ms);
        let (request_failure, results) = match decoded {
            // The history ID has changed since the request was sent, so ignore its information.
            Ok((_, results)) if history_id != self.history_id => (None, results),
            Ok((info, results)) => (self.on_group_info(&to, info, sent_at), results),
            Err(result) => (error_of(&result).cloned(), vec![result; calls.len()]),
        };
        let call_failure = self.on_results(calls, results);
        self.follow_request_timeout(Duration::from_millis(request_timeout_ms.into()));
        if is_queued {
            return;
        }

        let now = self.env.clock.now();
        match (request_failure, call_failure) {
            // Another member would only forward the commands to this one.
            (None, Some(status)) if is_command && is_leader_disk_full => {
                self.command_pause.start(now, (self.random)());
                self.give_up(Category::Commands, &status);
            }
            // Another member would only add the commands to the same queue.
            (None, Some(status)) if is_overloaded && status.is(RaftError::EBUSY) => {
                self.command_pause.start(now, (self.random)());
            }
            (None, Some(status)) if is_command => {
                if self.on_failure(&to, status) {
                    self.command_pause.start(now, (self.random)());
                }
            }
            (_, Some(status)) | (Some(status), None) => {
                if self.on_failure(&to, status.clone()) {
                    self.pause.start(now, (self.random)());
                    if category.is_none() {
                        self.on_probe_failure(&status);
                    }
                }
            }
            (None, None) if to == self.route.target => self.on_success(is_command),
            (None, None) => {}
        }
    }

    fn on_success(&mut self, is_command: bool) {
        self.failures = None;
        self.pause.reset_backoff();
        if is_command {
            self.command_pause.reset_backoff();
        }
    }

    fn avoid(&mut self, member: &Endpoint) {
        let avoid_until = self.env.clock.now() + AVOID_MEMBER_FOR;
        self.unresponsive = Some(Unresponsive { member: member.clone(), avoid_until });
    }

    fn measure_load(
        &mut self,
        from: &Endpoint,
        info: &GroupInfo,
        category: Option<Category>,
        calls: &[PendingCall],
        results: &[CommandResult],
        sent_at: MonoTime,
    ) {
        let now = self.env.clock.now();
        self.load.commit_latency = Duration::from_millis(info.commit_latency_ms.into());
        self.load.record_response(now.since(sent_at), category.is_none());
        if category == Some(Category::Commands) {
            let members = info.members.split(|byte| *byte == b',').count();
            let mut completed = Completed::none(self.load.latency_without_queue(), members);
            for (call, result) in calls.iter().zip(results) {
                if let CommandResult::Committed(index, _) = result {
                    completed.add((now + self.timeout.current()).since(call.deadline), *index);
                }
            }
            self.load.record_applied(&completed, now);
            if completed.count() > 0 {
                self.last_response.record_applied(from, sent_at, now);
            }
            if info.is_overloaded {
                self.last_response.record_overload(from, now);
            }
        }
    }

    /// Completes and removes the new commands that an overloaded member has rejected.
    ///
    /// Retries would prolong the overload. A command that was made well before the overload began
    /// is retried nevertheless, because it is part of a burst that this client has accepted.
    fn shed_rejected(&mut self, calls: &mut Vec<PendingCall>, results: &mut Vec<CommandResult>) {
        let now = self.env.clock.now();
        let current = self.overload.filter(|(_, last)| now.since(*last) < OVERLOAD_GAP);
        let began_at = current.map_or(now, |(first, _)| first);
        self.overload = Some((began_at, now));

        for (call, result) in std::mem::take(calls).into_iter().zip(std::mem::take(results)) {
            let is_busy =
                matches!(&result, CommandResult::Rejected(status) if status.is(RaftError::EBUSY));
            let is_new = call.deadline + BURST_AGE >= began_at + self.timeout.current();
            if is_busy && is_new && call.uncertainty.is_none() {
                call.complete(result);
            } else {
                calls.push(call);
                results.push(result);
            }
        }
    }

    /// Decodes the response to `attempt`. Fails with the result of each call.
    fn decode_response(
        &self,
        attempt: &Attempt,
        response: Result<UserMessage, RpcError>,
    ) -> Result<Response, CommandResult> {
        let from = &attempt.to;
        let body = response.map_err(|error| self.classify(from, error))?.body;
        protocol::decode_response(&body, attempt.calls.len(), attempt.has_parts()).map_err(
            |error| {
                let message = format!("malformed response from {from}: {error}");
                CommandResult::Unknown(Status::new(RaftError::EINTERNAL, message))
            },
        )
    }

    /// Completes or requeues the calls of a request. Returns why the member has failed, if it has.
    fn on_results(
        &mut self,
        calls: Vec<PendingCall>,
        results: Vec<CommandResult>,
    ) -> Option<Status> {
        let retries = results.iter().filter_map(retry_reason).count();
        // A member that has room for only a part of the batch has not failed.
        let has_progress = retries < results.len();
        let mut failure = None;
        for (call, result) in calls.into_iter().zip(results) {
            let Some(reason) = self.on_result(call, result) else { continue };
            if !(has_progress && reason.is(RaftError::EBUSY)) {
                failure = Some(reason);
            }
        }

        if retries > 0 || failure.is_some() {
            for waiting in &mut self.waiting {
                waiting.make_contiguous().sort_by_key(|call| call.deadline);
            }
        }
        failure
    }

    /// Fails the waiting calls if the error of a probe shows that they cannot succeed.
    fn on_probe_failure(&mut self, status: &Status) {
        // A probe has no calls, so only its version can be invalid.
        if status.is(RaftError::EACCES) || status.is(RaftError::EINVAL) {
            for call in self.waiting.iter_mut().flat_map(|waiting| waiting.drain(..)) {
                call.complete(CommandResult::Rejected(status.clone()));
            }
        }
        // A group that has responded before is probably restarting.
        let has_never_responded = self.max_bytes.is_none();
        if status.is(RaftError::ENOENT) && has_never_responded && self.has_tried_all_addresses() {
            self.give_up(Category::Commands, status);
            self.give_up(Category::Queries, status);
        }
    }

    /// Rejects waiting calls for a reason that is unlikely to end soon. Calls that are younger than
    /// one attempt remain, because the group may be starting or changing its leader. So do calls
    /// that may have been applied, because a retry may still find their result.
    fn give_up(&mut self, category: Category, status: &Status) {
        let latest_deadline =
            self.env.clock.now() + (self.timeout.current() - self.timeout.first_attempt());
        let waiting = &mut self.waiting[category as usize];
        for call in std::mem::take(waiting) {
            if call.deadline <= latest_deadline && call.uncertainty.is_none() {
                call.complete(CommandResult::Rejected(status.clone()));
            } else {
                waiting.push_back(call);
            }
        }
    }

    /// Returns an error if the member cannot serve commands.
    fn on_group_info(&mut self, from: &Endpoint, info: GroupInfo, at: MonoTime) -> Option<Status> {
        let session = info.session;
        let halt_reason = info.halt_reason.clone();
        self.max_bytes = Some(info.max_bytes as usize);
        if session.is_some() && info.history_id.is_some() {
            self.history_id = info.history_id;
        }
        let local_member = self.local.as_ref().and_then(LocalMembers::ready_member);
        self.route.on_response(from, info, local_member);

        let Some(session) = session else {
            let mut message = format!("{from} knows no leader of group {}", self.group);
            if let Some(reason) = halt_reason {
                message = format!("{message}, and {}", String::from_utf8_lossy(&reason));
            }
            return Some(Status::new(RaftError::EPERM, message));
        };
        // Replace the session before it expires, so that no command waits for a probe.
        if self.session.is_none_or(|current| at.since(current.requested_at) > SESSION_LIFETIME / 2)
        {
            self.session = Some(Session { id: session, requested_at: at });
        }
        None
    }

    /// Completes a call, or returns why it must be retried.
    fn on_result(&mut self, mut call: PendingCall, result: CommandResult) -> Option<Status> {
        let category = call.category() as usize;
        // Each member evicts replies according to its own memory, so ask one other member.
        if let CommandResult::ReplyEvicted(index) = result
            && self.route.address_count() > 1
            && call.evicted_at.is_none()
        {
            call.evicted_at = Some(index);
            let status = Status::new(RaftError::ENOENT, "the member does not have the reply");
            return self.on_result(call, CommandResult::Unknown(status));
        }

        let Some(status) = retry_reason(&result).cloned() else {
            // The group may have evicted the session, or its time may have changed in a restore.
            if error_of(&result).is_some_and(|status| status.is(RaftError::ESTALE))
                && let Kind::SessionCommand { session, .. } = call.kind
            {
                if self.session.is_some_and(|current| current.id == session) {
                    self.session = None;
                }
                // If no attempt has applied the command, it can move to a new session.
                if let CommandResult::Rejected(status) = &result
                    && call.uncertainty.is_none()
                {
                    call.kind = Kind::NewCommand;
                    self.waiting[category].push_front(call);
                    return Some(status.clone());
                }
            }
            call.complete(result);
            return None;
        };

        call.last_error = Some(status.clone());
        if call.is_command() && matches!(result, CommandResult::Unknown(_)) {
            call.uncertainty = Some(status.clone());
        }
        self.waiting[category].push_back(call);
        Some(status)
    }

    /// Moves to the next address if the current one has failed, and returns whether it did.
    fn on_failure(&mut self, failed: &Endpoint, status: Status) -> bool {
        if !self.route.on_failure(failed) {
            return false;
        }
        if let Some(failures) = &mut self.failures {
            failures.count += 1;
            // The error of a member that responds says more than that another address is down.
            if !status.is(RaftError::EHOSTDOWN) {
                failures.reason = status;
            }
        } else {
            self.failures = Some(Failures { count: 1, reason: status });
        }
        true
    }

    /// Converts a transport error to the result of each call in the request.
    fn classify(&self, to: &Endpoint, error: RpcError) -> CommandResult {
        let status = |code| Status::new(code, error.to_string());
        match &error {
            RpcError::Certificate { maybe_sent: false, .. } => {
                CommandResult::Rejected(status(RaftError::EBADNODE))
            }
            _ if error.is_not_sent() => CommandResult::Rejected(status(RaftError::EHOSTDOWN)),
            RpcError::Remote(remote) => match remote.error() {
                RaftError::ENOENT => {
                    let message = format!(
                        "{to} serves no clients of group {}: check the group name, and that the \
                         member calls `serve`",
                        self.group
                    );
                    CommandResult::Rejected(Status::new(RaftError::ENOENT, message))
                }
                // With these errors, the member has not started any call of the request.
                RaftError::EBUSY | RaftError::EACCES | RaftError::EINVAL | RaftError::EPERM => {
                    CommandResult::Rejected(remote.clone())
                }
                _ => CommandResult::Unknown(remote.clone()),
            },
            _ => CommandResult::Unknown(status(RaftError::ETIMEDOUT)),
        }
    }
}
