//! Checks that the application under test is deterministic.
//!
//! Each process has its own instance of the application. A *reference instance* never crashes or
//! loads a snapshot, and applies each command once, in log order. All other instances must return
//! the same replies and reach the same states.
//!
//! In a rolling upgrade, the reference instance runs the new version. Two conversions make an
//! instance of the old version comparable with the reference instance (`rolling_upgrade`): the new
//! version loads the old instance's state, and the old version decodes the reference instance's
//! reply.
//!
//! A `StoredApp` need not be deterministic, and has no reference instance. Its members must have
//! equal databases after each entry, so the first member to replay an entry takes that role.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use jraft_core::env::BoxFuture;
use jraft_core::sim::{
    Database, EntryWrites, ForwardingStateMachine, Position, RawHandle, apply_standalone,
};
use jraft_core::{ApplyContext, GroupTime, LogIndex};
use jraft_storage::sim_disk::SimDisk;
use jraft_tripwire::exempt;
use parking_lot::Mutex;

use super::stats::AppStats;
use crate::executor::panics;
use crate::file::SimFile;
use crate::rng::SimRng;
use crate::value::Value;

/// A function that starts a session, given a handle to the local member and a random number
/// generator.
pub type ClientFn = Arc<dyn Fn(RawHandle, SimRng) -> BoxFuture<'static, ()> + Send + Sync>;

/// One instance of an application's state machine, with the invariants that its test defines.
pub trait AppUnderTest: Send {
    /// Returns the state machine of an application in memory.
    fn machine(&mut self) -> Option<&mut dyn ForwardingStateMachine> {
        None
    }

    /// Returns the database of a `StoredApp`.
    fn database(&mut self) -> Option<&mut dyn Database> {
        None
    }

    /// Returns the group time at which the state machine next asks to be woken. The group time is a
    /// clock that is replicated through the log.
    fn wake_at(&self) -> Option<GroupTime>;

    /// Returns the client code that the test supplies, or `None` if the test uses generated
    /// commands.
    fn client_fn(&self) -> Option<ClientFn> {
        None
    }

    /// Checks the invariants and hashes the state.
    ///
    /// # Errors
    /// Returns the name of the violated invariant.
    fn check_state(&mut self) -> Result<AppHash, String>;

    /// Returns the state as an untyped value, if it can be represented as one.
    fn state_value(&mut self) -> Option<Value> {
        None
    }

    /// Returns whether the state contains sets, whose serialization order may vary.
    fn has_hash_sets(&mut self) -> bool {
        false
    }

    /// Converts a reply of the reference instance to this instance's version.
    ///
    /// # Errors
    /// Returns a message if this version cannot decode the reply.
    fn convert_reply(&self, reply: &Bytes) -> Result<Bytes, String> {
        Ok(reply.clone())
    }
}

/// Hashes of an application state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppHash {
    /// The hash of the exact state.
    pub exact: u64,
    /// A hash that ignores the order of list elements, because sets are serialized as lists in
    /// arbitrary order.
    pub without_order: u64,
}

/// Generates a random command.
pub type CommandGenerator = Box<dyn Fn(&mut SimRng) -> Bytes + Send + Sync>;

/// Returns the application version that the payload of a log entry requires, or an error if the
/// payload cannot be decoded.
pub type RequiredVersionFn = fn(&[u8]) -> Result<u32, String>;

/// Creates an instance of an application. Only a `StoredApp` opens its file.
pub type InitFn = Box<dyn Fn(&dyn Fn() -> SimFile) -> Box<dyn AppUnderTest> + Send + Sync>;

/// Where an application keeps its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppKind {
    /// In memory. Members forward commands to the leader.
    InMemory,
    /// A `StoredApp`. Members forward commands to the leader, which evaluates them.
    Stored,
}

/// Describes an application to the simulator.
pub struct AppSpec {
    /// Creates an instance.
    pub init: InitFn,
    /// Where the application keeps its state.
    pub kind: AppKind,
    /// Generates commands. `None` if the test has its own clients; see [`AppUnderTest::client_fn`].
    pub command_generator: Option<CommandGenerator>,
    /// Formats a command or a reply for display.
    pub display: fn(&[u8]) -> String,
    /// The version of the application.
    pub version: u32,
    /// Determines the version that a command requires.
    pub required_version: RequiredVersionFn,
    /// In a rolling upgrade, the old version, with which all members start.
    pub previous: Option<Box<Self>>,
}

impl AppSpec {
    /// Creates an instance of an application in memory, which belongs to no node.
    fn new_instance(&self) -> Box<dyn AppUnderTest> {
        (self.init)(&|| SimFile::open(&SimDisk::new(/* seed */ 0)))
    }
}

/// The order of a step. One entry can produce two steps: a time update, followed by a batch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct StepKey {
    index: LogIndex,
    is_batch: bool,
}

/// One input to the state machine.
#[derive(Clone, Debug)]
pub enum Step {
    /// The group time advances.
    Time(ApplyContext),
    /// A batch with one command.
    Command(ApplyContext, Bytes),
}

impl Step {
    const fn context(&self) -> &ApplyContext {
        match self {
            Self::Time(context) | Self::Command(context, ..) => context,
        }
    }

    const fn key(&self) -> StepKey {
        StepKey { index: self.context().id.index, is_batch: !matches!(self, Self::Time(_)) }
    }
}

/// The result of a step.
struct Outcome {
    reply: Bytes,
    state: AppHash,
}

/// Compares all instances of the application in one run with the reference instance.
pub struct AppChecker {
    spec: Arc<AppSpec>,
    reference: Mutex<ReferenceInstance>,
    /// The number of completed client sessions. A session is one execution of the client code that
    /// the test supplies.
    sessions: AtomicU64,
    /// For each node that has ever been upgraded, whether it still runs the new version.
    upgrades: Mutex<BTreeMap<usize, bool>>,
}

/// The reference instance and its results.
#[derive(Default)]
struct ReferenceInstance {
    /// The instance. `None` while it executes a step, and for a `StoredApp`.
    app: Option<Box<dyn AppUnderTest>>,
    steps: Vec<Step>,
    /// The state after each step.
    states: BTreeMap<StepKey, AppHash>,
    /// The reply to each command.
    replies: BTreeMap<LogIndex, Bytes>,
    /// The last result of `wake_at`.
    wake_at: Option<GroupTime>,
    /// The number of steps whose group time had reached the time requested by `wake_at`.
    wakeups: u64,
}

impl ReferenceInstance {
    /// Records the result of the step `key`, whose group time is `time`.
    fn record(&mut self, key: StepKey, time: GroupTime, state: AppHash, reply: Option<Bytes>) {
        self.wakeups += u64::from(self.wake_at.take_if(|wake_at| *wake_at <= time).is_some());
        self.states.insert(key, state);
        self.replies.extend(reply.map(|reply| (key.index, reply)));
    }
}

/// The maximum number of characters of a state that a violation message shows.
const MAX_STATE_CHARS: usize = 400;

/// The maximum number of times that the log is replayed to find which part of a state diverged.
const MAX_REPLAYS: usize = 20;

/// A summary of an instance's state after a step, for the checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppState {
    /// The index of the last applied command.
    pub last_index: u64,
    /// A hash of the state.
    pub hash: u64,
}

impl AppChecker {
    /// Creates the checker for one run.
    pub fn new(spec: &Arc<AppSpec>) -> Self {
        let app = (spec.kind == AppKind::InMemory).then(|| spec.new_instance());
        let wake_at = app.as_ref().and_then(|app| app.wake_at());
        let reference = ReferenceInstance { app, wake_at, ..ReferenceInstance::default() };
        Self {
            spec: Arc::clone(spec),
            reference: Mutex::new(reference),
            sessions: AtomicU64::new(0),
            upgrades: Mutex::default(),
        }
    }

    /// Returns the description of the application.
    pub fn spec(&self) -> &AppSpec {
        &self.spec
    }

    /// Returns the description of the version that `node` runs.
    pub fn spec_of(&self, node: usize) -> &AppSpec {
        let is_upgraded = self.upgrades.lock().get(&node) == Some(&true);
        match &self.spec.previous {
            Some(previous) if !is_upgraded => previous,
            _ => &self.spec,
        }
    }

    /// Selects the version for the next start of `node`.
    pub fn set_upgraded(&self, node: usize, is_upgraded: bool) {
        let mut upgrades = self.upgrades.lock();
        if is_upgraded || upgrades.contains_key(&node) {
            upgrades.insert(node, is_upgraded);
        }
    }

    /// Returns the number of nodes that have ever been upgraded.
    pub fn upgraded_count(&self) -> usize {
        self.upgrades.lock().len()
    }

    /// Returns the next wakeup time that the application has requested.
    pub fn wake_at(&self) -> Option<GroupTime> {
        self.reference.lock().wake_at
    }

    /// Returns the length of the reply to the command at `index`, if one was applied there.
    pub(crate) fn reply_len(&self, index: LogIndex) -> Option<usize> {
        self.reference.lock().replies.get(&index).map(Bytes::len)
    }

    /// Returns the total length of the replies to all applied commands.
    pub(crate) fn total_reply_len(&self) -> usize {
        self.reference.lock().replies.values().map(Bytes::len).sum()
    }

    /// Counts a completed execution of the test's client code.
    pub fn count_session(&self) {
        self.sessions.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the statistics of the run.
    pub fn stats(&self) -> AppStats {
        let reference = self.reference.lock();
        let sessions =
            self.spec.command_generator.is_none().then(|| self.sessions.load(Ordering::Relaxed));
        let mut stats =
            AppStats { groups: 1, wakeups: reference.wakeups, sessions, ..AppStats::default() };
        for reply in reference.replies.values() {
            stats.record_reply(&(self.spec.display)(reply));
        }
        stats
    }

    /// Executes `step` on `app` and compares the result with the reference instance. Returns the
    /// reference reply and the new state.
    ///
    /// # Errors
    /// Returns a description of the violation.
    pub fn step(
        &self,
        app: &mut dyn AppUnderTest,
        step: &Step,
    ) -> Result<(Bytes, AppState), String> {
        let add_context = |error: String| format!("{error}, {}", self.describe(step));
        let outcome = execute(app, step).map_err(add_context)?;
        let expected = self.reference_outcome(step).map_err(add_context)?;
        let expected_reply = match step {
            Step::Command(..) if self.spec.previous.is_none() => expected.reply.clone(),
            // Guarantee: a reply may get a new field, and "Old versions ignore it" (`upgrades.md`).
            Step::Command(..) => app.convert_reply(&expected.reply).map_err(add_context)?,
            Step::Time(_) => Bytes::new(),
        };

        // Replies that differ in their bytes still count as equal if they are displayed the same,
        // because the entries of equal maps may be encoded in different orders.
        let display = self.spec.display;
        if outcome.reply != expected_reply && display(&outcome.reply) != display(&expected_reply) {
            let actual_reply = display(&outcome.reply);
            let expected_reply = display(&expected_reply);
            return Err(add_context(format!(
                "reply divergence: members replied {actual_reply} and {expected_reply} to the same \
                 command; check for `HashMap` iteration order, for fields missing from snapshots, \
                 and for differences between versions"
            )));
        }

        self.compare_state(app, outcome.state, step.key()).map_err(add_context)?;
        let app_state =
            AppState { last_index: step.context().id.index.0, hash: expected.state.exact };
        Ok((expected.reply, app_state))
    }

    /// Replays an entry on `app`, which is a `StoredApp`, and returns the hash of its database.
    /// `reply` is that of the entry's command, if it has one.
    ///
    /// # Errors
    /// Returns a description of the violation if the replay fails, an invariant does not hold, or
    /// the database differs from that of the first member that replayed the entry.
    pub fn replay_writes(
        &self,
        app: &mut dyn AppUnderTest,
        entry: EntryWrites,
        reply: Option<&[u8]>,
    ) -> Result<u64, String> {
        let key = StepKey { index: entry.context.id.index, is_batch: true };
        let time = entry.context.time;
        let database = database_of(app)?;
        // A test must notice other values on the leader too.
        exempt(|| database.replay(&[EntryWrites { is_reference: false, ..entry }]))
            .map_err(|error| format!("state machine error: {error}"))?;
        let state = check_state(app)?;

        let mut reference = self.reference.lock();
        if !reference.states.contains_key(&key) {
            reference.record(key, time, state, reply.map(Bytes::copy_from_slice));
        }
        // Only the leader has a wakeup time.
        reference.wake_at = app.wake_at().or(reference.wake_at);
        if reference.states[&key] != state {
            let violation = "state divergence: two members replayed the same writes but have \
                             different databases; check that all SQL functions are deterministic";
            return Err(violation.to_owned());
        }
        Ok(state.exact)
    }

    /// Checks a state loaded from a snapshot against the reference state after all steps at index
    /// `last`.
    ///
    /// # Errors
    /// Returns a description of the violation if they differ or an invariant does not hold.
    pub fn check_snapshot(&self, app: &mut dyn AppUnderTest, last: LogIndex) -> Result<(), String> {
        self.check_state_at(app, last)
            .map_err(|error| format!("{error}, after loading the snapshot at index {last}"))
    }

    /// Opens the database of a `StoredApp`, and returns its position.
    ///
    /// # Errors
    /// Returns a description of the violation if its state differs from the reference state at that
    /// position.
    pub fn open_database(&self, app: &mut dyn AppUnderTest) -> Result<Position, String> {
        let position = database_of(app)?.open();
        let position = position.map_err(|error| format!("state machine error: `open`: {error}"))?;
        self.check_state_at(app, position.id().index).map_err(|error| {
            format!(
                "{error}, after the database was opened at {position}; check that the store \
                 commits the data and the header atomically"
            )
        })?;
        Ok(position)
    }

    fn check_state_at(&self, app: &mut dyn AppUnderTest, last: LogIndex) -> Result<(), String> {
        // A batch is the final step at its index.
        let last_step = StepKey { index: last, is_batch: true };
        let expected =
            self.reference.lock().states.range(..=last_step).next_back().map(|(key, _)| *key);
        // Before its first migration, a database lacks the tables that the invariants read.
        // Guarantee: "A new group serves no command or read before its first migration".
        if expected.is_none() && self.spec.kind == AppKind::Stored {
            return Ok(());
        }
        let state = check_state(app)?;
        expected.map_or(Ok(()), |key| self.compare_state(app, state, key))
    }

    /// Returns the reference instance's result for `step`. The reference instance executes the step
    /// when the first member reaches it.
    fn reference_outcome(&self, step: &Step) -> Result<Outcome, String> {
        let mut app = {
            let mut reference = self.reference.lock();
            if let Some(&state) = reference.states.get(&step.key()) {
                let reply = reference.replies.get(&step.key().index).cloned().unwrap_or_default();
                return Ok(Outcome { reply, state });
            }
            if reference.steps.last().is_some_and(|last| last.key() > step.key()) {
                return Err(
                    "state_machine_safety: a state machine received an entry that others skipped"
                        .to_owned(),
                );
            }
            reference.steps.push(step.clone());
            reference.app.take().ok_or("a state machine was called from within another")?
        };

        let outcome = execute(&mut *app, step)?;
        let reply = matches!(step, Step::Command(..)).then(|| outcome.reply.clone());

        let mut reference = self.reference.lock();
        reference.record(step.key(), step.context().time, outcome.state, reply);
        reference.wake_at = app.wake_at();
        reference.app = Some(app);
        Ok(outcome)
    }

    /// Compares the state of `app` with the reference state after the step `key`.
    fn compare_state(
        &self,
        app: &mut dyn AppUnderTest,
        state: AppHash,
        key: StepKey,
    ) -> Result<(), String> {
        let expected = self.reference.lock().states[&key];
        // Guarantee: a state with a `HashSet` "has no deterministic encoding"
        // (`develop/in-memory.md#determinism`). Sets are encoded as lists, so the order of all
        // lists in such a state is ignored.
        let is_same = expected.exact == state.exact
            || expected.without_order == state.without_order && app.has_hash_sets();
        if is_same {
            return Ok(());
        }

        // Only the hash of the reference state was kept, so replay the log to get a state to
        // compare with. If the application is nondeterministic, a replay may happen to match `app`,
        // so try several times.
        let actual = app.state_value().map(|value| value.with_sorted_lists());
        let difference = actual.and_then(|actual| {
            let replays = (0..MAX_REPLAYS).map_while(|_| self.replay(key)?.state_value());
            replays
                .map(|replayed| replayed.with_sorted_lists())
                .find_map(|replayed| actual.difference(&replayed))
        });
        let difference = difference.map(|path| format!(" ({})", path.trim_start_matches(": ")));
        Err(format!(
            "state divergence: two members applied the same commands but have different states{}",
            difference.unwrap_or_default()
        ))
    }

    /// Returns a new instance that has executed all steps up to `last`.
    fn replay(&self, last: StepKey) -> Option<Box<dyn AppUnderTest>> {
        let steps = self.reference.lock().steps.clone();
        let mut app = self.spec.new_instance();
        for step in steps.iter().take_while(|step| step.key() <= last) {
            execute(&mut *app, step).ok()?;
        }
        Some(app)
    }

    /// Describes `step` for a violation message.
    pub fn describe(&self, step: &Step) -> String {
        match step {
            Step::Time(context) => {
                format!("after the time update in entry {}", context.id.index)
            }
            Step::Command(context, command) => {
                let command = (self.spec.display)(command);
                format!("after entry {}: {command}", context.id.index)
            }
        }
    }
}

/// Hashes a reply or a command.
pub fn hash_bytes(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    bytes.hash(&mut hasher);
    hasher.finish()
}

fn database_of(app: &mut dyn AppUnderTest) -> Result<&mut dyn Database, String> {
    app.database().ok_or_else(|| "only a `StoredApp` may run in a plan with `on-disk`".to_owned())
}

/// Executes `step` on `app`, and checks the invariants.
fn execute(app: &mut dyn AppUnderTest, step: &Step) -> Result<Outcome, String> {
    let wakeup = app.wake_at();
    let machine = app.machine().ok_or("a `StoredApp` needs a plan with `on-disk`")?;
    // `apply_standalone` passes one command directly to the state machine, without a node.
    let result = catch_unwind(AssertUnwindSafe(|| match step {
        Step::Command(context, command) => apply_standalone(machine, *context, command.clone()),
        Step::Time(context) => {
            machine.on_time(context);
            Ok(Bytes::new())
        }
    }));

    // `jraft_tripwire` detects whether this thread used a nondeterministic resource, such as the
    // system clock.
    if let Some(call) = jraft_tripwire::take_nondeterministic_access() {
        return Err(format!(
            "nondeterministic call: the state machine accessed {call}, so members may diverge"
        ));
    }
    let reply = match result {
        Ok(result) => result.map_err(|error| format!("state machine error: {error}"))?,
        Err(_) => {
            // Retrieve the message of the panic that was just caught.
            let message = panics::take().unwrap_or_default();
            return Err(format!("state machine panic: {message}"));
        }
    };

    if let (Step::Time(context), Some(wakeup)) = (step, wakeup)
        && wakeup <= context.time
        && app.wake_at() == Some(wakeup)
    {
        return Err(format!(
            "repeated wakeup: `wake_at` still returns {wakeup} after the group time \
             reached {}, so the state machine would be woken forever",
            context.time
        ));
    }
    Ok(Outcome { reply, state: check_state(app)? })
}

fn check_state(app: &mut dyn AppUnderTest) -> Result<AppHash, String> {
    app.check_state().map_err(|invariant| match app.state_value() {
        Some(state) => {
            format!(
                "{invariant}: invariant violated in state {}",
                truncate_state(&state.to_string())
            )
        }
        None => format!("{invariant}: invariant violated"),
    })
}

/// Truncates `state` to [`MAX_STATE_CHARS`].
fn truncate_state(state: &str) -> String {
    match state.char_indices().nth(MAX_STATE_CHARS) {
        Some((end, _)) => format!("{}…", &state[..end]),
        None => state.to_owned(),
    }
}
