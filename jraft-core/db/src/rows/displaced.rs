//! Persists the changes that a bad page keeps out of the table of rows.
//!
//! A write does not read its page before it is committed, so a flush cannot refuse it. Such a
//! change is *displaced* into a table of its own, which every view reads as its oldest buffer. All
//! later changes of the same keys go there too.

use std::io;

use bytes::Bytes;
use redb::{ReadTransaction, ReadableTable, TableDefinition, WriteTransaction};

use super::bad_page::unless_corrupt;
use super::buffer::Buffer;
use super::change::Change;
use super::file::{RowFile, Slice};
use super::file_view::FileView;

/// One row, with the encoded changes of all groups. Their keys include the prefix of the group.
const DISPLACED: TableDefinition<(), Slice> = TableDefinition::new("displaced changes");
/// Beyond this size, the file is no longer written, because the changes stay in memory.
const MAX_DISPLACED_BYTES: usize = 64 << 20;

/// Like [`RowFile::write`], but succeeds although some of `changes` meet a bad page.
pub(super) fn write_around_bad_pages(file: &mut RowFile, changes: &[Buffer]) -> io::Result<()> {
    if !file.access.is_corrupt() && file.try_write(changes, /* displaced */ None)?.is_ok() {
        return Ok(());
    }
    let view = file.view()?;
    let mut displaced = view.displaced.clone();
    let stored_bytes = displaced.written_bytes;
    let divide = |changes| displace_blocked(changes, &mut displaced, &view);
    let mut remaining = changes.iter().map(divide).collect::<io::Result<Vec<_>>>()?;
    drop(view);
    while displaced.written_bytes <= MAX_DISPLACED_BYTES {
        let changed = (displaced.written_bytes > stored_bytes).then_some(&displaced);
        let Err(position) = file.try_write(&remaining, changed)? else { return Ok(()) };
        // Many deletions can merge pages that none of them needs alone.
        displaced.append(&changes[position]);
        remaining[position] = Buffer::default();
    }
    file.access.check_intact()
}

/// Adds those of `changes` to `displaced` that belong there, and returns the others.
fn displace_blocked(
    changes: &Buffer,
    displaced: &mut Buffer,
    file: &FileView,
) -> io::Result<Buffer> {
    let mut remaining = Buffer::default();
    for (start, end) in &changes.cleared {
        let range = start.clone()..end.clone();
        let is_blocked = !displaced.read_batch(&range, /* is_reverse */ false, 1).rows.is_empty()
            || unless_corrupt(file.read_for_deletion(&range))?.is_none();
        if is_blocked { &mut *displaced } else { &mut remaining }.clear(range);
    }
    for (key, value) in &changes.rows {
        let is_blocked = displaced.rows.contains_key(key)
            || displaced.cleared_around(key).is_some()
            || unless_corrupt(file.read_for_change(key, value.is_none()))?.is_none();
        if is_blocked { &mut *displaced } else { &mut remaining }.set(key.clone(), value.clone());
    }
    Ok(remaining)
}

pub(super) fn store(transaction: &WriteTransaction, displaced: &Buffer) -> Result<(), redb::Error> {
    let clears =
        displaced.cleared.iter().map(|(start, end)| Change::Clear { start, end: Some(end) });
    let rows = displaced.rows.iter().map(|(key, value)| match value {
        Some(value) => Change::Put { key, value },
        None => Change::Delete { key },
    });
    let mut bytes = Vec::new();
    for change in clears.chain(rows) {
        assert!(change.encode(&mut bytes, u32::MAX), "displaced changes have a limit");
    }
    transaction.open_table(DISPLACED)?.insert((), &bytes[..])?;
    Ok(())
}

pub(super) fn load(transaction: &ReadTransaction) -> Result<Buffer, redb::Error> {
    let table = match transaction.open_table(DISPLACED) {
        Err(redb::TableError::TableDoesNotExist(_)) => return Ok(Buffer::default()),
        table => table?,
    };
    let row = table.get(())?;
    let mut bytes = row.as_ref().map(redb::AccessGuard::value).unwrap_or_default();
    let mut displaced = Buffer::default();
    let copy = Bytes::copy_from_slice;
    while !bytes.is_empty() {
        match Change::decode(&mut bytes)? {
            Change::Put { key, value } => displaced.set(copy(key), Some(copy(value))),
            Change::Delete { key } => displaced.set(copy(key), None),
            Change::Clear { start, end } => {
                displaced.clear(copy(start)..copy(end.expect("a displaced range has an end")));
            }
        }
    }
    Ok(displaced)
}
