//! Downloads a snapshot from another node.
//!
//! Corresponds to SOFAJRaft's `LocalSnapshotCopier`, `RemoteFileCopier` and `CopySession`.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::{BoxFuture, MonoTime};
use jraft_spi::message::{GetFileRequest, GetFileResponse, RaftRequest, RaftResponse};
use jraft_spi::rpc::RpcError;
use jraft_spi::snapshot::{
    FileChecksum, SnapshotDraft, SnapshotFile, SnapshotFiles, SnapshotStorage, SnapshotTable,
    SnapshotUri, TABLE_NAME, sha256,
};
use jraft_spi::{ConfigurationEntry, RaftError, Status, sim_point};
use tokio::sync::oneshot;

use super::{Draft, Fetcher, SnapshotThread};
use crate::raft::state::ids::JobId;
use crate::sync::atomic::Ordering;
use crate::worker::disk_status;

/// The response to a GetFile request, or `None` if the event loop has stopped.
type PendingChunk = BoxFuture<'static, Option<Result<RaftResponse, RpcError>>>;

/// A chunk request. `position` is the number of requests in flight when it was sent, itself
/// included.
struct InFlight {
    at: MonoTime,
    position: u64,
    chunk: PendingChunk,
}

/// The state of one download.
struct Session<'a> {
    fetcher: &'a Fetcher,
    handle: &'a SnapshotThread,
    job_id: JobId,
    from: SnapshotUri,
    since: MonoTime,
}

impl Fetcher {
    /// Downloads the snapshot that ends at `last` into a sealed draft.
    pub(super) async fn fetch(
        &self,
        handle: &SnapshotThread,
        job_id: JobId,
        (last, from): (ConfigurationEntry, SnapshotUri),
        storage: &mut dyn SnapshotStorage,
    ) -> Result<Draft, Status> {
        let session = Session { fetcher: self, handle, job_id, from, since: self.env.clock.now() };
        let mut table = session.table(&last).await?;
        let draft = if self.reuse_files { storage.resume(&table.files) } else { storage.create() };
        let mut draft = draft.map_err(|error| disk_status(&error))?;
        for file in &mut table.files {
            session.file(file, &mut *draft).await?;
            sim_point!("snapshot file fetched");
        }
        draft.seal(&table).map_err(|error| disk_status(&error))?;
        Ok((table, draft))
    }
}

impl Session<'_> {
    async fn table(&self, last: &ConfigurationEntry) -> Result<SnapshotTable, Status> {
        // SOFAJRaft returns the whole table, regardless of its size.
        let count = i32::MAX as u64;
        let in_flight = self.request_chunk(TABLE_NAME, 0, count);
        let bytes = self.await_chunk(in_flight, TABLE_NAME, 0, count).await?.data;
        let invalid = |reason: String| self.failed(&format!("invalid snapshot table: {reason}"));
        let table = SnapshotTable::decode(&bytes).map_err(|error| invalid(error.to_string()))?;
        if table.last.id != last.id {
            return Err(invalid(format!("ends at {}, expected {}", table.last.id, last.id)));
        }
        Ok(table)
    }

    /// Adds one file to the draft, reusing a local copy if possible, and verifies its checksum.
    async fn file(
        &self,
        file: &mut SnapshotFile,
        draft: &mut dyn SnapshotDraft,
    ) -> Result<(), Status> {
        let name = file.name.clone();
        if self.fetcher.reuse_files && draft.read(&name).is_ok() {
            return Ok(());
        }
        let disk = |error| Status::new(RaftError::EIO, format!("cannot write {name:?}: {error}"));
        let mut to = draft.create(&name).map_err(disk)?;
        let mut sum = FileChecksum::default();
        if let Some(own) = self.find_local_copy(file) {
            copy(&*own, &name, &mut *to, &mut sum).map_err(disk)?;
        } else {
            let size = file.size_and_crc.map(|(size, _)| size);
            self.fetch_chunks(&name, size, |data| {
                sum.update(data);
                self.handle.account(data.len()).and_then(|()| to.write_all(data)).map_err(disk)
            })
            .await?;
        }
        to.flush().map_err(disk)?;
        let found = sum.size_and_crc();
        if let Some(expected) =
            file.size_and_crc.replace(found).filter(|expected| *expected != found)
        {
            let (size, crc) = expected;
            let (found_size, found_crc) = found;
            return Err(self.failed(&format!(
                "{name:?} has {found_size} bytes and CRC-32 {found_crc:08x}, expected \
                 {size} and {crc:08x}"
            )));
        }
        Ok(())
    }

    /// Returns this node's latest snapshot if it contains an identical file.
    ///
    /// Files are compared by SHA-256. CRC-32 is not enough: all files that end with their own CRC
    /// have the same one. SOFAJRaft's tables have neither, but may carry a checksum from the state
    /// machine.
    fn find_local_copy(&self, file: &SnapshotFile) -> Option<Arc<dyn SnapshotFiles>> {
        let own = self.handle.newest().filter(|_| self.fetcher.reuse_files)?;
        let known = own.table().find(&file.name)?;
        // Verify the contents, in case the local file is corrupt.
        let mut sum = FileChecksum::default();
        let is_same = if let Some(theirs) = &file.sha256 {
            known.sha256.as_ref().is_none_or(|ours| ours == theirs)
                && sha256(|to| copy(&*own, &file.name, to, &mut sum))
                    .is_ok_and(|ours| ours == theirs)
        } else {
            let is_known = file.size_and_crc.is_none() && file.checksum.is_some();
            is_known
                && file.checksum == known.checksum
                && copy(&*own, &file.name, &mut io::sink(), &mut sum).is_ok()
                && known.size_and_crc.is_none_or(|content| content == sum.size_and_crc())
        };
        is_same.then_some(own)
    }

    /// Downloads a file with pipelined requests, and passes its chunks to `take` in order.
    async fn fetch_chunks(
        &self,
        name: &str,
        size: Option<u64>,
        mut take: impl FnMut(&[u8]) -> Result<(), Status>,
    ) -> Result<(), Status> {
        let mut in_flight = VecDeque::new();
        let mut done = 0;
        let mut eof = size == Some(0);
        let mut window = 1;
        let clock = &self.fetcher.env.clock;
        while !eof {
            self.fill_window(name, (done, size), window, &mut in_flight);
            let InFlight { at, position, chunk: first } =
                in_flight.pop_front().expect("the window has at least one request");
            let chunk = self.await_chunk(first, name, done, self.fetcher.chunk).await?;
            // Size the window to what arrives within the target latency. On a slow link, a request
            // queued after many others would time out.
            let took = clock.now().since(at).as_micros().max(1) as u64;
            window = (position * TARGET_LATENCY.as_micros() as u64 / took)
                .clamp(1, self.max_window(size));
            if !chunk.eof && chunk.data.len() as u64 != self.fetcher.chunk {
                // After a short chunk, the requests in flight have the wrong offsets.
                in_flight.clear();
            }
            done += chunk.data.len() as u64;
            if let Some(size) = size.filter(|size| done > *size) {
                return Err(self.failed(&format!("{name:?} has more than {size} bytes")));
            }
            take(&chunk.data)?;
            eof = chunk.eof;
            self.throttle().await?;
        }
        Ok(())
    }

    /// Sleeps to enforce the rate limit, like SOFAJRaft's `ThroughputSnapshotThrottle`.
    async fn throttle(&self) -> Result<(), Status> {
        let env = self.fetcher.env.clone();
        let rate = self.fetcher.rate;
        if rate == 0 {
            return Ok(());
        }
        let due = Duration::from_millis(self.handle.written.load(Ordering::Relaxed) * 1000 / rate);
        let early = due.saturating_sub(env.clock.now().since(self.since));
        if early.is_zero() {
            return Ok(());
        }
        self.unless_stopped(self.on_loop(async move { env.sleep(early).await })).await
    }

    /// Returns the maximum number of requests in flight for a file.
    ///
    /// SOFAJRaft sends no file sizes and rejects most concurrent requests under load, so a file of
    /// unknown size is fetched one chunk at a time.
    fn max_window(&self, size: Option<u64>) -> u64 {
        size.map_or(1, |_| (MAX_WINDOW_BYTES / self.fetcher.chunk).clamp(1, MAX_IN_FLIGHT))
    }

    /// Requests further chunks until `window` requests are in flight.
    fn fill_window(
        &self,
        name: &str,
        (done, size): (u64, Option<u64>),
        window: u64,
        in_flight: &mut VecDeque<InFlight>,
    ) {
        let chunk = self.fetcher.chunk;
        let at = self.fetcher.env.clock.now();
        while (in_flight.len() as u64) < window {
            let offset = done + in_flight.len() as u64 * chunk;
            if offset > done && size.is_none_or(|size| offset >= size) {
                return;
            }
            let position = in_flight.len() as u64 + 1;
            in_flight.push_back(InFlight {
                at,
                position,
                chunk: self.request_chunk(name, offset, chunk),
            });
        }
    }

    fn request_chunk(&self, name: &str, offset: u64, count: u64) -> PendingChunk {
        let reader_id = self.from.reader_id;
        let request = GetFileRequest { reader_id, name: name.to_owned(), offset, count };
        let client = Arc::clone(&self.fetcher.client);
        let at = self.from.endpoint.clone();
        self.on_loop(async move {
            client.call(&at, RaftRequest::GetFile(request), REQUEST_TIMEOUT).await
        })
    }

    /// Runs `task` on the event loop, which owns RPCs and timers, and returns its result.
    fn on_loop<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> BoxFuture<'static, Option<T>> {
        let (sender, result) = oneshot::channel();
        // The download may have been cancelled.
        let task = async move { drop(sender.send(task.await)) };
        self.fetcher.env.spawn_on_loop("fetch", task);
        Box::pin(async move { result.await.ok() })
    }

    /// Waits for a chunk and validates it. Retries a failed request at the same offset.
    async fn await_chunk(
        &self,
        first: PendingChunk,
        name: &str,
        offset: u64,
        count: u64,
    ) -> Result<GetFileResponse, Status> {
        let mut in_flight = first;
        let mut failures = 0;
        loop {
            let error = match self.unless_stopped(in_flight).await? {
                Ok(RaftResponse::GetFile(chunk)) => {
                    if chunk.data.is_empty() && !chunk.eof {
                        return Err(
                            self.failed(&format!("empty chunk of {name:?} at offset {offset}"))
                        );
                    }
                    let len = chunk.data.len() as u64;
                    if len > count.max(JAVA_MIN_CHUNK_BYTES) {
                        let text = format!(
                            "received {len} bytes of {name:?} at offset {offset}, requested {count}"
                        );
                        return Err(self.failed(&text));
                    }
                    return Ok(chunk);
                }
                Ok(_) => return Err(self.failed("unexpected response type")),
                Err(error) => error,
            };
            // Throttling by the sender does not count against the retry limit.
            let is_throttled =
                matches!(&error, RpcError::Remote(status) if status.is(RaftError::EAGAIN));
            failures += u32::from(!is_throttled);
            // ENOENT means that the sender closed the snapshot. Other errors may be transient: a
            // busy SOFAJRaft server rejects requests.
            let is_final =
                matches!(&error, RpcError::Remote(status) if status.is(RaftError::ENOENT));
            if is_final || failures > MAX_RETRIES {
                return Err(self.failed(&format!("{name:?} at offset {offset}: {error}")));
            }
            let env = self.fetcher.env.clone();
            slog::info!(env.log, "snapshot chunk request failed, retrying";
                "file" => name, "offset" => offset, "reason" => %error);
            self.unless_stopped(self.on_loop(async move { env.sleep(RETRY_INTERVAL).await }))
                .await?;
            in_flight = self.request_chunk(name, offset, count);
        }
    }

    async fn unless_stopped<T>(&self, wait: BoxFuture<'static, Option<T>>) -> Result<T, Status> {
        let stopped = async {
            while !self.handle.is_interrupted(self.job_id) {
                self.handle.stop.notified().await;
            }
        };
        tokio::select! {
            biased;
            () = stopped => {
                let text = "Cancel the copier manually.";
                Err(Status::new(RaftError::ECANCELED, text))
            }
            result = wait => result.ok_or_else(|| self.failed("the node has stopped")),
        }
    }

    fn failed(&self, reason: &str) -> Status {
        let text = format!("Fail to copy snapshot from {}: {reason}", self.from);
        Status::new(RaftError::EINTERNAL, text)
    }
}

/// Copies a file from a local snapshot and updates `sum`.
fn copy(
    from: &dyn SnapshotFiles,
    name: &str,
    to: &mut dyn Write,
    sum: &mut FileChecksum,
) -> io::Result<()> {
    from.read_chunks(name, &mut |chunk| {
        sum.update(chunk);
        to.write_all(chunk)
    })
}

/// Timeout for one chunk request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of retries per chunk.
const MAX_RETRIES: u32 = 3;
/// Delay before a retry.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// SOFAJRaft may send this many bytes even if fewer were requested.
const JAVA_MIN_CHUNK_BYTES: u64 = 1024;
/// Target latency of a chunk request, including its wait for earlier requests.
const TARGET_LATENCY: Duration = Duration::from_secs(1);
/// Maximum number of requested bytes in flight.
const MAX_WINDOW_BYTES: u64 = 4 << 20;
/// Maximum number of requests in flight.
const MAX_IN_FLIGHT: u64 = 64;
