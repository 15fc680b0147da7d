//! The operations of the clients on registers and counters, and their answers, with their bytes.

use bytes::{BufMut, Bytes, BytesMut};

/// What a client wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// Sets a register. Every value is written once in a run.
    Write(u64),
    /// Reads a register.
    Read,
    /// Sets a register if it holds the first value.
    Swap(Option<u64>, u64),
    /// Adds to a counter; reads it, if it is 0.
    Add(u64),
    /// A command for the guest. It follows the operation.
    App,
    /// Reads the guest, without an entry in the log.
    AppRead,
}

/// What it gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// It is written.
    Written,
    /// The register holds this.
    Value(Option<u64>),
    /// Whether it was swapped.
    Swapped(bool),
    /// The counter stands at this.
    Total(u64),
    /// A hash of what the guest answered.
    App(u64),
    /// The guest has applied the commands up to this entry.
    AppliedIndex(u64),
}

impl Output {
    /// The answer to an operation, as members of a routed group send it to each other.
    pub(crate) fn encode(self, number: u64) -> Bytes {
        let (kind, value) = match self {
            Self::Written => (0, 0),
            Self::Value(None) => (1, 0),
            Self::Value(Some(value)) => (2, value),
            Self::Swapped(swapped) => (3, u64::from(swapped)),
            Self::Total(total) => (4, total),
            Self::App(hash) => (5, hash),
            Self::AppliedIndex(last) => (6, last),
        };
        [number, kind, value].iter().flat_map(|word| word.to_le_bytes()).collect()
    }

    /// What stands behind it: the answer of a guest.
    pub fn app_reply(bytes: &Bytes) -> Bytes {
        bytes.slice(OUTPUT_BYTES.min(bytes.len())..)
    }

    /// And the operation.
    pub fn decode(bytes: &[u8]) -> Option<(u64, Self)> {
        let [number, kind, value] = words(bytes)?;
        let output = match kind {
            0 => Self::Written,
            1 => Self::Value(None),
            2 => Self::Value(Some(value)),
            3 => Self::Swapped(value == 1),
            4 => Self::Total(value),
            5 => Self::App(value),
            6 => Self::AppliedIndex(value),
            _ => return None,
        };
        Some((number, output))
    }
}

/// So many bytes an encoded answer has.
const OUTPUT_BYTES: usize = 24;

/// The first words of some bytes.
pub(crate) fn words<const N: usize>(bytes: &[u8]) -> Option<[u64; N]> {
    let mut words = [0; N];
    for (word, bytes) in words.iter_mut().zip(bytes.get(..8 * N)?.chunks_exact(8)) {
        *word = u64::from_le_bytes(bytes.try_into().ok()?);
    }
    Some(words)
}

/// The bytes of an operation.
pub(crate) const COMMAND_BYTES: usize = 40;

/// An operation on its way through the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Command {
    /// The number of the operation.
    pub number: u64,
    /// The register or counter.
    pub key: u64,
    /// What to do.
    pub call: Call,
}

impl Command {
    /// As bytes, with so many more behind it.
    pub fn encode(&self, padding: u64) -> Bytes {
        let (kind, first, second) = match self.call {
            Call::Write(value) => (0, value, 0),
            Call::Read => (1, 0, 0),
            Call::Swap(expected, value) => (2, expected.map_or(0, |known| known + 1), value),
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

    /// As bytes, with a command for the guest behind it.
    pub fn encode_with(&self, app_command: &[u8]) -> Bytes {
        [&self.encode(0), app_command].concat().into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let [number, key, kind, first, second] = words(bytes)?;
        let call = match kind {
            0 => Call::Write(first),
            1 => Call::Read,
            2 => Call::Swap(first.checked_sub(1), second),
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
        let calls =
            [Call::Write(7), Call::Read, Call::Swap(None, 3), Call::Swap(Some(3), 4), Call::Add(2)];
        for call in calls {
            let command = Command { number: 9, key: 1, call };
            assert_eq!(Command::decode(&command.encode(5)), Some(command));
        }
        assert_eq!(Command::decode(b"short"), None);
    }

    #[test]
    fn output_round_trips() {
        let all =
            [Output::Written, Output::Value(None), Output::Value(Some(0)), Output::Swapped(true)];
        for output in all.into_iter().chain([Output::Swapped(false), Output::Total(7)]) {
            assert_eq!(Output::decode(&output.encode(9)), Some((9, output)));
        }
        assert_eq!(Output::decode(b"short"), None);
    }
}
