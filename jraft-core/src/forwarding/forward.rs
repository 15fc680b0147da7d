//! Commands of members that do not lead: on the same port, to the leader.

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
use super::envelope::{self, ForwardRequest, Content, Envelope, ForwardId};
use super::fences::Fences;
use super::member::Member;
use super::tracker::{FENCE_INTERVAL, Resolution, InFlight};
use super::versions::Requirements;
use crate::closure::{Done, Rejection, Task};
use crate::node::{Node, ProposeError};
use crate::node_status::Role;
use crate::sync::atomic::{AtomicBool, Ordering};

/// How long to wait before a refused command is sent again. A new leader is found soon: the pause is short at first, and
/// doubles.
pub(crate) const INITIAL_BACKOFF: Duration = Duration::from_millis(1);

/// See [`INITIAL_BACKOFF`].
pub(crate) const MAX_BACKOFF: Duration = Duration::from_millis(50);

/// So long a leader may take to response. Then this member finds out by itself what became of the command.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn request_name(group: &GroupId, peer: &PeerId) -> String {
    format!("jraft.Call/{group}/{peer}")
}

/// The leader's end.
pub(super) struct ForwardProcessor {
    name: String,
    member: Member,
    fences: Fences,
}

/// A command or a fence that another member has sent, and that may be put into the log.
struct ValidatedRequest {
    term: Term,
    /// The member, and how many fences it has put before.
    sender: ForwardId,
    is_fence: bool,
    payload: Bytes,
}

impl ForwardProcessor {
    pub(super) fn new(member: Member) -> Self {
        let name = request_name(member.node.group(), member.node.id());
        Self { name, member, fences: Fences::default() }
    }

    /// Decodes and validates a call. An entry that no member could apply must not enter the log.
    fn read(&self, request: &Bytes) -> Result<ValidatedRequest, Status> {
        let unreadable = |error: &dyn std::fmt::Display| {
            let text = format!("{} cannot read the command: {error}", self.member.node.id());
            Status::new(RaftError::EINVAL, text)
        };
        let call = ForwardRequest::decode(request).map_err(|error| unreadable(&error))?;
        let ForwardRequest { term, epoch, payload } = call;
        self.check_term(term)?;
        let envelope = Envelope::read(&payload).map_err(|error| unreadable(&error))?;
        let (forward_id, is_fence) = match envelope.content {
            Content::Fence(forward_id) => (Some(forward_id), true),
            Content::Command(start) if envelope.time.is_none() => {
                let needed = (self.member.forwarding.app_info.check)(&payload[start..]);
                let needed = needed.map_err(|error| {
                    let me = self.member.node.id();
                    unreadable(&format!(
                        "{error}. If a newer program has sent it, upgrade {me} first"
                    ))
                })?;
                Requirements::new(needed, envelope.request).check(&self.member)?;
                (envelope.forward_id, false)
            }
            Content::Command(_) | Content::Tick | Content::HashCheck | Content::RaiseVersion(_) => {
                return Err(unreadable(&"only the leader tells the time and gives orders"));
            }
        };
        let origin = forward_id.map_or(0, |forward_id| forward_id.origin);
        Ok(ValidatedRequest { term, sender: ForwardId { origin, number: epoch }, is_fence, payload })
    }

    /// Rejects a call for another term. [`Fences`] keeps the highest term that it has seen, so one
    /// call from the future would block all forwarding.
    fn check_term(&self, term: Term) -> Result<(), Status> {
        let node = &self.member.node;
        let current = node.inner().view.term();
        if term == current {
            return Ok(());
        }
        let text = format!("the call is for term {term}, but {} is in term {current}", node.id());
        Err(Status::new(RaftError::EPERM, text))
    }

    /// Puts it into the log, unless its sender has given it up.
    fn enqueue(&self, validated: ValidatedRequest, reply: Replier) {
        let ValidatedRequest { term, sender, is_fence, payload } = validated;
        let permit = match self.fences.admit(term, sender, is_fence) {
            Ok(permit) => permit,
            Err(error) => return respond(&self.name, reply, &CommandResult::Rejected(error)),
        };
        let payload = if is_fence {
            payload
        } else {
            self.member.forwarding.clock.add_time(&self.member.node, payload)
        };
        let name = self.name.clone();
        let done = Done::new(move |outcome| respond(&name, reply, &CommandResult::of(outcome)));
        let task = Task::new(payload).expected_term(term).with_done(done);
        if let Err(rejected) = permit.run(|| self.member.node.enqueue(task)) {
            rejected.run_callback();
        }
    }
}

impl UserProcessor for ForwardProcessor {
    fn request_name(&self) -> &str {
        &self.name
    }

    /// A forwarded command bypasses the application's own access check.
    fn access(&self) -> Access {
        Access::Member
    }

    fn handle(&self, request: UserRequest, reply: Replier) {
        match self.read(&request.body) {
            Ok(validated) => self.enqueue(validated, reply),
            Err(error) => respond(&self.name, reply, &CommandResult::Rejected(error)),
        }
    }
}

fn respond(name: &str, reply: Replier, outcome: &CommandResult) {
    reply.send(Ok(UserMessage::new(name, outcome.encode())));
}

/// Brings a command to the leader, and finds out what became of it. One that nobody will apply is sent again until the time is over.
///
/// `sent` is true as long as somebody may be about to write it: who finds this task dropped knows what that means.
pub(super) async fn forward_with_retry(
    member: Member,
    command: Bytes,
    requirements: Requirements,
    sent: Arc<AtomicBool>,
) -> Result<AppliedReply, ProposeError> {
    let shared = member.node.inner();
    let timeout = Duration::from_millis(shared.options.rpc.rpc_default_timeout);
    let started = shared.env.clock.now();
    let deadline = started + timeout;
    // An attempt without the time to hear of its end would only make a refusal uncertain.
    let last_attempt = started + timeout / 10 * 9;
    let forwarder = Forwarder { member: &member, command: &command, requirements, deadline };
    let mut backoff = INITIAL_BACKOFF;
    loop {
        let status = member.node.status();
        if matches!(status.role, Role::Shutting | Role::Shutdown) {
            return Err(ProposeError::Rejected(Rejection::shutting_down()));
        }
        if let Some(error) =
            Rejection::not_member(&status).or_else(|| status.error.map(Rejection::Failed))
        {
            return Err(ProposeError::Rejected(error));
        }
        let rejected = match status.leader {
            None => Status::new(RaftError::EPERM, "no leader is known"),
            Some(leader) => {
                sent.store(true, Ordering::Release);
                match forwarder.send(&leader, status.term).await {
                    CommandResult::Rejected(status) => status,
                    known => return known.into_result(|status| shared.refusal(status)),
                }
            }
        };
        sent.store(false, Ordering::Release);
        // What is wrong with the command itself is wrong with any leader.
        if rejected.is(RaftError::EINVAL) || shared.env.clock.now() + backoff >= last_attempt {
            return Err(ProposeError::Rejected(shared.refusal(rejected)));
        }
        shared.env.sleep(backoff).await;
        backoff = (backoff * 2).min(MAX_BACKOFF);
    }
}

/// One command on its way.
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
            let command = forwarding.clock.add_time(node, self.command.clone());
            return CommandResult::of(node.submit(command).await);
        }
        let mut sent = forwarding.tracker.open(term);
        let payload = envelope::with_forward_id(self.command, sent.forward_id).into();
        let call = ForwardRequest { term, epoch: sent.epoch, payload };
        let left = self.deadline.since(node.inner().env.clock.now());
        let response = send_request(node, leader, &call, ATTEMPT_TIMEOUT.min(left));
        tokio::pin!(response);
        let outcome = tokio::select! {
            biased;
            resolution = &mut sent.resolution => return match to_result(resolution) {
                Some(outcome) => outcome,
                None => response.await,
            },
            outcome = &mut response => outcome,
        };
        let outcome = match outcome {
            CommandResult::Unknown(unknown) => self.await_resolution(&mut sent, leader, term, unknown).await,
            known => known,
        };
        forwarding.tracker.close(sent.forward_id);
        outcome
    }

    /// Puts a fence behind the commands of this epoch, unless there is one.
    fn send_fence(&self, leader: &PeerId, term: Term, epoch: u64) {
        let Member { node, forwarding } = self.member;
        let env = &node.inner().env;
        let Some(fence) = forwarding.tracker.next_fence(term, epoch, env.clock.now()) else { return };
        let call = ForwardRequest { term, epoch: fence.number, payload: envelope::fence(fence).into() };
        let response = send_request(node, leader, &call, ATTEMPT_TIMEOUT);
        let forwarding = Arc::clone(forwarding);
        env.spawn_on_loop("fence", async move {
            // If the leader has taken it, this member will see it in the log.
            if !matches!(response.await, CommandResult::Committed(..)) {
                forwarding.tracker.forget_fence(fence);
            }
        });
    }

    /// The leader did not say what became of the command. This member will see it in the log, or something that proves that it never will be there:
    /// an entry of the next leader, or a fence if this one goes on.
    async fn await_resolution(
        &self,
        sent: &mut InFlight,
        leader: &PeerId,
        term: Term,
        unknown: Status,
    ) -> CommandResult {
        let node = &self.member.node;
        let env = &node.inner().env;
        while env.clock.now() < self.deadline {
            let status = node.status();
            if status.term == term && status.leader.as_ref() == Some(leader) {
                self.send_fence(leader, term, sent.epoch);
            }
            tokio::select! {
                biased;
                resolution = &mut sent.resolution => return to_result(resolution).unwrap_or(CommandResult::Unknown(unknown)),
                () = env.sleep(FENCE_INTERVAL) => {}
            }
            // This member applies nothing more, so it will not learn it.
            if let Some(halted) = status.halted {
                return CommandResult::Unknown(halted.reason);
            }
        }
        CommandResult::Unknown(unknown)
    }
}

/// Nothing if only the leader knows.
fn to_result(resolution: Result<Resolution, oneshot::error::RecvError>) -> Option<CommandResult> {
    match resolution {
        Ok(Resolution::Applied(outcome)) => Some(outcome),
        Ok(Resolution::Dropped) => {
            let text = "the leader fell before a majority had the command";
            Some(CommandResult::Rejected(Status::new(RaftError::EPERM, text)))
        }
        Ok(Resolution::Unknown) | Err(_) => None,
    }
}

/// Asks the leader to put a payload into the log.
fn send_request(
    node: &Node,
    leader: &PeerId,
    call: &ForwardRequest,
    timeout: Duration,
) -> impl Future<Output = CommandResult> + Send + use<> {
    let request = UserMessage::new(request_name(node.group(), leader), call.encode());
    let response = node.inner().client.invoke(leader.endpoint(), request, timeout);
    let leader = leader.clone();
    async move {
        match response.await {
            Ok(response) => CommandResult::decode(&response.body).unwrap_or_else(|error| {
                let text = format!("{leader} answered with bytes that are no response: {error}");
                CommandResult::Unknown(Status::new(RaftError::EINTERNAL, text))
            }),
            Err(error) if error.is_not_sent() => {
                CommandResult::Rejected(Status::new(RaftError::EHOSTDOWN, error.to_string()))
            }
            // The transport rejected the request before it reached a node.
            Err(RpcError::Remote(status))
                if matches!(status.error(), RaftError::ENOENT | RaftError::EACCES) =>
            {
                CommandResult::Rejected(status)
            }
            Err(RpcError::Remote(status)) => CommandResult::Unknown(status),
            Err(error) => CommandResult::Unknown(Status::new(RaftError::ETIMEDOUT, error.to_string())),
        }
    }
}
