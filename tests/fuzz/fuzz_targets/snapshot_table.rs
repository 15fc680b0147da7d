//! Decodes a snapshot table, which holds a snapshot's metadata and the list of its files. A
//! follower downloads the table from the leader, and every node reads it from disk.
//!
//! An accepted table must survive a round trip, and no file name in it may refer to a path outside
//! the snapshot directory.
#![no_main]

use std::path::{Component, Path};
use std::sync::Arc;

use jraft_spi::snapshot::{SnapshotStorage, SnapshotTable, TABLE_NAME};
use jraft_storage::sim_disk::SimDisk;
use jraft_storage::{Disk, FileSnapshotStorage};
use libfuzzer_sys::fuzz_target;

const MESSAGE_NAME: &[u8] = b"jraft.LocalSnapshotPbMeta";

fuzz_target!(|message: &[u8]| {
    // First treat the input as the complete table file, to exercise the parsing of its length
    // prefixes. Below, the input is only the protobuf message inside that file.
    open_from_disk(/* index */ 1, message);

    let Ok(table) = SnapshotTable::decode(message) else { return };
    assert_eq!(SnapshotTable::decode(&table.encode()).as_ref().unwrap(), &table);
    for file in &table.files {
        let mut components = Path::new(&file.name).components();
        assert!(components.all(|part| matches!(part, Component::Normal(_))), "{:?}", file.name);
    }
    // Summing the file sizes must not overflow.
    let _ = table.bytes();

    let prefixed = |part: &[u8]| [&(part.len() as u32).to_be_bytes(), part].concat();
    let file = [prefixed(MESSAGE_NAME), prefixed(message)].concat();
    let opened = open_from_disk(table.last.id.index.0, &file);
    // The directory contains only the table file, so opening succeeds exactly if the table lists no
    // files.
    assert_eq!(opened, table.files.is_empty().then_some(table));
});

/// Stores `table_file` as the table of the snapshot at `index`, and opens the snapshot storage.
/// Returns the table that the storage loaded, if any.
fn open_from_disk(index: u64, table_file: &[u8]) -> Option<SnapshotTable> {
    let disk = SimDisk::new(/* seed */ 1);
    let dir = Path::new("/snapshot").join(format!("snapshot_{index}"));
    disk.create_dir_all(&dir).unwrap();
    disk.put_file(&dir.join(TABLE_NAME), table_file);
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let opened = FileSnapshotStorage::new(Arc::new(disk), "/snapshot", logger).open().ok()?;
    Some(opened.newest?.table().clone())
}
