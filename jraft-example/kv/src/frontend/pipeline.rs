//! The commands of one connection that have started, in the order of their replies.
//!
//! The router orders the writes of a shard, its reads and its scripts, but not one kind with
//! another. So a command waits here for earlier ones of another kind in its slot. A command with
//! several steps waits for all earlier commands, and all later ones wait for it. The test
//! `pipeline_keeps_order_within_slot_and_is_answered_after_half_close` checks the order.

use std::collections::VecDeque;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Instant;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::global;
use super::server::Server;
use super::shards::cross_slot;
use crate::api::Slots;
use crate::command::{COMMANDS, Command};
use crate::memory::Charge;
use crate::resp::{Protocol, Reply};
use crate::router::{self, Response, Router};

/// The maximum number of commands in flight, and the size of their arguments and expected replies.
const MAX_COMMANDS: usize = 1024;
const MAX_BYTES: usize = 4 << 20;
const MAX_BYTES_IF_SCARCE: usize = 32 << 10;

pub(super) struct Pipeline<'a> {
    server: &'a Server,
    commands: VecDeque<Started<'a>>,
    /// The total size of the requests in `commands`.
    request_bytes: usize,
    /// The number of `commands` of each [`Kind`].
    queued: [usize; 3],
    /// A moving average of the size of a reply. It keeps a pipeline of reads of large values from
    /// fetching them all at once.
    reply_bytes: usize,
}

/// What is remembered of a request until its reply.
#[derive(Clone, Copy)]
pub(super) struct Received {
    /// The position in [`COMMANDS`].
    pub(super) command: Option<usize>,
    pub(super) at: Instant,
    pub(super) protocol: Protocol,
}

impl Received {
    pub(super) fn is_watch(&self) -> bool {
        self.command.is_some_and(|position| COMMANDS[position].name == "watch")
    }
}

struct Started<'a> {
    state: State<'a>,
    request_bytes: usize,
    received: Received,
}

impl Started<'_> {
    /// Returns whether all later commands must wait for this one.
    fn blocks_pipeline(&self) -> bool {
        matches!(self.state, State::Steps(_)) || self.received.is_watch()
    }

    /// Returns whether a later command of this kind on these slots could overtake this one.
    fn conflicts_with(&self, kind: Kind, slots: Slots) -> bool {
        let State::Queued(own_kind, own_slots, _) = self.state else { return false };
        let may_overlap = own_slots == slots || [own_slots, slots].contains(&Slots::Several);
        own_kind != kind && may_overlap
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Read,
    Write,
    Program,
}

enum State<'a> {
    Queued(Kind, Slots, Response),
    /// Not polled until it is the first command.
    Steps(BoxFuture<'a, Result<Reply, Reply>>),
    Done(Reply, Charge),
}

impl<'a> Pipeline<'a> {
    pub(super) const fn new(server: &'a Server) -> Self {
        let reply_bytes = MAX_BYTES / 32;
        Self { server, commands: VecDeque::new(), request_bytes: 0, queued: [0; 3], reply_bytes }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Returns whether another command may start, unless it [conflicts](Self::conflicts_with).
    pub(super) fn has_room(&self) -> bool {
        let len = self.commands.len();
        let max_bytes =
            if self.server.budget.is_scarce() { MAX_BYTES_IF_SCARCE } else { MAX_BYTES };
        len < MAX_COMMANDS
            && self.request_bytes + len * self.reply_bytes < max_bytes
            && !self.commands.back().is_some_and(Started::blocks_pipeline)
    }

    /// Returns whether `command` must wait for a command in flight.
    pub(super) fn conflicts_with(&self, command: &Command) -> bool {
        let (kind, slots) = match command {
            Command::Read(slots, _) => (Kind::Read, *slots),
            Command::Write(slots, _) => (Kind::Write, *slots),
            // It may access keys that it does not name.
            Command::Program(_) => (Kind::Program, Slots::Several),
            _ => return false,
        };
        let has_other_kinds = self.queued.iter().sum::<usize>() > self.queued[kind as usize];
        has_other_kinds && self.commands.iter().any(|started| started.conflicts_with(kind, slots))
    }

    /// Starts a command that involves the shards. `charge` covers its arguments.
    pub(super) fn start(
        &mut self,
        router: &'a Router,
        command: Command,
        mut charge: Charge,
        received: Received,
    ) {
        let server = self.server;
        let mut request_bytes = charge.bytes();
        let state = match command {
            Command::Read(slots, read) => match router.route(slots) {
                Some(shard) => State::Queued(Kind::Read, slots, shard.reads.push(read, charge)),
                None => State::Done(cross_slot(), charge),
            },
            Command::Write(slots, write) => match router.route(slots) {
                Some(shard) => State::Queued(Kind::Write, slots, shard.writes.push(write, charge)),
                None => State::Done(cross_slot(), charge),
            },
            Command::Program(mut program) => {
                let is_prepared = server.scripts.prepare(router, &mut program, &mut charge);
                let slots = program.slots;
                request_bytes = charge.bytes();
                match router.route(slots) {
                    Some(shard) if is_prepared => {
                        State::Queued(Kind::Program, slots, shard.programs.push(program, charge))
                    }
                    _ => State::Steps(server.scripts.run(router, program, charge).boxed()),
                }
            }
            Command::Global(command) => {
                State::Steps(global::execute(server, router, command, charge).boxed())
            }
            Command::Constant(reply) => {
                self.push_reply(reply, charge, received);
                return;
            }
            Command::Session(_) | Command::Transaction(_) | Command::Completed(_) => {
                unreachable!("the connection executes these itself")
            }
        };
        self.push(Started { state, request_bytes, received });
    }

    /// Adds a command that has already completed.
    pub(super) fn push_reply(&mut self, reply: Reply, mut charge: Charge, received: Received) {
        charge.set(reply.size());
        self.push(Started {
            request_bytes: reply.size(),
            state: State::Done(reply, charge),
            received,
        });
    }

    fn push(&mut self, started: Started<'a>) {
        assert!(
            !self.commands.back().is_some_and(Started::blocks_pipeline),
            "no command starts while `WATCH` or a command with several steps is in flight"
        );
        if let State::Queued(kind, ..) = started.state {
            self.queued[kind as usize] += 1;
        }
        self.request_bytes += started.request_bytes;
        self.commands.push_back(started);
    }

    /// Removes the first command once it has a reply or has timed out. Stays pending if there is no
    /// command. The timeout does not wake the task.
    pub(super) fn poll_reply(&mut self, context: &mut Context<'_>) -> Poll<(Reply, Received)> {
        let Some(first) = self.commands.front_mut() else { return Poll::Pending };
        let received = first.received;
        let elapsed = received.at.elapsed();
        let is_overdue = |router: &Router| elapsed >= 2 * router.cluster.timeout();
        let reply = match first.state.poll(context) {
            Poll::Ready(reply) => reply,
            Poll::Pending if self.server.router().is_some_and(is_overdue) => {
                first.state.timeout_error()
            }
            Poll::Pending => return Poll::Pending,
        };

        if let State::Queued(kind, ..) = first.state {
            self.queued[kind as usize] -= 1;
        }
        self.request_bytes -= first.request_bytes;
        self.reply_bytes = (self.reply_bytes * 7 + reply.size()) / 8;
        self.commands.pop_front();
        self.server.metrics.record(received.command, elapsed, &reply);
        Poll::Ready((reply, received))
    }
}

impl State<'_> {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Reply> {
        match self {
            Self::Queued(.., response) => pin!(router::reply(response)).poll(context),
            Self::Steps(future) => future.poll_unpin(context).map(|(Ok(reply) | Err(reply))| reply),
            Self::Done(reply, _charge) => Poll::Ready(std::mem::replace(reply, Reply::Null)),
        }
    }

    fn timeout_error(&self) -> Reply {
        match self {
            Self::Queued(Kind::Read, ..) => router::not_executed("it has timed out"),
            _ => {
                Reply::Error("UNKNOWN the command has timed out, and may still take effect".into())
            }
        }
    }
}
