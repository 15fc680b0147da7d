//! Support for copy-on-write file systems, on which even an overwrite needs free space.

pub(crate) use system::{disable_copy_on_write, is_copy_on_write};
pub use system::{discard_cache, is_mapping_unreliable};

#[cfg(target_os = "linux")]
mod system {
    use std::fs::File;
    use std::io;
    use std::path::Path;

    use rustix::fs::{Advice, IFlags, fadvise, fstatfs, ioctl_getflags, ioctl_setflags, statfs};

    /// With less free space, a file system counts as full.
    const ALMOST_NO_BYTES: u64 = 4 << 20;
    // From `linux/magic.h`, `linux/fs.h` and OpenZFS.
    const BTRFS_SUPER_MAGIC: u32 = 0x9123_683e;
    const BCACHEFS_SUPER_MAGIC: u32 = 0xca45_1a4e;
    const ZFS_SUPER_MAGIC: u32 = 0x2fc1_2fc1;
    const FS_NOCOMP_FL: IFlags = IFlags::from_bits_retain(0x400);

    /// Implements [`DiskFile::discard_cache`](crate::DiskFile::discard_cache).
    pub fn discard_cache(file: &File) -> io::Result<()> {
        Ok(fadvise(file, 0, /* len */ None, Advice::DontNeed)?)
    }

    /// Returns whether a file in `dir` should not be mapped for writing. On a copy-on-write file
    /// system, a store to the mapping raises `SIGBUS` once the disk is full. On any other that is
    /// already full, the file cannot be allocated.
    pub fn is_mapping_unreliable(dir: &Path) -> bool {
        let copy_on_write = [BTRFS_SUPER_MAGIC, BCACHEFS_SUPER_MAGIC, ZFS_SUPER_MAGIC];
        statfs(dir).is_ok_and(|system| copy_on_write.contains(&(system.f_type as u32)))
            || crate::platform::space(dir).is_ok_and(|space| space.free_bytes < ALMOST_NO_BYTES)
    }

    /// Implements [`DiskFile::is_copy_on_write`](crate::DiskFile::is_copy_on_write).
    pub(crate) fn is_copy_on_write(file: &File) -> bool {
        // The width and the sign of `f_type` depend on the target.
        fstatfs(file).is_ok_and(|system| system.f_type as u32 == BTRFS_SUPER_MAGIC)
            && ioctl_getflags(file).is_ok_and(|flags| !flags.contains(IFlags::NOCOW))
    }

    /// Sets the attribute of `chattr +C`.
    pub(crate) fn disable_copy_on_write(file: &File) -> io::Result<()> {
        if !is_copy_on_write(file) {
            return Ok(());
        }
        // btrfs rejects the attribute while the file has inherited one for compression.
        let flags = ioctl_getflags(file)? - IFlags::COMPRESSED - FS_NOCOMP_FL;
        ioctl_setflags(file, flags)?;
        Ok(ioctl_setflags(file, flags | IFlags::NOCOW)?)
    }
}

#[cfg(not(target_os = "linux"))]
#[allow(clippy::unnecessary_wraps, reason = "the signatures are those of Linux")]
mod system {
    use std::fs::File;
    use std::io;
    use std::path::Path;

    /// Returns `false`, because only the file systems of Linux are recognized.
    pub const fn is_mapping_unreliable(_dir: &Path) -> bool {
        false
    }

    /// Fails, because the operating system has no such call.
    pub fn discard_cache(_file: &File) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) const fn is_copy_on_write(_file: &File) -> bool {
        false
    }

    pub(crate) const fn disable_copy_on_write(_file: &File) -> io::Result<()> {
        Ok(())
    }
}
