//! Splits the input of a connection into frames. A request is routed by its class name and length,
//! so the body of a rejected request is discarded as it arrives.

use std::io;

use bytes::{Buf, Bytes, BytesMut};

use super::connection::Connection;
use super::dispatch::{RequestHead, Route, route};
use super::response::ReplyTo;
use crate::bolt::{
    Accepts, FixedHeader, Frame, FrameKind, MIN_RESERVE_BYTES, RequestFrame, reserve_for_read,
    split_frame,
};

/// The bytes that a connection has received but not handled.
#[derive(Default)]
pub(super) struct FrameReader {
    pub(super) buffer: BytesMut,
    /// The accepted request at the start of `buffer`, while it is incomplete.
    accepted: Option<(FixedHeader, Route)>,
    /// The bytes that remain of a frame whose body is not needed.
    bytes_to_discard: usize,
}

/// What the client has sent.
pub(super) enum Input {
    Request(Route, RequestFrame),
    Heartbeat {
        id: i32,
    },
    /// A request that has been rejected.
    Rejected,
}

impl FrameReader {
    /// Returns the next input, or `None` after reserving space to read more.
    pub(super) fn next(&mut self, connection: &Connection) -> io::Result<Option<Input>> {
        let input = self.parse(connection)?;
        if input.is_none() {
            let missing_bytes = self.missing_bytes();
            reserve_for_read(&mut self.buffer, missing_bytes, idle_buffer_bytes(connection));
        }
        Ok(input)
    }

    /// Returns the full length of the frame that is being buffered, or 0 if there is none.
    pub(super) fn accepted_bytes(&self) -> usize {
        self.accepted.as_ref().map_or(0, |(header, _)| header.frame_len())
    }

    /// Returns the limit for the next read. It keeps the input that follows a large frame small,
    /// because that input is copied to the next buffer and determines its size.
    pub(super) fn max_read_bytes(&self) -> u64 {
        self.missing_bytes().max(MIN_RESERVE_BYTES) as u64
    }

    fn missing_bytes(&self) -> usize {
        self.accepted_bytes().saturating_sub(self.buffer.len())
    }

    fn parse(&mut self, connection: &Connection) -> io::Result<Option<Input>> {
        if self.accepted.is_some() {
            return Ok(self.take_request(connection));
        }
        let discarded = self.bytes_to_discard.min(self.buffer.len());
        self.buffer.advance(discarded);
        self.bytes_to_discard -= discarded;
        let max_content = connection.context.options.frame_limit();
        let Some(header) = FixedHeader::read(&self.buffer, Accepts::Requests, max_content)? else {
            return Ok(None);
        };
        let FixedHeader { kind, id, codec, lens: [class_len, header_len, content_len] } = header;
        let FrameKind::Request { one_way, .. } = kind else {
            self.bytes_to_discard = header.frame_len();
            return Ok(Some(Input::Heartbeat { id }));
        };
        // No handler has an empty name.
        let class_len = if class_len > MAX_CLASS_LEN { 0 } else { class_len };
        let Some(class) = self.buffer[header.len()..].get(..class_len) else { return Ok(None) };
        let reply_to = ReplyTo { id, codec, one_way };
        let head = RequestHead { reply_to, class, body_len: header_len + content_len };
        let Some(route) = route(connection, &head) else {
            self.bytes_to_discard = header.frame_len();
            return Ok(Some(Input::Rejected));
        };
        self.accepted = Some((header, route));
        Ok(self.take_request(connection))
    }

    /// Returns the accepted request if it is complete.
    fn take_request(&mut self, connection: &Connection) -> Option<Input> {
        let buffered = self.buffer.len();
        let (header, route) =
            self.accepted.take_if(|(header, _)| header.frame_len() <= buffered)?;
        let Frame::Request(mut request) = split_frame(&mut self.buffer, header) else {
            unreachable!("only requests are accepted");
        };
        // Slices keep their whole allocation alive, which the memory budget would not see.
        let is_large = header.frame_len() > idle_buffer_bytes(connection);
        let must_release_buffer = is_large && !connection.state.lock().is_member();
        if must_release_buffer || connection.guest.get().is_some() {
            request.content = Bytes::copy_from_slice(&request.content);
        }
        if must_release_buffer {
            request.header = Bytes::copy_from_slice(&request.header);
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        Some(Input::Request(route, request))
    }
}

/// Returns the size of the read buffer between large frames.
fn idle_buffer_bytes(connection: &Connection) -> usize {
    if connection.guest.get().is_some() { GUEST_BUFFER_BYTES } else { MIN_RESERVE_BYTES }
}

/// A longer class name is not read, and counts as unknown.
const MAX_CLASS_LEN: usize = 4096;
const GUEST_BUFFER_BYTES: usize = 8 << 10;
