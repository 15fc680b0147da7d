//! The disk operations that the simulated disk can record, or into which it can inject faults.

use std::path::PathBuf;

/// A mutating disk operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Creates an empty file.
    Create(PathBuf),
    /// Writes to a file: path, offset and length.
    Write(PathBuf, u64, usize),
    /// Truncates or extends a file.
    SetLen(PathBuf, u64),
    /// Fsyncs a file's content and length.
    Sync(PathBuf),
    /// Renames a file or directory.
    Rename(PathBuf, PathBuf),
    /// Removes a file.
    Remove(PathBuf),
    /// Creates a directory and any missing parents.
    MakeDir(PathBuf),
    /// Removes an empty directory.
    RemoveDir(PathBuf),
    /// Fsyncs a directory.
    SyncDir(PathBuf),
}
