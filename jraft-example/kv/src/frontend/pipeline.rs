//! The commands of one connection that have started, in the order of their replies.
//!
//! The router orders the writes of a shard, and its reads, but not one kind with the other. So a
//! read waits here for the connection's earlier writes to its slot, and a write for earlier reads.
//! A global command waits for all earlier commands, and all later ones wait for it.

use std::collections::VecDeque;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::global;
use super::server::Server;
use crate::command::Command;
use crate::memory::Charge;
use crate::resp::{Protocol, Reply};
use crate::router::{self, Response, Router};

/// The maximum number of commands in flight, and the size of their arguments and expected replies.
const MAX_COMMANDS: usize = 1024;
const MAX_BYTES: usize = 4 << 20;

pub(super) struct Pipeline<'a> {
    commands: VecDeque<Started<'a>>,
    /// The total size of the requests in `commands`.
    request_bytes: usize,
    /// The number of reads and of writes in `commands`.
    reads: usize,
    writes: usize,
    /// A moving average of the size of a reply. It keeps a pipeline of reads of large values from
    /// fetching them all at once.
    reply_bytes: usize,
}

struct Started<'a> {
    state: State<'a>,
    request_bytes: usize,
    protocol: Protocol,
}

enum State<'a> {
    Read(u16, Response),
    Write(u16, Response),
    /// Not polled until it is the first command.
    Global(BoxFuture<'a, Reply>, Charge),
    Done(Reply, Charge),
}

impl<'a> Pipeline<'a> {
    pub(super) const fn new() -> Self {
        let reply_bytes = MAX_BYTES / 32;
        Self { commands: VecDeque::new(), request_bytes: 0, reads: 0, writes: 0, reply_bytes }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Returns whether another command may start, unless it [conflicts](Self::conflicts_with).
    pub(super) fn has_room(&self) -> bool {
        let len = self.commands.len();
        len < MAX_COMMANDS
            && self.request_bytes + len * self.reply_bytes < MAX_BYTES
            && !matches!(self.commands.back(), Some(Started { state: State::Global(..), .. }))
    }

    /// Returns whether `command` must wait for a command in flight.
    pub(super) fn conflicts_with(&self, command: &Command) -> bool {
        let mut states = self.commands.iter().map(|started| &started.state);
        match command {
            Command::Read(slot, _) if self.writes > 0 => {
                states.any(|state| matches!(state, State::Write(other, _) if other == slot))
            }
            Command::Write(slot, _) if self.reads > 0 => {
                states.any(|state| matches!(state, State::Read(other, _) if other == slot))
            }
            _ => false,
        }
    }

    /// Starts a command that involves the shards. `charge` covers its arguments.
    pub(super) fn start(
        &mut self,
        server: &'a Server,
        router: &'a Router,
        command: Command,
        charge: Charge,
        protocol: Protocol,
    ) {
        let request_bytes = charge.bytes();
        let state = match command {
            Command::Read(slot, read) => {
                self.reads += 1;
                State::Read(slot, router.read(router.shard_of(slot), read, charge))
            }
            Command::Write(slot, write) => {
                self.writes += 1;
                State::Write(slot, router.write(router.shard_of(slot), write, charge))
            }
            Command::Global(it) => {
                State::Global(global::execute(server, router, it).boxed(), charge)
            }
            Command::Constant(reply) => return self.push_reply(reply, charge, protocol),
            Command::Session(_) => unreachable!("the connection executes these itself"),
        };
        self.request_bytes += request_bytes;
        self.commands.push_back(Started { state, request_bytes, protocol });
    }

    /// Adds a command that has already completed.
    pub(super) fn push_reply(&mut self, reply: Reply, mut charge: Charge, protocol: Protocol) {
        let request_bytes = reply.size();
        charge.set(request_bytes);
        self.request_bytes += request_bytes;
        self.commands.push_back(Started {
            state: State::Done(reply, charge),
            request_bytes,
            protocol,
        });
    }

    /// Removes the first command once it has a reply. Stays pending if there is no command.
    pub(super) fn poll_reply(&mut self, context: &mut Context<'_>) -> Poll<(Reply, Protocol)> {
        let Some(first) = self.commands.front_mut() else { return Poll::Pending };
        let reply = match &mut first.state {
            State::Read(_, response) | State::Write(_, response) => {
                ready!(pin!(router::reply(response)).poll(context))
            }
            State::Global(future, _charge) => ready!(future.poll_unpin(context)),
            State::Done(reply, _charge) => std::mem::replace(reply, Reply::Null),
        };
        self.reads -= usize::from(matches!(first.state, State::Read(..)));
        self.writes -= usize::from(matches!(first.state, State::Write(..)));
        self.request_bytes -= first.request_bytes;
        self.reply_bytes = (self.reply_bytes * 7 + reply.size()) / 8;
        let protocol = first.protocol;
        self.commands.pop_front();
        Poll::Ready((reply, protocol))
    }
}
