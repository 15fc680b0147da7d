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
//!           then a string with 00, the member's request timeout u32 (ms),
//!           a ticket (16 bytes, zero if none), and the announced size of the next part u32
//! ```
//!
//! The last string is optional: 00c3e06d neither sends nor reads it.
//!
//! A client accepts the response in [`Parts`] if the request ends with the following query. It is
//! no MessagePack value, so 00c3e06d serves the other calls, and rejects it. That result takes the
//! place of the last string, and does not start with 00.
//!
//! ```text
//! c1 ff, collection time u8 (ms), ticket (16 bytes, zero if none)
//! ```
//!
//! A part with a ticket has an empty string for each result that is pending. A request with that
//! ticket and no other calls fetches the next part, which lists only those calls. A part exceeds
//! [`MAX_PART_BYTES`] only by the size that the previous one has announced, so that the client can
//! allow for its transfer.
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
/// The size of the queries that a client puts into one request. A larger query is sent on its own.
pub(super) const MAX_QUERY_BATCH_BYTES: usize = 64 << 10;
/// The size of the answers in a part, without an announced one.
pub(super) const MAX_PART_BYTES: usize = 1 << 20;
/// The throughput of the slowest link that is expected to work: 8 Mbit/s.
const MIN_BYTES_PER_MS: u64 = 1000;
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
/// The start of the query that encodes [`Parts`]: its kind, its length and two bytes.
const PARTS_PREFIX: &[u8] = &[QUERY, 0, 0, 0, 2 + PARTS_BYTES as u8, 0xc1, 0xff];
/// The length of that query after its prefix.
const PARTS_BYTES: usize = 17;
/// The start of the last string of a response.
const TRAILER_PREFIX: &[u8] = &[0];

/// Names the remaining parts of a response. It is random, and can be used once.
pub(super) type Ticket = RequestId;

/// Returns the name of the RPC for `group`.
pub(super) fn request_name(group: &GroupId) -> String {
    format!("jraft.Client/{group}")
}

/// Returns how long a part of this size may take to arrive.
pub(super) const fn max_transfer_time(bytes: usize) -> Duration {
    Duration::from_millis(bytes as u64 / MIN_BYTES_PER_MS)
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
    /// `None` if the client needs a result for every call in one response.
    pub(super) parts: Option<Parts>,
}

/// Lets a member send the answers that it has while other queries of the request still run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Parts {
    /// How long an answer may wait for further ones. Each part costs a round trip.
    pub(super) collection_ms: u8,
    /// The ticket of the previous part, or `None` in the request that has the calls.
    pub(super) ticket: Option<Ticket>,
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
    if let Some(parts) = header.parts {
        bytes.put_slice(PARTS_PREFIX);
        bytes.put_u8(parts.collection_ms);
        bytes.put_u128(parts.ticket.map_or(0, u128::from));
    }
    bytes
}

pub(super) fn decode_request(
    mut bytes: &[u8],
) -> Result<(RequestHeader, Vec<Call<'_>>), MalformedMessage> {
    get_version(&mut bytes, &FORMAT)?;
    let mut header = RequestHeader {
        history_id: NonZeroU64::new(bytes.try_get_u64()?),
        max_wait_ms: bytes.try_get_u8()?,
        parts: None,
    };
    let mut calls = Vec::new();
    while !bytes.is_empty() {
        if let Some(mut rest) = bytes.strip_prefix(PARTS_PREFIX)
            && rest.len() == PARTS_BYTES
        {
            let collection_ms = rest.try_get_u8()?;
            header.parts = Some(Parts { collection_ms, ticket: get_ticket(&mut rest)? });
            break;
        }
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

fn get_ticket(bytes: &mut &[u8]) -> Result<Option<Ticket>, MalformedMessage> {
    match bytes.try_get_u128()? {
        0 => Ok(None),
        number => Ok(Some(number.try_into()?)),
    }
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

/// A response, or one of its parts.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Response {
    pub(super) info: GroupInfo,
    /// One for each call that had none so far. It is `None` if the result is still pending.
    pub(super) results: Vec<Option<CommandResult>>,
    /// Fetches the pending results, if there are any.
    pub(super) ticket: Option<Ticket>,
    /// The size of an answer that is ready for the next part.
    pub(super) announced_bytes: usize,
}

pub(super) fn encode_response(response: &Response) -> Vec<u8> {
    let Response { info, results, ticket, announced_bytes } = response;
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
        if let Some(result) = result {
            result.encode_into(&mut encoded);
        }
        put_bytes(&mut bytes, &encoded);
    }
    encoded.clear();
    encoded.put_slice(TRAILER_PREFIX);
    encoded.put_u32(info.request_timeout_ms);
    encoded.put_u128(ticket.map_or(0, u128::from));
    encoded.put_u32(*announced_bytes as u32);
    put_bytes(&mut bytes, &encoded);
    bytes
}

/// Decodes the response to a request with `calls` calls. `has_parts` is whether its header has
/// [`Parts`].
pub(super) fn decode_response(
    body: &Bytes,
    calls: usize,
    has_parts: bool,
) -> Result<Response, MalformedMessage> {
    let mut bytes = &body[..];
    get_version(&mut bytes, &FORMAT)?;
    let mut info = GroupInfo {
        history_id: NonZeroU64::new(bytes.try_get_u64()?),
        max_bytes: bytes.try_get_u32()?,
        session: bytes.try_get_u128()?.try_into().ok(),
        is_leader_disk_full: bytes.try_get_u8()? != 0,
        is_overloaded: bytes.try_get_u8()? != 0,
        commit_latency_ms: bytes.try_get_u32()?,
        leader: get_optional_string(body, &mut bytes)?,
        members: body.slice_ref(get_bytes(&mut bytes)?),
        halt_reason: get_optional_string(body, &mut bytes)?,
        request_timeout_ms: 0,
    };
    let mut results = Vec::with_capacity(calls);
    for _ in 0..calls {
        let encoded = get_optional_string(body, &mut bytes)?;
        results.push(encoded.as_ref().map(CommandResult::decode).transpose()?);
    }
    let mut ticket = None;
    let mut announced_bytes = 0;
    if !bytes.is_empty()
        && let Some(mut trailer) = get_bytes(&mut bytes)?.strip_prefix(TRAILER_PREFIX)
    {
        info.request_timeout_ms = trailer.try_get_u32()?;
        ticket = get_ticket(&mut trailer)?;
        announced_bytes = trailer.try_get_u32()? as usize;
    }
    if results.contains(&None) != ticket.is_some() || (ticket.is_some() && !has_parts) {
        return Err(MalformedMessage::Ticket);
    }
    Ok(Response { info, results, ticket, announced_bytes })
}

/// Reads a string from `rest`, which is a suffix of `body`. An empty string stands for `None`.
fn get_optional_string(body: &Bytes, rest: &mut &[u8]) -> Result<Option<Bytes>, MalformedMessage> {
    let string = get_bytes(rest)?;
    Ok((!string.is_empty()).then(|| body.slice_ref(string)))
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
        let header =
            RequestHeader { history_id: NonZeroU64::new(9), max_wait_ms: 100, parts: None };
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
    fn parts_are_encoded_as_query_that_no_application_can_decode() {
        let parts = Parts { collection_ms: 3, ticket: Some(id()) };
        let header = RequestHeader { parts: Some(parts), ..RequestHeader::default() };
        let query = [&[0xc1, 0xff, 3][..], &id().to_bytes()].concat();
        let calls = [Call::Query(b"q"), Call::Query(&query)];
        let bytes = encode_request(RequestHeader::default(), calls.into_iter());

        assert_eq!(encode_request(header, calls.into_iter().take(1)), bytes);
        assert_eq!(decode_request(&bytes).unwrap(), (header, vec![Call::Query(b"q")]));
        assert!(crate::app::codec::decode::<()>(&query).is_err());
    }

    const TRAILER_BYTES: usize = 29;

    fn info() -> GroupInfo {
        GroupInfo {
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
        }
    }

    fn results() -> Vec<Option<CommandResult>> {
        vec![
            Some(CommandResult::Committed(LogIndex(3), "reply".into())),
            Some(CommandResult::Rejected(Status::new(RaftError::EINVAL, "invalid"))),
        ]
    }

    #[test]
    fn responses_round_trip() {
        let response =
            Response { info: info(), results: results(), ticket: None, announced_bytes: 0 };
        let bytes = Bytes::from(encode_response(&response));
        let decode_prefix =
            |len| decode_response(&bytes.slice(..len), 2, /* has_parts */ false);
        assert_eq!(decode_prefix(bytes.len()).unwrap(), response);

        let old_len = bytes.len() - TRAILER_BYTES;
        let info = GroupInfo { request_timeout_ms: 0, ..info() };
        assert_eq!(decode_prefix(old_len).unwrap(), Response { info, ..response });
        let mut other_lens = (0..bytes.len()).filter(|len| *len != old_len);
        assert!(other_lens.all(|len| decode_prefix(len).is_err()));
    }

    #[test]
    fn ignores_rejection_of_parts_by_older_member() {
        let response =
            Response { info: info(), results: results(), ticket: None, announced_bytes: 0 };
        let mut bytes = encode_response(&response);
        bytes.truncate(bytes.len() - TRAILER_BYTES);
        let decoded = decode_response(&bytes.into(), 1, /* has_parts */ true).unwrap();
        assert_eq!((&decoded.results[..], decoded.info.request_timeout_ms), (&results()[..1], 0));
    }

    #[test]
    fn pending_results_need_ticket_that_client_has_asked_for() {
        let round_trip = |result, ticket, has_parts| {
            let response =
                Response { info: info(), results: vec![result], ticket, announced_bytes: 7 };
            let bytes = encode_response(&response);
            decode_response(&bytes.into(), 1, has_parts).is_ok_and(|decoded| decoded == response)
        };
        assert!(round_trip(None, Some(id()), true));
        assert!(!round_trip(None, None, true));
        assert!(!round_trip(None, Some(id()), false));
        assert!(!round_trip(results().remove(0), Some(id()), true));
    }
}
