//! Captures the state of a node for a stream: to a peer, or as its part of a backup.

use std::io::Write;
use std::sync::{Arc, Weak};
use std::time::Duration;

use jraft_consensus::admission::Input;
use jraft_consensus::effect::{Responder, SnapshotResponder};
use jraft_consensus::event::Event;
use jraft_spi::env::{BoxFuture, SpawnTarget, ready};
use jraft_spi::snapshot::SnapshotFiles;
use jraft_spi::{ConfigurationEntry, LogId, LogIndex, RaftError, Status, Term};
use tokio::sync::oneshot;

use super::served::ServedSnapshot;
use crate::node::{Node, NodeImpl};
use crate::state_machine::CheckDepth;
use crate::state_machine::log_file::{self, LOG_FILE};
use crate::state_machine::{ApplyError, SaveSnapshot, SnapshotWriter};
use crate::sync::Mutex;
use crate::worker::fsm::queue::FsmCommand;
use crate::worker::fsm::shutdown_status;
use crate::worker::snapshot::export::{Capture, Export, Recipient};
use crate::worker::snapshot::spill::Spill;

/// How long a backup waits for one call of the state machine, such as the encoding of an `App`.
const MAX_CAPTURE_WAIT: Duration = Duration::from_secs(300);

type PendingCapture = BoxFuture<'static, Result<Capture, Status>>;

impl NodeImpl {
    /// Queues a capture behind the entries that are committed now, and before all later ones. It
    /// fails unless it includes `min_index`.
    pub(super) fn capture(&self, min_index: LogIndex) -> PendingCapture {
        let (sender, receiver) = oneshot::channel();
        self.fsm.push(FsmCommand::Capture(min_index, sender));
        Box::pin(async { receiver.await.map_err(|_| shutdown_status())? })
    }

    /// Reads the whole database, once a transfer could start. See `Effect::CheckDatabase`.
    pub(in crate::node) fn check_database(self: &Arc<Self>, term: Term) {
        let node = Arc::clone(self);
        let check = async move {
            let _slot = node.event_loop.limits.sends.acquire(/* peer */ None).await;
            let result = node.capture(LogIndex(1)).await.and_then(|capture| {
                let failure = |error| format!("the check of the database has failed: {error}");
                let files = capture.save.hash(CheckDepth::Thorough, |_| Ok(()));
                files.map(drop).map_err(|error| Status::new(RaftError::EIO, failure(error)))
            });
            node.inbox.send(Event::DatabaseChecked(term, result));
        };
        self.env.spawn.spawn("database check", &SpawnTarget::Pool, Box::pin(check));
    }

    pub(super) fn export_to_peer(&self, capture: Capture) -> Result<Arc<Export>, Status> {
        self.export(ready(Ok(capture)), Recipient::Peer, &Spills::default())
    }

    fn export(
        &self,
        capture: PendingCapture,
        recipient: Recipient,
        spills: &Spills,
    ) -> Result<Arc<Export>, Status> {
        let worker = self.storage.snapshots.as_ref().ok_or_else(|| {
            Status::new(RaftError::EINVAL, format!("{} does not support snapshots", self.id))
        })?;
        let spill = worker.database_disk.get().map(|disk| {
            let mut spills = spills.0.lock();
            let shared = spills.iter().filter_map(Weak::upgrade).find(|spill| spill.is_on(disk));
            shared.unwrap_or_else(|| {
                let spill = Spill::new(&self.env, disk, recipient);
                spills.push(Arc::downgrade(&spill));
                spill
            })
        });
        Ok(worker.export(capture, recipient, spill, &self.env, &self.storage.log, &self.inbox))
    }

    /// Writes the commands from the entry after `state_index` through `last` into a snapshot.
    fn write_log_file(
        &self,
        state_index: LogIndex,
        last: &ConfigurationEntry,
        writer: &mut SnapshotWriter<'_>,
    ) -> Result<(), ApplyError> {
        let mut output = writer.create(LOG_FILE)?;
        log_file::write_state_index(&mut output, state_index)?;
        let reader = &*self.storage.reader;
        for entries in log_file::read_commands(reader, state_index.next(), last.id.index) {
            entries?.iter().try_for_each(|entry| log_file::write_entry(&mut output, entry))?;
        }
        // The entries are not known to be committed, so a leader may have replaced them.
        if self.with_state(|state| state.last_durable_entry().id) != last.id {
            return Err("its log has changed during the backup".into());
        }
        Ok(())
    }
}

/// The spill files of one transfer: one for each disk from which it exports a database.
#[derive(Default)]
pub(crate) struct Spills(Mutex<Vec<Weak<Spill>>>);

/// Returns the files of a backup of `node` at its applied index, without asking a leader.
///
/// # Errors
/// Fails if the node has stopped or is catching up, or if the state machine fails to export.
#[cfg(feature = "sim")]
pub async fn copy_state(node: &Node) -> Result<Arc<dyn SnapshotFiles>, ApplyError> {
    use jraft_spi::snapshot::{SnapshotStorage, SnapshotTable};

    let Capture { last, save } = node.inner().capture(LogIndex(1)).await?;
    let mut storage = crate::memory::MemorySnapshotStorage::new();
    let mut draft = storage.create()?;
    let mut writer = SnapshotWriter::new(&mut *draft, &|_| Ok(()));
    save.run(&mut writer)?;
    let files = writer.finish()?;
    draft.seal(&SnapshotTable { last, files, group: None })?;
    Ok(storage.publish(draft, /* is_from_leader */ false)?)
}

impl Node {
    /// Returns whether the node runs an `App` or a `StoredApp`.
    pub(crate) fn is_typed_application(&self) -> bool {
        self.inner().app_status.get().is_some()
    }

    /// Describes the call of the application that keeps a capture from running, if any.
    pub(crate) fn why_export_is_blocked(&self) -> Option<String> {
        let (method, elapsed) = self.inner().current_fsm_call()?;
        let activity = self.inner().blocker(method).activity();
        let seconds = elapsed.as_secs();
        (elapsed >= MAX_CAPTURE_WAIT).then(|| format!("{activity} has not ended for {seconds} s"))
    }

    /// Holds commands back for at most `time`. Returns the last entry, once that is committed.
    /// `jraft_consensus::admission::hold` describes the protocol.
    pub(crate) async fn hold(&self, backup_id: u64, time: Duration) -> Result<LogId, Status> {
        let (sender, receiver) = oneshot::channel();
        self.inner().inbox.send(Input::Hold(backup_id, time, SnapshotResponder(sender)));
        receiver.await.map_err(|_| shutdown_status())?
    }

    /// Starts a [hold](Self::hold), and captures the state at its entry. Returns that entry's term.
    ///
    /// The hold only fixes which entries the capture includes. It need not last while a slow state
    /// machine applies them, or encodes its state.
    pub(crate) async fn hold_and_export(
        &self,
        backup_id: u64,
        time: Duration,
        spills: &Spills,
    ) -> Result<(Term, Arc<Export>), Status> {
        let node = self.inner();
        let last = self.hold(backup_id, time).await?;
        Ok((last.term, node.export(node.capture(last.index), Recipient::Backup, spills)?))
    }

    /// Releases the hold at once. The future fails if it had already ended.
    pub(crate) fn release_hold(
        &self,
        backup_id: u64,
    ) -> impl Future<Output = Result<(), Status>> + use<> {
        let (sender, receiver) = oneshot::channel();
        self.inner().inbox.send(Input::ReleaseHold(backup_id, Responder(sender)));
        async { receiver.await.map_err(|_| shutdown_status())? }
    }

    /// Saves a snapshot that has all acknowledged writes, and exports its files. This is for a
    /// `StateMachine`, which may need a directory to write into.
    pub(crate) fn save_and_export(&self) -> Result<Arc<Export>, Status> {
        let node = self.clone();
        let capture = async move {
            node.read(|| ()).await.map_err(|error| error.status().clone())?;
            node.capture_saved_files().await
        };
        self.inner().export(Box::pin(capture), Recipient::Backup, &Spills::default())
    }

    /// Exports the state and the rest of the log as this node has them, which needs no quorum.
    pub(crate) fn export_own_copy(&self, spills: &Spills) -> Result<Arc<Export>, Status> {
        self.inner().export(Box::pin(self.clone().capture_with_log()), Recipient::Backup, spills)
    }

    async fn capture_with_log(self) -> Result<Capture, Status> {
        let state = if self.is_typed_application() {
            self.inner().capture(LogIndex::ZERO).await?
        } else if self.status().applied == LogIndex::ZERO {
            Capture { last: ConfigurationEntry::default(), save: SaveSnapshot::new(|_| Ok(())) }
        } else {
            self.capture_saved_files().await?
        };
        let state_index = state.last.id.index;
        let last = self.inner().with_state(|state| state.last_durable_entry());
        if last.id.index <= state_index {
            return Ok(state);
        }
        let end = last.clone();
        let save = SaveSnapshot::new(move |writer| {
            state.save.run(writer)?;
            self.inner().write_log_file(state_index, &end, writer)
        });
        Ok(Capture { last, save })
    }

    async fn capture_saved_files(&self) -> Result<Capture, Status> {
        self.snapshot().await.map_err(|error| error.status().clone())?;
        let replaced = || Status::new(RaftError::EBUSY, "another backup has released the snapshot");
        let files = ServedSnapshot::new(self.backup().await.ok_or_else(replaced)?);
        // `files` keeps the snapshot on disk.
        self.keep_backup_for(Duration::ZERO);

        let last = files.table().last.clone();
        let save = SaveSnapshot::new(move |writer| {
            for file in &files.table().files {
                let mut output = writer.create(&file.name)?;
                files.read_chunks(&file.name, &mut |chunk| output.write_all(chunk))?;
                drop(output);
                writer.set_file_meta(&file.name, file.meta.clone())?;
            }
            Ok(())
        });
        Ok(Capture { last, save })
    }
}
