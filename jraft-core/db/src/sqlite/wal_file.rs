//! Direct access to SQLite's write-ahead log, beside that of the connections.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use jraft_core::internal::is_disk_full;
use jraft_core::internal::platform::discard_cache;
use jraft_sqlite_vfs::Fsyncs;
use parking_lot::RwLock;

const REWRITE_BUFFER_BYTES: usize = 256 << 10;

/// The open file of a write-ahead log. Once it is closed, it counts as empty.
///
/// Only [`Self::close`] takes the lock exclusively, so an fsync delays no other call.
#[derive(Debug)]
pub(super) struct WalFile(RwLock<Option<File>>);

impl WalFile {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = File::options().write(true).open(path)?;
        Ok(Self(RwLock::new(Some(file))))
    }

    /// Writes the same bytes into the log again, and persists them. After a failed fsync, its pages
    /// stay readable until they are evicted, but no later fsync writes them. On a copy-on-write
    /// file system that is full, they are evicted instead, so that SQLite reads what is on disk.
    ///
    /// This must precede the first connection, which would index pages that can still vanish.
    /// SQLite has no locks on this file, so closing it releases none.
    pub(super) fn rewrite(path: &Path, fsyncs: &Fsyncs) -> io::Result<()> {
        let mut input = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            result => result?,
        };
        let mut output = File::options().write(true).open(path)?;
        let copied = copy(&mut input, &mut output);
        persist(copied, || fsyncs.run(|| output.sync_data()), || discard_cache(&output))
    }

    pub(super) fn len(&self) -> io::Result<u64> {
        self.0.read().as_ref().map_or(Ok(0), |file| Ok(file.metadata()?.len()))
    }

    pub(super) fn truncate(&self, len: u64) -> io::Result<()> {
        self.0.read().as_ref().map_or(Ok(()), |file| file.set_len(len))
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.0.read().as_ref().map_or(Ok(()), File::sync_data)
    }

    /// Closes the file before it is deleted. Some file systems of Windows keep the name of a
    /// deleted file while it is open, and the next database would then take this log for its own.
    pub(super) fn close(&self) {
        *self.0.write() = None;
    }
}

/// Replaces `io::copy`, which may only clone the extents.
fn copy(input: &mut File, output: &mut File) -> io::Result<()> {
    let mut buffer = vec![0; REWRITE_BUFFER_BYTES];
    loop {
        match input.read(&mut buffer)? {
            0 => return Ok(()),
            len => output.write_all(&buffer[..len])?,
        }
    }
}

/// Ensures that all readable pages of a file are durable, after an attempt to rewrite them.
fn persist(
    rewritten: io::Result<()>,
    fsync: impl FnOnce() -> io::Result<()>,
    evict: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    match rewritten {
        Ok(()) => fsync(),
        Err(error) if is_disk_full(&error) => {
            // Dirty pages would not be evicted.
            fsync()?;
            evict().or(Err(error))
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::io::ErrorKind::{self, Other, QuotaExceeded, StorageFull, Unsupported};

    use super::*;

    /// Lets the rewrite, the fsync and the eviction fail as given. Returns the calls and the error.
    fn persist_with(errors: [Option<ErrorKind>; 3]) -> (String, Option<ErrorKind>) {
        let calls = RefCell::new(Vec::new());
        let call = |name, error: Option<ErrorKind>| {
            calls.borrow_mut().push(name);
            error.map_or(Ok(()), |kind| Err(io::Error::from(kind)))
        };
        let [rewrite, fsync, evict] = errors;
        let result =
            persist(call("write", rewrite), || call("fsync", fsync), || call("evict", evict));
        (calls.take().join(" "), result.err().map(|error| error.kind()))
    }

    #[test]
    fn pages_that_cannot_be_rewritten_are_evicted() {
        for (errors, calls, error) in [
            ([None, None, None], "write fsync", None),
            ([Some(StorageFull), None, None], "write fsync evict", None),
            ([Some(QuotaExceeded), None, None], "write fsync evict", None),
            ([Some(StorageFull), Some(Other), None], "write fsync", Some(Other)),
            ([Some(StorageFull), None, Some(Unsupported)], "write fsync evict", Some(StorageFull)),
            ([Some(Other), None, None], "write", Some(Other)),
        ] {
            assert_eq!(persist_with(errors), (calls.to_owned(), error), "{errors:?}");
        }
    }
}
