//! Replaces some methods of a file that the system's VFS has opened.
//!
//! The file object stays that of the system's VFS, so its other methods need no wrappers. Only its
//! `pMethods` changes, and points into an [`Extension`]. SQLite calls each method with a file that
//! is open, and from one thread at a time.

use std::collections::BTreeMap;
use std::ffi::{CString, c_char, c_int, c_void};
use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{ptr, slice};

use rusqlite::ffi::{self, SQLITE_OK, sqlite3_file, sqlite3_io_methods};

use crate::State;
use crate::database_file::DatabaseFile;
use crate::system_file::{HAS_METHOD, Result, SystemFile};
use crate::temporary_file::TemporaryFile;
use crate::wal::file::WalFile;

/// The operation of `xFileControl` that stores the connection's first bad page in an
/// `Option<String>`. SQLite reserves only the numbers below 100.
pub(crate) const GET_BAD_PAGE: c_int = i32::from_be_bytes(*b"jrft");
/// The last version of the methods without those for memory mapping.
const METHODS_VERSION: c_int = 2;
/// Both copies of the header: <https://sqlite.org/walformat.html#the_wal_index_header>.
const WAL_INDEX_HEADER_BYTES: usize = 96;
/// <https://sqlite.org/walformat.html#wal_locks>.
const WAL_WRITE_LOCK: c_int = 0;

/// What this crate adds to an open file. The file points to the first field, and so to all of it.
#[repr(C)]
struct Extension {
    methods: sqlite3_io_methods,
    file: OpenFile,
}

struct OpenFile {
    system: SystemFile,
    state: Arc<State>,
    kind: Kind,
    /// The system's VFS refers to the name until the file is closed.
    _temporary_name: Option<TemporaryName>,
}

enum Kind {
    Database(DatabaseFile),
    Wal(WalFile),
    Temporary(TemporaryFile),
    /// A rollback journal, or the log of a database without checksums.
    Unchecked,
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
    let path = temporary.as_ref().map_or(name, |temporary| temporary.0);
    // SAFETY: The caller guarantees this. After a success, the file has static methods, and only
    // its own methods use the result.
    let system = unsafe {
        match (*system).xOpen.expect(HAS_METHOD)(system, path, file, flags, out_flags) {
            SQLITE_OK => SystemFile::new(file, &*(*file).pMethods),
            code => return code,
        }
    };
    // SAFETY: The arguments are those of SQLite.
    let kind = match unsafe { kind_of(&system, &state, name, flags) } {
        Ok(kind) => kind,
        // SQLite closes a file that has methods, also after an error.
        Err(code) => return code,
    };

    let methods = sqlite3_io_methods {
        iVersion: system.methods.iVersion.min(METHODS_VERSION),
        xClose: Some(close),
        xRead: Some(read),
        xWrite: Some(write),
        xTruncate: Some(truncate),
        xSync: Some(sync),
        xFileSize: Some(size),
        xFileControl: Some(control),
        xDeviceCharacteristics: Some(characteristics),
        xShmMap: system.methods.xShmMap.and(Some(map_wal_index)),
        xShmLock: system.methods.xShmLock.and(Some(lock_wal_index)),
        ..*system.methods
    };
    let extension =
        Extension { methods, file: OpenFile { system, state, kind, _temporary_name: temporary } };
    // SAFETY: The file is valid, and `close` frees the extension.
    unsafe { (*file).pMethods = Box::into_raw(Box::new(extension)).cast() };
    SQLITE_OK
}

/// # Safety
/// SQLite must have passed `name` and `flags` to this VFS.
unsafe fn kind_of(
    file: &SystemFile,
    state: &State,
    name: *const c_char,
    flags: c_int,
) -> Result<Kind> {
    if name.is_null() {
        return Ok(Kind::Temporary(TemporaryFile::new()));
    }
    if flags & ffi::SQLITE_OPEN_MAIN_DB != 0 {
        return DatabaseFile::open(file, state).map(Kind::Database);
    }
    if flags & ffi::SQLITE_OPEN_WAL == 0 || !state.has_checksums() {
        return Ok(Kind::Unchecked);
    }
    // SAFETY: The name is that of a log, whose database this VFS has opened for the same thread.
    match unsafe { &open_file(ffi::sqlite3_database_file_object(name)).kind } {
        Kind::Database(database) => Ok(Kind::Wal(WalFile::new(Arc::clone(&database.connection)))),
        _ => Err(ffi::SQLITE_CANTOPEN),
    }
}

/// # Safety
/// [`open`] must have opened `file`. While the result is in use, the file must stay open, and
/// SQLite must call none of its other methods.
unsafe fn open_file<'a>(file: *mut sqlite3_file) -> &'a mut OpenFile {
    // SAFETY: The caller guarantees this.
    unsafe { &mut (*(*file).pMethods.cast::<Extension>().cast_mut()).file }
}

const fn code_of(result: Result<()>) -> c_int {
    match result {
        Ok(()) => SQLITE_OK,
        Err(code) => code,
    }
}

unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
    // SAFETY: `open` has allocated the extension, and the file no longer refers to it.
    unsafe {
        let extension = Box::from_raw((*file).pMethods.cast::<Extension>().cast_mut());
        (*file).pMethods = extension.file.system.methods;
        extension.file.system.methods.xClose.expect(HAS_METHOD)(file)
    }
}

unsafe extern "C" fn read(
    file: *mut sqlite3_file,
    buffer: *mut c_void,
    len: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: Only a file that `open` has opened has this method. The buffer has this length, and
    // is initialized before it becomes a slice.
    let (OpenFile { system, state, kind, .. }, buffer) = unsafe {
        buffer.cast::<u8>().write_bytes(0, len as usize);
        (open_file(file), slice::from_raw_parts_mut(buffer.cast(), len as usize))
    };
    // Once the kernel evicts a page that it has failed to write, a read returns its old contents.
    if state.fsyncs.check().is_err() {
        return ffi::SQLITE_IOERR_READ;
    }
    let offset = offset.cast_unsigned();
    code_of(match kind {
        Kind::Database(database) => database.read(system, state, buffer, offset),
        Kind::Wal(wal) => wal.read(system, state, buffer, offset),
        Kind::Temporary(temporary) => temporary.read(system, buffer, offset),
        Kind::Unchecked => system.read(buffer, offset),
    })
}

unsafe extern "C" fn write(
    file: *mut sqlite3_file,
    bytes: *const c_void,
    len: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: Only a file that `open` has opened has this method, and the bytes have this length.
    let (OpenFile { system, state, kind, .. }, bytes) =
        unsafe { (open_file(file), slice::from_raw_parts(bytes.cast(), len as usize)) };
    let offset = offset.cast_unsigned();
    code_of(match kind {
        Kind::Database(database) => database.write(system, state, bytes, offset),
        Kind::Wal(wal) => wal.write(system, state, bytes, offset),
        Kind::Temporary(temporary) => temporary.write(system, bytes, offset),
        Kind::Unchecked => system.write(bytes, offset),
    })
}

unsafe extern "C" fn truncate(file: *mut sqlite3_file, len: i64) -> c_int {
    // SAFETY: Only a file that `open` has opened has this method.
    let OpenFile { system, kind, .. } = unsafe { open_file(file) };
    code_of(match kind {
        Kind::Temporary(temporary) => temporary.truncate(system, len.cast_unsigned()),
        _ => system.truncate(len.cast_unsigned()),
    })
}

unsafe extern "C" fn sync(file: *mut sqlite3_file, flags: c_int) -> c_int {
    // SAFETY: Only a file that `open` has opened has this method.
    let OpenFile { system, state, kind, .. } = unsafe { open_file(file) };
    if state.fsyncs.run(|| system.sync(flags)).is_err() {
        return ffi::SQLITE_IOERR_FSYNC;
    }
    if let Kind::Database(_) = kind {
        *state.unsynced_pages.write() = BTreeMap::new();
    }
    SQLITE_OK
}

unsafe extern "C" fn size(file: *mut sqlite3_file, len: *mut i64) -> c_int {
    // SAFETY: Only a file that `open` has opened has this method, and the arguments are SQLite's.
    unsafe {
        let OpenFile { system, kind, .. } = open_file(file);
        let Kind::Temporary(temporary) = kind else {
            return system.methods.xFileSize.expect(HAS_METHOD)(file, len);
        };
        len.write(temporary.len().cast_signed());
    }
    SQLITE_OK
}

unsafe extern "C" fn control(
    file: *mut sqlite3_file,
    operation: c_int,
    argument: *mut c_void,
) -> c_int {
    // SAFETY: Only a file that `open` has opened has this method.
    let OpenFile { system, kind, .. } = unsafe { open_file(file) };
    match (kind, operation) {
        (Kind::Database(database), ffi::SQLITE_FCNTL_CKPT_START) => {
            database.set_in_checkpoint(true)
        }
        (Kind::Database(database), ffi::SQLITE_FCNTL_CKPT_DONE) => {
            database.set_in_checkpoint(false)
        }
        (Kind::Database(database), GET_BAD_PAGE) => {
            let bad_page = database.connection.bad_page.get().cloned();
            // SAFETY: That is the argument of this operation.
            unsafe { *argument.cast::<Option<String>>() = bad_page };
            return SQLITE_OK;
        }
        _ => {}
    }
    // SAFETY: The arguments are those of SQLite.
    unsafe { system.methods.xFileControl.expect(HAS_METHOD)(file, operation, argument) }
}

/// SQLite would otherwise read only a part of an overflow page, which cannot be verified.
unsafe extern "C" fn characteristics(file: *mut sqlite3_file) -> c_int {
    // SAFETY: Only a file that `open` has opened has this method.
    let flags =
        unsafe { open_file(file).system.methods.xDeviceCharacteristics.expect(HAS_METHOD)(file) };
    flags & !ffi::SQLITE_IOCAP_SUBPAGE_READ
}

unsafe extern "C" fn lock_wal_index(
    file: *mut sqlite3_file,
    first: c_int,
    count: c_int,
    flags: c_int,
) -> c_int {
    // SAFETY: Only a file that `open` has opened has this method, and the arguments are SQLite's.
    let (code, kind) = unsafe {
        let OpenFile { system, kind, .. } = open_file(file);
        (system.methods.xShmLock.expect(HAS_METHOD)(file, first, count, flags), kind)
    };
    if let (Kind::Database(database), WAL_WRITE_LOCK) = (kind, first) {
        database.has_write_lock = code == SQLITE_OK && flags & ffi::SQLITE_SHM_LOCK != 0;
    }
    code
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
        let OpenFile { system, state, .. } = open_file(file);
        let map = system.methods.xShmMap.expect(HAS_METHOD);
        (map(file, region, region_bytes, must_extend, address), state)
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
