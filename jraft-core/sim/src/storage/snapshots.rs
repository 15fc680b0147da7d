//! Runs the production snapshot storage on a simulated disk, and reports each published snapshot to
//! the invariant checks.

use std::io;
use std::path::Path;
use std::sync::Arc;

use jraft_core::sim::Position;
use jraft_core::snapshot::{
    OpenedSnapshot, SnapshotDraft, SnapshotFile, SnapshotFiles, SnapshotStorage, SnapshotTable,
};
use jraft_core::storage::StorageError;
use jraft_storage::{DataDir, FileSnapshotStorage};
use parking_lot::Mutex;

use super::database::Contents;
use super::log::StorageContext;
use crate::checks::Observation;
use crate::checks::record::DurabilityTracker;
use crate::group::{Member, SimGroup};
use crate::workload::state::MachineState;

/// The file of a checkpoint that holds the position of the database.
const CHECKPOINT_FILE: &str = "jraft.checkpoint";

/// The snapshot storage of a simulated process.
pub struct SimSnapshots {
    inner: FileSnapshotStorage,
    context: StorageContext,
    group: Arc<SimGroup>,
}

impl SimSnapshots {
    /// Creates the storage of `group`.
    pub fn new(context: StorageContext, group: &Arc<SimGroup>, dir: &DataDir) -> Self {
        let log = slog::Logger::root(slog::Discard, slog::o!());
        Self { inner: dir.snapshots(&group.id, log), context, group: Arc::clone(group) }
    }

    fn member(&self) -> &Member {
        &self.group.members[self.context.pid.node]
    }

    fn track(&self, inner: Box<dyn SnapshotDraft>) -> Box<dyn SnapshotDraft> {
        Box::new(SimDraft { inner, durability: Arc::clone(&self.member().durability) })
    }

    fn observe_kind(&self, table: &SnapshotTable) {
        let node = self.context.pid.node;
        let last = table.last.id.index;
        let is_checkpoint = table.is_checkpoint();
        self.group.observe(&Observation::HasSnapshot { node, last, is_checkpoint });
    }

    /// Returns the state that a checkpoint refers to, which must be durable in the database
    /// (`durable_checkpoint`).
    fn state_of_checkpoint(&self, files: &dyn SnapshotFiles) -> io::Result<MachineState> {
        let recorded = Position::from_bytes(&read_file(files, CHECKPOINT_FILE)?)
            .map_err(|error| io::Error::other(error.to_string()))?;
        let node = self.context.pid.node;
        let Contents { position, state } = self.member().database.durable();
        if position != recorded {
            self.group.fail(format!(
                "durable_checkpoint: node {node} has a checkpoint of {recorded}, but its database \
                 has persisted {position}"
            ));
        }
        self.group.observe(&Observation::PersistsDatabase { node });
        Ok(state)
    }

    /// Reads the snapshot back and reports it to the invariant checks. `is_from_leader` is true if
    /// it was received from the leader, and false if this node saved it.
    fn check_published(&self, files: &dyn SnapshotFiles, is_from_leader: bool) {
        // A snapshot's table holds its file list, and in `last` the ID of the last included entry
        // and the configuration at that entry.
        let node = self.context.pid.node;
        let last = &files.table().last;
        self.observe_kind(files.table());
        if is_from_leader {
            self.group.observe(&Observation::ReceivesSnapshot { node });
        }
        // The checkpoint of a streamed snapshot precedes the position in the database.
        let state = if files.table().is_checkpoint() && !is_from_leader {
            self.state_of_checkpoint(files)
        } else {
            MachineState::load(|name| read_file(files, name))
        };
        match state {
            Ok(machine_state) => {
                let state_hash = machine_state.hash();
                self.group.observe(&Observation::Publishes {
                    node,
                    last,
                    state_hash,
                    is_from_leader,
                });
            }
            // The snapshot may be intact: an injected disk fault can make the read itself fail.
            Err(_) if self.context.armed_faults.lock().has_disk_fault() => {}
            Err(error) => {
                let message =
                    format!("snapshot_content: node {node} has an unreadable snapshot: {error}");
                self.group.fail(message);
            }
        }
    }
}

fn read_file(files: &dyn SnapshotFiles, name: &str) -> io::Result<Vec<u8>> {
    let size = files.table().find(name).and_then(|file| file.size_and_crc).map(|(size, _)| size);
    let mut bytes = vec![0; size.ok_or(io::ErrorKind::NotFound)? as usize];
    let bytes_read = files.read_at(name, 0, &mut bytes)?;
    bytes.truncate(bytes_read);
    Ok(bytes)
}

/// A snapshot that is being written. Once sealed, it may be published and survive a crash, so
/// `seal` adds it to the node's [`DurabilityTracker`].
struct SimDraft {
    inner: Box<dyn SnapshotDraft>,
    durability: Arc<Mutex<DurabilityTracker>>,
}

impl SnapshotDraft for SimDraft {
    fn create(&mut self, name: &str) -> io::Result<Box<dyn io::Write + Send>> {
        self.inner.create(name)
    }

    fn read(&self, name: &str) -> io::Result<Box<dyn io::Read + Send>> {
        self.inner.read(name)
    }

    fn dir(&self) -> Option<&Path> {
        self.inner.dir()
    }

    fn seal(&mut self, table: &SnapshotTable) -> Result<(), StorageError> {
        self.inner.seal(table)?;
        self.durability.lock().on_snapshot_sealed(table.last.id);
        Ok(())
    }
}

impl SnapshotStorage for SimSnapshots {
    fn open(&mut self) -> Result<OpenedSnapshot, StorageError> {
        let opened = self.inner.open()?;
        let last = opened.newest.as_ref().map(|newest| newest.table().last.id);
        if let Some(newest) = &opened.newest {
            self.observe_kind(newest.table());
        }
        let last_disk_op = self.context.disk.last_op_number();
        self.member().durability.lock().on_snapshot_opened(last.unwrap_or_default(), last_disk_op);
        Ok(opened)
    }

    fn create(&mut self) -> Result<Box<dyn SnapshotDraft>, StorageError> {
        self.inner.create().map(|draft| self.track(draft))
    }

    fn resume(&mut self, files: &[SnapshotFile]) -> Result<Box<dyn SnapshotDraft>, StorageError> {
        self.inner.resume(files).map(|draft| self.track(draft))
    }

    fn publish(
        &mut self,
        draft: Box<dyn SnapshotDraft>,
        is_from_leader: bool,
    ) -> Result<Arc<dyn SnapshotFiles>, StorageError> {
        let files = self.inner.publish(draft, is_from_leader)?;
        if self.context.executor.is_alive(self.context.pid) {
            self.check_published(&*files, is_from_leader);
            let last_disk_op = self.context.disk.last_op_number();
            let last = files.table().last.id;
            self.member().durability.lock().on_snapshot_published(last, last_disk_op);
        }
        Ok(files)
    }

    fn finish_install(&mut self) -> Result<(), StorageError> {
        self.inner.finish_install()
    }

    fn prune(&mut self, on_freed: &dyn Fn(usize) -> io::Result<()>) -> Result<(), StorageError> {
        self.inner.prune(on_freed)
    }
}
