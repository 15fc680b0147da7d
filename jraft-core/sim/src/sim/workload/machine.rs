//! The state machine of simulated nodes: numbered registers and counters, and optionally the
//! application under test.

mod on_disk;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader, SnapshotWriter};
use jraft_core::storage::LogEntry;
use jraft_core::{
    ApplyContext, ApplyError, Entries, Entry, ForwardingStateMachine, GroupTime, LogId, LogIndex,
    Position, StateMachine, SyncState,
};

use super::command::{COMMAND_BYTES, Call, Command, Output, decode_words};
use crate::checks::Observation;
use crate::checks::record::Fingerprint;
use crate::sim::app::checker::{
    AppChecker, AppState, AppUnderTest, RequiredVersionFn, Step, hash_bytes,
};
use crate::sim::app::sessions::ClientFn;
use crate::sim::executor::ProcessId;
use crate::sim::executor::panics::INJECTED_PANIC;
use crate::sim::fault::armed::ArmedFaults;
use crate::sim::observer::Observer;
use crate::sim::observer::columns::LineKind;
use crate::sim::rng::Digest;
use crate::sim::storage::database::Connection;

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
    /// The number of calls of `on_time`, if the state is on disk.
    time_updates: u64,
}

/// A timer that runs on group time, the clock that the group replicates through its log.
/// `Call::Add` sets the timer. It exists to exercise `ForwardingStateMachine::wake_at`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Alarm {
    /// The deadline in milliseconds; 0 if the alarm is not set.
    deadline: u64,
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

    const fn advance_time(&mut self, time: GroupTime) {
        if self.is_set() && self.deadline <= time.0 {
            (self.deadline, self.fire_count) = (0, self.fire_count + 1);
        }
    }

    fn set(&mut self, time: GroupTime) {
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

    fn execute(&mut self, command: &Command) -> Output {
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
            map.iter().flat_map(|(key, value)| [key, value]).for_each(|word| digest.add(*word));
        }
        digest.0
    }

    fn padding(&self) -> Vec<u8> {
        const LENGTHS: [usize; 4] = [0, 100, 900, 6_000];
        let length = LENGTHS[self.commands_hash as usize % LENGTHS.len()];
        self.commands_hash.to_le_bytes().into_iter().cycle().take(length).collect()
    }

    fn save(&self, files: &mut SnapshotWriter<'_>) -> io::Result<()> {
        files.write(PADDING, &self.padding())?;
        files.write(REGISTERS, &encode_map(&self.registers))?;
        files.write(COUNTERS, &encode_map(&self.counters))?;
        let Self { alarm, app_state, .. } = self;
        let mut words = vec![self.commands_hash];
        let optional = [
            [alarm.deadline, alarm.fire_count],
            [app_state.last_index, app_state.hash],
            [self.time_updates, 0],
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
        let [_, _, _, _, _, time_updates] = decode_words(&bytes).unwrap_or_default();
        let machine_state = Self {
            registers: decode_map(&read(REGISTERS)?),
            counters: decode_map(&read(COUNTERS)?),
            commands_hash,
            alarm: Alarm { deadline, fire_count },
            app_state: AppState { last_index, hash: app_hash },
            time_updates,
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

/// The state machine of one process.
pub struct SimStateMachine {
    observer: Arc<Observer>,
    pid: ProcessId,
    machine_state: MachineState,
    /// This process's instance of the application under test.
    app: Option<Box<dyn AppUnderTest>>,
    /// Present if the state is on disk.
    database: Option<Connection<MachineState>>,
    /// The argument of the last `on_time`, until a transaction has stored its changes.
    unstored_time: Option<ApplyContext>,
    /// Whether a sync of the database has failed in this process.
    has_sync_failed: Arc<AtomicBool>,
    /// The index of the last loaded snapshot.
    loaded_snapshot_index: Option<LogIndex>,
    /// A copy of the state for readers and checks, updated after every batch.
    published_state: Arc<parking_lot::Mutex<MachineState>>,
    /// The faults scheduled for this node, which include failures of `on_apply`.
    armed_faults: Arc<parking_lot::Mutex<ArmedFaults>>,
}

impl SimStateMachine {
    /// Creates an empty state machine.
    pub fn new(
        observer: Arc<Observer>,
        pid: ProcessId,
        (app, database): (Option<Box<dyn AppUnderTest>>, Option<Connection<MachineState>>),
        published_state: Arc<parking_lot::Mutex<MachineState>>,
        armed_faults: Arc<parking_lot::Mutex<ArmedFaults>>,
    ) -> Self {
        *published_state.lock() = MachineState::default();
        Self {
            observer,
            pid,
            machine_state: MachineState::default(),
            app,
            database,
            unstored_time: None,
            has_sync_failed: Arc::default(),
            loaded_snapshot_index: None,
            published_state,
            armed_faults,
        }
    }

    /// Returns the version of this process's application, and the function that determines which
    /// version a command requires.
    pub fn versions(&self) -> (u32, RequiredVersionFn) {
        match self.observer.app_checker.get().map(|checker| checker.spec_of(self.pid.node)) {
            Some(spec) => (spec.version, spec.required_version),
            None => (1, |_| Ok(1)),
        }
    }

    /// Adds a line to the timeline.
    fn record_event(&self, kind: LineKind, text: impl FnOnce() -> String) {
        self.observer.timeline.record_event(
            self.observer.executor.now(),
            Some(self.pid.node),
            kind,
            text,
        );
    }

    /// Describes this member for a violation message.
    fn describe(&self) -> String {
        let node = self.pid.node;
        match self.loaded_snapshot_index {
            Some(last) => format!("node {node}, which loaded a snapshot at index {last}"),
            None => format!("node {node}, which loaded no snapshot"),
        }
    }

    /// Returns the application's client code, if it has any.
    pub fn client_fn(&self) -> Option<ClientFn> {
        self.app.as_ref().and_then(|app| app.client_fn())
    }

    /// Passes `step`, a command or a time update, to the application under test. Returns its reply,
    /// or `None` if there is no application.
    fn step_app(&mut self, step: &Step) -> Result<Option<Bytes>, ApplyError> {
        let (Some(app), Some(app_checker)) = (&mut self.app, self.observer.app_checker.get())
        else {
            return Ok(None);
        };
        // A crashed process runs until its current poll returns. It must not advance the checker's
        // reference instance of the application, against which all other instances are compared.
        if !self.observer.executor.is_alive(self.pid) {
            return Err(ApplyError::new("the process is dead"));
        }
        let (app_reply, app_state) = app_checker.step(&mut **app, step).map_err(|error| {
            self.record_event(LineKind::Violation, || {
                format!("violation {}", app_checker.describe(step))
            });
            self.observer.executor.fail(format!("{error} ({})", self.describe()));
            ApplyError::new(error)
        })?;
        if let Step::Command(context, command, _) = step {
            let display = app_checker.spec().display;
            self.record_event(LineKind::Applied(context.id.index), || {
                format!(
                    "entry {}: {} → {}",
                    context.id.index,
                    display(command),
                    display(&app_reply)
                )
            });
            self.machine_state.app_state.last_index = app_state.last_index;
        }
        self.machine_state.app_state.hash = app_state.hash;
        Ok(Some(app_reply))
    }

    /// Encodes the reply to the command with the sequence number `number`. Appends `app_reply` only
    /// if the test runs the application's own client code. A test that uses a command generator
    /// does not receive `app_reply`.
    fn reply(&self, number: u64, output: Output, app_reply: Option<Bytes>) -> Bytes {
        let has_own_clients =
            |app_checker: &AppChecker| app_checker.spec().command_generator.is_none();
        match app_reply.filter(|_| self.observer.app_checker.get().is_some_and(has_own_clients)) {
            Some(app_reply) => [output.encode(number), app_reply].concat().into(),
            None => output.encode(number),
        }
    }

    /// Records that a forwarded client request was applied.
    fn record_applied(&self, request: u64, id: LogId, output: Output) {
        if let Some(requests) = &self.observer.request_tracker
            && self.observer.executor.is_alive(self.pid)
            && let Err(error) =
                requests.record_apply(request, id, output, self.observer.executor.now())
        {
            self.observer.executor.fail(format!("{error} (node {})", self.pid.node));
        }
    }

    /// Advances the alarm to the new group time, and reports that time to the invariant checks.
    /// `request` is the number of the entry's command, if the time is delivered with one.
    fn advance_time(&mut self, at: LogId, time: GroupTime, request: Option<u64>) {
        self.machine_state.alarm.advance_time(time);
        if self.observer.executor.is_alive(self.pid) {
            let requests = self.observer.request_tracker.as_ref();
            let sent_at = requests.and_then(|requests| requests.sent_at(request?));
            let node = self.pid.node;
            self.observer.observe(&Observation::TimeDelivered { node, at, time, sent_at });
        }
    }

    fn apply_entry(&mut self, entry: Entry<'_>, position: Position) -> Result<(), ApplyError> {
        let fingerprint =
            Fingerprint::from_entry(&LogEntry::data(entry.id(), entry.data().clone()));
        let command = Command::decode(entry.data())
            .ok_or_else(|| ApplyError::new("the entry is not a proposed command"))?;
        let (context, mut app_reply) = (entry.apply_context(), None);
        if command.call == Call::App {
            let app_command = entry.data().slice(COMMAND_BYTES..);
            app_reply = self.step_app(&Step::Command(context, app_command, position))?;
        } else if self.database.is_some() {
            self.step_app(&Step::EmptyBatch(context, position))?;
        }
        let app_output = app_reply.as_ref().map(|app_reply| Output::App(hash_bytes(app_reply)));
        let output = app_output.unwrap_or_else(|| self.machine_state.execute(&command));
        self.machine_state.commands_hash =
            self.machine_state.commands_hash.rotate_left(7) ^ fingerprint.hash;
        if self.observer.executor.is_alive(self.pid) {
            let (node, state_hash) = (self.pid.node, self.machine_state.hash());
            self.observer.observe(&Observation::Applies { node, fingerprint, state_hash });
        }
        let forwards_proposals = self.observer.request_tracker.is_some();
        if !forwards_proposals {
            entry.reply((command.number, output));
            return Ok(());
        }
        self.record_applied(command.number, entry.id(), output);
        self.advance_time(entry.id(), entry.time(), Some(command.number));
        if matches!(command.call, Call::Add(1..)) {
            self.machine_state.alarm.set(entry.time());
        }
        let reply = match Command::is_remote(entry.data()) {
            true => output.encode_remote(command.number),
            false => self.reply(command.number, output, app_reply),
        };
        self.database.iter().for_each(|it| it.store_reply(entry.id().index, reply.clone()));
        entry.reply(reply);
        Ok(())
    }
}

impl StateMachine for SimStateMachine {
    fn on_open(&mut self) -> Result<Option<Position>, ApplyError> {
        self.open_database()
    }

    fn on_sync(&mut self, checkpoint: LogIndex) -> SyncState {
        self.sync_database(checkpoint)
    }

    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        // `Some(true)` injects a panic, and `Some(false)` an error.
        let injected_fault = self.armed_faults.lock().on_apply();
        match injected_fault {
            Some(true) => panic!("{INJECTED_PANIC}"),
            Some(false) => return Err(ApplyError::new("injected error")),
            None => {}
        }
        let has_app_database = self.app.is_some() && self.database.is_some();
        let is_on_disk = self.database.is_some();
        let position = |entries: &mut Entries<'_>| {
            if is_on_disk { entries.position() } else { Position::NONE }
        };
        if let Some(context) = self.unstored_time.filter(|_| entries.len() == 0) {
            self.step_app(&Step::EmptyBatch(context, position(entries)))?;
        }
        while let Some(entry) = entries.next() {
            self.apply_entry(entry, position(entries))?;
            // The application commits a transaction for each entry.
            if has_app_database && entries.len() > 0 {
                self.commit(entries.position());
            }
        }
        self.commit(position(entries));
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        self.check_time_is_stored("on_snapshot_save");
        let machine_state = self.machine_state.clone();
        let Some(app) = &mut self.app else {
            return Some(SaveSnapshot::new(move |files| Ok(machine_state.save(files)?)));
        };
        let app_snapshot = app.machine().on_snapshot_save()?;
        Some(SaveSnapshot::new(move |files| {
            machine_state.save(files)?;
            app_snapshot.run(files)
        }))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        if let Some(database) = &self.database {
            database.clear();
            *self.published_state.lock() = MachineState::default();
        }
        self.machine_state = MachineState::load(|name| snapshot.read(name))?;
        self.loaded_snapshot_index = Some(snapshot.last().index);
        if let Some((app, app_checker)) = self.app.as_mut().zip(self.observer.app_checker.get()) {
            app.machine().on_snapshot_load(snapshot)?;
            let last = snapshot.last().index;
            let check_result = app_checker.check_snapshot(&mut **app, last);
            self.record_event(LineKind::SnapshotLoaded(last), || {
                format!("loads the snapshot up to entry {last}")
            });
            if let Err(error) = check_result {
                self.record_event(LineKind::Violation, || {
                    format!("violation after loading the snapshot at index {last}")
                });
                self.observer.executor.fail(format!("{error} ({})", self.describe()));
            }
        }
        if self.observer.executor.is_alive(self.pid) {
            let (node, last, state_hash) =
                (self.pid.node, snapshot.last(), self.machine_state.hash());
            self.observer.observe(&Observation::LoadsSnapshot { node, last, state_hash });
            if let Some(requests) = &self.observer.request_tracker {
                requests.record_snapshot_load(node, self.observer.executor.now());
            }
        }
        self.commit(snapshot.position());
        Ok(())
    }
}

impl ForwardingStateMachine for SimStateMachine {
    fn on_time(&mut self, context: &ApplyContext) {
        self.check_time_is_stored("on_time");
        if let Some(requests) = &self.observer.request_tracker {
            requests.record_group_time(context.time);
        }
        self.advance_time(context.id, context.time, /* request */ None);
        // Ignore the error: `step_app` has already reported any violation to the executor.
        let _ = self.step_app(&Step::Time(*context));
        if self.database.is_some() {
            self.machine_state.time_updates += 1;
            self.unstored_time = Some(*context);
        } else {
            self.published_state.lock().clone_from(&self.machine_state);
        }
    }

    fn stored_reply(&mut self, index: LogIndex) -> Option<Bytes> {
        self.find_reply(index)
    }

    fn wake_at(&self) -> Option<GroupTime> {
        if let Some(app) = &self.app {
            return app.wake_at();
        }
        self.machine_state.alarm.is_set().then_some(GroupTime(self.machine_state.alarm.deadline))
    }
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
            time_updates: 7,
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
