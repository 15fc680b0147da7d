//! Registers a VFS with SQLite for each open database.
//!
//! SQLite asks for a temporary file without naming the database, so each one needs its own VFS. A
//! connection may use its VFS even after it has closed its files. A VFS is therefore never freed,
//! but passed on to the next database.

use std::cell::UnsafeCell;
use std::ffi::{CStr, CString, c_char, c_int};
use std::sync::Weak;
use std::{io, ptr};

use parking_lot::Mutex;
use rusqlite::ffi;

use crate::{State, file};

const SYSTEM_VFS: &CStr = if cfg!(windows) { c"win32" } else { c"unix" };
/// Locks each database against other processes, and keeps the index of its log in the heap.
const EXCLUSIVE_VFS: &CStr = if cfg!(windows) { SYSTEM_VFS } else { c"unix-excl" };

static UNUSED_SLOTS: Mutex<Vec<&'static Slot>> = Mutex::new(Vec::new());

/// A registered VFS. SQLite has a pointer to the first field, and so to the whole slot.
#[repr(C)]
struct Slot {
    /// A copy of the system's VFS, with another name and another `xOpen`.
    vfs: UnsafeCell<ffi::sqlite3_vfs>,
    system: *mut ffi::sqlite3_vfs,
    is_exclusive: bool,
    name: CString,
    owner: Mutex<Weak<State>>,
}

// SAFETY: Once a slot is registered, only SQLite accesses both VFS objects, from any thread. It
// changes only their `pNext`, under a mutex of its own.
unsafe impl Sync for Slot {}

/// The exclusive use of a slot.
pub(crate) struct Registration(&'static Slot);

impl Registration {
    pub(crate) fn acquire(is_exclusive: bool) -> io::Result<Self> {
        let is_suitable = |slot: &mut &Slot| slot.is_exclusive == is_exclusive;
        let unused = UNUSED_SLOTS.lock().extract_if(.., is_suitable).next();
        unused.map_or_else(|| register(is_exclusive), Ok).map(Self)
    }

    pub(crate) fn set_owner(&self, owner: Weak<State>) {
        *self.0.owner.lock() = owner;
    }

    pub(crate) fn name(&self) -> &CStr {
        &self.0.name
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        UNUSED_SLOTS.lock().push(self.0);
    }
}

fn register(is_exclusive: bool) -> io::Result<&'static Slot> {
    /// Held while a slot is registered, which changes the `pNext` of the system's VFS.
    static SLOT_COUNT: Mutex<u64> = Mutex::new(0);
    let mut count = SLOT_COUNT.lock();
    *count += 1;
    let name = CString::new(format!("jraft-{count}"))?;

    let system_name = if is_exclusive { EXCLUSIVE_VFS } else { SYSTEM_VFS };
    // SAFETY: The argument is a C string.
    let system = unsafe { ffi::sqlite3_vfs_find(system_name.as_ptr()) };
    if system.is_null() {
        return Err(io::Error::other(format!("SQLite lacks the VFS {system_name:?}")));
    }
    let vfs = ffi::sqlite3_vfs {
        zName: name.as_ptr(),
        pNext: ptr::null_mut(),
        xOpen: Some(open),
        // SAFETY: That VFS is static. Its methods use their first argument only for its fields.
        ..unsafe { *system }
    };
    let slot =
        Slot { vfs: UnsafeCell::new(vfs), system, is_exclusive, name, owner: Mutex::default() };
    let slot: &'static Slot = Box::leak(Box::new(slot));
    // SAFETY: The slot starts with a VFS, and neither it nor its name is ever freed.
    let code = unsafe { ffi::sqlite3_vfs_register(ptr::from_ref(slot).cast_mut().cast(), 0) };
    if code == ffi::SQLITE_OK { Ok(slot) } else { Err(io::Error::other(ffi::Error::new(code))) }
}

unsafe extern "C" fn open(
    vfs: *mut ffi::sqlite3_vfs,
    name: *const c_char,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: Only the VFS in a slot has this method.
    let slot = unsafe { &*vfs.cast::<Slot>() };
    let Some(state) = slot.owner.lock().upgrade() else {
        // SAFETY: SQLite has allocated the file, and reads this field even after a failure.
        unsafe { (*file).pMethods = ptr::null() };
        return ffi::SQLITE_CANTOPEN;
    };
    // SAFETY: The arguments are those of SQLite, and both VFS objects have the same size of a file.
    unsafe { file::open(slot.system, state, name, file, flags, out_flags) }
}
