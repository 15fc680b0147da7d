//! Starts, stops and crashes the processes of simulated nodes.

use std::sync::Arc;

use jraft_core::env::Env;
use jraft_core::status::{NodeStatus, Role};
use jraft_core::storage::SharedLogEngine;
use jraft_core::{Configuration, GroupId, Node, PeerId, RaftGroupService, Runtime};
use jraft_rpc::BoltRpcFactory;
use jraft_spi::rpc::RaftRpcFactory;
use jraft_storage::sim_disk::Crash;

use super::service::{NoopProcessor, Service};
use super::{GROUP, World, initial_conf};
use crate::checks::Observation;
use crate::sim::executor::ProcessId;
use crate::sim::executor::env::process_env;
use crate::sim::net::observed::ObservedTransport;
use crate::sim::observer::columns::LineKind;
use crate::sim::plan::CrashMode;
use crate::sim::plan::options::node_options;
use crate::sim::storage::file::SimFile;
use crate::sim::storage::log::{SimLogEngine, StorageContext};
use crate::sim::storage::snapshots::SimSnapshots;
use crate::sim::workload::machine::SimStateMachine;

impl World {
    /// Returns whether a node is running, has not failed, and has not halted its state machine.
    pub fn is_healthy(&self, node: usize) -> bool {
        let is_healthy = |status: NodeStatus| status.role != Role::Error && status.halted.is_none();
        self.observer.node(node).is_some_and(|node| is_healthy(node.status()))
    }

    /// Starts a node if it is down, and restarts it if it has failed or halted. The restart begins
    /// with a graceful shutdown, which runs the completion callbacks of the node's pending tasks.
    pub fn ensure_running(self: &Arc<Self>, node: usize) {
        if let Some(handle) = self.observer.node(node) {
            if !self.is_healthy(node) {
                self.check_halt_is_expected(node, &handle.status());
                let world = Arc::clone(self);
                self.stop_then(node, move || world.start_soon(node));
            }
            return;
        }
        if self.executor.pid(node).is_some() {
            return;
        }
        let pid = self.executor.start(node);
        // `armed_faults` holds the faults that are scheduled but have not occurred yet.
        self.nodes[node].armed_faults.lock().reset_for_restart();
        self.record_event(Some(node), LineKind::Started { epoch: pid.epoch }, || {
            format!("starts, process {}", pid.epoch)
        });
        self.observer.observe(&Observation::Started { node, epoch: pid.epoch });
        let world = Arc::clone(self);
        let task = async move { world.start(pid).await };
        self.executor.spawn(Some(pid), "boot", Box::pin(task));
    }

    /// Starts a node after 1 ms, so that its old process is dropped first.
    pub(crate) fn start_soon(self: &Arc<Self>, node: usize) {
        let world = Arc::clone(self);
        self.executor.schedule_after(1_000_000, move || world.ensure_running(node));
    }

    fn state_machine(&self, pid: ProcessId) -> SimStateMachine {
        let sim_node = &self.nodes[pid.node];
        let app = self.observer.app_checker.get().map(|checker| {
            let spec = checker.spec_of(pid.node);
            (spec.init)(&|| SimFile::open(&sim_node.app_disk.current_handle()))
        });
        SimStateMachine::new(
            Arc::clone(&self.observer),
            pid,
            (app, self.plan.on_disk.then(|| sim_node.database.connect(&self.executor, pid))),
            Arc::clone(&sim_node.machine_state),
            Arc::clone(&sim_node.armed_faults),
        )
    }

    /// Returns the configuration with which `node` starts. That of a non-member is empty, so it
    /// waits until a leader adds it.
    fn initial_conf_of(&self, node: usize) -> Configuration {
        let is_member = node < self.plan.nodes - self.plan.non_members;
        if is_member { initial_conf(&self.plan, &self.peers) } else { Configuration::default() }
    }

    async fn start(self: Arc<Self>, pid: ProcessId) {
        // `pid` identifies one run of a node's process: `pid.node` is the node's index, and
        // `pid.epoch` changes with each restart.
        let sim_node = &self.nodes[pid.node];
        let log = self.observer.timeline.logger(&self.executor, pid.node);
        let env = process_env(&self.executor, pid, log);
        let transport = self.transport(pid, &env);
        let Ok(options) = node_options(&self.plan, pid.node) else { return };
        let runtime = Runtime::builder().env(env).options(options.runtime.clone());
        let Ok(runtime) = runtime.rpc_factory(transport).build() else { return };
        if self.plan.node_overrides.iter().any(|(node, ..)| *node == pid.node) {
            self.fault_counts.lock().increment("per-node options");
        }
        let context = StorageContext {
            executor: Arc::clone(&self.executor),
            observer: Arc::clone(&self.observer),
            pid,
            disk: sim_node.disk.current_handle(),
            durability: Arc::clone(&sim_node.durability),
            latency: Arc::clone(&sim_node.latency),
            segment_bytes: self.plan.segment_bytes,
            armed_faults: Arc::clone(&sim_node.armed_faults),
        };
        let Ok(group) = GROUP.parse::<GroupId>() else { return };
        let engine = SimLogEngine::new(context.clone());
        let mut snapshots = None;
        if self.plan.snapshots {
            // The snapshot storage does not simulate latency, so delay the snapshot worker by the
            // maximum latency of a log fsync instead.
            let (_, max_fsync_micros) = context.latency.lock().log;
            self.executor.slow_down(pid.node, "snapshots", max_fsync_micros);
            let (database, dir) = (sim_node.database.clone(), engine.dir());
            snapshots = Some(SimSnapshots::new(context, database, &dir, &group));
        }
        let machine = self.state_machine(pid);
        // The peer ID omits the election priority, because a node reads its priority from the
        // configuration.
        let peer_id = PeerId::from(self.peers[pid.node].endpoint().clone());
        let builder = RaftGroupService::builder(group, peer_id)
            .initial_conf(self.initial_conf_of(pid.node))
            .options(options)
            .runtime(&runtime)
            .log_engine(&SharedLogEngine::new(engine));
        let builder = match snapshots {
            Some(snapshots) => builder.snapshot_storage(snapshots),
            None => builder,
        };
        let (observer, machine_state) =
            (Arc::clone(&self.observer), Arc::clone(&sim_node.machine_state));
        // Register the node with the observer before the node starts, because the only voter of a
        // group elects itself and commits during startup. The `user_processor` factory is called
        // early enough for that; the processor that it returns does nothing.
        let builder = builder.user_processor(move |node: &Node| {
            observer.register_node(pid, node.clone(), machine_state);
            NoopProcessor
        });
        let result = Service::start(builder, machine, self.plan.forwarding).await;
        if !self.executor.is_alive(pid) {
            return;
        }
        match result {
            Ok(service) => {
                // Any injected disk corruption was harmless, or the node has recorded its loss.
                // Invariants `crash_recovery` and `detected_corruption` check this.
                self.set_corrupt(pid.node, false);
                *sim_node.start_error.lock() = None;
                sim_node.database.on_started();
                let state = &sim_node.machine_state;
                service.attach_clients(&self.observer, &self.history, pid, &self.plan, state);
                *sim_node.service.lock() = Some(service);
            }
            Err(error) => self.on_start_error(pid, &error.to_string()),
        }
    }

    /// Handles a failed start, which is allowed only with a corrupt disk, an injected fault, or a
    /// database that belongs to another data directory.
    fn on_start_error(self: &Arc<Self>, pid: ProcessId, reason: &str) {
        self.record_event(Some(pid.node), LineKind::StartFailed, || {
            format!("cannot start: {reason}")
        });
        let sim_node = &self.nodes[pid.node];
        if sim_node.database.resolve_refusal(reason) {
            self.fault_counts.lock().increment("database refused");
            self.crash(pid.node, CrashMode::Kill);
            return self.start_soon(pid.node);
        }
        let is_corrupt = *sim_node.is_corrupt.lock();
        if is_corrupt {
            // Discard any violation found in the recovered state, because the node never used that
            // state.
            sim_node.durability.lock().take_violation();
        } else if !sim_node.armed_faults.lock().may_fail_to_start() {
            self.executor.fail(format!("crash_recovery: node {} cannot start: {reason}", pid.node));
        }
        self.crash(pid.node, CrashMode::Kill);
        if is_corrupt {
            self.on_corrupt_start_error(pid.node, reason);
        }
    }

    fn transport(&self, pid: ProcessId, env: &Env) -> Arc<dyn RaftRpcFactory> {
        let inner = if self.plan.real_transport {
            let options = self.options.runtime.clone();
            Arc::new(BoltRpcFactory::new(env.clone(), self.byte_net.for_process(pid), options))
        } else {
            self.net.factory(pid, env)
        };
        let is_sofajraft = self.plan.sofajraft.contains(&pid.node);
        if is_sofajraft {
            self.fault_counts.lock().increment("SOFAJRaft member");
        }
        let server = Arc::clone(&self.nodes[pid.node].server);
        let (observer, clock) = (Arc::clone(&self.observer), Arc::clone(&env.clock));
        Arc::new(ObservedTransport { inner, observer, pid, clock, is_sofajraft, server })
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

    pub(crate) fn end_process(&self, node: usize, mode: CrashMode) {
        self.executor.stop(node);
        let sim_node = &self.nodes[node];
        let crash = match mode {
            CrashMode::Kill => Crash::Kill,
            CrashMode::Power => Crash::LoseUnsynced,
            CrashMode::Tear(seed) => Crash::Tear(seed),
        };
        sim_node.app_disk.crash(crash);
        let disk = sim_node.disk.crash(crash);
        sim_node.durability.lock().process_exited(disk);
        self.observer.observe(&Observation::Exited { node });
        self.observer.unregister_node(node);
        // Drop the service later, because the crash may have been triggered by the process's own
        // code, which is then still running.
        self.dead_services.lock().extend(sim_node.service.lock().take());
        *self.has_dead_process.lock() = true;
    }

    /// Shuts a node down gracefully.
    pub fn stop(self: &Arc<Self>, node: usize) {
        self.stop_then(node, || ());
    }

    /// Shuts a node down and then calls `callback`, unless the node crashes first.
    fn stop_then(self: &Arc<Self>, node: usize, callback: impl FnOnce() + Send + 'static) {
        let Some(pid) = self.executor.pid(node) else { return };
        let Some(service) = self.nodes[node].service.lock().take() else { return };
        self.record_event(Some(node), LineKind::Shutdown, || "shuts down".to_owned());
        self.fault_counts.lock().increment("shutdown");
        let world = Arc::clone(self);
        let task = async move {
            // After a timeout, the end of the process stops the blocked worker.
            drop(service.shutdown().await);
            if world.executor.is_alive(pid) {
                world.end_process(pid.node, CrashMode::Kill);
                callback();
            }
        };
        self.executor.spawn(Some(pid), "shutdown", Box::pin(task));
    }

    /// Returns whether a corrupt disk prevented a node from starting.
    pub fn failed_to_start(&self, node: usize) -> bool {
        self.nodes[node].start_error.lock().is_some()
    }
}
