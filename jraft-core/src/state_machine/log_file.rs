//! The snapshot file with the entries that the other files do not include yet.
//!
//! A backup has it if it is of a stopped member, of one without a quorum, or from an archive. None
//! of those can apply these entries, so the node that loads the snapshot does.
//!
//! ```text
//! file:  state index u64, entry...
//! entry: index u64, term u64, length u32, data
//! ```
//!
//! Integers are big-endian. The *state index* is the last entry that the application's files
//! include, or 0 if they are absent or have the initial state. The entries up to it only update the
//! library's state.

use std::io::{self, BufRead, Read};

use jraft_spi::storage::{LogReader, ReadLimit};
use jraft_spi::{EntryType, LogEntry, LogId, LogIndex, Term};

use super::entries::{Entries, Slot};
use super::error::ApplyError;
use super::snapshot::{FileReader, SnapshotReader};

pub(crate) const LOG_FILE: &str = "jraft.log";
const READ_LIMIT: ReadLimit = ReadLimit { entries: 1024, bytes: 1 << 20 };

/// The open log file of a snapshot, before its first entry.
pub(crate) struct LogFile {
    input: FileReader,
    state_index: LogIndex,
    /// The first entry of the next batch, if it has been read.
    next: Option<LogEntry>,
}

impl LogFile {
    pub(crate) fn open(snapshot: &SnapshotReader) -> io::Result<Self> {
        let mut input = snapshot.open(LOG_FILE)?;
        let state_index = read_state_index(&mut input)?;
        Ok(Self { input, state_index, next: None })
    }

    pub(crate) const fn state_index(&self) -> LogIndex {
        self.state_index
    }

    /// Returns the next entries, or none at the end. Like those that a running node applies
    /// together, they are consecutive. All are on the same side of the state index.
    pub(crate) fn read_batch(&mut self) -> io::Result<Vec<LogEntry>> {
        let mut batch = Vec::from_iter(self.next.take());
        let mut bytes = 0;
        while let Some(entry) = read_entry(&mut self.input)? {
            let is_full = batch.len() >= READ_LIMIT.entries || bytes >= READ_LIMIT.bytes;
            let ends_batch = |last: &LogEntry| {
                let index = last.id.index;
                is_full || index == self.state_index || index.next() != entry.id.index
            };
            if batch.last().is_some_and(ends_batch) {
                self.next = Some(entry);
                break;
            }
            bytes += entry.data.len();
            batch.push(entry);
        }
        Ok(batch)
    }

    /// Passes each batch to `apply`, with the index of its first entry.
    pub(crate) fn for_each_batch(
        mut self,
        mut apply: impl FnMut(LogIndex, &mut Entries<'_>) -> Result<(), ApplyError>,
    ) -> Result<(), ApplyError> {
        while let batch @ [_, ..] = &self.read_batch()?[..] {
            let first = batch[0].id.index;
            let last = batch[batch.len() - 1].id.index;
            let mut slots: Vec<_> = batch.iter().map(|_| Slot::default()).collect();
            let mut publish = |_| {};
            apply(first, &mut Entries::new(batch, &mut slots, &mut publish, &|| false)).map_err(
                |error| format!("cannot apply entries {first} to {last} of the backup: {error}"),
            )?;
        }
        Ok(())
    }
}

/// Reads the log from `first` through `last` in batches, and yields the commands of each batch.
/// The caller must stop at the first error.
pub(crate) fn read_commands(
    reader: &dyn LogReader,
    first: LogIndex,
    last: LogIndex,
) -> impl Iterator<Item = io::Result<Vec<LogEntry>>> {
    let mut next = first;
    std::iter::from_fn(move || {
        (next <= last).then(|| {
            let mut entries = Vec::new();
            reader.read(next, READ_LIMIT, &mut entries).map_err(io::Error::other)?;
            let missing = || io::Error::other(format!("the log lacks entry {next}"));
            next = entries.last().ok_or_else(missing)?.id.index.next();
            entries.retain(|entry| entry.kind == EntryType::Data && entry.id.index <= last);
            Ok(entries)
        })
    })
}

pub(crate) fn write_state_index(output: &mut impl io::Write, index: LogIndex) -> io::Result<()> {
    output.write_all(&index.0.to_be_bytes())
}

pub(crate) fn write_entry(output: &mut impl io::Write, entry: &LogEntry) -> io::Result<()> {
    output.write_all(&entry.id.index.0.to_be_bytes())?;
    output.write_all(&entry.id.term.0.to_be_bytes())?;
    output.write_all(&(entry.data.len() as u32).to_be_bytes())?;
    output.write_all(&entry.data)
}

/// Returns the size of `entry` in the file.
#[cfg(feature = "wal")]
pub(crate) fn entry_bytes(entry: &LogEntry) -> u64 {
    (2 * size_of::<u64>() + size_of::<u32>() + entry.data.len()) as u64
}

pub(crate) fn read_state_index(input: &mut impl Read) -> io::Result<LogIndex> {
    Ok(LogIndex(u64::from_be_bytes(read_array(input)?)))
}

/// Returns `None` at the end of the file.
pub(crate) fn read_entry(input: &mut impl BufRead) -> io::Result<Option<LogEntry>> {
    if input.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let index = LogIndex(u64::from_be_bytes(read_array(input)?));
    let term = Term(u64::from_be_bytes(read_array(input)?));
    let len = u32::from_be_bytes(read_array(input)?);
    let mut data = Vec::with_capacity(READ_LIMIT.bytes.min(len as usize));
    if input.take(len.into()).read_to_end(&mut data)? != len as usize {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(Some(LogEntry::data(LogId::new(index, term), data.into())))
}

fn read_array<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}
