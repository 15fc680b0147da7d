//! `ReadIndex`: waits until this node has applied what a read must see (`ReadOnlyServiceImpl`).

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use jraft_spi::message::{RaftResponse, ReadIndexResponse};
use jraft_spi::{LogIndex, RaftError, ReadOnlyOption, Status};
use tokio::sync::oneshot;

use crate::closure::{ENDED, ReadAnswer, Reader, Rejection};
use crate::node::node_impl::NodeImpl;
use crate::node::readers::Batch;
use crate::raft::state::effect::ReadResponder;
use crate::raft::state::event::Event;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;
use crate::worker::fsm::queue::FsmCommand;

/// For so long a read waits until its index is applied.
const PATIENCE: Duration = Duration::from_secs(2);

/// A read under way, made by [`Node::read_index`](crate::node::Node::read_index).
#[must_use = "a read may begin when this has resolved"]
pub struct ReadIndex {
    answer: Coming,
    node: Arc<NodeImpl>,
}

/// The answer to a read.
enum Coming {
    Now(LogIndex),
    Later(oneshot::Receiver<ReadAnswer>),
}

impl ReadIndex {
    pub(in crate::node) fn new(node: &Arc<NodeImpl>, option: ReadOnlyOption) -> Self {
        let leased = if option == ReadOnlyOption::LeaseBased { node.leased_index() } else { None };
        if let Some(index) = leased {
            node.meters.callers.leased_reads.add(1);
            return Self { answer: Coming::Now(index), node: Arc::clone(node) };
        }
        let (sender, answer) = oneshot::channel();
        match Reader::new(sender, option, &node.readers.waiting, node.readers.most) {
            Ok(reader) => {
                let reads = Event::Reads(vec![ReadResponder::Local(reader)]);
                // Reads that come together are answered together.
                drop(node.inbox.push_or_join(reads, Event::join));
            }
            Err(sender) => {
                let busy = Status::new(
                    RaftError::EBUSY,
                    "Node is busy, has too many read-index requests (option `disruptor_buffer_size`).",
                );
                drop(sender.send(Err(busy)));
            }
        }
        Self { answer: Coming::Later(answer), node: Arc::clone(node) }
    }

    fn refused(&self, status: Status) -> Rejection {
        self.node.refusal(status)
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
        let answer = match &mut self.answer {
            Coming::Now(index) => return Poll::Ready(Ok(*index)),
            Coming::Later(answer) => std::task::ready!(Pin::new(answer).poll(context)),
        };
        let gone = |_| Err(Status::new(RaftError::ENODESHUTDOWN, ENDED));
        Poll::Ready(answer.unwrap_or_else(gone).map_err(|status| self.refused(status)))
    }
}

impl NodeImpl {
    /// What a read must have seen, if the lease of this leader is enough and that is applied: no other thread has to hear of the read.
    /// Nothing if a decision is being made: then the next turn takes this read, together with others.
    fn leased_index(&self) -> Option<LogIndex> {
        let look = |state: &NodeState| {
            state.leased_index(self.env.clock.now()).filter(|_| state.halted().is_none())
        };
        let index = self.glance(look)??;
        (index <= self.view.applied()).then_some(index)
    }

    /// Tells readers what was found out. Those of this node wait until it has applied that.
    pub(in crate::node) fn answer_reads(
        self: &Arc<Self>,
        to: Vec<ReadResponder>,
        answer: Result<LogIndex, Reason>,
    ) {
        let answer = answer.map_err(|why| why.status());
        let mut here = Vec::with_capacity(to.len());
        for caller in to {
            match caller {
                ReadResponder::Local(reader) => here.push(reader),
                ReadResponder::Remote(reply) => {
                    let answer = answer.clone().map(|index| {
                        RaftResponse::ReadIndex(ReadIndexResponse { index, success: true })
                    });
                    reply.send(answer);
                }
            }
        }
        let meters = &self.meters.callers;
        let counted = if answer.is_ok() { &meters.reads } else { &meters.failed_reads };
        counted.add(here.len() as u64);
        let applied = self.view.applied();
        // The state may hold a part of an entry that nobody may see.
        let answer = self.view.why_halted().map_or(answer, Err);
        match answer {
            Ok(index) if index > applied && !here.is_empty() => {
                if NodeState::exceeds_read_lag(self.options.raft.max_read_index_lag, index, applied)
                {
                    return tell(here, &Err(Reason::ReadLagExceeded.status()));
                }
                self.park(index, here);
            }
            answer => tell(here, &answer),
        }
    }

    /// They wait until `index` is applied, or until they have waited too long.
    fn park(self: &Arc<Self>, index: LogIndex, readers: Vec<Reader>) {
        let batch = Arc::new(Batch::new(readers));
        let deadline = (self.env.clock.now() + PATIENCE, index, Arc::downgrade(&batch));
        let applied = move |result: Result<(), Status>| take(&batch, &result.map(|()| index));
        self.fsm.push(FsmCommand::WhenApplied(index, Box::new(applied)));
        let mut parked = self.readers.parked.lock();
        parked.push_back(deadline);
        let is_first = parked.len() == 1;
        drop(parked);
        if is_first {
            let node = Arc::downgrade(self);
            let env = self.env.clone();
            self.env.spawn_on_loop("late reads", async move {
                loop {
                    env.sleep(PATIENCE / 4).await;
                    if !node.upgrade().is_some_and(|node| node.drop_late_reads()) {
                        return;
                    }
                }
            });
        }
    }

    /// False if none are left.
    fn drop_late_reads(&self) -> bool {
        let now = self.env.clock.now();
        let mut late = Vec::new();
        let mut parked = self.readers.parked.lock();
        while let Some((_, needed, batch)) =
            parked.pop_front_if(|(until, _, batch)| *until <= now || batch.strong_count() == 0)
        {
            late.extend(batch.upgrade().map(|batch| (batch, needed)));
        }
        let are_left = !parked.is_empty();
        drop(parked);
        let applied = self.view.applied();
        for (batch, needed) in late {
            take(&batch, &Err(Reason::ApplyTimedOut(needed, applied).status()));
        }
        are_left
    }
}

/// Tells readers outside of the lock: they are tasks of the application.
fn take(batch: &Batch, answer: &ReadAnswer) {
    let readers = std::mem::take(&mut *batch.lock());
    tell(readers, answer);
}

fn tell(readers: Vec<Reader>, answer: &ReadAnswer) {
    readers.into_iter().for_each(|reader| reader.tell(answer.clone()));
}
