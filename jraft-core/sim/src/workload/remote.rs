//! Remote clients: the library's [`Client`] on the simulated network, against members that call
//! `serve`. The client retries on other members by itself. Each command must still be applied at
//! most once (`at_most_once`), never if it was rejected (`rejection`), and return its original
//! reply (`same_reply`). Commands and queries are part of the history, which must be linearizable
//! (`linearizability`).
//!
//! A client shares the network links of one node, but is not affected by the crashes of that node.
//! Its clocks are wrong. In a plan with `wire`, it has its own bolt connections, and is subject to
//! the limits of the server.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use jraft_core::client::{Api, Client, GroupClient, Request};
use jraft_core::internal::ClientExt;
use jraft_core::sim::RawHandle;
use jraft_core::{
    Error, LogId, RaftError, RaftGroupService, Rejection, RequestId, Runtime, Status,
};

use super::command::{Call, Command, Output};
use super::requests::RequestTracker;
use crate::checks::linear::Completion;
use crate::executor::env::client_env;
use crate::group::SimGroup;
use crate::net::transport::Transport;
use crate::plan::Plan;
use crate::rng::SimRng;

/// The number of concurrent callers that share one client.
const CALLERS: u64 = 3;
/// The ID of the first caller in the history. It is above those of the other clients.
const FIRST_CALLER: u64 = 500;
/// The maximum pause between the calls of one caller, in microseconds.
const MAX_THINK_MICROS: u64 = 300_000;
/// The number of concurrent commands in a flood, which is enough to fill the session table.
const FLOOD_LEN: u64 = 210;
/// The number of the first command of a flood. It is above the numbers in the history.
const FIRST_FLOOD_NUMBER: u64 = 1 << 42;

/// The number of commands that are sent to a leader with a full disk.
const FULL_DISK_CALLS: u64 = 10;

/// The commands and queries of the simulated state machine.
pub(crate) struct SimApi;

impl Api for SimApi {
    type Command = Command;
    /// The number of the command, and its output.
    type Reply = (u64, Output);
    /// A key and a read-only call.
    type Query = (u64, Call);
    type Answer = Option<Output>;
}

/// Serves remote clients on `node`.
pub(crate) fn serve(service: &RaftGroupService<RawHandle>, group: &Arc<SimGroup>, node: usize) {
    let weak_group = Arc::downgrade(group);
    let allow = move |_: Option<&_>, request: Request<'_, SimApi>| {
        if let Request::Command(command) = request
            && let Some(group) = weak_group.upgrade()
            && let Some(requests) = &group.request_tracker
        {
            requests.record_arrival(command.number, node);
        }
        true
    };
    let weak_group = Arc::downgrade(group);
    let query = move |(key, call)| {
        let read = |group: Arc<SimGroup>| group.members[node].machine_state.lock().read(key, call);
        ready(Ok(weak_group.upgrade().and_then(read)))
    };
    service.serve::<SimApi, _>(allow, query).expect("a member must call `serve` only once");
}

/// Starts the remote clients of a group.
pub(crate) fn start(group: &Arc<SimGroup>, transport: &Transport, plan: &Plan) {
    group.history.add_running_clients(plan.remote_clients as u64);
    for number in 0..plan.remote_clients as u64 {
        let mut rng = SimRng::new(group.seed, &format!("remote client {number}"));
        let client = RemoteClient::new(group, transport, plan, number, &mut rng);
        if matches!(transport, Transport::Bolt(_)) {
            group.fault_counts.lock().increment("remote client on bolt");
        }
        let flood_at = rng.chance(200).then(|| Duration::from_millis(rng.below(plan.fault_ms)));
        group.executor.spawn(/* pid */ None, "client", Box::pin(client.run(flood_at)));
    }
}

/// Starts a remote client that checks what a leader with a full disk responds (`full_disk`).
pub(crate) fn start_full_disk_client(
    group: &Arc<SimGroup>,
    transport: &Transport,
    plan: &Plan,
    until: u64,
) {
    let mut rng = SimRng::new(group.seed, "client of full disks");
    let client = RemoteClient::new(group, transport, plan, plan.remote_clients as u64, &mut rng);
    group.history.add_running_clients(1);
    group.executor.spawn(/* pid */ None, "client", Box::pin(client.call_full_leader(until)));
}

/// Returns a client with wrong clocks, and its timeout in nanoseconds of simulated time.
pub(super) fn connect(group: &SimGroup, transport: &Transport, rng: &mut SimRng) -> (Client, u64) {
    let seed = rng.below(u64::MAX);
    let rate_percent = rng.choose(&[50, 100, 100, 200]);
    // Any time between 1970 and 2100.
    let wall_start = Duration::from_secs(rng.below(4_100_000_000));
    let env = client_env(&group.executor, seed, rate_percent, wall_start);
    let rpc_client = transport.for_remote_client(rng.index(group.members.len()), &env);
    let runtime = Runtime::builder().env(env).build().expect("a custom `Env` needs no threads");
    let timeout = Duration::from_millis(rng.choose(&[1_000, 1_000, 3_000]));
    let client = Client::with_rpc_client(&runtime, rpc_client, &transport.addresses());
    let client = client.expect("the addresses must be valid").timeout(timeout);
    (client, timeout.as_nanos() as u64 * 100 / rate_percent)
}

/// Returns a client with correct clocks, on the links of the node `host`.
pub(crate) fn steady_client(
    group: &SimGroup,
    transport: &Transport,
    host: usize,
    timeout: Option<Duration>,
) -> GroupClient<SimApi> {
    let env = client_env(&group.executor, group.seed, /* rate_percent */ 100, Duration::ZERO);
    let rpc_client = transport.for_remote_client(host, &env);
    let runtime = Runtime::builder().env(env).build().expect("a custom `Env` needs no threads");
    let client = Client::with_rpc_client(&runtime, rpc_client, &transport.addresses());
    let mut client = client.expect("the addresses must be valid");
    if let Some(timeout) = timeout {
        client = client.timeout(timeout);
    }
    client.group(group.id.as_str()).expect("the name of a group must be valid")
}

struct RemoteClient {
    group: Arc<SimGroup>,
    client: GroupClient<SimApi>,
    number: u64,
    keys: u64,
    /// The timeout of a call, in simulated time.
    timeout_nanos: u64,
    /// Whether the group time cannot jump, so that no session expires or is ahead of it.
    has_steady_time: bool,
}

impl RemoteClient {
    fn new(
        group: &Arc<SimGroup>,
        transport: &Transport,
        plan: &Plan,
        number: u64,
        rng: &mut SimRng,
    ) -> Self {
        let (client, timeout_nanos) = connect(group, transport, rng);
        Self {
            group: Arc::clone(group),
            client: client.group(group.id.as_str()).expect("the name of a group must be valid"),
            number,
            keys: plan.load.keys,
            timeout_nanos,
            has_steady_time: plan.has_accurate_clocks(),
        }
    }

    /// Sends commands and queries together. Before the time `until`, while the leader's disk stays
    /// full, each command must be rejected, and each query must succeed.
    async fn call_full_leader(self, until: u64) {
        let first = FIRST_FLOOD_NUMBER + self.number * FLOOD_LEN;
        for number in first..first + FULL_DISK_CALLS {
            self.sleep(Duration::from_millis(300)).await;
            let before = self.last_entry_of_full_leader(until);
            let command = self.send(Command { number, key: 0, call: Call::Read }, None);
            let (completion, answer) =
                tokio::join!(biased; command, self.client.query((0, Call::Read)));
            if before.is_none() || before != self.last_entry_of_full_leader(until) {
                continue;
            }
            self.group.fault_counts.lock().increment("call to a full leader");
            if completion != Completion::Failed || answer.is_err() {
                self.fail(format!(
                    "full_disk: command {number} ended as {completion:?}, and a query as {answer:?}"
                ));
            }
        }
        self.group.history.client_finished();
    }

    /// Returns the last entry of the leader, if its disk is full and the time is before `until`.
    fn last_entry_of_full_leader(&self, until: u64) -> Option<LogId> {
        let leader = self.group.leaders().next()?;
        let status = self.group.node(leader)?.status();
        let is_full = status.disk_full.is_some() && self.now() < until;
        is_full.then_some(status.last_log)
    }

    /// Calls the group during the fault phase. Once all faults have ended, a command and a query
    /// must succeed (`progress`).
    async fn run(self, flood_at: Option<Duration>) {
        let callers = (0..CALLERS).map(|caller| FIRST_CALLER + self.number * CALLERS + caller);
        let callers = join_all(callers.map(|caller| self.run_caller(caller as u32)));
        tokio::join!(callers, self.flood(flood_at));

        self.group.history.stopped().await;
        let caller = (FIRST_CALLER + self.number * CALLERS) as u32;
        for _ in 0..30 {
            if self.propose(caller, 0, Call::Add(1), None).await
                && self.query(caller, 0, Call::Add(0)).await
            {
                self.group.history.client_finished();
                return;
            }
            self.sleep(Duration::from_millis(50)).await;
        }
        self.fail(format!("progress: remote client {} received no reply", self.number));
    }

    async fn run_caller(&self, caller: u32) {
        let mut rng = SimRng::new(self.group.seed, &format!("caller {caller}"));
        for count in (1..).take_while(|_| !self.group.history.are_clients_throttled()) {
            let key = rng.below(self.keys);
            let unique_value = u64::from(caller) << 32 | count;
            let read = rng.choose(&[Call::Read, Call::Add(0)]);
            let write = rng.choose(&[Call::Write(unique_value), Call::Add(1)]);
            match rng.below(20) {
                0..=5 => drop(self.query(caller, key, read).await),
                6..=7 => {
                    if let Ok(id) = self.client.new_request_id().await {
                        self.propose(caller, key, write, Some(id)).await;
                    }
                }
                // Cancel the call. Its outcome in the history stays unknown.
                8 => tokio::select! {
                    biased;
                    _ = self.propose(caller, key, write, None) => {},
                    () = self.sleep(Duration::from_micros(rng.below(5_000))) => {},
                },
                _ => drop(self.propose(caller, key, write, None).await),
            }
            self.sleep(Duration::from_micros(rng.within(0, MAX_THINK_MICROS))).await;
        }
    }

    /// Sends more concurrent commands than the session table holds, so that it evicts sessions that
    /// are in use. The commands only read, and are not part of the history.
    async fn flood(&self, at: Option<Duration>) {
        let Some(at) = at else { return };
        self.sleep(at).await;
        let first = FIRST_FLOOD_NUMBER + self.number * FLOOD_LEN;
        let send = |number| self.send(Command { number, key: 0, call: Call::Read }, None);
        join_all((first..first + FLOOD_LEN).map(send)).await;
    }

    /// Runs a query as an operation of the history, and returns whether it succeeded.
    async fn query(&self, caller: u32, key: u64, call: Call) -> bool {
        let number = self.group.history.begin(caller, key, call, self.now());
        let answer = self.client.query((key, call)).await.ok().flatten();
        let returned = |response| Completion::Returned { at: self.now(), response };
        self.group.history.end(number, answer.map_or(Completion::Failed, returned));
        answer.is_some()
    }

    /// Proposes a command as an operation of the history, and returns whether it succeeded.
    async fn propose(&self, caller: u32, key: u64, call: Call, id: Option<RequestId>) -> bool {
        let number = self.group.history.begin(caller, key, call, self.now());
        let completion = self.send(Command { number, key, call }, id).await;
        self.group.history.end(number, completion);
        matches!(completion, Completion::Returned { .. })
    }

    /// Proposes a command, and checks the result.
    async fn send(&self, command: Command, id: Option<RequestId>) -> Completion<Output> {
        let number = command.number;
        let started_at = self.now();
        let requests = self.requests();
        requests.begin_remote(number, id, started_at);
        let result = match id {
            Some(id) => self.client.propose_once(id, command).await,
            None => self.client.propose(command).await,
        };

        let (verdict, completion) = match result {
            Ok((reply_number, response)) if reply_number == number => (
                requests.record_remote_reply(number, response),
                Completion::Returned { at: self.now(), response },
            ),
            Err(Error::Rejected(reason))
                if !matches!(reason, Rejection::RequestIdReused { .. }) =>
            {
                (requests.record_remote_rejection(number), Completion::Failed)
            }
            Err(Error::Unknown(status)) => {
                (self.check_unknown_outcome(number, &status, started_at), Completion::Unknown)
            }
            Err(Error::ReplyUnavailable { index, reason }) if reason.is(RaftError::ENOENT) => {
                (requests.check_missing_reply(number, index), Completion::Unknown)
            }
            unexpected => (
                Err(format!("same_reply: request {number} returned {unexpected:?}")),
                Completion::Unknown,
            ),
        };
        if let Err(error) = verdict {
            self.fail(format!("{error} (remote client {})", self.number));
        }
        completion
    }

    /// Checks that the client has either retried until its timeout, or lost its session
    /// (`client_outcome`).
    fn check_unknown_outcome(
        &self,
        number: u64,
        status: &Status,
        started_at: u64,
    ) -> Result<(), String> {
        let elapsed = self.now() - started_at;
        // Guarantee: a retry returns the original reply only if "the session has not been evicted".
        // A jump of the group time can evict any session.
        let is_evicted = status.is(RaftError::ESTALE)
            && (self.requests().record_eviction(number) || !self.has_steady_time);
        if is_evicted || elapsed >= self.timeout_nanos {
            return Ok(());
        }
        let millis = elapsed / 1_000_000;
        Err(format!(
            "client_outcome: request {number} is reported as unknown after {millis} ms: {status}"
        ))
    }

    fn requests(&self) -> &RequestTracker {
        self.group.request_tracker.as_ref().expect("remote clients need a forwarding group")
    }

    fn now(&self) -> u64 {
        self.group.executor.now()
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + use<> {
        self.group.executor.sleep(/* node */ None, duration)
    }

    fn fail(&self, violation: String) {
        self.group.fail(violation);
    }
}
