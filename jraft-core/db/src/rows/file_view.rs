//! Reads the rows of the file.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use redb::{ReadableDatabase, ReadableTable};

use super::bad_page::{is_corruption, unless_corrupt};
use super::buffer::Buffer;
use super::commit::Commit;
use super::displaced;
use super::file::{GroupSizes, PAGE_BYTES, ROWS, Slice, read_group_sizes, read_sizes, with_redb};
use super::view::successor;

/// A key and its value.
pub(super) type Row = (Bytes, Bytes);

/// The limits of a [`Batch`]. Its last row may exceed the size.
pub(super) const MAX_BATCH_ROWS: usize = 256;
const MAX_BATCH_BYTES: usize = 64 << 10;

/// The contents of the file after one write.
pub(super) struct FileView {
    table: redb::ReadOnlyTable<Slice, Slice>,
    /// Takes precedence over `table`, which the methods of this type read.
    pub(super) displaced: Buffer,
    commit: Commit,
    /// Keeps the file open after a copy has replaced it.
    _redb: Arc<dyn Send + Sync>,
}

/// Consecutive rows of the file or of a buffer. Unlike a cursor of redb, they keep no page from
/// being reused.
#[derive(Default)]
pub(super) struct Batch<V = Bytes> {
    pub(super) rows: VecDeque<(Bytes, V)>,
    /// Whether the range is known to have no further rows.
    pub(super) is_last: bool,
}

impl FileView {
    /// Returns a view of the current rows of `redb`, which must be those of `commit`.
    pub(super) fn new(
        redb: Arc<impl ReadableDatabase + Send + Sync + 'static>,
        commit: Commit,
    ) -> io::Result<Arc<Self>> {
        let (table, displaced) = with_redb(&commit.access, || {
            let transaction = redb.begin_read()?;
            Ok((transaction.open_table(ROWS)?, displaced::load(&transaction)?))
        })?;
        if displaced.written_bytes > 0 {
            commit.access.report_corruption("a write has met a bad page");
        }
        Ok(Arc::new(Self { table, displaced, commit, _redb: redb }))
    }

    /// Opens a file that is no longer written. The sizes are empty if they are corrupt.
    pub(super) fn open(commit: Commit, cache_bytes: u64) -> io::Result<(Arc<Self>, GroupSizes)> {
        let cache_bytes = usize::try_from(cache_bytes).unwrap_or(usize::MAX);
        let redb = with_redb(&commit.access, || Ok(commit.open(cache_bytes)?))?;
        let sizes = unless_corrupt(with_redb(&commit.access, || read_group_sizes(&redb)))?;
        Ok((Self::new(Arc::new(redb), commit)?, sizes.unwrap_or_default()))
    }

    pub(super) fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        with_redb(&self.commit.access, || {
            Ok(self.table.get(key)?.map(|value| Bytes::copy_from_slice(value.value())))
        })
    }

    /// Reads up to `max_rows` rows from the start of `range`, or from its end.
    pub(super) fn read_batch(
        &self,
        range: &Range<Bytes>,
        is_reverse: bool,
        max_rows: usize,
    ) -> io::Result<Batch> {
        let mut rows = VecDeque::new();
        let is_last = with_redb(&self.commit.access, || {
            let mut cursor = self.table.range(&range.start[..]..&range.end[..])?;
            let mut bytes = 0;
            while rows.len() < max_rows && bytes < MAX_BATCH_BYTES {
                let next = if is_reverse { cursor.next_back() } else { cursor.next() };
                let Some((key, value)) = next.transpose()? else { return Ok(true) };
                let key = Bytes::copy_from_slice(key.value());
                let value = Bytes::copy_from_slice(value.value());
                bytes += key.len() + value.len();
                rows.push_back((key, value));
            }
            Ok(false)
        });
        match is_last {
            // The scan may end before the bad page. Otherwise its next batch fails.
            Err(error) if is_corruption(&error) && !rows.is_empty() => {
                Ok(Batch { rows, is_last: false })
            }
            is_last => Ok(Batch { is_last: is_last?, rows }),
        }
    }

    /// Reads the pages of `range`, and those of the sizes, from the file instead of the cache.
    pub(super) fn verify(&self, range: &Range<Bytes>) -> io::Result<()> {
        with_redb(&self.commit.access, || {
            let redb = self.commit.open(/* cache_bytes */ 0)?;
            read_sizes(&redb)?;
            read_group_sizes(&redb)?;
            let table = redb.begin_read()?.open_table(ROWS)?;
            read_past(table.range(&range.start[..]..&range.end[..])?, u64::MAX)
        })
    }

    /// Reads the pages that are needed to write the row `key`, or to delete it.
    pub(super) fn read_for_change(&self, key: &Bytes, is_deletion: bool) -> io::Result<()> {
        match is_deletion {
            true => self.read_for_deletion(&(key.clone()..successor(key))),
            false => self.get(key).map(drop),
        }
    }

    /// Reads the pages that a deletion of `range` needs. That includes one on each side, because
    /// redb merges a page that has become too empty with the next.
    pub(super) fn read_for_deletion(&self, range: &Range<Bytes>) -> io::Result<()> {
        with_redb(&self.commit.access, || {
            read_past(self.table.range(&range.start[..]..&range.end[..])?, u64::MAX)?;
            read_past(self.table.range(..&range.start[..])?.rev(), PAGE_BYTES)?;
            read_past(self.table.range(&range.end[..]..)?, PAGE_BYTES)
        })
    }
}

type Field<'a> = redb::AccessGuard<'a, Slice>;

/// Reads rows until their size exceeds `max_bytes`.
fn read_past<'a>(
    rows: impl Iterator<Item = redb::Result<(Field<'a>, Field<'a>)>>,
    max_bytes: u64,
) -> Result<(), redb::Error> {
    let mut bytes = 0;
    for row in rows {
        let (key, value) = row?;
        bytes += (key.value().len() + value.value().len()) as u64;
        if bytes > max_bytes {
            break;
        }
    }
    Ok(())
}
