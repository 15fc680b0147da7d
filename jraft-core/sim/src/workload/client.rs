//! Simulated clients. Each sends one operation at a time to the presumed leader, and records the
//! outcome in the history.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jraft_core::RaftError;
use jraft_core::task::{Outcome, Task};
use tokio::sync::oneshot;

use super::command::{Call, Command, Output};
use super::state::MachineState;
use crate::checks::linear::Completion;
use crate::executor::ProcessId;
use crate::group::SimGroup;
use crate::plan::{Callback, Workload};
use crate::rng::SimRng;

/// The think time is a client's pause between operations, and is drawn from a range. After the
/// phase in which faults are injected, the start and end of that range are raised to at least these
/// values, in microseconds. Most of the simulated time comes after that phase, and frequent
/// operations would then only slow down the run.
const THROTTLED_THINK_MICROS: (u64, u64) = (10_000, 40_000);

/// Starts the clients of a run.
pub fn start(group: &Arc<SimGroup>, load: Workload) {
    // If the application under test has its own clients (`app/sessions.rs`), start only one client
    // here. That client only reads.
    let clients = if app_has_own_clients(group) { 1 } else { load.clients };
    group.history.add_running_clients(clients);
    for number in 0..clients {
        let client = Client {
            group: Arc::clone(group),
            load,
            client_id: number as u32,
            rng: SimRng::new(group.seed, &format!("client {number}")),
            command_rng: SimRng::new(group.seed, &format!("commands of client {number}")),
            target: 0,
            last_read: None,
            last_call_failed: false,
            write_count: 0,
        };
        group.executor.spawn(/* pid */ None, "client", Box::pin(client.run()));
    }
}

/// Returns whether the application under test has its own clients.
fn app_has_own_clients(group: &SimGroup) -> bool {
    group
        .app_checker
        .get()
        .is_some_and(|app_checker| app_checker.spec().command_generator.is_none())
}

/// Proposes an operation to node `to` without waiting for the outcome, and returns the operation's
/// number in the history.
pub fn submit(group: &Arc<SimGroup>, to: usize, call: Call, padding: u64) -> u64 {
    // Each operation gets a client number of its own, above those of the regular clients.
    let client = 1000 + group.history.counts().started as u32;
    let number = group.history.begin(client, /* key */ 0, call, group.executor.now());
    let command = Command { number, key: 0, call }.encode(padding);
    let shared_group = Arc::clone(group);
    let on_outcome = move |outcome| {
        shared_group.history.end(number, outcome_to_completion(&shared_group, number, outcome))
    };
    let Some(node) = group.node(to) else {
        group.history.end(number, Completion::Failed);
        return number;
    };
    let pid = group.executor.pid(to);
    match node.apply(build_task(group, pid, number, command, on_outcome)) {
        Ok(()) => group.history.record_acceptance(number, pid),
        Err(rejected_task) => rejected_task.run_callback(),
    }
    number
}

/// Builds a task to be proposed on the process `pid`. The task's callback checks the outcome and
/// then calls `on_outcome` with it.
///
/// A simulated crash drops the task, which can still run the callback. That call is ignored,
/// because a real crashed process would report nothing.
fn build_task(
    group: &Arc<SimGroup>,
    pid: Option<ProcessId>,
    number: u64,
    command: Bytes,
    on_outcome: impl FnOnce(Outcome) + Send + 'static,
) -> Task {
    let group = Arc::clone(group);
    Task::new(command).done(move |outcome| {
        if let Some(pid) = pid {
            group.block_if_stalled(pid, Callback::Completion);
        }
        if pid.is_some_and(|pid| !group.executor.is_alive(pid)) {
            return;
        }
        if group.history.increment_callback_runs(number) > 1 {
            group.fail(format!("task_completion: the callback of operation {number} ran twice"));
        }
        group.history.count_outcome(&outcome);
        match &outcome {
            // If the client has timed out and recorded an unknown outcome, change it to a failure.
            Outcome::Rejected(_) => group.history.record_late_rejection(number),
            // A state machine or storage error justifies any unknown outcome. Guarantee: "No
            // command of a failed batch is reported as applied". `progress` checks that a node
            // fails or halts only after an injected fault.
            Outcome::Unknown(status)
                if matches!(status.error(), RaftError::ESTATEMACHINE | RaftError::EIO) => {}
            Outcome::Unknown(status) => {
                let facts = &group.checker.lock().facts;
                let check = |pid: ProcessId| {
                    group.history.unknown_outcome_violation(number, pid.node, facts)
                };
                if let Some(error) = pid.and_then(check) {
                    group.fail(format!("task_completion: {error}: {status}"));
                }
            }
            Outcome::Committed(_) => {}
        }
        on_outcome(outcome);
    })
}

/// Converts a task's outcome for the history, and checks that a reply belongs to operation
/// `number`.
fn outcome_to_completion(group: &SimGroup, number: u64, outcome: Outcome) -> Completion<Output> {
    match outcome {
        Outcome::Committed(mut committed) => match committed.reply.take::<(u64, Output)>() {
            Some((reply_number, response)) if reply_number == number => {
                Completion::Returned { at: group.executor.now(), response }
            }
            other => {
                let reply_number = other.map(|(reply_number, _)| reply_number);
                group.fail(format!(
                    "at_most_once: operation {number} received the reply to operation \
                     {reply_number:?}"
                ));
                Completion::Unknown
            }
        },
        Outcome::Rejected(_) => Completion::Failed,
        Outcome::Unknown(_) => Completion::Unknown,
    }
}

pub(crate) struct Client {
    pub(crate) group: Arc<SimGroup>,
    /// The workload parameters.
    pub(crate) load: Workload,
    pub(crate) client_id: u32,
    pub(crate) rng: SimRng,
    /// Generates the commands for the application under test.
    pub(crate) command_rng: SimRng,
    /// The presumed leader.
    pub(crate) target: usize,
    /// The last value read. The client uses it as the expected value of its next compare-and-set,
    /// since a random value would rarely match.
    pub(crate) last_read: Option<u64>,
    /// Whether the last read or forwarded request failed.
    pub(crate) last_call_failed: bool,
    write_count: u64,
}

impl Client {
    async fn run(mut self) {
        while !self.group.history.are_clients_stopped() {
            let think_time = self.think_time();
            self.group.executor.sleep(/* node */ None, think_time).await;
            if self.group.history.are_clients_paused() {
                continue;
            }
            let key = self.rng.below(self.load.keys);
            let call = self.generate_call();
            self.perform(key, call).await;
        }
        // At the end, read every register and counter to expose lost writes (`durability`). Adding
        // 0 reads a counter.
        if self.group.app_checker.get().is_some() {
            self.retry_until_success(/* key */ 0, Call::AppRead).await;
        }
        for key in 0..self.load.keys {
            self.retry_until_success(key, Call::Read).await;
            self.retry_until_success(key, Call::Add(0)).await;
        }
        self.group.history.client_finished();
    }

    /// Returns the think time before the next operation.
    fn think_time(&mut self) -> Duration {
        let (mut from, mut to) = self.load.think_time;
        if self.group.history.are_clients_throttled() {
            let (min_from, min_to) = THROTTLED_THINK_MICROS;
            from = from.max(min_from);
            to = to.max(min_to);
        }
        Duration::from_micros(self.rng.within(from, to))
    }

    /// Generates the next call. If there is an application under test, the call is a read of its
    /// state (`AppRead`) with a probability of 200 per mille, and otherwise one of its commands
    /// (`App`). If the application has its own clients, every call is a read.
    fn generate_call(&mut self) -> Call {
        if self.group.app_checker.get().is_some() {
            let is_read = self.rng.chance(200) || app_has_own_clients(&self.group);
            return if is_read { Call::AppRead } else { Call::App };
        }
        match self.rng.below(10) {
            0..=2 => Call::Write(self.unique_value()),
            3..=5 => Call::Read,
            6 => Call::CompareAndSet(self.last_read, self.unique_value()),
            7..=8 => Call::Add(self.rng.within(1, 3)),
            _ => Call::Add(0),
        }
    }

    /// Returns a value that is unique within the run.
    fn unique_value(&mut self) -> u64 {
        self.write_count += 1;
        (u64::from(self.client_id) + 1) << 32 | self.write_count
    }

    /// Retries an operation until it succeeds. Reports a liveness violation (`progress`) after 200
    /// attempts.
    async fn retry_until_success(&mut self, key: u64, call: Call) {
        for _ in 0..200 {
            if self.perform(key, call).await {
                return;
            }
            self.group.executor.sleep(None, Duration::from_millis(50)).await;
        }
        self.group.fail(format!("progress: client {} received no reply", self.client_id));
    }

    /// Reads with ReadIndex, and returns whether the read succeeded. Half of the reads go to a
    /// random node, and the others to the presumed leader. After a failed call, the next read
    /// always goes to the presumed leader, since other nodes may be partitioned.
    async fn read(&mut self, key: u64, call: Call) -> bool {
        let nodes = self.group.checker.lock().facts.peers.len();
        // Probabilities are given in thousandths.
        let uses_any_node = !self.last_call_failed && self.rng.chance(500);
        let node = if uses_any_node { self.rng.index(nodes) } else { self.target };
        let number = self.group.history.begin(self.client_id, key, call, self.group.executor.now());
        let machine_state = read_index(&self.group, node, self.load.timeout_ms).await;
        let response = machine_state.and_then(|machine_state| machine_state.read(key, call));
        self.last_call_failed = response.is_none();
        if let Some(Output::Value(value)) = response {
            self.last_read = value;
        }
        let now = self.group.executor.now();
        // A failed read has no effect, so its outcome is never unknown.
        let completion = response
            .map_or(Completion::Failed, |response| Completion::Returned { at: now, response });
        self.group.history.end(number, completion);
        if self.last_call_failed && node == self.target {
            self.switch_target();
        }
        !self.last_call_failed
    }

    /// Performs one operation, and returns whether it succeeded.
    async fn perform(&mut self, key: u64, call: Call) -> bool {
        // Adding 0 reads a counter.
        let is_read = matches!(call, Call::Read | Call::Add(0));
        // The log of an application must have only its own commands.
        let has_app = self.group.app_checker.get().is_some();
        if call == Call::AppRead || is_read && (self.load.read_index || has_app) {
            return self.read(key, call).await;
        }
        let group = Arc::clone(&self.group);
        // The group has a request tracker only if it forwards proposals.
        if let Some(request_tracker) = &group.request_tracker {
            return self.perform_forwarded(request_tracker, key, call).await;
        }

        let executor = &group.executor;
        let number = self.group.history.begin(self.client_id, key, call, executor.now());
        let Some(node) = self.group.node(self.target) else {
            self.group.history.end(number, Completion::Failed);
            self.switch_target();
            return false;
        };
        let (sender, receiver) = oneshot::channel();
        let command = self.encode_command(Command { number, key, call });
        // Sending fails if the client has timed out and dropped the receiver.
        let on_outcome = |outcome| drop(sender.send(outcome));
        let pid = self.group.executor.pid(self.target);
        if node.apply(build_task(&self.group, pid, number, command, on_outcome)).is_err() {
            self.group.history.end(number, Completion::Failed);
            self.switch_target();
            return false;
        }
        self.group.history.record_acceptance(number, pid);

        let deadline = executor.sleep(None, Duration::from_millis(self.load.timeout_ms));
        let outcome = tokio::select! {
            biased;
            outcome = receiver => outcome.ok(),
            () = deadline => None,
        };

        let completion = outcome.map_or(Completion::Unknown, |outcome| {
            outcome_to_completion(&self.group, number, outcome)
        });
        if let Completion::Returned { response: Output::Value(value), .. } = completion {
            self.last_read = value;
        }
        let has_succeeded = matches!(completion, Completion::Returned { .. });
        self.group.history.end(number, completion);
        if !has_succeeded {
            self.switch_target();
        }
        has_succeeded
    }

    /// Encodes `command`, followed by a command of the application under test or by padding.
    pub(super) fn encode_command(&mut self, command: Command) -> Bytes {
        let spec = self.group.app_checker.get().map(|checker| checker.spec_of(self.target));
        match spec.and_then(|spec| spec.command_generator.as_ref()) {
            Some(generate) => command.encode_with_app_command(&generate(&mut self.command_rng)),
            None => command.encode(self.load.payload),
        }
    }

    /// Switches to the leader known to the current target, or to a random node. In a group that
    /// forwards proposals, switches to the next member instead.
    fn switch_target(&mut self) {
        let forwards_proposals = self.group.request_tracker.is_some();
        if forwards_proposals {
            self.switch_to_next_member();
            return;
        }
        let nodes = self.group.checker.lock().facts.peers.len();
        let leader_hint = self.group.node(self.target).and_then(|node| node.leader());
        let leader_hint =
            leader_hint.and_then(|peer| self.group.checker.lock().facts.node_index(&peer));
        // Follow the hint 90% of the time.
        self.target = match leader_hint {
            Some(leader) if leader != self.target && self.rng.chance(900) => leader,
            _ => self.rng.index(nodes),
        };
    }
}

/// Returns the state machine's state on `node` after a successful ReadIndex. A state on disk is
/// read through `read`, because it is incomplete during a snapshot load.
async fn read_index(group: &Arc<SimGroup>, node: usize, timeout_ms: u64) -> Option<MachineState> {
    let pid = group.executor.pid(node)?;
    let handle = group.node(node)?;
    let deadline = group.executor.sleep(None, Duration::from_millis(timeout_ms));
    let weak_group = Arc::downgrade(group);
    let copy_state = move || {
        let group = weak_group.upgrade()?;
        group.block_if_stalled(pid, Callback::Read);
        group.machine_state(pid)
    };
    let read = async {
        match group.forwarder(node) {
            _ if !group.has_database => handle.read_index().await.map(|_| copy_state()),
            Some((_, member)) => member.read(copy_state).await,
            None => handle.read(copy_state).await,
        }
    };
    tokio::select! {
        biased;
        state = read => state.ok()?,
        () = deadline => None,
    }
}
