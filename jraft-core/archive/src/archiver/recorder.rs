//! Fetches the entries up to each mark, and stores them as segments.
//!
//! A segment ends at a mark, so that any base and the segments of any other writer can continue it.
//! Its entries are collected in memory. If those up to the next mark exceed a limit, they go
//! directly into an upload. Nothing changes until a step has succeeded, so each can be repeated.

use std::time::Duration;

use bytes::Bytes;
use jraft_core::LogId;
use jraft_core::env::MonoTime;
use jraft_core::internal::archive::{
    Anchor, Application, Batch, FetchError, Payload, decode_payload,
};
use jraft_core::storage::EntryType;

use super::retry::Retry;
use super::{End, Session};
use crate::catalog::Catalog;
use crate::error::{Error, Result};
use crate::names::SegmentName;
use crate::segment::{Header, Mark, SegmentReader, encode_batch, encode_end};
use crate::store::{PART_BYTES, Upload};

/// The time between the segments of a busy group. A cluster has as much between its marks.
const SEGMENT_INTERVAL: Duration = Duration::from_secs(10);
/// The time between segments whose entries, if any, leave the application's state as it is.
const IDLE_INTERVAL: Duration = Duration::from_secs(300);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(4);
/// After an outage, the archive advances in steps, because the members may compact their logs.
const MARKS_PER_STEP: usize = 10;
/// The most marks in a segment, which reaches that only while the archive cannot be written.
const MAX_MARKS: usize = 1000;
/// A member that hangs delays the entries by this. It grows while a slow network needs more.
const MIN_FETCH_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_FETCH_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a shutdown fetches entries.
const LAST_FETCH_TIME: Duration = Duration::from_secs(5);

/// The next segment, up to its last mark so far.
#[derive(Clone)]
pub(super) struct Recorder {
    /// The last entry of each shard in the previous segment.
    after: Vec<LogId>,
    /// The last entry of each shard in `blocks`.
    end: Vec<Anchor>,
    marks: Vec<Mark>,
    blocks: Vec<Bytes>,
    /// The size of `blocks`.
    bytes: usize,
    /// Whether one of the entries may change the application's state.
    has_changes: bool,
    /// When the previous segment was begun, if this session has stored one.
    stored_at: Option<MonoTime>,
    fetch_timeout: Duration,
}

/// Why the entries up to a mark were not fetched or stored.
enum Failure {
    /// No member has them any more.
    Compacted,
    Diverged,
    Other(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Other(error)
    }
}

impl Recorder {
    fn new(end: Vec<Anchor>) -> Self {
        Self {
            after: end.iter().map(|anchor| anchor.id).collect(),
            end,
            marks: Vec::new(),
            blocks: Vec::new(),
            bytes: 0,
            has_changes: false,
            stored_at: None,
            fetch_timeout: MIN_FETCH_TIMEOUT,
        }
    }

    /// Stores a segment that has only `mark`.
    pub(super) async fn store_mark(session: &Session<'_>, mark: Mark) {
        let mut recorder = Self { marks: vec![mark.clone()], ..Self::at(&mark) };
        recorder.flush_until_done(session).await;
    }

    fn at(mark: &Mark) -> Self {
        Self::new(mark.last.iter().map(|&id| Anchor { id, checksum: None }).collect())
    }

    /// Begins a chain at the newest mark, and forgets the earlier ones.
    fn begin_chain(session: &Session<'_>) -> Self {
        let mark = session.survey().mark.clone();
        let recorder = Self::at(&mark);
        session.progress.send_modify(|progress| {
            progress.chain_start = mark.position();
            progress.marks = [mark].into();
        });
        recorder
    }

    /// Continues after the last segment of the session's history, if there is an intact one.
    pub(super) async fn resume(session: &Session<'_>, catalog: &Catalog) -> Self {
        let Some(last) = catalog.last_segment(Some(session.history)) else {
            return Self::begin_chain(session);
        };
        let mut retry = Retry::new(session.archiver, "read the last segment", MAX_RETRY_DELAY);
        let segment = loop {
            match read_to_end(session, last).await {
                Ok(segment) => break segment,
                Err(error @ Error::Damaged { .. }) => {
                    slog::warn!(session.archiver.log, "the archive has a gap: {error}");
                    return Self::begin_chain(session);
                }
                Err(error) => retry.after(&error).await,
            }
        };
        let chain = catalog.chains().into_iter().rfind(|chain| chain.history() == session.history);
        let chain = chain.expect("each segment is in a chain");
        session.progress.send_modify(|progress| {
            progress.chain_start = chain.segments[0].first;
            progress.base = chain.bases.last().copied();
            progress.last_segment = Some(last);
            progress.marks[0].absorb(segment.header.last_mark());
        });
        Self::new(segment.end)
    }

    /// Returns once the members have other entries than the archive.
    pub(super) async fn run(&mut self, session: &Session<'_>) -> End {
        let mut retry = Retry::new(session.archiver, "archive the log", MAX_RETRY_DELAY);
        loop {
            let has_marks = session.wait_until(|progress| !progress.marks.is_empty());
            session.env.timeout(CHECK_INTERVAL, has_marks).await;
            let fetched = match self.advance(session).await {
                Ok(()) => Ok(()),
                Err(Failure::Other(error)) => Err(error),
                Err(Failure::Diverged) => return End::Diverged,
                Err(Failure::Compacted) => {
                    slog::warn!(
                        session.archiver.log,
                        "the archive has a gap, because the members \
                        have deleted entries that it lacks (`log_retention_bytes`). Taking a new base"
                    );
                    self.flush_until_done(session).await;
                    *self = Self::begin_chain(session);
                    session.mark_last_base().await;
                    continue;
                }
            };
            // What was fetched is stored even if the members are gone.
            let stored = if self.is_due(session) { self.flush(session).await } else { Ok(()) };
            match stored.and(fetched) {
                Ok(()) => retry.on_success(),
                Err(error) => retry.after(&error).await,
            }
        }
    }

    /// Fetches the entries of the waiting marks for a limited time, and stores those that it gets.
    pub(super) async fn finish(&mut self, session: &Session<'_>) -> Result<()> {
        let has_marks = || !session.progress.borrow().marks.is_empty();
        let fetch_all = async { while has_marks() && self.advance(session).await.is_ok() {} };
        session.env.timeout(LAST_FETCH_TIME, fetch_all).await;
        self.flush(session).await
    }

    pub(super) async fn flush_until_done(&mut self, session: &Session<'_>) {
        let mut retry = Retry::new(session.archiver, "store a segment", MAX_RETRY_DELAY);
        while let Err(error) = self.flush(session).await {
            retry.after(&error).await;
        }
    }

    fn is_due(&self, session: &Session<'_>) -> bool {
        let interval = match (self.has_changes, session.survey().has_several_shards()) {
            (false, _) => IDLE_INTERVAL,
            (true, false) => SEGMENT_INTERVAL,
            (true, true) => Duration::ZERO,
        };
        // A base cannot be restored without a mark after it.
        let progress = session.progress.borrow();
        let new_base = progress.base.filter(|_| progress.base_mark.is_some());
        let completes_base = new_base.zip(self.marks.last()).is_some_and(|(base, mark)| {
            (base.position, base.time) <= (mark.position(), mark.until())
        });
        completes_base || self.stored_at.is_none_or(|at| session.env.clock.now() >= at + interval)
    }

    async fn flush(&mut self, session: &Session<'_>) -> Result<()> {
        if self.marks.is_empty() {
            return Ok(());
        }
        match self.clone().store(session).await {
            Ok(next) => *self = next,
            Err(Failure::Other(error)) => return Err(error),
            Err(_) => unreachable!("the entries up to the last mark are fetched"),
        }
        Ok(())
    }

    /// Adds the next marks, with their entries.
    async fn advance(&mut self, session: &Session<'_>) -> std::result::Result<(), Failure> {
        let marks: Vec<Mark> =
            session.progress.borrow().marks.iter().take(MARKS_PER_STEP).cloned().collect();
        let (Some(first), Some(last)) = (marks.first(), marks.last()) else { return Ok(()) };
        if !first.can_follow(&self.end.iter().map(|anchor| anchor.id).collect::<Vec<_>>()) {
            return Err(Failure::Diverged);
        }

        let mut next = self.clone();
        next.marks.pop_if(|earlier| earlier.last == first.last);
        next.marks.extend_from_slice(&marks);
        let result = next.collect(session).await;
        let timeout = if result.is_ok() { self.fetch_timeout / 2 } else { self.fetch_timeout * 2 };
        self.fetch_timeout = timeout.clamp(MIN_FETCH_TIMEOUT, MAX_FETCH_TIMEOUT);
        *self = Self { fetch_timeout: self.fetch_timeout, ..result? };

        // The marker may have replaced the last one with a later mark of the same state.
        let is_added = |mark: &Mark| mark.position() < last.position() || mark == last;
        session.progress.send_modify(|progress| progress.marks.retain(|mark| !is_added(mark)));
        Ok(())
    }

    /// Fetches the entries up to the last mark, and stores the segment if that makes it large.
    async fn collect(mut self, session: &Session<'_>) -> std::result::Result<Self, Failure> {
        while self.bytes < PART_BYTES && self.marks.len() < MAX_MARKS {
            let Some(block) = self.fetch_block(session).await? else { return Ok(self) };
            self.bytes += block.len();
            self.blocks.push(block);
        }
        self.store(session).await
    }

    /// Uploads the segment, and fetches the rest of its entries meanwhile. Returns the next one.
    async fn store(mut self, session: &Session<'_>) -> std::result::Result<Self, Failure> {
        let stored_at = Some(session.env.clock.now());
        let survey = session.survey();
        let header = Header {
            histories: survey.histories(),
            application: survey.application().clone(),
            after: self.after.clone(),
            marks: self.marks.clone(),
        };
        let name = header.name(session.history.branch, session.writer);
        assert_eq!(name.history, session.history, "a session has the marks of one history");

        let archive = &session.archiver.archive;
        archive.check_is_present().await?;
        let mut upload = Upload::new(archive.root.join(name), /* size */ 0);
        let write = async {
            upload.write(header.encode()).await?;
            for block in std::mem::take(&mut self.blocks) {
                upload.write(block).await?;
            }
            while let Some(block) = self.fetch_block(session).await? {
                upload.write(block).await?;
            }
            upload.write(encode_end(&self.end)).await.map_err(Failure::Other)
        };
        let written = write.await;
        upload.end(written).await?;
        session.progress.send_modify(|progress| progress.add_segment(name));
        Ok(Self { stored_at, fetch_timeout: self.fetch_timeout, ..Self::new(self.end) })
    }

    /// Returns the next entries before the last mark, or `None` if all shards have reached it.
    async fn fetch_block(
        &mut self,
        session: &Session<'_>,
    ) -> std::result::Result<Option<Bytes>, Failure> {
        let last = &self.marks.last().expect("entries are fetched up to a mark").last;
        let Some(shard) = self.end.iter().zip(last).position(|(end, last)| end.id != *last) else {
            return Ok(None);
        };
        if self.end[shard].id.index >= last[shard].index {
            return Err(Failure::Diverged);
        }
        let survey = session.survey();
        let range = (self.end[shard], last[shard]);
        let fetched =
            session.archiver.source.fetch(&survey, shard, range, self.fetch_timeout).await;
        let batch = fetched.map_err(|error| match error {
            FetchError::Compacted => Failure::Compacted,
            FetchError::Diverged => Failure::Diverged,
            FetchError::Failed(status) => Failure::Other(status.into()),
        })?;
        self.end[shard] = batch.end();
        self.has_changes = self.has_changes || has_changes(&batch, survey.application());
        Ok(Some(encode_batch(shard, &batch)))
    }
}

async fn read_to_end(session: &Session<'_>, name: SegmentName) -> Result<SegmentReader> {
    let mut segment = SegmentReader::open(&session.archiver.archive.root, name).await?;
    while segment.next().await?.is_some() {}
    Ok(segment)
}

fn has_changes(batch: &Batch, application: &Application) -> bool {
    let is_internal = |data: &Bytes| {
        *application != Application::StateMachine
            && matches!(decode_payload(data), Ok(Payload::Internal))
    };
    batch.entries().any(|entry| entry.kind == EntryType::Data && !is_internal(&entry.data))
}
