//! The processes of a run with several groups. Each is one `Runtime` with one data directory and
//! one port, and runs a member and a client of every group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jraft_core::status::Role;
use jraft_core::{AppHandle, Configuration, Node, RaftGroupService, Runtime, Term};
use jraft_spi::storage::DATA_LOSS_REMEDY;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::ledger::{History, Ledger};
use super::member::MemberRecord;
use crate::sim::app::on_disk::AppService;
use crate::sim::executor::ProcessId;
use crate::sim::executor::env::process_env;
use crate::sim::observer::columns::LineKind;
use crate::sim::plan::CrashMode;
use crate::sim::plan::options::node_options;
use crate::sim::rng::SimRng;
use crate::sim::storage::database::{Contents, SimDatabase};
use crate::sim::storage::log::DATA_DIR;
use crate::sim::workload::history::OperationCounts;
use crate::sim::world::World;

/// The group that writes rarely and saves no snapshot. Its entries keep old segments in use until
/// the log copies them forward.
pub(super) const QUIET_GROUP: usize = 0;
/// How much longer the clients of the quiet group pause between operations.
const QUIET_THINK_TIME_FACTOR: u64 = 10;
/// The number of requests that can wait for a member. Further ones are skipped.
const MAX_REQUESTS: usize = 8;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// A request to stop a member.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stop {
    /// The process exits.
    Exit,
    /// The member starts again after this pause.
    Restart(Duration),
    /// The member's data is removed, and it starts again after this pause.
    Recreate(Duration),
}

/// The hosts of the groups.
pub(super) struct Cluster {
    pub(super) world: Arc<World>,
    pub(super) histories: Vec<Arc<History>>,
    /// The databases by node and group. Used only if the state machines are on disk.
    pub(super) databases: Vec<Vec<SimDatabase<Bytes>>>,
    pub(super) state: Mutex<ClusterState>,
}

pub(super) struct ClusterState {
    /// The members by node and group.
    pub(super) members: Vec<Vec<Member>>,
    /// For each node, whether it is down after a shutdown without a disk fault.
    pub(super) has_exited_cleanly: Vec<bool>,
    /// The node with a corrupt file. Old segments are verified only when they are read, so the node
    /// may lose data at any later time.
    pub(super) corrupt_node: Option<usize>,
    /// Whether clients start no more operations.
    pub(super) are_clients_stopped: bool,
    pub(super) operations: OperationCounts,
    /// The leader of each group and term.
    leaders: BTreeMap<(usize, Term), usize>,
}

#[derive(Default)]
pub(super) struct Member {
    running: Option<Running>,
    requests: Option<mpsc::Sender<Stop>>,
    pub(super) record: MemberRecord,
    /// The numbers of writes and of reads that have succeeded on this member.
    pub(super) successes: [u64; 2],
}

struct Running {
    pid: ProcessId,
    node: Node,
    /// The number of driver iterations at the last inspection.
    iterations: Option<u64>,
}

fn group_name(group: usize) -> String {
    format!("g{group}")
}

impl Cluster {
    pub(super) fn new(world: &Arc<World>) -> Arc<Self> {
        let (nodes, groups) = (world.nodes.len(), world.plan().groups);
        let members = || (0..groups).map(|_| Member::default()).collect();
        let state = ClusterState {
            members: (0..nodes).map(|_| members()).collect(),
            has_exited_cleanly: vec![false; nodes],
            corrupt_node: None,
            are_clients_stopped: false,
            operations: OperationCounts::default(),
            leaders: BTreeMap::new(),
        };
        let histories = (0..groups).map(|group| History::new(world, group)).collect();
        let database = |node, group| {
            SimDatabase::new(world.executor.seed, &format!("database of {group} on {node}"))
        };
        let databases =
            (0..nodes).map(|node| (0..groups).map(|group| database(node, group)).collect());
        Arc::new(Self {
            world: Arc::clone(world),
            histories,
            databases: databases.collect(),
            state: Mutex::new(state),
        })
    }

    /// Returns the handle of a running member.
    pub(super) fn node(&self, node: usize, group: usize) -> Option<Node> {
        let state = self.state.lock();
        let running = state.members[node][group].running.as_ref()?;
        self.world.executor.is_alive(running.pid).then(|| running.node.clone())
    }

    /// Asks a member to stop. From now on, it does not count as running.
    pub(super) fn request(&self, node: usize, group: usize, stop: Stop) {
        let member = &mut self.state.lock().members[node][group];
        if member.requests.as_ref().is_some_and(|requests| requests.try_send(stop).is_ok()) {
            member.running = None;
        }
    }

    /// Starts a process on `node`, unless one is running.
    pub(super) fn boot(self: &Arc<Self>, node: usize) {
        let executor = &self.world.executor;
        if executor.pid(node).is_some() {
            return;
        }
        let (cluster, pid) = (Arc::clone(self), executor.start(node));
        self.world.nodes[node].armed_faults.lock().reset_for_restart();
        self.world.record_event(Some(node), LineKind::Started { epoch: pid.epoch }, || {
            format!("starts, process {}", pid.epoch)
        });
        let mut state = self.state.lock();
        state.has_exited_cleanly[node] = false;
        let open_channel = |member: &mut Member| {
            let (sender, receiver) = mpsc::channel(MAX_REQUESTS);
            member.requests = Some(sender);
            receiver
        };
        let requests = state.members[node].iter_mut().map(open_channel).collect();
        drop(state);
        let task = async move {
            if let Err(error) = cluster.run_process(pid, requests).await {
                let faults = &cluster.world.nodes[node].armed_faults;
                let has_disk_fault = faults.lock().may_fail_to_start();
                cluster.on_failure(pid, &error.to_string(), has_disk_fault);
            }
        };
        executor.spawn(Some(pid), "boot", Box::pin(task));
    }

    async fn run_process(
        self: &Arc<Self>,
        pid: ProcessId,
        requests: Vec<mpsc::Receiver<Stop>>,
    ) -> Result<(), Error> {
        let World { executor, observer, byte_net, nodes, .. } = &*self.world;
        let env = process_env(executor, pid, observer.timeline.logger(executor, pid.node));
        let disk = Arc::new(nodes[pid.node].disk.current_handle());
        let runtime = Runtime::builder().env(env).transport(byte_net.for_process(pid)).disk(disk);
        let mut options = node_options(self.world.plan(), pid.node)?.runtime;
        options.wal_segment_bytes = self.world.plan().segment_bytes;
        let runtime = runtime.options(options).build()?;
        let stored = runtime.stored_groups(DATA_DIR).await?;
        let (exit_sender, mut exits) = mpsc::channel(requests.len());
        for (group, requests) in requests.into_iter().enumerate() {
            let is_listed = stored.iter().any(|id| id.as_str() == group_name(group));
            let verdict = self.with_member(pid, group, |it| it.record.check_listing(is_listed));
            self.report(pid.node, group, verdict.unwrap_or(Ok(())));
            let (cluster, runtime, exit) = (Arc::clone(self), runtime.clone(), exit_sender.clone());
            let task = async move {
                drop(exit.try_send(cluster.run_member(pid, group, &runtime, requests).await));
            };
            executor.spawn(Some(pid), "member", Box::pin(task));
        }
        drop(exit_sender);
        while let Some(result) = exits.recv().await {
            result?;
        }
        if executor.is_alive(pid) {
            let has_disk_fault = nodes[pid.node].armed_faults.lock().may_fail_to_start()
                || executor.stalled_since(pid.node).is_some();
            self.state.lock().has_exited_cleanly[pid.node] = !has_disk_fault;
            self.world.fault_counts.lock().increment("shutdown");
            self.world.end_process(pid.node, CrashMode::Kill);
        }
        Ok(())
    }

    /// Runs one member and its client until the process exits.
    async fn run_member(
        &self,
        pid: ProcessId,
        group: usize,
        runtime: &Runtime,
        mut requests: mpsc::Receiver<Stop>,
    ) -> Result<(), Error> {
        let purpose = format!("client of {group} on {}, process {}", pid.node, pid.epoch);
        let mut rng = SimRng::new(self.world.executor.seed, &purpose);
        let database = &self.databases[pid.node][group];
        loop {
            let service = match self.start_member(pid, group, runtime).await {
                Err(error) if database.resolve_refusal(&error.to_string()) => {
                    self.world.fault_counts.lock().increment("database refused");
                    continue;
                }
                result => result?,
            };
            let stop = tokio::select! {
                biased;
                stop = requests.recv() => stop.unwrap_or(Stop::Exit),
                never = self.run_client(pid, group, service.handle(), &mut rng) => match never {},
            };
            self.with_member(pid, group, |member| member.running = None);
            let (pause, fault) = match stop {
                Stop::Exit => {
                    service.shutdown().await?;
                    return Ok(());
                }
                Stop::Restart(pause) => {
                    service.shutdown().await?;
                    (pause, "member restarted")
                }
                Stop::Recreate(pause) => {
                    let old = self.with_member(pid, group, |it| it.record.on_removing()).flatten();
                    database.allow_refusal(Contents::default());
                    service.destroy().await?;
                    self.with_member(pid, group, |member| {
                        member.record.on_removed(old);
                        database.on_directory_replaced(Contents::default());
                    });
                    (pause, "member removed")
                }
            };
            self.world.fault_counts.lock().increment(fault);
            self.world.executor.sleep(Some(pid.node), pause).await;
        }
    }

    async fn start_member(
        &self,
        pid: ProcessId,
        group: usize,
        runtime: &Runtime,
    ) -> Result<AppService<Ledger>, Error> {
        let (plan, peers) = (self.world.plan(), self.world.peers());
        let mut options = node_options(plan, pid.node)?;
        if group == QUIET_GROUP {
            (options.raft.snapshot_log_bytes, options.snapshot_interval_secs) = (1 << 20, 3600);
        }
        let builder = RaftGroupService::builder(&*group_name(group), peers[pid.node].clone())
            .initial_conf(Configuration::new(peers.to_vec(), Vec::new()))
            .options(options)
            .runtime(runtime)
            .data_dir(DATA_DIR);
        self.with_member(pid, group, |member| member.record.on_starting());
        let database = &self.databases[pid.node][group];
        let connection = plan.on_disk.then(|| database.connect(&self.world.executor, pid));
        let ledger = Ledger::new(&self.histories[group], pid.node);
        let service = AppService::start(builder, ledger, connection).await?;
        database.on_started();
        let running = Running { pid, node: service.node().clone(), iterations: None };
        self.with_member(pid, group, |member| member.running = Some(running));
        Ok(service)
    }

    /// Writes and reads through one member, one operation at a time.
    async fn run_client(
        &self,
        pid: ProcessId,
        group: usize,
        handle: &AppHandle<Ledger>,
        rng: &mut SimRng,
    ) -> std::convert::Infallible {
        let (history, load) = (&self.histories[group], self.world.plan().load);
        let (factor, max_payload) =
            if group == QUIET_GROUP { (QUIET_THINK_TIME_FACTOR, 0) } else { (1, load.payload) };
        loop {
            let micros = factor * rng.within(load.think_time.0, load.think_time.1);
            self.world.executor.sleep(Some(pid.node), Duration::from_micros(micros)).await;
            if self.state.lock().are_clients_stopped {
                continue;
            }
            let earlier = history.acknowledged();
            self.state.lock().operations.started += 1;
            let is_read = rng.chance(300);
            // The error is `true` for a rejection, and `false` for an unknown outcome.
            let result = if is_read {
                let count = handle.read(|ledger| ledger.count).await.map_err(|_| true);
                count.map(|count| history.check(pid.node, |order| order.on_read(earlier, count)))
            } else {
                let (id, command) = history.new_command(rng.within(0, max_payload) as usize);
                let count = handle.propose(command).await.map_err(|error| error.is_rejected());
                history.check(pid.node, |order| match count {
                    Ok(count) => order.on_written(id, earlier, count),
                    Err(true) => order.on_rejected(id),
                    Err(false) => Ok(()),
                });
                count.map(drop)
            };
            let ClusterState { members, operations, .. } = &mut *self.state.lock();
            match result {
                Ok(()) => {
                    operations.succeeded += 1;
                    members[pid.node][group].successes[usize::from(is_read)] += 1;
                }
                Err(true) => operations.failed += 1,
                Err(false) => operations.unknown += 1,
            }
        }
    }

    /// Calls `change` with a member of process `pid`, unless that process has ended.
    fn with_member<T>(
        &self,
        pid: ProcessId,
        group: usize,
        change: impl FnOnce(&mut Member) -> T,
    ) -> Option<T> {
        let is_alive = self.world.executor.is_alive(pid);
        is_alive.then(|| change(&mut self.state.lock().members[pid.node][group]))
    }

    fn report(&self, node: usize, group: usize, verdict: Result<(), String>) {
        if let Err(violation) = verdict {
            self.world.executor.fail(format!("{violation} (group {group}, node {node})"));
        }
    }

    /// Checks the members whose drivers have run since the last call.
    pub(super) fn inspect_members(&self) {
        let ClusterState { members, leaders, corrupt_node, .. } = &mut *self.state.lock();
        for (node, members) in members.iter_mut().enumerate() {
            for (group, Member { running, record, .. }) in members.iter_mut().enumerate() {
                let Some(running) = running else { continue };
                let iterations = running.node.iterations();
                if running.iterations.replace(iterations) == Some(iterations)
                    || !self.world.executor.is_alive(running.pid)
                {
                    continue;
                }
                let verdict = running.node.inspect(|view| {
                    let term = view.term();
                    if view.role() == Role::Leader
                        && let Some(other) = leaders.insert((group, term), node)
                        && other != node
                    {
                        return Err(format!(
                            "election_safety: node {other} also leads term {term}"
                        ));
                    }
                    let indexes = (view.last_log().index, view.committed().min(view.durable()));
                    record.inspect(view.incarnation(), indexes, *corrupt_node == Some(node))
                });
                self.report(node, group, verdict);
            }
        }
    }

    /// Kills a process in which a member has failed or cannot start, as a supervisor would. That
    /// is allowed only after a disk fault.
    pub(super) fn on_failure(&self, pid: ProcessId, reason: &str, has_disk_fault: bool) {
        let node = pid.node;
        if !self.world.executor.is_alive(pid) {
            return;
        }
        self.world.record_event(Some(node), LineKind::StartFailed, || format!("fails: {reason}"));
        let is_corrupt = self.state.lock().corrupt_node == Some(node);
        if !is_corrupt && !has_disk_fault {
            let violation = format!("progress: node {node} failed without a disk fault: {reason}");
            return self.world.executor.fail(violation);
        }
        self.world.crash(node, CrashMode::Kill);
        if is_corrupt && reason.contains(DATA_LOSS_REMEDY) {
            self.world.fault_counts.lock().increment("start failed");
            self.clear_disk(node);
        }
    }

    /// Erases the disk of `node`, which must be down.
    pub(super) fn clear_disk(&self, node: usize) {
        self.world.nodes[node].disk.clear();
        self.databases[node].iter().for_each(|it| it.on_directory_replaced(Contents::default()));
        let mut state = self.state.lock();
        state.corrupt_node = None;
        for Member { record, .. } in &mut state.members[node] {
            let incarnation = record.on_removing();
            record.on_removed(incarnation);
        }
    }
}
