//! Downloads a snapshot from another node.
//!
//! Corresponds to SOFAJRaft's `LocalSnapshotCopier`, `RemoteFileCopier` and `CopySession`.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use jraft_consensus::ids::JobId;
use jraft_consensus::snapshot::send::MAX_INTERRUPTION;
use jraft_spi::env::{BoxFuture, MonoTime};
use jraft_spi::message::{GetFileRequest, GetFileResponse, RaftRequest, RaftResponse};
use jraft_spi::rpc::RpcError;
use jraft_spi::snapshot::{
    FileChecksum, SnapshotDraft, SnapshotFile, SnapshotFiles, SnapshotStorage, SnapshotTable,
    SnapshotUri, TABLE_NAME, sha256,
};
use jraft_spi::{ConfigurationEntry, RaftError, Status, sim_point};
use tokio::sync::oneshot;

use super::frames::STREAM_FILE;
use super::import::StreamReceiver;
use super::throttle::RateLimit;
use super::{AttachedNode, Draft, Fetcher, SnapshotThread};
use crate::worker::storage_error_status;

/// Resolves to the response to a GetFile request, or to `None` if the event loop has stopped.
type PendingChunk = BoxFuture<'static, Option<Result<RaftResponse, RpcError>>>;

/// A chunk request in flight. `position` is the number of requests that were in flight when it was
/// sent, including this one.
struct InFlight {
    sent_at: MonoTime,
    position: u64,
    chunk: PendingChunk,
}

/// The state of one download.
struct Download<'a> {
    fetcher: &'a Fetcher,
    snapshot_thread: &'a SnapshotThread,
    job_id: JobId,
    source: SnapshotUri,
    rate: RateLimit,
}

impl AttachedNode {
    /// Downloads the snapshot that ends at `last` into a draft (an unpublished snapshot), and seals
    /// the draft to mark it as complete.
    pub(super) async fn fetch(
        &self,
        snapshot_thread: &SnapshotThread,
        job_id: JobId,
        last: ConfigurationEntry,
        source: SnapshotUri,
        has_own_database: bool,
        storage: &mut dyn SnapshotStorage,
    ) -> Result<Draft, Status> {
        let download = Download {
            fetcher: &self.fetcher,
            snapshot_thread,
            job_id,
            source,
            rate: RateLimit::new(self.fetcher.bytes_per_sec),
        };
        let mut table = download.fetch_table(&last).await?;
        if self.fetcher.is_streamed {
            let draft = storage.create().map_err(|error| storage_error_status(&error))?;
            let mut stream =
                StreamReceiver::new(snapshot_thread, self, job_id, table, draft, has_own_database);
            // The size is unknown, but unlike SOFAJRaft, the sender accepts pipelined requests.
            let max_size = Some(u64::MAX);
            download.fetch_chunks(STREAM_FILE, max_size, |chunk| stream.receive(chunk)).await?;
            sim_point!("snapshot file fetched");
            return stream.finish().await;
        }

        // `resume` returns a draft that keeps the complete files of an interrupted download.
        let draft =
            if self.fetcher.reuse_files { storage.resume(&table.files) } else { storage.create() };
        let mut draft = draft.map_err(|error| storage_error_status(&error))?;
        for file in &mut table.files {
            download.fetch_file(file, &mut *draft).await?;
            sim_point!("snapshot file fetched");
        }
        draft.seal(&table).map_err(|error| storage_error_status(&error))?;
        Ok(Draft { table, files: draft })
    }
}

impl Download<'_> {
    /// Downloads the snapshot's table of files, and checks that the snapshot ends at `last`.
    async fn fetch_table(&self, last: &ConfigurationEntry) -> Result<SnapshotTable, Status> {
        // SOFAJRaft returns the whole table, regardless of its size.
        let count = i32::MAX as u64;
        let first_attempt = self.request_chunk(TABLE_NAME, 0, count);
        let bytes = self.await_chunk(first_attempt, TABLE_NAME, 0, count, || {}).await?.data;
        let invalid_table =
            |reason: String| self.copy_error(&format!("invalid snapshot table: {reason}"));
        let table =
            SnapshotTable::decode(&bytes).map_err(|error| invalid_table(error.to_string()))?;
        if table.last.id != last.id {
            return Err(invalid_table(format!("ends at {}, expected {}", table.last.id, last.id)));
        }
        if table.is_checkpoint() {
            return Err(invalid_table("it is a checkpoint, which has no data".to_owned()));
        }
        if table.find(STREAM_FILE).is_some() != self.fetcher.is_streamed {
            return Err(invalid_table("only one of the two nodes runs a `StoredApp`".to_owned()));
        }
        Ok(table)
    }

    /// Adds one file to the draft, reusing a local copy if possible, and verifies its checksum.
    async fn fetch_file(
        &self,
        file: &mut SnapshotFile,
        draft: &mut dyn SnapshotDraft,
    ) -> Result<(), Status> {
        let name = file.name.clone();
        // The draft already has the file if an interrupted download completed it.
        if self.fetcher.reuse_files && draft.read(&name).is_ok() {
            return Ok(());
        }

        let write_error =
            |error| Status::new(RaftError::EIO, format!("cannot write {name:?}: {error}"));
        let mut writer = draft.create(&name).map_err(write_error)?;
        let mut checksum = FileChecksum::default();
        if let Some(local_snapshot) = self.find_local_copy(file) {
            copy_local_file(&*local_snapshot, &name, &mut *writer, &mut checksum)
                .map_err(write_error)?;
        } else {
            let size = file.size_and_crc.map(|(size, _)| size);
            self.fetch_chunks(&name, size, |data| {
                checksum.update(data);
                self.snapshot_thread
                    .record_write(data.len())
                    .and_then(|()| writer.write_all(data))
                    .map_err(write_error)
            })
            .await?;
        }
        writer.flush().map_err(write_error)?;

        // A table from SOFAJRaft has no size and CRC-32, so the computed ones are recorded.
        let actual = checksum.size_and_crc();
        let expected = file.size_and_crc.replace(actual);
        if let Some(expected) = expected
            && expected != actual
        {
            let (size, crc) = expected;
            let (actual_size, actual_crc) = actual;
            return Err(self.copy_error(&format!(
                "{name:?} has {actual_size} bytes and CRC-32 {actual_crc:08x}, expected \
                 {size} and {crc:08x}"
            )));
        }
        Ok(())
    }

    /// Returns this node's latest snapshot if that snapshot contains a file identical to `file`.
    ///
    /// Files are compared by SHA-256. CRC-32 is not enough, because all files that end with their
    /// own CRC-32 have the same overall CRC-32. A snapshot table from SOFAJRaft contains neither
    /// value, so its files are compared by the checksum that the state machine supplied, if any.
    fn find_local_copy(&self, file: &SnapshotFile) -> Option<Arc<dyn SnapshotFiles>> {
        if !self.fetcher.reuse_files {
            return None;
        }
        let local_snapshot = self.snapshot_thread.newest()?;
        let local_file = local_snapshot.table().find(&file.name)?;
        // Compute the checksum from the local file's content, because the file may be corrupt and
        // no longer match its snapshot table.
        let mut checksum = FileChecksum::default();
        let is_same = if let Some(remote_hash) = &file.sha256 {
            local_file.sha256.as_ref().is_none_or(|local_hash| local_hash == remote_hash)
                && sha256(|writer| {
                    copy_local_file(&*local_snapshot, &file.name, writer, &mut checksum)
                })
                .is_ok_and(|local_hash| local_hash == remote_hash)
        } else {
            let has_only_app_checksum = file.size_and_crc.is_none() && file.meta.checksum.is_some();
            has_only_app_checksum
                && file.meta.checksum == local_file.meta.checksum
                && copy_local_file(&*local_snapshot, &file.name, &mut io::sink(), &mut checksum)
                    .is_ok()
                && local_file
                    .size_and_crc
                    .is_none_or(|expected| expected == checksum.size_and_crc())
        };
        is_same.then_some(local_snapshot)
    }

    /// Downloads a file with pipelined requests, and passes its chunks to `on_chunk` in order.
    async fn fetch_chunks(
        &self,
        name: &str,
        size: Option<u64>,
        mut on_chunk: impl FnMut(&[u8]) -> Result<(), Status>,
    ) -> Result<(), Status> {
        let mut in_flight = VecDeque::new();
        let mut received_bytes = 0;
        let mut eof = size == Some(0);
        let mut window = 1;
        let clock = &self.fetcher.env.clock;
        while !eof {
            self.fill_window(name, received_bytes, size, window, &mut in_flight);
            let InFlight { sent_at, position, chunk: first_attempt } =
                in_flight.pop_front().expect("the window must have at least one request");
            // The later requests have probably failed too, and each would wait before its retry.
            let on_retry = || in_flight.clear();
            let count = self.fetcher.chunk_bytes;
            let chunk =
                self.await_chunk(first_attempt, name, received_bytes, count, on_retry).await?;

            // Limit the window (the number of requests in flight) to the number of chunks that can
            // arrive within the target latency, given that `position` chunks took `latency_us`. On
            // a slow link, a request queued behind many others would time out.
            let latency_us = clock.now().since(sent_at).as_micros().max(1) as u64;
            window = (position * TARGET_LATENCY.as_micros() as u64 / latency_us)
                .clamp(1, self.max_window(size));
            if !chunk.eof && chunk.data.len() as u64 != self.fetcher.chunk_bytes {
                // The chunk was shorter than requested, so the requests in flight have the wrong
                // offsets.
                in_flight.clear();
            }

            received_bytes += chunk.data.len() as u64;
            if let Some(size) = size
                && received_bytes > size
            {
                return Err(self.copy_error(&format!("{name:?} has more than {size} bytes")));
            }
            on_chunk(&chunk.data)?;
            eof = chunk.eof;
            self.throttle(chunk.data.len(), sent_at).await?;
        }
        Ok(())
    }

    /// Sleeps after a chunk to enforce the rate limits of the group and the process, like
    /// SOFAJRaft's `ThroughputSnapshotThrottle`.
    async fn throttle(&self, bytes: usize, requested_at: MonoTime) -> Result<(), Status> {
        let group_allows_at = self.rate.record(bytes, requested_at);
        let process_allows_at = self.fetcher.process_rate.record(bytes, requested_at);
        let delay = group_allows_at.max(process_allows_at).since(self.fetcher.env.clock.now());
        if delay.is_zero() {
            return Ok(());
        }
        self.sleep_unless_cancelled(delay).await
    }

    /// Returns the maximum number of requests in flight for a file.
    ///
    /// SOFAJRaft sends no file sizes and rejects most concurrent requests under load, so a file of
    /// unknown size is fetched one chunk at a time.
    fn max_window(&self, size: Option<u64>) -> u64 {
        if size.is_none() {
            return 1;
        }
        (MAX_WINDOW_BYTES / self.fetcher.chunk_bytes).clamp(1, MAX_IN_FLIGHT)
    }

    /// Requests further chunks until `window` requests are in flight.
    fn fill_window(
        &self,
        name: &str,
        received_bytes: u64,
        size: Option<u64>,
        window: u64,
        in_flight: &mut VecDeque<InFlight>,
    ) {
        let chunk_bytes = self.fetcher.chunk_bytes;
        let sent_at = self.fetcher.env.clock.now();
        while (in_flight.len() as u64) < window {
            let offset = received_bytes + in_flight.len() as u64 * chunk_bytes;
            if offset > received_bytes && size.is_none_or(|size| offset >= size) {
                return;
            }
            let position = in_flight.len() as u64 + 1;
            in_flight.push_back(InFlight {
                sent_at,
                position,
                chunk: self.request_chunk(name, offset, chunk_bytes),
            });
        }
    }

    fn request_chunk(&self, name: &str, offset: u64, count: u64) -> PendingChunk {
        let reader_id = self.source.reader_id;
        let request = GetFileRequest { reader_id, name: name.to_owned(), offset, count };
        let client = Arc::clone(&self.fetcher.client);
        let endpoint = self.source.endpoint.clone();
        self.run_on_loop(async move {
            client.call(&endpoint, RaftRequest::GetFile(request), REQUEST_TIMEOUT).await
        })
    }

    /// Runs `task` on the event loop, which owns RPCs and timers, and returns its result.
    fn run_on_loop<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> BoxFuture<'static, Option<T>> {
        let (sender, result) = oneshot::channel();
        // Sending fails if the download was cancelled. The result is then not needed.
        let task = async move { drop(sender.send(task.await)) };
        self.fetcher.env.spawn_on_loop("snapshot download", task);
        Box::pin(async move { result.await.ok() })
    }

    /// Waits for a chunk and validates it. Retries a failed request at the same offset.
    async fn await_chunk(
        &self,
        first_attempt: PendingChunk,
        name: &str,
        offset: u64,
        count: u64,
        mut on_retry: impl FnMut(),
    ) -> Result<GetFileResponse, Status> {
        let clock = &self.fetcher.env.clock;
        let mut in_flight = first_attempt;
        let mut rejections = 0;
        let mut contact_at = clock.now();
        loop {
            let error = match self.await_unless_cancelled(in_flight).await? {
                Ok(RaftResponse::GetFile(chunk)) => {
                    self.check_chunk(&chunk, name, offset, count)?;
                    return Ok(chunk);
                }
                Ok(_) => return Err(self.copy_error("unexpected response type")),
                Err(error) => error,
            };

            let can_retry = match &error {
                // The sender no longer serves this snapshot.
                RpcError::Remote(status) if status.is(RaftError::ENOENT) => false,
                // A busy SOFAJRaft server rejects requests. Its throttling does not count.
                RpcError::Remote(status) => {
                    contact_at = clock.now();
                    rejections += u32::from(!status.is(RaftError::EAGAIN));
                    rejections <= MAX_RETRIES
                }
                _ => clock.now().since(contact_at) < MAX_INTERRUPTION,
            };
            if !can_retry {
                return Err(self.copy_error(&format!("{name:?} at offset {offset}: {error}")));
            }
            slog::info!(self.fetcher.env.log, "snapshot chunk request failed, retrying";
                "file" => name, "offset" => offset, "reason" => %error);
            on_retry();
            self.sleep_unless_cancelled(RETRY_INTERVAL).await?;
            in_flight = self.request_chunk(name, offset, count);
        }
    }

    /// Checks the size of the response to a request for `count` bytes.
    fn check_chunk(
        &self,
        chunk: &GetFileResponse,
        name: &str,
        offset: u64,
        count: u64,
    ) -> Result<(), Status> {
        if chunk.data.is_empty() && !chunk.eof {
            return Err(self.copy_error(&format!("empty chunk of {name:?} at offset {offset}")));
        }
        let len = chunk.data.len() as u64;
        if len > count.max(JAVA_MIN_CHUNK_BYTES) {
            let text =
                format!("received {len} bytes of {name:?} at offset {offset}, requested {count}");
            return Err(self.copy_error(&text));
        }
        Ok(())
    }

    async fn sleep_unless_cancelled(&self, duration: Duration) -> Result<(), Status> {
        let env = self.fetcher.env.clone();
        let timer = self.run_on_loop(async move { env.sleep(duration).await });
        self.await_unless_cancelled(timer).await
    }

    async fn await_unless_cancelled<T>(
        &self,
        future: BoxFuture<'static, Option<T>>,
    ) -> Result<T, Status> {
        let stopped = async {
            while !self.snapshot_thread.should_stop_download(self.job_id) {
                self.snapshot_thread.stop_download.notified().await;
            }
        };
        tokio::select! {
            biased;
            () = stopped => {
                // The wording is SOFAJRaft's.
                let text = "Cancel the copier manually.";
                Err(Status::new(RaftError::ECANCELED, text))
            }
            result = future => result.ok_or_else(|| self.copy_error("the node has stopped")),
        }
    }

    fn copy_error(&self, reason: &str) -> Status {
        let text = format!("Fail to copy snapshot from {}: {reason}", self.source);
        Status::new(RaftError::EINTERNAL, text)
    }
}

/// Copies a file from a local snapshot and updates `checksum`.
fn copy_local_file(
    snapshot: &dyn SnapshotFiles,
    name: &str,
    writer: &mut dyn Write,
    checksum: &mut FileChecksum,
) -> io::Result<()> {
    snapshot.read_chunks(name, &mut |chunk| {
        checksum.update(chunk);
        writer.write_all(chunk)
    })
}

/// Timeout for one chunk request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of retries of a chunk that the sender rejects.
const MAX_RETRIES: u32 = 3;
/// Delay before a retry.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// SOFAJRaft may send this many bytes even if fewer were requested.
const JAVA_MIN_CHUNK_BYTES: u64 = 1024;
/// Target latency of a chunk request, including its wait for earlier requests.
const TARGET_LATENCY: Duration = Duration::from_secs(1);
/// Maximum number of requested bytes in flight.
pub(super) const MAX_WINDOW_BYTES: u64 = 4 << 20;
/// Maximum number of requests in flight.
const MAX_IN_FLIGHT: u64 = 64;
