//! Log entry checksums, compatible with SOFAJRaft's, and the checksum of metadata.

use super::crc64::crc64;
use super::{LogEntry, LogId};
use crate::storage::StorageError;

impl LogEntry {
    /// Computes the checksum of the entry's type, ID, peers and data.
    pub fn compute_checksum(&self) -> u64 {
        self.checksum_with(Self::data_checksum(&self.data))
    }

    /// Computes the payload's contribution to the checksum. The result does not depend on the
    /// entry's index or term, so it can be computed before the entry is appended.
    pub fn data_checksum(data: &[u8]) -> u64 {
        crc64(data)
    }

    /// Computes the entry's checksum from a precomputed [`data_checksum`](Self::data_checksum).
    pub fn checksum_with(&self, data_checksum: u64) -> u64 {
        let mut sum = u64::from(self.kind as u8) ^ self.id.checksum() ^ data_checksum;
        if let Some(conf) = &self.conf {
            // As in SOFAJRaft, the checksum ignores the order of the peers. It also ignores which
            // list a peer is in: voters, learners, old voters or old learners.
            sum = conf.iter().fold(sum, |sum, peer| sum ^ peer.checksum());
        }
        sum
    }

    /// Computes the checksum and stores it in the entry.
    #[must_use]
    pub fn with_checksum(mut self) -> Self {
        self.checksum = Some(self.compute_checksum());
        self
    }

    /// Verifies the stored checksum. An entry without one passes.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Malformed`] if the stored checksum differs from the computed one.
    pub fn verify_checksum(&self) -> Result<(), StorageError> {
        let Some(expected) = self.checksum else { return Ok(()) };
        let actual = self.compute_checksum();
        if actual == expected {
            return Ok(());
        }
        let LogId { index, term } = self.id;
        let expected = expected.cast_signed();
        let actual = actual.cast_signed();
        Err(StorageError::Malformed(format!(
            "The log entry is corrupted, index={index}, term={term}, expectedChecksum={expected}, \
             realChecksum={actual}"
        )))
    }
}

/// Returns the CRC-32 (ISO-HDLC) of `bytes`.
pub(crate) fn crc32(bytes: &[u8]) -> u32 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, bytes) as u32
}
