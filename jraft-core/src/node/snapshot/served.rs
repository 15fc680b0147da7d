//! Verifies a snapshot while a peer downloads it.
//!
//! A snapshot is verified at startup, but may become corrupt later. A peer that verifies the files
//! would then download them again and again, and SOFAJRaft, which does not verify them, would load
//! corrupt state. Checksumming the chunks as they are served needs no additional reads.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use jraft_spi::snapshot::{FileChecksum, SnapshotFiles, SnapshotTable};

use crate::sync::Mutex;

/// A snapshot whose reads fail instead of returning the last chunk of a corrupt file.
pub(crate) struct ServedSnapshot {
    files: Arc<dyn SnapshotFiles>,
    /// For each file, the checksum of the prefix that has been read so far.
    checksums: Mutex<BTreeMap<String, FileChecksum>>,
    first_error: OnceLock<String>,
}

impl ServedSnapshot {
    pub(crate) fn new(files: Arc<dyn SnapshotFiles>) -> Self {
        Self { files, checksums: Mutex::default(), first_error: OnceLock::new() }
    }

    /// Describes the first file that was found to be corrupt or unreadable, if any.
    pub(crate) fn first_error(&self) -> Option<&str> {
        self.first_error.get().map(String::as_str)
    }

    /// Returns the bytes that have been read, without those that were read again.
    pub(super) fn served_bytes(&self) -> u64 {
        self.checksums.lock().values().map(|checksum| checksum.size_and_crc().0).sum()
    }

    /// Adds the `chunk` at `offset` to the checksum of the file `name`, and verifies the file if
    /// this is its last chunk. A chunk that leaves a gap after the earlier ones is ignored.
    fn verify(&self, name: &str, offset: u64, chunk: &[u8], is_last: bool) -> io::Result<()> {
        let expected = self.table().find(name).and_then(|file| file.size_and_crc);
        let Some((size, crc)) = expected else { return Ok(()) };

        let mut checksums = self.checksums.lock();
        let checksum = checksums.entry(name.to_owned()).or_default();
        let (prefix_size, _) = checksum.size_and_crc();
        let Some(overlap) = prefix_size.checked_sub(offset) else { return Ok(()) };
        checksum.update(chunk.get(overlap as usize..).unwrap_or_default());
        let (actual_size, actual_crc) = checksum.size_and_crc();
        drop(checksums);

        let is_truncated = is_last && offset + (chunk.len() as u64) < size;
        let is_too_long = actual_size > size;
        let has_wrong_crc = actual_size == size && actual_crc != crc;
        if is_truncated || is_too_long || has_wrong_crc {
            let text = format!("the file does not have {size} bytes and CRC-32 {crc:08x}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(())
    }
}

impl SnapshotFiles for ServedSnapshot {
    fn table(&self) -> &SnapshotTable {
        self.files.table()
    }

    fn read_at(&self, name: &str, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let result = self.files.read_at(name, offset, buf).and_then(|len| {
            self.verify(name, offset, &buf[..len], /* is_last */ len < buf.len())?;
            Ok(len)
        });
        if let Err(error) = &result {
            let path = self.dir().unwrap_or_else(|| Path::new("")).join(name);
            self.first_error.get_or_init(|| format!("{}: {error}", path.display()));
        }
        result
    }

    fn dir(&self) -> Option<&Path> {
        self.files.dir()
    }
}

#[cfg(test)]
mod tests {
    use jraft_spi::snapshot::SnapshotFile;

    use super::*;

    const CONTENT: &[u8] = b"0123456789";

    /// A snapshot whose only file should contain [`CONTENT`].
    struct OneFile(SnapshotTable, &'static [u8]);

    impl SnapshotFiles for OneFile {
        fn table(&self) -> &SnapshotTable {
            &self.0
        }

        fn read_at(&self, _: &str, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
            io::Read::read(&mut self.1.get(offset as usize..).unwrap_or_default(), buf)
        }

        fn dir(&self) -> Option<&Path> {
            None
        }
    }

    /// Reads four bytes at each offset. Returns the first offset at which that fails.
    fn failing_offset(content: &'static [u8], offsets: &[u64]) -> Option<u64> {
        let size_and_crc = Some(FileChecksum::from_reader(CONTENT).unwrap());
        let file = SnapshotFile { name: "f".into(), size_and_crc, ..SnapshotFile::default() };
        let table = SnapshotTable { files: vec![file], ..SnapshotTable::default() };
        let snapshot = ServedSnapshot::new(Arc::new(OneFile(table, content)));
        let fails = |offset: &u64| snapshot.read_at("f", *offset, &mut [0; 4]).is_err();
        let failing_offset = offsets.iter().copied().find(fails);
        assert_eq!(snapshot.first_error().is_some(), failing_offset.is_some());
        failing_offset
    }

    #[test]
    fn serves_intact_file_in_any_order() {
        for offsets in [&[0, 3, 6, 9][..], &[0, 0, 4, 2, 8, 8, 0, 10], &[8, 99, 4, 0, 4, 8]] {
            assert_eq!(failing_offset(CONTENT, offsets), None);
        }
    }

    #[test]
    fn withholds_last_chunk_of_corrupt_file() {
        assert_eq!(failing_offset(b"0x23456789", &[0, 4, 8]), Some(8));
        assert_eq!(failing_offset(b"012345", &[0, 4, 8]), Some(4));
        assert_eq!(failing_offset(b"0123456789 and more", &[0, 4, 8]), Some(8));
    }
}
