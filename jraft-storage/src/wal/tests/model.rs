//! A reference model of a data directory. It keeps every state that the directory has had since the
//! last sync, and recovery must produce one of these states.

use std::collections::BTreeMap;

use bytes::Bytes;
use jraft_spi::storage::OpenedLog;
use jraft_spi::{EntryPeers, GroupId, LogId, LogIndex, Term};

use super::*;
pub(super) use crate::testing::Crash;
use crate::testing::{entry, new_disk, sized_entry};

/// An operation on the selected group, or on the whole log. A group is created on first use.
#[derive(Clone, Debug)]
pub(super) enum Call {
    /// Selects the group for the following calls. Initially that is `g`.
    Select(&'static str),
    /// Appends a batch. The fields are the number of entries and the payload size of each.
    Append(u64, usize),
    /// Appends a configuration entry.
    AppendConfiguration,
    /// Removes this many entries from the start, possibly more than exist.
    TruncatePrefix(u64),
    /// Removes all entries except this many at the end.
    Retain(u64),
    /// Removes this many entries from the end.
    TruncateSuffix(u64),
    /// Empties the log, and advances the next index by this amount.
    Reset(u64),
    /// Starts a new term, and saves it as the metadata.
    Elect,
    Remove,
    Sync,
    Maintain,
    /// Closes and reopens the log.
    Reopen,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct GroupState {
    pub(super) first: u64,
    pub(super) entries: Vec<LogEntry>,
    pub(super) meta: Option<Bytes>,
}

pub(super) type DirState = BTreeMap<GroupId, Arc<GroupState>>;

/// Runs scripts against both the log and the model, reopening the log as needed.
pub(super) struct Runner {
    pub(super) disk: SimDisk,
    /// The states since the last completed sync. The first one is durable.
    states: Vec<DirState>,
    term: u64,
    selected: GroupId,
    engine: Option<DataDirEngine>,
    logs: BTreeMap<GroupId, OpenedLog>,
    /// The executor of the worker that preallocates segment files, and the number of times that it
    /// is polled after each call.
    executor: Option<(ManualExecutor, usize)>,
}

impl Runner {
    pub(super) fn new() -> Self {
        let (states, selected, logs) = (vec![DirState::new()], group("g"), BTreeMap::new());
        Self { disk: new_disk(), states, term: 0, selected, engine: None, logs, executor: None }
    }

    /// Creates a runner whose log preallocates segment files on a background worker. The worker is
    /// polled `polls_per_call` times after each call.
    pub(super) fn with_file_worker(polls_per_call: usize) -> Self {
        Self { executor: Some((ManualExecutor::default(), polls_per_call)), ..Self::new() }
    }

    /// Returns a stopped runner with the same model, for another version of the disk.
    pub(super) fn fork(&self, disk: SimDisk) -> Self {
        let (states, selected, logs) =
            (self.states.clone(), self.selected.clone(), BTreeMap::new());
        Self { disk, states, term: self.term, selected, engine: None, logs, executor: None }
    }

    pub(super) fn current(&self) -> &DirState {
        self.states.last().expect("the model has at least one state")
    }

    /// Opens all groups, checks that they match one of the states, and makes that the only state.
    pub(super) fn open(&mut self) -> Result<(), StorageError> {
        let mut engine = engine(&self.disk);
        if let Some((executor, _)) = &self.executor {
            engine = engine.preallocate_on(executor.env());
        }
        let mut actual = DirState::new();
        for name in engine.groups()? {
            let log = engine.open(&name)?;
            assert_eq!(log.recovered.data_loss, None, "a crash alone must not lose data");
            actual.insert(name.clone(), Arc::new(recovered_state(&log)));
            self.logs.insert(name, log);
        }
        assert!(
            self.states.contains(&actual),
            "recovered {}\nexpected one of\n{}",
            format_state(&actual),
            self.states.iter().map(format_state).collect::<Vec<_>>().join("\n")
        );
        (self.states, self.engine) = (vec![actual], Some(engine));
        self.term += 1;
        Ok(())
    }

    pub(super) fn run(&mut self, script: &[Call]) -> Result<(), StorageError> {
        for call in script {
            if self.engine.is_none() {
                self.open()?;
            }
            self.run_call(call)?;
            if let Some((executor, polls_per_call)) = &self.executor {
                for _ in 0..*polls_per_call {
                    executor.poll_once();
                }
            }
        }
        Ok(())
    }

    /// Runs `call` on the model and then on the log. The model is updated first, because a call
    /// that fails may still have changed the log.
    fn run_call(&mut self, call: &Call) -> Result<(), StorageError> {
        let mut next_state = self.current().clone();
        let engine = self.engine.as_mut().expect("the log must be open");
        match *call {
            Call::Select(name) => self.selected = group(name),
            Call::Maintain => assert_eq!(engine.maintain()?, []),
            Call::Sync => {
                sync(engine)?;
                self.states = vec![next_state];
            }
            Call::Reopen => {
                engine.close()?;
                (self.states, self.engine) = (vec![next_state], None);
                self.logs.clear();
            }
            Call::Remove => {
                next_state.remove(&self.selected);
                self.states.push(next_state);
                self.logs.remove(&self.selected);
                retry_if_full(|| engine.remove(&self.selected))?;
            }
            _ => {
                if !self.logs.contains_key(&self.selected) {
                    let empty = GroupState { first: 1, entries: Vec::new(), meta: None };
                    next_state.insert(self.selected.clone(), Arc::new(empty));
                    self.states.push(next_state);
                    let log = retry_if_full(|| engine.open(&self.selected))?;
                    self.logs.insert(self.selected.clone(), log);
                }
                self.run_group_call(call)?;
            }
        }
        Ok(())
    }

    fn run_group_call(&mut self, call: &Call) -> Result<(), StorageError> {
        let state = &self.current()[&self.selected];
        let (first, len) = (state.first, state.entries.len() as u64);
        let (next, term) = (first + len, self.term);
        match *call {
            Call::Append(count, 0) => self.append((next..next + count).map(|i| entry(i, term))),
            Call::Append(count, bytes) => {
                self.append((next..next + count).map(|i| sized_entry(i, term, bytes)))
            }
            Call::AppendConfiguration => self.append([configuration(next, term)].into_iter()),
            Call::Retain(count) => self.run_group_call(&Call::TruncatePrefix(len - count.min(len))),
            Call::TruncatePrefix(count) => {
                let log = self.change(|state| {
                    state.entries.drain(..len.min(count) as usize);
                    state.first += count;
                });
                retry_if_full(|| log.storage.truncate_prefix(LogIndex(first + count)))
            }
            Call::TruncateSuffix(count) => {
                self.term += 1;
                let kept = len - count.min(len);
                let log = self.change(|state| state.entries.truncate(kept as usize));
                retry_if_full(|| log.storage.truncate_suffix(LogIndex(first + kept - 1)))
            }
            Call::Reset(count) => {
                let log =
                    self.change(|state| (state.first, state.entries) = (next + count, vec![]));
                retry_if_full(|| log.storage.reset(LogIndex(next + count)))
            }
            Call::Elect => {
                self.term += 1;
                let meta = Bytes::from(format!("term {}", self.term));
                let log = self.change(|state| state.meta = Some(meta.clone()));
                retry_if_full(|| log.storage.save_meta(&meta))
            }
            _ => unreachable!("{call:?} concerns the whole log"),
        }
    }

    /// Adds a state in which the selected group has changed, and returns that group's log.
    fn change(&mut self, change: impl FnOnce(&mut GroupState)) -> &mut OpenedLog {
        let mut state = self.current().clone();
        change(Arc::make_mut(state.get_mut(&self.selected).unwrap()));
        self.states.push(state);
        self.logs.get_mut(&self.selected).unwrap()
    }

    /// Appends `entries`, retrying the remainder once if the disk is full.
    fn append(&mut self, entries: impl Iterator<Item = LogEntry>) -> Result<(), StorageError> {
        let entries: Vec<_> = entries.collect();
        for entry in &entries {
            self.change(|state| state.entries.push(entry.clone()));
        }
        let storage = &mut self.logs.get_mut(&self.selected).unwrap().storage;
        match storage.append(&entries) {
            Err(StorageError::Full { appended, .. }) => storage.append(&entries[appended..]),
            result => result,
        }
    }

    /// Stops the simulated process.
    pub(super) fn stop(&mut self) {
        if let Some((executor, _)) = &self.executor {
            executor.kill();
        }
        self.engine = None;
        self.logs.clear();
    }

    /// Simulates a crash, and then reopens the log.
    pub(super) fn crash(&mut self, mode: Crash) -> Result<(), StorageError> {
        self.stop();
        self.disk = self.disk.crash(mode);
        self.open()
    }

    /// Asserts that the open groups match the model's current state.
    pub(super) fn assert_matches_model(&self) {
        for (name, log) in &self.logs {
            let GroupState { first, entries, .. } = &*self.current()[name];
            assert_eq!(read(&*log.reader, *first, usize::MAX), *entries, "group {name}");
            assert_eq!(read(&*log.reader, first - 1, 10), [], "group {name}");
        }
    }
}

fn retry_if_full<T>(mut call: impl FnMut() -> Result<T, StorageError>) -> Result<T, StorageError> {
    call().or_else(|error| if error.is_full() { call() } else { Err(error) })
}

fn format_state(state: &DirState) -> String {
    let format_group = |(name, state): (&GroupId, &Arc<GroupState>)| {
        let terms: Vec<u64> = state.entries.iter().map(|entry| entry.id.term.0).collect();
        format!("{name}: {:?}, {} + {terms:?}; ", state.meta, state.first)
    };
    state.iter().map(format_group).collect()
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

/// Reads the state of a group that was just opened, and checks that its summary describes it.
pub(super) fn recovered_state(log: &OpenedLog) -> GroupState {
    let Recovered { first, bytes, incarnation, data_loss, .. } = log.recovered.clone();
    let entries = read(&*log.reader, first.0, usize::MAX);
    let mut expected = Recovered::empty_after(first.prev());
    entries.iter().for_each(|entry| expected.push(entry));
    (expected.bytes, expected.incarnation, expected.data_loss) = (bytes, incarnation, data_loss);
    assert_eq!(log.recovered, expected);
    assert_eq!(bytes == 0, entries.is_empty());
    let meta = log.storage.load_meta().unwrap();
    GroupState { first: first.0, entries, meta }
}
