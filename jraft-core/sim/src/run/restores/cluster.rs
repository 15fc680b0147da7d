//! The processes, disks and clients of the restore phase.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jraft_core::snapshot::{SnapshotFiles, SnapshotStorage};
use jraft_core::status::NodeStatus;
use jraft_core::storage::{LogEngine, SyncCallback};
use jraft_core::{AppHandle, Configuration, GroupId, LogIndex, Node, PeerId, RaftGroupService};
use jraft_storage::sim_disk::{Crash, SimDisk};
use jraft_storage::{DataDirEngine, WalOptions};
use parking_lot::Mutex;

use super::ledger::{Ledger, Version, Versions};
use crate::app::on_disk::AppService;
use crate::checks::record::DATA_DIR;
use crate::executor::ProcessId;
use crate::group::GROUP;
use crate::net::transport::Transport;
use crate::process::Host;
use crate::storage::backup::write_backup;
use crate::storage::database::SimDatabase;
use crate::world::World;

/// The minimum election timeout. The maximum is twice as long.
pub(super) const ELECTION_TIMEOUT_MS: u64 = 300;
/// The pause between two operations of a client.
const THINK_TIME: Duration = Duration::from_millis(100);
const SEGMENT_BYTES: u64 = 16 << 10;

/// A copy of a snapshot.
pub(super) type Backup = Arc<dyn SnapshotFiles>;
type Error = Box<dyn std::error::Error + Send + Sync>;

/// The storage of one member. The database is used only if the state machines are on disk.
#[derive(Clone)]
pub(super) struct Volume {
    pub(super) disk: SimDisk,
    pub(super) database: SimDatabase<Bytes>,
}

impl Volume {
    pub(super) fn new(seed: u64) -> Self {
        Self { disk: SimDisk::new(seed), database: SimDatabase::new(seed, "database") }
    }
}

/// The hosts of the group, each with at most one process.
pub(super) struct Cluster {
    world: Arc<World>,
    /// The initial configuration of every process. Its voters and learners are in node order.
    members: Configuration,
    state: Mutex<ClusterState>,
}

#[derive(Default)]
struct ClusterState {
    processes: Vec<Option<Process>>,
    versions: Versions,
    command_count: u64,
}

struct Process {
    service: AppService<Ledger>,
    /// The result of the last linearizable read.
    last_read: Option<Version>,
    /// The result of the first acknowledged command.
    first_write: Option<Version>,
}

impl Cluster {
    pub(super) fn new(world: &Arc<World>, members: Configuration) -> Arc<Self> {
        let processes = world.nodes.iter().map(|_| None).collect();
        let state = Mutex::new(ClusterState { processes, ..ClusterState::default() });
        Arc::new(Self { world: Arc::clone(world), members, state })
    }

    pub(super) fn peer(&self, node: usize) -> PeerId {
        PeerId::from(self.world.peers()[node].endpoint().clone())
    }

    fn with_process<T>(&self, node: usize, read: impl FnOnce(&mut Process) -> T) -> Option<T> {
        self.state.lock().processes[node].as_mut().map(read)
    }

    /// Returns the handle of a node that has started.
    pub(super) fn node(&self, node: usize) -> Option<Node> {
        self.with_process(node, |process| process.service.node().clone())
    }

    /// Returns whether the running process of `node` has served a linearizable read.
    pub(super) fn has_served_read(&self, node: usize) -> bool {
        self.with_process(node, |process| process.last_read).flatten().is_some()
    }

    /// Returns the fencing token of the first command that the running process has acknowledged.
    pub(super) fn first_token(&self, node: usize) -> Option<u64> {
        Some(self.with_process(node, |process| process.first_write)??.entry.fencing_token())
    }

    /// Returns the highest fencing token that any client has seen.
    pub(super) fn max_token(&self) -> u64 {
        self.state.lock().versions.max_token
    }

    /// Starts `node` on `volume`, unless the node is running.
    pub(super) fn start(self: &Arc<Self>, node: usize, volume: &Volume) {
        let executor = &self.world.executor;
        if executor.pid(node).is_some() {
            return;
        }
        let cluster = Arc::clone(self);
        let pid = executor.start(node);
        let volume = volume.clone();
        let task = async move {
            let mut started = cluster.start_service(pid, &volume).await;
            // Guarantee: "A node does not start with the database of another group or history".
            let is_refused = started
                .as_ref()
                .is_err_and(|error| volume.database.resolve_refusal(&error.to_string()));
            if is_refused {
                cluster.world.fault_counts.lock().increment("database refused");
                // The workers of the failed attempt must release the data directory first.
                cluster.world.executor.sleep(Some(node), THINK_TIME).await;
                started = cluster.start_service(pid, &volume).await;
            }
            match started {
                Ok(service) => {
                    volume.database.on_started();
                    let handle = service.handle().clone();
                    let process = Process { service, last_read: None, first_write: None };
                    cluster.state.lock().processes[node] = Some(process);
                    tokio::join!(biased; cluster.write(node, &handle), cluster.read(node, &handle));
                }
                Err(error) => {
                    cluster
                        .world
                        .executor
                        .fail(format!("crash_recovery: node {node} cannot start: {error}"));
                }
            }
        };
        executor.spawn(Some(pid), "boot", Box::pin(task));
    }

    async fn start_service(
        &self,
        pid: ProcessId,
        volume: &Volume,
    ) -> Result<AppService<Ledger>, Error> {
        let World { executor, timeline, net, .. } = &*self.world;
        let transport = &Transport::Messages(Arc::clone(net));
        let host = Host { executor, timeline, transport, disk: &volume.disk };
        let mut options = jraft_spi::RuntimeOptions::default();
        options.wal_segment_bytes = SEGMENT_BYTES;
        let runtime = host.runtime_builder(pid, options, /* wrappers */ &()).build()?;
        let builder = RaftGroupService::builder(GROUP, self.peer(pid.node))
            .initial_conf(self.members.clone())
            .configure(|options| {
                options.election_timeout_ms = ELECTION_TIMEOUT_MS;
                options.raft.max_election_delay_ms = ELECTION_TIMEOUT_MS;
                options.rpc_default_timeout = 1000;
                options.request_timeout_ms = 1000;
                options.raft.log_retention_bytes = 0;
            })
            .runtime(&runtime)
            .data_dir(DATA_DIR);
        let database = self.world.plan().on_disk.then(|| volume.database.connect(executor, pid));
        AppService::start(builder, Ledger::default(), database).await
    }

    /// Cuts the power of `node`, which runs on `disk`.
    pub(super) fn crash(&self, node: usize, disk: &SimDisk) {
        self.world.executor.stop(node);
        disk.crash(Crash::LoseUnsynced);
        let process = self.state.lock().processes[node].take();
        drop((process, self.world.executor.take_tasks_of_dead_processes()));
    }

    /// Initializes the empty `disk` from `backup`, as `recover_from` does.
    pub(super) fn restore(&self, disk: &SimDisk, backup: &Backup) -> Result<(), Error> {
        let group = GROUP.parse::<GroupId>()?;
        let copy = write_backup(disk, &**backup)?;
        let mut engine = engine(disk);
        engine.dir().recover(&group, &self.members, &copy, /* omitted */ None)?;
        Ok(engine.close()?)
    }

    /// Proposes commands on `node` until its process ends.
    async fn write(&self, node: usize, handle: &AppHandle<Ledger>) {
        loop {
            let command = {
                let mut state = self.state.lock();
                state.command_count += 1;
                state.command_count
            };
            if let Ok(version) = handle.propose(command).await {
                self.record(node, version);
                self.with_process(node, |process| _ = process.first_write.get_or_insert(version));
            }
            self.world.executor.sleep(Some(node), THINK_TIME).await;
        }
    }

    /// Reads on `node` until its process ends. Each read must reflect all commands that the last
    /// read on the node's leader reflected (`single_history`).
    async fn read(&self, node: usize, handle: &AppHandle<Ledger>) {
        let leadership = || self.node(node).map(|node| node.status()).map(term_and_leader);
        loop {
            let leadership_before = leadership();
            let leader = leadership_before.as_ref().and_then(|(_, leader)| leader.as_ref());
            let earlier = leader.and_then(|leader| self.last_read_of_leader(leader));
            let earlier = earlier.unwrap_or_default();
            let read = move |ledger: &Ledger| (ledger.version(), ledger.descends_from(earlier));
            if let Ok((version, is_descendant)) = handle.read(read).await {
                self.record(node, version);
                self.with_process(node, |process| process.last_read = Some(version));
                // Another leader may belong to another history. Guarantee: a new history "has only
                // the writes that it inherits".
                if !is_descendant && leadership() == leadership_before {
                    self.world.executor.fail(format!(
                        "single_history: node {node} served {version:?}, but its leader served \
                         {earlier:?}"
                    ));
                }
            }
            self.world.executor.sleep(Some(node), THINK_TIME).await;
        }
    }

    fn last_read_of_leader(&self, leader: &PeerId) -> Option<Version> {
        let node = (0..self.world.nodes.len()).find(|&node| self.peer(node) == *leader)?;
        self.with_process(node, |process| {
            process.last_read.filter(|_| process.service.node().is_leader())
        })?
    }

    fn record(&self, node: usize, version: Version) {
        let result = self.state.lock().versions.record(node, version);
        if let Err(violation) = result {
            self.world.executor.fail(violation);
        }
    }
}

/// Returns a copy of the latest snapshot on `disk`, if there is one. That of the initial state is
/// no backup.
pub(super) fn back_up(disk: &SimDisk) -> Result<Option<Backup>, Error> {
    let copy = disk.fork();
    let mut engine = engine(&copy);
    let group = GROUP.parse()?;
    let _log = engine.open(&group)?;
    engine.sync(SyncCallback::new(drop));
    let newest = engine.dir().snapshots(&group, discard_logger()).open()?.newest;
    Ok(newest.filter(|snapshot| snapshot.table().last.id.index > LogIndex::ZERO))
}

fn term_and_leader(status: NodeStatus) -> (u64, Option<PeerId>) {
    (status.term.0, status.leader)
}

fn engine(disk: &SimDisk) -> DataDirEngine {
    let options = WalOptions { segment_bytes: SEGMENT_BYTES, ..WalOptions::default() };
    DataDirEngine::new(Arc::new(disk.clone()), Path::new(DATA_DIR), options, discard_logger())
}

fn discard_logger() -> slog::Logger {
    slog::Logger::root(slog::Discard, slog::o!())
}
