//! The write queue of a connection. Small writes are coalesced, and large ones are not copied.

use std::collections::VecDeque;
use std::io::{self, IoSlice};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncWrite, AsyncWriteExt};

/// Encoded frames, in send order.
#[derive(Debug, Default)]
pub(crate) struct OutQueue {
    chunks: VecDeque<Bytes>,
    /// The total length of `chunks`.
    chunk_bytes: usize,
    /// The small writes that follow `chunks`, coalesced into one buffer.
    tail: BytesMut,
    /// Bytes taken by the writer and not yet written.
    in_flight_bytes: usize,
}

impl OutQueue {
    /// Returns the buffer to which small writes are appended.
    pub(crate) const fn tail(&mut self) -> &mut BytesMut {
        &mut self.tail
    }

    /// Appends `bytes`, without copying them if they are large.
    pub(crate) fn put_bytes(&mut self, bytes: Bytes) {
        if bytes.len() < MIN_CHUNK_BYTES {
            self.tail.extend_from_slice(&bytes);
            return;
        }
        self.close_tail();
        self.chunk_bytes += bytes.len();
        self.chunks.push_back(bytes);
    }

    /// Returns the number of bytes not yet written to the socket.
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.chunk_bytes + self.tail.len() + self.in_flight_bytes
    }

    /// Returns whether [`Self::take`] would return any data.
    pub(crate) fn has_queued_data(&self) -> bool {
        !self.chunks.is_empty() || !self.tail.is_empty()
    }

    /// Removes and returns all queued data. The data still counts as unsent until
    /// [`Self::mark_written`] is called.
    pub(crate) fn take(&mut self) -> VecDeque<Bytes> {
        self.close_tail();
        self.in_flight_bytes += self.chunk_bytes;
        self.chunk_bytes = 0;
        std::mem::take(&mut self.chunks)
    }

    /// Records that `bytes` bytes from [`Self::take`] were written.
    pub(crate) const fn mark_written(&mut self, bytes: usize) {
        self.in_flight_bytes = self.in_flight_bytes.saturating_sub(bytes);
    }

    /// Removes all queued data and returns it as one buffer.
    pub(crate) fn concat(&mut self) -> Bytes {
        let mut buffer = BytesMut::with_capacity(self.unsent_bytes());
        for chunk in &self.take() {
            buffer.extend_from_slice(chunk);
        }
        buffer.freeze()
    }

    fn close_tail(&mut self) {
        if !self.tail.is_empty() {
            self.chunk_bytes += self.tail.len();
            self.chunks.push_back(self.tail.split().freeze());
        }
    }
}

/// Performs one vectored write, and removes the written bytes from `chunks`. Returns the number of
/// bytes written.
pub(crate) async fn write_some(
    writer: &mut (impl AsyncWrite + Unpin),
    chunks: &mut VecDeque<Bytes>,
) -> io::Result<usize> {
    let mut slices = [IoSlice::new(&[]); MAX_SLICES];
    let mut slice_count = 0;
    for (slice, chunk) in slices.iter_mut().zip(chunks.iter()) {
        *slice = IoSlice::new(chunk);
        slice_count += 1;
    }
    let written = writer.write_vectored(&slices[..slice_count]).await?;
    if written == 0 {
        return Err(io::ErrorKind::WriteZero.into());
    }
    let mut remaining = written;
    while let Some(chunk) = chunks.front_mut() {
        if chunk.len() > remaining {
            chunk.advance(remaining);
            break;
        }
        remaining -= chunk.len();
        chunks.pop_front();
    }
    Ok(written)
}

/// Below this size, copying data into the tail is cheaper than writing it as a separate slice.
const MIN_CHUNK_BYTES: usize = 4096;
/// Maximum number of slices per vectored write.
const MAX_SLICES: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_order_without_copying_large_chunks() {
        let large_chunk = Bytes::from(vec![7_u8; MIN_CHUNK_BYTES]);
        let mut queue = OutQueue::default();
        queue.tail().extend_from_slice(b"ab");
        queue.put_bytes(Bytes::from_static(b"cd"));
        queue.put_bytes(large_chunk.clone());
        queue.tail().extend_from_slice(b"ef");
        assert_eq!(queue.unsent_bytes(), 6 + MIN_CHUNK_BYTES);
        let chunks = queue.take();
        assert_eq!(chunks.iter().map(Bytes::len).collect::<Vec<_>>(), [4, MIN_CHUNK_BYTES, 2]);
        assert_eq!(chunks[1].as_ptr(), large_chunk.as_ptr());
        assert_eq!(queue.unsent_bytes(), 6 + MIN_CHUNK_BYTES);
        queue.mark_written(6 + MIN_CHUNK_BYTES);
        assert_eq!(queue.unsent_bytes(), 0);
        assert!(queue.take().is_empty());
    }
}
