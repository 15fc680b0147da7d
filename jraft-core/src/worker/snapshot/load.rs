//! Reads a snapshot for the state machine that loads it.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::snapshot::{SnapshotFiles, SnapshotTable};

use super::SnapshotThread;

/// Counts reads as progress of the install, and retries those that fail. A failed load halts the
/// state machine, which a brief lack of file descriptors must not do.
pub(crate) struct LoadedSnapshot {
    pub(crate) files: Arc<dyn SnapshotFiles>,
    pub(crate) worker: Arc<SnapshotThread>,
}

impl SnapshotFiles for LoadedSnapshot {
    fn table(&self) -> &SnapshotTable {
        self.files.table()
    }

    fn read_at(&self, name: &str, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let mut retries = 0;
        loop {
            match self.files.read_at(name, offset, buf) {
                Ok(len) => {
                    self.worker.record_progress(len);
                    return Ok(len);
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(error),
                Err(error) if retries == MAX_RETRIES || self.worker.is_closed() => {
                    return Err(error);
                }
                Err(_) => self.worker.clock.sleep_blocking(RETRY_INTERVAL),
            }
            retries += 1;
        }
    }

    fn dir(&self) -> Option<&Path> {
        self.files.dir()
    }
}

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// A read is retried for 10 s.
const MAX_RETRIES: u32 = 100;
