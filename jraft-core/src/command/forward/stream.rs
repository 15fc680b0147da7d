//! A stream: the consecutive batches that a member sends to one leader in one epoch.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::task::{Context, Poll};

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use jraft_spi::env::{BoxFuture, MonoTime};
use jraft_spi::sim::threshold;
use jraft_spi::{LogIndex, PeerId, Term};

use super::batch::{BatchCommand, BatchResponse, COMMAND_OVERHEAD, MAX_COMMANDS};
use super::queue::Command;
use super::request::{self, Route};
use crate::command::member::Member;
use crate::raft::replication::batch::BatchHeader;

/// The maximum number of batches in flight to another member. Commands that are queued meanwhile
/// form the next batch, so a small window gives large batches.
const MAX_BATCHES_IN_FLIGHT: usize = 4;

/// What a request carried.
pub(super) enum Sent {
    /// The commands with these numbers.
    Batch(RangeInclusive<u64>),
    Fence,
}

/// The batches of one epoch, and the fences that resolve them.
pub(super) struct Stream {
    pub(super) leader: PeerId,
    pub(super) route: Route,
    /// The header of the next batch.
    header: BatchHeader,
    /// Whether further batches may be sent. Any failure closes the stream.
    pub(super) is_open: bool,
    /// Whether some command in flight can be resolved only by a fence or a later term.
    pub(super) needs_fence: bool,
    pub(super) is_fence_in_flight: bool,
    /// The number and log index of the last command that the leader has confirmed as committed.
    pub(super) confirmed: (u64, LogIndex),
    responses: FuturesUnordered<BoxFuture<'static, (Sent, BatchResponse)>>,
}

impl Stream {
    pub(super) fn open(leader: PeerId, route: Route, header: BatchHeader) -> Self {
        Self {
            leader,
            route,
            header,
            is_open: true,
            needs_fence: false,
            is_fence_in_flight: false,
            confirmed: (0, LogIndex::ZERO),
            responses: FuturesUnordered::new(),
        }
    }

    pub(super) const fn term(&self) -> Term {
        self.header.term
    }

    pub(super) const fn epoch(&self) -> u64 {
        self.header.epoch
    }

    pub(super) fn can_send(&self) -> bool {
        let window = match self.route {
            Route::Local => usize::MAX,
            Route::Remote => MAX_BATCHES_IN_FLIGHT,
        };
        self.is_open && self.responses.len() < window
    }

    /// Sends the first commands of `unsent`, which must not be empty, as one batch.
    pub(super) fn send_batch(&mut self, member: &Member, unsent: &mut VecDeque<Command>) {
        let len = self.batch_len(member, unsent);
        let commands: Vec<_> = unsent
            .range(..len)
            .map(|command| BatchCommand {
                number: command.number,
                envelope: &command.envelope,
                app_version: Some(command.app_version),
            })
            .collect();
        let sent = Sent::Batch(unsent[0].number..=unsent[len - 1].number);
        let (header, queued_at) = (self.header.clone(), unsent[0].queued_at);
        let request =
            request::prepare(member, &self.leader, self.route, header, &commands, queued_at);
        // The commands must be tracked before the FSM worker can apply them.
        member.forwarding.tracker.add(unsent.drain(..len));
        self.responses.push(request.map(|response| (sent, response)).boxed());
        self.header.sequence += 1;
    }

    /// Sends a fence that starts `epoch`.
    pub(super) fn send_fence(&mut self, member: &Member, epoch: u64, now: MonoTime) {
        let header = BatchHeader { epoch, sequence: 0, ..self.header.clone() };
        let response = request::prepare(member, &self.leader, self.route, header, &[], now);
        self.responses.push(response.map(|response| (Sent::Fence, response)).boxed());
        self.is_fence_in_flight = true;
    }

    pub(super) fn poll_response(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<(Sent, BatchResponse)> {
        match self.responses.poll_next_unpin(context) {
            Poll::Ready(Some(response)) => Poll::Ready(response),
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    }

    /// Returns how many commands go into the next batch.
    ///
    /// Resent commands never share a batch with new ones. An invalid command fails its whole batch,
    /// so a steady supply of invalid commands could otherwise starve the valid ones.
    fn batch_len(&self, member: &Member, unsent: &VecDeque<Command>) -> usize {
        let options = member.node.options();
        let max_bytes =
            options.raft.max_body_size.min(options.runtime.max_frame_bytes / 2) as usize;
        let (was_sent, mut bytes) = (unsent[0].was_sent, 0);
        let fits = |command: &&Command| {
            bytes += COMMAND_OVERHEAD + command.envelope.len();
            bytes <= max_bytes && command.was_sent == was_sent
        };
        let max_commands = threshold("commands_per_batch", MAX_COMMANDS);
        unsent.iter().take(max_commands).take_while(fits).count().max(1)
    }
}
