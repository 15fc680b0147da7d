//! Computes and stores this member's state hashes.

use std::io;
use std::path::Path;

use jraft_spi::LogIndex;
use jraft_spi::snapshot::{SnapshotDraft, SnapshotTable};
use jraft_spi::storage::StorageError;

use crate::command::hash_check::checker::{StateHash, StateHashes};
use crate::state_machine::{SaveSnapshot, SnapshotWriter};
use crate::sync::Mutex;

/// The number of most recent hashes to keep.
const MAX_HASHES: usize = 16;

/// This member's state hashes, keyed by the index of the log entry that requested the hash check.
#[derive(Debug, Default)]
pub(crate) struct LocalHashes(Mutex<StateHashes>);

impl LocalHashes {
    pub(crate) fn put(&self, index: LogIndex, hash: StateHash) {
        let mut hashes = self.0.lock();
        hashes.insert(index, hash);
        if hashes.len() > MAX_HASHES {
            hashes.pop_first();
        }
    }

    pub(super) fn all(&self) -> StateHashes {
        self.0.lock().clone()
    }
}

/// Hashes the application's state by saving a snapshot whose contents are discarded. The result is
/// a string with the name, size and CRC of each snapshot file. `metadata`, which is the library's
/// part of the replicated state, is hashed as one more file.
pub(crate) fn compute_hash(save: SaveSnapshot, app_version: u32, metadata: &[u8]) -> StateHash {
    match hash_files(save, metadata) {
        Ok(hash) => StateHash::Computed { app_version, hash },
        Err(reason) => StateHash::Unavailable(reason),
    }
}

fn hash_files(save: SaveSnapshot, metadata: &[u8]) -> Result<String, String> {
    let mut draft = NullDraft;
    let on_write = |_: usize| Ok(());
    let mut writer = SnapshotWriter::for_hash_check(&mut draft, &on_write);
    save.run_catching_panic(&mut writer).map_err(|error| error.to_string())?;
    writer.write("jraft", metadata).map_err(|error| error.to_string())?;
    let files = writer.finish().map_err(|error| error.to_string())?;

    let file_hashes = files.iter().map(|file| match file.size_and_crc {
        Some((len, crc)) => format!("{}:{len}:{crc:08x}", file.name),
        None => file.name.clone(),
    });
    Ok(file_hashes.collect::<Vec<_>>().join(","))
}

/// A snapshot draft that discards its files.
struct NullDraft;

impl SnapshotDraft for NullDraft {
    fn create(&mut self, _: &str) -> io::Result<Box<dyn io::Write + Send>> {
        Ok(Box::new(io::sink()))
    }

    fn read(&self, _: &str) -> io::Result<Box<dyn io::Read + Send>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn dir(&self) -> Option<&Path> {
        None
    }

    fn seal(&mut self, _: &SnapshotTable) -> Result<(), StorageError> {
        Ok(())
    }
}
