//! The format of log entries in a forwarding group.
//!
//! - An *envelope* is the header in front of each body.
//! - The *group time* is the time that the leader writes to the log, so that all members
//!   see the same value.
//! - A *fence* is an entry with which a member (the *sender*) invalidates the commands that it has
//!   forwarded and that are still in flight.
//! - A *control entry* is written by this library and holds no application command.
//!
//! ```text
//! 01 flags [time u64] [origin u64, number u64] [request ID, 16 bytes]
//!          [session ID, 16 bytes, sequence u64, first pending u64] [owner u64] body
//!
//! flags: 0x01 forwarded: origin and number are present
//!        0x02 a request ID is present
//!        0x04 the group time is present
//!        0x08 a session call is present; excludes 0x02
//!        0x10 the owner of the request ID or session is present
//!        0x40 fence: only origin and number follow
//!        0x80 control entry: the first byte of the body is its kind
//!
//! Integers are big-endian.
//! ```
//!
//! The tests `envelope_encoding_is_stable` and `rejects_unknown_version_and_kind` check the format.

use bytes::{BufMut, Bytes};
use jraft_spi::format::{Format, UnsupportedFormat};
use jraft_spi::message::SupportedVersions;

use super::dedup::owner::Owner;
use super::dedup::request_id::RequestId;
use crate::state_machine::{CheckDepth, GroupTime};

/// The format of envelopes and of encoded command results.
pub(super) const FORMAT: Format = Format::new("command envelope", 1..=1);
/// Their first byte.
pub(super) const ENCODING_VERSION: u8 = FORMAT.newest();
const FORWARDED: u8 = 0x01;
const REQUEST_ID: u8 = 0x02;
const TIME: u8 = 0x04;
const SESSION: u8 = 0x08;
const OWNER: u8 = 0x10;
const FENCE: u8 = 0x40;
const CONTROL: u8 = 0x80;
/// The kind byte of a control entry that only carries the group time.
const TICK: u8 = 0;
const HASH_CHECK: u8 = 1;
/// Followed by the application version and the protocol version.
const RAISE_VERSIONS: u8 = 2;
/// Followed by a time.
const EVICT_IDS: u8 = 3;
/// Followed by [`TableSizes`].
const TRIM: u8 = 4;
/// From protocol version 3 on.
const QUICK_HASH_CHECK: u8 = 5;

/// An error from decoding an envelope, request or result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EnvelopeError {
    #[error("{0}")]
    Format(#[from] UnsupportedFormat),
    #[error("truncated message ({0} bytes)")]
    Length(usize),
    #[error("unknown message kind {0}; does the group contain a newer binary?")]
    Kind(u8),
}

/// Identifies a forwarded command or a fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ForwardId {
    /// Identifies the sender. Generated at random each time a member starts.
    pub(super) origin: u64,
    /// The sequence number of a command. For a fence, the sender's new epoch.
    pub(super) number: u64,
}

/// Identifies a command across retries, so that the group applies it only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKey {
    Id(RequestId),
    Call(SessionCall),
}

/// A command of a remote client. See [`sessions`](super::sessions).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SessionCall {
    pub(crate) session: RequestId,
    pub(crate) sequence: u64,
    /// The lowest sequence number whose result the client still needs.
    pub(crate) first_pending: u64,
}

/// The decoded header of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Envelope {
    pub(super) time: Option<GroupTime>,
    pub(super) forward_id: Option<ForwardId>,
    pub(super) key: Option<RequestKey>,
    pub(super) owner: Owner,
    pub(super) content: Content,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// An application command that starts at this byte offset.
    Command(usize),
    /// A fence, which invalidates the sender's commands that are still in flight. See
    /// [`forwarding`](super).
    Fence(ForwardId),
    /// A control entry that only advances the group time.
    Tick,
    /// Makes every member hash its state at this index.
    HashCheck(CheckDepth),
    /// Records that all members run these versions.
    RaiseVersion(SupportedVersions),
    /// Evicts the request IDs that have expired by this time.
    EvictIds(GroupTime),
    /// Evicts the oldest request IDs and sessions. See [`budget`](super::dedup::budget).
    Trim(TableSizes),
}

/// How many request IDs and how many session calls a group keeps at a trim entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TableSizes {
    pub(super) ids: u32,
    pub(super) calls: u32,
}

impl TableSizes {
    /// The size of a table that a trim entry does not shrink.
    pub(super) const UNLIMITED: u32 = u32::MAX;

    pub(super) fn encode(self) -> Vec<u8> {
        [self.ids, self.calls].map(u32::to_be_bytes).concat()
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let ids = u32::from_be_bytes(take(&mut bytes)?);
        Some(Self { ids, calls: u32::from_be_bytes(bytes.try_into().ok()?) })
    }
}

impl Envelope {
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, EnvelopeError> {
        let (flags, mut rest) = match bytes {
            [version, flags, rest @ ..] => FORMAT.check(*version).map(|()| (*flags, rest))?,
            truncated => return Err(EnvelopeError::Length(truncated.len())),
        };
        let length_error = EnvelopeError::Length(bytes.len());
        if flags == FENCE {
            let forward_id = take_forward_id(&mut rest).ok_or(length_error)?;
            return Ok(Self::without_fields(Content::Fence(forward_id)));
        }

        let has = |flag: u8| flags & flag != 0;
        if has(!(FORWARDED | REQUEST_ID | TIME | SESSION | OWNER | CONTROL))
            || (has(REQUEST_ID) && has(SESSION))
        {
            return Err(EnvelopeError::Kind(flags));
        }
        let mut read_fields = || {
            let time = if has(TIME) { Some(GroupTime(take_u64(&mut rest)?)) } else { None };
            let forward_id = if has(FORWARDED) { Some(take_forward_id(&mut rest)?) } else { None };
            let key =
                if has(REQUEST_ID | SESSION) { Some(take_key(&mut rest, flags)?) } else { None };
            let owner = if has(OWNER) { Owner(take_u64(&mut rest)?) } else { Owner::NONE };
            Some((time, forward_id, key, owner))
        };
        let (time, forward_id, key, owner) = read_fields().ok_or_else(|| length_error.clone())?;

        let content = match rest {
            body if !has(CONTROL) => Content::Command(bytes.len() - body.len()),
            [TICK] => Content::Tick,
            [HASH_CHECK] => Content::HashCheck(CheckDepth::Thorough),
            [QUICK_HASH_CHECK] => Content::HashCheck(CheckDepth::Quick),
            [RAISE_VERSIONS, versions @ ..] => {
                let versions =
                    decode_versions(versions).ok_or(EnvelopeError::Kind(RAISE_VERSIONS))?;
                Content::RaiseVersion(versions)
            }
            [EVICT_IDS, time @ ..] => {
                let time = time.try_into().map_err(|_| length_error)?;
                Content::EvictIds(GroupTime(u64::from_be_bytes(time)))
            }
            [TRIM, sizes @ ..] => Content::Trim(TableSizes::decode(sizes).ok_or(length_error)?),
            [kind, ..] => return Err(EnvelopeError::Kind(*kind)),
            [] => return Err(length_error),
        };
        Ok(Self { time, forward_id, key, owner, content })
    }

    const fn without_fields(content: Content) -> Self {
        Self { time: None, forward_id: None, key: None, owner: Owner::NONE, content }
    }
}

/// Returns the command in an entry's payload, or `None` for a fence or a control entry.
pub(super) fn extract_command(payload: Bytes) -> Result<Option<Bytes>, String> {
    match Envelope::decode(&payload).map_err(|error| error.to_string())?.content {
        Content::Command(start) => Ok(Some(payload.slice(start..))),
        Content::Fence(_)
        | Content::Tick
        | Content::HashCheck(_)
        | Content::RaiseVersion(_)
        | Content::EvictIds(_)
        | Content::Trim(_) => Ok(None),
    }
}

fn decode_versions(mut bytes: &[u8]) -> Option<SupportedVersions> {
    let app_version = u32::from_be_bytes(take(&mut bytes)?);
    let protocol_version = u32::from_be_bytes(bytes.try_into().ok()?);
    Some(SupportedVersions { protocol_version, app_version })
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

fn take_u64(bytes: &mut &[u8]) -> Option<u64> {
    take(bytes).map(u64::from_be_bytes)
}

fn take_key(bytes: &mut &[u8], flags: u8) -> Option<RequestKey> {
    let id = RequestId::from_bytes(take(bytes)?);
    if flags & SESSION == 0 {
        return Some(RequestKey::Id(id));
    }
    let sequence = take_u64(bytes)?;
    let first_pending = take_u64(bytes)?;
    Some(RequestKey::Call(SessionCall { session: id, sequence, first_pending }))
}

fn take_forward_id(bytes: &mut &[u8]) -> Option<ForwardId> {
    let origin = take_u64(bytes)?;
    Some(ForwardId { origin, number: take_u64(bytes)? })
}

/// Returns an envelope header without the fields that the leader adds. The caller appends the
/// command.
pub(crate) fn header(key: Option<RequestKey>) -> Vec<u8> {
    // Most commands fit without a reallocation.
    let mut bytes = Vec::with_capacity(112);
    match key {
        None => bytes.put_slice(&[ENCODING_VERSION, 0]),
        Some(RequestKey::Id(id)) => {
            bytes.put_slice(&[ENCODING_VERSION, REQUEST_ID]);
            bytes.put_slice(&id.to_bytes());
        }
        Some(RequestKey::Call(SessionCall { session, sequence, first_pending })) => {
            bytes.put_slice(&[ENCODING_VERSION, SESSION]);
            bytes.put_slice(&session.to_bytes());
            bytes.put_u64(sequence);
            bytes.put_u64(first_pending);
        }
    }
    bytes
}

/// Like [`header`], for the command of a remote client.
pub(super) fn header_with_owner(key: Option<RequestKey>, owner: Owner) -> Vec<u8> {
    let mut bytes = header(key);
    if owner != Owner::NONE {
        bytes[1] |= OWNER;
        bytes.put_u64(owner.0);
    }
    bytes
}

/// Returns whether the group applies the command in `envelope` only once, however often it is sent.
pub(super) fn is_idempotent(envelope: &[u8]) -> bool {
    envelope[1] & (REQUEST_ID | SESSION) != 0
}

/// Returns whether `envelope` holds a command from the session of a remote client.
pub(super) fn has_session(envelope: &[u8]) -> bool {
    envelope[1] & SESSION != 0
}

/// The number of bytes that [`put_with_leader_fields`] adds to a command.
pub(super) const LEADER_FIELDS_LEN: usize = 24;

/// Appends `envelope` to `bytes`, with a timestamp and a forward ID added.
pub(super) fn put_with_leader_fields(
    bytes: &mut Vec<u8>,
    envelope: &[u8],
    time: GroupTime,
    forward_id: ForwardId,
) {
    bytes.extend_from_slice(&[ENCODING_VERSION, envelope[1] | FORWARDED | TIME]);
    bytes.extend_from_slice(&time.0.to_be_bytes());
    bytes.extend_from_slice(&forward_id_bytes(forward_id));
    bytes.extend_from_slice(&envelope[2..]);
}

/// Replaces the timestamp in a valid envelope, if it has one.
pub(super) fn replace_time(envelope: &mut [u8], time: GroupTime) {
    if envelope[1] & TIME != 0 {
        envelope[2..10].copy_from_slice(&time.0.to_be_bytes());
    }
}

/// Returns a control entry that only carries the time.
pub(super) fn tick(time: GroupTime) -> Vec<u8> {
    control_entry(TICK, &[], time)
}

/// Returns a control entry that records that all members run `versions`.
pub(super) fn raise_version(versions: SupportedVersions, time: GroupTime) -> Vec<u8> {
    let numbers = [versions.app_version, versions.protocol_version].map(u32::to_be_bytes);
    control_entry(RAISE_VERSIONS, numbers.as_flattened(), time)
}

/// Returns a control entry that starts a state hash check. The entry carries `time`, so that a
/// member that replays it much later can skip the check.
pub(super) fn hash_check(depth: CheckDepth, time: GroupTime) -> Vec<u8> {
    let kind = if depth == CheckDepth::Quick { QUICK_HASH_CHECK } else { HASH_CHECK };
    control_entry(kind, &[], time)
}

/// Returns a control entry that evicts the request IDs that have expired by `expired_by`.
pub(super) fn evict_ids(expired_by: GroupTime, time: GroupTime) -> Vec<u8> {
    control_entry(EVICT_IDS, &expired_by.0.to_be_bytes(), time)
}

/// Returns a control entry that evicts the oldest request IDs and sessions beyond `sizes`.
pub(super) fn trim(sizes: TableSizes, time: GroupTime) -> Vec<u8> {
    control_entry(TRIM, &sizes.encode(), time)
}

fn control_entry(kind: u8, fields: &[u8], time: GroupTime) -> Vec<u8> {
    [&[ENCODING_VERSION, CONTROL | TIME][..], &time.0.to_be_bytes(), &[kind], fields].concat()
}

/// Returns a fence entry.
pub(super) fn fence(fence: ForwardId) -> Vec<u8> {
    [&[ENCODING_VERSION, FENCE][..], &forward_id_bytes(fence)].concat()
}

fn forward_id_bytes(forward_id: ForwardId) -> [u8; 16] {
    (u128::from(forward_id.origin) << 64 | u128::from(forward_id.number)).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORWARD_ID: ForwardId = ForwardId { origin: 0x0102, number: 7 };

    fn request_id() -> RequestId {
        RequestId::new(GroupTime(1_700_000_000_000), 42, 3)
    }

    /// Returns the entry that a leader appends for `command` at group time 9.
    fn entry(command: &[u8]) -> Vec<u8> {
        let mut entry = Vec::new();
        put_with_leader_fields(&mut entry, command, GroupTime(9), FORWARD_ID);
        entry
    }

    #[test]
    fn envelope_encoding_is_stable() {
        let command = [header(None), b"body".to_vec()].concat();
        assert_eq!(command, b"\x01\x00body");
        assert_eq!(Envelope::decode(&command), Ok(Envelope::without_fields(Content::Command(2))));
        let fields = b"\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x07";
        assert_eq!(entry(&command), [&b"\x01\x05"[..], fields, b"body"].concat());
        let fence = fence(FORWARD_ID);
        assert_eq!(fence, b"\x01\x40\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x07");
        assert_eq!(
            Envelope::decode(&fence),
            Ok(Envelope::without_fields(Content::Fence(FORWARD_ID)))
        );
    }

    #[test]
    fn all_envelope_fields_round_trip() {
        let command = [header(Some(RequestKey::Id(request_id()))), b"body".to_vec()].concat();
        let encoded = entry(&command);
        let envelope = Envelope::decode(&encoded).unwrap();
        let Content::Command(start) = envelope.content else { panic!() };
        assert_eq!(&encoded[start..], b"body");
        assert_eq!(envelope.time, Some(GroupTime(9)));
        assert_eq!(envelope.forward_id, Some(FORWARD_ID));
        assert_eq!(envelope.key, Some(RequestKey::Id(request_id())));
        let tick = Envelope::decode(&tick(GroupTime(3))).unwrap();
        assert_eq!((tick.content, tick.time), (Content::Tick, Some(GroupTime(3))));
        // Any input that ends before the start of the body is invalid.
        for len in 0..start {
            assert!(Envelope::decode(&encoded[..len]).is_err(), "{len}");
        }
    }

    #[test]
    fn leader_adds_its_fields_in_front_of_the_key() {
        let call = SessionCall { session: request_id(), sequence: 5, first_pending: 4 };
        let command = [header(Some(RequestKey::Call(call))), b"body".to_vec()].concat();
        let numbers = [5_u64, 4].map(u64::to_be_bytes).concat();
        assert_eq!(command, [&[1, 8][..], &request_id().to_bytes(), &numbers, b"body"].concat());
        let entry = entry(&command);
        assert_eq!(entry.len(), command.len() + LEADER_FIELDS_LEN);
        assert_eq!(Envelope::decode(&entry).unwrap().key, Some(RequestKey::Call(call)));
    }

    #[test]
    fn only_commands_are_extracted_from_envelopes() {
        let extract = |payload: Vec<u8>| extract_command(payload.into());
        let command = [header(Some(RequestKey::Id(request_id()))), b"body".to_vec()].concat();
        let time = GroupTime(9);
        assert_eq!(extract(entry(&command)), Ok(Some("body".into())));
        let raise = raise_version(SupportedVersions::from_numbers(2, 2), time);
        let check = hash_check(CheckDepth::Quick, time);
        for payload in [fence(FORWARD_ID), tick(time), check, raise, evict_ids(time, time)] {
            assert_eq!(extract(payload), Ok(None));
        }
        assert_eq!(extract(vec![2, 0]), Err(FORMAT.check(2_u8).unwrap_err().to_string()));
    }

    #[test]
    fn version_entry_encoding_is_stable() {
        let versions = SupportedVersions { protocol_version: 1, app_version: 7 };
        let entry = raise_version(versions, GroupTime(9));
        assert_eq!(entry, b"\x01\x84\0\0\0\0\0\0\0\x09\x02\0\0\0\x07\0\0\0\x01");
        assert_eq!(Envelope::decode(&entry).unwrap().content, Content::RaiseVersion(versions));
    }

    #[test]
    fn rejects_unknown_version_and_kind() {
        assert_eq!(Envelope::decode(&[2, 0]), Err(FORMAT.check(2_u8).unwrap_err().into()));
        assert_eq!(Envelope::decode(&[1, 0x20]), Err(EnvelopeError::Kind(0x20)));
        assert_eq!(Envelope::decode(&[1, 0x0a]), Err(EnvelopeError::Kind(0x0a)));
        assert_eq!(Envelope::decode(&[1, 0x41]), Err(EnvelopeError::Kind(0x41)));
        assert_eq!(Envelope::decode(&[1, 0x80, 77]), Err(EnvelopeError::Kind(77)));
    }
}
