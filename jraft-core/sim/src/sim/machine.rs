//! The state machine of the runs: registers and counters, by number.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader, SnapshotWriter};
use jraft_core::storage::{LogEntry, LogId, LogIndex};
use jraft_core::{ApplyContext, ApplyError, Entries, GroupTime, StateMachine};

use super::command::{Call, Command, Got, LENGTH, words};
use super::dice::Digest;
use super::faults::Armed;
use super::guest::{Guest, Guests, Step, Visit, hash_of};
use super::hub::Life;
use super::panics::TOLD;
use super::sessions::Session;
use super::watch::Watch;
use crate::checks::Seen;
use crate::checks::record::Mark;

/// Registers and counters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    registers: BTreeMap<u64, u64>,
    counters: BTreeMap<u64, u64>,
    /// A hash over all commands in their order.
    pub history: u64,
    /// Only in a routed group.
    pub bell: Bell,
    /// The state of the guest.
    pub visit: Visit,
}

/// Rings when the time of the group has come so far. Additions to counters set it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bell {
    /// When, in milliseconds; 0 if it is not set.
    due: u64,
    /// How often it has rung.
    rung: u64,
}

/// So long after an addition.
const RINGS_AFTER: Duration = Duration::from_millis(250);

impl Bell {
    /// Whether it will ring.
    pub const fn is_set(self) -> bool {
        self.due > 0
    }

    const fn hear(&mut self, time: GroupTime) {
        if self.is_set() && self.due <= time.0 {
            (self.due, self.rung) = (0, self.rung + 1);
        }
    }

    fn set(&mut self, time: GroupTime) {
        if !self.is_set() {
            self.due = (time + RINGS_AFTER).0;
        }
    }
}

impl Table {
    /// What a read finds.
    pub fn look(&self, key: u64, call: Call) -> Option<Got> {
        match call {
            Call::Read => Some(Got::Holds(self.registers.get(&key).copied())),
            Call::Add(0) => Some(Got::Total(self.counters.get(&key).copied().unwrap_or(0))),
            Call::Look => Some(Got::Seen(self.visit.last)),
            _ => None,
        }
    }

    fn carry_out(&mut self, command: &Command) -> Got {
        match command.call {
            Call::Write(value) => {
                self.registers.insert(command.key, value);
                Got::Written
            }
            Call::Read => Got::Holds(self.registers.get(&command.key).copied()),
            Call::Swap(expected, value) => {
                let swaps = self.registers.get(&command.key).copied() == expected;
                if swaps {
                    self.registers.insert(command.key, value);
                }
                Got::Swapped(swaps)
            }
            Call::Add(count) => {
                let counter = self.counters.entry(command.key).or_default();
                *counter += count;
                Got::Total(*counter)
            }
            Call::Own | Call::Look => Got::Seen(self.visit.last),
        }
    }
}

/// The files of a snapshot.
const REGISTERS: &str = "registers";
const COUNTERS: &str = "more/counters";
const HISTORY: &str = "more/history";
/// Bytes that follow from the state. Its length differs from snapshot to snapshot.
const BALLAST: &str = "ballast";

impl Table {
    /// A hash of all that only commands change. Time changes the guest, too, which `guest.rs` compares.
    pub fn hash(&self) -> u64 {
        let mut digest = Digest(self.history);
        for map in [&self.registers, &self.counters] {
            digest.add(map.len() as u64);
            map.iter().flat_map(|(key, value)| [key, value]).for_each(|word| digest.add(*word));
        }
        digest.0
    }

    fn ballast(&self) -> Vec<u8> {
        const LENGTHS: [usize; 4] = [0, 100, 900, 6_000];
        let length = LENGTHS[self.history as usize % LENGTHS.len()];
        self.history.to_le_bytes().into_iter().cycle().take(length).collect()
    }

    fn save(&self, files: &mut SnapshotWriter<'_>) -> io::Result<()> {
        files.write(BALLAST, &self.ballast())?;
        files.write(REGISTERS, &to_bytes(&self.registers))?;
        files.write(COUNTERS, &to_bytes(&self.counters))?;
        let mut history = vec![self.history];
        if self.bell != Bell::default() || self.visit != Visit::default() {
            history.extend([self.bell.due, self.bell.rung]);
        }
        if self.visit != Visit::default() {
            history.extend([self.visit.last, self.visit.state]);
        }
        files.write(HISTORY, &to_words(history))
    }

    /// The table of a snapshot, of which `read` reads a file.
    ///
    /// # Errors
    /// A file cannot be read, or is not what was written.
    pub fn load(read: impl Fn(&str) -> io::Result<Vec<u8>>) -> io::Result<Self> {
        let bytes = read(HISTORY)?;
        let [history] = words(&bytes).ok_or(io::ErrorKind::InvalidData)?;
        let [_, due, rung] = words(&bytes).unwrap_or_default();
        let [_, _, _, last, state] = words(&bytes).unwrap_or_default();
        let table = Self {
            registers: to_map(&read(REGISTERS)?),
            counters: to_map(&read(COUNTERS)?),
            history,
            bell: Bell { due, rung },
            visit: Visit { last, state },
        };
        if read(BALLAST)? == table.ballast() {
            Ok(table)
        } else {
            Err(io::Error::new(io::ErrorKind::InvalidData, "the ballast is of another state"))
        }
    }
}

fn to_bytes(map: &BTreeMap<u64, u64>) -> Vec<u8> {
    to_words(map.iter().flat_map(|(key, value)| [*key, *value]))
}

fn to_words(words: impl IntoIterator<Item = u64>) -> Vec<u8> {
    words.into_iter().flat_map(u64::to_le_bytes).collect()
}

fn to_map(bytes: &[u8]) -> BTreeMap<u64, u64> {
    let word = |bytes: &[u8]| bytes.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
    bytes.chunks(16).map(|pair| (word(&pair[..8]), word(&pair[8..]))).collect()
}

/// The state machine of one process.
pub struct Machine {
    watch: Arc<Watch>,
    life: Life,
    table: Table,
    /// The state machine of an application, which gets commands of its own.
    guest: Option<Box<dyn Guest>>,
    /// Up to where its last snapshot reaches.
    loaded: Option<LogIndex>,
    /// Where the state is shown after every batch.
    shown: Arc<parking_lot::Mutex<Table>>,
    /// Tells it when to fail.
    armed: Arc<parking_lot::Mutex<Armed>>,
}

impl Machine {
    /// An empty machine.
    pub fn new(
        watch: Arc<Watch>,
        life: Life,
        shown: Arc<parking_lot::Mutex<Table>>,
        armed: Arc<parking_lot::Mutex<Armed>>,
    ) -> Self {
        *shown.lock() = Table::default();
        let guest = watch.guests.get().map(|guests| (guests.program().fresh)());
        Self { watch, life, table: Table::default(), guest, loaded: None, shown, armed }
    }

    /// The version of the application.
    pub fn version(&self) -> u32 {
        self.watch.guests.get().map_or(1, |guests| guests.program().version)
    }

    /// Something for the timeline.
    fn note(&self, text: impl FnOnce() -> String) {
        self.watch.timeline.note(self.watch.hub.now(), Some(self.life.node), text);
    }

    /// Which member it is, and what sets it apart from others.
    fn describe(&self) -> String {
        let node = self.life.node;
        match self.loaded {
            Some(last) => format!("node {node}, which has loaded a snapshot up to entry {last}"),
            None => format!("node {node}, which has loaded no snapshot"),
        }
    }

    /// What the clients of the application do, if it has some.
    pub fn session(&self) -> Option<Session> {
        self.guest.as_ref().and_then(|guest| guest.session())
    }

    /// Lets the guest do a step. Returns its answer; nothing if there is no guest.
    fn visit(&mut self, step: &Step) -> Result<Option<Bytes>, ApplyError> {
        let (Some(guest), Some(guests)) = (&mut self.guest, self.watch.guests.get()) else {
            return Ok(None);
        };
        // What a dead process does has no effect.
        if !self.watch.hub.is_alive(self.life) {
            return Err(ApplyError::new("the process is dead"));
        }
        let (answer, visit) = guests.step(&mut **guest, step).map_err(|wrong| {
            self.note(|| format!("breaks a rule {}", guests.describe(step)));
            self.watch.hub.fail(format!("{wrong} ({})", self.describe()));
            ApplyError::new(wrong)
        })?;
        if let Step::Command(now, command) = step {
            let tell = guests.program().tell;
            self.note(|| format!("entry {}: {} → {}", now.id.index, tell(command), tell(&answer)));
            self.table.visit.last = visit.last;
        }
        self.table.visit.state = visit.state;
        Ok(Some(answer))
    }

    /// The reply to a command. Clients of the application want to know what its state machine answered.
    fn reply(&self, number: u64, got: Got, answer: Option<Bytes>) -> Bytes {
        let wants_answer = |guests: &Guests| guests.program().command.is_none();
        match answer.filter(|_| self.watch.guests.get().is_some_and(wants_answer)) {
            Some(answer) => [got.encode(number), answer].concat().into(),
            None => got.encode(number),
        }
    }

    /// Tells that a request counts.
    fn count(&self, request: u64, at: LogId, got: Got) {
        if let Some(requests) = &self.watch.requests
            && self.watch.hub.is_alive(self.life)
            && let Err(wrong) = requests.applied(request, at, got, self.watch.hub.now())
        {
            self.watch.hub.fail(format!("{wrong} (node {})", self.life.node));
        }
    }

    /// Hears the time of the group.
    fn hear(&mut self, at: LogId, time: GroupTime) {
        self.table.bell.hear(time);
        if self.watch.hub.is_alive(self.life) {
            let latest = self.watch.hub.latest_date().unwrap_or(u64::MAX) / 1_000_000;
            let (node, latest) = (self.life.node, GroupTime(latest));
            self.watch.see(&Seen::Tells { node, at, time, latest });
        }
    }
}

impl StateMachine for Machine {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        let told = self.armed.lock().applies();
        match told {
            Some(true) => panic!("{TOLD}"),
            Some(false) => return Err(ApplyError::new("told to fail")),
            None => {}
        }
        for entry in entries {
            let mark = Mark::of(&LogEntry::data(entry.id(), entry.data().clone()));
            let command = Command::decode(entry.data())
                .ok_or_else(|| ApplyError::new("an entry that nobody proposed"))?;
            let answer = if command.call == Call::Own {
                self.visit(&Step::Command(entry.moment(), entry.data().slice(LENGTH..)))?
            } else {
                None
            };
            let own = answer.as_ref().map(|answer| Got::Own(hash_of(answer)));
            let got = own.unwrap_or_else(|| self.table.carry_out(&command));
            self.table.history = self.table.history.rotate_left(7) ^ mark.hash;
            if self.watch.hub.is_alive(self.life) {
                let (node, state) = (self.life.node, self.table.hash());
                self.watch.see(&Seen::Applies { node, mark, state });
            }
            if self.watch.requests.is_none() {
                entry.reply((command.number, got));
                continue;
            }
            self.count(command.number, entry.id(), got);
            self.hear(entry.id(), entry.time());
            if matches!(command.call, Call::Add(1..)) {
                self.table.bell.set(entry.time());
            }
            entry.reply(self.reply(command.number, got, answer));
        }
        self.shown.lock().clone_from(&self.table);
        Ok(())
    }

    fn on_time(&mut self, now: &ApplyContext) {
        self.hear(now.id, now.time);
        // What is wrong is told already.
        let _ = self.visit(&Step::Time(*now));
        self.shown.lock().clone_from(&self.table);
    }

    fn wake_at(&self) -> Option<GroupTime> {
        if let Some(guest) = &self.guest {
            return guest.wake_at();
        }
        self.table.bell.is_set().then_some(GroupTime(self.table.bell.due))
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let table = self.table.clone();
        let Some(guest) = &mut self.guest else {
            return Some(SaveSnapshot::new(move |files| Ok(table.save(files)?)));
        };
        let own = guest.machine().on_snapshot_save()?;
        Some(SaveSnapshot::new(move |files| {
            table.save(files)?;
            own.run(files)
        }))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.table = Table::load(|name| snapshot.read(name))?;
        self.loaded = Some(snapshot.last().index);
        if let Some((guest, guests)) = self.guest.as_mut().zip(self.watch.guests.get()) {
            guest.machine().on_snapshot_load(snapshot)?;
            let last = snapshot.last().index;
            let loaded = guests.loaded(&mut **guest, last);
            self.note(|| format!("loads the snapshot up to entry {last}"));
            if let Err(wrong) = loaded {
                self.note(|| format!("breaks a rule with the snapshot up to entry {last}"));
                self.watch.hub.fail(format!("{wrong} ({})", self.describe()));
            }
        }
        if self.watch.hub.is_alive(self.life) {
            let (node, last, state) = (self.life.node, snapshot.last(), self.table.hash());
            self.watch.see(&Seen::Loads { node, last, state });
            if let Some(requests) = &self.watch.requests {
                requests.loaded(node, self.watch.hub.now());
            }
        }
        self.shown.lock().clone_from(&self.table);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_survives_its_files() {
        let mut files = BTreeMap::new();
        let table = Table {
            registers: BTreeMap::from([(1, u64::MAX), (300, 0)]),
            counters: BTreeMap::from([(2, 1 << 40)]),
            history: 0x1234_5678_9abc_def3,
            bell: Bell { due: 9, rung: 1 },
            visit: Visit { last: 5, state: 6 },
        };
        files.insert(REGISTERS, to_bytes(&table.registers));
        files.insert(COUNTERS, to_bytes(&table.counters));
        files.insert(HISTORY, to_words([table.history, 9, 1, 5, 6]));
        files.insert(BALLAST, table.ballast());
        let load = |files: &BTreeMap<&str, Vec<u8>>| Table::load(|name| Ok(files[name].clone()));
        assert_eq!(load(&files).unwrap(), table);
        assert_ne!(Table { history: 0, ..table.clone() }.hash(), table.hash());
        files.insert(BALLAST, b"short".to_vec());
        assert!(load(&files).is_err());
    }

    #[test]
    fn a_swap_needs_what_it_expects() {
        let mut table = Table::default();
        let mut go = |call| table.carry_out(&Command { number: 0, key: 1, call });
        assert_eq!(go(Call::Swap(Some(1), 2)), Got::Swapped(false));
        assert_eq!(go(Call::Swap(None, 2)), Got::Swapped(true));
        assert_eq!(go(Call::Read), Got::Holds(Some(2)));
        assert_eq!((go(Call::Add(2)), go(Call::Add(3))), (Got::Total(2), Got::Total(5)));
    }
}
