//! Client operations on registers and counters, their outputs, and the encoding of both.

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

/// An operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Call {
    /// Writes a register. Each value is unique within a run.
    Write(u64),
    /// Reads a register.
    Read,
    /// Sets a register to the second value if it holds the first (compare-and-set).
    CompareAndSet(Option<u64>, u64),
    /// Adds to a counter. Adding 0 reads it.
    Add(u64),
    /// A command for the application under test. The bytes of that command follow the encoded
    /// [`Command`].
    App,
    /// Reads the state of the application under test, using ReadIndex.
    AppRead,
}

/// The output of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Output {
    /// The register was written.
    Written,
    /// The value of the register.
    Value(Option<u64>),
    /// Whether the compare-and-set succeeded.
    Swapped(bool),
    /// The value of the counter.
    Total(u64),
    /// A hash of the application's reply.
    App(u64),
    /// The index of the last command that the application has applied.
    AppliedIndex(u64),
    /// The command has failed on the leader that evaluated it, and has had no effect.
    Failed,
}

impl Output {
    /// Encodes the operation's `number` and this output. In a group that forwards commands to the
    /// leader, the state machine replies with these bytes.
    pub(crate) fn encode(self, number: u64) -> Bytes {
        let (kind, value) = match self {
            Self::Written => (0, 0),
            Self::Value(None) => (1, 0),
            Self::Value(Some(value)) => (2, value),
            Self::Swapped(swapped) => (3, u64::from(swapped)),
            Self::Total(total) => (4, total),
            Self::App(hash) => (5, hash),
            Self::AppliedIndex(last) => (6, last),
            Self::Failed => (7, 0),
        };
        // A reply that started with the number could look like the error of a `StoredApp`.
        [kind, number, value].iter().flat_map(|word| word.to_le_bytes()).collect()
    }

    /// Like [`Self::encode`], but as MessagePack, for a remote client.
    pub(crate) fn encode_remote(self, number: u64) -> Bytes {
        rmp_serde::to_vec_named(&(number, self)).expect("an output must be encodable").into()
    }

    /// Returns the application's own reply: the part of `bytes` after the encoded [`Output`].
    pub fn app_reply(bytes: &Bytes) -> Bytes {
        bytes.slice(OUTPUT_BYTES.min(bytes.len())..)
    }

    /// Decodes the operation number and the output.
    pub fn decode(bytes: &[u8]) -> Option<(u64, Self)> {
        let [kind, number, value] = decode_words(bytes)?;
        let output = match kind {
            0 => Self::Written,
            1 => Self::Value(None),
            2 => Self::Value(Some(value)),
            3 => Self::Swapped(value == 1),
            4 => Self::Total(value),
            5 => Self::App(value),
            6 => Self::AppliedIndex(value),
            7 => Self::Failed,
            _ => return None,
        };
        Some((number, output))
    }
}

/// The length of an encoded [`Output`].
pub(crate) const OUTPUT_BYTES: usize = 24;

/// Decodes the first `N` little-endian words.
pub(crate) fn decode_words<const N: usize>(bytes: &[u8]) -> Option<[u64; N]> {
    let (words, _) = bytes.as_chunks();
    Some(words.first_chunk()?.map(u64::from_le_bytes))
}

/// The length of an encoded [`Command`], without padding.
pub(crate) const COMMAND_BYTES: usize = 40;

/// An operation as it is stored in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The sequence number that identifies the operation.
    pub number: u64,
    /// The key of the register or counter to operate on.
    pub key: u64,
    /// The operation.
    pub call: Call,
}

impl Command {
    /// Encodes the command, and appends `padding` filler bytes to make the entry larger.
    pub fn encode(&self, padding: u64) -> Bytes {
        let (kind, first, second) = match self.call {
            Call::Write(value) => (0, value, 0),
            Call::Read => (1, 0, 0),
            Call::CompareAndSet(expected, value) => {
                (2, expected.map_or(0, |expected| expected + 1), value)
            }
            Call::Add(count) => (3, count, 0),
            Call::App => (4, 0, 0),
            Call::AppRead => (5, 0, 0),
        };
        let mut bytes = BytesMut::with_capacity(COMMAND_BYTES + padding as usize);
        for part in [self.number, self.key, kind, first, second] {
            bytes.put_u64_le(part);
        }
        bytes.put_bytes(b'.', padding as usize);
        bytes.freeze()
    }

    /// Encodes this command and appends `app_command`, a command for the application under test.
    pub fn encode_with_app_command(&self, app_command: &[u8]) -> Bytes {
        [&self.encode(0), app_command].concat().into()
    }

    /// Returns whether `bytes` is the command of a remote client, which is MessagePack: a map of
    /// three fields that starts with `number`. No operation number encodes to these bytes.
    pub(crate) fn is_remote(bytes: &[u8]) -> bool {
        bytes.starts_with(b"\x83\xa6number")
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        if Self::is_remote(bytes) {
            return rmp_serde::from_slice(bytes).ok();
        }
        let [number, key, kind, first, second] = decode_words(bytes)?;
        let call = match kind {
            0 => Call::Write(first),
            1 => Call::Read,
            2 => Call::CompareAndSet(first.checked_sub(1), second),
            3 => Call::Add(first),
            4 => Call::App,
            _ => return None,
        };
        Some(Self { number, key, call })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_round_trips() {
        let calls = [
            Call::Write(7),
            Call::Read,
            Call::CompareAndSet(None, 3),
            Call::CompareAndSet(Some(3), 4),
            Call::Add(2),
        ];
        for call in calls {
            let command = Command { number: 9, key: 1, call };
            assert_eq!(Command::decode(&command.encode(5)), Some(command));
        }
        assert_eq!(Command::decode(b"short"), None);
    }

    #[test]
    fn output_round_trips() {
        let outputs =
            [Output::Written, Output::Value(None), Output::Value(Some(0)), Output::Swapped(true)];
        for output in
            outputs.into_iter().chain([Output::Swapped(false), Output::Total(7), Output::Failed])
        {
            assert_eq!(Output::decode(&output.encode(9)), Some((9, output)));
        }
        assert_eq!(Output::decode(b"short"), None);
    }
}
