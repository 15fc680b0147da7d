//! Loads what only a restored snapshot has: a database that has remained in the backup, and the
//! [log of a stopped member](crate::state_machine::log_file).

use std::io::{self, BufReader, Read};
use std::sync::Arc;

use bytes::Buf;
use jraft_consensus::ids::JobId;
use jraft_spi::snapshot::{FileChecksum, OMITTED_FILE, SnapshotFiles};
use jraft_spi::{LogEntry, LogIndex};

use super::FsmWorker;
use crate::state_machine::log_file::{self, LOG_FILE};
use crate::state_machine::{
    ApplyError, DATABASE_FILE, Entries, HostedMachine, LIBRARY_STATE_FILE, OpenExport, Position,
    Positions, Slot, SnapshotReader,
};

const BUFFER_BYTES: usize = 128 << 10;

impl FsmWorker {
    pub(super) async fn load_at_startup(&mut self, export: Option<OpenExport>) {
        let snapshot = self.snapshots.as_ref().and_then(|worker| worker.newest());
        let snapshot = snapshot.expect("a node must have a snapshot to load");
        let last = snapshot.table().last.id;
        match self.import_omitted_database(snapshot, export).await {
            Ok(()) => self.load_snapshot(JobId::default()),
            Err(error) => self.on_load_failed(JobId::default(), last, &error.to_string()),
        }
    }

    async fn import_omitted_database(
        &mut self,
        snapshot: Arc<dyn SnapshotFiles>,
        export: Option<OpenExport>,
    ) -> io::Result<()> {
        let snapshot = SnapshotReader::new(snapshot, Position::NONE);
        if !snapshot.has_file(OMITTED_FILE) {
            return Ok(());
        }
        let mut description = &snapshot.read(OMITTED_FILE)?[..];
        let expected = (description.try_get_u64()?, description.try_get_u32()?);
        let message = "its restore was interrupted: start again with `recover_from`. To restore \
                       another backup, use an empty data directory";
        let file = export.ok_or_else(|| io::Error::other(message))?.await?;
        let file = VerifiedFile { file, checksum: FileChecksum::default(), expected };
        self.import(snapshot.members(), &mut BufReader::with_capacity(BUFFER_BYTES, file))
    }
}

/// A file whose last read fails unless it has the `expected` size and CRC-32.
struct VerifiedFile {
    file: Box<dyn Read + Send>,
    checksum: FileChecksum,
    expected: (u64, u32),
}

impl Read for VerifiedFile {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read(buf)?;
        self.checksum.update(&buf[..len]);
        if len == 0 && self.checksum.size_and_crc() != self.expected {
            return Err(io::Error::other("the backup is not the one with which the restore began"));
        }
        Ok(len)
    }
}

/// Loads a snapshot that has a [`LOG_FILE`], and applies its entries.
pub(super) fn load_with_log(
    machine: &mut dyn HostedMachine,
    positions: &Positions,
    snapshot: &SnapshotReader,
) -> Result<(), ApplyError> {
    let mut log = snapshot.open(LOG_FILE)?;
    let state_index = log_file::read_state_index(&mut log)?;
    // The export was copied if the restore began with another start method.
    let has_export = snapshot.has_file(DATABASE_FILE) && snapshot.has_file(LIBRARY_STATE_FILE);
    if has_export {
        machine.import(&mut snapshot.open(DATABASE_FILE)?)?;
    }
    let is_imported = has_export || snapshot.has_file(OMITTED_FILE);
    if is_imported {
        machine.load_library_state(snapshot)?;
    } else if positions.is_on_disk {
        return Err(ApplyError::new(
            "the backup of a stopped member cannot be converted: restore it with the application \
             that wrote it, and back up that group",
        ));
    } else if state_index > LogIndex::ZERO {
        machine.on_snapshot_load(snapshot)?;
    }

    while let Some(entry) = log_file::read_entry(&mut log)? {
        let index = entry.id.index;
        apply_entry(machine, positions, entry, /* is_in_state */ index <= state_index)
            .map_err(|error| format!("cannot apply entry {index} of the backup: {error}"))?;
    }
    // This stores the position of the snapshot.
    if is_imported { machine.load_application_state(snapshot) } else { Ok(()) }
}

fn apply_entry(
    machine: &mut dyn HostedMachine,
    positions: &Positions,
    entry: LogEntry,
    is_in_state: bool,
) -> Result<(), ApplyError> {
    let batch = [entry];
    let mut slots = [Slot::default()];
    let mut publish = |_| {};
    let mut entries = Entries::new(&batch, &mut slots, positions, &mut publish, &|| false);
    if is_in_state {
        machine.update_library_state(&mut entries)?;
    } else {
        machine.on_apply(&mut entries)?;
    }
    entries.check_consumed()
}
