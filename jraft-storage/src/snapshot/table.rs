//! The table of a snapshot as a file (`LocalSnapshotMetaTable.saveToFile`).

use jraft_spi::snapshot::SnapshotTable;

use crate::disk::DiskFile;
use crate::proto_file;

/// The bytes of the file.
///
/// # Errors
/// Says why this table could not be read again.
pub(super) fn encode(table: &SnapshotTable) -> Result<Vec<u8>, String> {
    let message = table.encode();
    SnapshotTable::decode(&message).map_err(|error| error.to_string())?;
    if message.len() > MAX_MESSAGE_BYTES {
        return Err(format!("{} bytes are too many", message.len()));
    }
    Ok(proto_file::write(MESSAGE_NAME, &message))
}

/// Reads the file.
///
/// # Errors
/// Says what is wrong with it.
pub(super) fn read(file: &dyn DiskFile) -> Result<SnapshotTable, String> {
    let size = file.size().map_err(|error| error.to_string())?;
    if size > (MAX_MESSAGE_BYTES + 64) as u64 {
        return Err(format!("{size} bytes are too many"));
    }
    let mut bytes = vec![0; size as usize];
    let read = file.read_at(0, &mut bytes).map_err(|error| error.to_string())?;
    SnapshotTable::decode(proto_file::read(MESSAGE_NAME, &bytes[..read])?)
        .map_err(|error| error.to_string())
}

const MESSAGE_NAME: &str = "jraft.LocalSnapshotPbMeta";
/// Room for the most files with the longest names, and as much again for what Java's state machines add.
const MAX_MESSAGE_BYTES: usize = 128 << 20;
