//! Storage traits for the Raft log and the node's persistent metadata.
//!
//! A custom log implements [`LogEngine`], [`LogStorage`] and [`LogReader`], which together
//! correspond to SOFAJRaft's `LogStorage`, and [`RaftMetaStorage`] for the term and the vote.
//! The methods may block. Durability is reported separately, through a [`SyncCallback`], so
//! that one fsync can cover many writes.

mod meta;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::conf::ConfigurationEntry;
use crate::entity::{EntryType, GroupId, LogEntry, LogId, LogIndex, Term};

pub use meta::{ForcedConfiguration, LogDivergence, RaftMeta, TimeAtBoot};

/// Recovery instructions for a member that lost entries or votes. Appended to error messages.
pub const DATA_LOSS_REMEDY: &str = "move its data directory away, and start it with an empty one: the leader \
    restores its data. Keep the old directory until then, in case a majority of the members has \
    lost data. Never start it from an old copy, which lacks entries and votes that the other \
    members rely on";

/// The reason why a storage operation failed.
///
/// After any error except [`Full`](Self::Full), the library makes no further calls to the log
/// engine other than to close it. An error from a [`LogReader`] is not final either: a leader may
/// continue, and send a snapshot in place of the entries.
#[non_exhaustive]
#[derive(Clone, Debug, thiserror::Error)]
pub enum StorageError {
    /// An I/O operation failed.
    #[error("cannot {operation}: {error}")]
    Io {
        /// The operation, including its path.
        operation: String,
        /// The underlying error.
        error: Arc<io::Error>,
    },
    /// The operation can be retried: the disk is full, or the operating system has failed in
    /// another way that leaves the stored data known, for example for lack of file descriptors.
    ///
    /// The log and the metadata are unchanged, except that a failed append may have added some of
    /// its entries, which `appended` counts. The methods of [`LogStorage`] and [`RaftMetaStorage`]
    /// may return this error only if they can guarantee that. Otherwise they must return another.
    ///
    /// `Full` may also come from [`LogReader::read`], from a sync
    /// [if the engine says so](LogEngine::can_retry_full_sync), and from the methods that create a
    /// snapshot. The existing snapshots are then unchanged, and the incomplete one is discarded.
    #[error("{}", describe_full(dir, error))]
    Full {
        /// The directory on the full disk.
        dir: PathBuf,
        /// The underlying error.
        error: Arc<io::Error>,
        /// The number of entries that were appended before the disk filled up.
        appended: usize,
    },
    /// The data on disk differs from what was written.
    #[error("{} is corrupt{}: {reason}; {DATA_LOSS_REMEDY}", file.display(), location(*offset, group, *index))]
    Corrupt {
        /// The corrupt file.
        file: PathBuf,
        /// The byte offset in the file, or 0 if unknown.
        offset: u64,
        /// The group, or an empty string if unknown.
        group: String,
        /// The log index, or 0 if unknown.
        index: LogIndex,
        /// A description of the corruption.
        reason: String,
    },
    /// Another process, or another engine in this process, has the directory open.
    #[error("{} is in use: {holder}", path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
        /// A description of the lock holder, if known.
        holder: String,
    },
    /// An encoded entry, snapshot table or metadata value, or a file name, is not valid.
    #[error("{0}")]
    Malformed(String),
    /// Any other failure.
    #[error("{0}")]
    Other(String),
}

/// Returns whether `error` means that the disk is full, or that the user's quota is exceeded.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn describe_full(dir: &Path, source: &io::Error) -> String {
    if is_disk_full(source) {
        return format!("no space left for {} ({source}): free some disk space", dir.display());
    }
    format!("{} is unavailable ({source})", dir.display())
}

/// Formats the known parts of a corruption's location.
fn location(offset: u64, group: &str, index: LogIndex) -> String {
    let byte = (offset > 0).then(|| format!("at byte {offset}"));
    let group = (!group.is_empty()).then(|| format!("in group {group}"));
    let entry = (index > LogIndex::ZERO).then(|| format!("at entry {index}"));
    [byte, group, entry].into_iter().flatten().map(|part| format!(" {part}")).collect()
}

impl StorageError {
    /// Returns whether this is the retryable [`Full`](Self::Full) error.
    pub const fn is_full(&self) -> bool {
        matches!(self, Self::Full { .. })
    }

    /// Creates an [`Io`](Self::Io) error, displayed as "cannot `operation`: `source`".
    pub fn io(operation: impl Into<String>, source: io::Error) -> Self {
        Self::Io { operation: operation.into(), error: Arc::new(source) }
    }
}

impl From<io::Error> for StorageError {
    fn from(source: io::Error) -> Self {
        Self::io("access the storage", source)
    }
}

/// A one-shot callback that reports whether earlier writes are durable.
///
/// It may be completed later, from any thread. Dropping it without completing it reports an error,
/// which stops the node.
///
/// # Examples
///
/// ```
/// use jraft_spi::storage::SyncCallback;
///
/// fn sync(file: &std::fs::File, done: SyncCallback) {
///     done.finish(file.sync_data());
/// }
/// ```
#[must_use = "dropping a SyncCallback without completing it is a storage error"]
pub struct SyncCallback(Option<Callback>);

type Callback = Box<dyn FnOnce(Result<(), StorageError>) + Send>;

impl SyncCallback {
    /// Creates a callback that passes the result to `done`.
    pub fn new(done: impl FnOnce(Result<(), StorageError>) + Send + 'static) -> Self {
        Self(Some(Box::new(done)))
    }

    /// Reports the result of persisting the writes.
    pub fn finish<E: Into<StorageError>>(mut self, result: Result<(), E>) {
        if let Some(done) = self.0.take() {
            done(result.map_err(Into::into));
        }
    }

    /// Reports that the writes are durable.
    pub fn succeed(self) {
        self.finish(Ok::<(), StorageError>(()));
    }

    /// Reports that the writes may not be durable.
    pub fn fail(self, error: StorageError) {
        self.finish(Err(error));
    }
}

impl Drop for SyncCallback {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(Err(StorageError::Other("a sync was dropped before it completed".into())));
        }
    }
}

impl fmt::Debug for SyncCallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SyncCallback")
    }
}

/// Limits the size of one read. A read returns at least one entry if any exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLimit {
    /// The maximum number of entries.
    pub entries: usize,
    /// The maximum total payload size in bytes. The entry that takes the total over this limit is
    /// still included.
    pub bytes: usize,
}

/// Stores the logs of one or more groups. A single log worker makes all calls to it.
///
/// One [`sync`](Self::sync) covers the writes of all groups in the engine. The built-in engine
/// stores all groups of a data directory in one log.
pub trait LogEngine: Send + 'static {
    /// Opens or creates the log of `group`. The group and everything that this call returns must be
    /// durable when the next [`sync`](Self::sync) completes. The node starts only after that.
    ///
    /// A group can be reopened after its [`LogStorage`] is dropped, and must then contain
    /// everything written before.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Locked`] if the log is in use, [`StorageError::Corrupt`] if it
    /// cannot be recovered, [`StorageError::Full`] if there is no space for a new group, and
    /// [`StorageError::Io`] or [`StorageError::Other`] for other failures.
    fn open(&mut self, group: &GroupId) -> Result<OpenedLog, StorageError>;

    /// Returns the stored groups, open or not, in ascending order. The default implementation
    /// returns none.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`open`](Self::open) if the storage has not been opened yet.
    fn groups(&mut self) -> Result<Vec<GroupId>, StorageError> {
        Ok(Vec::new())
    }

    /// Returns the metadata of the stored groups, open or not, once a group has been opened.
    #[doc(hidden)]
    fn stored_meta(&self) -> Vec<Bytes> {
        Vec::new()
    }

    /// Removes the log and the metadata of `group`, whose [`LogStorage`] must have been dropped.
    /// The removal is durable when the next [`sync`](Self::sync) completes. Does nothing if the
    /// group does not exist.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Other`] if the group is open or the engine cannot remove groups,
    /// which is the default, and [`StorageError::Full`] if the disk is full. The engine remains
    /// usable: if it has failed, the next [`sync`](Self::sync) reports that.
    fn remove(&mut self, group: &GroupId) -> Result<(), StorageError> {
        Err(StorageError::Other(format!(
            "cannot remove group {group}: the log engine does not support removal"
        )))
    }

    /// Makes all earlier writes of all groups durable, and reports the result to `done`, during
    /// this call or later.
    fn sync(&mut self, done: SyncCallback);

    /// Passes all earlier writes of all groups to the operating system, so that they survive a
    /// process crash but not necessarily a power failure.
    ///
    /// Called instead of [`sync`](Self::sync) if the `sync` option is off for all groups involved.
    /// An engine that buffers appends in memory must implement it.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Io`] if a write fails.
    fn flush(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Returns whether [`sync`](Self::sync) and [`flush`](Self::flush) can be repeated after
    /// [`StorageError::Full`]. The default is `false`, which makes that error fatal.
    ///
    /// An engine that returns `true` must keep the writes in memory, and report `Full` before
    /// `sync` returns. It must never report a failed fsync as `Full`.
    fn can_retry_full_sync(&self) -> bool {
        false
    }

    /// Checks that the open files have not been deleted. Writes to a deleted file are lost when it
    /// is closed. Called every few seconds.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Io`] or [`StorageError::Other`] if a file is missing.
    fn check_files(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Does a bounded amount of background work, such as reclaiming space and verifying old
    /// entries. Called about once a second if the engine [may block](Self::may_block).
    ///
    /// Returns the corrupt entries of open groups that were found since the previous call. A group
    /// should compact its log past such an entry.
    ///
    /// # Errors
    ///
    /// Any error, such as [`StorageError::Io`], stops all groups. A full disk is not an error.
    fn maintain(&mut self) -> Result<Vec<(GroupId, LogIndex)>, StorageError> {
        Ok(Vec::new())
    }

    /// Returns the engine's size. It is called after each sync, so it must be cheap. The default
    /// implementation returns zeros.
    fn usage(&self) -> LogUsage {
        LogUsage::default()
    }

    /// Returns whether any method may block. If `false`, the engine runs on the event loop instead
    /// of a worker thread. The default is `true`.
    fn may_block(&self) -> bool {
        true
    }

    /// Returns the number of fsyncs so far, for metrics. The default implementation returns 0.
    fn sync_count(&self) -> u64 {
        0
    }

    /// Closes the engine. Called once, after all other calls.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Io`] if a final write or fsync fails.
    fn close(&mut self) -> Result<(), StorageError> {
        Ok(())
    }
}

/// The size of a [`LogEngine`], summed over all of its groups.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogUsage {
    /// The number of stored groups, open or not.
    pub groups: usize,
    /// The approximate size in bytes of the entries that have not been compacted or truncated.
    pub live_bytes: u64,
    /// The size in bytes of the engine's files, including preallocated space.
    pub disk_bytes: u64,
    /// Whether appends will soon fail with [`StorageError::Full`]. A leader then stops accepting
    /// commands, so that the rest is left for votes and for the first entry of a new leader.
    pub is_low_on_space: bool,
    /// The size in bytes to which the groups should compact their entries, because the disk is
    /// close to its reserve. `None` while it has more space.
    pub max_live_bytes: Option<u64>,
}

/// The writer for one group's log and metadata. Operations must take effect in call order.
pub trait LogStorage: RaftMetaStorage {
    /// Appends `entries` to the log. They are not durable until the next [`LogEngine::sync`]
    /// completes.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Full`] if the disk is full and the remaining entries can be retried.
    /// Any other error, such as [`StorageError::Io`], stops the node.
    fn append(&mut self, entries: &[LogEntry]) -> Result<(), StorageError>;

    /// Removes all entries before `first_kept`. Called for log compaction.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Full`] if the disk is full and the log is unchanged. Any other error
    /// stops the node.
    fn truncate_prefix(&mut self, first_kept: LogIndex) -> Result<(), StorageError>;

    /// Removes all entries after `last_kept`. Called when they conflict with the leader's log.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Full`] if the disk is full and the log is unchanged. Any other error
    /// stops the node.
    fn truncate_suffix(&mut self, last_kept: LogIndex) -> Result<(), StorageError>;

    /// Removes all entries, and makes `next` the index of the next append. Called after a snapshot
    /// is installed.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Full`] if the disk is full and the log is unchanged. Any other error
    /// stops the node.
    fn reset(&mut self, next: LogIndex) -> Result<(), StorageError>;

    /// Makes later calls to [`LogEngine::open`] stop reporting [`Recovered::data_loss`]. The node
    /// calls this after it has saved the loss in its metadata, and before it appends to the log.
    /// The write is ordered and made durable like [`RaftMetaStorage::save_meta`].
    ///
    /// # Errors
    ///
    /// Any error, such as [`StorageError::Io`], stops the node.
    fn clear_data_loss(&mut self) -> Result<(), StorageError> {
        Ok(())
    }
}

/// The reader for one group's log. It may be called from any thread, and must see every
/// successfully appended entry, durable or not.
pub trait LogReader: Send + Sync + 'static {
    /// Appends consecutive entries to `out`, starting at `from` and up to `limit`. Appends nothing
    /// if the log has no entry at `from`.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Corrupt`] if an entry fails validation, [`StorageError::Full`] if
    /// the read should be retried, and [`StorageError::Io`] or [`StorageError::Other`] if the entry
    /// cannot be read or decoded.
    fn read(
        &self,
        from: LogIndex,
        limit: ReadLimit,
        out: &mut Vec<LogEntry>,
    ) -> Result<(), StorageError>;
}

/// The result of [`LogEngine::open`].
#[non_exhaustive]
pub struct OpenedLog {
    /// The log's writer.
    pub storage: Box<dyn LogStorage>,
    /// The log's reader.
    pub reader: Arc<dyn LogReader>,
    /// A summary of the recovered entries.
    pub recovered: Recovered,
    /// Whether the group and its recovered state are already durable. The node then starts even if
    /// the next sync [must wait for space](LogEngine::can_retry_full_sync). The default is `false`.
    pub is_durable: bool,
}

impl fmt::Debug for OpenedLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenedLog").field("recovered", &self.recovered).finish_non_exhaustive()
    }
}

impl OpenedLog {
    /// Creates an opened log from its parts.
    pub fn new(
        storage: Box<dyn LogStorage>,
        reader: Arc<dyn LogReader>,
        recovered: Recovered,
    ) -> Self {
        Self { storage, reader, recovered, is_durable: false }
    }
}

/// A summary of a log, from which a node looks up terms and configurations without disk reads.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq)]
pub struct Recovered {
    /// The first index; `last + 1` if the log is empty.
    pub first: LogIndex,
    /// The last index; `first - 1` if the log is empty.
    pub last: LogIndex,
    /// Each term that occurs in the log, with the index of its first entry, in ascending order.
    pub terms: Vec<(LogIndex, Term)>,
    /// The configuration entries, in ascending index order.
    pub configurations: Vec<ConfigurationEntry>,
    /// The approximate total size of the entries in bytes, or 0 if unknown.
    pub bytes: u64,
    /// The member's incarnation: a random number generated when the storage was created. If a
    /// member reports a different number than before, the group knows that it has lost its data.
    /// The value is 0 if the storage does not outlive the process.
    pub incarnation: u64,
    /// Set if entries that were once durable may be missing from the log, for example because a
    /// file is corrupt. The text names the file and the problem. The other fields describe the
    /// intact part of the log.
    ///
    /// The engine must report the loss at every open, until [`LogStorage::clear_data_loss`].
    pub data_loss: Option<String>,
}

impl Default for Recovered {
    fn default() -> Self {
        Self::empty()
    }
}

impl Recovered {
    /// Returns the configuration that is in effect at `index`, or that of `snapshot` if it is
    /// later.
    #[doc(hidden)]
    pub fn conf_at(&self, snapshot: ConfigurationEntry, index: LogIndex) -> ConfigurationEntry {
        let mut latest = snapshot;
        for conf in &self.configurations {
            if conf.id.index > latest.id.index && conf.id.index <= index {
                let previous = std::mem::replace(&mut latest, conf.clone());
                latest.inherit_missing(&previous);
            }
        }
        latest
    }

    /// Returns the summary of an empty log whose next index is 1.
    pub const fn empty() -> Self {
        Self {
            first: LogIndex(1),
            last: LogIndex(0),
            terms: Vec::new(),
            configurations: Vec::new(),
            bytes: 0,
            incarnation: 0,
            data_loss: None,
        }
    }

    /// Returns the summary of an empty log whose next index is `index + 1`.
    pub fn empty_after(index: LogIndex) -> Self {
        Self { first: index.next(), last: index, ..Self::empty() }
    }

    /// Returns whether the log can be used with a snapshot whose last entry is `end`. That is the
    /// case if the log contains that entry, or starts immediately after it.
    pub fn continues(&self, end: LogId) -> bool {
        if self.first == end.index.next() {
            return true;
        }
        let term_count = self.terms.partition_point(|&(start, _)| start <= end.index);
        let term = self.terms[..term_count].last().map(|&(_, term)| term);
        (self.first..=self.last).contains(&end.index) && term == Some(end.term)
    }

    /// Adds `entry`, which must immediately follow the last one, to the summary. Does not update
    /// [`bytes`](Self::bytes).
    pub fn push(&mut self, entry: &LogEntry) {
        let index = entry.id.index;
        let term = entry.id.term;
        if self.last < self.first {
            self.first = index;
        }
        self.last = index;
        if self.terms.last().is_none_or(|&(_, last_term)| last_term != term) {
            self.terms.push((index, term));
        }
        if entry.kind == EntryType::Configuration {
            self.configurations.extend(ConfigurationEntry::from_entry(entry));
        }
    }

    /// Builds the summary by reading the entries `first..=last`. Use this in a storage that does
    /// not keep such a summary itself.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Other`] if an entry is missing or out of order, or any error from
    /// `reader`.
    pub fn scan(
        reader: &dyn LogReader,
        first: LogIndex,
        last: LogIndex,
    ) -> Result<Self, StorageError> {
        const READ_LIMIT: ReadLimit = ReadLimit { entries: 1024, bytes: 1 << 20 };
        let mut summary = Self { first, last: first.prev(), ..Self::empty() };
        let mut next = first;
        let mut entries = Vec::new();
        while next <= last {
            entries.clear();
            reader.read(next, READ_LIMIT, &mut entries)?;
            if entries.is_empty() {
                return Err(StorageError::Other(format!(
                    "entry {next} of {first}..={last} is missing"
                )));
            }
            for entry in &entries {
                if entry.id.index != next {
                    let actual = entry.id.index;
                    return Err(StorageError::Other(format!(
                        "non-contiguous entries: expected index {next}, got {actual}"
                    )));
                }
                summary.push(entry);
                next = next.next();
            }
        }
        Ok(summary)
    }
}

/// The storage of one group's term, vote and other metadata, as a single value beside its log.
///
/// The value is the output of [`RaftMeta::encode`], which an implementation need not interpret.
/// Corresponds to SOFAJRaft's `RaftMetaStorage`, but shares the fsyncs of the [`LogStorage`].
#[doc(alias = "LocalRaftMetaStorage")]
pub trait RaftMetaStorage: Send + 'static {
    /// Returns the value that was last saved, or `None` if there is none.
    ///
    /// If the value is lost or corrupt, report that in [`Recovered::data_loss`] and return `None`.
    ///
    /// # Errors
    ///
    /// Any error, such as [`StorageError::Io`], makes the start fail.
    fn load_meta(&self) -> Result<Option<Bytes>, StorageError>;

    /// Replaces the value.
    ///
    /// The write is ordered with the group's other writes: after a crash, none survives unless all
    /// earlier ones do. It is durable when the next [`LogEngine::sync`] completes.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Full`] if the disk is full and the value is unchanged. Any other
    /// error stops the node.
    fn save_meta(&mut self, meta: &[u8]) -> Result<(), StorageError>;
}
