//! Exports a database without taking the disk space that its deletions need.

use std::io::{self, BufWriter, Write};

use super::Store;
use crate::service::Location;

/// Exports `view` into `file`, unless that would leave less than half of `min_free_disk_bytes`.
pub(super) fn export_if_room<S: Store>(
    view: &S::View,
    file: impl Write,
    location: &Location,
) -> io::Result<()> {
    let room = || {
        let space = location.disk_space();
        space.map_or(u64::MAX, |space| space.free_bytes.saturating_sub(space.min_free_bytes / 2))
    };
    // A failed export is retried, and each attempt would fill the disk until commands are rejected.
    // If in doubt, measure it first.
    let max_bytes = room();
    if max_bytes / 2 <= location.used_bytes() {
        export::<S>(view, io::sink(), |bytes| bytes <= max_bytes)?;
    }
    export::<S>(view, file, |_| room() > 0)
}

/// Exports `view` into `file`, for as long as `has_room` accepts the size so far.
pub(super) fn export<S: Store>(
    view: &S::View,
    file: impl Write,
    has_room: impl Fn(u64) -> bool,
) -> io::Result<()> {
    let mut file = BufWriter::with_capacity(1 << 20, LimitedFile { file, bytes: 0, has_room });
    S::export(view, &mut file).and_then(|()| file.flush())
}

struct LimitedFile<W, F> {
    file: W,
    bytes: u64,
    has_room: F,
}

impl<W: Write, F: Fn(u64) -> bool> Write for LimitedFile<W, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes += bytes.len() as u64;
        if !(self.has_room)(self.bytes) {
            let message = "the disk has no room for a copy of the database";
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        self.file.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
