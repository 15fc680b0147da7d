//! The file of a database, as one connection has it open.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use rusqlite::ffi;

use crate::State;
use crate::page::{self, ByteOrder};
use crate::system_file::{Result, SystemFile};
use crate::wal::mark::Mark;

/// The start of a database: <https://sqlite.org/fileformat.html#the_database_header>.
const MAGIC: &[u8] = b"SQLite format 3\0";
const RESERVED_BYTES_OFFSET: usize = 20;

/// What the database file and the write-ahead log of one connection share.
#[derive(Default)]
pub(crate) struct ConnectionState {
    is_in_checkpoint: AtomicBool,
    /// Describes the first bad page that a statement of this connection has met.
    pub(crate) bad_page: OnceLock<String>,
}

impl ConnectionState {
    pub(crate) fn is_in_checkpoint(&self) -> bool {
        self.is_in_checkpoint.load(Ordering::Relaxed)
    }

    /// Records a bad page, and returns the code with which its read fails. Unlike an I/O error,
    /// that code does not end the transaction of a reader.
    pub(crate) fn fail_read(&self, state: &State, description: String) -> i32 {
        state.bad_page.get_or_init(|| description.clone());
        self.bad_page.get_or_init(|| description);
        ffi::SQLITE_CORRUPT
    }
}

#[derive(Default)]
pub(crate) struct DatabaseFile {
    pub(crate) connection: Arc<ConnectionState>,
    pub(crate) has_write_lock: bool,
    /// Whether the running checkpoint has yet to persist its mark.
    needs_mark: bool,
    buffer: Vec<u8>,
}

impl DatabaseFile {
    /// The first connection finds out whether the file has checksums.
    pub(crate) fn open(file: &SystemFile, state: &State) -> Result<Self> {
        if state.has_checksums.get().is_none() {
            let mut header = [0; RESERVED_BYTES_OFFSET + 1];
            let has_checksums = match file.read(&mut header, 0) {
                // A corrupt header must not turn the verification off.
                Ok(()) => !header.starts_with(MAGIC) || header[RESERVED_BYTES_OFFSET] != 0,
                Err(ffi::SQLITE_IOERR_SHORT_READ | ffi::SQLITE_IOERR_CORRUPTFS) => true,
                Err(code) => return Err(code),
            };
            state.has_checksums.get_or_init(|| has_checksums);
        }
        Ok(Self::default())
    }

    pub(crate) fn set_in_checkpoint(&mut self, is_in_checkpoint: bool) {
        self.connection.is_in_checkpoint.store(is_in_checkpoint, Ordering::Relaxed);
        self.needs_mark = is_in_checkpoint;
    }

    pub(crate) fn read(
        &self,
        file: &SystemFile,
        state: &State,
        buffer: &mut [u8],
        offset: u64,
    ) -> Result<()> {
        if !state.has_checksums() || !page::is_page(buffer.len()) {
            return file.read(buffer, offset);
        }
        let number = page_number(offset, buffer.len());
        let written = state.unsynced_pages.read().get(&number).copied();
        let Some(defect) = page::read_and_verify(file, buffer, offset, number, written)? else {
            return Ok(());
        };
        if self.is_new_page(file, state, buffer, number)? {
            buffer.fill(0);
            return Ok(());
        }
        Err(self.connection.fail_read(state, format!("page {number} of {} {defect}", state.name)))
    }

    /// Returns whether the running transaction has added the page `number`, and not yet written it.
    /// SQLite reads such a page after it has moved its contents away, to make it a root.
    fn is_new_page(
        &self,
        file: &SystemFile,
        state: &State,
        page: &[u8],
        number: u32,
    ) -> Result<bool> {
        if state.is_new_file() {
            // The fsync that completes the file would report a lost write.
            return Ok(page.iter().all(|byte| *byte == 0));
        }
        if !self.has_write_lock {
            return Ok(false);
        }
        let committed_pages = match file.wal_index_headers()?.committed_pages() {
            0 => file.len()?.div_ceil(page.len() as u64),
            pages => pages.into(),
        };
        Ok(u64::from(number) > committed_pages)
    }

    pub(crate) fn write(
        &mut self,
        file: &SystemFile,
        state: &State,
        bytes: &[u8],
        offset: u64,
    ) -> Result<()> {
        if !state.has_checksums() {
            return file.write(bytes, offset);
        }
        if !page::is_page(bytes.len()) {
            return Err(ffi::SQLITE_IOERR_WRITE);
        }
        let number = page_number(offset, bytes.len());
        if self.connection.is_in_checkpoint() {
            return self.write_from_log(file, state, bytes, offset, number);
        }
        self.buffer.clear();
        self.buffer.extend_from_slice(bytes);
        page::store_checksum(&mut self.buffer, page::checksum(number, bytes), ByteOrder::Little);
        file.write(&self.buffer, offset)
    }

    /// Writes a page of a checkpoint. It keeps the checksum that it had in the log.
    fn write_from_log(
        &mut self,
        file: &SystemFile,
        state: &State,
        page: &[u8],
        offset: u64,
        number: u32,
    ) -> Result<()> {
        if self.needs_mark {
            state.persist_checkpoint_mark(Mark::from_wal_index(&file.wal_index_headers()?))?;
            self.needs_mark = false;
        }
        file.write(page, offset)?;
        state.unsynced_pages.write().insert(number, page::stored_checksum(page));
        Ok(())
    }
}

const fn page_number(offset: u64, page_bytes: usize) -> u32 {
    (offset / page_bytes as u64) as u32 + 1
}
