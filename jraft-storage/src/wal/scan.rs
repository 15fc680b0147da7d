//! Reads and verifies a segment's batches during recovery, and searches for batch headers after the
//! point where replay stopped.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use jraft_spi::storage::StorageError;

use super::format::{ALIGN, BATCH_HEADER_BYTES, BATCH_MAGIC, BatchHeader, Position, extend_chain};
use super::pool::ZEROS;
use super::record::{Record, RecordError};
use super::segment::{Segment, record_error};

/// A sliding read buffer over a segment.
pub(super) struct SegmentReader {
    segment: Arc<Segment>,
    start: u64,
    bytes: Vec<u8>,
    /// The minimum size of a read.
    read_ahead: u64,
}

/// A batch in which all headers are verified.
pub(super) struct Batch<'a> {
    pub(super) header: BatchHeader,
    /// The records with their bodies. A corrupt body is `None`.
    pub(super) records: Vec<(Record, Option<&'a [u8]>)>,
}

/// The reason why there is no valid batch at an offset.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum InvalidBatch {
    /// No batch starts there, as at the end of a segment's batches.
    NoHeader,
    /// The header is valid, but the batch fails verification for the given reason.
    Corrupt(&'static str),
}

impl fmt::Display for InvalidBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoHeader => "no valid batch header",
            Self::Corrupt(reason) => reason,
        })
    }
}

/// The result of scanning the rest of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TailScan {
    /// The highest durable watermark in any valid batch header. A header's watermark is the
    /// position up to which the log had been fsynced when that batch was written.
    pub(super) durable_watermark: Option<Position>,
    /// The offset at which the last batch or unreadable page ends, or the start offset of the scan
    /// if it found neither.
    pub(super) batches_end: u64,
    /// The offset after the last non-zero byte. If all bytes are zero, the start offset of the
    /// scan.
    pub(super) nonzero_bytes_end: u64,
}

impl SegmentReader {
    pub(super) fn new(segment: Arc<Segment>) -> Self {
        Self { read_ahead: WINDOW_BYTES, ..Self::unbuffered(segment) }
    }

    /// Creates a reader that reads only the requested bytes.
    pub(super) fn unbuffered(segment: Arc<Segment>) -> Self {
        Self { segment, start: 0, bytes: Vec::new(), read_ahead: 0 }
    }

    /// Returns `length` bytes at `offset`, or fewer at the end of the segment.
    pub(super) fn slice(&mut self, offset: u64, length: u64) -> Result<&[u8], StorageError> {
        let size = self.segment.header.file_size;
        let end = offset.saturating_add(length).min(size);
        let buffered_range = self.start..self.start + self.bytes.len() as u64;
        if offset < buffered_range.start || end > buffered_range.end {
            let read_len =
                (end.saturating_sub(offset)).max(self.read_ahead).min(size.saturating_sub(offset));
            let read_len = usize::try_from(read_len).expect("range is within one segment");
            if self.bytes.len() < read_len {
                self.bytes = vec![0; read_len];
            }
            self.bytes.truncate(read_len);
            let len = self.segment.read_at(offset, &mut self.bytes)?;
            self.bytes.truncate(len);
            self.start = offset;
        }
        let to_index = |position: u64| ((position - self.start) as usize).min(self.bytes.len());
        Ok(&self.bytes[to_index(offset)..to_index(end.max(offset))])
    }

    /// Reads and verifies the batch at `offset`. It must continue the checksum chain `chain`.
    ///
    /// The inner error is a failed verification, which may just be the end of the log. The outer
    /// error is fatal.
    pub(super) fn read_batch(
        &mut self,
        offset: u64,
        chain: u32,
    ) -> Result<Result<Batch<'_>, InvalidBatch>, StorageError> {
        let checksum_seed = self.segment.checksum_seed;
        let head = self.slice(offset, BATCH_HEADER_BYTES as u64)?;
        let Some(header) = BatchHeader::decode(head, offset, checksum_seed) else {
            return Ok(Err(InvalidBatch::NoHeader));
        };
        if header.end() > self.segment.header.file_size {
            return Ok(Err(InvalidBatch::Corrupt("batch extends past the end of the segment")));
        }
        if header.chain_before != chain {
            return Ok(Err(InvalidBatch::Corrupt("batch does not continue the checksum chain")));
        }
        let segment = Arc::clone(&self.segment);
        let records_start = offset + BATCH_HEADER_BYTES as u64;
        let body = self.slice(records_start, header.end() - records_start)?;
        match verify(&header, body, checksum_seed) {
            Ok(batch) => Ok(Ok(batch)),
            Err(RecordError::Corrupt(reason)) => Ok(Err(InvalidBatch::Corrupt(reason))),
            // Fail instead of discarding the batch as a torn write: the record is intact, and may
            // have been acknowledged.
            Err(unsupported) => Err(record_error(&segment.path, offset, None, None, unsupported)),
        }
    }

    /// Returns whether `range` consists of intact, consecutive batches.
    pub(super) fn has_intact_batches(&mut self, range: Range<u64>) -> Result<bool, StorageError> {
        let Some(first) = self.find_header(range.start)? else { return Ok(false) };
        let mut offset = range.start;
        let mut chain = first.chain_before;
        while offset < range.end {
            let Ok(batch) = self.read_batch(offset, chain)? else { return Ok(false) };
            if batch.records.iter().any(|(_, body)| body.is_none()) {
                return Ok(false);
            }
            offset = batch.header.end();
            chain = batch.header.chain_after;
        }
        Ok(true)
    }

    /// Returns the first valid batch header at or after `start`, which must be aligned.
    pub(super) fn find_header(&mut self, start: u64) -> Result<Option<BatchHeader>, StorageError> {
        let checksum_seed = self.segment.checksum_seed;
        // Chunks overlap, so that a header that spans a boundary is still found.
        let step = CHUNK_BYTES as usize - BATCH_HEADER_BYTES;
        for offset in (start..self.segment.header.file_size).step_by(step) {
            let bytes = self.slice(offset, CHUNK_BYTES)?;
            if bytes == &ZEROS[..bytes.len()] {
                continue;
            }
            for at in (0..bytes.len()).step_by(ALIGN as usize) {
                let header = BatchHeader::decode(&bytes[at..], offset + at as u64, checksum_seed);
                if header.is_some() {
                    return Ok(header);
                }
            }
        }
        Ok(None)
    }

    /// Searches every aligned offset at or after `start` for valid batch headers.
    pub(super) fn scan_tail(&mut self, start: u64) -> Result<TailScan, StorageError> {
        let size = self.segment.header.file_size;
        let checksum_seed = self.segment.checksum_seed;
        let mut tail =
            TailScan { durable_watermark: None, batches_end: start, nonzero_bytes_end: start };
        let mut offset = start.next_multiple_of(ALIGN);
        while offset < size {
            let bytes = self.slice(offset, CHUNK_BYTES)?;
            let step = bytes.len().min(CHUNK_BYTES as usize - BATCH_HEADER_BYTES);
            if step == 0 {
                break;
            }
            if bytes != &ZEROS[..bytes.len()] {
                tail.scan_chunk(bytes, offset, checksum_seed);
            }
            // Chunks overlap, so that a header that spans a boundary is still found.
            offset += (step as u64).next_multiple_of(ALIGN);
        }
        if let Some(unreadable_end) = self.segment.unreadable_end() {
            tail.batches_end = tail.batches_end.max(unreadable_end);
        }
        tail.batches_end = tail.batches_end.min(size);
        Ok(tail)
    }
}

impl TailScan {
    fn scan_chunk(&mut self, bytes: &[u8], offset: u64, checksum_seed: u32) {
        if let Some(last_nonzero) = bytes.iter().rposition(|&byte| byte != 0) {
            self.nonzero_bytes_end = self.nonzero_bytes_end.max(offset + last_nonzero as u64 + 1);
        }
        for i in (0..bytes.len()).step_by(ALIGN as usize) {
            if !bytes[i..].starts_with(&BATCH_MAGIC) {
                continue;
            }
            if let Some(header) = BatchHeader::decode(&bytes[i..], offset + i as u64, checksum_seed)
            {
                self.durable_watermark = self.durable_watermark.max(Some(header.durable));
                self.batches_end = self.batches_end.max(header.end());
            }
        }
    }
}

fn verify<'a>(header: &BatchHeader, bytes: &'a [u8], seed: u32) -> Result<Batch<'a>, RecordError> {
    let mut rest = bytes.get(..header.length as usize).ok_or("truncated batch")?;
    let mut chain = header.chain_before;
    let mut records = Vec::new();
    while !rest.is_empty() {
        let record = Record::parse(rest, header.records_end() - rest.len() as u64, seed)?;
        let bytes = rest.split_off(..record.length).ok_or("truncated record")?;
        chain = extend_chain(chain, record.checksum);
        records.push((record, record.body(bytes).ok()));
    }
    if chain != header.chain_after {
        return Err(RecordError::Corrupt("the records do not belong to their batch"));
    }
    Ok(Batch { header: *header, records })
}

/// Minimum read size, which is large enough for several typical batches.
const WINDOW_BYTES: u64 = 4 << 20;
/// Bytes examined per step of `scan_tail`.
const CHUNK_BYTES: u64 = ZEROS.len() as u64;
