//! Checksums of log entries, the same as in Java.

use super::crc64::crc64;
use super::{LogEntry, LogIndex, Term};

/// An entry whose checksum does not fit its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "The log entry is corrupted, index={index}, term={term}, expectedChecksum={}, realChecksum={}",
    .expected.cast_signed(), .actual.cast_signed()
)]
pub struct ChecksumMismatch {
    /// Index of the entry.
    pub index: LogIndex,
    /// Term of the entry.
    pub term: Term,
    /// The checksum the entry carries.
    pub expected: u64,
    /// The checksum of what it holds.
    pub actual: u64,
}

impl LogEntry {
    /// The checksum of what the entry holds: its type, id, peers and data.
    pub fn compute_checksum(&self) -> u64 {
        self.checksum_with(Self::data_checksum(&self.data))
    }

    /// The part of the checksum that the data of an entry contribute, whatever its place in the log.
    pub fn data_checksum(data: &[u8]) -> u64 {
        crc64(data)
    }

    /// The same, given [`Self::data_checksum`] of the data.
    pub fn checksum_with(&self, data: u64) -> u64 {
        let mut sum = u64::from(self.kind as u8) ^ self.id.checksum() ^ data;
        if let Some(conf) = &self.conf {
            // Xor on purpose: the order of the peers and the list they are in do not count, as in Java.
            sum = conf.iter().fold(sum, |sum, peer| sum ^ peer.checksum());
        }
        sum
    }

    /// The entry, carrying its checksum.
    #[must_use]
    pub fn with_checksum(mut self) -> Self {
        self.checksum = Some(self.compute_checksum());
        self
    }

    /// Compares the checksum the entry carries, if any, with that of what it holds.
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
    fn mismatch_reads_as_java_says_it() {
        let text =
            ChecksumMismatch { index: LogIndex(5), term: Term(1), expected: u64::MAX, actual: 7 };
        assert_eq!(
            text.to_string(),
            "The log entry is corrupted, index=5, term=1, expectedChecksum=-1, realChecksum=7"
        );
    }
}
