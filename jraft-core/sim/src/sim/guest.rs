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

use super::dice::Dice;
use super::panics;
use super::reach::Reach;
use super::sessions::Session;
use crate::value::Value;

/// A state machine, and what its owner says about it.
pub trait Guest: Send {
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
    fn look(&mut self) -> Result<Sight, String>;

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
pub struct Sight {
    /// A hash of all of it.
    pub exact: u64,
    /// A hash in which the order of lists does not count.
    pub without_order: u64,
}

/// Draws a command.
pub type Draw = Box<dyn Fn(&mut Dice) -> Bytes + Send + Sync>;

/// What an application gives to a simulation.
pub struct Program {
    /// Makes a state machine.
    pub fresh: Box<dyn Fn() -> Box<dyn Guest> + Send + Sync>,
    /// What clients send. Nothing if the application has clients of its own: [`Guest::session`].
    pub command: Option<Draw>,
    /// Shows a command or an answer to people.
    pub tell: fn(&[u8]) -> String,
    /// The version of the application.
    pub version: u32,
}

/// Where a step stands in the log. An entry may tell the time first, and have a command, too.
type Place = (LogIndex, bool);

/// What a state machine is given.
#[derive(Clone, Debug)]
pub enum Step {
    /// The time has come at which it wanted to wake up.
    Time(ApplyContext),
    /// A command.
    Command(ApplyContext, Bytes),
}

impl Step {
    const fn moment(&self) -> &ApplyContext {
        match self {
            Self::Time(now) | Self::Command(now, _) => now,
        }
    }

    const fn place(&self) -> Place {
        (self.moment().id.index, matches!(self, Self::Command(..)))
    }
}

/// What came of a step.
#[derive(Clone, Debug)]
struct Outcome {
    answer: Bytes,
    state: Sight,
}

/// The guests of a run.
pub struct Guests {
    program: Arc<Program>,
    record: Mutex<Record>,
    /// How many sessions of clients have ended.
    sessions: AtomicU64,
}

/// The one that is never interrupted.
struct Record {
    /// Not there while it is at work.
    guest: Option<Box<dyn Guest>>,
    steps: Vec<Step>,
    outcomes: BTreeMap<Place, Outcome>,
    /// How often the time had come at which it wanted to wake up.
    woken: u64,
}

/// So many characters of a state stand in a message.
const LONGEST_STATE: usize = 400;

/// So often the log is replayed to find out in what two states differ.
const REPLAYS: usize = 20;

/// What the checks know of a state machine after a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Visit {
    /// The entry of its last command.
    pub last: u64,
    /// A hash of the state.
    pub state: u64,
}

impl Guests {
    /// The guests of one run.
    pub fn new(program: &Arc<Program>) -> Self {
        let guest = Some((program.fresh)());
        let record = Record { guest, steps: Vec::new(), outcomes: BTreeMap::new(), woken: 0 };
        Self {
            program: Arc::clone(program),
            record: Mutex::new(record),
            sessions: AtomicU64::new(0),
        }
    }

    /// What the application gave.
    pub fn program(&self) -> &Program {
        &self.program
    }

    /// When the state machine changes by itself next.
    pub fn wake_at(&self) -> Option<GroupTime> {
        self.record.lock().guest.as_ref().and_then(|guest| guest.wake_at())
    }

    /// A client of the application has done all it wanted.
    pub fn session_ended(&self) {
        self.sessions.fetch_add(1, Ordering::Relaxed);
    }

    /// What the state machine has done.
    pub fn reach(&self) -> Reach {
        let record = self.record.lock();
        let sessions =
            self.program.command.is_none().then(|| self.sessions.load(Ordering::Relaxed));
        let mut reach = Reach { groups: 1, woken: record.woken, sessions, ..Reach::default() };
        let commands = record.outcomes.iter().filter(|((_, is_command), _)| *is_command);
        commands.for_each(|(_, outcome)| reach.answered(&(self.program.tell)(&outcome.answer)));
        reach
    }

    /// Lets a state machine do a step. Returns the answer that all give, and the state.
    ///
    /// # Errors
    /// The rule that is broken.
    pub fn step(&self, guest: &mut dyn Guest, step: &Step) -> Result<(Bytes, Visit), String> {
        let at = |why: String| format!("{why}, {}", self.describe(step));
        let outcome = carry_out(guest, step).map_err(at)?;
        let known = self.recorded(step).map_err(at)?;
        // Two encodings of a map may differ; what is told of them does not.
        let [ours, theirs] = [&outcome, &known].map(|all| &all.answer);
        let tell = self.program.tell;
        if ours != theirs && tell(ours) != tell(theirs) {
            let [ours, theirs] = [ours, theirs].map(|answer| tell(answer));
            return Err(at(format!(
                "equal answers: one member answers {ours} and another one {theirs} to the same command (the order of a `HashMap`, or a field that is not saved?)"
            )));
        }
        self.compare(guest, outcome.state, step.place()).map_err(at)?;
        let visit = Visit { last: step.place().0.0, state: known.state.exact };
        Ok((known.answer, visit))
    }

    /// The state of a snapshot must be that which all others had after its last entry.
    ///
    /// # Errors
    /// It is another one.
    pub fn loaded(&self, guest: &mut dyn Guest, last: LogIndex) -> Result<(), String> {
        let at = |why: String| format!("{why}, with the snapshot up to entry {last}");
        let state = look(guest).map_err(at)?;
        let known = self.record.lock().outcomes.range(..=(last, true)).next_back().map(|it| *it.0);
        known.map_or(Ok(()), |place| self.compare(guest, state, place)).map_err(at)
    }

    /// What the one that is never interrupted made of a step. It does the step now if no other has done it before.
    fn recorded(&self, step: &Step) -> Result<Outcome, String> {
        let mut guest = {
            let mut record = self.record.lock();
            if let Some(known) = record.outcomes.get(&step.place()) {
                return Ok(known.clone());
            }
            if record.steps.last().is_some_and(|last| last.place() > step.place()) {
                return Err("I-5: a state machine is given what others were not".to_owned());
            }
            record.steps.push(step.clone());
            record.guest.take().ok_or("a state machine is used within another one")?
        };
        let is_woken = guest.wake_at().is_some_and(|alarm| alarm <= step.moment().time);
        let outcome = carry_out(&mut *guest, step)?;
        let mut record = self.record.lock();
        record.woken += u64::from(is_woken);
        record.guest = Some(guest);
        record.outcomes.insert(step.place(), outcome.clone());
        Ok(outcome)
    }

    fn compare(&self, guest: &mut dyn Guest, state: Sight, place: Place) -> Result<(), String> {
        let known = self.record.lock().outcomes[&place].state;
        let is_same = known.exact == state.exact
            || known.without_order == state.without_order && guest.has_sets();
        if is_same {
            return Ok(());
        }
        // Where it depends on chance, the state is another one in some replays only.
        let ours = guest.value().map(|value| value.without_order());
        let differs = ours.and_then(|ours| {
            let replays = (0..REPLAYS).map_while(|_| self.replay(place)?.value());
            replays.map(|other| other.without_order()).find_map(|other| ours.difference(&other))
        });
        let differs = differs.map(|place| format!(" ({})", place.trim_start_matches(": ")));
        Err(format!(
            "equal states: two members that have applied the same commands are in different states{}",
            differs.unwrap_or_default()
        ))
    }

    /// A new state machine that has done all steps up to this place.
    fn replay(&self, last: Place) -> Option<Box<dyn Guest>> {
        let steps = self.record.lock().steps.clone();
        let mut guest = (self.program.fresh)();
        for step in steps.iter().take_while(|step| step.place() <= last) {
            carry_out(&mut *guest, step).ok()?;
        }
        Some(guest)
    }

    /// After which entry a step leaves the state machine, and the command.
    pub fn describe(&self, step: &Step) -> String {
        match step {
            Step::Time(now) => format!("at the time in entry {}", now.id.index),
            Step::Command(now, command) => {
                let command = (self.program.tell)(command);
                format!("after entry {}: {command}", now.id.index)
            }
        }
    }
}

/// A short form of an answer.
pub fn hash_of(answer: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    answer.hash(&mut hasher);
    hasher.finish()
}

fn carry_out(guest: &mut dyn Guest, step: &Step) -> Result<Outcome, String> {
    let alarm = guest.wake_at();
    let applied = catch_unwind(AssertUnwindSafe(|| match step {
        Step::Command(now, command) => apply_alone(guest.machine(), *now, command.clone()),
        Step::Time(now) => {
            guest.machine().on_time(now);
            Ok(Bytes::new())
        }
    }));
    if let Some(asked) = jraft_tripwire::caught() {
        return Err(format!(
            "deterministic: the state machine asks for {asked}, so that members may disagree"
        ));
    }
    let answer = match applied {
        Ok(applied) => {
            applied.map_err(|why| format!("no error: the state machine fails: {why}"))?
        }
        Err(_) => {
            let text = panics::take().unwrap_or_default();
            return Err(format!("no panic: the state machine panics: {text}"));
        }
    };
    if let (Step::Time(now), Some(alarm)) = (step, alarm)
        && alarm <= now.time
        && guest.wake_at() == Some(alarm)
    {
        return Err(format!(
            "woken once: `wake_at` is {alarm}, also after the state machine was told that it is {}; so it would be woken for ever",
            now.time
        ));
    }
    Ok(Outcome { answer, state: look(guest)? })
}

fn look(guest: &mut dyn Guest) -> Result<Sight, String> {
    guest.look().map_err(|rule| match guest.value() {
        Some(state) => format!("{rule}: this does not hold for {}", shortened(&state.to_string())),
        None => format!("{rule}: this does not hold"),
    })
}

/// Whoever reads a message wants to see the state, but not pages of it.
fn shortened(state: &str) -> String {
    match state.char_indices().nth(LONGEST_STATE) {
        Some((end, _)) => format!("{}…", &state[..end]),
        None => state.to_owned(),
    }
}
