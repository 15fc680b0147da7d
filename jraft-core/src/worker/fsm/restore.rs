//! Loads the snapshot at startup. After a restore, its database may have remained in the backup.

use std::io::{self, BufReader, Read};
use std::sync::Arc;

use bytes::Buf;
use jraft_consensus::ids::JobId;
use jraft_spi::snapshot::{FileChecksum, OMITTED_FILE, SnapshotFiles};

use super::FsmWorker;
use crate::state_machine::{OpenExport, SnapshotReader};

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
        let snapshot = SnapshotReader::new(snapshot);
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
