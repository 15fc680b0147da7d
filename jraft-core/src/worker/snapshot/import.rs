//! Receives a streamed snapshot. The database goes into the draft if the disk has room for it
//! beside the old one. Otherwise it goes to the FSM worker, and the draft becomes a checkpoint.
//! `jraft_consensus::snapshot::stream` describes the protocol.

use std::io::{self, Write};

use bytes::Bytes;
use jraft_consensus::effect::SnapshotEvent;
use jraft_consensus::event::Event;
use jraft_consensus::ids::JobId;
use jraft_spi::env::BoxFuture;
use jraft_spi::sim::threshold;
use jraft_spi::snapshot::{
    CHECKPOINT_FILE, FileChecksum, MAX_FILES, SnapshotDraft, SnapshotFile, SnapshotTable,
};
use jraft_spi::{ConfigurationEntry, RaftError, Status};
use tokio::sync::oneshot;

use super::frames::{Frame, FrameDecoder, corrupt, expected_stream_bytes};
use super::pipe::{PipeReader, PipeWriter, pipe};
use super::spill::Claim;
use super::{AttachedNode, Draft, SnapshotThread};
use crate::state_machine::{DATABASE_FILE, Position};
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::worker::storage_error_status;

/// After this many downloads that should have fitted beside the old database, the next replaces it.
/// The stream may be larger than announced, whereas a shortage of space is often brief.
const MAX_OVERFLOWED_COPIES: u64 = 3;

/// A database that is being downloaded, until the FSM worker takes it.
pub(crate) struct PendingImport {
    pub(super) job_id: JobId,
    pub(crate) last: ConfigurationEntry,
    pub(crate) input: BoxFuture<'static, PipeReader>,
    pub(crate) result: oneshot::Sender<Result<(), Status>>,
}

/// Where the data of the current file goes.
enum Target {
    None,
    Database(PipeWriter),
    File { name: String, writer: Box<dyn Write + Send>, checksum: Box<FileChecksum> },
}

pub(super) struct StreamReceiver<'a> {
    worker: &'a SnapshotThread,
    node: &'a AttachedNode,
    job_id: JobId,
    decoder: FrameDecoder,
    draft: Box<dyn SnapshotDraft>,
    table: SnapshotTable,
    target: Target,
    /// The space for a copy of the database in the draft. Without it, the database is imported.
    claim: Option<Claim>,
    /// Set once the import has started.
    import_result: Option<oneshot::Receiver<Result<(), Status>>>,
    is_complete: bool,
}

impl<'a> StreamReceiver<'a> {
    pub(super) fn new(
        worker: &'a SnapshotThread,
        node: &'a AttachedNode,
        job_id: JobId,
        table: SnapshotTable,
        draft: Box<dyn SnapshotDraft>,
        has_own_database: bool,
    ) -> Self {
        let claim = has_own_database.then(|| worker.claim_space_for_copy(&table, &*draft));
        Self {
            claim: claim.flatten(),
            worker,
            node,
            job_id,
            decoder: FrameDecoder::default(),
            draft,
            table: SnapshotTable { last: table.last, ..SnapshotTable::default() },
            target: Target::None,
            import_result: None,
            is_complete: false,
        }
    }

    /// Handles the next bytes of the stream. Blocks while the import lags.
    pub(super) fn receive(&mut self, chunk: &[u8]) -> Result<(), Status> {
        self.worker.count_written(chunk.len());
        self.use_claim(chunk.len())?;
        let frames = self.decoder.decode(chunk);
        let result =
            frames.and_then(|frames| frames.into_iter().try_for_each(|frame| self.handle(frame)));
        result.map_err(|error| {
            // A failed import breaks the pipe, and has the error that explains it.
            let import_result =
                self.import_result.as_mut().and_then(|result| result.try_recv().ok());
            import_result.and_then(Result::err).unwrap_or_else(|| receive_error(&error))
        })
    }

    /// Accounts for `len` bytes of a copy. Fails before it takes the space that the clients need.
    fn use_claim(&self, len: usize) -> Result<(), Status> {
        let Some(claim) = &self.claim else { return Ok(()) };
        claim.store(claim.load(Ordering::Relaxed).saturating_sub(len as u64), Ordering::Relaxed);
        self.worker.check_room_for_copy()?;
        self.worker.pause_after(len).map_err(|error| receive_error(&error))
    }

    /// Waits for the import, if there is one, and seals the draft.
    pub(super) async fn finish(mut self) -> Result<Draft, Status> {
        let has_database = self.import_result.is_some() || self.table.find(DATABASE_FILE).is_some();
        if !self.is_complete || !has_database {
            return Err(receive_error(&corrupt("it is incomplete")));
        }
        if let Some(import_result) = self.import_result.take() {
            let cancelled = |_| Status::new(RaftError::ECANCELED, "the import was cancelled");
            import_result.await.map_err(cancelled)??;
        }
        self.worker.overflowed_copies.store(0, Ordering::Relaxed);
        self.draft.seal(&self.table).map_err(|error| storage_error_status(&error))?;
        Ok(Draft { table: self.table, files: self.draft })
    }

    fn handle(&mut self, frame: Frame) -> io::Result<()> {
        match frame {
            _ if self.is_complete => Err(corrupt("it continues after its end")),
            Frame::File(name) if name == DATABASE_FILE && self.claim.is_none() => {
                self.start_import()
            }
            Frame::File(name) => self.start_file(name),
            Frame::Data(data) => self.write(data),
            // There is no file metadata to copy, because the library writes a `StoredApp`'s files.
            Frame::End(table) if table.last.id == self.table.last.id => {
                self.is_complete = true;
                if self.claim.is_none() {
                    let position = Position::new(&self.node.fetcher.group, &self.table.last);
                    self.start_file(CHECKPOINT_FILE.to_owned())?;
                    self.write(Bytes::copy_from_slice(&position.to_bytes()))?;
                }
                self.end_file()
            }
            Frame::End(table) => Err(corrupt(format!("it ends at {}", table.last.id))),
        }
    }

    fn start_import(&mut self) -> io::Result<()> {
        self.end_file()?;
        let (result, receiver) = oneshot::channel();
        if self.import_result.replace(receiver).is_some() {
            return Err(corrupt("it has two databases"));
        }
        let (writer, input) = pipe(&self.node.fetcher.env);
        self.target = Target::Database(writer);

        let job_id = self.job_id;
        let last = self.table.last.clone();
        self.worker.offer_import(PendingImport { job_id, last, input: Box::pin(input), result })?;
        self.node.inbox.send(Event::Snapshot(job_id, SnapshotEvent::ReadyToImport));
        Ok(())
    }

    fn start_file(&mut self, name: String) -> io::Result<()> {
        self.end_file()?;
        if self.table.files.len() >= MAX_FILES {
            return Err(corrupt("it has too many files"));
        }
        let writer = self.draft.create(&name)?;
        self.target = Target::File { name, writer, checksum: Box::default() };
        Ok(())
    }

    fn write(&mut self, data: Bytes) -> io::Result<()> {
        match &mut self.target {
            Target::None => Err(corrupt("it has data before the first file")),
            Target::Database(writer) => writer.send_blocking(data),
            Target::File { writer, checksum, .. } => {
                checksum.update(&data);
                writer.write_all(&data)
            }
        }
    }

    fn end_file(&mut self) -> io::Result<()> {
        match std::mem::replace(&mut self.target, Target::None) {
            Target::None => Ok(()),
            Target::Database(writer) => writer.send_blocking(Bytes::new()),
            Target::File { name, mut writer, checksum } => {
                let size_and_crc = Some(checksum.size_and_crc());
                self.table.files.push(SnapshotFile {
                    name,
                    size_and_crc,
                    ..SnapshotFile::default()
                });
                writer.flush()
            }
        }
    }
}

impl SnapshotThread {
    /// Sets space aside for the stream that `table` announces, and for its import while that copy
    /// still exists. Returns `None` if they do not fit beside the old database.
    fn claim_space_for_copy(
        &self,
        table: &SnapshotTable,
        draft: &dyn SnapshotDraft,
    ) -> Option<Claim> {
        // A simulated database has no disk.
        if threshold("room_for_old_database", 0) > 0 {
            return Some(Claim::default());
        }
        let disk = self.database_disk.get()?;
        let copy_bytes = expected_stream_bytes(table)?;
        let growth_bytes = copy_bytes.saturating_sub(self.state_bytes()?);
        let claim = Claim::new(AtomicU64::new(copy_bytes.saturating_add(growth_bytes)));
        let fits = self.overflowed_copies.load(Ordering::Relaxed) < MAX_OVERFLOWED_COPIES
            && disk.fits_into(draft.dir()?, copy_bytes)
            && disk.try_claim(&claim);
        fits.then_some(claim)
    }

    /// Fails if a copy that has claimed its space has no more room, and counts that failure.
    fn check_room_for_copy(&self) -> Result<(), Status> {
        if self.database_disk.get().is_none_or(|disk| disk.has_room()) {
            return Ok(());
        }
        self.overflowed_copies.fetch_add(1, Ordering::Relaxed);
        Err(receive_error(&io::Error::other("it does not fit beside the old database")))
    }
}

fn receive_error(error: &io::Error) -> Status {
    Status::new(RaftError::EIO, format!("cannot receive the snapshot: {error}"))
}

#[cfg(all(test, feature = "wal"))]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use jraft_spi::snapshot::SnapshotStorage;
    use jraft_storage::{FileSnapshotStorage, RealDisk};

    use super::*;
    use crate::timer::tests::support::TestEnv;
    use crate::worker::snapshot::frames::stream_table;
    use crate::worker::snapshot::spill::{DatabaseDisk, SpillFile};

    /// A disk that has room when a download starts, but none when it writes.
    struct FillingDisk;

    impl DatabaseDisk for FillingDisk {
        fn try_claim(&self, _: &Claim) -> bool {
            true
        }

        fn request_space_for_repair(&self, _: u64) {}

        fn has_room(&self) -> bool {
            false
        }

        fn fits_into(&self, _: &Path, _: u64) -> bool {
            true
        }

        fn create_spill_file(&self) -> io::Result<Box<dyn SpillFile>> {
            Err(io::ErrorKind::StorageFull.into())
        }

        fn track_transfer(&self) -> Arc<()> {
            Arc::default()
        }
    }

    #[test]
    fn old_database_is_given_up_only_after_three_downloads_have_overflowed() {
        let env = TestEnv::new().env;
        let dir = tempfile::tempdir().unwrap();
        let disk = Arc::new(RealDisk::new());
        let mut storage =
            FileSnapshotStorage::new(disk, dir.path().join("snapshot"), env.log.clone());
        storage.open().unwrap();
        let draft = storage.create().unwrap();
        let worker = SnapshotThread::start(&env, Box::new(storage));
        worker.database_disk.get_or_init(|| Arc::new(FillingDisk));
        *worker.database_bytes.lock() = Some(1000);
        let table = stream_table(ConfigurationEntry::default(), 1000);

        for download in 1..=3 {
            let claim = worker.claim_space_for_copy(&table, &*draft);
            assert!(claim.is_some(), "download {download} must keep the old database");
            worker.check_room_for_copy().unwrap_err();
        }
        assert!(worker.claim_space_for_copy(&table, &*draft).is_none());
    }
}
