//! Keeps an import from filling the disk, and repeats writes that have found it full.

use std::io::{self, Read};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jraft_consensus::health::Blocker;
use jraft_spi::storage::is_disk_full;

use crate::node::{Node, NodeImpl};
use crate::service::Location;
use crate::state_machine::can_retry;

/// How often a waiting write measures the free space.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The longest delay of a retry, in those intervals.
const MAX_POLLS: u32 = 300;
/// An increase of the free space that ends the delay.
const MIN_FREED_BYTES: u64 = 8 << 20;

/// The attempts at one write. Each attempt fills the disk again, and an import may take minutes.
pub(super) struct FullDiskRetry {
    node: Arc<OnceLock<Node>>,
    location: Location,
    polls: u32,
    /// The warning about the previous attempt.
    last_warning: String,
}

impl FullDiskRetry {
    pub(super) fn new(node: &Arc<OnceLock<Node>>, location: &Location) -> Self {
        Self {
            node: Arc::clone(node),
            location: location.clone(),
            polls: 1,
            last_warning: String::new(),
        }
    }

    /// Repeats `write` while the disk is full, or a resource is busy.
    pub(super) fn run<T>(&mut self, write: impl Fn() -> io::Result<T>) -> io::Result<T> {
        loop {
            match write() {
                Ok(value) => return Ok(value),
                Err(error) => self.wait_after(error)?,
            }
        }
    }

    /// Blocks until the next attempt is due. Fails unless the store allows a retry and the
    /// node is running.
    pub(super) fn wait_after(&mut self, error: io::Error) -> io::Result<()> {
        if !can_retry(&error) {
            return Err(error);
        }
        let is_full = is_disk_full(&error);
        let message = if is_full {
            "the disk has no room for a write to the database: give it more space".to_owned()
        } else {
            format!("a write to the database must wait: {error}")
        };
        let Some(node) = self.running_node() else {
            return Err(io::Error::new(error.kind(), message));
        };
        // The delay grows only on a full disk. Other warnings would repeat several times a second.
        if is_full || message != self.last_warning {
            slog::warn!(node.env.log, "{message}");
        }

        let enough = self.free_bytes() + MIN_FREED_BYTES;
        let blocker = if is_full { Blocker::FullDisk } else { Blocker::BusyDatabase };
        for _ in 0..self.polls {
            if self.running_node().is_none() || self.free_bytes() >= enough {
                node.set_database_wait(None);
                break;
            }
            // Another write may have stopped waiting since the last poll.
            node.set_database_wait(Some(blocker.clone()));
            node.env.clock.sleep_blocking(POLL_INTERVAL);
        }

        self.last_warning = message;
        if is_full {
            self.polls = (2 * self.polls).min(MAX_POLLS);
        }
        if self.running_node().is_some() { Ok(()) } else { Err(error) }
    }

    /// Returns the node, unless it is still starting or has stopped.
    fn running_node(&self) -> Option<&Arc<NodeImpl>> {
        self.node.get().map(Node::inner).filter(|node| !node.view.role().has_stopped())
    }

    fn free_bytes(&self) -> u64 {
        self.location.disk_space().map_or(0, |space| space.free_bytes)
    }
}

impl Drop for FullDiskRetry {
    fn drop(&mut self) {
        let has_waited = !self.last_warning.is_empty();
        if has_waited && let Some(node) = self.node.get() {
            node.inner().set_database_wait(None);
        }
    }
}

/// The input of an import. It fails before the import fills the disk, which would
/// stop the other groups too.
pub(super) struct UntilDiskFull<'a, T> {
    pub(super) inner: T,
    pub(super) location: &'a Location,
}

impl<T> UntilDiskFull<'_, T> {
    fn check_room(&self) -> io::Result<()> {
        let space = self.location.disk_space();
        if space.is_ok_and(|space| space.free_bytes < space.min_free_bytes / 4) {
            let message = "the disk has no room for a copy of the database";
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        Ok(())
    }
}

impl<R: Read> Read for UntilDiskFull<'_, R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.check_room()?;
        self.inner.read(buf)
    }
}
