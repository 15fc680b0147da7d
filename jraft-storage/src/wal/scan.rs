//! Reads and verifies a segment's batches during recovery, and searches for batch headers after the
//! point where replay stopped.

use std::sync::Arc;

use jraft_spi::storage::StorageError;

use super::format::{ALIGN, BATCH_HEADER, BATCH_MAGIC, BatchHeader, Position};
use super::pool::ZEROS;
use super::record::{Record, RecordError};
use super::segment::Segment;
use crate::disk::Context;

/// A sliding read buffer over a segment.
pub(super) struct Window {
    segment: Arc<Segment>,
    start: u64,
    bytes: Vec<u8>,
}

/// A verified batch.
pub(super) struct Batch {
    pub(super) header: BatchHeader,
    /// The records and their offsets in the segment.
    pub(super) records: Vec<(u64, Record)>,
    /// Checksum of the last record.
    pub(super) chain: u32,
}

/// The result of scanning the rest of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TailScan {
    /// The highest durable watermark in any valid batch header.
    pub(super) durable: Option<Position>,
    /// End of the last batch found, or the start of the scan.
    pub(super) batches_end: u64,
    /// End of the last non-zero byte, or the start of the scan.
    pub(super) bytes_end: u64,
}

impl Window {
    pub(super) fn new(segment: Arc<Segment>) -> Self {
        Self { segment, start: 0, bytes: Vec::new() }
    }

    /// Returns `length` bytes at offset `at`, or fewer at the end of the segment.
    pub(super) fn slice(&mut self, at: u64, length: u64) -> Result<&[u8], StorageError> {
        let size = self.segment.header.bytes;
        let end = at.saturating_add(length).min(size);
        let held = self.start..self.start + self.bytes.len() as u64;
        if at < held.start || end > held.end {
            let wanted = (end.saturating_sub(at)).max(WINDOW).min(size.saturating_sub(at));
            let wanted = usize::try_from(wanted).expect("range is within one segment");
            if self.bytes.len() < wanted {
                self.bytes = vec![0; wanted];
            }
            self.bytes.truncate(wanted);
            let path = &self.segment.path;
            let read = self.segment.file()?.read_at(at, &mut self.bytes).context("read", path)?;
            self.bytes.truncate(read);
            self.start = at;
        }
        let inside = |position: u64| ((position - self.start) as usize).min(self.bytes.len());
        Ok(&self.bytes[inside(at)..inside(end.max(at))])
    }

    /// Reads and verifies the batch at `at`, which must continue the checksum `chain`.
    ///
    /// The inner error is a failed verification, which may just be the end of the log. The outer
    /// error is fatal.
    pub(super) fn batch(
        &mut self,
        at: u64,
        chain: u32,
    ) -> Result<Result<Batch, &'static str>, StorageError> {
        let seed = self.segment.seed;
        let head = self.slice(at, BATCH_HEADER as u64)?;
        let Some(header) = BatchHeader::decode(head, at, seed) else {
            return Ok(Err("no valid batch header"));
        };
        if header.end() > self.segment.header.bytes {
            return Ok(Err("batch extends past the end of the segment"));
        }
        if header.chain != chain {
            return Ok(Err("batch does not continue the checksum chain"));
        }
        let body = self.slice(at + BATCH_HEADER as u64, header.end() - at - BATCH_HEADER as u64)?;
        match verify(&header, body) {
            Ok(batch) => Ok(Ok(batch)),
            Err(RecordError::Corrupt(reason)) => Ok(Err(reason)),
            // Do not treat this as a torn tail: the record may have been acknowledged.
            Err(RecordError::Unsupported(reason)) => Err(StorageError::Other(format!(
                "{}: {reason} in the batch at byte {at}; the log was written by a newer \
                 version of jraft, use that version",
                self.segment.path.display()
            ))),
        }
    }

    /// Returns the bytes of a record in a verified batch.
    pub(super) fn record(&mut self, at: u64, record: &Record) -> Result<&[u8], StorageError> {
        self.slice(at, record.length as u64)
    }

    /// Searches every aligned offset at or after `from` for valid batch headers.
    pub(super) fn scan_tail(&mut self, from: u64) -> Result<TailScan, StorageError> {
        let size = self.segment.header.bytes;
        let seed = self.segment.seed;
        let mut found = TailScan { durable: None, batches_end: from, bytes_end: from };
        let mut at = from.next_multiple_of(ALIGN);
        while at < size {
            let bytes = self.slice(at, CHUNK)?;
            let step = bytes.len().min(CHUNK as usize - BATCH_HEADER);
            if step == 0 {
                break;
            }
            if bytes != &ZEROS[..bytes.len()] {
                found.scan_chunk(bytes, at, seed);
            }
            // Chunks overlap, so that a header that spans a boundary is still found.
            at += (step as u64).next_multiple_of(ALIGN);
        }
        found.batches_end = found.batches_end.min(size);
        Ok(found)
    }
}

impl TailScan {
    fn scan_chunk(&mut self, bytes: &[u8], at: u64, seed: u32) {
        let last = bytes.iter().rposition(|&byte| byte != 0);
        self.bytes_end = self.bytes_end.max(last.map_or(0, |last| at + last as u64 + 1));
        for inside in (0..bytes.len()).step_by(ALIGN as usize) {
            if !bytes[inside..].starts_with(&BATCH_MAGIC) {
                continue;
            }
            if let Some(header) = BatchHeader::decode(&bytes[inside..], at + inside as u64, seed) {
                self.durable = self.durable.max(Some(header.durable));
                self.batches_end = self.batches_end.max(header.end());
            }
        }
    }
}

fn verify(header: &BatchHeader, body: &[u8]) -> Result<Batch, RecordError> {
    let length = header.length as usize;
    let (mut rest, padding) = body.split_at_checked(length).ok_or("truncated batch")?;
    if padding.iter().any(|&byte| byte != 0) {
        return Err(RecordError::Corrupt("non-zero batch padding"));
    }
    let mut chain = header.chain;
    let mut records = Vec::new();
    while !rest.is_empty() {
        let record = Record::parse(rest, chain)?;
        let at = header.records_end() - rest.len() as u64;
        chain = record.crc;
        rest = &rest[record.length..];
        records.push((at, record));
    }
    if records.len() as u64 != u64::from(header.records) {
        return Err(RecordError::Corrupt("record count does not match the batch header"));
    }
    Ok(Batch { header: *header, records, chain })
}

/// Minimum read size. Covers several typical batches.
const WINDOW: u64 = 4 << 20;
/// Bytes examined per step of `scan_tail`.
const CHUNK: u64 = ZEROS.len() as u64;
