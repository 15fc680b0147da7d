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
//! A failed write or fsync stops all groups of the database. A lack of file descriptors or of
//! kernel memory causes a retry.
//!
//! # Corruption
//!
//! Each page has a checksum, which is verified whenever the page is read from the disk. A page that
//! is corrupt, missing or unreadable therefore never gives a wrong or missing row. It fails the
//! read, command or export that needs it, and the other rows stay available. Each hash check reads
//! all pages of its group, bypassing the cache.
//!
//! A write does not read its page until the buffer is flushed. If that page is bad, the change is
//! persisted elsewhere in the file, and also stays in memory. Beyond 64 MiB of such changes, the
//! commits of all groups fail. Once the file is known to be corrupt, a command that writes to a bad
//! page fails instead, and so does one that deletes a row within a page of it.
//!
//! If redb's own tables are corrupt, or the file is truncated, the commits of all groups may fail.
//! Without the header or the root of the B-tree, their reads fail too. With debug assertions, redb
//! reads all pages at the start, so any page that is bad by then fails all commits.
//!
//! All groups of a corrupt file are repaired, because it cannot be shrunk or trusted again. Each
//! moves to a new file when its repair starts. The corrupt file is deleted when the last group has
//! moved or was destroyed, so the disk needs room for both, unless there is only one group.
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
mod bad_page;
mod buffer;
mod cache_size;
mod change;
mod commit;
mod database;
mod displaced;
mod file;
mod file_view;
mod fsync;
mod interrupt;
mod layout;
mod pacing;
mod placement;
mod scan;
#[cfg(test)]
mod tests;
mod transaction;
mod view;
mod writer;

use std::io::{self, BufRead, Write};
use std::ops::Range;
use std::sync::Arc;

pub use bytes::Bytes;
use jraft_core::internal::{Format, is_disk_full};
use jraft_core::store::{Call, Interrupt, Location, Recording, Store, is_transient_error};
use jraft_core::{ApplyError, GroupId};
use parking_lot::Mutex;

use self::bad_page::unless_corrupt;
use self::buffer::Buffer;
pub(crate) use self::change::describe;
use self::database::Database;
pub(crate) use self::layout::has_files;
use self::placement::{Placement, delete_rows};
pub use self::scan::Scan;
pub use self::transaction::Transaction;
pub use self::view::View;
use crate::files::{ExportHeader, IMPORT_BATCH_BYTES, not_diverged, read_field, write_field};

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
    /// Changes when the group leaves a corrupt file. Never held during I/O.
    database: Mutex<Arc<Database>>,
    shared: Arc<Shared>,
    location: Location,
    data_prefix: Bytes,
    header_key: Bytes,
}

/// The files, which are closed when the last group drops this. Only a start, a repair and the
/// maintenance need its lock.
type Shared = Mutex<Placement>;

impl Rows {
    fn database(&self) -> Arc<Database> {
        Arc::clone(&self.database.lock())
    }

    fn leave_corrupt_file(&self) -> io::Result<()> {
        let mut placement = self.shared.lock();
        let database = placement.move_group(self.location.group())?;
        let old_database = std::mem::replace(&mut *self.database.lock(), database);
        // On Windows, this reference has kept the old file from being deleted.
        drop(old_database);
        placement.delete_unused_files()
    }
}

/// Returns the keys of the header and the data of `group`.
fn group_range(group: &GroupId) -> Range<Bytes> {
    prefix(group, HEADER)..prefix(group, DATA + 1)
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
        let shared = open_shared(location)?;
        let database = shared.lock().add_group(location.group())?;
        Ok(Self {
            database: Mutex::new(database),
            shared,
            location: location.clone(),
            data_prefix: prefix(location.group(), DATA),
            header_key: prefix(location.group(), HEADER),
        })
    }

    fn begin(&self) -> io::Result<Transaction> {
        self.view().map(Transaction::new).map_err(not_diverged)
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
        // The writes are keys and values, so their effect cannot differ from the leader's.
        transaction.replay(writes).map_err(not_diverged)
    }

    fn commit(&self, transaction: Transaction, header: &[u8]) -> io::Result<()> {
        let mut changes = transaction.into_changes();
        changes.set(self.header_key.clone(), Some(Bytes::copy_from_slice(header)));
        self.database().commit(self.location.group(), &changes).map_err(not_diverged)
    }

    fn header(&self) -> io::Result<Option<Vec<u8>>> {
        let view = View::new(self.database(), self.location.group(), self.header_key.clone())?;
        Ok(view.get(b"")?.map(Vec::from))
    }

    fn view(&self) -> io::Result<View> {
        View::new(self.database(), self.location.group(), self.data_prefix.clone())
    }

    fn sync(&self) -> io::Result<()> {
        let database = self.database();
        match database.sync(self.location.group()) {
            // A concurrent `clear` has durably replaced all that this was to persist.
            Err(_) if !Arc::ptr_eq(&database, &self.database()) => self.sync(),
            result => result,
        }
    }

    fn export(view: &View, output: &mut dyn Write) -> io::Result<()> {
        EXPORT_HEADER.write(output)?;
        for row in view.prefix([]) {
            let (key, value) = row.map_err(|error| view.hide_repaired(error))?;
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
        if unless_corrupt(delete_rows(&self.database(), self.location.group()))?.is_some() {
            return Ok(());
        }
        self.database().check()?;
        match self.leave_corrupt_file() {
            Err(error) if is_transient_error(&error) => {
                Err(io::Error::new(io::ErrorKind::ResourceBusy, error))
            }
            Err(error) if is_disk_full(&error) => Err(error),
            // This may be a failed fsync, which no retry may hide.
            result => self.database().fail_on_error(|| result),
        }
    }

    fn maintain(&self) -> io::Result<()> {
        let database = self.database();
        database.check()?;
        if let Some(mut placement) = self.shared.try_lock() {
            placement.collect_garbage()?;
        }
        database.access.check_intact()
    }

    fn size(&self) -> Option<u64> {
        let database = self.database();
        let sizes = database.group_sizes.lock();
        Some(sizes.get(self.location.group().as_str().as_bytes()).copied().unwrap_or_default())
    }

    fn start_read(view: &View) -> Interrupt {
        view.start_read()
    }

    fn end_read(view: &View) -> io::Result<()> {
        view.control.check_fault().map_err(|error| view.hide_repaired(error))
    }

    fn is_reusable(view: &View) -> bool {
        // A clone or a scan that the read has kept would share the interrupt of the next one.
        Arc::strong_count(&view.control) == 1 && view.control.check().is_ok()
    }

    fn verify(view: &View) -> io::Result<()> {
        view.verify().map_err(|error| view.hide_repaired(error))
    }

    fn on_destroyed(location: &Location) -> io::Result<()> {
        open_shared(location).map(drop)
    }
}

fn open_shared(location: &Location) -> io::Result<Arc<Shared>> {
    let open = |dir| {
        let cache_bytes = cache_size::within_memory_limit(location.cache_bytes());
        Placement::open(dir, location, cache_bytes).map(Shared::new)
    };
    let shared = location.shared(open)?;
    // This group may itself have been destroyed.
    shared.lock().collect_garbage()?;
    Ok(shared)
}
