//! `Fetcher`: fetches the files of a snapshot from another node (`LocalSnapshotCopier`, `RemoteFileCopier`, `CopySession`).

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

/// An answer on its way; nothing if the loop has ended.
type Part = BoxFuture<'static, Option<Result<RaftResponse, RpcError>>>;

/// A part that was asked for when so many were under way, with this one.
struct Asked {
    at: MonoTime,
    place: u64,
    part: Part,
}

/// A fetch under way.
struct Session<'a> {
    fetcher: &'a Fetcher,
    lane: &'a SnapshotThread,
    number: JobId,
    from: SnapshotUri,
    since: MonoTime,
}

impl Fetcher {
    /// Fetches the snapshot that ends at `last`. Its files are on the disk when this returns.
    pub(super) async fn fetch(
        &self,
        lane: &SnapshotThread,
        number: JobId,
        (last, from): (ConfigurationEntry, SnapshotUri),
        storage: &mut dyn SnapshotStorage,
    ) -> Result<Draft, Status> {
        let session = Session { fetcher: self, lane, number, from, since: self.env.clock.now() };
        let mut table = session.table(&last).await?;
        let draft = if self.reuses { storage.resume(&table.files) } else { storage.create() };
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
        // Java answers with the whole table, however long it is.
        let count = i32::MAX as u64;
        let asked = self.ask(TABLE_NAME, 0, count);
        let bytes = self.answer(asked, TABLE_NAME, 0, count).await?.data;
        let wrong = |why: String| self.failed(&format!("the table of the snapshot: {why}"));
        let table = SnapshotTable::decode(&bytes).map_err(|error| wrong(error.to_string()))?;
        if table.last.id != last.id {
            return Err(wrong(format!("it ends at {}, not at {}", table.last.id, last.id)));
        }
        Ok(table)
    }

    /// Fetches one file.
    async fn file(
        &self,
        file: &mut SnapshotFile,
        draft: &mut dyn SnapshotDraft,
    ) -> Result<(), Status> {
        let name = file.name.clone();
        if self.fetcher.reuses && draft.read(&name).is_ok() {
            return Ok(());
        }
        let disk = |error| Status::new(RaftError::EIO, format!("cannot write {name:?}: {error}"));
        let mut to = draft.create(&name).map_err(disk)?;
        let mut sum = FileChecksum::default();
        if let Some(own) = self.own_copy(file) {
            copy(&*own, &name, &mut *to, &mut sum).map_err(disk)?;
        } else {
            let size = file.size_and_crc.map(|(size, _)| size);
            self.parts(&name, size, |data| {
                sum.update(data);
                self.lane.account(data.len()).and_then(|()| to.write_all(data)).map_err(disk)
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
                "{name:?} has {found_size} bytes and CRC-32 {found_crc:08x}, not {size} and {crc:08x}"
            )));
        }
        Ok(())
    }

    /// The newest snapshot of this node, if it has the same file: one of the same SHA-256. A CRC-32 is not enough, since files that end with
    /// their own all have the same. Java's tables have neither, but its state machines may give files a checksum of their own.
    fn own_copy(&self, file: &SnapshotFile) -> Option<Arc<dyn SnapshotFiles>> {
        let own = self.lane.newest().filter(|_| self.fetcher.reuses)?;
        let known = own.table().find(&file.name)?;
        // It may have been damaged since: then the file of the leader is needed.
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

    /// Fetches a file part by part, in order.
    async fn parts(
        &self,
        name: &str,
        size: Option<u64>,
        mut take: impl FnMut(&[u8]) -> Result<(), Status>,
    ) -> Result<(), Status> {
        let mut asked = VecDeque::new();
        let mut done = 0;
        let mut ends = size == Some(0);
        let mut window = 1;
        let clock = &self.fetcher.env.clock;
        while !ends {
            self.ask_ahead(name, (done, size), window, &mut asked);
            let Asked { at, place, part: first } =
                asked.pop_front().expect("a file that goes on is asked for");
            let part = self.answer(first, name, done, self.fetcher.part).await?;
            // As many as come in this time. On a slow link, one behind many others would come too late.
            let took = clock.now().since(at).as_micros().max(1) as u64;
            window = (place * GOAL.as_micros() as u64 / took).clamp(1, self.most(size));
            if !part.eof && part.data.len() as u64 != self.fetcher.part {
                // The sender gave less than was asked for: what was asked for behind it does not follow.
                asked.clear();
            }
            done += part.data.len() as u64;
            if let Some(size) = size.filter(|size| done > *size) {
                return Err(self.failed(&format!("{name:?} has more than {size} bytes")));
            }
            take(&part.data)?;
            ends = part.eof;
            self.keep_to_rate().await?;
        }
        Ok(())
    }

    /// Waits until so many bytes may have come as did (`ThroughputSnapshotThrottle`).
    async fn keep_to_rate(&self) -> Result<(), Status> {
        let env = self.fetcher.env.clone();
        let rate = self.fetcher.rate;
        if rate == 0 {
            return Ok(());
        }
        let due = Duration::from_millis(self.lane.written.load(Ordering::Relaxed) * 1000 / rate);
        let early = due.saturating_sub(env.clock.now().since(self.since));
        if early.is_zero() {
            return Ok(());
        }
        self.unless_stopped(self.on_loop(async move { env.sleep(early).await })).await
    }

    /// The most requests under way for a file. Java does not tell how long a file is, and is asked for one part at a time: under load it
    /// refuses most of the requests that arrive together.
    fn most(&self, size: Option<u64>) -> u64 {
        size.map_or(1, |_| (WINDOW / self.fetcher.part).clamp(1, MOST_REQUESTS))
    }

    /// Keeps requests for the next parts under way.
    fn ask_ahead(
        &self,
        name: &str,
        (done, size): (u64, Option<u64>),
        window: u64,
        asked: &mut VecDeque<Asked>,
    ) {
        let part = self.fetcher.part;
        let at = self.fetcher.env.clock.now();
        while (asked.len() as u64) < window {
            let offset = done + asked.len() as u64 * part;
            if offset > done && size.is_none_or(|size| offset >= size) {
                return;
            }
            let place = asked.len() as u64 + 1;
            asked.push_back(Asked { at, place, part: self.ask(name, offset, part) });
        }
    }

    fn ask(&self, name: &str, offset: u64, count: u64) -> Part {
        let reader_id = self.from.reader_id;
        let request = GetFileRequest { reader_id, name: name.to_owned(), offset, count };
        let client = Arc::clone(&self.fetcher.client);
        let at = self.from.endpoint.clone();
        self.on_loop(async move { client.call(&at, RaftRequest::GetFile(request), TIMEOUT).await })
    }

    /// Runs `task` on the loop, where calls and timers belong, and resolves on the lane.
    fn on_loop<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> BoxFuture<'static, Option<T>> {
        let (sender, result) = oneshot::channel();
        // The lane may have given up.
        let task = async move { drop(sender.send(task.await)) };
        self.fetcher.env.spawn_on_loop("fetch", task);
        Box::pin(async move { result.await.ok() })
    }

    /// The answer to a request. A request that failed is made again, from the same place on.
    async fn answer(
        &self,
        first: Part,
        name: &str,
        offset: u64,
        count: u64,
    ) -> Result<GetFileResponse, Status> {
        let mut asked = first;
        let mut failures = 0;
        loop {
            let error = match self.unless_stopped(asked).await? {
                Ok(RaftResponse::GetFile(part)) => {
                    if part.data.is_empty() && !part.eof {
                        return Err(self.failed(&format!("no bytes of {name:?} at {offset}")));
                    }
                    let len = part.data.len() as u64;
                    if len > count.max(JAVA_LEAST) {
                        let text = format!("{len} bytes of {name:?} at {offset}, not {count}");
                        return Err(self.failed(&text));
                    }
                    return Ok(part);
                }
                Ok(_) => return Err(self.failed("a strange answer")),
                Err(error) => error,
            };
            // A sender that is throttled says so, as often as it has to.
            let waits = matches!(&error, RpcError::Remote(status) if status.is(RaftError::EAGAIN));
            failures += u32::from(!waits);
            // The sender has closed the snapshot. Other errors may pass: a busy Java server refuses requests.
            let is_final =
                matches!(&error, RpcError::Remote(status) if status.is(RaftError::ENOENT));
            if is_final || failures > RETRIES {
                return Err(self.failed(&format!("{name:?} at {offset}: {error}")));
            }
            let env = self.fetcher.env.clone();
            slog::info!(env.log, "a part of a snapshot did not come, asking again";
                "file" => name, "at" => offset, "why" => %error);
            self.unless_stopped(self.on_loop(async move { env.sleep(PAUSE).await })).await?;
            asked = self.ask(name, offset, count);
        }
    }

    async fn unless_stopped<T>(&self, wait: BoxFuture<'static, Option<T>>) -> Result<T, Status> {
        let stopped = async {
            while !self.lane.is_interrupted(self.number) {
                self.lane.stop.notified().await;
            }
        };
        tokio::select! {
            biased;
            () = stopped => {
                let text = "Cancel the copier manually.";
                Err(Status::new(RaftError::ECANCELED, text))
            }
            result = wait => result.ok_or_else(|| self.failed("the node has ended")),
        }
    }

    fn failed(&self, what: &str) -> Status {
        let text = format!("Fail to copy snapshot from {}: {what}", self.from);
        Status::new(RaftError::EINTERNAL, text)
    }
}

/// Copies a file of another snapshot of this node.
fn copy(
    from: &dyn SnapshotFiles,
    name: &str,
    to: &mut dyn Write,
    sum: &mut FileChecksum,
) -> io::Result<()> {
    from.read_chunks(name, &mut |part| {
        sum.update(part);
        to.write_all(part)
    })
}

/// How long a sender may take to read a part of a file.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How often a request is made again that failed.
const RETRIES: u32 = 3;
/// The time before that.
const PAUSE: Duration = Duration::from_secs(1);
/// A Java leader sends so many bytes also if fewer were asked for.
const JAVA_LEAST: u64 = 1024;
/// How long a part may take, with those before it that are under way.
const GOAL: Duration = Duration::from_secs(1);
/// The most bytes that are asked for at a time.
const WINDOW: u64 = 4 << 20;
/// The most requests that are under way at a time.
const MOST_REQUESTS: u64 = 64;
