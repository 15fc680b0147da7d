//! Checks `election_safety` and `log_matching` in every group of a cluster.
//!
//! A recovery may discard entries, and a shard that is created again reuses terms and indexes. Each
//! gives the group a new history ID, so the checks apply to each *history*: one group with one
//! history ID.
//!
//! The checks see every AppendEntries request, which shows a leader and the contents of its
//! entries. They also inspect every member periodically, which shows a leader without followers,
//! and the terms in the logs of followers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::env::{BoxFuture, Env, MonoTime};
use jraft_core::members::Endpoint;
use jraft_core::status::NodeStatus;
use jraft_core::{GroupId, LogId, Node};
use jraft_spi::HistoryId;
use jraft_spi::message::{AppendEntriesRequest, RaftRequest, RaftResponse};
use jraft_spi::rpc::{
    RaftClientService, RaftRpcFactory, RaftServerService, ResponseCallback, RpcError, RpcListener,
    UserMessage, UserProcessors,
};
use jraft_spi::stats::PeerStats;
use parking_lot::Mutex;

use crate::checks::Verdict;
use crate::checks::election_safety::ElectionSafety;
use crate::checks::log_matching::LogMatching;
use crate::executor::Executor;

/// The checks of all histories. They report a violation to the executor.
pub(crate) struct Histories {
    executor: Arc<Executor>,
    by_group_and_history_id: Mutex<BTreeMap<(GroupId, u64), History>>,
}

#[derive(Default)]
struct History {
    election_safety: ElectionSafety,
    log_matching: LogMatching,
    /// The last entry of each machine's log when that log was last checked.
    checked_logs: BTreeMap<usize, LogId>,
}

impl Histories {
    pub(crate) fn new(executor: &Arc<Executor>) -> Arc<Self> {
        Arc::new(Self { executor: Arc::clone(executor), by_group_and_history_id: Mutex::default() })
    }

    /// Checks a member on `machine`, whose current status is `status`. Must not be called during a
    /// poll, in which the member may hold the lock on its state.
    pub(crate) fn check_member(&self, machine: usize, member: &Node, status: &NodeStatus) {
        self.check(&status.group, status.history_id, |history| {
            if status.role.is_leader_like() {
                history.election_safety.check_leader(machine, status.term)?;
            }
            let checked_up_to = history.checked_logs.insert(machine, status.last_log);
            if checked_up_to == Some(status.last_log) {
                return Ok(());
            }
            member.inspect(|view| history.log_matching.check_terms(machine, view))
        });
    }

    /// Returns a transport that checks the requests which `machine` sends through `inner`.
    pub(crate) fn observe_transport(
        self: &Arc<Self>,
        machine: usize,
        inner: Arc<dyn RaftRpcFactory>,
    ) -> Arc<dyn RaftRpcFactory> {
        Arc::new(Observed { inner, machine, histories: Arc::clone(self) })
    }

    fn check_request(&self, machine: usize, request: &AppendEntriesRequest) {
        self.check(&request.group, request.history_id, |history| {
            history.election_safety.check_leader(machine, request.term)?;
            history.log_matching.check_request(machine, request)
        });
    }

    fn check(
        &self,
        group: &GroupId,
        history_id: HistoryId,
        check: impl FnOnce(&mut History) -> Verdict,
    ) {
        // An empty member has no history yet, and neither has a recovered one before an election.
        let id = history_id.current;
        if id == 0 {
            return;
        }
        let mut histories = self.by_group_and_history_id.lock();
        // Guarantee: "A term of a history has at most one leader".
        if let Err(violation) = check(histories.entry((group.clone(), id)).or_default()) {
            self.executor.fail(format!("{violation} (group {group}, history ID {id:x})"));
        }
    }
}

/// The transport of a machine, or one of its RPC clients.
struct Observed<T: ?Sized> {
    inner: Arc<T>,
    machine: usize,
    histories: Arc<Histories>,
}

impl<T: ?Sized> Observed<T> {
    fn on_request(&self, request: &RaftRequest) {
        if let RaftRequest::AppendEntries(request) = request {
            self.histories.check_request(self.machine, request);
        }
    }
}

impl RaftRpcFactory for Observed<dyn RaftRpcFactory> {
    fn client(&self) -> Arc<dyn RaftClientService> {
        let histories = Arc::clone(&self.histories);
        Arc::new(Observed { inner: self.inner.client(), machine: self.machine, histories })
    }

    fn listen(
        &self,
        endpoint: &Endpoint,
        raft: Arc<dyn RaftServerService>,
        user: Arc<dyn UserProcessors>,
    ) -> BoxFuture<'static, Result<Box<dyn RpcListener>, RpcError>> {
        self.inner.listen(endpoint, raft, user)
    }
}

// The methods that have a default are forwarded too, because bolt overrides them.
impl RaftClientService for Observed<dyn RaftClientService> {
    fn call(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<RaftResponse, RpcError>> {
        self.on_request(&request);
        self.inner.call(to, request, timeout)
    }

    fn call_then(
        &self,
        to: &Endpoint,
        request: RaftRequest,
        timeout: Duration,
        env: &Env,
        on_response: ResponseCallback,
    ) {
        self.on_request(&request);
        self.inner.call_then(to, request, timeout, env, on_response);
    }

    fn invoke(
        &self,
        to: &Endpoint,
        request: UserMessage,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<UserMessage, RpcError>> {
        self.inner.invoke(to, request, timeout)
    }

    fn invoke_then(
        &self,
        to: &Endpoint,
        request: UserMessage,
        timeout: Duration,
        env: &Env,
        on_response: ResponseCallback<UserMessage>,
    ) {
        self.inner.invoke_then(to, request, timeout, env, on_response);
    }

    fn probe_port_closed(&self, to: &Endpoint) -> BoxFuture<'static, Option<MonoTime>> {
        self.inner.probe_port_closed(to)
    }

    fn addresses(&self, name: &Endpoint) -> BoxFuture<'static, Vec<SocketAddr>> {
        self.inner.addresses(name)
    }

    fn stats(&self) -> Vec<PeerStats> {
        self.inner.stats()
    }
}
