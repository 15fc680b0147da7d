//! The fixed part of a frame, read and written (`RpcProtocol`).

use bytes::{Buf, BufMut};

use super::error::{CONTENT, FrameError, looks_like};
use super::frame::Accepts;
use super::status::ResponseStatus;

/// The fixed part of a frame. The class name, the header and the content follow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FixedHeader {
    pub(crate) kind: FrameKind,
    /// The id of a request, which its response repeats.
    pub(crate) id: i32,
    /// The serializer byte.
    pub(crate) codec: u8,
    /// The lengths of class name, header and content.
    pub(crate) lens: [usize; 3],
}

/// What a frame is for, and the field that only this kind has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameKind {
    Request { one_way: bool, timeout_ms: i32 },
    Response(ResponseStatus),
    Heartbeat,
    HeartbeatAck,
}

impl FixedHeader {
    /// The head of a frame that has nothing but a head.
    pub(crate) const fn without_body(kind: FrameKind, id: i32) -> Self {
        Self { kind, id, codec: CODEC_HESSIAN, lens: [0; 3] }
    }

    /// Appends the head of a successful response and its class name. The content follows.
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

    /// Appends it to `out`.
    ///
    /// # Panics
    /// If a length does not fit its field: callers check against their limits, which are smaller.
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
        out.put_i16(i16::try_from(class).expect("class names are checked before"));
        out.put_i16(i16::try_from(header).expect("headers are checked, or ours and short"));
        out.put_i32(i32::try_from(content).expect("contents are checked against max_frame_bytes"));
    }

    /// The head at the start of `bytes`, once all of it is there. A bad one is refused as soon as it can be told.
    pub(crate) fn read(
        bytes: &[u8],
        accepts: Accepts,
        max_content: usize,
    ) -> Result<Option<Self>, FrameError> {
        let Some((kind, command)) = read_prefix(bytes, accepts)? else { return Ok(None) };
        let is_response = kind == TYPE_RESPONSE;
        let Some(mut rest) = bytes.get(5..fixed_len(is_response)) else { return Ok(None) };
        let id = rest.get_i32();
        let codec = rest.get_u8();
        let kind = if is_response {
            let number = rest.get_u16();
            let status = ResponseStatus::from_number(number);
            let status = status.ok_or(FrameError::UnknownStatus(number))?;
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

    /// The length of the fixed part.
    pub(crate) const fn len(&self) -> usize {
        fixed_len(matches!(self.kind, FrameKind::Response(_) | FrameKind::HeartbeatAck))
    }

    /// The length of the whole frame.
    pub(crate) const fn frame_len(&self) -> usize {
        self.len() + self.lens[0] + self.lens[1] + self.lens[2]
    }
}

/// Type and command, once protocol, type and command are there and make sense.
fn read_prefix(bytes: &[u8], accepts: Accepts) -> Result<Option<(u8, u16)>, FrameError> {
    let Some(protocol) = bytes.first() else { return Ok(None) };
    match *protocol {
        PROTOCOL_V1 => {}
        PROTOCOL_V2 => return Err(FrameError::UnsupportedV2),
        0x15 if bytes.get(1) == Some(&3) => return Err(FrameError::TlsRequired),
        _ => return Err(FrameError::NotBolt { looks_like: looks_like(bytes) }),
    }
    let Some(kind) = bytes.get(1).copied() else { return Ok(None) };
    let (accepted, expected) = match kind {
        TYPE_RESPONSE => (Accepts::Responses, COMMAND_RESPONSE),
        TYPE_REQUEST | TYPE_ONE_WAY => (Accepts::Requests, COMMAND_REQUEST),
        _ => return Err(FrameError::UnknownType(kind)),
    };
    if accepted != accepts {
        return Err(FrameError::UnexpectedType(kind));
    }
    let Some(command) = bytes.get(2..4) else { return Ok(None) };
    let command = u16::from_be_bytes([command[0], command[1]]);
    if command != expected && command != COMMAND_HEARTBEAT {
        return Err(FrameError::UnknownCommand { kind, command });
    }
    Ok(Some((kind, command)))
}

fn check_lengths(lens: [i32; 3], max_content: usize) -> Result<[usize; 3], FrameError> {
    let mut checked = [0; 3];
    for (index, len) in lens.into_iter().enumerate() {
        let negative = |_| FrameError::NegativeLength { part: PARTS[index], len };
        checked[index] = usize::try_from(len).map_err(negative)?;
    }
    check_limits(checked, max_content)?;
    Ok(checked)
}

/// Whether a frame can have parts of these lengths.
pub(crate) fn check_limits(lens: [usize; 3], max_content: usize) -> Result<(), FrameError> {
    let limits = [MAX_PART_LEN, MAX_PART_LEN, max_content];
    match (0..3).find(|&index| lens[index] > limits[index]) {
        Some(index) => {
            Err(FrameError::TooLong { part: PARTS[index], len: lens[index], limit: limits[index] })
        }
        None => Ok(()),
    }
}

const fn fixed_len(is_response: bool) -> usize {
    if is_response { 20 } else { 22 }
}

/// The three parts behind the fixed one.
const PARTS: [&str; 3] = ["class name", "header", CONTENT];
/// The longest class name or header: the length is a signed 16-bit number.
pub(crate) const MAX_PART_LEN: usize = i16::MAX as usize;
/// The serializer byte: Hessian2, which the reference writes even around protobuf.
pub(crate) const CODEC_HESSIAN: u8 = 1;

/// First byte of a V1 frame.
const PROTOCOL_V1: u8 = 1;
/// First byte of a V2 frame, which this version refuses.
const PROTOCOL_V2: u8 = 2;
/// Type byte of a response.
const TYPE_RESPONSE: u8 = 0;
/// Type byte of a request.
const TYPE_REQUEST: u8 = 1;
/// Type byte of a request that is not answered.
const TYPE_ONE_WAY: u8 = 2;
/// Command code of a bolt heartbeat and its ack.
const COMMAND_HEARTBEAT: u16 = 0;
/// Command code of a request.
const COMMAND_REQUEST: u16 = 1;
/// Command code of a response.
const COMMAND_RESPONSE: u16 = 2;
/// Version of the command: always sent, never read.
const COMMAND_VERSION: u8 = 1;
/// The timeout field of heartbeats.
const NO_TIMEOUT: i32 = -1;
