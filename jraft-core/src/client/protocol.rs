//! The RPC between a client and a member. One request carries a batch of calls.
//!
//! ```text
//! request:  01, history ID u64 (zero if unknown), maximum wait u8 (ms), then for each call:
//!           00, query string
//!           01, request ID (16 bytes), command string
//!           02, session ID (16 bytes), sequence u64, first pending u64, command string
//!           03                                          asks for a new request ID
//! response: 01, history ID u64, size limit u32, session ID (16 bytes, zero if none),
//!           01 if the member is a leader with a full disk or else 00,
//!           01 if the member is overloaded or else 00, commit latency u32 (ms),
//!           leader string, members string, halt reason string (empty if none),
//!           then for each call: result string,
//!           then the member's request timeout u32 (ms)
//! ```
//!
//! The last field is optional: 00c3e06d neither sends nor reads it.
//!
//! [`wire`](crate::command::wire) describes the fields. Queries and commands are MessagePack. A
//! result is a [`CommandResult`], whose reply is the answer in the case of a query. A request
//! without calls only fetches the fields at the start of the response.
//!
//! The tests `request_encoding_is_stable` and `responses_round_trip` check the format.

use std::num::NonZeroU64;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use jraft_spi::GroupId;
use jraft_spi::format::Format;

use crate::command::wire::{MalformedMessage, get_bytes, get_version, put_bytes};
use crate::command::{CommandResult, RequestId, RequestKey, SessionCall};

/// The maximum number of calls in a request.
pub(super) const MAX_CALLS: usize = 1024;
/// An upper bound on the bytes that a request adds to a call.
pub(super) const CALL_OVERHEAD: usize = 40;
/// An upper bound on the encoded size of a failed result.
pub(super) const MAX_ERROR_BYTES: usize = 1024;
/// A member must serve every version since the first, and respond in that of the request. A client
/// sends the oldest one that it can, because the machines of a cluster call each other during an
/// upgrade.
const FORMAT: Format = Format::new("client message", 1..=1);

// The first byte of a call.
const QUERY: u8 = 0;
const COMMAND_WITH_ID: u8 = 1;
const COMMAND_IN_SESSION: u8 = 2;
const NEW_REQUEST_ID: u8 = 3;

/// Returns the name of the RPC for `group`.
pub(super) fn request_name(group: &GroupId) -> String {
    format!("jraft.Client/{group}")
}

pub(super) fn too_large_message(len: usize, limit: usize) -> String {
    format!("request is too large: {len} bytes, limit {limit} (option `max_call_bytes`)")
}

/// The fields at the start of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RequestHeader {
    /// The history ID of the group that the client calls, or `None` for any.
    pub(super) history_id: Option<NonZeroU64>,
    /// How long the member may wait for a leader and retry, before it rejects the calls. The client
    /// waits longer, so it learns the reason and that the calls had no effect. It is a twentieth of
    /// the client's timeout, up to 100 ms.
    pub(super) max_wait_ms: u8,
}

impl RequestHeader {
    pub(super) const fn max_wait(self) -> Duration {
        Duration::from_millis(self.max_wait_ms as u64)
    }

    /// Returns how long a command may wait for earlier ones: half of a short timeout.
    pub(super) fn max_queue_time(self) -> Duration {
        self.max_wait() * 10
    }
}

/// One call in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Call<'a> {
    Query(&'a [u8]),
    Command(RequestKey, &'a [u8]),
    NewRequestId,
}

pub(super) fn encode_request<'a>(
    header: RequestHeader,
    calls: impl Iterator<Item = Call<'a>>,
) -> Vec<u8> {
    let (min_calls, _) = calls.size_hint();
    let mut bytes = Vec::with_capacity(64 * (min_calls + 1));
    bytes.put_u8(FORMAT.newest());
    bytes.put_u64(header.history_id.map_or(0, NonZeroU64::get));
    bytes.put_u8(header.max_wait_ms);
    for call in calls {
        match call {
            Call::Query(_) => bytes.put_u8(QUERY),
            Call::Command(RequestKey::Id(id), _) => {
                bytes.put_u8(COMMAND_WITH_ID);
                bytes.put_u128(id.into());
            }
            Call::Command(RequestKey::Call(call), _) => {
                bytes.put_u8(COMMAND_IN_SESSION);
                bytes.put_u128(call.session.into());
                bytes.put_u64(call.sequence);
                bytes.put_u64(call.first_pending);
            }
            Call::NewRequestId => bytes.put_u8(NEW_REQUEST_ID),
        }
        if let Call::Query(body) | Call::Command(_, body) = call {
            put_bytes(&mut bytes, body);
        }
    }
    bytes
}

pub(super) fn decode_request(
    mut bytes: &[u8],
) -> Result<(RequestHeader, Vec<Call<'_>>), MalformedMessage> {
    get_version(&mut bytes, &FORMAT)?;
    let header = RequestHeader {
        history_id: NonZeroU64::new(bytes.try_get_u64()?),
        max_wait_ms: bytes.try_get_u8()?,
    };
    let mut calls = Vec::new();
    while !bytes.is_empty() {
        if calls.len() == MAX_CALLS {
            return Err(MalformedMessage::TooManyItems(MAX_CALLS));
        }
        calls.push(match bytes.try_get_u8()? {
            QUERY => Call::Query(get_bytes(&mut bytes)?),
            COMMAND_WITH_ID => {
                let id = bytes.try_get_u128()?.try_into()?;
                Call::Command(RequestKey::Id(id), get_bytes(&mut bytes)?)
            }
            COMMAND_IN_SESSION => {
                let call = SessionCall {
                    session: bytes.try_get_u128()?.try_into()?,
                    sequence: bytes.try_get_u64()?,
                    first_pending: bytes.try_get_u64()?,
                };
                Call::Command(RequestKey::Call(call), get_bytes(&mut bytes)?)
            }
            NEW_REQUEST_ID => Call::NewRequestId,
            kind => return Err(MalformedMessage::Kind(kind)),
        });
    }
    Ok((header, calls))
}

/// What a member knows about its group. Every response starts with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GroupInfo {
    /// The current history ID, if the member has one.
    pub(super) history_id: Option<NonZeroU64>,
    /// The maximum size of one call, and of all calls in a request with their overhead.
    pub(super) max_bytes: u32,
    /// An unused ID for the client's next session. `None` unless the member knows the leader and
    /// the group time.
    pub(super) session: Option<RequestId>,
    /// Whether the member is the leader and its disk is full, so that no member accepts commands.
    pub(super) is_leader_disk_full: bool,
    /// Whether the member has rejected commands because of an overload since the request arrived.
    pub(super) is_overloaded: bool,
    /// How long the links and disks take to commit an entry, in milliseconds.
    pub(super) commit_latency_ms: u32,
    /// The leader's peer ID as text, if the member knows it.
    pub(super) leader: Option<Bytes>,
    /// The configuration as text.
    pub(super) members: Bytes,
    /// Why the member's state machine has halted, if it has. A client without a session sends no
    /// calls, so it cannot learn this from their results.
    pub(super) halt_reason: Option<Bytes>,
    /// What the member's option `request_timeout_ms` stands for, or 0 if it has not said.
    pub(super) request_timeout_ms: u32,
}

pub(super) fn encode_response(info: &GroupInfo, results: &[CommandResult]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(128 + 24 * results.len());
    bytes.put_u8(FORMAT.newest());
    bytes.put_u64(info.history_id.map_or(0, NonZeroU64::get));
    bytes.put_u32(info.max_bytes);
    bytes.put_u128(info.session.map_or(0, u128::from));
    bytes.put_u8(info.is_leader_disk_full.into());
    bytes.put_u8(info.is_overloaded.into());
    bytes.put_u32(info.commit_latency_ms);
    put_bytes(&mut bytes, info.leader.as_deref().unwrap_or_default());
    put_bytes(&mut bytes, &info.members);
    put_bytes(&mut bytes, info.halt_reason.as_deref().unwrap_or_default());
    let mut encoded = Vec::new();
    for result in results {
        encoded.clear();
        result.encode_into(&mut encoded);
        put_bytes(&mut bytes, &encoded);
    }
    bytes.put_u32(info.request_timeout_ms);
    bytes
}

/// Decodes the response to a request with `calls` calls.
pub(super) fn decode_response(
    body: &Bytes,
    calls: usize,
) -> Result<(GroupInfo, Vec<CommandResult>), MalformedMessage> {
    let mut bytes = &body[..];
    get_version(&mut bytes, &FORMAT)?;
    let mut info = GroupInfo {
        history_id: NonZeroU64::new(bytes.try_get_u64()?),
        max_bytes: bytes.try_get_u32()?,
        session: bytes.try_get_u128()?.try_into().ok(),
        is_leader_disk_full: bytes.try_get_u8()? != 0,
        is_overloaded: bytes.try_get_u8()? != 0,
        commit_latency_ms: bytes.try_get_u32()?,
        leader: get_optional_text(body, &mut bytes)?,
        members: body.slice_ref(get_bytes(&mut bytes)?),
        halt_reason: get_optional_text(body, &mut bytes)?,
        request_timeout_ms: 0,
    };
    let mut results = Vec::with_capacity(calls);
    for _ in 0..calls {
        let encoded = body.slice_ref(get_bytes(&mut bytes)?);
        results.push(CommandResult::decode(&encoded)?);
    }
    if !bytes.is_empty() {
        info.request_timeout_ms = bytes.try_get_u32()?;
    }
    Ok((info, results))
}

/// Reads a string from `rest`, which is a suffix of `body`. An empty string stands for `None`.
fn get_optional_text(body: &Bytes, rest: &mut &[u8]) -> Result<Option<Bytes>, MalformedMessage> {
    let text = get_bytes(rest)?;
    Ok((!text.is_empty()).then(|| body.slice_ref(text)))
}

#[cfg(test)]
mod tests {
    use jraft_spi::{LogIndex, RaftError, Status};

    use super::*;

    fn id() -> RequestId {
        "01939c3e-6b00-7abc-8def-0123456789ab".parse().unwrap()
    }

    #[test]
    fn request_encoding_is_stable() {
        let call = SessionCall { session: id(), sequence: 5, first_pending: 4 };
        let calls = [
            Call::Query(b"q"),
            Call::Command(RequestKey::Id(id()), b"a"),
            Call::Command(RequestKey::Call(call), b"b"),
            Call::NewRequestId,
        ];
        let (id, numbers) = (id().to_bytes(), [5_u64, 4].map(u64::to_be_bytes).concat());
        let parts = [&b"\0\0\0\0\x01q\x01"[..], &id, b"\0\0\0\x01a\x02", &id, &numbers];
        let bytes =
            [&b"\x01\0\0\0\0\0\0\0\x09\x64"[..], &parts.concat(), b"\0\0\0\x01b\x03"].concat();
        let header = RequestHeader { history_id: NonZeroU64::new(9), max_wait_ms: 100 };
        assert_eq!(encode_request(header, calls.into_iter()), bytes);
        assert_eq!(decode_request(&bytes).unwrap(), (header, calls.to_vec()));
        let valid_prefixes = (0..bytes.len()).filter(|len| decode_request(&bytes[..*len]).is_ok());
        assert_eq!(valid_prefixes.count(), calls.len());
    }

    #[test]
    fn rejects_too_many_calls() {
        let request = |count| {
            encode_request(RequestHeader::default(), std::iter::repeat_n(Call::NewRequestId, count))
        };
        assert!(decode_request(&request(MAX_CALLS)).is_ok());
        assert!(decode_request(&request(MAX_CALLS + 1)).is_err());
    }

    #[test]
    fn responses_round_trip() {
        let info = GroupInfo {
            history_id: NonZeroU64::new(9),
            max_bytes: 512,
            session: Some(id()),
            is_leader_disk_full: true,
            is_overloaded: true,
            commit_latency_ms: 80,
            leader: Some("a:1".into()),
            members: "a:1,b:1".into(),
            halt_reason: Some("a bug".into()),
            request_timeout_ms: 5000,
        };
        let results = vec![
            CommandResult::Committed(LogIndex(3), "reply".into()),
            CommandResult::Rejected(Status::new(RaftError::EBUSY, "busy")),
        ];
        let bytes = Bytes::from(encode_response(&info, &results));
        assert_eq!(decode_response(&bytes, 2).unwrap(), (info.clone(), results.clone()));

        let old_len = bytes.len() - 4;
        let old_info = GroupInfo { request_timeout_ms: 0, ..info };
        assert_eq!(decode_response(&bytes.slice(..old_len), 2).unwrap(), (old_info, results));
        let mut other_lens = (0..bytes.len()).filter(|len| *len != old_len);
        assert!(other_lens.all(|len| decode_response(&bytes.slice(..len), 2).is_err()));
    }
}
