//! Converts a database without checksums, which an older build has created.
//!
//! Its pages have no room for them, and `VACUUM` would change the row IDs. The conversion therefore
//! imports an export into a new file. The old one is unchanged until that is complete.

use std::io::{self, BufReader, BufWriter, Write};
use std::thread;

use jraft_core::store::Location;
use jraft_sqlite_vfs::Fsyncs;
use rusqlite::Connection;

use super::database::Database;
use super::directory::{self, Directory, Replacement};
use super::errors::io_error;
use super::header_table::{self, Field};
use super::{View, dump};

const PIPE_BUFFER_BYTES: usize = 64 << 10;
/// How many instructions SQLite executes between two checks of the free space.
const SPACE_CHECK_INTERVAL: i32 = 10_000;

/// Builds a copy of `database` that has checksums.
pub(super) fn copy(
    database: &Database,
    directory: &Directory,
    location: &Location,
) -> io::Result<Replacement> {
    let needed_bytes = directory.size();
    if spare_bytes(location)? < needed_bytes {
        return Err(no_room(needed_bytes));
    }
    let header = database.header()?;
    let view = database.readers.view()?;
    // A failed fsync of the copy leaves the database intact.
    directory.build(Fsyncs::default(), |db| {
        // Sorting an index needs further space, and other groups may be converted at the same time.
        let location = location.clone();
        let is_out_of_space = move || spare_bytes(&location).is_ok_and(|bytes| bytes == 0);
        db.progress_handler(SPACE_CHECK_INTERVAL, Some(is_out_of_space)).map_err(io_error)?;
        copy_data(view, db).map_err(|error| match error.kind() {
            io::ErrorKind::Interrupted | io::ErrorKind::StorageFull => no_room(needed_bytes),
            _ => error,
        })?;
        let Some(header) = header else { return Ok(()) };
        header_table::put(db, Field::Header, header).map_err(io_error)
    })
}

fn copy_data(source: View, target: &Connection) -> io::Result<()> {
    let (reader, writer) = io::pipe()?;
    thread::scope(|scope| {
        let exporter = thread::Builder::new().spawn_scoped(scope, move || {
            let mut output = BufWriter::with_capacity(PIPE_BUFFER_BYTES, writer);
            dump::export(&source, &mut output).and_then(|()| output.flush())
        })?;
        let import =
            directory::import(target, &mut BufReader::with_capacity(PIPE_BUFFER_BYTES, reader));
        // The failure of either side breaks the pipe for the other.
        match exporter.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => import.and(Err(error)),
            export => export.and(import),
        }
    })
}

/// Returns the space that a copy may take. The log and the other groups need the rest.
fn spare_bytes(location: &Location) -> io::Result<u64> {
    let space = location.disk_space()?;
    Ok(space.free_bytes.saturating_sub(space.min_free_bytes))
}

fn no_room(needed_bytes: u64) -> io::Error {
    let mebibytes = needed_bytes.div_ceil(1 << 20);
    let message = format!("a copy needs at least {mebibytes} MiB beyond `min_free_disk_bytes`");
    io::Error::new(io::ErrorKind::StorageFull, message)
}
