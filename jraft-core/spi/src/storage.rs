//! Ports of the disk: blocking code, and a token that says when something is durable.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crate::conf::{ClusterId, Configuration, ConfigurationEntry};
use crate::entity::{
    DecodeEntryError, EntryType, GroupId, LogEntry, LogId, LogIndex, PeerId, Term,
};

/// What to do with a member that lost entries or votes. Error texts end with it.
pub const DATA_LOSS_REMEDY: &str = "move its data directory away, and start it with an empty one: the leader of its group restores \
    it. Keep the old directory until then: if most of the other members lost theirs, too, it is needed. Never start it with an \
    old copy, which has forgotten entries and votes that the others count on";

/// Why a storage failed. After any error but [`Full`](Self::Full) an engine is only closed, never called again.
#[non_exhaustive]
#[derive(Clone, Debug, thiserror::Error)]
pub enum StorageError {
    /// A call to the operating system failed.
    #[error("cannot {operation}: {source}")]
    Io {
        /// What was tried, with the path.
        operation: String,
        /// Its error.
        #[source]
        source: Arc<io::Error>,
    },
    /// The disk is full. Nothing is broken: the log and the metadata are unchanged, except that the first `taken`
    /// entries of an append are in the log. The rest of the call may be made again.
    ///
    /// Only [`LogStorage`] and [`RaftMetaStorage::save`] may return this, and only if they know what the disk holds. If
    /// a full disk leaves that unknown, they must return another error.
    ///
    /// The calls that make a snapshot may return it, too: the published snapshots are unchanged, and the draft is of no
    /// more use.
    #[error("there is no room left for {} ({source}): free some space there", dir.display())]
    Full {
        /// The directory.
        dir: PathBuf,
        /// What the operating system said.
        #[source]
        source: Arc<io::Error>,
        /// So many entries of an append are in the log nevertheless.
        appended: usize,
    },
    /// The bytes on the disk are not what was written.
    #[error("{} is damaged{}: {reason}; {DATA_LOSS_REMEDY}", file.display(), place(*offset, group, *index))]
    Corrupt {
        /// The file.
        file: PathBuf,
        /// Where in the file.
        offset: u64,
        /// The group, as far as it is known.
        group: String,
        /// The log index, as far as it is known; 0 otherwise.
        index: LogIndex,
        /// What is wrong.
        reason: String,
    },
    /// Another process, or another engine of this one, has the directory open.
    #[error("{} is in use: {holder}", path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
        /// The process that has it open, as far as it is known.
        holder: String,
    },
    /// Anything else.
    #[error("{0}")]
    Other(String),
}

/// As far as it is known.
fn place(offset: u64, group: &str, index: LogIndex) -> String {
    let byte = (offset > 0).then(|| format!("at byte {offset}"));
    let group = (!group.is_empty()).then(|| format!("in group {group}"));
    let entry = (index > LogIndex::ZERO).then(|| format!("at entry {index}"));
    [byte, group, entry].into_iter().flatten().map(|part| format!(" {part}")).collect()
}

impl StorageError {
    /// Whether a full disk is the only problem: see [`Full`](Self::Full).
    pub const fn is_full(&self) -> bool {
        matches!(self, Self::Full { .. })
    }

    /// An error of the operating system, with what was tried.
    pub fn io(operation: impl Into<String>, source: io::Error) -> Self {
        Self::Io { operation: operation.into(), source: Arc::new(source) }
    }
}

impl From<io::Error> for StorageError {
    fn from(source: io::Error) -> Self {
        Self::io("input or output failed", source)
    }
}

impl From<DecodeEntryError> for StorageError {
    fn from(error: DecodeEntryError) -> Self {
        Self::Other(error.to_string())
    }
}

/// Reports, exactly once, whether what was handed in before is on the disk.
///
/// May be finished later and from any thread. Dropped unfinished it reports an error, which stops the node.
#[must_use = "a Durable that is dropped unfinished is a storage error"]
pub struct Durable(Option<Finish>);

type Finish = Box<dyn FnOnce(Result<(), StorageError>) + Send>;

impl Durable {
    /// A token that hands its end to `done`.
    pub fn new(done: impl FnOnce(Result<(), StorageError>) + Send + 'static) -> Self {
        Self(Some(Box::new(done)))
    }

    /// Reports the end.
    pub fn finish<E: Into<StorageError>>(mut self, result: Result<(), E>) {
        if let Some(done) = self.0.take() {
            done(result.map_err(Into::into));
        }
    }

    /// On the disk.
    pub fn ok(self) {
        self.finish(Ok::<(), StorageError>(()));
    }

    /// Not on the disk, and perhaps never.
    pub fn fail(self, error: StorageError) {
        self.finish(Err(error));
    }
}

impl Drop for Durable {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(Err(StorageError::Other("a sync was dropped unfinished".into())));
        }
    }
}

impl fmt::Debug for Durable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Durable")
    }
}

/// How much to read at most; at least one entry is read if there is one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLimit {
    /// Entries.
    pub entries: usize,
    /// Payload bytes; the entry that passes the limit is still included.
    pub bytes: usize,
}

/// A place for logs, with one thread. It may hold the logs of several groups, and then one sync covers all of them. The
/// built-in one, a data directory, holds the log of one group.
pub trait LogEngine: Send + 'static {
    /// Opens, or makes, the log of a group. What it recovered is durable when this returns. A group whose writer was
    /// dropped is opened again, with all that was written.
    fn open(&mut self, group: &GroupId) -> Result<OpenedLog, StorageError>;

    /// Makes all that was written before, of all groups, durable. `done` may be finished now or later.
    fn sync(&mut self, done: Durable);

    /// Hands all that was written before, of all groups, to the operating system. It then survives the end of this
    /// process, but perhaps not a loss of power. Called instead of [`Self::sync`] when no group needs more (the option
    /// `sync`). An engine that keeps in memory what `append` took must implement it.
    fn flush(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Fails if files that are in use were removed: what is written to them is gone when they are closed. Called every few seconds.
    fn check_files(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    /// False if no call here ever blocks: the engine then runs on the loop, without a thread.
    fn may_block(&self) -> bool {
        true
    }

    /// How many syncs reached the disk so far; for metrics.
    fn sync_count(&self) -> u64 {
        0
    }

    /// Closes everything. Called once, last.
    fn close(&mut self) -> Result<(), StorageError> {
        Ok(())
    }
}

/// The writer of one group's log. The order of calls is the order of the log.
pub trait LogStorage: Send + 'static {
    /// Writes entries behind the last one. They are not durable yet.
    fn append(&mut self, entries: &[LogEntry]) -> Result<(), StorageError>;

    /// Forgets all entries before `first_kept`.
    fn truncate_prefix(&mut self, first_kept: LogIndex) -> Result<(), StorageError>;

    /// Forgets all entries after `last_kept`.
    fn truncate_suffix(&mut self, last_kept: LogIndex) -> Result<(), StorageError>;

    /// Forgets all entries; the next one to be appended is `next`.
    fn reset(&mut self, next: LogIndex) -> Result<(), StorageError>;
}

/// Reads one group's log, from any thread. Sees everything that `append` returned `Ok` for, synced or not.
pub trait LogReader: Send + Sync + 'static {
    /// Appends to `out` entries from `from` on; nothing if there is none at `from`.
    fn read(
        &self,
        from: LogIndex,
        limit: ReadLimit,
        out: &mut Vec<LogEntry>,
    ) -> Result<(), StorageError>;
}

/// An opened log: its writer, its reader, what it holds.
#[non_exhaustive]
pub struct OpenedLog {
    /// The writer.
    pub storage: Box<dyn LogStorage>,
    /// The reader.
    pub reader: Arc<dyn LogReader>,
    /// What was found.
    pub recovered: Recovered,
}

impl OpenedLog {
    /// Bundles the three.
    pub fn new(
        storage: Box<dyn LogStorage>,
        reader: Arc<dyn LogReader>,
        recovered: Recovered,
    ) -> Self {
        Self { storage, reader, recovered }
    }
}

/// What a log holds: enough to know every index's term and the configurations without the disk.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq)]
pub struct Recovered {
    /// The first index; `last + 1` if the log is empty.
    pub first: LogIndex,
    /// The last index; `first - 1` if the log is empty.
    pub last: LogIndex,
    /// The first index of each term, in order.
    pub terms: Vec<(LogIndex, Term)>,
    /// The configuration entries, in order.
    pub configurations: Vec<ConfigurationEntry>,
    /// About how large all entries together are, in bytes; 0 if the storage does not know.
    pub bytes: u64,
    /// A number that the storage drew when it was made, so that it is known again: the incarnation of its member. 0 if what the storage
    /// holds does not outlive the process.
    pub incarnation: u64,
}

impl Default for Recovered {
    fn default() -> Self {
        Self::empty()
    }
}

impl Recovered {
    /// Nothing: the next entry is 1.
    pub const fn empty() -> Self {
        Self {
            first: LogIndex(1),
            last: LogIndex(0),
            terms: Vec::new(),
            configurations: Vec::new(),
            bytes: 0,
            incarnation: 0,
        }
    }

    /// An empty log whose next entry follows `index`.
    pub fn empty_after(index: LogIndex) -> Self {
        Self { first: index.next(), last: index, ..Self::empty() }
    }

    /// Whether the log continues a snapshot that ends at `end`: it holds that entry, or begins right behind it.
    pub fn continues(&self, end: LogId) -> bool {
        if self.first == end.index.next() {
            return true;
        }
        let after = self.terms.partition_point(|&(start, _)| start <= end.index);
        let term = after.checked_sub(1).map(|newest| self.terms[newest].1);
        (self.first..=self.last).contains(&end.index) && term == Some(end.term)
    }

    /// Takes an entry in: the next one behind the last.
    pub fn push(&mut self, entry: &LogEntry) {
        let index = entry.id.index;
        let term = entry.id.term;
        if self.last < self.first {
            self.first = index;
        }
        self.last = index;
        if self.terms.last().is_none_or(|&(_, known)| known != term) {
            self.terms.push((index, term));
        }
        if entry.kind == EntryType::Configuration {
            self.configurations.extend(ConfigurationEntry::from_entry(entry));
        }
    }

    /// Reads a whole log through its reader: the simple way for a storage without an index of its own.
    pub fn scan(
        reader: &dyn LogReader,
        first: LogIndex,
        last: LogIndex,
    ) -> Result<Self, StorageError> {
        const STEP: ReadLimit = ReadLimit { entries: 1024, bytes: 1 << 20 };
        let mut found = Self { first, last: first.prev(), ..Self::empty() };
        let mut next = first;
        let mut entries = Vec::new();
        while next <= last {
            entries.clear();
            reader.read(next, STEP, &mut entries)?;
            if entries.is_empty() {
                return Err(StorageError::Other(format!(
                    "entry {next} of {first}..={last} is missing"
                )));
            }
            for entry in &entries {
                if entry.id.index != next {
                    let found = entry.id.index;
                    return Err(StorageError::Other(format!("entry {found} stands at {next}")));
                }
                found.push(entry);
                next = next.next();
            }
        }
        Ok(found)
    }
}

/// What a node must never forget: its term, and its vote in that term.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftMeta {
    /// The current term.
    pub term: Term,
    /// The vote in this term.
    pub voted_for: Option<PeerId>,
    /// The longest lease that this node has ever granted to a leader, in milliseconds. After a start it may still be bound by one.
    pub longest_lease_ms: u64,
    /// Which group this node belongs to, as far as that is committed.
    pub cluster_id: ClusterId,
    /// Members that an operator has named by hand, and that are not in the log yet.
    pub forced_conf: Option<ForcedConfiguration>,
    /// The incarnation of this node, if it is not the number of its data directory, which was an old copy; otherwise 0.
    pub incarnation: u64,
    /// This group has two histories. Then the node takes no part, so that the log of the other side does not replace its own.
    pub divergence: Option<LogDivergence>,
}

/// A leader had another entry where this node had a committed one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogDivergence {
    /// The leader.
    pub leader: PeerId,
    /// The index of the entry.
    pub index: LogIndex,
}

/// An operator has said who the members are, since most of the old ones are lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForcedConfiguration {
    /// The new members.
    pub members: Configuration,
    /// They take the place of all configurations up to this term. A leader of a later one writes its own. An index would not do: what a
    /// snapshot holds stands at the index of its end.
    pub up_to_term: Term,
}

/// Keeps a [`RaftMeta`]. Runs on the lane of the log.
pub trait RaftMetaStorage: Send + 'static {
    /// What was saved last, durable when this returns; nothing if nothing was ever saved.
    fn load(&mut self) -> Result<Option<RaftMeta>, StorageError>;

    /// Replaces it, all or nothing; `done` is finished when it is on the disk.
    fn save(&mut self, meta: &RaftMeta, done: Durable);
}
