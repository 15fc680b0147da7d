//! The replicated state of simulated groups: numbered registers and counters.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use jraft_core::GroupTime;
use jraft_core::snapshot::SnapshotWriter;

use super::command::{Call, Command, Output, decode_words};
use crate::app::checker::AppState;
use crate::checks::disk_log::Fingerprint;
use crate::rng::Digest;

/// The replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MachineState {
    registers: BTreeMap<u64, u64>,
    counters: BTreeMap<u64, u64>,
    /// A hash of all applied commands, in order.
    pub commands_hash: u64,
    /// A timer that is used only in groups that forward proposals.
    pub alarm: Alarm,
    /// The state of the application under test.
    pub app_state: AppState,
    /// The version of the last migration. Stays 0 unless the leader evaluates commands.
    pub(super) version: u64,
}

/// A timer that runs on group time, the clock that the group replicates through its log.
/// `Call::Add` sets the timer. It exists to exercise `ForwardingStateMachine::wake_at`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Alarm {
    /// The deadline in milliseconds; 0 if the alarm is not set.
    pub(super) deadline: u64,
    /// The number of times it has fired.
    fire_count: u64,
}

/// The time from a `Call::Add` command until the alarm fires.
const ALARM_DELAY: Duration = Duration::from_millis(250);

impl Alarm {
    /// Returns whether the alarm is pending.
    pub const fn is_set(self) -> bool {
        self.deadline > 0
    }

    /// Returns whether the alarm fires at `time`.
    pub(super) const fn is_due(self, time: GroupTime) -> bool {
        self.is_set() && self.deadline <= time.0
    }

    pub(super) const fn advance_time(&mut self, time: GroupTime) {
        if self.is_due(time) {
            self.deadline = 0;
            self.fire_count += 1;
        }
    }

    pub(super) fn set(&mut self, time: GroupTime) {
        if !self.is_set() {
            self.deadline = (time + ALARM_DELAY).0;
        }
    }
}

impl MachineState {
    /// Executes a read-only call. Returns `None` for other calls.
    pub fn read(&self, key: u64, call: Call) -> Option<Output> {
        match call {
            Call::Read => Some(Output::Value(self.registers.get(&key).copied())),
            Call::Add(0) => Some(Output::Total(self.counters.get(&key).copied().unwrap_or(0))),
            Call::AppRead => Some(Output::AppliedIndex(self.app_state.last_index)),
            _ => None,
        }
    }

    /// Adds an entry to the hash of the applied commands.
    pub(super) const fn add_to_history(&mut self, entry: Fingerprint) {
        self.commands_hash = self.commands_hash.rotate_left(7) ^ entry.hash;
    }

    pub(super) fn execute(&mut self, command: &Command) -> Output {
        match command.call {
            Call::Write(value) => {
                self.registers.insert(command.key, value);
                Output::Written
            }
            Call::Read => Output::Value(self.registers.get(&command.key).copied()),
            Call::CompareAndSet(expected, value) => {
                let is_match = self.registers.get(&command.key).copied() == expected;
                if is_match {
                    self.registers.insert(command.key, value);
                }
                Output::Swapped(is_match)
            }
            Call::Add(count) => {
                let counter = self.counters.entry(command.key).or_default();
                *counter += count;
                Output::Total(*counter)
            }
            Call::App | Call::AppRead => Output::AppliedIndex(self.app_state.last_index),
        }
    }
}

/// The names of the files in a snapshot. Those under `more/` exercise subdirectories.
const REGISTERS: &str = "registers";
const COUNTERS: &str = "more/counters";
/// The file with the remaining fields.
const SCALARS: &str = "more/history";
/// The name of the file with filler bytes, which are derived from the state so that snapshots vary
/// in size.
const PADDING: &str = "ballast";

impl MachineState {
    /// Hashes the part of the state that only commands change. The application's state is excluded
    /// because it also changes with time; `app/checker.rs` compares it separately.
    pub fn hash(&self) -> u64 {
        let mut digest = Digest(self.commands_hash);
        for map in [&self.registers, &self.counters] {
            digest.add(map.len() as u64);
            for (key, value) in map {
                digest.add(*key);
                digest.add(*value);
            }
        }
        digest.0
    }

    fn padding(&self) -> Vec<u8> {
        const LENGTHS: [usize; 4] = [0, 100, 900, 6_000];
        let length = LENGTHS[self.commands_hash as usize % LENGTHS.len()];
        self.commands_hash.to_le_bytes().into_iter().cycle().take(length).collect()
    }

    pub(super) fn save(&self, files: &mut SnapshotWriter<'_>) -> io::Result<()> {
        files.write(PADDING, &self.padding())?;
        files.write(REGISTERS, &encode_map(&self.registers))?;
        files.write(COUNTERS, &encode_map(&self.counters))?;
        let Self { alarm, app_state, .. } = self;
        let mut words = vec![self.commands_hash];
        let optional = [
            [alarm.deadline, alarm.fire_count],
            [app_state.last_index, app_state.hash],
            [self.version, 0],
        ];
        let count = optional.iter().rposition(|pair| *pair != [0, 0]).map_or(0, |last| last + 1);
        words.extend(optional[..count].as_flattened());
        files.write(SCALARS, &encode_words(words))
    }

    /// Loads the state from a snapshot. `read` returns the contents of a snapshot file.
    ///
    /// # Errors
    /// Returns the error of `read`, or `InvalidData` if the contents are inconsistent.
    pub fn load(read: impl Fn(&str) -> io::Result<Vec<u8>>) -> io::Result<Self> {
        let bytes = read(SCALARS)?;
        // `save` omits trailing fields that have their default values. The file then has too few
        // words, and the missing fields default to zero.
        let [commands_hash] = decode_words(&bytes).ok_or(io::ErrorKind::InvalidData)?;
        let [_, deadline, fire_count] = decode_words(&bytes).unwrap_or_default();
        let [_, _, _, last_index, app_hash] = decode_words(&bytes).unwrap_or_default();
        let [_, _, _, _, _, version] = decode_words(&bytes).unwrap_or_default();
        let machine_state = Self {
            registers: decode_map(&read(REGISTERS)?),
            counters: decode_map(&read(COUNTERS)?),
            commands_hash,
            alarm: Alarm { deadline, fire_count },
            app_state: AppState { last_index, hash: app_hash },
            version,
        };
        if read(PADDING)? == machine_state.padding() {
            Ok(machine_state)
        } else {
            Err(io::Error::new(io::ErrorKind::InvalidData, "the padding does not match the state"))
        }
    }
}

fn encode_map(map: &BTreeMap<u64, u64>) -> Vec<u8> {
    encode_words(map.iter().flat_map(|(key, value)| [*key, *value]))
}

fn encode_words(words: impl IntoIterator<Item = u64>) -> Vec<u8> {
    words.into_iter().flat_map(u64::to_le_bytes).collect()
}

fn decode_map(bytes: &[u8]) -> BTreeMap<u64, u64> {
    let word = |bytes: &[u8]| bytes.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
    bytes.chunks(16).map(|pair| (word(&pair[..8]), word(&pair[8..]))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_round_trips_through_snapshot_files() {
        let mut files = BTreeMap::new();
        let machine_state = MachineState {
            registers: BTreeMap::from([(1, u64::MAX), (300, 0)]),
            counters: BTreeMap::from([(2, 1 << 40)]),
            commands_hash: 0x1234_5678_9abc_def3,
            alarm: Alarm { deadline: 9, fire_count: 1 },
            app_state: AppState { last_index: 5, hash: 6 },
            version: 7,
        };
        files.insert(REGISTERS, encode_map(&machine_state.registers));
        files.insert(COUNTERS, encode_map(&machine_state.counters));
        files.insert(SCALARS, encode_words([machine_state.commands_hash, 9, 1, 5, 6, 7]));
        files.insert(PADDING, machine_state.padding());
        let load =
            |files: &BTreeMap<&str, Vec<u8>>| MachineState::load(|name| Ok(files[name].clone()));
        assert_eq!(load(&files).unwrap(), machine_state);
        assert_ne!(
            MachineState { commands_hash: 0, ..machine_state.clone() }.hash(),
            machine_state.hash()
        );
        files.insert(PADDING, b"short".to_vec());
        assert!(load(&files).is_err());
    }

    #[test]
    fn compare_and_set_requires_expected_value() {
        let mut machine_state = MachineState::default();
        let mut execute = |call| machine_state.execute(&Command { number: 0, key: 1, call });
        assert_eq!(execute(Call::CompareAndSet(Some(1), 2)), Output::Swapped(false));
        assert_eq!(execute(Call::CompareAndSet(None, 2)), Output::Swapped(true));
        assert_eq!(execute(Call::Read), Output::Value(Some(2)));
        assert_eq!(
            (execute(Call::Add(2)), execute(Call::Add(3))),
            (Output::Total(2), Output::Total(5))
        );
    }
}
