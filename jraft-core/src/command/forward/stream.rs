//! A stream: the consecutive batches that a member sends to one leader in one epoch.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};

use jraft_consensus::replication::batch::BatchHeader;
use jraft_spi::env::MonoTime;
use jraft_spi::sim::threshold;
use jraft_spi::{LogIndex, PeerId, Term};
use smallvec::SmallVec;

use super::batch::{BatchCommand, BatchResponse, COMMAND_OVERHEAD, MAX_COMMANDS};
use super::queue::Command;
use super::request::{Responses, Route, Sent};
use crate::command::member::Member;

/// The maximum number of batches in flight to another member. Commands that are queued meanwhile
/// form the next batch, so a small window gives large batches.
const MAX_BATCHES_IN_FLIGHT: usize = 4;
/// The bytes in flight after which a member sends no further batch. This also limits the leader,
/// whose commands would otherwise delay other members and groups in the queue of the log worker.
const MAX_BYTES_IN_FLIGHT: usize = 2 << 20;

/// The batches of one epoch, and the fences that resolve them.
pub(super) struct Stream {
    pub(super) leader: PeerId,
    route: Route,
    /// The header of the next batch.
    header: BatchHeader,
    /// Whether further batches may be sent. Any failure closes the stream.
    pub(super) is_open: bool,
    /// Whether some command in flight can be resolved only by a fence or a later term.
    pub(super) needs_fence: bool,
    pub(super) is_fence_in_flight: bool,
    /// The number and log index of the last command that the leader has confirmed as committed.
    pub(super) confirmed: (u64, LogIndex),
    /// The number of requests whose response has not been polled.
    in_flight: usize,
    /// The size of the commands in those requests.
    bytes_in_flight: usize,
    responses: Arc<Responses>,
}

impl Stream {
    pub(super) fn open(member: &Member, leader: PeerId, header: BatchHeader) -> Self {
        Self {
            route: Route::to(&leader, member),
            leader,
            header,
            is_open: true,
            needs_fence: false,
            is_fence_in_flight: false,
            confirmed: (0, LogIndex::ZERO),
            in_flight: 0,
            bytes_in_flight: 0,
            responses: Arc::default(),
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
            Route::Remote { .. } => MAX_BATCHES_IN_FLIGHT,
        };
        let max_bytes = threshold("forwarded_bytes_in_flight", MAX_BYTES_IN_FLIGHT);
        self.is_open && self.in_flight < window && self.bytes_in_flight < max_bytes
    }

    /// Sends the first commands of `unsent`, which must not be empty, as one batch.
    pub(super) fn send_batch(&mut self, member: &Member, unsent: &mut VecDeque<Command>) {
        let len = self.batch_len(member, unsent);
        let commands: SmallVec<[_; 4]> = unsent
            .range(..len)
            .map(|command| BatchCommand {
                number: command.number,
                envelope: &command.envelope,
                requirements: Some(command.requirements),
            })
            .collect();
        let bytes = commands.iter().map(|command| command.envelope.len()).sum();
        let sent = Sent::Batch { numbers: unsent[0].number..=unsent[len - 1].number, bytes };
        let request = self.route.prepare(member, &self.header, &commands, unsent[0].queued_at);
        drop(commands);
        // The commands must be tracked before the FSM worker can apply them.
        member.forwarding.tracker.add(unsent.drain(..len));
        request.send(member, sent, &self.responses);
        self.in_flight += 1;
        self.bytes_in_flight += bytes;
        self.header.sequence += 1;
    }

    /// Sends a fence that starts `epoch`.
    pub(super) fn send_fence(&mut self, member: &Member, epoch: u64, now: MonoTime) {
        let header = BatchHeader { epoch, sequence: 0, ..self.header.clone() };
        self.route.prepare(member, &header, &[], now).send(member, Sent::Fence, &self.responses);
        self.in_flight += 1;
        self.is_fence_in_flight = true;
    }

    /// See [`Responses::poll`].
    pub(super) fn poll_response(
        &mut self,
        context: &Context<'_>,
        needs_room: bool,
    ) -> Poll<(Sent, BatchResponse)> {
        let response = std::task::ready!(self.responses.poll(context, needs_room));
        self.in_flight -= 1;
        if let (Sent::Batch { bytes, .. }, _) = response {
            self.bytes_in_flight -= bytes;
        }
        Poll::Ready(response)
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
