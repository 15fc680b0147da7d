//! Implements [`Disk`], [`DiskFile`] and [`DiskLock`] for the simulated disk.
//!
//! `image` is the simulated file system. The `written` field of a file holds its content in the
//! page cache. `epoch` identifies a simulated process. `lock_if_alive` locks the disk's state, and
//! fails if the process that owns the handle has crashed.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::storage::StorageError;

use super::faults::{HookAction, injected_error};
use super::{Op, SimDisk};
use crate::disk::{Disk, DiskFile, DiskLock, FileSystemSpace, parent_dir};

/// The size that a disk without a capacity reports.
const UNLIMITED_BYTES: u64 = 1 << 40;

struct SimFile {
    disk: SimDisk,
    id: u64,
}

struct SimLock {
    disk: SimDisk,
    path: PathBuf,
}

impl Disk for SimDisk {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let id = self.lock_if_alive()?.image.open(path)?;
        Ok(Arc::new(SimFile { disk: self.clone(), id }))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let op = Op::Create(path.to_path_buf());
        // Create the handle inside the closure. If a fault injection hook then fails the call, the
        // handle is dropped, which closes the file.
        let file = self.run_mutating_op(op, |image, _| {
            Ok(SimFile { disk: self.clone(), id: image.create(path)? })
        })?;
        Ok(Arc::new(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let op = Op::Rename(from.to_path_buf(), to.to_path_buf());
        self.run_mutating_op(op, |image, _| image.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.run_mutating_op(Op::Remove(path.to_path_buf()), |image, _| image.remove(path))
    }

    fn unlink_and_open(&self, path: &Path) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let file = self.run_mutating_op(Op::Remove(path.to_path_buf()), |image, _| {
            let id = image.open(path)?;
            image.remove(path)?;
            Ok(SimFile { disk: self.clone(), id })
        })?;
        Ok(Some(Arc::new(file)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<OsString>> {
        self.lock_if_alive()?.image.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.lock_if_alive()?;
        Ok(state.image.file_ids.contains_key(path) || state.image.has_dir(path))
    }

    fn is_dir(&self, path: &Path) -> io::Result<bool> {
        Ok(self.lock_if_alive()?.image.has_dir(path))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        if self.state.lock().image.has_dir(dir) {
            return self.lock_if_alive().map(drop);
        }
        self.run_mutating_op(Op::MakeDir(dir.to_path_buf()), |image, _| image.create_dirs(dir))
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.run_mutating_op(Op::RemoveDir(dir.to_path_buf()), |image, _| image.remove_dir(dir))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.run_mutating_op(Op::SyncDir(dir.to_path_buf()), |image, _| {
            image.sync_dir(dir);
            Ok(())
        })
    }

    fn lock(&self, file: &Path) -> Result<Box<dyn DiskLock>, StorageError> {
        let to_error = |error| StorageError::io(format!("lock {}", file.display()), error);
        let mut state = self.lock_if_alive().map_err(to_error)?;
        if let Some(holder) = state.locks.get(file) {
            let path = parent_dir(file).to_path_buf();
            let holder = format!("process {holder}");
            return Err(StorageError::Locked { path, holder });
        }
        state.locks.insert(file.to_path_buf(), self.epoch);
        Ok(Box::new(SimLock { disk: self.clone(), path: file.to_path_buf() }))
    }

    /// Works after a crash too, because a real database still calls it while it closes.
    fn space(&self, _dir: &Path) -> io::Result<FileSystemSpace> {
        let image = &self.state.lock().image;
        let total_bytes = image.capacity.unwrap_or(UNLIMITED_BYTES);
        Ok(FileSystemSpace {
            free_bytes: total_bytes.saturating_sub(image.used_bytes()),
            total_bytes,
        })
    }

    fn used_bytes(&self, path: &Path) -> u64 {
        self.state.lock().image.used_bytes_under(path)
    }

    fn is_real(&self) -> bool {
        false
    }

    fn unique_id(&self) -> u64 {
        let mut state = self.state.lock();
        // A handle of a crashed process has an older epoch, and must not advance the ID generator.
        if state.epoch == self.epoch {
            // One step of a linear congruential generator, so that the IDs are deterministic.
            state.last_unique_id =
                state.last_unique_id.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        }
        state.last_unique_id
    }
}

impl SimFile {
    /// Returns the file's current or most recent path.
    fn path(&self) -> PathBuf {
        let state = self.disk.state.lock();
        state.image.files.get(&self.id).map(|file| file.name.clone()).unwrap_or_default()
    }
}

impl DiskFile for SimFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.disk.lock_if_alive()?.image.file(self.id).written.len())
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let fault = self.disk.lock_if_alive()?.faults.read.clone();
        if let Some(kind) = fault.and_then(|fault| fault(&self.path(), offset, buf.len())) {
            return Err(injected_error(kind));
        }
        Ok(self.disk.lock_if_alive()?.image.file(self.id).written.read(offset, buf))
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.disk.run_mutating_op(Op::Write(self.path(), offset, bytes.len()), |image, action| {
            let limit = if let HookAction::ShortWrite(limit) = action { Some(limit) } else { None };
            let len = image.write(self.id, offset, bytes, limit.unwrap_or(bytes.len()));
            if len < bytes.len() || limit.is_some() {
                return Err(injected_error(io::ErrorKind::StorageFull));
            }
            Ok(())
        })
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk
            .run_mutating_op(Op::SetLen(self.path(), len), |image, _| image.set_len(self.id, len))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.disk.run_mutating_op(Op::Sync(self.path()), |image, action| {
            if let HookAction::FailAndDropPages(kind) = action {
                image.modify_file(self.id, |file| file.drop_dirty_pages());
                return Err(io::Error::new(kind, "injected fsync error, dirty pages dropped"));
            }
            image.modify_file(self.id, |file| file.sync());
            Ok(())
        })
    }

    fn discard_cache(&self) -> io::Result<()> {
        self.disk.lock_if_alive()?.image.modify_file(self.id, |file| file.discard_cache());
        Ok(())
    }

    fn disable_copy_on_write(&self) -> io::Result<()> {
        let state = &mut *self.disk.lock_if_alive()?;
        if state.faults.is_btrfs && state.image.file(self.id).written.len() == 0 {
            state.image.modify_file(self.id, |file| file.is_overwritten_in_place = true);
        }
        Ok(())
    }

    fn is_copy_on_write(&self) -> bool {
        self.disk.lock_if_alive().is_ok_and(|state| {
            state.faults.is_btrfs && !state.image.file(self.id).is_overwritten_in_place
        })
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut state = self.disk.state.lock();
        // If the epoch has changed, this handle belongs to a crashed process, and the crash has
        // already closed the file.
        if state.epoch == self.disk.epoch {
            state.image.close(self.id);
        }
    }
}

impl DiskLock for SimLock {
    /// A simulated lock has no file, so it counts as removed when its parent directory no longer
    /// exists.
    fn is_removed(&self) -> bool {
        self.disk.exists(parent_dir(&self.path)).is_ok_and(|exists| !exists)
    }
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.disk.state.lock();
        if state.epoch == self.disk.epoch {
            state.locks.remove(&self.path);
        }
    }
}
