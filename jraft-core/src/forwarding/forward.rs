//! Forwards commands to the leader over the Raft port: the leader's request processor and the
//! sender's retry loop.
//!
//! A sender that gets no response sends a *fence*: a log entry after which the leader rejects the
//! sender's earlier commands. Each request carries the sender's *epoch*, which is the number of
//! fences that it has issued.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jraft_spi::env::MonoTime;
use jraft_spi::identity::Access;
use jraft_spi::rpc::{Replier, RpcError, UserMessage, UserProcessor, UserRequest};
use jraft_spi::{GroupId, PeerId, RaftError, Status, Term};
use tokio::sync::oneshot;

use super::command_result::{AppliedReply, CommandResult};
use super::envelope::{self, Content, Envelope, ForwardId, ForwardRequest};
use super::fences::Fences;
use super::member::Member;
use super::tracker::{FENCE_INTERVAL, InFlight, Resolution};
use super::versions::Requirements;
use crate::closure::{Done, Rejection, Task};
use crate::node::{Node, ProposeError};
use crate::node_status::Role;
use crate::sync::atomic::{AtomicBool, Ordering};

/// The delay before the first retry of a rejected command. It doubles with each retry. It starts
/// small because a typical cause of rejection is an election, which ends quickly.
pub(crate) const INITIAL_BACKOFF: Duration = Duration::from_millis(1);

/// The maximum delay between retries.
pub(crate) const MAX_BACKOFF: Duration = Duration::from_millis(50);

/// Timeout for one forwarded request. If it expires, the sender determines the command's result
/// from its own log.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the name of the RPC that forwards commands to `peer`.
pub(super) fn request_name(group: &GroupId, peer: &PeerId) -> String {
    format!("jraft.Call/{group}/{peer}")
}

/// Serves forwarded requests on the leader.
pub(super) struct ForwardProcessor {
    name: Arc<str>,
    member: Member,
    fences: Fences,
}

/// A forwarded command or fence that has passed validation.
struct ValidatedRequest {
    term: Term,
    /// The sender: `sender.origin` is the random ID that it generated at startup, and
    /// `sender.number` is its epoch.
    sender: ForwardId,
    is_fence: bool,
    payload: Bytes,
}

impl ForwardProcessor {
    pub(super) fn new(member: Member) -> Self {
        let name = request_name(member.node.group(), member.node.id()).into();
        Self { name, member, fences: Fences::default() }
    }

    /// Decodes and validates a request, so that the leader never appends an entry that the members
    /// would be unable to apply.
    fn validate(&self, request: &Bytes) -> Result<ValidatedRequest, Status> {
        let decode_error = |error: &dyn std::fmt::Display| {
            let message = format!("{} cannot decode the command: {error}", self.member.node.id());
            Status::new(RaftError::EINVAL, message)
        };
        let forward_request =
            ForwardRequest::decode(request).map_err(|error| decode_error(&error))?;
        let ForwardRequest { term, epoch, payload } = forward_request;
        self.check_term(term)?;
        let envelope = Envelope::decode(&payload).map_err(|error| decode_error(&error))?;
        let (forward_id, is_fence) = match envelope.content {
            Content::Fence(forward_id) => (Some(forward_id), true),
            Content::Command(command_offset) if envelope.time.is_none() => {
                let required_version =
                    (self.member.forwarding.app_info.required_version)(&payload[command_offset..]);
                let required_version = required_version.map_err(|error| {
                    let node_id = self.member.node.id();
                    decode_error(&format!(
                        "{error}; if a newer version sent it, upgrade {node_id} first"
                    ))
                })?;
                // Reject the command if it needs a protocol or application version that not all
                // members support yet.
                Requirements::new(required_version, envelope.request_id).check(&self.member)?;
                (envelope.forward_id, false)
            }
            Content::Command(_)
            | Content::Tick
            | Content::HashCheck
            | Content::RaiseVersion(_)
            | Content::EvictIds(_) => {
                return Err(decode_error(
                    &"only the leader may write timestamps and control entries",
                ));
            }
        };
        let origin = forward_id.map_or(0, |forward_id| forward_id.origin);
        Ok(ValidatedRequest {
            term,
            sender: ForwardId { origin, number: epoch },
            is_fence,
            payload,
        })
    }

    /// Rejects a request for any term but the current one. Without this check, a single request for
    /// a future term would block all forwarding in the current term: [`Fences`] remembers the
    /// highest term that it has seen, and rejects lower ones.
    fn check_term(&self, term: Term) -> Result<(), Status> {
        let node = &self.member.node;
        let current_term = node.inner().view.term();
        if term == current_term {
            return Ok(());
        }
        let message =
            format!("the request is for term {term}, but {} is in term {current_term}", node.id());
        Err(Status::new(RaftError::EPERM, message))
    }

    /// Queues the request for the log, unless a fence has invalidated it.
    fn enqueue(&self, validated: ValidatedRequest, reply: Replier) {
        let ValidatedRequest { term, sender, is_fence, payload } = validated;
        let permit = match self.fences.admit(term, sender, is_fence) {
            Ok(permit) => permit,
            Err(error) => return respond(&self.name, reply, &CommandResult::Rejected(error)),
        };
        let payload = if is_fence {
            payload
        } else {
            self.member.forwarding.clock.add_timestamp(&self.member.node, payload)
        };
        let name = Arc::clone(&self.name);
        let done =
            Done::new(move |outcome| respond(&name, reply, &CommandResult::from_outcome(outcome)));
        let task = Task::new(payload).expected_term(term).with_done(done);
        // The permit holds a lock until `enqueue` returns. A fence therefore cannot be admitted
        // between the admission of this request and its insertion into the queue.
        if let Err(rejected) = permit.run(|| self.member.node.enqueue(task)) {
            rejected.run_callback();
        }
    }
}

impl UserProcessor for ForwardProcessor {
    fn request_name(&self) -> &str {
        &self.name
    }

    /// Only members may forward, because a forwarded command bypasses the application's own access
    /// check.
    fn access(&self) -> Access {
        Access::Member
    }

    fn handle(&self, request: UserRequest, reply: Replier) {
        match self.validate(&request.body) {
            Ok(validated) => self.enqueue(validated, reply),
            Err(error) => respond(&self.name, reply, &CommandResult::Rejected(error)),
        }
    }
}

fn respond(name: &str, reply: Replier, result: &CommandResult) {
    reply.send(Ok(UserMessage::new(name, result.encode())));
}

/// Sends a command to the leader and returns its result. Retries a failed attempt only if that
/// attempt is certain not to commit. Gives up after `rpc_default_timeout`.
///
/// This function keeps `may_commit` set while an attempt might still commit. If the future is
/// dropped before it completes, the caller reads the flag. If it is set, the outcome is unknown.
/// Otherwise the command counts as rejected.
pub(super) async fn forward_with_retry(
    member: Member,
    command: Bytes,
    requirements: Requirements,
    may_commit: Arc<AtomicBool>,
) -> Result<AppliedReply, ProposeError> {
    let shared = member.node.inner();
    let timeout = Duration::from_millis(shared.options.rpc.rpc_default_timeout);
    let started = shared.env.clock.now();
    let deadline = started + timeout;
    // Start no retry in the last tenth of the timeout. It would probably time out, and the caller
    // would get an unknown outcome instead of a definite rejection.
    let last_attempt_deadline = started + timeout / 10 * 9;
    let forwarder = Forwarder { member: &member, command: &command, requirements, deadline };
    let mut backoff = INITIAL_BACKOFF;
    loop {
        let status = member.node.status();
        if matches!(status.role, Role::Shutting | Role::Shutdown) {
            return Err(ProposeError::Rejected(Rejection::shutting_down()));
        }
        if let Some(error) =
            Rejection::if_not_member(&status).or_else(|| status.error.map(Rejection::Failed))
        {
            return Err(ProposeError::Rejected(error));
        }
        let rejection = match status.leader {
            None => Status::new(RaftError::EPERM, "no leader is known"),
            Some(leader) => {
                may_commit.store(true, Ordering::Release);
                match forwarder.send(&leader, status.term).await {
                    CommandResult::Rejected(status) => status,
                    result => return result.into_result(|status| shared.rejection(status)),
                }
            }
        };
        may_commit.store(false, Ordering::Release);
        // `EINVAL` means that the command is invalid, so a retry would be rejected too.
        if rejection.is(RaftError::EINVAL)
            || shared.env.clock.now() + backoff >= last_attempt_deadline
        {
            return Err(ProposeError::Rejected(shared.rejection(rejection)));
        }
        shared.env.sleep(backoff).await;
        backoff = (backoff * 2).min(MAX_BACKOFF);
    }
}

/// The state shared by all attempts to forward one command.
struct Forwarder<'a> {
    member: &'a Member,
    command: &'a Bytes,
    requirements: Requirements,
    deadline: MonoTime,
}

impl Forwarder<'_> {
    async fn send(&self, leader: &PeerId, term: Term) -> CommandResult {
        let Member { node, forwarding } = self.member;
        if leader == node.id() {
            if let Err(error) = self.requirements.check(self.member) {
                return CommandResult::Rejected(error);
            }
            let command = forwarding.clock.add_timestamp(node, self.command.clone());
            return CommandResult::from_outcome(node.submit(command).await);
        }
        let mut in_flight = forwarding.tracker.register(term);
        let payload = envelope::with_forward_id(self.command, in_flight.forward_id).into();
        let request = ForwardRequest { term, epoch: in_flight.epoch, payload };
        let remaining = self.deadline.since(node.inner().env.clock.now());
        let response = send_request(node, leader, &request, ATTEMPT_TIMEOUT.min(remaining));
        tokio::pin!(response);
        let result = tokio::select! {
            biased;
            // `in_flight.resolution` completes if this member learns the result from its own log.
            resolution = &mut in_flight.resolution => return match resolution_to_result(resolution) {
                Some(result) => result,
                None => response.await,
            },
            result = &mut response => result,
        };
        let result = match result {
            CommandResult::Unknown(error) => {
                self.await_resolution(&mut in_flight, leader, term, error).await
            }
            result => result,
        };
        forwarding.tracker.unregister(in_flight.forward_id);
        result
    }

    /// Sends a fence that invalidates the requests that were sent in `epoch`. Does nothing if such
    /// a fence was already sent, or if the previous fence was sent too recently. The `number` in a
    /// fence's ID is the sender's new epoch.
    fn send_fence(&self, leader: &PeerId, term: Term, epoch: u64) {
        let Member { node, forwarding } = self.member;
        let env = &node.inner().env;
        let Some(fence) = forwarding.tracker.next_fence(term, epoch, env.clock.now()) else {
            return;
        };
        let request =
            ForwardRequest { term, epoch: fence.number, payload: envelope::fence(fence).into() };
        let response = send_request(node, leader, &request, ATTEMPT_TIMEOUT);
        let forwarding = Arc::clone(forwarding);
        env.spawn_on_loop("fence", async move {
            // If the fence committed, this member will see it in the log. Otherwise, allow another
            // fence to be sent.
            if !matches!(response.await, CommandResult::Committed(..)) {
                forwarding.tracker.forget_fence(fence);
            }
        });
    }

    /// Determines the result of a command that got no definite response.
    ///
    /// Waits until this member applies either the command or an entry that rules out its commit: a
    /// fence, or an entry of a later term. This method sends the fence itself, provided that the
    /// leader has not changed. At the deadline, returns an unknown outcome with `error`.
    async fn await_resolution(
        &self,
        in_flight: &mut InFlight,
        leader: &PeerId,
        term: Term,
        error: Status,
    ) -> CommandResult {
        let node = &self.member.node;
        let env = &node.inner().env;
        while env.clock.now() < self.deadline {
            let status = node.status();
            if status.term == term && status.leader.as_ref() == Some(leader) {
                self.send_fence(leader, term, in_flight.epoch);
            }
            tokio::select! {
                biased;
                resolution = &mut in_flight.resolution => return resolution_to_result(resolution).unwrap_or(CommandResult::Unknown(error)),
                () = env.sleep(FENCE_INTERVAL) => {}
            }
            // A halted state machine applies no more entries, so this member cannot determine the
            // result.
            if let Some(halted) = status.halted {
                return CommandResult::Unknown(halted.reason);
            }
        }
        CommandResult::Unknown(error)
    }
}

/// Converts what this member learned about a command from its own log into the command's result.
/// Returns `None` if the result cannot be determined locally.
fn resolution_to_result(
    resolution: Result<Resolution, oneshot::error::RecvError>,
) -> Option<CommandResult> {
    match resolution {
        Ok(Resolution::Applied(result)) => Some(result),
        Ok(Resolution::Dropped) => {
            let message = "the command was dropped before it committed: the leader changed or did not respond";
            Some(CommandResult::Rejected(Status::new(RaftError::EPERM, message)))
        }
        Ok(Resolution::Unknown) | Err(_) => None,
    }
}

/// Sends a request to the leader and classifies transport errors as rejected or unknown.
fn send_request(
    node: &Node,
    leader: &PeerId,
    request: &ForwardRequest,
    timeout: Duration,
) -> impl Future<Output = CommandResult> + Send + use<> {
    let rpc = UserMessage::new(request_name(node.group(), leader), request.encode());
    let response = node.inner().client.invoke(leader.endpoint(), rpc, timeout);
    let leader = leader.clone();
    async move {
        match response.await {
            Ok(response) => CommandResult::decode(&response.body).unwrap_or_else(|error| {
                let message = format!("malformed response from {leader}: {error}");
                CommandResult::Unknown(Status::new(RaftError::EINTERNAL, message))
            }),
            Err(error) if error.is_not_sent() => {
                CommandResult::Rejected(Status::new(RaftError::EHOSTDOWN, error.to_string()))
            }
            // The remote RPC server rejected the request without passing it to a node.
            Err(RpcError::Remote(status))
                if matches!(status.error(), RaftError::ENOENT | RaftError::EACCES) =>
            {
                CommandResult::Rejected(status)
            }
            Err(RpcError::Remote(status)) => CommandResult::Unknown(status),
            Err(error) => {
                CommandResult::Unknown(Status::new(RaftError::ETIMEDOUT, error.to_string()))
            }
        }
    }
}
