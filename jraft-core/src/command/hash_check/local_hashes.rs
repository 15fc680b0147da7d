//! Computes and stores this member's state hashes.

use jraft_spi::LogIndex;

use crate::command::hash_check::checker::{StateHash, StateHashes};
use crate::state_machine::SaveSnapshot;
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
    let files = save.hash(|writer| writer.write("jraft", metadata));
    let files = files.map_err(|error| error.to_string())?;
    let file_hashes = files.iter().map(|file| match file.size_and_crc {
        Some((len, crc)) => format!("{}:{len}:{crc:08x}", file.name),
        None => file.name.clone(),
    });
    Ok(file_hashes.collect::<Vec<_>>().join(","))
}
