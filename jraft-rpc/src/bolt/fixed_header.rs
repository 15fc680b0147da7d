//! The fixed-size header that starts every frame of Bolt, the RPC protocol of SOFAJRaft.
//! Corresponds to `RpcProtocol` in the Java implementation.

use bytes::{Buf, BufMut};

use super::error::{CONTENT, FrameError, guess_protocol, is_http2};
use super::frame::Accepts;
use super::status::ResponseStatus;

/// The fixed-size start of a frame. Three variable-length parts follow it: the Java class name of
/// the message, the *bolt header* and the content. Despite its name, the bolt header is unrelated
/// to this struct.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FixedHeader {
    pub(crate) kind: FrameKind,
    /// The request ID, which the response echoes.
    pub(crate) id: i32,
    /// The serializer code.
    pub(crate) codec: u8,
    /// The lengths of the class name, the bolt header and the content.
    pub(crate) lens: [usize; 3],
}

/// The frame type, with its type-specific fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameKind {
    Request { one_way: bool, timeout_ms: i32 },
    Response(ResponseStatus),
    Heartbeat,
    HeartbeatAck,
}

impl FixedHeader {
    /// Creates the header of a frame whose three parts are empty.
    pub(crate) const fn without_body(kind: FrameKind, id: i32) -> Self {
        Self { kind, id, codec: CODEC_HESSIAN, lens: [0; 3] }
    }

    /// Appends the header and class name of a successful response. The caller appends the content.
    pub(crate) fn put_success(
        out: &mut impl BufMut,
        id: i32,
        codec: u8,
        class: &str,
        content_len: usize,
    ) {
        let kind = FrameKind::Response(ResponseStatus::SUCCESS);
        Self { kind, id, codec, lens: [class.len(), 0, content_len] }.put(out);
        out.put_slice(class.as_bytes());
    }

    /// Appends the encoded header to `out`.
    ///
    /// # Panics
    /// Panics if a length overflows its field. Callers enforce smaller limits beforehand.
    pub(crate) fn put(&self, out: &mut impl BufMut) {
        let (kind, command) = match self.kind {
            FrameKind::Request { one_way: false, .. } => (TYPE_REQUEST, COMMAND_REQUEST),
            FrameKind::Request { one_way: true, .. } => (TYPE_ONE_WAY, COMMAND_REQUEST),
            FrameKind::Response(_) => (TYPE_RESPONSE, COMMAND_RESPONSE),
            FrameKind::Heartbeat => (TYPE_REQUEST, COMMAND_HEARTBEAT),
            FrameKind::HeartbeatAck => (TYPE_RESPONSE, COMMAND_HEARTBEAT),
        };
        out.put_u8(PROTOCOL_V1);
        out.put_u8(kind);
        out.put_u16(command);
        out.put_u8(COMMAND_VERSION);
        out.put_i32(self.id);
        out.put_u8(self.codec);
        match self.kind {
            FrameKind::Request { timeout_ms, .. } => out.put_i32(timeout_ms),
            FrameKind::Heartbeat => out.put_i32(NO_TIMEOUT),
            FrameKind::Response(status) => out.put_u16(status.number()),
            FrameKind::HeartbeatAck => out.put_u16(ResponseStatus::SUCCESS.number()),
        }
        let [class, header, content] = self.lens;
        out.put_i16(i16::try_from(class).expect("the class name length must fit in an i16"));
        out.put_i16(i16::try_from(header).expect("the bolt header length must fit in an i16"));
        out.put_i32(i32::try_from(content).expect("the content length must fit in an i32"));
    }

    /// Parses the header at the start of `bytes`, or returns `None` if it is incomplete.
    ///
    /// An invalid protocol, type or command is rejected without waiting for the remaining bytes.
    pub(crate) fn read(
        bytes: &[u8],
        accepts: Accepts,
        max_content: usize,
    ) -> Result<Option<Self>, FrameError> {
        let Some((kind, command)) = read_prefix(bytes, accepts)? else { return Ok(None) };
        let is_response = kind == TYPE_RESPONSE;
        // Skip the protocol, type, command and command version, which take five bytes.
        let Some(mut rest) = bytes.get(5..fixed_len(is_response)) else { return Ok(None) };
        let id = rest.get_i32();
        let codec = rest.get_u8();
        let kind = if is_response {
            let status_code = rest.get_u16();
            let status = ResponseStatus::from_number(status_code);
            let status = status.ok_or(FrameError::UnknownStatus(status_code))?;
            if command == COMMAND_HEARTBEAT {
                FrameKind::HeartbeatAck
            } else {
                FrameKind::Response(status)
            }
        } else {
            let one_way = kind == TYPE_ONE_WAY;
            let timeout_ms = rest.get_i32();
            let request = FrameKind::Request { one_way, timeout_ms };
            if command == COMMAND_HEARTBEAT { FrameKind::Heartbeat } else { request }
        };
        let lens = [i32::from(rest.get_i16()), i32::from(rest.get_i16()), rest.get_i32()];
        Ok(Some(Self { kind, id, codec, lens: check_lengths(lens, max_content)? }))
    }

    /// Returns the encoded length of this header.
    pub(crate) const fn len(&self) -> usize {
        fixed_len(matches!(self.kind, FrameKind::Response(_) | FrameKind::HeartbeatAck))
    }

    /// Returns the length of the entire frame.
    pub(crate) const fn frame_len(&self) -> usize {
        let [class_len, header_len, content_len] = self.lens;
        self.len() + class_len + header_len + content_len
    }
}

/// Validates the first four bytes. Returns the frame type and the command code, or `None` if more
/// bytes are needed.
fn read_prefix(bytes: &[u8], accepts: Accepts) -> Result<Option<(u8, u16)>, FrameError> {
    let Some(protocol) = bytes.first() else { return Ok(None) };
    match *protocol {
        PROTOCOL_V1 => {}
        PROTOCOL_V2 => return Err(FrameError::UnsupportedV2),
        // The start of a TLS alert record.
        0x15 if bytes.get(1) == Some(&3) => return Err(FrameError::TlsRequired),
        _ if is_http2(bytes) => return Err(FrameError::Grpc),
        _ => return Err(FrameError::NotBolt { looks_like: guess_protocol(bytes) }),
    }
    let Some(kind) = bytes.get(1).copied() else { return Ok(None) };
    let (direction, expected_command) = match kind {
        TYPE_RESPONSE => (Accepts::Responses, COMMAND_RESPONSE),
        TYPE_REQUEST | TYPE_ONE_WAY => (Accepts::Requests, COMMAND_REQUEST),
        _ => return Err(FrameError::UnknownType(kind)),
    };
    if direction != accepts {
        return Err(FrameError::UnexpectedType(kind));
    }
    let Some(command) = bytes.get(2..4) else { return Ok(None) };
    let command = u16::from_be_bytes([command[0], command[1]]);
    if command != expected_command && command != COMMAND_HEARTBEAT {
        return Err(FrameError::UnknownCommand { kind, command });
    }
    Ok(Some((kind, command)))
}

/// Converts the three length fields to `usize`, and checks them against their limits.
fn check_lengths(lens: [i32; 3], max_content: usize) -> Result<[usize; 3], FrameError> {
    let mut checked_lens = [0; 3];
    for (index, len) in lens.into_iter().enumerate() {
        let negative_error = |_| FrameError::NegativeLength { part: PART_NAMES[index], len };
        checked_lens[index] = usize::try_from(len).map_err(negative_error)?;
    }
    check_limits(checked_lens, max_content)?;
    Ok(checked_lens)
}

/// Checks the lengths of the three parts against their limits.
pub(crate) fn check_limits(lens: [usize; 3], max_content: usize) -> Result<(), FrameError> {
    let limits = [MAX_PART_LEN, MAX_PART_LEN, max_content];
    match (0..3).find(|&index| lens[index] > limits[index]) {
        Some(index) => Err(FrameError::TooLong {
            part: PART_NAMES[index],
            len: lens[index],
            limit: limits[index],
        }),
        None => Ok(()),
    }
}

const fn fixed_len(is_response: bool) -> usize {
    if is_response { 20 } else { 22 }
}

/// The names of the variable-length parts, in wire order.
const PART_NAMES: [&str; 3] = ["class name", "header", CONTENT];
/// Maximum length of a class name or bolt header, whose length fields are `i16`.
pub(crate) const MAX_PART_LEN: usize = i16::MAX as usize;
/// The serializer code of Hessian2. SOFAJRaft sends this code even when the content is protobuf.
pub(crate) const CODEC_HESSIAN: u8 = 1;

/// First byte of a V1 frame.
const PROTOCOL_V1: u8 = 1;
/// First byte of a V2 frame, which is not supported.
const PROTOCOL_V2: u8 = 2;
/// Type byte of a response.
const TYPE_RESPONSE: u8 = 0;
/// Type byte of a request.
const TYPE_REQUEST: u8 = 1;
/// Type byte of a request that expects no response.
const TYPE_ONE_WAY: u8 = 2;
/// Command code of a bolt heartbeat and its ack.
const COMMAND_HEARTBEAT: u16 = 0;
/// Command code of a request.
const COMMAND_REQUEST: u16 = 1;
/// Command code of a response.
const COMMAND_RESPONSE: u16 = 2;
/// The command version. It is always sent, and ignored when received.
const COMMAND_VERSION: u8 = 1;
/// The value of the timeout field in heartbeats.
const NO_TIMEOUT: i32 = -1;
