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

use super::command_result::{Answer, Ending};
use super::envelope::{self, Call, Content, Envelope, Stamp};
use super::fences::Fences;
use super::member::Member;
use super::tracker::{FENCE_PAUSE, Fate, Sent};
use super::versions::Needs;
use crate::closure::{Done, Rejection, Task};
use crate::node::{Node, ProposeError};
use crate::node_status::Role;
use crate::sync::atomic::{AtomicBool, Ordering};

/// How long to wait before a refused command is sent again. A new leader is found soon: the pause is short at first, and
/// doubles.
pub(crate) const FIRST_PAUSE: Duration = Duration::from_millis(1);

/// See [`FIRST_PAUSE`].
pub(crate) const LONGEST_PAUSE: Duration = Duration::from_millis(50);

/// So long a leader may take to answer. Then this member finds out by itself what became of the command.
const ATTEMPT: Duration = Duration::from_secs(1);

pub(super) fn request_name(group: &GroupId, peer: &PeerId) -> String {
    format!("jraft.Call/{group}/{peer}")
}

/// The leader's end.
pub(super) struct Processor {
    name: String,
    member: Member,
    fences: Fences,
}

/// A command or a fence that another member has sent, and that may be put into the log.
struct Taken {
    term: Term,
    /// The member, and how many fences it has put before.
    sender: Stamp,
    is_fence: bool,
    payload: Bytes,
}

impl Processor {
    pub(super) fn new(member: Member) -> Self {
        let name = request_name(member.node.group(), member.node.id());
        Self { name, member, fences: Fences::default() }
    }

    /// Decodes and validates a call. An entry that no member could apply must not enter the log.
    fn read(&self, request: &Bytes) -> Result<Taken, Status> {
        let unreadable = |error: &dyn std::fmt::Display| {
            let text = format!("{} cannot read the command: {error}", self.member.node.id());
            Status::new(RaftError::EINVAL, text)
        };
        let call = Call::decode(request).map_err(|error| unreadable(&error))?;
        let Call { term, epoch, payload } = call;
        self.check_term(term)?;
        let envelope = Envelope::read(&payload).map_err(|error| unreadable(&error))?;
        let (stamp, is_fence) = match envelope.content {
            Content::Fence(stamp) => (Some(stamp), true),
            Content::Command(start) if envelope.time.is_none() => {
                let needed = (self.member.routing.program.check)(&payload[start..]);
                let needed = needed.map_err(|error| {
                    let me = self.member.node.id();
                    unreadable(&format!(
                        "{error}. If a newer program has sent it, upgrade {me} first"
                    ))
                })?;
                Needs::new(needed, envelope.request).check(&self.member)?;
                (envelope.stamp, false)
            }
            Content::Command(_) | Content::Nothing | Content::Compare | Content::Raise(_) => {
                return Err(unreadable(&"only the leader tells the time and gives orders"));
            }
        };
        let origin = stamp.map_or(0, |stamp| stamp.origin);
        Ok(Taken { term, sender: Stamp { origin, number: epoch }, is_fence, payload })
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
    fn take(&self, taken: Taken, reply: Replier) {
        let Taken { term, sender, is_fence, payload } = taken;
        let passage = match self.fences.pass(term, sender, is_fence) {
            Ok(passage) => passage,
            Err(why) => return answer(&self.name, reply, &Ending::Refused(why)),
        };
        let payload = if is_fence {
            payload
        } else {
            self.member.routing.clock.tell(&self.member.node, payload)
        };
        let name = self.name.clone();
        let done = Done::new(move |outcome| answer(&name, reply, &Ending::of(outcome)));
        let task = Task::new(payload).expected_term(term).with_done(done);
        if let Err(rejected) = passage.through(|| self.member.node.enqueue(task)) {
            rejected.run_callback();
        }
    }
}

impl UserProcessor for Processor {
    fn request_name(&self) -> &str {
        &self.name
    }

    /// A forwarded command bypasses the application's own access check.
    fn access(&self) -> Access {
        Access::Member
    }

    fn handle(&self, request: UserRequest, reply: Replier) {
        match self.read(&request.body) {
            Ok(taken) => self.take(taken, reply),
            Err(why) => answer(&self.name, reply, &Ending::Refused(why)),
        }
    }
}

fn answer(name: &str, reply: Replier, ending: &Ending) {
    reply.send(Ok(UserMessage::new(name, ending.encode())));
}

/// Brings a command to the leader, and finds out what became of it. One that nobody will apply is sent again until the time is over.
///
/// `sent` is true as long as somebody may be about to write it: who finds this task dropped knows what that means.
pub(super) async fn route(
    member: Member,
    command: Bytes,
    needs: Needs,
    sent: Arc<AtomicBool>,
) -> Result<Answer, ProposeError> {
    let shared = member.node.inner();
    let patience = Duration::from_millis(shared.options.rpc.rpc_default_timeout);
    let begun = shared.env.clock.now();
    let deadline = begun + patience;
    // An attempt without the time to hear of its end would only make a refusal uncertain.
    let last_attempt = begun + patience / 10 * 9;
    let router = Router { member: &member, command: &command, needs, deadline };
    let mut pause = FIRST_PAUSE;
    loop {
        let seen = member.node.status();
        if matches!(seen.role, Role::Shutting | Role::Shutdown) {
            return Err(ProposeError::Rejected(Rejection::shutting_down()));
        }
        if let Some(why) =
            Rejection::not_member(&seen).or_else(|| seen.error.map(Rejection::Failed))
        {
            return Err(ProposeError::Rejected(why));
        }
        let refused = match seen.leader {
            None => Status::new(RaftError::EPERM, "no leader is known"),
            Some(leader) => {
                sent.store(true, Ordering::Release);
                match router.send(&leader, seen.term).await {
                    Ending::Refused(status) => status,
                    known => return known.into_result(|status| shared.refusal(status)),
                }
            }
        };
        sent.store(false, Ordering::Release);
        // What is wrong with the command itself is wrong with any leader.
        if refused.is(RaftError::EINVAL) || shared.env.clock.now() + pause >= last_attempt {
            return Err(ProposeError::Rejected(shared.refusal(refused)));
        }
        shared.env.sleep(pause).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}

/// One command on its way.
struct Router<'a> {
    member: &'a Member,
    command: &'a Bytes,
    needs: Needs,
    deadline: MonoTime,
}

impl Router<'_> {
    async fn send(&self, leader: &PeerId, term: Term) -> Ending {
        let Member { node, routing } = self.member;
        if leader == node.id() {
            if let Err(why) = self.needs.check(self.member) {
                return Ending::Refused(why);
            }
            let command = routing.clock.tell(node, self.command.clone());
            return Ending::of(node.submit(command).await);
        }
        let mut sent = routing.fates.open(term);
        let payload = envelope::with_stamp(self.command, sent.stamp).into();
        let call = Call { term, epoch: sent.epoch, payload };
        let left = self.deadline.since(node.inner().env.clock.now());
        let answer = ask(node, leader, &call, ATTEMPT.min(left));
        tokio::pin!(answer);
        let ending = tokio::select! {
            biased;
            fate = &mut sent.fate => return match told(fate) {
                Some(ending) => ending,
                None => answer.await,
            },
            ending = &mut answer => ending,
        };
        let ending = match ending {
            Ending::Unknown(doubt) => self.find_out(&mut sent, leader, term, doubt).await,
            known => known,
        };
        routing.fates.close(sent.stamp);
        ending
    }

    /// Puts a fence behind the commands of this epoch, unless there is one.
    fn put_fence(&self, leader: &PeerId, term: Term, epoch: u64) {
        let Member { node, routing } = self.member;
        let env = &node.inner().env;
        let Some(fence) = routing.fates.next_fence(term, epoch, env.clock.now()) else { return };
        let call = Call { term, epoch: fence.number, payload: envelope::fence(fence).into() };
        let asked = ask(node, leader, &call, ATTEMPT);
        let routing = Arc::clone(routing);
        env.spawn_on_loop("fence", async move {
            // If the leader has taken it, this member will see it in the log.
            if !matches!(asked.await, Ending::Committed(..)) {
                routing.fates.lose_fence(fence);
            }
        });
    }

    /// The leader did not say what became of the command. This member will see it in the log, or something that proves that it never will be there:
    /// an entry of the next leader, or a fence if this one goes on.
    async fn find_out(
        &self,
        sent: &mut Sent,
        leader: &PeerId,
        term: Term,
        doubt: Status,
    ) -> Ending {
        let node = &self.member.node;
        let env = &node.inner().env;
        while env.clock.now() < self.deadline {
            let seen = node.status();
            if seen.term == term && seen.leader.as_ref() == Some(leader) {
                self.put_fence(leader, term, sent.epoch);
            }
            tokio::select! {
                biased;
                fate = &mut sent.fate => return told(fate).unwrap_or(Ending::Unknown(doubt)),
                () = env.sleep(FENCE_PAUSE) => {}
            }
            // This member applies nothing more, so it will not learn it.
            if let Some(halted) = seen.halted {
                return Ending::Unknown(halted.reason);
            }
        }
        Ending::Unknown(doubt)
    }
}

/// Nothing if only the leader knows.
fn told(fate: Result<Fate, oneshot::error::RecvError>) -> Option<Ending> {
    match fate {
        Ok(Fate::Applied(ending)) => Some(ending),
        Ok(Fate::Void) => {
            let text = "the leader fell before a majority had the command";
            Some(Ending::Refused(Status::new(RaftError::EPERM, text)))
        }
        Ok(Fate::Hidden) | Err(_) => None,
    }
}

/// Asks the leader to put a payload into the log.
fn ask(
    node: &Node,
    leader: &PeerId,
    call: &Call,
    patience: Duration,
) -> impl Future<Output = Ending> + Send + use<> {
    let request = UserMessage::new(request_name(node.group(), leader), call.encode());
    let answer = node.inner().client.invoke(leader.endpoint(), request, patience);
    let leader = leader.clone();
    async move {
        match answer.await {
            Ok(answer) => Ending::decode(&answer.body).unwrap_or_else(|error| {
                let text = format!("{leader} answered with bytes that are no answer: {error}");
                Ending::Unknown(Status::new(RaftError::EINTERNAL, text))
            }),
            Err(error) if error.is_not_sent() => {
                Ending::Refused(Status::new(RaftError::EHOSTDOWN, error.to_string()))
            }
            // The transport rejected the request before it reached a node.
            Err(RpcError::Remote(status))
                if matches!(status.error(), RaftError::ENOENT | RaftError::EACCES) =>
            {
                Ending::Refused(status)
            }
            Err(RpcError::Remote(status)) => Ending::Unknown(status),
            Err(error) => Ending::Unknown(Status::new(RaftError::ETIMEDOUT, error.to_string())),
        }
    }
}
