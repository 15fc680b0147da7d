//! A stream: the consecutive batches that a member sends to one leader in one epoch.
//!
//! A stream sends batches until the first failure, and never reopens. If the failure leaves the
//! outcome of a command unknown, the stream then sends fences, one at a time. The methods of
//! [`Stream`] assert both rules.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};

use jraft_consensus::admission::batch::BatchHeader;
use jraft_consensus::replication::window::RequestWindow;
use jraft_spi::env::MonoTime;
use jraft_spi::sim::threshold;
use jraft_spi::{LogIndex, PeerId, Term};

use super::batch::{BatchCommand, BatchCommands, BatchResponse, COMMAND_OVERHEAD, MAX_COMMANDS};
use super::queue::Command;
use super::request::{Responses, Route, Sent};
use super::tracker::Progress;
use crate::command::member::Member;

/// The number of batches that a member sends to another one without a pause. Commands that are
/// queued meanwhile form the next batch, so a small window gives large batches.
const BATCHES_PER_BURST: usize = 4;
/// The bytes in flight after which a member sends no further batch. This also limits the leader,
/// whose commands would otherwise delay other members and groups in the queue of the log worker.
const MAX_BYTES_IN_FLIGHT: usize = 2 << 20;

/// The batches of one epoch, and the fences that resolve them.
pub(super) struct Stream {
    leader: PeerId,
    route: Route,
    /// The header of the next batch.
    header: BatchHeader,
    state: StreamState,
    confirmed: Option<Confirmed>,
    /// The number of requests whose response has not been polled.
    in_flight: usize,
    /// The size of the commands in those requests.
    bytes_in_flight: usize,
    window: RequestWindow,
    responses: Arc<Responses>,
}

/// What a stream may send next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StreamState {
    /// Nothing has failed, so further batches may be sent.
    Open,
    /// Nothing may be sent. The responses and the log resolve the commands in flight.
    Closed,
    /// Some command in flight can be resolved only by a fence or a later term.
    NeedsFence,
    /// A fence awaits its response.
    FenceInFlight,
}

/// The last command that the leader has confirmed as committed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Confirmed {
    pub(super) number: u64,
    pub(super) index: LogIndex,
}

impl Stream {
    pub(super) fn open(member: &Member, leader: PeerId, header: BatchHeader) -> Self {
        let route = Route::to(&leader, member);
        let burst = match route {
            Route::Local => usize::MAX,
            Route::Remote { .. } => BATCHES_PER_BURST,
        };
        Self {
            route,
            leader,
            header,
            state: StreamState::Open,
            confirmed: None,
            in_flight: 0,
            bytes_in_flight: 0,
            window: RequestWindow::new(burst),
            responses: Arc::default(),
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.state == StreamState::Open
    }

    /// Returns whether a fence is needed, and none is in flight.
    pub(super) fn needs_fence(&self) -> bool {
        self.state == StreamState::NeedsFence
    }

    /// Returns whether the stream was opened to `leader` in `term`.
    pub(super) fn has_leader(&self, leader: &PeerId, term: Term) -> bool {
        self.header.term == term && self.leader == *leader
    }

    /// Returns whether the applied log proves that no further command of this stream can commit.
    pub(super) fn is_superseded(&self, progress: &Progress) -> bool {
        self.header.term < progress.term
            || progress.fence_epoch.is_some_and(|fence_epoch| self.header.epoch < fence_epoch)
    }

    pub(super) const fn confirmed(&self) -> Option<Confirmed> {
        self.confirmed
    }

    /// Records that the leader has committed the commands up to `number`, which is at `index`.
    pub(super) fn confirm(&mut self, number: u64, index: LogIndex) {
        self.confirmed = self.confirmed.max(Some(Confirmed { number, index }));
    }

    /// Sends no further batches.
    pub(super) fn close(&mut self) {
        if self.is_open() {
            self.state = StreamState::Closed;
        }
    }

    /// Sends no further batches, and requests a fence because the outcome of a command is unknown.
    pub(super) fn close_until_fenced(&mut self) {
        if self.state != StreamState::FenceInFlight {
            self.state = StreamState::NeedsFence;
        }
    }

    /// Handles a snapshot that this member has loaded. It may include commands in flight, even
    /// confirmed ones, or the fence that resolves them. This member will not apply any of those.
    pub(super) fn on_snapshot_loaded(&mut self) {
        self.close_until_fenced();
        self.confirmed = None;
    }

    /// Returns the earliest time of the next batch, or `None` if it must wait for a response or for
    /// another stream.
    pub(super) fn next_batch_at(&self) -> Option<MonoTime> {
        let max_bytes = threshold("forwarded_bytes_in_flight", MAX_BYTES_IN_FLIGHT);
        let has_room = self.is_open() && self.bytes_in_flight < max_bytes;
        self.window.opens_at(self.in_flight).filter(|_| has_room)
    }

    /// Sends the first commands of `unsent`, which must not be empty, as one batch.
    pub(super) fn send_batch(
        &mut self,
        member: &Member,
        unsent: &mut VecDeque<Command>,
        now: MonoTime,
    ) {
        assert!(self.is_open(), "a closed stream must send no batch");

        let len = self.batch_len(member, unsent);
        let commands: BatchCommands<'_> = unsent
            .range(..len)
            .map(|command| BatchCommand {
                number: command.number,
                age_ms: now.since(command.queued_at).as_millis().try_into().unwrap_or(u32::MAX),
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
        self.window.record_sent(now);
        self.header.sequence += 1;
    }

    /// Sends a fence that starts `epoch`.
    pub(super) fn send_fence(&mut self, member: &Member, epoch: u64, now: MonoTime) {
        assert!(self.needs_fence(), "a fence must be needed, and none may be in flight");
        assert!(epoch > self.header.epoch, "a fence must start a later epoch");

        let header = BatchHeader { epoch, sequence: 0, ..self.header.clone() };
        let request = self.route.prepare(member, &header, &[], now);
        request.send(member, Sent::Fence, &self.responses);

        self.in_flight += 1;
        self.state = StreamState::FenceInFlight;
    }

    /// See [`Responses::poll`].
    pub(super) fn poll_response(
        &mut self,
        context: &Context<'_>,
        needs_room: bool,
    ) -> Poll<(Sent, BatchResponse)> {
        let (sent, response) = std::task::ready!(self.responses.poll(context, needs_room));
        self.in_flight -= 1;
        match &sent {
            Sent::Batch { bytes, .. } => self.bytes_in_flight -= *bytes,
            Sent::Fence => {
                assert_eq!(self.state, StreamState::FenceInFlight, "a fence has one response");
                // The fence may have failed, or a snapshot may replace it. If this member does
                // apply it, the sender drops the stream.
                self.state = StreamState::NeedsFence;
            }
        }
        assert!(
            self.in_flight > 0 || self.bytes_in_flight == 0,
            "only requests in flight may count towards `bytes_in_flight`"
        );
        Poll::Ready((sent, response))
    }

    /// Returns how many commands go into the next batch.
    ///
    /// Resent commands never share a batch with new ones. An invalid command fails its whole batch,
    /// so a steady supply of invalid commands could otherwise starve the valid ones.
    fn batch_len(&self, member: &Member, unsent: &VecDeque<Command>) -> usize {
        let options = member.node.options();
        let max_bytes =
            (options.raft.max_body_size as usize).min(options.runtime.frame_limit() / 2);
        let max_commands = threshold("commands_per_batch", MAX_COMMANDS);
        let is_resend = unsent[0].was_sent();

        let mut len = 0;
        let mut bytes = 0;
        for command in unsent.iter().take(max_commands) {
            bytes += COMMAND_OVERHEAD + command.envelope.len();
            if bytes > max_bytes || command.was_sent() != is_resend {
                break;
            }
            len += 1;
        }
        // A command that exceeds the limit is sent on its own.
        usize::max(len, 1)
    }
}
