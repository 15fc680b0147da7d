//! Encodes and decodes segment headers and batch headers. All integers are little-endian.
//!
//! A *segment* is one file of the log. Each write adds one *batch* of records to a segment.

use jraft_spi::format::{Format, UnsupportedFormat};
use std::fmt;

/// Offset of the first batch in a segment. The segment header has its own page, so appends never
/// rewrite it.
pub(super) const DATA_START: u64 = 4096;
/// Size of a segment header in bytes.
pub(super) const SEGMENT_HEADER_BYTES: usize = 64;
/// Size of a batch header in bytes.
pub(super) const BATCH_HEADER_BYTES: usize = 48;
/// Alignment of batches in bytes.
pub(super) const ALIGN: u64 = 8;
pub(super) const BATCH_MAGIC: [u8; 8] = *b"JRAFTBAT";
/// Starts each slot of `END`.
pub(super) const END_MAGIC: [u8; 8] = *b"JRAFTEND";
/// `FORMAT` and every segment state its version.
pub(crate) const DATA_DIRECTORY: Format = Format::new("data directory", 3..=3);

const SEGMENT_MAGIC: [u8; 8] = *b"JRAFTWAL";

/// A segment and a byte offset in it. Positions compare in log order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) segment: u64,
    pub(super) offset: u64,
}

impl Position {
    pub(super) const fn new(segment: u64, offset: u64) -> Self {
        Self { segment, offset }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.segment, self.offset)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    /// The segment's sequence number. A number is used again only if recovery discarded the segment
    /// that had it.
    pub(super) sequence: u64,
    /// File size at creation.
    pub(super) file_size: u64,
    /// A random value that is chosen anew each time the file is created or recycled.
    pub(super) salt: u64,
    /// ID of the data directory.
    pub(super) directory_id: u64,
    /// Whether the file was zero-filled at creation. If not, it is a recycled file, which contains
    /// stale records.
    pub(super) zeroed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum HeaderError {
    Magic,
    Version(UnsupportedFormat),
    Checksum,
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> [u8; SEGMENT_HEADER_BYTES] {
        let mut out = [0; SEGMENT_HEADER_BYTES];
        out[..8].copy_from_slice(&SEGMENT_MAGIC);
        put_u32(&mut out, 8, DATA_DIRECTORY.newest().into());
        put_u32(&mut out, 12, u32::from(self.zeroed));
        put_u64(&mut out, 16, self.sequence);
        put_u64(&mut out, 24, self.file_size);
        put_u64(&mut out, 32, self.salt);
        put_u64(&mut out, 40, self.directory_id);
        let crc = crc32fast::hash(&out[..60]);
        put_u32(&mut out, 60, crc);
        out
    }

    pub(super) fn decode(bytes: &[u8; SEGMENT_HEADER_BYTES]) -> Result<Self, HeaderError> {
        if bytes[..8] != SEGMENT_MAGIC {
            return Err(HeaderError::Magic);
        }
        if crc32fast::hash(&bytes[..60]) != get_u32(bytes, 60) {
            return Err(HeaderError::Checksum);
        }
        DATA_DIRECTORY.check(get_u32(bytes, 8)).map_err(HeaderError::Version)?;
        Ok(Self {
            sequence: get_u64(bytes, 16),
            file_size: get_u64(bytes, 24),
            salt: get_u64(bytes, 32),
            directory_id: get_u64(bytes, 40),
            zeroed: get_u32(bytes, 12) != 0,
        })
    }

    /// Returns the initial value for the segment's checksums. It depends on the salt, so stale
    /// records in a recycled file fail verification.
    pub(super) fn checksum_seed(&self) -> u32 {
        get_u32(&self.encode(), 60)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchHeader {
    /// Offset of this batch in its segment.
    pub(super) offset: u64,
    /// Total size of the records in bytes, excluding padding.
    pub(super) length: u32,
    /// The durable watermark: the log was durable up to this position when this batch was written.
    pub(super) durable: Position,
    /// The checksum chain before the first record. See [`extend_chain`].
    pub(super) chain_before: u32,
    /// The checksum chain after the last record.
    pub(super) chain_after: u32,
}

impl BatchHeader {
    pub(super) fn encode(&self, seed: u32) -> [u8; BATCH_HEADER_BYTES] {
        let mut out = [0; BATCH_HEADER_BYTES];
        out[..8].copy_from_slice(&BATCH_MAGIC);
        put_u32(&mut out, 12, self.length);
        put_u64(&mut out, 16, self.offset);
        put_u64(&mut out, 24, self.durable.segment);
        put_u64(&mut out, 32, self.durable.offset);
        put_u32(&mut out, 40, self.chain_before);
        put_u32(&mut out, 44, self.chain_after);
        let crc = crc32(seed, &out[12..]);
        put_u32(&mut out, 8, crc);
        out
    }

    /// Decodes the header at the start of `bytes`. Returns `None` unless it is intact and was
    /// written at `offset` with this `seed`.
    pub(super) fn decode(bytes: &[u8], offset: u64, seed: u32) -> Option<Self> {
        let bytes = bytes.first_chunk::<BATCH_HEADER_BYTES>()?;
        let is_valid = bytes[..8] == BATCH_MAGIC
            && crc32(seed, &bytes[12..]) == get_u32(bytes, 8)
            && get_u64(bytes, 16) == offset;
        is_valid.then(|| Self {
            offset,
            length: get_u32(bytes, 12),
            durable: Position::new(get_u64(bytes, 24), get_u64(bytes, 32)),
            chain_before: get_u32(bytes, 40),
            chain_after: get_u32(bytes, 44),
        })
    }

    /// Returns the offset after the last record.
    pub(super) fn records_end(&self) -> u64 {
        self.offset + BATCH_HEADER_BYTES as u64 + u64::from(self.length)
    }

    /// Returns the offset of the next batch.
    pub(super) fn end(&self) -> u64 {
        self.records_end().next_multiple_of(ALIGN)
    }
}

/// Adds a record's header checksum to the *checksum chain* of a segment, which starts with the
/// segment's seed. The chain exposes an intact record that an earlier, torn write has left behind.
pub(super) const fn extend_chain(chain: u32, checksum: u32) -> u32 {
    chain.wrapping_mul(31).wrapping_add(checksum)
}

/// Computes a CRC-32 with `seed` as the initial value.
pub(super) fn crc32(seed: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(seed);
    hasher.update(bytes);
    hasher.finalize()
}

pub(super) fn get_u32(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(*bytes[offset..].first_chunk().expect("caller checked the length"))
}

pub(super) fn get_u64(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(*bytes[offset..].first_chunk().expect("caller checked the length"))
}

pub(super) fn put_u32(bytes: &mut [u8], offset: usize, value: u32) {
    bytes[offset..offset + 4].copy_from_slice(&value.to_le_bytes());
}

pub(super) fn put_u64(bytes: &mut [u8], offset: usize, value: u64) {
    bytes[offset..offset + 8].copy_from_slice(&value.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_header_round_trips_and_classifies_errors() {
        let header = SegmentHeader {
            sequence: 7,
            file_size: 1 << 26,
            salt: u64::MAX,
            directory_id: 9,
            zeroed: true,
        };
        let bytes = header.encode();
        assert_eq!(SegmentHeader::decode(&bytes), Ok(header));
        for offset in 0..bytes.len() {
            let mut flipped = bytes;
            flipped[offset] ^= 1;
            let expected = match offset {
                0..8 => HeaderError::Magic,
                _ => HeaderError::Checksum,
            };
            assert_eq!(SegmentHeader::decode(&flipped), Err(expected), "{offset}");
        }
    }

    #[test]
    fn batch_header_is_bound_to_offset_and_seed() {
        let durable = Position::new(6, 4096);
        let header =
            BatchHeader { offset: 4104, length: 99, durable, chain_before: 2, chain_after: 5 };
        let bytes = header.encode(3);
        assert_eq!(BatchHeader::decode(&bytes, 4104, 3), Some(header));
        assert_eq!(BatchHeader::decode(&bytes, 4112, 3), None);
        assert_eq!(BatchHeader::decode(&bytes, 4104, 4), None);
        assert_eq!(BatchHeader::decode(&bytes[..47], 4104, 3), None);
        for offset in 0..bytes.len() {
            let mut flipped = bytes;
            flipped[offset] ^= 1;
            assert_eq!(BatchHeader::decode(&flipped, 4104, 3), None, "{offset}");
        }
        assert_eq!((header.records_end(), header.end()), (4251, 4256));
    }
}
