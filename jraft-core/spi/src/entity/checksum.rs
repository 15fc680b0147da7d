//! Log entry checksums, compatible with SOFAJRaft's.

use super::crc64::crc64;
use super::{LogEntry, LogIndex, Term};

/// The error for an entry whose stored checksum does not match its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "The log entry is corrupted, index={index}, term={term}, expectedChecksum={}, realChecksum={}",
    .expected.cast_signed(), .actual.cast_signed()
)]
pub struct ChecksumMismatch {
    /// The index of the entry.
    pub index: LogIndex,
    /// The term of the entry.
    pub term: Term,
    /// The checksum stored in the entry.
    pub expected: u64,
    /// The checksum computed from the content.
    pub actual: u64,
}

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
    /// Returns [`ChecksumMismatch`] if the stored checksum differs from the computed one.
    pub fn verify_checksum(&self) -> Result<(), ChecksumMismatch> {
        let Some(expected) = self.checksum else { return Ok(()) };
        let actual = self.compute_checksum();
        if actual == expected {
            return Ok(());
        }
        Err(ChecksumMismatch { index: self.id.index, term: self.id.term, expected, actual })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mismatch_message_matches_sofajraft() {
        let mismatch =
            ChecksumMismatch { index: LogIndex(5), term: Term(1), expected: u64::MAX, actual: 7 };
        assert_eq!(
            mismatch.to_string(),
            "The log entry is corrupted, index=5, term=1, expectedChecksum=-1, realChecksum=7"
        );
    }
}
