//! Inspects and corrupts files directly, as a tool outside the simulated process would.
//!
//! Editing a file also persists its unsynced writes, and changes both the cached and the durable
//! content.

use std::path::{Path, PathBuf};

use super::file::File;
use super::{SECTOR, SimDisk};
use crate::disk::parent_dir;

impl SimDisk {
    /// Returns the path and length in bytes of every file, sorted by path.
    pub fn files(&self) -> Vec<(PathBuf, u64)> {
        let image = &self.state.lock().image;
        let files = image.file_ids.iter();
        files.map(|(path, id)| (path.clone(), image.file(*id).written.len())).collect()
    }

    /// Returns a file's content as the process would read it.
    ///
    /// # Panics
    ///
    /// Panics if the file does not exist.
    pub fn bytes(&self, path: &Path) -> Vec<u8> {
        let state = self.state.lock();
        let pages = state.image.written(path);
        pages.unwrap_or_else(|| panic!("no such file: {}", path.display())).to_vec()
    }

    /// Modifies a file's content durably.
    ///
    /// # Panics
    ///
    /// Panics if the file does not exist.
    pub fn edit(&self, path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = self.bytes(path);
        change(&mut bytes);
        self.put_file(path, &bytes);
    }

    /// Flips bit `bit` (0 to 7) of the byte at offset `byte`.
    ///
    /// # Panics
    ///
    /// Panics if the file or the byte does not exist.
    pub fn flip_bit(&self, path: &Path, byte: u64, bit: u8) {
        self.edit(path, |bytes| bytes[byte as usize] ^= 1 << bit);
    }

    /// Zeroes a sector, which may be partial at the end of the file.
    ///
    /// # Panics
    ///
    /// Panics if the file or the sector does not exist.
    pub fn zero_sector(&self, path: &Path, sector: u64) {
        self.edit(path, |bytes| sector_mut(bytes, sector).fill(0));
    }

    /// Copies one sector over another, like a misdirected write, without extending the file.
    /// `from` and `to` are each a file and a sector number.
    ///
    /// # Panics
    ///
    /// Panics if either sector does not exist.
    pub fn copy_sector(&self, from: (&Path, u64), to: (&Path, u64)) {
        let (source_path, source_sector) = from;
        let (target_path, target_sector) = to;
        let mut source = self.bytes(source_path);
        let source = sector_mut(&mut source, source_sector);
        self.edit(target_path, |bytes| {
            let target = sector_mut(bytes, target_sector);
            let length = source.len().min(target.len());
            target[..length].copy_from_slice(&source[..length]);
        });
    }

    /// Truncates a file to `len` bytes, if it is longer.
    ///
    /// # Panics
    ///
    /// Panics if the file does not exist.
    pub fn truncate(&self, path: &Path, len: u64) {
        self.edit(path, |bytes| bytes.truncate(len as usize));
    }

    /// Appends `count` zeros to a file.
    ///
    /// # Panics
    ///
    /// Panics if the file does not exist.
    pub fn extend_zeros(&self, path: &Path, count: u64) {
        self.edit(path, |bytes| bytes.resize(bytes.len() + count as usize, 0));
    }

    /// Removes a file durably.
    ///
    /// # Panics
    ///
    /// Panics if the file does not exist.
    pub fn remove_file(&self, path: &Path) {
        let image = &mut self.state.lock().image;
        image.sync_dir(parent_dir(path));
        let removed = image.file_ids.remove(path);
        assert!(removed.is_some(), "no such file: {}", path.display());
        image.durable_file_ids.remove(path);
        image.collect_garbage();
    }

    /// Removes all files and directories, simulating the loss of the disk.
    pub fn clear(&self) {
        let image = &mut self.state.lock().image;
        let old_image = std::mem::take(image);
        image.capacity = old_image.capacity;
        image.last_op_number = old_image.last_op_number;
    }

    /// Replaces all files and directories with those of `backup`.
    pub fn restore(&self, backup: &Self) {
        let backup_image = backup.state.lock().image.clone();
        let image = &mut self.state.lock().image;
        let old_image = std::mem::replace(image, backup_image);
        image.capacity = old_image.capacity;
        image.last_op_number = old_image.last_op_number;
    }

    /// Creates or overwrites a file durably.
    pub fn put_file(&self, path: &Path, bytes: &[u8]) {
        let image = &mut self.state.lock().image;
        let id = match image.file_id(path) {
            Ok(id) => id,
            Err(_) => {
                let id = image.add_file(File::new(path));
                image.file_ids.insert(path.to_path_buf(), id);
                image.durable_file_ids.insert(path.to_path_buf(), id);
                id
            }
        };
        image.modify_file(id, |file| file.replace(bytes));
    }
}

fn sector_mut(bytes: &mut [u8], sector: u64) -> &mut [u8] {
    let start = (sector * SECTOR) as usize;
    let end = (start + SECTOR as usize).min(bytes.len());
    assert!(start < end, "no such sector: {sector}");
    &mut bytes[start..end]
}
