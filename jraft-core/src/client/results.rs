//! Divides the results of a request into responses that fit into a frame.
//!
//! The test `large_results_of_one_batch_arrive_in_order_without_backoff` checks this.

use bytes::Bytes;
use jraft_spi::{LogIndex, RaftError, Status};

use crate::command::CommandResult;

/// The results of the calls of one request, by position.
pub(super) struct Results {
    slots: Vec<Slot>,
    /// The bytes of replies and answers that one response may have.
    limit: usize,
    /// The bytes of those in the next response.
    used: usize,
}

enum Slot {
    Pending,
    Ready(CommandResult),
    Sent,
}

impl Results {
    /// Starts with the results of the commands, and `None` for each query.
    ///
    /// Replies get space before answers, because a query can always be repeated. Older calls get it
    /// before newer ones, so that none starves. The client repeats a command whose reply does not
    /// fit.
    pub(super) fn new(known: Vec<Option<CommandResult>>, max_frame_bytes: usize) -> Self {
        let slots = Vec::with_capacity(known.len());
        let mut results = Self { slots, limit: max_frame_bytes / 2, used: 0 };
        for result in known {
            let slot = match result {
                Some(CommandResult::Committed(index, reply)) => {
                    Slot::Ready(results.fit_reply(index, reply))
                }
                Some(result) => Slot::Ready(result),
                None => Slot::Pending,
            };
            results.slots.push(slot);
        }
        results
    }

    /// Returns the bytes of replies and answers that one response may have.
    pub(super) const fn limit(&self) -> usize {
        self.limit
    }

    /// Adds the answer of a query. Returns `false` if the next response has no room for it, or
    /// would exceed `max_bytes`.
    pub(super) fn try_add(
        &mut self,
        position: usize,
        result: &CommandResult,
        max_bytes: usize,
    ) -> bool {
        assert!(self.is_pending(position), "a query must have only one result");
        let result = match result {
            CommandResult::Committed(_, answer) if answer.len() > self.limit => {
                CommandResult::Rejected(answer_too_large(answer.len(), self.limit))
            }
            CommandResult::Committed(_, answer) if !self.try_reserve(answer.len(), max_bytes) => {
                return false;
            }
            _ => result.clone(),
        };
        self.slots[position] = Slot::Ready(result);
        true
    }

    pub(super) fn is_pending(&self, position: usize) -> bool {
        matches!(self.slots[position], Slot::Pending)
    }

    /// Rejects the calls that have no result with `status`.
    pub(super) fn reject_pending(&mut self, status: &Status) {
        for slot in &mut self.slots {
            if matches!(slot, Slot::Pending) {
                *slot = Slot::Ready(CommandResult::Rejected(status.clone()));
            }
        }
    }

    /// Takes the results that have not been sent, with `None` for each that is pending.
    pub(super) fn take_response(&mut self) -> Vec<Option<CommandResult>> {
        self.used = 0;
        let mut response = Vec::with_capacity(self.slots.len());
        for slot in &mut self.slots {
            match std::mem::replace(slot, Slot::Sent) {
                Slot::Pending => {
                    *slot = Slot::Pending;
                    response.push(None);
                }
                Slot::Ready(result) => response.push(Some(result)),
                Slot::Sent => {}
            }
        }
        response
    }

    fn fit_reply(&mut self, index: LogIndex, reply: Bytes) -> CommandResult {
        if reply.len() > self.limit {
            CommandResult::ReplyEvicted(index)
        } else if self.try_reserve(reply.len(), self.limit) {
            CommandResult::Committed(index, reply)
        } else {
            CommandResult::Unknown(response_limit_reached())
        }
    }

    fn try_reserve(&mut self, len: usize, max_bytes: usize) -> bool {
        let has_room = self.used + len <= self.limit.min(max_bytes);
        if has_room {
            self.used += len;
        }
        has_room
    }
}

pub(super) fn response_limit_reached() -> Status {
    Status::new(RaftError::EBUSY, "the batch needs too much space or time for one response")
}

fn answer_too_large(len: usize, limit: usize) -> Status {
    let message =
        format!("answer is too large: {len} bytes, limit {limit} (half of `max_frame_bytes`)");
    Status::new(RaftError::EINVAL, message)
}
