//! A reference model of the log. It keeps every state that the log has had since the last sync, and
//! recovery must produce one of these states.

use jraft_spi::conf::ConfigurationEntry;
use jraft_spi::entity::{EntryPeers, EntryType, LogEntry, LogId, LogIndex, Term};
use jraft_spi::storage::StorageError;

use super::*;
use crate::testing::{ManualExecutor, entry, new_disk, sized_entry};

/// An operation on the log.
#[derive(Clone, Debug)]
pub(super) enum Call {
    /// Appends a batch. The fields are the number of entries and the payload size of each.
    Append(u64, usize),
    /// Appends a configuration entry.
    AppendConfiguration,
    /// Removes this many entries from the start, possibly more than exist.
    TruncatePrefix(u64),
    /// Removes this many entries from the end.
    TruncateSuffix(u64),
    /// Empties the log, and advances the next index by this amount.
    Reset(u64),
    Sync,
    /// Closes and reopens the log.
    Reopen,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct LogState {
    first: u64,
    entries: Vec<LogEntry>,
}

/// The states since the last completed sync. The first one is durable.
pub(super) struct Model {
    states: Vec<LogState>,
    term: u64,
}

impl Model {
    pub(super) fn new() -> Self {
        Self { states: vec![LogState { first: 1, entries: Vec::new() }], term: 0 }
    }

    pub(super) fn current(&self) -> &LogState {
        self.states.last().expect("the model has at least one state")
    }

    pub(super) fn len(&self) -> usize {
        self.current().entries.len()
    }

    pub(super) fn first(&self) -> u64 {
        self.current().first
    }

    fn next_index(&self) -> u64 {
        self.current().first + self.current().entries.len() as u64
    }

    fn push_state(&mut self, change: impl FnOnce(&mut LogState)) {
        let mut state = self.current().clone();
        change(&mut state);
        self.states.push(state);
    }

    pub(super) fn record_sync(&mut self) {
        self.states.drain(..self.states.len() - 1);
    }

    fn record_append(&mut self, entries: &[LogEntry]) {
        for entry in entries {
            self.push_state(|state| state.entries.push(entry.clone()));
        }
    }

    /// Checks that the recovered log matches one of the states, and makes that the only state.
    pub(super) fn check_recovery(&mut self, log: &Log) -> Result<(), String> {
        if let Some(reason) = &log.recovered.data_loss {
            return Err(format!("a crash alone caused a data loss: {reason}"));
        }
        let actual = LogState { first: log.recovered.first.0, entries: log.all_entries() };
        if !self.states.contains(&actual) {
            return Err(format!(
                "recovered {}\nexpected one of {}",
                format_state(&actual),
                self.format_states()
            ));
        }
        check_recovered_summary(&log.recovered, &actual)?;
        self.states = vec![actual];
        Ok(())
    }

    fn format_states(&self) -> String {
        self.states.iter().map(format_state).collect::<Vec<_>>().join("\n      ")
    }

    /// Runs `call` on the model and then on the log. The model is updated first, because a call
    /// that fails may still have changed the log.
    pub(super) fn run(&mut self, log: &mut Log, call: &Call) -> Result<(), StorageError> {
        self.term += 1;
        let (next, first, term) = (self.next_index(), self.current().first, self.term);
        match *call {
            Call::Append(count, bytes) => {
                let new_entry = |index| {
                    if bytes == 0 { entry(index, term) } else { sized_entry(index, term, bytes) }
                };
                let batch: Vec<LogEntry> = (next..next + count).map(new_entry).collect();
                self.record_append(&batch);
                append(log, &batch)
            }
            Call::AppendConfiguration => {
                let batch = [configuration(next, term)];
                self.record_append(&batch);
                append(log, &batch)
            }
            Call::TruncatePrefix(count) => {
                let index = first + count;
                self.push_state(|state| {
                    state.entries.drain(..state.entries.len().min(count as usize));
                    state.first = index;
                });
                retry_if_full(|| log.storage.truncate_prefix(LogIndex(index)))
            }
            Call::TruncateSuffix(count) => {
                let index = next - count.min(next - first);
                self.push_state(|state| state.entries.truncate((index - first) as usize));
                retry_if_full(|| log.storage.truncate_suffix(LogIndex(index - 1)))
            }
            Call::Reset(count) => {
                self.push_state(|state| {
                    *state = LogState { first: next + count, entries: Vec::new() }
                });
                log.storage.reset(LogIndex(next + count))
            }
            Call::Sync => log.sync().map(|()| self.record_sync()),
            Call::Reopen => log.engine.close().map(|()| self.record_sync()),
        }
    }
}

/// Appends `batch`, retrying the remainder once if the disk is full.
fn append(log: &mut Log, batch: &[LogEntry]) -> Result<(), StorageError> {
    match log.storage.append(batch) {
        Err(StorageError::Full { appended, .. }) => log.storage.append(&batch[appended..]),
        result => result,
    }
}

fn retry_if_full(mut call: impl FnMut() -> Result<(), StorageError>) -> Result<(), StorageError> {
    call().or_else(|error| if error.is_full() { call() } else { Err(error) })
}

fn format_state(state: &LogState) -> String {
    let terms: Vec<u64> = state.entries.iter().map(|entry| entry.id.term.0).collect();
    format!("{} + {terms:?}", state.first)
}

/// Returns a configuration entry with all optional fields set.
pub(super) fn configuration(index: u64, term: u64) -> LogEntry {
    let peer = |text: String| text.parse().expect("the peer ID must be valid");
    let peers = EntryPeers {
        peers: vec![peer("a:1".into()), peer(format!("[::1]:8081:{index}:50"))],
        old_peers: vec![peer("b:2".into())],
        learners: vec![peer(format!("l:{term}"))],
        old_learners: Vec::new(),
        incarnations: vec![index, 0, term],
    };
    LogEntry::configuration(LogId::new(LogIndex(index), Term(term)), peers).with_checksum()
}

/// Checks that `recovered`, the summary returned when the log was opened, describes `actual`.
fn check_recovered_summary(recovered: &Recovered, actual: &LogState) -> Result<(), String> {
    let mut expected = Recovered::empty();
    (expected.first, expected.last) = (LogIndex(actual.first), LogIndex(actual.first - 1));
    actual.entries.iter().for_each(|entry| expected.push(entry));
    // The size is an estimate, so it is not compared.
    expected.bytes = recovered.bytes;
    if *recovered != expected {
        return Err(format!("recovered {recovered:?}\nexpected  {expected:?}"));
    }
    let configurations =
        actual.entries.iter().filter(|entry| entry.kind == EntryType::Configuration);
    let configurations: Vec<_> =
        configurations.filter_map(ConfigurationEntry::from_entry).collect();
    assert_eq!(recovered.configurations, configurations);
    Ok(())
}

/// Runs scripts against both the log and the model, reopening the log as needed.
pub(super) struct Runner {
    pub(super) disk: SimDisk,
    pub(super) model: Model,
    pub(super) log: Option<Log>,
    /// The executor of the worker that preallocates segment files, and the number of times that it
    /// is polled after each call.
    executor: Option<(ManualExecutor, usize)>,
}

impl Runner {
    pub(super) fn new() -> Self {
        let disk = new_disk();
        Self { disk, model: Model::new(), log: None, executor: None }
    }

    /// Creates a runner whose log preallocates segment files on a background worker. The worker is
    /// polled `polls_per_call` times after each call.
    pub(super) fn with_file_worker(polls_per_call: usize) -> Self {
        Self { executor: Some((ManualExecutor::default(), polls_per_call)), ..Self::new() }
    }

    pub(super) fn open(&mut self) -> Result<(), StorageError> {
        let mut log = open(&self.disk)?;
        if let Some((executor, _)) = &self.executor {
            log.engine.preallocate_on(executor.env());
        }
        self.model.check_recovery(&log).unwrap_or_else(|reason| panic!("{reason}"));
        self.log = Some(log);
        Ok(())
    }

    pub(super) fn run(&mut self, script: &[Call]) -> Result<(), StorageError> {
        for call in script {
            if self.log.is_none() {
                self.open()?;
            }
            let log = self.log.as_mut().expect("the log must be open");
            self.model.run(log, call)?;
            if let Some((executor, polls_per_call)) = &self.executor {
                for _ in 0..*polls_per_call {
                    executor.poll_once();
                }
            }
            if matches!(call, Call::Reopen) {
                self.log = None;
            }
        }
        Ok(())
    }

    /// Stops the simulated process.
    pub(super) fn stop(&mut self) {
        if let Some((executor, _)) = &self.executor {
            executor.kill();
        }
        self.log = None;
    }

    /// Simulates a crash, and then reopens the log.
    pub(super) fn crash(&mut self, mode: Crash) -> Result<(), StorageError> {
        self.stop();
        self.disk = self.disk.crash(mode);
        self.open()
    }

    /// Asserts that the log matches the model's current state.
    pub(super) fn assert_matches_model(&self) {
        let log = self.log.as_ref().expect("the log must be open");
        let current = self.model.current();
        assert_eq!(read(&*log.reader, current.first, usize::MAX), current.entries);
        if current.first > 1 {
            assert_eq!(read(&*log.reader, current.first - 1, 10), []);
        }
    }
}

pub(super) use crate::testing::Crash;
