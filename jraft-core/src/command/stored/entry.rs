//! The format of log entries in a group whose leader evaluates commands.
//!
//! An *evaluated entry* wraps the [envelope](super::envelope) of what was proposed, and adds the
//! leader's verdict. The command itself is replaced by its fingerprint.
//!
//! ```text
//! 02, envelope string, fingerprint u64, verdict
//!
//! verdict: 00, reply string, writes    applied
//!          01                          duplicate
//!          02, status                  rejected
//! ```
//!
//! [`wire`](super::wire) describes the fields. A fence or a control entry has the fingerprint 0 and
//! an empty reply. The test `evaluated_encoding_is_stable` checks the format.

use bytes::{Buf, BufMut, Bytes};
use jraft_spi::Status;
use jraft_spi::format::Format;

use crate::command::dedup::request_table::Fingerprint;
use crate::command::envelope::{self, Envelope};
use crate::command::wire::{
    MalformedMessage, get_bytes, get_status, get_version, put_bytes, put_status,
};
use crate::state_machine::GroupTime;

/// The first byte. It differs from that of an envelope.
const FORMAT: Format = Format::new("log entry of a `StoredApp`", 2..=2);

const APPLIED: u8 = 0;
const DUPLICATE: u8 = 1;
const REJECTED: u8 = 2;

/// The size of an applied entry without its envelope, its reply and its writes.
pub(crate) const OVERHEAD_BYTES: usize = 1 + 4 + 8 + 1 + 4;

/// What the leader has decided about a proposal. Members follow it, whatever their tables say.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Verdict {
    /// The proposal was evaluated. For a command that has failed, the reply is the error.
    Applied { reply: Bytes, writes: Bytes },
    /// The key of the command has been used or evicted. Each member finds the result in its tables.
    Duplicate,
    /// The command has waited too long, or its key is not accepted. For a version entry, the
    /// migration has failed.
    Rejected(Status),
}

impl Verdict {
    /// The verdict for an entry that concerns only the library.
    pub(crate) const NO_WRITES: Self = Self::Applied { reply: Bytes::new(), writes: Bytes::new() };

    /// The verdict for a control entry with writes.
    pub(crate) fn with_writes(writes: Vec<u8>) -> Self {
        Self::Applied { reply: Bytes::new(), writes: writes.into() }
    }
}

/// A decoded entry.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct EvaluatedEntry {
    pub(crate) envelope: Envelope,
    pub(crate) fingerprint: Fingerprint,
    pub(crate) verdict: Verdict,
}

impl EvaluatedEntry {
    /// Returns the writes to replay, if there are any.
    pub(crate) fn writes(&self) -> Option<&Bytes> {
        match &self.verdict {
            Verdict::Applied { writes, .. } if !writes.is_empty() => Some(writes),
            _ => None,
        }
    }

    pub(crate) fn decode(payload: &Bytes) -> Result<Self, MalformedMessage> {
        let mut rest = &payload[..];
        get_version(&mut rest, &FORMAT)?;
        let envelope = Envelope::decode(get_bytes(&mut rest)?)?;
        let fingerprint = rest.try_get_u64()?;
        let verdict = match rest.try_get_u8()? {
            APPLIED => {
                let reply = payload.slice_ref(get_bytes(&mut rest)?);
                Verdict::Applied { reply, writes: payload.slice_ref(rest) }
            }
            DUPLICATE => Verdict::Duplicate,
            REJECTED => Verdict::Rejected(get_status(&mut rest)?),
            kind => return Err(MalformedMessage::Kind(kind)),
        };
        Ok(Self { envelope, fingerprint, verdict })
    }
}

/// Appends an entry to `bytes`. `envelope` must not include a command. If it has a timestamp, that
/// is replaced by `time`.
pub(crate) fn encode_into(
    bytes: &mut Vec<u8>,
    envelope: &[u8],
    time: GroupTime,
    fingerprint: Fingerprint,
    verdict: &Verdict,
) {
    bytes.put_u8(FORMAT.newest());
    put_bytes(bytes, envelope);
    let envelope_start = bytes.len() - envelope.len();
    envelope::replace_time(&mut bytes[envelope_start..], time);
    bytes.put_u64(fingerprint);
    match verdict {
        Verdict::Applied { reply, writes } => {
            bytes.put_u8(APPLIED);
            put_bytes(bytes, reply);
            bytes.put_slice(writes);
        }
        Verdict::Duplicate => bytes.put_u8(DUPLICATE),
        Verdict::Rejected(status) => {
            bytes.put_u8(REJECTED);
            put_status(bytes, status);
        }
    }
}

/// Returns the writes in the payload of an entry, for the simulator's checks of the log.
#[cfg(feature = "sim")]
pub fn writes_in(payload: &Bytes) -> Option<Bytes> {
    EvaluatedEntry::decode(payload).ok()?.writes().cloned()
}

/// Returns the group time in the payload of an entry, for the simulator's checks of the log.
#[cfg(feature = "sim")]
pub fn time_in(payload: &Bytes) -> Option<GroupTime> {
    EvaluatedEntry::decode(payload).ok()?.envelope.time
}

#[cfg(test)]
mod tests {
    use jraft_spi::RaftError;

    use super::*;

    fn encode(verdict: &Verdict) -> Bytes {
        let mut bytes = Vec::new();
        encode_into(&mut bytes, &envelope::tick(GroupTime(1)), GroupTime(7), 9, verdict);
        bytes.into()
    }

    #[test]
    fn evaluated_encoding_is_stable() {
        let header = b"\x02\0\0\0\x0b\x01\x84\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\0\x09";
        let applied = Verdict::Applied { reply: "ok".into(), writes: "put".into() };
        let rejected = Verdict::Rejected(Status::new(RaftError::EINVAL, "no"));
        let cases = [
            (applied, b"\0\0\0\0\x02okput".to_vec()),
            (Verdict::Duplicate, vec![1]),
            (rejected, b"\x02\0\0\x03\xf7\0\0\0\x02no".to_vec()),
        ];
        for (verdict, expected) in cases {
            let payload = encode(&verdict);
            assert_eq!(payload, [&header[..], &expected].concat());

            let entry = EvaluatedEntry::decode(&payload).unwrap();
            assert_eq!(entry.envelope.time, Some(GroupTime(7)));
            assert_eq!((entry.fingerprint, entry.verdict), (9, verdict));
        }
    }

    #[test]
    fn overhead_matches_encoding() {
        let envelope_len = envelope::tick(GroupTime(1)).len();
        assert_eq!(encode(&Verdict::NO_WRITES).len(), envelope_len + OVERHEAD_BYTES);
    }

    #[test]
    fn truncated_and_unevaluated_entries_are_errors() {
        let payload = encode(&Verdict::NO_WRITES);
        for len in 0..payload.len() {
            assert!(EvaluatedEntry::decode(&payload.slice(..len)).is_err(), "{len} bytes");
        }
        assert!(EvaluatedEntry::decode(&envelope::tick(GroupTime(1)).into()).is_err());
    }
}
