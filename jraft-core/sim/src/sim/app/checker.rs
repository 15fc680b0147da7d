//! A guest: the state machine of an application, in a simulated group.
//!
//! Each process has one. Another one is never interrupted: it gets each command once, in the order of the log. All others must answer as it does,
//! and be in the same state.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use jraft_core::sim::apply_alone;
use jraft_core::storage::LogIndex;
use jraft_core::{ApplyContext, GroupTime, StateMachine};
use parking_lot::Mutex;

use super::sessions::Session;
use super::stats::AppStats;
use crate::sim::executor::panics;
use crate::sim::rng::SimRng;
use crate::value::Value;

/// A state machine, and what its owner says about it.
pub trait AppUnderTest: Send {
    /// The state machine.
    fn machine(&mut self) -> &mut dyn StateMachine;

    /// When it changes by itself next.
    fn wake_at(&self) -> Option<GroupTime>;

    /// What its clients do, if its owner says that.
    fn session(&self) -> Option<Session> {
        None
    }

    /// Looks at the state.
    ///
    /// # Errors
    /// A rule of the owner does not hold: its name.
    fn check_state(&mut self) -> Result<StateHash, String>;

    /// The state, if it can be read without its type.
    fn value(&mut self) -> Option<Value> {
        None
    }

    /// Whether the same state may have lists in another order: it has sets.
    fn has_sets(&mut self) -> bool {
        false
    }
}

/// What tells a state from others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateHash {
    /// A hash of all of it.
    pub exact: u64,
    /// A hash in which the order of lists does not count.
    pub without_order: u64,
}

/// Draws a command.
pub type CommandGenerator = Box<dyn Fn(&mut SimRng) -> Bytes + Send + Sync>;

/// What an application gives to a simulation.
pub struct AppSpec {
    /// Makes a state machine.
    pub fresh: Box<dyn Fn() -> Box<dyn AppUnderTest> + Send + Sync>,
    /// What clients send. Nothing if the application has clients of its own: [`AppUnderTest::session`].
    pub command: Option<CommandGenerator>,
    /// Shows a command or an answer to people.
    pub display: fn(&[u8]) -> String,
    /// The version of the application.
    pub version: u32,
}

/// Where a step stands in the log. An entry may tell the time first, and have a command, too.
type Position = (LogIndex, bool);

/// What a state machine is given.
#[derive(Clone, Debug)]
pub enum Step {
    /// The time has come at which it wanted to wake up.
    Time(ApplyContext),
    /// A command.
    Command(ApplyContext, Bytes),
}

impl Step {
    const fn context(&self) -> &ApplyContext {
        match self {
            Self::Time(now) | Self::Command(now, _) => now,
        }
    }

    const fn position(&self) -> Position {
        (self.context().id.index, matches!(self, Self::Command(..)))
    }
}

/// What came of a step.
#[derive(Clone, Debug)]
struct Outcome {
    reply: Bytes,
    state: StateHash,
}

/// The guests of a run.
pub struct AppChecker {
    spec: Arc<AppSpec>,
    reference: Mutex<Reference>,
    /// How many sessions of clients have ended.
    sessions: AtomicU64,
}

/// The one that is never interrupted.
struct Reference {
    /// Not there while it is at work.
    app: Option<Box<dyn AppUnderTest>>,
    steps: Vec<Step>,
    outcomes: BTreeMap<Position, Outcome>,
    /// How often the time had come at which it wanted to wake up.
    woken: u64,
}

/// So many characters of a state stand in a message.
const MAX_STATE_CHARS: usize = 400;

/// So often the log is replayed to find out in what two states differ.
const MAX_REPLAYS: usize = 20;

/// What the checks know of a state machine after a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppState {
    /// The entry of its last command.
    pub last: u64,
    /// A hash of the state.
    pub state: u64,
}

impl AppChecker {
    /// The guests of one run.
    pub fn new(spec: &Arc<AppSpec>) -> Self {
        let app = Some((spec.fresh)());
        let reference = Reference { app, steps: Vec::new(), outcomes: BTreeMap::new(), woken: 0 };
        Self {
            spec: Arc::clone(spec),
            reference: Mutex::new(reference),
            sessions: AtomicU64::new(0),
        }
    }

    /// What the application gave.
    pub fn spec(&self) -> &AppSpec {
        &self.spec
    }

    /// When the state machine changes by itself next.
    pub fn wake_at(&self) -> Option<GroupTime> {
        self.reference.lock().app.as_ref().and_then(|app| app.wake_at())
    }

    /// A client of the application has done all it wanted.
    pub fn session_ended(&self) {
        self.sessions.fetch_add(1, Ordering::Relaxed);
    }

    /// What the state machine has done.
    pub fn stats(&self) -> AppStats {
        let reference = self.reference.lock();
        let sessions = self.spec.command.is_none().then(|| self.sessions.load(Ordering::Relaxed));
        let mut stats =
            AppStats { groups: 1, woken: reference.woken, sessions, ..AppStats::default() };
        let commands = reference.outcomes.iter().filter(|((_, is_command), _)| *is_command);
        commands.for_each(|(_, outcome)| stats.record_reply(&(self.spec.display)(&outcome.reply)));
        stats
    }

    /// Lets a state machine do a step. Returns the answer that all give, and the state.
    ///
    /// # Errors
    /// The rule that is broken.
    pub fn step(
        &self,
        app: &mut dyn AppUnderTest,
        step: &Step,
    ) -> Result<(Bytes, AppState), String> {
        let at = |error: String| format!("{error}, {}", self.describe(step));
        let outcome = execute(app, step).map_err(at)?;
        let expected = self.reference_outcome(step).map_err(at)?;
        // Two encodings of a map may differ; what is told of them does not.
        let [ours, theirs] = [&outcome, &expected].map(|all| &all.reply);
        let display = self.spec.display;
        if ours != theirs && display(ours) != display(theirs) {
            let [ours, theirs] = [ours, theirs].map(|reply| display(reply));
            return Err(at(format!(
                "equal answers: one member answers {ours} and another one {theirs} to the same command (the order of a `HashMap`, or a field that is not saved?)"
            )));
        }
        self.compare(app, outcome.state, step.position()).map_err(at)?;
        let app_state = AppState { last: step.position().0.0, state: expected.state.exact };
        Ok((expected.reply, app_state))
    }

    /// The state of a snapshot must be that which all others had after its last entry.
    ///
    /// # Errors
    /// It is another one.
    pub fn loaded(&self, app: &mut dyn AppUnderTest, last: LogIndex) -> Result<(), String> {
        let at = |error: String| format!("{error}, with the snapshot up to entry {last}");
        let state = check_state(app).map_err(at)?;
        let expected =
            self.reference.lock().outcomes.range(..=(last, true)).next_back().map(|it| *it.0);
        expected.map_or(Ok(()), |position| self.compare(app, state, position)).map_err(at)
    }

    /// What the one that is never interrupted made of a step. It does the step now if no other has done it before.
    fn reference_outcome(&self, step: &Step) -> Result<Outcome, String> {
        let mut app = {
            let mut reference = self.reference.lock();
            if let Some(expected) = reference.outcomes.get(&step.position()) {
                return Ok(expected.clone());
            }
            if reference.steps.last().is_some_and(|last| last.position() > step.position()) {
                return Err("I-5: a state machine is given what others were not".to_owned());
            }
            reference.steps.push(step.clone());
            reference.app.take().ok_or("a state machine is used within another one")?
        };
        let is_woken = app.wake_at().is_some_and(|alarm| alarm <= step.context().time);
        let outcome = execute(&mut *app, step)?;
        let mut reference = self.reference.lock();
        reference.woken += u64::from(is_woken);
        reference.app = Some(app);
        reference.outcomes.insert(step.position(), outcome.clone());
        Ok(outcome)
    }

    fn compare(
        &self,
        app: &mut dyn AppUnderTest,
        state: StateHash,
        position: Position,
    ) -> Result<(), String> {
        let expected = self.reference.lock().outcomes[&position].state;
        let is_same = expected.exact == state.exact
            || expected.without_order == state.without_order && app.has_sets();
        if is_same {
            return Ok(());
        }
        // Where it depends on chance, the state is another one in some replays only.
        let ours = app.value().map(|value| value.without_order());
        let differs = ours.and_then(|ours| {
            let replays = (0..MAX_REPLAYS).map_while(|_| self.replay(position)?.value());
            replays.map(|other| other.without_order()).find_map(|other| ours.difference(&other))
        });
        let differs = differs.map(|position| format!(" ({})", position.trim_start_matches(": ")));
        Err(format!(
            "equal states: two members that have applied the same commands are in different states{}",
            differs.unwrap_or_default()
        ))
    }

    /// A new state machine that has done all steps up to this place.
    fn replay(&self, last: Position) -> Option<Box<dyn AppUnderTest>> {
        let steps = self.reference.lock().steps.clone();
        let mut app = (self.spec.fresh)();
        for step in steps.iter().take_while(|step| step.position() <= last) {
            execute(&mut *app, step).ok()?;
        }
        Some(app)
    }

    /// After which entry a step leaves the state machine, and the command.
    pub fn describe(&self, step: &Step) -> String {
        match step {
            Step::Time(now) => format!("at the time in entry {}", now.id.index),
            Step::Command(now, command) => {
                let command = (self.spec.display)(command);
                format!("after entry {}: {command}", now.id.index)
            }
        }
    }
}

/// A short form of an answer.
pub fn hash_of(reply: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    reply.hash(&mut hasher);
    hasher.finish()
}

fn execute(app: &mut dyn AppUnderTest, step: &Step) -> Result<Outcome, String> {
    let alarm = app.wake_at();
    let applied = catch_unwind(AssertUnwindSafe(|| match step {
        Step::Command(now, command) => apply_alone(app.machine(), *now, command.clone()),
        Step::Time(now) => {
            app.machine().on_time(now);
            Ok(Bytes::new())
        }
    }));
    if let Some(call) = jraft_tripwire::caught() {
        return Err(format!(
            "deterministic: the state machine asks for {call}, so that members may disagree"
        ));
    }
    let reply = match applied {
        Ok(applied) => {
            applied.map_err(|error| format!("no error: the state machine fails: {error}"))?
        }
        Err(_) => {
            let text = panics::take().unwrap_or_default();
            return Err(format!("no panic: the state machine panics: {text}"));
        }
    };
    if let (Step::Time(now), Some(alarm)) = (step, alarm)
        && alarm <= now.time
        && app.wake_at() == Some(alarm)
    {
        return Err(format!(
            "woken once: `wake_at` is {alarm}, also after the state machine was told that it is {}; so it would be woken for ever",
            now.time
        ));
    }
    Ok(Outcome { reply, state: check_state(app)? })
}

fn check_state(app: &mut dyn AppUnderTest) -> Result<StateHash, String> {
    app.check_state().map_err(|rule| match app.value() {
        Some(state) => format!("{rule}: this does not hold for {}", truncated(&state.to_string())),
        None => format!("{rule}: this does not hold"),
    })
}

/// Whoever reads a message wants to see the state, but not pages of it.
fn truncated(state: &str) -> String {
    match state.char_indices().nth(MAX_STATE_CHARS) {
        Some((end, _)) => format!("{}…", &state[..end]),
        None => state.to_owned(),
    }
}
