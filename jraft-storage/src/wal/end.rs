//! The `END` file, which records how far the log is durable and whether it has lost data.
//!
//! The log alone cannot show that its newest segment was deleted, or that its last batch was
//! durable before it became unreadable. `END` is a separate file, so it survives such damage. It
//! only ever names a position that is already durable, so a crash cannot leave it ahead of the log.
//!
//! The file has two *slots*, which are written in turn. Recovery uses the valid slot with the
//! higher sequence number. `FORMAT.md` specifies the bytes.
//!
//! The test `end_never_names_unsynced_writes` checks that `END` is never ahead of the log.
//! `deleted_newest_segment_is_data_loss_even_right_after_crash` and
//! `zeroed_last_block_is_data_loss_after_close` check that it reveals the damage.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use jraft_spi::storage::StorageError;
use parking_lot::Mutex;
use slog::{Logger, warn};

use super::format::{END_MAGIC, Position, get_u32, get_u64, put_u32, put_u64};
use crate::disk::{Context, Disk, DiskFile, read_or_fill, replace_atomically};

/// The content of a slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct EndRecord {
    /// The log is durable up to this position.
    pub(super) durable: Position,
    /// Describes a data loss that is not yet recorded in the state of every group.
    pub(super) data_loss: Option<String>,
}

/// What [`EndFile::open`] found.
pub(super) enum EndState {
    Valid(EndRecord),
    Missing,
    /// The file exists, but neither slot is valid.
    Corrupt,
}

/// An open `END` file.
pub(super) struct EndFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    directory_id: u64,
    /// Locked only briefly, never during I/O.
    pending: Mutex<Pending>,
    /// Locked while a slot is written.
    slots: Mutex<Slots>,
    log: Logger,
}

/// The record that the slots should contain.
#[derive(Default)]
struct Pending {
    record: EndRecord,
    /// The number of slots that do not contain `record` yet.
    outdated_slots: u8,
}

#[derive(Default)]
struct Slots {
    /// `None` if the next write must create the file.
    file: Option<Arc<dyn DiskFile>>,
    /// The sequence number of the newer slot.
    sequence: u64,
    /// Set when the engine is dropped. Another engine may then own the directory.
    is_closed: bool,
}

impl EndFile {
    /// Reads the file at `path` without changing it.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        path: PathBuf,
        directory_id: u64,
        log: Logger,
    ) -> Result<(Self, EndState), StorageError> {
        let mut slots = Slots::default();
        let mut state = EndState::Missing;
        if disk.exists(&path).context("stat", &path)? {
            let file = disk.open(&path).context("open", &path)?;
            let mut bytes = vec![0; FILE_BYTES];
            let length = read_or_fill(&*file, 0, &mut bytes).context("read", &path)?.len;
            let valid_slots =
                bytes.chunks(SLOT_DISTANCE).filter_map(|slot| decode(slot, directory_id));
            state = EndState::Corrupt;
            if let Some((sequence, record)) = valid_slots.max_by_key(|(sequence, _)| *sequence) {
                slots.sequence = sequence;
                slots.file = (length == FILE_BYTES).then_some(file);
                state = EndState::Valid(record);
            }
        }
        let slots = Mutex::new(slots);
        Ok((Self { disk, path, directory_id, pending: Mutex::default(), slots, log }, state))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Persists `record` in both slots.
    pub(super) fn store(&self, record: EndRecord) -> Result<(), StorageError> {
        *self.pending.lock() = Pending { record, outdated_slots: 2 };
        self.write_slot()?;
        self.write_slot()
    }

    /// Notes that the log is durable up to `durable`. Performs no I/O.
    pub(super) fn advance(&self, durable: Position) {
        let mut pending = self.pending.lock();
        pending.record.durable = durable;
        pending.outdated_slots = 2;
    }

    /// Returns whether [`Self::write_slot`] has anything to write.
    pub(super) fn is_outdated(&self) -> bool {
        self.pending.lock().outdated_slots > 0
    }

    /// Calls [`Self::try_write_slot`] for both slots.
    pub(super) fn try_write_both_slots(&self) {
        if self.try_write_slot() {
            self.try_write_slot();
        }
    }

    /// Like [`Self::write_slot`], but returns `false` instead of an error. A failure only delays
    /// the detection of corruption, until a later call succeeds.
    pub(super) fn try_write_slot(&self) -> bool {
        let Err(error) = self.write_slot() else { return true };
        // A full disk is reported elsewhere. It affects `END` on a copy-on-write file system.
        if error.is_full() {
            return false;
        }
        // After any other error the file may be unusable, so the next call replaces it.
        let was_open = self.slots.lock().file.take().is_some();
        if was_open {
            warn!(self.log, "cannot record the end of the log, retrying"; "error" => %error);
        }
        false
    }

    /// Persists the latest record in the older slot, unless both slots contain it.
    fn write_slot(&self) -> Result<(), StorageError> {
        let slots = &mut *self.slots.lock();
        if slots.is_closed || !self.is_outdated() {
            return Ok(());
        }
        let record = self.pending.lock().record.clone();
        let sequence = slots.sequence.wrapping_add(1);
        let slot = encode(&record, self.directory_id, sequence);
        let offset = (sequence % 2) as usize * SLOT_DISTANCE;
        let path = &self.path;
        if let Some(file) = &slots.file {
            file.write_at(offset as u64, &slot).context_or_disk_full("write", path)?;
            file.sync_data().context_or_disk_full("fsync", path)?;
        } else {
            let mut bytes = vec![0; FILE_BYTES];
            for page in bytes.chunks_mut(SLOT_DISTANCE) {
                page[..SLOT_BYTES].copy_from_slice(&slot);
            }
            replace_atomically(&*self.disk, path, &bytes)?;
            slots.file = Some(self.disk.open(path).context("open", path)?);
        }
        slots.sequence = sequence;
        let mut pending = self.pending.lock();
        if pending.record == record {
            pending.outdated_slots -= 1;
        }
        Ok(())
    }

    /// Waits for a write in progress, and prevents further writes.
    pub(super) fn close(&self) {
        *self.slots.lock() = Slots { is_closed: true, ..Slots::default() };
    }
}

fn encode(record: &EndRecord, directory_id: u64, sequence: u64) -> [u8; SLOT_BYTES] {
    let text = record.data_loss.as_deref().unwrap_or_default().as_bytes();
    let text = &text[..text.len().min(CHECKSUM_OFFSET - TEXT_OFFSET)];
    let mut slot = [0; SLOT_BYTES];
    slot[..8].copy_from_slice(&END_MAGIC);
    put_u64(&mut slot, 8, directory_id);
    put_u64(&mut slot, 16, sequence);
    put_u64(&mut slot, 24, record.durable.segment);
    put_u64(&mut slot, 32, record.durable.offset);
    put_u32(&mut slot, 40, text.len() as u32);
    slot[TEXT_OFFSET..][..text.len()].copy_from_slice(text);
    let checksum = crc32fast::hash(&slot[..CHECKSUM_OFFSET]);
    put_u32(&mut slot, CHECKSUM_OFFSET, checksum);
    slot
}

/// Returns the sequence number and the content of a valid slot of this directory.
fn decode(slot: &[u8], directory_id: u64) -> Option<(u64, EndRecord)> {
    let is_valid = slot.starts_with(&END_MAGIC)
        && crc32fast::hash(&slot[..CHECKSUM_OFFSET]) == get_u32(slot, CHECKSUM_OFFSET)
        && get_u64(slot, 8) == directory_id;
    let text = slot[TEXT_OFFSET..CHECKSUM_OFFSET].get(..get_u32(slot, 40) as usize)?;
    let record = EndRecord {
        durable: Position::new(get_u64(slot, 24), get_u64(slot, 32)),
        data_loss: (!text.is_empty()).then(|| String::from_utf8_lossy(text).into_owned()),
    };
    is_valid.then_some((get_u64(slot, 16), record))
}

/// The name of the file.
pub(super) const END: &str = "END";
/// A slot fills one sector, so that it is written atomically.
const SLOT_BYTES: usize = 512;
/// Each slot has its own page, so that one bad page cannot destroy both.
const SLOT_DISTANCE: usize = 4096;
const FILE_BYTES: usize = 2 * SLOT_DISTANCE;
const TEXT_OFFSET: usize = 44;
const CHECKSUM_OFFSET: usize = SLOT_BYTES - 4;
