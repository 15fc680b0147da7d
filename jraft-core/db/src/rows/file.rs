//! The redb file: one table with the rows of all groups.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use jraft_core::internal::platform::{allocated_bytes, private_file, unallocated_bytes};
use redb::{CompactionMode, ReadableDatabase, ReadableTable, TableDefinition};

use super::backend::{Backend, FileAccess, page_position};
use super::bad_page::{self, unless_corrupt};
use super::buffer::Buffer;
use super::commit::Commit;
use super::file_view::FileView;
use super::{DATA, displaced};

pub(super) type Slice = &'static [u8];
/// The space that the rows of each group take in full pages, by the name of the group.
pub(super) type GroupSizes = BTreeMap<Vec<u8>, u64>;

pub(super) const ROWS: TableDefinition<Slice, Slice> = TableDefinition::new("rows.v1");
/// The live, peak and spare bytes. redb can count its pages only by reading them all.
const SIZES: TableDefinition<(), (u64, u64, u64)> = TableDefinition::new("sizes");
const GROUP_SIZES: TableDefinition<Slice, u64> = TableDefinition::new("group sizes");
/// The size of a page of redb, and of its header.
pub(super) const PAGE_BYTES: u64 = 4096;
const PAGE_HEADER_BYTES: u64 = 4;
/// The space that a row takes in a page besides its key and value.
const ROW_OVERHEAD_BYTES: usize = 8;

/// The most that redb rewrites in one commit while it packs pages.
const MAX_PACKED_BYTES: u64 = 1_000_000 * PAGE_BYTES;
/// A compaction that would release less than this is not worth its pause.
const MIN_RELEASED_BYTES: u64 = 1 << 20;

/// A compaction in place for which the disk has enough space.
#[derive(Clone, Copy, Debug)]
pub(super) struct Compaction {
    pub(super) mode: CompactionMode,
    /// The size of the pages that are in use.
    used_bytes: u64,
}

/// Returns the keys of all groups, which start with an ASCII character.
pub(super) const fn all_keys() -> Range<Bytes> {
    Bytes::new()..Bytes::from_static(&[u8::MAX])
}

pub(super) fn open_or_create(path: &Path) -> io::Result<Arc<File>> {
    private_file().create(true).truncate(false).open(path).map(Arc::new)
}

pub(super) struct RowFile {
    redb: Arc<redb::Database>,
    file: Arc<File>,
    pub(super) access: Arc<FileAccess>,
    /// The size of all rows.
    pub(super) live_bytes: u64,
    /// The maximum of `live_bytes` since the file was created or compacted.
    pub(super) peak_bytes: u64,
    /// A low estimate of the growth of the file that its rows do not explain. A write replaces
    /// pages, and can reuse the old ones only later, once no view needs them.
    pub(super) spare_bytes: u64,
    pub(super) group_sizes: GroupSizes,
}

impl RowFile {
    pub(super) fn open(
        file: Arc<File>,
        cache_bytes: u64,
        access: Arc<FileAccess>,
    ) -> io::Result<Self> {
        let backend = Backend::new(Arc::clone(&file), Arc::clone(&access))?;
        let mut builder = redb::Builder::new();
        builder.set_cache_size(usize::try_from(cache_bytes).unwrap_or(usize::MAX));
        // No checksum covers the length of the file. redb rejects a wrong one, or panics.
        let redb = match catch_unwind(AssertUnwindSafe(|| builder.create_with_backend(backend))) {
            Err(_) => Err(access.report_corruption("redb has panicked while it opened it")),
            Ok(Err(redb::DatabaseError::Storage(redb::StorageError::Corrupted(finding)))) => {
                Err(access.report_corruption(finding.to_lowercase()))
            }
            Ok(result) => result.map(Arc::new).map_err(|error| io_error(&access, error.into())),
        }?;
        let (live_bytes, peak_bytes, spare_bytes) = with_redb(&access, || read_sizes(&*redb))?;
        let group_sizes = with_redb(&access, || read_group_sizes(&*redb))?;
        Ok(Self { redb, file, access, live_bytes, peak_bytes, spare_bytes, group_sizes })
    }

    pub(super) fn view(&self) -> io::Result<Arc<FileView>> {
        FileView::new(Arc::clone(&self.redb), self.last_commit()?)
    }

    pub(super) fn last_commit(&self) -> io::Result<Commit> {
        Commit::last(&self.file, &self.access)
    }

    /// Writes `changes` atomically and durably. After an error, the file cannot be written again.
    pub(super) fn write(&mut self, changes: &[Buffer]) -> io::Result<()> {
        self.try_write(changes, /* displaced */ None)?.or_else(|_| self.access.check_intact())
    }

    /// Like [`Self::write`], but if one of `changes` meets a bad page, writes nothing and returns
    /// its position. The file can then still be written. Also replaces the [`displaced`] changes.
    pub(super) fn try_write(
        &mut self,
        changes: &[Buffer],
        displaced: Option<&Buffer>,
    ) -> io::Result<Result<(), usize>> {
        let access = Arc::clone(&self.access);
        with_redb(&access, || {
            let mut transaction = self.redb.begin_write()?;
            // Opening after a crash then need not read the whole file.
            transaction.set_quick_repair(true);
            let mut table = transaction.open_table(ROWS)?;
            let mut change = SizeChange::default();
            for (position, buffer) in changes.iter().enumerate() {
                let apply = || Ok(apply(&mut table, buffer, &mut change, &access.flushed_rows)?);
                if unless_corrupt(with_redb(&access, apply))?.is_none() {
                    drop(table);
                    transaction.abort()?;
                    return Ok(Err(position));
                }
            }
            drop(table);
            if let Some(changes) = displaced {
                displaced::store(&transaction, changes)?;
            }
            self.write_sizes(&transaction, change)?;
            Ok(Ok(transaction.commit()?))
        })
    }

    fn write_sizes(
        &mut self,
        transaction: &redb::WriteTransaction,
        change: SizeChange,
    ) -> Result<(), redb::Error> {
        let mut table = transaction.open_table(GROUP_SIZES)?;
        for (group, difference) in change.by_group {
            let old = self.group_sizes.remove(&group).unwrap_or_default();
            let new = old.saturating_add_signed(difference);
            if new == 0 {
                table.remove(&group[..])?;
            } else {
                table.insert(&group[..], new)?;
                self.group_sizes.insert(group, new);
            }
        }
        // Its destructor would panic if a bad page poisoned the transaction while it is open.
        drop(table);
        self.live_bytes = self.live_bytes.saturating_add_signed(change.live_bytes);
        self.peak_bytes = self.peak_bytes.max(self.live_bytes);
        let sizes = (self.live_bytes, self.peak_bytes, self.spare_bytes);
        transaction.open_table(SIZES)?.insert((), sizes)?;
        Ok(())
    }

    /// Returns the most thorough compaction that needs at most `free_bytes`. Reads the whole file.
    ///
    /// A compaction cannot be interrupted, and blocks the reads, so it must never run out of space.
    /// It writes pages before it frees the old ones, always to the lowest free position. It thus
    /// fills the start of the file, including its holes: up to the size of the pages in use if it
    /// only moves them, and further by the size of the rows if it also packs them.
    pub(super) fn plan_compaction(&mut self, free_bytes: u64) -> io::Result<Option<Compaction>> {
        // A bad page that redb met below would end all writes, whereas a read has no such effect.
        if unless_corrupt(self.view()?.verify(&all_keys()))?.is_none() {
            return Ok(None);
        }
        // This frees the pages that the last write has replaced.
        self.write(&[])?;
        let used_bytes = with_redb(&self.access, || {
            let transaction = self.redb.begin_write()?;
            let pages = transaction.stats()?.allocated_pages();
            transaction.abort()?;
            Ok(pages * PAGE_BYTES)
        })?;
        let fits = |end: u64| {
            // The margin is for the branch pages, which are rewritten too.
            let len = page_position(end + end / 64);
            io::Result::Ok(unallocated_bytes(&self.file, len)? <= free_bytes)
        };

        let packed_bytes = self.group_sizes.values().sum::<u64>().min(MAX_PACKED_BYTES);
        let has_free_pages = allocated_bytes(&self.file.metadata()?)
            >= page_position(used_bytes) + MIN_RELEASED_BYTES;
        let mode = if fits(used_bytes + packed_bytes)? {
            CompactionMode::Maximum
        } else if has_free_pages && fits(used_bytes)? {
            CompactionMode::Balanced
        } else {
            return Ok(None);
        };
        Ok(Some(Compaction { mode, used_bytes }))
    }

    /// Shrinks the file in place. Returns `false` if a view of it exists.
    pub(super) fn try_compact(&mut self, compaction: Compaction) -> io::Result<bool> {
        let Some(redb) = Arc::get_mut(&mut self.redb) else { return Ok(false) };
        let is_compacted = with_redb(&self.access, || match redb.compact(compaction.mode) {
            Err(redb::CompactionError::TransactionInProgress) => Ok(false),
            result => Ok(result.map(|_| true)?),
        })?;
        if !is_compacted {
            return Ok(false);
        }
        self.peak_bytes = match compaction.mode {
            CompactionMode::Maximum => self.live_bytes,
            // The space of deleted rows remains in the pages that have others.
            _ => self.peak_bytes.min(compaction.used_bytes).max(self.live_bytes),
        };
        self.spare_bytes = 0;
        self.write(&[])?;
        Ok(true)
    }
}

/// Returns the live, peak and spare bytes.
pub(super) fn read_sizes(redb: &impl ReadableDatabase) -> Result<(u64, u64, u64), redb::Error> {
    let sizes = match redb.begin_read()?.open_table(SIZES) {
        Err(redb::TableError::TableDoesNotExist(_)) => None,
        table => table?.get(())?.map(|sizes| sizes.value()),
    };
    Ok(sizes.unwrap_or_default())
}

pub(super) fn read_group_sizes(redb: &impl ReadableDatabase) -> Result<GroupSizes, redb::Error> {
    let table = match redb.begin_read()?.open_table(GROUP_SIZES) {
        Err(redb::TableError::TableDoesNotExist(_)) => return Ok(GroupSizes::new()),
        table => table?,
    };
    let mut sizes = GroupSizes::new();
    for row in table.iter()? {
        let (group, bytes) = row?;
        sizes.insert(group.value().to_vec(), bytes.value());
    }
    Ok(sizes)
}

/// By how many bytes a write changes the size of all rows, and the [`GroupSizes`].
#[derive(Default)]
struct SizeChange {
    live_bytes: i64,
    by_group: BTreeMap<Vec<u8>, i64>,
}

impl SizeChange {
    /// Records that the row `key` is replaced. A value is `None` if the row does not exist.
    fn record(&mut self, key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) {
        let size = |value: &[u8]| (ROW_OVERHEAD_BYTES + key.len() + value.len()) as u64;
        let old = old.map(size);
        let new = new.map(size);
        if old == new {
            return;
        }
        self.live_bytes += new.unwrap_or(0).cast_signed() - old.unwrap_or(0).cast_signed();

        let in_pages = |size: Option<u64>| size.map_or(0, share_of_pages).cast_signed();
        let difference = in_pages(new) - in_pages(old);
        let group = key.split(|byte| *byte <= DATA).next().unwrap_or_default();
        match self.by_group.get_mut(group) {
            Some(sum) => *sum += difference,
            None => drop(self.by_group.insert(group.to_vec(), difference)),
        }
    }
}

/// Returns the space that a row takes among others of its size, in pages that are as full as an
/// import leaves them. A larger row gets a page of its own, whose size is a power of two.
const fn share_of_pages(row_bytes: u64) -> u64 {
    match (PAGE_BYTES - PAGE_HEADER_BYTES) / row_bytes {
        0 => (PAGE_HEADER_BYTES + row_bytes).next_power_of_two(),
        rows_per_page => PAGE_BYTES.div_ceil(rows_per_page),
    }
}

fn apply(
    table: &mut redb::Table<'_, Slice, Slice>,
    changes: &Buffer,
    size_change: &mut SizeChange,
    flushed_rows: &AtomicU64,
) -> redb::Result<()> {
    for (start, end) in &changes.cleared {
        table.retain_in(&start[..]..&end[..], |key, value| {
            size_change.record(key, Some(value), /* new */ None);
            false
        })?;
    }
    for (key, value) in &changes.rows {
        let old = match value {
            Some(value) => table.insert(&key[..], &value[..])?,
            None => table.remove(&key[..])?,
        };
        size_change.record(key, old.as_ref().map(|old| old.value()), value.as_deref());
        flushed_rows.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

pub(super) fn with_redb<T>(
    access: &FileAccess,
    call: impl FnOnce() -> Result<T, redb::Error>,
) -> io::Result<T> {
    bad_page::catch(|| call().map_err(|error| io_error(access, error)))
}

/// Keeps only the kind that means corruption. redb has failed permanently, so no error may look
/// like a full disk, or like one that is transient.
#[cold]
fn io_error(access: &FileAccess, error: redb::Error) -> io::Error {
    match (error, access.check_intact()) {
        (redb::Error::Io(error), _) if bad_page::is_corruption(&error) => error,
        // The cause may also be a failed write, which the writer reports itself.
        (redb::Error::PreviousIo, Err(corruption)) => corruption,
        (error, _) => io::Error::other(error),
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use jraft_core::storage::DiskFile;

    use super::*;

    const MIB: u64 = 1 << 20;
    const FREE_BYTES: [u64; 4] = [MIB / 4, MIB, 2 * MIB, 4 * MIB];

    /// Returns a file with 3 MiB of rows in pages that are half full, and 2 MiB of free pages.
    fn file_with_unused_space() -> RowFile {
        let file = Arc::new(tempfile::tempfile().unwrap());
        let mut file = RowFile::open(file, /* cache_bytes */ 64 * MIB, Arc::default()).unwrap();
        let key = |number: u32| Bytes::from(format!("g\0{number:05}"));
        let mut changes = [(); 3].map(|()| Buffer::default());
        let [inserts, scattered_deletions, range_deletion] = &mut changes;
        (0..8192).for_each(|number| inserts.set(key(number), Some(vec![1; 1000].into())));
        (0..8192).step_by(2).for_each(|number| scattered_deletions.set(key(number), None));
        range_deletion.clear(key(0)..key(2048));

        file.write(&changes[..2]).unwrap();
        let compaction = Compaction { mode: CompactionMode::Balanced, used_bytes: 0 };
        assert!(file.try_compact(compaction).unwrap());
        file.write(&changes[2..]).unwrap();
        file
    }

    #[test]
    fn compaction_takes_at_most_the_free_space() {
        let mut modes = Vec::new();
        for free_bytes in FREE_BYTES {
            let mut file = file_with_unused_space();
            let Some(compaction) = file.plan_compaction(free_bytes).unwrap() else { continue };
            modes.push(compaction.mode);

            let handle = Arc::clone(&file.file);
            let file_bytes = || allocated_bytes(&handle.metadata().unwrap());
            let old_bytes = file_bytes();
            let mut max_bytes = old_bytes;
            thread::scope(|scope| {
                let compacting = scope.spawn(|| assert!(file.try_compact(compaction).unwrap()));
                while !compacting.is_finished() {
                    max_bytes = max_bytes.max(file_bytes());
                }
            });
            assert!(max_bytes <= old_bytes + free_bytes, "{old_bytes} grew to {max_bytes}");
            assert!(file_bytes() < old_bytes, "{compaction:?}");
        }
        assert_eq!(modes.last(), Some(&CompactionMode::Maximum));
    }

    #[test]
    fn corrupt_file_is_not_compacted_and_stays_writable() {
        let mut file = file_with_unused_space();
        let mut page = [0; PAGE_BYTES as usize];
        for position in (0..file.file.metadata().unwrap().len()).step_by(page.len()) {
            file.file.read_exact_at(position, &mut page).unwrap();
            if page.windows(7).any(|key| key == b"g\x0005001") {
                file.file.write_at(position, b"damage").unwrap();
            }
        }
        assert!(file.plan_compaction(u64::MAX).unwrap().is_none());
        assert!(file.access.is_corrupt());
        file.write(&[]).unwrap();
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs the sparse files of Linux")]
    fn compaction_only_moves_pages_if_packing_them_does_not_fit() {
        let mut file = file_with_unused_space();
        let plans = FREE_BYTES.map(|free_bytes| file.plan_compaction(free_bytes).unwrap());
        let only_moves = |plan: &Compaction| plan.mode == CompactionMode::Balanced;
        assert!(plans.iter().flatten().any(only_moves), "{plans:?}");
    }
}
