//! A load whose throughput and latency are measured, for the checks during a degradation.
//!
//! The commands only read, and are not part of the history. The request tracker still checks that
//! none is applied twice, or after it was rejected.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use jraft_core::Error;
use jraft_core::client::GroupClient;
use parking_lot::Mutex;

use super::command::{Call, Command};
use super::forwarding::{AttemptChecker, AttemptOutcome};
use super::remote::SimApi;
use crate::group::SimGroup;

/// The number of the first command. It is above those of all other clients.
const FIRST_NUMBER: u64 = 1 << 43;

/// Where a command is proposed.
#[derive(Clone)]
pub(crate) enum Caller {
    Member(usize),
    Client(GroupClient<SimApi>),
}

/// How a call has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Succeeded,
    Rejected,
    Unknown,
}

/// A call that has ended. Times are in nanoseconds since the start of the run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EndedCall {
    /// The member, or `None` for a remote client.
    pub(crate) member: Option<usize>,
    pub(crate) started_at: u64,
    pub(crate) ended_at: u64,
    pub(crate) ending: Ending,
}

/// Proposes commands, and records how they end.
pub(crate) struct SteadyLoad {
    group: Arc<SimGroup>,
    /// The padding of a member's commands, in bytes.
    padding: u64,
    next_number: AtomicU64,
    pub(crate) ended: Mutex<Vec<EndedCall>>,
}

impl SteadyLoad {
    pub(crate) fn new(group: &Arc<SimGroup>, padding: u64) -> Arc<Self> {
        let next_number = AtomicU64::new(FIRST_NUMBER);
        Arc::new(Self { group: Arc::clone(group), padding, next_number, ended: Mutex::default() })
    }

    /// Makes `caller` wait for each result, and then for `pause`, until the time `until`.
    pub(crate) fn start_closed_loop(self: &Arc<Self>, caller: Caller, pause: Duration, until: u64) {
        self.start_bursts(caller, /* len */ 1, pause, until);
    }

    /// Makes `caller` propose `len` commands at once, and wait for their results and then for
    /// `pause`, until the time `until`.
    pub(crate) fn start_bursts(
        self: &Arc<Self>,
        caller: Caller,
        len: usize,
        pause: Duration,
        until: u64,
    ) {
        let load = Arc::clone(self);
        self.spawn(async move {
            while load.now() < until {
                join_all((0..len).map(|_| load.call(&caller))).await;
                load.group.executor.sleep(/* node */ None, pause).await;
            }
        });
    }

    /// Makes `caller` propose a command every `interval` until the time `until`, without waiting
    /// for the results.
    pub(crate) fn start_open_loop(
        self: &Arc<Self>,
        caller: Caller,
        interval: Duration,
        until: u64,
    ) {
        let load = Arc::clone(self);
        self.spawn(async move {
            while load.now() < until {
                let shared_load = Arc::clone(&load);
                let caller = caller.clone();
                load.spawn(async move { shared_load.call(&caller).await });
                load.group.executor.sleep(/* node */ None, interval).await;
            }
        });
    }

    /// Returns the number of calls that have not ended.
    pub(crate) fn pending(&self) -> u64 {
        self.next_number.load(Ordering::Relaxed) - FIRST_NUMBER - self.ended.lock().len() as u64
    }

    async fn call(&self, caller: &Caller) {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let command = Command { number, key: 0, call: Call::Read };
        let started_at = self.now();
        let (member, ending) = match caller {
            Caller::Member(node) => (Some(*node), self.propose_on_member(*node, command).await),
            Caller::Client(client) => (None, self.propose_through(client, command).await),
        };
        self.ended.lock().push(EndedCall { member, started_at, ended_at: self.now(), ending });
    }

    async fn propose_on_member(&self, node: usize, command: Command) -> Ending {
        let group = &self.group;
        let (Some(requests), Some((pid, member))) = (&group.request_tracker, group.forwarder(node))
        else {
            return Ending::Rejected;
        };
        let number = command.number;
        let attempt = requests.begin(number, /* id */ None, pid, self.now());
        let encoded = command.encode(self.padding);
        let proposal = member.propose_requiring_version(None, &encoded, /* version */ 1);
        let checker = AttemptChecker { group: Arc::clone(group), attempt, pid, number, member };
        match checker.check(proposal.with_index().await).await {
            AttemptOutcome::Succeeded(_) => Ending::Succeeded,
            AttemptOutcome::Rejected => Ending::Rejected,
            AttemptOutcome::Unknown => Ending::Unknown,
        }
    }

    async fn propose_through(&self, client: &GroupClient<SimApi>, command: Command) -> Ending {
        let Some(requests) = &self.group.request_tracker else { return Ending::Rejected };
        let number = command.number;
        requests.begin_remote(number, /* id */ None, self.now());
        let (verdict, ending) = match client.propose(command).await {
            Ok((_, output)) => (requests.record_remote_reply(number, output), Ending::Succeeded),
            Err(Error::Rejected(_)) => (requests.record_remote_rejection(number), Ending::Rejected),
            Err(_) => (Ok(()), Ending::Unknown),
        };
        if let Err(violation) = verdict {
            self.group.fail(violation);
        }
        ending
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.group.executor.spawn(/* pid */ None, "client", Box::pin(task));
    }

    fn now(&self) -> u64 {
        self.group.executor.now()
    }
}
