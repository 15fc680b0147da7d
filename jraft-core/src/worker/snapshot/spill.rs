//! Buffers the exports of a database in a file, so that they do not depend on their reader.
//!
//! An export reads a view, and while that is open, the database cannot reuse the space of changed
//! rows. That space has no limit if the reader is slow or hangs. An export that *spills* to a file
//! closes its view at the speed of the local disk, and holds one copy at most.
//!
//! The exports of one transfer share a file, which they use only if all that remains of them fits.
//! A part would take space, and still leave a view open. Until the rest fits, an export proceeds at
//! the speed of its reader.

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use jraft_spi::env::{BoxFuture, Env, MonoTime, SpawnTarget};
use tokio::sync::oneshot;

use super::export::Recipient;
use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The age from which a transfer spills. One that ends sooner is faster without a file, and its
/// view holds little space.
const SPILL_DELAY: Duration = Duration::from_secs(5);
/// How often an export that waits for its reader checks whether it can spill.
pub(super) const ROOM_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The disk of some databases, whose spare space transfers may use. The methods may block.
pub(crate) trait DatabaseDisk: Send + Sync {
    /// Sets `claim` aside, unless that much does not fit beside the clients and the other claims.
    /// Returns whether it is set aside, which lasts until it is dropped.
    fn try_claim(&self, claim: &Claim) -> bool;

    /// Reports that a repair could not set `bytes` aside. The backups are ended soon, if their
    /// spill files take that space. Does not block.
    fn request_space_for_repair(&self, bytes: u64);

    /// Returns whether a transfer can write more, and still leave the clients their space.
    fn has_room(&self) -> bool;

    /// Returns whether `bytes` fit into `dir` above the reserve. It may be on another disk.
    fn fits_into(&self, dir: &Path, bytes: u64) -> bool;

    fn create_spill_file(&self) -> io::Result<Box<dyn SpillFile>>;

    /// Counts a transfer as holding space, until the result is dropped. Does not block.
    fn track_transfer(&self) -> Arc<()>;
}

/// The bytes that a transfer is still going to write to a disk.
pub(crate) type Claim = Arc<AtomicU64>;

/// A file without a name. Its methods and its destructor block.
pub(crate) trait SpillFile: Send + Sync {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    fn read_exact_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
}

/// The file of one transfer on one disk. It is created by the first write, and freed on drop.
pub(crate) struct Spill {
    env: Env,
    disk: Arc<dyn DatabaseDisk>,
    recipient: Recipient,
    not_before: MonoTime,
    /// The estimated bytes that the exports have yet to produce.
    remaining_bytes: Claim,
    file: OnceLock<Box<dyn SpillFile>>,
    file_bytes: AtomicU64,
    has_failed: AtomicBool,
    /// Lets one export at a time run ahead of its reader, because each takes a thread.
    turn: Arc<tokio::sync::Mutex<()>>,
    _tracked: Arc<()>,
}

/// The place of one frame in a spill file.
pub(super) struct Extent {
    offset: u64,
    len: usize,
}

impl Spill {
    pub(crate) fn new(env: &Env, disk: &Arc<dyn DatabaseDisk>, recipient: Recipient) -> Arc<Self> {
        Arc::new(Self {
            env: env.clone(),
            disk: Arc::clone(disk),
            recipient,
            not_before: env.clock.now() + SPILL_DELAY,
            remaining_bytes: Claim::default(),
            file: OnceLock::new(),
            file_bytes: AtomicU64::new(0),
            has_failed: AtomicBool::new(false),
            turn: Arc::default(),
            _tracked: disk.track_transfer(),
        })
    }

    pub(crate) fn is_on(&self, disk: &Arc<dyn DatabaseDisk>) -> bool {
        Arc::ptr_eq(&self.disk, disk)
    }

    /// Adds an export of about `expected_bytes`.
    pub(super) fn writer(self: &Arc<Self>, expected_bytes: u64) -> SpillWriter {
        self.remaining_bytes.fetch_add(expected_bytes, Ordering::Relaxed);
        SpillWriter { spill: Arc::clone(self), remaining_bytes: expected_bytes }
    }

    /// Reads a frame in the worker pool.
    pub(super) fn read(self: &Arc<Self>, extent: Extent) -> BoxFuture<'static, io::Result<Bytes>> {
        let (sender, receiver) = oneshot::channel();
        let spill = Arc::clone(self);
        let task = async move {
            let file = spill.file.get().expect("an extent has been written to the file");
            let mut frame = vec![0; extent.len];
            let result = file.read_exact_at(extent.offset, &mut frame);
            drop(sender.send(result.map(|()| frame.into())));
        };
        self.env.spawn.spawn("snapshots", &SpawnTarget::Pool, Box::pin(task));
        let stopped = |_| io::Error::other("the runtime has stopped");
        Box::pin(async move { receiver.await.map_err(stopped)? })
    }

    fn can_write(&self) -> bool {
        if self.env.clock.now() < self.not_before || self.has_failed.load(Ordering::Relaxed) {
            return false;
        }
        let fits = self.disk.has_room() && self.disk.try_claim(&self.remaining_bytes);
        if !fits && self.recipient == Recipient::Peer {
            self.disk.request_space_for_repair(self.remaining_bytes.load(Ordering::Relaxed));
        }
        fits
    }

    fn append(&self, frame: &[u8]) -> io::Result<Extent> {
        let file = match self.file.get() {
            Some(file) => file,
            None => {
                let created = self.disk.create_spill_file()?;
                self.file.get_or_init(|| created)
            }
        };
        let offset = self.file_bytes.fetch_add(frame.len() as u64, Ordering::Relaxed);
        file.write_at(offset, frame)?;
        Ok(Extent { offset, len: frame.len() })
    }
}

impl Drop for Spill {
    fn drop(&mut self) {
        // This may run on the event loop.
        if let Some(file) = self.file.take() {
            let task = Box::pin(async move { drop(file) });
            self.env.spawn.spawn("snapshots", &SpawnTarget::Pool, task);
        }
    }
}

/// The part that one export has in a [`Spill`].
pub(super) struct SpillWriter {
    spill: Arc<Spill>,
    /// Its part of `Spill::remaining_bytes`.
    remaining_bytes: u64,
}

impl SpillWriter {
    /// Resolves once the export should run although its reader has not started. No other export of
    /// the transfer does so until the result is dropped. The future blocks.
    pub(super) fn wait_for_turn(&self) -> impl Future<Output = impl Send + use<>> + use<> {
        let spill = Arc::clone(&self.spill);
        async move {
            spill.env.clock.sleep_until(spill.not_before).await;
            let turn = Arc::clone(&spill.turn).lock_owned().await;
            while !spill.can_write() {
                spill.env.sleep(ROOM_CHECK_INTERVAL).await;
            }
            turn
        }
    }

    /// Records that the export has produced `bytes`, whether or not they are spilled.
    pub(super) fn advance(&mut self, bytes: u64) {
        let bytes = bytes.min(self.remaining_bytes);
        self.remaining_bytes -= bytes;
        self.spill.remaining_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Appends `frame` to the file. Returns `None` if it is too early, there is no room, or the
    /// write has failed.
    pub(super) fn try_write(&self, frame: &[u8]) -> Option<Extent> {
        let spill = &self.spill;
        if !spill.can_write() {
            return None;
        }
        let result = spill.append(frame);
        if let Err(error) = &result {
            slog::warn!(spill.env.log, "cannot spill an export, so it waits for its reader";
                "error" => %error);
            spill.has_failed.store(true, Ordering::Relaxed);
        }
        result.ok()
    }
}

impl Drop for SpillWriter {
    fn drop(&mut self) {
        self.advance(self.remaining_bytes);
    }
}
