//! What a command of a routed group looks like in the log, and on its way to the leader.
//!
//! ```text
//! 01 flags [time u64] [origin u64, number u64] [request id, 16 bytes] body        numbers are big-endian
//!    0x01 from: a member has sent it to the leader    0x02 once: it has a request id    0x04 time: the time of the group
//!    0x40 a fence: the two numbers follow, and nothing else
//!    0x80 an order of the library: one byte says which one
//! ```

use bytes::Bytes;
use jraft_spi::Term;

use super::request_id::RequestId;
use crate::fsm::GroupTime;

/// The first byte of everything: the version of this encoding.
pub(super) const VERSION: u8 = 1;
/// Members of this level read all of it, and older ones only commands and fences without a request id and a time.
pub(super) const LEVEL: u32 = 2;
const FROM: u8 = 0x01;
const ONCE: u8 = 0x02;
const TIME: u8 = 0x04;
const FENCE: u8 = 0x40;
const ORDER: u8 = 0x80;
/// The order that does nothing: it is there for its time.
const NOTHING: u8 = 0;
const COMPARE: u8 = 3;
const RAISE: u8 = 4;

/// Why bytes make no sense.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EnvelopeError {
    #[error("version {0} of the encoding is not known; is a newer program in the group?")]
    Version(u8),
    #[error("{0} bytes are no message")]
    Length(usize),
    #[error("kind {0} is not known; is a newer program in the group?")]
    Kind(u8),
}

/// The member that has sent a command or a fence, and which of its own this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    /// A random number for each life of a member.
    pub(super) origin: u64,
    /// Counts commands, and fences.
    pub(super) number: u64,
}

/// What is around a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Envelope {
    pub(super) time: Option<GroupTime>,
    pub(super) stamp: Option<Stamp>,
    pub(super) request: Option<RequestId>,
    pub(super) content: Content,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// For the state machine: the rest from this byte on.
    Command(usize),
    /// See [`Fences`](super::fences::Fences).
    Fence(Stamp),
    Nothing,
    /// Every member looks at its state, so that they can be compared.
    Compare,
    /// All members run this version of the application from here on.
    Raise(u32),
}

impl Envelope {
    pub(super) fn read(bytes: &[u8]) -> Result<Self, EnvelopeError> {
        let (flags, mut rest) = match bytes {
            [VERSION, flags, rest @ ..] => (*flags, rest),
            [version, _, ..] => return Err(EnvelopeError::Version(*version)),
            short => return Err(EnvelopeError::Length(short.len())),
        };
        let length = EnvelopeError::Length(bytes.len());
        if flags == FENCE {
            let stamp = take_stamp(&mut rest).ok_or(length)?;
            return Ok(Self::around(Content::Fence(stamp)));
        }
        if flags & !(FROM | ONCE | TIME | ORDER) != 0 {
            return Err(EnvelopeError::Kind(flags));
        }
        let has = |flag| flags & flag != 0;
        let mut read = || {
            let time = if has(TIME) { Some(GroupTime(take_number(&mut rest)?)) } else { None };
            let stamp = if has(FROM) { Some(take_stamp(&mut rest)?) } else { None };
            let request = if has(ONCE) { Some(take(&mut rest)?) } else { None };
            Some((time, stamp, request.map(RequestId::from_bytes)))
        };
        let (time, stamp, request) = read().ok_or_else(|| length.clone())?;
        let content = match rest {
            body if !has(ORDER) => Content::Command(bytes.len() - body.len()),
            [NOTHING] => Content::Nothing,
            [COMPARE] => Content::Compare,
            [RAISE, a, b, c, d] => Content::Raise(u32::from_be_bytes([*a, *b, *c, *d])),
            [kind, ..] => return Err(EnvelopeError::Kind(*kind)),
            [] => return Err(length),
        };
        Ok(Self { time, stamp, request, content })
    }

    const fn around(content: Content) -> Self {
        Self { time: None, stamp: None, request: None, content }
    }
}

/// Returns the command in an entry's payload, or `None` if the library wrote the entry for itself.
pub(super) fn command_of(payload: Bytes) -> Result<Option<Bytes>, String> {
    match Envelope::read(&payload).map_err(|error| error.to_string())?.content {
        Content::Command(start) => Ok(Some(payload.slice(start..))),
        Content::Fence(_) | Content::Nothing | Content::Compare | Content::Raise(_) => Ok(None),
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    take(bytes).map(u64::from_be_bytes)
}

fn take_stamp(bytes: &mut &[u8]) -> Option<Stamp> {
    let origin = take_number(bytes)?;
    Some(Stamp { origin, number: take_number(bytes)? })
}

/// Where a command begins that is to be written behind its envelope.
pub(crate) fn begin(request: Option<RequestId>) -> Vec<u8> {
    match request {
        None => vec![VERSION, 0],
        Some(request) => [&[VERSION, ONCE][..], &request.to_bytes()].concat(),
    }
}

/// The order that only tells the time.
pub(super) fn nothing(time: GroupTime) -> Vec<u8> {
    with_time(&[VERSION, ORDER, NOTHING], time)
}

pub(super) fn raise(version: u32, time: GroupTime) -> Vec<u8> {
    let [a, b, c, d] = version.to_be_bytes();
    with_time(&[VERSION, ORDER, RAISE, a, b, c, d], time)
}

/// The order to look at the state. A member that applies it much later, after a restart, needs not do it.
pub(super) fn compare(time: GroupTime) -> Vec<u8> {
    with_time(&[VERSION, ORDER, COMPARE], time)
}

pub(super) fn fence(fence: Stamp) -> Vec<u8> {
    insert(&[VERSION, 0], FENCE, &stamp_bytes(fence))
}

/// A command as it is sent to the leader.
pub(super) fn with_stamp(command: &[u8], stamp: Stamp) -> Vec<u8> {
    insert(command, FROM, &stamp_bytes(stamp))
}

/// A command as the leader writes it from time to time. The time comes first, so this is the last thing that is added.
pub(super) fn with_time(command: &[u8], time: GroupTime) -> Vec<u8> {
    insert(command, TIME, &time.0.to_be_bytes())
}

fn stamp_bytes(stamp: Stamp) -> [u8; 16] {
    (u128::from(stamp.origin) << 64 | u128::from(stamp.number)).to_be_bytes()
}

fn insert(command: &[u8], flag: u8, bytes: &[u8]) -> Vec<u8> {
    let (head, rest) = command.split_at(2);
    [&[head[0], head[1] | flag][..], bytes, rest].concat()
}

/// What a member asks the leader to put into the log.
pub(super) struct Call {
    /// The term of the leader that it is for. It enters the log in this term, or never.
    pub(super) term: Term,
    /// How many fences the sender has put before it.
    pub(super) epoch: u64,
    pub(super) payload: Bytes,
}

impl Call {
    pub(super) fn encode(&self) -> Vec<u8> {
        [&self.term.0.to_be_bytes()[..], &self.epoch.to_be_bytes(), &self.payload].concat()
    }

    pub(super) fn decode(bytes: &Bytes) -> Result<Self, EnvelopeError> {
        let mut rest = &bytes[..];
        let mut number = || take_number(&mut rest).ok_or(EnvelopeError::Length(bytes.len()));
        let term = Term(number()?);
        let epoch = number()?;
        Ok(Self { term, epoch, payload: bytes.slice_ref(rest) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAMP: Stamp = Stamp { origin: 0x0102, number: 7 };

    fn request() -> RequestId {
        RequestId::new(GroupTime(1_700_000_000_000), 42, 3)
    }

    #[test]
    fn a_plain_command_costs_two_bytes_and_is_what_it_was_in_older_logs() {
        let command = [begin(None), b"body".to_vec()].concat();
        assert_eq!(command, b"\x01\x00body");
        assert_eq!(Envelope::read(&command), Ok(Envelope::around(Content::Command(2))));
        let sent = with_stamp(&command, STAMP);
        assert_eq!(sent, b"\x01\x01\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x07body");
        let fence = fence(STAMP);
        assert_eq!(fence, b"\x01\x40\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x07");
        assert_eq!(Envelope::read(&fence), Ok(Envelope::around(Content::Fence(STAMP))));
    }

    #[test]
    fn everything_in_an_envelope_is_read_back() {
        let command = [begin(Some(request())), b"body".to_vec()].concat();
        let full = with_time(&with_stamp(&command, STAMP), GroupTime(9));
        let envelope = Envelope::read(&full).unwrap();
        let Content::Command(start) = envelope.content else { panic!() };
        assert_eq!(&full[start..], b"body");
        assert_eq!(envelope.time, Some(GroupTime(9)));
        assert_eq!(envelope.stamp, Some(STAMP));
        assert_eq!(envelope.request, Some(request()));
        let nothing = Envelope::read(&nothing(GroupTime(3))).unwrap();
        assert_eq!((nothing.content, nothing.time), (Content::Nothing, Some(GroupTime(3))));
        for len in 0..18 + 8 + 16 {
            assert!(Envelope::read(&full[..len]).is_err(), "{len}");
        }
    }

    #[test]
    fn only_commands_are_extracted_from_envelopes() {
        let extract = |payload: Vec<u8>| command_of(payload.into());
        let command = [begin(Some(request())), b"body".to_vec()].concat();
        let time = GroupTime(9);
        assert_eq!(extract(with_time(&with_stamp(&command, STAMP), time)), Ok(Some("body".into())));
        for internal in [fence(STAMP), nothing(time), compare(time), raise(2, time)] {
            assert_eq!(extract(internal), Ok(None));
        }
        assert_eq!(extract(vec![2, 0]), Err(EnvelopeError::Version(2).to_string()));
    }

    #[test]
    fn what_a_newer_program_writes_is_refused() {
        assert_eq!(Envelope::read(&[2, 0]), Err(EnvelopeError::Version(2)));
        assert_eq!(Envelope::read(&[1, 0x08]), Err(EnvelopeError::Kind(8)));
        assert_eq!(Envelope::read(&[1, 0x41]), Err(EnvelopeError::Kind(0x41)));
        assert_eq!(Envelope::read(&[1, 0x80, 77]), Err(EnvelopeError::Kind(77)));
    }
}
