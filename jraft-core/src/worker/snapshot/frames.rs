//! The encoding of a streamed snapshot.
//!
//! ```text
//! stream: (FILE frame, DATA frame...)..., END frame
//! frame:  kind u8, length u32, payload, CRC-32 u32
//! ```
//!
//! Integers are big-endian. Each checksum covers the stream so far, without the other checksums. A
//! receiver therefore passes no corrupt, missing or repeated byte on to its database.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use jraft_spi::ConfigurationEntry;
use jraft_spi::snapshot::{FileChecksum, MAX_META_BYTES, SnapshotFile, SnapshotTable};

use crate::state_machine::SnapshotWriter;

/// The only file in the table that a peer downloads if the snapshot is streamed.
pub(crate) const STREAM_FILE: &str = "jraft.stream";
/// The largest payload of a data frame that is sent.
pub(super) const MAX_DATA_BYTES: usize = 128 << 10;
/// The largest payload that is accepted. The factor allows for the encoding of an end frame.
const MAX_PAYLOAD_BYTES: usize = 2 * (MAX_META_BYTES + SnapshotWriter::MAX_FILE_META_BYTES);
const HEADER_BYTES: usize = 5;
const CHECKSUM_BYTES: usize = 4;

const FILE: u8 = 1;
const DATA: u8 = 2;
const END: u8 = 3;

/// Returns the table that a peer downloads before a stream of about `expected_bytes`.
pub(crate) fn stream_table(last: ConfigurationEntry, expected_bytes: u64) -> SnapshotTable {
    let mut file = SnapshotFile { name: STREAM_FILE.to_owned(), ..SnapshotFile::default() };
    file.meta.user_meta = Some(Bytes::copy_from_slice(&expected_bytes.to_be_bytes()));
    SnapshotTable { last, files: vec![file], group: None }
}

/// Returns the size that [`stream_table`] has recorded.
pub(super) fn expected_stream_bytes(table: &SnapshotTable) -> Option<u64> {
    table.find(STREAM_FILE)?.meta.user_meta.clone()?.try_get_u64().ok()
}

#[derive(Debug, PartialEq)]
pub(crate) enum Frame {
    /// Starts the file with this name, and ends the one before.
    File(String),
    /// Continues the file. Never empty.
    Data(Bytes),
    /// Ends the snapshot, with its last entry, its configuration and the files that have metadata.
    End(Box<SnapshotTable>),
}

#[derive(Default)]
pub(super) struct FrameEncoder {
    checksum: FileChecksum,
}

impl FrameEncoder {
    pub(super) fn file(&mut self, name: &str) -> Bytes {
        self.encode(FILE, name.as_bytes())
    }

    pub(super) fn data(&mut self, data: &[u8]) -> Bytes {
        self.encode(DATA, data)
    }

    pub(super) fn end(&mut self, last: ConfigurationEntry, mut files: Vec<SnapshotFile>) -> Bytes {
        // The names of the other files could exceed the size limit of a frame.
        files.retain(|file| !file.meta.is_empty());
        self.encode(END, &SnapshotTable { last, files, group: None }.encode())
    }

    fn encode(&mut self, kind: u8, payload: &[u8]) -> Bytes {
        let mut frame = Vec::with_capacity(HEADER_BYTES + payload.len() + CHECKSUM_BYTES);
        frame.put_u8(kind);
        frame.put_u32(payload.len() as u32);
        frame.put_slice(payload);
        self.checksum.update(&frame);
        let (_, crc) = self.checksum.size_and_crc();
        frame.put_u32(crc);
        frame.into()
    }
}

#[derive(Default)]
pub(crate) struct FrameDecoder {
    buffer: BytesMut,
    checksum: FileChecksum,
}

impl FrameDecoder {
    /// Takes the next bytes of the stream, and returns the frames that they complete.
    pub(crate) fn decode(&mut self, chunk: &[u8]) -> io::Result<Vec<Frame>> {
        self.buffer.extend_from_slice(chunk);
        std::iter::from_fn(|| self.next_frame().transpose()).collect()
    }

    fn next_frame(&mut self) -> io::Result<Option<Frame>> {
        let Some(mut header) = self.buffer.get(..HEADER_BYTES) else { return Ok(None) };
        let kind = header.get_u8();
        let len = header.get_u32() as usize;
        if !(1..=MAX_PAYLOAD_BYTES).contains(&len) {
            return Err(corrupt(format!("a frame has {len} bytes")));
        }
        if self.buffer.len() < HEADER_BYTES + len + CHECKSUM_BYTES {
            return Ok(None);
        }

        let frame = self.buffer.split_to(HEADER_BYTES + len).freeze();
        self.checksum.update(&frame);
        let (_, crc) = self.checksum.size_and_crc();
        if self.buffer.get_u32() != crc {
            return Err(corrupt("checksum mismatch"));
        }
        let payload = frame.slice(HEADER_BYTES..);
        Ok(Some(match kind {
            FILE => Frame::File(str::from_utf8(&payload).map_err(corrupt)?.to_owned()),
            DATA => Frame::Data(payload),
            END => Frame::End(SnapshotTable::decode(&payload).map_err(corrupt)?.into()),
            _ => return Err(corrupt(format!("a frame has the unknown kind {kind}"))),
        }))
    }
}

pub(crate) fn corrupt(reason: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("the stream of the snapshot is corrupt: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded_frames() -> [Bytes; 3] {
        let mut encoder = FrameEncoder::default();
        [encoder.file("f"), encoder.data(b"one"), encoder.data(b"two")]
    }

    fn frames() -> [Frame; 3] {
        [Frame::File("f".into()), Frame::Data("one".into()), Frame::Data("two".into())]
    }

    /// Returns the frames before the first error.
    fn decode(stream: &[u8], chunk_bytes: usize) -> Vec<Frame> {
        let mut decoder = FrameDecoder::default();
        stream.chunks(chunk_bytes).map_while(|chunk| decoder.decode(chunk).ok()).flatten().collect()
    }

    #[test]
    fn frames_do_not_depend_on_size_of_chunks() {
        let stream = encoded_frames().concat();
        for chunk_bytes in 1..=stream.len() {
            assert_eq!(decode(&stream, chunk_bytes), frames());
        }
    }

    #[test]
    fn yields_nothing_from_flipped_bit_or_missing_frame_on() {
        let stream = encoded_frames().concat();
        for bit in 0..8 * stream.len() {
            let mut flipped = stream.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(frames()[..2].starts_with(&decode(&flipped, 1)), "bit {bit}");
        }
        let [file, _, second] = encoded_frames();
        assert_eq!(decode(&[file, second].concat(), 1), frames()[..1]);
    }
}
