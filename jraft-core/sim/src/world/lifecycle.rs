//! Starts, stops and crashes the processes of simulated nodes, and the members in them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use jraft_core::env::Env;
use jraft_core::status::{NodeStatus, Role};
use jraft_core::storage::SharedLogEngine;
use jraft_core::{Configuration, Node, PeerId, RaftGroupBuilder, RaftGroupService, StartError};
use jraft_spi::rpc::RaftRpcFactory;
use jraft_storage::WalOptions;
use jraft_storage::sim_disk::Crash;

use super::service::{NoopProcessor, Process, Service};
use super::{DeadProcess, World, initial_conf};
use crate::checks::Observation;
use crate::checks::record::DATA_DIR;
use crate::executor::ProcessId;
use crate::file::SimFile;
use crate::group::{Removal, SimGroup};
use crate::net::observed::{ObservedProcess, ObservedTransport};
use crate::plan::CrashMode;
use crate::plan::options::{member_options, node_options};
use crate::process::{Host, Wrappers};
use crate::storage::log::{SimLogEngine, SimWal, StorageContext};
use crate::storage::snapshots::SimSnapshots;
use crate::timeline::columns::LineKind;
use crate::workload::machine::SimStateMachine;

/// The time after which a supervisor restarts a process that has exited with an error.
const SUPERVISOR_DELAY_NANOS: u64 = 100_000_000;

fn is_healthy(status: &NodeStatus) -> bool {
    status.role != Role::Error && status.halted.is_none()
}

impl World {
    /// Returns whether all members of a node are running, and none has failed or halted.
    pub fn is_healthy(&self, node: usize) -> bool {
        self.all_groups(|group| group.node(node).is_some_and(|member| is_healthy(&member.status())))
    }

    /// Returns whether a corrupt disk prevented a node from starting.
    pub fn failed_to_start(&self, node: usize) -> bool {
        self.nodes[node].start_error.lock().is_some()
    }

    /// Returns all nodes except those that failed to start because their disk is corrupt.
    pub(crate) fn nodes_with_intact_disks(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|&node| !self.failed_to_start(node))
    }

    /// Starts every node that is down, unless its disk is corrupt. Call this repeatedly while
    /// waiting for a recovery, because a node that is still shutting down can only start later.
    pub(crate) fn restart_down_nodes(self: &Arc<Self>) {
        for node in self.nodes_with_intact_disks() {
            self.ensure_running(node);
        }
    }

    /// Starts a node if it is down, and restarts it if a member has failed or halted. The restart
    /// begins with a graceful shutdown, which runs the callbacks of the pending tasks.
    pub fn ensure_running(self: &Arc<Self>, node: usize) {
        if self.executor.pid(node).is_none() {
            self.start_process(node);
            return;
        }
        for group in &self.groups {
            let Some(status) = group.node(node).map(|member| member.status()) else { continue };
            if !is_healthy(&status) {
                self.check_halt_is_expected(group, node, &status);
                let world = Arc::clone(self);
                self.stop_then(node, move || world.start_soon(node));
                return;
            }
        }
    }

    /// Starts a node after 1 ms, so that its old process is dropped first.
    pub(crate) fn start_soon(self: &Arc<Self>, node: usize) {
        let world = Arc::clone(self);
        self.executor.schedule_after(1_000_000, move || world.ensure_running(node));
    }

    fn start_process(self: &Arc<Self>, node: usize) {
        let pid = self.executor.start(node);
        self.nodes[node].armed_faults.lock().reset_for_restart();
        self.record_event(Some(node), LineKind::Started { epoch: pid.epoch }, || {
            format!("starts, process {}", pid.epoch)
        });
        self.executor.spawn(Some(pid), "boot", Box::pin(Arc::clone(self).boot(pid)));
    }

    async fn boot(self: Arc<Self>, pid: ProcessId) {
        let sim_node = &self.nodes[pid.node];
        let process = self.new_process(pid);
        // A process with several groups asks its data directory which ones it has.
        if self.groups.len() > 1
            && let Err(error) = process.runtime.stored_groups(DATA_DIR).await
        {
            self.on_start_error(pid, None, &error.to_string());
            return;
        }

        *sim_node.process.lock() = Some(process);
        join_all(self.groups.iter().map(|group| self.start_member(pid, group))).await;
        if self.with_process(pid, |process| process.has_booted = true).is_some() {
            // Any injected disk corruption was harmless, or the members have recorded their loss.
            // Invariants `crash_recovery` and `detected_corruption` check this.
            self.set_corrupt(pid.node, false);
            *sim_node.start_error.lock() = None;
        }
    }

    fn new_process(&self, pid: ProcessId) -> Process {
        let plan = &self.plan;
        let options = node_options(plan, pid.node).expect("`World::new` has checked the options");
        if plan.node_overrides.iter().any(|(node, ..)| *node == pid.node) {
            self.fault_counts.lock().increment("per-node options");
        }
        if plan.sofajraft.contains(&pid.node) {
            self.fault_counts.lock().increment("SOFAJRaft member");
        }

        let host = Host {
            executor: &self.executor,
            timeline: &self.timeline,
            transport: &self.transport,
            disk: &self.nodes[pid.node].disk,
        };
        let runtime = host
            .runtime_builder(pid, options.runtime, &GroupWrappers { world: self, pid })
            .log_memory_bytes(plan.threshold("log_memory_bytes", 512 << 20) as usize)
            .snapshot_transfers(plan.threshold("snapshot_transfers", 2) as usize)
            .snapshot_bytes_per_sec(plan.threshold("snapshot_bytes_per_sec", 0))
            .build()
            .expect("a custom `Env` needs no threads");

        let wal_options = WalOptions { segment_bytes: plan.segment_bytes, ..WalOptions::default() };
        let wal = SimWal::new(self.storage_context(pid), wal_options);
        let engine = SimLogEngine { wal: Arc::clone(&wal), groups: self.groups.clone() };
        let services = self.groups.iter().map(|_| None).collect();
        Process { runtime, engine: SharedLogEngine::new(engine), wal, services, has_booted: false }
    }

    fn storage_context(&self, pid: ProcessId) -> StorageContext {
        let sim_node = &self.nodes[pid.node];
        StorageContext {
            executor: Arc::clone(&self.executor),
            pid,
            disk: sim_node.disk.current_handle(),
            latency: Arc::clone(&sim_node.latency),
            armed_faults: Arc::clone(&sim_node.armed_faults),
        }
    }

    /// Calls `access` with process `pid`, unless it has ended or is shutting down.
    fn with_process<T>(&self, pid: ProcessId, access: impl FnOnce(&mut Process) -> T) -> Option<T> {
        self.nodes[pid.node]
            .process
            .lock()
            .as_mut()
            .filter(|_| self.executor.is_alive(pid))
            .map(access)
    }

    /// Starts the member of `group`, and retries while its previous instance has not stopped.
    async fn start_member(self: &Arc<Self>, pid: ProcessId, group: &Arc<SimGroup>) {
        while let Some(builder) =
            self.with_process(pid, |process| self.builder(pid, group, process))
        {
            let machine = self.state_machine(pid, group);
            let builder = register_when_opened(builder, pid, group, &machine);
            match Service::start(builder, machine, self.plan.forwarding).await {
                _ if !self.executor.is_alive(pid) => return,
                Ok(service) => {
                    group.members[pid.node].database.on_started();
                    service.attach_clients(group, pid, &self.plan);
                    self.with_process(pid, |process| {
                        process.services[group.number] = Some(service)
                    });
                    return;
                }
                Err(StartError::NotStopped(_)) => {
                    self.fault_counts.lock().increment("start refused")
                }
                Err(error) => {
                    self.on_start_error(pid, Some(group), &error.to_string());
                    return;
                }
            }
        }
    }

    fn builder(
        &self,
        pid: ProcessId,
        group: &Arc<SimGroup>,
        process: &Process,
    ) -> RaftGroupBuilder {
        // The peer ID omits the election priority, because a node reads its priority from the
        // configuration.
        let peer_id = PeerId::from(self.peers[pid.node].endpoint().clone());
        let options = member_options(&self.plan, pid.node, group.number);
        let mut builder = RaftGroupService::builder(group.id.clone(), peer_id)
            .initial_conf(self.initial_conf_of(pid.node))
            .options(options.expect("`World::new` has checked the options"))
            .runtime(&process.runtime)
            .log_engine(&process.engine)
            .version_limit(group.version_limit());
        if self.groups.len() > 1 {
            builder = builder.logger(group.timeline.logger(&self.executor, pid.node));
        }
        if self.plan.snapshots {
            // The snapshot storage does not simulate latency, so delay the snapshot worker by the
            // maximum latency of a log fsync instead.
            let context = self.storage_context(pid);
            let (_, max_fsync_micros) = context.latency.lock().log;
            self.executor.slow_down(pid.node, "snapshots", max_fsync_micros);
            builder =
                builder.snapshot_storage(SimSnapshots::new(context, group, &process.wal.dir()));
        }
        builder
    }

    fn state_machine(&self, pid: ProcessId, group: &Arc<SimGroup>) -> SimStateMachine {
        let sim_node = &self.nodes[pid.node];
        let app = group.app_checker.get().map(|checker| {
            let spec = checker.spec_of(pid.node);
            (spec.init)(&|| SimFile::open(&sim_node.app_disk.current_handle()))
        });
        let database = &group.members[pid.node].database;
        let database = self.plan.on_disk.then(|| database.connect(&self.executor, pid));
        let armed_faults = Arc::clone(&sim_node.armed_faults);
        SimStateMachine::new(Arc::clone(group), pid, app, database, armed_faults)
    }

    /// Returns the configuration with which `node` starts. That of a non-member is empty, so it
    /// waits until a leader adds it.
    fn initial_conf_of(&self, node: usize) -> Configuration {
        let is_member = node < self.plan.nodes - self.plan.non_members;
        if is_member { initial_conf(&self.plan, &self.peers) } else { Configuration::default() }
    }

    /// Handles a failed start, which is allowed only with a corrupt disk, an injected fault, or a
    /// database that belongs to another data directory.
    fn on_start_error(self: &Arc<Self>, pid: ProcessId, group: Option<&SimGroup>, reason: &str) {
        let node = pid.node;
        let sim_node = &self.nodes[node];
        if !self.executor.is_alive(pid) {
            return;
        }
        self.record_event(Some(node), LineKind::StartFailed, || format!("cannot start: {reason}"));
        if group.is_some_and(|group| group.members[node].database.resolve_refusal(reason)) {
            self.fault_counts.lock().increment("database refused");
            self.crash(node, CrashMode::Kill);
            self.start_soon(node);
            return;
        }

        let is_corrupt = sim_node.may_find_corruption();
        if is_corrupt {
            // Discard any violation found in the recovered state, because the node never used that
            // state. Guarantee: corruption may give "an error that names the file".
            for member in self.members(node) {
                member.durability.lock().take_violation();
            }
        } else if !sim_node.armed_faults.lock().may_fail_to_start() {
            self.executor.fail(format!("crash_recovery: node {node} cannot start: {reason}"));
        }
        self.crash(node, CrashMode::Kill);
        if is_corrupt {
            self.on_corrupt_start_error(node, reason);
        }
    }

    /// Ends a process at once because a member has failed, and lets a supervisor restart it. If
    /// the cause is a corrupt entry, that start must repair it (`corruption_repair`).
    pub(super) fn exit_on_error(self: &Arc<Self>, node: usize) {
        let sim_node = &self.nodes[node];
        if !sim_node.armed_faults.lock().may_fail_to_start() {
            let mut exits = sim_node.exits_on_corruption.lock();
            *exits += 1;
            if *exits > 1 {
                self.executor
                    .fail(format!("corruption_repair: one corruption stopped node {node} twice"));
            }
        }
        self.fault_counts.lock().increment("exit on error");
        self.crash(node, CrashMode::Kill);
        let world = Arc::clone(self);
        self.executor.schedule_after(SUPERVISOR_DELAY_NANOS, move || world.ensure_running(node));
    }

    /// Crashes the process of a node. If one of its tasks is being polled, that poll runs to its
    /// end, but the rest of the poll has no effect on the simulation.
    pub fn crash(&self, node: usize, mode: CrashMode) {
        let Some(pid) = self.executor.pid(node) else { return };
        self.record_event(Some(node), LineKind::Crashed(mode), || format!("crashes: {mode}"));
        self.crashed.lock().insert(pid);
        if mode != CrashMode::Kill {
            self.net.links.lock().powered_off.insert(pid);
        } else if !self.plan.real_transport {
            // With `real_transport`, the production RPC code runs on simulated sockets, which close
            // when the process dies. Otherwise the connections must be closed explicitly.
            self.disconnect(node);
        }
        self.end_process(node, mode);
        self.fault_counts.lock().increment(match mode {
            CrashMode::Kill => "kill",
            CrashMode::Power => "power loss",
            CrashMode::Tear(_) => "torn power loss",
        });
    }

    fn end_process(&self, node: usize, mode: CrashMode) {
        self.executor.stop(node);
        let sim_node = &self.nodes[node];
        let crash = match mode {
            CrashMode::Kill => Crash::Kill,
            CrashMode::Power => Crash::LoseUnsynced,
            CrashMode::Tear(seed) => Crash::Tear(seed),
        };
        sim_node.app_disk.crash(crash);
        sim_node.disk.crash(crash);
        for group in &self.groups {
            group.members[node].stalls.lock().clear();
            self.on_member_stopped(group, node);
        }
        let process = sim_node.process.lock().take();
        self.dead_processes.lock().push(DeadProcess { node, _process: process });
    }

    fn on_member_stopped(&self, group: &SimGroup, node: usize) {
        group.on_member_stopped(node);
        if self.nodes[node].armed_faults.lock().has_latent_corruption {
            // Any later start may lose entries.
            group.observe(&Observation::Corrupted { node });
        }
    }

    /// Shuts a node down gracefully.
    pub fn stop(self: &Arc<Self>, node: usize) {
        self.stop_then(node, || ());
    }

    /// Shuts a node down and then calls `callback`, unless the node crashes first.
    fn stop_then(self: &Arc<Self>, node: usize, callback: impl FnOnce() + Send + 'static) {
        let Some(pid) = self.executor.pid(node) else { return };
        let process = self.nodes[node].process.lock().take_if(|process| process.has_booted);
        let Some(Process { services, .. }) = process else { return };
        self.record_event(Some(node), LineKind::Shutdown, || "shuts down".to_owned());
        self.fault_counts.lock().increment("shutdown");
        let world = Arc::clone(self);
        let task = async move {
            let shut_down = async |service: Option<Service>| service?.shutdown().await.ok();
            let results = join_all(services.into_iter().map(shut_down)).await;
            if world.executor.is_alive(pid) {
                // The end of the process stops a blocked worker, and a member that is restarting.
                if results.contains(&None) {
                    world.crashed.lock().insert(pid);
                }
                world.end_process(pid.node, CrashMode::Kill);
                callback();
            }
        };
        self.executor.spawn(Some(pid), "shutdown", Box::pin(task));
    }

    /// Returns whether [`Self::restart_member`] would have an effect.
    pub(crate) fn can_restart_member(&self, node: usize, group: &SimGroup) -> bool {
        let process = self.nodes[node].process.lock();
        process
            .as_ref()
            .is_some_and(|process| process.has_booted && process.services[group.number].is_some())
    }

    /// Shuts one member down, and starts it again in the same process after `pause`. If `destroys`
    /// is set, also removes its data.
    pub(crate) fn restart_member(
        self: &Arc<Self>,
        node: usize,
        group: &Arc<SimGroup>,
        pause: Duration,
        destroys: bool,
    ) {
        let Some(pid) = self.executor.pid(node) else { return };
        if !self.can_restart_member(node, group) {
            return;
        }
        let service = self.with_process(pid, |process| process.services[group.number].take());
        let Some(service) = service.flatten() else { return };
        *group.members[node].removal.lock() = destroys.then_some(Removal::Requested);

        let world = Arc::clone(self);
        let group = Arc::clone(group);
        let task = async move {
            let has_stopped = if destroys {
                service.destroy().await.is_ok()
            } else {
                service.shutdown().await.is_ok()
            };
            if world.executor.is_alive(pid) {
                world.on_member_shut_down(pid, &group, has_stopped);
                world.executor.sleep(Some(node), pause).await;
                world.start_member(pid, &group).await;
            }
        };
        self.executor.spawn(Some(pid), "restart", Box::pin(task));
    }

    /// Handles the return of `shutdown` or `destroy`. `is_ok` is false if it returned an error.
    fn on_member_shut_down(&self, pid: ProcessId, group: &SimGroup, is_ok: bool) {
        self.on_member_stopped(group, pid.node);
        if !is_ok {
            self.fault_counts.lock().increment("incomplete shutdown");
            return;
        }
        group.check_no_writer(pid, "its shutdown has succeeded");
        let removal = &group.members[pid.node].removal;
        if removal.lock().is_none() {
            self.fault_counts.lock().increment("member restarted");
            return;
        }

        *removal.lock() = Some(Removal::Confirmed);
        self.fault_counts.lock().increment("member removed");
        // With a custom log engine, the caller deletes the snapshots. If that fails, the next
        // start of the process does.
        if let Some(dir) = self.with_process(pid, |process| process.wal.dir()) {
            drop(dir.delete_removed_snapshots());
        }
    }

    /// Passes a change of the stalled callbacks of `node` to the executor.
    pub(crate) fn update_stalls(&self, node: usize) {
        let blocking_callbacks = |member: &super::Member| {
            member.stalls.lock().len() + usize::from(member.command_time.lock().is_some())
        };
        let count = self.members(node).map(blocking_callbacks).sum();
        self.executor.set_stall_count(node, count);
    }
}

/// Reports the messages of process `pid` to the checks of its groups.
struct GroupWrappers<'a> {
    world: &'a World,
    pid: ProcessId,
}

impl Wrappers for GroupWrappers<'_> {
    fn transport(&self, inner: Arc<dyn RaftRpcFactory>, env: &Env) -> Arc<dyn RaftRpcFactory> {
        let Self { world, pid } = *self;
        let process = Arc::new(ObservedProcess {
            pid,
            groups: world.groups.clone(),
            clock: Arc::clone(&env.clock),
            is_sofajraft: world.plan.sofajraft.contains(&pid.node),
        });
        let server = Arc::clone(&world.nodes[pid.node].server);
        Arc::new(ObservedTransport { inner, process, server })
    }
}

/// Registers the node and its state machine before the node starts, because the only voter of a
/// group elects itself and commits during startup. The `user_processor` factory is called early
/// enough for that.
fn register_when_opened(
    builder: RaftGroupBuilder,
    pid: ProcessId,
    group: &Arc<SimGroup>,
    machine: &SimStateMachine,
) -> RaftGroupBuilder {
    let group = Arc::clone(group);
    let register_machine = machine.registration();
    builder.user_processor(move |node: &Node| {
        register_machine();
        group.register_node(pid, node.clone());
        NoopProcessor(format!("nothing/{}", group.id))
    })
}
