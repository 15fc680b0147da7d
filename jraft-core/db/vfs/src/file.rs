//! Replaces some methods of a file that the system's VFS has opened.
//!
//! The file object stays that of the system's VFS, so its other methods need no wrappers. Only its
//! `pMethods` changes, and points into an [`Extension`]. SQLite calls each method with a file that
//! is open, and from one thread at a time.

use std::ffi::{CString, c_char, c_int, c_void};
use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{io, ptr};

use jraft_spi::storage::is_disk_full;
use rusqlite::ffi::{self, SQLITE_OK, sqlite3_file, sqlite3_io_methods};

use crate::State;

/// The last version of the methods without those for memory mapping.
const METHODS_VERSION: c_int = 2;
/// Both copies of the header: <https://sqlite.org/walformat.html#the_wal_index_header>.
const WAL_INDEX_HEADER_BYTES: usize = 96;
const HAS_METHOD: &str = "the system's VFS must have this method";

/// What this crate adds to an open file. The file points to the first field, and so to all of it.
#[repr(C)]
struct Extension {
    methods: sqlite3_io_methods,
    system: &'static sqlite3_io_methods,
    state: Arc<State>,
    /// The system's VFS refers to the name until the file is closed.
    _temporary_name: Option<TemporaryName>,
}

/// A path in the form that a VFS requires, with SQLite's data before and after the string.
struct TemporaryName(*const c_char);

impl TemporaryName {
    fn new(dir: &Path) -> Option<Self> {
        let path = dir.join(format!("temporary-{:016x}", RandomState::new().hash_one(())));
        let path = CString::new(path.into_os_string().into_encoded_bytes()).ok()?;
        let none = c"".as_ptr();
        // SAFETY: These are three C strings, and no parameters.
        let name =
            unsafe { ffi::sqlite3_create_filename(path.as_ptr(), none, none, 0, ptr::null_mut()) };
        (!name.is_null()).then_some(Self(name))
    }
}

impl Drop for TemporaryName {
    fn drop(&mut self) {
        // SAFETY: The pointer is from `sqlite3_create_filename`, and no open file has it.
        unsafe { ffi::sqlite3_free_filename(self.0) }
    }
}

/// Opens `file` with the VFS `system`, and extends it.
///
/// # Safety
/// The last four arguments must be valid for the `xOpen` of that VFS.
pub(crate) unsafe fn open(
    system: *mut ffi::sqlite3_vfs,
    state: Arc<State>,
    name: *const c_char,
    file: *mut sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SQLite passes no name for a temporary file, and sets the flag that deletes it.
    let temporary = name.is_null().then(|| TemporaryName::new(&state.temporary_dir)).flatten();
    let name = temporary.as_ref().map_or(name, |temporary| temporary.0);
    // SAFETY: The caller guarantees this. After a success, the file has static methods.
    let system = unsafe {
        match (*system).xOpen.expect(HAS_METHOD)(system, name, file, flags, out_flags) {
            SQLITE_OK => &*(*file).pMethods,
            code => return code,
        }
    };

    let methods = sqlite3_io_methods {
        iVersion: system.iVersion.min(METHODS_VERSION),
        xClose: Some(close),
        xRead: Some(read),
        xWrite: Some(write),
        xSync: Some(sync),
        xShmMap: system.xShmMap.and(Some(map_wal_index)),
        ..*system
    };
    let extension = Extension { methods, system, state, _temporary_name: temporary };
    // SAFETY: The file is valid, and `close` frees the extension.
    unsafe { (*file).pMethods = Box::into_raw(Box::new(extension)).cast() };
    SQLITE_OK
}

/// # Safety
/// [`open`] must have opened `file`, and it must stay open while the result is in use.
unsafe fn extension_of<'a>(file: *mut sqlite3_file) -> &'a Extension {
    // SAFETY: The caller guarantees this.
    unsafe { &*(*file).pMethods.cast::<Extension>() }
}

/// Returns the error of the operating system that has failed the last call.
///
/// # Safety
/// As for [`extension_of`].
unsafe fn last_error(file: *mut sqlite3_file) -> io::Error {
    let mut code: c_int = 0;
    // SAFETY: The file is open, and this operation writes one integer.
    unsafe {
        let control = extension_of(file).system.xFileControl.expect(HAS_METHOD);
        control(file, ffi::SQLITE_FCNTL_LAST_ERRNO, (&raw mut code).cast());
    }
    io::Error::from_raw_os_error(code)
}

unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
    // SAFETY: `open` has allocated the extension, and the file no longer refers to it.
    unsafe {
        let extension = Box::from_raw((*file).pMethods.cast::<Extension>().cast_mut());
        (*file).pMethods = extension.system;
        extension.system.xClose.expect(HAS_METHOD)(file)
    }
}

unsafe extern "C" fn read(
    file: *mut sqlite3_file,
    buffer: *mut c_void,
    len: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: Only a file that `open` has opened has this method.
    let Extension { system, state, .. } = unsafe { extension_of(file) };
    // Once the kernel evicts a page that it has failed to write, a read returns its old contents.
    if state.has_failed_fsync() {
        return ffi::SQLITE_IOERR_READ;
    }
    // SAFETY: The arguments are those of SQLite.
    unsafe { system.xRead.expect(HAS_METHOD)(file, buffer, len, offset) }
}

unsafe extern "C" fn write(
    file: *mut sqlite3_file,
    buffer: *const c_void,
    len: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: Only a file that `open` has opened has this method, and the arguments are SQLite's.
    unsafe {
        match extension_of(file).system.xWrite.expect(HAS_METHOD)(file, buffer, len, offset) {
            ffi::SQLITE_IOERR_WRITE if is_disk_full(&last_error(file)) => ffi::SQLITE_FULL,
            code => code,
        }
    }
}

unsafe extern "C" fn sync(file: *mut sqlite3_file, flags: c_int) -> c_int {
    // SAFETY: Only a file that `open` has opened has this method, and the arguments are SQLite's.
    unsafe {
        let Extension { system, state, .. } = extension_of(file);
        if system.xSync.expect(HAS_METHOD)(file, flags) != SQLITE_OK {
            state.on_failed_fsync(&last_error(file));
        }
        if state.has_failed_fsync() { ffi::SQLITE_IOERR_FSYNC } else { SQLITE_OK }
    }
}

/// Clears the header of the index when it is first mapped. SQLite takes that for the crash of a
/// writer, and rebuilds the index, which it can do while other connections read.
unsafe extern "C" fn map_wal_index(
    file: *mut sqlite3_file,
    region: c_int,
    region_bytes: c_int,
    must_extend: c_int,
    address: *mut *mut c_void,
) -> c_int {
    // SAFETY: Only a file that `open` has opened has this method, and the arguments are SQLite's.
    let (code, state) = unsafe {
        let Extension { system, state, .. } = extension_of(file);
        (system.xShmMap.expect(HAS_METHOD)(file, region, region_bytes, must_extend, address), state)
    };
    if code != SQLITE_OK || region > 0 || state.has_mapped_wal_index.swap(true, Ordering::Relaxed) {
        return code;
    }
    // SAFETY: After this code, the address is that of a writable region of 32 KiB, or null if the
    // index is empty. Readers access the header without a lock, and detect that it is incomplete.
    unsafe {
        if !(*address).is_null() {
            (*address).cast::<[u8; WAL_INDEX_HEADER_BYTES]>().write_volatile([0; _]);
        }
    }
    SQLITE_OK
}
