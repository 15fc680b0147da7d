//! Receives a streamed snapshot: passes the database to the FSM worker, and writes the other files
//! into the draft of a checkpoint. `jraft_consensus::snapshot::stream` describes the protocol.

use std::io::{self, Write};

use bytes::Bytes;
use jraft_consensus::effect::SnapshotEvent;
use jraft_consensus::event::Event;
use jraft_consensus::ids::JobId;
use jraft_spi::env::BoxFuture;
use jraft_spi::snapshot::{
    CHECKPOINT_FILE, FileChecksum, MAX_FILES, SnapshotDraft, SnapshotFile, SnapshotTable,
};
use jraft_spi::{ConfigurationEntry, RaftError, Status};
use tokio::sync::oneshot;

use super::frames::{Frame, FrameDecoder, corrupt};
use super::pipe::{PipeReader, PipeWriter, pipe};
use super::{AttachedNode, Draft, SnapshotThread};
use crate::state_machine::{DATABASE_FILE, Position};
use crate::worker::storage_error_status;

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
    /// Set once the database has started to arrive.
    import_result: Option<oneshot::Receiver<Result<(), Status>>>,
    is_complete: bool,
}

impl<'a> StreamReceiver<'a> {
    pub(super) fn new(
        worker: &'a SnapshotThread,
        node: &'a AttachedNode,
        job_id: JobId,
        last: ConfigurationEntry,
        draft: Box<dyn SnapshotDraft>,
    ) -> Self {
        Self {
            worker,
            node,
            job_id,
            decoder: FrameDecoder::default(),
            draft,
            table: SnapshotTable { last, ..SnapshotTable::default() },
            target: Target::None,
            import_result: None,
            is_complete: false,
        }
    }

    /// Handles the next bytes of the stream. Blocks while the import lags.
    pub(super) fn receive(&mut self, chunk: &[u8]) -> Result<(), Status> {
        self.worker.count_written(chunk.len());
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

    /// Waits for the import, and seals the draft.
    pub(super) async fn finish(mut self) -> Result<Draft, Status> {
        let Some(import_result) = self.import_result.take().filter(|_| self.is_complete) else {
            return Err(receive_error(&corrupt("it is incomplete")));
        };
        let cancelled = |_| Status::new(RaftError::ECANCELED, "the import was cancelled");
        import_result.await.map_err(cancelled)??;
        self.draft.seal(&self.table).map_err(|error| storage_error_status(&error))?;
        Ok(Draft { table: self.table, files: self.draft })
    }

    fn handle(&mut self, frame: Frame) -> io::Result<()> {
        match frame {
            _ if self.is_complete => Err(corrupt("it continues after its end")),
            Frame::File(name) if name == DATABASE_FILE => self.start_database(),
            Frame::File(name) => self.start_file(name),
            Frame::Data(data) => self.write(data),
            // There is no file metadata to copy, because the library writes a `StoredApp`'s files.
            Frame::End(table) if table.last.id == self.table.last.id => {
                self.is_complete = true;
                let position = Position::new(&self.node.fetcher.group, &self.table.last);
                self.start_file(CHECKPOINT_FILE.to_owned())?;
                self.write(Bytes::copy_from_slice(&position.to_bytes()))?;
                self.end_file()
            }
            Frame::End(table) => Err(corrupt(format!("it ends at {}", table.last.id))),
        }
    }

    fn start_database(&mut self) -> io::Result<()> {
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

fn receive_error(error: &io::Error) -> Status {
    Status::new(RaftError::EIO, format!("cannot receive the snapshot: {error}"))
}
