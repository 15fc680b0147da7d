//! A store of ordered rows, in pure Rust, with one database for all groups of a data directory.
//!
//! ```
//! use jraft_core::{ApplyContext, ApplyError, StoredApp};
//! use jraft_db::rows::{Rows, Transaction};
//!
//! struct Names;
//!
//! impl StoredApp for Names {
//!     type Store = Rows;
//!     type Command = (String, String);
//!     type Reply = bool;
//!
//!     fn apply(
//!         &self,
//!         db: &Transaction,
//!         _: &ApplyContext,
//!         (name, owner): Self::Command,
//!     ) -> Result<bool, ApplyError> {
//!         let is_free = db.get(&name)?.is_none();
//!         if is_free {
//!             db.put(name, owner);
//!         }
//!         Ok(is_free)
//!     }
//! }
//! ```
//!
//! # How it works
//!
//! A commit only adds its changes to a *buffer* in memory, which takes at most about 64 MiB. A
//! background thread writes the buffer to a B-tree in a [redb](https://www.redb.org) file, after
//! 16 MiB or five seconds. If the disk falls behind, each commit is delayed a little, so that
//! writes slow down to its speed instead of pausing. Commits stop only if the buffer fills
//! nevertheless, as on a stalled disk.
//!
//! An LSM tree would write less, but its deletions need space and slow down scans until a
//! compaction.
//!
//! Each page has a checksum, which is verified whenever the page is read from the disk. Corruption
//! therefore causes an error, never a wrong or missing row. Like any failed read or write, it stops
//! all groups of the database. A lack of file descriptors or of kernel memory causes a retry.
//!
//! # Disk space
//!
//! New rows reuse the space of deleted ones. Once an eighth of the data and at least 16 MiB has
//! been deleted, the thread copies the rest to a new file, while commands and reads continue. If
//! the disk has no room for that copy, the file keeps its size, and the deleted rows count as free
//! space. Only if commands are still rejected, as when another program has filled the disk, is the
//! file compacted in place. That reads all of it, and commands and reads wait meanwhile. It starts
//! only if it cannot run out of space. With little space, it therefore releases only whole pages,
//! and does not merge those that are partly empty.
//!
//! No space is reused or released while an older [`View`] exists, in any group. A read is therefore
//! interrupted about a second after the pages that were written since its start exceed the size of
//! all rows, or 32 MiB if that is more. Near a full disk, the limit is the space that commands can
//! still use. The store never interrupts an export. The space that one has held counts as free
//! afterwards, and so do the pages that overwrites have replaced.

mod backend;
mod buffer;
mod change;
mod database;
mod file;
mod fsync;
mod interrupt;
mod pacing;
#[cfg(test)]
mod tests;
mod transaction;
mod view;
mod writer;

use std::io::{self, BufRead, Write};
use std::path::PathBuf;
use std::sync::Arc;

pub use bytes::Bytes;
use jraft_core::internal::Format;
use jraft_core::store::{Call, Interrupt, Location, Recording, Store};
use jraft_core::{ApplyError, GroupId};
use parking_lot::Mutex;

use self::buffer::Buffer;
use self::database::Database;
pub use self::transaction::Transaction;
pub use self::view::{Scan, View};
pub(crate) use self::writer::FILE;
use self::writer::WriterThread;
use crate::files::{ExportHeader, IMPORT_BATCH_BYTES, read_field, write_field};

/// The first line of an export. The key and the value of each row follow, as fields.
const EXPORT_HEADER: ExportHeader =
    ExportHeader { store: "rows", format: Format::new("export of rows", 1..=1) };

// A key in the file is the name of the group, one of these bytes, and for data the application's
// key. No name contains these bytes.
const HEADER: u8 = 0;
const DATA: u8 = 1;

/// The [`Store`] of ordered rows.
#[derive(Debug)]
pub struct Rows {
    shared: Arc<Shared>,
    location: Location,
    data_prefix: Bytes,
    header_key: Bytes,
}

/// The database, which is closed when the last group drops this.
#[derive(Debug)]
struct Shared {
    writer: WriterThread,
    /// Held while the rows of destroyed groups are deleted.
    collecting: Mutex<()>,
}

impl Shared {
    fn open(dir: PathBuf, location: &Location, cache_bytes: u64) -> io::Result<Self> {
        let writer = WriterThread::start(dir, location, cache_bytes)?;
        Ok(Self { writer, collecting: Mutex::new(()) })
    }
}

impl Rows {
    fn database(&self) -> &Arc<Database> {
        &self.shared.writer.database
    }

    fn delete_group(&self, group: &GroupId) -> io::Result<()> {
        let mut changes = Buffer::default();
        changes.clear(prefix(group, HEADER)..prefix(group, DATA + 1));
        self.database().commit(group, &changes)
    }

    fn delete_destroyed_groups(&self) -> io::Result<()> {
        self.location.collect_destroyed(|group| {
            self.delete_group(group)?;
            self.database().sync(group)
        })
    }
}

fn prefix(group: &GroupId, part: u8) -> Bytes {
    [group.as_str().as_bytes(), &[part]].concat().into()
}

impl Store for Rows {
    type Transaction = Transaction;
    type View = View;

    fn open(location: &Location) -> io::Result<Self> {
        // Only a group with a directory is marked when it is destroyed.
        location.dir()?;
        open_shared(location)
    }

    fn begin(&self) -> io::Result<Transaction> {
        self.view().map(Transaction::new)
    }

    fn record(
        &self,
        transaction: &Transaction,
        call: &Call,
        run: &mut dyn FnMut() -> Result<(), ApplyError>,
    ) -> io::Result<Recording> {
        transaction.record(call, run)
    }

    fn replay(&self, transaction: &Transaction, writes: &[u8]) -> io::Result<()> {
        transaction.replay(writes)
    }

    fn commit(&self, transaction: Transaction, header: &[u8]) -> io::Result<()> {
        let mut changes = transaction.into_changes();
        changes.set(self.header_key.clone(), Some(Bytes::copy_from_slice(header)));
        self.database().commit(self.location.group(), &changes)
    }

    fn header(&self) -> io::Result<Option<Vec<u8>>> {
        let view = View::new(self.database(), self.location.group(), self.header_key.clone())?;
        Ok(view.get(b"")?.map(Vec::from))
    }

    fn view(&self) -> io::Result<View> {
        View::new(self.database(), self.location.group(), self.data_prefix.clone())
    }

    fn sync(&self) -> io::Result<()> {
        self.database().sync(self.location.group())
    }

    fn export(view: &View, output: &mut dyn Write) -> io::Result<()> {
        EXPORT_HEADER.write(output)?;
        for row in view.prefix([]) {
            let (key, value) = row?;
            write_field(output, &key)?;
            write_field(output, &value)?;
        }
        Ok(())
    }

    fn import(&self, input: &mut dyn BufRead) -> io::Result<()> {
        EXPORT_HEADER.check(input)?;
        let mut changes = Buffer::default();
        while !input.fill_buf()?.is_empty() {
            let key = [&self.data_prefix[..], &read_field(input)?].concat();
            changes.set(key.into(), Some(read_field(input)?.into()));
            if changes.written_bytes >= IMPORT_BATCH_BYTES {
                self.database().commit(self.location.group(), &std::mem::take(&mut changes))?;
            }
        }
        self.database().commit(self.location.group(), &changes)
    }

    fn clear(&self) -> io::Result<()> {
        self.delete_group(self.location.group())
    }

    fn maintain(&self) -> io::Result<()> {
        self.database().check()?;
        let Some(_guard) = self.shared.collecting.try_lock() else { return Ok(()) };
        self.delete_destroyed_groups()
    }

    fn size(&self) -> Option<u64> {
        let sizes = self.database().group_sizes.lock();
        Some(sizes.get(self.location.group().as_str().as_bytes()).copied().unwrap_or_default())
    }

    fn start_read(view: &View) -> Interrupt {
        view.start_read()
    }

    fn on_destroyed(location: &Location) -> io::Result<()> {
        open_shared(location).map(drop)
    }
}

fn open_shared(location: &Location) -> io::Result<Rows> {
    let shared = location.shared(|dir| Shared::open(dir, location, location.cache_bytes()))?;
    let rows = Rows {
        shared: Arc::clone(&shared),
        location: location.clone(),
        data_prefix: prefix(location.group(), DATA),
        header_key: prefix(location.group(), HEADER),
    };
    // This group may itself have been destroyed.
    let _guard = shared.collecting.lock();
    rows.delete_destroyed_groups()?;
    Ok(rows)
}
