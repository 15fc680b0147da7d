//! File-based storage for jraft: a segmented write-ahead log (WAL), Raft metadata and snapshots.
//!
//! Applications normally use this crate through `jraft-core`. Depend on it directly to combine
//! these components with custom storage.
//!
//! | Type | Implements | SOFAJRaft class |
//! | --- | --- | --- |
//! | [`DataDirEngine`] | `LogEngine` | `RocksDBLogStorage`, `LocalRaftMetaStorage` |
//! | [`FileSnapshotStorage`] | `SnapshotStorage` | `LocalSnapshotStorage` |
//!
//! A [`DataDirEngine`] stores the entries and the metadata of any number of groups in one log, and
//! its [`DataDir`] provides their snapshot stores. All file access uses the [`Disk`] trait, so that
//! a simulator can inject faults and drop unsynced writes.
//! `FORMAT.md` in this crate specifies the on-disk format.
//!
//! # Examples
//!
//! ```
//! use std::sync::Arc;
//!
//! use jraft_spi::{LogEntry, LogId, LogIndex, Term};
//! use jraft_spi::storage::LogEngine;
//! use jraft_storage::{DataDirEngine, RealDisk, WalOptions};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let dir = tempfile::tempdir()?;
//! let logger = slog::Logger::root(slog::Discard, slog::o!());
//! let options = WalOptions { segment_bytes: 1 << 20, ..WalOptions::default() };
//! let mut engine = DataDirEngine::new(Arc::new(RealDisk::new()), dir.path(), options, logger);
//!
//! let group = "counter".parse()?;
//! let id = LogId::new(LogIndex(1), Term(1));
//! engine.open(&group)?.storage.append(&[LogEntry::data(id, bytes::Bytes::from("add 1"))])?;
//! engine.close()?; // Persists the entry and releases the directory lock.
//!
//! assert_eq!(engine.open(&group)?.recovered.last, LogIndex(1));
//! # Ok(())
//! # }
//! ```

#![warn(missing_debug_implementations)]

mod data_dir;
mod database_dir;
mod disk;
#[doc(hidden)]
pub mod platform;
mod proto_file;
mod recorder;
#[cfg(any(test, feature = "sim"))]
#[doc(hidden)]
pub mod sim_disk;
mod snapshot;
mod wal;

#[cfg(test)]
mod testing;

#[doc(hidden)]
pub use data_dir::MACHINE_FILE;
pub use data_dir::recover::Restore;
pub use data_dir::{DataDir, DataDirEngine};
pub use database_dir::{DatabaseDir, SpillFile};
pub use disk::{Disk, DiskFile, DiskLock, FileSystemSpace, RealDisk, check_local_path};
pub use snapshot::FileSnapshotStorage;
pub use snapshot::stream::FileStream;
pub use snapshot::table::encode as encode_table;
pub use wal::WalOptions;
