//! The file operations that differ between Unix and Windows.
//!
//! Both modules have the same functions, with the same guarantees of durability. `jraft-core` and
//! `jraft-db` use them too. All functions block, and return the errors of the operating system.
#![allow(clippy::missing_errors_doc, reason = "the module documents them")]

mod copy_on_write;
#[cfg_attr(unix, path = "unix.rs")]
#[cfg_attr(windows, path = "windows.rs")]
mod system;

pub(crate) use copy_on_write::{disable_copy_on_write, is_copy_on_write};
pub use copy_on_write::{discard_cache, is_mapping_unreliable};
pub use system::{
    CAN_REPLACE_OPEN_FILE, allocated_bytes, is_in_use, is_out_of_descriptors, open_dir,
    private_dir, private_file, unallocated_bytes,
};
pub(crate) use system::{
    allocate, identify, is_media_error, read_at, space, unlink_and_open, write_at,
};

/// What distinguishes an open file from another one at the same path.
pub(crate) struct FileIdentity {
    /// The numbers of the file system and of the file.
    pub(crate) id: (u64, u64),
    /// The number of hard links.
    pub(crate) links: u64,
}
