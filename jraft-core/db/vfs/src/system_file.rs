//! A safe interface to a file that the system's VFS has opened.

use std::ffi::{c_int, c_void};
use std::{io, ptr};

use jraft_spi::storage::is_disk_full;
use rusqlite::ffi::{self, SQLITE_OK, sqlite3_file, sqlite3_io_methods};

pub(crate) const HAS_METHOD: &str = "the system's VFS must have this method";
const WAL_INDEX_REGION_BYTES: c_int = 32 << 10;

/// The start of the wal-index: <https://sqlite.org/walformat.html#the_wal_index_header>.
#[repr(transparent)]
pub(crate) struct WalIndexHeaders([u8; 136]);

impl WalIndexHeaders {
    /// Returns `nPage`, which is 0 while the log has had no commit.
    pub(crate) fn committed_pages(&self) -> u32 {
        u32::from_ne_bytes(self.field(20))
    }

    pub(crate) fn salt(&self) -> [u8; 8] {
        self.field(32)
    }

    /// Returns `nBackfillAttempted`.
    pub(crate) fn frames_in_checkpoint(&self) -> u32 {
        u32::from_ne_bytes(self.field(128))
    }

    fn field<const N: usize>(&self, offset: usize) -> [u8; N] {
        *self.0[offset..].first_chunk().expect("the headers must have this field")
    }
}

/// The error is a result code of SQLite.
pub(crate) type Result<T> = std::result::Result<T, c_int>;

pub(crate) struct SystemFile {
    file: *mut sqlite3_file,
    pub(crate) methods: &'static sqlite3_io_methods,
}

impl SystemFile {
    /// # Safety
    /// `file` must be open, with these `methods`, whenever a method of the result is called.
    pub(crate) const unsafe fn new(
        file: *mut sqlite3_file,
        methods: &'static sqlite3_io_methods,
    ) -> Self {
        Self { file, methods }
    }

    /// After the end of the file, fills `buffer` with zeros, and fails with a short read.
    pub(crate) fn read(&self, buffer: &mut [u8], offset: u64) -> Result<()> {
        let read = self.methods.xRead.expect(HAS_METHOD);
        let len = buffer.len() as c_int;
        // SAFETY: The file is open, and the buffer has this length.
        check(unsafe { read(self.file, buffer.as_mut_ptr().cast(), len, offset.cast_signed()) })
    }

    pub(crate) fn write(&self, bytes: &[u8], offset: u64) -> Result<()> {
        let write = self.methods.xWrite.expect(HAS_METHOD);
        let len = bytes.len() as c_int;
        // SAFETY: The file is open, and the bytes have this length.
        match unsafe { write(self.file, bytes.as_ptr().cast(), len, offset.cast_signed()) } {
            ffi::SQLITE_IOERR_WRITE if is_disk_full(&self.last_error()) => Err(ffi::SQLITE_FULL),
            code => check(code),
        }
    }

    pub(crate) fn sync(&self, flags: c_int) -> io::Result<()> {
        // SAFETY: The file is open.
        let code = unsafe { self.methods.xSync.expect(HAS_METHOD)(self.file, flags) };
        check(code).map_err(|_| self.last_error())
    }

    pub(crate) fn truncate(&self, len: u64) -> Result<()> {
        // SAFETY: The file is open.
        check(unsafe { self.methods.xTruncate.expect(HAS_METHOD)(self.file, len.cast_signed()) })
    }

    pub(crate) fn len(&self) -> Result<u64> {
        let mut len = 0;
        // SAFETY: The file is open, and this method writes one integer.
        check(unsafe { self.methods.xFileSize.expect(HAS_METHOD)(self.file, &raw mut len) })?;
        Ok(len.cast_unsigned())
    }

    /// Copies the start of the wal-index of a database that is in a checkpoint or a transaction.
    pub(crate) fn wal_index_headers(&self) -> Result<WalIndexHeaders> {
        let map = self.methods.xShmMap.expect(HAS_METHOD);
        let mut address: *mut c_void = ptr::null_mut();
        // SAFETY: The file is open. The address is that of a whole region, or null.
        unsafe {
            check(map(
                self.file,
                0,
                WAL_INDEX_REGION_BYTES,
                /* extend */ 0,
                &raw mut address,
            ))?;
            if address.is_null() {
                return Err(ffi::SQLITE_IOERR_SHMMAP);
            }
            Ok(address.cast::<WalIndexHeaders>().read_volatile())
        }
    }

    /// Returns the error of the operating system that has failed the last call.
    pub(crate) fn last_error(&self) -> io::Error {
        let control = self.methods.xFileControl.expect(HAS_METHOD);
        let mut code: c_int = 0;
        // SAFETY: The file is open, and this operation writes one integer.
        unsafe { control(self.file, ffi::SQLITE_FCNTL_LAST_ERRNO, (&raw mut code).cast()) };
        io::Error::from_raw_os_error(code)
    }
}

pub(crate) const fn check(code: c_int) -> Result<()> {
    if code == SQLITE_OK { Ok(()) } else { Err(code) }
}
