//! Passes the queued frames of a connection to `h2`, one at a time.
//!
//! `h2` interleaves the bodies of its streams, so a small AppendEntries request would overtake a
//! large one, and a SOFAJRaft follower would reject it. The next message therefore waits until the
//! previous body is in the socket's buffer. The test `client_writes_bodies_one_after_the_other`
//! checks this.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use h2::SendStream;

use super::body::encode_body;
use super::socket::Socket;
use crate::bolt::{Accepts, FixedHeader, Frame, split_frame};
use crate::out_queue::OutQueue;
use crate::stream_io::Outbound;

/// No further message is added to a socket's buffer of this size.
const MAX_BATCH_BYTES: usize = 64 << 10;

/// The frames that have left the queue of a connection, but are not written yet.
pub(crate) struct Outgoing {
    direction: Accepts,
    chunks: VecDeque<Bytes>,
    /// The bytes that precede `chunks`. They start with a frame.
    buffer: BytesMut,
    /// The latest body. `h2` holds another reference until it has serialized or discarded it.
    body: Option<Bytes>,
    /// The length of the frames since the socket's buffer was last empty. They count as unsent.
    batch_bytes: usize,
}

impl Outgoing {
    pub(crate) fn new(direction: Accepts) -> Self {
        Self {
            direction,
            chunks: VecDeque::new(),
            buffer: BytesMut::new(),
            body: None,
            batch_bytes: 0,
        }
    }

    /// Returns whether another message may be sent. If not, only I/O or a reset changes that.
    pub(crate) fn is_ready(&self) -> bool {
        self.body.is_none() && self.batch_bytes < MAX_BATCH_BYTES
    }

    /// Returns the next frame of `connection`, unless it must wait for earlier ones.
    pub(crate) fn next(&mut self, connection: &impl Outbound, socket: &Socket) -> Option<Frame> {
        self.body.take_if(|body| body.is_unique());
        if self.body.is_none() && self.batch_bytes > 0 && socket.output_len() == 0 {
            let written = std::mem::take(&mut self.batch_bytes);
            connection.with_out_queue(|queue| queue.mark_written(written));
        }
        if !self.is_ready() {
            return None;
        }
        loop {
            if let Some(frame) = self.split_buffered_frame() {
                return Some(frame);
            }
            if self.chunks.is_empty() {
                self.chunks = connection.with_out_queue(OutQueue::take);
            }
            self.buffer.extend_from_slice(&self.chunks.pop_front()?);
        }
    }

    /// Sends `content` as the only message of `stream`. `is_last` is `false` if trailers follow.
    pub(crate) fn send_body(
        &mut self,
        stream: &mut SendStream<Bytes>,
        content: &[u8],
        is_last: bool,
    ) -> Result<(), h2::Error> {
        let body = self.body.insert(encode_body(content));
        stream.send_data(body.clone(), is_last)
    }

    fn split_buffered_frame(&mut self) -> Option<Frame> {
        let header = FixedHeader::read(&self.buffer, self.direction, usize::MAX)
            .expect("this process queues only valid frames")
            .filter(|header| header.frame_len() <= self.buffer.len())?;
        self.batch_bytes += header.frame_len();
        let frame = split_frame(&mut self.buffer, header);
        if self.buffer.is_empty() {
            // An empty buffer would keep the memory of the frame.
            self.buffer = BytesMut::new();
        }
        Some(frame)
    }
}
