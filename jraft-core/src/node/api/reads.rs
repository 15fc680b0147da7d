//! The caller's side of linearizable reads (SOFAJRaft's `ReadOnlyServiceImpl`).
//!
//! A read is queued for the event loop, where `jraft_consensus::read` determines its read index. It
//! is then parked until this node has applied that index. A lease read on the leader bypasses the
//! event loop if the state lock is free and the index is already applied.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use jraft_consensus::Rejection;
use jraft_consensus::admission::Input;
use jraft_consensus::completion::{ReadResult, Reader};
use jraft_consensus::effect::ReadResponder;
use jraft_consensus::event::Event;
use jraft_consensus::node_state::NodeState;
use jraft_consensus::reason::Reason;
use jraft_spi::message::{RaftResponse, ReadIndexResponse};
use jraft_spi::{LogIndex, RaftError, ReadOnlyOption, Status};
use tokio::sync::oneshot;

use crate::node::node_impl::NodeImpl;
use crate::rejection::NODE_SHUT_DOWN;
use crate::worker::fsm::waiters::Limit;

/// How long a read waits for its index to be applied.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// The future returned by [`Node::read_index`](crate::Node::read_index). Resolves to the read index
/// once this node has applied it.
#[must_use = "a read is linearizable only after this future has resolved"]
pub struct ReadIndex {
    state: ReadState,
    node: Arc<NodeImpl>,
}

enum ReadState {
    Ready(LogIndex),
    Pending(oneshot::Receiver<ReadResult>),
}

impl ReadIndex {
    pub(in crate::node) fn new(node: &Arc<NodeImpl>, option: ReadOnlyOption) -> Self {
        if option == ReadOnlyOption::LeaseBased
            && let Some(index) = node.lease_read_index()
        {
            node.metrics.callers.leased_reads.add(1);
            return Self { state: ReadState::Ready(index), node: Arc::clone(node) };
        }

        let (sender, receiver) = oneshot::channel();
        // `Reader::new` increments the number of pending reads. If that number is already at its
        // maximum, the call fails and gives `sender` back.
        let max_pending = node.options.raft.disruptor_buffer_size as usize;
        match Reader::new(sender, option, &node.pending_reads, max_pending) {
            Ok(reader) => {
                let reads = Event::Reads(vec![ReadResponder::Local(reader)]);
                // Concurrent reads are batched into one event, so they share one quorum check.
                drop(node.inbox.push_or_merge(reads.into(), Input::merge));
            }
            Err(sender) => {
                let status = Status::new(
                    RaftError::EBUSY,
                    "Node is busy, has too many read-index requests (option `disruptor_buffer_size`).",
                );
                drop(sender.send(Err(status)));
            }
        }
        Self { state: ReadState::Pending(receiver), node: Arc::clone(node) }
    }

    fn rejection(&self, status: Status) -> Rejection {
        self.node.rejection(status)
    }
}

impl fmt::Debug for ReadIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReadIndex({:?})", self.node)
    }
}

impl Future for ReadIndex {
    type Output = Result<LogIndex, Rejection>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = match &mut self.state {
            ReadState::Ready(index) => return Poll::Ready(Ok(*index)),
            ReadState::Pending(receiver) => std::task::ready!(Pin::new(receiver).poll(context)),
        };
        let shutdown_error = |_| Err(Status::new(RaftError::ENODESHUTDOWN, NODE_SHUT_DOWN));
        Poll::Ready(result.unwrap_or_else(shutdown_error).map_err(|status| self.rejection(status)))
    }
}

impl NodeImpl {
    /// Returns the read index if this leader holds a lease and has already applied that index.
    ///
    /// Returns `None` instead of waiting if the state is locked. The caller then queues the read,
    /// and the event loop handles it together with other reads.
    fn lease_read_index(&self) -> Option<LogIndex> {
        let read_leased_index = |state: &NodeState| {
            let index = state.lease_read_index(self.env.clock.now());
            if state.halted().is_some() { None } else { index }
        };
        let index = self.try_with_state(read_leased_index)??;
        (index <= self.view.applied()).then_some(index)
    }

    /// Delivers a read index or an error to local readers and to the followers that requested it.
    /// Local readers first wait until the index is applied.
    pub(in crate::node) fn respond_to_reads(
        self: &Arc<Self>,
        responders: Vec<ReadResponder>,
        result: Result<LogIndex, Reason>,
    ) {
        let result = result.map_err(|reason| reason.status());
        let mut local_readers = Vec::with_capacity(responders.len());
        for responder in responders {
            match responder {
                ReadResponder::Local(reader) => local_readers.push(reader),
                ReadResponder::Remote(reply) => {
                    let result = result.clone().map(|index| {
                        RaftResponse::ReadIndex(ReadIndexResponse { index, success: true })
                    });
                    reply.send(result);
                }
            }
        }

        let metrics = &self.metrics.callers;
        let counter =
            if result.is_ok() { &metrics.read_index_reads } else { &metrics.failed_reads };
        counter.add(local_readers.len() as u64);

        let applied = self.view.applied();
        // A halted state machine may have applied only part of an entry. Fail the reads, so that
        // they cannot observe that state.
        let result = self.view.halt_reason().map_or(result, Err);
        match result {
            Ok(index) if index > applied && !local_readers.is_empty() => {
                let max_lag = self.options.raft.max_read_index_lag;
                if NodeState::exceeds_read_lag(max_lag, index, applied) {
                    complete_all(local_readers, &Err(Reason::ReadLagExceeded.status()));
                } else {
                    self.park(index, local_readers);
                }
            }
            result => complete_all(local_readers, &result),
        }
    }

    fn apply_deadline(&self) -> Limit {
        let timed_out = |index, applied| Reason::ApplyTimedOut(index, applied).status();
        Limit::Deadline(self.env.clock.now() + APPLY_TIMEOUT, timed_out)
    }

    /// Parks `readers` until `index` is applied or [`APPLY_TIMEOUT`] has passed.
    fn park(self: &Arc<Self>, index: LogIndex, readers: Vec<Reader>) {
        let on_applied =
            move |result: Result<(), Status>| complete_all(readers, &result.map(|()| index));
        self.when_applied(index, self.apply_deadline(), Box::new(on_applied));
    }
}

fn complete_all(readers: Vec<Reader>, result: &ReadResult) {
    for reader in readers {
        reader.complete(result.clone());
    }
}
