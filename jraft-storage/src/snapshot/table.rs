//! The file format of the snapshot table, which holds a snapshot's metadata and lists its files.
//! Corresponds to SOFAJRaft's `LocalSnapshotMetaTable.saveToFile`.

use jraft_spi::snapshot::SnapshotTable;

use crate::disk::DiskFile;
use crate::proto_file;

/// Returns the content of the file in which a snapshot directory stores `table`.
///
/// # Errors
/// Fails if the table is invalid or too large to be read again.
pub fn encode(table: &SnapshotTable) -> Result<Vec<u8>, String> {
    let message = table.encode();
    SnapshotTable::decode(&message).map_err(|error| error.to_string())?;
    if message.len() > MAX_MESSAGE_BYTES {
        return Err(format!("table is too large: {} bytes", message.len()));
    }
    Ok(proto_file::encode(MESSAGE_NAME, &message))
}

/// Reads and validates a table file.
pub(super) fn read(file: &dyn DiskFile) -> Result<SnapshotTable, String> {
    let size = file.size().map_err(|error| error.to_string())?;
    if size > (MAX_MESSAGE_BYTES + MAX_FRAMING_BYTES) as u64 {
        return Err(format!("table is too large: {size} bytes"));
    }
    let mut bytes = vec![0; size as usize];
    let len = file.read_at(0, &mut bytes).map_err(|error| error.to_string())?;
    SnapshotTable::decode(proto_file::decode(MESSAGE_NAME, &bytes[..len])?)
        .map_err(|error| error.to_string())
}

const MESSAGE_NAME: &str = "jraft.LocalSnapshotPbMeta";
/// Maximum size of the encoded table. Half of this size is enough to list the maximum number of
/// files, even with names of the maximum length. The other half is for the user metadata that
/// state machines can attach to files.
const MAX_MESSAGE_BYTES: usize = 128 << 20;
/// An upper bound for the bytes that the file format adds to the message.
const MAX_FRAMING_BYTES: usize = 64;
